//! How far a channel has gone since the step to which a standby would send it back. That step is withdrawn as soon as a later one with an outside
//! effect may have begun.
//!
//! ```text
//!  AtStep ── a harmless step ──► Left ── a step with an effect, or none for a whole recheck ──► Effect ── reported ──► Unrepeatable
//! ```
//!
//! Asterisk raises no event until it has evaluated a step's arguments, which is where `CURL()` waits. So silence counts as an effect, and a
//! channel is asked for its place while its application may have ended unseen.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Progress {
    /// No standby would send the channel back to a step.
    #[default]
    Unrepeatable,
    AtStep,
    /// `is_stalled`: no step has been announced since the last recheck.
    Left {
        is_stalled: bool,
    },
    /// The tracker has to be told at once.
    Effect,
}

impl Progress {
    pub fn after_report(has_application: bool) -> Self {
        if has_application {
            Self::AtStep
        } else {
            Self::Unrepeatable
        }
    }

    /// Whether a later step matters.
    pub fn is_repeatable(self) -> bool {
        matches!(self, Self::AtStep | Self::Left { .. })
    }

    /// A step has been announced.
    pub fn on_step(&mut self, has_effect: impl FnOnce() -> bool) {
        if self.is_repeatable() {
            *self = if has_effect() {
                Self::Effect
            } else {
                Self::Left { is_stalled: false }
            };
        }
    }

    pub fn on_recheck(&mut self) {
        match self {
            Self::Left { is_stalled: true } => *self = Self::Effect,
            Self::Left { is_stalled } => *is_stalled = true,
            _ => {}
        }
    }
}
