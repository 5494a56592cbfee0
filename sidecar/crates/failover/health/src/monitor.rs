//! The tasks that read the sensors: one for each, so that a sensor that hangs holds up no other.
//!
//! An unchanged good reading is not reported, so a healthy node pays only for the readings themselves.

use std::time::Duration;

use pbx_crds::health::{HealthSpec, SensorKind};
use pbx_support::clock::coalescing_timer;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, spawn_local};

use super::metrics::HealthMetrics;
use super::node_state::SensorContext;
use super::probe::Probe;
use super::score::{Reading, Scoreboard, Verdict};
use super::sensors::{self, Sensor};

/// Multiplies the interval on a standby, where no caller is affected, and for sensors that do not apply, such as trunks where there are none. A
/// role change or an Asterisk restart wakes the sensor anyway; it still polls because an empty list may grow.
const SLOW_INTERVAL_FACTOR: u32 = 4;
/// The longest pause after a slow list, in intervals.
const MAX_PAUSE_INTERVALS: u32 = 10;
/// After a change of the `SensorContext`, the next reading waits for the interval divided by this.
const SETTLE_DIVISOR: u32 = 10;
/// Divides the timeout of the retry after silence: Asterisk has already had the full timeout once.
const RETRY_TIMEOUT_DIVISOR: u32 = 4;
/// A hung Asterisk gets this many probes in quick succession: until one is answered it may be killed, even if it has recovered. Each may leave
/// a blocked thread there, hence the limit.
const RECOVERY_PROBES: u32 = 30;
/// After a restart of a database each pooled connection fails once. So many queries follow a failed one at this short interval.
const DATABASE_RETRIES: u32 = 10;
const DATABASE_RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// The running sensors. They end when it is dropped.
pub struct HealthMonitor {
    context: watch::Sender<SensorContext>,
    tasks: Vec<AbortHandle>,
}

impl HealthMonitor {
    /// Starts all sensors of `spec`; their readings go to `event_tx` as `event`s, by name.
    pub fn start<E: 'static>(
        spec: &HealthSpec,
        context: SensorContext,
        metrics: &HealthMetrics,
        event_tx: &mpsc::Sender<E>,
        event: fn(String, Reading) -> E,
    ) -> (Self, Scoreboard) {
        let sensors = sensors::sensors(spec, DISK_PATH);
        let scoreboard = Scoreboard::new(spec, &sensors);
        let (context, context_rx) = watch::channel(context);
        let spawn_sensor = |sensor: Sensor| {
            let task = run_sensor(
                sensor,
                context_rx.clone(),
                metrics.clone(),
                event_tx.clone(),
                event,
            );
            spawn_local(task).abort_handle()
        };
        let tasks = sensors.into_iter().map(spawn_sensor).collect();
        (Self { context, tasks }, scoreboard)
    }

    /// The node state.
    pub fn context(&self) -> SensorContext {
        self.context.latest()
    }

    /// Updates the node state and wakes the sensors.
    pub fn update_context(&self, change: impl FnOnce(&mut SensorContext)) {
        self.context.send_modify(change);
    }
}

impl Drop for HealthMonitor {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// Holds voicemail, recordings and call files, which are the files that fill a disk.
const DISK_PATH: &str = "/var/spool/asterisk";

async fn run_sensor<E>(
    sensor: Sensor,
    mut context: watch::Receiver<SensorContext>,
    metrics: HealthMetrics,
    event_tx: mpsc::Sender<E>,
    event: fn(String, Reading) -> E,
) {
    let mut probe = Probe::new(sensor.clone());
    let is_vital = sensors::is_vital(sensor.kind);
    let mut before = Verdict::Skipped;
    let (mut timeouts, mut failures) = (0, 0u32);
    let awaits_recovery =
        u32::from(sensor.failures.max(2))..u32::from(sensor.failures) + RECOVERY_PROBES;
    let (mut last_exported, mut trunks) = (None, None);
    loop {
        let current = context.latest_and_update();
        let started_at = tokio::time::Instant::now();
        let is_retry = timeouts > 0 && !awaits_recovery.contains(&timeouts);
        let timeout_divisor = if is_retry { RETRY_TIMEOUT_DIVISOR } else { 1 };
        let reading = read(&mut probe, &sensor, &current, timeout_divisor).await;
        let cost = started_at.elapsed();
        let exported = (reading.verdict, reading.value);
        if last_exported != Some(exported) {
            metrics.record_sensor(
                &sensor.name,
                !reading.verdict.is_harmless(),
                reading.verdict == Verdict::Unreadable,
                reading.value,
            );
            last_exported = Some(exported);
        }
        let verdict = reading.verdict;
        let should_report = verdict != before || !verdict.is_harmless() || trunks != reading.trunks;
        trunks.clone_from(&reading.trunks);
        if verdict == Verdict::Unreadable && verdict != before {
            tracing::warn!(
                sensor = sensor.name,
                why = reading.text,
                "a sensor cannot parse Asterisk's response"
            );
        }
        let report = event(sensor.name.clone(), reading);
        if should_report && event_tx.send(report).await.is_err() {
            return;
        }
        before = verdict;
        timeouts = if is_vital && verdict == Verdict::Silent {
            timeouts + 1
        } else {
            0
        };
        failures = if verdict.is_harmless() {
            0
        } else {
            failures.saturating_add(1)
        };
        // Retry an unanswered vital probe at once: a second timeout means a hang.
        if timeouts != 1 {
            let pause = if awaits_recovery.contains(&timeouts) {
                sensor.timeout / RETRY_TIMEOUT_DIVISOR
            } else if sensor.kind == SensorKind::Database
                && (1..=DATABASE_RETRIES).contains(&failures)
            {
                DATABASE_RETRY_INTERVAL
            } else {
                let (pause, pings) = pause_after(&sensor, &current, verdict, cost);
                probe.defer_list(pings);
                pause
            };
            tokio::select! {
                () = coalescing_timer::sleep_coalesced(pause) => {}
                // The error needs no handling: dropping the `HealthMonitor` aborts this task.
                _ = context.changed() => {
                    probe.forget_list();
                    coalescing_timer::sleep(sensor.interval / SETTLE_DIVISOR).await;
                }
            }
        }
    }
}

async fn read(
    probe: &mut Probe,
    sensor: &Sensor,
    context: &SensorContext,
    timeout_divisor: u32,
) -> Reading {
    if sensors::queries_asterisk(sensor.kind) && context.asterisk.is_none() {
        return Reading::new(Verdict::Skipped, "Asterisk is not fully booted");
    }
    let is_for_other_role = match sensor.kind {
        SensorKind::Registrations | SensorKind::Trunks => !context.is_active,
        SensorKind::TestCall => context.is_active,
        _ => false,
    };
    if is_for_other_role {
        return Reading::new(Verdict::Skipped, "it is for the other role");
    }
    probe.read(context, timeout_divisor).await
}

/// The pause before the next reading. Listing thousands of entries loads Asterisk, so the pause is stretched to keep that to 1 % of the time, up
/// to `MAX_PAUSE_INTERVALS` intervals. A vital sensor keeps its interval, or a hang would be noticed late: the second value is the number of
/// lists in whose place it sends a Ping.
fn pause_after(
    sensor: &Sensor,
    context: &SensorContext,
    verdict: Verdict,
    cost: Duration,
) -> (Duration, u32) {
    let is_idle = verdict == Verdict::Skipped && !sensors::is_vital(sensor.kind);
    // The active must know whether a standby has its own fault before it hands over.
    let is_compared = matches!(sensor.kind, SensorKind::Writable | SensorKind::Database);
    let is_slow = !context.is_active && !is_compared || is_idle || context.is_machine_slow;
    let interval = sensor.interval * if is_slow { SLOW_INTERVAL_FACTOR } else { 1 };
    if !sensors::is_list(sensor.kind) {
        return (interval, 0);
    }
    let stretched = interval.max((cost * 100).min(interval * MAX_PAUSE_INTERVALS));
    if sensors::is_vital(sensor.kind) {
        let intervals = stretched.as_nanos() / interval.as_nanos();
        (interval, intervals as u32 - 1)
    } else {
        (stretched, 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_slow_list_is_read_less_often_but_asterisk_is_asked_each_interval() {
        let all = sensors::sensors(&HealthSpec::default(), DISK_PATH);
        let active = SensorContext {
            is_active: true,
            ..SensorContext::default()
        };
        for (kind, cost_ms, seconds, pings) in [
            (SensorKind::Channels, 2, 1, 0),
            (SensorKind::Channels, 15, 1, 0),
            (SensorKind::Channels, 50, 1, 4),
            (SensorKind::Channels, 600, 1, 9),
            (SensorKind::Trunks, 200, 20, 0),
            (SensorKind::AmiPing, 600, 5, 0),
        ] {
            let sensor = all.iter().find(|it| it.kind == kind).unwrap();
            let found = pause_after(
                sensor,
                &active,
                Verdict::Good,
                Duration::from_millis(cost_ms),
            );
            assert_eq!(found, (Duration::from_secs(seconds), pings), "{cost_ms} ms");
        }
    }
}
