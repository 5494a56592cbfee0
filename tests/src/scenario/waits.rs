//! What an owner waits for on Kubernetes, in an office with so many phones: the first call, an edit, a rollout, and the plugin's verbs.

use std::fmt::Write as _;
use std::hash::{BuildHasher as _, RandomState};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::pods::{pod_uids, wait_pods_replaced_within};
use crate::call::Call;
use crate::cluster::wait_until;
use crate::ctl::plugin_command;
use crate::netns::Lan;
use crate::plain_asterisk::PlainAsterisk;
use crate::test_cluster::{CONFIG_MAP, NAME, NAMESPACE, TestCluster, apply, remove};

const TIMEOUT: Duration = Duration::from_mins(5);
const FIRST_NUMBER: usize = 10_000;
/// A `ConfigMap` holds 1 MiB.
const PHONES_MAP: &str = "office-phones";
const PJSIP: &str = "[udp]\ntype=transport\nbind=0.0.0.0:5060\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n\
                     [p](!)\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n[a](!)\ntype=auth\n[r](!)\ntype=aor\nmax_contacts=1\n#include phones.conf\n";

/// An office in the place of the example's. Each phone has a password and a hint.
pub struct SizedOffice<'a> {
    cluster: &'a TestCluster,
    phones: usize,
    phones_conf: String,
    edits: u32,
}

impl<'a> SizedOffice<'a> {
    /// Also returns the time from `kubectl apply` to the first answered call.
    pub fn apply(cluster: &'a TestCluster, phones: usize) -> Result<(Self, Duration)> {
        remove(&cluster.cluster)?;
        let mut phones_conf = String::new();
        for it in FIRST_NUMBER..FIRST_NUMBER + phones {
            let password = RandomState::new().hash_one(it) >> 24;
            let _ = writeln!(
                phones_conf,
                "[{it}](p)\nauth={it}\naors={it}\n[{it}](a)\nusername={it}\npassword={password:x}\n[{it}](r)"
            );
        }
        let office = Self {
            cluster,
            phones,
            phones_conf,
            edits: 0,
        };
        let config = json!({"configMap": CONFIG_MAP, "sources": [{"configMap": PHONES_MAP}]});
        let items = [
            config_map(PHONES_MAP, &json!({"phones.conf": office.phones_conf})),
            office.files(),
            json!({"apiVersion": "pbxha.dev/v1alpha1", "kind": "PbxCluster", "metadata": {"name": NAME}, "spec": {"asterisk": {"config": config}}}),
        ];
        let list = json!({"apiVersion": "v1", "kind": "List", "items": items});
        let began = Instant::now();
        office.send(&list)?;
        office.wait_answered()?;
        let waited = began.elapsed();
        cluster.wait_healthy()?;
        Ok((office, waited))
    }

    /// On the server's side, since kubectl's own annotation holds only 256 KiB.
    fn send(&self, objects: &Value) -> Result<()> {
        let options = ["--server-side", "--namespace", NAMESPACE];
        (self.cluster.cluster)
            .apply_text(&options, &objects.to_string())
            .map(drop)
    }

    fn files(&self) -> Value {
        config_map(
            CONFIG_MAP,
            &json!({"pjsip.conf": PJSIP, "extensions.conf": self.dialplan()}),
        )
    }

    fn numbers(&self) -> std::ops::Range<usize> {
        FIRST_NUMBER..FIRST_NUMBER + self.phones
    }

    /// The number of the newest edit answers.
    fn dialplan(&self) -> String {
        let mut text = format!(
            "[default]\nexten => {},1,Answer()\n same => n,Echo()\nexten => _[12]X.,1,Dial(PJSIP/${{EXTEN}})\n",
            self.edits
        );
        for it in self.numbers() {
            let _ = writeln!(text, "exten => {it},hint,PJSIP/{it}");
        }
        text
    }

    fn wait_answered(&self) -> Result<()> {
        wait_until("an answered call", TIMEOUT, || {
            let call = || {
                // It fails while no node is active.
                let (netns, client) = self.cluster.client()?;
                Call::begin(
                    &netns,
                    client,
                    self.cluster.service()?,
                    &self.edits.to_string(),
                )
            };
            Ok(call().and_then(Call::hang_up).is_ok())
        })
    }

    /// From a new number in the `ConfigMap` until it answers.
    pub fn edit(&mut self) -> Result<Duration> {
        self.edits += 1;
        let began = Instant::now();
        self.send(&self.files())?;
        self.wait_answered()?;
        let waited = began.elapsed();
        self.cluster.wait_healthy().map(|_| waited)
    }

    /// The start of a plain Asterisk with the same files, and its `dialplan reload` after the same edit.
    pub fn plain_start_and_reload(&self) -> Result<Duration> {
        let (lan, folder) = (
            Lan::create("waits", [198, 18, 64, 0].into(), 1)?,
            tempfile::tempdir()?,
        );
        let files = [
            ("pjsip.conf", PJSIP.to_owned()),
            ("phones.conf", self.phones_conf.clone()),
            ("extensions.conf", self.dialplan()),
        ];
        let files = files.map(|(name, text)| (format!("etc/asterisk/{name}"), text.into_bytes()));
        let plain = PlainAsterisk::start(&lan.hosts()[0], &folder.path().join("plain"), &files)?;
        let began = Instant::now();
        wait_until("the plain Asterisk's boot", TIMEOUT, || {
            let said = plain.console("core waitfullybooted");
            Ok(said.is_ok_and(|it| it.contains("fully booted")))
        })?;
        let edited = self.dialplan() + "exten => plain,1,Answer()\n";
        std::fs::write(plain.root().join("etc/asterisk/extensions.conf"), edited)?;
        plain.console("dialplan reload")?;
        let waited = began.elapsed();
        ensure!(
            plain
                .console("dialplan show plain@default")?
                .contains("Answer")
        );
        Ok(waited)
    }

    /// From a change of the pods' template until all are new, and the cluster is healthy.
    pub fn rollout(&mut self) -> Result<Duration> {
        let (old, began) = (pod_uids(self.cluster), Instant::now());
        let mark = RandomState::new().hash_one(()).to_string();
        let patch = json!({"spec": {"asterisk": {"env": [{"name": "ROLLOUT", "value": mark}]}}});
        self.cluster.patch("pbxcluster", NAME, &patch.to_string())?;
        wait_pods_replaced_within(self.cluster, &old, TIMEOUT)?;
        self.cluster.wait_healthy().map(|_| began.elapsed())
    }

    /// `kubectl get pbx`.
    pub fn get(&self) -> Result<Duration> {
        time_of(self.cluster.cluster.kubectl_command().args([
            "get",
            "pbx",
            "--namespace",
            NAMESPACE,
        ]))
    }

    /// `kubectl pbx` with these words.
    pub fn verb(&self, words: &[&str]) -> Result<Duration> {
        time_of(
            plugin_command(&self.cluster.cluster)?
                .args(["--namespace", NAMESPACE])
                .args(words),
        )
    }

    /// Puts the example back.
    pub fn remove(self) -> Result<()> {
        let cluster = &self.cluster.cluster;
        remove(cluster)?;
        cluster.kubectl(&["delete", "configmap", PHONES_MAP, "--namespace", NAMESPACE])?;
        apply(cluster)
    }
}

fn config_map(name: &str, data: &Value) -> Value {
    json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": {"name": name}, "data": data})
}

fn time_of(command: &mut Command) -> Result<Duration> {
    let began = Instant::now();
    let output = command.output()?;
    let said = [output.stdout, output.stderr].concat();
    let said = String::from_utf8_lossy(&said);
    ensure!(output.status.success(), "{:?}: {said}", command.get_args());
    Ok(began.elapsed())
}
