//! Turns a copy of the ring into a file in the record's folder or into a response body. Runs with the services; the slow part (hashing up
//! to a megabyte) has its own thread, so that it never delays a traffic move.

use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use pbx_core::BootTime;
use pbx_support::clock::{now, unix_time};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::spawn_blocking;

use super::file::{self, FlightStore, Header};
use super::{Occasion, REST, Shot};

/// The folder, beside the record.
const FOLDER: &str = "flights";
/// Limit of concurrent downloads. A slow reader holds up to a megabyte; further readers must retry.
const MAX_READERS: usize = 2;
/// A copy arrives during a role change, so writing it is delayed to leave the CPU to the move and its notifications.
const AFTER_THE_MOVE: Duration = Duration::from_millis(20);
/// The core answers within a step, and gives a copy every half second; a core that does not is stuck.
const PATIENCE: Duration = Duration::from_secs(2);

/// Gets copies from the core, on request.
#[derive(Clone)]
pub struct FlightDoor {
    order: Arc<Order>,
    whose: Arc<Whose>,
    readers: Arc<Semaphore>,
}

/// Asks the core to send a copy to the given channel; returns whether the request was queued.
type Order = dyn Fn(oneshot::Sender<Option<Shot>>) -> bool + Send + Sync;

/// Writes copies to files.
pub struct Keeper {
    door: FlightDoor,
    store: Arc<Mutex<FlightStore>>,
    last: Option<(Occasion, String)>,
}

/// The names that a flight file's header carries.
pub struct Whose {
    /// The cluster.
    pub cluster: String,
    /// This node.
    pub node: String,
    /// All nodes, by seat.
    pub names: Vec<String>,
}

impl FlightDoor {
    /// `order` passes requests to the core.
    pub fn new(
        whose: Whose,
        order: impl Fn(oneshot::Sender<Option<Shot>>) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            order: Arc::new(order),
            whose: Arc::new(whose),
            readers: Arc::new(Semaphore::new(MAX_READERS)),
        }
    }

    /// The current flight file, and a permit to hold until it has been sent. `None`: too many readers or requests, or the core is stuck.
    pub async fn take(&self) -> Option<(Vec<u8>, OwnedSemaphorePermit)> {
        let place = self.readers.clone().try_acquire_owned().ok()?;
        let shot = self.ask().await?;
        let whose = self.whose.clone();
        let bytes = spawn_blocking(move || whose.assemble(shot)).await.ok()?;
        Some((bytes, place))
    }

    /// The core refuses a copy right after another one, so this retries.
    async fn ask(&self) -> Option<Shot> {
        let asked = async {
            loop {
                let (reply, answer) = oneshot::channel();
                (self.order)(reply).then_some(())?;
                if let Some(shot) = answer.await.ok()? {
                    return Some(shot);
                }
                tokio::time::sleep(REST).await;
            }
        };
        tokio::time::timeout(PATIENCE, asked).await.ok()?
    }
}

impl Keeper {
    /// Keeps files in a folder of `record_dir`.
    pub fn new(record_dir: &Path, door: FlightDoor) -> Self {
        let store = FlightStore::new(record_dir.join(FOLDER));
        Self {
            door,
            store: Arc::new(Mutex::new(store)),
            last: None,
        }
    }

    /// Writes what the core sends, and a copy at each SIGUSR1, until the core is gone.
    pub async fn run(mut self, mut shots: mpsc::Receiver<Shot>) {
        let mut asked = listen();
        loop {
            tokio::select! {
                shot = shots.recv() => match shot {
                    Some(shot) => self.keep(shot),
                    None => return,
                },
                () = next(&mut asked) => self.on_asked().await,
            }
        }
    }

    async fn on_asked(&mut self) {
        if let Some(shot) = self.door.ask().await {
            self.keep(shot);
        } else {
            tracing::warn!("no flight is written: the core gave no copy");
        }
    }

    fn keep(&mut self, shot: Shot) {
        let stem = self.stem(&shot);
        let (whose, store) = (self.door.whose.clone(), self.store.clone());
        spawn_blocking(move || {
            std::thread::sleep(AFTER_THE_MOVE);
            let bytes = whose.assemble(shot);
            let store = store
                .lock()
                .unwrap_or_else(std::sync::PoisonError::into_inner);
            match store.write(&stem, &bytes) {
                Ok(path) => {
                    tracing::info!(path = %path.display(), bytes = bytes.len(), "flight written");
                }
                Err(error) => tracing::warn!(%error, "the flight cannot be written"),
            }
        });
    }

    /// The follow-up copy of an occasion overwrites the first one.
    fn stem(&mut self, shot: &Shot) -> String {
        if let Some((occasion, stem)) = &self.last
            && *occasion == shot.occasion
        {
            return stem.clone();
        }
        let stem = stem(&shot.occasion, unix_ns(shot.occasion.at));
        self.last = Some((shot.occasion, stem.clone()));
        stem
    }
}

impl Whose {
    fn assemble(&self, shot: Shot) -> Vec<u8> {
        let header = Header {
            program: env!("CARGO_PKG_VERSION").into(),
            layout: super::layout(),
            cluster: self.cluster.clone(),
            node: self.node.clone(),
            names: self.names.clone(),
            taken_at: shot.taken_at,
            taken_at_unix_ns: unix_ns(shot.taken_at),
            occasion: shot.occasion.kind.as_str().into(),
        };
        file::assemble(&header, shot.entries)
    }
}

/// Converts a boot time to wall-clock time by the clocks' current offset.
fn unix_ns(at: BootTime) -> u64 {
    let ago = now().since(at);
    unix_time().saturating_sub(ago).as_nanos() as u64
}

fn stem(occasion: &Occasion, unix_ns: u64) -> String {
    let time = Timestamp::from_nanosecond(unix_ns.into()).unwrap_or(Timestamp::MIN);
    let time = time.to_zoned(TimeZone::UTC);
    let kind = occasion.kind.as_str();
    format!(
        "{}-epoch-{}-{kind}",
        time.strftime("%Y%m%dT%H%M%S.%3fZ"),
        occasion.epoch
    )
}

fn listen() -> Option<Signal> {
    signal(SignalKind::user_defined1())
        .inspect_err(|error| tracing::warn!(%error, "SIGUSR1 writes no flight"))
        .ok()
}

async fn next(signal: &mut Option<Signal>) {
    let is_open = match signal {
        Some(signal) => signal.recv().await.is_some(),
        None => false,
    };
    if !is_open {
        std::future::pending::<()>().await;
    }
}
