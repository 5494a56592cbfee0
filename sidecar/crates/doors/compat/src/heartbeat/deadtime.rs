//! Delays reports of dead nodes: the view marks a node down after warntime, but Heartbeat's clients expect that only after deadtime.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pbx_api::view::View;

/// The time at which each silent node counts as dead, as the server's uptime because the wall clock can jump. `None`: the node was already silent
/// when the server started, and is dead.
#[derive(Debug, Default)]
pub struct DeadtimeTracker {
    dead_at: BTreeMap<String, Option<Duration>>,
}

impl DeadtimeTracker {
    /// Returns the view with silent nodes shown as up until deadtime. With `is_first`, nodes that are already silent count as dead at once.
    pub fn apply(&mut self, view: &Arc<View>, uptime: Duration, is_first: bool) -> Arc<View> {
        let new = (!is_first).then(|| uptime + grace(view));
        let silent = view.nodes.iter().filter(|node| !node.is_up);
        let dead_at = silent.map(|node| {
            let known = self.dead_at.get(&node.name).copied();
            (node.name.clone(), known.unwrap_or(new))
        });
        self.dead_at = dead_at.collect();
        let is_alive = |name: &str| self.dead_at.get(name).is_some_and(|at| *at > Some(uptime));
        if !view.nodes.iter().any(|node| is_alive(&node.name)) {
            return view.clone();
        }
        let mut shown = View::clone(view);
        for node in shown.nodes.iter_mut().filter(|node| is_alive(&node.name)) {
            node.is_up = true;
        }
        Arc::new(shown)
    }

    /// The time until the next silent node counts as dead.
    pub fn next_death(&self, uptime: Duration) -> Option<Duration> {
        let dead_at = self.dead_at.values().flatten();
        let next = dead_at.filter(|at| **at > uptime).min();
        next.map(|at| at.saturating_sub(uptime))
    }
}

/// The rest of deadtime at the moment the view marks a node down.
fn grace(view: &View) -> Duration {
    view.deadtime.saturating_sub(view.warntime)
}

#[cfg(test)]
mod tests {
    use pbx_api::fixtures;

    use super::*;

    const fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn silent() -> Arc<View> {
        let mut view = fixtures::two_nodes();
        view.nodes[1].is_up = false;
        Arc::new(view)
    }

    #[test]
    fn a_silent_node_is_dead_after_deadtime_and_not_before() {
        let mut tracker = DeadtimeTracker::default();
        let alive = Arc::new(fixtures::two_nodes());
        tracker.apply(&alive, ms(0), true);
        assert!(tracker.apply(&silent(), ms(5000), false).nodes[1].is_up);
        assert_eq!(tracker.next_death(ms(5000)), Some(ms(400)));
        assert!(tracker.apply(&silent(), ms(5399), false).nodes[1].is_up);
        assert!(!tracker.apply(&silent(), ms(5400), false).nodes[1].is_up);
        assert_eq!(tracker.next_death(ms(5400)), None);
    }

    #[test]
    fn deadtime_restarts_when_a_node_returns() {
        let mut tracker = DeadtimeTracker::default();
        let alive = Arc::new(fixtures::two_nodes());
        tracker.apply(&silent(), ms(1000), false);
        tracker.apply(&alive, ms(1300), false);
        assert_eq!(tracker.next_death(ms(1300)), None);
        assert!(tracker.apply(&silent(), ms(1500), false).nodes[1].is_up);
    }

    #[test]
    fn a_node_that_is_silent_at_the_start_counts_as_dead() {
        let mut tracker = DeadtimeTracker::default();
        assert!(!tracker.apply(&silent(), ms(0), true).nodes[1].is_up);
        assert!(!tracker.apply(&silent(), ms(1), false).nodes[1].is_up);
        assert_eq!(tracker.next_death(ms(1)), None);
    }
}
