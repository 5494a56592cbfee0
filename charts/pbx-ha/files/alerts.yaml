# Rules for Prometheus. The first group reads the operator's metrics, the second one the sidecars'.
groups:
- name: pbx-ha
  rules:
  - alert: PbxNobodyServes
    expr: sum by (namespace, cluster) (pbxha_cluster_active) == 0
    for: 15s
    labels: {severity: critical}
    annotations: {summary: "{{ $labels.cluster }}: no Asterisk is active. kubectl get pbx {{ $labels.cluster }} -o yaml names the reason."}
  - alert: PbxNotRedundant
    expr: pbxha_cluster_redundant == 0
    for: 5m
    labels: {severity: warning}
    annotations: {summary: "{{ $labels.cluster }}: no standby could take over. The condition Redundant names the reason."}
  - alert: PbxFailover
    # A cause that has not come before is a new series, of which increase() sees nothing.
    expr: (pbxha_cluster_failovers_total unless pbxha_cluster_failovers_total offset 10m) or increase(pbxha_cluster_failovers_total[10m]) > 0
    labels: {severity: warning}
    annotations: {summary: "{{ $labels.cluster }} has failed over: {{ $labels.cause }}."}
  - alert: PbxAsteriskRestarted
    expr: (pbxha_cluster_asterisk_restarts_total unless pbxha_cluster_asterisk_restarts_total offset 10m) or increase(pbxha_cluster_asterisk_restarts_total[10m]) > 0
    labels: {severity: warning}
    annotations: {summary: "{{ $labels.node }}: Asterisk was started again in place, and its calls have ended."}
  - alert: PbxOperatorAway
    expr: absent(pbxha_operator_reconciles_total)
    for: 5m
    labels: {severity: warning}
    annotations: {summary: "The operator of pbx-ha tells nothing. Failovers go on without it; the status stands still."}
- name: pbx-ha-nodes
  rules:
  - alert: PbxActiveIsSick
    expr: pbxha_health_level >= 2 and pbxha_active == 1
    for: 1m
    labels: {severity: warning}
    annotations: {summary: "{{ $labels.node }} is active and not well: pbxha_sensor_failing names the sensor."}
  - alert: PbxAddressClaimed
    expr: increase(pbxha_address_conflicts_total[10m]) > 0
    labels: {severity: critical}
    annotations: {summary: "Another machine claims a floating address of {{ $labels.node }}."}
  - alert: PbxPhonesBehind
    expr: pbxha_phones_lag_seconds > 30
    for: 1m
    labels: {severity: warning}
    annotations: {summary: "{{ $labels.node }}: registrations of phones do not reach every node. Is TCP 6940 open?"}
  - alert: PbxDataProblem
    expr: pbxha_data_problems > 0
    for: 1m
    labels: {severity: warning}
    annotations: {summary: "{{ $labels.node }}: {{ $labels.reason }}. dataProblems in its status has the path and the remedy."}
