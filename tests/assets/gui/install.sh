#!/bin/bash
# Installs a stand-in for FreePBX, with extension 100, and leaves its Asterisk running. It has no web server: its "GUI" is
# /var/www/html/admin/add-extension. Run it as root, on a fresh server with systemd, Asterisk, mariadb-server, cron, php-cli and odbc-mariadb.
set -euo pipefail
cd "$(dirname "$0")"
admin=/var/www/html/admin
# As in FreePBX, two installations have different passwords.
database_password=$SRANDOM$SRANDOM
ami_secret=$SRANDOM$SRANDOM

systemctl --quiet disable --now asterisk.service
systemctl --quiet enable --now mariadb.service cron.service
sed "s/@DATABASE_PASSWORD@/$database_password/; s/@AMI_SECRET@/$ami_secret/" databases.sql | mariadb

install -d $admin/modules/core/etc /var/lib/asterisk/{bin,agi-bin}
install add-extension pm2 $admin
install -m 644 bootstrap.sh bootstrap.php daemon.php $admin
install dialparties.agi /var/lib/asterisk/agi-bin
install fwconsole /var/lib/asterisk/bin
ln -s /var/lib/asterisk/bin/fwconsole /usr/sbin/fwconsole
install -m 644 freepbx.service /etc/systemd/system

cat > /etc/freepbx.conf << END
<?php
\$amp_conf['AMPDBUSER'] = 'freepbxuser';
\$amp_conf['AMPDBPASS'] = '$database_password';
\$amp_conf['AMPDBHOST'] = 'localhost';
\$amp_conf['AMPDBNAME'] = 'asterisk';
\$amp_conf['AMPDBENGINE'] = 'mysql';
require_once('$admin/bootstrap.php');
END
chmod 660 /etc/freepbx.conf

cat >> /etc/odbcinst.ini << END
[MySQL]
Driver = libmaodbc.so
END
cat > /etc/odbc.ini << END
[MySQL-asteriskcdrdb]
Driver = MySQL
Socket = /run/mysqld/mysqld.sock
Database = asteriskcdrdb
END

# asterisk.txt has all the files that no Apply writes, each after a line "== NAME".
mv /etc/asterisk /etc/asterisk.debian
mkdir /etc/asterisk
sed "s/@DATABASE_PASSWORD@/$database_password/; s/@AMI_SECRET@/$ami_secret/" asterisk.txt |
    awk '$1 == "==" { file = "/etc/asterisk/" $2; printf "" > file; next } { print > file }'
mv /etc/asterisk/extensions.conf $admin/modules/core/etc
ln -s $admin/modules/core/etc/extensions.conf /etc/asterisk
touch /var/log/asterisk/freepbx.log
chown -hR asterisk: /etc/asterisk /etc/freepbx.conf /var/www/html /var/lib/asterisk /var/log/asterisk
echo '* * * * * /usr/sbin/fwconsole job --run' | crontab -u asterisk -

runuser -u asterisk -- bash -ec ". $admin/bootstrap.sh; write_files"
systemctl daemon-reload
systemctl --quiet enable --now freepbx.service
runuser -u asterisk -- $admin/add-extension 100
