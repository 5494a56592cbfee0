//! Calls and trunks through failovers and switchovers.

mod service;
