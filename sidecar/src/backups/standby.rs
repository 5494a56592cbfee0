//! What a standby checks of the backups: that the active makes them, and that it could make them itself.

use std::time::Duration;

use pbx_crds::Reason;
use pbx_crds::backups::{BackupsSpec, BackupsStatus};
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;
use pbx_support::watch::Latest as _;
use tokio::time::{Instant, sleep};

use super::Inputs;
use super::transfer::Threads;

/// How often it looks at the active's report.
const CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// How often it tries a destination that works.
const PROBE_INTERVAL: Duration = Duration::from_hours(6);

/// Never ends.
pub(super) async fn watch(inputs: &Inputs, threads: &Threads, spec: &BackupsSpec) {
    let (mut before, mut probe_at, mut failure) = (None, Instant::now(), None);
    let node = &inputs.config.node;
    loop {
        sleep(CHECK_INTERVAL).await;
        let view = inputs.view.latest();
        let active = view.active.and_then(|seat| view.nodes.get(seat));
        // Without an active, a start from a backup has its own problem.
        if active.is_some() && probe_at <= Instant::now() {
            let name = node.clone();
            let probed = threads.call(spec, move |store| store.probe(&name)).await;
            if probed.is_ok() {
                probe_at = Instant::now() + PROBE_INTERVAL;
            }
            failure = probed.err().map(|it| chain(&it));
        }
        let lacking = active.filter(|it| it.report.as_ref().is_some_and(|it| it.backups.is_none()));
        let name = lacking.map(|it| it.name.clone());
        // The nodes get a new section one after the other.
        let is_lasting = std::mem::replace(&mut before, name.clone()) == name;
        let of_active = name.filter(|_| is_lasting).map(|name| {
            format!("{name} is active, and makes no backups: upgrade it, or open TCP to this server's heartbeat port, by which it gets the section backups")
        });
        let own = failure.as_ref();
        let own = own.map(|why| format!("{node} could make no backup if it became active: {why}"));
        inputs.publish(Some(BackupsStatus {
            problems: Vec::from_iter(
                of_active
                    .or(own)
                    .map(|it| Problem::new(Reason::BackupFailed, it)),
            ),
            ..BackupsStatus::default()
        }));
    }
}
