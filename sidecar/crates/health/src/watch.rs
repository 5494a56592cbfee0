//! The tasks that read the sensors: one for each, with its own connection to Asterisk, so that none waits for another.
//!
//! An unchanged good reading is not reported, so a healthy node pays only for the readings themselves.

use std::time::Duration;

use pbx_crds::health::{HealthSpec, SensorKind};
use pbx_support::clock::alarm;
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, spawn_local};

use super::metrics::HealthMetrics;
use super::node_state::Ground;
use super::plan::{self, Sensor};
use super::probe::Probe;
use super::score::{Reading, Scoreboard, Verdict};

/// Multiplies the interval on a standby, where no caller is affected, and for sensors that do not apply, such as trunks where there are none. A
/// role change or an Asterisk restart wakes the sensor anyway; it still polls because an empty list may grow.
const SLOW_PACE: u32 = 4;
/// The longest pause after a slow list, in intervals.
const LONGEST_REST: u32 = 10;
/// After a change of the node, the next reading waits for the interval divided by this.
const SETTLE_DIVISOR: u32 = 10;
/// Divides the timeout of the retry after silence: Asterisk has already had the full timeout once.
const SECOND_PART: u32 = 4;

/// The running sensors. They end when it is dropped.
pub struct Watch {
    ground: watch::Sender<Ground>,
    tasks: Vec<AbortHandle>,
}

impl Watch {
    /// Starts all sensors of `spec`; their readings go to `tell` as `event`s, by name.
    pub fn start<E: 'static>(
        spec: &HealthSpec,
        ground: Ground,
        metrics: &HealthMetrics,
        tell: &mpsc::Sender<E>,
        event: fn(String, Reading) -> E,
    ) -> (Self, Scoreboard) {
        let sensors = plan::sensors(spec, DISK_PATH);
        let scoreboard = Scoreboard::new(spec, &sensors);
        let (ground, seen) = watch::channel(ground);
        let observe = |sensor: Sensor| {
            let task = observe(sensor, seen.clone(), metrics.clone(), tell.clone(), event);
            spawn_local(task).abort_handle()
        };
        let tasks = sensors.into_iter().map(observe).collect();
        (Self { ground, tasks }, scoreboard)
    }

    /// Updates the node state and wakes the sensors.
    pub fn set_ground(&self, change: impl FnOnce(&mut Ground)) {
        self.ground.send_modify(change);
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        for task in &self.tasks {
            task.abort();
        }
    }
}

/// Holds voicemail, recordings and call files, which are the files that fill a disk.
const DISK_PATH: &str = "/var/spool/asterisk";

async fn observe<E>(
    sensor: Sensor,
    mut ground: watch::Receiver<Ground>,
    metrics: HealthMetrics,
    tell: mpsc::Sender<E>,
    event: fn(String, Reading) -> E,
) {
    let mut probe = Probe::new(sensor.clone());
    let is_vital = plan::is_vital(sensor.kind);
    let mut before = Verdict::Skipped;
    let mut noted = None;
    loop {
        let now = ground.borrow_and_update().clone();
        let began = tokio::time::Instant::now();
        let is_second = is_vital && before == Verdict::Silent;
        let part = if is_second { SECOND_PART } else { 1 };
        let reading = read(&mut probe, &sensor, &now, part).await;
        let cost = began.elapsed();
        let shown = (reading.verdict, reading.value);
        if noted != Some(shown) {
            metrics.note_sensor(
                &sensor.name,
                !reading.verdict.is_harmless(),
                reading.verdict == Verdict::Unreadable,
                reading.value,
            );
            noted = Some(shown);
        }
        let verdict = reading.verdict;
        let is_news = verdict != before || !verdict.is_harmless();
        if verdict == Verdict::Unreadable && verdict != before {
            tracing::warn!(
                sensor = sensor.name,
                why = reading.text,
                "a sensor sees nothing"
            );
        }
        let told = event(sensor.name.clone(), reading);
        if is_news && tell.send(told).await.is_err() {
            return;
        }
        before = verdict;
        // Retry an unanswered vital probe at once: a second timeout means a hang.
        let is_first_silence = is_vital && verdict == Verdict::Silent && !is_second;
        if !is_first_silence {
            let rest = rest_of(&sensor, &now, verdict, cost);
            tokio::select! {
                () = alarm::rest(rest) => {}
                // The error needs no handling: dropping the `Watch` aborts this task.
                _ = ground.changed() => alarm::sleep(sensor.interval / SETTLE_DIVISOR).await,
            }
        }
    }
}

async fn read(probe: &mut Probe, sensor: &Sensor, ground: &Ground, part: u32) -> Reading {
    if plan::asks_asterisk(sensor.kind) && ground.asterisk.is_none() {
        return Reading::new(Verdict::Skipped, "Asterisk is not fully booted");
    }
    let is_for_other_role = match sensor.kind {
        SensorKind::Registrations | SensorKind::Trunks => !ground.is_active,
        SensorKind::TestCall => ground.is_active,
        _ => false,
    };
    if is_for_other_role {
        return Reading::new(Verdict::Skipped, "it is for the other role");
    }
    probe.read(ground, part).await
}

/// The pause before the next reading. Listing thousands of entries loads Asterisk, so the pause is stretched to keep that to 1 % of the time, up
/// to `LONGEST_REST` intervals.
fn rest_of(sensor: &Sensor, ground: &Ground, verdict: Verdict, cost: Duration) -> Duration {
    let is_idle = verdict == Verdict::Skipped && !plan::is_vital(sensor.kind);
    let is_slow = !ground.is_active || is_idle;
    let interval = sensor.interval * if is_slow { SLOW_PACE } else { 1 };
    if plan::is_list(sensor.kind) {
        interval.max((cost * 100).min(interval * LONGEST_REST))
    } else {
        interval
    }
}
