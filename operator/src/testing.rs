//! Builders for the tests: minimal YAML through the real validation; they default to the good case.

use std::collections::BTreeSet;

use clap::Parser as _;
use jiff::{SignedDuration, Timestamp};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use kube::Resource as _;
use pbx_crds::copies::{CopyLevel, CopyStatus};
use pbx_crds::data_holders::DataReport;
use pbx_crds::health::HealthStatus;
use pbx_crds::ledger::Ledger;
use pbx_crds::report::{PeerReport, Report, ReportedRole};
use pbx_crds::status::{AsteriskState, AsteriskStatus, FailoverRecord, LinkState, LinkStatus};
use pbx_crds::{Cause, PbxCluster, PbxClusterStatus};

use crate::cluster::config_maps::ConfigFound;
use crate::cluster::dereference::Dereferenced;
use crate::cluster::validate::{ValidatedCluster, validate};
use crate::facts::data::DataFacts;
use crate::facts::machines::Machines;
use crate::facts::rollout::RolloutFacts;
use crate::facts::{NodeReport, ObjectsState, Observed, PodFacts, TemplateFacts, TrafficFacts};
use crate::observe::status::status_of;
use crate::settings::Settings;

/// The cluster `default/office` with this spec.
pub fn cluster(spec: &str) -> PbxCluster {
    let spec = serde_yaml::from_str(spec).expect("the test's spec is valid YAML");
    let mut cluster = PbxCluster::new("office", spec);
    let metadata = cluster.meta_mut();
    metadata.namespace = Some("default".into());
    metadata.uid = Some("11111111-2222-3333-4444-555555555555".into());
    metadata.generation = Some(1);
    metadata.resource_version = Some("1".into());
    cluster
}

/// As validated, with a ConfigMap that exists.
pub fn validated(spec: &str) -> ValidatedCluster {
    let cluster = cluster(spec);
    let dereferenced = Dereferenced {
        cluster: &cluster,
        config: ConfigFound::Hash("c0ffee".into()),
        last_users: Vec::new(),
        runs_without_volumes: false,
    };
    validate(&dereferenced, &settings()).expect("the test's spec is valid")
}

/// All defaults.
pub fn settings() -> Settings {
    Settings::parse_from([
        "pbx-operator",
        "--sidecar-image",
        "localhost/pbx-ha/sidecar:test",
    ])
}

/// An unplanned change of the active, for silence.
pub fn change(epoch: i64, from: Option<&str>, to: &str) -> FailoverRecord {
    FailoverRecord {
        epoch,
        time: Time(
            Timestamp::from_second(1_800_000_000 + epoch).expect("a moment of this century"),
        ),
        from: from.map(Into::into),
        to: to.into(),
        cause: Cause::NodeSilent,
        planned: false,
        detection_ms: 800,
        promotion_ms: 5,
        traffic_ms: None,
        calls_before: None,
        calls_recovered: None,
        calls_lost: None,
        call_outcomes: None,
        forced: false,
        exit: None,
    }
}

/// The moment at which the tests observe, an hour after the cluster was made.
pub fn now() -> Timestamp {
    Timestamp::from_second(1_800_003_600).expect("a moment of this century")
}

/// `seconds` before [`now`].
pub fn ago(seconds: i64) -> Timestamp {
    now() - SignedDuration::from_secs(seconds)
}

/// A healthy cluster: office-0 active under epoch 4, office-1 standby, both pods old and of the present revision.
pub fn observed() -> Observed {
    let mut observed = Observed {
        name: "office".into(),
        created_at: ago(3600),
        nodes: 2,
        initdead: std::time::Duration::from_secs(30),
        status: PbxClusterStatus::default(),
        objects: ObjectsState {
            generation: Some(1),
            ..ObjectsState::default()
        },
        pods: ["office-0", "office-1"]
            .map(|name| (name.to_owned(), pod(name)))
            .into(),
        reports: ["office-0", "office-1"]
            .map(|name| (uid(name), report(name)))
            .into(),
        template: TemplateFacts {
            revision: Some("r1".into()),
            is_upgrade: false,
        },
        rollout: RolloutFacts::default(),
        data: DataFacts::default(),
        machines: Machines::default(),
        operator: "default/pbx-ha-operator".into(),
        refused: None,
        missing_secret: None,
        is_manual: false,
        is_host_mode: false,
        traffic: Some(TrafficFacts {
            uid: Some(uid("office-0")),
            epoch: 4,
        }),
        blocked: BTreeSet::new(),
    };
    observed.status = status_of(&observed, ago(60)).0;
    observed
}

/// The UID of a pod made by [`pod`].
pub fn uid(name: &str) -> String {
    format!("uid-{name}")
}

/// A ready pod, an hour old.
pub fn pod(name: &str) -> PodFacts {
    PodFacts {
        name: name.into(),
        uid: uid(name),
        address: Some(format!("10.0.0.1{}", &name[name.len() - 1..])),
        node_name: Some(format!("kube-{}", &name[name.len() - 1..])),
        revision: Some("r1".into()),
        is_ready: true,
        was_never_ready: false,
        is_terminating: false,
        created_at: ago(3600),
        scheduled_at: Some(ago(3600)),
        owner: None,
        role_label: None,
        not_disrupted: Vec::new(),
        user_hash: None,
        own_claim: None,
        problem: None,
    }
}

/// The report of a node in a healthy cluster.
pub fn report(name: &str) -> NodeReport {
    let is_active = name == "office-0";
    let peer = if is_active { "office-1" } else { "office-0" };
    let mut ledger = Ledger::default();
    ledger.record(change(4, None, "office-0"));
    let report = Report {
        node: name.into(),
        uid: uid(name),
        role: if is_active {
            ReportedRole::Active
        } else {
            ReportedRole::Standby
        },
        detail: if is_active { "Serving" } else { "Ready" }.into(),
        since: Time(ago(600)),
        started_at: None,
        epoch: 4,
        active: Some("office-0".into()),
        ready: true,
        asterisk: AsteriskStatus {
            state: AsteriskState::Running,
            version: Some("22.10.1".into()),
            ..AsteriskStatus::default()
        },
        config_hash: None,
        health: HealthStatus::default(),
        switchover: None,
        links: vec![LinkStatus {
            name: peer.into(),
            state: LinkState::Up,
        }],
        peers: Some(vec![PeerReport {
            name: peer.into(),
            heard: true,
            ready: true,
        }]),
        release: None,
        holds_witness: false,
        acknowledged: Vec::new(),
        key_rotation: None,
        copies: Vec::new(),
        data_problems: Vec::new(),
        backups: None,
        managed_dir: None,
        floating_address: None,
        service_positions: std::collections::BTreeMap::new(),
        blocked_ports: Vec::new(),
        surroundings: None,
        sounds: std::collections::BTreeMap::new(),
        data: None,
        timings: None,
        deadtime: None,
        terminating: false,
        departed: false,
        session: None,
        paused: false,
        manual: false,
        files: None,
        fenced: false,
        active_lost_at: None,
        problem: None,
        problems: Vec::new(),
        ledger,
    };
    NodeReport {
        report,
        is_connected: true,
    }
}

/// The report of `name`, to be changed.
pub fn report_mut<'a>(observed: &'a mut Observed, name: &str) -> &'a mut NodeReport {
    observed
        .reports
        .get_mut(&uid(name))
        .expect("the healthy cluster has this node")
}

/// The pod `name`, to be changed.
pub fn pod_mut<'a>(observed: &'a mut Observed, name: &str) -> &'a mut PodFacts {
    observed
        .pods
        .get_mut(name)
        .expect("the healthy cluster has this pod")
}

/// Adds office-2, a standby like office-1.
pub fn add_third_node(observed: &mut Observed) {
    let name = "office-2";
    observed.nodes = 3;
    observed.pods.insert(name.into(), pod(name));
    observed.reports.insert(uid(name), report(name));
}

/// office-0 is cut off or dead, and office-1 sees it silent.
pub fn silence_active(observed: &mut Observed) {
    report_mut(observed, "office-0").is_connected = false;
    drop_peer_link(observed, "office-1");
}

/// office-1 has taken over under epoch 5.
pub fn take_over(observed: &mut Observed) {
    let new_active = &mut report_mut(observed, "office-1").report;
    new_active.role = ReportedRole::Active;
    new_active.detail = "Serving".into();
    new_active.epoch = 5;
    new_active.active = Some("office-1".into());
    new_active.since = Time(now());
    new_active
        .ledger
        .record(change(5, Some("office-0"), "office-1"));
    observed.traffic = Some(TrafficFacts {
        uid: Some(uid("office-1")),
        epoch: 5,
    });
}

/// `by` no longer receives its peer's heartbeats.
pub fn drop_peer_link(observed: &mut Observed, by: &str) {
    let report = &mut report_mut(observed, by).report;
    report.links[0].state = LinkState::Down;
    for peer in report.peers.iter_mut().flatten() {
        (peer.heard, peer.ready) = (false, false);
    }
}

/// Sets the replication level of a node's voicemail.
pub fn set_voicemail_replica_level(observed: &mut Observed, name: &str, level: CopyLevel) {
    report_mut(observed, name).report.copies = vec![CopyStatus {
        name: "voicemail".into(),
        level,
        message: Some("the disk is full".into()),
    }];
}

/// A node has items, and all changes of `peers`.
pub fn set_merged(observed: &mut Observed, name: &str, peers: &[&str]) {
    report_mut(observed, name).report.data = Some(DataReport {
        id: None,
        has_items: true,
        merged: peers.iter().map(ToString::to_string).collect(),
    });
}
