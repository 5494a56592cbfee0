//! Delays, duplicates and reorders frames between nodes. One thread per node relays all frames between its link and the bridge,
//! since not every kernel has netem.
//!
//! Client traffic and broadcasts pass undisturbed, so any delay that clients see is due to the system under test. Packet loss is
//! done with nftables instead.

use std::collections::VecDeque;
use std::io::Read;
use std::os::fd::AsRawFd;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow};
use nix::sys::socket::{LinkAddr, bind, setsockopt, sockopt};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::time::Timespec;
use socket2::{Domain, Protocol, Socket, Type};

use crate::netns::{HOST_LINK, Host, Lan, ip};
use crate::packages;
use crate::progress::output_of;

/// Every protocol, in network order, as packet(7) wants it.
const ALL_PROTOCOLS: u16 = 0x0003_u16.to_be();
/// The maximum frame size on a veth link.
const FRAME_BYTES: usize = 1 << 16;
/// A whole window of TCP may arrive while a relay waits for a processor.
const BUFFER_BYTES: usize = 32 << 20;
/// How often a relay thread checks whether it should stop.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The longest that a frame is held up.
const JITTER: Duration = Duration::from_millis(50);
/// Longer than the keepalive of any system that must tolerate reordering, so that the next heartbeat overtakes the frame.
const HELD_BACK: Duration = Duration::from_millis(60);

/// The impairment applied to frames between nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impairment {
    /// Each frame is delayed by 0 to 50 ms.
    Jitter,
    /// A quarter of the frames are duplicated, and another quarter are reordered by a 60 ms delay.
    Disorder,
    /// Each frame is delayed by this, from the node and to it.
    Distance(Duration),
}

/// An active impairment, which lasts until [`ActiveImpairment::end`].
#[derive(Debug)]
pub struct ActiveImpairment {
    bridge: String,
    hosts: Vec<Host>,
    legs: Vec<SplicedLink>,
}

impl ActiveImpairment {
    /// Impairs the traffic between the first `nodes` hosts of `lan`.
    pub fn begin(lan: &Lan, nodes: usize, weather: Impairment) -> Result<Self> {
        Self::begin_at(lan, nodes, &lan.hosts()[..nodes], weather)
    }

    /// The same, on the links of the hosts `impaired` alone.
    pub fn begin_at(
        lan: &Lan,
        nodes: usize,
        impaired: &[Host],
        weather: Impairment,
    ) -> Result<Self> {
        packages::ensure(&[packages::NETWORK_FAULTS])?;
        // Relayed frames must already have their checksums: nothing downstream fills them in.
        set_offload(lan, "off")?;
        let hardware: Vec<[u8; 6]> = lan.hosts()[..nodes].iter().map(Host::mac).collect();
        let mut storm = Self {
            bridge: lan.bridge().to_owned(),
            hosts: lan.hosts().to_vec(),
            legs: Vec::new(),
        };
        for host in impaired {
            let chance = Xorshift::new(host.mac());
            let leg = SplicedLink::splice(host, lan.bridge(), hardware.clone(), weather, chance);
            storm.legs.push(leg?);
        }
        Ok(storm)
    }

    /// Removes the relays and restores the direct links.
    pub fn end(mut self) -> Result<()> {
        for leg in self.legs.drain(..) {
            leg.restore(&self.bridge)?;
        }
        for host in &self.hosts {
            offload(host, "on")?;
        }
        Ok(())
    }
}

/// One node's link with a relay thread spliced in.
#[derive(Debug)]
struct SplicedLink {
    outer_link: String,
    near: String,
    is_over: Arc<AtomicBool>,
    carrier: JoinHandle<Result<()>>,
}

impl SplicedLink {
    fn splice(
        host: &Host,
        bridge: &str,
        nodes: Vec<[u8; 6]>,
        weather: Impairment,
        chance: Xorshift,
    ) -> Result<Self> {
        let outer = host.outer_link.clone();
        let (near, far) = (format!("{outer}n"), format!("{outer}f"));
        // Clean up after a run that was killed.
        ip(&["link", "del", &near]).ok();
        ip(&["link", "add", &near, "type", "veth", "peer", "name", &far])?;
        ip(&["link", "set", &near, "addrgenmode", "none", "up"])?;
        ip(&[
            "link",
            "set",
            &far,
            "master",
            bridge,
            "addrgenmode",
            "none",
            "up",
        ])?;
        let is_over = Arc::new(AtomicBool::new(false));
        let mut carrier = Relay {
            to_node: open_link(&outer)?,
            to_switch: open_link(&near)?,
            node: host.mac(),
            nodes,
            weather,
            chance,
            waiting: VecDeque::new(),
            is_over: is_over.clone(),
        };
        ip(&["link", "set", &outer, "nomaster"])?;
        Ok(Self {
            outer_link: outer,
            near,
            is_over,
            carrier: thread::spawn(move || carrier.run()),
        })
    }

    /// Reattaches the link to the bridge before stopping the relay, since duplicate frames are harmless. A broadcast then circles through both, and
    /// keeps the relay busy until its link is deleted.
    fn restore(self, bridge: &str) -> Result<()> {
        ip(&["link", "set", &self.outer_link, "master", bridge])?;
        self.is_over.store(true, Ordering::Relaxed);
        ip(&["link", "del", &self.near])?;
        let result = self.carrier.join();
        result.map_err(|_| anyhow!("the carrier of {} panicked", self.outer_link))?
    }
}

/// The state of a relay thread.
struct Relay {
    to_node: Socket,
    to_switch: Socket,
    node: [u8; 6],
    nodes: Vec<[u8; 6]>,
    weather: Impairment,
    chance: Xorshift,
    /// Delayed frames, by due time and then by arrival.
    waiting: VecDeque<(Instant, Vec<u8>)>,
    is_over: Arc<AtomicBool>,
}

impl Relay {
    fn run(&mut self) -> Result<()> {
        let mut buffer = vec![0; FRAME_BYTES];
        while !self.is_over.load(Ordering::Relaxed) {
            self.wait()?;
            self.relay_in(&mut buffer);
            self.relay_out(&mut buffer);
            self.release();
        }
        Ok(())
    }

    fn wait(&self) -> Result<()> {
        let due = self.waiting.front().map(|(due, _)| *due);
        let wait = due.map_or(POLL_INTERVAL, |due| {
            due.saturating_duration_since(Instant::now())
                .min(POLL_INTERVAL)
        });
        let wait = Timespec::try_from(wait).context("wait for a frame")?;
        let mut both = [
            PollFd::new(&self.to_node, PollFlags::IN),
            PollFd::new(&self.to_switch, PollFlags::IN),
        ];
        match poll(&mut both, Some(&wait)) {
            Ok(_) | Err(rustix::io::Errno::INTR) => Ok(()),
            Err(error) => Err(error).context("wait for a frame"),
        }
    }

    /// Relays frames from the bridge to the node, skipping the node's own to avoid a loop.
    fn relay_in(&mut self, buffer: &mut [u8]) {
        while let Ok(length) = (&self.to_switch).read(buffer) {
            let frame = &buffer[..length];
            match (
                sender(frame).filter(|sender| *sender != self.node),
                self.weather,
            ) {
                (Some(sender), Impairment::Distance(delay)) if self.nodes.contains(&sender) => {
                    self.hold(frame, delay);
                }
                (Some(_), _) => pass(&self.to_node, frame),
                (None, _) => {}
            }
        }
    }

    /// Relays frames from the node to the bridge, applying the impairment.
    fn relay_out(&mut self, buffer: &mut [u8]) {
        while let Ok(length) = (&self.to_node).read(buffer) {
            let frame = &buffer[..length];
            if sender(frame) != Some(self.node) {
                continue;
            }
            if !self.is_between_nodes(frame) {
                pass(&self.to_switch, frame);
                continue;
            }
            for delay in self.delays() {
                self.hold(frame, delay);
            }
        }
    }

    fn hold(&mut self, frame: &[u8], delay: Duration) {
        let due = Instant::now() + delay;
        // With equal delays each frame is the last, and is not searched for.
        let at = self.waiting.iter().rposition(|(other, _)| *other <= due);
        self.waiting
            .insert(at.map_or(0, |at| at + 1), (due, frame.to_vec()));
    }

    /// One delay for each copy of the frame to deliver.
    fn delays(&mut self) -> Vec<Duration> {
        match self.weather {
            Impairment::Distance(delay) => vec![delay],
            Impairment::Jitter => vec![JITTER * self.chance.below(1000) / 1000],
            Impairment::Disorder => match self.chance.below(4) {
                0 => vec![Duration::ZERO, Duration::ZERO],
                1 => vec![HELD_BACK],
                _ => vec![Duration::ZERO],
            },
        }
    }

    fn release(&mut self) {
        let now = Instant::now();
        while let Some((_, frame)) = self.waiting.pop_front_if(|(due, _)| *due <= now) {
            let is_outgoing = sender(&frame) == Some(self.node);
            pass(
                if is_outgoing {
                    &self.to_switch
                } else {
                    &self.to_node
                },
                &frame,
            );
        }
    }

    /// Whether the frame is addressed to a node or is multicast, as VRRP is.
    fn is_between_nodes(&self, frame: &[u8]) -> bool {
        const BROADCAST: [u8; 6] = [0xff; 6];
        let to = hardware_at(frame, 0);
        to.is_some_and(|to| self.nodes.contains(&to) || (to[0] & 1 == 1 && to != BROADCAST))
    }
}

/// Forwards a frame; a failed send is ordinary packet loss.
fn pass(socket: &Socket, frame: &[u8]) {
    socket.send(frame).ok();
}

fn sender(frame: &[u8]) -> Option<[u8; 6]> {
    hardware_at(frame, 6)
}

fn hardware_at(frame: &[u8], offset: usize) -> Option<[u8; 6]> {
    frame.get(offset..offset + 6)?.try_into().ok()
}

/// Opens a packet socket for all frames on the link `name`.
fn open_link(name: &str) -> Result<Socket> {
    let protocol = Protocol::from(i32::from(ALL_PROTOCOLS));
    let socket =
        Socket::new(Domain::PACKET, Type::RAW, Some(protocol)).context("open a packet socket")?;
    let found = nix::ifaddrs::getifaddrs()
        .context("list the links")?
        .filter(|entry| entry.interface_name == name)
        .find_map(|entry| entry.address?.as_link_addr().copied());
    let link: LinkAddr = found.with_context(|| format!("find the link {name}"))?;
    bind(socket.as_raw_fd(), &link).with_context(|| format!("listen on {name}"))?;
    setsockopt(&socket, sockopt::RcvBufForce, &BUFFER_BYTES)
        .context("enlarge the packet socket's buffer")?;
    socket
        .set_nonblocking(true)
        .context("set up the packet socket")?;
    Ok(socket)
}

fn set_offload(lan: &Lan, state: &str) -> Result<()> {
    lan.hosts().iter().try_for_each(|host| offload(host, state))
}

/// Turns a host's transmit checksum offload on or off.
fn offload(host: &Host, state: &str) -> Result<()> {
    let mut ethtool: Command = host.command("ethtool");
    output_of(ethtool.args(["-K", HOST_LINK, "tx", state])).map(drop)
}

/// A xorshift generator with a fixed seed per node.
#[derive(Clone, Copy, Debug)]
struct Xorshift(u64);

impl Xorshift {
    fn new(hardware: [u8; 6]) -> Self {
        let seed = hardware
            .iter()
            .fold(1, |seed: u64, byte| (seed << 8) | u64::from(*byte));
        Self(seed.wrapping_mul(0x9E37_79B9_7F4A_7C15))
    }

    fn below(&mut self, limit: u32) -> u32 {
        self.0 ^= self.0 << 13;
        self.0 ^= self.0 >> 7;
        self.0 ^= self.0 << 17;
        (self.0 >> 33) as u32 % limit
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use super::*;

    const PORT: u16 = 6940;
    const SENT: u32 = 200;

    /// Sends sequence numbers a millisecond apart and returns them in arrival order.
    fn arrivals(from: &Host, to: &Host) -> Vec<u32> {
        let receiver = to.udp_socket(PORT).unwrap();
        receiver
            .set_read_timeout(Some(Duration::from_millis(300)))
            .unwrap();
        let sender = from.udp_socket(0).unwrap();
        for number in 0..SENT {
            let bytes = number.to_be_bytes();
            sender.send_to(&bytes, (to.address, PORT)).unwrap();
            thread::sleep(Duration::from_millis(1));
        }
        let mut numbers = Vec::new();
        let mut bytes = [0; 4];
        while receiver.recv(&mut bytes).is_ok() {
            numbers.push(u32::from_be_bytes(bytes));
        }
        numbers
    }

    fn is_in_order(numbers: &[u32]) -> bool {
        numbers.windows(2).all(|pair| pair[0] < pair[1])
    }

    #[test]
    #[ignore = "needs root"]
    fn disorder_doubles_and_overtakes_between_nodes_only_and_loses_nothing_as_root() {
        let name = format!("w{}", std::process::id() % 1_000_000);
        let lan = Lan::create(&name, Ipv4Addr::new(198, 18, 63, 0), 3).unwrap();
        let [one, other, client] = lan.hosts() else {
            panic!("three hosts")
        };
        assert!(is_in_order(&arrivals(one, other)), "before");
        let storm = ActiveImpairment::begin(&lan, 2, Impairment::Disorder).unwrap();
        let numbers = arrivals(one, other);
        let mut distinct = numbers.clone();
        distinct.sort_unstable();
        distinct.dedup();
        assert_eq!(distinct.len(), SENT as usize, "all come");
        assert!(numbers.len() > SENT as usize, "some come twice");
        assert!(!is_in_order(&numbers), "some are overtaken");
        assert!(is_in_order(&arrivals(one, client)), "a client sees none");
        storm.end().unwrap();
        assert!(is_in_order(&arrivals(one, other)), "afterwards");
    }
}
