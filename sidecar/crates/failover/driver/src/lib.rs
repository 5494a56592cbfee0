//! The sidecar's end of the guard protocol: a pure state machine that maps the core's deadlines to the guard's runs.
//!
//! The core says "armed until", "stop", "start again"; whether that means a start with a deadline, or a later deadline for
//! the run that exists, depends on what the guard has confirmed. Nothing is assumed: after a lost connection the state is
//! unknown until the guard has reported it, since the end of a socket is no proof of death.

use std::time::Duration;

use pbx_core::{BootTime, FoundAtStart, GuardEvent};
use pbx_guard::deadline::SuspendPolicy;
use pbx_guard::protocol::{Command, Event, ExitKind, RefusedSignal, RunId, StartRefusal};

/// A run shorter than this counts towards a crash loop.
const QUICK_EXIT_THRESHOLD: Duration = Duration::from_secs(10);
/// A deadline is confirmed at least this often. Extensions in between are reported only if refused, or when the run ends.
const CONFIRM_INTERVAL: Duration = Duration::from_secs(1);
/// The guard confirms a deadline in 0.1 ms, and starts Asterisk in a few. One that takes this long is frozen or gone.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(500);
const MAX_RESTART_DELAY: Duration = Duration::from_secs(10);

/// The driver's orders, to be carried out in sequence.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// Send it to the guard.
    Send(Command),
    /// Pass it to the core.
    Core(GuardEvent),
    /// Notify the rest of the sidecar.
    Note(GuardNote),
}

/// The guard's news for the rest of the sidecar.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum GuardNote {
    /// Asterisk runs (again).
    Started,
    /// Asterisk has stopped executing; `Exited` follows.
    Ending,
    /// Asterisk is gone.
    Exited {
        /// The exit was requested.
        requested: bool,
        /// How it ended.
        status: ExitKind,
        /// Consecutive runs shorter than ten seconds.
        quick_exits: u32,
    },
    /// Nothing runs, as the guard found it.
    Idle,
    /// Asterisk takes no new work any more, and lives until its calls have ended.
    Draining,
    /// The guard does not answer. It reports what runs when it does again.
    Silent,
    /// The guard could not end Asterisk, and so starts none. To the core that is a node without a guard.
    CannotKill(RefusedSignal),
    /// What the guard can do about a lost majority. Only told if suspensions are wanted.
    Suspension(SuspensionSupport),
    /// The pod is terminating.
    Terminating {
        /// When everything is killed.
        grace_ends: BootTime,
    },
}

/// How a guard suspends Asterisk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum SuspensionSupport {
    /// By ptrace, as far as is known.
    #[default]
    Full,
    /// It has just sent SIGSTOP, since it may not trace Asterisk.
    BySignal,
}

/// The state that the guard has confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RunState {
    /// Not connected, or waiting for the guard's state.
    Unknown,
    /// Nothing runs.
    Idle,
    /// A start was ordered.
    Starting,
    /// This run exists.
    Running(RunId),
    /// The core ordered a stop; Asterisk is being closed to new calls.
    Closing(RunId, BootTime),
    /// Closed to new calls and reported to the core as stopped. Existing calls continue until the kernel's deadline.
    Draining(RunId),
    /// Asterisk is dying and the core knows, but the process is not reaped yet.
    Ending,
}

/// Whether the guard on the present connection was asked if it can suspend.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Inquiry {
    NotAsked,
    /// No answer yet, or a refusal.
    Asked,
    Confirmed,
}

/// The driver's state machine.
#[derive(Debug)]
pub struct Driver {
    state: RunState,
    /// The deadline the core wants, in force or still to be ordered.
    wanted: Option<BootTime>,
    /// The core wants Asterisk gone, and has no confirmation yet.
    is_stop_wanted: bool,
    /// The standby's Asterisk is to be stopped once the guard has named its run, unless the core arms it first.
    is_unarmed_stop_deferred: bool,
    started_at: BootTime,
    /// When this run's deadline was confirmed last.
    confirmed: Option<(RunId, BootTime)>,
    /// The kernel's deadline for the present run, as the guard has reported it last.
    kernel_deadline: Option<BootTime>,
    /// By when the guard must answer the order of a run's first deadline.
    answer_due_at: Option<BootTime>,
    quick_exits: u32,
    not_before: BootTime,
    /// The run and the deadline of an order to resume that is not answered yet.
    resuming: Option<(RunId, BootTime)>,
    /// The run that was last reported to the core as suspended.
    suspended: Option<RunId>,
    policy: SuspendPolicy,
    inquiry: Inquiry,
}

impl Default for Driver {
    fn default() -> Self {
        Self {
            state: RunState::Unknown,
            wanted: None,
            is_stop_wanted: false,
            is_unarmed_stop_deferred: false,
            started_at: BootTime(0),
            confirmed: None,
            kernel_deadline: None,
            answer_due_at: None,
            quick_exits: 0,
            not_before: BootTime(0),
            resuming: None,
            suspended: None,
            policy: SuspendPolicy::default(),
            inquiry: Inquiry::NotAsked,
        }
    }
}

/// Converts the guard's first event into the core's startup input.
pub fn found_at_start(event: &Event) -> FoundAtStart {
    match event {
        Event::State {
            run: Some(_),
            deadline_ns,
            ..
        } => FoundAtStart::Running {
            deadline: (*deadline_ns > 0).then_some(BootTime(*deadline_ns)),
        },
        _ => FoundAtStart::Nothing,
    }
}

impl Driver {
    /// The core wants Asterisk to serve until `deadline`: arms the run that exists, or starts one that is armed.
    pub fn arm(&mut self, now: BootTime, deadline: BootTime, orders: &mut Vec<Order>) {
        self.wanted = Some(
            self.wanted
                .map_or(deadline, |current| current.max(deadline)),
        );
        match self.state {
            RunState::Running(run) => {
                orders.push(Order::Send(self.renewal_command(now, run, deadline)));
            }
            RunState::Idle => self.start_if_due(now, orders),
            // A node that must serve again does not wait for the drain.
            RunState::Draining(run) => orders.push(Order::Send(Command::Stop { run })),
            RunState::Closing(..) | RunState::Starting | RunState::Ending | RunState::Unknown => {}
        }
        if self.awaits_first_confirmation() {
            self.answer_due_at.get_or_insert(now.after(ANSWER_TIMEOUT));
        }
    }

    /// The core lets the suspended Asterisk go on until `deadline`.
    pub fn resume(&mut self, now: BootTime, deadline: BootTime, orders: &mut Vec<Order>) {
        self.resuming = self.suspended.map(|run| (run, deadline));
        self.wanted = Some(deadline);
        self.answer_due_at.get_or_insert(now.after(ANSWER_TIMEOUT));
        if let RunState::Running(run) = self.state {
            let deadline_ns = deadline.0;
            orders.push(Order::Send(Command::Resume { run, deadline_ns }));
        }
    }

    /// From the next deadline on, the leash begins to suspend Asterisk `lead` before its deadline, for at most `limit`.
    pub fn set_suspension(&mut self, lead: Duration, limit: Duration, orders: &mut Vec<Order>) {
        let policy = SuspendPolicy {
            lead_ns: lead.as_nanos() as u64,
            limit_ns: limit.as_nanos() as u64,
        };
        let is_new = std::mem::replace(&mut self.policy, policy) != policy;
        if is_new && self.inquiry == Inquiry::Confirmed {
            orders.push(Order::Send(Command::SetSuspension(self.policy)));
        }
    }

    fn awaits_first_confirmation(&self) -> bool {
        match self.state {
            RunState::Running(run) => self.confirmed.is_none_or(|(of, _)| of != run),
            RunState::Starting | RunState::Unknown => true,
            RunState::Idle | RunState::Closing(..) | RunState::Draining(_) | RunState::Ending => {
                false
            }
        }
    }

    fn renewal_command(&self, now: BootTime, run: RunId, deadline: BootTime) -> Command {
        let deadline_ns = deadline.0;
        let is_confirmed = self
            .confirmed
            .is_some_and(|(of, at)| of == run && now < at.after(CONFIRM_INTERVAL));
        if is_confirmed {
            Command::Extend { run, deadline_ns }
        } else {
            Command::Arm { run, deadline_ns }
        }
    }

    /// The core wants Asterisk gone.
    pub fn stop(&mut self, orders: &mut Vec<Order>) {
        self.wanted = None;
        match self.state {
            RunState::Idle | RunState::Ending | RunState::Draining(_) => {
                orders.push(Order::Core(GuardEvent::Stopped));
            }
            RunState::Running(run) | RunState::Closing(run, _) => {
                self.state = RunState::Running(run);
                self.is_stop_wanted = true;
                orders.push(Order::Send(Command::Stop { run }));
            }
            RunState::Starting | RunState::Unknown => self.is_stop_wanted = true,
        }
    }

    /// Stops Asterisk by draining its calls until `until`. Returns true if a running Asterisk must be closed to new calls; report the
    /// result to [`Driver::on_closed`]. Otherwise this is a plain stop.
    pub fn drain(&mut self, until: BootTime, orders: &mut Vec<Order>) -> bool {
        if let RunState::Running(run) = self.state {
            self.wanted = None;
            self.state = RunState::Closing(run, until);
            return true;
        }
        self.stop(orders);
        false
    }

    /// Reports whether Asterisk was closed to new calls; if not, it is killed. A closed Asterisk counts as stopped (R4) once the kernel has
    /// the drain's deadline.
    pub fn on_closed(&mut self, is_closed: bool, orders: &mut Vec<Order>) {
        match self.state {
            RunState::Closing(run, until) if is_closed => orders.push(Order::Send(Command::Arm {
                run,
                deadline_ns: until.0,
            })),
            RunState::Closing(..) => self.stop(orders),
            _ => {}
        }
    }

    /// Ends a drain before its deadline. Any other run is left alone.
    pub fn end_drain(&mut self, orders: &mut Vec<Order>) {
        if let RunState::Draining(run) = self.state {
            orders.push(Order::Send(Command::Stop { run }));
        }
    }

    /// Stops a standby's Asterisk, for example a hung one; it is restarted as usual. Only the core stops an armed Asterisk.
    pub fn stop_unarmed(&mut self, orders: &mut Vec<Order>) {
        match (self.state, self.wanted) {
            (RunState::Running(run), None) => orders.push(Order::Send(Command::Stop { run })),
            (RunState::Starting | RunState::Unknown, None) => self.is_unarmed_stop_deferred = true,
            _ => {}
        }
    }

    /// A standby's Asterisk is to run, without a deadline.
    pub fn start_unarmed(&mut self, orders: &mut Vec<Order>) {
        if self.state == RunState::Idle {
            self.state = RunState::Starting;
            self.is_unarmed_stop_deferred = false;
            orders.push(Order::Send(Command::Start { deadline_ns: None }));
        }
    }

    /// The guard ends its container, and Asterisk with it if it still runs.
    pub fn exit(orders: &mut Vec<Order>) {
        orders.push(Order::Send(Command::Exit));
    }

    /// The connection is gone: nothing is known, nothing is assumed.
    pub fn on_disconnected(&mut self) {
        self.inquiry = Inquiry::NotAsked;
        self.state = RunState::Unknown;
        self.confirmed = None;
    }

    /// The start just ordered was withheld, because the host lacks something that Asterisk needs. An armed start is retried at `until`.
    pub fn hold_start(&mut self, until: BootTime) {
        if self.state == RunState::Starting {
            self.state = RunState::Idle;
            self.answer_due_at = None;
            self.not_before = until;
        }
    }

    /// When [`Driver::on_tick`] has something to do.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let start_at =
            (self.state == RunState::Idle && self.wanted.is_some()).then_some(self.not_before);
        start_at.into_iter().chain(self.answer_due_at).min()
    }

    /// A delayed start is due, or the guard's answer is overdue.
    pub fn on_tick(&mut self, now: BootTime, orders: &mut Vec<Order>) {
        if self.answer_due_at.take_if(|at| *at <= now).is_some() {
            if self.state != RunState::Unknown {
                self.on_disconnected();
                orders.push(Order::Send(Command::Hello));
                orders.push(Order::Note(GuardNote::Silent));
            }
            orders.push(Order::Core(GuardEvent::Silent));
        }
        if self.state == RunState::Idle {
            self.start_if_due(now, orders);
        }
    }

    /// The guard reports.
    pub fn on_event(&mut self, now: BootTime, event: Event, orders: &mut Vec<Order>) {
        // A guard that cannot kill answers no order, so the core must still learn of its silence.
        if !matches!(event, Event::CannotKill(_)) {
            self.answer_due_at = None;
        }
        match event {
            Event::CannotKill(signal) => orders.push(Order::Note(GuardNote::CannotKill(signal))),
            Event::State {
                run, deadline_ns, ..
            } => {
                self.ask_for_suspension(run, orders);
                self.on_state(run, deadline_ns, orders);
            }
            Event::CanSuspend => self.on_suspension_supported(orders),
            Event::Suspended {
                run,
                deadline_ns,
                is_traced,
            } => {
                self.on_suspended(run, BootTime(deadline_ns), is_traced, orders);
            }
            Event::Started { run, .. } => self.on_started(now, run, orders),
            Event::Armed { run, deadline_ns } => {
                self.confirmed = Some((run, now));
                self.kernel_deadline = Some(BootTime(deadline_ns));
                self.resuming
                    .take_if(|order| *order <= (run, BootTime(deadline_ns)));
                self.on_armed(run, BootTime(deadline_ns), orders);
            }
            Event::StartRefused { reason } => self.on_start_refused(reason, orders),
            // Either Exited follows, or the core has already sent a later deadline.
            Event::ArmRefused { .. } | Event::NotSuspended { .. } => {}
            Event::Dying {
                run,
                at_ns,
                requested,
            } => {
                self.on_dying(run, BootTime(at_ns), requested, orders);
            }
            Event::Exited {
                status,
                at_ns,
                requested,
                ..
            } => self.on_exited(now, status, BootTime(at_ns), requested, orders),
            Event::Terminating { grace_ends_ns, .. } => {
                orders.push(Order::Note(GuardNote::Terminating {
                    grace_ends: BootTime(grace_ends_ns),
                }));
            }
        }
    }

    fn ask_for_suspension(&mut self, run: Option<RunId>, orders: &mut Vec<Order>) {
        if self.inquiry == Inquiry::NotAsked && self.policy.limit_ns != 0 {
            self.inquiry = Inquiry::Asked;
            orders.push(Order::Send(Command::AskSuspension));
            // A guard that has suspended a run knows the command, and needs the policy before an order to resume that run.
            if run.is_some() && run == self.suspended {
                orders.push(Order::Send(Command::SetSuspension(self.policy)));
            }
        }
    }

    fn on_suspension_supported(&mut self, orders: &mut Vec<Order>) {
        self.inquiry = Inquiry::Confirmed;
        orders.push(Order::Send(Command::SetSuspension(self.policy)));
        orders.push(Order::Send(Command::AskObstacles));
        orders.push(Order::Note(GuardNote::Suspension(SuspensionSupport::Full)));
    }

    fn on_suspended(
        &mut self,
        run: RunId,
        deadline: BootTime,
        is_traced: bool,
        orders: &mut Vec<Order>,
    ) {
        let precedes_order = self.resuming.is_some_and(|order| (run, deadline) < order);
        match self.state {
            _ if precedes_order => {}
            RunState::Running(current) if current == run && !self.is_stop_wanted => {
                (self.wanted, self.confirmed) = (None, None);
                (self.suspended, self.resuming) = (Some(run), None);
                orders.push(Order::Core(GuardEvent::Suspended { deadline }));
                orders.extend((!is_traced).then_some(Order::Note(GuardNote::Suspension(
                    SuspensionSupport::BySignal,
                ))));
            }
            // The role is given up, so nothing will resume it.
            RunState::Closing(current, _) if current == run => self.stop(orders),
            RunState::Draining(current) if current == run => self.end_drain(orders),
            _ => {}
        }
    }

    fn on_state(&mut self, run: Option<RunId>, deadline_ns: u64, orders: &mut Vec<Order>) {
        let Some(run) = run else {
            // A stale answer to a stop, sent before the pending start. Trusting it would give the role away while Asterisk starts.
            if self.state == RunState::Starting {
                return;
            }
            self.state = RunState::Idle;
            (self.is_stop_wanted, self.kernel_deadline) = (false, None);
            // The core learns that nothing runs, so its later orders apply to the next run.
            self.wanted = None;
            orders.push(Order::Core(GuardEvent::Stopped));
            orders.push(Order::Note(GuardNote::Idle));
            return;
        };
        self.state = RunState::Running(run);
        let deadline = (deadline_ns > 0).then_some(BootTime(deadline_ns));
        self.kernel_deadline = deadline;
        orders.push(Order::Core(GuardEvent::Adopted { deadline }));
        orders.push(Order::Note(GuardNote::Started));
        self.send_deferred(run, deadline, orders);
    }

    fn on_started(&mut self, now: BootTime, run: RunId, orders: &mut Vec<Order>) {
        self.state = RunState::Running(run);
        self.started_at = now;
        orders.push(Order::Note(GuardNote::Started));
        self.send_deferred(run, None, orders);
    }

    /// Sends the orders deferred while the run was unknown.
    fn send_deferred(&mut self, run: RunId, deadline: Option<BootTime>, orders: &mut Vec<Order>) {
        let is_unarmed = self.wanted.or(deadline).is_none();
        if std::mem::take(&mut self.is_unarmed_stop_deferred) && is_unarmed || self.is_stop_wanted {
            orders.push(Order::Send(Command::Stop { run }));
        } else if let Some(wanted) = self.wanted.filter(|wanted| Some(*wanted) != deadline) {
            let deadline_ns = wanted.0;
            orders.push(Order::Send(match self.resuming {
                Some((resumed, _)) if resumed == run => Command::Resume { run, deadline_ns },
                _ => Command::Arm { run, deadline_ns },
            }));
        }
    }

    fn on_armed(&mut self, run: RunId, deadline: BootTime, orders: &mut Vec<Order>) {
        match self.state {
            RunState::Closing(current, until) if current == run && until == deadline => {
                self.state = RunState::Draining(run);
                orders.push(Order::Core(GuardEvent::Stopped));
                orders.push(Order::Note(GuardNote::Draining));
            }
            RunState::Running(current) | RunState::Closing(current, _) if current == run => {
                orders.push(Order::Core(GuardEvent::Armed { deadline }));
            }
            // This run's end was already reported to the core.
            _ => {}
        }
    }

    fn on_start_refused(&mut self, reason: StartRefusal, orders: &mut Vec<Order>) {
        self.state = RunState::Unknown;
        if reason == StartRefusal::DeadlinePassed {
            self.wanted = None;
        }
        // Whatever the reason, ask for the current state.
        orders.push(Order::Send(Command::Hello));
    }

    fn on_dying(&mut self, run: RunId, at: BootTime, requested: bool, orders: &mut Vec<Order>) {
        let is_reported = match self.state {
            RunState::Running(current) | RunState::Closing(current, _) if current == run => false,
            RunState::Draining(current) if current == run => true,
            _ => return,
        };
        self.state = RunState::Ending;
        if !is_reported {
            self.report_exit(at, requested, orders);
        }
        orders.push(Order::Note(GuardNote::Ending));
    }

    /// Reports the run's end to the core. Its later orders apply to the next run.
    fn report_exit(&mut self, at: BootTime, requested: bool, orders: &mut Vec<Order>) {
        self.wanted = None;
        let is_stop = std::mem::take(&mut self.is_stop_wanted) || requested;
        orders.push(Order::Core(if is_stop {
            GuardEvent::Stopped
        } else {
            GuardEvent::Exited { at }
        }));
    }

    fn on_exited(
        &mut self,
        now: BootTime,
        status: ExitKind,
        at: BootTime,
        requested: bool,
        orders: &mut Vec<Order>,
    ) {
        let is_drained = matches!(self.state, RunState::Draining(_));
        let was_quick =
            !requested && !is_drained && now.since(self.started_at) < QUICK_EXIT_THRESHOLD;
        // A kill at the deadline says nothing about Asterisk.
        let is_crash = self.kernel_deadline.take().is_none_or(|it| at < it);
        self.quick_exits = if was_quick {
            self.quick_exits + u32::from(is_crash)
        } else {
            0
        };
        self.not_before = now.after(restart_delay(self.quick_exits));
        if self.state != RunState::Ending && !is_drained {
            self.report_exit(at, requested, orders);
        }
        self.state = RunState::Idle;
        orders.push(Order::Note(GuardNote::Exited {
            requested,
            status,
            quick_exits: self.quick_exits,
        }));
        self.start_if_due(now, orders);
    }

    fn start_if_due(&mut self, now: BootTime, orders: &mut Vec<Order>) {
        let Some(deadline) = self.wanted.filter(|_| now >= self.not_before) else {
            return;
        };
        self.state = RunState::Starting;
        orders.push(Order::Send(Command::Start {
            deadline_ns: Some(deadline.0),
        }));
    }
}

/// The first start after a crash is immediate: 0.4 s of outage instead of a failover. A crash loop is held back.
fn restart_delay(quick_exits: u32) -> Duration {
    match quick_exits {
        0 | 1 => Duration::ZERO,
        more => MAX_RESTART_DELAY.min(Duration::from_millis(250) * (1 << (more - 2).min(6))),
    }
}

#[cfg(test)]
mod tests;
