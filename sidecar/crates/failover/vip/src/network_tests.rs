//! Faults of a host's network are named. The other tests use a real kernel, which needs root.

use std::net::IpAddr;
use std::time::Instant;

use pbx_core::Epoch;
use pbx_testkit::netns::{Host, Lan, run_in};
use pbx_testkit::progress::output_of;
use tokio::runtime::LocalOptions;

use super::*;

const TIMEOUT: Duration = Duration::from_secs(5);

#[test]
fn lacking_capabilities_are_named() {
    let nothing = missing_capability_in(CapabilitySet::empty()).unwrap();
    assert!(nothing.contains("no CAP_NET_ADMIN"));
    let half = missing_capability_in(CapabilitySet::NET_ADMIN).unwrap();
    assert!(half.contains("no CAP_NET_RAW"));
    let both = CapabilitySet::NET_ADMIN | CapabilitySet::NET_RAW;
    assert_eq!(missing_capability_in(both), None);
}

/// `name` is the test's own.
fn lan(name: &str, third: u8) -> Lan {
    Lan::create(name, [198, 18, third, 0].into(), 2).unwrap()
}

fn ip(host: &Host, arguments: &str) -> String {
    output_of(host.command("ip").args(arguments.split(' '))).unwrap()
}

fn plan(ip: IpAddr, prefix: u8) -> VipPlan {
    VipPlan {
        table: "pbxha_test".into(),
        addresses: vec![Vip {
            ip,
            prefix,
            interface: "eth0".into(),
            is_routed: false,
            has_route: false,
        }],
        ports: Vec::new(),
        ..VipPlan::default()
    }
}

type Serving = watch::Sender<Option<Epoch>>;

/// Starts the network of a host behind a healthy fence, and does `work`.
fn with_network(
    host: &Host,
    plan: VipPlan,
    work: impl AsyncFnOnce(Serving, mpsc::Receiver<VipEvent>) + Send,
) {
    run_in(&host.path(), || {
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build_local(LocalOptions::default());
        runtime.unwrap().block_on(async {
            let (_fence, healthy) = watch::channel(Some(FenceEvent::Healthy));
            let serving = Serving::default();
            let routes = RouteInputs {
                serving: serving.subscribe(),
                deadtime: Duration::ZERO,
            };
            let (_network, events) =
                VipNetwork::start(plan, healthy, Announcers::default(), routes).unwrap();
            work(serving, events).await;
        });
    })
    .unwrap();
}

/// Like `with_network`, when it is ready.
fn once_ready(host: &Host, plan: VipPlan, work: impl AsyncFnOnce() + Send) {
    with_network(host, plan, async move |_, mut events| {
        while events.recv().await != Some(VipEvent::Ready) {}
        // The events of the setup have passed.
        sleep(DEBOUNCE * 6).await;
        work().await;
    });
}

#[test]
#[ignore = "needs root"]
fn links_are_read_side_by_side_and_by_any_of_their_names_as_root() {
    let lan = lan("nw", 76);
    let host = &lan.hosts()[0];
    ip(host, "link property add dev eth0 altname office");
    with_network(host, VipPlan::default(), async |_, _| {
        let (connection, handle, _) = rtnetlink::new_connection().unwrap();
        spawn_local(connection);
        let reads =
            ["eth0", "office", "eth0", "eth0"].map(|name| address::read_link(&handle, name));
        for link in futures::future::try_join_all(reads).await.unwrap() {
            assert!(link.is_on_link([198, 18, 76, 50].into(), &[]));
        }
    });
}

#[test]
#[ignore = "needs root"]
fn address_on_a_link_with_its_alternative_name_is_ready_as_root() {
    let lan = lan("na", 75);
    let host = &lan.hosts()[0];
    ip(host, "link property add dev eth0 altname office");
    let mut plan = plan([198, 18, 75, 50].into(), 24);
    plan.addresses[0].interface = "office".into();
    let with_links = |plan| {
        let mut problems = Vec::new();
        let plan = run_in(&host.path(), || address::with_links(plan, &mut problems));
        (plan.unwrap(), problems)
    };
    let mut unnamed = plan.clone();
    unnamed.addresses[0].interface.clear();
    let (plan, _) = with_links(plan);
    assert_eq!(with_links(unnamed.clone()), (plan.clone(), Vec::new()));
    unnamed.addresses[0].ip = [198, 18, 76, 50].into();
    assert!(with_links(unnamed).1[0].contains("no address in the network of 198.18.76.50"));
    with_network(host, plan, async |_, mut events| {
        let ready = async { while events.recv().await != Some(VipEvent::Ready) {} };
        tokio::time::timeout(TIMEOUT, ready).await.unwrap();
    });
}

#[test]
#[ignore = "needs root"]
fn deleted_address_is_restored_at_once_as_root() {
    let lan = lan("nt", 77);
    let host = &lan.hosts()[0];
    let address = "198.18.77.50/24";
    let is_present = || ip(host, "addr show").contains(address);
    once_ready(host, plan([198, 18, 77, 50].into(), 24), async || {
        assert!(is_present());
        ip(host, &format!("addr del {address} dev eth0"));
        assert!(!is_present());
        let started_at = Instant::now();
        while !is_present() {
            assert!(
                started_at.elapsed() < POLL_INTERVAL_WITHOUT_NETLINK / 2,
                "nobody noticed"
            );
            sleep(Duration::from_millis(5)).await;
        }
    });
}

#[test]
#[ignore = "needs root"]
fn own_address_that_is_added_again_is_the_primary_one_and_the_source_as_root() {
    let lan = lan("ntwide", 94);
    let (host, plan) = (&lan.hosts()[0], plan([198, 18, 94, 50].into(), 24));
    let promote = "echo 1 > /proc/sys/net/ipv4/conf/eth0/promote_secondaries";
    assert!(
        host.command("sh")
            .args(["-c", promote])
            .status()
            .unwrap()
            .success()
    );
    once_ready(host, plan, async || {
        for pause in [Duration::ZERO, Duration::from_millis(500)] {
            ip(host, "addr del 198.18.94.1/24 dev eth0");
            if !pause.is_zero() {
                sleep(pause).await;
            }
            ip(host, "addr add 198.18.94.1/24 dev eth0");
            sleep(POLL_INTERVAL_WITHOUT_NETLINK / 2).await;
            for to in ["198.18.94.2", "198.18.94.50"] {
                let route = ip(host, &format!("route get {to}"));
                assert!(
                    route.contains("src 198.18.94.1 "),
                    "{pause:?}: {route}{}",
                    ip(host, "addr show")
                );
            }
        }
    });
}

#[test]
#[ignore = "needs root"]
fn address_that_left_the_file_is_removed_and_others_stay_as_root() {
    let lan = lan("ntold", 93);
    let host = &lan.hosts()[0];
    ip(host, "addr add 198.18.93.40/24 dev eth0");
    for last in [50, 60] {
        once_ready(host, plan([198, 18, 93, last].into(), 24), async || {});
    }
    let shown = ip(host, "addr show");
    let found = [40, 50, 60].map(|last| shown.contains(&format!("198.18.93.{last}/")));
    assert_eq!(found, [true, false, true], "{shown}");
}

#[test]
#[ignore = "needs root"]
fn dadfailed_address_is_added_again_as_root() {
    let lan = lan("ntdad", 78);
    let [host, other] = lan.hosts() else {
        panic!("two hosts")
    };
    let address = "fd00:78::50/64";
    ip(host, "addr add fd00:78::1/64 dev eth0 nodad");
    ip(other, &format!("addr add {address} dev eth0 nodad"));
    ip(host, &format!("addr add {address} dev eth0"));
    let started_at = Instant::now();
    while !ip(host, "addr show").contains("dadfailed") {
        assert!(
            started_at.elapsed() < TIMEOUT,
            "the kernel found no duplicate"
        );
        std::thread::sleep(Duration::from_millis(20));
    }
    once_ready(host, plan("fd00:78::50".parse().unwrap(), 64), async || {
        let shown = ip(host, "addr show");
        let line = shown.lines().find(|line| line.contains(address)).unwrap();
        assert!(!line.contains("tentative"), "{line}");
    });
}

#[test]
#[ignore = "needs root"]
fn kernel_setting_is_reported_for_as_long_as_it_is_wrong_as_root() {
    let lan = lan("ntctl", 95);
    let host = &lan.hosts()[0];
    let disable_ipv6 =
        |value| std::fs::write("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", value).unwrap();
    let is_reported =
        |event: &VipEvent| matches!(event, VipEvent::NotReady(it) if it.reason == "KernelSetting");
    run_in(&host.path(), || disable_ipv6("1")).unwrap();
    with_network(
        host,
        plan("fd00:95::50".parse().unwrap(), 64),
        async |_, mut events| {
            wait_event(&mut events, is_reported).await;
            disable_ipv6("0");
            ip(host, "addr add fd00:95::1/64 dev eth0 nodad");
            wait_event(&mut events, |event| *event == VipEvent::Ready).await;
            disable_ipv6("1");
            wait_event(&mut events, is_reported).await;
        },
    );
}

/// A route in each family.
fn plan_with_routes() -> VipPlan {
    let mut both = plan([203, 0, 113, 50].into(), 32);
    both.addresses
        .extend(plan("2001:db8::50".parse().unwrap(), 128).addresses);
    for address in &mut both.addresses {
        (address.is_routed, address.has_route) = (true, true);
    }
    both
}

async fn wait_event(events: &mut mpsc::Receiver<VipEvent>, is_wanted: impl Fn(&VipEvent) -> bool) {
    let wanted = async { while !is_wanted(&events.recv().await.unwrap()) {} };
    tokio::time::timeout(TIMEOUT, wanted).await.unwrap();
}

/// The metrics of the IPv4 routes, then those of the IPv6 routes.
fn metrics(host: &Host) -> Vec<u32> {
    let routes = ip(host, "-4 route show proto 94") + " " + &ip(host, "-6 route show proto 94");
    let after_keyword = routes.split("metric ").skip(1);
    after_keyword
        .map(|rest| rest.split_whitespace().next().unwrap().parse().unwrap())
        .collect()
}

async fn wait_metrics(host: &Host, expected: &[u32]) {
    let started_at = Instant::now();
    while metrics(host) != expected {
        assert!(started_at.elapsed() < 2 * TIMEOUT, "{:?}", metrics(host));
        sleep(Duration::from_millis(20)).await;
    }
}

#[test]
#[ignore = "needs root"]
fn routes_follow_the_epoch_are_repaired_and_expire_without_the_sidecar_as_root() {
    let lan = lan("ntroute", 79);
    let host = &lan.hosts()[0];
    with_network(host, plan_with_routes(), async |serving, mut events| {
        wait_event(&mut events, |event| {
            matches!(event, VipEvent::RouteReady(Some(_)))
        })
        .await;
        std::fs::write("/proc/sys/net/ipv6/route/gc_interval", "1").unwrap();
        serving.send_replace(Some(Epoch(1)));
        wait_event(&mut events, |event| *event == VipEvent::RouteReady(None)).await;
        wait_metrics(host, &[15_999_999; 2]).await;
        serving.send_replace(Some(Epoch(3)));
        wait_metrics(host, &[15_999_997; 2]).await;
        serving.send_replace(None);
        // Sooner than they would expire.
        sleep(Duration::from_secs(1)).await;
        assert_eq!(metrics(host), [0; 0]);
        serving.send_replace(Some(Epoch(4)));
        wait_metrics(host, &[15_999_996; 2]).await;
        ip(host, "-6 route flush proto 94");
        ip(host, "link del pbxha0");
        wait_metrics(host, &[15_999_996; 2]).await;
    });
    let ended_at = Instant::now();
    assert_eq!(metrics(host).len(), 2);
    while !metrics(host).is_empty() {
        assert!(ended_at.elapsed() < 2 * TIMEOUT, "{:?}", metrics(host));
        std::thread::sleep(Duration::from_millis(100));
    }
}

#[test]
#[ignore = "needs root"]
fn route_that_is_refused_or_would_expire_late_is_reported_until_that_is_mended_as_root() {
    let lan = lan("ntfail", 80);
    let host = &lan.hosts()[0];
    with_network(host, plan_with_routes(), async |serving, mut events| {
        wait_event(&mut events, |event| *event == VipEvent::Ready).await;
        std::fs::write("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", "1").unwrap();
        serving.send_replace(Some(Epoch(1)));
        wait_event(&mut events, |event| {
            matches!(event, VipEvent::RouteFailed(problem) if problem.message.contains("2001:db8::50"))
        })
        .await;
        std::fs::write("/proc/sys/net/ipv6/conf/eth0/disable_ipv6", "0").unwrap();
        for (seconds, is_late) in [("30", true), ("1", false)] {
            std::fs::write("/proc/sys/net/ipv6/route/gc_interval", seconds).unwrap();
            let is_ready = |event: &VipEvent| matches!(event, VipEvent::RouteReady(it) if it.is_some() == is_late);
            wait_event(&mut events, is_ready).await;
        }
    });
}
