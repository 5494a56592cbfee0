apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "pbx-ha.name" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "pbx-ha.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels:
      {{- include "pbx-ha.selector" . | nindent 6 }}
  template:
    metadata:
      labels:
        {{- include "pbx-ha.labels" . | nindent 8 }}
      {{- with .Values.podAnnotations }}
      annotations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      serviceAccountName: {{ include "pbx-ha.serviceAccount" . }}
      enableServiceLinks: false
      terminationGracePeriodSeconds: 10
      securityContext:
        {{- toYaml .Values.podSecurityContext | nindent 8 }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ . }}
      {{- end }}
      containers:
        - name: operator
          image: {{ include "pbx-ha.image" (dict "image" .Values.image.operator "root" .) }}
          imagePullPolicy: {{ .Values.image.operator.pullPolicy }}
          command: [/usr/bin/pbx-operator]
          env:
            - name: POD_NAME
              valueFrom: {fieldRef: {fieldPath: metadata.name}}
            - name: POD_NAMESPACE
              valueFrom: {fieldRef: {fieldPath: metadata.namespace}}
            - name: LEASE_NAME
              value: {{ include "pbx-ha.name" . }}
            - name: SERVICE_ACCOUNT
              value: {{ include "pbx-ha.serviceAccount" . }}
            - name: KEY_CLUSTER_ROLE
              value: {{ include "pbx-ha.clusterName" . }}-heartbeat-key
            - name: WATCH_NAMESPACE
              value: {{ join "," .Values.watchNamespaces | quote }}
            - name: SIDECAR_IMAGE
              value: {{ include "pbx-ha.image" (dict "image" .Values.image.sidecar "root" .) }}
            - name: SIDECAR_PULL_POLICY
              value: {{ .Values.image.sidecar.pullPolicy }}
            - name: ASTERISK_IMAGE
              value: {{ include "pbx-ha.image" (dict "image" .Values.image.asterisk "root" .) }}
            {{- if hasKey .Values "maxConcurrentUpgrades" }}
            - name: MAX_CONCURRENT_UPGRADES
              value: {{ .Values.maxConcurrentUpgrades | quote }}
            {{- end }}
            {{- with .Values.architectures }}
            - name: ARCHITECTURES
              value: {{ join "," . | quote }}
            {{- end }}
            - name: RUST_LOG
              value: {{ .Values.logLevel | quote }}
          ports:
            - {name: http, containerPort: 8080}
          readinessProbe:
            httpGet: {path: /readyz, port: http}
            periodSeconds: 5
          livenessProbe:
            httpGet: {path: /healthz, port: http}
            periodSeconds: 10
            failureThreshold: 6
          resources:
            {{- toYaml .Values.resources | nindent 12 }}
          securityContext:
            {{- toYaml .Values.securityContext | nindent 12 }}
      {{- with .Values.nodeSelector }}
      nodeSelector:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with .Values.tolerations }}
      tolerations:
        {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- with include "pbx-ha.affinity" . }}
      affinity:
        {{- . | nindent 8 }}
      {{- end }}
      {{- if gt (int .Values.replicas) 1 }}
      # A spare on the same machine is lost with the one that works. Not required, so that a Kubernetes of one machine runs them too.
      topologySpreadConstraints:
        - topologyKey: kubernetes.io/hostname
          maxSkew: 1
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              {{- include "pbx-ha.selector" . | nindent 14 }}
          matchLabelKeys: [pod-template-hash]
      {{- end }}
