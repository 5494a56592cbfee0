//! Probes a floating address from a client every 2 ms, and also from each node itself and from an observer, whose requests go to
//! the broadcast MAC address and so reach all nodes.
//!
//! The source MAC address identifies the answering node, so the service only has to answer OPTIONS with 200.

use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::time::Timespec;
use socket2::{Socket, Type};

use super::capture::packet_socket;
use super::sip::{answered_number, options};
use super::{Answer, Exchange, Flow, Probe, ProbeLog, Request, RequestOrigin, Shared};
use crate::clock::Moment;
use crate::netns::run_in;

/// The observer and the nodes probe at half the client's rate.
const OTHERS_EVERY: usize = 2;
const ETHERNET_BYTES: usize = 14;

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

/// A running probe of a floating address.
pub type VipProbe = Probe<usize, Counts>;

/// The answers to the client so far.
#[derive(Debug, Default)]
pub struct Counts {
    answered: usize,
    last: Option<(usize, Moment)>,
}

impl VipProbe {
    /// Starts the probe's thread.
    pub fn start(settings: VipProbeSettings) -> Result<Self> {
        Self::spawn(move |shared| {
            let mut worker = Worker::open(&settings, shared)?;
            let ended_at = shared.run(&mut worker, settings.interval, settings.limit)?;
            Ok(ProbeLog {
                requests: worker.requests,
                answers: worker.answers,
                ended_at,
            })
        })
    }

    /// Answers to the client so far.
    pub fn answered(&self) -> usize {
        self.shared.counts().answered
    }

    /// The node that answered the client last, and when.
    pub fn last(&self) -> Option<(usize, Moment)> {
        self.shared.counts().last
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

struct Worker<'a> {
    target: SocketAddrV4,
    hardware: Vec<[u8; 6]>,
    shared: &'a Shared<Counts>,
    askers: Vec<OriginSockets>,
    run: u64,
    requests: Vec<Request>,
    answers: Vec<Answer<usize>>,
}

impl<'a> Worker<'a> {
    fn open(settings: &VipProbeSettings, shared: &'a Shared<Counts>) -> Result<Self> {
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
            requests: Vec::new(),
            answers: Vec::new(),
        })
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
        self.answers.push(Answer {
            number,
            at,
            by,
            from,
        });
        if from == RequestOrigin::Client {
            if let Some(request) = self.requests.get_mut(number) {
                request.answered_at.get_or_insert(at);
            }
            let mut counts = self.shared.counts();
            counts.answered += 1;
            counts.last = Some((by, at));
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

impl Exchange for Worker<'_> {
    fn send(&mut self) -> Result<()> {
        let number = self.requests.len();
        self.requests.push(Request {
            flow: Flow::Kept,
            sent_at: Moment::now(),
            answered_at: None,
        });
        let to = SocketAddr::V4(self.target);
        for asker in &self.askers {
            if asker.from == RequestOrigin::Client || number.is_multiple_of(OTHERS_EVERY) {
                let text = options(self.run, number, asker.local, to);
                asker.socket.send_to(text.as_bytes(), to).ok();
            }
        }
        Ok(())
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
                .then(|| packet_socket(Type::RAW))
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
