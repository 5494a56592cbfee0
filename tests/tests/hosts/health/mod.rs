//! Supervision of Asterisk, and readiness.

mod readiness;
mod supervision;
