//! How each kind of sensor is read. Every reading ends by its timeout.

mod command;
mod disk;
mod manager;
mod ping;
mod sip;

use pbx_crds::health::SensorKind;
use pbx_support::clock::sliced_timeout::Patient;

use self::manager::Line;
use super::node_state::Ground;
use super::plan::Sensor;
use super::score::{Reading, Verdict};

/// A sensor and its state between readings.
pub struct Probe {
    sensor: Sensor,
    line: Line,
}

impl Probe {
    /// Nothing is connected yet.
    pub fn new(sensor: Sensor) -> Self {
        Self {
            sensor,
            line: Line::default(),
        }
    }

    /// Takes one reading, with the sensor's timeout divided by `part`.
    pub async fn read(&mut self, ground: &Ground, part: u32) -> Reading {
        let Self { sensor, line } = self;
        // A reload of thousands of objects delays Asterisk's answers; that is expected, and no fault.
        let patience = if ground.is_reloading { 5 } else { 1 };
        let limit = sensor.timeout * patience / part;
        match sensor.kind {
            SensorKind::Disk => return disk::read(&sensor.target),
            SensorKind::Command => return command::read(&sensor.command, limit).await,
            _ => {}
        }
        let read = async {
            match sensor.kind {
                SensorKind::AmiPing => line.ping(ground).await,
                SensorKind::Channels => line.channels(ground).await,
                SensorKind::SipOptions => sip::read(line, ground, limit).await,
                SensorKind::Registrations => line.registrations(ground).await,
                SensorKind::Trunks => line.trunks(ground).await,
                SensorKind::TaskProcessors => line.task_processors(ground).await,
                SensorKind::TestCall => line.test_call(ground, &sensor.target, limit).await,
                SensorKind::Gateway => ping::read(&sensor.target).await,
                SensorKind::Disk | SensorKind::Command => unreachable!("read above"),
            }
        };
        let in_time = Patient::wait(limit, read).await;
        in_time.unwrap_or_else(|| {
            line.hang_up();
            let text = format!("no answer within {limit:?}");
            Reading::new(Verdict::Silent, text)
        })
    }
}
