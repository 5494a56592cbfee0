//! The timing rules, and the margins that R1 derives from them.
//!
//! All derived figures are integers rounded to the safe side: validity periods down, waiting periods up.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// All durations of the protocol. Made once, checked by [`Timing::problems`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Timing {
    /// A beat leaves this often.
    pub keepalive: Duration,
    /// After this much silence a peer is suspect: the Lease is read, and the peer is not chosen as successor.
    pub warntime: Duration,
    /// T: how long a voter keeps a grant after the last beat.
    pub deadtime: Duration,
    /// `T_w`: how long a hold of the witness counts.
    pub witness_hold: Duration,
    /// `T_w'`: the same for an active that is alone.
    pub witness_hold_alone: Duration,
    /// The timeout of an API call.
    pub api_deadline: Duration,
    /// Above the longest time from the kernel's timer to a dead Asterisk.
    pub kill_margin: Duration,
    /// When an orderly stop begins before the authority ends; above `kill_margin`.
    pub stop_margin: Duration,
    /// By how much a lesser candidate defers, per rank; above a round trip.
    pub rank_delay: Duration,
    /// Bound on the rate of a node's clock, in parts per million (rho).
    pub clock_drift_ppm: u32,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            keepalive: Duration::from_millis(100),
            warntime: Duration::from_millis(400),
            deadtime: Duration::from_millis(800),
            witness_hold: Duration::from_millis(800),
            witness_hold_alone: Duration::from_secs(15),
            api_deadline: Duration::from_millis(140),
            kill_margin: Duration::from_millis(50),
            stop_margin: Duration::from_millis(100),
            rank_delay: Duration::from_millis(20),
            clock_drift_ppm: 5_000,
        }
    }
}

/// A timing rule that does not hold, with what to change.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TimingProblem {
    /// One lost beat would already count as silence.
    #[error(
        "warntime {warntime:?} is below twice keepalive {keepalive:?}: raise warntime to {fix:?}"
    )]
    WarntimeBelowTwiceKeepalive {
        /// As configured.
        warntime: Duration,
        /// As configured.
        keepalive: Duration,
        /// The smallest valid value.
        fix: Duration,
    },
    /// The warning would come with, or after, the loss.
    #[error("deadtime {deadtime:?} is not above warntime {warntime:?}: raise deadtime to {fix:?}")]
    DeadtimeNotAboveWarntime {
        /// As configured.
        deadtime: Duration,
        /// As configured.
        warntime: Duration,
        /// A valid value.
        fix: Duration,
    },
    /// A hold of the witness would outlive a grant.
    #[error(
        "witness hold {hold:?} is above deadtime {deadtime:?}: lower the witness hold to {deadtime:?}"
    )]
    HoldAboveDeadtime {
        /// As configured.
        hold: Duration,
        /// As configured.
        deadtime: Duration,
    },
    /// The lone active's hold would be the shorter one.
    #[error("lone witness hold {alone:?} is below witness hold {hold:?}: raise it to {hold:?}")]
    HoldAloneBelowHold {
        /// As configured.
        alone: Duration,
        /// As configured.
        hold: Duration,
    },
    /// The kernel would kill before the orderly stop begins.
    #[error(
        "stop margin {stop:?} is not above kill margin {kill:?}: raise the stop margin to {fix:?}"
    )]
    StopMarginNotAboveKillMargin {
        /// As configured.
        stop: Duration,
        /// As configured.
        kill: Duration,
        /// A valid value.
        fix: Duration,
    },
    /// A grant leaves no time to serve.
    #[error(
        "deadtime {deadtime:?} leaves no time to serve with stop margin {stop:?}: raise deadtime to {fix:?}"
    )]
    NothingLeftToServe {
        /// As configured.
        deadtime: Duration,
        /// As configured.
        stop: Duration,
        /// The smallest valid value.
        fix: Duration,
    },
    /// After the warning, the witness could not be taken before the authority ends.
    #[error(
        "deadtime {deadtime:?} leaves {left:?} after warntime and stop margin, less than two API deadlines of {api:?}: \
         raise deadtime to {fix:?}"
    )]
    NoTimeToTakeWitness {
        /// As configured.
        deadtime: Duration,
        /// The time left.
        left: Duration,
        /// As configured.
        api: Duration,
        /// The smallest valid value.
        fix: Duration,
    },
    /// A failed renewal of the witness could not be repeated before the hold ends.
    #[error(
        "witness hold {hold:?} leaves {left:?} to renew, less than two API deadlines of {api:?}: \
         raise the witness hold (and deadtime) to {fix:?}"
    )]
    NoTimeToRenewWitness {
        /// As configured.
        hold: Duration,
        /// The time left.
        left: Duration,
        /// As configured.
        api: Duration,
        /// The smallest valid value.
        fix: Duration,
    },
    /// A clock that may run at any rate bounds nothing.
    #[error("clock drift of {ppm} ppm is not below 100000 ppm: lower it to 5000")]
    DriftTooLarge {
        /// As configured.
        ppm: u32,
    },
}

/// Applies to the kill and to the fence, which both round to the safe side. A kernel tick is usually 4 ms, and at most 10 ms.
const MIN_KILL_MARGIN: Duration = Duration::from_millis(5);
const MAX_KILL_MARGIN: Duration = Duration::from_millis(50);
/// The shortest API deadline that a healthy API server keeps (measured: a write takes 4–10 ms, 60 ms when busy).
const MIN_API_DEADLINE: Duration = Duration::from_millis(100);
const MAX_API_DEADLINE: Duration = Duration::from_secs(5);

impl Timing {
    /// All margins, from the three durations that people choose.
    ///
    /// Sensible from a deadtime of 30 ms (three nodes with floating addresses) to 60 s; an even number of
    /// nodes needs the time of API calls on top, which [`Timing::problems`] says.
    pub fn from_detection(keepalive: Duration, warntime: Duration, deadtime: Duration) -> Self {
        let kill_margin = (deadtime / 16).clamp(MIN_KILL_MARGIN, MAX_KILL_MARGIN);
        let mut timing = Self {
            keepalive,
            warntime,
            deadtime,
            witness_hold: deadtime,
            witness_hold_alone: Self::default().witness_hold_alone.max(deadtime),
            kill_margin,
            stop_margin: kill_margin * 2,
            rank_delay: (deadtime / 40).clamp(Duration::from_millis(1), Duration::from_millis(100)),
            ..Self::default()
        };
        let longest = timing.time_to_take().min(timing.time_to_renew()) / 2;
        timing.api_deadline = longest.clamp(MIN_API_DEADLINE, MAX_API_DEADLINE);
        timing
    }

    /// The timing rules violated for a cluster of `nodes`, each with its fix.
    pub fn problems(&self, nodes: u8) -> Vec<TimingProblem> {
        let mut problems = self.detection_problems();
        problems.extend(self.margin_problems());
        if nodes.is_multiple_of(2) {
            problems.extend(self.witness_problems());
        }
        problems
    }

    /// `Tc`: how long a candidate counts on a grant, from the send time of its beat (R1).
    pub fn counted_grant(&self) -> Duration {
        shorten_for_drift(self.deadtime, self.clock_drift_ppm)
    }

    /// The longest round trip (with four times its jitter, D) that these timings tolerate.
    ///
    /// An acknowledgement comes back D after its beat, and counts from when the beat *left* (R2); the next one comes a keepalive
    /// later. So the newest vote is up to D + keepalive old. It must be younger than warntime, or the active takes its peer for silent
    /// and falls back on the witness; and with one beat lost (D + 2 keepalives) it must still carry the authority to the orderly stop:
    ///
    /// ```text
    /// D + keepalive ≤ warntime,    D + 2 · keepalive ≤ Tc − stop margin
    /// ```
    pub fn max_round_trip(&self) -> Duration {
        let by_warntime = self.warntime.saturating_sub(self.keepalive);
        let served = self.counted_grant().saturating_sub(self.stop_margin);
        by_warntime.min(served.saturating_sub(self.keepalive * 2))
    }

    /// `Tq`: how long a voter that booted without its record stays in quarantine (R1, R7).
    pub fn quarantine(&self) -> Duration {
        lengthen_for_drift(self.deadtime, self.clock_drift_ppm)
    }

    /// How long others observe a hold of the witness before they take it (R1, R9).
    pub fn observed_hold(&self, hold: Duration) -> Duration {
        lengthen_for_drift(hold, self.clock_drift_ppm)
    }

    /// The least lead of the orderly stop before the kernel's deadline: see [`crate::Node::stop_lead`].
    pub fn stop_lead(&self) -> Duration {
        self.stop_margin.saturating_sub(self.kill_margin)
    }

    /// The longest pause of the active's machine, or of its link, that costs neither the role nor a call.
    ///
    /// The last beat may be a keepalive old when the pause begins. The last eighth of deadtime is for the clocks' drift, the kill margin, and
    /// the leash's suspension of Asterisk (R17).
    pub fn tolerated_pause(&self) -> Duration {
        (self.deadtime * 7 / 8).saturating_sub(self.keepalive)
    }

    /// The shortest deadtime, in half seconds, that tolerates this pause with this keepalive.
    pub fn deadtime_to_outlast(pause: Duration, keepalive: Duration) -> Duration {
        let needed_ms = ((pause + keepalive) * 8 / 7).as_millis() as u64;
        Duration::from_millis(needed_ms.next_multiple_of(500))
    }

    /// The interval of the hellos between standbys that acknowledge beats. An active of a release before 0.5.0 also beats at this rate, while
    /// every peer acknowledges each beat in time. With a deadtime below eight keepalives it is keepalive.
    pub fn relaxed_keepalive(&self) -> Duration {
        if self.keepalive * 8 > self.deadtime {
            return self.keepalive;
        }
        let repeat_arrives_after = self.relaxed_retry_delay() + self.keepalive / 5;
        self.warntime
            .saturating_sub(repeat_arrives_after)
            .clamp(self.keepalive, self.keepalive * 10 / 3)
    }

    /// The retry delay for an unacknowledged beat at the relaxed rate. It is short, because the peers have already waited longer than usual.
    pub(crate) fn relaxed_retry_delay(&self) -> Duration {
        self.keepalive / 2
    }

    /// How long a peer may be silent and still be chosen as successor: warntime, plus the extra delay of the relaxed rate, plus half a keepalive. At
    /// the lower beat rate, neither a late ack nor one lost hello (hellos are not retried) may make a peer look absent.
    pub fn max_silence(&self) -> Duration {
        let later = self.relaxed_keepalive().saturating_sub(self.keepalive);
        if later.is_zero() {
            return self.warntime;
        }
        self.warntime + later + self.keepalive / 2
    }

    /// These timings stretched to a longer deadtime. The kill takes no longer.
    #[must_use]
    pub fn lengthened(&self, deadtime: Duration) -> Self {
        if deadtime <= self.deadtime {
            return *self;
        }
        let stretch = |duration: Duration, limit: Duration| {
            let nanos = scaled(duration, deadtime.as_nanos(), self.deadtime.as_nanos());
            Duration::from_nanos(nanos).min(limit).max(duration)
        };
        // Under a CPU limit, what the beats take is missing to Asterisk.
        let is_starved = deadtime >= self.deadtime * 8;
        Self {
            deadtime,
            keepalive: if is_starved {
                self.keepalive * 5 / 2
            } else {
                self.keepalive
            },
            warntime: stretch(self.warntime, deadtime),
            // R9: a recreated Lease is watched for the lone hold, so no other is longer.
            witness_hold: stretch(self.witness_hold, self.witness_hold_alone),
            api_deadline: stretch(self.api_deadline, MAX_API_DEADLINE),
            // The clocks' drift ends the votes for a lost active up to a hundredth of deadtime apart.
            rank_delay: stretch(self.rank_delay, deadtime),
            ..*self
        }
    }

    /// Each duration chosen by `pick` from these two timings.
    pub(crate) fn combine(&self, other: &Self, pick: fn(Duration, Duration) -> Duration) -> Self {
        Self {
            keepalive: pick(self.keepalive, other.keepalive),
            warntime: pick(self.warntime, other.warntime),
            deadtime: pick(self.deadtime, other.deadtime),
            witness_hold: pick(self.witness_hold, other.witness_hold),
            witness_hold_alone: pick(self.witness_hold_alone, other.witness_hold_alone),
            api_deadline: pick(self.api_deadline, other.api_deadline),
            kill_margin: pick(self.kill_margin, other.kill_margin),
            stop_margin: pick(self.stop_margin, other.stop_margin),
            rank_delay: pick(self.rank_delay, other.rank_delay),
            clock_drift_ppm: self.clock_drift_ppm.max(other.clock_drift_ppm),
        }
    }

    /// How often a handover is repeated until the successor beats.
    pub(crate) fn handover_repeat(&self) -> Duration {
        self.keepalive.min(Duration::from_millis(40))
    }

    /// From the warning to the orderly stop: the witness must be taken within it.
    fn time_to_take(&self) -> Duration {
        self.counted_grant()
            .saturating_sub(self.warntime + self.stop_margin)
    }

    /// From a renewal due after a third of the hold to the orderly stop.
    fn time_to_renew(&self) -> Duration {
        (self.witness_hold * 2 / 3).saturating_sub(self.stop_margin)
    }

    fn detection_problems(&self) -> Vec<TimingProblem> {
        let (keepalive, warntime, deadtime) = (self.keepalive, self.warntime, self.deadtime);
        let mut problems = Vec::new();
        if warntime < keepalive * 2 {
            problems.push(TimingProblem::WarntimeBelowTwiceKeepalive {
                warntime,
                keepalive,
                fix: keepalive * 2,
            });
        }
        if deadtime <= warntime {
            problems.push(TimingProblem::DeadtimeNotAboveWarntime {
                deadtime,
                warntime,
                fix: warntime * 2,
            });
        }
        if self.clock_drift_ppm >= 100_000 {
            problems.push(TimingProblem::DriftTooLarge {
                ppm: self.clock_drift_ppm,
            });
        }
        problems
    }

    fn margin_problems(&self) -> Vec<TimingProblem> {
        let (stop, kill) = (self.stop_margin, self.kill_margin);
        let mut problems = Vec::new();
        if stop <= kill {
            let fix = kill * 2;
            problems.push(TimingProblem::StopMarginNotAboveKillMargin { stop, kill, fix });
        }
        if self.counted_grant() < stop + self.keepalive * 2 {
            problems.push(TimingProblem::NothingLeftToServe {
                deadtime: self.deadtime,
                stop,
                fix: round_up(lengthen_for_drift(
                    stop + self.keepalive * 2,
                    self.clock_drift_ppm,
                )),
            });
        }
        problems
    }

    fn witness_problems(&self) -> Vec<TimingProblem> {
        let (hold, api, deadtime) = (self.witness_hold, self.api_deadline, self.deadtime);
        let mut problems = Vec::new();
        if hold > deadtime {
            problems.push(TimingProblem::HoldAboveDeadtime { hold, deadtime });
        }
        if self.witness_hold_alone < hold {
            let alone = self.witness_hold_alone;
            problems.push(TimingProblem::HoldAloneBelowHold { alone, hold });
        }
        if self.time_to_take() < api * 2 {
            let needed = self.warntime + self.stop_margin + api * 2;
            problems.push(TimingProblem::NoTimeToTakeWitness {
                deadtime,
                left: self.time_to_take(),
                api,
                fix: round_up(lengthen_for_drift(needed, self.clock_drift_ppm)),
            });
        }
        if self.time_to_renew() < api * 2 {
            problems.push(TimingProblem::NoTimeToRenewWitness {
                hold,
                left: self.time_to_renew(),
                api,
                fix: round_up((api * 2 + self.stop_margin) * 3 / 2),
            });
        }
        problems
    }
}

/// `duration / r`, rounded down and a nanosecond less.
fn shorten_for_drift(duration: Duration, drift_ppm: u32) -> Duration {
    let (slow, fast) = clock_rates(drift_ppm);
    Duration::from_nanos((scaled(duration, slow, fast)).saturating_sub(1))
}

/// `duration * r`, rounded up and a nanosecond more.
fn lengthen_for_drift(duration: Duration, drift_ppm: u32) -> Duration {
    let (slow, fast) = clock_rates(drift_ppm);
    Duration::from_nanos((scaled(duration, fast, slow)).saturating_add(2))
}

/// The slowest and the fastest clock, in parts of a million seconds.
fn clock_rates(drift_ppm: u32) -> (u128, u128) {
    let drift = u128::from(drift_ppm.min(999_999));
    (1_000_000 - drift, 1_000_000 + drift)
}

/// `duration * times / over` in nanoseconds, rounded down.
fn scaled(duration: Duration, times: u128, over: u128) -> u64 {
    u64::try_from(duration.as_nanos() * times / over).unwrap_or(u64::MAX)
}

/// To the next whole 10 ms (a whole ms below 100 ms): what a person would write.
fn round_up(duration: Duration) -> Duration {
    let step: u128 = if duration < Duration::from_millis(100) {
        1_000_000
    } else {
        10_000_000
    };
    Duration::from_nanos((duration.as_nanos().div_ceil(step) * step) as u64)
}
