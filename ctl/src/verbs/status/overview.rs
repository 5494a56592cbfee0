//! What `status` shows, from the sidecars' own answers and, where there is none, from the status of an operator that is known to run. Pure.

use anyhow::Result;
use jiff::Timestamp;
use pbx_crds::PbxClusterStatus;
use pbx_crds::Reason;
use pbx_crds::advice;
use pbx_crds::backups::BackupsStatus;
use pbx_crds::copies::{CopyLevel, CopyStatus, names_at, why_behind};
use pbx_crds::health::{HealthStatus, TrunkCounts};
use pbx_crds::ledger::Ledger;
use pbx_crds::reason::{Mark, Subject};
use pbx_crds::report::{Problem, Report, VOTER};
use pbx_crds::status::{AsteriskStatus, FailoverRecord, LinkState, LinkStatus, NodeState};
use pbx_crds::switchover::SwitchoverStatus;
use pbx_crds::timing::DeadtimeStatus;
use serde::Serialize;
use serde_json::Value;

use crate::cluster::api::is_forbidden;
use crate::cluster::deadtime_of;
use crate::cluster::operator::Liveness;
use crate::cluster::resource::is_about_data;
use crate::sidecar::{LinkTime, Status};

const SHOWN_MOVES: usize = 3;

/// All that was read.
pub struct Facts<'a> {
    pub cluster: &'a str,
    pub nodes: &'a [String],
    /// Empty if the sidecars were not asked.
    pub statuses: &'a [(String, Result<Status>)],
    /// The `PbxCluster`, and its status.
    pub resource: Option<(&'a Value, &'a PbxClusterStatus)>,
    /// Whether that status is current.
    pub operator: Option<Liveness>,
    /// What the user types, for the remedies.
    pub program: &'a str,
}

#[derive(Clone, Debug, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Overview {
    pub cluster: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub namespace: Option<String>,
    pub state: State,
    /// A node serves, all others are ready and have had their first copy, and no change is under way.
    #[serde(rename = "ready")]
    pub is_ready: bool,
    pub active: Option<String>,
    /// Those of the active, if it was asked and could say.
    pub calls: Option<u32>,
    /// The active's registered phones, if it knows them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub phones: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub trunks: Option<TrunkCounts>,
    /// One that is under way.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub switchover: Option<SwitchoverStatus>,
    /// While backups are set.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backups: Option<BackupsStatus>,
    /// The active's, or else another node's.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub deadtime: Option<DeadtimeStatus>,
    pub nodes: Vec<Node>,
    pub problems: Vec<Problem>,
    /// What a reader should know, though it need not be a problem.
    pub notes: Vec<String>,
    /// Newest first.
    pub last_moves: Vec<FailoverRecord>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum State {
    Healthy,
    /// A node serves, and there is a problem.
    Degraded,
    NotServing,
    /// No node could be asked, and no operator that runs can tell.
    Unknown,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Node {
    pub name: String,
    /// None: neither the node nor any other says.
    pub state: Option<NodeState>,
    pub detail: String,
    /// It serves, votes, or could take over.
    pub ready: bool,
    pub since: Option<Timestamp>,
    pub health: Option<HealthStatus>,
    pub asterisk: Option<AsteriskStatus>,
    pub copies: Vec<CopyStatus>,
    pub links: Vec<LinkStatus>,
    pub link_times: Vec<LinkTime>,
    pub config_hash: Option<String>,
    /// Its Kubernetes node.
    pub machine: Option<String>,
}

impl Overview {
    pub fn of(facts: &Facts<'_>) -> Self {
        let nodes: Vec<Node> = facts.nodes.iter().map(|name| facts.node(name)).collect();
        let active = nodes
            .iter()
            .find(|node| node.state == Some(NodeState::Active));
        let serves = active.is_some_and(|node| node.ready) && !facts.is_unavailable();
        let problems = facts.problems(&nodes);
        let mut ledger = facts
            .resource
            .map_or_default(|(_, status)| Ledger::from_status(status));
        for report in facts.reports() {
            ledger.merge(&report.ledger);
        }
        let mut switchovers = facts
            .reports()
            .filter_map(|report| report.switchover.clone());
        let switchover = switchovers.find(|switchover| !switchover.state.is_final());
        // The nodes' files differ until such a move is done.
        let requester = switchover
            .as_ref()
            .map(|switchover| &switchover.requested_by);
        let of_files = requester
            .filter(|who| who.starts_with("configuration "))
            .map(|who| {
                format!("The switchover applies the {who}. If you cancel it, it begins again.")
            });
        let deadtime = facts.deadtime();
        Self {
            cluster: facts.cluster.to_owned(),
            namespace: facts
                .resource
                .and_then(|(object, _)| Some(object["metadata"]["namespace"].as_str()?.to_owned())),
            state: match serves {
                false if nodes.iter().all(|node| node.state.is_none()) => State::Unknown,
                false => State::NotServing,
                true if problems.is_empty() => State::Healthy,
                true => State::Degraded,
            },
            is_ready: serves && nodes.iter().all(Node::is_whole) && facts.is_reconciled(),
            active: active.map(|node| node.name.clone()),
            calls: None,
            phones: None,
            trunks: None,
            switchover,
            backups: facts.backups(),
            problems,
            notes: facts
                .why_none_answers()
                .map(|why| {
                    format!(
                        "This is what the running operator reports, since no sidecar can be asked: {why}"
                    )
                })
                .into_iter()
                .chain(of_files.or_else(|| differing_configuration(&nodes)))
                .chain(deadtime.as_ref().and_then(DeadtimeStatus::note))
                .chain(facts.manual_note())
                .chain(facts.operator_note())
                .chain(facts.acknowledged_note())
                .collect(),
            deadtime,
            last_moves: ledger
                .entries
                .into_values()
                .rev()
                .take(SHOWN_MOVES)
                .collect(),
            nodes,
        }
    }

    /// A problem that the nodes do not know, and the operator perhaps not yet.
    pub fn add_problem(&mut self, problem: Problem) {
        self.notes.retain(|note| !note.contains(&problem.message));
        if self.problems.iter().all(|it| it.reason != problem.reason) {
            self.problems.push(problem);
        }
        if self.state == State::Healthy {
            self.state = State::Degraded;
        }
    }

    /// Without what differs at every reading.
    pub fn without_round_trips(&self) -> Self {
        let mut overview = self.clone();
        for node in &mut overview.nodes {
            node.link_times.clear();
        }
        overview
    }
}

impl Node {
    fn is_whole(&self) -> bool {
        self.ready && names_at(&self.copies, CopyLevel::CatchingUp).is_none()
    }
}

impl Facts<'_> {
    fn reports(&self) -> impl Iterator<Item = &Report> {
        self.statuses
            .iter()
            .filter_map(|(_, status)| Some(&status.as_ref().ok()?.report))
    }

    /// What the nodes tell of the backups; the operator's status fills the gaps.
    fn backups(&self) -> Option<BackupsStatus> {
        let written = self.current_status().and_then(|it| it.backups.as_ref());
        let told: Vec<_> = self
            .reports()
            .filter_map(|it| it.backups.as_ref())
            .collect();
        let mut all = told.iter().copied().chain(written);
        let mut backups = all
            .clone()
            .find(|it| it.last_good_at.is_some())
            .or(all.next())?
            .clone();
        if !told.is_empty() {
            backups.problems = told.iter().flat_map(|it| it.problems.clone()).collect();
        }
        Some(backups)
    }

    fn deadtime(&self) -> Option<DeadtimeStatus> {
        let written = || self.current_status()?.deadtime.as_ref();
        deadtime_of(self.statuses).or_else(written).cloned()
    }

    fn answer_of(&self, name: &str) -> Option<&Result<Status>> {
        self.statuses
            .iter()
            .find(|(node, _)| node == name)
            .map(|(_, status)| status)
    }

    /// Where the operator's status stands in for all sidecars, as for a user who may only read it.
    fn why_none_answers(&self) -> Option<String> {
        let (_, first) = self
            .statuses
            .first()
            .filter(|_| self.current_status().is_some() && self.reports().next().is_none())?;
        let error = first.as_ref().err()?;
        let right = if is_forbidden(error) {
            "you lack a right: "
        } else {
            ""
        };
        Some(format!("{right}{error:#}"))
    }

    /// The operator's status, if it may stand in for a node: that operator runs, and itself knows whether a node serves.
    fn current_status(&self) -> Option<&PbxClusterStatus> {
        let (_, status) = self.resource?;
        let mut conditions = status.conditions.iter();
        let knows = conditions.all(|one| one.type_ != "Available" || one.status != "Unknown");
        (knows && self.operator == Some(Liveness::Running)).then_some(status)
    }

    /// The resource, for the faults that its status names. Those count unless they are known to be old.
    fn resource_unless_old(&self) -> Option<(&Value, &PbxClusterStatus)> {
        self.resource
            .filter(|_| !matches!(self.operator, Some(Liveness::Away(_))))
    }

    /// A right that the user lacks is no problem of a cluster whose sidecars answer.
    fn operator_note(&self) -> Option<String> {
        let Some(Liveness::Forbidden(why)) = &self.operator else {
            return None;
        };
        self.reports().next()?;
        Some(format!("This is what the sidecars report; {why}"))
    }

    fn manual_note(&self) -> Option<String> {
        let in_spec = self
            .resource
            .is_some_and(|(it, _)| it["spec"]["failover"]["mode"] == "Manual");
        (in_spec || self.reports().any(|it| it.manual)).then(|| {
            format!(
                "The mode is Manual: no standby takes over until `{} switchover NODE` asks it to.",
                self.program
            )
        })
    }

    fn acknowledged_note(&self) -> Option<String> {
        let all = self.reports().flat_map(|it| &it.acknowledged);
        let reasons: std::collections::BTreeSet<_> = all.map(|it| it.reason.as_str()).collect();
        (!reasons.is_empty()).then(|| {
            let (reasons, file) = (
                Vec::from_iter(reasons).join(", "),
                pbx_crds::acknowledged::FILE,
            );
            format!("Acknowledged, in Asterisk's file {file}: {reasons}.")
        })
    }

    fn operator_problem(&self) -> Option<Problem> {
        let (reason, why) = match self.operator.as_ref()? {
            Liveness::Away(why) => (Reason::OperatorAway, why),
            Liveness::Unknown(why) => (Reason::OperatorUnknown, why),
            Liveness::Forbidden(why) if self.operator_note().is_none() => {
                (Reason::MissingRight, why)
            }
            Liveness::Forbidden(_) | Liveness::Running => return None,
        };
        Some(Problem::new(reason, why.clone()))
    }

    /// The operator knows whether the Service leads to the active; its word counts while it is about the node that says it serves.
    fn is_unavailable(&self) -> bool {
        if self
            .reports()
            .any(|it| it.find_problem(|it| it.has(Mark::NoTraffic)).is_some())
        {
            return true;
        }
        self.resource_unless_old().is_some_and(|(_, status)| {
            let is_current = self.reports().all(|report| report.active == status.active);
            is_current
                && status
                    .conditions
                    .iter()
                    .any(|condition| condition.type_ == "Available" && condition.status == "False")
        })
    }

    fn is_reconciled(&self) -> bool {
        self.resource.is_none_or(|(object, status)| {
            let is_ready = status
                .conditions
                .iter()
                .all(|condition| condition.type_ != "Ready" || condition.status == "True");
            is_ready && status.observed_generation == object["metadata"]["generation"].as_i64()
        })
    }

    fn node(&self, name: &str) -> Node {
        let mut stored = self.resource.iter().flat_map(|(_, status)| &status.nodes);
        let stored = stored.find(|node| node.name == name);
        let written = stored.filter(|_| self.current_status().is_some());
        let node = Node {
            name: name.to_owned(),
            machine: stored.and_then(|node| node.node_name.clone()),
            ..Node::default()
        };
        if let Some(Ok(Status { report, link_times })) = self.answer_of(name) {
            return Node {
                state: Some(report.state()),
                detail: report.shown_detail().into(),
                ready: report.is_in_service(),
                since: Some(report.since.0),
                health: report.known_health().cloned(),
                asterisk: Some(report.asterisk.clone()),
                copies: report.copies.clone(),
                links: report.links.clone(),
                link_times: link_times.clone(),
                config_hash: report.config_hash.clone(),
                ..node
            };
        }
        // What its peers hear now is newer than what the operator wrote.
        let is_heard = self
            .reports()
            .filter_map(|report| report.hears(name))
            .reduce(|one, other| one || other);
        match (is_heard, written) {
            (Some(true), _) => {
                let is_active = self
                    .reports()
                    .any(|report| report.active.as_deref() == Some(name));
                let peers = self
                    .reports()
                    .flat_map(|report| report.peers.iter().flatten());
                let ready = is_active
                    || peers
                        .into_iter()
                        .any(|peer| peer.name == name && peer.ready);
                Node {
                    state: Some(if is_active {
                        NodeState::Active
                    } else {
                        NodeState::Standby
                    }),
                    detail: "Unreachable".into(),
                    ready,
                    ..node
                }
            }
            (_, Some(written)) if is_heard.is_none() || written.state == NodeState::Dead => Node {
                state: Some(written.state),
                detail: written.detail.clone(),
                ready: matches!(&*written.detail, "Serving" | "Ready" | "Cold"),
                since: written.since.as_ref().map(|time| time.0),
                health: written.health.clone(),
                asterisk: written.asterisk.clone(),
                copies: written.copies.clone(),
                links: written.links.clone(),
                ..node
            },
            (Some(false), _) => Node {
                state: Some(NodeState::Dead),
                detail: advice::SILENT.into(),
                ..node
            },
            (None, _) => Node {
                detail: "Unreachable".into(),
                ..node
            },
        }
    }

    fn problems(&self, nodes: &[Node]) -> Vec<Problem> {
        let program = self.program;
        let backups = self.backups().unwrap_or_default();
        let mut reported = Vec::new();
        let conditions = self
            .resource
            .iter()
            .flat_map(|(_, status)| &status.conditions);
        reported.extend(
            conditions
                .filter(|it| is_about_data(&it.type_))
                .map(|it| Problem::new(Reason::named(&it.reason), it.message.clone())),
        );
        for report in self.reports() {
            // A fenced node runs no Asterisk, which explains all else.
            let all = report.problems.iter().cloned();
            reported.extend(all.filter(|it| {
                !report.fenced || matches!(it.reason.row().subject, Subject::Data | Subject::Files)
            }));
        }

        reported.extend(backups.problems.iter().cloned());
        let mut problems = Vec::from_iter(self.operator_problem());
        let mut of_resource = self.resource_problems();
        if of_resource.iter().any(|it| it.reason == Reason::Hibernated) {
            return [problems, of_resource].concat();
        }
        // The operator repeats what the nodes report.
        let has_node_fault = self
            .reports()
            .any(|it| !it.fenced && it.find_problem(Reason::is_fault).is_some());
        of_resource.retain(|it| {
            let is_summary = has_node_fault && it.reason.has(Mark::SumsUpNodes);
            !is_summary && reported.iter().all(|own| own.reason != it.reason)
        });
        problems.extend(of_resource.into_iter().chain(reported));
        let is_paused = self
            .resource
            .is_some_and(|(object, _)| object["spec"]["paused"] == true);
        let paused: Vec<&str> = self
            .reports()
            .filter(|report| report.paused)
            .map(|report| &*report.node)
            .collect();
        if is_paused || !paused.is_empty() {
            let place = if is_paused || paused.len() == nodes.len() {
                String::new()
            } else {
                format!(" on {}", paused.join(", "))
            };
            problems.push(Problem::new(
                Reason::Paused,
                format!("failovers are paused{place}: `{program} resume` ends that"),
            ));
        }
        if !backups.is_starting()
            && problems.iter().all(|it| it.reason != Reason::NoActive)
            && nodes.iter().any(|node| node.state.is_some())
            && nodes
                .iter()
                .all(|node| node.state != Some(NodeState::Active))
        {
            problems.push(Problem::new(Reason::NoActive, format!("no node is active: more than half of the votes must be up; if the cluster is paused or in mode Manual, `{program} switchover NODE` names one")));
        }
        if self.reports().any(|report| report.key_rotation.is_some()) {
            problems.push(Problem::new(
                Reason::KeyRotation,
                format!(
                    "there are two heartbeat keys: `{program} rotate-key` finishes the rotation"
                ),
            ));
        }
        problems.extend(
            nodes
                .iter()
                .flat_map(|node| self.node_problems(node, nodes)),
        );
        let mut unique: Vec<Problem> = Vec::new();
        for problem in problems {
            if !unique.contains(&problem) {
                unique.push(problem);
            }
        }
        unique
    }

    /// Those that only the operator knows.
    fn resource_problems(&self) -> Vec<Problem> {
        let Some((object, status)) = self.resource_unless_old() else {
            return Vec::new();
        };
        let mut problems = Vec::new();
        if let Some(reason) = &status.problem.as_deref().map(Reason::named) {
            let conditions = status
                .conditions
                .iter()
                .filter(|condition| condition.reason == *reason);
            let of_data = status.nodes.iter().flat_map(|node| {
                node.data_problems
                    .iter()
                    .map(|problem| problem.to_problem(&node.name))
            });
            let of_backups = status.backups.iter().flat_map(|it| &it.problems);
            let of_backups = of_backups.filter(|it| it.reason == *reason);
            let mut messages = conditions
                .map(|condition| condition.message.clone())
                .chain(of_backups.map(|it| it.message.clone()))
                .chain(of_data.map(|problem| problem.message));
            problems.push(Problem::new(
                reason.clone(),
                messages
                    .next()
                    .unwrap_or_else(|| "see the Events of the PbxCluster".into()),
            ));
        }
        // A deleted claim takes the place of these in `status.problem`.
        let mut conditions = status.conditions.iter();
        let hibernation = conditions.find(|it| {
            matches!(
                Reason::named(&it.reason),
                Reason::Hibernated | Reason::HibernationRefused
            )
        });
        let hibernation = hibernation.filter(|it| status.problem.as_ref() != Some(&it.reason));
        problems.extend(
            hibernation.map(|it| Problem::new(Reason::named(&it.reason), it.message.clone())),
        );
        if status.observed_generation != object["metadata"]["generation"].as_i64() {
            problems.push(Problem::new(Reason::NotObserved, "the operator has not seen the last change of the PbxCluster: if this lasts, see whether it runs".into()));
        }
        problems
    }

    fn node_problems(&self, node: &Node, nodes: &[Node]) -> Vec<Problem> {
        let (name, detail, program) = (&node.name, &node.detail, self.program);
        let is_absent =
            |node: &Node| node.state == Some(NodeState::Dead) && node.asterisk.is_none();
        if is_absent(node) {
            return vec![advice::no_answer(name, detail, program)];
        }
        let mut problems = Vec::new();
        if let Some(Err(error)) = self.answer_of(name)
            && self.why_none_answers().is_none()
        {
            problems.push(if is_forbidden(error) {
                Problem::new(
                    Reason::MissingRight,
                    format!("you lack the right to ask {name}: {error:#}"),
                )
            } else {
                Problem::new(
                    Reason::NotAsked,
                    format!("{name} cannot be asked from here: {error:#}"),
                )
            });
        }
        if !node.ready && node.state.is_some() {
            problems.push(advice::not_in_service(name, detail, program));
        }
        let health = node.health.as_ref().filter(|_| node.ready);
        problems.extend(health.and_then(|it| advice::unhealthy(name, it)));
        problems.extend(
            node.asterisk
                .as_ref()
                .and_then(|asterisk| asterisk.problem(name)),
        );
        problems.extend(
            why_behind(name, &node.copies).map(|message| Problem::new(Reason::CopyBehind, message)),
        );
        for link in node
            .links
            .iter()
            .filter(|link| link.state == LinkState::Down)
        {
            if !nodes
                .iter()
                .any(|peer| peer.name == link.peer() && is_absent(peer))
            {
                problems.push(advice::link_down(name, &link.name));
            }
        }
        problems
    }
}

/// Each server has its own copy of Asterisk's files, which may name its own address. In pods they differ only while a change is tried.
fn differing_configuration(nodes: &[Node]) -> Option<String> {
    let active = nodes
        .iter()
        .find(|node| node.state == Some(NodeState::Active) && node.machine.is_none())?;
    let hash = active.config_hash.as_ref()?;
    let other = nodes.iter().find(|node| {
        let is_managed = node.copies.iter().any(|copy| copy.name == "configuration");
        !is_managed
            && node.detail != VOTER
            && node.config_hash.as_ref().is_some_and(|own| own != hash)
    })?;
    Some(format!(
        "{} runs other files for Asterisk than {}. Unless that is intended, save the same files on every server.",
        other.name, active.name
    ))
}

#[cfg(test)]
mod tests {
    use anyhow::anyhow;
    use serde_json::json;

    use super::*;

    /// Node `a` is active by the operator's status, which is `b`'s only peer.
    fn overview(b: Result<Status>) -> Overview {
        overview_with(Liveness::Running, b)
    }

    fn overview_with(operator: Liveness, b: Result<Status>) -> Overview {
        let written = "{observedGeneration: 1, active: a, nodes: [{name: a, state: active, detail: Serving}, {name: b, state: standby, detail: Ready}]}";
        let resource = (
            json!({"metadata": {"generation": 1}}),
            serde_yaml::from_str(written).unwrap(),
        );
        Overview::of(&Facts {
            cluster: "office",
            nodes: &["a".into(), "b".into()],
            statuses: &[("a".into(), Err(anyhow!("forbidden"))), ("b".into(), b)],
            resource: Some((&resource.0, &resource.1)),
            operator: Some(operator),
            program: "kubectl pbx",
        })
    }

    fn standby(more: &str) -> Result<Status> {
        let text = format!(
            "{{node: b, uid: u, role: standby, detail: Ready, since: '2026-01-01T00:00:00Z', epoch: 1, ready: true, \
             asterisk: {{state: Running}}, holdsWitness: false, terminating: false, ledger: {{}}, {more}}}"
        );
        Ok(serde_yaml::from_str(&text)?)
    }

    #[test]
    fn an_active_that_no_peer_hears_is_dead_whatever_an_old_status_says() {
        let overview = overview(standby("peers: [{name: a, heard: false, ready: false}]"));
        assert_eq!(
            (overview.state, overview.active, overview.nodes[0].state),
            (State::NotServing, None, Some(NodeState::Dead))
        );
    }

    #[test]
    fn an_active_that_only_this_program_cannot_reach_still_serves() {
        let overview = overview(standby(
            "active: a, peers: [{name: a, heard: true, ready: true}]",
        ));
        assert_eq!(
            (overview.state, overview.active.as_deref()),
            (State::Degraded, Some("a"))
        );
        assert_eq!(
            overview.problems[0].message,
            "a cannot be asked from here: forbidden"
        );
    }

    #[test]
    fn status_of_an_operator_that_is_not_known_to_run_is_unknown() {
        for (operator, reason) in [
            (Liveness::Away("why".into()), "OperatorAway"),
            (Liveness::Forbidden("why".into()), "MissingRight"),
            (Liveness::Unknown("why".into()), "OperatorUnknown"),
        ] {
            let overview = overview_with(operator, Err(anyhow!("no answer")));
            assert_eq!(
                (overview.state, overview.is_ready, overview.active),
                (State::Unknown, false, None)
            );
            assert_eq!(overview.problems[0].reason, reason);
        }
    }

    #[test]
    fn stopped_asterisk_has_no_good_health() {
        let mut status = standby("").unwrap();
        status.report.asterisk = AsteriskStatus::default();
        assert_eq!(overview(Ok(status)).nodes[1].health, None);
        assert!(overview(standby("")).nodes[1].health.is_some());
    }

    #[test]
    fn a_user_who_may_only_read_the_resource_sees_the_operators_status() {
        let overview = overview(Err(anyhow!("forbidden")));
        assert_eq!(
            (overview.state, overview.active.as_deref()),
            (State::Healthy, Some("a"))
        );
        assert!(overview.notes[0].ends_with("no sidecar can be asked: forbidden"));
    }
}
