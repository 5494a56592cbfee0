//! A promoted Asterisk is compared with a plain one that is started on the same files and data.

mod extended {
    use std::collections::BTreeMap;
    use std::net::{Ipv4Addr, SocketAddrV4};
    use std::time::{Duration, Instant};

    use anyhow::Result;
    use pbx_tests::bare_hosts::{BareHosts, BareSettings, ONE_VOICEMAIL, VIP, wait_for_other};
    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::plain_asterisk::PlainAsterisk;
    use pbx_tests::provider::Provider;

    const TIMEOUT: Duration = Duration::from_secs(40);
    /// Less than a standby needs for anything by a timer: ten seconds for an IAX peer, and for qualifying before.
    const SOON: Duration = Duration::from_secs(4);
    const BRANCH: usize = 3;
    const CONTROL: usize = 4;
    const DIALPLAN: &str = "\
[globals]
NIGHT=${DB(office/night)}
MENU=menu-${NIGHT}
MAIN=${IF(${ISNULL(${DB(office/main)})}?500:${DB(office/main)})}
GREETING=usual
KEEP=${IF($[\"${KEEP}\" = \"\"]?day:${KEEP})}
[default]
include => mode-${DB(office/mode)}
ignorepat => 9${DB(office/night)}
exten => 100,1,ExecIf($[\"${MENU}\" = \"menu-1\"]?Answer():Busy())
 same => n,Wait(9)
exten => 5${DB(office/night)}0,1,Answer()
 same => n,Wait(9)
exten => 200,hint,Custom:lamp${DB(office/night)}
exten => _71X,hint,${DB(desk/${EXTEN})}
exten => 300,1,ExecIf($[\"${GREETING}\" = \"snow\"]?Answer():Busy())
 same => n,Wait(9)
[mode-]
exten => 601,1,Answer()
 same => n,Wait(9)
[mode-holiday]
exten => 602,1,Answer()
 same => n,Wait(9)
";
    const IAX: &str = "[general]\nbindaddr=198.18.65.200\n[branch]\ntype=friend\nhost=dynamic\nsecret=sample\n\
                       [carrier]\ntype=peer\nhost=198.18.65.4\nqualify=yes\nqualifyfreqnotok=600000\n";
    const CALENDAR: &str =
        "[boss]\ntype=ical\nurl=http://127.0.0.1:9/boss.ics\nchannel=Local/100@default\napp=Wait\n";
    const QUEUES: &str = "[general]\n[sales]\nmember => Local/1@default\nmember => Local/2@default\nmember => Local/710@default,0,Desk,hint:710@default\n";
    const LISTS: [&str; 5] = [
        "calendar show calendar boss",
        "dialplan show default",
        "dialplan show globals",
        "iax2 show peers",
        "queue show",
    ];
    const NUMBERS: [&str; 6] = ["100", "300", "50", "510", "601", "602"];

    fn files() -> Vec<(String, String)> {
        let modules = format!(
            "{ONE_VOICEMAIL}preload=func_db.so\npreload=func_logic.so\nnoload=pbx_ael.so\nnoload=pbx_lua.so\n"
        );
        let files = [
            ("extensions.conf", DIALPLAN),
            ("iax.conf", IAX),
            ("calendar.conf", CALENDAR),
            ("queues.conf", QUEUES),
            ("modules.conf", &modules),
        ];
        files.map(|(name, text)| (name.into(), text.into())).into()
    }

    /// The same on all hosts, so that a standby's trial counts for the active.
    fn pjsip(bind: Ipv4Addr) -> (String, String) {
        let text =
            format!("[udp]\ntype=transport\nbind={bind}\n[anonymous]\ntype=endpoint\nallow=ulaw\n");
        ("pjsip.conf".into(), text)
    }

    fn start(name: &str, files: Vec<(String, String)>) -> (BareHosts, usize) {
        let hosts = BareHosts::start_with(BareSettings {
            has_vip: true,
            clients: 2,
            files,
            ..BareSettings::plain(name, 3)
        });
        let hosts = hosts.unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        (hosts, active)
    }

    fn plain(
        hosts: &BareHosts,
        at: usize,
        files: Vec<(String, String)>,
        astdb: Option<Vec<u8>>,
    ) -> PlainAsterisk {
        let files = files
            .into_iter()
            .map(|(name, text)| (format!("etc/asterisk/{name}"), text.into_bytes()));
        let astdb = astdb.map(|it| ("var/lib/asterisk/astdb.sqlite3".into(), it));
        let folder = hosts.folder(0).with_file_name(format!("plain-{at}"));
        let asterisk = PlainAsterisk::start(
            hosts.host(at),
            &folder,
            &files.chain(astdb).collect::<Vec<_>>(),
        )
        .unwrap();
        wait_until("a plain Asterisk", TIMEOUT, || {
            Ok(asterisk.console("core waitfullybooted").is_ok())
        })
        .unwrap();
        asterisk
    }

    fn is_answered(hosts: &BareHosts, address: Ipv4Addr, number: &str) -> bool {
        let (client, target) = (hosts.host(BRANCH), SocketAddrV4::new(address, 5060));
        let call = Call::begin_with_audio(&client.path(), client.address, target, number);
        call.and_then(Call::hang_up).is_ok()
    }

    /// Without what must differ: the order of globals, `DB_RESULT` that a load leaves among them, times of round trips, and times since a login.
    fn lists(console: impl Fn(&str) -> Result<String>) -> BTreeMap<&'static str, Vec<String>> {
        let list = |command| {
            let text = console(command).unwrap();
            let stable = |line: &str| {
                let ends = [" OK (", "(login was"]
                    .into_iter()
                    .filter_map(|it| line.find(it));
                line[..ends.min().unwrap_or(line.len())].to_owned()
            };
            let lines = text
                .lines()
                .filter(|it| !it.contains("DB_RESULT=") && !it.contains(" variable(s)"));
            let mut lines: Vec<_> = lines.map(stable).collect();
            lines.sort();
            (command, lines)
        };
        LISTS.map(list).into()
    }

    fn wait_printed(hosts: &BareHosts, at: usize, command: &str, text: &str, limit: Duration) {
        let found = wait_until(text, limit, || {
            Ok(hosts.console(at, command)?.contains(text))
        });
        assert!(found.is_ok(), "{text}: {:?}", hosts.console(at, command));
    }

    #[test]
    fn after_a_crash_lists_and_routes_are_those_of_a_restarted_asterisk() {
        let (hosts, first) = start("same", files());
        let of_branch = vec![(
            "iax.conf".into(),
            format!("[general]\nregister => branch:sample@{VIP}\n"),
        )];
        let _branch = plain(&hosts, BRANCH, of_branch, None);
        wait_printed(
            &hosts,
            first,
            "database show IAX/Registry",
            "198.18.65.4",
            TIMEOUT,
        );
        for key in ["night 1", "main 510", "mode holiday"] {
            hosts
                .console(first, &format!("database put office {key}"))
                .unwrap();
        }
        hosts
            .console(first, "database put desk 710 Custom:desk")
            .unwrap();
        let mut differences = Vec::new();
        for standby in (0..3).filter(|it| *it != first) {
            wait_printed(
                &hosts,
                standby,
                "database show desk",
                "Custom:desk",
                TIMEOUT,
            );
            if hosts
                .console(standby, LISTS[0])
                .unwrap()
                .contains("Local/100")
            {
                differences.push("a standby places reminders".to_owned());
            }
        }
        hosts.wait_healthy(TIMEOUT).unwrap();
        let mut of_control = files();
        of_control.push(pjsip(Ipv4Addr::UNSPECIFIED));
        of_control.push(("iax.conf".into(), IAX.replace("198.18.65.200", "0.0.0.0")));
        let control = plain(
            &hosts,
            CONTROL,
            of_control,
            Some(std::fs::read(hosts.astdb(first)).unwrap()),
        );
        wait_until("the carrier", TIMEOUT, || {
            Ok(control.console(LISTS[3])?.contains(" OK ("))
        })
        .unwrap();
        let expected = lists(|it| control.console(it));
        let routes = |address| {
            NUMBERS
                .into_iter()
                .filter(|it| is_answered(&hosts, address, it))
                .collect::<Vec<_>>()
        };
        assert_eq!(routes(hosts.host(CONTROL).address), ["100", "510", "602"]);

        hosts.kill_asterisk(first).unwrap();
        let second = wait_for_other(&hosts, first, TIMEOUT).unwrap();
        let (promoted_at, answered) = (Instant::now(), routes(VIP));
        if answered != ["100", "510", "602"] {
            differences.push(format!("the first calls are answered at {answered:?}"));
        }
        let mut found = BTreeMap::new();
        let _ = wait_until(
            "the same lists",
            SOON.saturating_sub(promoted_at.elapsed()),
            || {
                found = lists(|it| hosts.console(second, it));
                Ok(found == expected)
            },
        );
        for command in LISTS.into_iter().filter(|it| found[it] != expected[it]) {
            let own: Vec<_> = found[command]
                .iter()
                .filter(|it| !expected[command].contains(it))
                .collect();
            differences.push(format!(
                "{command} has {own:?} in the place of {:?}",
                expected[command]
            ));
        }
        assert!(differences.is_empty(), "{differences:#?}");
    }

    #[test]
    fn a_move_carries_no_value_of_the_files_and_a_promotion_reads_other_folders_again() {
        let dialplan = "[globals]\n#tryinclude /var/lib/asterisk/site.conf\nFORWARD=${DB(office/forward)}\n[default]\n";
        let files = [
            files(),
            vec![pjsip(VIP), ("extensions.conf".into(), dialplan.into())],
        ]
        .concat();
        let hosts = BareHosts::prepare_with(BareSettings {
            has_vip: true,
            files,
            ..BareSettings::plain("sites", 3)
        });
        let hosts = hosts.unwrap();
        let write_sites = |list: &str| {
            for at in 0..3 {
                let path = hosts.astdb(at).with_file_name("site.conf");
                std::fs::write(path, format!("SITE=s{at}\nLIST={list}\n")).unwrap();
            }
        };
        write_sites("old");
        (0..3).for_each(|at| hosts.boot(at).unwrap());
        let first = hosts.wait_healthy(TIMEOUT).unwrap();
        write_sites("new");
        for command in [
            "database put office forward 555",
            "dialplan set global OWN kept",
        ] {
            hosts.console(first, command).unwrap();
        }
        hosts.request_switchover(first, "any Immediate").unwrap();
        let second = wait_for_other(&hosts, first, TIMEOUT).unwrap();
        for text in [
            "LIST=new",
            &format!("SITE=s{second}"),
            "FORWARD=555",
            "OWN=kept",
        ] {
            wait_printed(&hosts, second, LISTS[2], text, TIMEOUT);
        }
    }

    #[test]
    fn a_planned_move_carries_globals_and_pauses_and_the_other_standby_forgets_them() {
        let (hosts, first) = start("carried", [files(), vec![pjsip(VIP)]].concat());
        for command in [
            "dialplan set global GREETING snow",
            "dialplan set global NIGHT by-hand",
            "dialplan set global KEEP night",
            "dialplan set global NEW \"a=b, c\"",
            "queue pause member Local/2@default queue sales reason lunch",
            "database put office main 777",
        ] {
            hosts.console(first, command).unwrap();
        }
        hosts.request_switchover(first, "any Immediate").unwrap();
        let second = wait_for_other(&hosts, first, TIMEOUT).unwrap();
        assert!(is_answered(&hosts, VIP, "300"));
        hosts.wait_healthy(TIMEOUT).unwrap();
        let third = 3 - first - second;
        for (command, text) in [(LISTS[2], "GREETING=usual"), (LISTS[2], "NIGHT=\n")] {
            wait_printed(&hosts, third, command, text, TIMEOUT);
        }
        wait_until("the end of the pause", TIMEOUT, || {
            Ok(!hosts.console(third, LISTS[4])?.contains("paused"))
        })
        .unwrap();
        for text in ["GREETING=snow", "NIGHT=by-hand", "KEEP=night", "NEW=a=b, c"] {
            wait_printed(&hosts, second, LISTS[2], text, Duration::ZERO);
        }
        wait_printed(&hosts, second, LISTS[4], "paused:lunch", Duration::ZERO);

        // The successor runs a changed line, which must not be undone.
        for at in 0..3 {
            hosts
                .write_file(
                    at,
                    "extensions.conf",
                    &DIALPLAN.replace("=usual", "=edited"),
                )
                .unwrap();
            hosts
                .write_file(at, "asterisk.conf", "[options]\nmaxcalls = 500\n")
                .unwrap();
        }
        let next = wait_for_other(&hosts, second, TIMEOUT * 2).unwrap();
        for text in ["GREETING=edited", "NEW=a=b, c"] {
            wait_printed(&hosts, next, LISTS[2], text, Duration::ZERO);
        }
    }

    #[test]
    fn a_reload_of_changed_files_keeps_what_the_dialplan_reads_from_astdb() {
        let (hosts, active) = start("reread", [files(), vec![pjsip(VIP)]].concat());
        for key in ["night 1", "mode holiday"] {
            hosts
                .console(active, &format!("database put office {key}"))
                .unwrap();
        }
        for at in 0..3 {
            hosts
                .write_file(
                    at,
                    "extensions.conf",
                    &DIALPLAN.replace("=usual", "=edited"),
                )
                .unwrap();
        }
        wait_printed(&hosts, active, LISTS[2], "GREETING=edited", TIMEOUT * 2);
        wait_printed(&hosts, active, LISTS[1], "mode-holiday", SOON);
        assert!(is_answered(&hosts, VIP, "100"));
    }

    #[test]
    fn a_trunk_that_is_refused_after_a_failover_is_tried_again_and_phones_are_qualified_soon() {
        let trunk = "[itsp]\ntype=registration\nserver_uri=sip:198.18.65.4\nclient_uri=sip:office@198.18.65.4\noutbound_auth=itsp\n\
                     [itsp]\ntype=auth\nusername=office\npassword=secret\n[a-flow]\ntype=transport\nprotocol=flow\n\
                     [home]\ntype=aor\ncontact=sip:198.18.65.5\nqualify_frequency=25\n[home]\ntype=endpoint\naors=home\n";
        let (hosts, first) = start("refused", vec![("phones.conf".into(), trunk.into())]);
        let provider = Provider::start(hosts.host(BRANCH)).unwrap();
        wait_printed(
            &hosts,
            first,
            "pjsip show registrations",
            " Registered",
            TIMEOUT * 2,
        );
        provider.set_refusing(true);
        hosts.kill_asterisk(first).unwrap();
        let second = wait_for_other(&hosts, first, TIMEOUT).unwrap();
        let phone = hosts.host(CONTROL).udp_socket(5060).unwrap();
        phone.set_read_timeout(Some(SOON)).unwrap();
        phone.recv(&mut [0; 2000]).expect("an OPTIONS");
        wait_printed(
            &hosts,
            second,
            "pjsip show registrations",
            " Rejected",
            TIMEOUT,
        );
        provider.set_refusing(false);
        let refused_at = Instant::now();
        wait_printed(
            &hosts,
            second,
            "pjsip show registrations",
            " Registered",
            TIMEOUT * 2,
        );
        assert!(refused_at.elapsed() > Duration::from_secs(50));
    }
}
