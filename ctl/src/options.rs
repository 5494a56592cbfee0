//! The flags that all verbs share, and the name under which the program runs.

use std::path::{Path, PathBuf};

use anyhow::Result;
use clap::{Args, ValueEnum};
use serde::Serialize;

use crate::terminal;

/// The flags of all verbs.
#[derive(Args, Clone, Debug, Default)]
#[command(next_help_heading = "Options of all commands")]
pub struct Options {
    /// The name of the cluster, if the namespace has several
    #[arg(long, global = true, value_name = "NAME", env = "PBXHA_CLUSTER")]
    pub pbx: Option<String>,
    /// Print JSON, YAML, or more columns
    #[arg(short, long, global = true, value_name = "FORMAT")]
    pub output: Option<Format>,
    /// Answer every question with yes
    #[arg(short, long, global = true)]
    pub yes: bool,
    /// On a server: the sidecar's file [default: /etc/pbx-ha/sidecar.yaml]
    #[arg(long, global = true, value_name = "FILE", env = "PBXHA_CONFIG")]
    pub config: Option<PathBuf>,
    #[command(flatten)]
    pub kubectl: KubectlFlags,
}

/// The flags that are kubectl's own.
#[derive(Args, Clone, Debug, Default, PartialEq, Eq)]
#[command(next_help_heading = "Options of kubectl")]
pub struct KubectlFlags {
    /// The namespace
    #[arg(short, long, global = true)]
    pub namespace: Option<String>,
    /// Look in all namespaces
    #[arg(short = 'A', long, global = true)]
    pub all_namespaces: bool,
    /// The context of the kubeconfig
    #[arg(long, global = true)]
    pub context: Option<String>,
    /// The kubeconfig
    #[arg(long, global = true, value_name = "FILE")]
    pub kubeconfig: Option<String>,
    /// The Kubernetes cluster of the kubeconfig
    #[arg(long = "cluster", global = true, value_name = "NAME")]
    pub kubernetes_cluster: Option<String>,
    /// The user of the kubeconfig
    #[arg(long = "user", global = true, value_name = "NAME")]
    pub kubernetes_user: Option<String>,
    /// Act as this user
    #[arg(long = "as", global = true, value_name = "USER")]
    pub impersonate: Option<String>,
}

/// The values of `--output`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Format {
    Json,
    Yaml,
    Wide,
}

/// The two names of the program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    Pbxctl,
    Plugin,
}

impl Options {
    /// Whether the cluster is on Kubernetes: for the plugin, and for `pbxctl` with a flag of kubectl.
    pub fn is_kubernetes(&self) -> bool {
        Program::running() == Program::Plugin || self.kubectl != KubectlFlags::default()
    }

    pub fn is_wide(&self) -> bool {
        self.output == Some(Format::Wide)
    }

    /// Whether standard output is for a program.
    pub fn is_structured(&self) -> bool {
        matches!(self.output, Some(Format::Json | Format::Yaml))
    }

    /// Prints a verb's result: `value` as JSON or YAML, or else `text`.
    pub fn print(&self, value: &impl Serialize, text: impl FnOnce() -> String) -> Result<()> {
        let printed = match self.output {
            Some(Format::Json) => serde_json::to_string_pretty(value)?,
            // By way of JSON, since serde_yaml writes enums as tags.
            Some(Format::Yaml) => serde_yaml::to_string(&serde_json::to_value(value)?)?,
            Some(Format::Wide) | None => text(),
        };
        terminal::print(printed.trim_end());
        Ok(())
    }
}

impl Program {
    /// By the name with which the program was started.
    pub fn running() -> Self {
        let path = std::env::args_os().next().unwrap_or_default();
        let name = Path::new(&path).file_name().unwrap_or_default();
        if name.to_string_lossy().starts_with("kubectl") {
            Self::Plugin
        } else {
            Self::Pbxctl
        }
    }

    /// What the user types.
    pub fn name(self) -> &'static str {
        match self {
            Self::Pbxctl => "pbxctl",
            Self::Plugin => "kubectl pbx",
        }
    }

    pub fn file_name(self) -> &'static str {
        match self {
            Self::Pbxctl => "pbxctl",
            Self::Plugin => "kubectl-pbx",
        }
    }
}
