//! Detects blocked network paths from the paths that still work: heartbeats between two nodes that both report to the operator, and the operator's
//! connection to a sidecar that its peers hear. Pure.
//!
//! A dead node is silent too, so a path is at first only suspected. It counts as blocked after later evidence: a sign of life from the unheard node,
//! or another failed connection attempt by the operator.

use std::collections::{BTreeMap, BTreeSet};

use jiff::{SignedDuration, Timestamp};
use pbx_crds::Reason;
use pbx_crds::names::{HEARTBEAT_PORT, HTTP_PORT};
use pbx_crds::report::Problem;

use crate::facts::{NetworkPath, Observed};

/// Messages and attempts in flight when the suspicion arose prove nothing; a connection attempt takes up to two seconds.
const EVIDENCE_DELAY: SignedDuration = SignedDuration::from_secs(2);

/// Suspected paths, and the evidence about them.
#[derive(Clone, Debug, Default)]
pub struct BlockedPathDetector {
    suspected: BTreeMap<NetworkPath, Timestamp>,
    last_seen_at: BTreeMap<String, Timestamp>,
    failed_at: BTreeMap<String, Timestamp>,
    /// Why the answer to the last attempt was no report, if there was an answer.
    unreadable: BTreeMap<String, String>,
}

impl BlockedPathDetector {
    /// The sidecar of the pod with this UID gave a sign of life.
    pub fn on_alive(&mut self, uid: &str, now: Timestamp) {
        self.last_seen_at.insert(uid.to_owned(), now);
    }

    /// A connection attempt to this pod's sidecar failed.
    pub fn on_failure(&mut self, uid: &str, now: Timestamp) {
        self.failed_at.insert(uid.to_owned(), now);
        self.unreadable.remove(uid);
    }

    /// This pod's sidecar answered with something other than a valid report.
    pub fn on_unreadable(&mut self, uid: &str, now: Timestamp, error: String) {
        self.failed_at.insert(uid.to_owned(), now);
        self.unreadable.insert(uid.to_owned(), error);
    }

    /// Whether a further sign of life, or failure, may prove something.
    pub fn has_suspicion(&self) -> bool {
        !self.suspected.is_empty()
    }

    /// Updates the suspicions and returns the paths proven to be blocked.
    pub fn blocked(&mut self, observed: &Observed, now: Timestamp) -> BTreeSet<NetworkPath> {
        let suspects = suspects(observed);
        self.suspected.retain(|path, _| suspects.contains(path));
        for path in suspects {
            self.suspected.entry(path).or_insert(now);
        }
        let is_present = |uid: &String| observed.pods.values().any(|pod| pod.uid == *uid);
        self.last_seen_at.retain(|uid, _| is_present(uid));
        self.failed_at.retain(|uid, _| is_present(uid));
        self.unreadable.retain(|uid, _| is_present(uid));
        let proven = self.suspected.iter().filter(|(path, since)| {
            let evidence_at = self.evidence_at(observed, path);
            evidence_at.is_some_and(|at| at >= **since + EVIDENCE_DELAY)
        });
        proven
            .map(|(path, _)| self.with_cause(observed, path))
            .collect()
    }

    fn with_cause(&self, observed: &Observed, path: &NetworkPath) -> NetworkPath {
        if let NetworkPath::Reports(node) = path
            && let Some(pod) = observed.pods.get(node)
            && let Some(error) = self.unreadable.get(&pod.uid)
        {
            let (node, error) = (node.clone(), error.clone());
            return NetworkPath::UnreadableReports { node, error };
        }
        path.clone()
    }

    fn evidence_at(&self, observed: &Observed, path: &NetworkPath) -> Option<Timestamp> {
        let (times, node) = match path {
            NetworkPath::Heartbeats { sender, .. } => (&self.last_seen_at, sender),
            NetworkPath::Reports(node) | NetworkPath::UnreadableReports { node, .. } => {
                (&self.failed_at, node)
            }
        };
        times.get(&observed.pods.get(node)?.uid).copied()
    }
}

fn suspects(observed: &Observed) -> BTreeSet<NetworkPath> {
    let names: Vec<String> = observed.node_names().collect();
    let pairs = names
        .iter()
        .flat_map(|receiver| names.iter().map(move |sender| (receiver, sender)));
    let heartbeats = pairs
        .filter(|(receiver, sender)| misses_heartbeats(observed, receiver, sender))
        .map(|(receiver, sender)| NetworkPath::Heartbeats {
            sender: sender.clone(),
            receiver: receiver.clone(),
        });
    let reports = names
        .iter()
        .filter(|name| is_unreached(observed, name))
        .map(|name| NetworkPath::Reports(name.clone()));
    heartbeats.chain(reports).collect()
}

/// Whether `receiver` does not hear `sender`, although both report to the operator and neither is shutting down.
fn misses_heartbeats(observed: &Observed, receiver: &str, sender: &str) -> bool {
    let stays = |name: &str| {
        let report = observed.connected(name);
        report.filter(|report| !report.terminating && report.detail != "Leaving")
    };
    receiver != sender
        && stays(sender).is_some()
        && stays(receiver).is_some_and(|report| report.hears(sender) == Some(false))
}

/// Whether the node is alive but not connected. Alive means that a peer hears it or, if no peer can tell, that its pod is ready.
fn is_unreached(observed: &Observed, name: &str) -> bool {
    let Some(pod) = observed.pods.get(name) else {
        return false;
    };
    if observed.connected(name).is_some() || pod.is_terminating || pod.address.is_none() {
        return false;
    }
    let peer_views = observed
        .all_connected()
        .filter_map(|(_, report)| report.hears(name));
    let is_heard = peer_views.reduce(|one, other| one || other);
    is_heard.unwrap_or(pod.is_ready)
}

impl Observed {
    /// Whether we get no reports from the sidecar of this living node.
    pub fn is_unreachable(&self, name: &str) -> bool {
        self.blocked
            .iter()
            .any(|path| matches!(path, NetworkPath::Reports(node) | NetworkPath::UnreadableReports { node, .. } if node == name))
    }

    /// Whether heartbeats from or to this node are blocked.
    pub fn is_cut_off(&self, name: &str) -> bool {
        self.blocked
            .iter()
            .any(|path| matches!(path, NetworkPath::Heartbeats { sender, receiver } if sender == name || receiver == name))
    }
}

/// The problem to report if the operator gets no reports from this node, or heartbeats to it are blocked.
pub fn problem_of(observed: &Observed, name: &str) -> Option<Problem> {
    for path in &observed.blocked {
        if let NetworkPath::UnreadableReports { node, error } = path
            && node == name
        {
            return Some(Problem {
                reason: Reason::ReportUnreadable,
                message: format!(
                    "{name} answers on TCP {HTTP_PORT}, but operator {} cannot read its report ({error}): upgrade the operator to the sidecar's release, or check that no proxy or other program answers on that port",
                    env!("CARGO_PKG_VERSION")
                ),
            });
        }
    }
    if observed.is_unreachable(name) {
        return Some(Problem {
            reason: Reason::SidecarUnreachable,
            message: format!(
                "the operator cannot reach TCP {HTTP_PORT} of {name}: open it between the operator's pod and {name}"
            ),
        });
    }
    heartbeats(observed, |_, receiver| receiver == name)
}

/// All blocked heartbeats that touch this node, in one sentence.
pub fn blocked_heartbeats_of(observed: &Observed, name: &str) -> Option<Problem> {
    heartbeats(observed, |sender, receiver| {
        sender == name || receiver == name
    })
}

/// All blocked heartbeats, in one sentence.
pub fn all_blocked_heartbeats(observed: &Observed) -> Option<Problem> {
    heartbeats(observed, |_, _| true)
}

fn heartbeats(observed: &Observed, is_included: impl Fn(&str, &str) -> bool) -> Option<Problem> {
    let cuts: Vec<String> = observed
        .blocked
        .iter()
        .filter_map(|path| match path {
            NetworkPath::Heartbeats { sender, receiver } if is_included(sender, receiver) => {
                Some(format!("{receiver} does not hear {sender}"))
            }
            _ => None,
        })
        .collect();
    (!cuts.is_empty()).then(|| Problem {
        reason: Reason::HeartbeatsBlocked,
        message: format!(
            "{}: open UDP {HEARTBEAT_PORT} between the pods",
            cuts.join(", ")
        ),
    })
}

#[cfg(test)]
#[path = "network_paths_tests.rs"]
mod tests;
