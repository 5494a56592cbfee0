# A phone in the browser, 200, and an echo at 600. Browsers want a certificate that they trust, for the name that the page connects to:
#   kubectl create secret tls webrtc-tls --cert=tls.crt --key=tls.key
# Change the phone's password, then: kubectl apply -f examples/webrtc.yaml
apiVersion: v1
kind: ConfigMap
metadata: {name: webrtc-asterisk}
data:
  pjsip.conf: |
    ; OPTIONS from anyone is answered with 200; a call from anyone finds nothing to dial.
    [udp]
    type = transport
    protocol = udp
    bind = 0.0.0.0:5060

    [anonymous]
    type = endpoint
    context = nobody
    disallow = all
    allow = ulaw

    [200]
    type = endpoint
    webrtc = yes
    dtls_auto_generate_cert = yes
    context = office
    disallow = all
    allow = opus,ulaw
    auth = 200
    aors = 200
    ; A page that is closed in a call says no goodbye.
    rtp_timeout = 30

    [200]
    type = auth
    auth_type = userpass
    username = 200
    password = change-me-200

    [200]
    type = aor
    max_contacts = 2
    remove_existing = yes
  extensions.conf: |
    [office]
    exten => 200,1,Dial(PJSIP/200,30)

    ; A test call: everything comes back.
    exten => 600,1,Answer()
     same => n,Echo()

    [nobody]
---
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: webrtc}
spec:
  asterisk:
    config: {configMap: webrtc-asterisk}
  network:
    service:
      ports:
      - {name: sip, port: 5060}
      - {name: wss, port: 8089, protocol: TCP}
  doors:
    tlsSecret: webrtc-tls
    webrtc: {enabled: true, tlsPort: 8089}
