//! The interfaces for other programs, with unmodified clients.

mod clients;
mod webrtc;
