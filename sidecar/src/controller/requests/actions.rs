//! Carries out what people ask for: clients' actions, forecasts, and requests in the resource or the request file.

use pbx_api::forecast::Forecast;
use pbx_api::{Action, Refusal, Request, Strategy};
use pbx_asterisk::supervisor::Phase;
use pbx_crds::switchover::SwitchoverStrategy;
use pbx_planner::Wish;
use pbx_planner::objection::Objection;
use pbx_planner::rule::{SPARE_CALLS, Trigger, WAIT_FOR_DATA};

use super::forecast;
use super::job_completion::{JobOutcome, WaitFor};
use super::jobs::DONE;
use crate::controller::{Controller, now};
use crate::daemon::ToCore;
use crate::kubernetes::resource::DesiredState;
use crate::switchover::request::{self, ManualRequest};
use crate::switchover::state_machine::SwitchoverError;
use crate::switchover::{ForecastQuestion, ForecastRequest};

const FENCED: &str = "it is kept out until it is unfenced";

/// The immediate result of starting an action.
enum ActionStart {
    /// The action is still running.
    Pending(WaitFor),
    /// The action has finished.
    Done(&'static str),
}

impl Controller {
    pub(crate) fn on_request(&mut self, request: Request) {
        let command = command_name(&request.action);
        match self.begin_action(&request.action, &request.who) {
            Ok(ActionStart::Pending(wait_for)) => self.jobs.begin(request, command, wait_for),
            Ok(ActionStart::Done(log)) => {
                self.jobs.begin(request, command, WaitFor::Reload);
                self.jobs.finish(DONE, log);
            }
            Err(refusal) => drop(request.reply.send(Err(refusal))),
        }
    }

    /// Ends the current job once its awaited condition is met or has timed out.
    pub(crate) fn tick_job(&mut self) {
        let view = self.context.view();
        self.check_successor(view.active);
        if let Some(outcome) = self.jobs.outcome(&self.context, &view, &self.switchover) {
            self.end_job(outcome);
        }
    }

    /// Ends the job. If its handover was for a fence action, the node is fenced now.
    fn end_job(&mut self, outcome: JobOutcome) {
        let is_fence = self
            .jobs
            .running()
            .is_some_and(|job| job.action == Action::Fence);
        let outcome = match outcome {
            JobOutcome::Done(log) if is_fence => match self.set_fenced(true) {
                Ok(()) => JobOutcome::Done(log),
                Err(refusal) => JobOutcome::Refused(refusal.to_string()),
            },
            other => other,
        };
        self.jobs.end(&outcome);
    }

    fn begin_action(&mut self, action: &Action, who: &str) -> Result<ActionStart, Refusal> {
        if self.shutdown.is_started() {
            return Err(Refusal::Ending);
        }
        if let Action::CancelSwitchover = action {
            self.switchover.cancel().map_err(to_refusal)?;
            // The job of that switchover ends, before this one takes its place.
            self.tick_job();
            return Ok(ActionStart::Done("called off"));
        }
        if *action == Action::Fence && self.asterisk.supervisor.phase() == Phase::Draining {
            self.set_fenced(true)?;
            self.context.send(ToCore::EndDrain);
            self.switchover.on_fenced();
            // The job of that switchover ends, before this one takes its place.
            self.jobs.finish(
                DONE,
                "the role has moved; the action fence has ended the drain",
            );
            return Ok(ActionStart::Done(FENCED));
        }
        if let Some(running) = self.jobs.running() {
            return Err(Refusal::Busy(running.id));
        }
        match action {
            Action::Demote => self.begin_switchover_action(None, None, who),
            Action::Switchover { to, strategy } => {
                self.begin_switchover_action(to.as_deref(), strategy.map(to_crd_strategy), who)
            }
            Action::Drill => {
                let started = self.begin_drill(who);
                started.map_err(|reason| Refusal::NotPossible(format!("skipped: {reason}")))?;
                Ok(ActionStart::Pending(WaitFor::Switchover))
            }
            Action::Promote => self.begin_promotion(),
            Action::Force if self.asterisk.lockout.is_set() => Err(fenced_refusal()),
            Action::Force => {
                self.begin_force()?;
                let listened_at = now().after(self.context.config.max_deadtime());
                Ok(ActionStart::Pending(WaitFor::promotion(listened_at)))
            }
            Action::Fence => self.begin_fence(who),
            Action::Unfence => {
                self.set_fenced(false)?;
                Ok(ActionStart::Done("it may be active again"))
            }
            Action::Pause => self.begin_pause(true),
            Action::Resume => self.begin_pause(false),
            Action::ReloadAsterisk => self.begin_reload(),
            Action::StartAsterisk | Action::StopAsterisk | Action::RestartAsterisk => {
                self.begin_process_action(action)
            }
            Action::CancelSwitchover => unreachable!("answered above"),
        }
    }

    fn begin_switchover_action(
        &mut self,
        to: Option<&str>,
        strategy: Option<SwitchoverStrategy>,
        who: &str,
    ) -> Result<ActionStart, Refusal> {
        let started = self.begin_switchover(
            Wish {
                strategy,
                ..Wish::of(Trigger::Request)
            },
            to,
            who,
        );
        started.map_err(to_refusal)?;
        Ok(ActionStart::Pending(WaitFor::Switchover))
    }

    /// The dispatcher requests this only while no node is active.
    fn begin_promotion(&mut self) -> Result<ActionStart, Refusal> {
        if self.asterisk.lockout.is_set() {
            return Err(fenced_refusal());
        }
        self.allow_manual_takeover();
        Ok(ActionStart::Pending(WaitFor::promotion(now())))
    }

    fn begin_pause(&mut self, is_paused: bool) -> Result<ActionStart, Refusal> {
        if self.context.config.resource_namespace().is_some() {
            let message = "spec.paused of the PbxCluster says so: change it there";
            return Err(Refusal::NotPossible(message.into()));
        }
        self.settings.set_paused(is_paused);
        Ok(ActionStart::Done("this node alone: each has its own word"))
    }

    fn begin_reload(&mut self) -> Result<ActionStart, Refusal> {
        let is_idle = self.asterisk.supervisor.phase() == Phase::Booted;
        if !is_idle || self.asterisk.config.settled().is_none() {
            let message = "Asterisk is not fully booted, or is reloading";
            return Err(Refusal::NotPossible(message.into()));
        }
        self.asterisk.config.on_reload_asked();
        Ok(ActionStart::Pending(WaitFor::Reload))
    }

    /// An active hands over first, and is not fenced if no node can take over.
    fn begin_fence(&mut self, who: &str) -> Result<ActionStart, Refusal> {
        if self.context.is_active() {
            return self.begin_switchover_action(None, None, who);
        }
        self.set_fenced(true)?;
        Ok(ActionStart::Done(FENCED))
    }

    fn set_fenced(&mut self, is_fenced: bool) -> Result<(), Refusal> {
        let written = self.asterisk.lockout.set(is_fenced);
        written.map_err(|error| Refusal::NotPossible(error.to_string()))?;
        self.asterisk.supervisor.set_halted(is_fenced);
        if is_fenced {
            self.context.send(ToCore::StopStandby);
        }
        Ok(())
    }

    fn begin_process_action(&mut self, action: &Action) -> Result<ActionStart, Refusal> {
        if self.context.is_active() {
            let message = "it serves: switch over first";
            return Err(Refusal::NotPossible(message.into()));
        }
        if self.asterisk.lockout.is_set() {
            return Err(fenced_refusal());
        }
        self.asterisk
            .supervisor
            .set_halted(*action == Action::StopAsterisk);
        if *action != Action::StartAsterisk {
            self.context.send(ToCore::StopStandby);
        }
        Ok(ActionStart::Done("ordered"))
    }

    /// Applies the settings, ports and request read from the resource.
    pub(crate) fn on_desired_state(&mut self, desired: DesiredState) {
        if desired.live_settings != *self.settings.live() {
            self.settings.apply(
                &self.context,
                &self.asterisk,
                &mut self.health,
                desired.live_settings,
            );
        }
        self.settings.avoided = desired.avoided;
        let backup_settings = &self.context.channels.data.backup_settings;
        backup_settings.send_replace(Some(desired.backups));
        self.traffic.endpoints.on_ports(Some(desired.ports));
        self.asterisk
            .files
            .set_config_map_folders(desired.config_map_folders);
        if let Some(value) = self.settings.manual_requests.on_annotation(desired.request) {
            self.on_manual_request(&value);
        }
    }

    /// Handles a new value of the resource's switchover annotation.
    fn on_manual_request(&mut self, value: &str) {
        let is_active = self.context.is_active();
        let parsed = match request::parse(value) {
            Ok(parsed) => parsed,
            Err(error) => {
                if is_active {
                    tracing::warn!(%error, "cannot parse the switchover request");
                    let (switchover_request, _) =
                        self.plan_request(Wish::of(Trigger::Request), value);
                    let objection = SwitchoverError::Malformed(error.to_string());
                    self.switchover
                        .record_refusal(switchover_request, &objection);
                }
                return;
            }
        };
        match parsed {
            ManualRequest::Switchover { to, .. } if !is_active => {
                if to.as_deref() == Some(&self.context.config.node) {
                    self.allow_manual_takeover();
                }
            }
            _ if !is_active => {}
            ManualRequest::Switchover { to, strategy } => {
                let has = |wanted| value.split_whitespace().any(|word| word == wanted);
                let trigger = if has(WAIT_FOR_DATA) {
                    Trigger::Rollout
                } else {
                    Trigger::Request
                };
                let wish = Wish {
                    strategy: strategy.filter(|_| !has(SPARE_CALLS)),
                    expected: strategy.filter(|_| has(SPARE_CALLS)),
                    ..Wish::of(trigger)
                };
                let _ = self.begin_switchover(wish, to.as_deref(), value);
            }
            ManualRequest::Drill => {
                let _ = self.begin_drill(value);
            }
            ManualRequest::Cancel => {
                let _ = self.switchover.cancel();
            }
        }
    }

    /// Handles a request from the request file, which can also pause and resume.
    pub(crate) fn on_request_file(&mut self, value: &str) {
        match value {
            "pause" => self.settings.set_paused(true),
            "resume" => self.settings.set_paused(false),
            other => self.on_manual_request(other),
        }
    }

    /// Lets a held-back or waiting node take over when an administrator names it while no node is active.
    fn allow_manual_takeover(&mut self) {
        self.data_wait.set_overruled(true);
        if self.settings.is_held_back() && self.context.view().active.is_none() {
            tracing::info!("manual takeover allowed");
            self.settings.manual_requests.allow_takeover(now());
        }
    }

    pub(crate) fn on_forecast_request(&self, request: ForecastRequest) {
        let forecast = self.forecast(&request.question);
        let drill = Wish {
            strategy: request.question.strategy,
            ..Wish::of(Trigger::Drill)
        };
        let of_drill = request
            .question
            .is_drill
            .then(|| self.strategy_by_calls(drill));
        forecast::reply_with_calls(&self.context, &self.asterisk, request, forecast, of_drill);
    }

    /// Without the calls.
    fn forecast(&self, question: &ForecastQuestion) -> Forecast {
        let named = question
            .to
            .as_deref()
            .map(|name| self.context.seat_of(name))
            .transpose();
        let among = named.iter().flatten().map(|seat| usize::from(seat.0));
        let plan = self.plan(&Wish {
            trigger: if question.is_drill {
                Trigger::Drill
            } else {
                Trigger::Request
            },
            among: among.collect(),
            strategy: question.strategy,
            expected: None,
        });
        let objection = match named {
            Err(error) => Some(error.to_string()),
            Ok(Some(seat)) if seat == self.context.config.settings.seat => {
                Some(format!("{} is active already", self.context.config.node))
            }
            Ok(Some(seat)) if self.context.is_voter(seat.0.into()) => {
                Some(format!("{} only votes", self.context.config.name_of(seat)))
            }
            Ok(Some(seat)) if !self.context.has_successor(Some(seat)) => Some(format!(
                "{} is not ready to take over",
                self.context.config.name_of(seat)
            )),
            Ok(_) => plan.objection.map(|objection| {
                if question.is_drill && objection.skips_drill() && objection != Objection::Paused {
                    format!("the drill would be skipped: {}", objection.reason())
                } else {
                    objection.to_string()
                }
            }),
        };
        let missing = plan.successor.iter().flat_map(|it| &it.missing);
        let missing: Vec<String> = missing.map(|it| it.name.clone()).collect();
        let configured = self.asterisk.config.current();
        let knows_phones = configured.is_some_and(|it| it.snapshot.contacts.ari_endpoint.is_ok());
        Forecast {
            phones: knows_phones.then(|| self.context.metrics.replication.registration_count()),
            trunks: self.health.assessment().trunks,
            lost_to_programs: None,
            lost_to_programs_reasons: Vec::new(),
            calls_behind_seconds: None,
            from: self.context.config.node.clone(),
            to: question.to.clone().or(plan.successor.map(|it| it.name)),
            strategy: plan.strategy,
            timeout_seconds: self.settings.live().switchover.timeout.get().as_secs(),
            objection,
            may_lack_data: !missing.is_empty(),
            missing,
            calls: Vec::new(),
        }
    }
}

fn fenced_refusal() -> Refusal {
    Refusal::NotPossible("it is fenced: unfence it first".into())
}

fn command_name(action: &Action) -> String {
    match action {
        Action::Promote => "promote".into(),
        Action::Demote => "demote".into(),
        Action::Switchover { to: None, .. } => "switchover".into(),
        Action::Switchover { to: Some(node), .. } => format!("switchover {node}"),
        Action::CancelSwitchover => "cancel".into(),
        Action::Drill => "drill".into(),
        Action::StartAsterisk => "start".into(),
        Action::StopAsterisk => "stop".into(),
        Action::RestartAsterisk => "restart".into(),
        Action::ReloadAsterisk => "reload".into(),
        Action::Fence => "fence".into(),
        Action::Force => "force".into(),
        Action::Unfence => "unfence".into(),
        Action::Pause => "pause".into(),
        Action::Resume => "resume".into(),
    }
}

fn to_refusal(error: SwitchoverError) -> Refusal {
    match error {
        SwitchoverError::NoSuchNode(name) => Refusal::NoSuchNode(name),
        other => Refusal::NotPossible(other.to_string()),
    }
}

fn to_crd_strategy(strategy: Strategy) -> SwitchoverStrategy {
    match strategy {
        Strategy::Immediate => SwitchoverStrategy::Immediate,
        Strategy::Drain => SwitchoverStrategy::Drain,
        Strategy::WhenIdle => SwitchoverStrategy::WhenIdle,
        Strategy::Move => SwitchoverStrategy::Move,
    }
}
