//! One server is left, and a person tells it to serve.

mod extended {
    use std::net::SocketAddrV4;
    use std::time::Duration;

    use pbx_crds::cluster::{FailoverSpec, OnQuorumLoss};
    use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, wait_for_other};
    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::pbxctl;
    use pbx_tests::phone::Phone;
    use rustix::process::Signal;

    const TIMEOUT: Duration = Duration::from_secs(40);
    const DIALPLAN: &str = "[default]\nexten => 10,1,Answer()\n same => n,Wait(600)\n";

    const PHONES: [&str; 4] = ["100", "101", "102", "103"];

    fn phone_sections(name: &str) -> String {
        format!("[{name}]\ntype=endpoint\naors={name}\n[{name}]\ntype=aor\nmax_contacts=1\n")
    }

    /// Returns the active too.
    fn start(name: &str, count: u8, on_quorum_loss: OnQuorumLoss) -> (BareHosts, usize) {
        let hosts = BareHosts::start_with(BareSettings {
            failover: FailoverSpec {
                on_quorum_loss,
                ..FailoverSpec::default()
            },
            clients: 1,
            has_vip: true,
            files: vec![
                ("extensions.conf".into(), DIALPLAN.into()),
                ("phones.conf".into(), PHONES.map(phone_sections).concat()),
            ],
            ..BareSettings::plain(name, count)
        })
        .unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        (hosts, active)
    }

    fn call(hosts: &BareHosts) -> Call {
        let (phone, mut call) = (hosts.host(hosts.count()), None);
        wait_until("an answer", TIMEOUT, || {
            call = Call::begin(&phone.path(), phone.address, PBX, "10").ok();
            Ok(call.is_some())
        })
        .unwrap();
        call.unwrap()
    }

    fn wait_problem(hosts: &BareHosts, index: usize, part: &str) {
        wait_until(part, TIMEOUT, || {
            let report = hosts
                .report(index)
                .ok()
                .filter(|it| it.detail != "Starting");
            Ok(report
                .and_then(|it| it.problem)
                .is_some_and(|it| it.message.contains(part)))
        })
        .unwrap();
    }

    fn force(hosts: &BareHosts, index: usize) {
        wait_problem(hosts, index, "pbxctl force");
        pbxctl(hosts, index, &["status"])
            .unwrap()
            .assert(4, &["pbxctl force"]);
        pbxctl(hosts, index, &["force", "--yes"])
            .unwrap()
            .assert(0, &["serves without a majority"]);
        wait_problem(hosts, index, "was told to serve");
    }

    #[test]
    fn the_active_keeps_its_call_and_serves_until_a_reboot() {
        let (hosts, last) = start("lastA", 3, OnQuorumLoss::Demote);
        hosts.console(last, "database put made before 1").unwrap();
        let (first, asterisk) = (call(&hosts), hosts.asterisk(last).unwrap().pid);
        for step in [1, 2] {
            hosts.crash((last + step) % 3).unwrap();
        }
        force(&hosts, last);
        first.hang_up().unwrap();
        assert_eq!(hosts.asterisk(last).unwrap().pid, asterisk);
        hosts.kill_asterisk(last).unwrap();
        call(&hosts).hang_up().unwrap();
        hosts.sidecar(last).unwrap().signal(Signal::KILL).unwrap();
        std::thread::sleep(Duration::from_secs(2));
        call(&hosts).hang_up().unwrap();

        hosts.crash(last).unwrap();
        hosts.boot(last).unwrap();
        wait_problem(&hosts, last, "pbxctl force");
        let asked = pbxctl(&hosts, last, &["force"]).unwrap();
        asked.assert(1, &["The data of", " ago)", "add --yes"]);
        force(&hosts, last);
        call(&hosts).hang_up().unwrap();
    }

    #[test]
    fn a_standby_serves_and_the_returning_servers_follow_it() {
        let (hosts, active) = start("lastS", 3, OnQuorumLoss::Demote);
        let [last, other] = [1, 2].map(|it| (active + it) % 3);
        pbxctl(&hosts, last, &["force", "--yes"])
            .unwrap()
            .assert(1, &["is active"]);
        hosts.host(last).cut().unwrap();
        hosts
            .console(active, "database put made elsewhere 1")
            .unwrap();
        let has = |index, key| {
            hosts
                .console(index, "database show made")
                .is_ok_and(|it| it.contains(key))
        };
        wait_until("the copy", TIMEOUT, || Ok(has(other, "elsewhere"))).unwrap();
        for index in [other, active] {
            hosts.crash(index).unwrap();
        }
        hosts.host(last).heal().unwrap();
        wait_problem(&hosts, last, "pbxctl force");
        pbxctl(&hosts, last, &["force"])
            .unwrap()
            .assert(1, &["Make sure", "s ago", "--yes"]);
        force(&hosts, last);
        let first = call(&hosts);
        hosts.console(last, "database put made alone 1").unwrap();
        assert!(
            hosts
                .metrics(last)
                .unwrap()
                .contains("pbxha_without_quorum 1")
        );

        for index in [other, active] {
            hosts.boot(index).unwrap();
        }
        assert_eq!(hosts.wait_healthy(TIMEOUT).unwrap(), last);
        hosts
            .wait_metrics(&["pbxha_without_quorum 0"], TIMEOUT)
            .unwrap();
        wait_until("both keys on all hosts", TIMEOUT, || {
            Ok((0..3).all(|it| has(it, "elsewhere") && has(it, "alone")))
        })
        .unwrap();
        first.hang_up().unwrap();
    }

    #[test]
    fn the_word_lapses_while_the_sidecar_is_stopped_or_frozen() {
        let lapse = |name: &str, is_frozen: bool| {
            let (hosts, active) = start(name, 3, OnQuorumLoss::Demote);
            let [last, other] = [1, 2].map(|it| (active + it) % 3);
            hosts.console(active, "database put made before 1").unwrap();
            for index in [other, active] {
                hosts.crash(index).unwrap();
            }
            force(&hosts, last);
            let sidecar = hosts.sidecar(last).unwrap();
            if is_frozen {
                sidecar.signal(Signal::STOP).unwrap();
            } else {
                hosts.shut_down(last).unwrap();
            }
            hosts.host(last).silence().unwrap();
            for index in [other, active] {
                hosts.boot(index).unwrap();
            }
            std::thread::sleep(Duration::from_secs(61));
            let kept = call(&hosts);
            if is_frozen {
                sidecar.signal(Signal::CONT).unwrap();
            } else {
                hosts.upgrade(last).unwrap();
            }
            wait_problem(&hosts, last, "that has lapsed");
            // Longer than a forced server listens.
            std::thread::sleep(Duration::from_secs(5));
            assert!(!hosts.actives().contains(&last));
            hosts.host(last).unsilence().unwrap();
            assert_ne!(hosts.wait_healthy(TIMEOUT).unwrap(), last);
            kept.hang_up().unwrap();
        };
        std::thread::scope(|scope| {
            scope.spawn(|| lapse("lapseF", true));
            lapse("lapseS", false);
        });
    }

    #[test]
    fn after_a_mistaken_force_no_registration_is_lost_and_the_history_names_it() {
        let (hosts, first) = start("mistake", 3, OnQuorumLoss::Demote);
        let forced = (first + 1) % 3;
        hosts.console(first, "database put made before 1").unwrap();
        let client = hosts.host(hosts.count());
        let phone = Phone::start(&client.path(), client.address, "100").unwrap();
        let register = |name, seconds| phone.register_as(name, PBX, seconds).unwrap();
        register("100", 600);
        register("101", 600);
        hosts.wait_metrics(&["pbxha_phones 2"], TIMEOUT).unwrap();
        hosts.host(forced).silence().unwrap();
        force(&hosts, forced);
        register("101", 0);
        register("102", 600);
        let cut_off = hosts.host(forced);
        let own = SocketAddrV4::new(cut_off.address, 5099);
        let near = Phone::start_at(&cut_off.path(), own, "103").unwrap();
        wait_until("the forced server to take a phone", TIMEOUT, || {
            Ok(near.register(hosts.sip(forced), 600).is_ok())
        })
        .unwrap();
        let report = hosts.report(forced).unwrap();
        let has = |reason| report.problem_of(&reason).is_some();
        assert!(
            has(pbx_crds::Reason::Forced) && !has(pbx_crds::Reason::WithoutQuorum),
            "{report:?}"
        );
        let epoch = hosts.report(forced).unwrap().epoch.to_string();
        // A split of less than two seconds counts as an ordinary failover.
        std::thread::sleep(Duration::from_secs(3));
        cut_off.unsilence().unwrap();
        // The third server may take over at that moment, and then both lose.
        assert_ne!(hosts.wait_healthy(TIMEOUT).unwrap(), first);
        wait_until("the contacts of both sides on all hosts", TIMEOUT, || {
            Ok((0..3).all(|index| {
                let shown = hosts
                    .console(index, "database show registrar")
                    .unwrap_or_default();
                PHONES.map(|name| shown.contains(&format!("/{name};@")))
                    == [true, false, true, true]
            }))
        })
        .unwrap();
        let history = pbxctl(&hosts, first, &["history"]).unwrap();
        history.assert(0, &["a person forced it"]);
        let why = pbxctl(&hosts, forced, &["why", &epoch]).unwrap();
        why.assert(0, &["pbxctl force", "had served all the time"]);
    }

    #[test]
    fn two_servers_need_a_person_only_when_the_actives_machine_is_lost() {
        let (hosts, first) = start("pair", 2, OnQuorumLoss::Continue);
        hosts.kill_asterisk(first).unwrap();
        let second = wait_for_other(&hosts, first, TIMEOUT).unwrap();
        hosts.wait_healthy(TIMEOUT).unwrap();
        let kept = call(&hosts);
        hosts.crash(first).unwrap();
        wait_problem(&hosts, second, "without a quorum");
        kept.hang_up().unwrap();
        hosts.boot(first).unwrap();
        assert_eq!(hosts.wait_healthy(TIMEOUT).unwrap(), second);
        hosts.crash(second).unwrap();
        force(&hosts, first);
        call(&hosts).hang_up().unwrap();

        let epoch = hosts.report(first).unwrap().epoch;
        hosts.shut_down(first).unwrap();
        hosts.upgrade(first).unwrap();
        call(&hosts).hang_up().unwrap();
        assert!(hosts.report(first).unwrap().epoch > epoch);
    }
}
