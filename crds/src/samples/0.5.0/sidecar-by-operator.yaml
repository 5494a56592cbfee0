cluster: office
nodes:
- name: office-0
- name: office-1
heartbeat:
  listen: 0.0.0.0:6940
  keyFile: /etc/pbx-ha/key/key
failover:
  keepalive: 100ms
  warntime: 400ms
  deadtime: 800ms
  initdead: 30s
  onQuorumLoss: Demote
  mode: Automatic
  switchover:
    strategy: Immediate
    timeout: 3600s
  suspendLimit: 45s
calls:
  recover: true
  applications:
  - desk
  reconnectBots: true
health:
  warning: 20
  critical: 50
  failure: 100
  recovery: 10s
drills: {}
paused: false
http: 0.0.0.0:8081
doors:
  tls:
    certificate: /etc/pbx-ha/doors/tls/tls.crt
    key: /etc/pbx-ha/doors/tls/tls.key
  http: {}
  haast:
    socket: /run/pbx-ha/haast.sock
  heartbeat:
    socket: /run/pbx-ha/heartbeat/register
  ari:
    listen: 0.0.0.0:8090
    tlsListen: 0.0.0.0:8091
asterisk:
  guardSocket: /run/pbx-ha/guard.sock
  defaultsDir: /run/pbx-ha/defaults
  userDirs:
  - /etc/pbx-ha/user/config
  configDir: /run/pbx-ha/config
  trunks: ActiveOnly
  standby: Hot
recordDir: /run/pbx-ha/record
network:
  vip:
  - address: 192.0.2.50/24
    interface: eth0
    takeIfInUse: true
  fence:
    ports: []
kubernetes:
  namespace: default
  lease: office-witness
