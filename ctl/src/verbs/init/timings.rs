//! The timings that `init` writes.

use clap::Args;
use pbx_crds::ShortDuration;

#[derive(Args)]
pub struct TimingFlags {
    /// The interval of heartbeats [default: 100ms]
    #[arg(long, value_name = "TIME")]
    keepalive: Option<ShortDuration>,
    /// The silence after which a server counts as late [default: 400ms]
    #[arg(long, value_name = "TIME")]
    warntime: Option<ShortDuration>,
    /// The silence after which a server counts as dead. The cluster lengthens it while servers or links stall [default: 800ms]
    #[arg(long, value_name = "TIME")]
    deadtime: Option<ShortDuration>,
    /// The longest that the deadtime becomes [default: 10s]
    #[arg(long, value_name = "TIME")]
    max_deadtime: Option<ShortDuration>,
    /// Take the default timings, as without any of these flags
    #[arg(long)]
    short_timings: bool,
}

impl TimingFlags {
    /// The fields of `failover` that differ from their defaults.
    pub fn fields(&self) -> impl Iterator<Item = (String, ShortDuration)> {
        [
            ("keepalive", self.keepalive),
            ("warntime", self.warntime),
            ("deadtime", self.deadtime),
            ("maxDeadtime", self.max_deadtime),
        ]
        .into_iter()
        .filter_map(|(field, time)| Some((field.into(), time?)))
    }
}
