//! Answers what a switchover would do, by the checks of a real one. Nothing is changed or counted.

use pbx_api::forecast::{CallGroup, Fate, Forecast};
use pbx_asterisk::drain;
use pbx_call_state::leg_store::Relayed;
use pbx_call_state::tracker::{CallSummary, CallsOfKind};
use pbx_core::{Cause, Seat};
use pbx_crds::switchover::SwitchoverStrategy;
use tokio::sync::oneshot;
use tokio::task::spawn_local;

use super::Controller;
use super::quorum_diagnosis::peer_seats;
use crate::switchover::{ForecastQuestion, ForecastRequest, drills};

impl Controller {
    pub(super) fn on_forecast_request(&self, request: ForecastRequest) {
        let mut forecast = self.forecast(&request.question);
        let (summary, booted) = (self.call_summary(), self.asterisk.booted().cloned());
        spawn_local(async move {
            let answered = summary.await.by_kind;
            let all = match booted {
                Some(booted) => drain::count(&booted.ami).await.unwrap_or_default(),
                None => 0,
            };
            forecast.calls = call_groups(forecast.strategy, answered, all);
            // The client may have gone.
            let _ = request.reply.send(forecast);
        });
    }

    /// Empty if calls are not tracked.
    pub(super) fn call_summary(&self) -> impl Future<Output = CallSummary> + use<> {
        let count_requests = self.channels.call_count_requests.clone();
        async move {
            let (reply, summary) = oneshot::channel();
            let _ = count_requests.send(reply).await;
            summary.await.unwrap_or_default()
        }
    }

    /// Without the calls.
    fn forecast(&self, question: &ForecastQuestion) -> Forecast {
        let strategy = question
            .strategy
            .or(question.is_drill.then(|| self.drill_strategy()));
        let named = question
            .to
            .as_deref()
            .map(|name| self.seat_of(name))
            .transpose();
        let seat = named.clone().ok().flatten();
        let request = self.build_switchover_request(seat, strategy, Cause::Switchover, "");
        let objection = match named {
            Err(error) => Some(error.to_string()),
            Ok(Some(seat)) if seat == self.config.settings.seat => {
                Some(format!("{} is active already", self.config.node))
            }
            Ok(Some(seat)) if self.is_voter(seat.0.into()) => {
                Some(format!("{} only votes", self.config.name_of(seat)))
            }
            Ok(Some(seat)) if !self.has_successor(Some(seat)) => Some(format!(
                "{} is not ready to take over",
                self.config.name_of(seat)
            )),
            Ok(seat) => self
                .switchover
                .objection(&request, &self.switchover_preconditions(seat))
                .map(|error| error.to_string()),
        };
        let skipped = drills::skip_reason(self.drill_conditions()).filter(|_| question.is_drill);
        Forecast {
            from: self.config.node.clone(),
            to: question
                .to
                .clone()
                .or_else(|| self.best_standby().map(|seat| self.config.name_of(seat))),
            strategy: request.strategy,
            timeout_seconds: request.timeout.as_secs(),
            objection: objection
                .or(skipped.map(|reason| format!("the drill would be skipped: {reason}"))),
            may_lack_data: self.successor_may_lack_data(seat),
            calls: Vec::new(),
        }
    }

    /// In the order of the core's `ranking_key`. The core also passes over a standby that cannot reach the API server, which only the core knows.
    pub(super) fn best_standby(&self) -> Option<Seat> {
        let view = self.channels.view.borrow();
        let ready = peer_seats(&self.config, &view).filter(|seat| view.is_peer_ready[*seat]);
        let preferred = self.config.settings.preferred_seat;
        ready.map(|seat| Seat(seat as u8)).min_by_key(|seat| {
            (
                view.peer_ranks[usize::from(seat.0)],
                preferred != Some(*seat),
                *seat,
            )
        })
    }
}

/// `all` is Asterisk's own count, which includes the calls that are not tracked.
fn call_groups(
    strategy: SwitchoverStrategy,
    mut calls: Vec<CallsOfKind>,
    all: u32,
) -> Vec<CallGroup> {
    calls.push(CallsOfKind {
        kind: "not yet answered, or not over SIP",
        count: all.saturating_sub(calls.iter().map(|calls| calls.count).sum()),
        is_recoverable: false,
        relayed: Relayed::No,
    });
    let mut groups: Vec<CallGroup> = Vec::new();
    for calls in calls.into_iter().filter(|calls| calls.count > 0) {
        // Its recovered legs move and the others stay.
        let is_split = strategy == SwitchoverStrategy::Drain && calls.relayed == Relayed::Partly;
        let fate = Fate::of(
            strategy,
            calls.is_recoverable && !is_split,
            calls.relayed == Relayed::No,
        );
        let is_same = |group: &&mut CallGroup| group.kind == calls.kind && group.fate == fate;
        match groups.iter_mut().find(is_same) {
            Some(group) => group.count += calls.count,
            None => groups.push(CallGroup {
                kind: calls.kind.into(),
                count: calls.count,
                fate,
            }),
        }
    }
    groups
}
