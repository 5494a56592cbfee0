//! Fault and maintenance scenarios, run and measured on a real PBX. Shared by the demo, benchmarks and tests.
//!
//! - [`role_change`]: a role change as seen by a SIP client, an API watcher and the sidecars.
//! - [`latency`]: where the time of a failover goes.
//! - [`firewall`]: ports blocked by a firewall, and how the status reports them.
//! - [`steady`]: API writes and resource use while nothing fails.
//! - [`kills`], [`pods`], [`nodes`], [`freezes`], [`outages`], [`resize`], [`storage`]: one group of causes each.
//!
//! Each function starts and ends with a healthy system, checks the invariants (roles, counts, never two nodes answering), and
//! returns the times for the caller to judge.

pub mod firewall;
pub mod freezes;
pub mod kills;
pub mod latency;
pub mod nodes;
pub mod outages;
pub mod pods;
pub mod resize;
pub mod role_change;
pub mod steady;
pub mod storage;
