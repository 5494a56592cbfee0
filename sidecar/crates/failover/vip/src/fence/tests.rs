//! The fence in a real kernel: two hosts in network namespaces, a server on one that would answer everything. Needs root.

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::ops::Deref;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use pbx_core::{Effect, GuardEvent};
use pbx_crds::cluster::Protocol;
use pbx_testkit::netns::{Lan, run_in};
use pbx_testkit::packages;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

use super::*;
use crate::announce::Announcers;
use crate::gate::FenceGate;
use crate::plan::{PortRange, Vip};

const TIMEOUT: Duration = Duration::from_secs(5);
const MAX_OPEN_TIME: Duration = Duration::from_millis(800);

/// A server with floating addresses, and its client.
struct TestNetwork {
    lan: Lan,
    plan: VipPlan,
    metrics: FenceMetrics,
    registry: Registry,
}

/// The server's fence as well. The test is the core's loop.
struct Fixture {
    network: TestNetwork,
    fence: Fence,
    /// The monitor's events.
    rules: Receiver<FenceEvent>,
    states: Receiver<FenceEvent>,
}

impl Deref for Fixture {
    type Target = TestNetwork;

    fn deref(&self) -> &TestNetwork {
        &self.network
    }
}

impl Fixture {
    /// `name` is the test's own.
    fn new(name: &str, third: u8) -> Self {
        Self::with_plan(name, third, |plan| plan)
    }

    fn with_plan(name: &str, third: u8, change: impl FnOnce(VipPlan) -> VipPlan) -> Self {
        packages::ensure(&[packages::FENCE]).unwrap();
        let lan = Lan::create(name, [198, 18, third, 0].into(), 2).unwrap();
        let addresses = [
            IpAddr::from([198, 18, third, 50]),
            format!("fd00:{third:x}::50").parse().unwrap(),
        ];
        for (host, last) in lan.hosts().iter().zip(["50", "2"]) {
            let ipv6 = format!("fd00:{third:x}::{last}/64");
            let add = ["addr", "add", &ipv6, "dev", "eth0", "nodad"];
            command(host.command("ip").args(add));
        }
        let server = &lan.hosts()[0];
        let ipv4 = format!("{}/24", addresses[0]);
        let add = ["addr", "add", &ipv4, "dev", "eth0"];
        command(server.command("ip").args(add));
        for ip in addresses {
            let socket = run_in(&server.path(), || UdpSocket::bind((ip, 5060)).unwrap()).unwrap();
            std::thread::spawn(move || echo(&socket));
        }
        let vip = |ip| Vip {
            ip,
            prefix: 24,
            interface: "eth0".into(),
            is_routed: false,
            has_route: false,
        };
        let plan = VipPlan {
            table: "pbxha_test".into(),
            addresses: addresses.map(vip).to_vec(),
            ports: Vec::new(),
            ..VipPlan::default()
        };
        let mut registry = Registry::with_prefix("pbxha");
        let metrics = FenceMetrics::new(&mut registry);
        let network = TestNetwork {
            lan,
            plan: change(plan),
            metrics,
            registry,
        };
        let (fence, rules, states) = start(&network);
        let mut fixture = Self {
            network,
            fence,
            rules,
            states,
        };
        fixture.run_until(|fixture| fixture.states.try_recv() == Ok(FenceEvent::Healthy));
        fixture
    }

    /// One step of the core's loop.
    fn step(&mut self) {
        if let Ok(rules) = self.rules.recv_timeout(Duration::from_millis(1)) {
            self.fence.on_rules(rules);
        }
        self.fence.check_if_due();
    }

    fn run_until(&mut self, mut is_done: impl FnMut(&mut Self) -> bool) {
        let started_at = Instant::now();
        while !is_done(self) {
            assert!(started_at.elapsed() < TIMEOUT, "waited in vain");
            self.step();
        }
    }

    /// Opens the fence as a promotion does.
    fn open_for(&mut self, time: Duration) -> BootTime {
        let mut deadline = now();
        self.run_until(|fixture| {
            deadline = now().after(time);
            fixture.fence.open(deadline, true)
        });
        deadline
    }
}

impl TestNetwork {
    /// Whether each address answers the client.
    fn answers(&self) -> [bool; 2] {
        let client = &self.lan.hosts()[1];
        // Flush failed neighbour entries: the client would retry them only a second later.
        let forget = ["neigh", "flush", "dev", "eth0", "nud", "all"];
        command(client.command("ip").args(forget));
        [0, 1].map(|index| {
            let ip = self.plan.addresses[index].ip;
            let any: SocketAddr = if ip.is_ipv4() {
                ([0; 4], 0).into()
            } else {
                ([0u16; 8], 0).into()
            };
            let socket = run_in(&client.path(), || UdpSocket::bind(any).unwrap()).unwrap();
            let timeout = Some(Duration::from_millis(40));
            socket.set_read_timeout(timeout).unwrap();
            socket.send_to(b"?", (ip, 5060)).ok();
            socket.recv(&mut [0; 8]).is_ok()
        })
    }

    /// On a busy machine an answer may take longer than it is waited for, but not each time.
    fn are_open(&self) -> bool {
        (0..5).any(|_| self.answers() == [true; 2])
    }

    fn has_repaired(&self, times: u32) -> bool {
        let line = format!("pbxha_fence_total{{reason=\"Mended\"}} {times}\n");
        let mut text = String::new();
        encode(&mut text, &self.registry).unwrap();
        text.contains(&line)
    }

    fn wait_repaired(&self, times: u32) {
        let started_at = Instant::now();
        while !self.has_repaired(times) {
            assert!(started_at.elapsed() < TIMEOUT, "not repaired");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn nft(&self, arguments: &[&str]) {
        command(self.lan.hosts()[0].command("nft").args(arguments));
    }
}

/// The first host's fence.
fn start(network: &TestNetwork) -> (Fence, Receiver<FenceEvent>, Receiver<FenceEvent>) {
    let (rules_tx, rules) = channel();
    let (states_tx, states) = channel();
    let callbacks = FenceCallbacks {
        on_checked: Box::new(move |event| rules_tx.send(event).unwrap_or(())),
        on_state_change: Box::new(move |event| states_tx.send(event).unwrap_or(())),
        on_loaded: Box::new(|| ()),
    };
    let path = network.lan.hosts()[0].path();
    let fence = run_in(&path, || {
        let metrics = network.metrics.clone();
        let mut fence = Fence::start(
            &network.plan,
            (MAX_OPEN_TIME, MAX_OPEN_TIME),
            metrics,
            callbacks,
        )
        .unwrap();
        // Its socket is this network namespace's.
        fence.send_request(Request::Freshen).unwrap();
        fence
    });
    (fence.unwrap(), rules, states)
}

fn echo(socket: &UdpSocket) {
    let mut buffer = [0; 64];
    while let Ok((length, from)) = socket.recv_from(&mut buffer) {
        // The fence refuses what is sent while it is shut.
        socket.send_to(&buffer[..length], from).ok();
    }
}

fn command(command: &mut Command) {
    assert!(command.status().unwrap().success(), "{command:?}");
}

#[test]
#[ignore = "needs root"]
fn nothing_passes_until_opened_and_the_kernel_shuts_it_alone_as_root() {
    let mut fixture = Fixture::new("fenceA", 66);
    assert_eq!(fixture.answers(), [false; 2]);
    let deadline = fixture.open_for(Duration::from_millis(600));
    assert!(fixture.are_open());
    while now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(fixture.answers(), [false; 2]);
    // A deadline that is past opens nothing.
    assert!(!fixture.fence.open(deadline, true));
    assert_eq!(fixture.answers(), [false; 2]);
    fixture.open_for(MAX_OPEN_TIME);
    assert!(fixture.are_open());
    fixture.fence.close();
    assert_eq!(fixture.answers(), [false; 2]);
}

#[test]
#[ignore = "needs root"]
fn fenced_ports_are_dropped_or_refused_at_the_hosts_own_address_as_root() {
    for (name, third, rejects, error) in [
        ("fenceP", 91, false, io::ErrorKind::WouldBlock),
        ("fenceQ", 92, true, io::ErrorKind::ConnectionRefused),
    ] {
        let own = IpAddr::from([198, 18, third, 50]);
        let mut fixture = Fixture::with_plan(name, third, |plan| VipPlan {
            addresses: Vec::new(),
            ports: [Protocol::Udp, Protocol::Tcp]
                .map(|protocol| PortRange {
                    protocol,
                    first: 5060,
                    last: 5061,
                })
                .into(),
            own_address: Some(own),
            recovers_calls: true,
            rejects,
            ..plan
        });
        let client = fixture.lan.hosts()[1].path();
        let ask = || {
            let socket = run_in(&client, || UdpSocket::bind("0.0.0.0:0").unwrap()).unwrap();
            socket
                .set_read_timeout(Some(Duration::from_millis(400)))
                .unwrap();
            socket.connect((own, 5060)).unwrap();
            socket.send(b"?").unwrap();
            socket.recv(&mut [0; 8]).map_err(|error| error.kind())
        };
        assert_eq!(ask(), Err(error));
        fixture.open_for(MAX_OPEN_TIME);
        assert_eq!(ask(), Ok(1));
    }
}

#[test]
#[ignore = "needs root"]
fn port_whose_server_has_just_died_does_not_refuse_as_root() {
    let mut fixture = Fixture::with_plan("fenceR", 59, |plan| VipPlan {
        recovers_calls: true,
        ..plan
    });
    let [server, client] = [0, 1].map(|host| fixture.lan.hosts()[host].path());
    let ip = fixture.plan.addresses[0].ip;
    let mut connect = |port| {
        fixture.open_for(MAX_OPEN_TIME);
        let attempt = || TcpStream::connect_timeout(&(ip, port).into(), MAX_OPEN_TIME / 2);
        let connected = run_in(&client, attempt).unwrap();
        connected.map_err(|error| error.kind())
    };
    // The kernel closes an accepted connection, and resets one that was not accepted yet.
    for (port, is_accepted) in [(5061, true), (5062, false)] {
        let listener = run_in(&server, || TcpListener::bind((ip, port)).unwrap()).unwrap();
        let _phone = connect(port).unwrap();
        drop((is_accepted.then(|| listener.accept()), listener));
        assert_eq!(connect(port).err(), Some(io::ErrorKind::TimedOut));
    }
    for _ in 0..2 {
        assert_eq!(connect(5060).err(), Some(io::ErrorKind::ConnectionRefused));
    }
}

/// The fence's own checks play no part: nobody calls it here.
#[test]
#[ignore = "needs root"]
fn flushed_rules_are_repaired_on_kernel_notification_as_root() {
    let fixture = Fixture::new("fenceB", 67);
    for times in 1..=3 {
        fixture.nft(&["flush", "ruleset"]);
        fixture.wait_repaired(times);
        assert_eq!(fixture.answers(), [false; 2]);
    }
}

/// The gate remembers what was ordered last: nobody has to order it again.
#[test]
#[ignore = "needs root"]
fn fence_reopens_for_the_same_deadline_after_flush_as_root() {
    let fixture = Fixture::new("fenceH", 73);
    let Fixture {
        network,
        fence,
        rules,
        ..
    } = fixture;
    let mut gate = FenceGate::new(fence, Announcers::default());
    let deadline = now().after(TIMEOUT);
    let armed = GuardEvent::Armed { deadline };
    assert_eq!(gate.on_effect(&Effect::Arm { deadline }), None);
    assert_eq!(gate.on_guard(armed), Some(armed));
    while rules.try_recv().is_ok() {}
    network.nft(&["flush", "ruleset"]);
    network.wait_repaired(1);
    assert_eq!(network.answers(), [false; 2], "the rules come back shut");
    gate.on_rules(rules.recv_timeout(TIMEOUT).unwrap());
    assert!(network.are_open());
}

#[test]
#[ignore = "needs root"]
fn fence_that_cannot_be_loaded_is_retried_with_pauses_and_blocks_no_promotion_as_root() {
    let mut fixture = Fixture::new("fenceI", 94);
    let other_set =
        "add table netdev pbxha_test; add set netdev pbxha_test lease { type ipv6_addr; }";
    for (removal, expected) in [
        ("delete table netdev pbxha_test", true),
        ("flush ruleset", false),
    ] {
        fixture.nft(&[&format!("{removal}; {other_set}")]);
        fixture.run_until(|fixture| {
            let state = fixture.states.try_recv();
            matches!(state, Ok(FenceEvent::Broken { is_shut, .. }) if is_shut == expected)
        });
        assert_eq!(fixture.are_open(), !expected);
    }
    let mut gate = FenceGate::new(fixture.fence, Announcers::default());
    let mut loads = 0;
    while let Ok(failure) = fixture.rules.recv_timeout(Duration::from_millis(500)) {
        gate.on_rules(failure);
        loads += 1;
        assert!(loads < 10, "nft is started without a pause");
    }
    let deadline = now().after(MAX_OPEN_TIME);
    gate.on_effect(&Effect::Arm { deadline });
    let armed = GuardEvent::Armed { deadline };
    assert_eq!(gate.on_guard(armed), Some(armed));
}

#[test]
#[ignore = "needs root"]
fn modified_fence_is_not_opened_until_repaired_as_root() {
    let mut fixture = Fixture::new("fenceE", 70);
    for times in 1..=5 {
        fixture.open_for(MAX_OPEN_TIME);
        fixture.nft(&["flush", "chain", "inet", "pbxha_test", "in"]);
        fixture.open_for(MAX_OPEN_TIME);
        assert!(fixture.has_repaired(times), "{times}");
    }
    // A change of others' rules blocks nothing, and needs no repair.
    fixture.nft(&["add", "table", "inet", "others"]);
    fixture.open_for(MAX_OPEN_TIME);
    assert!(fixture.are_open());
    assert!(fixture.has_repaired(5));
}

#[test]
#[ignore = "needs root"]
fn a_sidecar_that_comes_back_finds_its_fence_open_and_keeps_it_as_root() {
    let mut fixture = Fixture::new("fenceC", 68);
    fixture.open_for(MAX_OPEN_TIME);
    let Fixture {
        network,
        fence,
        rules,
        ..
    } = fixture;
    let secrets = fence.secrets;
    drop(fence);
    while rules.recv_timeout(TIMEOUT).is_ok() {}
    let (mut later, rules, _states) = start(&network);
    assert_eq!(rules.recv_timeout(TIMEOUT), Ok(FenceEvent::Healthy));
    assert!(network.are_open());
    // The rules now accept only the new sidecar's secrets.
    let path = network.lan.hosts()[0].path();
    let earlier = run_in(&path, || RenewalSocket::open(secrets).unwrap()).unwrap();
    assert_eq!(earlier.send(Request::Close).ok(), Some(false));
    assert!(network.are_open());
    later.close();
    assert_eq!(network.answers(), [false; 2]);
}

/// Loading rules holds the network namespace's nftables lock until all of them are loaded.
#[test]
#[ignore = "needs root"]
fn a_large_rule_set_of_somebody_else_holds_up_no_renewal_as_root() {
    let mut fixture = Fixture::new("fenceF", 71);
    let (mut renewals, mut longest) = (0, Duration::ZERO);
    let ahead = MAX_OPEN_TIME / 2;
    fixture.open_for(ahead);
    let server = fixture.lan.hosts()[0].clone();
    let loading = std::thread::spawn(move || server.load_many_rules().unwrap());
    let mut unanswered = 0;
    while !loading.is_finished() {
        let started_at = Instant::now();
        assert!(fixture.fence.open(now().after(ahead), false));
        longest = longest.max(started_at.elapsed());
        fixture.step();
        unanswered = if fixture.answers() == [true; 2] {
            0
        } else {
            unanswered + 1
        };
        assert!(unanswered < 10, "shut after {renewals} renewals");
        renewals += 1;
    }
    let took = loading.join().unwrap();
    println!("loading took {took:?}, the longest of {renewals} renewals {longest:?}");
    assert!(took > ahead, "{took:?} is no time to hold anybody up");
}

#[test]
#[ignore = "needs root"]
fn unrenewable_fence_is_reported_until_it_recovers_as_root() {
    let mut fixture = Fixture::new("fenceG", 72);
    let lose = [
        "add",
        "table",
        "inet",
        "others",
        "{ chain out { type filter hook output priority 0; oifname lo drop; }; }",
    ];
    fixture.nft(&lose);
    fixture.run_until(|fixture| {
        let state = fixture.states.try_recv();
        matches!(state, Ok(FenceEvent::Broken { reason, .. }) if reason == "FenceNotRenewed")
    });
    assert!(!fixture.fence.open(now().after(MAX_OPEN_TIME), false));
    fixture.nft(&["delete", "table", "inet", "others"]);
    fixture.run_until(|fixture| fixture.states.try_recv() == Ok(FenceEvent::Healthy));
    fixture.open_for(MAX_OPEN_TIME);
}

/// Run with `--nocapture` to see the figures.
#[test]
#[ignore = "needs root"]
fn a_renewal_costs_a_fraction_of_a_millisecond_as_root() {
    let mut fixture = Fixture::new("fenceD", 69);
    fixture.open_for(MAX_OPEN_TIME);
    let mut times: Vec<Duration> = (0..200)
        .map(|_| {
            std::thread::sleep(Duration::from_millis(5));
            let started_at = Instant::now();
            assert!(fixture.fence.open(now().after(MAX_OPEN_TIME), false));
            started_at.elapsed()
        })
        .collect();
    times.sort();
    println!(
        "p50 {:?} p99 {:?} max {:?}",
        times[100], times[198], times[199]
    );
    assert!(times[100] < Duration::from_millis(1), "{:?}", times[100]);
}
