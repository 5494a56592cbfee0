//! Three hosts without Kubernetes, each with a real Asterisk: the same sidecar, from a YAML file, fails over in the same way.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use pbx_crds::cluster::{FailoverSpec, OnQuorumLoss};
use pbx_crds::report::{GUARD_MISSING, LINK_TOO_SLOW, WITHOUT_QUORUM};
use pbx_crds::status::LinkState;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, check_file, replay};
use pbx_tests::cluster::wait_until;
use rustix::process::Signal;

use crate::SOON;

const PATIENCE: Duration = Duration::from_secs(30);

#[test]
fn three_hosts_fail_over_when_asterisk_dies_and_when_a_cable_is_pulled() {
    let hosts = BareHosts::start("bare", 3).unwrap();
    let first = hosts.wait_whole(PATIENCE).unwrap();
    hosts.kill_asterisk(first).unwrap();
    wait_until("another active", SOON, || {
        let actives = hosts.actives();
        Ok(actives.len() == 1 && actives[0] != first)
    })
    .unwrap();
    let second = hosts.wait_whole(PATIENCE).unwrap();
    assert_ne!(second, first);

    let old = hosts.asterisk(second).unwrap();
    hosts.host(second).cut().unwrap();
    wait_until("a third active", SOON, || {
        Ok(hosts.actives().iter().any(|index| *index != second))
    })
    .unwrap();
    // The isolated node must lose quorum, and its Asterisk must be killed, before another node may serve.
    let present = hosts.asterisk(second).map(|process| process.pid).ok();
    assert_ne!(present, Some(old.pid));
    assert!(!hosts.actives().contains(&second));

    hosts.host(second).heal().unwrap();
    let third = hosts.wait_whole(PATIENCE).unwrap();
    assert_ne!(third, second);
    // Records that only the isolated host had are shared after it rejoins.
    wait_until("exact counts on every host", SOON, || {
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
fn two_hosts_and_one_that_only_votes_bear_the_loss_of_a_host() {
    const VOTER: usize = 2;
    let mut hosts = BareHosts::start("voter", 3).unwrap();
    // No guard, so no Asterisk: docs/standalone.md has such a host.
    hosts.kill_guard(VOTER).unwrap();
    let mut active = None;
    wait_until("an active with a standby", PATIENCE, || {
        let reports = [0, 1].map(|index| hosts.report(index).ok());
        let are_ready = reports.iter().flatten().filter(|one| one.ready).count() == 2;
        active = hosts.actives().first().copied().filter(|_| are_ready);
        Ok(active.is_some())
    })
    .unwrap();
    let active = active.unwrap();
    assert_ne!(active, VOTER);
    wait_until("the third to say what it lacks", PATIENCE, || {
        let voter = hosts.report(VOTER)?;
        let problem = voter.problem.map(|problem| problem.reason);
        Ok(!voter.ready && problem.as_deref() == Some(GUARD_MISSING))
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
    wait_until("the third to be well as a voter", PATIENCE, || {
        // A missing guard is named only after some seconds.
        std::thread::sleep(Duration::from_secs(6));
        let voter = hosts.report(VOTER)?;
        Ok(voter.detail == "Voter"
            && voter.problem.is_none()
            && hosts.ask(VOTER, "/readyz").is_ok())
    })
    .unwrap();

    hosts.crash(active).unwrap();
    wait_until("the other host active", SOON, || {
        Ok(hosts.actives() == [1 - active])
    })
    .unwrap();
}

/// Waits for the flight recording of a role change. One that closely follows another is written only with its aftermath, three seconds later.
fn flight(hosts: &BareHosts, index: usize, ending: &str) -> PathBuf {
    let find = || {
        let mut files = hosts.flights(index).unwrap().into_iter();
        files.find(|path| path.to_string_lossy().ends_with(ending))
    };
    wait_until(
        "the flight to be written",
        PATIENCE,
        || Ok(find().is_some()),
    )
    .unwrap();
    find().unwrap()
}

#[test]
fn flight_of_the_survivor_tells_why_it_was_promoted() {
    let hosts = BareHosts::start("flight", 3).unwrap();
    let first = hosts.wait_whole(PATIENCE).unwrap();
    let epoch = hosts.report(first).unwrap().epoch;
    hosts.kill_asterisk(first).unwrap();
    wait_until("another active", SOON, || {
        Ok(hosts.actives().iter().any(|index| *index != first))
    })
    .unwrap();
    let heir = hosts.wait_whole(PATIENCE).unwrap();
    assert!(hosts.report(heir).unwrap().epoch > epoch);

    // Take the promotion's epoch from the file name: the current one may be higher.
    let promoted = flight(&hosts, heir, "-promoted.pbxflight");
    let name = promoted.to_string_lossy().into_owned();
    let new_epoch = name.rsplit('-').nth(1).unwrap();
    let promotion = format!("PROMOTED under epoch {new_epoch}: AsteriskExited of pbx-{first}");
    let (code, told) = replay(&promoted, &[]).unwrap();
    println!("{told}");
    assert_eq!(code, 0, "{told}");
    assert!(told.contains(&promotion), "{promotion} is not in\n{told}");
    assert!(
        told.contains(&format!(
            "from pbx-{first}: handover under epoch {new_epoch}: AsteriskExited"
        )),
        "{told}"
    );
    assert!(told.contains("the replay went as recorded"), "{told}");

    let demoted = flight(&hosts, first, "-demoted.pbxflight");
    let (code, told) = replay(&demoted, &["--json"]).unwrap();
    assert_eq!(code, 0, "{told}");
    for part in ["the guard saw Asterisk's end", "left the socket", "DEMOTED"] {
        assert!(told.contains(part), "{part} is not in\n{told}");
    }

    let (code, told) = replay(&hosts.take_flight(heir).unwrap(), &[]).unwrap();
    assert!(code == 0 && told.contains(&promotion), "{told}");
    hosts.sidecar(heir).unwrap().signal(Signal::USR1).unwrap();
    wait_until("the flight that was asked for", SOON, || {
        Ok(hosts
            .flights(heir)?
            .iter()
            .any(|path| path.to_string_lossy().ends_with("-asked.pbxflight")))
    })
    .unwrap();
}

#[test]
fn two_links_bear_one_cut_and_a_slow_one_is_said() {
    let hosts = BareHosts::start_linked("links", 3).unwrap();
    let first = hosts.wait_whole(PATIENCE).unwrap();
    wait_for_all_links(&hosts, first);
    cut_one_link(&hosts, first);

    let began = Instant::now();
    hosts.cable(first).cut().unwrap();
    wait_until("another active", SOON, || {
        Ok(hosts.actives().iter().any(|index| *index != first))
    })
    .unwrap();
    println!("both cut: another is active after {:?}", began.elapsed());
    hosts.host(first).heal().unwrap();
    hosts.cable(first).heal().unwrap();

    let second = hosts.wait_whole(PATIENCE).unwrap();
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
    wait_until("all links", SOON, || {
        Ok(hosts.links(index, LinkState::Up)?.len() == 4)
    })
    .unwrap();
}

/// A cut link must be reported, and the role must stay for three times deadtime. Returns the time until the report.
fn cut_one_link(hosts: &BareHosts, active: usize) -> Duration {
    let epoch = hosts.report(active).unwrap().epoch;
    let began = Instant::now();
    hosts.host(active).cut().unwrap();
    wait_until("the cut link to be told", SOON, || {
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
            problem.reason == LINK_TOO_SLOW && problem.message.contains("/wan")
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
fn hosts_told_to_continue_serve_on_alone_and_agree_when_they_meet_again() {
    let hosts = BareHosts::start_with(BareSettings {
        failover: FailoverSpec {
            on_quorum_loss: OnQuorumLoss::Continue,
            ..FailoverSpec::default()
        },
        ..BareSettings::plain("goeson", 3)
    })
    .unwrap();
    let first = hosts.wait_whole(PATIENCE).unwrap();
    let alone = hosts.asterisk(first).unwrap().pid;
    hosts.host(first).cut().unwrap();
    wait_until("two actives", SOON, || Ok(hosts.actives().len() == 2)).unwrap();
    let second = hosts.actives().into_iter().find(|index| *index != first);
    wait_until("the one alone to say so", SOON, || {
        let problem = hosts.report(first)?.problem;
        Ok(problem.is_some_and(|problem| problem.reason == WITHOUT_QUORUM))
    })
    .unwrap();
    assert_eq!(hosts.asterisk(first).unwrap().pid, alone, "it serves on");

    hosts.host(first).heal().unwrap();
    wait_until("one to give way", SOON, || {
        Ok(Some(hosts.actives()) == second.map(|second| vec![second]))
    })
    .unwrap();
    assert_eq!(Some(hosts.wait_whole(PATIENCE).unwrap()), second);
    assert_ne!(hosts.asterisk(first).unwrap().pid, alone);
}

#[test]
fn broken_file_is_refused_with_every_problem_and_exit_code_2() {
    let (code, said) = check_file(
        "cluster: office\nnode: c\nnodes: [{name: a}, {name: a}]\nheartbeat: {keyFile: /nonexistent}\n\
         asterisk: {userDirs: []}\nfailover: {keepalive: 1s, warntime: 400ms}\n",
    )
    .unwrap();
    assert_eq!(code, 2, "{said}");
    for path in [
        "node:",
        "nodes[1].name",
        "kubernetes",
        "heartbeat.keyFile",
        "failover.warntime",
    ] {
        assert!(said.contains(path), "{path} is not in: {said}");
    }
}

mod timing {
    use super::*;

    #[test]
    fn a_cut_link_is_reported_within_a_second() {
        let hosts = BareHosts::start_linked("cutlink", 3).unwrap();
        let active = hosts.wait_whole(PATIENCE).unwrap();
        wait_for_all_links(&hosts, active);
        let took = cut_one_link(&hosts, active);
        assert!(took < Duration::from_secs(1), "{took:?}");
    }
}
