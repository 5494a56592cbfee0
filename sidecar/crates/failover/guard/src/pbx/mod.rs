//! `pbx-guard pbx`: PID 1 of the PBX container. One loop carries out the sidecar's orders and
//! reports what becomes of Asterisk.
//!
//! It never starts Asterisk by itself, never ends because Asterisk did, and stops it only when ordered
//! to, when its deadline has passed and the kernel did not (the backup), or shortly before kubelet
//! would. Loss of the sidecar's connection changes nothing: the deadline stands. A guard that has failed its
//! [kill check](crate::kill_check) starts nothing, and stays to tell the sidecar so.
//!
//! Each turn of the loop handles what is ready in a fixed order, without waiting: ended threads, signals and dead children, then the
//! leash's reports, then the sidecar, then the time. A leash's last reports are thus read before its run is finished, and its confirmations
//! before its deadline is judged. Confirmations that the sidecar does not wait for do not wake the loop: they are read when the next order
//! arrives.

use std::ffi::OsString;
use std::os::unix::net::UnixListener;
use std::path::PathBuf;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{Signal, getpid, set_child_subreaper};

use crate::child::{Reaped, reap};
use crate::connection::{Connection, ConnectionError, listen};
use crate::deadline::{SuspendPolicy, Termination, Verdict};
use crate::exit_detection::WATCHED_THREADS;
use crate::kill_check::refused_signal;
use crate::leash_link::Report;
use crate::log::{Level, log, log_error};
use crate::memory::lock_memory;
use crate::process::{AsteriskProcess, Outcome, log_exit};
use crate::protocol::{Command, Event, RefusedSignal, RunId, StartRefusal};
use crate::schedule::raise_priority;
use crate::signals::Signals;
use crate::{boot_now_ns, timespec_until};

mod error;

pub use self::error::PbxError;

/// How often to check for leftover processes: inheriting an orphan raises no signal.
const LEFTOVER_POLL_INTERVAL_NS: u64 = 5_000_000;
/// Signals, both listeners, connection and the leash's link.
const FIXED_DESCRIPTORS: usize = 5;

/// The command line's options.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PbxOptions {
    /// Where the sidecar connects.
    pub socket: PathBuf,
    /// The pod's grace period.
    pub grace: Duration,
    /// Asterisk and its arguments.
    pub command: Vec<OsString>,
}

/// Runs the guard until the sidecar orders its exit, the grace period ends, or a kill is refused.
pub fn run(options: PbxOptions) -> Result<(), PbxError> {
    raise_priority();
    let mut guard = Guard::prepare(options)?;
    lock_memory();
    loop {
        let ready = guard.wait()?;
        guard.handle_processes(ready);
        if let Some(listener) = guard.root_listener.as_ref().filter(|_| ready.root_listener) {
            // The sidecar asks again.
            let _ = crate::root_folder::send(
                listener,
                guard.process.as_ref().map_or(0, AsteriskProcess::pid),
            );
        }
        if ready.listener {
            guard.accept();
        }
        if ready.connection {
            guard.handle_commands();
        }
        guard.enforce_deadlines();
        // The end of PID 1 kills its namespace without asking any policy, and systemd empties a unit before it starts it again. The sidecar is
        // told nothing: it must not take Asterisk for stopped.
        if guard
            .process
            .as_ref()
            .is_some_and(AsteriskProcess::is_kill_refused)
        {
            return Err(PbxError::KillRefused);
        }
        if guard.is_exiting && guard.process.is_none() {
            return Ok(());
        }
    }
}

/// The descriptors that are ready, apart from the leash's. Skipping the others saves a third of the cost of a deadline renewal.
#[derive(Clone, Copy, Debug)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "independent facts, not states"
)]
struct Ready {
    signals: bool,
    listener: bool,
    root_listener: bool,
    connection: bool,
    thread: bool,
}

struct Guard {
    options: PbxOptions,
    signals: Signals,
    /// What the kill check has found.
    refused_signal: Option<RefusedSignal>,
    listener: UnixListener,
    /// Asterisk runs without it, if it cannot be opened.
    root_listener: Option<UnixListener>,
    connection: Option<Connection>,
    process: Option<AsteriskProcess>,
    /// What the present connection has asked for. `None`: it is of a sidecar that knows no suspension.
    policy: Option<SuspendPolicy>,
    /// Those that Asterisk has started, during its suspension.
    are_programs_stopped: bool,
    last_run: RunId,
    termination: Option<Termination>,
    is_exiting: bool,
}

impl Guard {
    fn prepare(options: PbxOptions) -> Result<Self, PbxError> {
        let signals = Signals::block().map_err(PbxError::BlockSignals)?;
        // Adopt processes that outlive the leash, even when the guard is not PID 1.
        set_child_subreaper(Some(getpid())).map_err(|e| PbxError::BecomeReaper(e.into()))?;
        let refused_signal = refused_signal().map_err(PbxError::KillCheck)?;
        if let Some(signal) = refused_signal {
            log(
                Level::Error,
                "Asterisk could not be killed here, and is not started: let the security policy (AppArmor, SELinux or seccomp) allow signals among the guard's processes, and restart the guard",
                &[("refused", &signal.name())],
            );
        }
        let listener = listen(&options.socket).map_err(|source| PbxError::Listen {
            path: options.socket.clone(),
            source,
        })?;
        log(
            Level::Info,
            "guard ready",
            &[("socket", &options.socket.display())],
        );
        Ok(Self {
            root_listener: listen(&crate::root_folder::socket_of(&options.socket)).ok(),
            options,
            signals,
            refused_signal,
            listener,
            connection: None,
            process: None,
            policy: None,
            are_programs_stopped: false,
            last_run: RunId(0),
            termination: None,
            is_exiting: false,
        })
    }

    fn wait(&self) -> Result<Ready, PbxError> {
        let connection = self.connection.as_ref();
        let link = self.process.as_ref().and_then(AsteriskProcess::link);
        // A placeholder for an absent descriptor.
        let placeholder = || PollFd::new(&self.signals, PollFlags::empty());
        let mut polled: [PollFd<'_>; FIXED_DESCRIPTORS + WATCHED_THREADS] = [
            PollFd::new(&self.signals, PollFlags::IN),
            PollFd::new(&self.listener, PollFlags::IN),
            self.root_listener
                .as_ref()
                .map_or_else(placeholder, |it| PollFd::new(it, PollFlags::IN)),
            connection.map_or_else(placeholder, |it| PollFd::new(it, it.interest())),
            link.map_or_else(placeholder, |(it, interest)| {
                PollFd::from_borrowed_fd(it, interest)
            }),
            placeholder(),
            placeholder(),
            placeholder(),
        ];
        let threads = self.process.iter().flat_map(AsteriskProcess::threads);
        for (slot, thread) in polled[FIXED_DESCRIPTORS..].iter_mut().zip(threads) {
            *slot = PollFd::from_borrowed_fd(thread, PollFlags::IN);
        }
        let timeout = self.next_wakeup_ns().map(timespec_until);
        match poll(&mut polled, timeout.as_ref()) {
            Ok(_) | Err(Errno::INTR) => {}
            Err(error) => return Err(PbxError::Poll(error.into())),
        }
        let [
            signals,
            listener,
            root_listener,
            connection,
            _,
            threads @ ..,
        ] = polled.map(|it| !it.revents().is_empty());
        Ok(Ready {
            signals,
            listener,
            root_listener,
            connection,
            thread: threads.contains(&true),
        })
    }

    fn next_wakeup_ns(&self) -> Option<u64> {
        let process = self.process.as_ref();
        let backup = process
            .filter(|process| !process.is_killed())
            .and_then(|process| process.kill_at().backup_kill_at_ns());
        let leftovers = process
            .filter(|process| process.is_ending())
            .map(|_| boot_now_ns() + LEFTOVER_POLL_INTERVAL_NS);
        let grace = self
            .termination
            .filter(|_| !self.is_exiting)
            .map(Termination::stop_at_ns);
        [backup, leftovers, grace].into_iter().flatten().min()
    }

    /// Handles signals, reaps children, reads the leash's reports, and finishes an ended run.
    fn handle_processes(&mut self, ready: Ready) {
        if ready.thread {
            self.read_leash_reports();
            if let Some(process) = &mut self.process {
                process.on_thread_ended();
            }
            self.report_if_dying();
        }
        let is_ending = self
            .process
            .as_ref()
            .is_some_and(AsteriskProcess::is_ending);
        let has_dead = ready.signals || is_ending;
        if ready.signals && self.signals.take().terminate.is_some() {
            self.on_terminate();
        }
        let has_children = !has_dead || self.reap_all();
        self.read_leash_reports();
        self.finish_run(has_children);
    }

    fn read_leash_reports(&mut self) {
        while let Some(report) = self.process.as_mut().and_then(AsteriskProcess::next_report) {
            self.on_report(report);
        }
        self.follow_suspension();
        self.report_obstacle();
    }

    fn report_obstacle(&mut self) {
        let was_to_suspend = self.policy.is_some_and(|it| it.limit_ns != 0);
        let Some(process) = self.process.as_mut().filter(|_| was_to_suspend) else {
            return;
        };
        let (run, Some(obstacle)) = (process.run(), process.take_obstacle(boot_now_ns())) else {
            return;
        };
        log(
            Level::Warn,
            "Asterisk could not be suspended",
            &[("run", &run.0), ("reason", &format!("{obstacle:?}"))],
        );
        self.emit(Event::NotSuspended { run, obstacle });
    }

    /// Asterisk's programs stand while it does.
    fn follow_suspension(&mut self) {
        let Some(process) = &self.process else {
            return self.are_programs_stopped = false;
        };
        let is_suspended = process.is_suspended();
        if std::mem::replace(&mut self.are_programs_stopped, is_suspended) == is_suspended {
            return;
        }
        let (signal, message) = if is_suspended {
            (Signal::STOP, "Asterisk stands")
        } else {
            (Signal::CONT, "Asterisk goes on")
        };
        process.signal_programs(signal);
        log(Level::Warn, message, &[("run", &process.run().0)]);
    }

    /// Reports at once if Asterisk is dying, so that a failover need not wait for the process teardown.
    fn report_if_dying(&mut self) {
        let Some(process) = &mut self.process else {
            return;
        };
        if process.take_dying() {
            let event = Event::Dying {
                run: process.run(),
                at_ns: boot_now_ns(),
                requested: process.is_stop_requested(),
            };
            self.report_unreported_deadline();
            self.emit(event);
        }
    }

    fn reap_all(&mut self) -> bool {
        loop {
            match reap() {
                Reaped::Dead(pid, status) => {
                    if let Some(process) = &mut self.process {
                        process.on_reaped(pid, status);
                    }
                }
                Reaped::AllAlive => return true,
                Reaped::NoChild => return false,
            }
        }
    }

    fn on_terminate(&mut self) {
        if self.termination.is_some() {
            return;
        }
        let termination = Termination::begin(boot_now_ns(), self.options.grace);
        self.termination = Some(termination);
        log(
            Level::Info,
            "termination signal received, Asterisk keeps running",
            &[],
        );
        self.emit(termination.into());
    }

    fn on_report(&mut self, report: Report) {
        let Some(process) = &self.process else {
            return;
        };
        let (run, armed, is_started) = (process.run(), process.armed(), process.pid() != 0);
        match report {
            Report::Spawned { pid } => {
                self.emit(Event::Started { run, pid });
                if !armed.is_unarmed() {
                    self.report_armed(run, armed.as_ns());
                }
            }
            // The launch's own deadline is announced after Started.
            Report::Armed { effective_ns } if is_started => {
                if process.is_answer_awaited() {
                    self.report_armed(run, effective_ns);
                }
                // Done last, so that a promotion does not wait while a hundred threads are listed.
                if let Some(process) = &mut self.process {
                    process.watch_threads();
                }
            }
            Report::ArmRefused { deadline_ns } => {
                self.emit(Event::ArmRefused { run, deadline_ns });
            }
            Report::Suspended { .. } => {
                self.report_unreported_deadline();
                self.report_suspension();
            }
            Report::Armed { .. }
            | Report::Obstacle(_)
            | Report::LaunchTooLate
            | Report::SpawnFailed { .. }
            | Report::Exited { .. }
            | Report::Killed { .. } => {}
        }
    }

    /// Reports the end of a run, once nothing of it is left.
    fn finish_run(&mut self, has_children: bool) {
        let Some(process) = &mut self.process else {
            return;
        };
        let Some(end) = process.try_finish(has_children) else {
            return;
        };
        let (run, requested) = (process.run(), process.is_stop_requested());
        self.report_unreported_deadline();
        self.process = None;
        match end {
            Outcome::TooLate => self.refuse_start(StartRefusal::DeadlinePassed),
            Outcome::Exited(status) => {
                log_exit(run, status, requested);
                self.emit(Event::Exited {
                    run,
                    status,
                    at_ns: boot_now_ns(),
                    requested,
                });
            }
        }
    }

    /// A new connection replaces the old one: the sidecar was restarted.
    fn accept(&mut self) {
        while let Ok((stream, _)) = self.listener.accept() {
            match Connection::new(stream) {
                Ok(connection) => (self.connection, self.policy) = (Some(connection), None),
                Err(error) => {
                    log(
                        Level::Warn,
                        "failed to accept the sidecar",
                        &[("error", &error)],
                    );
                }
            }
        }
    }

    fn handle_commands(&mut self) {
        let Some(connection) = &mut self.connection else {
            return;
        };
        match connection.flush().and_then(|()| connection.receive()) {
            Ok(commands) => commands
                .into_iter()
                .for_each(|command| self.on_command(command)),
            Err(error) => self.disconnect(&error),
        }
    }

    fn on_command(&mut self, command: Command) {
        match command {
            Command::Hello => self.on_hello(),
            Command::Exit => self.begin_exit(),
            _ if self.refused_signal.is_some() => {}
            Command::Start { deadline_ns } => self.on_start(deadline_ns),
            Command::Arm { run, deadline_ns } => {
                self.on_arm(run, deadline_ns, true);
            }
            Command::Extend { run, deadline_ns } => {
                self.on_arm(run, deadline_ns, false);
                self.report_if_dying();
            }
            Command::Stop { run } => self.on_stop(run),
            Command::AskSuspension => {
                self.policy.get_or_insert_default();
                self.emit(Event::CanSuspend);
                self.report_suspension();
            }
            Command::AskObstacles => {}
            Command::SetSuspension(policy) => self.policy = Some(policy),
            Command::Resume { run, deadline_ns } => self.on_resume(run, deadline_ns),
        }
    }

    fn on_hello(&mut self) {
        if let Some(connection) = &mut self.connection {
            connection.enable_events();
        }
        let refusal = self.refused_signal.map(Event::CannotKill);
        self.emit(refusal.unwrap_or_else(|| self.state()));
        if let Some(termination) = self.termination {
            self.emit(termination.into());
        }
        self.report_suspension();
    }

    fn report_suspension(&mut self) {
        let event = self
            .process
            .as_ref()
            .and_then(AsteriskProcess::suspension_event);
        if let Some(event) = event.filter(|_| self.policy.is_some()) {
            self.emit(event);
        }
    }

    fn on_start(&mut self, deadline_ns: Option<u64>) {
        if self.process.is_some() {
            self.refuse_start(StartRefusal::AlreadyRunning);
        } else if deadline_ns.is_some_and(|at_ns| at_ns <= boot_now_ns()) {
            self.refuse_start(StartRefusal::DeadlinePassed);
        } else if self.is_exiting {
            self.refuse_start(StartRefusal::SpawnFailed);
        } else {
            self.start_process(deadline_ns.unwrap_or(0));
        }
    }

    fn start_process(&mut self, deadline_ns: u64) {
        // The time since boot exceeds every run ID of an earlier guard.
        let run = RunId(boot_now_ns().max(self.last_run.0 + 1));
        match AsteriskProcess::spawn(run, &self.options.command, deadline_ns) {
            Ok(process) => {
                self.last_run = run;
                self.process = Some(process);
            }
            Err(error) => {
                log_error(
                    Level::Error,
                    "failed to start a leash",
                    error.reason(),
                    &error,
                );
                self.refuse_start(StartRefusal::SpawnFailed);
            }
        }
    }

    fn on_arm(&mut self, run: RunId, deadline_ns: u64, is_answer_awaited: bool) {
        let policy = self.policy;
        let process = self.process.as_mut().filter(|process| process.run() == run);
        let is_forwarded = process.is_some_and(|process| {
            if process.is_suspended() && policy.is_none() {
                // This sidecar would never resume it.
                process.kill();
            }
            // An order to resume may be ahead of this one, so the leash judges.
            let is_in_time = process.is_suspended()
                || process.armed().check(deadline_ns, boot_now_ns()) != Verdict::Passed;
            is_in_time && process.arm(deadline_ns, policy.unwrap_or_default(), is_answer_awaited)
        });
        if !is_forwarded {
            self.emit(Event::ArmRefused { run, deadline_ns });
        }
    }

    fn on_resume(&mut self, run: RunId, deadline_ns: u64) {
        let policy = self.policy.unwrap_or_default();
        let process = self.process.as_mut().filter(|process| process.run() == run);
        if !process.is_some_and(|process| process.resume(deadline_ns, policy)) {
            self.emit(Event::ArmRefused { run, deadline_ns });
        }
    }

    /// The sidecar learns the latest deadline before it learns of the end.
    fn report_unreported_deadline(&mut self) {
        if let Some((run, deadline_ns)) = self
            .process
            .as_ref()
            .and_then(AsteriskProcess::unreported_deadline)
        {
            self.report_armed(run, deadline_ns);
        }
    }

    fn report_armed(&mut self, run: RunId, deadline_ns: u64) {
        if let Some(process) = &mut self.process {
            process.mark_reported(deadline_ns);
        }
        self.emit(Event::Armed { run, deadline_ns });
    }

    fn on_stop(&mut self, run: RunId) {
        match &mut self.process {
            Some(process) if process.run() == run => process.kill_on_request(),
            _ => self.emit(self.state()),
        }
    }

    fn begin_exit(&mut self) {
        self.is_exiting = true;
        if let Some(process) = &mut self.process {
            process.kill_on_request();
        }
    }

    fn enforce_deadlines(&mut self) {
        let now_ns = boot_now_ns();
        if let Some(process) = &mut self.process
            && !process.is_killed()
            && process
                .kill_at()
                .backup_kill_at_ns()
                .is_some_and(|at_ns| at_ns <= now_ns)
        {
            log(
                Level::Error,
                "the kernel timer missed the deadline, killing Asterisk",
                &[],
            );
            process.kill();
        }
        let is_grace_over = self.termination.is_some_and(|t| t.stop_at_ns() <= now_ns);
        if is_grace_over && !self.is_exiting {
            log(Level::Warn, "the grace period ends, killing Asterisk", &[]);
            self.begin_exit();
        }
    }

    fn state(&self) -> Event {
        let process = self.process.as_ref();
        Event::State {
            run: process.map(AsteriskProcess::run),
            pid: process.map_or(0, AsteriskProcess::pid),
            deadline_ns: process.map_or(0, |process| process.armed().as_ns()),
            terminating: self.termination.is_some(),
            boot_now_ns: boot_now_ns(),
        }
    }

    fn refuse_start(&mut self, reason: StartRefusal) {
        self.emit(Event::StartRefused { reason });
    }

    fn emit(&mut self, event: Event) {
        let outcome = self
            .connection
            .as_mut()
            .map_or(Ok(()), |connection| connection.send(event));
        if let Err(error) = outcome {
            self.disconnect(&error);
        }
    }

    fn disconnect(&mut self, error: &ConnectionError) {
        self.connection = None;
        log_error(Level::Warn, "lost the sidecar", error.reason(), error);
    }
}
