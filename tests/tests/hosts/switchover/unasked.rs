//! A move that nobody has asked for cuts no call that waiting keeps.

mod extended {
    use std::net::SocketAddrV4;
    use std::thread::sleep;
    use std::time::Duration;

    use pbx_crds::ShortDuration;
    use pbx_crds::switchover::{SwitchoverState, SwitchoverStrategy};
    use pbx_tests::bare_hosts::{
        BareHosts, BareSettings, VIP, vip_settings, wait_for_other, wait_state,
    };
    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::pbxctl;

    const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
    const DIALPLAN: &str = "exten => 500,1,Answer()\n same => n,AGI(/bin/sleep,600)\n\
                            exten => 501,1,Answer()\n same => n,Record(/tmp/message.wav,0,0,q)\n\
                            exten => 502,1,Answer()\n same => n,MixMonitor(/tmp/call.wav)\n same => n,Echo()\n\
                            exten => 503,1,Answer()\n same => n,Set(MUTEAUDIO(in)=on)\n same => n,Echo()\n";

    fn settings(name: &str) -> BareSettings {
        let mut settings = vip_settings(name);
        settings.calls.recover = true;
        settings.files[0].1.push_str(DIALPLAN);
        // As after `pbxctl init`: all servers have the same file, and its Contact allows no drain.
        settings.files.push(("pjsip.conf".into(), pjsip("", "")));
        settings
    }

    /// The AOR makes the standby's copy differ from the active's.
    fn pjsip(of_transport: &str, more: &str) -> String {
        format!(
            "[udp]\ntype=transport\nbind={VIP}\n{of_transport}[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n\
             [desk]\ntype=aor\nmax_contacts=1\nqualify_frequency=60\n{more}"
        )
    }

    fn call(hosts: &BareHosts, extension: &str) -> Call {
        let caller = hosts.host(hosts.count());
        Call::begin_with_audio(
            &caller.path(),
            caller.address,
            SocketAddrV4::new(VIP, 5060),
            extension,
        )
        .unwrap()
    }

    fn wait_message(hosts: &BareHosts, active: usize, end: &str) {
        let mut message = String::new();
        let waited = wait_until(end, WAIT_TIMEOUT, || {
            message = hosts
                .report(active)?
                .switchover
                .map_or_default(|it| it.message);
            Ok(message.contains(&format!("{end}. It waits for")))
        });
        waited.unwrap_or_else(|error| panic!("{error:#}: {message}"));
    }

    fn edit(hosts: &BareHosts, limit: u32) {
        for index in 0..hosts.count() {
            let text = format!("[options]\nmaxcalls = {limit}\n");
            hosts.write_file(index, "asterisk.conf", &text).unwrap();
        }
    }

    #[test]
    fn edit_waits_for_recorded_and_muted_calls() {
        let hosts = BareHosts::start_with(settings("unaskRec")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let calls = ["502", "503"].map(|it| call(&hosts, it));
        edit(&hosts, 500);
        wait_message(&hosts, active, ": 1 with a muted party; 1 being recorded");
        for call in calls {
            call.hang_up().unwrap();
        }
        wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
    }

    #[test]
    fn edit_waits_for_scripts_and_messages_takes_the_rest_along_and_holds_up_no_person() {
        let hosts = BareHosts::start_with(settings("unasked")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let [mut plain, script, message] = ["100", "500", "501"].map(|it| call(&hosts, it));
        edit(&hosts, 500);
        wait_message(
            &hosts,
            active,
            "1 that cannot be recovered, such as in AGI programs; 1 in voicemail, or recording a message",
        );
        script.hang_up().unwrap();
        wait_message(&hosts, active, ": 1 in voicemail, or recording a message");
        sleep(Duration::from_secs(2));
        message.hang_up().unwrap();
        plain.wait_reinvite(WAIT_TIMEOUT).unwrap();
        let done = wait_state(&hosts, active, SwitchoverState::Done).unwrap();
        assert_eq!(done.strategy, SwitchoverStrategy::Move);

        // The call that was recovered holds no move up.
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let _script = call(&hosts, "500");
        let write = |pjsip: &str| {
            (0..hosts.count())
                .for_each(|index| hosts.write_file(index, "pjsip.conf", pjsip).unwrap());
        };
        write(&pjsip("tos=cs3\n", ""));
        wait_message(
            &hosts,
            active,
            ": 1 that cannot be recovered, such as in AGI programs",
        );
        write(&pjsip("tos=cs3\n", "[newcomer]\ntype=endpoint\n"));
        wait_until(
            "the new endpoint beside the waiting transport",
            WAIT_TIMEOUT,
            || {
                let listed = hosts
                    .console_command(active, "pjsip show endpoints")
                    .output()?;
                Ok(String::from_utf8_lossy(&listed.stdout).contains("newcomer"))
            },
        )
        .unwrap();
        assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        pbxctl(&hosts, active, &["switchover", "--yes"]).unwrap();
        wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
    }

    #[test]
    fn failback_and_drill_give_up_at_the_timeout_and_failback_tries_again() {
        let mut settings = settings("giveUp");
        settings.failover.preferred_node = Some("pbx-2".into());
        settings.failover.switchover.timeout = ShortDuration::from_millis(3000);
        let hosts = BareHosts::start_with(settings).unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        hosts.crash(2).unwrap();
        let active = wait_for_other(&hosts, 2, WAIT_TIMEOUT).unwrap();
        let (mut plain, script) = (call(&hosts, "100"), call(&hosts, "500"));
        hosts.boot(2).unwrap();
        let given_up = wait_until("the failback to give up", WAIT_TIMEOUT, || {
            Ok(hosts
                .report(active)?
                .switchover
                .is_some_and(|it| it.message.starts_with("given up")))
        });
        given_up.unwrap();
        pbxctl(&hosts, active, &["drill", "--dry-run"])
            .unwrap()
            .assert(0, &["WhenIdle"]);
        let drill = pbxctl(&hosts, active, &["drill", "--yes"]).unwrap();
        drill.assert(1, &["given up at the timeout", "AGI"]);

        script.hang_up().unwrap();
        plain.wait_reinvite(WAIT_TIMEOUT).unwrap();
        assert_eq!(hosts.actives(), [2]);
    }
}
