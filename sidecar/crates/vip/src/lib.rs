//! Host mode: floating addresses that only the active answers at, by a fence that the kernel keeps.
//!
//! Reading order: [`plan`] (the configuration), [`fence`] (nothing passes unless authority lasts), [`gate`] (a promotion waits for it),
//! [`defence`] (when the neighbours are told again), [`network`] (addresses, announcements, other holders) over [`address`], [`announce`],
//! [`conflict`] and [`sysctl`]; [`claimants`] (conflicts in the status).
//!
//! ```text
//!   core ── deadline ──► guard: leash ──┐
//!     │                                 ├─ both confirmed ──► promoted ──► announce
//!     └──── deadline ──► fence ─────────┘
//! ```

pub mod address;
pub mod announce;
pub mod claimants;
pub mod conflict;
pub mod defence;
pub mod fence;
pub mod gate;
pub mod metrics;
pub mod network;
pub mod plan;
mod sysctl;
