//! Members who leave their conference with its last marked user, as the phones of a page do. That user may have hung up in the gap, so they are
//! dialled only once a marked user is back.

use super::plan::{Call, Kind};
use crate::application::Member;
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

pub(super) fn leader_for(store: &LegStore, call: &Call) -> Leader {
    let member = store
        .get(&call.legs[0])
        .and_then(|it| it.application.as_ref());
    let member = member.filter(|it| it.member.is_some_and(Member::depends_on_leader));
    let name = member.filter(|_| call.kind == Kind::Application);
    let Some(name) = name.and_then(|it| it.conference()) else {
        return Leader::Present;
    };
    let is_leader = |leg: &&Leg| {
        !leg.is_lost && conference_led_by(leg).is_some_and(|it| it.eq_ignore_ascii_case(&name))
    };
    let leaders = store.iter().filter(is_leader).map(|leg| {
        if leg.is_recovering {
            Leader::Pending
        } else {
            Leader::Present
        }
    });
    leaders.max().unwrap_or(Leader::Gone)
}

/// The conference in which the leg is a marked user.
pub(super) fn conference_led_by(leg: &Leg) -> Option<String> {
    let application = leg.application.as_ref()?;
    application.member.filter(|it| it.is_marked)?;
    application.conference()
}
