//! Planned moves of the role: their triggers ([`request`], [`request_file`], [`drills`]), the move itself ([`state_machine`]), its status ([`status`]), and
//! manual fencing ([`lockout`]). The core decides whether a move is safe.

pub mod drills;
pub mod lockout;
pub mod request;
pub mod request_file;
pub mod state_machine;
pub mod status;
