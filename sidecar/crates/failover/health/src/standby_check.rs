//! Whether replacing a hung or unhealthy active would help. Pure.
//!
//! A database, DNS or a network disk can stall every Asterisk at once. The active still carries its calls then, and a standby would hang with
//! its first request. So the active asks the standbys to [probe](crate::probe_dependencies) those things, for as long as its fault lasts.
//! Nor does a failover help against a flood of requests, which would follow the role. So the active probes its own queues.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_asterisk::backlog::MAX_BACKLOG_TIME;
use pbx_core::BootTime;
use serde::{Deserialize, Serialize};

use crate::score::LateAnswer;

/// A question is a datagram, and is repeated this often until each standby has replied.
const REPEAT_INTERVAL: Duration = Duration::from_millis(100);
/// From then on the standbys probe this often.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);
/// A standby that has not replied by then counts as one that cannot tell.
const REPLY_TIMEOUT: Duration = Duration::from_millis(500);
/// A lock that ends just then frees the standby's query and the active's together. The active's next SIP probe comes within this time.
const LOCK_MARGIN: Duration = Duration::from_millis(400);
/// After a shared outage the active gets as long again as that has lasted, up to this: TCP doubles its pauses up to two minutes.
const MAX_RECOVERY_TIME: Duration = Duration::from_mins(2);
/// The requests of that outage wait in Asterisk's queues, and new probes wait behind them. So the active gets at least this long
/// from the outage's end, and from each late answer. It also gets this long once it is no longer found [busy](Answer::Busy).
const BACKLOG_GRACE: Duration = Duration::from_secs(5);
/// A phone waits so long for an answer (RFC 3261, timers B and F).
const TRANSACTION_TIMEOUT: Duration = Duration::from_secs(32);

/// What a node has found. Its names are in datagrams.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// The probe has begun.
    Probing,
    /// All has answered.
    Fit,
    /// This does not answer.
    Stalled(String),
    /// This database has refused.
    Refused(String),
    /// Asterisk itself does not answer, or is not booted.
    Down,
    /// It is a cold standby.
    Unknown,
    /// Asterisk works off a backlog of SIP messages. Only the active asks that, of itself.
    Busy,
}

/// What the answers mean for the active.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum StandbyVerdict {
    /// An answer is awaited, or the active has time to recover.
    #[default]
    Pending,
    /// The standby of this seat would do better.
    Successor(usize),
    /// The standbys have the same fault.
    Shared,
    /// No standby can take over.
    Alone,
}

/// A standby that is heard, and has an Asterisk.
#[derive(Clone, Copy, Debug)]
pub struct Standby {
    /// Its seat.
    pub seat: usize,
    /// It is ready, healthier, and allowed to take over.
    pub is_eligible: bool,
}

/// The answers during one fault of the active.
#[derive(Debug)]
pub struct StandbyCheck {
    began_at: BootTime,
    asked_at: Option<BootTime>,
    /// Calls need a database.
    has_database: bool,
    /// By seat, each with the time since which it has stood.
    answers: BTreeMap<usize, (Answer, BootTime)>,
    own: Answer,
    was_shared: bool,
    /// When the active's Asterisk last answered a probe. That is the only sign of progress with `chan_sip`.
    progress_at: Option<BootTime>,
    /// When it last answered a probe soon enough for a phone.
    served_at: Option<BootTime>,
    /// When it was first and last found busy.
    busy: Option<(BootTime, BootTime)>,
}

impl StandbyCheck {
    /// The fault begins.
    pub fn new(now: BootTime, has_database: bool) -> Self {
        Self {
            began_at: now,
            asked_at: None,
            has_database,
            answers: BTreeMap::new(),
            own: Answer::Probing,
            was_shared: false,
            progress_at: None,
            served_at: None,
            busy: None,
        }
    }

    /// Whether the standbys have had this fault too.
    pub fn was_shared(&self) -> bool {
        self.was_shared
    }

    /// The previous fault was shared, and ended at `at`. If that was just now, this is the same one: an Asterisk with a backlog answers some probes in time.
    pub fn on_previous_shared_fault(&mut self, at: BootTime) {
        if self.began_at < at.after(BACKLOG_GRACE) {
            (self.was_shared, self.progress_at) = (true, Some(at));
        }
    }

    /// Tells this fault's answers from those of an earlier one.
    pub fn id(&self) -> u64 {
        self.began_at.0
    }

    /// Whether the standbys are to be asked now.
    pub fn take_due_question(&mut self, now: BootTime, standbys: &[Standby]) -> bool {
        let is_due = self.next_question_at(now, standbys) <= now;
        if is_due {
            self.asked_at = Some(now);
        }
        is_due
    }

    /// A standby has replied.
    pub fn on_answer(&mut self, now: BootTime, seat: usize, answer: Answer) {
        let known = self.answers.get(&seat).map(|(known, _)| known);
        if known.is_none_or(|known| *known != answer && answer != Answer::Probing) {
            self.answers.insert(seat, (answer, now));
        }
    }

    /// What the active has found of its own databases and queues.
    pub fn on_own_answer(&mut self, now: BootTime, answer: Answer) {
        // A probe may take longer than the grace, and a single one may miss the progress.
        if answer == Answer::Busy || self.own == Answer::Busy && answer != Answer::Down {
            self.busy.get_or_insert((now, now)).1 = now;
        }
        self.own = answer;
    }

    /// Until when the active is left to work off its backlog, if that is after `now`.
    pub fn busy_until(&self, now: BootTime) -> Option<BootTime> {
        let (first, last) = self.busy?;
        let last = if self.own == Answer::Busy { now } else { last };
        // One that finishes only requests which their phones have given up serves nobody, and a failover discards those.
        let limit = self
            .served_at
            .map_or(first, |at| at.max(first))
            .after(MAX_BACKLOG_TIME);
        Some(last.after(BACKLOG_GRACE).min(limit)).filter(|at| now < *at)
    }

    /// The active's Asterisk has answered a probe after its timeout.
    pub fn on_late_answer(&mut self, answer: LateAnswer) {
        let at = answer.answered_at;
        if at >= self.began_at {
            self.progress_at = Some(at);
        }
        if at.since(answer.sent_at) < TRANSACTION_TIMEOUT {
            self.served_at = Some(at);
        }
    }

    /// Why the active's Asterisk, which answers AMI, gets nothing from its database.
    pub fn own_fault(&self) -> Option<&str> {
        self.own.fault()
    }

    /// The first standby that has a fault too, and that fault.
    pub fn standby_fault(&self) -> Option<(usize, &str)> {
        self.answers
            .iter()
            .find_map(|(seat, (answer, _))| Some((*seat, answer.fault()?)))
    }

    /// `standbys` are in the order of preference. `awaits_own`: the fault may be a backlog, or that of the database alone.
    pub fn verdict(
        &mut self,
        now: BootTime,
        standbys: &[Standby],
        awaits_own: bool,
    ) -> StandbyVerdict {
        let has_own_fault = self.own_fault().is_some();
        let is_stalled =
            |it: &Standby| matches!(self.answers.get(&it.seat), Some((Answer::Stalled(_), _)));
        let fit_at = |it: &Standby| self.fit_at(it.seat);
        let is_fit = |it: &&Standby| fit_at(it).is_some_and(|at| at <= now);
        if awaits_own && self.own == Answer::Probing || self.busy_until(now).is_some() {
            StandbyVerdict::Pending
        } else if let Some(successor) = standbys.iter().filter(is_fit).find(|it| it.is_eligible) {
            StandbyVerdict::Successor(successor.seat)
        } else if standbys
            .iter()
            .any(|it| fit_at(it).is_some_and(|at| at > now))
        {
            StandbyVerdict::Pending
        } else if standbys.iter().any(|it| is_fit(&it))
            || standbys.iter().all(|it| self.is_unknown(it.seat))
        {
            StandbyVerdict::Alone
        } else if self.was_shared || has_own_fault || standbys.iter().any(is_stalled) {
            self.was_shared = true;
            StandbyVerdict::Shared
        } else {
            StandbyVerdict::Alone
        }
    }

    /// When a question is due, or the verdict may change by time alone.
    pub fn next_deadline(&self, now: BootTime, standbys: &[Standby]) -> BootTime {
        let fit = standbys.iter().filter_map(|it| self.fit_at(it.seat));
        fit.filter(|at| *at > now)
            .chain(self.busy_until(now))
            .fold(self.next_question_at(now, standbys), BootTime::min)
    }

    fn is_unknown(&self, seat: usize) -> bool {
        self.answers
            .get(&seat)
            .is_none_or(|(answer, _)| *answer == Answer::Unknown)
    }

    /// From when on a standby counts as fit; `None` if it is not.
    fn fit_at(&self, seat: usize) -> Option<BootTime> {
        match self.answers.get(&seat) {
            Some((Answer::Probing, _)) => Some(BootTime::FAR_FUTURE),
            Some((Answer::Fit, since)) if self.was_shared => Some(self.recovery_deadline(*since)),
            Some((Answer::Fit, since)) if self.has_database => Some(since.after(LOCK_MARGIN)),
            // One that cannot tell takes over as it would after a crash, unless the database is known to be at fault.
            Some((Answer::Unknown, _)) | None if self.own_fault().is_some() => None,
            Some((Answer::Fit | Answer::Unknown, since)) => Some(*since),
            None => Some(self.began_at.after(REPLY_TIMEOUT)),
            Some(_) => None,
        }
    }

    /// Until when the active may recover from a shared outage. Late answers are no progress while its own database is still at fault.
    fn recovery_deadline(&self, ended_at: BootTime) -> BootTime {
        let as_long_again = ended_at.after(ended_at.since(self.began_at).max(BACKLOG_GRACE));
        let progress = self.progress_at.filter(|_| self.own_fault().is_none());
        progress
            .map_or(as_long_again, |at| {
                at.after(BACKLOG_GRACE).max(as_long_again)
            })
            .min(ended_at.after(MAX_RECOVERY_TIME))
    }

    fn next_question_at(&self, now: BootTime, standbys: &[Standby]) -> BootTime {
        let is_open = |it: &Standby| match self.answers.get(&it.seat) {
            Some((answer, _)) => *answer == Answer::Probing,
            None => now.since(self.began_at) < REPLY_TIMEOUT,
        };
        let interval = if standbys.iter().any(is_open) {
            REPEAT_INTERVAL
        } else {
            PROBE_INTERVAL
        };
        self.asked_at.map_or(now, |at| at.after(interval))
    }
}

impl Answer {
    fn fault(&self) -> Option<&str> {
        match self {
            Self::Stalled(why) | Self::Refused(why) => Some(why),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::StandbyVerdict::{Alone, Pending, Shared, Successor};
    use super::*;

    const ONE: &[Standby] = &[Standby {
        seat: 1,
        is_eligible: true,
    }];

    fn at(milliseconds: u64) -> BootTime {
        BootTime(1).after(Duration::from_millis(milliseconds))
    }

    fn stalled() -> Answer {
        Answer::Stalled("a table".into())
    }

    /// The active has found no backlog.
    fn without_database(now: BootTime) -> StandbyCheck {
        let mut check = StandbyCheck::new(now, false);
        check.on_own_answer(now, Answer::Fit);
        check
    }

    #[test]
    fn busy_active_keeps_the_role_while_it_makes_progress_for_up_to_two_minutes() {
        for (standbys, then) in [(ONE, Successor(1)), (&[], Alone)] {
            let mut check = StandbyCheck::new(at(0), false);
            check.on_answer(at(10), 1, Answer::Fit);
            assert_eq!(check.verdict(at(10), standbys, true), Pending);
            check.on_own_answer(at(100), Answer::Busy);
            check.on_own_answer(at(2_700), Answer::Down);
            check.take_due_question(at(4_000), standbys);
            assert_eq!(check.next_deadline(at(4_000), standbys), at(5_100));
            assert_eq!(check.verdict(at(5_099), standbys, false), Pending);
            assert_eq!(check.verdict(at(5_100), standbys, false), then);
            check.on_own_answer(at(6_000), Answer::Busy);
            assert_eq!(check.verdict(at(12_000), standbys, true), Pending);
            check.on_own_answer(at(12_000), Answer::Fit);
            check.on_own_answer(at(14_000), Answer::Fit);
            assert_eq!(check.verdict(at(16_999), standbys, true), Pending);
            assert_eq!(check.verdict(at(17_000), standbys, true), then);
            check.on_own_answer(at(120_000), Answer::Busy);
            assert_eq!(check.verdict(at(120_099), standbys, true), Pending);
            assert_eq!(check.verdict(at(120_100), standbys, true), then);
        }
    }

    fn late(sent_ms: u64, answered_ms: u64) -> LateAnswer {
        LateAnswer {
            sent_at: at(sent_ms),
            answered_at: at(answered_ms),
        }
    }

    #[test]
    fn busy_active_keeps_the_role_for_as_long_as_its_answers_come_soon_enough_for_a_phone() {
        let mut check = StandbyCheck::new(at(0), false);
        check.on_answer(at(10), 1, Answer::Fit);
        check.on_own_answer(at(100), Answer::Busy);
        check.on_late_answer(late(470_000, 500_000));
        check.on_late_answer(late(570_000, 603_000));
        assert_eq!(check.verdict(at(619_999), ONE, true), Pending);
        assert_eq!(check.verdict(at(620_000), ONE, true), Successor(1));
    }

    #[test]
    fn active_is_replaced_as_soon_as_a_standby_has_answered() {
        let mut check = without_database(at(0));
        assert!(check.take_due_question(at(0), ONE) && !check.take_due_question(at(99), ONE));
        check.on_answer(at(1), 1, Answer::Probing);
        assert_eq!(check.verdict(at(600), ONE, true), Pending);
        check.on_answer(at(601), 1, Answer::Fit);
        assert_eq!(check.verdict(at(601), ONE, true), Successor(1));
    }

    #[test]
    fn cold_or_older_standby_takes_over_unless_the_database_is_at_fault() {
        let mut old = without_database(at(0));
        assert_eq!(old.verdict(at(499), ONE, true), Pending);
        assert_eq!(old.verdict(at(500), ONE, true), Successor(1));
        let mut cold = StandbyCheck::new(at(0), true);
        cold.on_answer(at(1), 1, Answer::Unknown);
        assert_eq!(cold.verdict(at(2), ONE, true), Pending);
        assert_eq!(cold.verdict(at(2), ONE, false), Successor(1));
        cold.on_own_answer(at(0), stalled());
        assert_eq!(cold.verdict(at(700), ONE, true), Alone);
    }

    #[test]
    fn after_a_shared_stall_the_active_gets_as_long_again() {
        let mut check = without_database(at(0));
        check.on_answer(at(650), 1, stalled());
        assert_eq!(check.verdict(at(650), ONE, true), Shared);
        check.on_answer(at(20_000), 1, Answer::Down);
        assert_eq!(check.verdict(at(20_000), ONE, true), Shared, "it restarts");
        check.on_answer(at(30_000), 1, Answer::Fit);
        check.on_answer(at(32_000), 1, Answer::Probing);
        assert_eq!(check.verdict(at(59_999), ONE, true), Pending);
        assert_eq!(check.verdict(at(60_000), ONE, true), Successor(1));
    }

    #[test]
    fn after_a_shared_stall_late_answers_give_the_active_up_to_two_minutes() {
        let mut check = without_database(at(0));
        check.on_answer(at(650), 1, stalled());
        assert_eq!(check.verdict(at(650), ONE, true), Shared);
        check.on_answer(at(5_000), 1, Answer::Fit);
        check.on_late_answer(late(0, 9_000));
        assert_eq!(check.verdict(at(13_999), ONE, true), Pending);
        assert_eq!(check.verdict(at(14_000), ONE, true), Successor(1));
        check.on_late_answer(late(0, 124_000));
        assert_eq!(check.verdict(at(124_999), ONE, true), Pending);
        assert_eq!(check.verdict(at(125_000), ONE, true), Successor(1));
        check.on_own_answer(at(0), stalled());
        assert_eq!(check.verdict(at(124_999), ONE, true), Successor(1));
    }

    #[test]
    fn hang_just_after_a_shared_stall_is_part_of_it() {
        for (began, verdict) in [(4_999, Pending), (5_000, Successor(1))] {
            let mut check = without_database(at(began));
            check.on_previous_shared_fault(at(0));
            check.on_answer(at(5_100), 1, Answer::Fit);
            assert_eq!(check.verdict(at(5_100), ONE, true), verdict);
        }
    }

    #[test]
    fn late_answers_do_not_delay_the_replacement_of_an_active_that_alone_is_slow() {
        let mut check = without_database(at(0));
        check.on_late_answer(late(0, 100));
        check.on_answer(at(200), 1, Answer::Fit);
        assert_eq!(check.verdict(at(200), ONE, true), Successor(1));
    }

    #[test]
    fn refused_standby_shares_the_fault_only_if_the_active_has_it_too() {
        let mut check = StandbyCheck::new(at(0), true);
        check.on_answer(at(1), 1, Answer::Refused("no".into()));
        check.on_own_answer(at(0), Answer::Down);
        assert_eq!(check.verdict(at(700), ONE, true), Alone);
        check.on_own_answer(at(0), Answer::Refused("no".into()));
        assert_eq!(check.verdict(at(700), ONE, true), Shared);
        assert_eq!(check.verdict(at(700), &[], true), Alone);
    }

    #[test]
    fn lock_that_ends_during_the_probe_leaves_the_active_a_moment() {
        let mut check = StandbyCheck::new(at(0), true);
        check.on_own_answer(at(0), Answer::Fit);
        check.on_answer(at(300), 1, Answer::Fit);
        assert_eq!(check.verdict(at(699), ONE, true), Pending);
        assert_eq!(check.verdict(at(700), ONE, true), Successor(1));
    }
}
