//! A small cluster of a test's own, beside the office.

use std::time::Duration;

use pbx_crds::PbxClusterStatus;
use pbx_tests::cluster::Cluster;
use pbx_tests::test_cluster::{create_namespace, remove_namespace};
use pbx_tests::watcher::Watcher;
use serde_json::{Value, json};

use crate::support::test_cluster;

pub(crate) const TIMEOUT: Duration = Duration::from_mins(3);
pub(crate) const PJSIP: &str = "[udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0:5060\n";

/// The cluster `shop`, in a namespace that ends with the test.
pub(crate) struct Shop {
    pub(crate) cluster: &'static Cluster,
    pub(crate) namespace: &'static str,
    pub(crate) watcher: Watcher,
}

impl Shop {
    pub(crate) fn new(namespace: &'static str, files: &Value, more: &Value) -> Self {
        let cluster = &test_cluster().cluster;
        create_namespace(cluster, namespace).unwrap();
        let watcher = Watcher::start(cluster, namespace, "shop").unwrap();
        let shop = Self {
            cluster,
            namespace,
            watcher,
        };
        shop.set_files(files);
        let mut spec = json!({
            "asterisk": {"config": {"configMap": "shop"}, "storage": {"ephemeral": true}},
            "failover": {"keepalive": "250ms", "warntime": "1s", "deadtime": "3s"},
        });
        for (path, value) in more.as_object().unwrap() {
            *path.split('.').fold(&mut spec, |it, name| &mut it[name]) = value.clone();
        }
        shop.apply(&json!({"apiVersion": "pbxha.dev/v1alpha1", "kind": "PbxCluster", "metadata": {"name": "shop"}, "spec": spec}));
        shop
    }

    pub(crate) fn apply(&self, object: &Value) {
        self.cluster
            .apply_text(&["-n", self.namespace], &object.to_string())
            .unwrap();
    }

    pub(crate) fn set_files(&self, files: &Value) {
        self.apply(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "shop"}, "data": files}));
    }

    pub(crate) fn kubectl(&self, line: &str) -> anyhow::Result<String> {
        self.cluster.kubectl(
            &line
                .split(' ')
                .chain(["-n", self.namespace])
                .collect::<Vec<_>>(),
        )
    }

    pub(crate) fn patch(&self, spec: &Value) {
        let patch = json!({"spec": spec}).to_string();
        self.cluster
            .kubectl(&[
                "patch",
                "pbx",
                "shop",
                "-n",
                self.namespace,
                "--type=merge",
                "-p",
                &patch,
            ])
            .unwrap();
    }

    /// Waits until STATUS is `word`, and a condition has `words`.
    pub(crate) fn wait(&self, word: &str, words: &str) -> PbxClusterStatus {
        let view = self.watcher.wait_until(word, TIMEOUT, |view| {
            view.status.summary.as_deref() == Some(word)
                && view
                    .status
                    .conditions
                    .iter()
                    .any(|it| it.message.contains(words))
        });
        view.unwrap().status
    }

    pub(crate) fn warnings(&self) -> String {
        self.kubectl(
            "get events --no-headers --field-selector type=Warning,involvedObject.kind=PbxCluster",
        )
        .unwrap()
    }
}

impl Drop for Shop {
    fn drop(&mut self) {
        self.cluster
            .repair()
            .and_then(|()| remove_namespace(self.cluster, self.namespace))
            .ok();
    }
}
