//! The role moves when its node fails, and two nodes never serve.

mod causes;
mod forged_heartbeats;
mod freezes;
mod host_network;
mod lease;
mod outages;
mod restarts_in_place;
mod scaling;
mod sizes;
