//! A model of `pbx-guard`: it executes commands, holds one run, and reports its events. The core reaches it through the sidecar's real driver.

use pbx_core::BootTime;
use pbx_guard::deadline::{Deadline, Verdict};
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
            is_stop_requested: false,
            reported_deadline: Deadline::UNARMED,
        }
    }
}

impl Process {
    /// Armed and alive. I1 allows at most one such process.
    pub fn is_serving(&self) -> bool {
        self.is_running && !self.deadline.is_unarmed()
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
            Command::Hello => self.send_guard_event(pod, self.guard_state(pod)),
            Command::Start { deadline_ns } => self.handle_start(pod, deadline_ns),
            Command::Arm { run, deadline_ns } => self.handle_arm(pod, run, deadline_ns, false),
            Command::Extend { run, deadline_ns } => self.handle_arm(pod, run, deadline_ns, true),
            Command::Stop { run } => self.handle_stop(pod, run),
            Command::Exit => {}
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
        if !is_current_run || verdict == Verdict::Passed {
            return self.send_guard_event(pod, GuardEvent::ArmRefused { run, deadline_ns });
        }
        if !asterisk.is_running {
            // The run ended before the order arrived.
            return;
        }
        asterisk.deadline.raise(deadline_ns);
        if verdict == Verdict::Later {
            asterisk.timer += 1;
            self.set_timer(pod);
        }
        self.track_serving();
        if !is_withheld {
            self.report_armed(pod);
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
        if p.asterisk.timer != timer || !p.asterisk.is_serving() {
            return;
        }
        let due_at = p.clock.world(BootTime(p.asterisk.deadline.as_ns()));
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
        let p = &self.pods[pod];
        let deadline = BootTime(p.asterisk.deadline.as_ns());
        let at = p.clock.world(deadline) + latency;
        let timer = p.asterisk.timer;
        self.schedule(at, Event::KernelKills { pod, timer });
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
