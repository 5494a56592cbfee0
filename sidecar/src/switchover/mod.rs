//! Planned moves of the role: their triggers ([`request`], [`request_file`], [`drills`]), the move itself ([`mover`]), its status ([`told`]), and
//! manual fencing ([`lockout`]). The core decides whether a move is safe.

pub mod drills;
pub mod lockout;
pub mod mover;
pub mod request;
pub mod request_file;
pub mod told;
