//! An Asterisk that answers OPTIONS and AMI, and sets up no call.

use std::time::{Duration, Instant};

use pbx_crds::Cause;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, last_cause, wait_for_other};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::troubles;

const TIMEOUT: Duration = Duration::from_secs(90);
/// 10 writes to the call's record, as a GUI's dialplan does, and 12 reads it. 11 does not use it.
const DIALPLAN: &str = "[default]
exten => 10,1,Set(CDR(did)=10)
 same => n,Goto(11,1)
exten => 11,1,Answer()
 same => n,Wait(600)
exten => 12,1,Wait(1)
 same => n,NoOp(${CDR(uniqueid)})
";

fn settings(name: &str, recovers: bool) -> BareSettings {
    let mut settings = BareSettings {
        clients: 1,
        has_vip: true,
        files: vec![("extensions.conf".into(), DIALPLAN.into())],
        ..BareSettings::plain(name, 3)
    };
    settings.calls.recover = recovers;
    settings
}

fn start(settings: BareSettings) -> (BareHosts, usize) {
    let hosts = BareHosts::start_with(settings).unwrap();
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    (hosts, active)
}

fn call(hosts: &BareHosts) -> anyhow::Result<Call> {
    let phone = hosts.host(hosts.count());
    Call::begin_with_audio(&phone.path(), phone.address, PBX, "10")
}

/// Leaves a caller who waits for the CDR engine.
fn dial_in_vain(hosts: &BareHosts, index: usize, extension: &str) {
    let dial = format!("channel originate Local/{extension}@default application Wait 600");
    let mut console = hosts.console_command(index, &dial).spawn().unwrap();
    wait_stalled(hosts, index, "the CDR engine");
    console.kill().ok();
    console.wait().unwrap();
}

fn wait_stalled(hosts: &BareHosts, index: usize, part: &str) {
    let waited = wait_until(part, TIMEOUT, || {
        let problem = hosts.report(index)?.problem;
        Ok(problem.is_some_and(|it| it.reason == "AsteriskStalled" && it.message.contains(part)))
    });
    waited.unwrap_or_else(|_| panic!("{part}: {:?}", hosts.report(index).unwrap().problem));
}

mod slow {
    use super::*;

    #[test]
    fn deadlocked_active_says_so_and_hands_its_call_over() {
        let mut settings = settings("deadA", true);
        settings.health =
            serde_yaml::from_str("sensors: [{name: CallSetup, kind: CallSetup, failures: 2}]")
                .unwrap();
        let (hosts, active) = start(settings);
        let mut lasting = call(&hosts).unwrap();
        assert!(hosts.metrics(active).unwrap().contains("pbxha_answering 1"));

        let _held = troubles::begin("deadlock", &hosts, active).unwrap();
        dial_in_vain(&hosts, active, "10");
        assert!(hosts.metrics(active).unwrap().contains("pbxha_answering 0"));
        lasting.wait_reinvite(TIMEOUT).unwrap();
        let successor = wait_for_other(&hosts, active, TIMEOUT).unwrap();
        call(&hosts).unwrap().hang_up().unwrap();
        assert_eq!(
            last_cause(&hosts.report(successor).unwrap()),
            Some(Cause::HealthFailed)
        );
    }
}

mod extended {
    use std::thread::sleep;

    use pbx_crds::switchover::SwitchoverState;
    use pbx_tests::site::{Program, path_of};

    use super::*;

    /// Longer than the sensor, the successor's probe and the wait for calls take together.
    const BEYOND_A_MOVE: Duration = Duration::from_secs(45);
    const BATCHES: [&str; 2] = [
        "[general]\nbatch = no\n",
        "[general]\nbatch = yes\nsize = 1\n",
    ];

    fn with_batches(name: &str, has_vip: bool) -> (BareHosts, usize) {
        let mut settings = settings(name, false);
        settings.has_vip = has_vip;
        settings.files.push(("cdr.conf".into(), BATCHES[1].into()));
        start(settings)
    }

    /// Asterisk's own deadlock, by reloads that the sidecar does not make.
    #[test]
    fn active_whose_batches_were_switched_off_and_on_is_replaced_within_a_minute() {
        let (hosts, active) = with_batches("deadB", true);
        let asterisk = Program::Asterisk.one(&hosts, active).unwrap();
        let folder = asterisk
            .arguments
            .iter()
            .find_map(|it| it.strip_suffix("asterisk.conf"));
        let file = path_of(&asterisk, &format!("{}cdr.conf", folder.unwrap()));
        let (_lasting, short) = (call(&hosts).unwrap(), call(&hosts).unwrap());
        std::fs::write(&file, BATCHES[0]).unwrap();
        hosts.console(active, "module reload cdr").unwrap();
        // Asterisk skips a file whose time has not changed.
        sleep(Duration::from_secs(1));
        std::fs::write(&file, BATCHES[1]).unwrap();
        let mut reload = hosts
            .console_command(active, "module reload cdr")
            .spawn()
            .unwrap();
        sleep(Duration::from_secs(1));
        short.hang_up().unwrap();
        let began = Instant::now();

        dial_in_vain(&hosts, active, "10");
        wait_stalled(&hosts, active, "new calls fail");
        assert_eq!(hosts.report(active).unwrap().detail, "Stalled");
        wait_for_other(&hosts, active, TIMEOUT).unwrap();
        let took = began.elapsed();
        assert!(took < Duration::from_mins(1), "{took:?}");
        call(&hosts).unwrap().hang_up().unwrap();
        // The lasting call would hold the drain for an hour.
        wait_until("a new Asterisk", BEYOND_A_MOVE, || {
            Ok(hosts.report(active)?.ready)
        })
        .unwrap();
        reload.kill().ok();
        reload.wait().unwrap();
    }

    #[test]
    fn files_that_switch_batches_off_and_on_deadlock_nothing() {
        let (hosts, _) = with_batches("deadC", false);
        for (text, mode) in BATCHES.into_iter().zip(["Simple", "Batch"]) {
            for index in 0..hosts.count() {
                hosts.write_file(index, "cdr.conf", text).unwrap();
            }
            wait_until(mode, TIMEOUT, || {
                let has_mode = |index| {
                    hosts
                        .console(index, "cdr show status")
                        .is_ok_and(|it| it.contains(mode))
                };
                Ok((0..hosts.count()).all(has_mode))
            })
            .unwrap();
            hosts.wait_healthy(TIMEOUT).unwrap();
        }
        let (phone, active) = (hosts.host(hosts.count()), hosts.sip(hosts.actives()[0]));
        for _ in 0..3 {
            let call = Call::begin(&phone.path(), phone.address, active, "10");
            call.unwrap().hang_up().unwrap();
            sleep(Duration::from_secs(1));
        }
    }

    #[test]
    fn role_stays_without_a_standby_that_passes_and_when_the_successor_fails_alike() {
        let (hosts, first) = start(settings("deadD", false));
        let standbys = [1, 2].map(|it| (first + it) % 3);
        let pid = hosts.asterisk(first).unwrap().pid;
        let lasting = call(&hosts).unwrap();
        for standby in standbys {
            hosts.post_action(standby, "fence", "").unwrap();
        }
        let held = troubles::begin("deadlock", &hosts, first).unwrap();
        dial_in_vain(&hosts, first, "10");
        wait_stalled(&hosts, first, "the role stays");
        sleep(BEYOND_A_MOVE);
        assert_eq!(
            (hosts.actives(), hosts.asterisk(first).unwrap().pid),
            (vec![first], pid)
        );

        hosts.post_action(standbys[0], "unfence", "").unwrap();
        let second = wait_for_other(&hosts, first, TIMEOUT).unwrap();
        drop((held, lasting));
        wait_until("the first to stand by", TIMEOUT, || {
            Ok(hosts.report(first)?.ready)
        })
        .unwrap();
        let _lasting = call(&hosts).unwrap();
        let held = troubles::begin("deadlock", &hosts, second).unwrap();
        dial_in_vain(&hosts, second, "10");
        wait_stalled(&hosts, second, "failed alike");
        sleep(BEYOND_A_MOVE / 3);
        assert_eq!(hosts.actives(), [second]);

        drop(held);
        wait_until("its recovery", TIMEOUT, || {
            Ok(hosts.report(second)?.problem.is_none())
        })
        .unwrap();
        call(&hosts).unwrap().hang_up().unwrap();
    }

    #[test]
    fn stalled_engine_counts_only_once_a_call_waits_for_it() {
        let (hosts, active) = start(settings("deadF", false));
        let lasting = call(&hosts).unwrap();
        let _held = troubles::begin("deadlock", &hosts, active).unwrap();
        let phone = hosts.host(hosts.count());
        let other = Call::begin_with_audio(&phone.path(), phone.address, PBX, "11").unwrap();
        sleep(BEYOND_A_MOVE + BEYOND_A_MOVE / 2);
        assert_eq!(hosts.actives(), [active]);
        assert!(hosts.metrics(active).unwrap().contains("pbxha_answering 1"));
        lasting.hang_up().unwrap();
        other.hang_up().unwrap();
        // Its channel is still listed in Wait.
        dial_in_vain(&hosts, active, "12");
    }

    #[test]
    fn move_for_the_end_of_batches_is_called_off_when_that_is_undone() {
        // With a floating address no Drain is possible, and all hosts need the same files.
        let pjsip = format!(
            "[udp]\ntype=transport\nbind={PBX}\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n"
        );
        let mut settings = settings("deadG", false);
        settings.files.extend([
            ("pjsip.conf".into(), pjsip),
            ("cdr.conf".into(), BATCHES[1].into()),
        ]);
        let (hosts, active) = start(settings);
        let lasting = call(&hosts).unwrap();
        let states = [SwitchoverState::Waiting, SwitchoverState::Cancelled];
        for (text, state) in BATCHES.into_iter().zip(states) {
            for index in 0..hosts.count() {
                hosts.write_file(index, "cdr.conf", text).unwrap();
            }
            wait_until("the move's state", TIMEOUT, || {
                Ok(hosts
                    .report(active)?
                    .switchover
                    .is_some_and(|it| it.state == state))
            })
            .unwrap();
        }
        lasting.hang_up().unwrap();
        assert_eq!(hosts.wait_healthy(TIMEOUT).unwrap(), active);
    }

    #[test]
    fn probe_leaves_no_record_and_no_line_in_the_log() {
        let mut settings = settings("deadE", false);
        let files = [
            (
                "cdr.conf",
                "[general]\nunanswered = yes\ncongestion = yes\n",
            ),
            (
                "cdr_custom.conf",
                "[mappings]\nMaster.csv => ${CDR(channel)}\n",
            ),
            (
                "cel.conf",
                "[general]\nenable = yes\napps = all\nevents = ALL\n",
            ),
            (
                "cel_custom.conf",
                "[mappings]\nMaster.csv => ${eventtype} ${CHANNEL(channame)}\n",
            ),
            (
                "logger.conf",
                "[logfiles]\nfull => notice,warning,error,verbose(9)\n",
            ),
        ];
        settings
            .files
            .extend(files.map(|(name, text)| (name.into(), text.into())));
        let (hosts, active) = start(settings);
        let asterisk = Program::Asterisk.one(&hosts, active).unwrap();
        let read = |name: &str| {
            std::fs::read_to_string(path_of(&asterisk, &format!("/var/log/asterisk/{name}")))
        };
        let written = || {
            ["cdr-custom/Master.csv", "cel-custom/Master.csv", "full"]
                .map(|it| read(it).unwrap_or_default())
        };
        call(&hosts).unwrap().hang_up().unwrap();
        wait_until("the call's records", TIMEOUT, || {
            Ok(written().iter().all(|it| it.contains("PJSIP/")))
        })
        .unwrap();
        sleep(Duration::from_secs(2));
        let before = written();
        sleep(Duration::from_secs(7));
        assert_eq!(written(), before);
        assert!(
            hosts
                .console(active, "core show channels count")
                .unwrap()
                .contains("0 active channels")
        );
    }
}
