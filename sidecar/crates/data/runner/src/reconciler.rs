//! Repeats one service's `lead` or `follow` until its `check` agrees with the goal, and keeps its state for the sidecar.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use pbx_crds::role_services::RoleService;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::commands::{self, reach};
use super::contract::{Check, Goal, Message};
use super::protocol::{State, States};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// The first and the longest pause after a command that has failed quickly.
const RETRY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(4));
const MAX_PAUSE_AFTER_WORK: Duration = Duration::from_mins(10);
/// A command that runs longer is told in the status.
const USUAL_TIME: Duration = Duration::from_secs(10);
/// For so long the status has the warning of a `lead` or `follow`.
const WARNING_TIME: Duration = Duration::from_hours(1);

/// The attempts at one goal. Pure.
#[derive(Clone, Copy, Debug, Default)]
struct Attempts {
    /// How long the last one took, if it failed.
    failed_after: Option<Duration>,
    quick_pause: Duration,
}

impl Attempts {
    /// When a running attempt has come so much further than the last that its failure no longer counts.
    fn failure_ends_after(self) -> Duration {
        USUAL_TIME.max(self.failed_after.unwrap_or_default() * 2)
    }

    /// Returns the pause. A command that has told of progress has loaded the active, which gets as long a rest.
    fn on_failure(&mut self, took: Duration, has_worked: bool) -> Duration {
        self.failed_after = Some(took);
        self.quick_pause = (self.quick_pause * 2).clamp(RETRY.0, RETRY.1);
        let rest = if has_worked { took } else { Duration::ZERO };
        self.quick_pause.max(rest.min(MAX_PAUSE_AFTER_WORK))
    }
}

struct Reconciler<'a> {
    service: &'a RoleService,
    states: &'a watch::Sender<States>,
    /// The standard error of the last `check`.
    check_said: RefCell<String>,
    /// The last warning of a `lead` or `follow`.
    warning: RefCell<Option<(String, Instant)>>,
    /// The running command has told of progress.
    has_worked: Cell<bool>,
}

impl Reconciler<'_> {
    fn update(&self, change: impl FnOnce(&mut State)) {
        self.states.send_if_modified(|all| {
            let state = all.entry(self.service.name.clone()).or_default();
            let before = state.clone();
            change(state);
            *state != before
        });
    }

    async fn check(&self) -> Result<Check, String> {
        let (checked, said) = commands::check(self.service).await;
        if self.check_said.replace(said.clone()) != said {
            commands::log(self.service, &said);
        }
        checked
    }

    /// `had_worked`: the attempt before this one told of progress too.
    fn on_message(&self, goal: Goal, had_worked: bool, message: Message<'_>) {
        match message {
            Message::Warning(text) => {
                *self.warning.borrow_mut() = Some((text.into(), Instant::now()));
            }
            Message::Progress(text) if goal == Goal::Lead => {
                self.update(|state| {
                    state.failure = Some(format!("lead has not ended yet: {text}"));
                });
            }
            Message::Progress(_) => {
                self.has_worked.set(true);
                self.update(|state| {
                    state.is_copying = true;
                    // What kept the last attempt from beginning its work is over.
                    state.failure.take_if(|_| !had_worked);
                });
            }
            Message::Other => {}
        }
    }

    /// Runs the command for `goal`, and returns why it has failed.
    async fn attempt(&self, goal: Goal, attempts: Attempts) -> Option<String> {
        let had_worked = self.has_worked.replace(false);
        let while_running = async {
            if goal == Goal::Lead {
                sleep(USUAL_TIME).await;
                self.update(|state| {
                    state.failure.get_or_insert("lead has not ended yet".into());
                });
            } else {
                // A follower that is copying for hours has not failed.
                sleep(attempts.failure_ends_after()).await;
                self.update(|state| state.failure = None);
            }
            std::future::pending().await
        };
        let on_message = |message: Message<'_>| self.on_message(goal, had_worked, message);
        tokio::select! {
            result = reach(self.service, goal, &on_message) => result.err(),
            never = while_running => never,
        }
    }

    /// Returns whether the goal is met.
    fn conclude(
        &self,
        (goal, serial): (Goal, u64),
        checked: Result<Check, String>,
        failure: Option<String>,
    ) -> bool {
        let is_met = checked.as_ref().is_ok_and(|it| goal.is_met(it));
        let of_check = checked
            .as_ref()
            .map_or_else(|why| Some(why.clone()), |it| it.message.clone());
        let disagreement = || format!("{} succeeds, and check does not agree", goal.arguments()[0]);
        let failure = (!is_met).then(|| failure.or(of_check).unwrap_or_else(disagreement));
        let warning = self
            .warning
            .borrow()
            .clone()
            .filter(|(_, at)| at.elapsed() < WARNING_TIME);
        self.update(|state| {
            *state = State {
                serial,
                check: checked.ok(),
                is_met,
                is_copying: false,
                failure,
                warning: warning.map(|(text, _)| text),
            }
        });
        is_met
    }
}

/// Each goal comes with the serial of its order.
pub(super) async fn keep(
    service: &RoleService,
    mut goals: watch::Receiver<Option<(Goal, u64)>>,
    states: &watch::Sender<States>,
) {
    let reconciler = Reconciler {
        service,
        states,
        check_said: RefCell::default(),
        warning: RefCell::default(),
        has_worked: Cell::default(),
    };
    let (mut former, mut attempts) = (None, Attempts::default());
    while let Ok(Some((goal, serial))) = goals.wait_for(Option::is_some).await.map(|it| *it) {
        // Neither a new leader nor the former one, for which it may wait, runs a check first.
        let changes_role = former.is_some_and(|it| (it == Goal::Lead) != (goal == Goal::Lead));
        let is_new = former.replace(goal) != Some(goal);
        if is_new {
            attempts = Attempts::default();
        }
        let round = async {
            if !changes_role
                && let Ok(found) = reconciler.check().await
                && goal.is_met(&found)
            {
                return (Ok(found), None);
            }
            reconciler.update(|state| {
                (state.serial, state.is_met, state.is_copying) = (serial, false, false);
                state.failure.take_if(|_| is_new);
            });
            let failure = reconciler.attempt(goal, attempts).await;
            (reconciler.check().await, failure)
        };
        let (began, mut later) = (Instant::now(), goals.clone());
        let (checked, failure) = tokio::select! {
            ended = round => ended,
            _ = later.wait_for(|it| it.is_some_and(|it| it.0 != goal)) => continue,
        };
        let has_worked = failure.is_some() && reconciler.has_worked.get();
        let pause = if reconciler.conclude((goal, serial), checked, failure) {
            attempts = Attempts::default();
            CHECK_INTERVAL
        } else {
            attempts.on_failure(began.elapsed(), has_worked)
        };
        let _ = timeout(pause, goals.changed()).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_failure_is_kept_through_the_next_attempt_and_a_quick_one_is_not() {
        let mut attempts = Attempts::default();
        attempts.on_failure(Duration::from_millis(50), false);
        assert_eq!(attempts.failure_ends_after(), USUAL_TIME);
        attempts.on_failure(Duration::from_secs(20), false);
        assert!(attempts.failure_ends_after() > Duration::from_secs(20));
    }

    #[test]
    fn only_failed_work_lengthens_the_pause() {
        let mut attempts = Attempts::default();
        let failures = [
            (20, false),
            (0, false),
            (0, false),
            (0, false),
            (0, false),
            (90, true),
            (7200, true),
        ];
        let pauses = failures.map(|(took, has_worked)| {
            attempts
                .on_failure(Duration::from_secs(took), has_worked)
                .as_millis()
        });
        assert_eq!(pauses, [500, 1000, 2000, 4000, 4000, 90_000, 600_000]);
    }
}
