#!/bin/sh
# What an office expects beside Asterisk: mail, music on hold, root certificates, older names of time zones. The Dockerfile and the project's own builder run this in the image.
set -eu
apt-get install --yes --no-install-recommends asterisk-moh-opsound-gsm ca-certificates libnss-myhostname msmtp tzdata-legacy

ln -s /run/pbx-ha/config/current/msmtprc /etc/msmtprc

# `directory = moh` then means the folder that users can add to, and that every node has.
mv /usr/share/asterisk/moh/* /var/lib/asterisk/moh
chown -R asterisk: /var/lib/asterisk/moh
rmdir /usr/share/asterisk/moh
ln -s ../../../var/lib/asterisk/moh /usr/share/asterisk/moh

# `custom/NAME` likewise means the replicated folder. Debian's place for it is searched too, as that of the default language.
ln -sfn /var/lib/asterisk/sounds/custom /usr/share/asterisk/sounds/custom
ln -s /usr/local/share/asterisk/sounds /usr/share/asterisk/sounds/en/custom

# Asterisk's makers put a language's sounds into /var/lib/asterisk/sounds, and Debian's build looks here.
for language in ar bg ca cs da de de_AT de_CH de_DE el en_AU en_CA en_GB en_IN en_NZ en_US en_ZA es es_419 es_AR es_CO es_ES es_MX et fa 'fi' \
    fr fr_BE fr_CA fr_CH fr_FR gr he hi hr hu id is it it_IT ja ka ko lt lv nb nl nl_BE no pl pt pt_BR pt_PT ro ru ru_RU sk sl sr sv th tr tw uk ur vi zh zh_CN zh_TW; do
    [ -e "/usr/share/asterisk/sounds/$language" ] || ln -s "/var/lib/asterisk/sounds/$language" "/usr/share/asterisk/sounds/$language"
done

# `timeZone` is mounted here. Through a link it would replace the zone UTC.
cp --remove-destination /usr/share/zoneinfo/Etc/UTC /etc/localtime

# Asterisk looks up its own host name. On the machine's network that is in no /etc/hosts, and a silent resolver would delay its start.
sed -i 's/^hosts:.*/hosts: files myhostname dns/' /etc/nsswitch.conf
