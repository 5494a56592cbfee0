# Two phones, 100 and 101: change their passwords, then: kubectl apply -f examples/phones.yaml
apiVersion: v1
kind: ConfigMap
metadata: {name: phones-asterisk}
data:
  pjsip.conf: |
    ; Two phones, 100 and 101, and whoever asks whether the PBX is there.
    [udp]
    type = transport
    protocol = udp
    bind = 0.0.0.0:5060

    ; OPTIONS from anyone is answered with 200; a call from anyone finds nothing to dial.
    [anonymous]
    type = endpoint
    context = nobody
    disallow = all
    allow = ulaw

    [phone](!)
    type = endpoint
    context = office
    disallow = all
    allow = ulaw,alaw
    direct_media = no

    [password](!)
    type = auth
    auth_type = userpass

    [registered](!)
    type = aor
    max_contacts = 2
    remove_existing = yes
    qualify_frequency = 30

    [100](phone)
    auth = 100
    aors = 100
    [100](password)
    username = 100
    password = change-me-100
    [100](registered)

    [101](phone)
    auth = 101
    aors = 101
    [101](password)
    username = 101
    password = change-me-101
    [101](registered)
  extensions.conf: |
    [office]
    exten => _10X,1,Dial(PJSIP/${EXTEN},30)

    ; A test call: a greeting, then everything comes back.
    exten => 600,1,Answer()
     same => n,Playback(hello-world)
     same => n,Echo()

    [nobody]
---
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: phones}
spec:
  asterisk:
    config: {configMap: phones-asterisk}
