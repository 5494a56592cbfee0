//! From readings to a level. Pure.
//!
//! The score is the sum of the points of all unhealthy sensors, so two critical sensors are worse than one. Asterisk's silence counts after two
//! unanswered probes, of one vital sensor or of several: a single late answer only means a busy machine. A level is entered at once, and left
//! only after the score has stayed below it for a while:
//!
//! ```text
//!          score ≥ warning      ≥ critical        ≥ failure
//!   Good ───────────► Warning ───────────► Critical ──────► Failure      (at once, also past levels between)
//!    ▲                  │ ▲                   │ ▲               │
//!    └──────────────────┘ └───────────────────┘ └───────────────┘        (below for `recovery`)
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_core::BootTime;
use pbx_crds::health::{HealthLevel, HealthSpec, HealthStatus, SensorKind, TrunkCounts};

use super::sensors::{self, Sensor};
use super::write_policy::WriteFault;

/// A warning counts a sensor's points divided by this.
const WARNING_DIVISOR: u16 = 5;
/// A burst of calls or a reload overloads Asterisk for a shorter time, which the phones' retransmissions bridge.
const LASTING_OVERLOAD: Duration = Duration::from_secs(5);
/// A provider's restart, or a registration that is challenged after a failover, is over sooner.
const LASTING_TRUNK_LOSS: Duration = Duration::from_mins(1);
/// The most sensors named in a status.
const MAX_NAMED_SENSORS: usize = 5;

/// The result of a reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Good,
    /// Degraded; counts a part of the sensor's points.
    Warning,
    /// The check failed.
    Critical,
    /// No answer in time.
    Silent,
    /// The sensor does not apply at present.
    Skipped,
    /// Asterisk answered in an unknown format. This is reported, but does not affect the score.
    Unreadable,
}

impl Verdict {
    /// Whether the verdict never adds to the score.
    pub fn is_harmless(self) -> bool {
        matches!(self, Self::Good | Self::Skipped | Self::Unreadable)
    }
}

/// A sensor's result.
#[derive(Clone, Debug, PartialEq)]
pub struct Reading {
    /// The result.
    pub verdict: Verdict,
    /// A description for logs and HTTP.
    pub text: String,
    /// The measured value, if there is one.
    pub value: Option<f64>,
    /// This probe has had no answer in time, but an earlier one was answered meanwhile.
    pub late_answer: Option<LateAnswer>,
    /// The text is about call records that a database refuses.
    pub has_refused_records: bool,
    /// What a sensor of trunks has found.
    pub trunks: Option<TrunkReading>,
}

/// Outbound registrations, or contacts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TrunkReading {
    /// How many there are.
    pub all: usize,
    /// The names of those that are not registered, or do not answer.
    pub lost: Vec<String>,
}

/// The answer to a probe whose timeout had passed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LateAnswer {
    /// When that probe was sent.
    pub sent_at: BootTime,
    /// When its answer was seen.
    pub answered_at: BootTime,
}

impl Reading {
    /// A reading without a figure.
    pub fn new(verdict: Verdict, text: impl Into<String>) -> Self {
        Self {
            verdict,
            text: text.into(),
            has_refused_records: false,
            trunks: None,
            value: None,
            late_answer: None,
        }
    }
}

/// The sensors' latest readings and the resulting level.
#[derive(Debug)]
pub struct Scoreboard {
    thresholds: [(u16, HealthLevel); 3],
    recovery: Duration,
    sensors: BTreeMap<String, SensorState>,
    level: HealthLevel,
    below_since: Option<BootTime>,
    overloaded_since: Option<BootTime>,
    late_answer: Option<LateAnswer>,
}

#[derive(Debug)]
struct SensorState {
    sensor: Sensor,
    reading: Option<Reading>,
    consecutive_failures: u8,
    /// How many of the last of those were silence.
    consecutive_timeouts: u8,
    /// Since when each trunk is lost.
    lost_since: BTreeMap<String, BootTime>,
}

/// The node's current health.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assessment {
    /// The sum of the sensors' points.
    pub score: u32,
    /// The level, with hysteresis, and the worst sensors.
    pub status: HealthStatus,
    /// Since its start Asterisk has answered SIP and listed its channels, and no sensor is failing. Never with a test call or a command of the
    /// owner's, which take their time.
    pub is_proven: bool,
    /// Asterisk itself does not answer.
    pub is_hung: bool,
    /// It answers no SIP, while AMI still does.
    pub is_sip_stalled: bool,
    /// Its last answer to a probe after that probe's timeout.
    pub late_answer: Option<LateAnswer>,
    /// The score is at level Failure now, apart from a [`CallFault`]. The level itself outlasts its cause by `health.recovery`.
    pub is_failing: bool,
    /// Why Asterisk has put new SIP requests off for some seconds, although it is not hung.
    pub overload: Option<String>,
    /// What calls wait for, if the last probe of their set-up has failed.
    pub waiting_calls: Option<String>,
    /// Such probes fail again and again.
    pub call_fault: Option<CallFault>,
    /// Why Asterisk cannot write.
    pub write_fault: Option<WriteFault>,
    /// Why it gets nothing from a database that calls need.
    pub database_fault: Option<DatabaseFault>,
    /// The same of another database.
    pub database_warning: Option<DatabaseWarning>,
    /// The trunks at their last reading, if a sensor has found any.
    pub trunks: Option<TrunkCounts>,
    /// The trunks that have not been registered for a minute.
    pub unregistered_trunks: Vec<String>,
    /// The trunks that have not answered for a minute.
    pub unreachable_trunks: Vec<String>,
}

/// A fault of a database that calls do not depend on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DatabaseWarning {
    /// Why Asterisk gets nothing from it.
    Unreachable(String),
    /// Whose call records it refuses.
    RefusesRecords(String),
}

/// Asterisk sets up no call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallFault {
    /// It makes no progress, and waits for no server.
    pub is_deadlock: bool,
}

/// A database does not answer this node's Asterisk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DatabaseFault {
    /// The connection and the error.
    pub text: String,
    /// The query has neither an answer nor an error.
    pub is_silent: bool,
}

impl Assessment {
    /// Whether Asterisk sets up no call, and only another Asterisk would.
    pub fn is_deadlocked(&self) -> bool {
        self.call_fault.is_some_and(|it| it.is_deadlock)
    }
}

impl Scoreboard {
    /// Nothing has been read yet.
    pub fn new(spec: &HealthSpec, sensors: &[Sensor]) -> Self {
        let entry = |sensor: &Sensor| {
            let entry = SensorState {
                sensor: sensor.clone(),
                reading: None,
                consecutive_failures: 0,
                consecutive_timeouts: 0,
                lost_since: BTreeMap::new(),
            };
            (sensor.name.clone(), entry)
        };
        Self {
            thresholds: [
                (spec.failure, HealthLevel::Failure),
                (spec.critical, HealthLevel::Critical),
                (spec.warning, HealthLevel::Warning),
            ],
            recovery: spec.recovery.get(),
            sensors: sensors.iter().map(entry).collect(),
            level: HealthLevel::Good,
            below_since: None,
            overloaded_since: None,
            late_answer: None,
        }
    }

    /// A sensor was read.
    pub fn on_reading(&mut self, now: BootTime, name: &str, reading: Reading) -> Assessment {
        self.late_answer = reading.late_answer.or(self.late_answer);
        if let Some(entry) = self.sensors.get_mut(name) {
            entry.record(now, reading);
        }
        self.assess(now)
    }

    /// Asterisk has restarted: discards the readings of its previous run.
    pub fn on_asterisk_restart(&mut self, now: BootTime) -> Assessment {
        for entry in self.sensors.values_mut() {
            if sensors::queries_asterisk(entry.sensor.kind) {
                entry.reading = None;
                entry.lost_since.clear();
                (entry.consecutive_failures, entry.consecutive_timeouts) = (0, 0);
            }
        }
        self.level = HealthLevel::Good;
        self.below_since = None;
        self.assess(now)
    }

    /// The level at `now`.
    pub fn assess(&mut self, now: BootTime) -> Assessment {
        let unanswered = self.unanswered();
        let points = |entry: &SensorState| entry.points(unanswered);
        let write_fault = self.sensors.values().find_map(SensorState::write_fault);
        let is_ami_silent = self
            .sensors
            .values()
            .any(|entry| entry.is_vital_timeout() && entry.sensor.kind != SensorKind::SipOptions);
        let is_hung = self.sensors.values().any(|entry| entry.is_hung(unanswered));
        // An Asterisk that answers nothing fails this sensor too.
        let database_fault = self
            .sensors
            .values()
            .find_map(SensorState::database_fault)
            .filter(|it| !(it.is_silent && is_ami_silent));
        let call_setup = || self.sensors.values().filter(|it| it.is_call_setup());
        let call_fault = call_setup().find_map(SensorState::call_fault);
        let failed = call_setup().find(|it| it.consecutive_failures > 0);
        let waiting_calls = failed.and_then(|it| Some(it.reading.as_ref()?.text.clone()));
        let overload = self.sensors.values().find_map(SensorState::overload);
        self.overloaded_since = overload
            .as_ref()
            .map(|_| self.overloaded_since.unwrap_or(now));
        let is_lasting = self
            .overloaded_since
            .is_some_and(|at| now.since(at) >= LASTING_OVERLOAD);
        // A full disk fails several sensors, and so do a database, a deadlock and an overload. Their sum would reach Failure, where a handover cuts the calls.
        let is_of_fault = |entry: &&SensorState| match entry.sensor.kind {
            SensorKind::Writable | SensorKind::Disk => write_fault.is_some(),
            SensorKind::Database
            | SensorKind::Registrations
            | SensorKind::Trunks
            | SensorKind::TaskProcessors => {
                database_fault.is_some() || waiting_calls.is_some() || overload.is_some()
            }
            SensorKind::SipOptions => overload.is_some(),
            _ => false,
        };
        // A call fault has a planned move of its own. A warning of that sensor is an overload, which is no reason for a move.
        let sensors = || self.sensors.values().filter(|it| !it.is_call_setup());
        let others = sensors().filter(|entry| !is_of_fault(entry));
        let of_fault = sensors().filter(is_of_fault).map(points);
        let score = of_fault.fold(others.map(points).sum(), u32::max);
        let is_failing = self.level_of(score) == HealthLevel::Failure;
        let score = call_setup().map(points).fold(score, u32::max);
        self.update_level(now, self.level_of(score));
        Assessment {
            score,
            status: HealthStatus {
                level: self.level,
                sensors: self.worst(unanswered),
            },
            is_proven: self.sensors.values().all(SensorState::has_passed),
            is_hung,
            is_sip_stalled: is_hung && !is_ami_silent,
            late_answer: self.late_answer,
            is_failing,
            overload: overload.filter(|_| is_lasting),
            waiting_calls,
            call_fault,
            write_fault,
            database_fault,
            database_warning: self
                .sensors
                .values()
                .find_map(SensorState::database_warning),
            trunks: self.trunk_counts(),
            unregistered_trunks: self.lost_trunks(now, SensorKind::Registrations),
            unreachable_trunks: self.lost_trunks(now, SensorKind::Trunks),
        }
    }

    fn of_kind(&self, kind: SensorKind) -> Option<&SensorState> {
        self.sensors.values().find(|it| it.sensor.kind == kind)
    }

    fn trunk_counts(&self) -> Option<TrunkCounts> {
        let read = |kind| self.of_kind(kind)?.reading.as_ref()?.trunks.as_ref();
        let (all, unregistered) =
            read(SensorKind::Registrations).map_or((0, 0), |it| (it.all, it.lost.len()));
        let counts = TrunkCounts {
            registered: all - unregistered,
            unregistered,
            unreachable: read(SensorKind::Trunks).map_or(0, |it| it.lost.len()),
        };
        (counts != TrunkCounts::default()).then_some(counts)
    }

    fn lost_trunks(&self, now: BootTime, kind: SensorKind) -> Vec<String> {
        let lost = self.of_kind(kind).into_iter().flat_map(|it| &it.lost_since);
        let lasting = lost.filter(|(_, since)| now.since(**since) >= LASTING_TRUNK_LOSS);
        lasting.map(|(name, _)| name.clone()).collect()
    }

    /// When the level falls if no new reading arrives.
    pub fn next_deadline(&self) -> Option<BootTime> {
        self.below_since.map(|since| since.after(self.recovery))
    }

    fn level_of(&self, score: u32) -> HealthLevel {
        self.thresholds
            .iter()
            .find(|(threshold, _)| score >= u32::from(*threshold))
            .map_or(HealthLevel::Good, |(_, level)| *level)
    }

    fn update_level(&mut self, now: BootTime, reached: HealthLevel) {
        if reached >= self.level {
            self.level = reached;
            self.below_since = None;
            return;
        }
        let since = *self.below_since.get_or_insert(now);
        if now.since(since) >= self.recovery {
            self.level = reached;
            self.below_since = None;
        }
    }

    /// Consecutive unanswered probes, summed over all vital sensors.
    fn unanswered(&self) -> u32 {
        let silent = self
            .sensors
            .values()
            .filter(|entry| entry.is_vital_timeout());
        silent
            .map(|entry| u32::from(entry.consecutive_failures))
            .sum()
    }

    fn worst(&self, unanswered: u32) -> Vec<String> {
        let mut counting: Vec<&SensorState> = self
            .sensors
            .values()
            .filter(|entry| entry.points(unanswered) > 0)
            .collect();
        // A sensor that alone would leave the level Good is not to be blamed for what a trunk has done.
        let is_of_trunks = |it: &&SensorState| {
            matches!(
                it.sensor.kind,
                SensorKind::Registrations | SensorKind::Trunks
            )
        };
        let of_others = counting
            .iter()
            .filter(|it| !is_of_trunks(it))
            .map(|it| it.points(unanswered));
        if counting.iter().any(is_of_trunks)
            && self.level != HealthLevel::Failure
            && self.level_of(of_others.sum()) == HealthLevel::Good
        {
            counting.retain(is_of_trunks);
        }
        counting.sort_by_key(|entry| std::cmp::Reverse(entry.points(unanswered)));
        counting
            .iter()
            .take(MAX_NAMED_SENSORS)
            .map(|entry| entry.sensor.name.clone())
            .collect()
    }
}

impl SensorState {
    fn record(&mut self, now: BootTime, reading: Reading) {
        if reading.verdict != Verdict::Silent {
            let lost = reading.trunks.iter().flat_map(|it| &it.lost);
            let since = |name: &String| {
                (
                    name.clone(),
                    self.lost_since.get(name).copied().unwrap_or(now),
                )
            };
            self.lost_since = lost.map(since).collect();
        }
        let is_failure = matches!(reading.verdict, Verdict::Critical | Verdict::Silent);
        self.consecutive_failures = if is_failure {
            self.consecutive_failures.saturating_add(1)
        } else {
            0
        };
        self.consecutive_timeouts = if reading.verdict == Verdict::Silent {
            self.consecutive_timeouts.saturating_add(1)
        } else {
            0
        };
        self.reading = Some(reading);
    }

    fn points(&self, unanswered: u32) -> u32 {
        let points = self.sensor.points;
        let verdict = self.reading.as_ref().map(|reading| reading.verdict);
        u32::from(match verdict {
            Some(Verdict::Critical | Verdict::Silent) if self.is_confirmed(unanswered) => points,
            Some(Verdict::Warning) => points.div_ceil(WARNING_DIVISOR),
            _ => 0,
        })
    }

    fn has_passed(&self) -> bool {
        match self.sensor.kind {
            SensorKind::SipOptions | SensorKind::Channels => {
                (self.reading.as_ref()).is_some_and(|it| it.verdict == Verdict::Good)
            }
            SensorKind::TestCall | SensorKind::Command => false,
            _ => self.consecutive_failures == 0,
        }
    }

    fn overload(&self) -> Option<String> {
        let reading = self
            .reading
            .as_ref()
            .filter(|it| it.verdict == Verdict::Warning)?;
        (self.sensor.kind == SensorKind::SipOptions).then(|| reading.text.clone())
    }

    fn write_fault(&self) -> Option<WriteFault> {
        let Sensor {
            interval, failures, ..
        } = self.sensor;
        let reading = self.reading.as_ref()?;
        let is_confirmed = self.consecutive_failures >= failures.max(1);
        (self.sensor.kind == SensorKind::Writable && is_confirmed).then(|| WriteFault {
            text: reading.text.clone(),
            detection_time: interval * u32::from(failures),
        })
    }

    fn is_call_setup(&self) -> bool {
        self.sensor.kind == SensorKind::CallSetup
    }

    fn call_fault(&self) -> Option<CallFault> {
        let failures = self.sensor.failures.max(1);
        (self.consecutive_failures >= failures).then_some(CallFault {
            is_deadlock: self.consecutive_timeouts >= failures,
        })
    }

    fn database_reading(&self) -> Option<&Reading> {
        self.reading
            .as_ref()
            .filter(|_| self.sensor.kind == SensorKind::Database)
    }

    fn database_fault(&self) -> Option<DatabaseFault> {
        let reading = self.database_reading()?;
        (self.consecutive_failures >= self.sensor.failures.max(1)).then(|| DatabaseFault {
            text: reading.text.clone(),
            is_silent: reading.verdict == Verdict::Silent,
        })
    }

    fn database_warning(&self) -> Option<DatabaseWarning> {
        let reading = self.database_reading()?;
        (reading.verdict == Verdict::Warning).then(|| {
            if reading.has_refused_records {
                DatabaseWarning::RefusesRecords(reading.text.clone())
            } else {
                DatabaseWarning::Unreachable(reading.text.clone())
            }
        })
    }

    fn is_hung(&self, unanswered: u32) -> bool {
        self.is_vital_timeout() && self.is_confirmed(unanswered)
    }

    fn is_vital_timeout(&self) -> bool {
        let is_silent = |reading: &Reading| reading.verdict == Verdict::Silent;
        sensors::is_vital(self.sensor.kind) && self.reading.as_ref().is_some_and(is_silent)
    }

    /// Whether the sensor has failed often enough to count. Vital sensors probe the same Asterisk, so their timeouts are added up.
    fn is_confirmed(&self, unanswered: u32) -> bool {
        let failures = if self.is_vital_timeout() {
            unanswered
        } else {
            u32::from(self.consecutive_failures)
        };
        failures >= u32::from(self.sensor.failures)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);

    fn board() -> Scoreboard {
        let spec = HealthSpec::default();
        Scoreboard::new(&spec, &sensors::sensors(&spec, "/run"))
    }

    fn after(seconds: u64) -> BootTime {
        NOW.after(Duration::from_secs(seconds))
    }

    fn read(board: &mut Scoreboard, at: BootTime, name: &str, verdict: Verdict) -> Assessment {
        board.on_reading(at, name, Reading::new(verdict, "as read"))
    }

    fn time_out_twice(board: &mut Scoreboard, at: BootTime) {
        for _ in 0..2 {
            read(board, at, "AmiPing", Verdict::Silent);
        }
    }

    #[test]
    fn score_adds_up_failed_sensors() {
        let mut board = board();
        assert_eq!(
            read(&mut board, NOW, "Disk", Verdict::Warning).status.level,
            HealthLevel::Good
        );
        let critical = read(&mut board, NOW, "Disk", Verdict::Critical);
        assert_eq!(
            (critical.score, critical.status.level),
            (50, HealthLevel::Critical)
        );
        for _ in 0..2 {
            read(&mut board, NOW, "TaskProcessors", Verdict::Critical);
        }
        let failed = board.assess(NOW);
        assert_eq!(
            (failed.score, failed.status.level),
            (100, HealthLevel::Failure)
        );
        assert_eq!(failed.status.sensors, ["Disk", "TaskProcessors"]);
        assert!(!failed.is_hung, "unhealthy is not hung");
    }

    #[test]
    fn full_disk_is_a_write_fault_and_stays_below_the_level_that_cuts_calls() {
        let mut board = board();
        let once = read(&mut board, NOW, "Writable", Verdict::Critical);
        assert_eq!((once.score, once.write_fault), (0, None));
        // Asterisk refuses commands over AMI while it cannot make a file in /tmp.
        for sensor in ["Writable", "Disk", "TaskProcessors", "TaskProcessors"] {
            let found = read(&mut board, NOW, sensor, Verdict::Critical);
            assert_eq!(found.status.level, HealthLevel::Critical);
            assert!(found.write_fault.is_some());
        }
        let mended = read(&mut board, NOW, "Writable", Verdict::Good);
        assert_eq!(mended.write_fault, None);
    }

    #[test]
    fn database_outage_stays_below_the_level_that_cuts_calls() {
        let mut board = board();
        for sensor in ["Database", "Registrations", "Trunks", "TaskProcessors"] {
            read(&mut board, NOW, sensor, Verdict::Silent);
            let found = read(&mut board, NOW, sensor, Verdict::Silent);
            assert_eq!(found.status.level, HealthLevel::Critical);
            assert!(found.database_fault.is_some_and(|fault| fault.is_silent));
        }
        let frozen = read(&mut board, NOW, "Channels", Verdict::Silent);
        assert_eq!(
            frozen.database_fault, None,
            "it is not the database's fault"
        );
    }

    #[test]
    fn two_unanswered_vital_probes_mean_hung() {
        let mut board = board();
        let once = read(&mut board, NOW, "Channels", Verdict::Silent);
        assert!(!once.is_hung && once.status.level == HealthLevel::Good);
        let twice = read(&mut board, NOW, "Channels", Verdict::Silent);
        assert!(twice.is_hung && twice.status.level == HealthLevel::Failure);
        read(&mut board, NOW, "Channels", Verdict::Good);
        assert!(!read(&mut board, NOW, "AmiPing", Verdict::Silent).is_hung);
        assert!(read(&mut board, NOW, "SipOptions", Verdict::Silent).is_hung);
    }

    #[test]
    fn non_vital_timeouts_do_not_mean_hung() {
        let mut board = board();
        read(&mut board, NOW, "Registrations", Verdict::Silent);
        let refused = read(&mut board, NOW, "Registrations", Verdict::Silent);
        assert!(!refused.is_hung && refused.score == 30);
        assert!(!read(&mut board, NOW, "AmiPing", Verdict::Silent).is_hung);
    }

    #[test]
    fn late_answers_between_answers_in_time_never_add_up() {
        let mut board = board();
        for name in ["AmiPing", "Channels", "SipOptions", "AmiPing"] {
            assert!(!read(&mut board, NOW, name, Verdict::Silent).is_hung);
            assert_eq!(read(&mut board, NOW, name, Verdict::Good).score, 0);
        }
    }

    #[test]
    fn failures_below_threshold_add_no_points() {
        let mut board = board();
        assert_eq!(
            read(&mut board, NOW, "Registrations", Verdict::Critical).score,
            0
        );
        assert_eq!(
            read(&mut board, NOW, "Registrations", Verdict::Critical).score,
            30
        );
        assert_eq!(
            read(&mut board, NOW, "Registrations", Verdict::Good).score,
            0
        );
    }

    #[test]
    fn a_level_falls_only_after_the_score_was_low_for_the_recovery() {
        let mut board = board();
        time_out_twice(&mut board, NOW);
        let level = |board: &mut Scoreboard, seconds| board.assess(after(seconds)).status.level;
        read(&mut board, after(1), "AmiPing", Verdict::Good);
        assert_eq!(board.next_deadline(), Some(after(11)));
        assert_eq!(level(&mut board, 10), HealthLevel::Failure);
        time_out_twice(&mut board, after(10));
        read(&mut board, after(12), "AmiPing", Verdict::Good);
        assert_eq!(level(&mut board, 21), HealthLevel::Failure, "it began anew");
        assert_eq!(level(&mut board, 22), HealthLevel::Good);
        assert_eq!(board.next_deadline(), None);
    }

    #[test]
    fn asterisk_restart_discards_its_readings() {
        let mut board = board();
        time_out_twice(&mut board, NOW);
        read(&mut board, NOW, "Disk", Verdict::Critical);
        let fresh = board.on_asterisk_restart(NOW);
        assert_eq!(
            (fresh.score, fresh.status.level),
            (50, HealthLevel::Critical)
        );
    }

    #[test]
    fn skipped_and_unknown_sensors_count_nothing() {
        let mut board = board();
        read(&mut board, NOW, "Disk", Verdict::Critical);
        assert_eq!(read(&mut board, NOW, "Disk", Verdict::Skipped).score, 0);
        assert_eq!(read(&mut board, NOW, "nobody", Verdict::Critical).score, 0);
    }

    #[test]
    fn deadlock_counts_after_six_silent_probes_and_causes_no_handover_that_cuts_calls() {
        let mut board = board();
        for sensor in ["TaskProcessors", "Registrations", "Trunks"] {
            assert_eq!(board.assess(NOW).call_fault, None);
            read(&mut board, NOW, "CallSetup", Verdict::Silent);
            read(&mut board, NOW, "CallSetup", Verdict::Silent);
            read(&mut board, NOW, sensor, Verdict::Critical);
            assert!(!read(&mut board, NOW, sensor, Verdict::Critical).is_failing);
        }
        let found = board.assess(NOW);
        assert!(found.is_deadlocked() && !found.is_hung, "{found:?}");
        assert_eq!(found.status.level, HealthLevel::Failure);
    }

    #[test]
    fn any_progress_between_silent_probes_rules_out_a_deadlock() {
        for progress in [Verdict::Critical, Verdict::Warning] {
            let mut board = board();
            for verdict in [[Verdict::Silent; 5].as_slice(), &[progress]]
                .concat()
                .repeat(5)
            {
                assert!(!read(&mut board, NOW, "CallSetup", verdict).is_deadlocked());
            }
            assert_eq!(
                board.assess(NOW).call_fault.is_some(),
                progress == Verdict::Critical
            );
        }
    }

    #[test]
    fn overload_and_a_dead_provider_do_not_add_up_to_a_failure() {
        let spec = HealthSpec::default();
        let sensors = sensors::sensors(&spec, "/");
        let mut scoreboard = Scoreboard::new(&spec, &sensors);
        let at = |seconds| BootTime::default().after(Duration::from_secs(seconds));
        for second in 0..=5 {
            for sensor in &sensors {
                let verdict = match sensor.kind {
                    SensorKind::SipOptions => Verdict::Warning,
                    SensorKind::TaskProcessors | SensorKind::Registrations => Verdict::Critical,
                    _ => Verdict::Good,
                };
                scoreboard.on_reading(at(second), &sensor.name, Reading::new(verdict, "text"));
            }
            let assessment = scoreboard.assess(at(second));
            assert!(!assessment.is_failing, "{assessment:?}");
            assert_eq!(assessment.overload.is_some(), second == 5);
        }
    }

    #[test]
    fn a_trunk_is_down_after_a_minute_of_its_own_and_fails_no_node() {
        let mut board = board();
        let mut lose = |second, names: &[&str]| {
            let lost = names.iter().map(|name| (*name).to_owned()).collect();
            let reading = Reading {
                trunks: Some(TrunkReading { all: 3, lost }),
                ..Reading::new(Verdict::Critical, "as read")
            };
            let found = board.on_reading(after(second), "Registrations", reading);
            assert!(found.status.level <= HealthLevel::Warning);
            found.unregistered_trunks
        };
        assert_eq!(lose(0, &["north", "south"]), [""; 0]);
        assert_eq!(lose(30, &["north"]), [""; 0]);
        assert_eq!(lose(59, &["north", "south"]), [""; 0]);
        assert_eq!(lose(60, &["north", "south"]), ["north"]);
        assert_eq!(lose(119, &["south"]), ["south"]);
    }

    #[test]
    fn a_lost_trunk_puts_no_blame_on_a_disk_that_is_still_good() {
        let mut board = board();
        read(&mut board, NOW, "Disk", Verdict::Warning);
        for _ in 0..5 {
            read(&mut board, NOW, "Registrations", Verdict::Critical);
        }
        assert_eq!(board.assess(NOW).status.sensors, ["Registrations"]);
        let full = read(&mut board, NOW, "Disk", Verdict::Critical);
        assert_eq!(full.status.sensors, ["Disk", "Registrations"]);
    }
}
