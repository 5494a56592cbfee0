//! The explored scenarios: how many nodes, from which moment on, and how many faults of each kind.

use std::time::Duration;

use pbx_core::{MAX_NODES, OnQuorumLoss, Rule, Timing};

/// The clock step of each seat.
pub type Ticks = [Duration; MAX_NODES];

/// How often each fault has happened.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct FaultCounts {
    /// Machines that stopped.
    pub crashes: u8,
    /// Sidecars that came back with their record.
    pub restarts: u8,
    /// Sidecars that came back without it.
    pub restarts_without_record: u8,
    /// Pods that stood still.
    pub pauses: u8,
    /// Machines that stood still, clock and all.
    pub clock_stops: u8,
    /// Nodes that were told to serve without a majority, rightly or not.
    pub forces: u8,
    /// Asterisks that died by themselves.
    pub asterisk_crashes: u8,
    /// Switchovers that were ordered.
    pub switchovers: u8,
    /// Messages that arrived twice.
    pub duplicates: u8,
    /// Pods replaced by force.
    pub replacements: u8,
    /// Leases made anew.
    pub lease_losses: u8,
    /// Pods that were ordered to leave.
    pub leaves: u8,
    /// Pods that were deleted by force, and departed at once.
    pub departures: u8,
    /// Changes of the number of seats.
    pub resizes: u8,
    /// Sidecars that started with the other timings.
    pub timing_changes: u8,
    /// Nodes that began or ceased to want the longer deadtime.
    pub wishes: u8,
    /// Machines that stopped and lost their disk.
    pub disk_losses: u8,
}

/// From where the exploration starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InitialState {
    /// One node serves with the votes of the others.
    Serving,
    /// One node has served alone long enough for the long hold of the witness; the others have just restarted.
    Alone,
    /// One node serves with long votes of the others.
    Lengthened,
    /// The active has the longer deadtime, and the others lend their votes for the configured one.
    Uneven,
    /// All links have been down for T: the Asterisk that served is suspended.
    Suspended,
    /// After that another node has served, and then all links have been down again for T.
    Superseded,
}

/// One configuration.
#[derive(Clone, Copy, Debug)]
pub struct Scenario {
    /// The name on the command line.
    pub name: &'static str,
    /// The configured number of nodes.
    pub nodes: u8,
    /// In whole steps of the clock where it matters.
    pub timing: Timing,
    /// What a change of the timings leads to; a node's second change leads back.
    pub other_timing: Timing,
    /// `maxDeadtime`; zero: the deadtime is pinned.
    pub max_deadtime: Duration,
    /// The node in seat 0 has the slowest clock allowed, all others the fastest.
    pub drifts: bool,
    /// The first state.
    pub initial_state: InitialState,
    /// How many faults of each kind.
    pub limits: FaultCounts,
    /// Messages that one link holds; more push the oldest out. With 0 all heartbeats are lost.
    pub packets_per_link: usize,
    /// Orders take time to the guard: it acts at any later moment.
    pub slow_guard: bool,
    /// Bounds the exploration: how often a seat may raise its epoch beyond the first state's.
    pub max_raises: u64,
    /// A rule that is dropped.
    pub dropped_rule: Option<Rule>,
    /// As in [`pbx_core::Settings`].
    pub on_quorum_loss: OnQuorumLoss,
    /// How long a suspended Asterisk is kept; zero: none is suspended.
    pub suspend_limit: Duration,
    /// The guard takes deadlines that have passed (R3 dropped).
    pub guard_accepts_late_deadlines: bool,
}

/// The step of all clocks, where they run alike.
pub const STEP: Duration = Duration::from_millis(200);
/// No faults but loss, delay, reordering and failing calls.
pub const NO_FAULTS: FaultCounts = FaultCounts {
    crashes: 0,
    restarts: 0,
    restarts_without_record: 0,
    pauses: 0,
    clock_stops: 0,
    forces: 0,
    asterisk_crashes: 0,
    switchovers: 0,
    duplicates: 0,
    replacements: 0,
    lease_losses: 0,
    leaves: 0,
    departures: 0,
    resizes: 0,
    timing_changes: 0,
    wishes: 0,
    disk_losses: 0,
};

/// T is four steps, warntime two: everything happens at a step, or in no time. Legal to the core, as a test asserts.
pub const TIMING: Timing = Timing {
    keepalive: STEP,
    warntime: Duration::from_millis(400),
    deadtime: Duration::from_millis(800),
    witness_hold: Duration::from_millis(800),
    witness_hold_alone: Duration::from_millis(1_600),
    api_deadline: Duration::from_millis(70),
    kill_margin: Duration::from_millis(50),
    stop_margin: Duration::from_millis(250),
    rank_delay: Duration::from_millis(20),
    clock_drift_ppm: 0,
};

/// T is six steps, with greater margins.
pub const LONGER_TIMING: Timing = Timing {
    deadtime: Duration::from_millis(1_200),
    witness_hold: Duration::from_millis(1_200),
    kill_margin: Duration::from_millis(75),
    stop_margin: Duration::from_millis(275),
    ..TIMING
};

const BASE: Scenario = Scenario {
    name: "",
    nodes: 2,
    timing: TIMING,
    other_timing: TIMING,
    max_deadtime: Duration::ZERO,
    drifts: false,
    initial_state: InitialState::Serving,
    limits: NO_FAULTS,
    packets_per_link: 1,
    slow_guard: false,
    max_raises: 2,
    dropped_rule: None,
    on_quorum_loss: OnQuorumLoss::Demote,
    suspend_limit: Duration::from_secs(4),
    guard_accepts_late_deadlines: false,
};

/// A long vote outlasts a short one by three steps.
const ADAPTIVE: Scenario = Scenario {
    max_deadtime: Duration::from_millis(1_400),
    ..BASE
};

/// All that is checked, smallest first.
pub static SCENARIOS: [Scenario; 42] = [
    // Without messages the search goes deep enough to see a hold of the witness expire.
    Scenario {
        name: "two-cut",
        packets_per_link: 0,
        ..BASE
    },
    Scenario {
        name: "two",
        limits: FaultCounts {
            asterisk_crashes: 1,
            duplicates: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "two-killed",
        suspend_limit: Duration::ZERO,
        ..BASE
    },
    Scenario {
        name: "suspended-cut",
        initial_state: InitialState::Suspended,
        limits: FaultCounts {
            crashes: 1,
            ..NO_FAULTS
        },
        packets_per_link: 0,
        ..BASE
    },
    Scenario {
        name: "suspended",
        initial_state: InitialState::Suspended,
        limits: FaultCounts {
            crashes: 1,
            restarts: 1,
            duplicates: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "suspended-guard",
        initial_state: InitialState::Suspended,
        limits: FaultCounts {
            pauses: 1,
            asterisk_crashes: 1,
            ..NO_FAULTS
        },
        slow_guard: true,
        ..BASE
    },
    Scenario {
        name: "suspended-seats",
        initial_state: InitialState::Suspended,
        limits: FaultCounts {
            replacements: 1,
            lease_losses: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "three-suspended",
        nodes: 3,
        initial_state: InitialState::Suspended,
        limits: FaultCounts {
            crashes: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "superseded",
        initial_state: InitialState::Superseded,
        max_raises: 8,
        ..BASE
    },
    Scenario {
        name: "three-superseded",
        nodes: 3,
        initial_state: InitialState::Superseded,
        max_raises: 8,
        ..BASE
    },
    Scenario {
        name: "three-superseded-restart",
        nodes: 3,
        initial_state: InitialState::Superseded,
        limits: FaultCounts {
            restarts: 1,
            ..NO_FAULTS
        },
        max_raises: 8,
        ..BASE
    },
    Scenario {
        name: "two-guard",
        limits: FaultCounts {
            switchovers: 1,
            ..NO_FAULTS
        },
        slow_guard: true,
        ..BASE
    },
    Scenario {
        name: "two-restarts",
        limits: FaultCounts {
            crashes: 1,
            restarts: 1,
            restarts_without_record: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "two-pause",
        limits: FaultCounts {
            pauses: 2,
            ..NO_FAULTS
        },
        slow_guard: true,
        ..BASE
    },
    Scenario {
        name: "two-stops",
        limits: FaultCounts {
            clock_stops: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "two-drift",
        timing: Timing {
            clock_drift_ppm: 60_000,
            ..TIMING
        },
        drifts: true,
        slow_guard: true,
        ..BASE
    },
    Scenario {
        name: "three",
        nodes: 3,
        limits: FaultCounts {
            asterisk_crashes: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "three-stops",
        nodes: 3,
        limits: FaultCounts {
            clock_stops: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "continue",
        on_quorum_loss: OnQuorumLoss::Continue,
        ..BASE
    },
    Scenario {
        name: "three-forced",
        nodes: 3,
        initial_state: InitialState::Suspended,
        limits: FaultCounts {
            forces: 2,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "alone",
        initial_state: InitialState::Alone,
        limits: FaultCounts {
            crashes: 1,
            restarts: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "shorter",
        timing: LONGER_TIMING,
        limits: FaultCounts {
            timing_changes: 3,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "longer",
        other_timing: LONGER_TIMING,
        limits: FaultCounts {
            timing_changes: 3,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "three-shorter",
        nodes: 3,
        timing: LONGER_TIMING,
        limits: FaultCounts {
            timing_changes: 3,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "lengthen",
        limits: FaultCounts {
            wishes: 3,
            ..NO_FAULTS
        },
        ..ADAPTIVE
    },
    Scenario {
        name: "lengthened-unevenly",
        initial_state: InitialState::Uneven,
        limits: FaultCounts {
            wishes: 1,
            switchovers: 1,
            ..NO_FAULTS
        },
        ..ADAPTIVE
    },
    Scenario {
        name: "lengthened",
        initial_state: InitialState::Lengthened,
        limits: FaultCounts {
            wishes: 2,
            switchovers: 1,
            ..NO_FAULTS
        },
        ..ADAPTIVE
    },
    Scenario {
        name: "lengthened-restarts",
        initial_state: InitialState::Lengthened,
        limits: FaultCounts {
            crashes: 1,
            restarts: 1,
            disk_losses: 1,
            ..NO_FAULTS
        },
        ..ADAPTIVE
    },
    Scenario {
        name: "lengthened-seats",
        initial_state: InitialState::Lengthened,
        limits: FaultCounts {
            departures: 1,
            leaves: 1,
            ..NO_FAULTS
        },
        ..ADAPTIVE
    },
    Scenario {
        name: "three-lengthened",
        nodes: 3,
        initial_state: InitialState::Lengthened,
        limits: FaultCounts {
            wishes: 1,
            disk_losses: 1,
            ..NO_FAULTS
        },
        ..ADAPTIVE
    },
    Scenario {
        name: "seats",
        limits: FaultCounts {
            replacements: 1,
            crashes: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "leave",
        limits: FaultCounts {
            leaves: 2,
            restarts: 1,
            replacements: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "grow",
        limits: FaultCounts {
            resizes: 1,
            crashes: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "shrink",
        nodes: 3,
        limits: FaultCounts {
            leaves: 1,
            resizes: 1,
            crashes: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "grow-shrink",
        limits: FaultCounts {
            leaves: 1,
            resizes: 2,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "three-seats",
        nodes: 3,
        limits: FaultCounts {
            replacements: 1,
            crashes: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "depart",
        initial_state: InitialState::Alone,
        limits: FaultCounts {
            departures: 1,
            ..NO_FAULTS
        },
        slow_guard: true,
        ..BASE
    },
    Scenario {
        name: "three-depart",
        nodes: 3,
        limits: FaultCounts {
            departures: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "four-switchover",
        nodes: 4,
        limits: FaultCounts {
            switchovers: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "seats-again",
        limits: FaultCounts {
            replacements: 2,
            ..NO_FAULTS
        },
        ..BASE
    },
    Scenario {
        name: "seats-pause",
        limits: FaultCounts {
            replacements: 1,
            pauses: 1,
            ..NO_FAULTS
        },
        slow_guard: true,
        ..BASE
    },
    Scenario {
        name: "lease",
        limits: FaultCounts {
            lease_losses: 1,
            restarts_without_record: 1,
            ..NO_FAULTS
        },
        ..BASE
    },
];

impl Scenario {
    /// The longest time for which any node lends its vote.
    pub(super) fn longest_deadtime(&self) -> Duration {
        let configured = self.timing.deadtime.max(self.other_timing.deadtime);
        configured.max(self.max_deadtime)
    }

    /// By its name.
    pub fn named(name: &str) -> Option<Self> {
        SCENARIOS.into_iter().find(|scenario| scenario.name == name)
    }

    /// How far each seat's clock goes in one step.
    pub fn ticks(&self) -> Ticks {
        let drift = i64::from(self.timing.clock_drift_ppm);
        let drifted = |by: i64| {
            let step = STEP.as_nanos() as i64;
            Duration::from_nanos((step + step * by / 1_000_000).cast_unsigned())
        };
        let of_seat = |seat: usize| match (self.drifts, seat) {
            (false, _) => STEP,
            (true, 0) => drifted(-drift),
            (true, _) => drifted(drift),
        };
        let mut ticks = [STEP; MAX_NODES];
        for (seat, tick) in ticks.iter_mut().enumerate() {
            *tick = of_seat(seat);
        }
        ticks
    }
}
