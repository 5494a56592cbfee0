# Phones on the nodes' own network: a floating address instead of a Service. The pods use the host's network, so their namespace
# must allow it: kubectl label namespace NAMESPACE pod-security.kubernetes.io/enforce=privileged
apiVersion: v1
kind: ConfigMap
metadata: {name: desk-asterisk}
data: # Answers OPTIONS, and calls to 100 with an echo.
  pjsip.conf: "[udp]\ntype=transport\nprotocol=udp\nbind=192.0.2.50:5060\n\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n"
  extensions.conf: "[default]\nexten => 100,1,Answer()\n same => n,Echo()\n"
---
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: desk}
spec:
  asterisk:
    config: {configMap: desk-asterisk}
  network:
    mode: Host
    vip:
    - {address: 192.0.2.50/24}
