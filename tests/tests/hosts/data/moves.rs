//! The role goes with the newest data: in planned moves, at the end of a node, and after nodes were off.

use std::fs;
use std::net::SocketAddrV4;
use std::thread::sleep;
use std::time::Duration;

use pbx_crds::status::AsteriskState;
use pbx_crds::switchover::{SwitchoverState, SwitchoverStrategy};
use pbx_tests::bare_hosts::{BareHosts, BareSettings, wait_for_other, wait_state};
use pbx_tests::cluster::wait_until;
use pbx_tests::phone::Phone;
use pbx_tests::spool::{differing, record, spool};

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
/// Asterisk commits AstDB a second after a write.
const COMMIT_TIME: Duration = Duration::from_millis(1500);
/// 500 calls the phone. 600 is recorded, saves a call forward after some seconds, and ends.
const DIALPLAN: &str = "[default]
exten => 500,1,Dial(PJSIP/100,5)
exten => 600,1,Answer()
 same => n,MixMonitor(drained.wav)
 same => n,Wait(5)
 same => n,Set(DB(CF/100)=drained)
 same => n,Hangup()
";
const PHONE: &str = "[100]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\ndirect_media=no\naors=100\n\n\
                     [100]\ntype=aor\nmax_contacts=1\nremove_existing=yes\n";

fn settings(name: &str) -> BareSettings {
    BareSettings {
        clients: 2,
        files: vec![
            ("extensions.conf".into(), DIALPLAN.into()),
            ("phones.conf".into(), PHONE.into()),
        ],
        ..BareSettings::plain(name, 3)
    }
}

fn forward(hosts: &BareHosts, index: usize, to: &str) {
    let command = format!("database put CF 100 {to}");
    hosts.console(index, &command).unwrap();
}

fn wait_forward(hosts: &BareHosts, index: usize, to: &str) {
    wait_until("the call forward", SHORT_TIMEOUT, || {
        Ok(hosts.console(index, "database get CF 100")?.contains(to))
    })
    .unwrap();
}

/// The other two hosts; the first would be the successor if both were equal.
fn others(active: usize) -> (usize, usize) {
    (usize::from(active == 0), if active == 2 { 1 } else { 2 })
}

/// The move waits five seconds for the files, which go behind all other work on a busy machine.
mod timing {
    use super::*;

    #[test]
    fn successor_has_what_was_saved_right_before_a_planned_move() {
        let hosts = BareHosts::start_with(settings("lastsave")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let phone = hosts.phone().unwrap();
        let files = record(&spool(&hosts, active), 0..3).unwrap();
        phone.register(hosts.sip(active), 600).unwrap();
        forward(&hosts, active, "saved");
        hosts.post_action(active, "switchover", "").unwrap();
        let done = wait_state(&hosts, active, SwitchoverState::Done).unwrap();
        let successor = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
        // Nothing may follow later.
        hosts.crash(active).unwrap();
        assert_eq!(done.message, "the role has moved");
        hosts.dial(successor, "500").unwrap();
        let (old, new) = (spool(&hosts, active), spool(&hosts, successor));
        assert_eq!(differing(&old, &new, &files), 0);
        wait_forward(&hosts, successor, "saved");
    }
}

mod extended {
    use super::*;

    #[test]
    fn node_that_ends_delivers_what_was_saved_during_its_drain() {
        let mut settings = settings("drainsav");
        settings.failover.switchover.strategy = SwitchoverStrategy::Drain;
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let _call = hosts.talk(active, "600").unwrap();
        hosts.shut_down(active).unwrap();
        let successor = wait_for_other(&hosts, active, SHORT_TIMEOUT).unwrap();
        let (old, new) = (spool(&hosts, active), spool(&hosts, successor));
        let recording = "monitor/drained.wav".to_owned();
        assert!(old.join(&recording).exists());
        assert_eq!(differing(&old, &new, &[recording]), 0);
        wait_forward(&hosts, successor, "drained");
    }

    #[test]
    fn node_whose_astdb_was_deleted_reports_that_and_is_ready() {
        let hosts = BareHosts::start_with(settings("dbreset")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (standby, _) = others(active);
        forward(&hosts, active, "saved");
        wait_forward(&hosts, standby, "saved");
        hosts.shut_down(standby).unwrap();
        fs::remove_file(hosts.astdb(standby)).unwrap();
        hosts.boot(standby).unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let report = hosts.report(standby).unwrap();
        let problems = report.data_problems.iter();
        let problems: Vec<_> = problems
            .map(|one| (&*one.name, one.reason.as_str()))
            .collect();
        assert_eq!(problems, [("astdb", "DataReset")]);
        assert_eq!(report.problem.unwrap().reason, "DataReset");
        let metrics = hosts.metrics(standby).unwrap();
        assert!(metrics.contains("pbxha_data_problems{reason=\"DataReset\"} 1"));
    }

    #[test]
    fn phone_that_moved_is_called_once_the_node_that_knows_it_returns() {
        let hosts = BareHosts::start_with(settings("newregs")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (stale, emptied) = others(active);
        let old = hosts.phone().unwrap();
        let place = hosts.host(hosts.count());
        let new_address = SocketAddrV4::new(place.address, 5071);
        let new = Phone::start_at(&place.path(), new_address, "100").unwrap();
        old.register(hosts.sip(active), 600).unwrap();
        let everywhere = ["pbxha_phones 1", "pbxha_phones_lag_seconds 0.0"];
        hosts.wait_metrics(&everywhere, SHORT_TIMEOUT).unwrap();
        sleep(COMMIT_TIME);
        hosts.crash(stale).unwrap();
        // Lists whose ages are less than two seconds apart count as the same.
        sleep(2 * COMMIT_TIME);
        new.register(hosts.sip(active), 600).unwrap();
        sleep(COMMIT_TIME);
        hosts.crash(emptied).unwrap();
        hosts.crash(active).unwrap();
        fs::remove_file(hosts.astdb(emptied)).unwrap();
        hosts.boot(stale).unwrap();
        hosts.boot(emptied).unwrap();
        let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();

        hosts.boot(active).unwrap();
        assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), successor);
        wait_until("a call at the new address", SHORT_TIMEOUT, || {
            Ok(hosts.dial(successor, "500").is_ok() && new.calls() > 0)
        })
        .unwrap();
        hosts.wait_metrics(&everywhere, SHORT_TIMEOUT).unwrap();
    }

    #[test]
    fn stale_node_does_not_take_over_beside_a_current_one() {
        let hosts = BareHosts::start_with(settings("stale")).unwrap();
        let mut active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        for (value, were_all_off) in [("first", false), ("second", true)] {
            let (stale, current) = others(active);
            hosts.crash(stale).unwrap();
            forward(&hosts, active, value);
            wait_forward(&hosts, current, value);
            sleep(COMMIT_TIME);
            hosts.crash(active).unwrap();
            if were_all_off {
                hosts.crash(current).unwrap();
            }
            hosts.boot(stale).unwrap();
            if were_all_off {
                wait_until("the stale node's Asterisk", WAIT_TIMEOUT, || {
                    let report = hosts.report(stale);
                    Ok(report.is_ok_and(|report| report.asterisk.state == AsteriskState::Running))
                })
                .unwrap();
                hosts.boot(current).unwrap();
            }
            let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
            assert_eq!(successor, current, "all were off: {were_all_off}");
            hosts.boot(active).unwrap();
            active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        }
    }
}
