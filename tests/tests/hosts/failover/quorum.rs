//! Three hosts without Kubernetes, each with a real Asterisk: the same sidecar, from a YAML file, fails over in the same way.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use pbx_crds::cluster::{FailoverSpec, OnQuorumLoss};
use pbx_crds::status::LinkState;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, check_file, replay};
use pbx_tests::cluster::wait_until;
use rustix::process::Signal;

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_secs(30);

#[test]
fn three_hosts_fail_over_on_asterisk_crash_and_on_partition() {
    let hosts = BareHosts::start_with(BareSettings {
        clients: 2,
        ..BareSettings::plain("bare", 3)
    })
    .unwrap();
    let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    hosts.kill_asterisk(first).unwrap();
    wait_until("another active", SHORT_TIMEOUT, || {
        let actives = hosts.actives();
        Ok(actives.len() == 1 && actives[0] != first)
    })
    .unwrap();
    let second = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    assert_ne!(second, first);
    // A provider may still have the former active's address.
    let refused = hosts.dial(first, "100").unwrap_err();
    assert!(refused.to_string().contains("got 503"), "{refused}");

    let old = hosts.asterisk(second).unwrap();
    hosts.host(second).cut().unwrap();
    wait_until("a third active", SHORT_TIMEOUT, || {
        Ok(hosts.actives().iter().any(|index| *index != second))
    })
    .unwrap();
    // The isolated node must lose quorum, and its Asterisk must stand still or be dead, before another node may serve.
    let is_gone = || hosts.asterisk(second).map(|process| process.pid).ok() != Some(old.pid);
    assert!(old.is_suspended() || is_gone());
    assert!(!hosts.actives().contains(&second));

    hosts.host(second).heal().unwrap();
    let third = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    assert_ne!(third, second);
    assert!(
        is_gone(),
        "it is killed once its node hears of the new active"
    );
    // Records that only the isolated host had are shared after it rejoins.
    wait_until("exact counts on every host", SHORT_TIMEOUT, || {
        Ok((0..hosts.count()).all(|index| {
            hosts.report(index).is_ok_and(|report| {
                let counts = report.ledger.cluster_counts();
                (counts.failovers, counts.switchovers) == (2, 0)
            })
        }))
    })
    .unwrap();
}

#[test]
fn two_hosts_and_a_voter_survive_loss_of_the_active() {
    const VOTER: usize = 2;
    let hosts = BareHosts::start("voter", 3).unwrap();
    // No guard, so no Asterisk: docs/reference/standalone.md has such a host.
    hosts.kill_guard(VOTER).unwrap();
    let mut active = None;
    wait_until("an active with a standby", WAIT_TIMEOUT, || {
        let reports = [0, 1].map(|index| hosts.report(index).ok());
        let are_ready = reports.iter().flatten().filter(|one| one.ready).count() == 2;
        active = hosts.actives().first().copied().filter(|_| are_ready);
        Ok(active.is_some())
    })
    .unwrap();
    let active = active.unwrap();
    assert_ne!(active, VOTER);
    wait_until("the third to say what it lacks", WAIT_TIMEOUT, || {
        let voter = hosts.report(VOTER)?;
        let problem = voter.problem.map(|problem| problem.reason.to_string());
        Ok(!voter.ready && problem.as_deref() == Some("GuardMissing"))
    })
    .unwrap();
    let file = hosts.folder(VOTER).join("sidecar.yaml");
    let settings = std::fs::read_to_string(&file).unwrap();
    std::fs::write(file, settings + "voteOnly: true\n").unwrap();
    hosts
        .sidecar(VOTER)
        .unwrap()
        .signal(rustix::process::Signal::KILL)
        .unwrap();
    wait_until("the third to be a healthy voter", WAIT_TIMEOUT, || {
        // A missing guard is named only after some seconds.
        std::thread::sleep(Duration::from_secs(6));
        let voter = hosts.report(VOTER)?;
        Ok(voter.detail == "Voter"
            && voter.problem.is_none()
            && hosts.http_get(VOTER, "/readyz").is_ok())
    })
    .unwrap();
    wait_until(
        "a drill that the voter does not prevent",
        SHORT_TIMEOUT,
        || {
            Ok(hosts
                .http_get(active, "/v1/switchover?drill=true")?
                .contains(r#""objection": null"#))
        },
    )
    .unwrap();

    hosts.crash(active).unwrap();
    wait_until("the other host active", SHORT_TIMEOUT, || {
        Ok(hosts.actives() == [1 - active])
    })
    .unwrap();
}

/// Waits for the flight recording of a role change. One that closely follows another is written only with its aftermath, three seconds later.
fn wait_flight_recording(hosts: &BareHosts, index: usize, ending: &str) -> PathBuf {
    let find = || {
        let mut files = hosts.flights(index).unwrap().into_iter();
        files.find(|path| path.to_string_lossy().ends_with(ending))
    };
    wait_until("the flight to be written", WAIT_TIMEOUT, || {
        Ok(find().is_some())
    })
    .unwrap();
    find().unwrap()
}

#[test]
fn redundant_links_survive_one_cut_and_slow_link_is_reported() {
    let hosts = BareHosts::start_linked("links", 3).unwrap();
    let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    wait_for_all_links(&hosts, first);
    cut_one_link(&hosts, first);

    let began = Instant::now();
    hosts.cable(first).cut().unwrap();
    wait_until("another active", SHORT_TIMEOUT, || {
        Ok(hosts.actives().iter().any(|index| *index != first))
    })
    .unwrap();
    println!("both cut: another is active after {:?}", began.elapsed());
    hosts.host(first).heal().unwrap();
    hosts.cable(first).heal().unwrap();

    let second = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    wait_for_all_links(&hosts, second);
    slow_one_link(&hosts, second);
    let metrics = hosts.metrics(second).unwrap();
    assert!(
        metrics.contains("pbxha_heartbeat_copies_total"),
        "{metrics}"
    );
    assert!(
        !metrics.contains("reason=\"Replayed\""),
        "a copy is no attack: {metrics}"
    );
}

fn wait_for_all_links(hosts: &BareHosts, index: usize) {
    wait_until("all links", SHORT_TIMEOUT, || {
        Ok(hosts.links(index, LinkState::Up)?.len() == 4)
    })
    .unwrap();
}

/// A cut link must be reported, and the role must stay for three times deadtime. Returns the time until the report.
fn cut_one_link(hosts: &BareHosts, active: usize) -> Duration {
    let epoch = hosts.report(active).unwrap().epoch;
    let began = Instant::now();
    hosts.host(active).cut().unwrap();
    wait_until("the cut link to be reported", SHORT_TIMEOUT, || {
        let down = hosts.links(active, LinkState::Down)?;
        Ok(down.len() == 2 && down.iter().all(|name| name.ends_with("/lan")))
    })
    .unwrap();
    let took = began.elapsed();
    std::thread::sleep(Duration::from_millis(2400));
    assert_eq!(hosts.actives(), [active], "a path was left");
    assert_eq!(hosts.report(active).unwrap().epoch, epoch);
    took
}

/// A slow link must be measured correctly and named in the problem report, and the role must stay.
fn slow_one_link(hosts: &BareHosts, active: usize) {
    let _slow = hosts.slow_down(active, Duration::from_millis(175)).unwrap();
    wait_until("the warning", Duration::from_secs(20), || {
        let problem = hosts.report(active)?.problem;
        Ok(problem.is_some_and(|problem| {
            problem.reason == "LinkTooSlow" && problem.message.contains("/wan")
        }))
    })
    .unwrap();
    // The times are smoothed, and the warning may come before they have settled.
    let mut measured = Vec::new();
    let settled = wait_until("the times to settle", Duration::from_secs(20), || {
        measured = hosts.round_trips(active)?;
        let is_right =
            |(name, ms): &(String, f64)| (*ms > 250.0) == name.ends_with("/wan") && *ms < 450.0;
        Ok(measured.len() == 4 && measured.iter().all(is_right))
    });
    assert!(settled.is_ok(), "{settled:?}: {measured:?}");
    assert_eq!(hosts.actives(), [active], "slow is not silent");
}

/// Availability over safety: the isolated node keeps serving and the others elect a new active. When the partition heals, the node
/// promoted first steps down.
#[test]
fn on_quorum_loss_continue_serves_in_partition_and_converges_after_it() {
    let hosts = BareHosts::start_with(BareSettings {
        failover: FailoverSpec {
            on_quorum_loss: OnQuorumLoss::Continue,
            ..FailoverSpec::default()
        },
        ..BareSettings::plain("goeson", 3)
    })
    .unwrap();
    let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let isolated_pid = hosts.asterisk(first).unwrap().pid;
    hosts.host(first).cut().unwrap();
    wait_until("two actives", SHORT_TIMEOUT, || {
        Ok(hosts.actives().len() == 2)
    })
    .unwrap();
    let second = hosts.actives().into_iter().find(|index| *index != first);
    wait_until("the one alone to say so", SHORT_TIMEOUT, || {
        let problem = hosts.report(first)?.problem;
        Ok(problem.is_some_and(|problem| problem.reason == "WithoutQuorum"))
    })
    .unwrap();
    assert_eq!(
        hosts.asterisk(first).unwrap().pid,
        isolated_pid,
        "it serves on"
    );

    hosts.host(first).heal().unwrap();
    wait_until("one to give way", SHORT_TIMEOUT, || {
        Ok(Some(hosts.actives()) == second.map(|second| vec![second]))
    })
    .unwrap();
    assert_eq!(Some(hosts.wait_healthy(WAIT_TIMEOUT).unwrap()), second);
    assert_ne!(hosts.asterisk(first).unwrap().pid, isolated_pid);
}

#[test]
fn invalid_sidecar_config_is_rejected_with_all_errors_and_exit_code_2() {
    let (code, output) = check_file(
        "cluster: office\nnode: c\nnodes: [{name: a}, {name: a}]\nheartbeat: {keyFile: /nonexistent}\n\
         asterisk: {userDirs: []}\nfailover: {keepalive: 1s, warntime: 400ms}\n",
    )
    .unwrap();
    assert_eq!(code, 2, "{output}");
    for path in [
        "node:",
        "nodes[1].name",
        "kubernetes",
        "heartbeat.keyFile",
        "failover.warntime",
    ] {
        assert!(output.contains(path), "{path} is not in: {output}");
    }
}

mod timing {
    use super::*;

    #[test]
    fn a_cut_link_is_reported_within_a_second() {
        let hosts = BareHosts::start_linked("cutlink", 3).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        wait_for_all_links(&hosts, active);
        let took = cut_one_link(&hosts, active);
        assert!(took < Duration::from_secs(1), "{took:?}");
    }
}

mod extended {
    use super::*;

    #[test]
    fn flight_recording_explains_the_promotion() {
        let hosts = BareHosts::start("flight", 3).unwrap();
        let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let epoch = hosts.report(first).unwrap().epoch;
        hosts.kill_asterisk(first).unwrap();
        wait_until("another active", SHORT_TIMEOUT, || {
            Ok(hosts.actives().iter().any(|index| *index != first))
        })
        .unwrap();
        let successor = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        assert!(hosts.report(successor).unwrap().epoch > epoch);

        // Take the promotion's epoch from the file name: the current one may be higher.
        let promoted = wait_flight_recording(&hosts, successor, "-promoted.pbxflight");
        let name = promoted.to_string_lossy().into_owned();
        let new_epoch = name.rsplit('-').nth(1).unwrap();
        let promotion = format!("PROMOTED under epoch {new_epoch}: AsteriskExited of pbx-{first}");
        let (code, output) = replay(&promoted, &[]).unwrap();
        println!("{output}");
        assert_eq!(code, 0, "{output}");
        assert!(
            output.contains(&promotion),
            "{promotion} is not in\n{output}"
        );
        assert!(
            output.contains(&format!(
                "from pbx-{first}: handover under epoch {new_epoch}: AsteriskExited"
            )),
            "{output}"
        );
        assert!(output.contains("the replay went as recorded"), "{output}");

        let demoted = wait_flight_recording(&hosts, first, "-demoted.pbxflight");
        let (code, output) = replay(&demoted, &["--json"]).unwrap();
        assert_eq!(code, 0, "{output}");
        for part in ["the guard saw Asterisk's end", "left the socket", "DEMOTED"] {
            assert!(output.contains(part), "{part} is not in\n{output}");
        }

        let (code, output) = replay(&hosts.take_flight(successor).unwrap(), &[]).unwrap();
        assert!(code == 0 && output.contains(&promotion), "{output}");
        hosts
            .sidecar(successor)
            .unwrap()
            .signal(Signal::USR1)
            .unwrap();
        wait_until("the flight that was asked for", SHORT_TIMEOUT, || {
            Ok(hosts
                .flights(successor)?
                .iter()
                .any(|path| path.to_string_lossy().ends_with("-asked.pbxflight")))
        })
        .unwrap();
    }
}
