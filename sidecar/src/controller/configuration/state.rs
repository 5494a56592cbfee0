//! Owns the three configurations of this node's Asterisk: the current one, the candidate and the previous one.
//!
//! Pure: events come in, [`ConfigAction`]s go out, and `reload.rs` carries them out. When a configuration is tried and when it is applied is decided by
//! the [`ConfigChange`].

use std::time::Duration;

use pbx_asterisk::BuiltConfig;
use pbx_asterisk::config_change::{
    ANNOUNCE_INTERVAL, ChangeAction, ChangeInputs, ConfigChange, MAX_KILLED_TRIALS, ReloadOutcome,
    ReloadVerdict, RunEnd,
};
use pbx_asterisk::config_watch::Digests;
use pbx_asterisk_config::{ACCEPT_FILE, ConfigError, NO_TRIAL_WORD, Port, needs_restart};
use pbx_core::{BootTime, Seat};
use pbx_crds::Reason;
use pbx_crds::report::Problem;

/// How long a new active puts off a reload while it recovers calls. A reload removes the dialplan that they are recovered with.
const RECOVERY_HOLD: Duration = Duration::from_secs(5);

/// The state machine's view of a built configuration. Tests implement it without files.
pub(crate) trait ConfigVersion: Clone {
    fn hash(&self) -> &str;
    /// Whether its owner wants it in spite of its errors.
    fn is_accepted(&self) -> bool;
    /// Whether its owner wants each node to reload it at once.
    fn skips_trial(&self) -> bool;
    /// Whether it is still on disk. One that is not in use makes room for the next that is written.
    fn exists(&self) -> bool;
    /// Why Asterisk would refuse a file of this configuration that it accepts in `running`.
    fn new_parse_error(&self, running: &Self) -> Option<String>;
    /// Why it would cut off phones that get through with `running`.
    fn listener_loss(&self, running: &Self, service: Option<&[Port]>) -> Option<String>;
    /// A difference from `running` that needs a restart of Asterisk.
    fn needs_restart(&self, running: &Self) -> Result<Option<String>, ConfigError>;
}

impl ConfigVersion for BuiltConfig {
    fn hash(&self) -> &str {
        &self.snapshot.hash
    }

    fn is_accepted(&self) -> bool {
        self.snapshot.is_accepted
    }

    fn skips_trial(&self) -> bool {
        self.snapshot.skips_trial
    }

    fn exists(&self) -> bool {
        self.snapshot.path.exists()
    }

    fn new_parse_error(&self, running: &Self) -> Option<String> {
        let refused = self.snapshot.newly_invalid(&running.snapshot);
        refused.map(|file| file.why.clone())
    }

    fn listener_loss(&self, running: &Self, service: Option<&[Port]>) -> Option<String> {
        self.snapshot.listener_loss(&running.snapshot, service)
    }

    fn needs_restart(&self, running: &Self) -> Result<Option<String>, ConfigError> {
        needs_restart(&running.snapshot, &self.snapshot)
    }
}

/// An action for the controller. It refers to [`ConfigState::current`] unless it names a hash.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ConfigAction {
    /// The first configuration is available, so Asterisk may start.
    AllowStart,
    /// This standby's Asterisk starts again, on trial: with the candidate, or first with the current files for the baseline.
    StartTrial,
    /// The start for the baseline is over.
    EndBaseline,
    /// The trial passed: announce that to the other nodes, which are waiting for it.
    Accept,
    /// The trial or reload failed, and the previous configuration is current again.
    RollBack,
    /// The trial was interrupted, and the previous configuration is current until the next one.
    Interrupt,
    /// Asterisk reads its files again.
    Reload,
    /// The active reloads all of the candidate that needs no restart.
    ReloadPart,
    /// Use the configuration at Asterisk's next start; the running process answers no SIP.
    UseAtNextStart,
    /// The configuration with this hash needs a restart, so the role moves to a standby that already runs it.
    Switchover {
        hash: String,
        /// The change that needs it.
        what: String,
    },
}

pub(crate) struct ConfigState<C = BuiltConfig> {
    node: String,
    current: Option<C>,
    candidate: Option<C>,
    /// The previous configuration, during a trial or reload.
    previous: Option<C>,
    /// Files that changed during a trial or reload. They wait for its end, whose verdict is not about them.
    queued: Option<Result<C, Problem>>,
    /// The hash of the candidate, if all of it that needs no restart is in the current configuration.
    partly_applied: Option<String>,
    /// The hash of a candidate that needs a restart, and the change that does.
    restart_reason: Option<(String, String)>,
    change: ConfigChange,
    is_reloading: bool,
    problem: Option<Problem>,
    /// It has started without files, as a server that joins does, and has had none since.
    awaits_files: bool,
    /// Why the last trial or reload failed. It is the problem again whenever the same files are built.
    rejection: Option<Problem>,
    /// Why the user's files are refused, while the candidate is the current configuration with new values. It outlasts that candidate's trial.
    refusal: Option<Problem>,
    /// The active to which the current configuration was last announced, and when.
    last_announced: Option<(Seat, BootTime)>,
    /// No reload begins before this.
    held_until: Option<BootTime>,
    /// How many builds have failed for a disk or for rights, which can be mended without a change of the files.
    io_failures: u64,
    /// The ports to which the Service leads, or is to lead. `None` if phones come without one.
    service_ports: Option<Vec<Port>>,
    /// The digests of the mounted folders at their last build.
    read_files: Digests,
    /// Those of the last build that was applied or refused.
    judged_files: Digests,
    /// The folders that the resource fills from ConfigMaps, once it has been read.
    config_map_folders: Option<Vec<String>>,
}

impl<C: ConfigVersion> ConfigState<C> {
    pub(crate) fn new(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            current: None,
            candidate: None,
            previous: None,
            queued: None,
            partly_applied: None,
            restart_reason: None,
            change: ConfigChange::default(),
            is_reloading: false,
            problem: None,
            awaits_files: false,
            rejection: None,
            refusal: None,
            last_announced: None,
            held_until: None,
            io_failures: 0,
            service_ports: None,
            read_files: Digests::new(),
            judged_files: Digests::new(),
            config_map_folders: None,
        }
    }

    pub(crate) fn service_ports(&self) -> Option<&[Port]> {
        self.service_ports.as_deref()
    }

    /// Returns whether the user's files are to be built again, since they may have been refused for the former ports.
    pub(super) fn set_service_ports(&mut self, ports: Option<Vec<Port>>) -> bool {
        let is_change = std::mem::replace(&mut self.service_ports, ports) != self.service_ports;
        is_change
            && self
                .problem()
                .is_some_and(|it| it.reason == Reason::ConfigRejected)
    }

    /// The mounted folders had these digests before the build that follows.
    pub(super) fn on_files_read(&mut self, digests: Digests) {
        self.read_files = digests;
    }

    pub(crate) fn set_config_map_folders(&mut self, folders: Vec<String>) {
        self.config_map_folders = Some(folders);
    }

    /// For the report, by which the operator tells whether a change is still under way. A Secret's digest would let a reader try passwords.
    pub(crate) fn judged_config_maps(&self) -> Option<Vec<String>> {
        let folders = self.config_map_folders.as_ref()?.iter();
        Some(
            folders
                .filter_map(|it| self.judged_files.get(it).cloned())
                .collect(),
        )
    }

    pub(crate) fn on_recovery_started(&mut self, now: BootTime) {
        self.held_until = Some(now.after(RECOVERY_HOLD));
    }

    pub(crate) fn on_recovery_ended(&mut self) {
        self.held_until = None;
    }

    /// The configuration that Asterisk has started with, or will.
    pub(crate) fn current(&self) -> Option<&C> {
        self.current.as_ref()
    }

    /// The configuration in effect: on the active, the previous one until its reload has finished.
    pub(crate) fn effective(&self, is_active: bool) -> Option<&C> {
        let previous = self.previous.as_ref();
        let previous = previous.filter(|_| is_active && self.is_reloading);
        previous.or(self.current.as_ref())
    }

    /// The current configuration, unless a trial or reload is in progress.
    pub(crate) fn settled(&self) -> Option<&C> {
        let is_settled = !self.is_on_trial() && !self.is_reloading;
        self.current.as_ref().filter(|_| is_settled)
    }

    /// The hash of changed files that are not in use.
    pub(super) fn candidate_hash(&self) -> Option<&str> {
        let (candidate, current) = self.candidate.as_ref().zip(self.current.as_ref())?;
        Some(candidate.hash()).filter(|hash| *hash != current.hash())
    }

    /// Whether the changed files that wait have to be built again.
    pub(super) fn is_candidate_gone(&self) -> bool {
        let queued = self.queued.as_ref().and_then(|it| it.as_ref().ok());
        let candidate = self.candidate_hash().and(self.candidate.as_ref());
        queued.or(candidate).is_some_and(|it| !it.exists())
    }

    /// Whether changed files wait, or are being tried or reloaded.
    pub(super) fn has_candidate(&self) -> bool {
        self.candidate_hash().is_some() || self.previous.is_some()
    }

    /// Whether the user's files are those in use, or were refused.
    pub(crate) fn has_nothing_to_apply(&self) -> bool {
        !self.has_candidate() && self.queued.is_none()
    }

    /// The change in the candidate that needs a restart, once that is known.
    pub(super) fn restart_reason(&self) -> Option<&str> {
        let (hash, what) = self.restart_reason.as_ref()?;
        (self.candidate_hash() == Some(hash)).then_some(what)
    }

    /// Why the newest files are not used.
    pub(crate) fn refusal(&self) -> Option<&str> {
        let problem = self
            .problem()
            .filter(|it| it.reason != Reason::ConfigWaiting || self.awaits_files)
            .filter(|_| self.queued.as_ref().is_none_or(Result::is_err));
        problem.map(|problem| &*problem.message)
    }

    /// The configuration to which a failed trial or reload returns.
    pub(crate) fn previous(&self) -> Option<&C> {
        self.previous.as_ref()
    }

    /// The previous and the current configuration, during a standby's trial.
    pub(crate) fn on_trial(&self) -> Option<(&C, &C)> {
        let pair = self.previous.as_ref().zip(self.current.as_ref());
        pair.filter(|_| self.is_on_trial())
    }

    /// A standby's Asterisk is on trial: it is not to take over.
    pub(crate) fn is_on_trial(&self) -> bool {
        self.change.is_on_trial()
    }

    /// Whether a reload is in progress.
    pub(super) fn is_reloading(&self) -> bool {
        self.is_reloading
    }

    /// The problem of the user's files.
    pub(crate) fn problem(&self) -> Option<&Problem> {
        self.problem.as_ref()
    }

    /// The problem with the user's files, if it leaves Asterisk without any configuration.
    pub(crate) fn fatal_problem(&self) -> Option<&Problem> {
        self.problem().filter(|_| self.current.is_none())
    }

    /// Grows with each failed build that is worth repeating.
    pub(super) fn io_failures(&self) -> u64 {
        self.io_failures
    }

    /// When [`ConfigState::on_tick`] has something to do.
    pub(crate) fn next_deadline(&self) -> Option<BootTime> {
        self.held_until.or(self.change.next_deadline())
    }

    /// When this standby next announces its configuration.
    pub(super) fn next_announcement_at(&self) -> Option<BootTime> {
        self.last_announced
            .map(|(_, at)| at.after(ANNOUNCE_INTERVAL))
    }

    /// Sets the first configuration. If that is a fallback, `problem` says what is wrong with the user's files.
    pub(crate) fn begin(&mut self, first: C, problem: Option<Problem>) {
        self.current = Some(first);
        self.problem = problem;
    }

    /// Takes a configuration built from the user's changed files.
    pub(super) fn on_built(&mut self, now: BootTime, built: C) -> Option<ConfigAction> {
        self.awaits_files = false;
        if self.previous.is_some() {
            self.queued = Some(Ok(built));
            return None;
        }
        (self.problem, self.queued, self.refusal) = (None, None, None);
        let Some(current) = &self.current else {
            self.current = Some(built);
            return Some(ConfigAction::AllowStart);
        };
        let (hash, running) = (built.hash(), current.hash());
        let listener_loss = || built.listener_loss(current, self.service_ports());
        if let Some(why) = built.new_parse_error(current).or_else(listener_loss) {
            tracing::error!(hash, why, "the changed configuration is not applied");
            self.problem = Some(rejected(hash, &why));
            self.candidate = None;
            self.change.on_files(now, running, running);
            return None;
        }
        tracing::info!(hash, running, "the configuration has changed");
        self.change.on_files(now, hash, running);
        self.partly_applied.take_if(|applied| applied != hash);
        self.restart_reason.take_if(|(known, _)| known != hash);
        let was_accepted = self.candidate.as_ref().is_some_and(C::is_accepted);
        if built.is_accepted() && !was_accepted {
            self.change.forget_rejection();
        } else if self.change.is_rejected(hash) {
            self.problem.clone_from(&self.rejection);
        }
        // Other sources can give the same files, with other warnings: a syntax error is corrected to what Asterisk had in its place.
        if hash == running {
            self.current = Some(built.clone());
        }
        self.candidate = Some(built);
        None
    }

    /// The user's files cannot be built.
    pub(super) fn on_build_failed(&mut self, error: &ConfigError) {
        let is_of_io = matches!(error, ConfigError::Read { .. } | ConfigError::Write { .. });
        self.io_failures += u64::from(is_of_io);
        self.awaits_files = matches!(error, ConfigError::NoFiles { .. })
            && (self.awaits_files || self.current.is_none());
        let reason = if self.awaits_files {
            Reason::ConfigWaiting
        } else {
            Reason::ConfigInvalid
        };
        self.problem = Some(Problem::new(reason, error.to_string()));
        self.queued = self.previous.as_ref().and(self.problem.clone()).map(Err);
    }

    /// Takes the current configuration with changed values, while the user's files are refused.
    pub(super) fn on_new_values(&mut self, now: BootTime, built: C) {
        if let Some(current) = &self.current {
            self.change.on_files(now, built.hash(), current.hash());
            self.candidate = Some(built);
            self.refusal.clone_from(&self.problem);
        }
    }

    /// Makes what `part_of` derives from the candidate and the running configuration the current one; returns whether there is such a part.
    /// The caller reloads Asterisk, and builds the candidate again.
    pub(super) fn apply_part(&mut self, part_of: impl FnOnce(&C, &C) -> Option<C>) -> bool {
        let both = self.candidate.as_ref().zip(self.current.as_ref());
        let part =
            both.filter(|(candidate, _)| self.partly_applied.as_deref() != Some(candidate.hash()));
        let Some((candidate, current)) = part else {
            return false;
        };
        // Also without such a part, since looking for one reads all files.
        self.partly_applied = Some(candidate.hash().to_owned());
        let Some(part) = part_of(candidate, current) else {
            return false;
        };
        self.previous = self.current.replace(part);
        true
    }

    /// A peer announced that it runs `hash` successfully.
    pub(crate) fn on_peer_verified(&mut self, now: BootTime, node: &str, hash: &str) {
        self.change.on_peer_verified(now, node, hash);
    }

    /// The peers that run `hash` successfully.
    pub(crate) fn verifiers(&self, hash: &str) -> impl Iterator<Item = &str> {
        self.change.verifiers(hash)
    }

    /// Asterisk has ended.
    pub(crate) fn on_exited(&mut self, end: RunEnd) {
        self.change.on_exited(end);
    }

    /// The Asterisk on trial, if any, cannot finish it.
    pub(crate) fn end_trial(&mut self, end: RunEnd) {
        self.change.end_trial(end);
    }

    /// A reload has started.
    pub(super) fn on_reload_started(&mut self) {
        self.is_reloading = true;
    }

    /// A reload has finished or failed.
    pub(super) fn on_reload_finished(
        &mut self,
        end: &ReloadOutcome,
        is_serving: bool,
    ) -> Option<ConfigAction> {
        self.is_reloading = false;
        // A manually requested reload does not affect the change.
        self.previous.as_ref()?;
        match end.evaluate(is_serving) {
            ReloadVerdict::Keep => {
                tracing::info!(?end, "the new configuration is applied by a reload");
                self.commit();
                None
            }
            ReloadVerdict::Retry => {
                tracing::warn!(
                    "another reload of Asterisk is still running: the new configuration waits for it"
                );
                self.problem = Some(Problem::new(
                    Reason::ConfigWaiting,
                    format!(
                        "the new configuration waits: another reload of Asterisk on {} has not ended; if it never does, ask for a switchover",
                        self.node
                    ),
                ));
                Some(ConfigAction::Reload)
            }
            ReloadVerdict::RollBack => self
                .roll_back(end.failure().unwrap_or_default())
                .then_some(ConfigAction::Reload),
        }
    }

    /// The action that is due. `fault` is the known fault of the configuration on trial, if any.
    pub(crate) fn on_tick(
        &mut self,
        now: BootTime,
        mut state: ChangeInputs,
        fault: Option<&str>,
    ) -> Option<ConfigAction> {
        self.held_until.take_if(|it| *it <= now || !state.is_active);
        state.is_busy |= self.held_until.is_some();
        match self.queued.take_if(|_| self.previous.is_none()) {
            Some(Ok(built)) => drop(self.on_built(now, built)),
            Some(Err(problem)) => self.problem = Some(problem),
            None => {}
        }
        // Asterisk would read the former files, and pass the trial with those.
        state.is_busy |= self.previous.is_none() && self.is_candidate_gone();
        if self.has_nothing_to_apply() {
            self.judged_files.clone_from(&self.read_files);
        }
        if let Some(action) = self.reload_without_trial(state) {
            return Some(action);
        }
        match self.change.on_tick(now, state) {
            Some(ChangeAction::StartBaseline) => {
                tracing::info!(
                    "this standby starts with the current configuration, to compare the new one with it"
                );
                Some(ConfigAction::StartTrial)
            }
            Some(ChangeAction::EndBaseline) => Some(ConfigAction::EndBaseline),
            Some(ChangeAction::StartTrial) => {
                let candidate = self.candidate.clone()?;
                let hash = candidate.hash();
                tracing::info!(hash, "this standby tries the new configuration");
                self.previous = self.current.replace(candidate);
                Some(ConfigAction::StartTrial)
            }
            Some(ChangeAction::Accept) => {
                self.commit();
                self.last_announced = None;
                Some(ConfigAction::Accept)
            }
            Some(ChangeAction::Interrupt) => {
                tracing::info!(
                    "the trial of the new configuration was interrupted: it will be repeated"
                );
                self.current = self.previous.take().or(self.current.take());
                Some(ConfigAction::Interrupt)
            }
            Some(ChangeAction::RollBack) if self.change.is_killed_too_often() => {
                let why = format!(
                    "its Asterisk was killed or told to stop in {MAX_KILLED_TRIALS} trials, perhaps for lack of memory"
                );
                self.roll_back(&why).then_some(ConfigAction::RollBack)
            }
            Some(ChangeAction::RollBack) if fault.is_none() && self.change.will_retry() => self
                .roll_back("its Asterisk stalled, perhaps for a silent name server or database, so the trial will be repeated")
                .then_some(ConfigAction::RollBack),
            Some(ChangeAction::RollBack) => self
                .roll_back(fault.unwrap_or("its Asterisk did not live with it"))
                .then_some(ConfigAction::RollBack),
            Some(ChangeAction::Apply) => self.apply(),
            Some(ChangeAction::UseAtNextStart) => {
                let candidate = self.candidate.clone()?;
                let hash = candidate.hash();
                tracing::info!(
                    hash,
                    "the active has no SIP transport: using the new configuration at its next start"
                );
                self.current = Some(candidate);
                self.commit();
                Some(ConfigAction::UseAtNextStart)
            }
            None => {
                self.report_if_overdue(now, state.is_active);
                None
            }
        }
    }

    /// The hash to announce to the peers, if an announcement is due; an empty one withdraws the last. `is_working`: whether this standby's Asterisk works with that configuration.
    pub(super) fn due_announcement(
        &mut self,
        now: BootTime,
        active: Seat,
        is_working: bool,
    ) -> Option<String> {
        let is_due = self
            .last_announced
            .is_none_or(|(to, at)| to != active || now.since(at) >= ANNOUNCE_INTERVAL);
        // Its last word no longer holds, and would bring it the role if the owner went back to those files.
        if self.change.is_on_trial() {
            return self.last_announced.take().map(|_| String::new());
        }
        let current = self.current.as_ref()?;
        if !is_due || !is_working {
            return None;
        }
        self.last_announced = Some((active, now));
        Some(current.hash().to_owned())
    }

    /// A standby reloads too, and so stays ready. What needs a restart gets its trial all the same.
    fn reload_without_trial(&mut self, state: ChangeInputs) -> Option<ConfigAction> {
        let hash = self
            .candidate_hash()
            .filter(|hash| !self.change.is_rejected(hash))?;
        let is_idle = state.is_booted
            && !state.is_busy
            && !state.has_no_sip
            && self.previous.is_none()
            && !self.is_on_trial();
        let candidate = self
            .candidate
            .as_ref()
            .filter(|it| it.skips_trial() && is_idle)?;
        if self.restart_reason().is_none() {
            let Some(restart) = candidate.needs_restart(self.current.as_ref()?).ok()? else {
                self.previous = self.current.replace(candidate.clone());
                return Some(ConfigAction::Reload);
            };
            self.restart_reason = Some((hash.to_owned(), restart));
            return state.is_active.then_some(ConfigAction::ReloadPart);
        }
        None
    }

    /// Applies the candidate on the active, after a standby has proven it.
    fn apply(&mut self) -> Option<ConfigAction> {
        let (candidate, current) = (self.candidate.clone()?, self.current.as_ref()?);
        let hash = candidate.hash().to_owned();
        match candidate.needs_restart(current) {
            Ok(None) => {
                tracing::info!(
                    hash,
                    "a standby has verified the new configuration: reloading Asterisk"
                );
                self.previous = self.current.replace(candidate);
                Some(ConfigAction::Reload)
            }
            Ok(Some(what)) => {
                tracing::info!(
                    hash,
                    what,
                    "the new configuration needs a restart: switching over"
                );
                self.restart_reason = Some((hash.clone(), what.clone()));
                Some(ConfigAction::Switchover { hash, what })
            }
            Err(error) => {
                tracing::error!(reason = error.reason(), %error, "cannot compare the configuration snapshots");
                self.change.on_failed();
                None
            }
        }
    }

    /// Accepts the current configuration and drops the previous one.
    fn commit(&mut self) {
        self.previous = None;
        self.problem = self.refusal.take();
        self.change.on_applied();
    }

    /// Restores the previous configuration; returns false if there is none.
    fn roll_back(&mut self, why: &str) -> bool {
        let Some(previous) = self.previous.take() else {
            return false;
        };
        let bad = self.current.replace(previous);
        let hash = bad.as_ref().map_or_default(ConfigVersion::hash);
        tracing::error!(hash, why, "the new configuration failed: rolling back");
        let why = format!(
            "{why}; see Asterisk's log on {}, and mend the files",
            self.node
        );
        self.rejection = Some(rejected(hash, &why));
        self.problem.clone_from(&self.rejection);
        self.partly_applied = None;
        self.change.on_failed();
        true
    }

    fn report_if_overdue(&mut self, now: BootTime, is_active: bool) {
        // During a reload, and before the first files, this reason has another cause.
        if self.previous.is_none() && !self.awaits_files {
            self.problem
                .take_if(|it| it.reason == Reason::ConfigWaiting);
        }
        let alone = self.change.awaits_absent_standby(now).filter(|_| is_active);
        if let Some(hash) = self.change.overdue(now).or(alone)
            && self.problem.is_none()
        {
            let others = "see the problems of the other nodes, and on servers without asterisk.managedDir save the same files on each";
            let why = if self.change.awaits_switchover() {
                "it needs a restart of Asterisk, which follows a switchover and may wait for the last call; to apply it now, run switchover --cancel and then switchover, by kubectl pbx or pbxctl, which says what becomes of the calls".to_owned()
            } else if let Some(what) = self.restart_reason() {
                format!(
                    "{what} needs a restart, and no standby runs it yet; {others}; to apply your other changes without a trial, take that one back first"
                )
            } else {
                format!(
                    "no standby runs it yet; {others}; to do without a trial, run kubectl pbx apply --no-trial (pbxctl with asterisk.managedDir), or add a file {ACCEPT_FILE} with the text `{hash} {NO_TRIAL_WORD}` to your files"
                )
            };
            self.problem = Some(Problem::new(
                Reason::ConfigWaiting,
                format!("configuration {hash} waits: {why}"),
            ));
        }
    }
}

fn rejected(hash: &str, why: &str) -> Problem {
    Problem::new(
        Reason::ConfigRejected,
        format!("configuration {hash} is not applied: {why}"),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);
    const STANDBY: ChangeInputs = ChangeInputs::STANDBY;
    const ACTIVE: ChangeInputs = ChangeInputs::ACTIVE;

    /// A configuration by its name; `!` at the end: a file is refused, `^`: it needs a start, `+`: it is accepted, `*`: without a trial, `?`: its folder is gone.
    #[derive(Clone, Debug, PartialEq, Eq)]
    struct FakeConfig(&'static str);

    impl ConfigVersion for FakeConfig {
        fn hash(&self) -> &str {
            self.0.trim_end_matches(['+', '*', '?'])
        }

        fn is_accepted(&self) -> bool {
            self.0.ends_with('+')
        }

        fn skips_trial(&self) -> bool {
            self.0.starts_with("gui") || self.0.ends_with('*')
        }

        fn exists(&self) -> bool {
            !self.0.ends_with('?')
        }

        fn new_parse_error(&self, _running: &Self) -> Option<String> {
            self.0.ends_with('!').then(|| "line 3 is wrong".to_owned())
        }

        fn listener_loss(&self, _running: &Self, _service: Option<&[Port]>) -> Option<String> {
            None
        }

        fn needs_restart(&self, _running: &Self) -> Result<Option<String>, ConfigError> {
            Ok(self.0.ends_with('^').then(|| "modules.conf".into()))
        }
    }

    fn at(seconds: u64) -> BootTime {
        NOW.after(Duration::from_secs(seconds))
    }

    fn with_old() -> ConfigState<FakeConfig> {
        let mut configs = ConfigState::new("pbx-a");
        assert_eq!(
            configs.on_built(NOW, FakeConfig("old")),
            Some(ConfigAction::AllowStart)
        );
        configs
    }

    /// An active that is reloading `new`, which a peer has proven.
    fn reloading() -> ConfigState<FakeConfig> {
        let mut configs = with_old();
        assert_eq!(configs.on_built(NOW, FakeConfig("new")), None);
        configs.on_peer_verified(NOW, "pbx-b", "new");
        assert_eq!(
            configs.on_tick(NOW, ACTIVE, None),
            Some(ConfigAction::Reload)
        );
        configs.on_reload_started();
        configs
    }

    fn reason(configs: &ConfigState<FakeConfig>) -> Option<&str> {
        configs.problem().map(|problem| problem.reason.as_str())
    }

    #[test]
    fn missing_files_are_awaited_at_the_start_and_a_mistake_later() {
        let error = ConfigError::NoFiles {
            path: "/etc/asterisk".into(),
        };
        let mut configs = ConfigState::new("pbx-a");
        configs.on_build_failed(&error);
        assert_eq!(reason(&configs), Some("ConfigWaiting"));
        assert!(configs.refusal().is_some());
        configs.on_built(NOW, FakeConfig("old"));
        configs.on_build_failed(&error);
        assert_eq!(reason(&configs), Some("ConfigInvalid"));
    }

    #[test]
    fn files_that_change_during_a_reload_are_applied_after_it_however_it_ends() {
        for end in [
            ReloadOutcome::Read,
            ReloadOutcome::Refused("no such thing".into()),
        ] {
            let mut configs = reloading();
            configs.on_built(NOW, FakeConfig("newer"));
            configs.on_reload_finished(&end, true);
            configs.on_peer_verified(at(1), "pbx-b", "newer");
            assert_eq!(
                configs.on_tick(at(1), ACTIVE, None),
                Some(ConfigAction::Reload)
            );
            assert_eq!(configs.current(), Some(&FakeConfig("newer")));
        }
    }

    #[test]
    fn files_whose_snapshot_is_gone_wait_until_they_are_built_again() {
        for (gone, again, action) in [
            ("new?", "new", ConfigAction::StartTrial),
            ("gui?", "gui", ConfigAction::Reload),
        ] {
            let mut configs = with_old();
            configs.on_built(NOW, FakeConfig(gone));
            assert_eq!(configs.on_tick(at(1), STANDBY, None), None);
            assert!(configs.is_candidate_gone());
            configs.on_built(at(2), FakeConfig(again));
            assert_eq!(configs.on_tick(at(3), STANDBY, None), Some(action));
        }
    }

    #[test]
    fn part_of_a_candidate_is_reloaded_once_and_the_rest_still_moves_the_role() {
        let mut configs = with_old();
        for is_first in [true, false] {
            configs.on_built(NOW, FakeConfig("new^"));
            configs.on_peer_verified(NOW, "pbx-b", "new^");
            let action = configs.on_tick(NOW, ACTIVE, None);
            assert!(matches!(action, Some(ConfigAction::Switchover { .. })));
            assert_eq!(
                configs.apply_part(|_, _| Some(FakeConfig("part"))),
                is_first
            );
            configs.on_reload_finished(&ReloadOutcome::Read, true);
            assert_eq!(configs.settled(), Some(&FakeConfig("part")));
        }
        configs.on_tick(at(121), ACTIVE, None);
        assert!(
            configs
                .problem()
                .unwrap()
                .message
                .contains("needs a restart")
        );
    }

    #[test]
    fn new_active_reloads_once_its_calls_are_recovered_or_after_five_seconds() {
        for has_ended in [true, false] {
            let mut configs = with_old();
            configs.on_recovery_started(NOW);
            configs.on_built(NOW, FakeConfig("gui"));
            assert_eq!(configs.on_tick(at(4), ACTIVE, None), None);
            assert_eq!(configs.next_deadline(), Some(at(5)));
            if has_ended {
                configs.on_recovery_ended();
            }
            let action = configs.on_tick(at(if has_ended { 4 } else { 5 }), ACTIVE, None);
            assert_eq!(action, Some(ConfigAction::Reload));
        }
    }

    #[test]
    fn files_without_a_trial_are_reloaded_in_any_role_unless_they_need_a_restart() {
        for (files, state, action) in [
            ("gui", ACTIVE, ConfigAction::Reload),
            ("gui", STANDBY, ConfigAction::Reload),
            ("gui^", ACTIVE, ConfigAction::ReloadPart),
            ("gui^", STANDBY, ConfigAction::StartTrial),
        ] {
            let mut configs = with_old();
            configs.on_built(NOW, FakeConfig(files));
            assert_eq!(configs.on_tick(NOW, state, None), Some(action));
        }
    }

    #[test]
    fn active_uses_old_config_until_reload_finishes() {
        let mut configs = reloading();
        assert_eq!(configs.effective(true), Some(&FakeConfig("old")));
        assert_eq!(configs.settled(), None);
        assert_eq!(configs.on_reload_finished(&ReloadOutcome::Read, true), None);
        assert_eq!(configs.effective(true), Some(&FakeConfig("new")));
        assert_eq!(configs.settled(), Some(&FakeConfig("new")));
        assert_eq!(configs.on_tick(at(60), ACTIVE, None), None);
    }

    /// The next start reads the new files, which another node has proven.
    #[test]
    fn demotion_during_reload_does_not_roll_back() {
        for end in [
            ReloadOutcome::AsteriskEnded,
            ReloadOutcome::Refused("shutting down".into()),
        ] {
            let mut configs = reloading();
            assert_eq!(configs.on_reload_finished(&end, false), None);
            assert_eq!(configs.current(), Some(&FakeConfig("new")));
            assert_eq!(configs.problem(), None);
        }
    }

    #[test]
    fn failed_reload_rolls_back_and_is_not_retried() {
        let mut configs = reloading();
        let end = ReloadOutcome::Refused("no such thing".into());
        assert_eq!(
            configs.on_reload_finished(&end, true),
            Some(ConfigAction::Reload)
        );
        assert_eq!(configs.current(), Some(&FakeConfig("old")));
        assert_eq!(reason(&configs), Some("ConfigRejected"));
        configs.on_reload_started();
        assert_eq!(configs.on_reload_finished(&ReloadOutcome::Read, true), None);
        configs.on_built(at(1), FakeConfig("new"));
        configs.on_peer_verified(at(31), "pbx-b", "new");
        assert_eq!(configs.on_tick(at(31), ACTIVE, None), None);
    }

    #[test]
    fn rejected_files_stay_reported_until_their_owner_accepts_them() {
        let mut configs = reloading();
        configs.on_reload_finished(&ReloadOutcome::Refused("no such thing".into()), true);
        configs.on_built(at(1), FakeConfig("new"));
        assert_eq!(reason(&configs), Some("ConfigRejected"));
        configs.on_built(at(2), FakeConfig("new+"));
        assert_eq!(configs.problem(), None);
        assert_eq!(
            configs.on_tick(at(2), ACTIVE, None),
            Some(ConfigAction::Reload)
        );
    }

    #[test]
    fn another_reload_under_way_is_waited_for() {
        let mut configs = reloading();
        assert_eq!(
            configs.on_reload_finished(&ReloadOutcome::Busy, true),
            Some(ConfigAction::Reload)
        );
        assert_eq!(configs.current(), Some(&FakeConfig("new")));
        assert_eq!(reason(&configs), Some("ConfigWaiting"));
        configs.on_reload_started();
        configs.on_reload_finished(&ReloadOutcome::Read, true);
        assert_eq!(configs.problem(), None);
    }

    #[test]
    fn manual_reload_does_not_affect_pending_config() {
        let mut configs = with_old();
        configs.on_built(NOW, FakeConfig("new"));
        configs.on_reload_started();
        let end = ReloadOutcome::Refused("no such thing".into());
        assert_eq!(configs.on_reload_finished(&end, true), None);
        assert_eq!(
            (configs.current(), configs.problem()),
            (Some(&FakeConfig("old")), None)
        );
        assert_eq!(
            configs.on_tick(NOW, STANDBY, None),
            Some(ConfigAction::StartTrial)
        );
    }

    /// A standby promoted during its trial keeps the candidate and still awaits the verdict.
    #[test]
    fn a_promotion_in_the_middle_of_a_trial_ends_it_by_its_verdict() {
        let mut configs = with_old();
        configs.on_built(NOW, FakeConfig("new"));
        assert_eq!(
            configs.on_tick(NOW, STANDBY, None),
            Some(ConfigAction::StartTrial)
        );
        assert_eq!(
            configs.on_trial(),
            Some((&FakeConfig("old"), &FakeConfig("new")))
        );
        configs.on_exited(RunEnd::Stopped);
        assert_eq!(configs.on_tick(at(1), ACTIVE, None), None);
        assert_eq!(configs.effective(true), Some(&FakeConfig("new")));
        let unhealthy = ChangeInputs {
            is_unhealthy: true,
            ..ACTIVE
        };
        let action = configs.on_tick(at(4), unhealthy, Some("no phone is answered"));
        assert_eq!(action, Some(ConfigAction::RollBack));
        assert_eq!(configs.current(), Some(&FakeConfig("old")));
        let message = &configs.problem().unwrap().message;
        assert!(message.contains("no phone is answered"), "{message}");
    }

    #[test]
    fn a_change_that_needs_a_restart_moves_the_role_and_changes_nothing_here() {
        let mut configs = with_old();
        configs.on_built(NOW, FakeConfig("new^"));
        configs.on_peer_verified(NOW, "pbx-b", "new^");
        let action = configs.on_tick(NOW, ACTIVE, None);
        let hash = "new^".to_owned();
        assert_eq!(
            action,
            Some(ConfigAction::Switchover {
                hash,
                what: "modules.conf".into(),
            })
        );
        assert_eq!(configs.current(), Some(&FakeConfig("old")));
    }

    #[test]
    fn unparsable_config_gets_no_trial() {
        let mut configs = with_old();
        assert_eq!(configs.on_built(NOW, FakeConfig("new!")), None);
        assert_eq!(reason(&configs), Some("ConfigRejected"));
        assert_eq!(configs.fatal_problem(), None);
        assert_eq!(configs.on_tick(at(60), STANDBY, None), None);
        configs.on_built(at(61), FakeConfig("old"));
        assert_eq!(configs.problem(), None);
    }

    #[test]
    fn new_values_are_applied_while_the_files_stay_refused() {
        let mut configs = with_old();
        configs.on_built(NOW, FakeConfig("new!"));
        configs.on_new_values(NOW, FakeConfig("values"));
        configs.on_peer_verified(NOW, "pbx-b", "values");
        configs.on_tick(NOW, ACTIVE, None);
        configs.on_reload_started();
        configs.on_reload_finished(&ReloadOutcome::Read, true);
        assert_eq!(configs.settled(), Some(&FakeConfig("values")));
        assert_eq!(reason(&configs), Some("ConfigRejected"));
    }

    #[test]
    fn a_standby_withdraws_its_word_when_it_tries_other_files() {
        let mut configs = with_old();
        configs.due_announcement(NOW, Seat(1), true).unwrap();
        configs.on_built(NOW, FakeConfig("new"));
        assert_eq!(
            configs.on_tick(NOW, ChangeInputs::STANDBY, None),
            Some(ConfigAction::StartTrial)
        );
        assert_eq!(
            configs.due_announcement(NOW, Seat(1), false).as_deref(),
            Some("")
        );
        assert_eq!(configs.due_announcement(at(9), Seat(1), true), None);
    }

    #[test]
    fn config_is_announced_to_new_active_at_once_then_periodically() {
        let mut configs = with_old();
        assert_eq!(
            configs.due_announcement(NOW, Seat(1), false),
            None,
            "its Asterisk does not work"
        );
        assert_eq!(
            configs.due_announcement(NOW, Seat(1), true).as_deref(),
            Some("old")
        );
        assert_eq!(configs.due_announcement(at(7), Seat(1), true), None);
        assert_eq!(
            configs.due_announcement(at(7), Seat(2), true).as_deref(),
            Some("old")
        );
        assert_eq!(configs.next_announcement_at(), Some(at(15)));
        assert_eq!(
            configs.due_announcement(at(15), Seat(2), true).as_deref(),
            Some("old")
        );
    }

    #[test]
    fn active_without_a_standby_names_the_way_out_which_holds_for_one_change() {
        let mut configs = with_old();
        configs.on_built(NOW, FakeConfig("new"));
        configs.on_tick(at(19), ACTIVE, None);
        assert_eq!(reason(&configs), None);
        configs.on_tick(at(20), ACTIVE, None);
        assert!(
            configs
                .problem()
                .unwrap()
                .message
                .contains("`new no-trial`")
        );
        configs.on_built(at(21), FakeConfig("new*"));
        assert_eq!(
            configs.on_tick(at(21), ACTIVE, None),
            Some(ConfigAction::Reload)
        );
        configs.on_reload_finished(&ReloadOutcome::Read, true);
        configs.on_built(at(22), FakeConfig("newer"));
        assert_eq!(configs.on_tick(at(23), ACTIVE, None), None);
        assert_eq!(reason(&configs), None);
    }

    #[test]
    fn waiting_ends_when_a_standby_appears_or_the_change_is_undone() {
        let mut configs = with_old();
        configs.on_built(NOW, FakeConfig("new"));
        configs.on_tick(at(20), ACTIVE, None);
        configs.on_peer_verified(at(21), "pbx-b", "old");
        configs.on_tick(at(21), ACTIVE, None);
        assert_eq!(reason(&configs), None);
        configs.on_tick(at(62), ACTIVE, None);
        assert_eq!(reason(&configs), None);
        configs.on_tick(at(63), ACTIVE, None);
        assert_eq!(reason(&configs), Some("ConfigWaiting"));
        configs.on_built(at(121), FakeConfig("old"));
        configs.on_tick(at(300), ACTIVE, None);
        assert_eq!(reason(&configs), None);
    }

    #[test]
    fn build_that_a_full_disk_has_failed_is_repeated_and_ends_the_problem() {
        let mut configs = with_old();
        configs.on_build_failed(&ConfigError::InvalidBundle);
        assert_eq!(configs.io_failures(), 0);
        configs.on_build_failed(&ConfigError::Write {
            path: "/run".into(),
            source: std::io::ErrorKind::StorageFull.into(),
        });
        assert_eq!(
            (configs.io_failures(), reason(&configs)),
            (1, Some("ConfigInvalid"))
        );
        configs.on_built(NOW, FakeConfig("new"));
        assert_eq!(reason(&configs), None);
    }
}
