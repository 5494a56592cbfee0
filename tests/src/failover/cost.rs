//! Idle CPU time and memory of an HA system's processes on a node, excluding the service.

use std::collections::BTreeMap;
use std::fs;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result};

use super::{HEARTBEAT_BYTES, HaSystem};
use crate::cluster::Process;
use crate::netns::{Host, Lan};

const SECONDS_AN_HOUR: f64 = 3600.0;
const KIB_A_MIB: f64 = 1024.0;
/// The socket read timeout, longer than any reply takes.
const WAIT_TIMEOUT: Duration = Duration::from_secs(1);
/// Programs that are the service, or only watch it for the measurement.
const SERVICE: [&str; 3] = ["asterisk", "bench", "sh"];

/// Resource use of the most expensive node.
#[derive(Clone, Copy, Debug)]
pub struct Cost {
    /// Processor seconds an hour.
    pub cpu_s_per_h: f64,
    /// Resident memory of all its processes.
    pub rss_mib: f64,
}

/// Measures for `time` and prints the CPU use of each thread on the most expensive node.
pub fn cost(contender: &mut dyn HaSystem, time: Duration) -> Result<Cost> {
    contender.wait_healthy()?;
    let nodes = contender.lan().hosts().len() - 2;
    let own = (0..nodes).map(|node| {
        Ok(contender
            .processes(node)?
            .into_iter()
            .filter(is_own)
            .collect())
    });
    let own = own.collect::<Result<Vec<Vec<Process>>>>()?;
    let before: Vec<Threads> = own.iter().map(|processes| threads(processes)).collect();
    std::thread::sleep(time);
    let used = own
        .iter()
        .zip(before)
        .map(|(processes, before)| since(&before, threads(processes)));
    let costliest = used.max_by_key(cpu_ns).unwrap_or_default();
    for thread in costliest.values() {
        eprintln!("{}", thread.line(time));
    }
    let most = Duration::from_nanos(cpu_ns(&costliest));
    let rss = own
        .iter()
        .map(|processes| rss_mib(processes))
        .fold(0.0, f64::max);
    Ok(Cost {
        cpu_s_per_h: most.as_secs_f64() / time.as_secs_f64() * SECONDS_AN_HOUR,
        rss_mib: rss,
    })
}

/// The baseline cost of wake-ups on this machine: a thread that only wakes every `pause` and sends itself a datagram.
pub fn baseline_cost(time: Duration, pause: Duration) -> Result<Cost> {
    let socket = UdpSocket::bind("127.0.0.1:0").context("open a socket")?;
    socket.connect(socket.local_addr()?)?;
    let mut buffer = [0; HEARTBEAT_BYTES];
    cost_of_waking(time, pause, || {
        socket.send(&buffer)?;
        socket.recv(&mut buffer).map(drop)
    })
}

/// The baseline cost of heartbeats: a thread that wakes every `pause`, sends to all other hosts and reads their replies.
pub fn baseline_heartbeat_cost(lan: &Lan, time: Duration, pause: Duration) -> Result<Cost> {
    let sockets = lan.hosts().iter().map(open_on);
    let sockets = sockets.collect::<Result<Vec<_>>>()?;
    let (own, peers) = sockets.split_first().context("a switch without hosts")?;
    let is_over = AtomicBool::new(false);
    std::thread::scope(|scope| {
        for (socket, _) in peers {
            scope.spawn(|| answer_until(&is_over, socket));
        }
        let mut buffer = [0; HEARTBEAT_BYTES];
        let cost = cost_of_waking(time, pause, || {
            for (_, address) in peers {
                own.0.send_to(&buffer, address)?;
            }
            peers
                .iter()
                .try_for_each(|_| own.0.recv(&mut buffer).map(drop))
        });
        is_over.store(true, Ordering::Relaxed);
        cost
    })
}

fn open_on(host: &Host) -> Result<(UdpSocket, SocketAddr)> {
    let socket = host.udp_socket(0)?;
    socket.set_read_timeout(Some(WAIT_TIMEOUT))?;
    let address = socket.local_addr()?;
    Ok((socket, address))
}

fn answer_until(is_over: &AtomicBool, socket: &UdpSocket) {
    let mut buffer = [0; HEARTBEAT_BYTES];
    while !is_over.load(Ordering::Relaxed) {
        if let Ok((_, from)) = socket.recv_from(&mut buffer) {
            // A lost reply fails the measurement on the sending side.
            socket.send_to(&buffer, from).ok();
        }
    }
}

fn cost_of_waking(
    time: Duration,
    pause: Duration,
    mut work: impl FnMut() -> std::io::Result<()>,
) -> Result<Cost> {
    let (begun, before) = (Instant::now(), own_cpu_ns()?);
    let mut wakes = 0;
    while begun.elapsed() < time {
        std::thread::sleep(pause);
        work().context("send and receive")?;
        wakes += 1;
    }
    let of_one = Duration::from_nanos(own_cpu_ns()? - before).as_secs_f64() / f64::from(wakes);
    Ok(Cost {
        cpu_s_per_h: of_one / pause.as_secs_f64() * SECONDS_AN_HOUR,
        rss_mib: 0.0,
    })
}

fn own_cpu_ns() -> Result<u64> {
    let own = Thread::read(Path::new("/proc/thread-self"));
    own.map(|thread| thread.cpu_ns)
        .context("read this thread's schedstat")
}

fn is_own(process: &Process) -> bool {
    // Match the program name only: the guard's arguments mention Asterisk too.
    !SERVICE.contains(&process.program())
}

/// The processor time that the living threads of a process have used.
pub fn processor_time(process: &Process) -> Duration {
    Duration::from_nanos(cpu_ns(&threads(std::slice::from_ref(process))))
}

/// Threads keyed by their folder in `/proc`.
type Threads = BTreeMap<PathBuf, Thread>;

/// A thread's CPU use.
#[derive(Clone, Debug, Default)]
struct Thread {
    name: String,
    cpu_ns: u64,
    /// How often the thread was scheduled.
    turns: u32,
}

impl Thread {
    /// Reads `schedstat`, which is finer than the ticks of `stat`.
    fn read(folder: &Path) -> Option<Self> {
        let text = fs::read_to_string(folder.join("schedstat")).ok()?;
        let mut words = text.split_whitespace();
        let (cpu_ns, turns) = (words.next()?.parse().ok()?, words.nth(1)?.parse().ok()?);
        let name = fs::read_to_string(folder.join("comm")).ok()?;
        Some(Self {
            name: name.trim_end().into(),
            cpu_ns,
            turns,
        })
    }

    fn line(&self, time: Duration) -> String {
        let (cpu, time) = (
            Duration::from_nanos(self.cpu_ns).as_secs_f64(),
            time.as_secs_f64(),
        );
        format!(
            "{:16} {:5.2} turns a second, {:4.0} µs each, {:5.2} s/h",
            self.name,
            f64::from(self.turns) / time,
            cpu / f64::from(self.turns.max(1)) * 1e6,
            cpu / time * SECONDS_AN_HOUR
        )
    }
}

fn threads(processes: &[Process]) -> Threads {
    let folders = processes.iter().flat_map(|process| {
        let folder = fs::read_dir(format!("/proc/{}/task", process.pid));
        folder
            .into_iter()
            .flatten()
            .filter_map(|entry| Some(entry.ok()?.path()))
    });
    folders
        .filter_map(|folder| Some((folder.clone(), Thread::read(&folder)?)))
        .collect()
}

fn since(before: &Threads, mut now: Threads) -> Threads {
    for (folder, thread) in &mut now {
        if let Some(before) = before.get(folder) {
            thread.cpu_ns = thread.cpu_ns.saturating_sub(before.cpu_ns);
            thread.turns = thread.turns.saturating_sub(before.turns);
        }
    }
    now.retain(|_, thread| thread.turns > 0);
    now
}

fn cpu_ns(threads: &Threads) -> u64 {
    threads.values().map(|thread| thread.cpu_ns).sum()
}

fn rss_mib(processes: &[Process]) -> f64 {
    let of_process = |process: &Process| process.memory_kib("VmRSS").ok();
    processes.iter().filter_map(of_process).sum::<f64>() / KIB_A_MIB
}
