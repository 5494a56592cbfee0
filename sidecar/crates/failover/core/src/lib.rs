//! The failover protocol as a pure state machine: input in, effects out, time as an argument.
//!
//! No IO, no clock, no randomness, no allocation in steady state. The shell (pbx-sidecar) owns sockets, API client,
//! guard and clock, and turns what happens into [`Input`]s; [`Node::step`] answers with [`Effect`]s.
//!
//! # The protocol in a few words
//! Every node has one vote; an even number of nodes shares one more, the *witness*, a Lease object in the API. A vote is *granted* to one
//! candidate for deadtime, and the candidate's beats renew it. A candidate with a quorum of votes is *active*, and gives the kernel a
//! deadline by which Asterisk is killed: a little before the votes run out, each counted from the moment that the beat was *sent*. So nodes
//! need no common clock, and a standby can take over without the old active's consent by waiting for the votes to expire. `RULES.md` lists
//! the rules that make this safe (R1 to R22), and each rule's function carries its number.
//!
//! # Contract with the shell
//! - All effects of a step are carried out, in order, before the next step; the buffer is cleared by the caller.
//! - [`Effect::Record`] is on tmpfs before the effects that follow it.
//! - The guard's events arrive in the order in which they happened, and concern the Asterisk that the last
//!   [`Effect::Arm`], [`Effect::Stop`] or [`Effect::RestartInPlace`] was about: events of earlier runs are dropped by
//!   the shell. A start that the guard refuses is reported as [`GuardEvent::Stopped`].
//! - After [`GuardEvent::Exited`] or [`GuardEvent::Stopped`] the node counts as not ready until the next
//!   [`Input::Condition`], which the shell always sends.
//! - The shell starts a standby's Asterisk, without a deadline. The core arms, stops and restarts. After [`Effect::Stop`] the shell starts
//!   it again when it sees fit. The shell paces [`Effect::RestartInPlace`] in a crash loop: the core goes on as long as the authority
//!   lasts, since no other node could serve.
//! - After [`Input::SuspendLimit`] the leash may suspend Asterisk instead of letting the kernel kill it. Nothing but [`Effect::Resume`] ends that.
//! - A [`Input::Tick`] at [`Node::next_deadline`], or earlier; later ones cost time, never safety.
//!
//! # Reading order
//! `identity`, `time`, `timing`, `settings`, `cause` (basic types); `input`, `effect`, `message`, `lease`, `record` (inputs and outputs);
//! `node` (state and step); `peer`, `beat` (receiving and sending); `grant`, `bid`, `authority` (votes);
//! `asterisk` (deadline and stop), `handover`, `rivals`; `suspension`, `attestation`, `former_active` (a pause ends no call);
//! `witness`, `lease_calls`, `observation` (the Lease); `seats`, `seat_count`, `leave` (who votes);
//! `timing_change`; `long_votes`, `lengthening`, `stall_watch`, `stalls`, `adaptation` (a deadtime that adapts);
//! `view`, `node_view`, `ballot` (snapshots); `invariants`; `rule`, `rebase` (for mutation tests and the model checker).
//!
//! # What is not here
//! Traffic, trunks, health, drains, notices to people: the shell acts on [`Notice`]s.

mod adaptation;
mod asterisk;
mod attestation;
mod authority;
mod ballot;
mod beat;
mod bid;
mod cause;
mod effect;
mod force;
mod former_active;
mod grant;
mod handover;
mod identity;
mod input;
mod invariants;
mod lease;
mod lease_calls;
mod leave;
mod lengthening;
mod long_votes;
mod message;
mod node;
mod node_view;
mod observation;
mod peer;
#[cfg(feature = "model")]
mod rebase;
mod record;
mod rivals;
#[cfg_attr(
    not(feature = "mutation"),
    allow(dead_code, reason = "named where applied")
)]
mod rule;
#[cfg(test)]
mod sample_tests;
mod seat_count;
mod seats;
mod settings;
mod stall_watch;
mod stalls;
mod suspension;
mod time;
mod timing;
mod timing_change;
mod view;
mod witness;

pub use adaptation::{Adaptation, DeadtimeNote, StoredDeadtime};
pub use ballot::{Ballot, BidView};
pub use cause::Cause;
pub use effect::{ApiCall, Effect, Notice, Suppression};
pub use force::{FORCE_LAPSE, Force, ForceEnd};
pub use former_active::PORT_SPREAD;
pub use identity::{Epoch, Incarnation, MAX_NODES, Occupant, Seat};
pub use input::{ApiAnswer, CallId, Command, Condition, GuardEvent, Input};
pub use lease::{Holder, LeaseContent, LeaseView, LeaseWrite, Seats};
pub use lengthening::Lengthening;
pub use long_votes::{Deadtimes, LongVotes};
pub use message::{Body, Message, PeerCondition, Refusal};
pub use node::Node;
#[cfg(feature = "model")]
pub use rebase::{Rebase, shift_back};
pub use record::{Record, Resumable};
#[cfg(feature = "mutation")]
pub use rule::{Rule, drop_rule};
pub use settings::{FoundAtStart, OnQuorumLoss, Settings, Start};
pub use stalls::{PastStall, Stall, StallKind};
pub use suspension::{SuspensionEnd, SuspensionState};
pub use time::BootTime;
pub use timing::{Timing, TimingProblem};
pub use timing_change::{TimingChange, TimingRange};
pub use view::{Confirmed, PeerView, Role, View};
