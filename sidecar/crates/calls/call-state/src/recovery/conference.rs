//! Members who leave their conference with its last marked user, as the phones of a page do. That user may have hung up in the gap, so they are
//! dialled only once a marked user is back.

use std::collections::BTreeSet;

use super::plan::{Call, Kind};
use crate::application::{Application, GOTO, Member};
use crate::leg::Leg;
use crate::leg_store::LegStore;

/// The marked users of a member's conference.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Leader {
    Gone,
    Pending,
    /// Also for a call that needs none.
    Present,
}

/// The conferences that had a marked user among the legs when the takeover began, in lower case.
#[derive(Debug, Default)]
pub(super) struct LedConferences(BTreeSet<String>);

impl LedConferences {
    pub(super) fn of(store: &LegStore) -> Self {
        Self(store.iter().filter_map(conference_led_by).collect())
    }

    /// The conference whose marked user has to be back before this call, in lower case.
    pub(super) fn awaited_by(&self, store: &LegStore, call: &Call) -> Option<String> {
        let member = store.get(&call.legs[0])?.application.as_ref()?;
        let name = member.conference()?.to_lowercase();
        let depends =
            call.kind == Kind::Application && member.member.is_some_and(Member::depends_on_leader);
        // The marked user may be in a menu's `dialplan_exec`, or be no PJSIP phone. A paged phone would never leave without one.
        (depends && (self.0.contains(&name) || member.next_step.is_empty())).then_some(name)
    }

    pub(super) fn leader_for(&self, store: &LegStore, call: &Call) -> Leader {
        let Some(name) = self.awaited_by(store, call) else {
            return Leader::Present;
        };
        let is_leader = |leg: &&Leg| !leg.is_lost && conference_led_by(leg).as_ref() == Some(&name);
        let leaders = store.iter().filter(is_leader).map(|leg| {
            if leg.is_recovering {
                Leader::Pending
            } else {
                Leader::Present
            }
        });
        leaders.max().unwrap_or(Leader::Gone)
    }
}

/// The conference in which the leg is a marked user, in lower case.
pub(super) fn conference_led_by(leg: &Leg) -> Option<String> {
    let application = leg.application.as_ref()?;
    application.member.filter(|it| it.is_marked)?;
    Some(application.conference()?.to_lowercase())
}

/// Where a member goes on whose conference has ended; `None` if it runs no dialplan.
pub(super) fn after_conference(leg: &Leg) -> Option<Box<Application>> {
    let member = leg
        .application
        .as_ref()
        .filter(|it| !it.next_step.is_empty())?;
    Some(Box::new(Application {
        name: GOTO.into(),
        data: member.next_step.clone(),
        variables: vec![("CONFBRIDGE_RESULT".into(), "ENDMARKED".into())],
        ..Application::default()
    }))
}
