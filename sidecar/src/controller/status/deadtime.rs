//! The deadtime in force, in the words of the report.

use jiff::Timestamp;
use pbx_core::{Stall, StallKind};
use pbx_crds::ShortDuration;
use pbx_crds::timing::DeadtimeStatus;
use pbx_support::clock::now;

use crate::config::ValidatedConfig;
use crate::daemon::{CoreView, DatedStall};

pub(super) fn status(config: &ValidatedConfig, view: &CoreView) -> DeadtimeStatus {
    let [first, second] = view.stalls;
    let cause = match first.map(|it| it.stall.kind) {
        None => "Configured",
        Some(StallKind::LateBeats) => "LateBeats",
        Some(StallKind::SlowLink) => "SlowLink",
        Some(StallKind::Pause) => "Pause",
    };
    let pause = second.filter(|it| it.stall.kind == StallKind::Pause);
    let floor = pause.map_or_default(|pause| {
        let (node, at) = (config.name_of(pause.stall.node), time_of(&pause));
        format!(", but stays lengthened for 8 days after the pause of {node} at {at}")
    });
    DeadtimeStatus {
        in_force: view.timing.deadtime.into(),
        cause: cause.into(),
        message: first.map(|it| message(config, &it) + &floor),
    }
}

fn message(config: &ValidatedConfig, dated: &DatedStall) -> String {
    let Stall {
        kind,
        node,
        seen_by,
        length,
    } = dated.stall;
    let is_own = node == seen_by;
    let (node, seen_by) = (config.name_of(node), config.name_of(seen_by));
    let (length, at) = (ShortDuration::from(length), time_of(dated));
    let what = if is_own {
        format!("{node} did not run for {length} at {at}")
    } else {
        format!("{seen_by} heard nothing from {node} for {length} at {at}")
    };
    match kind {
        // Without figures, which change all the time.
        StallKind::SlowLink => format!(
            "the link between {seen_by} and {node} is slow. Once that ends it halves every 5 minutes"
        ),
        StallKind::LateBeats => format!("{what}. Without further stalls it halves every 5 minutes"),
        StallKind::Pause => {
            format!("{what}. Such a pause costs the role, and is remembered for 8 days")
        }
    }
}

/// In minutes, since the two clocks are not read at the same moment.
fn time_of(dated: &DatedStall) -> String {
    let at = Timestamp::now().saturating_sub(dated.age(now()));
    at.unwrap_or_default().strftime("%F %R UTC").to_string()
}
