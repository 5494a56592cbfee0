//! Host mode: floating addresses (VIPs) at which only the active answers, enforced by a fence in the kernel.
//!
//! Reading order: [`plan`] (the configuration), [`fence`] (nothing passes unless authority lasts), [`gate`] (a promotion waits for it),
//! [`defence`] (when the addresses are announced again), [`network`] (addresses, announcements, other holders) over [`address`], [`announce`],
//! [`conflict`], `probe.rs`, `neighbours.rs` and `sysctl.rs`; [`route`] (routes for BGP); [`claimants`] (conflicts in the status), [`metrics`].
//!
//! ```text
//!   core ── deadline ──► guard: leash ──┐
//!     │                                 ├─ both confirmed ──► promoted ──► announce
//!     └──── deadline ──► fence ─────────┘
//! ```
//!
//! Invariants:
//! - The kernel closes the fence at the deadline, and deletes a route that is no longer renewed.
//! - A standby without a fence has no floating address.

pub mod address;
pub mod announce;
pub mod claimants;
pub mod conflict;
pub mod defence;
mod dump;
pub mod fence;
pub mod gate;
pub mod metrics;
mod neighbours;
pub mod network;
pub mod plan;
mod probe;
pub mod route;
mod sysctl;
