cluster: office
nodes:
- name: office-0
- name: office-1
- name: office-2
heartbeat:
  listen: 0.0.0.0:6940
  keyFile: /etc/pbx-ha/key/key
failover:
  keepalive: 100ms
  warntime: 400ms
  deadtime: 2s
  initdead: 30s
  onQuorumLoss: Demote
  preferredNode: office-1
  mode: Automatic
  switchover:
    strategy: Immediate
    timeout: 3600s
calls:
  recover: true
health:
  warning: 20
  critical: 50
  failure: 100
  recovery: 10s
drills: {}
paused: false
http: 0.0.0.0:8081
doors:
  tokenFile: /etc/pbx-ha/doors/token/token
  tls:
    certificate: /etc/pbx-ha/doors/tls/tls.crt
    key: /etc/pbx-ha/doors/tls/tls.key
  http:
    tlsListen: 0.0.0.0:8443
    requireToken: true
  haast:
    socket: /run/pbx-ha/haast.sock
    listen: 0.0.0.0:3002
  heartbeat:
    socket: /run/pbx-ha/heartbeat/register
  sysadm: {}
  droonga:
    listen: 0.0.0.0:10031
    tag: droonga
  ami:
    listen: 0.0.0.0:5038
    tlsListen: 0.0.0.0:5039
    socket: /run/pbx-ha/ami.sock
    usersFile: /etc/pbx-ha/doors/ami/users.yaml
  webrtc:
    listen: 0.0.0.0:8088
    tlsListen: 0.0.0.0:8089
    paths:
    - /ari
asterisk:
  guardSocket: /run/pbx-ha/guard.sock
  defaultsDir: /run/pbx-ha/defaults
  userDirs:
  - /etc/pbx-ha/user/config
  - /etc/pbx-ha/user/secret-0
  - /etc/pbx-ha/user/secret-1
  - /etc/pbx-ha/user/source-0
  - /etc/pbx-ha/user/source-1
  configDir: /run/pbx-ha/config
  trunks: Untouched
  standby: Hot
recordDir: /run/pbx-ha/record
kubernetes:
  namespace: default
  lease: office-witness
  endpointSlice:
    name: office-active
    ports:
    - name: sip
      port: 5060
      protocol: UDP
      targetPort: 5062
