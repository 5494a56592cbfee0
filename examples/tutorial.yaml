# The telephone system of docs/kubernetes/tutorial.md, and a pod that calls it. Change the passwords before you open the Service to others.
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: office}
spec:
  asterisk:
    config: {configMap: office-asterisk, secrets: [office-passwords]}
---
apiVersion: v1
kind: Secret
metadata: {name: office-passwords}
stringData: {PHONE_100: change-me-100, PHONE_101: change-me-101}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: office-asterisk}
data:
  pjsip.conf: |
    [udp]
    type = transport
    protocol = udp
    bind = 0.0.0.0:5060

    ; OPTIONS from anyone is answered with 200; a call from anyone finds nothing to dial.
    [anonymous]
    type = endpoint
    context = nobody
    allow = !all,ulaw

    [phone](!)
    type = endpoint
    context = office
    allow = !all,ulaw,alaw
    direct_media = no

    ; The pod `caller`.
    [100](phone)
    auth = 100
    [100]
    type = auth
    username = 100
    password = $(PBXHA_PHONE_100)

    ; Your softphone.
    [101](phone)
    auth = 101
    aors = 101
    [101]
    type = auth
    username = 101
    password = $(PBXHA_PHONE_101)
    [101]
    type = aor
    max_contacts = 1
    remove_existing = yes
  extensions.conf: |
    [office]
    exten => 600,1,Answer()
     same => n,Echo()

    [nobody]
---
# The rest stands in for a phone: a plain Asterisk that calls 600, sends a tone, and prints each second how much of it comes back.
apiVersion: v1
kind: Pod
metadata: {name: caller}
spec:
  containers:
  - name: caller
    image: localhost/pbx-ha/asterisk:22
    command: [asterisk, -f, -q]
    readinessProbe:
      exec: {command: [test, -e, /tmp/heard]}
      periodSeconds: 2
    resources:
      requests: {cpu: 50m, memory: 64Mi}
    securityContext: {allowPrivilegeEscalation: false, capabilities: {drop: [ALL]}}
    volumeMounts: [{name: config, mountPath: /etc/asterisk}]
  volumes: [{name: config, configMap: {name: caller}}]
  securityContext: {runAsNonRoot: true, seccompProfile: {type: RuntimeDefault}}
  automountServiceAccountToken: false
  terminationGracePeriodSeconds: 1
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 50
        podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {pbxha.dev/cluster: office}}}
---
apiVersion: v1
kind: ConfigMap
metadata: {name: caller}
data:
  asterisk.conf: |
    [directories]
    astdbdir = /tmp
    astlogdir = /tmp
    astrundir = /tmp
  modules.conf: |
    [modules]
    autoload = yes
    noload = res_resolver_unbound.so   ; it ignores the search domains, and would not find `office`
  stasis.conf: |
    [threadpool]
  logger.conf: |
    [logfiles]
    messages.log = notice,warning,error
  cli.conf: |
    [startup_commands]
    channel originate Local/s@dial/n application Wait 86400 = yes
  pjsip.conf: |
    [udp]
    type = transport
    protocol = udp
    bind = 0.0.0.0:5060

    [office]
    type = endpoint
    allow = !all,ulaw
    from_user = 100
    outbound_auth = office
    aors = office
    [office]
    type = auth
    username = 100
    password = change-me-100
    [office]
    type = aor
    contact = sip:office:5060
  extensions.conf: |
    [globals]
    CALLS = 0

    ; Dials whenever no call is up.
    [dial]
    exten => s,1,Answer()
     same => n(again),ExecIf($[${GROUP_COUNT(up)} = 0]?Originate(PJSIP/600@office,exten,listen,s,1,3))
     same => n,Wait(1)
     same => n,Goto(again)

    [listen]
    exten => s,1,Set(GROUP()=up)
     same => n,Set(GLOBAL(CALLS)=$[${CALLS} + 1])
     same => n,PlayTones(440)
     same => n(again),Set(BEFORE=${CHANNEL(rtcp,rxcount)})
     same => n,Wait(1)
     same => n,Set(HEARD=${CHANNEL(rtcp,rxcount)})
     same => n,ExecIf($[${HEARD} >= ${BEFORE}]?Set(HEARD=$[${HEARD} - ${BEFORE}]))   ; else the count has begun anew, with a new sender
     same => n,Gosub(print,s,1(${HEARD} audio packets from ${CHANNEL(rtp,dest)}))
     same => n,ExecIf($[${HEARD} > 0]?Set(FILE(/tmp/heard)=yes))
     same => n,Goto(again)
    exten => h,1,Gosub(print,s,1(ended))

    [print]
    exten => s,1,Set(FILE(/dev/stdout,,,al,u)=${STRFTIME(,,%T)} call ${CALLS}: ${ARG1})
     same => n,Return()
