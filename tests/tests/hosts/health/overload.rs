//! An Asterisk that ignores new requests because one of its queues is long.

mod extended {
    use std::thread::sleep;
    use std::time::{Duration, Instant};

    use pbx_crds::Cause;
    use pbx_tests::bare_hosts::{
        BareHosts, begin_calls, end_calls, last_cause, settings, wait_for_other,
    };
    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;

    const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
    /// For so long after a promotion any overload is tolerated.
    const TAKEOVER_GRACE: Duration = Duration::from_secs(31);
    /// Well above the time for which an overload without progress is tolerated.
    const LONG_OVERLOAD: Duration = Duration::from_secs(12);

    /// The extension is the time, in seconds, that each call record takes.
    const BURST: &str = "
[burst]
exten => _X.,1,Set(GLOBAL(DELAY)=${EXTEN})
 same => n,Set(i=0)
 same => n,While($[${INC(i)} < 700])
 same => n,Originate(Local/s@short/n,app,NoOp,,,,a)
 same => n,EndWhile()
[short]
exten => s,1,Answer()
";
    /// Nothing listens there.
    const DEAD_TRUNK: &str =
        "[itsp]\ntype=registration\nserver_uri=sip:127.0.0.1:9\nclient_uri=sip:office@127.0.0.1\n";
    const SLOW_RECORDS: &str = "[mappings]\nMaster.csv => ${SHELL(sleep 0${DELAY})}\n";

    /// Returns the hosts, the active, whose queue of call records has passed its high-water mark, and a call from before.
    fn overload(name: &str, delay: &str) -> (BareHosts, usize, Call) {
        let mut settings = settings(name);
        settings.files[0].1.push_str(BURST);
        let records = ("cdr_custom.conf".into(), SLOW_RECORDS.into());
        settings.files.push(records);
        settings
            .files
            .push(("phones.conf".into(), DEAD_TRUNK.into()));
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let call = begin_calls(&hosts, active, 1).unwrap().remove(0);
        sleep(TAKEOVER_GRACE);
        let burst = format!("channel originate Local/{delay}@burst/n application Wait 1");
        hosts.console(active, &burst).unwrap();
        wait_until("the overload", WAIT_TIMEOUT, || {
            Ok(is_overloaded(&hosts, active))
        })
        .unwrap();
        (hosts, active, call)
    }

    fn is_overloaded(hosts: &BareHosts, index: usize) -> bool {
        let alerts = hosts.console(index, "core show taskprocessor alerted subsystems");
        alerts.is_ok_and(|it| it.contains("stasis"))
    }

    #[test]
    fn active_that_works_off_its_backlog_keeps_the_role() {
        let (hosts, active, _call) = overload("backlog", "0.03");
        let (began, pid) = (Instant::now(), hosts.asterisk(active).unwrap().pid);
        wait_until("the end of the overload", WAIT_TIMEOUT, || {
            sleep(Duration::from_secs(1));
            Ok(!is_overloaded(&hosts, active))
        })
        .unwrap();
        assert_eq!(hosts.actives(), [active]);
        assert_eq!(hosts.asterisk(active).unwrap().pid, pid);
        assert!(began.elapsed() > LONG_OVERLOAD, "{:?}", began.elapsed());
        assert_eq!(end_calls(begin_calls(&hosts, active, 1).unwrap()), 0);
    }

    #[test]
    fn messages_of_old_calls_do_not_keep_an_active_that_takes_no_new_one() {
        let (hosts, active, call) = overload("backOld", "2.0");
        wait_until("another active", Duration::from_secs(150), || {
            sleep(Duration::from_millis(300));
            Ok(call.keep_alive("OPTIONS").is_err() || hosts.actives() != [active])
        })
        .unwrap();
        wait_for_other(&hosts, active, LONG_OVERLOAD).unwrap();
    }

    /// Its queue stands still for seconds at each record, and a provider does not answer.
    #[test]
    fn slow_records_and_a_dead_registration_move_no_role_and_the_status_says_that_calls_wait() {
        let (hosts, active, _call) = overload("backSlow", "7.0");
        let pid = hosts.asterisk(active).unwrap().pid;
        sleep(3 * LONG_OVERLOAD);
        assert_eq!(hosts.actives(), [active]);
        assert_eq!(hosts.asterisk(active).unwrap().pid, pid);
        let problem = hosts.report(active).unwrap().problem.unwrap();
        assert!(
            problem.message.contains("stasis has too much to do"),
            "{problem:?}"
        );
        assert!(
            hosts
                .metrics(active)
                .unwrap()
                .contains("\npbxha_answering 0\n")
        );
    }

    #[test]
    fn active_whose_backlog_stands_still_is_replaced_after_a_minute() {
        let (hosts, active, _call) = overload("backStuck", "100");
        let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        wait_until("the cause", WAIT_TIMEOUT, || {
            Ok(last_cause(&hosts.report(successor)?) == Some(Cause::AsteriskHung))
        })
        .unwrap();
    }
}
