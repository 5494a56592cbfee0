apiVersion: v2
name: pbx-ha
description: Highly available Asterisk on Kubernetes; the operator and the PbxCluster resource
type: application
version: 0.7.0
appVersion: "0.7.0"
kubeVersion: ">=1.31.0-0"
