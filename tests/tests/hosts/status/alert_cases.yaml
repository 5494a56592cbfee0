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
  - {series: 'pbxha_answering{namespace="n", cluster="c", node="c-0"}', values: 1x9 0x100 1x50}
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
  - {series: 'pbxha_answering{namespace="n", cluster="c", node="c-0"}', values: 1x9 stale}
  promql_expr_test:
  - {eval_time: 7m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 3h, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
- name: the active serves without the API server, and one scrape fails
  interval: 30s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x9 0x50}
  - {series: 'pbxha_cluster_active{namespace="n", cluster="c"}', values: 1x9 stale}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale 1x30}
  - {series: 'pbxha_answering{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale 1x30}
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
  - {series: 'pbxha_answering{namespace="n", cluster="c", node="c-0"}', values: 1x9 0 stale}
  promql_expr_test:
  - {eval_time: 7m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
  - {eval_time: 20m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
- name: all machines are lost, and a new operator leads before it tells of the cluster
  interval: 15s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x19 stale}
  - {series: 'pbxha_cluster_active{instance="o", namespace="n", cluster="c", node="c-0"}', values: 1x19 stale}
  - {series: 'pbxha_operator_leader{instance="p"}', values: _x23 1x9 stale _x5 1x20}
  - {series: 'pbxha_cluster_active{instance="p", namespace="n", cluster="c", node="c-0"}', values: _x24 0x8 stale _x6 0x19}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale}
  - {series: 'pbxha_answering{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale}
  promql_expr_test:
  - {eval_time: 5m45s, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 6m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 9m45s, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 10m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
- name: the operator restarts between two scrapes of an outage
  interval: 15s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x40}
  - {series: 'pbxha_operator_reconciles_total{instance="o"}', values: 9x21 1x18}
  - {series: 'pbxha_cluster_active{instance="o", namespace="n", cluster="c", node="c-0"}', values: 1x19 0 0 stale 0x17}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale}
  - {series: 'pbxha_answering{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale}
  promql_expr_test:
  - {eval_time: 5m45s, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
- name: the operator outlasts all nodes, and takes kubelet's word for the active during another minute
  interval: 15s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x40}
  - {series: 'pbxha_cluster_active{namespace="n", cluster="c", node="c-0"}', values: 1x23 0x16}
  - {series: 'pbxha_cluster_redundant{namespace="n", cluster="c"}', values: 1x20 0x19}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale}
  - {series: 'pbxha_answering{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale}
  promql_expr_test:
  - {eval_time: 6m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 9m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
- name: a healthy cluster is no longer scraped
  interval: 15s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x40}
  - {series: 'pbxha_cluster_active{namespace="n", cluster="c", node="c-0"}', values: 1x40}
  - {series: 'pbxha_cluster_redundant{namespace="n", cluster="c"}', values: 1x40}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale}
  - {series: 'pbxha_answering{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale}
  promql_expr_test:
  - {eval_time: 6m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
  - {eval_time: 7m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
- name: the cluster is deleted just as a new operator begins
  interval: 15s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x19 stale}
  - {series: 'pbxha_cluster_active{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale}
  - {series: 'pbxha_operator_leader{instance="p"}', values: _x20 1x20}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale}
  - {series: 'pbxha_answering{namespace="n", cluster="c", node="c-0"}', values: 1x19 stale}
  promql_expr_test:
  - {eval_time: 5m45s, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
  - {eval_time: 6m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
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
- name: the active answers nobody, one scrape fails, and then the operator goes
  interval: 15s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x79 stale}
  - {series: 'pbxha_cluster_active{namespace="n", cluster="c", node="c-0"}', values: 1x79 stale}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-0"}', values: 1x39 stale 1x120}
  - {series: 'pbxha_answering{namespace="n", cluster="c", node="c-0"}', values: 1x19 0x19 stale 0x78 1x40}
  promql_expr_test:
  - {eval_time: 4m45s, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
  - {eval_time: 6m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 10m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 10m15s, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 20m15s, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 29m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 30m30s, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
- name: an active that answers nobody is no longer scraped, nor is the standby that then takes over
  interval: 15s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x100}
  - {series: 'pbxha_cluster_active{namespace="n", cluster="c", node="c-0"}', values: 1x59 0x40}
  - {series: 'pbxha_cluster_active{namespace="n", cluster="c", node="c-1"}', values: 0x59 1x40}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-0"}', values: 1x12 stale}
  - {series: 'pbxha_answering{namespace="n", cluster="c", node="c-0"}', values: 1x4 0x7 stale}
  - {series: 'pbxha_active{namespace="n", cluster="c", node="c-1"}', values: 0x57 stale}
  - {series: 'pbxha_answering{namespace="n", cluster="c", node="c-1"}', values: 0x57 stale}
  promql_expr_test:
  - {eval_time: 14m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 17m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
- name: only the operator is scraped
  interval: 15s
  input_series:
  - {series: 'pbxha_operator_leader{instance="o"}', values: 1x60}
  - {series: 'pbxha_cluster_active{namespace="n", cluster="c", node="c-0"}', values: 1x19 0x19 1x20}
  promql_expr_test:
  - {eval_time: 4m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
  - {eval_time: 7m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 11m, expr: 'count(ALERTS{alertname="PbxNobodyServes", alertstate="firing"})', exp_samples: []}
- name: a new Prometheus finds an old failover
  interval: 30s
  input_series:
  - {series: 'pbxha_operator_reconciles_total{instance="o"}', values: 1x40}
  - {series: 'pbxha_cluster_failovers_total{instance="o"}', values: 1x40}
  promql_expr_test:
  - {eval_time: 1m, expr: 'count(ALERTS{alertname="PbxFailover", alertstate="firing"})', exp_samples: []}
  - {eval_time: 12m, expr: 'count(ALERTS{alertname="PbxFailover", alertstate="firing"})', exp_samples: []}
- name: refused files raise the general alert, and a problem with an alert of its own does not
  interval: 30s
  input_series:
  - {series: 'pbxha_cluster_problem{namespace="n", cluster="c", reason="ConfigRejected"}', values: 1x19 stale}
  - {series: 'pbxha_cluster_problem{namespace="n", cluster="c", reason="BackupFailed"}', values: 1x40}
  promql_expr_test:
  - {eval_time: 4m, expr: 'count(ALERTS{alertname="PbxProblem", alertstate="firing"})', exp_samples: []}
  - {eval_time: 7m, expr: 'count by (reason) (ALERTS{alertname="PbxProblem", alertstate="firing"})', exp_samples: [{labels: '{reason="ConfigRejected"}', value: 1}]}
  - {eval_time: 12m, expr: 'count(ALERTS{alertname="PbxProblem", alertstate="firing"})', exp_samples: []}
- name: a standby claims the address while its rules are restored, and later a foreign machine does
  interval: 15s
  input_series:
  - {series: 'pbxha_address_conflicts_total{cluster="c", node="a"}', values: 0x3 1x35 2x40}
  - {series: 'pbxha_problem{cluster="c", node="a", reason="AddressConflict"}', values: _x4 1 stale _x34 1x19 stale}
  promql_expr_test:
  - {eval_time: 1m, expr: 'count(ALERTS{alertname="PbxAddressClaimed", alertstate="firing"})', exp_samples: []}
  - {eval_time: 3m, expr: 'count(ALERTS{alertname="PbxAddressClaimed", alertstate="firing"})', exp_samples: []}
  - {eval_time: 12m, expr: 'count(ALERTS{alertname="PbxAddressClaimed", alertstate="firing"})', exp_samples: [{value: 1}]}
  - {eval_time: 17m, expr: 'count(ALERTS{alertname="PbxAddressClaimed", alertstate="firing"})', exp_samples: []}
