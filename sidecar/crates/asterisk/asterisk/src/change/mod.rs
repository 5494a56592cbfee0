//! Which files this node's Asterisk uses, and how it gets to changed ones: a standby tries them, and then the active applies them.
//! A pure state machine. Each node has one, and all see the same files.
//!
//! ```text
//!  Unconfigured ◄──► Building ◄──► Steady ◄──► Reloading            the active, once a standby has announced the files
//!                                  ▲ ▲  │
//!                           passed │ │  └► Withdrawing ──► Baseline or Trial          a standby
//!                                  └─┼───────────────────────────┤
//!                                    └────────── Outdated ◄──────┘ failed or interrupted
//! ```
//!
//! - Snapshots are built and deleted only in the phase `Building`, and never those that are [held](Change::held). So what is used is on disk.
//! - Untried files are linked only after the core has confirmed that this node is not taking over, and the node is ready again only once their
//!   Asterisk has passed or has ended. So no promotion meets them.
//! - A trial compares Asterisk's errors with those of a start with the running files, the *baseline*. A standby that has seen no such start (it is
//!   cold, or its sidecar has restarted) makes one first.
//! - Standbys try files in the order of their seats, so that one can always take over.
//! - A node's first configuration has had no trial, and may be the very one that the others have refused. If it has errors or does not start, the node asks for theirs,
//!   and tries its own against that. A cold standby cannot know, and asks only when the active waits for that very configuration.
//! - A standby may have missed the last good edit, since it was away or a bad one followed at once. While it refuses the user's files, the active's
//!   configuration therefore becomes its edit.
//!
//! `signals.rs` has the inputs and outputs, `edit.rs` the files that wait, `run.rs` the verdict on a start, and `peers.rs` the nodes' words.

mod edit;
mod peers;
mod run;
mod signals;
#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;

use std::time::Duration;

use pbx_asterisk_config::ChangeNeed;
use pbx_core::BootTime;
use pbx_crds::Reason;
use pbx_crds::backoff::Backoff;
use pbx_crds::report::Problem;

pub use self::edit::rejected;
use self::edit::{Edit, MAX_KILLED_TRIALS, Part, Standing};
use self::peers::Peers;
use self::run::{Run, Verdict};
pub use self::signals::{
    Action, Asterisk, Built, Candidate, Config, Facts, Files, Health, Load, Order, Permit, Role,
    RunEnd, Scope,
};
use crate::reloads::ReloadOutcome;

/// How long a standby waits for each standby before it: one trial and its announcement.
const TRIAL_STAGGER: Duration = Duration::from_secs(40);
/// A move that was refused is asked for again after this time.
const SWITCHOVER_RETRY: Duration = Duration::from_secs(30);
/// How often a renewal looks for its moment, and how long an answer holds.
const SURVEY_INTERVAL: Duration = Duration::from_secs(1);
/// How long a new active puts off a reload while it recovers calls. A reload removes the dialplan that they are recovered with.
const RECOVERY_HOLD: Duration = Duration::from_secs(5);
/// After the core has refused a withdrawal. Its promotion is known by then.
const WITHDRAWAL_RETRY: Duration = Duration::from_secs(1);
/// An order to the core is repeated after this time, since a full queue drops it.
const ORDER_RETRY: Duration = Duration::from_secs(5);
/// A node without any configuration looks for one this often.
const FIRST_RETRY: Duration = Duration::from_secs(3);
/// After a build that a disk or rights have failed.
const BUILD_RETRY: Duration = Duration::from_secs(15);
/// Peers offer nothing while their Asterisk boots or is faulty, so they are asked again after these pauses.
const ASKING_PAUSES: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(5));

/// The state machine.
#[derive(Debug)]
pub struct Change<C> {
    node: String,
    phase: Phase<C>,
    /// The configuration that Asterisk uses outside a trial.
    running: Option<C>,
    trust: Trust,
    edit: Option<Edit<C>>,
    /// Why the user's files were refused without a trial.
    refusal: Option<Problem>,
    /// When the user's files are to be built.
    build_at: Option<BootTime>,
    /// No trial or reload begins before this.
    held_until: Option<BootTime>,
    is_reload_asked: bool,
    peers: Peers,
}

#[derive(Debug)]
enum Phase<C> {
    /// There is no configuration.
    Unconfigured,
    /// Asterisk uses the running configuration.
    Steady,
    /// The same, while the owner of the snapshots has an order.
    Building(Order<C>),
    /// This standby is no longer ready, and the core has yet to say whether that came in time.
    Withdrawing { since: BootTime, is_confirmed: bool },
    /// Asterisk starts with the running configuration, for a trial to be compared with.
    Baseline(Run),
    /// Asterisk starts with the edit.
    Trial(Run),
    /// Asterisk has read other files than the running ones. A standby's is stopped, and the active's reloaded.
    Outdated { stop_at: BootTime },
    /// Asterisk reads the running configuration. `is_blocked`: another reload has not ended.
    Reloading { reload: Reload<C>, is_blocked: bool },
}

/// What a reload is for.
#[derive(Debug)]
enum Reload<C> {
    /// The edit, which has replaced `before`.
    Edit { before: C },
    /// A part of it.
    Part { before: C },
    /// Files that need no verdict.
    Again,
}

/// Whether other nodes may rely on the running configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Trust {
    Untried,
    /// The peers are asked for theirs at this time, and were asked so often before.
    Doubted {
        ask_at: BootTime,
        asked: u32,
    },
    Trusted,
}

/// What others read.
impl<C: Config> Change<C> {
    /// `node` is this node's name.
    pub fn new(node: &str) -> Self {
        Self {
            node: node.to_owned(),
            phase: Phase::Unconfigured,
            running: None,
            trust: Trust::Untried,
            edit: None,
            refusal: None,
            build_at: None,
            held_until: None,
            is_reload_asked: false,
            peers: Peers::default(),
        }
    }

    /// The configuration that Asterisk has read, or is to.
    pub fn current(&self) -> Option<&C> {
        (self.on_trial().map(|(_, edit)| edit)).or(self.running.as_ref())
    }

    /// The configuration in effect: on the active, the previous one until its reload has ended.
    pub fn effective(&self, is_active: bool) -> Option<&C> {
        let previous = self.previous().filter(|_| is_active);
        previous.or(self.current())
    }

    /// The current configuration, unless Asterisk is getting to it by a trial or a reload.
    pub fn settled(&self) -> Option<&C> {
        let is_settled = matches!(self.phase, Phase::Steady | Phase::Building(_));
        self.running.as_ref().filter(|_| is_settled)
    }

    /// The configuration that a restarted sidecar is to go on with. A trial may begin in the very step that has brought the trust.
    pub fn to_record(&self) -> Option<&C> {
        let is_withdrawing = matches!(self.phase, Phase::Withdrawing { .. });
        let running = self.running.as_ref().filter(|_| is_withdrawing);
        self.settled().or(running).filter(|_| self.is_trusted())
    }

    /// The configuration to which a failed trial or reload returns.
    pub fn previous(&self) -> Option<&C> {
        match &self.phase {
            Phase::Trial(_) => self.running.as_ref(),
            Phase::Reloading {
                reload: Reload::Edit { before } | Reload::Part { before },
                ..
            } => Some(before),
            _ => None,
        }
    }

    /// The running configuration and the edit, during a trial.
    pub fn on_trial(&self) -> Option<(&C, &C)> {
        let edit = self.edit.as_ref().map(|it| &it.files.config);
        (self.running.as_ref().zip(edit)).filter(|_| matches!(self.phase, Phase::Trial(_)))
    }

    /// The configurations that must stay on disk. There are at most two.
    pub fn held(&self) -> impl Iterator<Item = &C> {
        let edit = self.edit.as_ref().map(|it| &it.files.config);
        self.running.iter().chain(edit)
    }

    /// Whether this standby tries files, or is on its way to or from that.
    pub fn is_on_trial(&self) -> bool {
        matches!(
            self.phase,
            Phase::Withdrawing { .. }
                | Phase::Baseline(_)
                | Phase::Trial(_)
                | Phase::Outdated { .. }
        )
    }

    /// Whether this standby's Asterisk was started for a trial or its baseline.
    pub fn is_trying(&self) -> bool {
        matches!(self.phase, Phase::Baseline(_) | Phase::Trial(_))
    }

    /// Whether the files allow this node to take over. `is_log_unread`: Asterisk has booted, and its errors are not known yet.
    pub fn may_serve(&self, is_log_unread: bool) -> bool {
        let is_in_doubt = match self.trust {
            Trust::Untried => is_log_unread,
            Trust::Doubted { asked, .. } => asked == 0,
            Trust::Trusted => false,
        };
        !self.is_on_trial() && !is_in_doubt
    }

    /// Whether this node may offer the running configuration to others.
    pub fn is_trusted(&self) -> bool {
        self.trust == Trust::Trusted
    }

    /// Whether changed files wait, have failed, or are being tried or reloaded.
    pub fn has_edit(&self) -> bool {
        self.edit.is_some()
    }

    /// Whether the user's files are known, and are those in use or were refused without a trial.
    pub fn has_nothing_to_apply(&self, now: BootTime) -> bool {
        let is_building = matches!(self.phase, Phase::Building(Order::Files { .. }));
        !self.has_edit() && !is_building && self.build_at.is_none_or(|at| now < at)
    }

    /// The change that needs a restart, once only that keeps the edit from being used.
    pub fn restart_reason(&self) -> Option<&str> {
        let has_more = matches!(self.phase, Phase::Building(Order::Part { .. }));
        self.edit.as_ref().filter(|_| !has_more)?.restart_reason()
    }

    /// Whether a new certificate only waits for a moment at which a move would cut no call.
    pub fn awaits_renewal(&self) -> bool {
        self.edit.as_ref().is_some_and(Edit::awaits_renewal)
    }

    /// Why the newest files are not used, if waiting does not help.
    pub fn refusal(&self) -> Option<&Problem> {
        let rejection = self.edit.as_ref().and_then(Edit::rejection);
        rejection.or(self.refusal.as_ref())
    }

    /// The same, or what they have been waiting for too long.
    pub fn problem(&self, now: BootTime, is_active: bool) -> Option<Problem> {
        if let Some(refusal) = self.refusal() {
            return Some(refusal.clone());
        }
        if matches!(self.phase, Phase::Reloading { is_blocked, .. } if is_blocked) {
            let message = format!(
                "the new configuration waits: another reload of Asterisk on {} has not ended; if it never does, ask for a switchover",
                self.node
            );
            return Some(Problem::new(Reason::ConfigWaiting, message));
        }
        self.settled()?;
        let is_alone = is_active && self.peers.are_absent(now);
        self.edit.as_ref()?.waiting_problem(now, is_alone)
    }

    /// The peers that run `hash` successfully.
    pub fn verifiers<'a>(&'a self, hash: &'a str) -> impl Iterator<Item = &'a str> {
        self.peers.running(hash)
    }

    /// When [`Self::on_tick`] next has something to do. Limits of many seconds are left out.
    pub fn next_deadline(&self, now: BootTime) -> Option<BootTime> {
        let of_phase = match &self.phase {
            Phase::Baseline(run) | Phase::Trial(run) => Some(run.next_deadline()),
            _ => None,
        };
        let of_trust = match self.trust {
            Trust::Doubted { ask_at, .. } => Some(ask_at),
            _ => None,
        };
        let (build, word) = (self.build_at, self.peers.next_turn());
        let all = [of_phase, of_trust, build, word, self.held_until];
        all.into_iter().flatten().filter(|at| *at > now).min()
    }
}

/// Events. [`Change::on_tick`] must follow each, until it has no more to do.
impl<C: Config> Change<C> {
    /// The user's files are to be built: for the first time, or since they have changed.
    pub fn on_files_changed(&mut self, now: BootTime) {
        self.build_at = Some(now);
    }

    /// The answer to [`Action::Build`].
    pub fn on_built(&mut self, now: BootTime, built: Built<C>) -> Option<Action<C>> {
        let order = std::mem::replace(&mut self.phase, Phase::Steady);
        let is_of_peers = matches!(order, Phase::Building(Order::OfPeers { .. }));
        match built {
            // A node that has been promoted meanwhile keeps what it serves with.
            Built::Base { .. } if is_of_peers && self.is_trusted() => {}
            Built::Base {
                config,
                is_tried,
                is_asterisk_outdated,
                files,
            } => {
                (self.running, self.edit) = (Some(config), None);
                if is_tried {
                    self.trust = Trust::Trusted;
                }
                if is_asterisk_outdated {
                    self.phase = Phase::Outdated { stop_at: now };
                }
                // `files` are then earlier ones than those that were refused.
                if !is_of_peers || self.refusal.is_none() {
                    self.take_files(now, files);
                }
            }
            Built::Files(files) => self.take_files(now, files),
            Built::OfActive(candidate) => {
                self.refusal = self.refusal().cloned();
                self.take_candidate(now, Some(candidate));
            }
            Built::Part(part) => {
                tracing::info!("reloading Asterisk with all changes that need no more than that");
                let before = self.running.replace(part)?;
                return Some(self.reload(Reload::Part { before }));
            }
            Built::Nothing => {
                if let (true, Trust::Doubted { asked, .. }) = (is_of_peers, self.trust) {
                    let (ask_at, asked) = (now.after(ASKING_PAUSES.after(asked)), asked + 1);
                    self.trust = Trust::Doubted { ask_at, asked };
                }
            }
        }
        if self.running.is_none() {
            self.phase = Phase::Unconfigured;
            let retry_at = now.after(FIRST_RETRY);
            self.build_at = Some(self.build_at.map_or(retry_at, |at| at.min(retry_at)));
        }
        None
    }

    /// The answer to [`Action::Withdraw`]: whether the core neither serves nor bids, and knows that this node is not ready.
    pub fn on_withdrawn(&mut self, now: BootTime, asked_at: BootTime, is_in_time: bool) {
        match &mut self.phase {
            Phase::Withdrawing { since, .. } if *since != asked_at => {}
            Phase::Withdrawing { is_confirmed, .. } if is_in_time => *is_confirmed = true,
            Phase::Withdrawing { .. } => {
                self.phase = Phase::Steady;
                self.held_until = Some(now.after(WITHDRAWAL_RETRY));
            }
            _ => {}
        }
    }

    /// The answer to [`Action::Reload`]. `is_serving`: this node is active, and its Asterisk fully booted. Otherwise the answer may be that of an
    /// Asterisk that is shutting down, and says nothing about the files: its successor reads them.
    pub fn on_reloaded(&mut self, outcome: &ReloadOutcome, is_serving: bool) -> Option<Action<C>> {
        let Phase::Reloading { reload, .. } = std::mem::replace(&mut self.phase, Phase::Steady)
        else {
            unreachable!("only the phase Reloading asks for a reload");
        };
        match (outcome, reload) {
            (_, Reload::Again) => None,
            (ReloadOutcome::Busy, reload) => {
                tracing::warn!("another reload of Asterisk is still running: waiting for it");
                let action = self.reload(reload);
                if let Phase::Reloading { is_blocked, .. } = &mut self.phase {
                    *is_blocked = true;
                }
                Some(action)
            }
            (
                ReloadOutcome::Refused(_) | ReloadOutcome::Hung,
                Reload::Edit { before } | Reload::Part { before },
            ) if is_serving => self.take_back(before, outcome),
            (_, Reload::Part { .. }) => None,
            (_, Reload::Edit { .. }) => {
                tracing::info!(?outcome, "the new configuration is applied by a reload");
                self.edit = None;
                None
            }
        }
    }

    /// The answer to [`Action::Survey`], if the moment is right.
    pub fn on_surveyed(&mut self, now: BootTime) {
        if let Some(edit) = self.edit.as_mut().filter(|it| it.awaits_renewal()) {
            edit.standing = Standing::Cleared(now);
        }
    }

    /// The move of [`Action::Switchover`] may wait for long.
    pub fn on_move_waiting(&mut self) {
        if let Some(edit) = self.edit.as_mut().filter(|it| it.part == Part::Unwanted) {
            edit.part = Part::Wanted;
        }
    }

    /// Somebody asks for a reload of all modules.
    pub fn on_reload_asked(&mut self) {
        self.is_reload_asked = true;
    }

    /// Asterisk has exited.
    pub fn on_exited(&mut self, end: RunEnd) {
        if let Phase::Baseline(run) | Phase::Trial(run) = &mut self.phase {
            run.on_exited(end);
        }
    }

    /// The Asterisk on trial, if any, cannot finish it.
    pub fn end_trial(&mut self, end: RunEnd) {
        if let Phase::Baseline(run) | Phase::Trial(run) = &mut self.phase {
            run.end(end);
        }
    }

    /// A peer has announced that it runs `hash` successfully.
    pub fn on_peer_verified(&mut self, now: BootTime, node: &str, hash: &str) {
        self.peers.on_heard(now, node, hash);
    }

    /// The active waits for a standby to try `hash`, and this one is cold.
    pub fn on_awaited_of_cold_standby(&mut self, now: BootTime, hash: &str) {
        let is_own = self.settled().is_some_and(|it| it.hash() == hash);
        if is_own && self.trust == Trust::Untried {
            self.doubt(now);
        }
    }

    /// This node was promoted, and recovers calls.
    pub fn on_recovery_started(&mut self, now: BootTime) {
        self.held_until = Some(now.after(RECOVERY_HOLD));
    }

    /// It has done so.
    pub fn on_recovery_ended(&mut self) {
        self.held_until = None;
    }

    /// The next action that is due.
    pub fn on_tick(&mut self, now: BootTime, facts: &Facts<'_>) -> Option<Action<C>> {
        self.held_until.take_if(|at| *at <= now);
        self.judge_first_config(now, facts);
        let step = match self.phase {
            Phase::Unconfigured => {
                (self.build_at.take_if(|at| *at <= now)).map(|_| self.order(Order::First))
            }
            Phase::Steady => self.tick_steady(now, facts),
            Phase::Withdrawing {
                is_confirmed: true, ..
            } => self.begin_run(now, facts),
            Phase::Withdrawing { since, .. } if now.since(since) >= ORDER_RETRY => {
                Some(self.withdraw(now))
            }
            Phase::Baseline(_) | Phase::Trial(_) => self.tick_run(now, facts),
            Phase::Outdated { stop_at } => self.tick_outdated(now, facts, stop_at),
            Phase::Building(_) | Phase::Withdrawing { .. } | Phase::Reloading { .. } => None,
        };
        step.or_else(|| self.word(now, facts))
    }
}

/// The steps.
impl<C: Config> Change<C> {
    fn take_files(&mut self, now: BootTime, files: Files<C>) {
        let (candidate, refusal) = match files {
            Files::Usable(candidate) => (Some(candidate), None),
            Files::Refused {
                problem,
                may_pass,
                with_new_values,
            } => {
                if self.refusal.as_ref() != Some(&problem) {
                    tracing::error!(reason = %problem.reason, why = problem.message, "the user's files are not applied");
                }
                if may_pass {
                    self.build_at.get_or_insert(now.after(BUILD_RETRY));
                }
                (with_new_values, Some(problem))
            }
        };
        self.refusal = refusal;
        self.take_candidate(now, candidate);
    }

    fn take_candidate(&mut self, now: BootTime, candidate: Option<Candidate<C>>) {
        let earlier = self.edit.take();
        let Some((candidate, running)) = candidate.zip(self.running.as_mut()) else {
            return;
        };
        let hash = candidate.config.hash();
        if hash == running.hash() {
            // Other sources can give the same files with other warnings: a syntax error is corrected to what Asterisk had in its place.
            *running = candidate.config;
        } else if let Some(mut same) = earlier.filter(|it| it.hash() == hash) {
            same.on_built_again(candidate);
            self.edit = Some(same);
        } else {
            let running = running.hash();
            tracing::info!(hash, running, "the configuration has changed");
            self.edit = Some(Edit::new(now, candidate));
        }
    }

    fn judge_first_config(&mut self, now: BootTime, facts: &Facts<'_>) {
        if self.running.is_none() || self.is_trusted() || self.on_trial().is_some() {
            return;
        }
        let lacks_start = facts.fails_to_start().then_some(true);
        match (
            facts.role,
            facts.load.map(|it| it.has_errors).or(lacks_start),
        ) {
            (Role::Active, _) | (_, Some(false)) => self.trust = Trust::Trusted,
            (Role::Standby { active, .. }, Some(true))
                if active.is_some() && self.trust == Trust::Untried =>
            {
                self.doubt(now);
            }
            _ => {}
        }
    }

    fn doubt(&mut self, ask_at: BootTime) {
        self.trust = Trust::Doubted { ask_at, asked: 0 };
    }

    fn order(&mut self, order: Order<C>) -> Action<C> {
        self.phase = Phase::Building(order.clone());
        Action::Build(order)
    }

    fn reload(&mut self, reload: Reload<C>) -> Action<C> {
        let is_renewal =
            (self.edit.as_ref()).is_some_and(|it| it.files.need == ChangeNeed::Renewal);
        let scope = match &reload {
            Reload::Edit { before } if is_renewal => Scope::RenewedSince(before.clone()),
            Reload::Edit { before } | Reload::Part { before } => {
                Scope::ChangedSince(before.clone())
            }
            Reload::Again => Scope::All,
        };
        let is_blocked = false;
        self.phase = Phase::Reloading { reload, is_blocked };
        Action::Reload(scope)
    }

    /// Returns to `before` after a reload that has failed.
    fn take_back(&mut self, before: C, outcome: &ReloadOutcome) -> Option<Action<C>> {
        let (edit, failed) = (self.edit.as_mut()?, self.running.replace(before)?);
        let why = outcome.failure()?;
        if edit.files.need == ChangeNeed::Renewal && failed.hash() == edit.hash() {
            tracing::warn!(why, "the new certificate needs a restart after all");
            edit.files.need = ChangeNeed::Restart("a certificate of pjsip.conf".into());
            edit.standing = Standing::Waiting;
        } else {
            edit.reject(&self.node, why, None);
        }
        if *outcome == ReloadOutcome::Hung {
            return Some(Action::Escape(failed.hash().to_owned()));
        }
        self.reload(Reload::Again);
        Some(Action::Reload(Scope::ChangedSince(failed)))
    }

    fn reload_edit(&mut self) -> Option<Action<C>> {
        let config = self.edit.as_ref()?.files.config.clone();
        let hash = config.hash();
        tracing::info!(hash, "reloading Asterisk with the new configuration");
        let before = self.running.replace(config)?;
        Some(self.reload(Reload::Edit { before }))
    }

    fn tick_steady(&mut self, now: BootTime, facts: &Facts<'_>) -> Option<Action<C>> {
        if self.build_at.take_if(|at| *at <= now).is_some() {
            let running = self.running.clone()?;
            return Some(self.order(Order::Files { running }));
        }
        if matches!(self.trust, Trust::Doubted { ask_at, .. } if ask_at <= now) {
            let own = self.held().last()?.clone();
            return Some(self.order(Order::OfPeers { own }));
        }
        if let Some(order) = self.follow_active(now, facts) {
            return Some(self.order(order));
        }
        if std::mem::take(&mut self.is_reload_asked) {
            return Some(self.reload(Reload::Again));
        }
        let edit = self.edit.as_ref().filter(|it| !it.is_rejected(now))?;
        if facts.is_busy || facts.is_blocked || self.held_until.is_some() {
            return None;
        }
        let is_booted = facts.asterisk == Asterisk::Booted;
        let is_verified = self.peers.have_verified(now, edit.hash());
        let Role::Standby {
            standbys_before, ..
        } = facts.role
        else {
            return self.apply(now, facts, is_verified);
        };
        // A standby that reloads stays ready.
        if edit.skips_trial()
            && edit.files.need == ChangeNeed::Reload
            && is_booted
            && !facts.has_no_sip
        {
            return self.reload_edit();
        }
        let has_turn = is_verified
            || facts.has_no_sip
            || now.since(edit.since) >= TRIAL_STAGGER * standbys_before;
        (facts.asterisk == Asterisk::Off || is_booted && has_turn).then(|| self.withdraw(now))
    }

    /// The order for the active's configuration, if the user's files cannot bring this standby to it.
    fn follow_active(&mut self, now: BootTime, facts: &Facts<'_>) -> Option<Order<C>> {
        let is_refused = (self.edit.as_ref()).map_or(self.refusal.is_some(), Edit::has_failed);
        let is_new = |hash| self.held().all(|it| it.hash() != hash);
        let is_behind = is_refused && facts.active_hash.is_some_and(is_new);
        match (facts.role, self.peers.take_fetch(now, is_behind)) {
            (Role::Standby { active, .. }, true) => Some(Order::OfActive {
                active: active?,
                running: self.running.clone()?,
            }),
            _ => None,
        }
    }

    fn withdraw(&mut self, since: BootTime) -> Action<C> {
        let is_confirmed = false;
        self.phase = Phase::Withdrawing {
            since,
            is_confirmed,
        };
        Action::Withdraw(since)
    }

    /// The active's step towards the edit.
    fn apply(&mut self, now: BootTime, facts: &Facts<'_>, is_verified: bool) -> Option<Action<C>> {
        let edit = self.edit.as_mut()?;
        let hash = edit.hash().to_owned();
        if facts.has_no_sip {
            tracing::info!(
                hash,
                "the active has no SIP transport: using the new configuration at its next start"
            );
            self.running = self.edit.take().map(|it| it.files.config);
            return Some(Action::Link);
        }
        if facts.asterisk != Asterisk::Booted || !(is_verified || edit.skips_trial()) {
            return None;
        }
        let wants_part = match (&edit.files.need, edit.part) {
            (ChangeNeed::Reload, _) => return self.reload_edit(),
            (_, Part::Ordered) => false,
            (ChangeNeed::Renewal, _) | (_, Part::Wanted) => true,
            (ChangeNeed::Restart(_), Part::Unwanted) => edit.skips_trial(),
        };
        if wants_part {
            edit.part = Part::Ordered;
            let (running, edit) = (self.running.clone()?, edit.files.config.clone());
            return Some(self.order(Order::Part { running, edit }));
        }
        let action = match (&edit.files.need, &edit.standing) {
            (ChangeNeed::Restart(_), Standing::Asked(at)) if now.since(*at) < SWITCHOVER_RETRY => {
                None
            }
            (ChangeNeed::Restart(what), _) => is_verified.then(|| {
                tracing::info!(
                    hash,
                    what,
                    "the new configuration needs a restart: switching over"
                );
                let what = what.clone();
                Action::Switchover { hash, what }
            }),
            (_, Standing::Cleared(at)) if now.since(*at) < SURVEY_INTERVAL => {
                return self.reload_edit();
            }
            (_, Standing::Asked(at)) if now.since(*at) < SURVEY_INTERVAL => None,
            _ => Some(Action::Survey {
                successor_with: (!edit.skips_trial()).then_some(hash),
                waited: now.since(edit.since),
            }),
        }?;
        edit.standing = Standing::Asked(now);
        Some(action)
    }

    fn begin_run(&mut self, now: BootTime, facts: &Facts<'_>) -> Option<Action<C>> {
        self.phase = Phase::Steady;
        // Asterisk may have ended since, and the next one may or may not have read the link.
        let may_begin = matches!(facts.asterisk, Asterisk::Off | Asterisk::Booted)
            && !matches!(self.trust, Trust::Doubted { asked: 0, .. });
        let edit = self.edit.as_mut().filter(|_| may_begin)?;
        let lacks_baseline =
            !facts.fails_to_start() && !facts.load.is_some_and(|it| it.is_baseline);
        let has_tried = std::mem::replace(&mut edit.has_tried_baseline, lacks_baseline);
        let run = Run::begin(now, facts.asterisk);
        self.phase = if lacks_baseline && !has_tried {
            tracing::info!(
                "this standby starts with the current configuration, to compare the new one with it"
            );
            Phase::Baseline(run)
        } else {
            let hash = edit.hash();
            tracing::info!(hash, "this standby tries the new configuration");
            Phase::Trial(run)
        };
        Some(Action::Try)
    }

    fn tick_run(&mut self, now: BootTime, facts: &Facts<'_>) -> Option<Action<C>> {
        let (verdict, is_baseline) = match &mut self.phase {
            Phase::Baseline(run) => {
                let verdict = run.judge(now, facts);
                let has_booted = run.has_booted().then_some(Verdict::Passed);
                (verdict.or(has_booted)?, true)
            }
            Phase::Trial(run) => (run.judge(now, facts)?, false),
            _ => return None,
        };
        let edit = self.edit.as_mut()?;
        edit.killed_trials += u32::from(verdict == Verdict::Killed);
        let is_killed_too_often = edit.killed_trials >= MAX_KILLED_TRIALS;
        match verdict {
            Verdict::Interrupted | Verdict::Killed if !is_killed_too_often => {
                tracing::info!("the trial was interrupted: it will be repeated");
                edit.has_tried_baseline &= !is_baseline;
            }
            _ if is_baseline => {
                // Those were no runs with the edit.
                edit.killed_trials = 0;
                self.phase = Phase::Steady;
                return Some(Action::EndTry);
            }
            Verdict::Passed => {
                tracing::info!("the new configuration passed its trial on this standby");
                self.running = self.edit.take().map(|it| it.files.config);
                (self.phase, self.trust) = (Phase::Steady, Trust::Trusted);
                return Some(Action::EndTry);
            }
            Verdict::Interrupted | Verdict::Killed => {
                let why = format!(
                    "its Asterisk was killed or told to stop in {MAX_KILLED_TRIALS} trials, perhaps for lack of memory"
                );
                edit.killed_trials = 0;
                edit.reject(&self.node, &why, None);
            }
            Verdict::Stalled => {
                let why = "its Asterisk stalled, perhaps for a silent name server or database, so the trial will be repeated";
                let retry_at = now.after(edit.next_stall_pause());
                edit.reject(&self.node, facts.fault.unwrap_or(why), Some(retry_at));
            }
            Verdict::Failed => {
                let why = facts.fault.unwrap_or("its Asterisk did not live with it");
                edit.reject(&self.node, why, None);
            }
        }
        self.tick_outdated(now, facts, now)
    }

    fn tick_outdated(
        &mut self,
        now: BootTime,
        facts: &Facts<'_>,
        stop_at: BootTime,
    ) -> Option<Action<C>> {
        if matches!(facts.asterisk, Asterisk::Off | Asterisk::Due) {
            self.phase = Phase::Steady;
            return Some(Action::GoBack);
        }
        if facts.role == Role::Active && facts.asterisk == Asterisk::Booted {
            return Some(self.reload(Reload::Again));
        }
        (now >= stop_at).then(|| {
            let stop_at = now.after(ORDER_RETRY);
            self.phase = Phase::Outdated { stop_at };
            Action::Stop
        })
    }

    /// What this node has to tell the others.
    fn word(&mut self, now: BootTime, facts: &Facts<'_>) -> Option<Action<C>> {
        // Its last word would bring it the role if the owner went back to those files.
        if self.is_on_trial() {
            return (self.peers.take_back()).then(|| Action::Announce(String::new()));
        }
        let Role::Standby { active, .. } = facts.role else {
            let hash = self.edit.as_ref()?.hash();
            return (self.peers.take_turn(now, None)).then(|| Action::Await(hash.to_owned()));
        };
        // A configuration with which Asterisk answers no SIP is not proven, however long it runs.
        let is_working = (facts.asterisk == Asterisk::Booted || facts.is_cold) && !facts.has_no_sip;
        let is_proven = is_working && self.is_trusted() && active.is_some();
        let hash = self.running.as_ref().filter(|_| is_proven)?.hash();
        (self.peers.take_turn(now, active)).then(|| Action::Announce(hash.to_owned()))
    }
}
