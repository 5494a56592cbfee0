//! A call through Local channels is recorded after a takeover as it would have been with them.

mod extended {
    use pbx_crds::calls::CallsSpec;
    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::spool::spool;

    use super::super::fixture::{Office, TIMEOUT, press};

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
";

    fn recovered_call(office: &Office, extension: &str) -> Call {
        let mut call = office.call(extension);
        office.fail_over(&mut [&mut call], 1);
        call
    }

    fn size(office: &Office, file: &str) -> u64 {
        let folder = spool(&office.hosts, office.active()).join("monitor");
        std::fs::metadata(folder.join(file)).map_or(0, |it| it.len())
    }

    fn wait_for_no_recording(office: &Office, channel: &str) {
        let list = format!("mixmonitor list {channel}");
        wait_until("the recording's end", TIMEOUT / 4, || {
            Ok(!office.console(&list).contains("/monitor/"))
        })
        .unwrap();
    }

    fn start(name: &str) -> Office {
        Office::start(name, CallsSpec::default(), &[("extensions.conf", DIALPLAN)])
    }

    #[test]
    fn a_local_channels_recording_stays_after_a_transfer_and_its_target_can_stop_it() {
        let office = start("recXfer");
        let call = recovered_call(&office, "10");
        office.wait_printed("bridge show all", &[" 2 basic "]);
        call.transfer("101").unwrap();
        let [transferee, target] = ["PJSIP/100-", "PJSIP/101-"].map(|it| office.channel(it));
        let list = office.wait_printed(
            &format!("mixmonitor list {transferee}"),
            &["local.part3"],
        );
        let id = list
            .split_whitespace()
            .find(|it| it.starts_with("0x"))
            .unwrap();
        let expected = [
            &*format!("RECORDING_ID={id}"),
            &format!("RECORDED_CHANNEL={transferee}"),
        ];
        office.wait_printed(&format!("core show channel {target}"), &expected);
    }

    #[test]
    fn a_local_channels_recording_ends_when_the_phones_own_dialplan_goes_on() {
        let office = start("recOwn");
        let _call = recovered_call(&office, "10");
        let caller = office.channel("PJSIP/anonymous-");
        office.wait_printed(&format!("mixmonitor list {caller}"), &["local.part2"]);
        office.phones[0].hang_up().unwrap();
        office.wait_printed("core show channels concise", &["!Read!"]);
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
        let list = office.wait_printed(&format!("mixmonitor list {caller}"), &["own.part3"]);
        assert!(!list.contains("part2"), "{list}");
        press(&call, "1");
        wait_for_no_recording(&office, &caller);
        assert_eq!(size(&office, "own.part3.sln"), 0);
    }
}
