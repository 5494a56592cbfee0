#!/bin/sh
# What an office expects beside Asterisk: mail, music on hold, root certificates. The Dockerfile and the project's own builder run this in the image.
set -eu
apt-get install --yes --no-install-recommends asterisk-moh-opsound-gsm ca-certificates libnss-myhostname msmtp

ln -s /run/pbx-ha/config/current/msmtprc /etc/msmtprc

# `directory = moh` then means the folder that users can add to, and that every node has.
mv /usr/share/asterisk/moh/* /var/lib/asterisk/moh
chown -R asterisk: /var/lib/asterisk/moh
rmdir /usr/share/asterisk/moh
ln -s ../../../var/lib/asterisk/moh /usr/share/asterisk/moh

# `custom/NAME` likewise means the replicated folder. Debian's place for it is searched too, as that of the default language.
ln -sfn /var/lib/asterisk/sounds/custom /usr/share/asterisk/sounds/custom
ln -s /usr/local/share/asterisk/sounds /usr/share/asterisk/sounds/en/custom

# `timeZone` is mounted here. Through a link it would replace the zone UTC.
cp --remove-destination /usr/share/zoneinfo/Etc/UTC /etc/localtime

# Asterisk looks up its own host name. On the machine's network that is in no /etc/hosts, and a silent resolver would delay its start.
sed -i 's/^hosts:.*/hosts: files myhostname dns/' /etc/nsswitch.conf
