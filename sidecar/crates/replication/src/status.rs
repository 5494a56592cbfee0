//! How current this standby's copies of the active's data are. The loops that copy report their [`Progress`]; [`Copies`], a pure machine,
//! turns that into levels for the status and decides whether the node may call itself ready.
//!
//! No level keeps a node from taking over: old data is better than no service.

use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::copies::{CopyLevel, CopyStatus};
use pbx_support::clock::now;
use tokio::sync::watch;

const TOO_OLD: Duration = Duration::from_secs(30);
/// A shorter silence of the active's stream is a failover or a restart, in which little is missed.
const AWAY_AFTER: Duration = Duration::from_secs(10);
/// An active opens its streams within this time, unless its release has none or a firewall blocks them.
const STREAMS_OPEN_WITHIN: Duration = Duration::from_secs(5);
/// Asterisk takes the largest allowed list in less than this.
const APPLIED_WITHIN: Duration = Duration::from_mins(2);
/// Asterisk takes this many keys or registrations in milliseconds, so a booting node does not wait for them.
const FEW: usize = 64;
/// In the order of [`Kind`].
const NAMES: [&str; 4] = ["registrations", "astdb", "voicemail", "files"];
const UNHEARD: &str = "the active sends nothing: open the heartbeats' port for TCP too (6940), and run the same release on all nodes";
const TOO_SLOW: &str =
    "changes come faster than they are copied: wait, or look at the network between the nodes";

#[derive(Clone, Copy, Debug)]
pub(crate) enum Kind {
    Registrations,
    AstDb,
    Voicemail,
    Files,
}

/// How far one kind of data has been copied to this node.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Progress {
    /// No active has a stream to this node.
    #[default]
    Unheard,
    Receiving,
    /// This node has everything that the active has sent, and the active has nothing more.
    Whole,
    /// Something could not be stored, for this reason.
    Failed(String),
    NotCopied(String),
}

#[derive(Clone, Debug, Default)]
struct Replica {
    progress: Progress,
    /// The last moment at which the copy was whole, while it is not. None: never, or the node has been away since.
    whole_at: Option<BootTime>,
}

impl Replica {
    fn is_outdated(&self, now: BootTime) -> bool {
        !matches!(self.progress, Progress::Whole | Progress::NotCopied(_))
            && self.whole_at.is_none_or(|at| now.since(at) >= TOO_OLD)
    }
}

/// The state of each kind of replicated data on this node.
#[derive(Clone, Debug, Default)]
pub struct Copies {
    replicas: [Replica; NAMES.len()],
    is_active: bool,
    /// Since when another node has served, as far as this one knows.
    following_since: Option<BootTime>,
}

impl Copies {
    /// Returns whether the status may have changed; an ordinary change on its way changes nothing there.
    fn on_progress(&mut self, now: BootTime, kind: Kind, progress: Progress) -> bool {
        let copy = &mut self.replicas[kind as usize];
        let was_outdated = copy.is_outdated(now);
        match (&copy.progress, &progress) {
            (before, after) if before == after => return false,
            // The first reason stands until all is well, so that retries write no status.
            (Progress::Failed(_), Progress::Receiving | Progress::Failed(_)) => return false,
            (Progress::Whole | Progress::NotCopied(_), _) => copy.whole_at = Some(now),
            (Progress::Unheard, _) => {
                copy.whole_at = copy.whole_at.filter(|at| now.since(*at) < AWAY_AFTER);
            }
            _ => {}
        }
        copy.progress = progress;
        was_outdated || copy.is_outdated(now) || matches!(copy.progress, Progress::NotCopied(_))
    }

    /// Takes this node's role, and whether any node is active.
    pub fn on_role(&mut self, now: BootTime, is_active: bool, is_served: bool) {
        if std::mem::replace(&mut self.is_active, is_active) {
            for copy in &mut self.replicas {
                copy.whole_at = Some(now);
            }
        }
        let follows = is_served && !is_active;
        self.following_since = follows.then(|| self.following_since.unwrap_or(now));
    }

    /// The levels of a standby. The active has the originals.
    pub fn status(&self, now: BootTime) -> Vec<CopyStatus> {
        let is_early = self
            .following_since
            .is_none_or(|since| now.since(since) < TOO_OLD);
        let status = |(copy, name): (&Replica, &str)| {
            let (level, message) = match &copy.progress {
                Progress::NotCopied(why) => (CopyLevel::NotCopied, Some(why.as_str())),
                _ if !copy.is_outdated(now) => (CopyLevel::Current, None),
                _ if is_early => (CopyLevel::CatchingUp, None),
                Progress::Failed(why) => (CopyLevel::Behind, Some(why.as_str())),
                Progress::Unheard => (CopyLevel::Behind, Some(UNHEARD)),
                _ if copy.whole_at.is_none() => (CopyLevel::CatchingUp, None),
                _ => (CopyLevel::Behind, Some(TOO_SLOW)),
            };
            CopyStatus {
                name: name.into(),
                level,
                message: message.map(Into::into),
            }
        };
        let named = self.replicas.iter().zip(NAMES);
        named.filter(|_| !self.is_active).map(status).collect()
    }

    /// Whether a standby with current copies would be the better heir.
    pub fn is_outdated(&self, now: BootTime) -> bool {
        !self.is_active && self.replicas.iter().any(|copy| copy.is_outdated(now))
    }

    /// Whether this node is new or was away, and its data is on the way. Data that cannot come does not keep it from being ready.
    pub fn is_catching_up(&self, now: BootTime) -> bool {
        let Some(since) = self.following_since else {
            return false;
        };
        self.replicas.iter().any(|copy| match copy.progress {
            Progress::Receiving => copy.whole_at.is_none(),
            Progress::Unheard => copy.is_outdated(now) && now.since(since) < STREAMS_OPEN_WITHIN,
            _ => false,
        })
    }

    /// When a level may change by time alone. A whole copy cannot be too old sooner than [`TOO_OLD`] from now.
    pub fn next_deadline(&self, now: BootTime) -> Option<BootTime> {
        let since = self.following_since?;
        let whole = self.replicas.iter().filter_map(|copy| copy.whole_at);
        let aged = whole.chain([since, now]).map(|at| at.after(TOO_OLD));
        aged.chain([since.after(STREAMS_OPEN_WITHIN)])
            .filter(|at| *at > now)
            .min()
    }
}

/// Where a loop reports the progress of its kind of data.
#[derive(Clone, Debug)]
pub(crate) struct Reporter {
    copies: watch::Sender<Copies>,
    kind: Kind,
}

impl Reporter {
    pub fn new(copies: &watch::Sender<Copies>, kind: Kind) -> Self {
        Self {
            copies: copies.clone(),
            kind,
        }
    }

    pub fn report(&self, progress: Progress) {
        self.copies
            .send_if_modified(|copies| copies.on_progress(now(), self.kind, progress));
    }
}

/// The progress of data that comes as a list followed by changes, and goes into this node's Asterisk.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Debug, Default)]
pub(crate) struct ListProgress {
    is_heard: bool,
    is_listed: bool,
    is_refused: bool,
    /// No Asterisk of this hot standby has had the whole list yet. The list may arrive while Asterisk boots.
    awaits_asterisk: bool,
}

/// How much of a list is in this node's Asterisk.
#[derive(Clone, Copy, Debug)]
pub struct Applied {
    /// The length of the list.
    pub count: usize,
    /// For how long data has waited for a running Asterisk, if any does.
    pub lag: Option<Duration>,
    /// A running Asterisk was compared with the list, and lacks nothing that it can take.
    pub is_complete: bool,
}

impl ListProgress {
    /// `is_hot`: this node runs an Asterisk as a standby too.
    pub fn new(is_hot: bool) -> Self {
        Self {
            awaits_asterisk: is_hot,
            ..Self::default()
        }
    }

    pub fn on_part(&mut self, begins_list: bool, ends_list: bool) {
        self.is_heard = true;
        self.is_listed = ends_list || (self.is_listed && !begins_list);
    }

    pub fn on_silent(&mut self) {
        self.is_heard = false;
    }

    pub fn on_applied(&mut self, is_done: bool) {
        self.is_refused = !is_done;
    }

    pub fn progress(&mut self, applied: Applied) -> Progress {
        self.awaits_asterisk &= !applied.is_complete;
        let is_awaited = self.awaits_asterisk && applied.count > FEW;
        match applied.lag.or(is_awaited.then_some(Duration::ZERO)) {
            _ if !self.is_heard => Progress::Unheard,
            Some(lag) if self.is_refused || lag > APPLIED_WITHIN => {
                Progress::Failed("Asterisk does not take the data: see the sidecar's log".into())
            }
            None if self.is_listed => Progress::Whole,
            _ => Progress::Receiving,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime(0).after(Duration::from_secs(seconds))
    }

    /// A standby since second 0 that lacks nothing but files.
    fn standby() -> Copies {
        let mut copies = Copies::default();
        copies.on_role(at(0), false, true);
        for kind in [Kind::Registrations, Kind::AstDb, Kind::Voicemail] {
            copies.on_progress(at(0), kind, Progress::Whole);
        }
        copies
    }

    fn files(copies: &Copies, seconds: u64) -> (CopyLevel, bool) {
        (
            copies.status(at(seconds))[Kind::Files as usize].level,
            copies.is_catching_up(at(seconds)),
        )
    }

    #[test]
    fn a_node_that_is_new_or_was_away_is_ready_once_it_has_everything() {
        let mut copies = standby();
        for begun in [1, 5000] {
            copies.on_progress(at(begun), Kind::Files, Progress::Receiving);
            assert_eq!(files(&copies, begun + 900), (CopyLevel::CatchingUp, true));
            assert!(copies.on_progress(at(begun + 901), Kind::Files, Progress::Whole));
            assert_eq!(files(&copies, begun + 901), (CopyLevel::Current, false));
            copies.on_progress(at(begun + 902), Kind::Files, Progress::Unheard);
        }
    }

    #[test]
    fn an_active_that_sends_nothing_keeps_no_standby_unready() {
        let copies = standby();
        assert_eq!(files(&copies, 4), (CopyLevel::CatchingUp, true));
        assert_eq!(copies.next_deadline(at(4)), Some(at(5)));
        assert_eq!(files(&copies, 5), (CopyLevel::CatchingUp, false));
        assert_eq!(files(&copies, 30), (CopyLevel::Behind, false));
    }

    #[test]
    fn a_change_is_no_news_until_it_has_waited_too_long() {
        let mut copies = standby();
        copies.on_progress(at(1), Kind::Files, Progress::Whole);
        assert!(!copies.on_progress(at(100), Kind::Files, Progress::Receiving));
        assert_eq!(files(&copies, 129), (CopyLevel::Current, false));
        assert_eq!(copies.next_deadline(at(129)), Some(at(130)));
        assert_eq!(files(&copies, 130), (CopyLevel::Behind, false));
    }

    #[test]
    fn the_reason_of_a_failure_stands_through_retries() {
        let mut copies = standby();
        copies.on_progress(at(1), Kind::Files, Progress::Failed("full".into()));
        copies.on_progress(at(40), Kind::Files, Progress::Receiving);
        assert_eq!(files(&copies, 41), (CopyLevel::Behind, false));
        assert_eq!(copies.status(at(41))[3].message.as_deref(), Some("full"));
    }

    #[test]
    fn a_list_that_comes_while_asterisk_boots_is_whole_once_asterisk_has_it() {
        let applied = |is_complete| Applied {
            count: 1000,
            lag: None,
            is_complete,
        };
        let (mut hot, mut cold) = (ListProgress::new(true), ListProgress::new(false));
        hot.on_part(true, true);
        cold.on_part(true, true);
        assert_eq!(cold.progress(applied(false)), Progress::Whole);
        assert_eq!(hot.progress(applied(false)), Progress::Receiving);
        assert_eq!(hot.progress(applied(true)), Progress::Whole);
    }

    #[test]
    fn the_node_that_has_just_served_is_current() {
        let mut copies = standby();
        copies.on_role(at(1), true, true);
        assert_eq!(copies.status(at(900)), []);
        copies.on_role(at(900), false, true);
        assert_eq!(files(&copies, 901), (CopyLevel::Current, false));
    }
}
