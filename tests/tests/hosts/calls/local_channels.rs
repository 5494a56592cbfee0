//! Local channels come back with their call: each with its own recordings, variables and dialplan.

mod extended {
    use std::time::Duration;

    use pbx_crds::calls::CallsSpec;
    use pbx_tests::bare_hosts::wait_for_other;
    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::spool::spool;

    use super::super::fixture::{RecoveringPbx, TIMEOUT, press};

    /// Asterisk writes a recording in blocks of 32 KiB.
    const BUFFERED_TIME: Duration = Duration::from_secs(2);

    const DIALPLAN: &str = "[default]
exten => 10,1,Dial(Local/recorded@default/n,,g)
 same => n,Goto(card,1)
exten => recorded,1,MixMonitor(local.sln,i(ID))
 same => n,Set(__RECORDING_ID=${ID})
 same => n,Set(__RECORDED_CHANNEL=${CHANNEL})
 same => n,Dial(PJSIP/100,5)
exten => 11,1,MixMonitor(own.sln,bi(ID))
 same => n,Set(COPY=${ID})
 same => n,Dial(Local/music@default/n)
exten => music,1,Answer()
 same => n,Milliwatt()
exten => card,1,Read(KEY,,1,,1,60)
 same => n,StopMixMonitor(${COPY})
 same => n,Wait(60)
exten => 101,1,Dial(PJSIP/101,5)
exten => 12,1,Set(__WHO=phone)
 same => n,Set(__GOSUB_RESULT=ABORT)
 same => n,Set(_ONCE=inherited)
 same => n,Dial(Local/s@agent/n,,g)
 same => n,Set(DB(seen/phone)=${WHO}|${ONCE})
[agent]
exten => ended,1,Set(DB(seen/handler)=${DB(seen/handler)}${WHO}-handled)
 same => n,Return()
exten => s,1,Set(WHO=local)
 same => n,Set(ONCE=)
 same => n,Set(CHANNEL(hangup_handler_push)=agent,ended,1)
 same => n,Gosub(ring,1(argument))
 same => n,Set(DB(seen/local)=${WHO}|${ONCE}|${GOSUB_RETVAL})
exten => ring,1,Dial(PJSIP/100,5,g)
 same => n,Return(${ARG1})
exten => h,1,Set(DB(seen/h)=${DB(seen/h)}${WHO}-ended)
";

    fn recovered_call(office: &RecoveringPbx, extension: &str) -> Call {
        let mut call = office.call(extension);
        office.fail_over(&mut [&mut call], 1);
        call
    }

    fn size(office: &RecoveringPbx, file: &str) -> u64 {
        let folder = spool(&office.hosts, office.active()).join("monitor");
        std::fs::metadata(folder.join(file)).map_or(0, |it| it.len())
    }

    fn wait_for_no_recording(office: &RecoveringPbx, channel: &str) {
        let list = format!("mixmonitor list {channel}");
        wait_until("the recording's end", TIMEOUT / 4, || {
            Ok(!office.console(&list).contains("/monitor/"))
        })
        .unwrap();
    }

    fn second_half(office: &RecoveringPbx) -> String {
        office.channel("Local/").replace(";1", ";2")
    }

    fn start(name: &str) -> RecoveringPbx {
        RecoveringPbx::start(name, CallsSpec::default(), &[("extensions.conf", DIALPLAN)])
    }

    #[test]
    fn a_local_channels_recording_stays_after_a_transfer_and_the_transferee_can_stop_it() {
        let office = start("recXfer");
        let call = recovered_call(&office, "10");
        office.wait_printed("bridge show all", &[" 2 basic "]);
        call.transfer("101").unwrap();
        let (target, local) = (office.channel("PJSIP/101-"), second_half(&office));
        let list = office.wait_printed(&format!("mixmonitor list {local}"), &["local.part2"]);
        let id = list
            .split_whitespace()
            .find(|it| it.starts_with("0x"))
            .unwrap();
        let expected = [
            &*format!("RECORDING_ID={id}"),
            &format!("RECORDED_CHANNEL={local}"),
        ];
        let transferee = office.channel("PJSIP/100-");
        office.wait_printed(&format!("core show channel {transferee}"), &expected);
        // The other half has dialled it, which never had these.
        assert!(
            !office
                .console(&format!("core show channel {target}"))
                .contains("RECORDING_ID")
        );
    }

    #[test]
    fn a_local_channels_recording_ends_when_the_phones_own_dialplan_goes_on() {
        let office = start("recOwn");
        let _call = recovered_call(&office, "10");
        let caller = office.channel("PJSIP/anonymous-");
        let local = second_half(&office);
        office.wait_printed(&format!("mixmonitor list {local}"), &["local.part2"]);
        office.phones[0].hang_up().unwrap();
        office.wait_printed("core show channels concise", &["!Read!"]);
        wait_for_no_recording(&office, &local);
        wait_for_no_recording(&office, &caller);
    }

    #[test]
    fn option_b_leaves_nothing_out_behind_a_local_channel_until_a_redirect() {
        let office = start("recB");
        let call = recovered_call(&office, "11");
        wait_until("audio in the second part", TIMEOUT / 4, || {
            Ok(size(&office, "own.part2.sln") > 0)
        })
        .unwrap();
        let caller = office.channel("PJSIP/anonymous-");
        office.console(&format!("channel redirect {caller} default,card,1"));
        office.wait_printed("core show channels concise", &["!Read!"]);
        let before = size(&office, "own.part2.sln");
        std::thread::sleep(BUFFERED_TIME * 2);
        assert_eq!(size(&office, "own.part2.sln"), before);
        press(&call, "1");
        wait_for_no_recording(&office, &caller);
    }

    #[test]
    fn the_dialplans_of_a_phone_and_its_local_channel_go_on_after_two_failovers() {
        let office = start("chain");
        let mut call = recovered_call(&office, "12");
        office.fail_over(&mut [&mut call], 1);
        office.wait_replicated();
        office.phones[0].hang_up().unwrap();
        call.wait_bye(TIMEOUT).unwrap();
        let seen = [
            ": phone|inherited ",
            ": local||argument ",
            ": local-ended ",
            ": local-handled ",
        ];
        office.wait_printed("database show seen", &seen);
    }

    #[test]
    fn a_local_channels_handler_runs_although_its_caller_does_not_come_back() {
        let office = start("unmade");
        let _silent = office.call("12");
        let active = office.wait_replicated();
        office.hosts.kill_asterisk(active).unwrap();
        wait_for_other(&office.hosts, active, TIMEOUT).unwrap();
        office.wait_printed("database show seen", &[": local-handled "]);
    }
}
