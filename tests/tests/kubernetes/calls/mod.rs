//! Calls and trunks through failovers and switchovers.

mod ari;
mod service;
