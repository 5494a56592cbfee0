//! Phones outside the cluster through failovers.

mod metallb;
