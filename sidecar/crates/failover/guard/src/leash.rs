//! The leash: the process between guard and Asterisk that the kernel kills at the deadline, and
//! Asterisk with it.
//!
//! Three mechanisms, none of which needs a process to act: the timer kills the leash; the leash's death kills Asterisk (`PR_SET_PDEATHSIG`); the
//! guard's death kills the leash. It is a process of its own because PID 1 is immune to its own timer, and so that any image of Asterisk
//! works. The guard's socket is its standard input. Any error ends the leash, so an armed Asterisk never runs on without a deadline.
//!
//! Shortly before the deadline the leash tries to suspend Asterisk (R17). Only when the kernel has confirmed that all threads stand does it move
//! the timer, to the limit. So a leash that does not run in time changes nothing: the kernel kills at the deadline.
//!
//! Until its first deadline Asterisk is a standby's, and gets no new request: see [`crate::standby_filter`].

use std::ffi::OsString;
use std::io;

use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;
use rustix::process::{Pid, Signal, getppid, kill_process, set_parent_process_death_signal};
use thiserror::Error;

use crate::child::{exit_kind, next_change, spawn_with_pdeathsig};
use crate::deadline::{Deadline, SuspendPolicy, Verdict};
use crate::leash_link::{Order, Received, Report, receive_packet, send_packet};
use crate::log::{Level, log_error};
use crate::memory::lock_memory;
use crate::protocol::{ExitKind, Obstacle};
use crate::schedule::raise_priority;
use crate::signals::Signals;
use crate::standby_filter::StandbyFilter;
use crate::thread_stop::{Method, ThreadStop};
use crate::timer::KillTimer;
use crate::{boot_now_ns, timespec_until};

/// While threads are being stopped: a thread that has ended untraced raises no signal.
const STOP_POLL_INTERVAL_NS: u64 = 1_000_000;

/// Threads that have not stopped after this time are looked at, so that the guard can say what has kept them.
const OBSTACLE_DELAY_NS: u64 = 10_000_000;

/// Why a leash failed before Asterisk exited.
#[derive(Debug, Error)]
pub enum LeashError {
    /// The parent-death signal could not be set, so Asterisk would outlive the guard.
    #[error("failed to set the leash's parent-death signal")]
    Tie(#[source] io::Error),
    /// The timer that enforces deadlines could not be created.
    #[error("failed to create the kill timer")]
    CreateTimer(#[source] io::Error),
    /// The kernel did not take a deadline.
    #[error("failed to set the kill timer")]
    SetTimer(#[source] io::Error),
    /// Asterisk's end could not be watched.
    #[error("failed to watch Asterisk's process")]
    Watch(#[source] io::Error),
    /// Waiting failed.
    #[error("failed to wait for orders")]
    Poll(#[source] io::Error),
    /// The guard is gone, or the leash was started by another process.
    #[error("no guard on standard input: a leash is started by the guard only")]
    GuardGone,
    /// SIGCONT has ended a suspension by SIGSTOP.
    #[error(
        "the suspended Asterisk was woken by SIGCONT, and is killed: let the guard use ptrace, which SIGCONT does not end"
    )]
    Woken,
}

impl LeashError {
    /// A stable name for the log.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Tie(_) => "Tie",
            Self::CreateTimer(_) => "CreateTimer",
            Self::SetTimer(_) => "SetTimer",
            Self::Watch(_) => "Watch",
            Self::Poll(_) => "Poll",
            Self::GuardGone => "GuardGone",
            Self::Woken => "Woken",
        }
    }
}

/// Runs the leash until Asterisk ends (or the kernel ends the leash).
pub fn run(command: &[OsString]) -> Result<(), LeashError> {
    take_name();
    raise_priority();
    // If the guard died before this, its end of the socket is closed, which `serve` sees.
    set_parent_process_death_signal(Some(Signal::KILL)).map_err(|e| LeashError::Tie(e.into()))?;
    let timer = KillTimer::new().map_err(LeashError::CreateTimer)?;
    let signals = Signals::block().map_err(LeashError::Watch)?;
    let mut leash = Leash {
        link: io::stdin(),
        timer,
        deadline: Deadline::UNARMED,
        policy: SuspendPolicy::default(),
        suspension: None,
        obstacle: None,
        filter: None,
    };
    match leash.launch(command)? {
        Some(asterisk) => leash.serve(asterisk, &signals),
        None => Ok(()),
    }
}

/// The name that `ps` shows. Where it cannot be set, neither can the one that closes the standby's filter.
fn take_name() {
    let _ = rustix::thread::set_name(c"pbx-leash");
}

struct Leash {
    link: io::Stdin,
    timer: KillTimer,
    deadline: Deadline,
    policy: SuspendPolicy,
    /// While Asterisk is suspended: when the kernel kills it, and how its threads were stopped.
    suspension: Option<(u64, Method)>,
    /// What was last reported to keep the threads from stopping before the present deadline.
    obstacle: Option<Obstacle>,
    /// Of an Asterisk that was started without a deadline.
    filter: Option<StandbyFilter>,
}

impl Leash {
    /// Waits for the order to launch and carries it out; `None`: the launch failed and was reported to the guard.
    fn launch(&mut self, command: &[OsString]) -> Result<Option<Pid>, LeashError> {
        let deadline_ns = self.wait_for_launch()?;
        if deadline_ns == 0 {
            // A standby that answers is better than none.
            let message = "cannot keep requests from the standby's Asterisk: allow the guard to call memfd_create";
            let report =
                |error: &io::Error| log_error(Level::Error, message, "StandbyFilter", error);
            self.filter = StandbyFilter::new().inspect_err(report).ok();
        } else {
            if self.deadline.check(deadline_ns, boot_now_ns()) == Verdict::Passed {
                self.report(Report::LaunchTooLate)?;
                return Ok(None);
            }
            self.set_timer(deadline_ns)?;
            self.report(Report::Armed {
                effective_ns: deadline_ns,
            })?;
        }
        let preload = self.filter.as_ref().map(StandbyFilter::variable);
        match spawn_with_pdeathsig(command, std::process::Stdio::null(), preload) {
            Ok(pid) => {
                self.report(Report::Spawned {
                    pid: pid.as_raw_nonzero().get().cast_unsigned(),
                })?;
                Ok(Some(pid))
            }
            Err(error) => {
                let errno = error.raw_os_error().unwrap_or(libc::EINVAL);
                self.report(Report::SpawnFailed { errno })?;
                Ok(None)
            }
        }
    }

    fn wait_for_launch(&self) -> Result<u64, LeashError> {
        loop {
            match receive_packet(&self.link) {
                Received::Packet(Order::Launch { deadline_ns }) => return Ok(deadline_ns),
                Received::Packet(Order::Arm { .. } | Order::Resume { .. }) | Received::Closed => {
                    return Err(LeashError::GuardGone);
                }
                Received::Empty => {
                    wait(&mut [PollFd::new(&self.link, PollFlags::IN)], None)?;
                }
            }
        }
    }

    /// Takes orders until Asterisk has ended, and reports how.
    fn serve(&mut self, asterisk: Pid, signals: &Signals) -> Result<(), LeashError> {
        let mut threads = ThreadStop::new(asterisk);
        lock_memory();
        loop {
            let mut ready = [
                PollFd::new(&self.link, PollFlags::IN),
                PollFd::new(signals, PollFlags::IN),
            ];
            wait(&mut ready, self.next_wakeup_ns())?;
            if !ready[1].revents().is_empty() {
                // The guard alone decides when Asterisk ends.
                let _ = signals.take();
                if let Some(end) = read_changes(asterisk, &mut threads) {
                    return self.report(end);
                }
            }
            if self.suspension.is_some() && threads.was_woken() {
                // The leash's end would kill it too, but only after the log.
                let _ = kill_process(asterisk, Signal::KILL);
                return Err(LeashError::Woken);
            }
            self.handle_orders(&mut threads)?;
            self.suspend_if_due(&mut threads)?;
        }
    }

    fn suspend_at_ns(&self) -> Option<u64> {
        let at_ns = self.policy.suspend_at_ns(self.deadline);
        at_ns.filter(|_| self.suspension.is_none())
    }

    fn next_wakeup_ns(&self) -> Option<u64> {
        let (at_ns, now_ns) = (self.suspend_at_ns()?, boot_now_ns());
        Some(if at_ns > now_ns {
            at_ns
        } else {
            now_ns + STOP_POLL_INTERVAL_NS
        })
    }

    /// A later deadline that comes before the last thread stands lets the others go again.
    fn suspend_if_due(&mut self, threads: &mut ThreadStop) -> Result<(), LeashError> {
        if self.suspension.is_some() {
            return Ok(());
        }
        if self
            .suspend_at_ns()
            .is_none_or(|at_ns| at_ns > boot_now_ns())
        {
            threads.release();
            return Ok(());
        }
        let Some(method) = threads.stop() else {
            return self.report_obstacle(threads);
        };
        // If the deadline has passed meanwhile, the timer has sent its signal, and nothing below is executed.
        let limit_at_ns = boot_now_ns().saturating_add(self.policy.limit_ns);
        self.timer.set(limit_at_ns).map_err(LeashError::SetTimer)?;
        self.suspension = Some((limit_at_ns, method));
        self.report_suspension(self.deadline.as_ns())
    }

    /// The kernel leaves the leash no last word, so the guard is told beforehand.
    fn report_obstacle(&mut self, threads: &ThreadStop) -> Result<(), LeashError> {
        let delay_ns = OBSTACLE_DELAY_NS.min(self.policy.lead_ns / 4);
        let is_due = self
            .suspend_at_ns()
            .is_some_and(|at_ns| at_ns + delay_ns <= boot_now_ns());
        if !is_due || self.obstacle > Some(Obstacle::ThreadLate) {
            return Ok(());
        }
        let obstacle = threads.obstacle();
        if self.obstacle.replace(obstacle) == Some(obstacle) {
            return Ok(());
        }
        self.report(Report::Obstacle(obstacle))
    }

    fn report_suspension(&self, deadline_ns: u64) -> Result<(), LeashError> {
        let Some((limit_at_ns, method)) = self.suspension else {
            return Ok(());
        };
        self.report(Report::Suspended {
            deadline_ns,
            limit_at_ns,
            is_traced: method == Method::Ptrace,
        })?;
        // The guard does not wake for reports that it has not asked for, but for this signal.
        let woken = getppid().map(|guard| kill_process(guard, Signal::CHILD));
        woken.and_then(Result::ok).ok_or(LeashError::GuardGone)
    }

    fn handle_orders(&mut self, threads: &mut ThreadStop) -> Result<(), LeashError> {
        loop {
            match receive_packet(&self.link) {
                Received::Packet(Order::Arm {
                    deadline_ns,
                    policy,
                }) => self.arm(deadline_ns, policy)?,
                Received::Packet(Order::Resume {
                    deadline_ns,
                    policy,
                }) => {
                    self.resume(deadline_ns, policy, threads)?;
                }
                Received::Packet(Order::Launch { .. }) | Received::Closed => {
                    return Err(LeashError::GuardGone);
                }
                Received::Empty => return Ok(()),
            }
        }
    }

    fn arm(&mut self, deadline_ns: u64, policy: SuspendPolicy) -> Result<(), LeashError> {
        let verdict = self.deadline.check(deadline_ns, boot_now_ns());
        if verdict == Verdict::Passed || self.suspension.is_some() {
            return self.report(Report::ArmRefused { deadline_ns });
        }
        if verdict == Verdict::Later {
            self.set_timer(deadline_ns)?;
        }
        self.policy = policy;
        self.report(Report::Armed {
            effective_ns: self.deadline.as_ns(),
        })
    }

    /// The timer has the new deadline before any thread runs.
    fn resume(
        &mut self,
        deadline_ns: u64,
        policy: SuspendPolicy,
        threads: &mut ThreadStop,
    ) -> Result<(), LeashError> {
        if self.suspension.is_none() {
            return self.arm(deadline_ns, policy);
        }
        if !policy.allows_resumption(deadline_ns, boot_now_ns()) {
            self.report(Report::ArmRefused { deadline_ns })?;
            return self.report_suspension(deadline_ns);
        }
        self.set_timer(deadline_ns)?;
        (self.policy, self.suspension) = (policy, None);
        // First, since a hundred threads that wake take the processor from the leash.
        self.report(Report::Armed {
            effective_ns: deadline_ns,
        })?;
        threads.release();
        Ok(())
    }

    fn set_timer(&mut self, deadline_ns: u64) -> Result<(), LeashError> {
        self.timer.set(deadline_ns).map_err(LeashError::SetTimer)?;
        if self.deadline == Deadline::UNARMED {
            // That opens the filter, before the deadline is confirmed and the promotion moves any traffic.
            take_name();
        }
        self.deadline.raise(deadline_ns);
        self.obstacle = None;
        Ok(())
    }

    fn report(&self, report: Report) -> Result<(), LeashError> {
        if send_packet(&self.link, report) {
            Ok(())
        } else {
            Err(LeashError::GuardGone)
        }
    }
}

/// Passes on what has become of Asterisk's threads; returns the report of its end, if it has ended.
fn read_changes(asterisk: Pid, threads: &mut ThreadStop) -> Option<Report> {
    while let Some((pid, status)) = next_change() {
        if pid == asterisk && (status.exited() || status.signaled()) {
            return Some(match exit_kind(status) {
                ExitKind::Code(code) | ExitKind::SpawnError(code) => Report::Exited { code },
                ExitKind::Signal(signal) => Report::Killed { signal },
            });
        }
        threads.on_status(pid, status);
    }
    None
}

fn wait(ready: &mut [PollFd<'_>], until_ns: Option<u64>) -> Result<(), LeashError> {
    match poll(ready, until_ns.map(timespec_until).as_ref()) {
        Ok(_) | Err(Errno::INTR) => Ok(()),
        Err(error) => Err(LeashError::Poll(error.into())),
    }
}
