//! Phones outside the cluster through failovers.

mod address_commands;
mod metallb;
