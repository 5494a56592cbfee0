//! Rotates the heartbeat key and sets clocks back on three running bare hosts. The role must stay, and no node may fall silent.

use std::fs;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use pbx_crds::report::{KeyRotation, Report, ReportedRole};
use pbx_crds::status::LinkState;
use pbx_tests::bare_hosts::BareHosts;
use pbx_tests::cluster::wait_until;
use rustix::process::Signal;

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_secs(90);
/// The silence tolerated on a busy test machine. Nodes without a common key would be silent for seconds.
const MAX_SILENCE: Duration = Duration::from_millis(1500);
const OLD_KEY: [u8; 40] = [1; 40];
const NEW_KEY: [u8; 40] = [2; 40];
const THIRD_KEY: [u8; 40] = [3; 40];

fn file(hosts: &BareHosts, index: usize, name: &str) -> PathBuf {
    hosts.folder(index).join(name)
}

/// Waits until every host's key rotation status satisfies `predicate`.
fn wait_key_rotation(
    hosts: &BareHosts,
    what: &str,
    predicate: impl Fn(Option<KeyRotation>) -> bool,
) {
    // A sidecar that was just restarted does not answer yet.
    let is_reported = |index| {
        let report = hosts.report(index);
        report.is_ok_and(|report: Report| predicate(report.key_rotation))
    };
    wait_until(what, WAIT_TIMEOUT, || {
        Ok((0..hosts.count()).all(is_reported))
    })
    .unwrap();
}

fn is_done(rotation: Option<KeyRotation>) -> bool {
    rotation.is_some_and(|rotation| rotation.waits_for.is_empty())
}

/// Runs `work` while polling all hosts, and asserts that the active and epoch never change and the links stay up.
fn assert_stable_during(hosts: &BareHosts, active: usize, work: impl FnOnce()) {
    let before = hosts.report(active).unwrap();
    let asterisk = hosts.asterisk(active).unwrap().pid;
    let is_over = AtomicBool::new(false);
    let find_violation = || {
        let mut silent_since = vec![None; hosts.count()];
        while !is_over.load(Ordering::Relaxed) {
            for (index, since) in silent_since.iter_mut().enumerate() {
                let report = hosts.report(index).unwrap();
                let is_active = report.role == ReportedRole::Active;
                let is_silent = report.links.iter().any(|link| link.state != LinkState::Up);
                *since = is_silent.then(|| since.unwrap_or_else(Instant::now));
                let is_cut = since.is_some_and(|since| since.elapsed() > MAX_SILENCE);
                if is_active != (index == active) || report.epoch != before.epoch || is_cut {
                    return Some(format!("{report:?}"));
                }
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        None
    };
    let found = std::thread::scope(|scope| {
        let watching = scope.spawn(find_violation);
        work();
        is_over.store(true, Ordering::Relaxed);
        watching.join().unwrap()
    });
    assert_eq!(found, None);
    assert_eq!(hosts.asterisk(active).unwrap().pid, asterisk);
}

/// Restarts a host's sidecar and waits until the other hosts receive its heartbeats again.
fn restart(hosts: &BareHosts, index: usize) {
    let name = format!("pbx-{index}");
    let old = hosts.sidecar(index).unwrap();
    let others = || (0..hosts.count()).filter(|other| *other != index);
    let received = |other| -> anyhow::Result<bool> {
        let up = hosts.links(other, LinkState::Up)?;
        Ok(up.contains(&name))
    };
    old.signal(Signal::KILL).unwrap();
    wait_until("a new sidecar", WAIT_TIMEOUT, || {
        let new = hosts.sidecar(index);
        Ok(new.is_ok_and(|new| new.pid != old.pid))
    })
    .unwrap();
    // Outlast the link timeout, so that heartbeats from before the restart no longer count.
    std::thread::sleep(Duration::from_secs(2));
    wait_until("its heartbeats to reach the others", SHORT_TIMEOUT, || {
        let links_up = others().map(received).collect::<Result<Vec<_>, _>>()?;
        Ok(links_up.iter().all(|is_up| *is_up))
    })
    .unwrap();
}

mod extended {
    use super::*;

    mod timing {
        use super::*;

        #[test]
        fn heartbeat_key_rotates_without_failover_or_link_loss() {
            let hosts = BareHosts::start("rekey", 3).unwrap();
            let all = || 0..hosts.count();
            let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            let standby = (active + 1) % hosts.count();
            let last = (active + 2) % hosts.count();
            let write_all = |name: &str, key: &[u8]| {
                all().for_each(|index| fs::write(file(&hosts, index, name), key).unwrap());
            };

            assert_stable_during(&hosts, active, || {
                for index in [active, standby] {
                    fs::write(file(&hosts, index, "key-next"), NEW_KEY).unwrap();
                }
                let name = hosts.report(last).unwrap().node;
                wait_until("the last host to be waited for", WAIT_TIMEOUT, || {
                    let rotation = hosts.report(active)?.key_rotation;
                    Ok(rotation.is_some_and(|rotation| rotation.waits_for == [name.clone()]))
                })
                .unwrap();
                fs::write(file(&hosts, last, "key-next"), NEW_KEY).unwrap();
                wait_key_rotation(&hosts, "the old key to be refused", is_done);
                for index in all() {
                    fs::rename(file(&hosts, index, "key-next"), file(&hosts, index, "key"))
                        .unwrap();
                }
                wait_key_rotation(&hosts, "one key again", |rotation| rotation.is_none());
                // Replace the key in place, without keeping the previous one in a file.
                write_all("key", &THIRD_KEY);
                wait_until("the third key to be read", WAIT_TIMEOUT, || {
                    let logs =
                        all().map(|index| fs::read_to_string(file(&hosts, index, "sidecar.log")));
                    let logs = logs.collect::<Result<Vec<_>, _>>()?;
                    let refused = |log: &String| log.matches("the old one is refused").count();
                    Ok(logs.iter().all(|log| refused(log) == 2))
                })
                .unwrap();
            });

            // Restart sidecars, including the active's, in the middle of a rotation.
            write_all("key-next", &OLD_KEY);
            for index in [active, last] {
                hosts.sidecar(index).unwrap().signal(Signal::KILL).unwrap();
            }
            wait_key_rotation(&hosts, "the change to end", is_done);
            assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        }
    }

    /// Simulates a clock set back: moves the stored session years ahead, then restarts the sidecar without it, so peers see the session jump back.
    #[test]
    fn heartbeats_are_accepted_after_restart_with_clock_set_back() {
        let hosts = BareHosts::start("clock", 3).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let standby = (active + 1) % hosts.count();
        let session = file(&hosts, standby, "record/session.json");
        let mut record: serde_json::Value =
            serde_json::from_slice(&fs::read(&session).unwrap()).unwrap();
        let began = record["content"].as_u64().unwrap();
        record["content"] = (began * 2).into();
        fs::write(&session, record.to_string()).unwrap();
        restart(&hosts, standby);
        let record = fs::read_to_string(&session).unwrap();
        assert!(record.contains(&(began * 2 + 1).to_string()), "{record}");

        fs::remove_file(&session).unwrap();
        restart(&hosts, standby);
        assert_eq!(hosts.actives(), [active]);
    }
}
