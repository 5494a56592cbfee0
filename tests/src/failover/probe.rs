//! Probes a floating address from a client every 2 ms, and also from each node itself and from an observer, whose requests go to
//! the broadcast MAC address and so reach all nodes.
//!
//! The source MAC address identifies the answering node, so the service only has to answer OPTIONS with 200. Runs on one thread.

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::time::Timespec;
use socket2::{Domain, Protocol, Socket, Type};

use super::probe_log::{Answer, RequestLog, RequestOrigin};
use crate::clock::Moment;
use crate::netns::run_in;
use crate::probe::sip::{answered_number, options};

/// The interval that the figures are measured with.
pub const INTERVAL: Duration = Duration::from_millis(2);
/// The observer and the nodes probe at half the client's rate.
const OTHERS_EVERY: usize = 2;
const DRAIN: Duration = Duration::from_millis(300);
/// IPv4 in the link layer's type field, in network order, as packet(7) wants it.
const IPV4: u16 = 0x0800_u16.to_be();
const ETHERNET_BYTES: usize = 14;
const BUFFER_BYTES: usize = 4 << 20;

/// The probe's origin and target.
#[derive(Clone, Debug)]
pub struct VipProbeSettings {
    /// The floating address.
    pub target: SocketAddrV4,
    /// Namespace of the client.
    pub client: PathBuf,
    /// Namespace of the client that reaches all nodes.
    pub observer: PathBuf,
    /// Namespaces of the nodes.
    pub nodes: Vec<PathBuf>,
    /// The nodes' MAC addresses.
    pub hardware: Vec<[u8; 6]>,
    /// The interval between the client's requests.
    pub interval: Duration,
    /// The probe's maximum run time.
    pub limit: Duration,
}

/// A running probe.
#[derive(Debug)]
pub struct VipProbe {
    shared: Arc<Shared>,
    worker: JoinHandle<Result<RequestLog>>,
}

#[derive(Debug, Default)]
struct Shared {
    is_ended: AtomicBool,
    /// Answers to the client so far.
    answered: AtomicUsize,
    /// The node that answered the client last.
    last: Mutex<Option<(usize, Moment)>>,
}

impl VipProbe {
    /// Starts the probe's thread.
    pub fn start(settings: VipProbeSettings) -> Result<Self> {
        let shared = Arc::new(Shared::default());
        let for_worker = Arc::clone(&shared);
        let worker = std::thread::Builder::new()
            .name("asking".into())
            .spawn(move || {
                Worker::open(&settings, for_worker)?.run(settings.interval, settings.limit)
            })
            .context("start the probe's thread")?;
        Ok(Self { shared, worker })
    }

    /// Answers to the client so far.
    pub fn answered(&self) -> usize {
        self.shared.answered.load(Ordering::Relaxed)
    }

    /// The node that answered the client last, and when.
    pub fn last(&self) -> Option<(usize, Moment)> {
        *self
            .shared
            .last
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops the probe and returns its log.
    pub fn finish(self) -> Result<RequestLog> {
        self.shared.is_ended.store(true, Ordering::Relaxed);
        self.worker
            .join()
            .map_err(|_| anyhow!("the probe panicked"))?
    }
}

/// The sockets of one request origin.
struct OriginSockets {
    from: RequestOrigin,
    socket: UdpSocket,
    local: SocketAddr,
    /// A packet socket that identifies the answering node; not needed when a node probes itself.
    wire: Option<Socket>,
}

struct Worker {
    target: SocketAddrV4,
    hardware: Vec<[u8; 6]>,
    shared: Arc<Shared>,
    askers: Vec<OriginSockets>,
    run: u64,
    log: RequestLog,
}

impl Worker {
    fn open(settings: &VipProbeSettings, shared: Arc<Shared>) -> Result<Self> {
        let mut askers = vec![
            OriginSockets::open(RequestOrigin::Client, &settings.client)?,
            OriginSockets::open(RequestOrigin::Observer, &settings.observer)?,
        ];
        for (node, namespace) in settings.nodes.iter().enumerate() {
            askers.push(OriginSockets::open(RequestOrigin::Node(node), namespace)?);
        }
        Ok(Self {
            target: settings.target,
            hardware: settings.hardware.clone(),
            shared,
            askers,
            run: Moment::now().0,
            log: RequestLog::default(),
        })
    }

    fn run(mut self, interval: Duration, limit: Duration) -> Result<RequestLog> {
        let started_at = Instant::now();
        let mut due = started_at;
        while !self.shared.is_ended.load(Ordering::Relaxed) && started_at.elapsed() < limit {
            self.ask();
            // Skip missed requests when late: a catch-up burst would distort the measurement.
            due = (due + interval).max(Instant::now());
            self.receive_until(due)?;
        }
        self.log.ended_at = Moment::now();
        self.receive_until(Instant::now() + DRAIN)?;
        Ok(self.log)
    }

    /// Sends one round of requests. A failed send counts as a lost request.
    fn ask(&mut self) {
        let number = self.log.sent.len();
        self.log.sent.push(Moment::now());
        let to = SocketAddr::V4(self.target);
        for asker in &self.askers {
            if asker.from == RequestOrigin::Client || number.is_multiple_of(OTHERS_EVERY) {
                let text = options(self.run, number, asker.local, to);
                asker.socket.send_to(text.as_bytes(), to).ok();
            }
        }
    }

    fn receive_until(&mut self, due: Instant) -> Result<()> {
        loop {
            let wait = due.saturating_duration_since(Instant::now());
            if wait.is_zero() {
                return Ok(());
            }
            let wait = Timespec::try_from(wait).context("wait for an answer")?;
            let mut waiting: Vec<PollFd<'_>> = Vec::with_capacity(self.askers.len());
            for asker in &self.askers {
                waiting.push(match &asker.wire {
                    Some(wire) => PollFd::new(wire, PollFlags::IN),
                    None => PollFd::new(&asker.socket, PollFlags::IN),
                });
            }
            match poll(&mut waiting, Some(&wait)) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error).context("wait for an answer"),
            }
            let ready: Vec<bool> = waiting.iter().map(|fd| !fd.revents().is_empty()).collect();
            drop(waiting);
            for at in (0..ready.len()).filter(|at| ready[*at]) {
                self.receive(at);
            }
        }
    }

    fn receive(&mut self, at: usize) {
        let mut buffer = [0; 2048];
        loop {
            let asker = &self.askers[at];
            let answer = match (&asker.wire, asker.from) {
                (Some(wire), _) => {
                    let Ok(length) = (&*wire).read(&mut buffer) else {
                        return;
                    };
                    self.of_frame(&buffer[..length])
                }
                (None, RequestOrigin::Node(node)) => {
                    let Ok(length) = asker.socket.recv(&mut buffer) else {
                        return;
                    };
                    answered_number(self.run, &buffer[..length]).map(|number| (number, node))
                }
                (None, _) => None,
            };
            if let Some((number, by)) = answer {
                self.note(number, by, asker.from);
            }
        }
    }

    fn note(&mut self, number: usize, by: usize, from: RequestOrigin) {
        let at = Moment::now();
        self.log.answers.push(Answer {
            number,
            at,
            by,
            from,
        });
        if from == RequestOrigin::Client {
            self.shared.answered.fetch_add(1, Ordering::Relaxed);
            *self
                .shared
                .last
                .lock()
                .unwrap_or_else(PoisonError::into_inner) = Some((by, at));
        }
    }

    /// Number of the request, and the node that sent the frame.
    fn of_frame(&self, frame: &[u8]) -> Option<(usize, usize)> {
        let sender: [u8; 6] = frame.get(6..12)?.try_into().ok()?;
        let by = self
            .hardware
            .iter()
            .position(|hardware| *hardware == sender)?;
        let packet = frame.get(ETHERNET_BYTES..)?;
        let header_bytes = usize::from(packet.first()? & 0x0f) * 4;
        let payload = packet.get(header_bytes + 8..)?;
        Some((answered_number(self.run, payload)?, by))
    }
}

impl OriginSockets {
    fn open(from: RequestOrigin, namespace: &Path) -> Result<Self> {
        // A node probes itself from loopback, which fails unless it holds the address.
        let address = match from {
            RequestOrigin::Node(_) => Ipv4Addr::LOCALHOST,
            RequestOrigin::Client | RequestOrigin::Observer => Ipv4Addr::UNSPECIFIED,
        };
        let opened = run_in(namespace, || -> Result<_> {
            let socket = UdpSocket::bind((address, 0)).context("open a socket of the probe")?;
            let wire = (!matches!(from, RequestOrigin::Node(_)))
                .then(open_wire)
                .transpose()?;
            Ok((socket, wire))
        });
        let (socket, wire) = opened??;
        socket
            .set_nonblocking(true)
            .context("set up a socket of the probe")?;
        let local = socket.local_addr().context("read the probe's address")?;
        Ok(Self {
            from,
            socket,
            local,
            wire,
        })
    }
}

fn open_wire() -> Result<Socket> {
    let protocol = Protocol::from(i32::from(IPV4));
    let socket =
        Socket::new(Domain::PACKET, Type::RAW, Some(protocol)).context("open a packet socket")?;
    socket
        .set_nonblocking(true)
        .context("set up the packet socket")?;
    socket
        .set_recv_buffer_size(BUFFER_BYTES)
        .context("enlarge the packet socket")?;
    Ok(socket)
}
