//! The chart's alerts and dashboard, in a real Prometheus that scrapes the operator and the sidecars.

use std::time::Duration;

use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::kubectl_pbx;
use pbx_tests::prometheus::{Dashboard, Prometheus, pod_targets};
use pbx_tests::test_cluster::{NAME, NAMESPACE};
use rustix::process::Signal;
use serde_json::json;

use crate::support::test_cluster;

const TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn a_failover_and_a_restart_in_place_raise_their_alerts() {
    let office = test_cluster();
    let prometheus =
        Prometheus::start(&office.client().unwrap().0, &pod_targets(office).unwrap()).unwrap();
    let kill_active = || {
        let pod = office.active_pod().unwrap();
        let asterisk = office.asterisk_of(&pod).unwrap();
        asterisk.signal(Signal::KILL).unwrap();
        pod.name
    };
    let pause = |is_paused: bool| {
        let patch = json!({"spec": {"paused": is_paused}}).to_string();
        office.patch("pbxcluster", NAME, &patch).unwrap();
        let applied = format!("avg(pbxha_paused) == {}", u8::from(is_paused));
        prometheus.wait_for(&applied).unwrap();
    };

    let own = format!(r#"namespace="{NAMESPACE}", cluster="{NAME}""#);
    let failovers = format!("(sum(pbxha_cluster_failovers_total{{{own}}}) or vector(0))");
    let before = prometheus.wait_for(&failovers).unwrap();
    let before = before[0]["value"][1].as_str().unwrap();
    let old = kill_active();
    let moved = format!(r#"pbxha_cluster_active{{{own}, node!="{old}"}} == 1"#);
    prometheus.wait_for(&moved).unwrap();
    let counted = format!("{failovers} > {before}");
    prometheus.wait_for(&counted).unwrap();
    let alert = wait_alert(&prometheus, "PbxFailover", "cause", "AsteriskExited");
    let command = format!("kubectl pbx why -n {NAMESPACE} --pbx {NAME}");
    assert!(alert.contains(&command), "{alert}");
    office.wait_healthy().unwrap();

    // A paused cluster restarts Asterisk in place.
    pause(true);
    let active = kill_active();
    wait_alert(&prometheus, "PbxAsteriskRestarted", "node", &active);
    pause(false);
    office.wait_healthy().unwrap();

    // The metric of problems has series only while there is one.
    let standby = office.standbys().unwrap().remove(0);
    let on_standby = |verb| {
        let ran = kubectl_pbx(&office.cluster, NAMESPACE, &[verb, &standby]).unwrap();
        assert_eq!(ran.code, 0, "{}", ran.output);
    };
    on_standby("fence");
    let fenced = format!(r#"pbxha_cluster_problem{{{own}, reason="Fenced"}} == 1"#);
    prometheus.wait_for(&fenced).unwrap();
    let rules = prometheus.rules().unwrap();
    assert_ne!(rules, [] as [serde_json::Value; 0]);
    for rule in rules {
        assert_eq!(rule["health"], "ok", "{rule}");
        let query = rule["query"].as_str().unwrap();
        prometheus.check_names(query).unwrap();
        let description = rule["annotations"]["description"].to_string();
        assert!(description.contains("kubectl "), "{rule}");
    }
    on_standby("unfence");
    office.wait_healthy().unwrap();
    let dashboard = Dashboard::read(NAMESPACE, NAME).unwrap();
    prometheus.check_dashboard(&dashboard).unwrap();
}

/// Waits until an alert of the cluster with this label fires; returns its description.
fn wait_alert(prometheus: &Prometheus, name: &str, label: &str, value: &str) -> String {
    let mut description = None;
    wait_until(name, TIMEOUT, || {
        let rules = prometheus.rules()?;
        let rule = rules.iter().find(|rule| rule["name"] == name).unwrap();
        let mut alerts = rule["alerts"].as_array().unwrap().iter();
        let alert = alerts.find(|alert| {
            let labels = &alert["labels"];
            alert["state"] == "firing" && labels["namespace"] == NAMESPACE && labels[label] == value
        });
        description = alert.map(|alert| alert["annotations"]["description"].to_string());
        Ok(description.is_some())
    })
    .unwrap();
    description.unwrap()
}
