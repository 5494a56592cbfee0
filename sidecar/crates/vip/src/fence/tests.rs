//! The fence in a real kernel: two hosts in network namespaces, a server on one that would answer everything. Needs root.

use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::ops::Deref;
use std::process::Command;
use std::sync::mpsc::{Receiver, channel};
use std::time::{Duration, Instant};

use pbx_core::{Effect, GuardEvent};
use pbx_testkit::netns::{Lan, run_in};
use pbx_testkit::packages;
use prometheus_client::encoding::text::encode;
use prometheus_client::registry::Registry;

use super::*;
use crate::announce::Announcers;
use crate::gate::FenceGate;
use crate::plan::FloatingAddress;

const PATIENCE: Duration = Duration::from_secs(5);
const LONGEST: Duration = Duration::from_millis(800);

/// A server with floating addresses, and its client.
struct Ground {
    lan: Lan,
    plan: Plan,
    metrics: FenceMetrics,
    registry: Registry,
}

/// The server's fence as well. The test is the core's loop.
struct Scene {
    ground: Ground,
    fence: Fence,
    /// The keeper's events.
    rules: Receiver<FenceEvent>,
    states: Receiver<FenceEvent>,
}

impl Deref for Scene {
    type Target = Ground;

    fn deref(&self) -> &Ground {
        &self.ground
    }
}

impl Scene {
    /// `name` is the test's own.
    fn new(name: &str, third: u8) -> Self {
        packages::ensure(&[packages::FENCE]).unwrap();
        let lan = Lan::create(name, [198, 18, third, 0].into(), 2).unwrap();
        let addresses = [
            IpAddr::from([198, 18, third, 50]),
            format!("fd00:{third:x}::50").parse().unwrap(),
        ];
        for (host, last) in lan.hosts().iter().zip(["50", "2"]) {
            let six = format!("fd00:{third:x}::{last}/64");
            let add = ["addr", "add", &six, "dev", "eth0", "nodad"];
            command(host.command("ip").args(add));
        }
        let server = &lan.hosts()[0];
        let four = format!("{}/24", addresses[0]);
        let add = ["addr", "add", &four, "dev", "eth0"];
        command(server.command("ip").args(add));
        for ip in addresses {
            let socket = run_in(&server.path(), || UdpSocket::bind((ip, 5060)).unwrap()).unwrap();
            std::thread::spawn(move || echo(&socket));
        }
        let floating = |ip| FloatingAddress {
            ip,
            prefix: 24,
            interface: "eth0".into(),
        };
        let plan = Plan {
            table: "pbxha_test".into(),
            addresses: addresses.map(floating).to_vec(),
            ports: Vec::new(),
            recovers_calls: false,
        };
        let mut registry = Registry::with_prefix("pbxha");
        let metrics = FenceMetrics::new(&mut registry);
        let ground = Ground {
            lan,
            plan,
            metrics,
            registry,
        };
        let (fence, rules, states) = start(&ground);
        let mut scene = Self {
            ground,
            fence,
            rules,
            states,
        };
        scene.run_until(|scene| scene.states.try_recv() == Ok(FenceEvent::Sound));
        scene
    }

    /// One step of the core's loop.
    fn step(&mut self) {
        if let Ok(rules) = self.rules.recv_timeout(Duration::from_millis(1)) {
            self.fence.on_rules(rules);
        }
        self.fence.tend();
    }

    fn run_until(&mut self, mut is_done: impl FnMut(&mut Self) -> bool) {
        let begun = Instant::now();
        while !is_done(self) {
            assert!(begun.elapsed() < PATIENCE, "waited in vain");
            self.step();
        }
    }

    /// As a service that begins.
    fn open_for(&mut self, time: Duration) -> BootTime {
        let mut deadline = now();
        self.run_until(|scene| {
            deadline = now().after(time);
            scene.fence.open(deadline, true)
        });
        deadline
    }
}

impl Ground {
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
            let patience = Some(Duration::from_millis(40));
            socket.set_read_timeout(patience).unwrap();
            socket.send_to(b"?", (ip, 5060)).ok();
            socket.recv(&mut [0; 8]).is_ok()
        })
    }

    /// On a busy machine an answer may take longer than it is waited for, but not each time.
    fn are_open(&self) -> bool {
        (0..5).any(|_| self.answers() == [true; 2])
    }

    fn has_mended(&self, times: u32) -> bool {
        let line = format!("pbxha_fence_total{{reason=\"Mended\"}} {times}\n");
        let mut text = String::new();
        encode(&mut text, &self.registry).unwrap();
        text.contains(&line)
    }

    fn wait_mended(&self, times: u32) {
        let begun = Instant::now();
        while !self.has_mended(times) {
            assert!(begun.elapsed() < PATIENCE, "not mended");
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    fn nft(&self, arguments: &[&str]) {
        command(self.lan.hosts()[0].command("nft").args(arguments));
    }
}

/// The first host's fence.
fn start(ground: &Ground) -> (Fence, Receiver<FenceEvent>, Receiver<FenceEvent>) {
    let (tell_rules, rules) = channel();
    let (tell_state, states) = channel();
    let listeners = Listeners {
        keeper: Box::new(move |event| tell_rules.send(event).unwrap_or(())),
        state: Box::new(move |event| tell_state.send(event).unwrap_or(())),
        loaded: Box::new(|| ()),
    };
    let path = ground.lan.hosts()[0].path();
    let fence = run_in(&path, || {
        let metrics = ground.metrics.clone();
        let mut fence = Fence::start(&ground.plan, LONGEST, metrics, listeners).unwrap();
        // Its socket is this network namespace's.
        fence.ask(Request::Freshen).unwrap();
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
    let mut scene = Scene::new("fenceA", 66);
    assert_eq!(scene.answers(), [false; 2]);
    let deadline = scene.open_for(Duration::from_millis(600));
    assert!(scene.are_open());
    while now() < deadline {
        std::thread::sleep(Duration::from_millis(1));
    }
    assert_eq!(scene.answers(), [false; 2]);
    // A deadline that is past opens nothing.
    assert!(!scene.fence.open(deadline, true));
    assert_eq!(scene.answers(), [false; 2]);
    scene.open_for(LONGEST);
    assert!(scene.are_open());
    scene.fence.shut();
    assert_eq!(scene.answers(), [false; 2]);
}

/// The fence's own looks play no part: nobody calls it here.
#[test]
#[ignore = "needs root"]
fn emptied_rules_are_mended_when_the_kernel_tells_of_them_as_root() {
    let scene = Scene::new("fenceB", 67);
    for times in 1..=3 {
        scene.nft(&["flush", "ruleset"]);
        scene.wait_mended(times);
        assert_eq!(scene.answers(), [false; 2]);
    }
}

/// The gate remembers what was ordered last: nobody has to order it again.
#[test]
#[ignore = "needs root"]
fn a_service_whose_rules_were_emptied_is_opened_again_for_the_same_deadline_as_root() {
    let scene = Scene::new("fenceH", 73);
    let Scene {
        ground,
        fence,
        rules,
        ..
    } = scene;
    let mut gate = FenceGate::new(fence, Announcers::default());
    let deadline = now().after(PATIENCE);
    let armed = GuardEvent::Armed { deadline };
    assert_eq!(gate.on_effect(&Effect::Arm { deadline }), None);
    assert_eq!(gate.on_guard(armed), Some(armed));
    while rules.try_recv().is_ok() {}
    ground.nft(&["flush", "ruleset"]);
    ground.wait_mended(1);
    assert_eq!(ground.answers(), [false; 2], "the rules come back shut");
    gate.on_rules(rules.recv_timeout(PATIENCE).unwrap());
    assert!(ground.are_open());
}

#[test]
#[ignore = "needs root"]
fn a_fence_whose_rules_somebody_changed_is_not_opened_before_it_is_mended_as_root() {
    let mut scene = Scene::new("fenceE", 70);
    for times in 1..=5 {
        scene.open_for(LONGEST);
        scene.nft(&["flush", "chain", "inet", "pbxha_test", "in"]);
        scene.open_for(LONGEST);
        assert!(scene.has_mended(times), "{times}");
    }
    // A change of others' rules hinders nothing, and is nothing to mend.
    scene.nft(&["add", "table", "inet", "others"]);
    scene.open_for(LONGEST);
    assert!(scene.are_open());
    assert!(scene.has_mended(5));
}

#[test]
#[ignore = "needs root"]
fn a_sidecar_that_comes_back_finds_its_fence_open_and_keeps_it_as_root() {
    let mut scene = Scene::new("fenceC", 68);
    scene.open_for(LONGEST);
    let Scene {
        ground,
        fence,
        rules,
        ..
    } = scene;
    let secrets = fence.secrets;
    drop(fence);
    while rules.recv_timeout(PATIENCE).is_ok() {}
    let (mut later, rules, _states) = start(&ground);
    assert_eq!(rules.recv_timeout(PATIENCE), Ok(FenceEvent::Sound));
    assert!(ground.are_open());
    // The rules know the later one now, and nobody else.
    let path = ground.lan.hosts()[0].path();
    let earlier = run_in(&path, || Renewal::open(secrets).unwrap()).unwrap();
    assert_eq!(earlier.ask(Request::Shut).ok(), Some(false));
    assert!(ground.are_open());
    later.shut();
    assert_eq!(ground.answers(), [false; 2]);
}

/// Loading rules holds the network namespace's nftables lock until all of them are loaded.
#[test]
#[ignore = "needs root"]
fn a_large_rule_set_of_somebody_else_holds_up_no_renewal_as_root() {
    let mut scene = Scene::new("fenceF", 71);
    let (mut renewals, mut longest) = (0, Duration::ZERO);
    let ahead = LONGEST / 2;
    scene.open_for(ahead);
    let server = scene.lan.hosts()[0].clone();
    let loading = std::thread::spawn(move || server.load_many_rules().unwrap());
    let mut unanswered = 0;
    while !loading.is_finished() {
        let begun = Instant::now();
        assert!(scene.fence.open(now().after(ahead), false));
        longest = longest.max(begun.elapsed());
        scene.step();
        unanswered = if scene.answers() == [true; 2] {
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
fn a_fence_that_cannot_be_renewed_is_told_until_it_can_as_root() {
    let mut scene = Scene::new("fenceG", 72);
    let lose = [
        "add",
        "table",
        "inet",
        "others",
        "{ chain out { type filter hook output priority 0; oifname lo drop; }; }",
    ];
    scene.nft(&lose);
    scene.run_until(|scene| {
        let state = scene.states.try_recv();
        matches!(state, Ok(FenceEvent::Broken { reason, .. }) if reason == "FenceNotRenewed")
    });
    assert!(!scene.fence.open(now().after(LONGEST), false));
    scene.nft(&["delete", "table", "inet", "others"]);
    scene.run_until(|scene| scene.states.try_recv() == Ok(FenceEvent::Sound));
    scene.open_for(LONGEST);
}

/// Run with `--nocapture` to see the figures.
#[test]
#[ignore = "needs root"]
fn a_renewal_costs_a_fraction_of_a_millisecond_as_root() {
    let mut scene = Scene::new("fenceD", 69);
    scene.open_for(LONGEST);
    let mut times: Vec<Duration> = (0..200)
        .map(|_| {
            std::thread::sleep(Duration::from_millis(5));
            let begun = Instant::now();
            assert!(scene.fence.open(now().after(LONGEST), false));
            begun.elapsed()
        })
        .collect();
    times.sort();
    println!(
        "p50 {:?} p99 {:?} max {:?}",
        times[100], times[198], times[199]
    );
    assert!(times[100] < Duration::from_millis(1), "{:?}", times[100]);
}
