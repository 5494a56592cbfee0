//! Runs the user's own kubectl, so that every way to log in to a cluster works here as it does there.

use std::io::Write as _;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use crate::options::KubectlFlags;

/// kubectl, with the user's flags.
#[derive(Clone, Debug)]
pub struct Kubectl {
    flags: KubectlFlags,
}

impl Kubectl {
    pub fn new(flags: KubectlFlags) -> Self {
        Self { flags }
    }

    pub fn in_namespace(&self, namespace: &str) -> Self {
        Self::new(KubectlFlags {
            namespace: Some(namespace.to_owned()),
            ..self.flags.clone()
        })
    }

    /// That of the flags, or else of the context.
    pub fn namespace(&self) -> String {
        let of_context = || {
            self.run(&[
                "config",
                "view",
                "--minify",
                "--output=jsonpath={..namespace}",
            ])
            .ok()
        };
        let name = self.flags.namespace.clone().or_else(of_context);
        name.filter(|name| !name.is_empty())
            .unwrap_or_else(|| "default".into())
    }

    /// `kubectl WORDS` with the flags, to which more words can be added.
    pub fn command(&self, words: &[&str]) -> Command {
        let flags = [
            ("namespace", &self.flags.namespace),
            ("context", &self.flags.context),
            ("kubeconfig", &self.flags.kubeconfig),
            ("cluster", &self.flags.kubernetes_cluster),
            ("user", &self.flags.kubernetes_user),
            ("as", &self.flags.impersonate),
        ];
        let flags = flags
            .into_iter()
            .filter_map(|(name, value)| Some(format!("--{name}={}", value.as_ref()?)));
        let mut command = Command::new("kubectl");
        command.args(flags).args(words);
        command
    }

    /// The standard output of `kubectl WORDS`; the error is what kubectl said.
    pub fn run(&self, words: &[&str]) -> Result<String> {
        self.run_with_input(words, "")
    }

    /// `kubectl WORDS --output=json`.
    pub fn json<T: DeserializeOwned>(&self, words: &[&str]) -> Result<T> {
        let text = self.run(&[words, &["--output=json"]].concat())?;
        serde_json::from_str(&text)
            .with_context(|| format!("read the output of kubectl {}", words.join(" ")))
    }

    /// Applies a JSON merge patch. It is no argument, where other users of this machine could read a key.
    pub fn patch(&self, kind: &str, name: &str, patch: &Value) -> Result<()> {
        let words = [
            "patch",
            kind,
            name,
            "--type=merge",
            pbx_crds::names::BY_HAND,
            "--patch-file=/dev/stdin",
        ];
        self.run_with_input(&words, &patch.to_string()).map(drop)
    }

    /// Whether the user has each right, given as `ResourceAttributes`. `kubectl auth can-i` would take a process for each.
    pub fn are_allowed(&self, rights: &[Value]) -> Result<Vec<bool>> {
        let reviews = rights.iter().map(|right| {
            json!({"apiVersion": "authorization.k8s.io/v1", "kind": "SelfSubjectAccessReview", "spec": {"resourceAttributes": right}})
        });
        let list =
            json!({"apiVersion": "v1", "kind": "List", "items": reviews.collect::<Vec<_>>()});
        let output = r#"--output=jsonpath={.status.allowed}{"\n"}"#;
        let words = ["create", "--filename=-", "--validate=false", output];
        let text = self.run_with_input(&words, &list.to_string())?;
        let answers: Vec<_> = text.lines().map(|line| line == "true").collect();
        ensure!(answers.len() == rights.len(), "kubectl has answered {text}");
        Ok(answers)
    }

    fn run_with_input(&self, words: &[&str], input: &str) -> Result<String> {
        let mut command = self.command(words);
        // A login plugin may ask at the terminal.
        command.stdin(if input.is_empty() {
            Stdio::inherit()
        } else {
            Stdio::piped()
        });
        let child = command
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn();
        let mut child = child.context("cannot start kubectl: install it in a folder of PATH")?;
        if let Some(mut pipe) = child.stdin.take() {
            // If kubectl has ended, its own message says why.
            let _ = pipe.write_all(input.as_bytes());
        }
        let output = child.wait_with_output().context("wait for kubectl")?;
        ensure!(
            output.status.success(),
            "{}",
            last_message(&String::from_utf8_lossy(&output.stderr))
        );
        Ok(String::from_utf8_lossy(&output.stdout).into_owned())
    }
}

/// kubectl's error, without the log lines of its retries.
pub fn last_message(errors: &str) -> &str {
    let line = errors.lines().rfind(|line| !line.trim().is_empty());
    line.unwrap_or("kubectl failed")
        .trim_start_matches("error: ")
}

/// Whether the API server has refused the user, in the words of its authorizer.
pub fn is_forbidden(error: &anyhow::Error) -> bool {
    format!("{error:#}").contains(" is forbidden: User ")
}

/// Whether the object does not exist.
pub fn is_not_found(error: &anyhow::Error) -> bool {
    format!("{error:#}").contains("Error from server (NotFound)")
}
