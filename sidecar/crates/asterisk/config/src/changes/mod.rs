//! The difference between two configurations: whether it needs a restart, which modules it concerns, and what a trial has to find.

pub(crate) mod affected_modules;
pub(crate) mod expected;
pub(crate) mod readers;
pub(crate) mod restart;
