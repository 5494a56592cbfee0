{{- /* A budget for a single operator would either allow everything or block every drain. */}}
{{- if gt (int .Values.replicas) 1 }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "pbx-ha.name" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "pbx-ha.labels" . | nindent 4 }}
spec:
  minAvailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "pbx-ha.selector" . | nindent 6 }}
{{- end }}
