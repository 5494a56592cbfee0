//! Configurations with thousands of values or hints.

mod extended {
    use std::time::Duration;

    use pbx_testkit::process::processor_time;
    use pbx_tests::bare_hosts::{BareHosts, BareSettings, wait_for_other};
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::pbxctl;

    const TIMEOUT: Duration = Duration::from_mins(2);

    fn start(name: &str, files: Vec<(String, String)>) -> (BareHosts, usize) {
        let settings = BareSettings {
            files,
            ..BareSettings::plain(name, 3)
        };
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        (hosts, active)
    }

    fn wait_printed(hosts: &BareHosts, at: usize, command: &str, text: &str) {
        let has_it = || Ok(hosts.console(at, command).is_ok_and(|it| it.contains(text)));
        wait_until(text, TIMEOUT, has_it).unwrap();
    }

    #[test]
    fn five_thousand_values_are_used_and_a_changed_one_is_reloaded() {
        let global = |n| format!("G{n}=$(PBXHA_PHONE_{n})\n");
        let globals: String = (0..5000).map(global).collect();
        let values = (0..5000).map(|n| (format!("PHONE_{n}"), format!("made-up-{n}\n")));
        let dialplan = ("extensions.conf".into(), format!("[globals]\n{globals}"));
        let (hosts, active) = start("manyVal", values.chain([dialplan]).collect());
        let checked = pbxctl(&hosts, active, &["check", "-f", "user"]).unwrap();
        checked.assert(0, &[]);
        for at in 0..3 {
            hosts.write_file(at, "PHONE_4999", "changed").unwrap();
        }
        wait_printed(&hosts, active, "dialplan show globals", "G4999=changed");
    }

    fn many_hints() -> String {
        let hint =
            |n| format!("exten => {n},hint,Custom:{n}${{DB(desk/{n}/more)}}${{DB(all/more)}}\n");
        let hints: String = (10_000..12_000).map(hint).collect();
        format!("[globals]\nNIGHT=${{DB(office/night)}}\n[lamps]\n{hints}")
    }

    #[test]
    fn a_key_costs_a_standby_only_the_hints_that_read_it_and_a_move_waits_for_none() {
        let (hosts, active) = start("manyHint", vec![("extensions.conf".into(), many_hints())]);
        let standby = (active + 1) % 3;
        let put = |key: &str| {
            hosts
                .console(active, &format!("database put {key}"))
                .unwrap()
        };
        let spent = || processor_time(hosts.asterisk(standby).unwrap().pid).unwrap();
        let cost_of_keys = |keys: std::ops::Range<u8>| {
            let before = spent();
            for n in keys {
                put(&format!("office night {n}"));
                wait_printed(
                    &hosts,
                    standby,
                    "dialplan show globals",
                    &format!("NIGHT={n}\n"),
                );
            }
            spent().saturating_sub(before)
        };
        // These wait behind the first look at all hints.
        cost_of_keys(0..2);
        let of_ten_keys = cost_of_keys(2..12);

        let before = spent();
        put("desk 11999/more -a");
        wait_printed(&hosts, standby, "dialplan show 11999@lamps", "11999-a");
        put("all more -b");
        wait_printed(&hosts, standby, "dialplan show 11999@lamps", "11999-a-b");
        let of_all_hints = spent().saturating_sub(before);
        println!("ten keys: {of_ten_keys:?}; one that all hints read: {of_all_hints:?}");
        assert!(of_ten_keys < of_all_hints);

        let other = (active + 2) % 3;
        wait_printed(&hosts, other, "dialplan show 11999@lamps", "11999-a-b");
        hosts
            .console(active, "dialplan set global OF_A_CALL kept")
            .unwrap();
        // The move comes while the standbys evaluate all hints.
        put("all more -c");
        wait_printed(&hosts, standby, "database get all more", "-c");
        hosts.request_switchover(active, "any Immediate").unwrap();
        let next = wait_for_other(&hosts, active, TIMEOUT).unwrap();
        let globals = hosts.console(next, "dialplan show globals").unwrap();
        assert!(globals.contains("OF_A_CALL=kept"), "{globals}");
    }

    /// That reload cannot be interrupted.
    #[test]
    fn a_successor_that_reloads_its_hints_gets_the_globals_afterwards() {
        let (hosts, active) = start("lateHint", vec![("extensions.conf".into(), many_hints())]);
        let successor = (active + 1) % 3;
        // A new active follows the keys for ten seconds, and then looks at its hints once more.
        std::thread::sleep(Duration::from_secs(30));
        let reloads = || {
            let log = std::fs::read_to_string(hosts.folder(successor).join("sidecar.log"));
            log.unwrap().matches("reloading the dialplan").count()
        };
        hosts.console(active, "database put all more -a").unwrap();
        wait_printed(&hosts, successor, "dialplan show 11999@lamps", "11999-a");
        let before = reloads();
        for command in ["dialplan set global LATE kept", "database put all more -b"] {
            hosts.console(active, command).unwrap();
        }
        wait_until("a reload", TIMEOUT, || Ok(reloads() > before)).unwrap();
        let request = format!("pbx-{successor} Immediate");
        hosts.request_switchover(active, &request).unwrap();
        assert_eq!(wait_for_other(&hosts, active, TIMEOUT).unwrap(), successor);
        wait_printed(&hosts, successor, "dialplan show globals", "LATE=kept");
    }
}
