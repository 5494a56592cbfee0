//! A PBX with a mailbox in a namespace of its own, for tests that destroy its data. The namespace is deleted on drop.

use std::time::Duration;

use anyhow::Result;
use pbx_tests::cluster::{Cluster, wait_until};
use pbx_tests::ctl::{Ran, kubectl_pbx};
use pbx_tests::scenario::storage::CLASS;
use pbx_tests::test_cluster::{create_namespace, is_healthy_and_current, remove_namespace};
use pbx_tests::watcher::{View, Watcher};
use serde_json::{Value, json};

pub const NAMESPACE: &str = "pbx-desk";
pub const PODS: [&str; 2] = ["desk-0", "desk-1"];
pub const TIMEOUT: Duration = Duration::from_mins(2);
const MESSAGE: &str = "/var/spool/asterisk/voicemail/desk/200/INBOX/msg0000";

pub struct Desk<'a> {
    pub cluster: &'a Cluster,
    pub watcher: Watcher,
}

/// The part of a spec that gives each node a volume.
pub fn with_volumes() -> Value {
    json!({"asterisk": {"storage": {"size": "1Gi", "storageClassName": CLASS}}})
}

impl<'a> Desk<'a> {
    /// Makes the namespace anew, with nothing in it.
    pub fn prepare(cluster: &'a Cluster) -> Self {
        remove_namespace(cluster, NAMESPACE).unwrap();
        create_namespace(cluster, NAMESPACE).unwrap();
        let watcher = Watcher::start(cluster, NAMESPACE, "desk").unwrap();
        Self { cluster, watcher }
    }

    /// Applies the PBX with `spec`, to which its files and timings are added. Extension 300 plays the mailbox's only message.
    pub fn apply(&self, mut spec: Value) {
        spec["asterisk"]["config"] = json!({"configMap": "files"});
        spec["failover"] = json!({"keepalive": "250ms", "warntime": "1s", "deadtime": "3s"});
        let dialplan = format!(
            "[general]\nstatic=yes\nwriteprotect=no\n[default]\nexten => 200,1,Answer()\n same => n,VoiceMail(200@desk,s)\n\
             exten => tone,1,Answer()\n same => n,PlayTones(440)\n same => n,Wait(3)\n\
             exten => 300,1,Answer()\n same => n,ExecIf($[${{VM_INFO(200@desk,count)}} = 1]?Playback({MESSAGE}))\n same => n,Wait(60)\n"
        );
        let floating = spec["network"]["vip"][0]["address"].as_str();
        let (bind, _) = floating.unwrap_or("0.0.0.0/0").split_once('/').unwrap();
        let files = json!({
            "extensions.conf": dialplan,
            "voicemail.conf": "[general]\nformat=wav\n[desk]\n200 => 4711,Ada\n",
            "pjsip.conf": format!("[udp]\ntype=transport\nbind={bind}:5060\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n"),
        });
        let objects = json!({"apiVersion": "v1", "kind": "List", "items": [
            {"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": "files"}, "data": files},
            {"apiVersion": "pbxha.dev/v1alpha1", "kind": "PbxCluster", "metadata": {"name": "desk"}, "spec": spec},
        ]});
        let own = ["--namespace", NAMESPACE];
        self.cluster.apply_text(&own, &objects.to_string()).unwrap();
    }

    /// Runs kubectl with words that spaces separate.
    pub fn kubectl(&self, words: &str) -> String {
        let own = ["--namespace", NAMESPACE].into_iter();
        let words: Vec<&str> = own.chain(words.split(' ')).collect();
        self.cluster.kubectl(&words).unwrap()
    }

    pub fn plugin(&self, words: &[&str]) -> Ran {
        kubectl_pbx(self.cluster, NAMESPACE, words).unwrap()
    }

    pub fn change(&self, spec: &Value) {
        let patch = json!({"spec": spec}).to_string();
        let words = ["patch", "pbx", "desk", "--type=merge", "-p", &patch];
        let own = ["--namespace", NAMESPACE];
        self.cluster.kubectl(&[&own[..], &words].concat()).unwrap();
    }

    /// Waits for a cluster without any problem, whose nodes both have the data. Returns the active.
    pub fn wait_clean(&self) -> String {
        let is_clean = |view: &View| {
            let holders = view.status.data.iter().flat_map(|data| &data.holders);
            is_healthy_and_current(view) && view.status.problem.is_none() && holders.count() == 2
        };
        let view = self
            .watcher
            .wait_until("a cluster without a problem", TIMEOUT, is_clean);
        view.unwrap().status.active.unwrap()
    }

    /// Waits for a condition of the present generation with this reason and these words. Returns its message.
    pub fn wait_reason(&self, reason: &str, words: &str) -> String {
        let find = |view: &View| {
            let mut conditions = view.status.conditions.iter();
            let found = conditions.find(|one| one.reason == reason && one.message.contains(words));
            let current = found.filter(|one| one.observed_generation == view.generation);
            current.map(|one| one.message.clone())
        };
        let what = format!("{reason} with \"{words}\"");
        let view = self
            .watcher
            .wait_until(&what, TIMEOUT, |view| find(view).is_some());
        let message = find(&view.unwrap()).unwrap();
        println!("{reason}: {message}");
        message
    }

    /// Has a call leave a message, and waits until both nodes have it. Returns the hash of its audio.
    pub fn leave_message(&self) -> String {
        let active = self.wait_clean();
        let call = "asterisk -C /run/pbx-ha/config/current/asterisk.conf -rx 'channel originate Local/200@default/n extension tone@default'";
        self.shell(&active, call).unwrap();
        let mut hash = None;
        wait_until("the message on both nodes", TIMEOUT, || {
            let [one, other] = PODS.map(|pod| self.message_on(pod).ok());
            hash = one.filter(|one| Some(one) == other.as_ref());
            Ok(hash.is_some())
        })
        .unwrap();
        hash.unwrap()
    }

    /// The hash of the message's audio.
    pub fn message_on(&self, pod: &str) -> Result<String> {
        self.shell(
            pod,
            &format!("test -e {MESSAGE}.txt; sha256sum {MESSAGE}.wav"),
        )
    }

    pub fn shell(&self, pod: &str, script: &str) -> Result<String> {
        let exec = [
            "exec",
            pod,
            "--namespace",
            NAMESPACE,
            "--container=asterisk",
            "--",
        ];
        self.cluster
            .kubectl(&[&exec[..], &["sh", "-ec", script]].concat())
    }
}

impl Drop for Desk<'_> {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let list = ["get", "pbx,pods,pvc,events", "--namespace", NAMESPACE];
            eprintln!("{}", self.cluster.kubectl(&list).unwrap_or_default());
        }
        if let Err(error) = remove_namespace(self.cluster, NAMESPACE) {
            eprintln!("the namespace of a test stays: {error:#}");
        }
    }
}
