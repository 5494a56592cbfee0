//! The systems, faults and goals of the failover benchmark.

use std::time::Duration;

use anyhow::{Context, Result};
use pbx_crds::cluster::{DEFAULT_MAX_DEADTIME, FailoverSpec};
use pbx_tests::failover::heartbeat::{Heartbeat, Timing};
use pbx_tests::failover::keepalived::Keepalived;
use pbx_tests::failover::no_ha::NoHa;
use pbx_tests::failover::pacemaker::Pacemaker;
use pbx_tests::failover::pbx_ha::PbxHa;
use pbx_tests::failover::{Fault, HaSystem};
use pbx_tests::troubles::freeze::Freezer;
use pbx_tests::troubles::impairment::Impairment;

/// The baseline system for outage goals.
pub(super) const PEER: &str = "keepalived-10ms";
/// The baseline system for resource use: its heartbeat interval equals our default.
pub(super) const COST_PEER: &str = "keepalived-100ms";
/// keepalived with its own default interval, against which ours are compared.
pub(super) const DEFAULT_PEER: &str = "keepalived-1s";
/// pbx-ha with default timings.
pub(super) const DEFAULTS: &str = "pbx-ha-default";
/// pbx-ha with the shortest timings that validation allows.
pub(super) const SHORTEST: &str = "pbx-ha-30ms";
/// The control: a service without any HA system.
pub(super) const CONTROL: &str = "control";
/// A second control: the cost of only sending and acknowledging heartbeats.
pub(super) const BEATS: &str = "beats-alone";
const HEARTBEAT: &str = "heartbeat-500ms";
const HEARTBEAT_TIMING: Timing = Timing {
    keepalive: "100ms",
    warntime: "250ms",
    deadtime: "500ms",
};

/// A system under test.
pub(super) struct System {
    pub(super) name: &'static str,
    /// Starts the system; pbx-ha is built with the given profile.
    pub(super) start: fn() -> Result<Box<dyn HaSystem>>,
    /// Whether this is pbx-ha. Goals apply only to pbx-ha.
    pub(super) is_ours: bool,
}

/// A fault and the goal that pbx-ha must meet under it.
pub(super) struct Figure {
    pub(super) name: &'static str,
    pub(super) fault: Fault,
    pub(super) goal: Goal,
    /// Whether the role must move or must stay; `None` accepts either.
    pub(super) moves: Option<bool>,
}

/// The limit on the outage, in milliseconds.
#[derive(Clone, Copy)]
pub(super) enum Goal {
    /// No goal.
    None,
    /// The median is at most this, and at most half of the peer's.
    HalfOfPeer(f64),
    /// The maximum is at most the deadtime plus 30 ms; with the shortest deadtime, at most the peer's median plus 10 ms.
    Detected,
}

pub(super) const SYSTEMS: [System; 10] = [
    System {
        name: CONTROL,
        start: || Ok(Box::new(NoHa::start("foCtl", &responder()?)?)),
        is_ours: false,
    },
    System {
        name: BEATS,
        start: || Ok(Box::new(NoHa::start("foBts", &responder()?)?)),
        is_ours: false,
    },
    System {
        name: PEER,
        start: || keepalived(Duration::from_millis(10)),
        is_ours: false,
    },
    System {
        name: COST_PEER,
        start: || keepalived(Duration::from_millis(100)),
        is_ours: false,
    },
    System {
        name: DEFAULT_PEER,
        start: || keepalived(Duration::from_secs(1)),
        is_ours: false,
    },
    System {
        name: HEARTBEAT,
        start: || {
            Ok(Box::new(Heartbeat::start(
                "foHb",
                &responder()?,
                HEARTBEAT_TIMING,
            )?))
        },
        is_ours: false,
    },
    System {
        name: "pacemaker-300ms",
        start: || Ok(Box::new(Pacemaker::start("foPm", &responder()?)?)),
        is_ours: false,
    },
    System {
        name: DEFAULTS,
        start: || {
            let failover = FailoverSpec {
                max_deadtime: Some(DEFAULT_MAX_DEADTIME),
                ..FailoverSpec::default()
            };
            Ok(Box::new(PbxHa::start("foUs", failover)?))
        },
        is_ours: true,
    },
    System {
        name: "pbx-ha-300ms",
        start: || {
            Ok(Box::new(PbxHa::start(
                "foUs",
                timing("50ms", "150ms", "300ms")?,
            )?))
        },
        is_ours: true,
    },
    System {
        name: SHORTEST,
        start: || {
            Ok(Box::new(PbxHa::start(
                "foUs",
                timing("5ms", "10ms", "30ms")?,
            )?))
        },
        is_ours: true,
    },
];

/// Shorter than every deadtime but the shortest.
const SHORT_PAUSE: Duration = Duration::from_millis(200);

pub(super) const FIGURES: [Figure; 15] = [
    figure("failover.control", Fault::None, Goal::None, Some(false)),
    figure(
        "failover.kill",
        Fault::Kill,
        Goal::HalfOfPeer(10.0),
        Some(true),
    ),
    figure(
        "failover.switchover",
        Fault::Switchover,
        Goal::HalfOfPeer(10.0),
        Some(true),
    ),
    figure("failover.crash", Fault::Crash, Goal::Detected, Some(true)),
    figure(
        "failover.partition",
        Fault::Partition,
        Goal::Detected,
        Some(true),
    ),
    figure(
        "failover.pause_200ms",
        Fault::Pause(Freezer::Unified, SHORT_PAUSE),
        Goal::None,
        Some(false),
    ),
    figure(
        "failover.pause_3s",
        Fault::Pause(Freezer::Unified, Duration::from_secs(3)),
        Goal::None,
        Some(true),
    ),
    figure(
        "failover.pause_3s_v1",
        Fault::Pause(Freezer::Old, Duration::from_secs(3)),
        Goal::None,
        Some(true),
    ),
    figure(
        "failover.stop_3s",
        Fault::Stop(Duration::from_secs(3)),
        Goal::None,
        Some(true),
    ),
    figure(
        "failover.degraded_deaf",
        Fault::Deaf,
        Goal::None,
        Some(true),
    ),
    figure(
        "failover.degraded_mute",
        Fault::Mute,
        Goal::None,
        Some(true),
    ),
    figure("failover.degraded_loss", Fault::Loss, Goal::None, None),
    figure(
        "failover.degraded_jitter",
        Fault::Weather(Impairment::Jitter),
        Goal::None,
        Some(false),
    ),
    figure(
        "failover.degraded_disorder",
        Fault::Weather(Impairment::Disorder),
        Goal::None,
        Some(false),
    ),
    figure(
        "failover.degraded_rules",
        Fault::Rules,
        Goal::None,
        Some(false),
    ),
];

impl Figure {
    /// Whether the role must move. Either outcome is accepted when the link is slower than the timing rules allow (`LinkTooSlow`),
    /// or when even the short pause exceeds deadtime.
    pub(super) fn expects_failover(&self, system: &str) -> Option<bool> {
        let is_beyond = match self.fault {
            Fault::Weather(_) => true,
            Fault::Pause(_, length) => length == SHORT_PAUSE,
            _ => false,
        };
        self.moves.filter(|_| system != SHORTEST || !is_beyond)
    }
}

impl System {
    /// Whether the figure's fault applies to this system. The control cannot fail over, two systems are measured only for their
    /// cost, the default timings for the faults that have a goal, and heartbeat does not monitor its service.
    pub(super) fn applies_to(&self, figure: &Figure) -> bool {
        match self.name {
            CONTROL | COST_PEER => figure.fault == Fault::None,
            // The partition is over before it would notice.
            DEFAULT_PEER if figure.fault == Fault::Partition => false,
            DEFAULTS | DEFAULT_PEER => {
                figure.fault == Fault::None || !matches!(figure.goal, Goal::None)
            }
            BEATS => false,
            HEARTBEAT => figure.fault != Fault::Kill,
            _ => true,
        }
    }
}

const fn figure(name: &'static str, fault: Fault, goal: Goal, moves: Option<bool>) -> Figure {
    Figure {
        name,
        fault,
        goal,
        moves,
    }
}

fn timing(keepalive: &str, warntime: &str, deadtime: &str) -> Result<FailoverSpec> {
    let text = format!("{{keepalive: {keepalive}, warntime: {warntime}, deadtime: {deadtime}}}");
    serde_yaml::from_str(&text).context("read the timing")
}

fn keepalived(advertise_every: Duration) -> Result<Box<dyn HaSystem>> {
    let started = Keepalived::start("foKa", &responder()?, advertise_every)?;
    Ok(Box::new(started))
}

/// The command line of the minimal SIP responder, a subcommand of this program.
pub(in crate::benchmarks) fn responder() -> Result<Vec<String>> {
    let own = std::env::current_exe().context("find this program")?;
    Ok(vec![own.to_string_lossy().into_owned(), "responder".into()])
}
