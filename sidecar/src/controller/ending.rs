//! The stages of this node's graceful shutdown. Pure.
//!
//! ```text
//!            asked              no planned move keeps calls here        the core has left
//!  Serving ────────► Handing over ─────────────────────────► Leaving ────────────────────► Left, then SIGTERM: over
//! ```
//!
//! In a pod the guard requests the shutdown, because its container stops before the sidecar's. On a server SIGTERM may come first.

#[derive(Debug, Default)]
pub(super) struct Ending {
    stage: Stage,
    /// This process itself was told to end.
    is_signalled: bool,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Serving,
    HandingOver,
    Leaving,
    Left,
}

impl Ending {
    /// A shutdown was requested.
    pub(super) fn on_asked(&mut self) {
        if self.stage == Stage::Serving {
            self.stage = Stage::HandingOver;
        }
    }

    /// SIGTERM has come.
    pub(super) fn on_signal(&mut self) {
        self.is_signalled = true;
    }

    /// Whether to leave now; true only once.
    pub(super) fn on_tick(&mut self, is_moving: bool) -> bool {
        let is_due = self.stage == Stage::HandingOver && !is_moving;
        if is_due {
            self.stage = Stage::Leaving;
        }
        is_due
    }

    /// The core has left the cluster.
    pub(super) fn on_left(&mut self) {
        self.stage = Stage::Left;
    }

    /// The node is ending, or has ended.
    pub(super) fn is_begun(&self) -> bool {
        self.stage != Stage::Serving
    }

    /// This process may end.
    pub(super) fn is_over(&self) -> bool {
        self.stage == Stage::Left && self.is_signalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_leaves_once_and_after_its_planned_move() {
        let mut ending = Ending::default();
        assert!(!ending.on_tick(false) && !ending.is_begun());
        ending.on_asked();
        assert!(!ending.on_tick(true), "calls are still waited for");
        assert!(ending.on_tick(false) && !ending.on_tick(false));
        ending.on_asked();
        assert!(!ending.on_tick(false), "it leaves once");
    }

    /// The sidecar answers probes and votes until kubelet ends it as well.
    #[test]
    fn the_process_ends_when_it_has_left_and_was_told_to() {
        let mut ending = Ending::default();
        ending.on_asked();
        ending.on_tick(false);
        ending.on_left();
        assert!(!ending.is_over());
        ending.on_signal();
        assert!(ending.is_over());
        let mut early = Ending::default();
        early.on_signal();
        assert!(!early.is_over());
    }
}
