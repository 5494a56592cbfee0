//! Pauses of a machine or its link, and switches that reboot as real ones do. Calls are not recovered, unless a test says so.

mod extended {
    use std::thread::sleep;
    use std::time::Duration;

    use pbx_crds::ShortDuration;
    use pbx_crds::cluster::FailoverSpec;
    use pbx_tests::bare_hosts::{BareHosts, BareSettings, wait_for_other};
    use pbx_tests::cluster::{Process, wait_until};
    use pbx_tests::ctl::pbxctl;
    use pbx_tests::office::conversations::fail_over;
    use pbx_tests::troubles::frozen_disk::{FOLDER, FrozenDisk};
    use rustix::process::Signal;

    use super::super::suspension::{
        HOSTS, WAIT_TIMEOUT, assert_went_on, cut_all, heal_all, phones, settings,
    };

    fn pause(processes: &[Process], time: Duration) {
        for process in processes {
            process.signal(Signal::STOP).unwrap();
        }
        sleep(time);
        // After a long pause some have been killed.
        processes
            .iter()
            .rev()
            .for_each(|it| drop(it.signal(Signal::CONT)));
    }

    /// Each of them is at the edge of what the timings tolerate.
    mod timing {
        use super::*;

        /// With the default timings (docs/timings.md).
        const TOLERATED_PAUSE: Duration = Duration::from_millis(600);
        /// Signals and `ip` take some of the time.
        const MARGIN: Duration = Duration::from_millis(15);

        #[test]
        fn tolerated_pause_of_the_machine_or_its_carrier_costs_no_call() {
            let edge = TOLERATED_PAUSE.saturating_sub(MARGIN);
            for has_second_link in [false, true] {
                let hosts = BareHosts::start_with(BareSettings {
                    has_second_link,
                    ..settings("pause")
                })
                .unwrap();
                let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
                let (asterisk, phones) = (hosts.asterisk(active).unwrap(), phones(&hosts));
                let (talks, processes) =
                    (phones.begin().unwrap(), hosts.processes(active).unwrap());
                for time in [edge / 6, edge, edge, edge, edge, edge] {
                    pause(&processes, time);
                    // No multiple of keepalive, so that each meets another moment between two beats.
                    sleep(Duration::from_millis(1030));
                    hosts.host(active).cut().unwrap();
                    sleep(time);
                    hosts.host(active).heal().unwrap();
                    sleep(Duration::from_millis(1030));
                    assert_went_on(&hosts, active, &asterisk, &talks);
                }
            }
        }
    }

    #[test]
    fn why_tells_a_long_pause_and_the_deadtime_that_outlasts_it() {
        let hosts = BareHosts::start_with(settings("pauseWhy")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        pause(
            &hosts.processes(active).unwrap(),
            Duration::from_millis(2200),
        );
        let successor = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let why = pbxctl(&hosts, successor, &["why"]).unwrap();
        why.assert(
            0,
            &[
                "did not run for 2.",
                "since its guard did not run in time",
                "3000ms would have outlasted",
            ],
        );
    }

    #[test]
    fn calls_go_on_when_ports_return_apart_and_when_a_voter_reboots_with_the_switch() {
        const REBOOT: Duration = Duration::from_secs(3);
        const SPREAD: Duration = Duration::from_secs(5);
        let hosts = BareHosts::start_with(settings("ports")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (asterisk, phones) = (hosts.asterisk(active).unwrap(), phones(&hosts));
        let talks = phones.begin().unwrap();
        let [standby, voter] = [1, 2].map(|after| (active + after) % HOSTS);
        let heal = |index| hosts.host(index).heal().unwrap();

        cut_all(&hosts, &asterisk);
        sleep(REBOOT);
        for forwards_for in [Duration::from_millis(500), SPREAD] {
            [standby, voter].into_iter().for_each(heal);
            sleep(forwards_for);
            if forwards_for < SPREAD {
                cut_all(&hosts, &asterisk);
                sleep(2 * SPREAD);
            }
        }
        heal(active);
        assert_went_on(&hosts, active, &asterisk, &talks);

        // The active's port forwards for long enough that Asterisk is resumed.
        sleep(2 * SPREAD);
        cut_all(&hosts, &asterisk);
        sleep(REBOOT);
        heal_all(&hosts, active);
        wait_until("Asterisk to go on", WAIT_TIMEOUT, || {
            Ok(!asterisk.is_suspended())
        })
        .unwrap();
        hosts.host(active).cut().unwrap();
        sleep(REBOOT);
        heal(active);
        assert_went_on(&hosts, active, &asterisk, &talks);

        cut_all(&hosts, &asterisk);
        hosts.crash(voter).unwrap();
        sleep(REBOOT);
        hosts.boot(voter).unwrap();
        [voter, active].into_iter().for_each(heal);
        sleep(SPREAD);
        heal(standby);
        assert_went_on(&hosts, active, &asterisk, &talks);
    }

    #[test]
    fn replacement_of_a_suspended_asterisk_is_not_killed_whenever_the_switch_returns() {
        let failover = FailoverSpec {
            suspend_limit: Some(ShortDuration::from_millis(4000)),
            ..FailoverSpec::default()
        };
        let hosts = BareHosts::start_with(BareSettings {
            failover,
            ..settings("replaced")
        })
        .unwrap();
        // While it boots, and when it has booted.
        for returns_after in [0, 300, 3000].map(Duration::from_millis) {
            let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            let entries = || hosts.report(active).unwrap().ledger.entries;
            let (asterisk, before) = (hosts.asterisk(active).unwrap(), entries().len());
            cut_all(&hosts, &asterisk);
            wait_until("the replacement", WAIT_TIMEOUT, || {
                Ok(hosts
                    .asterisk(active)
                    .is_ok_and(|it| it.pid != asterisk.pid))
            })
            .unwrap();
            let replacement = hosts.asterisk(active).unwrap();
            sleep(returns_after);
            heal_all(&hosts, active);
            hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            assert_eq!(hosts.asterisk(active).unwrap().pid, replacement.pid);
            assert_eq!(entries().len(), before + 1, "{:?}", entries());
        }
    }

    #[test]
    fn active_whose_sidecar_restarts_in_an_outage_recovers_the_calls_that_a_standby_knows() {
        let mut settings = settings("restarted");
        settings.calls.recover = true;
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (asterisk, phones) = (hosts.asterisk(active).unwrap(), phones(&hosts));
        let talks = phones.begin().unwrap();
        hosts.wait_calls_replicated(WAIT_TIMEOUT).unwrap();
        // They still vote, and so the former active wins.
        for standby in [1, 2].map(|after| (active + after) % HOSTS) {
            hosts.post_action(standby, "fence", "").unwrap();
            wait_until("the standby to be fenced", WAIT_TIMEOUT, || {
                Ok(hosts.asterisk(standby).is_err())
            })
            .unwrap();
        }

        cut_all(&hosts, &asterisk);
        hosts.sidecar(active).unwrap().signal(Signal::KILL).unwrap();
        asterisk.signal(Signal::KILL).unwrap();
        wait_until("Asterisk to end", WAIT_TIMEOUT, || {
            Ok(hosts.asterisk(active).is_err())
        })
        .unwrap();
        let back = fail_over(talks, || {
            heal_all(&hosts, active);
            Ok(())
        });
        assert_eq!(back.unwrap().conversations.len(), 2);
        assert_eq!(hosts.actives(), [active]);
    }

    /// The console command waits with its thread.
    fn begin_on_disk(hosts: &BareHosts, active: usize, command: &str) -> std::process::Child {
        let console = hosts.console_command(active, command).spawn().unwrap();
        let asterisk = hosts.asterisk(active).unwrap();
        wait_until("a thread in state D", WAIT_TIMEOUT, || {
            Ok(FrozenDisk::holds_thread_of(&asterisk))
        })
        .unwrap();
        console
    }

    #[test]
    fn thread_that_waits_for_a_disk_is_suspended_only_in_a_harmless_call() {
        let hosts = BareHosts::start_with(settings("diskSusp")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (asterisk, phones) = (hosts.asterisk(active).unwrap(), phones(&hosts));
        let talks = phones.begin().unwrap();
        let disk = FrozenDisk::mount(&asterisk).unwrap();
        let open_log = format!("logger add channel {FOLDER}/dtmf dtmf");

        disk.freeze().unwrap();
        let mut console = begin_on_disk(&hosts, active, &open_log);
        (0..HOSTS).for_each(|index| hosts.host(index).cut().unwrap());
        sleep(Duration::from_secs(3));
        disk.thaw().unwrap();
        heal_all(&hosts, active);
        assert_went_on(&hosts, active, &asterisk, &talks);
        console.wait().unwrap();

        // That renames the file.
        disk.freeze().unwrap();
        let mut console = begin_on_disk(&hosts, active, "logger rotate");
        hosts.host(active).cut().unwrap();
        let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        disk.thaw().unwrap();
        console.wait().unwrap();
        hosts.host(active).heal().unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let why = pbxctl(&hosts, successor, &["why"]).unwrap();
        why.assert(0, &["was to be suspended", "waited for a disk"]);
    }

    #[test]
    fn thread_that_waits_for_a_disk_delays_no_takeover_after_a_kill() {
        let hosts = BareHosts::start_with(settings("diskKill")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let asterisk = hosts.asterisk(active).unwrap();
        let disk = FrozenDisk::mount(&asterisk).unwrap();
        disk.freeze().unwrap();
        let mut console = begin_on_disk(
            &hosts,
            active,
            &format!("logger add channel {FOLDER}/dtmf dtmf"),
        );
        asterisk.signal(Signal::KILL).unwrap();
        let successor = wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
        assert!(FrozenDisk::holds_thread_of(&asterisk));
        let cause = pbx_tests::bare_hosts::last_cause(&hosts.report(successor).unwrap());
        assert_eq!(cause, Some(pbx_crds::Cause::AsteriskExited));
        disk.thaw().unwrap();
        console.wait().unwrap();
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    }
}
