//! What sidecars and the operator of released versions exchange and store.

use kube::CustomResourceExt as _;
use pbx_testkit::samples::{
    assert_exact_round_trip, assert_has_lines, assert_round_trip, assert_serializes,
};
use serde_json::Value;

use crate::acknowledged::Acknowledged;
use crate::ledger::Ledger;
use crate::quorum::QuorumRecord;
use crate::report::{Problem, Report};
use crate::sidecar_config::SidecarConfig;
use crate::{PbxCluster, PbxClusterStatus, last_good, names};

fn as_json(yaml: &str) -> String {
    serde_yaml::from_str::<Value>(yaml).unwrap().to_string()
}

#[test]
fn reports() {
    assert_round_trip::<Report>(include_str!("samples/0.1.0/reports.jsonl"));
    // The route /status adds this field to the report.
    for sample in [
        include_str!("samples/0.2.0/report.json"),
        include_str!("samples/0.3.0/report.json"),
        include_str!("samples/0.3.0/report-standby.json"),
        include_str!("samples/0.3.0/report-with-services.json"),
        include_str!("samples/0.4.0/report.json"),
        include_str!("samples/0.4.0/report-standby.json"),
        include_str!("samples/0.4.0/report-with-backups.json"),
        include_str!("samples/0.4.0/report-suspended.json"),
        include_str!("samples/0.4.0/report-acknowledged.json"),
        include_str!("samples/0.5.0/report.json"),
        include_str!("samples/0.5.0/report-standby.json"),
        include_str!("samples/0.5.0/report-forced.json"),
        include_str!("samples/0.5.0/report-without-active.json"),
        include_str!("samples/0.6.0/report.json"),
        include_str!("samples/0.6.0/report-standby.json"),
        include_str!("samples/0.6.0/report-forced.json"),
        include_str!("samples/0.6.0/report-with-backups.json"),
        include_str!("samples/0.6.0/report-new-fields.json"),
    ] {
        let mut status: serde_json::Map<String, serde_json::Value> =
            serde_json::from_str(sample).unwrap();
        status.remove("linkTimes");
        assert_round_trip::<Report>(&serde_json::to_string(&status).unwrap());
    }
}

/// Peers compare digests of this text, and exchange their ledgers for as long as those differ.
#[test]
fn ledger() {
    assert_exact_round_trip::<Ledger>(include_str!("samples/0.1.0/ledger.json"));
}

#[test]
fn acknowledged_warning_covers_its_message_on_any_node() {
    let sample = include_str!("samples/0.4.0/pbx-ha-acknowledged");
    let (_, text) = sample.trim().split_once("gui on b: ").unwrap();
    let covers = |message| {
        let reason = crate::Reason::ServiceWarning;
        Acknowledged::parse(sample).covers(&Problem { reason, message })
    };
    assert!(covers(format!("gui on a: {text}")));
    assert!(!covers(format!("mariadb on b: {text}")));
}

#[test]
fn witness_annotation() {
    assert_round_trip::<QuorumRecord>(include_str!("samples/0.1.0/witness.jsonl"));
}

#[test]
fn resource_and_status() {
    assert_round_trip::<PbxCluster>(&as_json(include_str!("samples/0.1.0/pbxcluster.yaml")));
    assert_round_trip::<PbxClusterStatus>(include_str!("samples/0.1.0/status.json"));
    assert_round_trip::<PbxCluster>(&as_json(include_str!("samples/0.4.0/pbxcluster.yaml")));
    assert_round_trip::<PbxCluster>(&as_json(include_str!("samples/0.5.0/pbxcluster.yaml")));
}

/// The API server drops a field that its CRD lacks, and refuses a value that its enum lacks.
#[test]
fn crd_serves_every_released_field_and_value() {
    fn list(path: &str, schema: &Value, lines: &mut Vec<String>) {
        let kind = schema["type"].as_str().unwrap_or("any");
        lines.push(format!("{path}: {kind}"));
        let values = schema["enum"].as_array().into_iter().flatten();
        lines.extend(values.filter_map(|value| Some(format!("{path} = {}", value.as_str()?))));
        for (name, field) in schema["properties"].as_object().into_iter().flatten() {
            list(&format!("{path}.{name}"), field, lines);
        }
        for (key, step) in [("items", "[]"), ("additionalProperties", ".*")] {
            if schema[key].is_object() {
                list(&format!("{path}{step}"), &schema[key], lines);
            }
        }
    }
    let mut lines = Vec::new();
    for version in PbxCluster::crd().spec.versions {
        if version.served {
            let schema = serde_json::to_value(version.schema).unwrap();
            list(&version.name, &schema["openAPIV3Schema"], &mut lines);
        }
    }
    assert_has_lines(include_str!("samples/0.6.0/crd.txt"), &lines);
}

#[test]
fn sidecar_configuration() {
    assert_round_trip::<SidecarConfig>(include_str!("samples/0.1.0/sidecar-every-field.json"));
    assert_round_trip::<SidecarConfig>(&as_json(include_str!(
        "samples/0.1.0/sidecar-by-operator.yaml"
    )));
    for sample in [
        include_str!("samples/0.2.0/sidecar.yaml"),
        include_str!("samples/0.3.0/sidecar.yaml"),
        include_str!("samples/0.4.0/sidecar.yaml"),
        include_str!("samples/0.5.0/sidecar.yaml"),
        include_str!("samples/0.6.0/sidecar.yaml"),
    ] {
        let of_server: SidecarConfig = serde_yaml::from_str(sample).unwrap();
        assert_eq!(of_server.nodes.len(), 3);
    }
    for sample in [
        include_str!("samples/0.3.0/sidecar-with-services.yaml"),
        include_str!("samples/0.4.0/sidecar-by-operator.yaml"),
        include_str!("samples/0.5.0/sidecar-by-operator.yaml"),
        include_str!("samples/0.6.0/sidecar-by-operator.yaml"),
    ] {
        assert_round_trip::<SidecarConfig>(&as_json(sample));
    }
}

#[test]
fn sidecar_configuration_with_backups_and_an_ari_door() {
    let sample = include_str!("samples/0.4.0/sidecar-with-backups.yaml");
    let config: SidecarConfig = serde_yaml::from_str(sample).unwrap();
    let written: Value = serde_yaml::from_str(sample).unwrap();
    assert_serializes(&written["backups"].to_string(), &config.backups);
    assert_serializes(&written["calls"].to_string(), &config.calls);
    assert_serializes(&written["doors"].to_string(), &config.doors);
}

#[test]
fn names_of_objects_and_annotations() {
    let constants = [
        format!("role label: {}", names::ROLE_LABEL),
        format!("cluster label: {}", names::CLUSTER_LABEL),
        format!("witness annotation: {}", names::LEASE_ANNOTATION),
        format!("epoch annotation: {}", names::EPOCH_ANNOTATION),
        format!("ports annotation: {}", names::PORTS_ANNOTATION),
        format!("switchover annotation: {}", names::SWITCHOVER_ANNOTATION),
        format!(
            "user configuration annotation: {}",
            names::USER_CONFIG_ANNOTATION
        ),
        format!("hash annotation: {}", names::CONFIG_HASH_ANNOTATION),
        format!("operator annotation: {}", names::OPERATOR_ANNOTATION),
        format!("boot annotation: {}", names::boot_annotation(1)),
        format!("boot: {}", names::boot("pod", "boot")),
        format!("field manager of the operator: {}", names::OPERATOR_MANAGER),
        format!("field manager of the sidecar: {}", names::SIDECAR_MANAGER),
        format!("heartbeat port: {}", names::HEARTBEAT_PORT),
        format!("HTTP port: {}", names::HTTP_PORT),
        format!("report stream: {}", names::REPORT_STREAM_PATH),
        format!("witness: {}", names::lease("office")),
        format!("detour: {}", names::detour("office")),
        format!("slice: {}", names::endpoint_slice("office")),
        format!("key: {}", names::heartbeat_secret("office")),
        format!("last good: {}", last_good::name("office")),
        format!("last good folder: {}", last_good::DIR),
        format!("last good key: {}", last_good::CONFIGURATION),
        format!("last good key: {}", last_good::HASH),
        format!("last good key: {}", last_good::KEPT_AT),
        format!("last good key: {}", last_good::FILES),
        format!(
            "after the boot of a pod that has left:{}",
            names::BOOT_LEFT_SUFFIX
        ),
    ];
    assert_has_lines(include_str!("samples/0.1.0/constants.txt"), &constants);
    assert_has_lines(include_str!("samples/0.6.0/constants.txt"), &constants);
}
