# For `promtool test rules`. Each value is one scrape.
rule_files: [../../../../charts/pbx-ha/files/alerts.yaml]
evaluation_interval: 15s
tests:
- name: the API server and the majority are lost
  interval: 30s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x9 0x200}
  - {series: 'pbxha_cluster_active{namespace="n", cluster="c"}', values: 1x9 stale}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-0"}', values: 1x9 0x100 1x50}
  promql_expr_test:
  - {eval_time: 4m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
  - {eval_time: 7m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 50m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 57m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
- name: all machines are lost
  interval: 30s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x9 stale}
  - {series: 'pbxha_cluster_active{namespace="n", cluster="c"}', values: 1x9 stale}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-0"}', values: 1x9 stale}
  promql_expr_test:
  - {eval_time: 7m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 3h, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
- name: the active serves without the API server, and one scrape fails
  interval: 30s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x9 0x50}
  - {series: 'pbxha_cluster_active{namespace="n", cluster="c"}', values: 1x9 stale}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale 1x30}
  promql_expr_test:
  - {eval_time: 7m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
  - {eval_time: 10m15s, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
  - {eval_time: 10m30s, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
- name: the cluster is deleted or hibernated
  interval: 30s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x60}
  - {series: 'pbxha_cluster_active{namespace="n", cluster="c"}', values: 1x9 stale}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-0"}', values: 1x9 0 stale}
  promql_expr_test:
  - {eval_time: 7m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
  - {eval_time: 20m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
- name: an old failover is seen again after failed scrapes
  interval: 30s
  input_series:
  - {series: 'pbxha_operator_reconciles_total{instance="o"}', values: 1x39 stale _x30 1x30}
  - {series: 'pbxha_cluster_failovers_total{instance="o"}', values: _x4 1x35 stale _x30 1x30}
  promql_expr_test:
  - {eval_time: 3m, expr: 'count(ALERTS{alertname="PbxFailover", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 15m, expr: 'count(ALERTS{alertname="PbxFailover", alertstate="firing"})', exp_samples: []}
  - {eval_time: 38m, expr: 'count(ALERTS{alertname="PbxFailover", alertstate="firing"})', exp_samples: []}
- name: the same cause comes again after a restart of the operator
  interval: 30s
  input_series:
  - {series: 'pbxha_operator_reconciles_total{instance="o"}', values: 1x100}
  - {series: 'pbxha_cluster_failovers_total{instance="o"}', values: 1x39 stale _x30 1x30}
  promql_expr_test:
  - {eval_time: 22m, expr: 'count(ALERTS{alertname="PbxFailover", alertstate="firing"})', exp_samples: []}
  - {eval_time: 38m, expr: 'count(ALERTS{alertname="PbxFailover", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 48m, expr: 'count(ALERTS{alertname="PbxFailover", alertstate="firing"})', exp_samples: []}
