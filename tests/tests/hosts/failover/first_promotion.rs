//! A cluster does not take a floating address that is new to it, and at which another machine answers.

mod extended {
    use std::collections::BTreeSet;
    use std::fs;
    use std::net::{IpAddr, Ipv4Addr};
    use std::time::Duration;

    use pbx_tests::bare_hosts::{BareHosts, BareSettings, VIP, VIP6, wait_for_other};
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::pbxctl;
    use pbx_tests::neighbours::who_has;
    use pbx_tests::netns::HOST_LINK;
    use pbx_tests::progress::output_of;
    use rustix::process::Signal;

    const TIMEOUT: Duration = Duration::from_mins(1);
    const OTHER: usize = 3;

    fn prepare(name: &str) -> BareHosts {
        let settings = BareSettings {
            has_vip: true,
            clients: 2,
            ..BareSettings::plain(name, 3)
        };
        BareHosts::prepare_with(settings).unwrap()
    }

    fn change_address(hosts: &BareHosts, index: usize, verb: &str, ip: IpAddr) {
        let mut command = hosts.host(index).command("ip");
        command.args(["address", verb, &ip.to_string(), "dev", HOST_LINK]);
        output_of(command.args(ip.is_ipv6().then_some("nodad"))).unwrap();
    }

    fn wait_for_refusal(hosts: &BareHosts, ip: IpAddr) {
        let says_so = |index| {
            let problem = hosts.report(index).ok().and_then(|it| it.problem);
            problem.is_some_and(|it| {
                it.reason == "AddressInUse" && it.message.contains(&ip.to_string())
            })
        };
        wait_until("all nodes to wait", TIMEOUT, || Ok((0..3).all(says_so))).unwrap();
        assert_eq!(hosts.actives(), [] as [usize; 0]);
    }

    #[test]
    fn a_new_cluster_waits_until_its_addresses_are_free_and_never_again() {
        let hosts = prepare("inUse");
        let boot = || (0..3).for_each(|index| hosts.boot(index).unwrap());
        for ip in [VIP.into(), VIP6.parse().unwrap()] {
            change_address(&hosts, OTHER, "add", ip);
        }
        boot();
        wait_for_refusal(&hosts, VIP.into());
        let holders = who_has(hosts.host(OTHER + 1), VIP, Duration::from_secs(10)).unwrap();
        assert_eq!(holders, [hosts.host(OTHER).mac()].into());
        let status = pbxctl(&hosts, 0, &["status"]).unwrap().output;
        assert!(status.contains("takeIfInUse"), "{status}");
        change_address(&hosts, OTHER, "del", VIP.into());
        wait_for_refusal(&hosts, VIP6.parse().unwrap());
        change_address(&hosts, OTHER, "del", VIP6.parse().unwrap());
        let active = hosts.wait_healthy(TIMEOUT).unwrap();

        hosts.console(active, "database put CF 100 200").unwrap();
        let has_data = |index| {
            hosts
                .report(index)
                .unwrap()
                .data
                .is_some_and(|it| it.has_items)
        };
        wait_until("data on all nodes", TIMEOUT, || Ok((0..3).all(has_data))).unwrap();
        (0..3).for_each(|index| hosts.crash(index).unwrap());
        change_address(&hosts, OTHER, "add", VIP.into());
        boot();
        wait_until("an active", TIMEOUT, || Ok(hosts.actives().len() == 1)).unwrap();
    }

    #[test]
    fn an_added_address_that_is_in_use_holds_back_no_failover() {
        const ADDED: Ipv4Addr = Ipv4Addr::from_bits(VIP.to_bits() + 1);
        let hosts = prepare("withheld");
        (0..3).for_each(|index| hosts.boot(index).unwrap());
        let first = hosts.wait_healthy(TIMEOUT).unwrap();
        change_address(&hosts, OTHER, "add", ADDED.into());
        for index in 0..3 {
            let path = hosts.folder(index).join("sidecar.yaml");
            let mut file: serde_yaml::Value =
                serde_yaml::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
            let vips = file["network"]["vip"].as_sequence_mut().unwrap();
            vips.insert(0, vips[0].clone());
            vips[0]["address"] = format!("{ADDED}/24").into();
            fs::write(path, serde_yaml::to_string(&file).unwrap()).unwrap();
            if index == first {
                hosts.sidecar(index).unwrap().signal(Signal::KILL).unwrap();
            } else {
                // As a new pod without a volume, which knows nothing of the cluster.
                let record = hosts.astdb(index).with_file_name("pbx-ha-addresses-1.json");
                hosts.crash(index).unwrap();
                let _ = fs::remove_file(record);
                hosts.boot(index).unwrap();
            }
            wait_until("the node to be ready", TIMEOUT, || {
                Ok(hosts.report(index).is_ok_and(|it| it.ready))
            })
            .unwrap();
        }
        let holders = |ip| who_has(hosts.host(OTHER + 1), ip, Duration::from_secs(3)).unwrap();
        let at = |index| BTreeSet::from([hosts.host(index).mac()]);
        assert_eq!((holders(ADDED), holders(VIP)), (at(OTHER), at(first)));

        hosts.crash(first).unwrap();
        let second = wait_for_other(&hosts, first, Duration::from_secs(10)).unwrap();
        assert_eq!((holders(ADDED), holders(VIP)), (at(OTHER), at(second)));
        let problem = hosts.report(second).unwrap().problem.unwrap();
        assert_eq!(problem.reason, "AddressInUse");

        hosts.boot(first).unwrap();
        change_address(&hosts, OTHER, "del", ADDED.into());
        wait_until("the cluster to take the address", TIMEOUT, || {
            Ok(holders(ADDED) == at(second))
        })
        .unwrap();
    }

    #[test]
    fn neither_an_own_machine_nor_an_address_that_is_to_be_taken_holds_it_back() {
        let hosts = prepare("taken");
        change_address(&hosts, 2, "add", VIP.into());
        change_address(&hosts, OTHER, "add", VIP6.parse().unwrap());
        for index in 0..2 {
            let path = hosts.folder(index).join("sidecar.yaml");
            let mut file: serde_yaml::Value =
                serde_yaml::from_str(&fs::read_to_string(&path).unwrap()).unwrap();
            file["network"]["vip"][1]["takeIfInUse"] = true.into();
            fs::write(path, serde_yaml::to_string(&file).unwrap()).unwrap();
            hosts.boot(index).unwrap();
        }
        wait_until("an active", TIMEOUT, || Ok(hosts.actives().len() == 1)).unwrap();
    }
}
