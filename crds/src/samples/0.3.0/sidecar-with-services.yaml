# The fields are in reference/standalone.md of the manual. After a change: systemctl reload pbx-ha-sidecar
cluster: office
node: b
nodes:
  - {name: a, address: "198.18.169.1:6940"}
  - {name: b, address: "198.18.169.2:6940"}
  - {name: c, address: "198.18.169.3:6940"}
heartbeat:
  keyFile: /etc/pbx-ha/key
failover:
  deadtime: 3s
  keepalive: 250ms
  warntime: 1s
doors:
  tokenFile: /etc/pbx-ha/token
  http: {requireToken: true}
  # For the users of manager.conf.
  ami: {listen: "127.0.0.1:5038"}
network:
  vip:
    - {address: "198.18.169.50/24", interface: "eth0"}
calls:
  # Answered calls go on through the next active. The same on all servers.
  recover: true
asterisk:
  # Edit it on the active.
  managedDir: "/etc/asterisk"
  copiedFolders: ["/var/lib/asterisk/agi-bin","/var/lib/asterisk/bin","/var/lib/asterisk/gui-jobs","/var/www/html"]
services:
- name: mariadb
  command:
  - /usr/lib/pbx-ha/mariadb
- name: gui
  command:
  - /usr/lib/pbx-ha/gui
- name: fwconsole
  unit: pbx-ha-fwconsole.service
