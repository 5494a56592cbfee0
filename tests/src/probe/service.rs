//! Probes a Service or a pod from a node's network namespace, mostly from a fixed source port and sometimes from a
//! new one. It records each request's send time, the arrival of its 200 and the answering pod.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::event::epoll;
use rustix::fd::OwnedFd;
use rustix::process::{Resource, getrlimit, setrlimit};
use rustix::time::Timespec;

use super::capture::PacketCapture;
use super::sip::{answered_number, options};
use super::{Answer, Exchange, Flow, Probe, ProbeLog, Request, RequestOrigin, Shared};
use crate::clock::Moment;
use crate::cluster::wait_until;
use crate::netns::run_in;

/// One request in this many uses a new port. Each leaves a conntrack entry on the client's node, and kube-proxy scans all entries
/// before it corrects the kept flow's, so more would distort the measurement.
const NEW_FLOW_EVERY: usize = 4;
/// A new flow's socket waits this long for its answer; what comes later is still seen on the wire.
const ANSWER_WINDOW: Duration = Duration::from_secs(4);
const WARM_UP_LIMIT: Duration = Duration::from_secs(15);
const OPEN_FILES: u64 = 16384;
const WIRE: u64 = u64::MAX;
const KEPT: u64 = u64::MAX - 1;

/// The probe's origin and target.
#[derive(Clone, Debug)]
pub struct ProbeSettings {
    /// The network namespace of the client.
    pub namespace: PathBuf,
    /// The address of the client in it.
    pub client: Ipv4Addr,
    /// The Service or pod address to probe.
    pub target: SocketAddrV4,
    /// The interval between requests.
    pub interval: Duration,
    /// The probe's maximum run time.
    pub limit: Duration,
}

/// A running probe of a Service or a pod.
pub type ServiceProbe = Probe<Ipv4Addr, Counts>;

/// The answers so far, to new flows and to the kept one.
#[derive(Debug, Default)]
pub struct Counts {
    answered: [usize; 2],
    by_pod: BTreeMap<Ipv4Addr, [usize; 2]>,
}

impl ServiceProbe {
    /// Starts a probe and returns once both flows have been answered.
    pub fn start(settings: ProbeSettings) -> Result<Self> {
        let target = settings.target;
        let probe = Self::spawn(move |shared| {
            run_in(&settings.namespace, || {
                let mut worker = Worker::open(&settings, shared)?;
                let ended_at = shared.run(&mut worker, settings.interval, settings.limit)?;
                Ok(ProbeLog {
                    requests: worker.requests,
                    answers: worker.answers,
                    ended_at,
                })
            })?
        })?;
        let deadline = Instant::now() + WARM_UP_LIMIT;
        while !probe.is_warm() {
            if probe.worker.is_finished() {
                probe.finish()?;
                bail!("the probe of {target} ended before it was answered");
            }
            if Instant::now() > deadline {
                probe.finish()?;
                bail!("no SIP answer from {target} within {WARM_UP_LIMIT:?}");
            }
            thread::sleep(Duration::from_millis(2));
        }
        Ok(probe)
    }

    /// Waits until `pod` has answered `count` requests of each flow.
    pub fn wait_answered_by(&self, pod: Ipv4Addr, count: usize, timeout: Duration) -> Result<()> {
        wait_until(&format!("{count} answers of {pod}"), timeout, || {
            let all = self.shared.counts();
            let counts = all.by_pod.get(&pod).copied().unwrap_or_default();
            Ok(counts.iter().all(|found| *found >= count))
        })
        .with_context(|| {
            let counts = self.shared.counts().by_pod.clone();
            format!("answers so far from a new port and a kept one, by pod: {counts:?}")
        })
    }

    fn is_warm(&self) -> bool {
        let counts = self.shared.counts().answered;
        counts.iter().all(|count| *count >= 3)
    }
}

/// The state of the probe's thread.
struct Worker<'a> {
    settings: &'a ProbeSettings,
    shared: &'a Shared<Counts>,
    run: u64,
    epoll: OwnedFd,
    kept: UdpSocket,
    /// Sockets of new flows by the number of their request, oldest first.
    new: VecDeque<(usize, UdpSocket)>,
    wire: PacketCapture,
    requests: Vec<Request>,
    answers: Vec<Answer<Ipv4Addr>>,
    captured: BTreeSet<(usize, Ipv4Addr)>,
}

impl<'a> Worker<'a> {
    fn open(settings: &'a ProbeSettings, shared: &'a Shared<Counts>) -> Result<Self> {
        allow_open_files()?;
        let run = Moment::now().0;
        let epoll = epoll::create(epoll::CreateFlags::CLOEXEC).context("create an epoll")?;
        let kept = open_socket(settings.client)?;
        let wire = PacketCapture::open(run)?;
        watch(&epoll, &kept, KEPT)?;
        watch(&epoll, wire.socket(), WIRE)?;
        Ok(Self {
            settings,
            shared,
            run,
            epoll,
            kept,
            new: VecDeque::new(),
            wire,
            requests: Vec::new(),
            answers: Vec::new(),
            captured: BTreeSet::new(),
        })
    }

    fn close_old(&mut self) {
        let window_ms = ANSWER_WINDOW.as_secs_f64() * 1000.0;
        let now = Moment::now();
        while self
            .new
            .front()
            .is_some_and(|(number, _)| now.ms_since(self.requests[*number].sent_at) > window_ms)
        {
            self.new.pop_front();
        }
    }

    fn receive(&mut self, source: u64) {
        if source == WIRE {
            while let Some((number, who)) = self.wire.next() {
                self.record_answerer(number, who);
            }
            return;
        }
        let first = self.new.front().map_or(0, |(number, _)| *number);
        let socket = match source {
            KEPT => Some(&self.kept),
            number => usize::try_from(number)
                .ok()
                .and_then(|number| self.new.get(number.checked_sub(first)? / NEW_FLOW_EVERY))
                .map(|(_, socket)| socket),
        };
        let Some(socket) = socket else { return };
        let mut buffer = [0; 4096];
        while let Ok((length, from)) = socket.recv_from(&mut buffer) {
            let answered = answered_number(self.run, &buffer[..length]);
            if from == SocketAddr::V4(self.settings.target)
                && let Some(request) = answered.and_then(|number| self.requests.get_mut(number))
            {
                request.answered_at.get_or_insert_with(Moment::now);
                let at = usize::from(request.flow == Flow::Kept);
                self.shared.counts().answered[at] += 1;
            }
        }
    }

    /// Records each pod once per request, since a packet is captured on every link that it crosses.
    fn record_answerer(&mut self, number: usize, who: Ipv4Addr) {
        let Some(request) = self.requests.get(number) else {
            return;
        };
        if self.captured.insert((number, who)) {
            self.answers.push(Answer {
                number,
                at: Moment::now(),
                by: who,
                from: RequestOrigin::Client,
            });
            let mut all = self.shared.counts();
            let counts = all.by_pod.entry(who).or_default();
            counts[usize::from(request.flow == Flow::Kept)] += 1;
        }
    }
}

impl Exchange for Worker<'_> {
    fn send(&mut self) -> Result<()> {
        let number = self.requests.len();
        let flow = if number.is_multiple_of(NEW_FLOW_EVERY) {
            Flow::New
        } else {
            Flow::Kept
        };
        let to = SocketAddr::V4(self.settings.target);
        if flow == Flow::New {
            let socket = open_socket(self.settings.client)?;
            watch(&self.epoll, &socket, number as u64)?;
            self.new.push_back((number, socket));
        }
        let socket = match flow {
            Flow::New => &self.new.back().expect("it was just pushed").1,
            Flow::Kept => &self.kept,
        };
        let from = socket.local_addr().context("read the probe's address")?;
        let text = options(self.run, number, from, to);
        self.requests.push(Request {
            flow,
            sent_at: Moment::now(),
            answered_at: None,
        });
        socket.send_to(text.as_bytes(), to).ok();
        self.close_old();
        Ok(())
    }

    fn receive_until(&mut self, due: Instant) -> Result<()> {
        let mut events = Vec::with_capacity(64);
        loop {
            let wait = due.saturating_duration_since(Instant::now());
            if wait.is_zero() {
                return Ok(());
            }
            let wait = Timespec::try_from(wait).context("wait for an answer")?;
            events.clear();
            match epoll::wait(
                &self.epoll,
                rustix::buffer::spare_capacity(&mut events),
                Some(&wait),
            ) {
                Ok(_) | Err(rustix::io::Errno::INTR) => {}
                Err(error) => return Err(error).context("wait for an answer"),
            }
            for event in &events {
                self.receive(event.data.u64());
            }
        }
    }
}

fn open_socket(client: Ipv4Addr) -> Result<UdpSocket> {
    let socket = UdpSocket::bind((client, 0)).context("open a socket of the probe")?;
    socket
        .set_nonblocking(true)
        .context("set up a socket of the probe")?;
    Ok(socket)
}

fn watch(epoll: &OwnedFd, socket: &impl AsFd, name: u64) -> Result<()> {
    let name = epoll::EventData::new_u64(name);
    epoll::add(epoll, socket, name, epoll::EventFlags::IN).context("watch a socket of the probe")
}

/// Raises the open file limit: new flows keep their sockets for a while, which can exceed the usual 1,024.
fn allow_open_files() -> Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    if limit.current.is_some_and(|current| current < OPEN_FILES) {
        limit.current = Some(
            limit
                .maximum
                .map_or(OPEN_FILES, |most| most.min(OPEN_FILES)),
        );
        setrlimit(Resource::Nofile, limit).context("allow more open files")?;
    }
    let enough = getrlimit(Resource::Nofile)
        .current
        .is_none_or(|limit| limit >= 4096);
    ensure!(
        enough,
        "the probe needs 4,096 open files: raise the limit (ulimit -n)"
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::probe::{FLOWS, INTERVAL};
    use std::sync::Arc;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::thread::JoinHandle;

    /// Answers as Asterisk would, until `is_ended` is set.
    fn answering(is_ended: Arc<AtomicBool>) -> (SocketAddrV4, JoinHandle<()>) {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        socket
            .set_read_timeout(Some(Duration::from_millis(50)))
            .unwrap();
        let SocketAddr::V4(address) = socket.local_addr().unwrap() else {
            panic!("an IPv4 address")
        };
        let worker = thread::spawn(move || {
            let mut buffer = [0; 2048];
            while !is_ended.load(Ordering::Relaxed) {
                if let Ok((length, from)) = socket.recv_from(&mut buffer) {
                    let request = String::from_utf8_lossy(&buffer[..length]).into_owned();
                    let headers = request.split_once("\r\n").unwrap().1;
                    let answer = format!("SIP/2.0 200 OK\r\n{headers}");
                    socket.send_to(answer.as_bytes(), from).unwrap();
                }
            }
        });
        (address, worker)
    }

    #[test]
    #[ignore = "needs root"]
    fn answers_are_seen_in_both_flows_and_an_end_of_them_is_a_gap_as_root() {
        let is_ended = Arc::new(AtomicBool::new(false));
        let (target, server) = answering(Arc::clone(&is_ended));
        let probe = ServiceProbe::start(ProbeSettings {
            namespace: "/proc/self/ns/net".into(),
            client: Ipv4Addr::LOCALHOST,
            target,
            interval: INTERVAL,
            limit: Duration::from_secs(30),
        })
        .unwrap();
        is_ended.store(true, Ordering::Relaxed);
        server.join().unwrap();
        thread::sleep(Duration::from_millis(200));
        let log = probe.finish().unwrap();
        assert_eq!(log.answerers(), [Ipv4Addr::LOCALHOST]);
        assert!(log.lost() > 10);
        for flow in FLOWS {
            let gap = log.longest_gap(flow).ms;
            assert!((150.0..2000.0).contains(&gap), "{flow:?}: {gap} ms");
        }
    }
}
