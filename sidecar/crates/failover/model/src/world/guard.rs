//! A model of `pbx-guard`: it executes commands, holds one run, and reports its events. The core reaches it through the sidecar's real driver.

use pbx_core::BootTime;
use pbx_guard::deadline::{Deadline, SuspendPolicy, Verdict};
use pbx_guard::protocol::{Command, Event as GuardEvent, ExitKind, RunId, StartRefusal};

use super::event::Event;
use super::{MS, World};

/// From start to fully booted (measured: 0.25 to 0.45 s).
const BOOT_TIME: u64 = 350 * MS;
/// From the end that the guard sees to the last process reaped, at most (measured: 15 to 50 ms).
const MAX_REAP_TIME: u64 = 50 * MS;
const SIGKILL: i32 = 9;

/// Asterisk under its leash, and what the guard holds of it.
#[derive(Clone, Copy, Debug)]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
pub struct Process {
    /// Alive.
    pub is_running: bool,
    /// The guard holds a run: from the order to start until everything of it is gone.
    pub is_held: bool,
    /// The kernel's deadline, on the pod's clock.
    pub deadline: Deadline,
    /// Counts the runs.
    pub run: u64,
    /// Counts the settings of the timer.
    pub timer: u64,
    /// While all its threads stand: when the kernel kills it.
    pub suspended_until: Option<BootTime>,
    /// Another Asterisk has served during its suspension.
    pub is_superseded: bool,
    policy: SuspendPolicy,
    /// The sidecar ordered its end.
    is_stop_requested: bool,
    /// The latest deadline reported to the sidecar.
    reported_deadline: Deadline,
}

impl Default for Process {
    fn default() -> Self {
        Self {
            is_running: false,
            is_held: false,
            deadline: Deadline::UNARMED,
            run: 0,
            timer: 0,
            suspended_until: None,
            is_superseded: false,
            policy: SuspendPolicy::default(),
            is_stop_requested: false,
            reported_deadline: Deadline::UNARMED,
        }
    }
}

impl Process {
    /// Armed, alive and not suspended. I1 allows at most one such process.
    pub fn is_serving(&self) -> bool {
        self.is_running && !self.deadline.is_unarmed() && self.suspended_until.is_none()
    }

    /// Alive, and all its threads stand.
    pub fn is_suspended(&self) -> bool {
        self.is_running && self.suspended_until.is_some()
    }

    fn kill_at(&self) -> BootTime {
        self.suspended_until
            .unwrap_or(BootTime(self.deadline.as_ns()))
    }

    fn id(&self) -> RunId {
        RunId(self.run)
    }
}

impl World {
    /// The guard's answer to `Hello`.
    pub(super) fn guard_state(&self, pod: usize) -> GuardEvent {
        let p = &self.pods[pod];
        let held = Some(p.asterisk).filter(|asterisk| asterisk.is_held);
        GuardEvent::State {
            run: held.map(|asterisk| asterisk.id()),
            pid: u32::from(held.is_some()),
            deadline_ns: held.map_or(0, |asterisk| asterisk.deadline.as_ns()),
            terminating: p.is_terminating,
            boot_now_ns: p.clock.local(self.now).0,
        }
    }

    /// Executes a command, unless it was sent on a connection that has been replaced.
    pub(super) fn on_guard_command(&mut self, pod: usize, connection: u32, command: Command) {
        let p = &self.pods[pod];
        if p.dead_since.is_some() || connection < p.guard_min_connection {
            return;
        }
        match command {
            Command::Hello => {
                self.send_guard_event(pod, self.guard_state(pod));
                self.report_suspension(pod);
            }
            Command::AskSuspension => {
                self.pods[pod].suspend_policy.get_or_insert_default();
                self.send_guard_event(pod, GuardEvent::CanSuspend);
                self.report_suspension(pod);
            }
            Command::SetSuspension(policy) => self.pods[pod].suspend_policy = Some(policy),
            Command::Resume { run, deadline_ns } => self.handle_resume(pod, run, deadline_ns),
            Command::Start { deadline_ns } => self.handle_start(pod, deadline_ns),
            Command::Arm { run, deadline_ns } => self.handle_arm(pod, run, deadline_ns, false),
            Command::Extend { run, deadline_ns } => self.handle_arm(pod, run, deadline_ns, true),
            Command::Stop { run } => self.handle_stop(pod, run),
            Command::AskObstacles | Command::Exit => {}
        }
    }

    fn handle_start(&mut self, pod: usize, deadline_ns: Option<u64>) {
        let p = &self.pods[pod];
        let local = p.clock.local(self.now);
        let refusal = if p.asterisk.is_held {
            Some(StartRefusal::AlreadyRunning)
        } else if deadline_ns.is_some_and(|at| at <= local.0) {
            Some(StartRefusal::DeadlinePassed)
        } else {
            None
        };
        if let Some(reason) = refusal {
            return self.send_guard_event(pod, GuardEvent::StartRefused { reason });
        }
        let run = RunId(p.asterisk.run + 1);
        let deadline = Deadline::at(deadline_ns.unwrap_or(0));
        self.pods[pod].asterisk = Process {
            is_running: true,
            is_held: true,
            deadline,
            run: run.0,
            timer: p.asterisk.timer + 1,
            reported_deadline: deadline,
            ..Process::default()
        };
        let booted = Event::Booted { pod, run: run.0 };
        self.schedule(self.now + BOOT_TIME, booted);
        self.track_serving();
        self.send_guard_event(pod, GuardEvent::Started { run, pid: 1 });
        if let Some(deadline_ns) = deadline_ns {
            self.set_timer(pod);
            self.send_guard_event(pod, GuardEvent::Armed { run, deadline_ns });
        }
    }

    /// The guard's judgement and the leash's: the timer takes only later deadlines, and refuses those that have passed.
    fn handle_arm(&mut self, pod: usize, run: RunId, deadline_ns: u64, is_withheld: bool) {
        let p = &mut self.pods[pod];
        let local = p.clock.local(self.now);
        let asterisk = &mut p.asterisk;
        let is_current_run =
            asterisk.is_held && asterisk.id() == run && !asterisk.is_stop_requested;
        let verdict = asterisk.deadline.check(deadline_ns, local.0);
        if !is_current_run || verdict == Verdict::Passed || asterisk.is_suspended() {
            if is_current_run && asterisk.is_suspended() && p.suspend_policy.is_none() {
                self.kill_asterisk(pod);
            }
            return self.send_guard_event(pod, GuardEvent::ArmRefused { run, deadline_ns });
        }
        if !asterisk.is_running {
            // The run ended before the order arrived.
            return;
        }
        asterisk.deadline.raise(deadline_ns);
        let policy = p.suspend_policy.unwrap_or_default();
        if std::mem::replace(&mut asterisk.policy, policy) != policy || verdict == Verdict::Later {
            asterisk.timer += 1;
            self.set_timer(pod);
        }
        self.track_serving();
        if !is_withheld {
            self.report_armed(pod);
        }
    }

    fn handle_resume(&mut self, pod: usize, run: RunId, deadline_ns: u64) {
        let p = &mut self.pods[pod];
        let (policy, local) = (
            p.suspend_policy.unwrap_or_default(),
            p.clock.local(self.now),
        );
        let asterisk = &mut p.asterisk;
        if !asterisk.is_suspended() || asterisk.id() != run {
            return self.handle_arm(pod, run, deadline_ns, false);
        }
        if !policy.allows_resumption(deadline_ns, local.0) {
            return self.send_suspension(pod, deadline_ns);
        }
        asterisk.deadline.raise(deadline_ns);
        (asterisk.suspended_until, asterisk.policy) = (None, policy);
        asterisk.timer += 1;
        if asterisk.is_superseded {
            self.stale_resumption.get_or_insert((self.now, pod));
        }
        self.set_timer(pod);
        self.track_serving();
        self.report_armed(pod);
    }

    /// The last thread has stopped. If the deadline has not passed, the leash moves the timer to the limit.
    pub(super) fn leash_suspends(&mut self, pod: usize, timer: u64) {
        let p = &mut self.pods[pod];
        let (asterisk, local) = (&mut p.asterisk, p.clock.local(self.now));
        let suspend_at = asterisk.policy.suspend_at_ns(asterisk.deadline);
        let is_in_time = local.0 < asterisk.deadline.as_ns();
        let Some(suspend_at) = suspend_at.filter(|_| asterisk.timer == timer && is_in_time) else {
            return;
        };
        if suspend_at > local.0 {
            // The machine stood still in between.
            let at = p.clock.world(BootTime(suspend_at)).max(self.now + 1);
            return self.schedule(at, Event::LeashSuspends { pod, timer });
        }
        asterisk.suspended_until = Some(BootTime(local.0 + asterisk.policy.limit_ns));
        asterisk.timer += 1;
        self.set_timer(pod);
        self.track_serving();
        self.schedule(self.now, Event::GuardReportsSuspension { pod });
    }

    pub(super) fn report_suspension(&mut self, pod: usize) {
        let asterisk = self.pods[pod].asterisk;
        if asterisk.is_suspended() {
            self.report_withheld_deadline(pod);
            self.send_suspension(pod, asterisk.deadline.as_ns());
        }
    }

    fn send_suspension(&mut self, pod: usize, deadline_ns: u64) {
        let p = &self.pods[pod];
        if p.suspend_policy.is_some() {
            let (run, is_traced) = (p.asterisk.id(), true);
            self.send_guard_event(
                pod,
                GuardEvent::Suspended {
                    run,
                    deadline_ns,
                    is_traced,
                },
            );
        }
    }

    fn handle_stop(&mut self, pod: usize, run: RunId) {
        let asterisk = &mut self.pods[pod].asterisk;
        if !asterisk.is_held || asterisk.id() != run {
            return self.send_guard_event(pod, self.guard_state(pod));
        }
        asterisk.is_stop_requested = true;
        self.kill_asterisk(pod);
    }

    /// Asterisk dies: by itself, by its guard, by the kernel.
    pub fn kill_asterisk(&mut self, pod: usize) {
        let asterisk = &mut self.pods[pod].asterisk;
        if asterisk.is_running {
            asterisk.is_running = false;
            asterisk.timer += 1;
            let run = asterisk.run;
            self.schedule(self.now, Event::GuardDetectsExit { pod, run });
        }
        self.track_serving();
    }

    /// The kernel's timer fires even if processes are paused.
    pub(super) fn kernel_kills(&mut self, pod: usize, timer: u64) {
        let p = &self.pods[pod];
        if p.asterisk.timer != timer || !p.asterisk.is_running {
            return;
        }
        let due_at = p.clock.world(p.asterisk.kill_at());
        if due_at > self.now {
            // The machine stood still in between, and its timer with it.
            return self.schedule(due_at, Event::KernelKills { pod, timer });
        }
        self.kill_asterisk(pod);
    }

    /// The guard notices Asterisk's end. In half of the cases it reports `Dying` before reaping.
    pub(super) fn guard_detects_exit(&mut self, pod: usize, run: u64) {
        let p = &self.pods[pod];
        if !p.asterisk.is_held || p.asterisk.run != run || p.asterisk.is_running {
            return;
        }
        if self.random.chance(50) {
            return self.guard_reaps(pod, run);
        }
        let p = &self.pods[pod];
        let (at, requested) = (p.clock.local(self.now), p.asterisk.is_stop_requested);
        self.report_withheld_deadline(pod);
        self.send_guard_event(
            pod,
            GuardEvent::Dying {
                run: RunId(run),
                at_ns: at.0,
                requested,
            },
        );
        let gone_at = self.now + self.random.between(MS, MAX_REAP_TIME);
        self.schedule(gone_at, Event::GuardReaps { pod, run });
    }

    /// Reaps the run and reports its exit.
    pub(super) fn guard_reaps(&mut self, pod: usize, run: u64) {
        let p = &self.pods[pod];
        if !p.asterisk.is_held || p.asterisk.run != run {
            return;
        }
        let (at, requested) = (p.clock.local(self.now), p.asterisk.is_stop_requested);
        self.report_withheld_deadline(pod);
        self.pods[pod].asterisk.is_held = false;
        self.send_guard_event(
            pod,
            GuardEvent::Exited {
                run: RunId(run),
                status: ExitKind::Signal(SIGKILL),
                at_ns: at.0,
                requested,
            },
        );
    }

    /// The sidecar learns the latest deadline before it learns of the end.
    fn report_withheld_deadline(&mut self, pod: usize) {
        let asterisk = &self.pods[pod].asterisk;
        if asterisk.deadline.as_ns() > asterisk.reported_deadline.as_ns() {
            self.report_armed(pod);
        }
    }

    fn report_armed(&mut self, pod: usize) {
        let asterisk = &mut self.pods[pod].asterisk;
        let (run, deadline_ns) = (asterisk.id(), asterisk.deadline.as_ns());
        asterisk.reported_deadline.raise(deadline_ns);
        self.send_guard_event(pod, GuardEvent::Armed { run, deadline_ns });
    }

    fn set_timer(&mut self, pod: usize) {
        let longest = self.timing_range().shortest.kill_margin.as_nanos() as u64 * 9 / 10;
        let latency = self.random.between(0, longest);
        let (clock, asterisk) = (self.pods[pod].clock, self.pods[pod].asterisk);
        let at = clock.world(asterisk.kill_at()) + latency;
        let timer = asterisk.timer;
        self.schedule(at, Event::KernelKills { pod, timer });
        let suspend_at = asterisk.policy.suspend_at_ns(asterisk.deadline);
        if let Some(suspend_at) = suspend_at.filter(|_| asterisk.is_serving()) {
            // In a noisy world the threads take too long in one case of six.
            let sixths = if self.network.is_noisy { 6 } else { 1 };
            let takes = self.random.between(0, asterisk.policy.lead_ns * sixths / 5);
            let at = clock.world(BootTime(suspend_at)) + takes;
            self.schedule(at, Event::LeashSuspends { pod, timer });
        }
    }

    fn send_guard_event(&mut self, pod: usize, event: GuardEvent) {
        let delay = self.random.between(50_000, MS);
        let p = &mut self.pods[pod];
        let at = (self.now + delay).max(p.last_event_arrives_at);
        p.last_event_arrives_at = at;
        let connection = p.connection;
        self.schedule(
            at,
            Event::GuardEventArrives {
                pod,
                connection,
                event,
            },
        );
    }
}
