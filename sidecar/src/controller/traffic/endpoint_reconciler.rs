//! Keeps the EndpointSlice pointed at the active: a pure state machine.
//!
//! A dead connection to the API server delivers no changes, so the cached slice may be stale. If it points here, it is read again when this
//! node begins to serve and when the API server returns. If it points elsewhere, no read is needed: a write based on a stale version fails.
//!
//! ```text
//!  not serving ──promoted, resumed──► elsewhere, unknown: Write ──► here
//!                                     here, in doubt:     Read ───► here, or Write
//!                                     a newer epoch:      nothing, until the core has raised its own above it (R10, I2)
//! ```

use std::time::Duration;

use pbx_core::{BootTime, Epoch};
use pbx_crds::report::Problem;

use crate::kubernetes::endpoint_slice::SliceView;

/// Limits repairs when another writer keeps changing the slice. kube-proxy syncs at the same interval.
const REPAIR_INTERVAL: Duration = Duration::from_secs(1);

/// The next API call to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReconcileStep {
    /// Read the slice; answered by [`EndpointReconciler::on_read`].
    Read(Epoch),
    /// Point the slice here, based on this version, if one is known. Answered by [`EndpointReconciler::on_written`].
    Write(Epoch, Option<SliceView>),
}

/// The state machine.
#[derive(Debug)]
pub struct EndpointReconciler {
    /// Address of this node.
    own_address: String,
    cached: Option<SliceView>,
    /// The epoch that this node serves under, the kernel's deadline confirmed.
    serving: Option<Epoch>,
    /// The cached slice may be stale.
    may_be_stale: bool,
    /// The slice's ports need updating.
    needs_port_update: bool,
    /// The epoch of the call in flight.
    in_flight: Option<Epoch>,
    next_write_at: BootTime,
    next_read_at: BootTime,
    /// Why the traffic could not be moved here. It ends when the traffic is here, by whichever write, and with the role.
    problem: Option<Problem>,
}

impl EndpointReconciler {
    /// Creates the machine for the node with address `own_address`.
    pub fn new(own_address: String) -> Self {
        Self {
            own_address,
            cached: None,
            serving: None,
            may_be_stale: false,
            needs_port_update: false,
            in_flight: None,
            next_write_at: BootTime(0),
            next_read_at: BootTime(0),
            problem: None,
        }
    }

    /// The slice as it was seen last.
    pub fn cached(&self) -> Option<&SliceView> {
        self.cached.as_ref()
    }

    /// Whether the traffic is known to go elsewhere, or nothing is known: then this node serves nobody.
    pub fn is_elsewhere(&self) -> bool {
        self.cached.as_ref().is_none_or(|view| !self.is_own(view))
    }

    /// Why this active has no traffic.
    pub fn problem(&self) -> Option<&Problem> {
        self.problem.as_ref()
    }

    /// A write has failed while the traffic goes elsewhere.
    pub fn on_problem(&mut self, problem: Problem) {
        self.problem = Some(problem);
    }

    /// This node serves. If it `resumes` after a sidecar restart, the slice is presumed correct until it has been read.
    pub fn on_serving(&mut self, now: BootTime, epoch: Epoch, resumes: bool) {
        self.serving = Some(epoch);
        self.in_flight = None;
        self.may_be_stale = resumes || self.cached.is_some();
        (self.next_write_at, self.next_read_at) = (now, now);
    }

    /// This node keeps serving, under a higher epoch (R10).
    pub fn on_epoch_raised(&mut self, epoch: Epoch) {
        self.serving = self.serving.map(|_| epoch);
    }

    /// This node serves no longer: whatever is under way is given up.
    pub fn on_demoted(&mut self) {
        (self.serving, self.in_flight, self.problem) = (None, None, None);
    }

    /// The API server is back; changes during the outage may have been missed.
    pub fn on_api_recovered(&mut self) {
        self.may_be_stale = true;
    }

    /// Sets whether the slice's ports need updating.
    pub fn on_ports(&mut self, is_due: bool) {
        self.needs_port_update = is_due;
    }

    /// Handles a watch event, which may arrive after the answer to a newer write.
    pub fn on_watch_event(&mut self, view: SliceView) {
        let is_older = |cached: &SliceView| cached.version_number() > view.version_number();
        if !self.cached.as_ref().is_some_and(is_older) {
            self.set_view(view);
        }
    }

    /// A [`ReconcileStep::Read`] has ended.
    pub fn on_read(&mut self, now: BootTime, epoch: Epoch, view: Option<SliceView>) {
        self.finish_call(epoch);
        match view {
            // Accept any version: the API server's data may have been restored from a backup.
            Some(view) => {
                self.set_view(view);
                self.may_be_stale = false;
            }
            None => self.next_read_at = now.after(REPAIR_INTERVAL),
        }
    }

    /// A [`ReconcileStep::Write`] has ended: with the slice as it is now, or without a success.
    pub fn on_written(&mut self, epoch: Epoch, view: Option<SliceView>) {
        self.finish_call(epoch);
        if let Some(view) = view {
            self.set_view(view);
            (self.may_be_stale, self.needs_port_update) = (false, false);
        }
    }

    /// Returns the step that is due, which the caller must start at once.
    pub fn on_tick(&mut self, now: BootTime) -> Option<ReconcileStep> {
        let (step, due_at) = self.next_step()?;
        if self.in_flight.is_some() || now < due_at {
            return None;
        }
        self.in_flight = self.serving;
        if let ReconcileStep::Write(..) = step {
            self.next_write_at = now.after(REPAIR_INTERVAL);
        }
        Some(step)
    }

    /// When [`EndpointReconciler::on_tick`] has something to do.
    pub fn next_deadline(&self) -> Option<BootTime> {
        let (_, due_at) = self.next_step()?;
        self.in_flight.is_none().then_some(due_at)
    }

    fn next_step(&self) -> Option<(ReconcileStep, BootTime)> {
        let epoch = self.serving?;
        let read = (ReconcileStep::Read(epoch), self.next_read_at);
        let Some(view) = &self.cached else {
            let write = (ReconcileStep::Write(epoch, None), self.next_write_at);
            return Some(if self.may_be_stale { read } else { write });
        };
        if view.epoch > epoch {
            return None;
        }
        if self.is_own(view) && self.may_be_stale {
            return Some(read);
        }
        // Writing the current epoch makes a late write of an earlier active fail.
        let is_in_sync = self.is_own(view) && view.epoch == epoch && !self.needs_port_update;
        (!is_in_sync).then(|| {
            (
                ReconcileStep::Write(epoch, Some(view.clone())),
                self.next_write_at,
            )
        })
    }

    fn set_view(&mut self, view: SliceView) {
        if self.is_own(&view) {
            self.problem = None;
        }
        self.cached = Some(view);
    }

    fn is_own(&self, view: &SliceView) -> bool {
        view.address.as_deref() == Some(&self.own_address)
    }

    fn finish_call(&mut self, epoch: Epoch) {
        if self.in_flight == Some(epoch) {
            self.in_flight = None;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);
    const HERE: &str = "10.0.0.1";
    const THERE: &str = "10.0.0.2";

    fn view(version: u64, epoch: u64, address: &str) -> SliceView {
        SliceView {
            version: version.to_string(),
            epoch: Epoch(epoch),
            address: Some(address.to_owned()),
            ports: Vec::new(),
        }
    }

    fn write(epoch: u64, on: SliceView) -> ReconcileStep {
        ReconcileStep::Write(Epoch(epoch), Some(on))
    }

    /// Promoted under epoch 5 after another node, and the traffic moved.
    fn serving() -> EndpointReconciler {
        let mut reconciler = EndpointReconciler::new(HERE.to_owned());
        reconciler.on_watch_event(view(1, 4, THERE));
        reconciler.on_serving(NOW, Epoch(5), false);
        assert_eq!(reconciler.on_tick(NOW), Some(write(5, view(1, 4, THERE))));
        reconciler.on_written(Epoch(5), Some(view(2, 5, HERE)));
        reconciler
    }

    #[test]
    fn a_promotion_moves_the_traffic_at_once_and_once() {
        let mut reconciler = serving();
        assert_eq!(reconciler.on_tick(NOW.after(REPAIR_INTERVAL * 9)), None);
        assert_eq!(reconciler.next_deadline(), None);
    }

    #[test]
    fn a_node_that_serves_again_reads_the_slice_anew() {
        let mut reconciler = serving();
        reconciler.on_demoted();
        // Another node has served meanwhile; no watch reported it.
        reconciler.on_serving(NOW, Epoch(9), false);
        assert_eq!(reconciler.on_tick(NOW), Some(ReconcileStep::Read(Epoch(9))));
        reconciler.on_read(NOW, Epoch(9), Some(view(7, 8, THERE)));
        assert_eq!(reconciler.on_tick(NOW), Some(write(9, view(7, 8, THERE))));
    }

    #[test]
    fn slice_is_read_again_after_api_outage() {
        let mut reconciler = serving();
        reconciler.on_api_recovered();
        assert_eq!(reconciler.on_tick(NOW), Some(ReconcileStep::Read(Epoch(5))));
        reconciler.on_read(NOW, Epoch(5), None);
        assert_eq!(reconciler.on_tick(NOW), None, "not at once after a failure");
        let later = NOW.after(REPAIR_INTERVAL);
        assert_eq!(
            reconciler.on_tick(later),
            Some(ReconcileStep::Read(Epoch(5)))
        );
        reconciler.on_read(later, Epoch(5), Some(view(3, 4, THERE)));
        assert_eq!(reconciler.on_tick(later), Some(write(5, view(3, 4, THERE))));
    }

    #[test]
    fn repairs_are_limited_to_one_per_second() {
        let mut reconciler = serving();
        let mut writes = 0;
        for millisecond in 0..5000 {
            let now = NOW.after(Duration::from_millis(millisecond));
            reconciler.on_watch_event(view(10 + millisecond, 4, THERE));
            if let Some(ReconcileStep::Write(epoch, _)) = reconciler.on_tick(now) {
                writes += 1;
                reconciler.on_written(epoch, Some(view(10 + millisecond, 5, HERE)));
            }
        }
        assert_eq!(writes, 4);
    }

    #[test]
    fn i2_a_newer_epoch_is_never_written_over() {
        let mut reconciler = serving();
        reconciler.on_watch_event(view(3, 6, THERE));
        assert_eq!(reconciler.on_tick(NOW.after(REPAIR_INTERVAL)), None);
        // R10: the core goes above it and keeps its votes.
        reconciler.on_epoch_raised(Epoch(7));
        let step = reconciler.on_tick(NOW.after(REPAIR_INTERVAL));
        assert_eq!(step, Some(write(7, view(3, 6, THERE))));
    }

    #[test]
    fn i2_its_own_epoch_is_written_against_late_writes_of_earlier_actives() {
        let mut reconciler = serving();
        reconciler.on_watch_event(view(3, 4, HERE));
        let step = reconciler.on_tick(NOW.after(REPAIR_INTERVAL));
        assert_eq!(step, Some(write(5, view(3, 4, HERE))));
    }

    #[test]
    fn a_failed_write_is_a_problem_until_the_traffic_is_here_or_the_role_has_gone() {
        let ends: [fn(&mut EndpointReconciler); 4] = [
            EndpointReconciler::on_demoted,
            |it| it.on_written(Epoch(5), Some(view(4, 5, HERE))),
            |it| it.on_watch_event(view(4, 5, HERE)),
            |it| it.on_read(NOW, Epoch(5), Some(view(4, 5, HERE))),
        ];
        for end in ends {
            let mut reconciler = serving();
            reconciler.on_problem(Problem {
                reason: pbx_crds::Reason::TrafficFailed,
                message: "not now".into(),
            });
            reconciler.on_watch_event(view(3, 4, THERE));
            assert!(reconciler.problem().is_some());
            end(&mut reconciler);
            assert_eq!(reconciler.problem(), None);
        }
    }

    #[test]
    fn a_standby_writes_nothing() {
        let mut reconciler = serving();
        reconciler.on_demoted();
        reconciler.on_watch_event(view(3, 4, THERE));
        reconciler.on_epoch_raised(Epoch(8));
        reconciler.on_api_recovered();
        assert_eq!(reconciler.on_tick(NOW.after(REPAIR_INTERVAL)), None);
    }

    #[test]
    fn a_late_event_does_not_undo_what_was_written_since() {
        let mut reconciler = serving();
        reconciler.on_watch_event(view(1, 4, THERE));
        assert_eq!(reconciler.on_tick(NOW.after(REPAIR_INTERVAL)), None);
    }

    #[test]
    fn restarted_sidecar_reads_before_it_writes() {
        let mut reconciler = EndpointReconciler::new(HERE.to_owned());
        reconciler.on_serving(NOW, Epoch(5), true);
        assert_eq!(reconciler.on_tick(NOW), Some(ReconcileStep::Read(Epoch(5))));
        reconciler.on_read(NOW, Epoch(5), Some(view(2, 5, HERE)));
        assert_eq!(reconciler.on_tick(NOW), None);
    }

    #[test]
    fn another_port_is_written_where_the_traffic_is_already() {
        let mut reconciler = serving();
        reconciler.on_ports(true);
        let later = NOW.after(REPAIR_INTERVAL);
        assert_eq!(reconciler.on_tick(later), Some(write(5, view(2, 5, HERE))));
        reconciler.on_written(Epoch(5), Some(view(3, 5, HERE)));
        assert_eq!(reconciler.on_tick(later.after(REPAIR_INTERVAL)), None);
    }

    #[test]
    fn the_end_of_an_older_task_does_not_end_the_present_one() {
        let mut reconciler = serving();
        reconciler.on_demoted();
        reconciler.on_serving(NOW, Epoch(9), false);
        assert!(reconciler.on_tick(NOW).is_some());
        reconciler.on_written(Epoch(5), None);
        assert_eq!(reconciler.on_tick(NOW.after(REPAIR_INTERVAL)), None);
    }
}
