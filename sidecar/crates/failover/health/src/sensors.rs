//! A node's sensors: the built-in ones with the user's overrides, and the user's own. Pure.

use std::time::Duration;

use pbx_crds::health::{HealthSpec, SensorKind, SensorSpec};

/// A sensor with every default filled in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sensor {
    /// Unique.
    pub name: String,
    /// The check to run.
    pub kind: SensorKind,
    /// From the end of a reading to the next.
    pub interval: Duration,
    /// A reading that takes longer has failed.
    pub timeout: Duration,
    /// Added to the score while the sensor is critical.
    pub points: u16,
    /// Consecutive failures needed before the points count.
    pub failures: u8,
    /// The kind's own parameter: an address, a path, an extension.
    pub target: String,
    /// Program and arguments of a command.
    pub command: Vec<String>,
}

/// The sensors of every node, unless the user replaces them by one of the same kind.
const BUILT_IN: [SensorKind; 10] = [
    SensorKind::AmiPing,
    SensorKind::Channels,
    SensorKind::SipOptions,
    SensorKind::Registrations,
    SensorKind::Trunks,
    SensorKind::TaskProcessors,
    SensorKind::Disk,
    SensorKind::Writable,
    SensorKind::Database,
    SensorKind::CallSetup,
];

/// The defaults of a sensor kind. Two missed answers mean a hung Asterisk. Channels and SIP are probed at least every second, so an Asterisk
/// that answers nothing for 0.7 s is noticed within 1.7 s, or within 1.9 s by the channel sensor alone. If AMI lists channels it also answers a
/// Ping, so Ping is sent rarely, only to distinguish a channel deadlock from an AMI deadlock.
struct Defaults {
    interval_ms: u64,
    timeout_ms: u64,
    points: u16,
    failures: u8,
}

/// All sensors of `spec` except those with zero points. `disk_path` is the disk sensor's default path.
pub fn sensors(spec: &HealthSpec, disk_path: &str) -> Vec<Sensor> {
    let is_replaced = |kind: &SensorKind| spec.sensors.iter().any(|one| one.kind == *kind);
    let built_in = BUILT_IN
        .into_iter()
        .filter(|kind| !is_replaced(kind))
        .map(|kind| sensor(&default_spec(kind), disk_path));
    let custom = spec.sensors.iter().map(|spec| sensor(spec, disk_path));
    built_in
        .chain(custom)
        .filter(|sensor| sensor.points > 0)
        .collect()
}

/// Whether a timeout of this sensor means that Asterisk itself is unresponsive.
pub fn is_vital(kind: SensorKind) -> bool {
    matches!(
        kind,
        SensorKind::AmiPing | SensorKind::Channels | SensorKind::SipOptions
    )
}

/// Whether the sensor reads a list, whose cost grows with its length.
pub fn is_list(kind: SensorKind) -> bool {
    matches!(
        kind,
        SensorKind::Channels
            | SensorKind::Registrations
            | SensorKind::Trunks
            | SensorKind::TaskProcessors
    )
}

/// Whether the sensor queries Asterisk, and so is skipped while Asterisk is not running.
pub fn queries_asterisk(kind: SensorKind) -> bool {
    !matches!(
        kind,
        SensorKind::Disk | SensorKind::Writable | SensorKind::Gateway | SensorKind::Command
    )
}

fn sensor(spec: &SensorSpec, disk_path: &str) -> Sensor {
    let defaults = defaults(spec.kind);
    let target = match spec.kind {
        SensorKind::Disk => spec.path.clone().unwrap_or_else(|| disk_path.to_owned()),
        SensorKind::Writable => spec.path.clone().unwrap_or_default(),
        SensorKind::Gateway => spec.address.clone().unwrap_or_default(),
        SensorKind::TestCall => spec.extension.clone().unwrap_or_default(),
        _ => String::new(),
    };
    Sensor {
        name: spec.name.clone(),
        kind: spec.kind,
        interval: spec
            .interval
            .map_or(Duration::from_millis(defaults.interval_ms), Duration::from)
            .max(MIN_INTERVAL),
        timeout: spec
            .timeout
            .map_or(Duration::from_millis(defaults.timeout_ms), Duration::from)
            .max(MIN_TIMEOUT),
        points: spec.points.unwrap_or(defaults.points),
        failures: spec.failures.unwrap_or(defaults.failures),
        target,
        command: spec.command.clone(),
    }
}

/// A shorter interval would make the sensor a load itself.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// With a shorter timeout a busy machine would look dead.
const MIN_TIMEOUT: Duration = Duration::from_millis(100);

fn default_spec(kind: SensorKind) -> SensorSpec {
    SensorSpec {
        name: kind.as_str().to_owned(),
        kind,
        interval: None,
        timeout: None,
        points: None,
        failures: None,
        address: None,
        path: None,
        extension: None,
        command: Vec::new(),
    }
}

fn defaults(kind: SensorKind) -> Defaults {
    let (interval_ms, timeout_ms, points, failures) = match kind {
        SensorKind::AmiPing => (5_000, 1_000, 100, 2),
        // Interval, timeout and a retry with a quarter of the timeout: under 2 s, including the failover itself.
        SensorKind::Channels => (1_000, 700, 100, 2),
        // If SIP alone is silent, the look for a backlog adds 0.15 s.
        SensorKind::SipOptions => (900, 650, 100, 2),
        SensorKind::Registrations | SensorKind::Trunks => (5_000, 3_000, 30, 2),
        SensorKind::TaskProcessors => (10_000, 3_000, 50, 2),
        SensorKind::Disk => (10_000, 10_000, 50, 1),
        SensorKind::Writable => (2_000, 10_000, 50, 2),
        SensorKind::Database => (3_000, 800, 50, 2),
        // The status tells of a deadlock within 4 s, and it counts 20 s later. The move then waits for up to 30 s.
        SensorKind::CallSetup => (2_000, 2_000, 100, 6),
        SensorKind::Gateway => (1_000, 1_000, 50, 3),
        SensorKind::TestCall => (60_000, 10_000, 100, 1),
        SensorKind::Command => (10_000, 5_000, 50, 1),
    };
    Defaults {
        interval_ms,
        timeout_ms,
        points,
        failures,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn names(spec: &str) -> Vec<String> {
        let spec: HealthSpec = serde_yaml::from_str(spec).unwrap();
        sensors(&spec, "/run")
            .into_iter()
            .map(|sensor| sensor.name)
            .collect()
    }

    #[test]
    fn built_in_sensors_are_on_by_default() {
        assert_eq!(names("{}").len(), BUILT_IN.len());
    }

    #[test]
    fn an_entry_of_a_built_in_kind_replaces_it_and_no_points_switch_it_off() {
        let spec = "sensors: [{name: log, kind: Disk, path: /var/log}, {name: off, kind: Trunks, points: 0}]";
        let names = names(spec);
        assert_eq!(names.len(), BUILT_IN.len() - 1);
        assert!(names.contains(&"log".to_owned()) && !names.contains(&"Disk".to_owned()));
    }

    #[test]
    fn the_users_sensor_settings_count_within_limits() {
        let text = "sensors: [{name: a, kind: AmiPing, timeout: 10ms, interval: 2s, points: 7}]";
        let spec: HealthSpec = serde_yaml::from_str(text).unwrap();
        let all = sensors(&spec, "/run");
        let ping = all.iter().find(|sensor| sensor.name == "a").unwrap();
        assert_eq!(
            (ping.timeout, ping.interval, ping.points),
            (MIN_TIMEOUT, Duration::from_secs(2), 7)
        );
    }
}
