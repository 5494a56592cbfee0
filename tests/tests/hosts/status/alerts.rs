//! The alerts for servers in a real Prometheus, and the rules over longer times in its promtool.

mod extended {
    use std::process::Command;

    use pbx_tests::progress::output_of;
    use pbx_tests::prometheus::Prometheus;
    use pbx_tests::test_cluster::repository;
    use pbx_tests::{clients, deb};

    use super::super::{TIMEOUT, start, targets};

    #[test]
    fn promtool_accepts_the_packages_rules_and_the_charts_hold_through_outages() {
        let program = clients::debian("prometheus").unwrap();
        let promtool = || Command::new(program.join("usr/bin/promtool"));
        let cases = repository().join("tests/tests/hosts/status/alert_cases.yaml");
        output_of(promtool().args(["test", "rules"]).arg(cases)).unwrap();
        let rules = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&rules, deb::server_alerts().unwrap()).unwrap();
        output_of(promtool().args(["check", "rules"]).arg(rules.path())).unwrap();
    }

    #[test]
    fn a_missing_standby_server_and_active_raise_their_alerts() {
        let hosts = start("alerts");
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let standbys = [1, 2].map(|it| (active + it) % 3);
        let rules = repository().join("examples/systemd/alerts.yaml");
        let prometheus =
            Prometheus::start_with(&hosts.host(3).path(), &targets(&hosts), &rules).unwrap();
        let wait_only = |names: &str| {
            let count = names.split('|').count();
            let expected = format!(
                r#"count(count by (alertname) (ALERTS{{alertname=~"{names}"}})) == {count}"#
            );
            let query = format!(r#"{expected} unless on () ALERTS{{alertname!~"{names}"}}"#);
            prometheus.wait_for(&query).unwrap();
        };
        prometheus
            .wait_for("sum(pbxha_redundant) == 1 and absent(ALERTS)")
            .unwrap();

        for index in standbys {
            hosts.stop_guard(index).unwrap();
        }
        wait_only("PbxNotRedundant");
        hosts.crash(standbys[0]).unwrap();
        wait_only("PbxNotRedundant|PbxServerAway");
        hosts.crash(standbys[1]).unwrap();
        hosts.crash(active).unwrap();
        wait_only("PbxNobodyServes|PbxServerAway");
    }
}
