# Everything has a default. A chart that was pushed with its images names their registry, and adds their digests.

image:
  # Of the operator.
  operator:
    repository: localhost/pbx-ha/operator
    # Default: the chart's appVersion.
    tag: ""
    pullPolicy: IfNotPresent
  # Of sidecar and guard, in every PBX pod.
  sidecar:
    repository: localhost/pbx-ha/sidecar
    # Default: the chart's appVersion.
    tag: ""
    pullPolicy: IfNotPresent
  # Asterisk's image, for clusters that name none.
  asterisk:
    repository: localhost/pbx-ha/asterisk
    # The major version of its Asterisk.
    tag: "22"
# The architectures that these images have: all pods go only to such machines. A release's chart lists its own. Empty: any.
architectures: []
# Secrets to pull the operator's image with.
imagePullSecrets: []

# Number of operators: one works, the others are spare. Several are spread over machines, and get a disruption budget.
replicas: 2
# Namespaces whose clusters are served; they must exist. Default: all.
watchNamespaces: []
# How many clusters have their pods replaced at a time when the images above change. 0 holds them all.
maxConcurrentUpgrades: 3
# Groups that may read the operator's own Lease, by which kubectl pbx knows that a status is current. ServiceAccounts of the served
# namespaces always may: the sidecars find the operator's key there.
leaseReaders: ["system:authenticated"]
# Whether everyone with the role edit or admin in a namespace may create and change PbxClusters there. That also lets them point an EndpointSlice
# into another namespace (CVE-2021-25740). Otherwise bind the chart's ClusterRole that ends in -edit to those whom you trust.
aggregateToEdit: false

crds:
  # Whether the chart brings the PbxCluster resource. It is kept when the chart is removed.
  install: true

serviceAccount:
  # Default: the name of the release.
  name: ""
  annotations: {}

resources:
  requests: {cpu: 20m, memory: 32Mi}
  limits: {memory: 192Mi}
nodeSelector: {}
# When its machine is lost, the operator is started elsewhere after 30 s, instead of 5 minutes. Until then failovers go on, and the status
# stands still.
tolerations:
- {key: node.kubernetes.io/unreachable, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
- {key: node.kubernetes.io/not-ready, operator: Exists, effect: NoExecute, tolerationSeconds: 30}
affinity: {}
priorityClassName: ""
podAnnotations: {}
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 65532
  runAsGroup: 65532
  seccompProfile: {type: RuntimeDefault}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: {drop: [ALL]}

# Of the operator: error, warn, info or debug; by module as info,pbx_operator::observe=debug.
logLevel: info

metrics:
  service:
    # A Service for /metrics, annotated for Prometheus.
    enabled: true
    port: 8080
  # For the Prometheus Operator, whose CRDs must be installed.
  podMonitor:
    # PodMonitors for the operator and for all sidecars.
    enabled: false
  prometheusRule:
    # The alerts of files/alerts.yaml.
    enabled: false
    # Where your people read the manual's folder docs/. If set, each alert has a runbook_url.
    manualUrl: ""
  # Labels by which your Prometheus selects these objects, such as release: kube-prometheus-stack.
  labels: {}
  dashboard:
    # A ConfigMap with files/dashboard.json, for the sidecar of Grafana's chart.
    enabled: false
    # The namespace that this sidecar watches. Empty: the release's.
    namespace: ""
    # The labels that it looks for. Empty: grafana_dashboard: "1".
    labels: {}
