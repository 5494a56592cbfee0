# Rules for a Prometheus that scrapes servers, in a job named pbx-ha-nodes. On Kubernetes the chart's rules have these from the operator.
groups:
- name: pbx-ha-outage
  interval: 15s
  rules:
  - alert: PbxNobodyServes
    # By `up`, which has series also while no server answers.
    expr: count by (cluster) (up{job="pbx-ha-nodes"}) unless on (cluster) pbxha_answering == 1
    for: 45s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.cluster }}: no Asterisk is known to answer phones."
      description: "Run: pbxctl status"
      runbook: docs/troubleshooting.md#reasons
- name: pbx-ha-servers
  rules:
  - alert: PbxNotRedundant
    expr: max by (cluster) (pbxha_redundant{job="pbx-ha-nodes"}) == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.cluster }}: no standby could take over."
      description: "The next fault stops the service. Run: pbxctl status"
      runbook: docs/troubleshooting.md#a-standby-is-not-ready
  - alert: PbxProblem
    # All reasons but those that another alert tells of.
    expr: max by (cluster, reason) (pbxha_problem{job="pbx-ha-nodes", reason!~"Suspended|WithoutQuorum|Forced|AddressConflict|AddressElsewhere|CommandFailed|Data(Missing|MayBeOld|Reset|Skipped|KeptAside)|BackupOverdue|BackupFailed"}) == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.cluster }}: {{ $labels.reason }}."
      description: "The status has the cause and the cure. Run: pbxctl status"
      runbook: docs/troubleshooting.md#reasons
  - alert: PbxServerAway
    expr: up{job="pbx-ha-nodes"} == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.node }} does not answer."
      description: "The cluster has one vote less. On another server, run: pbxctl status"
      runbook: docs/troubleshooting.md#reasons
