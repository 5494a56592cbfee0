//! A problem ends when its cause has gone, without a restart of the sidecar.

mod extended {
    use std::fs;

    use pbx_tests::bare_hosts::{BareHosts, BareSettings, VIP};
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::pbxctl;
    use pbx_tests::netns::HOST_LINK;
    use pbx_tests::progress::output_of;

    use crate::status::TIMEOUT;

    const DIALPLAN: &str = "[default]\nexten => 100,1,Answer()\n";
    const MODULES: &str = include_str!("../../../../docker/asterisk-modules.conf");
    /// No host has this address.
    const UNBINDABLE: &str = "[other]\ntype=transport\nprotocol=udp\nbind=192.0.2.1:5062\n";

    fn prepare(name: &str, has_vip: bool, changed: &[(&str, &str)]) -> BareHosts {
        let files = [("extensions.conf", DIALPLAN), ("phones.conf", "")];
        let files = files.iter().chain(changed);
        BareHosts::prepare_with(BareSettings {
            has_vip,
            files: files.map(|&(it, text)| (it.into(), text.into())).collect(),
            ..BareSettings::plain(name, 3)
        })
        .unwrap()
    }

    fn boot(hosts: &BareHosts) {
        (0..hosts.count()).for_each(|index| hosts.boot(index).unwrap());
    }

    fn write(hosts: &BareHosts, name: &str, text: &str) {
        (0..hosts.count()).for_each(|index| hosts.write_file(index, name, text).unwrap());
    }

    /// Waits until `holds` of the reasons that the hosts give.
    fn wait_reasons(hosts: &BareHosts, what: &str, holds: impl Fn(&[Option<String>]) -> bool) {
        let mut last = Vec::new();
        let waited = wait_until(what, TIMEOUT, || {
            let reports = (0..hosts.count()).map(|index| hosts.report(index).ok());
            let reason = |report: Option<pbx_crds::report::Report>| match report {
                Some(report) => report.problem.map(|it| it.reason.into()),
                None => Some("no answer".into()),
            };
            last = reports.map(reason).collect();
            Ok(holds(&last))
        });
        assert!(waited.is_ok(), "waited in vain for {what}: {last:?}");
    }

    fn assert_ends(hosts: &BareHosts, reason: &str, mend: impl FnOnce()) {
        wait_reasons(hosts, reason, |all| {
            all.iter().flatten().any(|it| it == reason)
        });
        mend();
        wait_reasons(hosts, &format!("the end of {reason}"), |all| {
            all.iter().all(Option::is_none)
        });
        hosts.wait_healthy(TIMEOUT).unwrap();
    }

    #[test]
    fn problems_of_the_files_end_when_those_are_corrected() {
        let typo = format!("{DIALPLAN}exten => 101,Answer()\n");
        let modules = format!("{MODULES}require = app_absent.so\n");
        let changed = [
            ("modules.conf", &*modules),
            ("phones.conf", UNBINDABLE),
            ("extensions.conf", &*typo),
        ];
        let hosts = prepare("endfile", false, &changed);
        boot(&hosts);
        // Each hides the next.
        let corrections = [
            ("AsteriskCrashLoop", "modules.conf", MODULES),
            ("SipMissing", "phones.conf", ""),
        ];
        for (reason, name, text) in corrections {
            let has = |all: &[Option<String>]| all.iter().flatten().any(|it| it == reason);
            wait_reasons(&hosts, reason, has);
            write(&hosts, name, text);
            wait_reasons(&hosts, &format!("the end of {reason}"), |all| !has(all));
        }
        let correct = || write(&hosts, "extensions.conf", DIALPLAN);
        assert_ends(&hosts, "ConfigIgnored", correct);
        write(&hosts, "phones.conf", "[100\n");
        assert_ends(&hosts, "ConfigInvalid", || write(&hosts, "phones.conf", ""));
    }

    #[test]
    fn problems_of_the_network_end_when_that_is_repaired() {
        let hosts = prepare("endnet", true, &[]);
        boot(&hosts);
        // An active that is left alone says `Suspended` until `failover.suspendLimit` has passed.
        for (offset, reason) in [(0, "Suspended"), (1, "HearsNobody")] {
            let active = hosts.wait_healthy(TIMEOUT).unwrap();
            // The other standby goes before the active, so that nobody takes over.
            let others = [1, 2].map(|step| (active + offset + step) % hosts.count());
            for index in others {
                hosts.crash(index).unwrap();
            }
            assert_ends(&hosts, reason, || {
                for index in others {
                    hosts.boot(index).unwrap();
                }
            });
        }

        let standby = (hosts.wait_healthy(TIMEOUT).unwrap() + 1) % hosts.count();
        let (host, key) = (hosts.host(standby), hosts.folder(standby).join("key"));
        host.cut().unwrap();
        assert_ends(&hosts, "LinkDown", || host.heal().unwrap());

        let ip = |words: &str| {
            output_of(host.command("ip").args(words.split(' '))).unwrap();
        };
        ip(&format!("link set {HOST_LINK} name other"));
        assert_ends(&hosts, "LinkMissing", || {
            ip(&format!("link set other name {HOST_LINK}"));
        });

        let own = |prefix| format!("{}/{prefix} dev {HOST_LINK}", host.address);
        ip(&format!("addr add {}", own(32)));
        ip(&format!("addr del {}", own(24)));
        assert_ends(&hosts, "AddressNotOnLink", || {
            ip(&format!("addr add {}", own(24)));
        });

        let right = fs::read(&key).unwrap();
        let restart_with = |bytes: &[u8]| {
            hosts.crash(standby).unwrap();
            fs::write(&key, bytes).unwrap();
            hosts.boot(standby).unwrap();
        };
        restart_with(&[0x33; 32]);
        assert_ends(&hosts, "HeartbeatKeyDiffers", || restart_with(&right));
    }

    #[test]
    fn unfenced_ports_and_an_unreadable_pin_end_when_those_are_corrected() {
        let fence = "network: {fence: {ports: [{port: 5060}, {port: 10000, endPort: 10101}]}}\n";
        let rtp = |end| format!("[general]\nrtpstart=10000\nrtpend={end}\n");
        let voicemail = "[general]\npasswordlocation=spooldir\n[default]\n100 => 1234,Ann\n";
        let hosts = BareHosts::start_with(BareSettings {
            sections: vec![fence.into(); 3],
            files: vec![
                ("rtp.conf".into(), rtp(10_200)),
                ("voicemail.conf".into(), voicemail.into()),
            ],
            ..BareSettings::plain("endpin", 3)
        })
        .unwrap();
        assert_ends(&hosts, "PortsNotFenced", || {
            write(&hosts, "rtp.conf", &rtp(10_100));
        });

        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let pin = hosts.voicemail(active).join("default/100/secret.conf");
        fs::create_dir_all(&pin).unwrap();
        assert_ends(&hosts, "PinNotApplied", || fs::remove_dir(&pin).unwrap());
    }

    /// Linux limits the ICMP errors that tell a closed port from a blocked one.
    #[test]
    fn checks_in_quick_succession_find_no_firewall_where_there_is_none() {
        let second = format!("[second]\ntype=transport\nprotocol=udp\nbind={VIP}:5062\n");
        let hosts = prepare("endicmp", true, &[("phones.conf", &second)]);
        boot(&hosts);
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        for _ in 0..16 {
            let said = pbxctl(&hosts, active, &["check"]).unwrap().output;
            assert!(!said.contains("firewall blocks"), "{said}");
        }
    }

    mod slow {
        use std::os::unix::fs::symlink;
        use std::time::Duration;

        use super::*;

        #[test]
        fn notices_of_a_refused_link_and_of_a_deleted_astdb_end_by_themselves() {
            let hosts = BareHosts::start("endtime", 3).unwrap();
            let active = hosts.wait_healthy(TIMEOUT).unwrap();
            let standby = (active + 1) % hosts.count();
            hosts.console(active, "database put CF 100 200").unwrap();
            wait_until("a copy", TIMEOUT, || {
                Ok(hosts.console(standby, "database show CF")?.contains("200"))
            })
            .unwrap();
            hosts.shut_down(standby).unwrap();
            fs::remove_file(hosts.astdb(standby)).unwrap();
            hosts.boot(standby).unwrap();

            // Asterisk has another root folder here, so only a relative link is followed.
            let link = hosts.voicemail(active).join("default/666");
            fs::create_dir_all(link.parent().unwrap()).unwrap();
            let up = "../".repeat(link.components().count());
            symlink(format!("{up}{}", hosts.folder(active).display()), &link).unwrap();
            wait_reasons(&hosts, "both notices", |all| {
                [active, standby].map(|index| all[index].as_deref())
                    == [Some("PathRefused"), Some("DataReset")]
            });
            fs::remove_file(link).unwrap();
            wait_until("their end", Duration::from_mins(12), || {
                std::thread::sleep(Duration::from_secs(5));
                Ok(hosts
                    .report(active)?
                    .problem
                    .or(hosts.report(standby)?.problem)
                    .is_none())
            })
            .unwrap();
        }
    }
}
