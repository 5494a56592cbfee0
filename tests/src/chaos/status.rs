//! The status as an administrator sees it, by `pbxctl status` or `kubectl pbx status`.

use anyhow::Context as _;
use pbx_crds::report::Problem;
use serde::Deserialize;

use crate::clock::{Ms, now_ms};
use crate::site::{Site, on_kubernetes};

/// These tell of something past, and stay for a stated time or until a person has looked.
const NOTICES: [&str; 3] = ["DataReset", "DataKeptAside", "DataLost"];

/// One answer. That of a command that failed has only the error, as its state.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct Status {
    pub(super) asked: Ms,
    pub(super) answered: Ms,
    pub(super) state: String,
    pub(super) ready: bool,
    pub(super) active: Option<String>,
    pub(super) switchover: Option<serde_json::Value>,
    pub(super) problems: Vec<Problem>,
    /// The column STATUS of `kubectl get pbx`.
    pub(super) line: Option<String>,
}

impl Status {
    pub(super) fn ask(site: &dyn Site, node: usize) -> Self {
        let asked = now_ms();
        let answer = site.ctl(node, "status -o json").and_then(|ran| {
            serde_json::from_str(&ran.output)
                .with_context(|| format!("exit code {}: {}", ran.code, ran.errors.trim()))
        });
        let unknown = |error| Self {
            state: format!("unknown: {error:#}"),
            ..Self::default()
        };
        Self {
            asked,
            answered: now_ms(),
            line: on_kubernetes(site)
                .ok()
                .and_then(|it| it.watcher.view().status.summary),
            ..answer.unwrap_or_else(unknown)
        }
    }

    /// A notice from an earlier round must not excuse the status from noticing the next trouble.
    pub(super) fn says_healthy(&self) -> bool {
        // A change that needs a restart, or a rollout, may wait for a moment without calls, which this office never has.
        let is_waiting = |reason| {
            matches!(reason, "ConfigPending" | "Applying" | "Rolling") && self.switchover.is_some()
        };
        let mut reasons = self.problems.iter().map(|problem| problem.reason.as_str());
        matches!(&*self.state, "Healthy" | "Degraded")
            && reasons.all(|reason| NOTICES.contains(&reason) || is_waiting(reason))
    }

    /// Without an operator the line stands still, as the manual says.
    pub(super) fn has_healthy_line(&self) -> bool {
        let is_current = !self.state.starts_with("unknown")
            && !self.has("OperatorAway")
            && !self.has("OperatorUnknown");
        is_current && self.line.as_deref() == Some(pbx_crds::status::HEALTHY)
    }

    pub(super) fn is_healthy_but_for(&self, reason: &str) -> bool {
        let mut rest = self.clone();
        rest.problems.retain(|problem| problem.reason != reason);
        self.has(reason) && rest.says_healthy()
    }

    pub(super) fn has(&self, reason: &str) -> bool {
        self.problems.iter().any(|problem| problem.reason == reason)
    }

    pub(super) fn text(&self) -> String {
        let problems = self
            .problems
            .iter()
            .map(|problem| format!("{}: {}", problem.reason, problem.message));
        [self.state.clone()]
            .into_iter()
            .chain(problems)
            .collect::<Vec<_>>()
            .join("; ")
    }
}
