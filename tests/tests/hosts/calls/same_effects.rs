//! A recovered call does what it would have done, or ends in plain sight: nothing outside the call happens twice, and what the dialplan has remembered
//! still works.

mod extended {
    use std::time::Duration;

    use pbx_crds::calls::{CallOutcomes, CallsSpec};
    use pbx_tests::bare_hosts::{PBX, wait_for_other};
    use pbx_tests::call::{Call, refused_status};
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::pbxctl;

    use super::super::fixture::{RecoveringPbx, TIMEOUT, press};

    const DIALPLAN: &str = r#"[default]
exten => 10,1,Answer()
 same => n,Read(AMOUNT,,1,,1,60)
 same => n,Set(RESULT=${SET(DB(begun/${EXTEN})=yes)}${SHELL(sleep 20)})
exten => 11,1,Answer()
 same => n,Wait(1)
 same => n,Set(RESULT=${SET(DB(begun/${EXTEN})=yes)}${SHELL(sleep 20)})
exten => 12,1,Answer()
 same => n,Wait(1)
 same => n,Goto(pay,s,1)
exten => 20,1,Answer()
 same => n,Set(__OWN=${CHANNEL})
 same => n,Set(FIRST=${FILTER(0-9a-f,${CHANNEL:-8})})
 same => n,Set(DB(ringing/${CHANNEL})=yes)
 same => n,MixMonitor(card.sln,i(ID))
 same => n,Set(COPY=${ID})
 same => n,Read(KEY,,1,,1,60)
 same => n,StopMixMonitor(${COPY})
 same => n,Set(DB(seen/names)=$["${OWN}"="${CHANNEL}"]|${DB(ringing/${CHANNEL})}|$["${PBXHA_FIRST_CHANNEL:-8}"="${FIRST}"]|$["${CHANNEL:-8}"="${FIRST}"])
 same => n,Wait(60)
exten => 21,1,Set(__OWN=${CHANNEL})
 same => n,Set(SHARED(NO_MAILBOX)=kept)
 same => n,Dial(Local/22@default/n)
exten => 22,1,Answer()
 same => n,Read(KEY,,1,,1,60)
 same => n,Set(DB(seen/shared)=${SHARED(NO_MAILBOX,${OWN})})
 same => n,Wait(60)
exten => 30,1,Gosub(out,s,1)
exten => 31,1,Answer()
 same => n,Set(DB(seen/transfer)=by-refer)
 same => n,Milliwatt()
exten => 40,1,GotoIf($[${GROUP_COUNT(lines)} > 0]?full)
 same => n,Set(OUTBOUND_GROUP=lines)
 same => n,Dial(PJSIP/100,5)
 same => n(full),Hangup(17)
exten => 50,1,ConfBridge(page,,speaker)
exten => 51,1,ConfBridge(page,,paged)
 same => n,Set(DB(seen/result)=${CONFBRIDGE_RESULT})
exten => 60,1,Set(CONFBRIDGE(bridge,record_file)=board.sln)
 same => n,Set(CONFBRIDGE(bridge,record_file_timestamp)=no)
 same => n,Set(CONFBRIDGE(bridge,record_conference)=yes)
 same => n,Set(CDR(recordingfile)=board.sln)
 same => n,ConfBridge(board,,speaker)
exten => 70,1,Ringing()
 same => n,Set(DB(begun/70)=yes)
 same => n,Wait(60)
exten => 71,1,Set(RESULT=${SET(DB(begun/71)=yes)}${SHELL(sleep 20)})
exten => 72,1,Dial(Local/73@default)
exten => 73,1,Set(DB(begun/73)=yes)
 same => n,Wait(60)
exten => 74,1,MixMonitor(early.sln)
 same => n,Wait(2)
 same => n,Answer()
 same => n,Wait(60)
exten => 81,1,Answer()
 same => n,Echo()
exten => _10X,1,Dial(PJSIP/${EXTEN},5)
[pay]
exten => s,1,Set(RESULT=${SET(DB(begun/${EXTEN})=yes)}${SHELL(sleep 20)})
[out]
exten => s,1,Dial(PJSIP/100,5,T)
exten => 31,1,Set(DB(seen/transfer)=by-keys)
 same => n,Wait(60)
[failed]
exten => s,1,Set(DB(seen/${PBXHA_REASON}-${PBXHA_FIRST_UNIQUEID})=fallback)
 same => n,Wait(60)
"#;
    const FILES: [(&str, &str); 3] = [
        ("extensions.conf", DIALPLAN),
        ("features.conf", "[featuremap]\nblindxfer=##\n"),
        (
            "confbridge.conf",
            "[speaker]\ntype=user\nquiet=yes\nmarked=yes\n[paged]\ntype=user\nquiet=yes\nend_marked=yes\nstartmuted=yes\n",
        ),
    ];

    fn wait_outcomes(office: &RecoveringPbx, are_right: impl Fn(&CallOutcomes) -> bool) {
        let mut last = None;
        let waited = wait_until("the history's word", TIMEOUT / 4, || {
            let history = office
                .hosts
                .report(office.hosts.actives()[0])?
                .ledger
                .history();
            last = history.first().and_then(|it| it.call_outcomes.clone());
            Ok(last.as_ref().is_some_and(&are_right))
        });
        assert!(waited.is_ok(), "{last:?}");
    }

    #[test]
    fn a_command_that_has_begun_is_not_run_again_and_a_caller_before_it_goes_on() {
        let calls = CallsSpec {
            fallback_context: Some("failed".into()),
            ..CallsSpec::default()
        };
        let office = RecoveringPbx::start("effect", calls, &FILES);
        let mut calls = ["10", "10", "11", "12"].map(|it| office.call(it));
        office.wait_printed("database show begun", &["/begun/s ", "/begun/11 "]);
        press(&calls[0], "1");
        office.wait_printed("database show begun", &["/begun/10 "]);
        office.fail_over(&mut calls.each_mut(), 4);
        wait_outcomes(&office, |it| {
            it.in_fallback == 3 && it.fallback_reasons == ["OutsideEffect"]
        });
        let channels = office.wait_printed("core show channels concise", &["!Read!", "!failed!"]);
        assert!(
            !channels.contains("!default!") && !channels.contains("!pay!"),
            "{channels}"
        );
        office.wait_printed("database show seen", &["/seen/OutsideEffect-"]);
    }

    #[test]
    fn a_ringing_call_is_refused_if_its_replay_would_repeat_an_effect() {
        let office = RecoveringPbx::start("ringEff", CallsSpec::default(), &FILES);
        let (active, caller) = (office.active(), office.hosts.host(office.hosts.count() + 2));
        std::thread::scope(|scope| {
            let refused = ["70", "71", "72"].map(|it| {
                scope.spawn(move || refused_status(&caller.path(), caller.address, PBX, it))
            });
            let harmless = scope.spawn(|| office.call("74"));
            office.wait_printed("database show begun", &["/70 ", "/71 ", "/73 "]);
            std::thread::sleep(Duration::from_millis(700));
            office.hosts.kill_asterisk(active).unwrap();
            assert_eq!(refused.map(|it| it.join().unwrap().unwrap()), [503; 3]);
            harmless.join().unwrap().hang_up().unwrap();
        });
        wait_outcomes(&office, |it| {
            (it.unanswered_recovered, it.unanswered_lost) == (1, 3)
                && it.unanswered_reasons == ["OutsideEffect"]
        });
    }

    #[test]
    fn a_mute_by_ami_outlasts_moves_and_the_records_add_up() {
        let office = RecoveringPbx::start("amiMute", CallsSpec::default(), &FILES);
        let (mut call, began) = (office.call("81"), std::time::Instant::now());
        let mute = |state| {
            let channel = office.channel("PJSIP/anonymous-");
            let headers = [
                ("Channel", &*channel),
                ("Direction", "in"),
                ("State", state),
            ];
            assert!(office.ami("MuteAudio", &headers).contains("Success"));
        };
        let is_heard = |call: &Call| {
            std::thread::sleep(Duration::from_secs(1));
            call.take_audio_gap();
            std::thread::sleep(Duration::from_secs(2));
            call.take_audio_gap().unwrap() < Duration::from_millis(1500)
        };
        assert!(is_heard(&call));
        mute("on");
        assert!(!is_heard(&call));
        office.fail_over(&mut [&mut call], 1);
        assert!(!is_heard(&call));
        let switch_over = |call: &mut Call| {
            let active = office.wait_replicated();
            std::thread::scope(|scope| {
                scope.spawn(|| call.wait_reinvite(TIMEOUT).unwrap());
                pbxctl(&office.hosts, active, &["switchover", "--yes"])
                    .unwrap()
                    .assert(0, &[]);
            });
        };
        switch_over(&mut call);
        assert!(!is_heard(&call));
        mute("off");
        switch_over(&mut call);
        assert!(is_heard(&call));
        call.hang_up().unwrap();

        let (lasted, mut records) = (began.elapsed().as_secs(), String::new());
        wait_until("four records", TIMEOUT, || {
            records = pbxctl(&office.hosts, office.active(), &["records"])?.output;
            Ok(records.lines().count() == 4)
        })
        .unwrap();
        let billsec = |line: &str| {
            line.split_once(",\"ANSWERED")?
                .0
                .rsplit(',')
                .next()?
                .parse::<u64>()
                .ok()
        };
        let billed: u64 = records.lines().filter_map(billsec).sum();
        assert!(
            billed.abs_diff(lasted) <= 4,
            "{billed} of {lasted} s:\n{records}"
        );
    }

    fn names_and_a_recordings_id_still_work(office: &RecoveringPbx) {
        let mut call = office.call("20");
        office.fail_over(&mut [&mut call], 1);
        office.fail_over(&mut [&mut call], 1);
        office.wait_printed("core show channels concise", &["!Read!"]);
        let list = format!("mixmonitor list {}", office.channel("PJSIP/anonymous-"));
        office.wait_printed(&list, &["card.part3"]);
        press(&call, "1");
        office.wait_printed("database show seen", &[": 1|yes|1|0 "]);
        assert!(!office.console(&list).contains("card"));
        call.hang_up().unwrap();
    }

    fn transfers_are_looked_up_where_they_would_have_been(office: &RecoveringPbx) {
        for expected in ["by-refer", "by-keys"] {
            let mut call = office.call("30");
            office.fail_over(&mut [&mut call], 1);
            office.wait_printed("bridge show all", &[" 2 basic "]);
            if expected == "by-refer" {
                call.transfer("31").unwrap();
            } else {
                press(&call, "##");
                std::thread::sleep(Duration::from_secs(1));
                press(&call, "31");
                call.wait_end(TIMEOUT / 4).unwrap();
            }
            office.wait_printed("database show seen", &[expected]);
            office.phones[0].hang_up().unwrap();
            office.wait_idle();
        }
    }

    #[test]
    fn a_local_channel_still_reads_what_its_phone_has_shared() {
        let office = RecoveringPbx::start("shared", CallsSpec::default(), &FILES);
        let mut call = office.call("21");
        office.fail_over(&mut [&mut call], 1);
        office.wait_printed("core show channels concise", &["!Read!"]);
        press(&call, "1");
        office.wait_printed("database show seen", &[": kept"]);
    }

    #[test]
    fn what_the_dialplan_has_remembered_still_works() {
        let office = RecoveringPbx::start("names", CallsSpec::default(), &FILES);
        transfers_are_looked_up_where_they_would_have_been(&office);
        // The next Asterisk must not give the next caller's channel the same name.
        office.call("31").hang_up().unwrap();
        names_and_a_recordings_id_still_work(&office);
    }

    #[test]
    fn a_page_goes_on_with_its_speaker_and_ends_with_her() {
        let office = RecoveringPbx::start("page", CallsSpec::default(), &FILES);
        let mut speaker = office.call("50");
        office.console("channel originate Local/100@default/n application ConfBridge page,,paged");
        office.wait_printed("confbridge list page", &[" Em ", " M "]);
        office.fail_over(&mut [&mut speaker], 2);
        office.wait_printed("confbridge list page", &[" Em ", " M "]);
        // Her phone does not answer again.
        let active = office.wait_replicated();
        office.hosts.kill_asterisk(active).unwrap();
        wait_for_other(&office.hosts, active, TIMEOUT).unwrap();
        wait_outcomes(&office, |it| it.loss_reasons == ["NoAnswer", "LeaderLeft"]);
        wait_until("the paged phone's BYE", TIMEOUT, || {
            Ok(office.phones[0].ended() == 1)
        })
        .unwrap();
    }

    #[test]
    fn a_guest_leaves_if_the_leader_hangs_up_before_the_guest_is_back() {
        let office = RecoveringPbx::start("leader", CallsSpec::default(), &FILES);
        let [mut leader, mut guest] = ["50", "51"].map(|it| office.call(it));
        office.wait_printed("confbridge list page", &[" Em ", " M "]);
        let active = office.wait_replicated();
        office.hosts.kill_asterisk(active).unwrap();
        leader.wait_reinvite(TIMEOUT).unwrap();
        wait_for_other(&office.hosts, active, TIMEOUT).unwrap();
        office.wait_printed("core show channels concise", &["!ConfBridge!", "!Down!"]);
        leader.hang_up().unwrap();
        guest.wait_reinvite(TIMEOUT).unwrap();
        office.wait_printed("database show seen", &[": ENDMARKED "]);
    }

    #[test]
    fn a_conferences_recording_goes_on_in_another_file_and_each_record_names_its_part() {
        let records = (
            "cdr_custom.conf",
            "[mappings]\nfiles.csv => ${CDR(dcontext)},${CDR(recordingfile)}\n",
        );
        let files = [&FILES[..], &[records]].concat();
        let office = RecoveringPbx::start("board", CallsSpec::default(), &files);
        let [mut first, mut second] = ["60", "60"].map(|it| office.call(it));
        office.wait_printed("core show channels concise", &["CBRec/board"]);
        office.fail_over(&mut [&mut first, &mut second], 2);
        office.wait_printed("core show channels concise", &["CBRec/board"]);
        let active = office.active();
        // The epoch may have been raised since the promotion.
        let history = office.hosts.report(active).unwrap().ledger.history();
        let part = format!("board.part{}.sln", history[0].epoch);
        let root = office.hosts.folder(active).join("root");
        let monitor = office.hosts.voicemail(active).with_file_name("monitor");
        wait_until("the next part", TIMEOUT / 4, || {
            Ok(monitor.join(&part).exists())
        })
        .unwrap();
        first.hang_up().unwrap();
        second.hang_up().unwrap();
        let mut text = String::new();
        let waited = wait_until("the records", TIMEOUT / 4, || {
            let path = root.join("var/log/asterisk/cdr-custom/files.csv");
            text = std::fs::read_to_string(path).unwrap_or_default();
            let has = |context, file| {
                text.lines()
                    .any(|it| it.contains(context) && it.contains(file))
            };
            Ok(has("pbxha-records", "board.sln") && has("pbxha-calls", &part))
        });
        assert!(waited.is_ok(), "{text}");
    }

    /// The new call waits for two seconds at most.
    mod timing {
        use std::io::{BufRead as _, BufReader, Write as _};
        use std::net::TcpStream;

        use pbx_tests::netns::{Host, run_in};

        use super::*;

        /// `dial` returns the status of a new call.
        fn assert_limit_holds(name: &str, answer_delay: Duration, dial: impl Fn(&Host) -> u16) {
            let transports = format!("[tcp]\ntype=transport\nprotocol=tcp\nbind={PBX}\n");
            let office = RecoveringPbx::start(
                name,
                CallsSpec::default(),
                &[&FILES[..], &[("phones.conf", &transports)]].concat(),
            );
            let mut call = office.call("40");
            let active = office.wait_replicated();
            office.hosts.kill_asterisk(active).unwrap();
            std::thread::scope(|scope| {
                scope.spawn(|| {
                    std::thread::sleep(answer_delay);
                    call.wait_reinvite(TIMEOUT).unwrap();
                });
                std::thread::sleep(Duration::from_millis(300));
                assert_eq!(dial(office.hosts.host(office.hosts.count() + 1)), 486);
            });
            office.hosts.wait_recovered(active, 1).unwrap();
        }

        #[test]
        fn a_new_call_does_not_pass_a_limit_while_the_old_one_is_dialled() {
            assert_limit_holds("limit", Duration::from_millis(1200), |caller| {
                refused_status(&caller.path(), caller.address, PBX, "40").unwrap()
            });
        }

        #[test]
        fn nor_does_one_over_tcp() {
            assert_limit_holds("limitTcp", Duration::from_millis(600), |caller| {
                let mut stream = run_in(&caller.path(), || TcpStream::connect(PBX))
                    .unwrap()
                    .unwrap();
                let own = stream.local_addr().unwrap();
                let invite = format!(
                    "INVITE sip:40@{PBX} SIP/2.0\r\nVia: SIP/2.0/TCP {own};branch=z9hG4bK1\r\nFrom: <sip:new@{own}>;tag=1\r\nTo: <sip:40@{PBX}>\r\n\
                     Call-ID: new\r\nCSeq: 1 INVITE\r\nContact: <sip:new@{own};transport=tcp>\r\nContent-Length: 0\r\n\r\n"
                );
                stream.write_all(invite.as_bytes()).unwrap();
                stream
                    .set_read_timeout(Some(Duration::from_secs(2)))
                    .unwrap();
                let lines = BufReader::new(stream).lines().map(Result::unwrap);
                let mut statuses =
                    lines.filter_map(|it| it.strip_prefix("SIP/2.0 ")?[..3].parse().ok());
                statuses.find(|status| *status >= 200).unwrap()
            });
        }
    }
}
