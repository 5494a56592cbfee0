//! What the report says of Asterisk beside its state: how it last ended, and what it lacks for the features in use.
//!
//! No failover waits for this: the core has acted before the guard has reaped the process.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use pbx_asterisk::local_files::{Findings, sounds};
use pbx_asterisk::missing_requirements;
use pbx_asterisk::sip_readiness::Inventory;
use pbx_asterisk_config::{Dialplan, LogChannel};
use pbx_core::{Epoch, Seat};
use pbx_crds::Reason;
use pbx_crds::asterisk_exit::AsteriskExit;
use pbx_crds::report::Problem;
use pbx_crds::status::AsteriskStatus;
use pbx_driver::GuardNote;
use pbx_guard::protocol::{ExitKind, RefusedSignal};
use pbx_guard::seed::not_copied;
use rustix::process::Signal;

use super::lifecycle::AsteriskLifecycle;
use crate::controller::context::Context;
use crate::controller::peer_message::PeerMessage;
use crate::state_store::history::History;

/// The findings, and what is known of the run that is ending.
#[derive(Default)]
pub(crate) struct AsteriskDiagnosis {
    last_exit: Option<AsteriskExit>,
    /// As of the last boot or reload. It is kept while Asterisk restarts, so that one lack causes one Event.
    missing: Vec<String>,
    /// Programs, sounds and the like that its files call for.
    pub(crate) local_files: Findings,
    /// The image's files that the container `seed` could not copy, with the cure.
    not_copied: Option<String>,
    /// The epoch under which the ending Asterisk served. The role is usually gone before its exit status is known.
    served_epoch: Option<Epoch>,
    /// The sidecar has told this Asterisk to end with its last call.
    is_draining: bool,
    /// Why the present guard starts no Asterisk.
    pub(crate) refused_signal: Option<RefusedSignal>,
}

impl AsteriskDiagnosis {
    pub(crate) fn last_exit(&self) -> Option<&AsteriskExit> {
        self.last_exit.as_ref()
    }

    /// The problem of a guard that could not end Asterisk.
    pub(crate) fn kill_problem(&self, context: &Context) -> Option<Problem> {
        let (node, signal) = (&context.config.node, self.refused_signal?.name());
        let remedy = if context.config.resource_namespace().is_some() {
            "set spec.asterisk.podSecurityContext.appArmorProfile to a profile that allows signals among a container's processes, \
             or to Unconfined, and keep runAsUser and runAsGroup; with SELinux or seccomp, change that policy"
        } else {
            "let AppArmor, SELinux or SystemCallFilter allow signals among the processes of pbx-ha-asterisk, and run systemctl \
             restart pbx-ha-asterisk there"
        };
        Some(Problem {
            reason: Reason::GuardCannotKill,
            message: format!(
                "{node} starts no Asterisk, which it could not stop for a failover: a security policy refuses {signal} there; {remedy}"
            ),
        })
    }

    /// For the report, which adds the state.
    pub(crate) fn status(&self, context: &Context, asterisk: &AsteriskLifecycle) -> AsteriskStatus {
        let booted = asterisk.booted();
        // Nothing would renew what a cold standby's last Asterisk lacked. The active tells of the same files.
        let is_known = booted.is_some() || !asterisk.supervisor.is_cold();
        let of_sounds = self.lacking_sounds(context);
        let lacks = self
            .missing
            .iter()
            .chain(&self.local_files.lacks)
            .chain(&of_sounds);
        let missing = self.not_copied.iter().chain(lacks.filter(|_| is_known));
        AsteriskStatus {
            version: booted.and_then(|booted| booted.version.clone()),
            last_exit: self.last_exit.clone(),
            missing: missing.cloned().collect(),
            ..AsteriskStatus::default()
        }
    }

    /// Any peer counts, so that the warning stays when this node takes over.
    fn lacking_sounds(&self, context: &Context) -> Option<String> {
        let own = self.local_files.sounds.as_ref()?;
        context.config.possible_peer_seats().find_map(|seat| {
            let of_peer = context.peer(seat)?.sounds;
            sounds::lack(own, &context.config.name_of(Seat(seat as u8)), &of_peer)
        })
    }

    /// Follows the guard's news up to the end of a run.
    pub(crate) fn on_guard(&mut self, context: &Context, history: &mut History, note: GuardNote) {
        match note {
            GuardNote::Draining => self.is_draining = true,
            GuardNote::Ending => {
                self.served_epoch = context.active_epoch;
                forget_pending_exit(context, history);
            }
            GuardNote::Exited {
                requested, status, ..
            } => {
                let served = self.served_epoch.take().or(context.active_epoch);
                let was_draining = std::mem::take(&mut self.is_draining);
                if !(requested || (was_draining && status == ExitKind::Code(0))) {
                    let log =
                        LogChannel::new(&context.config.file.asterisk.config_dir).last_lines();
                    self.record_exit(history, exit_of(status, log), served);
                }
            }
            GuardNote::Started | GuardNote::Idle => {
                self.served_epoch = None;
                self.is_draining = false;
                // The sidecar starts before `seed`, and the guard after it.
                let note = not_copied::read(&context.config.file.asterisk.defaults_dir);
                self.not_copied = note.map(|files| {
                    format!(
                        "the container seed could not copy these files of the image: {files}; add their group to \
                         spec.asterisk.podSecurityContext.supplementalGroups, or make them readable for all"
                    )
                });
            }
            GuardNote::Silent
            | GuardNote::CannotKill(_)
            | GuardNote::Terminating { .. }
            | GuardNote::Suspension(_) => {}
        }
    }

    fn record_exit(&mut self, history: &mut History, exit: AsteriskExit, served: Option<Epoch>) {
        if let Some(epoch) = served {
            let pending = (epoch.0.cast_signed(), exit.clone());
            history.set_pending_exit(Some(pending));
        }
        self.last_exit = Some(exit);
    }

    pub(crate) fn lacks_call_tracking(&self) -> bool {
        pbx_crds::status::untracked_calls(&self.missing).is_some()
    }

    /// Asterisk is fully booted, or has read its files again.
    pub(crate) fn check_requirements(
        &mut self,
        context: &Context,
        asterisk: &AsteriskLifecycle,
        inventory: Option<&Inventory>,
    ) {
        let (Some(inventory), Some(built_config), Some(booted)) =
            (inventory, asterisk.config.current(), asterisk.booted())
        else {
            return;
        };
        let version = booted.version.as_deref().unwrap_or_default();
        let settings = context.config.asterisk_settings();
        let mut missing =
            missing_requirements::missing(&settings, built_config, version, inventory);
        missing.extend(context.config.file.calls.contexts().filter_map(|(field, context)| {
            let dialplan = Dialplan::read(&built_config.snapshot.config_dir).ok()?;
            dialplan.lacks(context).then(|| {
                format!("the dialplan has no context [{context}], which {field} names: add it, with an extension s")
            })
        }));
        let known = &self.missing;
        for lack in missing.iter().filter(|lack| !known.contains(lack)) {
            tracing::warn!(lack, "Asterisk lacks something that a feature needs");
        }
        self.missing = missing;
    }
}

/// The active's Asterisk is ending: an earlier exit, after which it was restarted in place, is not the cause of what follows.
pub(crate) fn forget_pending_exit(context: &Context, history: &mut History) {
    if context.is_active() {
        history.set_pending_exit(None);
    }
}

/// Completes the history once it has the change that this node's exit caused.
pub(crate) fn tick_exit(context: &Context, history: &mut History) {
    if let Some(part) = history.attach_exit() {
        context.send_to_peers_repeatedly(&PeerMessage::LedgerPart(part));
    }
}

fn exit_of(status: ExitKind, log: Vec<String>) -> AsteriskExit {
    let mut exit = AsteriskExit {
        time: Time(Timestamp::now()),
        signal: None,
        exit_code: None,
        start_error: None,
        log,
    };
    match status {
        ExitKind::Code(code) => exit.exit_code = Some(code),
        ExitKind::Signal(number) => exit.signal = Some(signal_name(number)),
        ExitKind::SpawnError(errno) => {
            exit.start_error = Some(std::io::Error::from_raw_os_error(errno).to_string());
        }
    }
    exit
}

/// A signal that is rarely Asterisk's end has only its number.
fn signal_name(number: i32) -> String {
    const NAMES: [(Signal, &str); 13] = [
        (Signal::ABORT, "SIGABRT"),
        (Signal::BUS, "SIGBUS"),
        (Signal::FPE, "SIGFPE"),
        (Signal::HUP, "SIGHUP"),
        (Signal::ILL, "SIGILL"),
        (Signal::INT, "SIGINT"),
        (Signal::KILL, "SIGKILL"),
        (Signal::QUIT, "SIGQUIT"),
        (Signal::SEGV, "SIGSEGV"),
        (Signal::SYS, "SIGSYS"),
        (Signal::TERM, "SIGTERM"),
        (Signal::TRAP, "SIGTRAP"),
        (Signal::XCPU, "SIGXCPU"),
    ];
    let known = NAMES.iter().find(|(signal, _)| signal.as_raw() == number);
    known.map_or_else(|| number.to_string(), |(_, name)| (*name).to_owned())
}
