//! How each kind of sensor is read. Every reading ends by its timeout.

mod ami_sensors;
mod call_setup;
mod cdr_engine;
mod command;
mod database;
pub mod dependencies;
mod disk;
mod ping;
mod sip;
mod standby_filter;
mod writable;

use std::time::Duration;

use pbx_asterisk::disk_thread::DiskThread;
use pbx_asterisk::reloads;
use pbx_crds::health::SensorKind;
use pbx_support::clock::sliced_timeout::SlicedTimeout;

use self::ami_sensors::ProbeState;
use self::call_setup::CallSetupProbe;
use self::database::DatabaseProbe;
use self::standby_filter::FilterCheck;
use super::node_state::SensorContext;
use super::score::{Reading, Verdict};
use super::sensors::{self, Sensor};

/// A reload of thousands of objects delays Asterisk's answers, and so does a starved machine. Neither is a fault of Asterisk.
const SLOW_TIMEOUT_FACTOR: u32 = 5;

/// A sensor and its state between readings.
pub struct Probe {
    sensor: Sensor,
    state: ProbeState,
    databases: DatabaseProbe,
    call_setup: CallSetupProbe,
    filter_check: FilterCheck,
    disk_thread: Option<DiskThread<()>>,
}

impl Probe {
    /// Nothing is connected yet.
    pub fn new(sensor: Sensor) -> Self {
        Self {
            sensor,
            state: ProbeState::default(),
            databases: DatabaseProbe::default(),
            call_setup: CallSetupProbe::default(),
            filter_check: FilterCheck::default(),
            disk_thread: None,
        }
    }

    /// After a good list of channels, so many readings send only a Ping. After any other reading this does nothing.
    pub fn defer_list(&mut self, pings: u32) {
        self.state.defer_channels(pings);
    }

    /// The next reading lists the channels.
    pub fn forget_list(&mut self) {
        self.state.forget_channels();
    }

    /// Takes one reading, with the sensor's timeout divided by `timeout_divisor`.
    pub async fn read(&mut self, context: &SensorContext, timeout_divisor: u32) -> Reading {
        let Sensor { kind, timeout, .. } = self.sensor;
        let is_slow = context.is_machine_slow && sensors::queries_asterisk(kind);
        let usual = timeout * if is_slow { SLOW_TIMEOUT_FACTOR } else { 1 };
        // It goes on waiting for a late answer by itself, so a reload needs no longer timeout.
        if kind == SensorKind::CallSetup {
            return self.call_setup.read(context, usual).await;
        }
        if !reloads::is_under_way() {
            let reading = self.read_within(context, usual / timeout_divisor).await;
            if reading.verdict != Verdict::Silent || !reloads::is_under_way() {
                return reading;
            }
        }
        let limit = timeout * SLOW_TIMEOUT_FACTOR;
        let reading = self.read_within(context, limit).await;
        // SIP shares its threads and its database with the reload, which is given up unless it makes progress. AMI shows whether Asterisk lives.
        if kind == SensorKind::SipOptions && reading.verdict == Verdict::Silent {
            return Reading::new(
                Verdict::Warning,
                format!("{} during a reload", reading.text),
            );
        }
        reading
    }

    async fn read_within(&mut self, context: &SensorContext, limit: Duration) -> Reading {
        let Self {
            sensor,
            state,
            databases,
            filter_check,
            disk_thread,
            ..
        } = self;
        if sensor.kind == SensorKind::Command {
            return command::read(&sensor.command, limit).await;
        }
        if sensor.kind == SensorKind::Database {
            return databases.read(context, limit).await;
        }
        let read = async {
            match sensor.kind {
                SensorKind::AmiPing => state.ping(context).await,
                SensorKind::Channels => state.channels(context).await,
                SensorKind::SipOptions => sip::read(state, context, limit).await,
                SensorKind::Registrations => state.registrations(context).await,
                SensorKind::Trunks => state.trunks(context).await,
                SensorKind::TaskProcessors => state.task_processors(context).await,
                SensorKind::TestCall => state.test_call(context, &sensor.target, limit).await,
                SensorKind::Gateway => ping::read(&sensor.target).await,
                SensorKind::Disk | SensorKind::Writable => {
                    read_disk(disk_thread, sensor, context).await
                }
                SensorKind::Command | SensorKind::Database | SensorKind::CallSetup => {
                    unreachable!("read above")
                }
            }
        };
        let in_time = SlicedTimeout::wait(limit, read).await;
        if sensor.kind == SensorKind::SipOptions {
            let is_good = in_time
                .as_ref()
                .is_some_and(|it| it.verdict == Verdict::Good);
            let target = state.sip.and_then(|(_, target)| target).filter(|_| is_good);
            let standby = context.asterisk.as_ref().filter(|_| !context.is_active);
            filter_check.step(standby.map(|process| (process.number, target)));
        }
        let socket = state.sip_socket.as_ref();
        let late_answer = socket.and_then(|it| it.take_late_answer());
        in_time.unwrap_or_else(|| {
            let text = format!("no answer within {limit:?}");
            Reading {
                late_answer,
                ..Reading::new(Verdict::Silent, text)
            }
        })
    }
}

/// Reads on a thread of the sensor's own, which has Asterisk's user: a disk that hangs must not stop the controller.
async fn read_disk(
    thread: &mut Option<DiskThread<()>>,
    sensor: &Sensor,
    context: &SensorContext,
) -> Reading {
    let thread = match thread
        .take()
        .map_or_else(|| DiskThread::start("disk-sensor", ()), Ok)
    {
        Ok(started) => thread.insert(started),
        Err(error) => {
            return Reading::new(Verdict::Warning, format!("cannot start a thread: {error}"));
        }
    };
    let (kind, path, root) = (
        sensor.kind,
        sensor.target.clone(),
        context.file_system.clone(),
    );
    let record_dir = context.record_dir.clone();
    let read = move |(): &mut ()| match (kind, root) {
        (SensorKind::Disk, _) => disk::read(&path),
        (_, Some(root)) => match writable::read(&root, &path) {
            reading if reading.verdict == Verdict::Critical => reading,
            reading => record_dir
                .as_deref()
                .and_then(writable::read_room)
                .unwrap_or(reading),
        },
        (_, None) => Reading::new(Verdict::Skipped, "this node only votes"),
    };
    thread.run(read).await
}
