//! The deadtime adapts to stalls. All other tests of hosts pin it, since they time what follows a trouble.

mod extended {
    use std::thread::sleep;
    use std::time::Duration;

    use pbx_crds::ShortDuration;
    use pbx_crds::cluster::{DEFAULT_MAX_DEADTIME, FailoverSpec};
    use pbx_crds::names::HEARTBEAT_PORT;
    use pbx_crds::timing::DeadtimeStatus;
    use pbx_tests::bare_hosts::{BareHosts, BareSettings};
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::pbxctl;
    use pbx_tests::troubles::freeze::stop;
    use pbx_tests::troubles::slow_path::SlowPath;

    use super::super::suspension::{HOSTS, WAIT_TIMEOUT, assert_went_on, phones, settings};

    fn adaptive(name: &str) -> BareSettings {
        BareSettings {
            failover: FailoverSpec {
                max_deadtime: Some(DEFAULT_MAX_DEADTIME),
                ..FailoverSpec::default()
            },
            ..settings(name)
        }
    }

    fn start(name: &str) -> (BareHosts, usize) {
        let hosts = BareHosts::start_with(adaptive(name)).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        (hosts, active)
    }

    fn pause(hosts: &BareHosts, index: usize, milliseconds: u64) {
        let _stopped = stop(&hosts.processes(index).unwrap()).unwrap();
        sleep(Duration::from_millis(milliseconds));
    }

    fn wait_for_all(hosts: &BareHosts, is_wanted: impl Fn(&DeadtimeStatus) -> bool) {
        let mut seen = Vec::new();
        let waited = wait_until("the deadtime", WAIT_TIMEOUT, || {
            let reports = (0..HOSTS).map(|index| hosts.report(index).ok()?.deadtime);
            seen = reports.collect();
            Ok(seen.iter().all(|it| it.as_ref().is_some_and(&is_wanted)))
        });
        assert!(waited.is_ok(), "{seen:?}");
    }

    #[test]
    fn after_late_beats_a_long_pause_costs_no_call() {
        let (hosts, active) = start("lateBeat");
        let (asterisk, phones) = (hosts.asterisk(active).unwrap(), phones(&hosts));
        let talks = phones.begin().unwrap();
        pause(&hosts, active, 450);
        wait_for_all(&hosts, |it| {
            it.in_force >= ShortDuration::from_millis(3_200)
        });
        // The standbys write their disks, and answer the next beat with a long vote.
        sleep(Duration::from_secs(1));
        pause(&hosts, active, 2_200);
        assert_went_on(&hosts, active, &asterisk, &talks);
        wait_for_all(&hosts, |it| it.in_force == DEFAULT_MAX_DEADTIME);
        let metric = r#"pbxha_deadtime_seconds{cause="LateBeats"} 10.0"#;
        assert!(hosts.metrics(active).unwrap().contains(metric));
        for verb in ["status", "why"] {
            let printed = pbxctl(&hosts, active, &[verb]).unwrap();
            printed.assert(0, &["The deadtime is lengthened to 10s: "]);
        }
    }

    #[test]
    fn a_pause_that_has_cost_the_role_is_remembered_when_all_hosts_reboot() {
        let (hosts, first) = start("snapshot");
        pause(&hosts, first, 1_500);
        wait_for_all(&hosts, |it| it.in_force == DEFAULT_MAX_DEADTIME);
        let successor = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        assert_ne!(successor, first);
        let why = pbxctl(&hosts, successor, &["why"]).unwrap();
        why.assert(0, &["Find what paused", "8 days"]);

        (0..HOSTS).for_each(|index| hosts.crash(index).unwrap());
        // Until the kernel drops the last heartbeats, which wait for ARP and tell of the late beats.
        sleep(Duration::from_secs(4));
        (0..HOSTS).for_each(|index| hosts.boot(index).unwrap());
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        wait_for_all(&hosts, |it| it.cause == "Pause");
        let (asterisk, phones) = (hosts.asterisk(active).unwrap(), phones(&hosts));
        let talks = phones.begin().unwrap();
        pause(&hosts, active, 1_500);
        assert_went_on(&hosts, active, &asterisk, &talks);
    }

    #[test]
    fn a_slow_link_lengthens_the_deadtime_and_is_no_problem() {
        // Before any host is active, or its first delayed beat would be the cause.
        let hosts = BareHosts::start_with(adaptive("slowLink")).unwrap();
        let [own, peers @ ..] = [0, 1, 2].map(|index| hosts.host(index).address);
        let (namespace, delay) = (hosts.host(0).path(), Duration::from_millis(200));
        let _slow = SlowPath::begin(&namespace, own, &peers, HEARTBEAT_PORT, delay).unwrap();
        wait_for_all(&hosts, |it| it.cause == "SlowLink");
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        assert_eq!(hosts.report(active).unwrap().problems, []);
    }
}
