//! Calls and trunks through failovers and switchovers.

mod after_recovery;
mod applications;
mod ari;
mod awkward_text;
mod caller_text;
mod channel_state;
pub mod fixture;
mod floating_address;
mod flows;
mod lag;
mod local_channels;
mod outcomes;
mod panel;
mod parties;
mod recovery;
mod remote_phones;
mod safety;
mod same_effects;
mod switchover;
mod transports;
mod trunks;
mod wallboard;
