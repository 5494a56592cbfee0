//! The role moves when its node fails, and two nodes never serve.

mod chaos;
mod deadtime;
mod fence;
mod first_promotion;
mod heartbeat_key;
mod last_server;
mod quorum;
mod refused_signals;
mod same_pbx;
mod short_troubles;
mod standby;
mod suspension;
mod timings;
mod vip;
