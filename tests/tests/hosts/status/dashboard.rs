//! The dashboard's queries, in a real Prometheus that scrapes servers: no operator, and no label `namespace`.

use pbx_tests::bare_hosts::wait_for_other;
use pbx_tests::prometheus::{Dashboard, Prometheus};
use serde_json::json;

use super::{TIMEOUT, call, start, targets};

#[test]
fn every_query_has_series_and_the_panels_show_a_failover() {
    let hosts = start("grafana");
    let prometheus = Prometheus::start(&hosts.host(3).path(), &targets(&hosts)).unwrap();
    let dashboard = Dashboard::read(".*", "office").unwrap();
    let wait_panel = |title: &str, condition: &str| {
        let query = dashboard.query(title).unwrap();
        prometheus.wait_for(&(query + condition)).unwrap()
    };
    let with = |label: &str, value: &str| {
        format!(r#" and on ({label}) label_replace(vector(1), "{label}", "{value}", "", "")"#)
    };

    let old = hosts.wait_healthy(TIMEOUT).unwrap();
    let _call = call(&hosts, old);
    hosts.wait_metrics(&["pbxha_calls 1"], TIMEOUT).unwrap();
    wait_panel("Active node", &with("node", &format!("pbx-{old}")));
    wait_panel("Standby", " == 1");
    wait_panel("Calls", " == 1");
    wait_panel("Calls lost", " == 0");

    hosts.kill_asterisk(old).unwrap();
    let new = wait_for_other(&hosts, old, TIMEOUT).unwrap();
    wait_panel("Active node", &with("node", &format!("pbx-{new}")));
    wait_panel("Moves by cause", &with("reason", "AsteriskExited"));
    wait_panel("Calls lost", " == 1");
    prometheus.check_dashboard(&dashboard).unwrap();

    let another = Dashboard::read(".*", "shop").unwrap();
    let active = prometheus.query(&another.query("Active node").unwrap());
    assert_eq!(active.unwrap()[0]["metric"], json!({"node": "None"}));
}
