//! Planned moves in the services: carries out manual and scheduled requests step by step, and reports their progress.

use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::jiff::Timestamp;
use pbx_asterisk::calls;
use pbx_asterisk::config::why_calls_leave;
use pbx_asterisk::supervisor::Phase;
use pbx_call_state::tracker;
use pbx_call_state::tracker::Outlook;
use pbx_calls::Parting;
use pbx_core::{BootTime, Cause, Command, Input, Seat, Suppression};
use pbx_crds::switchover::{HookEvent, SwitchoverStatus, SwitchoverStrategy};
use tokio::sync::oneshot;
use tokio::task::spawn_local;

use super::{Done, Services, now};
use crate::controller::hooks::Happening;
use crate::controller::quorum_diagnosis::{node_count, others};
use crate::daemon::{CoreView, ToCore};
use crate::switchover::drills::Pair;
use crate::switchover::mover::{Ground, Objection, Step, Wish};
use crate::switchover::request::Asked;
use crate::switchover::{drills, request};

/// Closing Asterisk to new calls takes a few milliseconds; the kernel's deadline is slightly later than this one.
const CLOSE_DEADLINE: Duration = Duration::from_millis(400);
/// How long to wait for the peers to acknowledge the calls. Without that, the new active would end calls that stay here, and miss the newest calls that move.
const TOLD_WITHIN: Duration = Duration::from_millis(200);
/// The part of the grace period reserved for the handover, leaving the cluster and the guard.
const END_RESERVE: Duration = Duration::from_secs(12);

impl Services {
    /// Handles a new value of the resource's switchover annotation.
    pub(super) fn on_wish(&mut self, value: &str) {
        let is_here = self.active_epoch.is_some();
        let asked = match request::parse(value) {
            Ok(asked) => asked,
            Err(error) => {
                if is_here {
                    tracing::warn!(%error, "a request cannot be understood");
                    let wish = self.wish_for(None, None, Cause::Switchover, value);
                    let objection = Objection::NotUnderstood(error.to_string());
                    self.mover.note_objection(wish, &objection);
                }
                return;
            }
        };
        match asked {
            Asked::Switchover { to, .. } if !is_here => {
                if to.as_deref() == Some(&self.checked.node) {
                    self.take_over_by_word();
                }
            }
            _ if !is_here => {}
            Asked::Switchover { to, strategy } => {
                let _ = self.begin_switchover(to.as_deref(), strategy, Cause::Switchover, value);
            }
            Asked::Drill => {
                let _ = self.begin_drill(value);
            }
            Asked::Cancel => {
                let _ = self.mover.cancel();
            }
        }
    }

    /// Handles a request from the request file, which can also pause and resume.
    pub(super) fn on_asked(&mut self, value: &str) {
        match value {
            "pause" => self.set_paused(true),
            "resume" => self.set_paused(false),
            other => self.on_wish(other),
        }
    }

    /// Starts a requested or scheduled switchover. A refusal also appears in the status.
    pub(super) fn begin_switchover(
        &mut self,
        to: Option<&str>,
        strategy: Option<SwitchoverStrategy>,
        cause: Cause,
        who: &str,
    ) -> Result<(), Objection> {
        let seat = to.map(|name| self.seat_of(name)).transpose();
        let wish = self.wish_for(seat.clone().ok().flatten(), strategy, cause, who);
        let begun = match seat {
            Ok(seat) => {
                let ground = self.move_ground(seat);
                self.mover.begin(now(), wish.clone(), &ground)
            }
            Err(objection) => Err(objection),
        };
        match begun {
            Ok(step) => {
                tracing::info!(who, ?cause, to, strategy = ?wish.strategy, "a switchover begins");
                if let Some(step) = step {
                    self.take_step(step);
                }
                Ok(())
            }
            Err(objection) => {
                tracing::warn!(who, reason = objection.reason(), %objection, "a switchover is not made");
                self.mover.note_objection(wish, &objection);
                self.count_suppressed(objection.reason());
                Err(objection)
            }
        }
    }

    /// Starts a switchover that tests the standby, unless the cluster's state rules out a drill.
    pub(super) fn begin_drill(&mut self, who: &str) -> Result<(), &'static str> {
        let pair = self.pair();
        if let Some(reason) = drills::obstacle(pair) {
            tracing::warn!(reason, "a drill is skipped");
            self.count_suppressed(reason);
            let why = format!("skipped: {reason}");
            self.tell_hooks(HookEvent::Drill, Some(why), None);
            return Err(reason);
        }
        let strategy = match (self.live.drills.strategy, self.live.switchover.strategy) {
            (Some(of_drills), _) => of_drills,
            (None, SwitchoverStrategy::Move) => SwitchoverStrategy::Move,
            (None, _) => SwitchoverStrategy::WhenIdle,
        };
        let begun = self.begin_switchover(None, Some(strategy), Cause::Drill, who);
        begun.map_err(|objection| objection.reason())
    }

    /// The active's pod is terminating: treats its calls by the switchover strategy, as far as the grace period allows.
    pub(super) fn move_calls_before_end(&mut self, grace_ends: BootTime) {
        let strategy = self.live.switchover.strategy;
        let is_here = self.active_epoch.is_some() && !self.mover.is_busy();
        if !is_here || strategy == SwitchoverStrategy::Immediate {
            return;
        }
        let configured = self.live.switchover.timeout.get();
        let left = grace_ends.since(now()).saturating_sub(END_RESERVE);
        let wish = Wish {
            timeout: configured.min(left),
            ..self.wish_for(None, None, Cause::PodDeleted, "end of the pod")
        };
        // If the move is refused, the pod still ends, without waiting for calls.
        if let Ok(Some(step)) = self.mover.begin(now(), wish, &self.move_ground(None)) {
            self.take_step(step);
        }
    }

    /// Runs the steps of moves and drills that are due.
    pub(super) fn tend_moves(&mut self) {
        if let Some(step) = self.mover.on_tick(now()) {
            self.take_step(step);
        }
        // All nodes have the same schedule, but only the active acts on it.
        if self.drills.is_due(Timestamp::now()) && self.active_epoch.is_some() {
            let _ = self.begin_drill("schedule");
        }
    }

    /// Time until the next step of a move, or the next drill.
    pub(super) fn moves_wait(&self) -> Option<Duration> {
        let of_desk = self.mover.next_deadline().map(|due| due.since(now()));
        let of_drill = self.drills.wait(Timestamp::now());
        of_desk.into_iter().chain(of_drill).min()
    }

    pub(super) fn take_step(&mut self, step: Step) {
        match step {
            Step::CountCalls => self.count_calls(),
            Step::Unregister => {
                // WhenIdle does not wait: a call that begins meanwhile would be cut.
                let waits = |wish: &Wish| {
                    wish.cause == Cause::PodDeleted && wish.strategy != SwitchoverStrategy::WhenIdle
                };
                let waits = self
                    .mover
                    .progress()
                    .is_some_and(|progress| waits(&progress.wish));
                self.prepare_handover(waits, Done::Unregistered);
            }
            Step::TellCalls => self.tell_calls(),
            Step::Register => self.register_trunks_again(),
            Step::Move {
                to,
                cause,
                drain_until: None,
            } => self.ask(&Input::Command(Command::Switchover { to, cause })),
            Step::Move {
                to,
                cause,
                drain_until: Some(until),
            } => self.drain(ToCore::Drain { to, cause, until }),
        }
    }

    /// The peers learn first that the calls stay here.
    fn drain(&self, order: ToCore) {
        let told = self.part(tracker::Parting::CallsStay);
        let to_core = self.channels.to_core.clone();
        spawn_local(async move {
            told.await;
            let _ = to_core.send(order).await;
        });
    }

    /// The peers learn first of the newest calls.
    fn tell_calls(&self) {
        let told = self.part(tracker::Parting::CallsMove);
        let done = self.done.clone();
        spawn_local(async move {
            let outlook = told.await;
            let _ = done.send(Done::CallsTold(outlook)).await;
        });
    }

    /// Resolves when the peers have acknowledged what happens to the calls; `None` if they did not in time.
    fn part(&self, kind: tracker::Parting) -> impl Future<Output = Option<Outlook>> + use<> {
        let (told, outlook) = oneshot::channel();
        let _ = self.channels.partings.try_send(Parting { kind, told });
        async move {
            let told = tokio::time::timeout(TOLD_WITHIN, outlook).await;
            told.ok()?.ok()
        }
    }

    pub(super) fn on_calls_told(&mut self, outlook: Option<Outlook>) {
        match outlook {
            Some(Outlook { calls, ending }) => {
                tracing::info!(calls, ending, "the other nodes know the calls of this one");
            }
            None => {
                tracing::warn!(
                    "the other nodes may not know the newest calls of this one: phones in calls that were just answered may be told that these are over"
                );
            }
        }
        if let Some(step) = self.mover.on_calls_told(now(), outlook) {
            self.take_step(step);
        }
    }

    pub(super) fn on_unregistered(&mut self) {
        if let Some(step) = self.mover.on_unregistered(now()) {
            self.take_step(step);
        }
    }

    pub(super) fn on_calls(&mut self, calls: u32) {
        self.metrics.calls_left.set(i64::from(calls));
        if let Some(step) = self.mover.on_calls(calls) {
            self.take_step(step);
        }
    }

    /// The core wants this Asterisk closed to new work, and waits for the answer under the kernel's deadline.
    pub(super) fn close_asterisk(&mut self) {
        let (to_core, done) = (self.channels.to_core.clone(), self.done.clone());
        let Some(configured) = self.files.present().cloned() else {
            return self.send(ToCore::Closed(false));
        };
        self.forget_life();
        spawn_local(async move {
            let closed = calls::close(&configured, CLOSE_DEADLINE).await;
            let _ = to_core.send(ToCore::Closed(closed.is_ok())).await;
            let mut closed = match closed {
                Ok(closed) => closed,
                Err(error) => {
                    tracing::warn!(reason = error.reason(), %error, "Asterisk cannot be closed: its calls end now");
                    return;
                }
            };
            let mut left = Some(closed.count());
            while let Some(calls) = left {
                let _ = done.send(Done::Calls(calls)).await;
                left = closed.next().await;
            }
        });
    }

    /// The core refused a move, requested either for health or as a switchover.
    pub(super) fn on_refused(&mut self, reason: Suppression) {
        let reason = suppression_reason(reason);
        if self.mover.on_refused(reason) {
            // Its trunks were unregistered for the move.
            self.register_trunks_again();
            self.count_suppressed(reason);
        } else if !self.on_health_refused(reason) {
            self.count_suppressed(reason);
        }
    }

    /// Tells the hooks of `event`.
    pub(super) fn tell_hooks(&self, event: HookEvent, cause: Option<String>, from: Option<String>) {
        let happening = Happening {
            event: event.as_str(),
            cluster: self.checked.file.cluster.clone(),
            node: self.checked.node.clone(),
            time: Timestamp::now(),
            epoch: self.channels.view.borrow().epoch,
            cause,
            from,
            health: self.health.assessment.status.level.as_str(),
        };
        self.hooks.tell(event, happening);
    }

    /// The status of the current or last move.
    pub(super) fn switchover_status(&mut self) -> Option<SwitchoverStatus> {
        let progress = self.mover.progress()?;
        let to = progress.wish.to.map(|seat| self.checked.name_of(seat));
        let today = Timestamp::now();
        Some(self.told_move.status(now(), today, progress, to))
    }

    /// Whether automatic failover is disabled.
    pub(super) fn is_held_back(&self) -> bool {
        self.wishes.is_held_back(now(), &self.live)
    }

    /// Lets a held-back node take over when an administrator names it while no node is active.
    pub(super) fn take_over_by_word(&mut self) {
        if self.is_held_back() && self.channels.view.borrow().active.is_none() {
            tracing::info!("a person lets this node take over");
            self.wishes.on_word(now());
        }
    }

    fn wish_for(
        &self,
        to: Option<Seat>,
        strategy: Option<SwitchoverStrategy>,
        cause: Cause,
        who: &str,
    ) -> Wish {
        let configured = &self.live.switchover;
        Wish {
            to,
            cause,
            strategy: strategy.unwrap_or(configured.strategy),
            timeout: configured.timeout.get(),
            requested_by: who.to_owned(),
        }
    }

    fn move_ground(&self, to: Option<Seat>) -> Ground {
        Ground {
            is_serving: self.active_epoch.is_some()
                && self.supervisor.phase() == Phase::Booted
                && !self.ending.is_begun(),
            is_paused: self.live.paused,
            has_heir: self.has_heir(to),
            drain_obstacle: self.drain_obstacle(),
            recovers_calls: self.checked.file.calls.recover,
        }
    }

    /// Whether the node of this seat, or any other, could take over.
    pub(super) fn has_heir(&self, to: Option<Seat>) -> bool {
        self.has_ready_peer(|seat, _| to.is_none_or(|to| seat == usize::from(to.0)))
    }

    /// Whether a ready peer has a better rank than `rank`, as the core requires of a move for health.
    pub(super) fn has_healthier(&self, rank: u8) -> bool {
        self.has_ready_peer(|seat, view| view.peer_ranks[seat] < rank)
    }

    fn has_ready_peer(&self, is_meant: impl Fn(usize, &CoreView) -> bool) -> bool {
        let view = self.channels.view.borrow();
        let mut seats = others(&self.checked, &view);
        seats.any(|seat| view.is_peer_ready[seat] && is_meant(seat, &view))
    }

    /// Why a draining Asterisk would lose its calls to the floating addresses, if it would.
    pub(super) fn drain_obstacle(&self) -> Option<String> {
        let plan = self.checked.plan.as_ref()?;
        if !plan.ports.is_empty() {
            let why = "network.fence.ports close this host's own address as well: leave them out";
            return Some(why.to_owned());
        }
        let floating: Vec<IpAddr> = plan.addresses.iter().map(|address| address.ip).collect();
        let configured = self.files.present()?;
        let judged = why_calls_leave(&configured.snapshot, &floating);
        judged.unwrap_or_else(|error| Some(error.to_string()))
    }

    fn pair(&self) -> Pair {
        let view = self.channels.view.borrow();
        let mut others = others(&self.checked, &view);
        Pair {
            is_paused: self.live.paused,
            is_moving: self.mover.is_busy(),
            level: self.health.assessment.status.level,
            are_standbys_ready: others.all(|seat| view.is_peer_ready[seat]),
        }
    }

    fn seat_of(&self, name: &str) -> Result<Seat, Objection> {
        let names = &self.checked.names;
        let seat = names.iter().position(|known| known == name);
        let nodes = node_count(&self.checked, &self.channels.view.borrow());
        seat.filter(|seat| *seat < nodes)
            .map(|seat| Seat(seat as u8))
            .ok_or_else(|| Objection::NoSuchNode(name.chars().take(80).collect()))
    }

    fn count_calls(&self) {
        let (Some(booted), done) = (self.pbx.booted().cloned(), self.done.clone()) else {
            return;
        };
        spawn_local(async move {
            // A failed count is requested again later.
            if let Ok(calls) = calls::count(&booted.ami).await {
                let _ = done.send(Done::Calls(calls)).await;
            }
        });
    }
}

/// Stable, for metrics and status.
pub(super) fn suppression_reason(reason: Suppression) -> &'static str {
    match reason {
        Suppression::NoHeir => "NoHeir",
        Suppression::HeirNotReady => "HeirNotReady",
        Suppression::HeirWithoutApi => "HeirWithoutApi",
        Suppression::NotActive => "NotActive",
        Suppression::HeirSicker => "HeirSicker",
        Suppression::HeldBack => "HeldBack",
    }
}
