apiVersion: v1
kind: ConfigMap
metadata: {name: office-asterisk}
data: # Answers OPTIONS, and calls to 100 with an echo.
  pjsip.conf: "[udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0:5060\n\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n"
  extensions.conf: "[default]\nexten => 100,1,Answer()\n same => n,Echo()\n"
---
apiVersion: pbxha.dev/v1alpha1
kind: PbxCluster
metadata: {name: office}
spec:
  asterisk:
    config: {configMap: office-asterisk}
