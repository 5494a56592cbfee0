//! The interfaces for other programs, with unmodified clients.

mod address_rules;
mod ami;
mod bad_input;
mod events;
mod full_port;
mod linux_ha;
mod webrtc;
