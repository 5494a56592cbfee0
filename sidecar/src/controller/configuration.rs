//! Owns the three configurations of this node's Asterisk: the current one, the candidate and the previous one.
//!
//! Pure: events come in, [`Order`]s go out, and `reload.rs` carries them out. When a configuration is tried and when it is applied is decided by
//! the [`Rollover`].

use pbx_asterisk::Configured;
use pbx_asterisk::config::{ConfigError, Start, needs_start};
use pbx_asterisk::reload::{Action, Judgement, ReloadEnd, Rollover, State, TELL_INTERVAL};
use pbx_core::{BootTime, Seat};
use pbx_crds::report::Problem;

/// The state machine's view of a built configuration. Tests implement it without files.
pub(super) trait Built: Clone {
    fn hash(&self) -> &str;
    /// Why Asterisk would refuse a file of this configuration that it accepts in `running`.
    fn newly_refused(&self, running: &Self) -> Option<String>;
    /// A difference from `running` that needs a restart of Asterisk.
    fn needs_start(&self, running: &Self) -> Result<Option<Start>, ConfigError>;
}

impl Built for Configured {
    fn hash(&self) -> &str {
        &self.snapshot.hash
    }

    fn newly_refused(&self, running: &Self) -> Option<String> {
        let refused = self.snapshot.newly_refused(&running.snapshot);
        refused.map(|file| file.why.clone())
    }

    fn needs_start(&self, running: &Self) -> Result<Option<Start>, ConfigError> {
        needs_start(&running.snapshot, &self.snapshot)
    }
}

/// An action for the services. It refers to [`Configuration::present`] unless it names a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Order {
    /// The first configuration is available, so Asterisk may start.
    Begin,
    /// This standby's Asterisk starts again, on trial.
    Try,
    /// The trial passed: announce that to the other nodes, which are waiting for it.
    Keep,
    /// The trial or reload failed, and the previous configuration is current again.
    GoBack,
    /// The active's Asterisk reads its files again.
    Read,
    /// Use the configuration at Asterisk's next start; the running process answers no SIP.
    Take,
    /// The configuration with this hash needs a restart, so the role moves to a standby that already runs it.
    Move {
        hash: String,
        /// The move can wait for calls to end.
        can_wait: bool,
    },
}

pub(super) struct Configuration<C = Configured> {
    node: String,
    present: Option<C>,
    candidate: Option<C>,
    /// The previous configuration, during a trial or reload.
    before: Option<C>,
    /// Files that changed during a trial or reload. They wait for its end, whose verdict is not about them.
    next: Option<Result<C, Problem>>,
    rollover: Rollover,
    is_reading: bool,
    problem: Option<Problem>,
    /// The active to which the current configuration was last announced, and when.
    told: Option<(Seat, BootTime)>,
}

impl<C: Built> Configuration<C> {
    pub(super) fn new(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            present: None,
            candidate: None,
            before: None,
            next: None,
            rollover: Rollover::default(),
            is_reading: false,
            problem: None,
            told: None,
        }
    }

    /// The configuration that Asterisk has started with, or will.
    pub(super) fn present(&self) -> Option<&C> {
        self.present.as_ref()
    }

    /// The configuration in effect: on the active, the previous one until its reload has finished.
    pub(super) fn answers_by(&self, is_active: bool) -> Option<&C> {
        let before = self.before.as_ref();
        let before = before.filter(|_| is_active && self.is_reading);
        before.or(self.present.as_ref())
    }

    /// The current configuration, unless a trial or reload is in progress.
    pub(super) fn settled(&self) -> Option<&C> {
        let is_settled = !self.is_trying() && !self.is_reading;
        self.present.as_ref().filter(|_| is_settled)
    }

    /// The previous and the current configuration, during a standby's trial.
    pub(super) fn on_trial(&self) -> Option<(&C, &C)> {
        let pair = self.before.as_ref().zip(self.present.as_ref());
        pair.filter(|_| self.is_trying())
    }

    /// A standby's Asterisk is on trial: it is not to take over.
    pub(super) fn is_trying(&self) -> bool {
        self.rollover.is_trying()
    }

    /// Whether a reload is in progress.
    pub(super) fn is_reading(&self) -> bool {
        self.is_reading
    }

    /// The problem of the user's files.
    pub(super) fn problem(&self) -> Option<&Problem> {
        self.problem.as_ref()
    }

    /// The problem with the user's files, if it leaves Asterisk without any configuration.
    pub(super) fn fatal_problem(&self) -> Option<&Problem> {
        self.problem().filter(|_| self.present.is_none())
    }

    /// When [`Configuration::on_tick`] has something to do.
    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.rollover.next_deadline()
    }

    /// When this standby next announces its configuration.
    pub(super) fn next_word(&self) -> Option<BootTime> {
        self.told.map(|(_, at)| at.after(TELL_INTERVAL))
    }

    /// Sets the first configuration. If that is a fallback, `problem` says what is wrong with the user's files.
    pub(super) fn begin(&mut self, first: C, problem: Option<Problem>) {
        self.present = Some(first);
        self.problem = problem;
    }

    /// Takes a configuration built from the user's changed files.
    pub(super) fn on_built(&mut self, now: BootTime, built: C) -> Option<Order> {
        if self.before.is_some() {
            self.next = Some(Ok(built));
            return None;
        }
        (self.problem, self.next) = (None, None);
        let Some(present) = &self.present else {
            self.present = Some(built);
            return Some(Order::Begin);
        };
        let (hash, running) = (built.hash(), present.hash());
        if let Some(why) = built.newly_refused(present) {
            tracing::error!(hash, why, "the changed configuration is not applied");
            self.problem = Some(rejected(hash, &why));
            self.candidate = None;
            self.rollover.on_files(now, running, running);
            return None;
        }
        tracing::info!(hash, running, "the configuration has changed");
        self.rollover.on_files(now, hash, running);
        self.candidate = Some(built);
        None
    }

    /// The user's files cannot be built.
    pub(super) fn on_unusable(&mut self, error: &ConfigError) {
        self.problem = Some(problem("ConfigInvalid", error.to_string()));
        self.next = self.before.as_ref().and(self.problem.clone()).map(Err);
    }

    /// A peer announced that it runs `hash` successfully.
    pub(super) fn on_told(&mut self, now: BootTime, node: &str, hash: &str) {
        self.rollover.on_told(now, node, hash);
    }

    /// Asterisk has ended.
    pub(super) fn on_exited(&mut self, now: BootTime) {
        self.rollover.on_exited(now);
    }

    /// A reload has started.
    pub(super) fn on_reading(&mut self) {
        self.is_reading = true;
    }

    /// A reload has finished or failed.
    pub(super) fn on_read(&mut self, end: &ReloadEnd, is_serving: bool) -> Option<Order> {
        self.is_reading = false;
        // A manually requested reload does not affect the rollout.
        self.before.as_ref()?;
        match end.judge(is_serving) {
            Judgement::Stays => {
                tracing::info!(?end, "the new configuration is applied by a reload");
                self.settle();
                None
            }
            Judgement::AskAgain => {
                tracing::warn!(
                    "another reload of Asterisk goes on and on: the new configuration waits for its end"
                );
                self.problem = Some(problem(
                    "ConfigWaiting",
                    format!(
                        "the new configuration waits: another reload of Asterisk on {} has not ended; if it never does, ask for a switchover",
                        self.node
                    ),
                ));
                Some(Order::Read)
            }
            Judgement::Bad => self
                .go_back(end.failure().unwrap_or_default())
                .then_some(Order::Read),
        }
    }

    /// The order that is due. `fault` is the known fault of the configuration on trial, if any.
    pub(super) fn on_tick(
        &mut self,
        now: BootTime,
        state: State,
        fault: Option<&str>,
    ) -> Option<Order> {
        match self.next.take_if(|_| self.before.is_none()) {
            Some(Ok(built)) => drop(self.on_built(now, built)),
            Some(Err(problem)) => self.problem = Some(problem),
            None => {}
        }
        match self.rollover.on_tick(now, state) {
            Some(Action::Try) => {
                let candidate = self.candidate.clone()?;
                let hash = candidate.hash();
                tracing::info!(hash, "this standby tries the new configuration");
                self.before = self.present.replace(candidate);
                Some(Order::Try)
            }
            Some(Action::Keep) => {
                self.settle();
                self.told = None;
                Some(Order::Keep)
            }
            Some(Action::GoBack) => self
                .go_back(fault.unwrap_or("its Asterisk did not live with it"))
                .then_some(Order::GoBack),
            Some(Action::Apply) => self.apply(),
            Some(Action::Take) => {
                let candidate = self.candidate.clone()?;
                let hash = candidate.hash();
                tracing::info!(
                    hash,
                    "this active answers nobody: its next start is with the new configuration"
                );
                self.present = Some(candidate);
                self.settle();
                Some(Order::Take)
            }
            None => {
                self.note_overdue(now);
                None
            }
        }
    }

    /// The hash to announce to the peers, if an announcement is due. `lives`: whether this standby's Asterisk works with that configuration.
    pub(super) fn word(&mut self, now: BootTime, active: Seat, lives: bool) -> Option<String> {
        let is_due = self
            .told
            .is_none_or(|(to, at)| to != active || now.since(at) >= TELL_INTERVAL);
        let present = self.present.as_ref()?;
        if !is_due || !lives || self.rollover.is_trying() {
            return None;
        }
        self.told = Some((active, now));
        Some(present.hash().to_owned())
    }

    /// Applies the candidate on the active, after a standby has proven it.
    fn apply(&mut self) -> Option<Order> {
        let (candidate, present) = (self.candidate.clone()?, self.present.as_ref()?);
        let hash = candidate.hash().to_owned();
        match candidate.needs_start(present) {
            Ok(None) => {
                tracing::info!(
                    hash,
                    "a standby lives with the new configuration: Asterisk reads it"
                );
                self.before = self.present.replace(candidate);
                Some(Order::Read)
            }
            Ok(Some(start)) => {
                tracing::info!(
                    hash,
                    what = start.what,
                    "the new configuration needs a start: the role moves"
                );
                let can_wait = start.can_wait;
                Some(Order::Move { hash, can_wait })
            }
            Err(error) => {
                tracing::error!(reason = error.reason(), %error, "the snapshots cannot be compared");
                self.rollover.on_failed();
                None
            }
        }
    }

    /// Accepts the current configuration and drops the previous one.
    fn settle(&mut self) {
        self.before = None;
        self.problem = None;
        self.rollover.on_applied();
    }

    /// Restores the previous configuration; returns false if there is none.
    fn go_back(&mut self, why: &str) -> bool {
        let Some(before) = self.before.take() else {
            return false;
        };
        let bad = self.present.replace(before);
        let hash = bad.as_ref().map(Built::hash).unwrap_or_default();
        tracing::error!(
            hash,
            why,
            "the new configuration is bad: the one before is kept"
        );
        let why = format!(
            "{why}; see Asterisk's log on {}, and mend the files",
            self.node
        );
        self.problem = Some(rejected(hash, &why));
        self.rollover.on_failed();
        true
    }

    fn note_overdue(&mut self, now: BootTime) {
        if let Some(hash) = self.rollover.overdue(now)
            && self.problem.is_none()
        {
            self.problem = Some(problem(
                "ConfigWaiting",
                format!(
                    "configuration {hash} waits: no standby lives with it yet; see the problems of the other nodes"
                ),
            ));
        }
    }
}

fn rejected(hash: &str, why: &str) -> Problem {
    problem(
        "ConfigRejected",
        format!("configuration {hash} is not applied: {why}"),
    )
}

fn problem(reason: &str, message: String) -> Problem {
    Problem {
        reason: reason.to_owned(),
        message,
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);
    const STANDBY: State = State::STANDBY;
    const ACTIVE: State = State::ACTIVE;

    /// A configuration by its name; `!` at the end: a file is refused, `^`: it needs a start.
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct Named(&'static str);

    impl Built for Named {
        fn hash(&self) -> &str {
            self.0
        }

        fn newly_refused(&self, _running: &Self) -> Option<String> {
            self.0.ends_with('!').then(|| "line 3 is wrong".to_owned())
        }

        fn needs_start(&self, _running: &Self) -> Result<Option<Start>, ConfigError> {
            let start = self.0.ends_with('^').then(|| Start {
                what: "modules.conf".into(),
                can_wait: true,
            });
            Ok(start)
        }
    }

    fn at(seconds: u64) -> BootTime {
        NOW.after(Duration::from_secs(seconds))
    }

    fn with_old() -> Configuration<Named> {
        let mut files = Configuration::new("pbx-a");
        assert_eq!(files.on_built(NOW, Named("old")), Some(Order::Begin));
        files
    }

    /// An active that is reloading `new`, which a peer has proven.
    fn reading() -> Configuration<Named> {
        let mut files = with_old();
        assert_eq!(files.on_built(NOW, Named("new")), None);
        files.on_told(NOW, "pbx-b", "new");
        assert_eq!(files.on_tick(NOW, ACTIVE, None), Some(Order::Read));
        files.on_reading();
        files
    }

    fn reason(files: &Configuration<Named>) -> Option<&str> {
        files.problem().map(|problem| problem.reason.as_str())
    }

    #[test]
    fn files_that_change_during_a_reload_are_applied_after_it_however_it_ends() {
        for end in [ReloadEnd::Read, ReloadEnd::Refused("no such thing".into())] {
            let mut files = reading();
            files.on_built(NOW, Named("newer"));
            files.on_read(&end, true);
            files.on_told(at(1), "pbx-b", "newer");
            assert_eq!(files.on_tick(at(1), ACTIVE, None), Some(Order::Read));
            assert_eq!(files.present(), Some(&Named("newer")));
        }
    }

    #[test]
    fn an_active_answers_by_the_old_files_until_it_has_read_the_new_ones() {
        let mut files = reading();
        assert_eq!(files.answers_by(true), Some(&Named("old")));
        assert_eq!(files.settled(), None);
        assert_eq!(files.on_read(&ReloadEnd::Read, true), None);
        assert_eq!(files.answers_by(true), Some(&Named("new")));
        assert_eq!(files.settled(), Some(&Named("new")));
        assert_eq!(files.on_tick(at(60), ACTIVE, None), None);
    }

    /// The next start reads the new files, which another node has proven.
    #[test]
    fn a_role_that_leaves_in_the_middle_of_a_reload_gives_nothing_back() {
        for end in [
            ReloadEnd::AsteriskEnded,
            ReloadEnd::Refused("shutting down".into()),
        ] {
            let mut files = reading();
            assert_eq!(files.on_read(&end, false), None);
            assert_eq!(files.present(), Some(&Named("new")));
            assert_eq!(files.problem(), None);
        }
    }

    #[test]
    fn files_that_an_active_cannot_read_are_given_back_and_not_tried_again() {
        let mut files = reading();
        let end = ReloadEnd::Refused("no such thing".into());
        assert_eq!(files.on_read(&end, true), Some(Order::Read));
        assert_eq!(files.present(), Some(&Named("old")));
        assert_eq!(reason(&files), Some("ConfigRejected"));
        files.on_reading();
        assert_eq!(files.on_read(&ReloadEnd::Read, true), None);
        files.on_built(at(1), Named("new"));
        files.on_told(at(31), "pbx-b", "new");
        assert_eq!(files.on_tick(at(31), ACTIVE, None), None);
    }

    #[test]
    fn another_reload_under_way_is_waited_for() {
        let mut files = reading();
        assert_eq!(files.on_read(&ReloadEnd::Busy, true), Some(Order::Read));
        assert_eq!(files.present(), Some(&Named("new")));
        assert_eq!(reason(&files), Some("ConfigWaiting"));
        files.on_reading();
        files.on_read(&ReloadEnd::Read, true);
        assert_eq!(files.problem(), None);
    }

    #[test]
    fn a_reload_that_a_person_asks_for_changes_nothing_of_what_waits() {
        let mut files = with_old();
        files.on_built(NOW, Named("new"));
        files.on_reading();
        let end = ReloadEnd::Refused("no such thing".into());
        assert_eq!(files.on_read(&end, true), None);
        assert_eq!(
            (files.present(), files.problem()),
            (Some(&Named("old")), None)
        );
        assert_eq!(files.on_tick(NOW, STANDBY, None), Some(Order::Try));
    }

    /// A standby promoted during its trial keeps the candidate and still awaits the verdict.
    #[test]
    fn a_promotion_in_the_middle_of_a_trial_ends_it_by_its_verdict() {
        let mut files = with_old();
        files.on_built(NOW, Named("new"));
        assert_eq!(files.on_tick(NOW, STANDBY, None), Some(Order::Try));
        assert_eq!(files.on_trial(), Some((&Named("old"), &Named("new"))));
        files.on_exited(NOW);
        assert_eq!(files.on_tick(at(1), ACTIVE, None), None);
        assert_eq!(files.answers_by(true), Some(&Named("new")));
        let sick = State {
            is_sick: true,
            ..ACTIVE
        };
        let order = files.on_tick(at(4), sick, Some("no phone is answered"));
        assert_eq!(order, Some(Order::GoBack));
        assert_eq!(files.present(), Some(&Named("old")));
        let told = &files.problem().unwrap().message;
        assert!(told.contains("no phone is answered"), "{told}");
    }

    #[test]
    fn a_change_that_needs_a_restart_moves_the_role_and_changes_nothing_here() {
        let mut files = with_old();
        files.on_built(NOW, Named("new^"));
        files.on_told(NOW, "pbx-b", "new^");
        let order = files.on_tick(NOW, ACTIVE, None);
        let hash = "new^".to_owned();
        let can_wait = true;
        assert_eq!(order, Some(Order::Move { hash, can_wait }));
        assert_eq!(files.present(), Some(&Named("old")));
    }

    #[test]
    fn a_refused_file_is_tried_nowhere() {
        let mut files = with_old();
        assert_eq!(files.on_built(NOW, Named("new!")), None);
        assert_eq!(reason(&files), Some("ConfigRejected"));
        assert_eq!(files.fatal_problem(), None);
        assert_eq!(files.on_tick(at(60), STANDBY, None), None);
        files.on_built(at(61), Named("old"));
        assert_eq!(files.problem(), None);
    }

    #[test]
    fn each_active_is_told_at_once_and_then_now_and_again() {
        let mut files = with_old();
        assert_eq!(files.word(NOW, Seat(1), false), None, "it does not live");
        assert_eq!(files.word(NOW, Seat(1), true).as_deref(), Some("old"));
        assert_eq!(files.word(at(7), Seat(1), true), None);
        assert_eq!(files.word(at(7), Seat(2), true).as_deref(), Some("old"));
        assert_eq!(files.next_word(), Some(at(15)));
        assert_eq!(files.word(at(15), Seat(2), true).as_deref(), Some("old"));
    }
}
