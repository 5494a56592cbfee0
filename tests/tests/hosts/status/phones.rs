//! Green means that a phone gets through.

mod extended {
    use std::os::unix::fs::PermissionsExt as _;
    use std::time::{Duration, Instant};

    use pbx_crds::Reason;
    use pbx_tests::bare_hosts::{
        BareHosts, BareSettings, begin_calls, end_calls, settings, wait_for_other,
    };
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::{healthy, pbxctl};
    use pbx_tests::provider::Provider;
    use pbx_tests::site::Site as _;

    use super::super::TIMEOUT;

    fn wait_problem(hosts: &BareHosts, index: usize, reason: &Reason, words: &str) {
        wait_until(&format!("{reason} with {words:?}"), 2 * TIMEOUT, || {
            let problems = hosts.report(index).map_or_default(|it| it.problems);
            Ok(problems
                .iter()
                .any(|it| it.reason == *reason && it.message.contains(words)))
        })
        .unwrap();
        assert_eq!(
            hosts
                .metric(index, &format!("pbxha_problem{{reason=\"{reason}\"}}"))
                .ok(),
            Some(1.0)
        );
    }

    fn write_everywhere(hosts: &BareHosts, name: &str, text: &str) {
        (0..hosts.count()).for_each(|index| hosts.write_file(index, name, text).unwrap());
    }

    #[test]
    fn files_without_sip_are_refused_also_by_a_node_that_starts_with_them() {
        let mut with_trunk = settings("nosip");
        with_trunk.files.push((
            "iax.conf".into(),
            "[general]\n[branch]\ntype=friend\nsecret=made-up\n".into(),
        ));
        let hosts = BareHosts::start_with(with_trunk).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        write_everywhere(&hosts, "pjsip.conf", "");
        wait_problem(
            &hosts,
            active,
            &Reason::ConfigRejected,
            "pjsip.conf is missing",
        );
        assert_eq!(end_calls(begin_calls(&hosts, active, 1).unwrap()), 0);

        let standby = (active + 1) % 3;
        hosts.crash(standby).unwrap();
        hosts.boot(standby).unwrap();
        wait_problem(
            &hosts,
            standby,
            &Reason::ConfigRejected,
            "last good configuration",
        );
        hosts.wait_healthy(TIMEOUT).unwrap();
        hosts
            .request_switchover(active, &format!("pbx-{standby} Immediate"))
            .unwrap();
        assert_eq!(wait_for_other(&hosts, active, TIMEOUT).unwrap(), standby);
        assert_eq!(end_calls(begin_calls(&hosts, standby, 1).unwrap()), 0);
    }

    #[test]
    fn a_new_cluster_without_a_listener_does_not_serve_until_it_has_one_of_any_kind() {
        let files = vec![("pjsip.conf".into(), String::new())];
        let hosts = BareHosts::start_with(BareSettings {
            files,
            ..settings("nolisten")
        })
        .unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        wait_problem(&hosts, active, &Reason::NoListener, "type = transport");
        assert_eq!(hosts.metric(active, "pbxha_answering").ok(), Some(0.0));
        pbxctl(&hosts, active, &["status"])
            .unwrap()
            .assert(4, &["NOT SERVING", "NoListener"]);

        write_everywhere(
            &hosts,
            "iax.conf",
            "[general]\n[100]\ntype=friend\nhost=dynamic\nsecret=made-up\n",
        );
        wait_until("an active that answers", TIMEOUT, || {
            Ok((0..3).any(|index| hosts.metric(index, "pbxha_answering").ok() == Some(1.0)))
        })
        .unwrap();
        pbxctl(&hosts, active, &["status", "--wait"])
            .unwrap()
            .assert(0, &[]);
    }

    #[test]
    fn a_refused_trunk_is_one_warning_after_a_minute_that_can_be_acknowledged_and_holds_up_no_move()
    {
        let mut settings = settings("trunkdown");
        settings.files.push(("phones.conf".into(), String::new()));
        let hosts = BareHosts::start_with(settings).unwrap();
        let provider = Provider::start(hosts.host(3)).unwrap();
        provider.set_refusing(true);
        let address = hosts.host(3).address;
        let trunk = format!(
            "[acme]\ntype=auth\nusername=office\npassword=made-up\n[acme]\ntype=registration\noutbound_auth=acme\nserver_uri=sip:{address}\nclient_uri=sip:office@{address}\n"
        );
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        write_everywhere(&hosts, "phones.conf", &trunk);
        wait_until("a registration", TIMEOUT, || Ok(provider.requests() > 0)).unwrap();
        let refused_at = Instant::now();
        wait_problem(
            &hosts,
            active,
            &Reason::TrunksDown,
            "not registered for over a minute: acme",
        );
        let took = refused_at.elapsed();
        assert!(
            Duration::from_secs(55) < took && took < Duration::from_secs(90),
            "{took:?}"
        );
        let status = |words: &[&str]| pbxctl(&hosts, active, words).unwrap();
        status(&["status"]).assert(3, &["Phones: 0 registered.", "Trunks: 1 not registered."]);
        let problems = status(&["status", "-o", "json"]).json().unwrap()["problems"].clone();
        assert_eq!(problems.as_array().unwrap().len(), 1, "{problems}");

        let problem = hosts.report(active).unwrap().problem.unwrap();
        write_everywhere(
            &hosts,
            pbx_crds::acknowledged::FILE,
            &pbx_crds::acknowledged::line_of(&problem),
        );
        healthy(|| status(&["status"])).assert(0, &["Acknowledged"]);
        assert!(!hosts.metrics(active).unwrap().contains("TrunksDown"));
        status(&["switchover", "--yes"]).assert(0, &[]);
    }

    #[test]
    fn a_script_that_cannot_start_is_named_with_the_cause() {
        let hosts = BareHosts::start_with(settings("shebang")).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let scripts = [
            ("good", "#!/bin/sh\n"),
            ("ruby", "#!/usr/bin/env -S no-ruby -w\n"),
            ("dos", "#!/bin/sh\r\n"),
        ];
        let mut dialplan = hosts.read_file("extensions.conf").unwrap();
        for (name, text) in scripts {
            let path = hosts
                .folder(active)
                .join("root/var/lib/asterisk")
                .join(name);
            std::fs::write(&path, text).unwrap();
            std::fs::set_permissions(path, std::fs::Permissions::from_mode(0o755)).unwrap();
            dialplan = dialplan + "exten => " + name + ",1,AGI(/var/lib/asterisk/" + name + ")\n";
        }
        write_everywhere(&hosts, "extensions.conf", &dialplan);
        wait_problem(
            &hosts,
            active,
            &Reason::AsteriskIncomplete,
            "ruby cannot start, since there is no no-ruby",
        );
        let missing = hosts.report(active).unwrap().asterisk.missing;
        assert!(
            missing.len() == 2
                && missing
                    .concat()
                    .contains("dos cannot start, since it has the line ends of Windows"),
            "{missing:?}"
        );
    }

    #[test]
    fn the_manuals_sip_trace_has_the_phones_and_none_of_the_probes() {
        let manual = include_str!("../../../../docs/troubleshooting.md");
        let mut lines = manual
            .lines()
            .filter_map(|line| line.trim().strip_prefix("pjsip set logger host"));
        let command = format!("pjsip set logger host{}", lines.next().unwrap());
        let hosts = BareHosts::start_with(settings("trace")).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let trace = |command: &str, name: &str| {
            hosts.console(active, command).unwrap();
            hosts
                .console(
                    active,
                    &format!("pjsip set logger pcap /var/lib/asterisk/{name}"),
                )
                .unwrap();
            end_calls(begin_calls(&hosts, active, 1).unwrap());
            std::thread::sleep(Duration::from_secs(3));
            hosts.console(active, "pjsip set logger off").unwrap();
            let bytes = std::fs::read(
                hosts
                    .folder(active)
                    .join("root/var/lib/asterisk")
                    .join(name),
            )
            .unwrap();
            let text = String::from_utf8_lossy(&bytes);
            (
                text.contains("INVITE sip:100"),
                text.contains("pbx-ha.invalid"),
            )
        };
        assert_eq!(trace("pjsip set logger on", "all"), (true, true));
        assert_eq!(trace(&command, "phones"), (true, false));
    }
}
