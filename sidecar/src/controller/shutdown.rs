//! The stages of this node's graceful shutdown. Pure.
//!
//! ```text
//!            asked              no planned move keeps calls here        the core has left
//!  Serving ────────► Handing over ─────────────────────────► Leaving ────────────────────► Left, then SIGTERM: over
//! ```
//!
//! In a pod the guard requests the shutdown, because its container stops before the sidecar's. On a server SIGTERM may come first.

#[derive(Debug, Default)]
pub(super) struct Shutdown {
    stage: Stage,
    /// This process has received SIGTERM.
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

impl Shutdown {
    /// A shutdown was requested.
    pub(super) fn on_requested(&mut self) {
        if self.stage == Stage::Serving {
            self.stage = Stage::HandingOver;
        }
    }

    /// SIGTERM has come.
    pub(super) fn on_signal(&mut self) {
        self.is_signalled = true;
    }

    /// Whether to leave now; true only once.
    pub(super) fn on_tick(&mut self, is_switching_over: bool) -> bool {
        let is_due = self.stage == Stage::HandingOver && !is_switching_over;
        if is_due {
            self.stage = Stage::Leaving;
        }
        is_due
    }

    /// The core has left the cluster.
    pub(super) fn on_left(&mut self) {
        self.stage = Stage::Left;
    }

    /// Whether the shutdown has begun.
    pub(super) fn is_started(&self) -> bool {
        self.stage != Stage::Serving
    }

    /// This process may end.
    pub(super) fn can_exit(&self) -> bool {
        self.stage == Stage::Left && self.is_signalled
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_leaves_once_and_after_its_switchover() {
        let mut shutdown = Shutdown::default();
        assert!(!shutdown.on_tick(false) && !shutdown.is_started());
        shutdown.on_requested();
        assert!(!shutdown.on_tick(true), "calls are still waited for");
        assert!(shutdown.on_tick(false) && !shutdown.on_tick(false));
        shutdown.on_requested();
        assert!(!shutdown.on_tick(false), "it leaves once");
    }

    /// The sidecar answers probes and votes until kubelet ends it as well.
    #[test]
    fn process_exits_after_leaving_and_sigterm() {
        let mut shutdown = Shutdown::default();
        shutdown.on_requested();
        shutdown.on_tick(false);
        shutdown.on_left();
        assert!(!shutdown.can_exit());
        shutdown.on_signal();
        assert!(shutdown.can_exit());
        let mut early = Shutdown::default();
        early.on_signal();
        assert!(!early.can_exit());
    }
}
