//! One node around its state machine: controller, core, snapshots and Asterisk. Orders to the core and its answers take time, and keep their order.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use pbx_asterisk_config::ChangeNeed;
use pbx_core::{BootTime, Seat};

use super::{Flaw, Mutation, STEP, Version, World};
use crate::change::{
    Action, Asterisk, Built, Candidate, Change, Facts, Files, Health, Load, Order, Permit, Phase,
    Role, RunEnd, Scope, rejected,
};
use crate::reloads::ReloadOutcome;

/// After so many crashes in a row, an Asterisk that has once booted counts as one that fails to start.
const CRASH_LOOP: u32 = 3;

enum ToCore {
    Ready(bool),
    Withdraw(BootTime),
    Start,
    Stop,
}

enum FromCore {
    Role(bool),
    Withdrawn(BootTime, bool),
}

struct Process {
    read: Version,
    boots_at: BootTime,
}

/// What a reboot empties.
#[derive(Default)]
struct Disk {
    snapshots: BTreeSet<String>,
    link: Option<Version>,
    before: Option<Version>,
    record: Option<Version>,
}

impl Disk {
    fn make_room(&mut self, held: &[Version]) {
        let mut kept: BTreeSet<_> = held.iter().chain(&self.link).map(|it| &it.hash).collect();
        if kept.len() < 2 {
            kept.extend(self.before.iter().map(|it| &it.hash));
        }
        self.snapshots.retain(|hash| kept.contains(hash));
    }
}

/// What a restart of the sidecar forgets.
#[allow(clippy::struct_excessive_bools, reason = "as the controller has them")]
#[derive(Default)]
struct Sidecar {
    is_active: bool,
    to_core: VecDeque<(BootTime, ToCore)>,
    from_core: VecDeque<(BootTime, FromCore)>,
    job: Option<(BootTime, Order<Version>, Vec<Version>)>,
    reload: Option<(BootTime, Scope<Version>)>,
    loads: BTreeMap<String, Load>,
    was_stopped_at_start: bool,
    has_seen_stop: bool,
    is_start_requested: bool,
    starts_at: BootTime,
    /// The answer to a survey, which comes in the next step.
    is_moment_right: bool,
    is_checked: bool,
    is_outdated: bool,
    was_booted: bool,
    /// In a row.
    crashes: u32,
}

pub(super) struct Node {
    seat: usize,
    is_cold: bool,
    change: Change<Version>,
    sidecar: Sidecar,
    disk: Disk,
    last_good: Option<Version>,
    process: Option<Process>,
    pub(super) is_ready_for_core: bool,
    pub(super) notices_at: Option<BootTime>,
}

fn pop_due<T>(queue: &mut VecDeque<(BootTime, T)>, now: BootTime) -> Option<T> {
    queue.pop_front_if(|(at, _)| *at <= now).map(|it| it.1)
}

fn judge(own: &Version, running: &Version) -> Files<Version> {
    if own.flaw == Some(Flaw::Unparsable) {
        return Files::Refused {
            problem: rejected(&own.hash, "a line is wrong"),
            may_pass: false,
            with_new_values: None,
        };
    }
    let need = if own.transports != running.transports {
        ChangeNeed::Restart("transports".into())
    } else if own.certificate != running.certificate {
        ChangeNeed::Renewal
    } else {
        ChangeNeed::Reload
    };
    let permit = if own.skips_trial {
        Permit::NoTrial
    } else {
        Permit::None
    };
    let config = own.clone();
    Files::Usable(Candidate {
        config,
        need,
        permit,
    })
}

impl Node {
    pub(super) fn new(seat: usize, is_cold: bool, world: &World) -> Self {
        Self {
            seat,
            is_cold,
            change: Change::new("node"),
            sidecar: Sidecar {
                was_stopped_at_start: true,
                has_seen_stop: true,
                ..Sidecar::default()
            },
            disk: Disk::default(),
            last_good: world.has_last_good.then(|| world.files.clone()),
            process: None,
            is_ready_for_core: false,
            notices_at: Some(world.now),
        }
    }

    pub(super) fn has_asterisk(&self) -> bool {
        self.process.is_some()
    }

    pub(super) fn read_and_linked(&self) -> impl Iterator<Item = &Version> {
        (self.process.iter().map(|it| &it.read)).chain(&self.disk.link)
    }

    pub(super) fn settled(&self) -> Option<&Version> {
        self.change.settled()
    }

    /// Whether it is ready, and has nothing but `version`.
    pub(super) fn runs(&self, version: &Version) -> bool {
        let mut all = self.read_and_linked().chain(self.change.current());
        self.is_ready_for_core
            && self.change.settled().is_some()
            && all.all(|it| it.hash == version.hash)
    }

    pub(super) fn restart_sidecar(&mut self, world: &mut World) {
        world.tell(|| format!("{}: its sidecar restarts", self.seat));
        self.change = Change::new("node");
        self.sidecar = Sidecar {
            was_stopped_at_start: self.process.is_none(),
            has_seen_stop: self.process.is_none(),
            ..Sidecar::default()
        };
        (self.is_ready_for_core, self.notices_at) = (false, Some(world.now));
        world.offers[self.seat] = None;
        if world.active == Some(self.seat) {
            self.notify_role(world, true);
        }
    }

    pub(super) fn reboot(&mut self, world: &mut World) {
        world.tell(|| format!("{}: reboots", self.seat));
        world.active.take_if(|it| *it == self.seat);
        (self.process, self.disk) = (None, Disk::default());
        self.restart_sidecar(world);
    }

    pub(super) fn notify_role(&mut self, world: &mut World, is_active: bool) {
        (self.sidecar.from_core).push_back((world.soon(1), FromCore::Role(is_active)));
    }

    pub(super) fn start_asterisk(&mut self, world: &mut World) {
        self.sidecar.is_start_requested = false;
        if let (None, Some(read)) = (&self.process, self.disk.link.clone()) {
            let boots_at = world.soon(6).after(STEP);
            self.process = Some(Process { read, boots_at });
        }
    }

    pub(super) fn end_asterisk(&mut self, world: &World, end: RunEnd) {
        if self.process.take().is_none() {
            return;
        }
        let sidecar = &mut self.sidecar;
        (
            sidecar.is_checked,
            sidecar.is_outdated,
            self.is_ready_for_core,
        ) = (false, false, false);
        sidecar.has_seen_stop = true;
        sidecar.starts_at = world.now.after(STEP * 4);
        if self.change.on_trial().is_none() {
            sidecar.crashes = if end == RunEnd::Failed {
                sidecar.crashes + 1
            } else {
                0
            };
        }
        self.change.on_exited(end);
    }

    fn is_booted(&self, now: BootTime) -> bool {
        self.process.as_ref().is_some_and(|it| it.boots_at <= now)
    }

    fn is_stopped(&self) -> bool {
        self.process.is_none() && !self.sidecar.is_start_requested
    }

    pub(super) fn step(
        &mut self,
        world: &mut World,
        words: &[(usize, bool, String)],
    ) -> Result<(), String> {
        let now = world.now;
        for (from, runs_it, hash) in words.iter().filter(|it| it.0 != self.seat) {
            if *runs_it {
                self.change.on_peer_verified(now, &from.to_string(), hash);
            } else if self.is_cold {
                self.change.on_awaited_of_cold_standby(now, hash);
            }
        }
        if self.notices_at.take_if(|at| *at <= now).is_some() {
            self.change.on_files_changed(now);
        }
        if std::mem::take(&mut self.sidecar.is_moment_right) {
            self.change.on_surveyed(now);
        }
        self.run_core(world);
        self.run_asterisk(world);
        while let Some(message) = pop_due(&mut self.sidecar.from_core, now) {
            match message {
                FromCore::Role(is_active) => self.sidecar.is_active = is_active,
                FromCore::Withdrawn(at, is_idle) => self.change.on_withdrawn(now, at, is_idle),
            }
        }
        self.run_store(world)?;
        self.finish_reload(world)?;
        loop {
            let facts = self.facts(world);
            match self.change.on_tick(now, &facts) {
                Some(action) => self.act(world, action)?,
                None => break,
            }
        }
        self.publish(world);
        Ok(())
    }

    fn run_core(&mut self, world: &mut World) {
        while let Some(order) = pop_due(&mut self.sidecar.to_core, world.now) {
            let is_idle = world.active != Some(self.seat);
            match order {
                ToCore::Ready(is_ready) => self.is_ready_for_core = is_ready,
                ToCore::Withdraw(at) => {
                    self.is_ready_for_core = false;
                    (self.sidecar.from_core)
                        .push_back((world.soon(1), FromCore::Withdrawn(at, is_idle)));
                }
                ToCore::Start => self.start_asterisk(world),
                ToCore::Stop if is_idle => self.end_asterisk(world, RunEnd::Stopped),
                ToCore::Stop => {}
            }
        }
    }

    fn run_asterisk(&mut self, world: &mut World) {
        let Some(Process { read, boots_at }) =
            self.process.as_ref().filter(|it| it.boots_at <= world.now)
        else {
            return;
        };
        if read.flaw == Some(Flaw::Crashing) {
            return self.end_asterisk(world, RunEnd::Failed);
        }
        if read.flaw.is_none() && world.active != Some(self.seat) {
            world.allowed.insert(read.dialplan);
        }
        let sidecar = &mut self.sidecar;
        if let Some(current) = self.change.current()
            && !sidecar.is_checked
            && world.now >= boots_at.after(STEP * 3)
        {
            (sidecar.is_checked, sidecar.was_booted) = (true, true);
            let load = Load {
                is_baseline: sidecar.has_seen_stop,
                has_errors: read.flaw.is_some(),
            };
            if !sidecar.is_outdated {
                sidecar.loads.insert(current.hash.clone(), load);
            }
        }
    }

    fn write(&mut self, version: &Version) -> Version {
        self.disk.snapshots.insert(version.hash.clone());
        version.clone()
    }

    fn run_store(&mut self, world: &mut World) -> Result<(), String> {
        let Some((_, order, mut held)) = self.sidecar.job.take_if(|it| it.0 <= world.now) else {
            return Ok(());
        };
        let is_fetch = matches!(order, Order::OfPeers { .. });
        if is_fetch && world.mutation == Some(Mutation::FetchDeletesTheEdit) {
            held.clear();
        }
        self.disk.make_room(&held);
        let is_first = order == Order::First;
        let offer = (world.offers.iter().enumerate())
            .find_map(|(seat, offer)| offer.clone().filter(|_| seat != self.seat));
        let built = match order {
            Order::First => self.first(world, offer),
            Order::Files { running } => Built::Files(judge(&self.write(&world.files), &running)),
            Order::Part { running, edit } if running.dialplan == edit.dialplan => Built::Nothing,
            Order::Part { running, edit } => {
                let part = Version::of(edit.dialplan, running.certificate, running.transports);
                Built::Part(self.write(&part))
            }
            Order::OfActive { active, running } => {
                let offer = world.offers[usize::from(active.0)].clone();
                match offer.map(|it| judge(&self.write(&it), &running)) {
                    Some(Files::Usable(candidate)) => Built::OfActive(candidate),
                    _ => Built::Nothing,
                }
            }
            Order::OfPeers { own } => {
                if let Some(offer) = offer {
                    self.base(&offer, &own, true, true)
                } else {
                    world.allowed.extend(held.iter().map(|it| it.dialplan));
                    Built::Nothing
                }
            }
        };
        world.tell(|| format!("{}: {built:?}", self.seat));
        if let Some(action) = self.change.on_built(world.now, built) {
            self.act(world, action)?;
        }
        if is_first && self.process.is_none() {
            self.link()?;
        }
        match self.disk.snapshots.len() {
            ..=3 => Ok(()),
            count => Err(format!("node {} has {count} snapshots", self.seat)),
        }
    }

    fn first(&mut self, world: &mut World, offer: Option<Version>) -> Built<Version> {
        let (own, is_running) = (self.write(&world.files), !self.sidecar.was_stopped_at_start);
        let is_usable = own.flaw != Some(Flaw::Unparsable);
        let record = (self.disk.record.clone()).filter(|it| self.disk.snapshots.contains(&it.hash));
        let record = record.filter(|_| is_running);
        self.disk
            .make_room(&Vec::from_iter(record.iter().chain([&own]).cloned()));
        let earlier = match record {
            None if !is_usable => offer.or(self.last_good.clone()),
            None => self.last_good.clone().filter(|_| !own.skips_trial),
            record => record,
        };
        match earlier {
            Some(earlier) => self.base(&earlier, &own, true, is_running),
            None if is_usable => {
                if self.is_cold || own.flaw.is_none() {
                    world.allowed.insert(own.dialplan);
                }
                self.base(&own, &own, false, is_running)
            }
            None => Built::Files(judge(&own, &own)),
        }
    }

    fn base(
        &mut self,
        config: &Version,
        own: &Version,
        is_tried: bool,
        may_replace: bool,
    ) -> Built<Version> {
        let is_linked = self
            .disk
            .link
            .as_ref()
            .is_some_and(|it| it.hash == config.hash);
        let is_left_over = self.is_cold && self.process.is_some() && !self.sidecar.is_active;
        Built::Base {
            config: self.write(config),
            is_tried,
            is_asterisk_outdated: may_replace && !is_linked || is_left_over,
            files: judge(own, config),
        }
    }

    fn link(&mut self) -> Result<(), String> {
        let Some(current) = self.change.current() else {
            return Ok(());
        };
        if !self.disk.snapshots.contains(&current.hash) {
            return Err(format!(
                "node {} uses {current:?}, which is not on disk",
                self.seat
            ));
        }
        let former = self.disk.link.replace(current.clone());
        if former.as_ref().is_some_and(|it| it.hash != current.hash) {
            self.disk.before = former;
        }
        Ok(())
    }

    fn finish_reload(&mut self, world: &mut World) -> Result<(), String> {
        let Some((_, scope)) = self.sidecar.reload.take_if(|it| it.0 <= world.now) else {
            return Ok(());
        };
        let is_booted = self.is_booted(world.now);
        let mut outcome = ReloadOutcome::AsteriskEnded;
        if let (true, Some(process), Some(link)) = (is_booted, &mut self.process, &self.disk.link) {
            let is_renewal = matches!(scope, Scope::RenewedSince(_));
            let is_stale = is_renewal && world.rng.bool();
            let of_certificate = if is_stale { &process.read } else { link };
            process.read = Version {
                flaw: link.flaw,
                ..Version::of(
                    link.dialplan,
                    of_certificate.certificate,
                    process.read.transports,
                )
            };
            let load = Load {
                is_baseline: false,
                has_errors: link.flaw.is_some(),
            };
            self.sidecar.loads.insert(link.hash.clone(), load);
            outcome = if is_stale {
                ReloadOutcome::Refused("it shows another certificate".into())
            } else {
                ReloadOutcome::Read
            };
        }
        match self
            .change
            .on_reloaded(&outcome, self.sidecar.is_active && is_booted)
        {
            Some(action) => self.act(world, action),
            None => Ok(()),
        }
    }

    fn facts<'a>(&self, world: &'a World) -> Facts<'a> {
        let (sidecar, change) = (&self.sidecar, &self.change);
        let load_of = |version: &Version| sidecar.loads.get(&version.hash).copied();
        let is_doomed =
            world.mutation == Some(Mutation::FirstStartIsNoBaseline) || sidecar.crashes > 0;
        let is_wanted = sidecar.is_active || !self.is_cold || change.is_trying();
        let has_new_error = change.on_trial().is_some_and(|(running, edit)| {
            load_of(running).is_some_and(|it| it.is_baseline)
                && load_of(edit).is_some_and(|it| it.has_errors)
        });
        let active = world.active.filter(|it| *it != self.seat);
        Facts {
            role: if sidecar.is_active {
                Role::Active
            } else {
                Role::Standby {
                    active: active.map(|it| Seat(it as u8)),
                    standbys_before: (0..self.seat).filter(|it| Some(*it) != active).count() as u32,
                }
            },
            active_hash: active
                .and_then(|it| world.offers[it].as_ref())
                .map(|it| it.hash.as_str())
                .filter(|_| world.mutation != Some(Mutation::StandbyKeepsItsOwn)),
            asterisk: match self.is_stopped() {
                true if self.is_cold
                    || is_doomed && !sidecar.was_booted
                    || sidecar.crashes >= CRASH_LOOP =>
                {
                    Asterisk::Off
                }
                true => Asterisk::Due,
                false if sidecar.is_checked && is_wanted => Asterisk::Booted,
                false => Asterisk::Changing,
            },
            is_cold: self.is_cold,
            is_blocked: false,
            is_busy: false,
            has_no_sip: false,
            load: change.current().and_then(load_of),
            health: Health::Proven,
            fault: has_new_error.then_some("a word is misspelt"),
        }
    }

    fn order(&mut self, world: &mut World, order: ToCore) {
        self.sidecar.to_core.push_back((world.soon(2), order));
    }

    fn stop_outdated(&mut self, world: &mut World) {
        if !self.is_stopped() && !self.sidecar.is_active {
            self.sidecar.is_outdated = true;
            self.order(world, ToCore::Stop);
        }
    }

    fn act(&mut self, world: &mut World, action: Action<Version>) -> Result<(), String> {
        if !matches!(action, Action::Announce(_) | Action::Await(_)) {
            world.tell(|| {
                format!(
                    "{}: {action:?} with {:?}",
                    self.seat,
                    self.change.current().map(|it| &it.hash)
                )
            });
        }
        world.is_tense |= matches!(action, Action::Withdraw(_) | Action::Stop);
        match action {
            Action::Build(order) => {
                let held = self.change.held().cloned().collect();
                self.sidecar.job = Some((world.soon(3), order, held));
            }
            Action::Withdraw(at) if world.mutation == Some(Mutation::TrialBeginsAtOnce) => {
                self.change.on_withdrawn(world.now, at, true);
            }
            Action::Withdraw(at) => self.order(world, ToCore::Withdraw(at)),
            Action::Try => {
                if let Some((running, edit)) = self.change.on_trial()
                    && running.flaw == Some(Flaw::Crashing)
                    && (world.allowed.contains(&running.dialplan) || world.active.is_none())
                {
                    world.allowed.insert(edit.dialplan);
                }
                self.link()?;
                if self.is_stopped() && self.is_cold {
                    self.order(world, ToCore::Start);
                }
                self.stop_outdated(world);
            }
            Action::EndTry if self.is_cold => self.order(world, ToCore::Stop),
            Action::Stop => {
                if world.mutation == Some(Mutation::ReadyBeforeTheStop) {
                    self.change.phase = Phase::Steady;
                    self.order(world, ToCore::Ready(true));
                }
                self.stop_outdated(world);
            }
            Action::GoBack => {
                self.sidecar.crashes = 0;
                self.link()?;
            }
            Action::Link => self.link()?,
            Action::Reload(scope) => {
                self.link()?;
                self.sidecar.reload = Some((world.soon(5), scope));
            }
            Action::Survey { .. } => self.sidecar.is_moment_right = world.rng.bool(),
            Action::EndTry => {}
            Action::Switchover { .. } if world.rng.bool() => self.change.on_move_waiting(),
            Action::Switchover { hash, .. } => {
                let verifiers = self.change.verifiers(&hash);
                world.successors = verifiers.map(|it| it.parse().unwrap()).collect();
            }
            Action::Escape(_) => unreachable!("no reload hangs"),
            Action::Announce(hash) => world.words.push((self.seat, true, hash)),
            Action::Await(hash) => world.words.push((self.seat, false, hash)),
        }
        Ok(())
    }

    /// The rest of the controller's tick: the supervisor, the record, the offer and the condition.
    fn publish(&mut self, world: &mut World) {
        let (is_booted, has_config) = (self.is_booted(world.now), self.change.current().is_some());
        let is_start_due = self.is_stopped() && world.now >= self.sidecar.starts_at;
        if has_config && is_start_due && !self.is_cold && !self.sidecar.is_active {
            self.sidecar.is_start_requested = true;
            self.order(world, ToCore::Start);
        }
        if let Some(running) = self.change.to_record() {
            self.disk.record = Some(running.clone());
        }
        if let Some(settled) = self.change.settled().filter(|_| self.change.is_trusted()) {
            if self.sidecar.is_checked {
                world.offers[self.seat] = Some(settled.clone());
            }
            if self.sidecar.is_checked || self.is_cold {
                self.last_good = world.has_last_good.then(|| settled.clone());
            }
        }
        let is_up = is_booted || self.is_cold && self.is_stopped() && !self.sidecar.is_active;
        let is_log_unread = is_booted && !self.sidecar.is_checked;
        let is_ready = has_config && is_up && self.change.may_serve(is_log_unread);
        if is_ready && world.active.is_none() && !self.change.is_trusted() {
            world
                .allowed
                .extend(self.read_and_linked().map(|it| it.dialplan));
        }
        self.order(world, ToCore::Ready(is_ready));
    }
}
