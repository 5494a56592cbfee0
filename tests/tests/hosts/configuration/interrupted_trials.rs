//! A trial of changed files that is interrupted is repeated, and gives the verdict that it would have given.

use std::time::Duration;

use pbx_crds::cluster::StandbyMode;
use pbx_crds::status::AsteriskState;
use pbx_tests::bare_hosts::{
    BareHosts, BareSettings, DIALPLAN, settings, wait_files, write_dialplan,
};
use pbx_tests::cluster::wait_until;

const TIMEOUT: Duration = Duration::from_mins(1);

type Interruption = fn(&BareHosts, usize);

const FENCE: Interruption = |hosts, standby| stop_and_start(hosts, standby, ["fence", "unfence"]);
const KILL: Interruption = |hosts, standby| hosts.kill_asterisk(standby).unwrap();

fn stop_and_start(hosts: &BareHosts, standby: usize, [stop, start]: [&str; 2]) {
    hosts.post_action(standby, stop, "").unwrap();
    wait_until("Asterisk to stop", TIMEOUT, || {
        Ok(hosts.asterisk(standby).is_err())
    })
    .unwrap();
    hosts.post_action(standby, start, "").unwrap();
}

/// An active, one standby, and a node that only votes.
struct Pair {
    hosts: BareHosts,
    active: usize,
    standby: usize,
}

impl Pair {
    fn start(name: &str, standby: StandbyMode) -> Self {
        let hosts = BareHosts::start_with(BareSettings {
            standby,
            // With a sensor of the owner's, a trial lasts long enough to be interrupted.
            health: serde_yaml::from_str(
                "sensors: [{name: mine, kind: Command, command: ['true']}]",
            )
            .unwrap(),
            sections: ["{}", "{}", "voteOnly: true"].map(Into::into).into(),
            ..settings(name)
        })
        .unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        Self {
            hosts,
            active,
            standby: 1 - active,
        }
    }

    fn rejection(&self) -> Option<String> {
        let problem = self.hosts.report(self.standby).ok()?.problem?;
        (problem.reason == "ConfigRejected").then_some(problem.message)
    }

    /// Interrupts one trial after the other, each once its Asterisk has booted.
    fn interrupt(&mut self, interruptions: &[Interruption]) {
        let old = self.hosts.report(self.active).unwrap().config_hash;
        for interruption in interruptions {
            // The Asterisk before the trial, or that of the last one, may still be reported as running.
            for is_running in [false, true] {
                wait_until("the next trial", TIMEOUT, || {
                    assert_eq!(self.rejection(), None);
                    Ok(self.hosts.report(self.standby).is_ok_and(|report| {
                        report.config_hash != old
                            && (report.asterisk.state == AsteriskState::Running) == is_running
                    }))
                })
                .unwrap();
            }
            interruption(&self.hosts, self.standby);
        }
    }

    fn assert_applied(&mut self, mark: &str, interruptions: &[Interruption]) {
        let before = self.hosts.report(self.active).unwrap();
        write_dialplan(&self.hosts, mark).unwrap();
        self.interrupt(interruptions);
        wait_files(&self.hosts, self.active, &before).unwrap();
        assert_eq!(self.rejection(), None);
    }

    fn assert_refused(
        &mut self,
        (name, text): (&str, &str),
        interruptions: &[Interruption],
        words: &str,
    ) {
        let before = self.hosts.report(self.active).unwrap().config_hash;
        for index in [self.active, self.standby] {
            self.hosts.write_file(index, name, text).unwrap();
        }
        self.interrupt(interruptions);
        wait_until(words, TIMEOUT, || {
            Ok(self.rejection().is_some_and(|why| why.contains(words)))
        })
        .unwrap();
        for index in [self.active, self.standby] {
            assert_eq!(self.hosts.report(index).unwrap().config_hash, before);
        }
    }
}

mod extended {
    use pbx_tests::troubles;
    use rustix::process::Signal;

    use super::*;

    #[test]
    fn a_trial_is_repeated_after_every_kind_of_interruption() {
        let mut pair = Pair::start("trialAll", StandbyMode::default());
        // The console's connection ends with its Asterisk.
        pair.assert_applied(
            "commands",
            &[
                |hosts, standby| stop_and_start(hosts, standby, ["stop", "start"]),
                |hosts, standby| hosts.post_action(standby, "restart", "").unwrap(),
                |hosts, standby| drop(hosts.console(standby, "core stop now")),
                |hosts, standby| drop(hosts.console(standby, "core restart now")),
            ],
        );
        pair.assert_applied(
            "processes",
            &[
                |hosts, standby| {
                    hosts.kill_guard(standby).unwrap();
                    hosts.revive_guard(standby).unwrap();
                },
                |hosts, standby| {
                    hosts
                        .sidecar(standby)
                        .unwrap()
                        .signal(Signal::KILL)
                        .unwrap();
                },
            ],
        );
    }

    #[test]
    fn bad_files_are_refused_although_the_asterisk_of_an_interrupted_trial_ends_late() {
        /// The sidecar reads Asterisk's log 300 ms after the boot, and takes a guard for lost after 500 ms.
        const DELAY: Duration = Duration::from_millis(350);
        let fence_with_a_slow_guard: Interruption = |hosts, standby| {
            let mut resume = troubles::begin("freeze-guard", hosts, standby).unwrap();
            hosts.post_action(standby, "fence", "").unwrap();
            hosts.post_action(standby, "unfence", "").unwrap();
            std::thread::sleep(DELAY);
            resume().unwrap();
        };
        let mut pair = Pair::start("trialLat", StandbyMode::default());
        let misspelt = format!("{DIALPLAN}extem => 5,1,Answer()\n");
        let file = ("extensions.conf", misspelt.as_str());
        pair.assert_refused(file, &[fence_with_a_slow_guard], "extem");
    }

    /// The kill is aimed at the standby's decision, so some turns promote it and others restart the active's Asterisk.
    #[test]
    fn no_active_has_the_files_of_a_trial_that_began_as_the_former_one_died() {
        let hosts = Pair::start("trialRce", StandbyMode::default()).hosts;
        let write = |text: &str| {
            for index in [0, 1] {
                hosts.write_file(index, "extensions.conf", text).unwrap();
            }
        };
        for turn in 0..8 {
            let active = hosts.wait_healthy(TIMEOUT).unwrap();
            let asterisk = hosts.asterisk(active).unwrap();
            let log = hosts.folder(1 - active).join("sidecar.log");
            let edits = || {
                let text = std::fs::read_to_string(&log).unwrap();
                text.matches("the configuration has changed").count()
            };
            let (before, began) = (edits(), std::time::Instant::now());
            write(&format!("{DIALPLAN}extem => {turn},1,Answer()\n"));
            while edits() == before {
                assert!(began.elapsed() < TIMEOUT, "the standby saw no edit");
            }
            asterisk.signal(Signal::KILL).unwrap();
            wait_until("an active with a new Asterisk", TIMEOUT, || {
                let [index] = hosts.actives()[..] else {
                    return Ok(false);
                };
                let Ok(pid) = hosts.asterisk(index).map(|it| it.pid) else {
                    return Ok(false);
                };
                let linked = hosts.folder(index).join("config/current/extensions.conf");
                let text = std::fs::read_to_string(linked)?;
                assert!(!text.contains("extem"), "turn {turn}");
                Ok(pid != asterisk.pid)
            })
            .unwrap();
            write(DIALPLAN);
            wait_until("the edit to be taken back", TIMEOUT, || {
                Ok([0, 1]
                    .iter()
                    .all(|it| hosts.report(*it).is_ok_and(|it| it.problem.is_none())))
            })
            .unwrap();
        }
    }

    #[test]
    fn a_cold_standby_refuses_files_after_three_kills_and_tries_the_next_ones() {
        let mut pair = Pair::start("trialCld", StandbyMode::Cold);
        let changed = format!("{DIALPLAN}exten => 5,1,Answer()\n");
        pair.assert_refused(("extensions.conf", &changed), &[KILL; 3], "in 3 trials");
        pair.assert_applied("next", &[]);
        pair.assert_applied("fenced", &[FENCE]);
    }

    #[test]
    fn after_interrupted_trials_good_files_are_applied_and_bad_ones_refused() {
        let mut pair = Pair::start("trialCut", StandbyMode::default());
        pair.assert_applied("good", &[FENCE, KILL]);
        let misspelt = format!("{DIALPLAN}extem => 5,1,Answer()\n");
        pair.assert_refused(("extensions.conf", &misspelt), &[FENCE], "extem");
    }
}
