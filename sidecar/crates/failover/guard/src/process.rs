//! One run of Asterisk as the guard sees it: its leash, what is known of it, and its end.
//!
//! A run is over when the leash and Asterisk are reaped and no child of the guard is left: an
//! Asterisk that put itself into the background, or a program that it left behind, is killed too.

use std::ffi::OsString;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::process::{Command, Stdio};

use rustix::event::PollFlags;
use rustix::io::Errno;
use rustix::process::{Pid, Signal, WaitStatus, kill_process};
use thiserror::Error;

use crate::child::{exit_kind, kill_children, lower_priority, signal_descendants};
use crate::deadline::{Deadline, SuspendPolicy};
use crate::exit_detection::ExitWatch;
use crate::leash_link::{self, Order, Received, Report, receive_packet, send_packet};
use crate::log::{Level, log};
use crate::protocol::{Event, ExitKind, Obstacle, RunId};

/// Why no leash could be started.
#[derive(Debug, Error)]
pub(crate) enum SpawnError {
    #[error("failed to make the leash's socket")]
    Link(#[source] io::Error),
    #[error("failed to execute the leash; is /proc mounted?")]
    Execute(#[source] io::Error),
    #[error("failed to order the launch from the leash")]
    Launch,
}

impl SpawnError {
    pub(crate) fn reason(&self) -> &'static str {
        match self {
            Self::Link(_) => "Link",
            Self::Execute(_) => "Execute",
            Self::Launch => "Launch",
        }
    }
}

/// How a run ended, once it is certain.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    /// Asterisk was not started: the deadline had passed.
    TooLate,
    Exited(ExitKind),
}

/// Counts the deadlines sent to the leash and its in-order answers. `awaited` is the last one for which the sidecar expects a confirmation.
#[derive(Clone, Copy, Debug, Default)]
struct AckCounters {
    sent: u64,
    received: u64,
    awaited: u64,
}

impl AckCounters {
    fn is_awaited(self) -> bool {
        self.received < self.awaited
    }
}

/// Whether the guard has killed this run, and why.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum KillReason {
    None,
    /// Its deadline passed, or its leash could not be talked to.
    ByGuard,
    /// A stop was requested.
    Requested,
}

/// The leash's last word on a suspension.
#[derive(Clone, Copy, Debug)]
struct Suspension {
    deadline_ns: u64,
    limit: Deadline,
    is_traced: bool,
    /// The latest order to resume that the leash has not answered.
    resumed_until_ns: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct AsteriskProcess {
    run: RunId,
    leash: Pid,
    /// `None` once the leash closed it.
    link: Option<OwnedFd>,
    asterisk: Option<Pid>,
    /// `None` before Asterisk is executed, and once it was seen to end.
    exit_watch: Option<ExitWatch>,
    armed: Deadline,
    suspension: Option<Suspension>,
    /// What would explain a kill at the present deadline; `None` once that was told.
    obstacle: Option<Obstacle>,
    acks: AckCounters,
    /// The latest deadline reported to the sidecar.
    reported: Deadline,
    is_leash_reaped: bool,
    is_asterisk_reaped: bool,
    kill_reason: KillReason,
    is_kill_refused: bool,
    outcome: Option<Outcome>,
}

impl AsteriskProcess {
    /// Starts a leash and orders the launch. `deadline_ns` 0 leaves it unarmed.
    pub(crate) fn spawn(
        run: RunId,
        command: &[OsString],
        deadline_ns: u64,
    ) -> Result<Self, SpawnError> {
        let (link, leash_end) = leash_link::pair().map_err(|e| SpawnError::Link(e.into()))?;
        let leash = Command::new("/proc/self/exe")
            .arg0("pbx-guard")
            .args(["leash", "--"])
            .args(command)
            .stdin(Stdio::from(leash_end))
            .spawn()
            .map_err(SpawnError::Execute)?;
        let leash = Pid::from_child(&leash);
        if !send_packet(&link, Order::Launch { deadline_ns }) {
            // The closed link ends it as well; the loop reaps it.
            let _ = kill_process(leash, Signal::KILL);
            return Err(SpawnError::Launch);
        }
        Ok(Self {
            run,
            leash,
            link: Some(link),
            asterisk: None,
            exit_watch: None,
            armed: Deadline::UNARMED,
            suspension: None,
            obstacle: None,
            // The leash answers the deadline of its launch as any other.
            acks: AckCounters {
                sent: u64::from(deadline_ns != 0),
                ..AckCounters::default()
            },
            reported: Deadline::UNARMED,
            is_leash_reaped: false,
            is_asterisk_reaped: false,
            kill_reason: KillReason::None,
            is_kill_refused: false,
            outcome: None,
        })
    }

    pub(crate) fn run(&self) -> RunId {
        self.run
    }

    /// Asterisk's pid; 0 while it is not executed yet.
    pub(crate) fn pid(&self) -> u32 {
        self.asterisk
            .map_or(0, |pid| pid.as_raw_nonzero().get().cast_unsigned())
    }

    /// The deadline that the leash confirmed.
    pub(crate) fn armed(&self) -> Deadline {
        self.armed
    }

    /// When the kernel kills: at the deadline, or at the limit of a suspension.
    pub(crate) fn kill_at(&self) -> Deadline {
        self.suspension.map_or(self.armed, |it| it.limit)
    }

    pub(crate) fn is_suspended(&self) -> bool {
        self.suspension.is_some()
    }

    /// The event that tells of the suspension, unless an order to resume is on its way.
    pub(crate) fn suspension_event(&self) -> Option<Event> {
        let suspension = self.suspension.filter(|it| it.resumed_until_ns.is_none())?;
        Some(Event::Suspended {
            run: self.run,
            deadline_ns: suspension.deadline_ns,
            is_traced: suspension.is_traced,
        })
    }

    /// Why Asterisk was not suspended, once the kernel has killed the leash at the deadline. It is told once.
    pub(crate) fn take_obstacle(&mut self, now_ns: u64) -> Option<Obstacle> {
        let killed = Outcome::Exited(ExitKind::Signal(libc::SIGKILL));
        let is_killed_at_deadline = self.link.is_none()
            && self.suspension.is_none()
            && !self.is_stop_requested()
            && self.outcome.is_none_or(|it| it == killed)
            && self.armed.as_ns() <= now_ns;
        self.obstacle.take_if(|_| is_killed_at_deadline)
    }

    /// Stops or continues the programs that Asterisk has started: a script must not write to a shared database beside another active.
    pub(crate) fn signal_programs(&self, signal: Signal) {
        if let Some(asterisk) = self.asterisk {
            signal_descendants(signal, [self.leash, asterisk]);
        }
    }

    pub(crate) fn is_stop_requested(&self) -> bool {
        self.kill_reason == KillReason::Requested
    }

    /// The leash's socket and the events to poll for. A closed link wakes the guard at once; an unawaited confirmation is read with the next order.
    pub(crate) fn link(&self) -> Option<(BorrowedFd<'_>, PollFlags)> {
        let interest = if self.asterisk.is_none() || self.acks.is_awaited() {
            PollFlags::IN
        } else {
            PollFlags::RDHUP
        };
        self.link.as_ref().map(|link| (link.as_fd(), interest))
    }

    /// The descriptors that become readable when a thread of Asterisk ends.
    pub(crate) fn threads(&self) -> impl Iterator<Item = BorrowedFd<'_>> {
        self.exit_watch.iter().flat_map(ExitWatch::threads)
    }

    /// Starts watching Asterisk's threads, which is only worthwhile once it is armed.
    pub(crate) fn watch_threads(&mut self) {
        if let Some(exit_watch) = &mut self.exit_watch {
            exit_watch.attach();
        }
    }

    pub(crate) fn on_thread_ended(&mut self) {
        self.exit_watch.iter_mut().for_each(ExitWatch::detach);
    }

    /// Returns true, once, if the whole process is dying.
    pub(crate) fn take_dying(&mut self) -> bool {
        self.exit_watch.take_if(|it| it.is_dying()).is_some()
    }

    /// Forwards a deadline to the leash; false if it could not be sent.
    pub(crate) fn arm(
        &mut self,
        deadline_ns: u64,
        policy: SuspendPolicy,
        is_answer_awaited: bool,
    ) -> bool {
        self.send(
            Order::Arm {
                deadline_ns,
                policy,
            },
            is_answer_awaited,
        )
    }

    /// Forwards the order to resume; false if it could not be sent.
    pub(crate) fn resume(&mut self, deadline_ns: u64, policy: SuspendPolicy) -> bool {
        let is_sent = self.send(
            Order::Resume {
                deadline_ns,
                policy,
            },
            true,
        );
        if let Some(suspension) = self.suspension.as_mut().filter(|_| is_sent) {
            suspension.resumed_until_ns = Some(deadline_ns);
        }
        is_sent
    }

    fn send(&mut self, order: Order, is_answer_awaited: bool) -> bool {
        let is_sent = !self.is_killed()
            && self
                .link
                .as_ref()
                .is_some_and(|link| send_packet(link, order));
        self.acks.sent += u64::from(is_sent);
        if is_sent && is_answer_awaited {
            self.acks.awaited = self.acks.sent;
        }
        is_sent
    }

    /// Whether the leash's latest answer is awaited, or precedes an awaited one.
    pub(crate) fn is_answer_awaited(&self) -> bool {
        self.acks.received <= self.acks.awaited
    }

    /// Records that this deadline was reported to the sidecar.
    pub(crate) fn mark_reported(&mut self, deadline_ns: u64) {
        self.reported.raise(deadline_ns);
    }

    /// The confirmed deadline, if it was not reported to the sidecar yet.
    pub(crate) fn unreported_deadline(&self) -> Option<(RunId, u64)> {
        let is_unreported = self.armed.as_ns() > self.reported.as_ns();
        is_unreported.then(|| (self.run, self.armed.as_ns()))
    }

    /// The leash's next report, after noting what it says.
    pub(crate) fn next_report(&mut self) -> Option<Report> {
        match receive_packet(self.link.as_ref()?) {
            Received::Packet(report) => {
                self.apply_report(report);
                Some(report)
            }
            Received::Empty => None,
            Received::Closed => {
                self.link = None;
                // Usually dead already. A leash that cannot be talked to must not go on.
                self.kill();
                None
            }
        }
    }

    /// Notes that a process was reaped, if it belongs to this run.
    pub(crate) fn on_reaped(&mut self, pid: Pid, status: WaitStatus) {
        if pid == self.leash {
            self.is_leash_reaped = true;
        } else if Some(pid) == self.asterisk {
            self.is_asterisk_reaped = true;
            self.outcome
                .get_or_insert(Outcome::Exited(exit_kind(status)));
        }
    }

    /// Kills Asterisk and marks the exit as requested.
    pub(crate) fn kill_on_request(&mut self) {
        self.kill_reason = KillReason::Requested;
        self.kill();
    }

    /// Kills the leash; its death kills Asterisk, and the guard kills any remaining processes.
    pub(crate) fn kill(&mut self) {
        self.kill_reason = self.kill_reason.max(KillReason::ByGuard);
        if !self.is_leash_reaped {
            // Not reaped, so the pid is still the leash's.
            self.is_kill_refused |= kill_process(self.leash, Signal::KILL).is_err();
            self.lower_asterisk_priority();
        }
    }

    /// Lowers the dying Asterisk's priority. Freeing the memory and sockets of a hundred threads takes about ten milliseconds of CPU, just
    /// when the sidecars, their clients and any successor on this machine need it.
    fn lower_asterisk_priority(&self) {
        // Once the exit was reported, the pid may have been reused.
        if let Some(asterisk) = self.asterisk.filter(|_| self.outcome.is_none()) {
            lower_priority(asterisk);
        }
    }

    pub(crate) fn is_killed(&self) -> bool {
        self.kill_reason != KillReason::None
    }

    /// Whether the guard had to kill the leash, or an Asterisk that is left without it, and was not allowed to.
    pub(crate) fn is_kill_refused(&self) -> bool {
        self.is_kill_refused
    }

    /// Whether the leash is reaped, so that only leftover processes remain.
    pub(crate) fn is_ending(&self) -> bool {
        self.is_leash_reaped
    }

    /// Kills what the leash left behind, and returns how it ended once nothing is left. Call it
    /// after reaping (`has_children`: whether that left any) and after the last report.
    pub(crate) fn try_finish(&mut self, has_children: bool) -> Option<Outcome> {
        if !self.is_leash_reaped {
            return None;
        }
        let is_gone = !has_children || self.kill_leftovers();
        let killed = Outcome::Exited(ExitKind::Signal(libc::SIGKILL));
        (is_gone && !self.is_kill_refused).then(|| self.outcome.unwrap_or(killed))
    }

    /// Kills every child of the guard; true if none was left that it could kill, and Asterisk is
    /// not among those it could not.
    fn kill_leftovers(&mut self) -> bool {
        match kill_children() {
            Ok((reached, refused)) => {
                // A leash can die between starting Asterisk and reporting its pid.
                let may_be_asterisk = |pid: &Pid| self.asterisk.is_none_or(|it| it == *pid);
                self.is_kill_refused |=
                    self.outcome.is_none() && refused.iter().any(may_be_asterisk);
                reached.is_empty() && (self.asterisk.is_none() || self.is_asterisk_reaped)
            }
            // Without /proc only Asterisk's own pid is known. It is not reaped, so the pid has not been reused.
            Err(_) => match self.asterisk {
                Some(pid) if !self.is_asterisk_reaped => {
                    let killed = kill_process(pid, Signal::KILL);
                    self.is_kill_refused |= killed.is_err_and(|error| error != Errno::SRCH);
                    killed == Err(Errno::SRCH)
                }
                Some(_) => true,
                None => false,
            },
        }
    }

    fn apply_report(&mut self, report: Report) {
        match report {
            Report::LaunchTooLate => self.outcome = Some(Outcome::TooLate),
            Report::Spawned { pid } => {
                self.asterisk = Pid::from_raw(pid.cast_signed());
                self.exit_watch = self.asterisk.map(ExitWatch::new);
            }
            Report::SpawnFailed { errno } => self.finish(ExitKind::SpawnError(errno)),
            Report::Armed { effective_ns } => {
                self.acks.received += 1;
                if effective_ns > self.armed.as_ns() {
                    self.obstacle = Some(Obstacle::LeashLate);
                }
                self.armed.raise(effective_ns);
                self.suspension = None;
            }
            Report::Suspended {
                deadline_ns,
                limit_at_ns,
                is_traced,
            } => {
                let resumed_until_ns = self.suspension.and_then(|it| it.resumed_until_ns);
                self.suspension = Some(Suspension {
                    deadline_ns,
                    limit: Deadline::at(limit_at_ns),
                    is_traced,
                    resumed_until_ns: resumed_until_ns.filter(|until_ns| *until_ns > deadline_ns),
                });
            }
            Report::Obstacle(obstacle) => self.obstacle = Some(obstacle),
            Report::ArmRefused { .. } => self.acks.received += 1,
            Report::Exited { code } => self.finish(ExitKind::Code(code)),
            Report::Killed { signal } => self.finish(ExitKind::Signal(signal)),
        }
    }

    /// The leash reaped Asterisk, or never had one.
    fn finish(&mut self, kind: ExitKind) {
        self.is_asterisk_reaped = true;
        self.outcome = Some(Outcome::Exited(kind));
    }
}

/// Logs an exit, as a warning if it was not requested.
pub(crate) fn log_exit(run: RunId, status: ExitKind, requested: bool) {
    let level = if requested { Level::Info } else { Level::Warn };
    let status = format!("{status:?}");
    log(
        level,
        "Asterisk is gone",
        &[("run", &run.0), ("status", &status), ("asked", &requested)],
    );
}
