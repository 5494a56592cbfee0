apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata:
  generation: 1
  name: office
  namespace: default
  resourceVersion: '1'
  uid: 11111111-2222-3333-4444-555555555555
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
    mode: Pod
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
status:
  observedGeneration: 1
  operator: default/pbx-ha-operator
  active: office-1
  activeSince: 2027-01-15T09:00:00Z
  epoch: 5
  ready: 1/1
  replicas: 2
  selector: pbxha.dev/cluster=office
  problem: BackupFailed
  lastCause: NodeSilent
  version: 22.10.1
  health: Good
  data:
    holders:
    - name: office-0
      uid: uid-office-0
      onVolume: true
      hasItems: true
      id: 871fd6029caf12a9
      claimUid: uid-claim-office-0
    - name: office-1
      uid: uid-office-1
      onVolume: true
      hasItems: true
      id: 3c5a19e07b42d6f8
      claimUid: uid-claim-office-1
  backups:
    lastGoodAt: 2027-01-15T08:45:00Z
    lastArchive: office-2027-01-15T08-45-00Z-410d2f3f782f1252.tar.gz.age
    problems:
    - reason: BackupFailed
      message: why
  conditions:
  - lastTransitionTime: 2027-01-15T08:59:00Z
    message: office-1 serves
    observedGeneration: 1
    reason: NodeServes
    status: 'True'
    type: Available
  - lastTransitionTime: 2027-01-15T08:59:00Z
    message: 1 of 1 standbys could take over
    observedGeneration: 1
    reason: StandbyReady
    status: 'True'
    type: Redundant
  - lastTransitionTime: 2027-01-15T08:59:00Z
    message: all pods have the present configuration
    observedGeneration: 1
    reason: Complete
    status: 'False'
    type: Progressing
  - lastTransitionTime: 2027-01-15T08:59:00Z
    message: a node serves, and all others could take over
    observedGeneration: 1
    reason: AllNodesReady
    status: 'True'
    type: Ready
  - lastTransitionTime: 2027-01-15T09:00:00Z
    message: why
    observedGeneration: 1
    reason: BackupFailed
    status: 'True'
    type: BackupFailed
  nodes:
  - name: office-0
    state: standby
    detail: Ready
    since: 2027-01-15T09:00:00Z
    epoch: 5
    address: 10.0.0.10
    nodeName: kube-0
    asterisk:
      state: Running
      version: 22.10.1
    health:
      level: Good
    links:
    - name: office-1
      state: Up
    lastCause: NodeSilent
    counts:
      promotions: 1
      demotions: 1
      failovers: 1
      switchovers: 0
      asteriskRestarts: 0
      suppressed: 0
      drills: 0
  - name: office-1
    state: active
    detail: Serving
    since: 2027-01-15T09:00:00Z
    epoch: 5
    address: 10.0.0.11
    nodeName: kube-1
    asterisk:
      state: Running
      version: 22.10.1
    health:
      level: Good
    links:
    - name: office-0
      state: Up
    lastCause: NodeSilent
    counts:
      promotions: 1
      demotions: 0
      failovers: 0
      switchovers: 0
      asteriskRestarts: 0
      suppressed: 0
      drills: 0
  failoverHistory:
  - epoch: 5
    time: 2027-01-15T08:00:05Z
    from: office-0
    to: office-1
    cause: NodeSilent
    planned: false
    detectionMs: 800
    promotionMs: 5
    callOutcomes:
      unansweredRecovered: 1
      unansweredLost: 2
      oneWay: 3
      oneWayModels:
      - Phone 1.0
      unrestored: 4
      unrestoredRequests:
      - a channel of the type Local
      withoutProgram: 5
      lossReasons:
      - NoAnswer
      recoverySeconds: 6
  - epoch: 4
    time: 2027-01-15T08:00:04Z
    to: office-0
    cause: NodeSilent
    planned: false
    detectionMs: 800
    promotionMs: 5
  suspensions:
  - time: 2027-01-15T08:58:20Z
    node: office-1
    epoch: 3
    cause: GuardExpired
    durationMs: 1000
    outcome: Resumed
  - time: 2027-01-15T08:56:40Z
    node: office-1
    epoch: 3
    cause: QuorumLost
    durationMs: 2000
    outcome: Limit
  - time: 2027-01-15T08:55:00Z
    node: office-1
    epoch: 3
    cause: QuorumLost
    durationMs: 3000
    outcome: Doubt
  - time: 2027-01-15T08:53:20Z
    node: office-1
    epoch: 3
    cause: QuorumLost
    durationMs: 4000
    outcome: OtherActive
  - time: 2027-01-15T08:51:40Z
    node: office-1
    epoch: 3
    cause: QuorumLost
    durationMs: 5000
    outcome: Leaving
  - time: 2027-01-15T08:50:00Z
    node: office-1
    epoch: 3
    cause: QuorumLost
    durationMs: 6000
    outcome: Exited
  counts:
    failovers: 1
    switchovers: 0
    suppressed: 0
    drills: 0
    throughEpoch: 0
