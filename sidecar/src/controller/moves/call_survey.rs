//! The active's calls as a move that nobody has asked for needs to know them: which strategy would cut any, and which calls those are.

use std::time::Duration;

use pbx_asterisk::drain::{self, FragileCalls};
use pbx_call_state::leg_store::Relayed;
use pbx_call_state::tracker::CallSummary;
use pbx_planner::facts::Calls;

use crate::controller::asterisk::lifecycle::AsteriskLifecycle;
use crate::controller::context::Context;

const SUMMARY_TIMEOUT: Duration = Duration::from_millis(400);

/// What Asterisk and the tracker have said of the calls.
#[derive(Debug)]
pub struct CallSurvey {
    fragile: FragileCalls,
    summary: CallSummary,
    /// Behind a Service nothing resets a phone's connection, so its call can end at a takeover.
    loses_connections: bool,
    /// A back end gets the records whose `billsec` nobody corrects after a takeover.
    splits_records: bool,
}

impl CallSurvey {
    /// `None` if either does not answer: calls that are not known are not taken for none.
    pub(crate) fn take(
        context: &Context,
        asterisk: &AsteriskLifecycle,
    ) -> impl Future<Output = Option<Self>> + use<> {
        let (booted, summary) = (asterisk.booted().cloned(), context.call_summary());
        let loses_connections =
            context.config.settings.traffic_needs_api && context.config.vip_plan.is_none();
        // A GUI's service corrects its table.
        let splits_records = !context
            .config
            .file
            .services
            .iter()
            .any(|it| it.name == "gui")
            && asterisk
                .config
                .current()
                .is_some_and(|it| it.snapshot.databases.has_cdr_beside_csv);
        async move {
            let fragile = drain::fragile_calls(&booted?.ami).await.ok()?;
            let summary = tokio::time::timeout(SUMMARY_TIMEOUT, summary).await.ok()?;
            Some(Self {
                fragile,
                summary,
                loses_connections,
                splits_records,
            })
        }
    }

    /// For the planner. A call that only the tracker still knows has ended.
    pub(crate) fn calls(&self) -> Calls {
        if self.fragile.of_all == 0 {
            return Calls::default();
        }
        let tracked = calls_of(&self.summary);
        Calls {
            move_disturbs_one: self.disturbed_by_move().next().is_some(),
            // The tracker knows only the calls over SIP.
            has_application: tracked.has_application || self.fragile.has_application,
            ..tracked
        }
    }

    /// Whether a successor would take all calls over undisturbed.
    pub(crate) fn would_outlast_a_crash(&self, recovers_calls: bool) -> bool {
        self.fragile.of_all == 0 || recovers_calls && !self.calls().move_disturbs_one
    }

    /// The number of calls that a move waits for, and their kinds. If it cannot take any along, it waits for all.
    pub(crate) fn awaited(&self, may_take_along: bool) -> (u32, String) {
        let all = self.fragile.of_all;
        if !may_take_along || self.disturbed_by_move().next().is_none() {
            return (all, format!("{all} in progress"));
        }
        let kinds: Vec<_> = self
            .disturbed_by_move()
            .map(|(count, kind)| format!("{count} {kind}"))
            .collect();
        let count: u32 = self.disturbed_by_move().map(|(count, _)| count).sum();
        (count.min(all), kinds.join("; "))
    }

    /// Each kind with a description that follows "3 calls".
    fn disturbed_by_move(&self) -> impl Iterator<Item = (u32, &'static str)> {
        let (fragile, summary) = (&self.fragile, &self.summary);
        let lost = summary.by_kind.iter().filter(|it| !it.is_recoverable);
        let others = [
            (
                summary.in_stasis.unrestored.len() as u32,
                "that their ARI programs would lose",
            ),
            (
                summary.legs_with_connection * u32::from(self.loses_connections),
                "over TCP, TLS or a websocket",
            ),
            (summary.muted, "with a muted party"),
            (summary.recorded, "being recorded"),
            (
                fragile.of_all * u32::from(self.splits_records),
                "whose call record would be split",
            ),
            (fragile.in_voicemail, "in voicemail, or recording a message"),
            (fragile.unanswered, "not yet answered"),
            (fragile.not_over_pjsip, "not over PJSIP"),
        ];
        let all = lost.map(|it| (it.count, it.kind)).chain(others);
        all.filter(|(count, _)| *count > 0)
    }
}

/// What the strategies would do to these calls.
pub(super) fn calls_of(summary: &CallSummary) -> Calls {
    let calls = || summary.by_kind.iter().filter(|calls| calls.count > 0);
    Calls {
        drain_splits_one: calls().any(|calls| calls.relayed == Relayed::Partly),
        has_application: summary.in_stasis.count > 0,
        move_cuts_one: calls().any(|calls| !calls.is_recoverable)
            || !summary.in_stasis.unrestored.is_empty(),
        ..Calls::default()
    }
}
