//! What the tools and rules of a platform expect: `helm --wait`, an assigned user, labels, a `NetworkPolicy`, Kustomize, Prometheus.

use std::fs;
use std::net::SocketAddrV4;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use pbx_crds::names::HTTP_PORT;
use pbx_tests::cluster::{Cluster, wait_until};
use pbx_tests::http;
use pbx_tests::scenario::storage::{console, folder_of};
use pbx_tests::test_cluster::{
    CONFIG_MAP, NAMESPACE, SIP_PORT, TestCluster, chart, helm, helm_in, repository,
};
use pbx_tests::watcher::Watcher;
use serde::Deserialize as _;
use serde_json::{Value, json};

use crate::support::test_cluster;

const TIMEOUT: Duration = Duration::from_mins(1);
/// The first of a range that `OpenShift` gives to a namespace. No image knows it.
const USER: u32 = 1_000_700_000;

/// A Helm release whose chart has one `PbxCluster` of the same name, with the example's files. Uninstalled on drop.
struct Release<'a> {
    cluster: &'a Cluster,
    name: &'static str,
}

impl Release<'_> {
    /// `helm upgrade --install --wait`.
    fn deploy(&self, mut spec: Value, timeout: &str) -> anyhow::Result<String> {
        spec["asterisk"]["config"] = json!({"configMap": CONFIG_MAP});
        let resource = json!({"apiVersion": "pbxha.dev/v1alpha1", "kind": "PbxCluster", "metadata": {"name": self.name}, "spec": spec});
        let folder = tempfile::tempdir()?;
        let chart = folder.path();
        fs::create_dir(chart.join("templates"))?;
        fs::write(chart.join("templates/pbx.yaml"), resource.to_string())?;
        let head = "apiVersion: v2\nname: pbx\nversion: 1.0.0\n";
        fs::write(chart.join("Chart.yaml"), head)?;
        let upgrade = ["upgrade", "--install", self.name, chart.to_str().unwrap()];
        let wait = ["--wait", "--timeout", timeout];
        helm_in(NAMESPACE, self.cluster, &upgrade, &wait)
    }

    fn get(&self, arguments: &str) -> String {
        let line = format!("get --namespace {NAMESPACE} {arguments}");
        let words: Vec<&str> = line.split(' ').collect();
        self.cluster.kubectl(&words).unwrap().trim().to_owned()
    }
}

impl Drop for Release<'_> {
    fn drop(&mut self) {
        if let Err(error) = helm_in(NAMESPACE, self.cluster, &["uninstall", self.name], &[]) {
            eprintln!("the release {} stays: {error:#}", self.name);
        }
    }
}

#[test]
fn helm_does_not_take_a_cluster_without_a_running_pod_for_ready() {
    let cluster = &test_cluster().cluster;
    let example = fs::read_to_string(repository().join("examples/office.yaml")).unwrap();
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("unseen.yaml");
    fs::write(&file, example.replace("office", "unseen")).unwrap();
    let output = "--output=jsonpath={.status.observedGeneration}";
    let create = ["create", "--dry-run=server", output, "--filename"];
    let unseen = cluster.kubectl(&[&create[..], &[file.to_str().unwrap()]].concat());
    assert_eq!(
        unseen.unwrap().trim(),
        "0",
        "before the operator has seen it"
    );

    let release = Release {
        cluster,
        name: "waiting",
    };
    let nowhere = json!({"asterisk": {"nodeSelector": {"no-such": "machine"}}});
    let error = release.deploy(nowhere, "3s").unwrap_err();
    assert!(format!("{error:#}").contains("InProgress"), "{error:#}");
    wait_until("the column STATUS to say why", TIMEOUT, || {
        let line = release.get("pbx waiting --no-headers");
        Ok(line.split_whitespace().nth(1) == Some("Unschedulable"))
    })
    .unwrap();
    let selector = release.get("pbx waiting --subresource=scale -o jsonpath={.status.selector}");
    assert_eq!(selector, "pbxha.dev/cluster=waiting");
}

fn assert_replicates_as_user(pbx: &TestCluster, active: &str) {
    let standby = pbx.standbys().unwrap().remove(0);
    let file = |pod: &str, path: &str| folder_of(pbx, pod, path).unwrap();
    let pod = pbx.pod(active).unwrap();
    let sidecar = pod.container("sidecar").unwrap().init_pid;
    let default = format!("/proc/{sidecar}/root/run/pbx-ha/defaults/indications.conf");
    assert!(
        Path::new(&default).exists(),
        "the image's own files are missing"
    );
    let sound = "/var/lib/asterisk/sounds/custom/hello.ulaw";
    fs::write(file(active, sound), "sound").unwrap();
    console(pbx, active, "database put CF 100 200").unwrap();
    wait_until("the standby to have the file and the key", TIMEOUT, || {
        let key = console(pbx, &standby, "database get CF 100")?;
        Ok(file(&standby, sound).exists() && key.contains("Value: 200"))
    })
    .unwrap();
    assert_eq!(file(&standby, sound).metadata().unwrap().uid(), USER);
}

fn documents(yaml: &str) -> Vec<Value> {
    let documents = serde_yaml::Deserializer::from_str(yaml);
    let values = documents.map(|document| Value::deserialize(document).unwrap());
    values.filter(|value| !value.is_null()).collect()
}

#[test]
fn the_manuals_kustomization_changes_a_dialplan_under_the_same_name() {
    let page = fs::read_to_string(repository().join("docs/platform.md")).unwrap();
    let (_, rest) = page.split_once("# kustomization.yaml").unwrap();
    let (kustomization, _) = rest.split_once("```").unwrap();
    let folder = tempfile::tempdir().unwrap();
    for (name, text) in [
        ("kustomization.yaml", kustomization),
        ("office.yaml", ""),
        ("pjsip.conf", ""),
        ("extensions.conf", "[default]"),
    ] {
        fs::write(folder.path().join(name), text).unwrap();
    }
    let build = ["kustomize", folder.path().to_str().unwrap()];
    let objects = documents(&test_cluster().cluster.kubectl(&build).unwrap());
    assert_eq!(objects[0]["metadata"]["name"], CONFIG_MAP);
}

#[test]
fn edit_and_admin_may_change_clusters_only_by_choice() {
    let chart = chart().unwrap();
    let aggregated_verbs = |values: &str, role: &str| {
        let template = ["template", "pbx-ha", &chart];
        let rendered = helm(&test_cluster().cluster, &template, &["--set", values]);
        let label = format!("rbac.authorization.k8s.io/aggregate-to-{role}");
        let mut objects = documents(&rendered.unwrap());
        objects.retain(|object| object["metadata"]["labels"][&label] == "true");
        let rules = objects
            .iter()
            .flat_map(|it| it["rules"].as_array().unwrap());
        let verbs = rules.flat_map(|rule| rule["verbs"].as_array().unwrap());
        verbs.cloned().collect::<Vec<_>>()
    };
    for role in ["edit", "admin"] {
        assert_eq!(
            aggregated_verbs("replicas=1", role),
            ["get", "list", "watch"]
        );
        assert!(aggregated_verbs("aggregateToEdit=true", role).contains(&json!("create")));
    }
}

#[test]
fn the_chart_has_monitors_and_alerts_by_choice() {
    let chart = chart().unwrap();
    let monitoring = |values: &str| {
        let template = ["template", "pbx-ha", &chart];
        let rendered = helm(&test_cluster().cluster, &template, &["--set", values]);
        let mut objects = documents(&rendered.unwrap());
        objects.retain(|object| {
            object["apiVersion"] == "monitoring.coreos.com/v1" || object["kind"] == "ConfigMap"
        });
        objects
    };
    assert_eq!(monitoring("replicas=1"), Vec::<Value>::new());
    let objects = monitoring(
        "metrics.podMonitor.enabled=true,metrics.prometheusRule.enabled=true,metrics.labels.release=mine,watchNamespaces={a}",
    );
    let [operator, nodes, rule] = &objects[..] else {
        panic!("{objects:#?}");
    };
    let is_selected = |object: &Value| object["metadata"]["labels"]["release"] == "mine";
    assert!(objects.iter().all(is_selected));
    let endpoint = &operator["spec"]["podMetricsEndpoints"][0];
    assert_eq!(endpoint["honorLabels"], true);
    let namespaces = &nodes["spec"]["namespaceSelector"];
    assert_eq!(*namespaces, json!({"matchNames": ["a"]}));
    let alerts = fs::read_to_string(Path::new(&chart).join("files/alerts.yaml")).unwrap();
    assert_eq!(rule["spec"], documents(&alerts)[0]);

    let objects = monitoring(
        "metrics.prometheusRule.enabled=true,metrics.prometheusRule.manualUrl=https://example.org/manual/,metrics.dashboard.enabled=true",
    );
    let [dashboard, rule] = &objects[..] else {
        panic!("{objects:#?}");
    };
    assert_eq!(
        rule["spec"]["groups"][0]["rules"][0]["annotations"]["runbook_url"],
        "https://example.org/manual/troubleshooting.md#reasons"
    );
    assert_eq!(dashboard["metadata"]["labels"]["grafana_dashboard"], "1");
    let file = fs::read_to_string(Path::new(&chart).join("files/dashboard.json")).unwrap();
    assert_eq!(dashboard["data"]["pbx-ha.json"], file);
}

mod extended {
    use super::*;

    #[test]
    fn cluster_with_an_assigned_user_serves_replicates_and_takes_its_token() {
        let office = test_cluster();
        let release = Release {
            cluster: &office.cluster,
            name: "assigned",
        };
        let mut spec = json!({
            "asterisk": {
                "podSecurityContext": {"runAsUser": USER},
                "podMetadata": {"labels": {"team": "voice"}},
                "zones": "Preferred",
            },
            "network": {"policy": {}},
            "doors": {"http": {"requireToken": false}},
            "failover": {"keepalive": "250ms", "warntime": "1s", "deadtime": "3s"},
        });
        release.deploy(spec.clone(), "2m").unwrap();
        let pbx = TestCluster {
            cluster: Cluster::attach().unwrap(),
            watcher: Watcher::start(&office.cluster, NAMESPACE, release.name).unwrap(),
        };
        let active = release.get("pbx assigned -o jsonpath={.status.active}");
        assert!(!active.is_empty(), "helm has not waited");
        pbx.wait_healthy().unwrap();
        let labelled = release.get("pods --selector team=voice -o name");
        assert_eq!(labelled, "pod/assigned-0\npod/assigned-1");

        let address = release.get(&format!("pod {active} -o jsonpath={{.status.podIP}}"));
        let address = address.parse().unwrap();
        let probe = pbx.probe(SocketAddrV4::new(address, SIP_PORT)).unwrap();
        probe.wait_answered_by(address, 1, TIMEOUT).unwrap();
        probe.finish().unwrap();
        assert_replicates_as_user(&pbx, &active);

        let token = release.get("secret assigned-heartbeat -o jsonpath={.data.token}");
        let token = String::from_utf8(BASE64_STANDARD.decode(token).unwrap()).unwrap();
        let (client, _) = pbx.client().unwrap();
        let reload = |token| {
            let sidecar = SocketAddrV4::new(address, HTTP_PORT);
            let answer = http::post(&client, sidecar, "/v1/actions/reload", token, "");
            answer.unwrap().0
        };
        assert_eq!([None, Some(""), Some(&*token)].map(reload), [401, 401, 202]);

        let policies = "networkpolicies --selector pbxha.dev/cluster=assigned -o name";
        assert!(release.get(policies).ends_with("/assigned-pbx-ha"));
        spec["network"] = json!({});
        release.deploy(spec, "2m").unwrap();
        assert_eq!(release.get(policies), "");
    }
}
