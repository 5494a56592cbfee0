//! Takes a floating address that is new to the cluster once it is free, or once the active serves it.
//!
//! If that changes the node's [`Selection`](crate::floating_addresses::selection::Selection), the sidecar starts again, as for a reload. Role and calls stay.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use futures::FutureExt as _;
use pbx_core::{BootTime, Seat};
use pbx_crds::Reason;
use pbx_crds::report::Problem;
use pbx_crds::sidecar_config::VipConfig;
use pbx_support::clock::unix_time;
use pbx_vip::network::{Probed, VipNetwork};
use rustix::process::{Signal, getpid, kill_process};
use tokio::task::{JoinHandle, spawn_blocking};

use super::address_check::AddressCheck;
use crate::controller::context::Context;
use crate::controller::now;
use crate::controller::peer_message::PeerMessage;
use crate::floating_addresses::Start;

/// How often the active tells its addresses, and how soon a record that could not be written is tried again.
const INTERVAL: Duration = Duration::from_secs(2);
/// The recovery of calls after a move is not to be interrupted.
const CALM_AFTER_MOVE: Duration = Duration::from_secs(10);
/// All nodes find an address free at about the same time. Each seat restarts in its own second of the clock, so that a majority runs at all times.
const TURN_MILLISECONDS: u64 = 1000;

pub(super) struct NewAddresses {
    start: Start,
    /// The addresses of the cluster, the oldest first; `None` until this node has heard of one.
    known: Option<Vec<VipConfig>>,
    /// What the record has.
    saved: Option<Vec<VipConfig>>,
    saving: Option<(Vec<VipConfig>, JoinHandle<io::Result<()>>)>,
    save_at: BootTime,
    check: AddressCheck,
    /// Why an address that is free is not taken.
    obstacle: Option<Problem>,
    tell_at: BootTime,
    active: Option<Seat>,
    calm_at: BootTime,
    restart_at: Option<BootTime>,
}

impl NewAddresses {
    pub(super) fn new(start: Start) -> Self {
        Self {
            known: start.known.clone(),
            saved: start.known.clone(),
            start,
            saving: None,
            save_at: BootTime::default(),
            check: AddressCheck::new(),
            obstacle: None,
            tell_at: BootTime::default(),
            active: None,
            calm_at: BootTime::default(),
            restart_at: None,
        }
    }

    fn known(&self) -> &[VipConfig] {
        self.known.as_deref().unwrap_or_default()
    }

    fn unchecked(&self) -> Vec<IpAddr> {
        self.start.selector.new_addresses(self.known())
    }

    /// Whether this node must not be promoted. One that has an address of the cluster to serve never waits.
    pub(super) fn awaits_free_address(&self) -> bool {
        let selection = &self.start.selection;
        let is_checking = !self.unchecked().is_empty() && !self.check.is_free();
        selection.withholds_all() || is_checking && selection.takes_new(self.known())
    }

    pub(super) fn oldest(&self) -> Option<IpAddr> {
        self.start.selection.oldest_served(self.known())
    }

    pub(super) fn problem(&self) -> Option<&Problem> {
        let of_check = self.check.problem();
        (of_check.filter(|_| !self.unchecked().is_empty())).or(self.obstacle.as_ref())
    }

    pub(super) fn next_deadline(&self) -> Option<BootTime> {
        self.restart_at
    }

    pub(super) fn on_probed(&mut self, probed: Probed, is_network_ready: bool) {
        let before = self.problem().cloned();
        self.check.on_probed(now(), probed, is_network_ready);
        if let Some(problem) = self.problem().filter(|it| before.as_ref() != Some(it)) {
            tracing::error!(why = problem.message, "a new floating address is not taken");
        }
    }

    /// The active has told its addresses.
    pub(super) fn on_served(&mut self, served: &[IpAddr]) {
        let known = self.start.selector.with_served(self.known(), served);
        if !known.is_empty() {
            self.known = Some(known);
        }
    }

    /// `is_calm`: this node is neither leaving nor moving the role.
    pub(super) fn tick(
        &mut self,
        context: &Context,
        network: &VipNetwork,
        is_network_ready: bool,
        is_calm: bool,
    ) {
        self.take_addresses(context);
        let unchecked = self.unchecked();
        if !is_network_ready {
            self.check.on_link_down(now());
        } else if !unchecked.is_empty()
            && let Some(delay) = self.check.next_probe()
        {
            let mut vips = self.start.wanted_plan.addresses.clone();
            vips.retain(|it| unchecked.contains(&it.ip));
            let nodes = context.view().addresses.into_iter().flatten().flatten();
            let nodes = nodes.map(|it| it.ip().to_canonical());
            network.probe(delay, vips, nodes.collect());
        }
        self.send_addresses(context);
        // Otherwise one restart could follow another.
        let is_settled = unchecked.is_empty() || !self.check.is_unknown();
        self.save(is_settled);
        self.restart_if_due(context, is_calm);
    }

    fn take_addresses(&mut self, context: &Context) {
        let Start {
            selector,
            selection,
            ..
        } = &self.start;
        let has_served = context.is_active() && selection.takes_new(self.known());
        // An active of 0.6.0 does not tell its addresses, and an upgrade must not wait for a machine that claims one.
        let active = context.view().active;
        let active = active.and_then(|seat| context.peer(seat.0.into()));
        let is_upgraded = self.known.is_none() && active.is_some_and(|it| it.has_other_release);
        // A node that can wait by not being ready goes on checking until the cluster serves.
        let next = selector.select(self.known.as_deref());
        let is_free = self.check.is_free() && !next.takes_new(self.known());
        if has_served || is_upgraded || is_free || self.unchecked().is_empty() {
            self.known = Some(selector.all_taken(self.known()));
        }
    }

    fn send_addresses(&mut self, context: &Context) {
        if !context.is_active() || now() < self.tell_at {
            return;
        }
        self.tell_at = now().after(INTERVAL);
        let served_addresses = self.start.selection.served_by_age(self.known());
        if !served_addresses.is_empty() {
            context.send_to_peers(&PeerMessage::Addresses { served_addresses });
        }
    }

    fn save(&mut self, is_settled: bool) {
        if let Some((addresses, task)) = self.saving.take_if(|(_, task)| task.is_finished()) {
            if let Some(Ok(Err(error))) = task.now_or_never() {
                let path = self.start.record.path.display();
                let message = format!(
                    "the change of network.vip waits, since {path} cannot be written: {error}"
                );
                let problem = Problem::new(Reason::AddressNotAdded, message);
                self.obstacle = self.needs_restart(Some(&addresses)).then_some(problem);
                self.save_at = now().after(INTERVAL);
            } else {
                (self.saved, self.obstacle) = (Some(addresses), None);
            }
        }
        let is_due = is_settled && self.saving.is_none() && now() >= self.save_at;
        if is_due
            && self.known != self.saved
            && let Some(known) = self.known.clone()
        {
            let (record, addresses) = (self.start.record.clone(), known.clone());
            self.saving = Some((known, spawn_blocking(move || record.write(addresses))));
        }
    }

    fn needs_restart(&self, known: Option<&[VipConfig]>) -> bool {
        self.start.selector.select(known) != self.start.selection
    }

    fn restart_if_due(&mut self, context: &Context, is_calm: bool) {
        let active = context.view().active;
        if std::mem::replace(&mut self.active, active).is_some_and(|it| Some(it) != active) {
            self.calm_at = now().after(CALM_AFTER_MOVE);
        }
        if !is_calm || now() < self.calm_at || !self.needs_restart(self.saved.as_deref()) {
            self.restart_at = None;
        } else if self.restart_at.is_none() {
            self.restart_at = Some(now().after(until_turn(context)));
        } else if self.restart_at.take_if(|at| *at <= now()).is_some() {
            if self.start.is_file_edited() {
                let message = "the change of network.vip waits for a later edit of the sidecar's file: finish that, and run systemctl reload pbx-ha-sidecar";
                self.obstacle = Some(Problem::new(Reason::AddressNotAdded, message.into()));
                return;
            }
            tracing::info!("the floating addresses change: the sidecar starts again with them");
            let _ = kill_process(getpid(), Signal::KILL);
        }
    }
}

fn until_turn(context: &Context) -> Duration {
    let settings = &context.config.settings;
    let round = TURN_MILLISECONDS * u64::from(settings.nodes);
    let turn = TURN_MILLISECONDS * u64::from(settings.seat.0);
    let passed = unix_time().as_millis() as u64 % round;
    Duration::from_millis((turn + round - passed) % round)
}
