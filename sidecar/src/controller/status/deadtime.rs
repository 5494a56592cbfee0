//! The deadtime in force, in the words of the report.

use jiff::Timestamp;
use pbx_core::{Stall, StallKind};
use pbx_crds::ShortDuration;
use pbx_crds::timing::DeadtimeStatus;
use pbx_support::clock::now;

use crate::config::ValidatedConfig;
use crate::daemon::{CoreView, Lengthened};

pub(super) fn status(config: &ValidatedConfig, view: &CoreView) -> DeadtimeStatus {
    let cause = match view.lengthened.map(|it| it.stall.kind) {
        None => "Configured",
        Some(StallKind::LateBeats) => "LateBeats",
        Some(StallKind::SlowLink) => "SlowLink",
        Some(StallKind::Pause) => "Pause",
    };
    DeadtimeStatus {
        in_force: view.timing.deadtime.into(),
        cause: cause.into(),
        message: view.lengthened.map(|it| message(config, &it)),
    }
}

fn message(config: &ValidatedConfig, lengthened: &Lengthened) -> String {
    let Stall {
        kind,
        node,
        seen_by,
        length,
    } = lengthened.stall;
    let is_own = node == seen_by;
    let (node, seen_by) = (config.name_of(node), config.name_of(seen_by));
    let length = ShortDuration::from(length);
    // In minutes, since the two clocks are not read at the same moment.
    let at = Timestamp::now().saturating_sub(lengthened.age(now()));
    let at = at.unwrap_or_default().strftime("%F %R UTC");
    let what = if is_own {
        format!("{node} did not run for {length} at {at}")
    } else {
        format!("the heartbeats of {node} reached {seen_by} {length} late at {at}")
    };
    match kind {
        // Without figures, which change all the time.
        StallKind::SlowLink => format!("the link between {seen_by} and {node} is slow"),
        StallKind::LateBeats => format!("{what}. Without further stalls it halves every 5 minutes"),
        StallKind::Pause => {
            format!("{what}. Such a pause costs the role, and is remembered for 8 days")
        }
    }
}
