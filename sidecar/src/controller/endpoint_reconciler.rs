//! Keeps the EndpointSlice pointed at the active: a pure state machine.
//!
//! A dead connection to the API server delivers no changes, so the cached slice may be stale. If it points here, it is read again when this
//! node begins to serve and when the API server returns. If it points elsewhere, no read is needed: a write based on a stale version fails.
//!
//! ```text
//!  not serving ──promoted, resumed──► elsewhere, unknown: Point ──► here
//!                                     here, in doubt:     Look ───► here, or Point
//!                                     a newer epoch:      nothing, until the core has raised its own above it (R10, I2)
//! ```

use std::time::Duration;

use pbx_core::{BootTime, Epoch};

use crate::kubernetes::slice::TrafficView;

/// Limits repairs when another writer keeps changing the slice. kube-proxy syncs at the same interval.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

/// The next API call to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Read the slice; answered by [`Signpost::on_looked`].
    Look(Epoch),
    /// Point the slice here, based on this version, if one is known. Answered by [`Signpost::on_ended`].
    Point(Epoch, Option<TrafficView>),
}

/// The state machine.
#[derive(Debug)]
pub struct Signpost {
    /// Address of this node.
    own: String,
    known: Option<TrafficView>,
    /// The epoch that this node serves under, the kernel's deadline confirmed.
    serving: Option<Epoch>,
    /// The cached slice may be stale.
    is_doubtful: bool,
    /// The slice's ports need updating.
    is_port_due: bool,
    /// The epoch of the call in flight.
    busy: Option<Epoch>,
    next_write_at: BootTime,
    next_look_at: BootTime,
}

impl Signpost {
    /// Creates the machine for the node with address `own`.
    pub fn new(own: String) -> Self {
        Self {
            own,
            known: None,
            serving: None,
            is_doubtful: false,
            is_port_due: false,
            busy: None,
            next_write_at: BootTime(0),
            next_look_at: BootTime(0),
        }
    }

    /// The slice as it was seen last.
    pub fn known(&self) -> Option<&TrafficView> {
        self.known.as_ref()
    }

    /// Whether the traffic is known to go elsewhere, or nothing is known: then this node serves nobody.
    pub fn is_elsewhere(&self) -> bool {
        self.known.as_ref().is_none_or(|view| !self.is_own(view))
    }

    /// This node serves. If it `resumes` after a sidecar restart, the slice is presumed correct until it has been read.
    pub fn on_serving(&mut self, now: BootTime, epoch: Epoch, resumes: bool) {
        self.serving = Some(epoch);
        self.busy = None;
        self.is_doubtful = resumes || self.known.is_some();
        (self.next_write_at, self.next_look_at) = (now, now);
    }

    /// The same service under a higher epoch (R10).
    pub fn on_raised(&mut self, epoch: Epoch) {
        self.serving = self.serving.map(|_| epoch);
    }

    /// This node serves no longer: whatever is under way is given up.
    pub fn on_demoted(&mut self) {
        (self.serving, self.busy) = (None, None);
    }

    /// The API server is back; changes during the outage may have been missed.
    pub fn on_api_back(&mut self) {
        self.is_doubtful = true;
    }

    /// Sets whether the slice's ports need updating.
    pub fn on_ports(&mut self, is_due: bool) {
        self.is_port_due = is_due;
    }

    /// Handles a watch event, which may arrive after the answer to a newer write.
    pub fn on_seen(&mut self, view: TrafficView) {
        let is_older = |known: &TrafficView| known.version_number() > view.version_number();
        if !self.known.as_ref().is_some_and(is_older) {
            self.known = Some(view);
        }
    }

    /// A [`Step::Look`] has ended.
    pub fn on_looked(&mut self, now: BootTime, epoch: Epoch, view: Option<TrafficView>) {
        self.end(epoch);
        match view {
            // Accept any version: the API server's data may have been restored from a backup.
            Some(view) => {
                self.known = Some(view);
                self.is_doubtful = false;
            }
            None => self.next_look_at = now.after(REPAIR_INTERVAL),
        }
    }

    /// A [`Step::Point`] has ended: with the slice as it is now, or without a success.
    pub fn on_ended(&mut self, epoch: Epoch, view: Option<TrafficView>) {
        self.end(epoch);
        if let Some(view) = view {
            self.known = Some(view);
            (self.is_doubtful, self.is_port_due) = (false, false);
        }
    }

    /// Returns the step that is due, which the caller must start at once.
    pub fn on_tick(&mut self, now: BootTime) -> Option<Step> {
        let (step, due_at) = self.wanted()?;
        if self.busy.is_some() || now < due_at {
            return None;
        }
        self.busy = self.serving;
        if let Step::Point(..) = step {
            self.next_write_at = now.after(REPAIR_INTERVAL);
        }
        Some(step)
    }

    /// When [`Signpost::on_tick`] has something to do.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let (_, due_at) = self.wanted()?;
        self.busy.is_none().then_some(due_at)
    }

    fn wanted(&self) -> Option<(Step, BootTime)> {
        let epoch = self.serving?;
        let look = (Step::Look(epoch), self.next_look_at);
        let Some(view) = &self.known else {
            let point = (Step::Point(epoch, None), self.next_write_at);
            return Some(if self.is_doubtful { look } else { point });
        };
        if view.epoch > epoch {
            return None;
        }
        if self.is_own(view) && self.is_doubtful {
            return Some(look);
        }
        // Writing the current epoch makes a late write of an earlier active fail.
        let is_right = self.is_own(view) && view.epoch == epoch && !self.is_port_due;
        (!is_right).then(|| (Step::Point(epoch, Some(view.clone())), self.next_write_at))
    }

    fn is_own(&self, view: &TrafficView) -> bool {
        view.address.as_deref() == Some(&self.own)
    }

    fn end(&mut self, epoch: Epoch) {
        if self.busy == Some(epoch) {
            self.busy = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);
    const HERE: &str = "10.0.0.1";
    const THERE: &str = "10.0.0.2";

    fn view(version: u64, epoch: u64, address: &str) -> TrafficView {
        TrafficView {
            version: version.to_string(),
            epoch: Epoch(epoch),
            address: Some(address.to_owned()),
            ports: Vec::new(),
        }
    }

    fn point(epoch: u64, on: TrafficView) -> Step {
        Step::Point(Epoch(epoch), Some(on))
    }

    /// Promoted under epoch 5 after another node, and the traffic moved.
    fn serving() -> Signpost {
        let mut signpost = Signpost::new(HERE.to_owned());
        signpost.on_seen(view(1, 4, THERE));
        signpost.on_serving(NOW, Epoch(5), false);
        assert_eq!(signpost.on_tick(NOW), Some(point(5, view(1, 4, THERE))));
        signpost.on_ended(Epoch(5), Some(view(2, 5, HERE)));
        signpost
    }

    #[test]
    fn a_promotion_moves_the_traffic_at_once_and_once() {
        let mut signpost = serving();
        assert_eq!(signpost.on_tick(NOW.after(REPAIR_INTERVAL * 9)), None);
        assert_eq!(signpost.next_deadline(), None);
    }

    #[test]
    fn a_node_that_serves_again_reads_the_slice_anew() {
        let mut signpost = serving();
        signpost.on_demoted();
        // Another node has served meanwhile; no watch told of it.
        signpost.on_serving(NOW, Epoch(9), false);
        assert_eq!(signpost.on_tick(NOW), Some(Step::Look(Epoch(9))));
        signpost.on_looked(NOW, Epoch(9), Some(view(7, 8, THERE)));
        assert_eq!(signpost.on_tick(NOW), Some(point(9, view(7, 8, THERE))));
    }

    #[test]
    fn an_outage_of_the_api_server_is_followed_by_a_look() {
        let mut signpost = serving();
        signpost.on_api_back();
        assert_eq!(signpost.on_tick(NOW), Some(Step::Look(Epoch(5))));
        signpost.on_looked(NOW, Epoch(5), None);
        assert_eq!(signpost.on_tick(NOW), None, "not at once after a failure");
        let later = NOW.after(REPAIR_INTERVAL);
        assert_eq!(signpost.on_tick(later), Some(Step::Look(Epoch(5))));
        signpost.on_looked(later, Epoch(5), Some(view(3, 4, THERE)));
        assert_eq!(signpost.on_tick(later), Some(point(5, view(3, 4, THERE))));
    }

    #[test]
    fn somebody_who_writes_again_and_again_is_answered_once_a_second() {
        let mut signpost = serving();
        let mut writes = 0;
        for millisecond in 0..5000 {
            let now = NOW.after(Duration::from_millis(millisecond));
            signpost.on_seen(view(10 + millisecond, 4, THERE));
            if let Some(Step::Point(epoch, _)) = signpost.on_tick(now) {
                writes += 1;
                signpost.on_ended(epoch, Some(view(10 + millisecond, 5, HERE)));
            }
        }
        assert_eq!(writes, 4);
    }

    #[test]
    fn i2_a_newer_epoch_is_never_written_over() {
        let mut signpost = serving();
        signpost.on_seen(view(3, 6, THERE));
        assert_eq!(signpost.on_tick(NOW.after(REPAIR_INTERVAL)), None);
        // R10: the core goes above it and keeps its votes.
        signpost.on_raised(Epoch(7));
        let step = signpost.on_tick(NOW.after(REPAIR_INTERVAL));
        assert_eq!(step, Some(point(7, view(3, 6, THERE))));
    }

    #[test]
    fn i2_its_own_epoch_is_written_against_late_writes_of_earlier_actives() {
        let mut signpost = serving();
        signpost.on_seen(view(3, 4, HERE));
        let step = signpost.on_tick(NOW.after(REPAIR_INTERVAL));
        assert_eq!(step, Some(point(5, view(3, 4, HERE))));
    }

    #[test]
    fn a_standby_writes_nothing() {
        let mut signpost = serving();
        signpost.on_demoted();
        signpost.on_seen(view(3, 4, THERE));
        signpost.on_raised(Epoch(8));
        signpost.on_api_back();
        assert_eq!(signpost.on_tick(NOW.after(REPAIR_INTERVAL)), None);
    }

    #[test]
    fn a_late_event_does_not_undo_what_was_written_since() {
        let mut signpost = serving();
        signpost.on_seen(view(1, 4, THERE));
        assert_eq!(signpost.on_tick(NOW.after(REPAIR_INTERVAL)), None);
    }

    #[test]
    fn a_sidecar_that_resumes_looks_before_it_writes() {
        let mut signpost = Signpost::new(HERE.to_owned());
        signpost.on_serving(NOW, Epoch(5), true);
        assert_eq!(signpost.on_tick(NOW), Some(Step::Look(Epoch(5))));
        signpost.on_looked(NOW, Epoch(5), Some(view(2, 5, HERE)));
        assert_eq!(signpost.on_tick(NOW), None);
    }

    #[test]
    fn another_port_is_written_where_the_traffic_is_already() {
        let mut signpost = serving();
        signpost.on_ports(true);
        let later = NOW.after(REPAIR_INTERVAL);
        assert_eq!(signpost.on_tick(later), Some(point(5, view(2, 5, HERE))));
        signpost.on_ended(Epoch(5), Some(view(3, 5, HERE)));
        assert_eq!(signpost.on_tick(later.after(REPAIR_INTERVAL)), None);
    }

    #[test]
    fn the_end_of_an_older_task_does_not_end_the_present_one() {
        let mut signpost = serving();
        signpost.on_demoted();
        signpost.on_serving(NOW, Epoch(9), false);
        assert!(signpost.on_tick(NOW).is_some());
        signpost.on_ended(Epoch(5), None);
        assert_eq!(signpost.on_tick(NOW.after(REPAIR_INTERVAL)), None);
    }
}
