//! The flags and metrics of released operators, and their hash of the sidecars' file.

use clap::CommandFactory as _;
use pbx_crds::status::FailoverRecord;
use pbx_crds::{PbxClusterStatus, Reason};
use pbx_testkit::samples::{assert_has_lines, metric_series};

use crate::cluster::build::config_map::{file_hash, sidecar_yaml};
use crate::cluster_key::ClusterKey;
use crate::metrics::Metrics;
use crate::settings::Settings;
use crate::testing;

#[test]
fn flags_and_their_variables() {
    let command = Settings::command();
    let flags = command.get_arguments().filter_map(|flag| {
        Some(format!(
            "--{} {}",
            flag.get_long()?,
            flag.get_env()?.display()
        ))
    });
    assert_has_lines(
        include_str!("samples/0.1.0/flags.txt"),
        &flags.collect::<Vec<_>>(),
    );
}

#[test]
fn metrics_and_their_labels() {
    let metrics = Metrics::new();
    let key = ClusterKey {
        namespace: "pbx".into(),
        name: "office".into(),
    };
    let mut record: FailoverRecord =
        serde_json::from_str(include_str!("samples/0.1.0/failover.json")).unwrap();
    for planned in [false, true] {
        record.planned = planned;
        metrics.count_role_change(&key, &record);
    }
    metrics.reconcile_failed("Reason");
    metrics.count_restarts(&key, "office-0", 1);
    metrics.set_cluster_gauges(
        &key,
        ["office-0".into()].into_iter(),
        &PbxClusterStatus::default(),
    );
    metrics.set_problems(&key, [Reason::BackupOverdue].into());
    let series = metric_series(&metrics.text().unwrap());
    assert_has_lines(include_str!("samples/0.1.0/metrics.txt"), &series);
    assert_has_lines(include_str!("samples/0.4.0/metrics.txt"), &series);
    assert_has_lines(include_str!("samples/0.5.0/metrics.txt"), &series);
    assert_has_lines(include_str!("samples/0.6.0/metrics.txt"), &series);
}

/// The hash is in the pods' template. Another order of fields, or a new field that is written with its default, would replace every pod even where its
/// images are pinned. So a new field needs `skip_serializing_if`.
#[test]
fn the_same_spec_gives_the_sidecars_file_the_same_hash() {
    let samples: Vec<serde_yaml::Value> =
        serde_yaml::from_str(include_str!("samples/0.6.0/file-hashes.yaml")).unwrap();
    for sample in samples {
        let cluster = testing::validated(&serde_yaml::to_string(&sample["spec"]).unwrap());
        let (hash, file) = (file_hash(&cluster), sidecar_yaml(&cluster));
        assert_eq!(sample["hash"], hash, "{file}");
    }
}
