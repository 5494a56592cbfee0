apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata:
  annotations:
    kubectl.kubernetes.io/last-applied-configuration: |
      {"apiVersion":"pbxha.dev/v1alpha1","kind":"PbxCluster","metadata":{"annotations":{},"name":"office","namespace":"pbx"},"spec":{"asterisk":{"config":{"configMap":"office-asterisk"}}}}
  creationTimestamp: "2026-12-26T06:08:24Z"
  generation: 1
  name: office
  namespace: pbx
  resourceVersion: "1845"
  uid: e825f9e7-6a50-4865-b48d-59d4560fc094
spec:
  asterisk:
    config:
      configMap: office-asterisk
    imagePullPolicy: IfNotPresent
    standby: Hot
    trunks: ActiveOnly
  doors:
    ami:
      enabled: false
      port: 5038
    droonga:
      enabled: false
      port: 10031
      tag: droonga
    haast:
      enabled: true
    heartbeat:
      enabled: true
    http: {}
    sysadm:
      enabled: false
    webrtc:
      enabled: false
      port: 8088
  drills: {}
  failover:
    deadtime: 800ms
    initdead: 30s
    keepalive: 100ms
    mode: Automatic
    onQuorumLoss: Demote
    switchover:
      strategy: Immediate
      timeout: 3600s
    warntime: 400ms
  health:
    critical: 50
    failure: 100
    recovery: 10s
    warning: 20
  network:
    mode: Pod
    service:
      ports:
      - name: sip
        port: 5060
        protocol: UDP
      - name: sip-tcp
        port: 5060
        protocol: TCP
      type: ClusterIP
  nodes: 2
  paused: false
status:
  active: office-0
  activeSince: "2026-12-26T06:08:36Z"
  conditions:
  - lastTransitionTime: "2026-12-26T06:08:28Z"
    message: office-0 serves
    observedGeneration: 1
    reason: NodeServes
    status: "True"
    type: Available
  - lastTransitionTime: "2026-12-26T06:08:42Z"
    message: 1 of 1 standbys could take over
    observedGeneration: 1
    reason: StandbyReady
    status: "True"
    type: Redundant
  - lastTransitionTime: "2026-12-26T06:08:29Z"
    message: all pods have the present configuration
    observedGeneration: 1
    reason: Complete
    status: "False"
    type: Progressing
  configHash: 72e3538a26ed
  counts:
    drills: 0
    failovers: 2
    suppressed: 0
    switchovers: 0
    throughEpoch: 0
  epoch: 10
  failoverHistory:
  - cause: NodeSilent
    detectionMs: 801
    epoch: 10
    from: office-1
    planned: false
    promotionMs: 9
    time: "2026-12-26T06:08:36Z"
    to: office-0
    trafficMs: 9
  - cause: AsteriskExited
    detectionMs: 1
    epoch: 6
    from: office-0
    planned: false
    promotionMs: 2
    time: "2026-12-26T06:08:32Z"
    to: office-1
    trafficMs: 19
  - cause: Startup
    detectionMs: 2247
    epoch: 5
    planned: true
    promotionMs: 2
    time: "2026-12-26T06:08:28Z"
    to: office-0
    trafficMs: 27
  health: Good
  lastCause: NodeSilent
  nodes:
  - address: 198.18.129.3
    asterisk:
      state: Running
      version: 22.10.1
    counts:
      asteriskRestarts: 0
      demotions: 1
      drills: 0
      failovers: 1
      promotions: 2
      suppressed: 0
      switchovers: 0
    detail: Serving
    epoch: 10
    health:
      level: Good
    lastCause: NodeSilent
    links:
    - name: office-1
      state: Up
    name: office-0
    nodeName: node-2
    since: "2026-12-26T06:08:36Z"
    state: active
  - address: 198.18.128.5
    asterisk:
      state: Running
      version: 22.10.1
    copies:
    - level: Current
      name: registrations
    - level: Current
      name: astdb
    - level: Current
      name: voicemail
    - level: Current
      name: files
    counts:
      asteriskRestarts: 0
      demotions: 1
      drills: 0
      failovers: 1
      promotions: 1
      suppressed: 0
      switchovers: 0
    detail: Ready
    epoch: 10
    health:
      level: Good
    lastCause: NodeSilent
    links:
    - name: office-0
      state: Up
    name: office-1
    nodeName: node-1
    since: "2026-12-26T06:08:36Z"
    state: standby
  observedGeneration: 1
  ready: 1/1
  replicas: 2
  version: 22.10.1
  witness:
    lease: office-witness
    machines:
    - bootId: 5831bc5e-0e7b-426f-84e5-ebc984773240
      nodeUid: afa2ffaa-2310-475c-8f9d-1f3000581163
      systemUuid: 0123456789abcdef0123456789abcdef
    - bootId: ac6414b6-840f-4704-8026-ff8034dd24ec
      nodeUid: 206b3314-a328-4277-8009-d727e8df4550
      systemUuid: 0123456789abcdef0123456789abcdef
    nodeNames:
    - node-2
    - node-1
    seats:
    - 569ad0ab-11cf-4385-b569-7d8fb76bc538
    - b5e375e4-d49c-4c17-8f61-2db580fabfc5
