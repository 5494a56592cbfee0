//! The alerts for servers, in a real Prometheus.

mod extended {
    use pbx_tests::prometheus::Prometheus;
    use pbx_tests::test_cluster::repository;

    use super::super::{TIMEOUT, start, targets};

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
