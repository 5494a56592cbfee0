//! Faults of a host's network are named. The other tests use a real kernel, which needs root.

use std::net::IpAddr;
use std::time::Instant;

use pbx_testkit::netns::{Host, Lan, run_in};
use pbx_testkit::progress::output_of;
use tokio::runtime::LocalOptions;

use super::*;

const PATIENCE: Duration = Duration::from_secs(5);

#[test]
fn lacking_capabilities_are_named() {
    let nothing = lacking_of(CapabilitySet::empty()).unwrap();
    assert!(nothing.contains("no CAP_NET_ADMIN"));
    let half = lacking_of(CapabilitySet::NET_ADMIN).unwrap();
    assert!(half.contains("no CAP_NET_RAW"));
    let both = CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW;
    assert_eq!(lacking_of(both), None);
}

/// `name` is the test's own.
fn lan(name: &str, third: u8) -> Lan {
    Lan::create(name, [198, 18, third, 0].into(), 2).unwrap()
}

fn ip(host: &Host, arguments: &str) -> String {
    output_of(host.command("ip").args(arguments.split(' '))).unwrap()
}

fn plan(ip: IpAddr, prefix: u8) -> Plan {
    Plan {
        table: "pbxha_test".into(),
        addresses: vec![FloatingAddress {
            ip,
            prefix,
            interface: "eth0".into(),
        }],
        ports: Vec::new(),
        recovers_calls: false,
    }
}

/// Starts the network of a host behind a sound fence, waits until it is ready, and does `work`.
fn once_ready(host: &Host, plan: Plan, work: impl AsyncFnOnce() + Send) {
    run_in(&host.path(), || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build_local(LocalOptions::default());
        runtime.unwrap().block_on(async {
            let (_fence, sound) = watch::channel(Some(FenceEvent::Sound));
            let (_network, mut events) =
                HostNetwork::start(plan, sound, Announcers::default()).unwrap();
            while events.recv().await != Some(HostEvent::Ready) {}
            // The events of the setup have passed.
            sleep(SETTLED * 6).await;
            work().await;
        });
    })
    .unwrap();
}

#[test]
#[ignore = "needs root"]
fn an_address_that_somebody_takes_away_comes_back_at_once_as_root() {
    let lan = lan("nt", 77);
    let host = &lan.hosts()[0];
    let address = "198.18.77.50/24";
    let stands = || ip(host, "addr show").contains(address);
    once_ready(host, plan([198, 18, 77, 50].into(), 24), async || {
        assert!(stands());
        ip(host, &format!("addr del {address} dev eth0"));
        assert!(!stands());
        let began = Instant::now();
        while !stands() {
            assert!(began.elapsed() < LOOK_ALONE / 2, "nobody noticed");
            sleep(Duration::from_millis(5)).await;
        }
    });
}

#[test]
#[ignore = "needs root"]
fn an_address_that_failed_the_search_for_duplicates_is_put_there_anew_as_root() {
    let lan = lan("ntdad", 78);
    let [host, other] = lan.hosts() else {
        panic!("two hosts")
    };
    let address = "fd00:78::50/64";
    ip(host, "addr add fd00:78::1/64 dev eth0 nodad");
    ip(other, &format!("addr add {address} dev eth0 nodad"));
    ip(host, &format!("addr add {address} dev eth0"));
    let begun = Instant::now();
    while !ip(host, "addr show").contains("dadfailed") {
        assert!(begun.elapsed() < PATIENCE, "the kernel found no duplicate");
        std::thread::sleep(Duration::from_millis(20));
    }
    once_ready(host, plan("fd00:78::50".parse().unwrap(), 64), async || {
        let shown = ip(host, "addr show");
        let line = shown.lines().find(|line| line.contains(address)).unwrap();
        assert!(!line.contains("tentative"), "{line}");
    });
}
