//! Suspends all processes of the active pod, as a live migration or a stuck disk would. However long the pause, two nodes must
//! never answer at once, not even at the thaw.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::test_cluster::TestCluster;
use crate::troubles::freeze::{freeze, stop};
use crate::watcher::View;

/// How the processes are held.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hold {
    /// By the freezer of cgroup v2, all at once.
    Freezer,
    /// By SIGSTOP, one after the other.
    Signal,
}

/// The outcome of a freeze.
#[derive(Clone, Copy, Debug)]
pub struct Freeze {
    /// Whether the standby took over.
    pub moved: bool,
    /// Answers that show two nodes serving at once.
    pub dual: usize,
    /// The longest time without an answer, in milliseconds.
    pub gap_ms: f64,
}

/// Suspends the active pod for `length` while a SIP client probes the Service, then waits for the PBX to be healthy.
pub fn freeze_active(office: &TestCluster, hold: Hold, length: Duration) -> Result<Freeze> {
    let before = office.wait_healthy()?;
    let old = office.serving_address()?;
    let pod = office.active_pod()?;
    let probe = office.probe(office.service()?)?;
    let done =
        hold_for(&pod.processes(), hold, length).and_then(|()| settle(office, &before, length));
    let log = probe.finish()?;
    let after = done?;
    let moved = after.status.active != before.status.active;
    let new = if moved {
        office.serving_address()?
    } else {
        old
    };
    let dual = log.dual_if_moved(old, new);
    ensure!(
        dual == 0,
        "two nodes served at once: {dual} answers, the active held by {hold:?} for {length:?}"
    );
    Ok(Freeze {
        moved,
        dual,
        gap_ms: log.worst_gap().ms,
    })
}

fn hold_for(processes: &[crate::cluster::Process], hold: Hold, length: Duration) -> Result<()> {
    match hold {
        Hold::Freezer => {
            let frozen = freeze(processes)?;
            std::thread::sleep(length);
            frozen.thaw()
        }
        Hold::Signal => {
            let stopped = stop(processes)?;
            std::thread::sleep(length);
            stopped.resume();
            Ok(())
        }
    }
}

/// A freeze longer than deadtime moves the role; a shorter one must not.
fn settle(office: &TestCluster, before: &View, length: Duration) -> Result<View> {
    let timeout = Duration::from_secs(30);
    if length > Duration::from_secs(1) {
        office
            .watcher
            .wait_until("another active", timeout, |view| {
                view.status.active.is_some() && view.status.active != before.status.active
            })?;
    } else {
        // No change is expected, so just leave time for stray answers.
        std::thread::sleep(Duration::from_secs(2));
    }
    office.wait_healthy()
}
