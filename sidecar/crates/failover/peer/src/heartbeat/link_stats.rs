//! The state of a link: up or silent, its round-trip time and jitter, and whether it is too slow for the timing rules. Pure.
//!
//! Each datagram carries the newest stamp that its sender got from the receiver over the same link, and how long it kept it ([`Probe`]).
//! So both ends measure each link separately, whichever copy of a beat came first, as do two standbys, which never acknowledge each other.
//! Queueing and scheduling delays are included, because the timing rules must tolerate them too.

use std::time::Duration;

use pbx_core::BootTime;

/// The echo from which the receiver computes the link's round-trip time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Probe {
    /// The receiver's own stamp that last arrived over this link; zero: none.
    pub echo: BootTime,
    /// Time from receiving that stamp to sending this datagram.
    pub held_us: u32,
}

/// The measurements of one link to one peer.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkStats {
    last_seen_at: Option<BootTime>,
    /// The peer's newest stamp, and when it came.
    stamp: Option<(BootTime, BootTime)>,
    round_trip: Option<RoundTrip>,
    /// For the longest deadtime.
    slow: SlowState,
    /// Since when every round trip has been too slow for the configured deadtime, and the last of them. A stall delays only some.
    slow_row: Option<(BootTime, Duration)>,
}

/// A smoothed round-trip time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RoundTrip {
    /// Mean of the last measurements (the newest weighs an eighth).
    pub time: Duration,
    /// Their mean distance from it (the newest weighs a quarter).
    pub jitter: Duration,
}

/// Whether the link is too slow, with hysteresis.
#[derive(Clone, Copy, Debug, Default)]
struct SlowState {
    is_slow: bool,
    /// Since when the measurements have contradicted `is_slow`.
    contradicted_since: Option<BootTime>,
}

/// A link is reported slow after this long.
const SLOW_AFTER: Duration = Duration::from_secs(5);
/// A slow link must be fast for this long before the report is cleared.
const FAST_AFTER: Duration = Duration::from_secs(30);
/// A longer sample must come from a stamp of another boot.
const MAX_RTT_SAMPLE: Duration = Duration::from_secs(30);

impl RoundTrip {
    /// An upper bound for nearly all samples (as in TCP, RFC 6298).
    pub fn bound(self) -> Duration {
        self.time + self.jitter * 4
    }

    fn first(sample: Duration) -> Self {
        Self {
            time: sample,
            jitter: sample / 2,
        }
    }

    fn with(self, sample: Duration) -> Self {
        let distance = self.time.abs_diff(sample);
        Self {
            time: (self.time * 7 + sample) / 8,
            jitter: (self.jitter * 3 + distance) / 4,
        }
    }
}

impl LinkStats {
    /// An authentic datagram came over the link.
    pub fn on_datagram(&mut self, now: BootTime) {
        if !self.is_up(now, SLOW_AFTER / 2) {
            self.slow_row = None;
        }
        self.last_seen_at = Some(now);
    }

    /// Records the peer's stamp and a probe; the limits are [`pbx_core::Timing::max_round_trip`] of the configured and of the longest deadtime.
    pub fn on_probe(
        &mut self,
        now: BootTime,
        sent_at: BootTime,
        probe: Probe,
        [configured, limit]: [Duration; 2],
    ) {
        if self.stamp.is_none_or(|(newest, _)| sent_at != newest) {
            self.stamp = Some((sent_at, now));
        }
        let held = Duration::from_micros(probe.held_us.into());
        let is_echo = probe.echo.0 > 0 && probe.echo <= now;
        let Some(sample) = now.since(probe.echo).checked_sub(held) else {
            return;
        };
        if !is_echo || sample > MAX_RTT_SAMPLE {
            return;
        }
        let before = self.round_trip;
        let after = before.map_or(RoundTrip::first(sample), |known| known.with(sample));
        self.round_trip = Some(after);
        // After an outage the averages take many samples to come down, and each of those is far below the mean.
        let is_recovering = sample < after.time / 2;
        let is_slow = after.bound() > limit;
        if !(is_slow && is_recovering) {
            self.slow.update(now, is_slow);
        }
        let since = self.slow_row.map_or(now, |(since, _)| since);
        self.slow_row = (sample > configured).then_some((since, sample));
    }

    /// The probe to send back over the link now.
    pub fn probe(&self, now: BootTime) -> Probe {
        self.stamp
            .map_or(Probe::default(), |(echo, received_at)| Probe {
                echo,
                held_us: u32::try_from(now.since(received_at).as_micros()).unwrap_or(u32::MAX),
            })
    }

    /// Whether a datagram arrived less than `silence` ago.
    pub fn is_up(&self, now: BootTime, silence: Duration) -> bool {
        self.down_at(silence).is_some_and(|at| now < at)
    }

    /// When the link is down if nothing more arrives.
    pub fn down_at(&self, silence: Duration) -> Option<BootTime> {
        Some(self.last_seen_at?.after(silence))
    }

    /// Whether it has been too slow for the longest deadtime for a while.
    pub fn is_slow(&self) -> bool {
        self.slow.is_slow
    }

    /// The last round trip, if all have been too slow for the configured deadtime for a while.
    pub fn slow_round_trip(&self, now: BootTime) -> Option<Duration> {
        let (since, last) = self.slow_row?;
        (now.since(since) >= SLOW_AFTER).then_some(last)
    }

    /// Time and jitter, once measured.
    pub fn round_trip(&self) -> Option<RoundTrip> {
        self.round_trip
    }
}

impl SlowState {
    fn update(&mut self, now: BootTime, is_slow: bool) {
        if is_slow == self.is_slow {
            self.contradicted_since = None;
            return;
        }
        let since = *self.contradicted_since.get_or_insert(now);
        let hold_time = if is_slow { SLOW_AFTER } else { FAST_AFTER };
        if now.since(since) >= hold_time {
            *self = Self {
                is_slow,
                contradicted_since: None,
            };
        }
    }
}

#[cfg(test)]
mod tests {
    use pbx_core::Timing;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);
    const LIMIT: Duration = Duration::from_millis(300);

    fn ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    fn at(milliseconds: u64) -> BootTime {
        BootTime(10_000_000_000).after(ms(milliseconds))
    }

    /// Beats every 100 ms, each answered over a path of `round_trip`.
    fn measure(stats: &mut LinkStats, begin: u64, beats: u64, round_trip: impl Fn(u64) -> u64) {
        for beat in 0..beats {
            let probe = Probe {
                echo: at(begin + beat * 100),
                held_us: 7_000,
            };
            let now = at(begin + beat * 100 + 7 + round_trip(beat));
            stats.on_datagram(now);
            stats.on_probe(now, BootTime(beat + 1), probe, [LIMIT; 2]);
        }
    }

    #[test]
    fn a_round_trip_is_the_echo_less_what_it_was_held() {
        let mut stats = LinkStats::default();
        measure(&mut stats, 0, 50, |_| 20);
        let round_trip = stats.round_trip().unwrap();
        assert!(round_trip.time.abs_diff(ms(20)) < ms(1), "{round_trip:?}");
        assert!(round_trip.jitter < ms(1), "{round_trip:?}");
    }

    #[test]
    fn jitter_is_the_mean_distance() {
        let mut stats = LinkStats::default();
        measure(
            &mut stats,
            0,
            200,
            |beat| if beat % 2 == 0 { 10 } else { 50 },
        );
        let round_trip = stats.round_trip().unwrap();
        assert!(round_trip.jitter.abs_diff(ms(20)) < ms(8), "{round_trip:?}");
        assert!(round_trip.bound() > ms(80), "{round_trip:?}");
    }

    #[test]
    fn the_probe_echoes_the_last_stamp_and_its_age() {
        let mut stats = LinkStats::default();
        assert_eq!(stats.probe(at(0)), Probe::default());
        stats.on_probe(at(0), BootTime(5), Probe::default(), [LIMIT; 2]);
        let probe = stats.probe(at(30));
        assert_eq!((probe.echo, probe.held_us), (BootTime(5), 30_000));
        assert_eq!(stats.round_trip(), None);
    }

    #[test]
    fn an_echo_of_another_boot_measures_nothing() {
        let mut stats = LinkStats::default();
        let now = at(0).after(SECOND * 60);
        for echo in [now.after(SECOND), now.before(SECOND * 40)] {
            stats.on_probe(now, BootTime(5), Probe { echo, held_us: 0 }, [LIMIT; 2]);
        }
        assert_eq!(stats.round_trip(), None);
    }

    #[test]
    fn a_link_is_slow_after_five_seconds_and_fast_after_thirty() {
        let mut stats = LinkStats::default();
        measure(&mut stats, 0, 45, |_| 350);
        assert!(!stats.is_slow());
        measure(&mut stats, 4_500, 20, |_| 350);
        assert!(stats.is_slow());
        measure(&mut stats, 6_500, 280, |_| 5);
        assert!(stats.is_slow());
        measure(&mut stats, 34_500, 60, |_| 5);
        assert!(!stats.is_slow());
    }

    #[test]
    fn a_single_stall_makes_no_link_slow() {
        let mut stats = LinkStats::default();
        measure(
            &mut stats,
            0,
            300,
            |beat| if beat == 100 { 2_000 } else { 1 },
        );
        assert!(!stats.is_slow());
    }

    #[test]
    fn datagrams_held_back_by_an_outage_make_no_link_slow() {
        let mut stats = LinkStats::default();
        measure(&mut stats, 0, 20, |beat| 2_000 - beat * 100);
        for second in 3..60 {
            measure(&mut stats, second * 1_000, 1, |_| 1);
            assert!(!stats.is_slow(), "after {second} s");
        }
    }

    #[test]
    fn a_link_is_up_until_it_is_silent() {
        let mut stats = LinkStats::default();
        assert!(!stats.is_up(at(0), ms(400)));
        stats.on_datagram(at(0));
        assert!(stats.is_up(at(399), ms(400)) && !stats.is_up(at(400), ms(400)));
    }

    #[test]
    fn max_round_trip_is_300_ms_by_default_and_one_keepalive_at_the_tightest() {
        assert_eq!(Timing::default().max_round_trip(), ms(300));
        let tight = Timing::from_detection(ms(20), ms(40), ms(80));
        let max_round_trip = tight.max_round_trip();
        assert!(
            max_round_trip > ms(10) && max_round_trip <= ms(20),
            "{max_round_trip:?}"
        );
    }
}
