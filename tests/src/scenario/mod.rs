//! Scenarios that the demo, benchmarks and tests share: each lets [troubles](crate::troubles) or an owner act on a [site](crate::site), and measures what follows.
//!
//! - [`role_change`]: a role change as seen by a SIP client, an API watcher and the sidecars.
//! - [`latency`]: where the time of a failover goes.
//! - [`firewall`]: ports blocked by a firewall, and how the status reports them.
//! - [`steady`]: API writes and resource use while nothing fails.
//! - [`kills`], [`pods`], [`nodes`], [`freezes`], [`outages`], [`resize`], [`storage`]: one group of causes each.
//! - [`planned_moves`] with [`agi`], and [`sip_port`]: changes under calls on Kubernetes; [`on_hosts`]: hangs, drains and reloads on bare hosts.
//!
//! Each function starts and ends with a healthy system, checks the invariants (roles, counts, never two nodes answering), and
//! returns the times for the caller to judge.

pub mod agi;
pub mod firewall;
pub mod freezes;
pub mod kills;
pub mod latency;
pub mod nodes;
pub mod on_hosts;
pub mod outages;
pub mod planned_moves;
pub mod pods;
pub mod resize;
pub mod role_change;
pub mod sip_port;
pub mod steady;
pub mod storage;
pub mod waits;
