# Specs, each with the hash of its sidecars' file.
- hash: "8b11d8054f9686dc6e6dafb3e30bbca0"
  spec:
    asterisk: {config: {configMap: office}}
- hash: "11e8d56743167aad6b8459be18dc25f1"
  spec:
    nodes: 3
    asterisk:
      config: {configMap: office, secrets: [passwords]}
      standby: Cold
      trunks: Untouched
      copiedFolders: [/var/lib/asterisk/agi-bin]
      copyMegabitsPerSecond: 50
      trashRetention: 48h
      callRecordRetentionDays: 30
    failover: {keepalive: 250ms, warntime: 1s, deadtime: 3s}
    nodeValues: [{subnet: 192.0.2.0/24, values: {SITE: north}}]
    doors: {ami: {enabled: true, usersSecret: users}, webrtc: {enabled: true}, sysadm: {enabled: true}, droonga: {enabled: true}}
- hash: "59be334408e0ce762e2e97f24c5079ef"
  spec:
    nodes: 2
    asterisk:
      imagePullPolicy: IfNotPresent
      config:
        configMap: office
      trunks: ActiveOnly
      standby: Hot
      storage:
        size: 1Gi
        claimMetadata:
          labels:
            backup: daily
          annotations:
            example.com/owner: telephony
    network:
      mode: Host
      vip:
      - address: 192.0.2.50/24
        interface: eth0
        takeIfInUse: true
      service:
        type: ClusterIP
        ports:
        - name: sip
          port: 5060
          protocol: UDP
        - name: sip-tcp
          port: 5060
          protocol: TCP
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
    backups:
      schedule: 0 2 * * *
      s3:
        endpoint: https://s3.example.com
        bucket: pbx
        prefix: office
        region: eu-west-1
        addressing: VirtualHost
        proxy: http://proxy.example.com:3128
      secretName: office-backups
      retention:
        days: 30
        count: 10
      include:
      - all
      encryptTo:
      - age12z9047hf8tevdz96rj3zxe9yu3xu0zmxa7hpefd247sasqda45zsdry87g
      startFrom:
        archive: office-2027-01-02T11-02-24Z-410d2f3f782f1252.tar.gz.age
        cluster: office
        optional: true
    paused: false
    doors:
      tlsSecret: office-tls
      http: {}
      haast:
        enabled: true
      heartbeat:
        enabled: true
      sysadm:
        enabled: false
      droonga:
        enabled: false
        port: 10031
        tag: droonga
      ami:
        enabled: false
        port: 5038
      webrtc:
        enabled: false
        port: 8088
      ari:
        enabled: true
        port: 8090
        tlsPort: 8091
      addressRules: Loopback
