//! An active that cannot write hands over to a node that can, and cuts no call for that.

use std::fs;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use pbx_crds::Cause;
use pbx_crds::health::HealthLevel;
use pbx_crds::switchover::{SwitchoverState, SwitchoverStrategy};
use pbx_tests::bare_hosts::{
    BareHosts, BareSettings, PBX, begin_calls, end_calls, last_cause, settings, vip_settings,
    wait_for_other, wait_state,
};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::progress::output_of;
use pbx_tests::spool::spool;

use crate::switchover::graceful_stop::without_drain;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
const QUICK_SENSOR: &str =
    "{recovery: 500ms, sensors: [{name: writes, kind: Writable, interval: 200ms}]}";

/// Lasts until it is dropped.
struct Mount(PathBuf);

impl Mount {
    fn read_only_spool(hosts: &BareHosts, index: usize) -> Self {
        let folder = spool(hosts, index);
        output_of(
            Command::new("mount")
                .args(["--bind", "-o", "ro"])
                .args([&folder, &folder]),
        )
        .unwrap();
        Self(folder)
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        output_of(Command::new("umount").arg("--lazy").arg(&self.0)).ok();
    }
}

fn wait_problem(hosts: &BareHosts, index: usize, text: &str) {
    wait_until(text, WAIT_TIMEOUT, || {
        let problem = hosts.report(index)?.problem;
        Ok(problem.is_some_and(|problem| {
            problem.reason == "CannotWrite" && problem.message.contains(text)
        }))
    })
    .unwrap();
}

/// Hosts that cannot drain, their active, and a call to it.
fn start_without_drain(mut settings: BareSettings) -> (BareHosts, usize, Call) {
    settings.health = serde_yaml::from_str(QUICK_SENSOR).unwrap();
    let hosts = BareHosts::start_with(without_drain(settings, "")).unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let caller = hosts.host(3);
    let call = Call::begin(&caller.path(), caller.address, PBX, "100").unwrap();
    (hosts, active, call)
}

#[test]
fn role_stays_until_another_node_can_write_and_the_last_call_has_ended() {
    let (hosts, active, call) = start_without_drain(vip_settings("wfStays"));
    let epoch = hosts.report(active).unwrap().epoch;
    let mut faults: Vec<_> = (0..3)
        .map(|index| Mount::read_only_spool(&hosts, index))
        .collect();
    wait_problem(
        &hosts,
        active,
        "the role stays: no ready standby is healthier",
    );
    // Not the one that would be chosen among equals.
    let mended = if active == 2 { 1 } else { 2 };
    wait_problem(&hosts, mended, "/var/spool/asterisk: Read-only file system");
    faults.remove(mended);
    wait_problem(&hosts, active, "once no call is left");
    assert_eq!(hosts.report(active).unwrap().epoch, epoch);
    call.hang_up().unwrap();
    assert_eq!(
        wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap(),
        mended
    );
}

mod extended {
    use std::io::Write as _;
    use std::sync::atomic::{AtomicBool, Ordering};
    use std::time::Instant;

    use rustix::process::Signal;

    use super::*;

    #[test]
    fn active_that_cannot_drain_moves_its_calls() {
        let mut settings = vip_settings("wfMove");
        settings.calls.recover = true;
        let (hosts, active, mut call) = start_without_drain(settings);
        let _fault = Mount::read_only_spool(&hosts, active);
        call.wait_reinvite(WAIT_TIMEOUT).unwrap();
        let done = wait_state(&hosts, active, SwitchoverState::Done).unwrap();
        assert_eq!(done.strategy, SwitchoverStrategy::Move);
        hosts.wait_recovered(active, 1).unwrap();
    }

    #[test]
    fn hosts_with_a_full_run_say_so_and_still_take_over() {
        let folders = [(); 3].map(|()| tempfile::tempdir().unwrap());
        let runs = folders.each_ref().map(|folder| {
            let tmpfs = ["-t", "tmpfs", "-o", "size=16m", "tmpfs"];
            output_of(Command::new("mount").args(tmpfs).arg(folder.path())).unwrap();
            Mount(folder.path().into())
        });
        let section = |run: &Mount| format!("recordDir: {}/record", run.0.display());
        let hosts = BareHosts::start_with(BareSettings {
            sections: runs.each_ref().map(section).into(),
            ..vip_settings("wfRun")
        })
        .unwrap();
        let mut active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let is_filling = AtomicBool::new(true);
        let fill = || {
            let open = |run: &Mount| fs::File::create(run.0.join("filler")).unwrap();
            let mut fillers = runs.each_ref().map(open);
            let began_at = Instant::now();
            // Whatever is freed is taken at once.
            while is_filling.load(Ordering::Relaxed) && began_at.elapsed() < 3 * WAIT_TIMEOUT {
                for filler in &mut fillers {
                    while filler.write_all(&[0; 4096]).is_ok() {}
                }
                std::thread::sleep(Duration::from_millis(5));
            }
        };
        std::thread::scope(|scope| {
            scope.spawn(fill);
            for index in 0..3 {
                wait_problem(&hosts, index, "record: the disk is full");
            }
            let caller = hosts.host(3);
            for end in [BareHosts::kill_asterisk, BareHosts::crash] {
                let standby = hosts.sidecar((active + 1) % 3).unwrap();
                standby.signal(Signal::KILL).unwrap();
                wait_until("all to be ready", WAIT_TIMEOUT, || {
                    let is_new = hosts
                        .sidecar((active + 1) % 3)
                        .is_ok_and(|it| it.pid != standby.pid);
                    Ok(is_new && (0..3).all(|index| hosts.report(index).is_ok_and(|it| it.ready)))
                })
                .unwrap();
                end(&hosts, active).unwrap();
                active = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
                wait_until("an answer", WAIT_TIMEOUT, || {
                    let call = Call::begin(&caller.path(), caller.address, PBX, "100");
                    Ok(call.and_then(Call::hang_up).is_ok())
                })
                .unwrap();
            }
            is_filling.store(false, Ordering::Relaxed);
        });
    }

    #[test]
    fn role_stays_until_a_standby_has_the_data() {
        let mut settings = settings("wfBehind");
        settings.health = serde_yaml::from_str(QUICK_SENSOR).unwrap();
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let standbys = [1, 2].map(|step| (active + step) % 3);
        let day = |index| spool(&hosts, index).join("monitor/day");
        for standby in standbys {
            fs::write(day(standby), "a file in the way of a folder").unwrap();
        }
        fs::create_dir(day(active)).unwrap();
        fs::write(day(active).join("call.wav"), "audio").unwrap();
        for standby in standbys {
            wait_until("CopyBehind", WAIT_TIMEOUT, || {
                let problem = hosts.report(standby)?.problem;
                Ok(problem.is_some_and(|problem| problem.reason == "CopyBehind"))
            })
            .unwrap();
        }
        let _fault = Mount::read_only_spool(&hosts, active);
        wait_problem(&hosts, active, "the role stays: no ready standby");
        fs::remove_file(day(standbys[1])).unwrap();
        assert_eq!(
            wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap(),
            standbys[1]
        );
    }

    #[test]
    fn active_with_a_full_disk_drains_by_default() {
        let mut settings = settings("wfFull");
        settings.has_small_disks = true;
        settings.failover.restart_in_place = true;
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let calls = begin_calls(&hosts, active, 1).unwrap();
        let mut filler = fs::File::create(spool(&hosts, active).join("filler")).unwrap();
        std::io::copy(&mut std::io::repeat(0), &mut filler).unwrap_err();
        let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        wait_state(&hosts, active, SwitchoverState::Draining).unwrap();
        assert_eq!(
            last_cause(&hosts.report(successor).unwrap()),
            Some(Cause::HealthFailed)
        );
        assert_eq!(
            hosts.report(active).unwrap().health.level,
            HealthLevel::Critical
        );
        assert_eq!(end_calls(calls), 0);
    }
}
