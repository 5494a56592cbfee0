{{- $name := include "pbx-ha.clusterName" . }}
# What the operator does in the namespaces of clusters.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}
  labels:
    {{- include "pbx-ha.labels" . | nindent 4 }}
rules:
  # patch: two annotations, for a rollout's switchover and for the owner of floating addresses.
  - apiGroups: [pbxha.dev]
    resources: [pbxclusters]
    verbs: [get, list, watch, patch]
  - apiGroups: [pbxha.dev]
    resources: [pbxclusters/status]
    verbs: [get, patch]
  # Owner references that block deletion, where the admission plugin asks for it (OpenShift).
  - apiGroups: [pbxha.dev]
    resources: [pbxclusters/finalizers]
    verbs: [update]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch]
  # One that is to have other volume claims is made anew; its pods run on.
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [delete]
  # spec.asterisk.storage. No right to delete: people's data is on them.
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [""]
    resources: [configmaps, serviceaccounts]
    verbs: [get, list, watch, create, patch]
  # delete, of slices too: when spec.network.keepService is turned off.
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch, create, patch, delete]
  # patch: the role label; delete: rolling; create: where the StatefulSet is held up, see spec.asterisk.storage.
  - apiGroups: [""]
    resources: [pods]
    verbs: [get, list, watch, create, patch, delete]
  # update: a right of the sidecars, which nobody may give without having it.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices]
    verbs: [get, list, watch, create, patch, update, delete]
  # A right of the sidecars: without it OpenShift refuses a slice with a pod's address.
  - apiGroups: [discovery.k8s.io]
    resources: [endpointslices/restricted]
    verbs: [create]
  # patch: a right of the sidecars.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, list, watch, create, update, patch]
  # spec.network.policy; delete: when that field is removed.
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [roles, rolebindings]
    verbs: [get, list, watch, create, patch]
  # The binding of an operator that was here before names its role, and cannot be changed.
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [rolebindings]
    verbs: [delete]
  # Adopting restored objects changes their owner, for which OwnerReferencesPermissionEnforcement (OpenShift) asks this right. None is deleted.
  - apiGroups: [""]
    resources: [configmaps, serviceaccounts]
    verbs: [delete]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [delete]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [delete]
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [roles]
    verbs: [delete]
  # The one role, besides those that hold only rights of this list, that it may bind: create and replace Secrets, nothing else.
  - apiGroups: [rbac.authorization.k8s.io]
    resources: [clusterroles]
    resourceNames: [{{ $name }}-heartbeat-key]
    verbs: [bind]
  # list: why Kubernetes refuses a pod.
  - apiGroups: [""]
    resources: [events]
    verbs: [list, watch, create, patch]
---
# Bound by the operator to itself, in the namespace of a cluster: it may create the heartbeat key there, and never read one.
# update: a right of the sidecars on one Secret, by which they keep the last good configuration.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-heartbeat-key
  labels:
    {{- include "pbx-ha.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [secrets]
    verbs: [create, update]
---
# Whether the Kubernetes node of a lost pod is certainly gone, which nodes the role must leave, and whether another operator, wherever it is, works.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $name }}-nodes
  labels:
    {{- include "pbx-ha.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [get, list, watch]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}-nodes
  labels:
    {{- include "pbx-ha.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}-nodes
subjects:
  - kind: ServiceAccount
    name: {{ include "pbx-ha.serviceAccount" . }}
    namespace: {{ .Release.Namespace }}
{{- if .Values.watchNamespaces }}
{{- range .Values.watchNamespaces }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ . }}
  labels:
    {{- include "pbx-ha.labels" $ | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "pbx-ha.serviceAccount" $ }}
    namespace: {{ $.Release.Namespace }}
{{- end }}
{{- else }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}
  labels:
    {{- include "pbx-ha.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ $name }}
subjects:
  - kind: ServiceAccount
    name: {{ include "pbx-ha.serviceAccount" . }}
    namespace: {{ .Release.Namespace }}
{{- end }}
---
# Which of several operators works.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ include "pbx-ha.name" . }}-leader
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "pbx-ha.labels" . | nindent 4 }}
rules:
  # A right to create cannot be given by name.
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ include "pbx-ha.name" . }}]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ include "pbx-ha.name" . }}-leader
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "pbx-ha.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ include "pbx-ha.name" . }}-leader
subjects:
  - kind: ServiceAccount
    name: {{ include "pbx-ha.serviceAccount" . }}
    namespace: {{ .Release.Namespace }}
