# Rules for Prometheus. The group pbx-ha reads the operator's metrics, pbx-ha-nodes the sidecars', and pbx-ha-outage both.
# `runbook` names the page and heading of the manual; with metrics.prometheusRule.manualUrl the chart adds `runbook_url`.
groups:
- name: pbx-ha-outage
  interval: 15s
  rules:
  - alert: PbxNobodyServes
    # Each cluster that a leading operator knows. Without one, each whose sidecars were just seen, or for which this alert is already raised: only
    # an operator can tell that a cluster was deleted or hibernated. One that has just started does not know its clusters yet.
    # Unless a sidecar answers phones. For one that is not scraped, the operator's word counts, with two exceptions: the sidecar last said that it is
    # active and answers nobody, or it has just gone along with its standbys. Kubernetes takes a minute to notice lost machines.
    expr: >-
      count by (namespace, cluster) (
        pbxha_cluster_active
        or (
          (last_over_time(pbxha_active{namespace!=""}[3m]) or ALERTS{alertname="PbxNobodyServes", namespace!=""})
          unless on () (pbxha_operator_leader == 1 and pbxha_operator_leader offset 30s == 1 unless resets(pbxha_operator_reconciles_total[40s]) > 0)
        )
      )
      unless on (namespace, cluster) (
        pbxha_answering == 1
        or (pbxha_cluster_active == 1 unless on (namespace, cluster, node) (
          (last_over_time(pbxha_answering[1d]) == 0 and last_over_time(pbxha_active[1d]) == 1)
          or (last_over_time(pbxha_active[3m]) and on (namespace, cluster) pbxha_cluster_redundant == 0)
        ))
      )
    for: 45s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.cluster }}: no Asterisk is known to answer phones."
      description: "Run: kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}"
      runbook: docs/troubleshooting.md#reasons
- name: pbx-ha
  rules:
  - alert: PbxNotRedundant
    expr: pbxha_cluster_redundant == 0
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.cluster }}: no standby could take over."
      description: "The next fault stops the service. Run: kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}"
      runbook: docs/troubleshooting.md#a-standby-is-not-ready
  - alert: PbxProblem
    # All reasons but those that another alert tells of.
    expr: max by (namespace, cluster, reason) (pbxha_cluster_problem{reason!~"NoActive|StandbyMissing|StandbyNotReady|OneMachine|Suspended|WithoutQuorum|Forced|AddressConflict|AddressElsewhere|CommandFailed|Data(Lost|Away|Missing|MayBeOld|Reset|Skipped|KeptAside)|ClaimDeleted|OnlyCopy|BackupOverdue|BackupFailed"}) == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.cluster }}: {{ $labels.reason }}."
      description: "The status has the cause and the cure. Run: kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}"
      runbook: docs/troubleshooting.md#reasons
  - alert: PbxDataLost
    expr: pbxha_cluster_data_lost == 1
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.cluster }} serves without the data that it had."
      description: "Restore a backup. Run: kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}"
      runbook: docs/storage.md#when-the-data-is-lost
  - alert: PbxDataAtRisk
    expr: pbxha_cluster_data_at_risk == 1
    for: 2m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.cluster }}: deleting a pod or a claim may now lose its data."
      description: "The status says what to keep. Run: kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}"
      runbook: docs/storage.md#when-the-data-is-at-risk
  - alert: PbxFailover
    # A cause that has not come before is a new series, of which increase() sees nothing. A series that is back after failed scrapes is not new,
    # unless the operator has answered without it. Nor is one that a new Prometheus finds.
    expr: >-
      ((pbxha_cluster_failovers_total unless last_over_time(pbxha_cluster_failovers_total[1d] offset 10m))
        and on () last_over_time(pbxha_operator_reconciles_total[1d] offset 10m))
      or (pbxha_cluster_failovers_total and count_over_time(pbxha_cluster_failovers_total[10m])
        < on (job, instance) group_left () max by (job, instance) (count_over_time(pbxha_operator_reconciles_total[10m])))
      or increase(pbxha_cluster_failovers_total[10m]) > 0
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.cluster }} has failed over: {{ $labels.cause }}."
      description: "Another node took over. Run: kubectl pbx why -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}"
      runbook: docs/troubleshooting.md#why-did-it-fail-over
  - alert: PbxAsteriskRestarted
    expr: >-
      ((pbxha_cluster_asterisk_restarts_total unless last_over_time(pbxha_cluster_asterisk_restarts_total[1d] offset 10m))
        and on () last_over_time(pbxha_operator_reconciles_total[1d] offset 10m))
      or (pbxha_cluster_asterisk_restarts_total and count_over_time(pbxha_cluster_asterisk_restarts_total[10m])
        < on (job, instance) group_left () max by (job, instance) (count_over_time(pbxha_operator_reconciles_total[10m])))
      or increase(pbxha_cluster_asterisk_restarts_total[10m]) > 0
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.node }}: Asterisk was started again in place. Without calls.recover its calls have ended."
      description: "No standby could take over, or moves were held back. Run: kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}"
      runbook: docs/health.md#moves-that-are-not-made
  - alert: PbxOperatorAway
    expr: absent(pbxha_operator_leader == 1)
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The operator of pbx-ha tells nothing. Failovers go on without it; the status stands still."
      description: "Run: kubectl get pods -A -l app.kubernetes.io/name=pbx-ha-operator"
      runbook: docs/troubleshooting.md#troubleshooting
- name: pbx-ha-nodes
  rules:
  - alert: PbxActiveIsSick
    expr: pbxha_health_level >= 2 and pbxha_active == 1
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.node }} is active and not well."
      description: "pbxha_sensor_failing names the sensor. Run: {{ if $labels.namespace }}kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}{{ else }}pbxctl status{{ end }}"
      runbook: docs/health.md#sensors
  - alert: PbxAsteriskSuspended
    expr: pbxha_suspended == 1 or increase(pbxha_suspended_seconds_total[10m]) > 0
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.node }} had no majority, and suspended its Asterisk. No phone was answered meanwhile."
      description: "Run: {{ if $labels.namespace }}kubectl pbx why -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}{{ else }}pbxctl why{{ end }}"
      runbook: docs/suspension.md#see-it
  - alert: PbxWithoutQuorum
    expr: pbxha_without_quorum == 1
    for: 15s
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.node }} serves without a majority."
      description: "Another node may serve too. Run: {{ if $labels.namespace }}kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}{{ else }}pbxctl status{{ end }}"
      runbook: docs/last_server.md#when-the-others-return
  - alert: PbxAddressClaimed
    # The problem stays for minutes after a claim, unless that came from a standby whose rules were being restored.
    expr: pbxha_problem{reason="AddressConflict"} == 1
    for: 15s
    labels: {severity: critical}
    annotations:
      summary: "Another machine claims a floating address of {{ $labels.node }}."
      description: "Phones may reach that machine instead. Run: {{ if $labels.namespace }}kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}{{ else }}pbxctl status{{ end }}"
      runbook: docs/floating_address.md#another-machine-claims-the-address
  - alert: PbxAddressElsewhere
    expr: pbxha_address_elsewhere == 1
    for: 30s
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.node }} is active and cannot take the address."
      description: "Phones do not reach it. Run: {{ if $labels.namespace }}kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}{{ else }}pbxctl status{{ end }}"
      runbook: docs/networks/commands.md#when-they-fail
  - alert: PbxAddressCheckFails
    expr: pbxha_address_check_failing == 1
    for: 5m
    labels: {severity: warning}
    annotations:
      summary: "The command check fails on {{ $labels.node }}."
      description: "The address may not follow a failover. Run: {{ if $labels.namespace }}kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}{{ else }}pbxctl status{{ end }}"
      runbook: docs/networks/commands.md#when-they-fail
  - alert: PbxPhonesBehind
    expr: pbxha_phones_lag_seconds > 30
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.node }}: registrations of phones do not reach every node."
      description: "Is TCP 6940 open? Run: {{ if $labels.namespace }}kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}{{ else }}pbxctl status{{ end }}"
      runbook: docs/replication.md#replication-lag
  - alert: PbxDataProblem
    expr: pbxha_data_problems > 0
    for: 1m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.node }}: {{ $labels.reason }}."
      description: "The status has the path and the remedy. Run: {{ if $labels.namespace }}kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}{{ else }}pbxctl status{{ end }}"
      runbook: docs/troubleshooting.md#reasons
  - alert: PbxBackupOverdue
    expr: max by (namespace, cluster) (pbxha_backup_overdue) == 1
    for: 5m
    labels: {severity: critical}
    annotations:
      summary: "{{ $labels.cluster }}: a backup that the schedule asked for was not made."
      description: "The status has the cause. Run: {{ if $labels.namespace }}kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}{{ else }}pbxctl status{{ end }}"
      runbook: docs/troubleshooting.md#reasons
  - alert: PbxBackupFailed
    expr: max by (namespace, cluster) (pbxha_backup_failed) == 1
    for: 15m
    labels: {severity: warning}
    annotations:
      summary: "{{ $labels.cluster }}: the last backup has failed or is incomplete, or the archives have another fault."
      description: "The status has the cause. Run: {{ if $labels.namespace }}kubectl pbx status -n {{ $labels.namespace }} --pbx {{ $labels.cluster }}{{ else }}pbxctl status{{ end }}"
      runbook: docs/troubleshooting.md#reasons
