//! Turns a dump of the ring into a file in the record's folder or into a response body. Runs with the controller; the slow part (hashing up
//! to a megabyte) has its own thread, so that it never delays a traffic move.

use std::io;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use jiff::Timestamp;
use jiff::tz::TimeZone;
use pbx_core::BootTime;
use pbx_support::clock::{now, unix_time};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc, oneshot};
use tokio::task::spawn_blocking;

use super::file::{self, FlightStore, Header, SavedFlight};
use super::{MIN_DUMP_INTERVAL, RingDump, Trigger};

/// The folder, beside the record.
const FOLDER: &str = "flights";
/// Limit of concurrent downloads. A slow reader holds up to a megabyte; further readers must retry.
const MAX_READERS: usize = 2;
/// A dump arrives during a role change, so writing it is delayed to leave the CPU to the failover and its notifications.
const WRITE_DELAY: Duration = Duration::from_millis(20);
/// The core answers within a step, and gives a dump every half second; a core that does not is stuck.
const DUMP_TIMEOUT: Duration = Duration::from_secs(2);

/// Gets dumps from the core, and saved flights from their folder, on request.
#[derive(Clone)]
pub struct RecorderHandle {
    request: Arc<RequestFn>,
    identity: Arc<NodeIdentity>,
    readers: Arc<Semaphore>,
    store: Arc<Mutex<FlightStore>>,
    /// Lists wait for each other here, and not each on a thread of its own.
    listers: Arc<Semaphore>,
}

/// Asks the core to send a dump to the given channel; returns whether the request was queued.
type RequestFn = dyn Fn(oneshot::Sender<Option<RingDump>>) -> bool + Send + Sync;

/// Writes dumps to files.
pub struct FlightWriter {
    handle: RecorderHandle,
    last: Option<(Trigger, String)>,
}

/// The names that a flight file's header carries.
pub struct NodeIdentity {
    /// The cluster.
    pub cluster: String,
    /// This node.
    pub node: String,
    /// All nodes, by seat.
    pub names: Vec<String>,
}

impl RecorderHandle {
    /// `request` passes requests to the core. Files are kept in a folder of `record_dir`.
    pub fn new(
        record_dir: &Path,
        identity: NodeIdentity,
        request: impl Fn(oneshot::Sender<Option<RingDump>>) -> bool + Send + Sync + 'static,
    ) -> Self {
        Self {
            request: Arc::new(request),
            identity: Arc::new(identity),
            readers: Arc::new(Semaphore::new(MAX_READERS)),
            store: Arc::new(Mutex::new(FlightStore::new(record_dir.join(FOLDER)))),
            listers: Arc::new(Semaphore::new(1)),
        }
    }

    /// The current flight file, and a permit to hold until it has been sent. `None`: too many readers or requests, or the core is stuck.
    pub async fn download(&self) -> Option<(Vec<u8>, OwnedSemaphorePermit)> {
        let permit = self.readers.clone().try_acquire_owned().ok()?;
        let dump = self.request_dump().await?;
        let identity = self.identity.clone();
        let bytes = spawn_blocking(move || identity.assemble(dump)).await.ok()?;
        Some((bytes, permit))
    }

    /// The saved flights, newest first.
    pub async fn list_saved(&self) -> io::Result<Vec<SavedFlight>> {
        let _turn = self.listers.acquire().await.map_err(io::Error::other)?;
        self.with_store(FlightStore::list).await
    }

    /// A saved flight, and a permit to hold until it has been sent. `None`: too many readers.
    pub async fn download_saved(
        &self,
        name: String,
    ) -> Option<io::Result<(Vec<u8>, OwnedSemaphorePermit)>> {
        let permit = self.readers.clone().try_acquire_owned().ok()?;
        let bytes = self.with_store(move |store| store.read(&name)).await;
        Some(bytes.map(|bytes| (bytes, permit)))
    }

    async fn with_store<T: Send + 'static>(
        &self,
        read: impl FnOnce(&FlightStore) -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let store = self.store.clone();
        let reading =
            spawn_blocking(move || read(&store.lock().unwrap_or_else(PoisonError::into_inner)));
        reading.await.map_err(io::Error::other)?
    }

    /// The core refuses a dump right after another one, so this retries.
    async fn request_dump(&self) -> Option<RingDump> {
        let retries = async {
            loop {
                let (reply, answer) = oneshot::channel();
                if !(self.request)(reply) {
                    return None;
                }
                if let Some(dump) = answer.await.ok()? {
                    return Some(dump);
                }
                tokio::time::sleep(MIN_DUMP_INTERVAL).await;
            }
        };
        tokio::time::timeout(DUMP_TIMEOUT, retries).await.ok()?
    }
}

impl FlightWriter {
    /// Writes into the folder of `handle`.
    pub fn new(handle: RecorderHandle) -> Self {
        Self { handle, last: None }
    }

    /// Writes what the core sends, and a dump at each SIGUSR1, until the core is gone.
    pub async fn run(mut self, mut dumps: mpsc::Receiver<RingDump>) {
        let mut sigusr1 = listen_for_sigusr1();
        loop {
            tokio::select! {
                dump = dumps.recv() => match dump {
                    Some(dump) => self.write(dump),
                    None => return,
                },
                () = next_signal(&mut sigusr1) => self.on_sigusr1().await,
            }
        }
    }

    async fn on_sigusr1(&mut self) {
        if let Some(dump) = self.handle.request_dump().await {
            self.write(dump);
        } else {
            tracing::warn!("cannot write a flight: the core did not answer");
        }
    }

    fn write(&mut self, dump: RingDump) {
        let stem = self.stem(&dump);
        let (identity, store) = (self.handle.identity.clone(), self.handle.store.clone());
        spawn_blocking(move || {
            std::thread::sleep(WRITE_DELAY);
            let bytes = identity.assemble(dump);
            let store = store.lock().unwrap_or_else(PoisonError::into_inner);
            match store.write(&stem, &bytes) {
                Ok(path) => {
                    tracing::info!(path = %path.display(), bytes = bytes.len(), "flight written");
                }
                Err(error) => tracing::warn!(%error, "the flight cannot be written"),
            }
        });
    }

    /// The follow-up dump of a trigger overwrites the first one.
    fn stem(&mut self, dump: &RingDump) -> String {
        if let Some((trigger, stem)) = &self.last
            && *trigger == dump.trigger
        {
            return stem.clone();
        }
        let stem = stem(&dump.trigger, unix_ns(dump.trigger.at));
        self.last = Some((dump.trigger, stem.clone()));
        stem
    }
}

impl NodeIdentity {
    fn assemble(&self, dump: RingDump) -> Vec<u8> {
        let header = Header {
            program: env!("CARGO_PKG_VERSION").into(),
            layout: super::layout(),
            cluster: self.cluster.clone(),
            node: self.node.clone(),
            names: self.names.clone(),
            taken_at: dump.taken_at,
            taken_at_unix_ns: unix_ns(dump.taken_at),
            trigger: dump.trigger.kind.as_str().into(),
        };
        file::assemble(&header, dump.entries)
    }
}

/// Converts a boot time to wall-clock time by the clocks' current offset.
fn unix_ns(at: BootTime) -> u64 {
    let ago = now().since(at);
    unix_time().saturating_sub(ago).as_nanos() as u64
}

fn stem(trigger: &Trigger, unix_ns: u64) -> String {
    let time = Timestamp::from_nanosecond(unix_ns.into()).unwrap_or(Timestamp::MIN);
    let time = time.to_zoned(TimeZone::UTC);
    let kind = trigger.kind.as_str();
    format!(
        "{}-epoch-{}-{kind}",
        time.strftime("%Y%m%dT%H%M%S.%3fZ"),
        trigger.epoch
    )
}

fn listen_for_sigusr1() -> Option<Signal> {
    signal(SignalKind::user_defined1())
        .inspect_err(
            |error| tracing::warn!(%error, "cannot listen for SIGUSR1: it will not write a flight"),
        )
        .ok()
}

async fn next_signal(signal: &mut Option<Signal>) {
    let is_open = match signal {
        Some(signal) => signal.recv().await.is_some(),
        None => false,
    };
    if !is_open {
        std::future::pending::<()>().await;
    }
}
