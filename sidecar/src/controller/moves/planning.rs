//! Tells the planner what this node knows, and says in the status what a move waits for.

use pbx_asterisk::supervisor::Phase;
use pbx_core::{Cause, Seat};
use pbx_crds::Reason;
use pbx_crds::health::HealthLevel;
use pbx_crds::report::Problem;
use pbx_crds::switchover::SwitchoverStrategy;
use pbx_planner::facts::{Calls, Facts, Missing, Standby};
use pbx_planner::objection::Objection;
use pbx_planner::rule::{Settings, Trigger};
use pbx_planner::{Plan, Wish};

use crate::controller::{Controller, now};
use crate::switchover::state_machine::SwitchoverRequest;

/// What a standby lacks that has no stream from the active.
const UNREACHED: &str = "data, since replication does not reach it (TCP 6940)";

impl Controller {
    pub(crate) fn plan(&self, wish: &Wish) -> Plan {
        pbx_planner::plan(wish, &self.planner_settings(), &self.facts(wish.trigger))
    }

    /// The strategy that a move for `wish` would take, for calls that are not known yet.
    pub(crate) fn strategy_by_calls(
        &self,
        wish: Wish,
    ) -> impl Fn(Calls) -> SwitchoverStrategy + use<> {
        let (settings, facts) = (self.planner_settings(), self.facts(wish.trigger));
        move |calls| {
            pbx_planner::plan(
                &wish,
                &settings,
                &Facts {
                    calls,
                    ..facts.clone()
                },
            )
            .strategy
        }
    }

    /// The move for `wish`, and why it must not begin.
    pub(crate) fn plan_request(
        &self,
        wish: Wish,
        who: &str,
    ) -> (SwitchoverRequest, Option<Objection>) {
        let plan = self.plan(&wish);
        let to = plan.to.or(wish.among.first().copied());
        let request = SwitchoverRequest {
            to: to.map(|seat| Seat(seat as u8)),
            cause: cause_of(wish.trigger),
            strategy: plan.strategy,
            on_calls: plan.on_calls,
            at_timeout: plan.at_timeout,
            timeout: self.settings.live().switchover.timeout.get(),
            requested_by: who.to_owned(),
            wish,
        };
        (request, plan.objection)
    }

    pub(super) fn plan_failback(&self, seat: Seat) -> (SwitchoverRequest, Option<Objection>) {
        let wish = Wish {
            among: vec![seat.0.into()],
            ..Wish::of(Trigger::Failback)
        };
        self.plan_request(wish, "failover.preferredNode")
    }

    /// The plan of a move whose sync has ended. Only its successor's data and its strategy are in question.
    pub(super) fn plan_again(
        &self,
        request: &SwitchoverRequest,
        calls: Calls,
        is_synced: bool,
    ) -> Plan {
        let (trigger, settings) = (request.wish.trigger, self.planner_settings());
        let mut facts = self.facts(trigger);
        (facts.is_busy, facts.is_serving, facts.is_paused) = (false, true, false);
        facts.calls = Calls {
            are_outdated: facts.calls.are_outdated,
            ..calls
        };
        let successor = request.to.or_else(|| self.context.best_standby());
        let wish = Wish {
            among: successor.iter().map(|seat| seat.0.into()).collect(),
            ..request.wish.clone()
        };
        let mut plan = pbx_planner::plan(&wish, &settings, &facts);
        if let Some(successor) = &plan.successor
            && !is_synced
            && !pbx_planner::goes_on_unsynced(trigger, &settings)
        {
            plan.objection = Some(Objection::LacksData {
                node: successor.name.clone(),
                what: "newest changes".into(),
            });
        }
        plan
    }

    /// The problem of a move for changed files, or back to the preferred node, whose successor lacks data or is avoided.
    pub(crate) fn waiting_move_problem(&self) -> Option<Problem> {
        let context = &self.context;
        context.active_epoch?;
        let of_config = self.successor_wait.config_move.as_ref().map(|pending| {
            let wish = pending.wish(context, &self.asterisk.config);
            self.plan_request(wish, &pending.requester())
        });
        let preferred = context.config.settings.preferred_seat;
        let preferred = preferred.filter(|_| !self.settings.is_held_back());
        let of_failback = preferred.map(|seat| self.plan_failback(seat));
        let program = match context.config.resource_namespace() {
            Some(_) => "kubectl pbx",
            None => "pbxctl",
        };
        let mut moves = of_config.into_iter().chain(of_failback);
        moves.find_map(|(request, objection)| {
            let objection = objection?;
            let node = objection.awaited_node()?;
            let (who, strategy) = (&request.requested_by, request.strategy.as_str());
            Some(Problem {
                reason: Reason::SwitchoverWaiting,
                message: format!(
                    "a switchover ({who}) waits, since {objection}. To go on anyway: {program} switchover {node} --strategy {strategy}"
                ),
            })
        })
    }

    /// Whether a failover would set aside data that a service has here. A service that is down or empty has none to keep.
    pub(crate) fn successor_lacks_service_data(&self) -> bool {
        let context = &self.context;
        let is_here =
            |it: &Missing| context.replication().service_positions.get(&it.name) > Some(&0);
        let lacks = |seat: Seat| self.standby(seat.0.into()).missing.iter().any(is_here);
        !context.config.file.services.is_empty() && context.best_standby().is_some_and(lacks)
    }

    /// The same for all data. Such a successor would answer with old call forwards, and without the newest messages and registrations.
    pub(crate) fn successor_lacks_data(&self) -> bool {
        let lacks = |seat: Seat| {
            self.standby(seat.0.into())
                .missing
                .iter()
                .any(|it| !it.is_of_service)
        };
        self.successor_lacks_service_data() || self.context.best_standby().is_some_and(lacks)
    }

    fn planner_settings(&self) -> Settings {
        let (file, live) = (&self.context.config.file, self.settings.live());
        let built_config = self.asterisk.config.current();
        Settings {
            switchover: live.switchover.strategy,
            drill: live.drills.strategy,
            recovers_calls: file.calls.recover,
            has_services: !self.context.replication().service_positions.is_empty(),
            has_trunks: built_config.is_some_and(|built| built.snapshot.has_registrations()),
            is_traffic_slow: file
                .network
                .as_ref()
                .is_some_and(|it| it.wait_for_traffic.is_some() || it.commands.is_some()),
            batches_call_records: built_config
                .is_some_and(|built| !built.snapshot.databases.batch_time.is_zero()),
            // A rollout's request names that.
            rollout: None,
        }
    }

    fn facts(&self, trigger: Trigger) -> Facts {
        let (context, asterisk) = (&self.context, &self.asterisk);
        let is_stop = trigger == Trigger::GracefulStop;
        let has_asterisk =
            |seat: &usize| !(context.is_voter(*seat) && context.view().is_peer_up[*seat]);
        let seats = context.ranked_seats().into_iter().filter(has_asterisk);
        let waiting = self
            .switchover
            .waiting()
            .filter(|_| !self.switchover.is_moving());
        Facts {
            is_serving: context.is_active()
                && (asterisk.supervisor.phase() == Phase::Booted
                    || asterisk.graceful_stop.refuses_calls())
                && !self.shutdown.is_started(),
            is_paused: self.settings.live().paused,
            is_busy: self.switchover.is_busy(),
            waiting: waiting.map(|it| it.on_calls),
            is_sick: self.health.assessment().status.level >= HealthLevel::Critical,
            drain_blocker: asterisk.drain_blocker(context),
            uses_chan_sip: asterisk.uses_chan_sip(),
            standbys: seats.map(|seat| self.standby(seat)).collect(),
            calls: Calls {
                are_outdated: is_stop && asterisk.graceful_stop.are_calls_outdated(now()),
                ..Calls::default()
            },
        }
    }

    fn standby(&self, seat: usize) -> Standby {
        let (context, view) = (&self.context, self.context.view());
        let (peer, services) = (context.peer(seat), &context.config.file.services);
        let is_service = |name: &str| services.iter().any(|it| it.name == name);
        // A copy that only waits for the active's scan keeps its rank, and the move's sync has the active scan.
        let is_ranked_down = view.peer_ranks[seat] > HealthLevel::Good as u8;
        let lacking = peer.as_ref().filter(|_| is_ranked_down);
        let mut missing = Missing::of(lacking.map_or(&[], |it| &it.lacking), is_service);
        let replication = context.replication();
        for (lagging, name) in &replication.lagging_services {
            if *lagging == seat && missing.iter().all(|it| it.name != *name) {
                missing.push(Missing {
                    name: name.clone(),
                    is_of_service: true,
                });
            }
        }
        if replication.position().unheard[seat] {
            missing.retain(|it| it.is_of_service);
            missing.push(Missing {
                name: UNREACHED.into(),
                is_of_service: false,
            });
        }
        let name = context.config.name_of(Seat(seat as u8));
        Standby {
            seat,
            is_avoided: self.settings.avoided.contains(&name),
            name,
            is_ready: view.is_peer_ready[seat],
            is_sick: view.peer_ranks[seat] >= HealthLevel::Critical as u8,
            can_take_address: self.traffic.address.can_peer_take(context, seat),
            has_other_release: peer.is_some_and(|it| it.has_other_release),
            missing,
        }
    }
}

fn cause_of(trigger: Trigger) -> Cause {
    match trigger {
        Trigger::Drill => Cause::Drill,
        Trigger::Failback => Cause::Preferred,
        Trigger::WriteFault | Trigger::DatabaseFault | Trigger::CallFault | Trigger::HungReload => {
            Cause::HealthFailed
        }
        Trigger::PodEnd => Cause::PodDeleted,
        Trigger::Request | Trigger::Rollout | Trigger::ChangedFiles | Trigger::GracefulStop => {
            Cause::Switchover
        }
    }
}
