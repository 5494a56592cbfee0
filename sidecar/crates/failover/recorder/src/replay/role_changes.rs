//! The promotions and demotions of a replay as data, each with what the node knew at that moment: `pbxctl why` makes its sentences from them.

use std::time::Duration;

use jiff::Timestamp;
use pbx_core::{ApiAnswer, BootTime, Cause, Effect, GuardEvent, Input, Notice, SuspensionEnd};

use super::NodeState;
use super::print::wall_time;
use crate::entry::{Mark, Obstacle};
use crate::file::Header;

/// A stall that ended earlier than this before a role change has not caused it.
const STALL_HORIZON: Duration = Duration::from_secs(2);

/// A promotion or a demotion of the node that recorded it.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RoleChange {
    /// When, by that node's clock. A demotion that ends a suspension has the time and the facts of that suspension's beginning.
    pub time: Timestamp,
    /// The epoch that began, or ended.
    pub epoch: u64,
    /// Whether the node became active.
    pub is_promotion: bool,
    /// As this node saw it. The successor of a node that was cut off has another cause.
    pub cause: Cause,
    /// The peers whose votes it had.
    pub voters: Vec<String>,
    /// Whether it had the vote of the witness.
    pub has_witness: bool,
    /// The peers that it had heard before, and not within warntime.
    pub silent: Vec<String>,
    /// Whether its last call to the API server had failed.
    pub is_api_failing: bool,
    /// By how much the core had just missed a step that was due: the sidecar did not run meanwhile.
    pub stall: Option<Duration>,
    /// The interval of its beats. It may have stood still for so long before it missed a step.
    pub keepalive: Duration,
    /// Why its Asterisk was killed at the deadline, and not suspended.
    pub obstacle: Option<Obstacle>,
    /// Whether its Asterisk was started or still booting afterwards, as a cold standby's is.
    pub had_to_boot: bool,
    /// When its Asterisk had booted afterwards, if the recording reaches that far.
    pub booted_at: Option<Timestamp>,
    /// For a demotion before Asterisk had booted: for how long no phone had been answered when that Asterisk was stopped, or ended.
    pub unanswered_before: Option<Duration>,
}

pub(super) struct Collector<'a> {
    header: &'a Header,
    pub(super) changes: Vec<RoleChange>,
    /// The next boot of Asterisk belongs to the last change.
    awaits_boot: bool,
    is_booting: bool,
    is_api_failing: bool,
    /// The end and the length of the last stall.
    stall: Option<(BootTime, Duration)>,
    /// The last one that the guard has reported, and when.
    obstacle: Option<(BootTime, Obstacle)>,
    /// When the last demotion was made.
    demoted_at: Option<BootTime>,
    /// The demotion that the present suspension becomes if Asterisk is killed.
    suspension: Option<RoleChange>,
    /// When the active's Asterisk was told to stop, or ended.
    stopped_at: Option<BootTime>,
    /// Since when no phone is answered, while this node has the role and no booted Asterisk.
    unanswered_since: Option<BootTime>,
}

impl<'a> Collector<'a> {
    pub(super) fn new(header: &'a Header) -> Self {
        Self {
            header,
            changes: Vec::new(),
            awaits_boot: false,
            is_booting: false,
            is_api_failing: false,
            stall: None,
            obstacle: None,
            demoted_at: None,
            suspension: None,
            stopped_at: None,
            unanswered_since: None,
        }
    }

    /// `stall`: how long after the core's own deadline the step came, if that is long.
    pub(super) fn on_step(
        &mut self,
        input: &Input,
        effects: &[Effect],
        after: &NodeState,
        stall: Option<Duration>,
    ) {
        self.stall = stall.map(|it| (after.at, it)).or(self.stall);
        if let Input::Api { answer, .. } = input {
            self.is_api_failing = *answer == ApiAnswer::Failed;
        }
        let has_ended = matches!(
            input,
            Input::Guard(GuardEvent::Exited { .. } | GuardEvent::Stopped)
        );
        if has_ended || effects.contains(&Effect::Stop) {
            self.stopped_at.get_or_insert(after.at);
        }
        for effect in effects {
            match effect {
                Effect::Notice(Notice::Promoted {
                    epoch,
                    cause,
                    detection_us,
                    promotion_us,
                    ..
                }) => {
                    let vacancy = Duration::from_micros(detection_us + promotion_us);
                    self.unanswered_since = self.is_booting.then(|| after.at.before(vacancy));
                    self.stopped_at = None;
                    self.push(self.describe(true, epoch.0, *cause, after));
                }
                Effect::Notice(Notice::Suspended { epoch, cause }) => {
                    self.suspension = Some(self.describe(false, epoch.0, *cause, after));
                }
                Effect::Notice(Notice::SuspensionEnded {
                    end: SuspensionEnd::Resumed,
                    ..
                }) => self.suspension = None,
                Effect::Notice(Notice::Demoted { epoch, cause }) => {
                    let begun = self.suspension.take();
                    self.demoted_at = Some(after.at);
                    self.push(
                        begun.unwrap_or_else(|| self.describe(false, epoch.0, *cause, after)),
                    );
                }
                Effect::Notice(Notice::RestartedInPlace { .. }) => {
                    self.awaits_boot = false;
                    self.unanswered_since = self.unanswered_since.or(self.stopped_at);
                    self.stopped_at = None;
                }
                _ => {}
            }
        }
    }

    pub(super) fn on_mark(&mut self, at: BootTime, mark: Mark) {
        self.is_booting = match mark {
            Mark::AsteriskStarted => true,
            Mark::AsteriskBooted => false,
            Mark::NotSuspended(obstacle) => return self.on_obstacle(at, obstacle),
            _ => return,
        };
        self.unanswered_since.take_if(|_| !self.is_booting);
        if let Some(change) = self.changes.last_mut().filter(|_| self.awaits_boot) {
            change.had_to_boot = true;
            change.booted_at = (!self.is_booting).then(|| wall_time(self.header, at));
            self.awaits_boot = self.is_booting;
        }
    }

    /// The guard's report may precede the demotion, or follow it.
    fn on_obstacle(&mut self, at: BootTime, obstacle: Obstacle) {
        let has_followed = self
            .demoted_at
            .is_some_and(|it| at.since(it) < STALL_HORIZON);
        match self.changes.iter_mut().rfind(|it| !it.is_promotion) {
            Some(demotion) if has_followed => demotion.obstacle = Some(obstacle),
            _ => self.obstacle = Some((at, obstacle)),
        }
    }

    fn push(&mut self, change: RoleChange) {
        self.changes.push(change);
        self.awaits_boot = true;
    }

    fn describe(
        &self,
        is_promotion: bool,
        epoch: u64,
        cause: Cause,
        state: &NodeState,
    ) -> RoleChange {
        let names = |is_chosen: &dyn Fn(usize) -> bool| -> Vec<String> {
            let seats = self
                .header
                .names
                .iter()
                .take(pbx_core::MAX_NODES)
                .enumerate();
            seats
                .filter(|(seat, _)| is_chosen(*seat))
                .map(|(_, name)| name.clone())
                .collect()
        };
        let is_long_ago = |seen_at| state.at.since(seen_at) > state.ballot.warntime;
        let stall = self
            .stall
            .filter(|(end, _)| state.at.since(*end) < STALL_HORIZON);
        let obstacle = self
            .obstacle
            .filter(|(at, _)| !is_promotion && state.at.since(*at) < STALL_HORIZON);
        let stopped_at = self.stopped_at.unwrap_or(state.at);
        let unanswered_since = self.unanswered_since.filter(|_| !is_promotion);
        RoleChange {
            unanswered_before: unanswered_since.map(|since| stopped_at.since(since)),
            keepalive: state.ballot.keepalive,
            obstacle: obstacle.map(|(_, it)| it),
            time: wall_time(self.header, state.at),
            epoch,
            is_promotion,
            cause,
            voters: names(&|seat| {
                state
                    .ballot
                    .bid
                    .is_some_and(|bid| bid.counted[seat] > state.at)
            }),
            has_witness: state.view.holds_witness,
            silent: names(&|seat| state.view.peers[seat].last_seen_at.is_some_and(is_long_ago)),
            is_api_failing: self.is_api_failing,
            stall: stall.map(|(_, length)| length),
            had_to_boot: self.is_booting,
            booted_at: None,
        }
    }
}
