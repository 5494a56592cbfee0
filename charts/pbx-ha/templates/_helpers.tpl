{{/* Labels of everything in this chart. */}}
{{- define "pbx-ha.labels" -}}
{{ include "pbx-ha.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- /* Flux adds + and a digest to the version, and a label may not have a +. */}}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63 | trimAll "-_." }}
{{- end }}

{{- define "pbx-ha.selector" -}}
app.kubernetes.io/name: pbx-ha-operator
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end }}

{{/* Name of the operator's objects. */}}
{{- define "pbx-ha.name" -}}
{{- if contains "pbx-ha" .Release.Name -}}
{{ printf "%s-operator" .Release.Name | trunc 52 }}
{{- else -}}
{{ printf "%s-pbx-ha-operator" .Release.Name | trunc 52 }}
{{- end -}}
{{- end }}

{{- define "pbx-ha.serviceAccount" -}}
{{ .Values.serviceAccount.name | default (include "pbx-ha.name" .) }}
{{- end }}

{{/* Cluster-wide objects carry the namespace too, so that two releases do not meet. */}}
{{- define "pbx-ha.clusterName" -}}
{{ printf "%s-%s" .Release.Namespace (include "pbx-ha.name" .) }}
{{- end }}

{{/* An image's name. A release's `push` lists what it has pushed in files/digests.yaml: a tag that is pushed again then names no stale image. */}}
{{- define "pbx-ha.image" -}}
{{- $name := printf "%s:%s" .image.repository (.image.tag | default .root.Chart.AppVersion) -}}
{{ $name }}{{ with get (.root.Files.Get "files/digests.yaml" | fromYaml) $name }}@{{ . }}{{ end }}
{{- end }}

{{/* The user's affinity, and the images' architectures. One term is enough for a machine to match, so each gets the requirement. */}}
{{- define "pbx-ha.affinity" -}}
{{- $affinity := deepCopy (.Values.affinity | default dict) -}}
{{- with .Values.architectures -}}
{{- $requirement := dict "key" "kubernetes.io/arch" "operator" "In" "values" . -}}
{{- $terms := dig "nodeAffinity" "requiredDuringSchedulingIgnoredDuringExecution" "nodeSelectorTerms" list $affinity | default (list dict) -}}
{{- range $terms -}}
{{- $_ := set . "matchExpressions" (append (.matchExpressions | default list) $requirement) -}}
{{- end -}}
{{- $_ := mergeOverwrite $affinity (dict "nodeAffinity" (dict "requiredDuringSchedulingIgnoredDuringExecution" (dict "nodeSelectorTerms" $terms))) -}}
{{- end -}}
{{- with $affinity }}{{ toYaml . }}{{ end -}}
{{- end }}
