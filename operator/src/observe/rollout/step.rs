//! The next step of a rollout.

use pbx_crds::Reason;

/// How far the pods have come.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rollout {
    /// All pods have the present template.
    Complete,
    /// Pods are being made.
    Creating {
        /// Names the step that the rollout waits for.
        message: String,
    },
    /// Pods are being replaced; something is awaited.
    Rolling {
        /// Names the step that the rollout waits for.
        message: String,
    },
    /// This pod is to be deleted now.
    Replace {
        pod: String,
        /// The pod's UID, so that a newer pod of the same name is not deleted.
        uid: String,
        /// The reason for the replacement.
        message: String,
    },
    /// The active is to be asked to hand over.
    Switchover {
        /// The value of the switchover annotation.
        request: String,
        /// Names the pod and the strategy.
        message: String,
    },
    /// Pods are to be replaced, but not now.
    Held {
        /// Stable.
        reason: Reason,
        /// Says how to go on.
        message: String,
    },
    /// A pod with the present template does not become ready, the active does not hand over, or the data is not copied.
    Stuck {
        /// Names the pod and its problem.
        message: String,
    },
}

impl Rollout {
    pub(super) fn is_action(&self) -> bool {
        matches!(self, Self::Replace { .. } | Self::Switchover { .. })
    }
}

pub(super) fn rolling(message: String) -> Rollout {
    Rollout::Rolling { message }
}

pub(super) fn creating(message: String) -> Rollout {
    Rollout::Creating { message }
}
