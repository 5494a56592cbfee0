//! Inputs, effects and marks in plain words. Names of nodes come from the recording; times are relative to the step.

use std::time::Duration;

use pbx_core::{
    ApiAnswer, ApiCall, Body, BootTime, Command, Effect, FoundAtStart, GuardEvent, Holder, Input,
    LeaseContent, Message, Notice, Refusal, Seat, Start, View,
};

use super::NodeState;
use crate::entry::Mark;

/// The names that sentences need.
pub(crate) struct Describer<'a> {
    names: &'a [String],
}

impl<'a> Describer<'a> {
    pub(crate) fn new(names: &'a [String]) -> Self {
        Self { names }
    }

    pub(crate) fn name(&self, seat: Seat) -> String {
        let name = self.names.get(usize::from(seat.0));
        name.map_or_else(|| format!("seat {}", seat.0), Clone::clone)
    }

    pub(crate) fn start(start: &Start) -> String {
        let record = match &start.record {
            None => "without a record".into(),
            Some(record) => format!("with its record (epoch {})", record.highest_epoch.0),
        };
        let found = match start.guard {
            FoundAtStart::Nothing => "Asterisk does not run".into(),
            FoundAtStart::Running { deadline: None } => "Asterisk runs, slack".into(),
            FoundAtStart::Running {
                deadline: Some(deadline),
            } => format!(
                "Asterisk runs until {}",
                format_deadline(start.now, deadline)
            ),
        };
        format!("the sidecar starts {record}; {found}")
    }

    /// A node's state in one line.
    pub(crate) fn state(&self, state: &NodeState) -> String {
        let active = match state.view.active {
            Some((seat, epoch)) => format!("{} is active (epoch {})", self.name(seat), epoch.0),
            None => "nobody known is active".into(),
        };
        format!(
            "role {:?}, highest epoch {}, {active}",
            state.view.role, state.view.highest_epoch.0
        )
    }

    pub(crate) fn input(&self, now: BootTime, input: &Input, view: &View) -> String {
        match input {
            Input::Tick => "time passed".into(),
            Input::Message(message) | Input::LongMessage(message, _) => {
                let noted = if message.to_incarnation == view.incarnation {
                    ""
                } else {
                    " (to another life of this node: only noted)"
                };
                format!("{}{noted}", self.message(now, message))
            }
            Input::Api { call, answer } => {
                format!("the API, call {}: {}", call.0, self.answer(answer))
            }
            Input::Guard(event) => guard(now, *event),
            Input::Condition(condition) => format!(
                "this node is {}ready, the API {}",
                if condition.is_ready { "" } else { "not " },
                if condition.is_api_reachable {
                    "answers"
                } else {
                    "does not answer"
                },
            ),
            Input::Command(command) => self.command(*command),
            Input::SuspendLimit(limit) => {
                format!(
                    "a suspended Asterisk is kept for {}",
                    format_duration(*limit)
                )
            }
            Input::Timings(range) => format!(
                "votes count for {} and are lent for {}",
                format_duration(range.shortest.deadtime),
                format_duration(range.longest.deadtime)
            ),
            Input::Lengthened(range, deadtimes) => format!(
                "votes count for up to {} and are lent for {}",
                format_duration(range.shortest.deadtime.max(deadtimes.in_force)),
                format_duration(range.longest.deadtime.max(deadtimes.kept))
            ),
        }
    }

    pub(crate) fn effect(&self, now: BootTime, effect: &Effect) -> String {
        match effect {
            Effect::Record(_) => "writes its record".into(),
            Effect::Send(message) => {
                format!("to {}: {}", self.name(message.to), Self::body(message))
            }
            Effect::Call {
                id,
                call: ApiCall::Read,
            } => format!("call {}: reads the Lease", id.0),
            Effect::Call {
                id,
                call: ApiCall::Write(write),
            } => {
                format!(
                    "call {}: writes the Lease: {}",
                    id.0,
                    self.lease(&write.content)
                )
            }
            Effect::Arm { deadline } => {
                format!("orders the deadline {}", format_deadline(now, *deadline))
            }
            Effect::Resume { deadline } => {
                format!(
                    "orders Asterisk to go on, deadline {}",
                    format_deadline(now, *deadline)
                )
            }
            Effect::Stop => "orders Asterisk's stop".into(),
            Effect::RestartInPlace { deadline } => {
                format!(
                    "orders Asterisk's restart in place, deadline {}",
                    format_deadline(now, *deadline)
                )
            }
            Effect::Notice(notice) => self.notice(notice),
        }
    }

    pub(crate) fn mark(&self, mark: Mark) -> String {
        match mark {
            Mark::ExitDetected => "* the guard saw Asterisk's end".into(),
            Mark::AsteriskReaped => "* nothing of Asterisk is left".into(),
            Mark::HandoverSent { to } => {
                format!("* the handover to {} left the socket", self.name(to))
            }
            Mark::LeaseRequested(call) => format!("* call {} left for the API server", call.0),
            Mark::LeaseAnswered(call) => format!("* call {} was answered", call.0),
            Mark::TrafficRequested(epoch) => {
                format!("* the write of the traffic left (epoch {})", epoch.0)
            }
            Mark::TrafficWritten(epoch) => format!("* the traffic points here (epoch {})", epoch.0),
            Mark::AsteriskStarted => "* Asterisk was executed".into(),
            Mark::AsteriskBooted => "* Asterisk is fully booted".into(),
            Mark::NotSuspended(obstacle) => format!(
                "* Asterisk was not suspended, since {}",
                obstacle.in_words()
            ),
        }
    }

    fn message(&self, now: BootTime, message: &Message) -> String {
        let from = self.name(message.from);
        match message.body {
            // The echo is a stamp of this node's clock; the rest are the sender's, and mean nothing here.
            Body::Ack { beat_sent_at } => format!(
                "{from} acknowledges the beat of {} ago (epoch {})",
                format_duration(now.since(beat_sent_at)),
                message.epoch.0
            ),
            Body::Handover { echo, .. } => format!(
                "from {from}: {}, counted from our stamp of {} ago",
                Self::body(message),
                format_duration(now.since(echo))
            ),
            _ => format!("from {from}: {}", Self::body(message)),
        }
    }

    fn body(message: &Message) -> String {
        let epoch = message.epoch.0;
        match message.body {
            Body::Hello => format!("sign of life (epoch {epoch}{})", readiness(message)),
            Body::Beat { is_active } => format!(
                "beat (epoch {epoch}, {}{})",
                if is_active { "active" } else { "candidate" },
                readiness(message)
            ),
            Body::Ack { .. } => format!("acknowledgement (epoch {epoch})"),
            Body::Nack { because } => match because {
                Refusal::EpochTooLow => format!("refusal, it has seen epoch {epoch}"),
                Refusal::Committed => {
                    format!("refusal, its vote is not free (it has seen epoch {epoch})")
                }
                Refusal::Serving => format!("refusal, it serves under epoch {epoch}"),
            },
            Body::Handover {
                cause,
                detected_after_us,
                ..
            } => format!(
                "handover under epoch {epoch}: {cause:?}, {} before",
                format_duration(Duration::from_micros(detected_after_us.into()))
            ),
            Body::Release => format!("release up to epoch {epoch}"),
            Body::Leave => "it leaves for good".into(),
            Body::Dismiss => "the leaver may go".into(),
            Body::SuspendedHello => format!("sign of life (epoch {epoch}, suspended)"),
            Body::SuspendedBeat => format!("beat (epoch {epoch}, suspended)"),
            Body::Attestation { since, .. } => format!(
                "acknowledgement (epoch {epoch}), with no vote for another since epoch {}",
                since.0
            ),
        }
    }

    fn answer(&self, answer: &ApiAnswer) -> String {
        match answer {
            ApiAnswer::Lease(lease) => format!(
                "the Lease, version {}: {}",
                lease.version,
                self.lease(&lease.content)
            ),
            ApiAnswer::Missing => "there is no Lease".into(),
            ApiAnswer::Conflict => "somebody wrote in between".into(),
            ApiAnswer::Failed => "no answer".into(),
        }
    }

    fn lease(&self, content: &LeaseContent) -> String {
        let holder = match content.holder {
            Holder::Nobody => "free".into(),
            Holder::Created => "made anew, to be observed".into(),
            Holder::Node { seat, .. } => {
                format!(
                    "held by {} for {}",
                    self.name(seat),
                    format_duration(content.hold)
                )
            }
        };
        format!("{holder}, epoch {}", content.epoch.0)
    }

    fn command(&self, command: Command) -> String {
        match command {
            Command::Switchover { to, cause } => format!(
                "asked to hand over to {}: {cause:?}",
                to.map_or_else(|| "the best".into(), |to| self.name(to))
            ),
            Command::Leave => "told to leave for good".into(),
            Command::Depart => "told to vote no more, since the pod is about to be killed".into(),
            Command::TrafficFailed { epoch } => {
                format!("the traffic could not be moved (epoch {})", epoch.0)
            }
            Command::Force => "serve without a majority".into(),
            Command::LapseForce => "the word to serve without a majority has lapsed".into(),
            Command::ReadSeatMap => "the Lease has other seats".into(),
            Command::SeenEpoch(epoch) => {
                format!("epoch {} stands where the traffic is written", epoch.0)
            }
        }
    }

    fn notice(&self, notice: &Notice) -> String {
        match notice {
            Notice::Promoted {
                epoch,
                from,
                cause,
                detection_us,
                promotion_us,
            } => format!(
                "PROMOTED under epoch {}: {cause:?}{}, decided {} after the cause, deadline confirmed {} after the decision",
                epoch.0,
                from.map_or_else(String::new, |from| format!(" of {}", self.name(from))),
                format_duration(Duration::from_micros(*detection_us)),
                format_duration(Duration::from_micros(*promotion_us)),
            ),
            Notice::Demoted { epoch, cause } => {
                format!("DEMOTED from epoch {}: {cause:?}", epoch.0)
            }
            Notice::EpochRaised { epoch } => format!("goes on under epoch {}", epoch.0),
            Notice::RestartedInPlace { epoch, reason } => {
                format!("RESTARTED in place under epoch {}: {reason:?}", epoch.0)
            }
            Notice::Resumed { epoch } => format!("RESUMED epoch {} from its record", epoch.0),
            Notice::SwitchoverRefused { reason } => format!("switchover refused: {reason:?}"),
            Notice::Suspended { epoch, cause } => {
                format!("SUSPENDED under epoch {}: {cause:?}", epoch.0)
            }
            Notice::SuspensionEnded {
                end, suspended_us, ..
            } => format!(
                "the suspension ENDS after {}: {end:?}",
                format_duration(Duration::from_micros(*suspended_us))
            ),
            Notice::SeatsChanged => "the seats changed".into(),
            Notice::ForceEnded { end } => format!("needs a majority again: {end:?}"),
            Notice::Left => "LEFT for good".into(),
        }
    }
}

/// A duration with three digits.
pub(crate) fn format_duration(duration: Duration) -> String {
    let seconds = duration.as_secs_f64();
    match seconds {
        s if s >= 10.0 => format!("{s:.1} s"),
        s if s >= 1.0 => format!("{s:.2} s"),
        s if s >= 0.1 => format!("{:.0} ms", s * 1e3),
        s if s >= 0.001 => format!("{:.2} ms", s * 1e3),
        s => format!("{:.0} µs", s * 1e6),
    }
}

fn format_deadline(now: BootTime, deadline: BootTime) -> String {
    if deadline < now {
        return format!("{} ago", format_duration(now.since(deadline)));
    }
    format!("{} ahead", format_duration(deadline.since(now)))
}

fn readiness(message: &Message) -> &'static str {
    if message.condition.is_ready {
        ""
    } else {
        ", not ready"
    }
}

fn guard(now: BootTime, event: GuardEvent) -> String {
    match event {
        GuardEvent::Armed { deadline } => {
            format!(
                "the kernel keeps the deadline {}",
                format_deadline(now, deadline)
            )
        }
        GuardEvent::Exited { at } => format!(
            "Asterisk has ended, seen by the guard {} ago",
            format_duration(now.since(at))
        ),
        GuardEvent::Stopped => "Asterisk is certainly stopped".into(),
        GuardEvent::Suspended { .. } => "all threads of Asterisk stand".into(),
        GuardEvent::Silent => "the guard does not answer".into(),
        GuardEvent::Adopted { deadline: None } => "the guard runs Asterisk, slack".into(),
        GuardEvent::Adopted {
            deadline: Some(deadline),
        } => {
            format!(
                "the guard runs Asterisk, deadline {}",
                format_deadline(now, deadline)
            )
        }
    }
}
