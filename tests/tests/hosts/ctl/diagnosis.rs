//! `history`, `why`, `logs`, `check` and `report` on servers.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::process::{Child, Command};
use std::time::Duration;

use pbx_tests::bare_hosts::{BareHosts, DIALPLAN, TOKEN, begin_calls, settings, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::ctl::{Ran, healthy, pbxctl, pbxctl_command};
use pbx_tests::programs;
use pbx_tests::progress::output_of;
use rustix::process::Signal;

const TIMEOUT: Duration = Duration::from_mins(1);
const HOOKS: &str = r#"
- {name: pager, events: [Demote], url: "http://pager:hookpassword@127.0.0.1:9/hookpath"}
- {name: script, events: [Demote], command: [sh, -c, "echo hookoutput; false # hookargument"]}"#;
const LEAKS: &str = "exten => s,1,Log(WARNING,the database is gone)\n same => n,Log(WARNING,wrong sipsesame or amisesame)\n same => n,Verbose(0,dialled 80706050)\n";
const PLANTED: [&str; 8] = [
    TOKEN,
    "hookpassword",
    "hookpath",
    "hookoutput",
    "hookargument",
    "sipsesame",
    "amisesame",
    "80706050",
];

/// A journald of a host's own. Its mounts hide this machine's journal, and its settings leave the kernel's log and audit alone.
struct Journal(Child);

impl Journal {
    const SCRIPT: &str = r"for folder in /run/systemd /run/log /var/log; do mkdir -p $folder && mount -t tmpfs tmpfs $folder; done
        echo 0123456789abcdef0123456789abcdef > /run/log/id && mount --bind /run/log/id /etc/machine-id
        mkdir /run/systemd/journald.conf.d && printf '[Journal]\nReadKMsg=no\nAudit=\nForwardToWall=no\n' > /run/systemd/journald.conf.d/test.conf
        exec setpriv --pdeathsig KILL /usr/lib/systemd/systemd-journald";

    /// Holds what the host's two services have logged so far, as their units' entries.
    fn of(hosts: &BareHosts, index: usize) -> Self {
        let journal = Self(
            hosts
                .host(index)
                .command("unshare")
                .args(["--mount", "sh", "-ec", Self::SCRIPT])
                .spawn()
                .unwrap(),
        );
        let (root, socket) = (
            format!("/proc/{}/root", journal.0.id()),
            UnixDatagram::unbound().unwrap(),
        );
        wait_until("journald", TIMEOUT, || {
            let is_private =
                Path::new(&format!("{root}/run/systemd/journald.conf.d/test.conf")).exists();
            Ok(is_private
                && socket
                    .connect(format!("{root}/run/systemd/journal/socket"))
                    .is_ok())
        })
        .unwrap();
        for part in ["sidecar", "asterisk"] {
            let log = fs::read_to_string(hosts.folder(index).join(format!("{part}.log"))).unwrap();
            for line in log.lines().chain(["the end"]) {
                socket
                    .send(
                        format!("MESSAGE={line}\nOBJECT_SYSTEMD_UNIT=pbx-ha-{part}.service\n")
                            .as_bytes(),
                    )
                    .unwrap();
            }
        }
        wait_until("the entries", TIMEOUT, || {
            Ok(journal
                .pbxctl(hosts, index, &["logs"])
                .output
                .matches("the end\n")
                .count()
                == 2)
        })
        .unwrap();
        journal
    }

    /// `pbxctl` on the host, where it sees this journal.
    fn command(&self, hosts: &BareHosts, index: usize) -> Command {
        let mut command = Command::new("nsenter");
        command
            .args(["--mount", "--net", "--target", &self.0.id().to_string()])
            .arg(programs::folder().unwrap().join("pbxctl"));
        command.env("PBXHA_CONFIG", hosts.folder(index).join("sidecar.yaml"));
        command
    }

    fn pbxctl(&self, hosts: &BareHosts, index: usize, words: &[&str]) -> Ran {
        Ran::of(self.command(hosts, index).args(words)).unwrap()
    }
}

impl Drop for Journal {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

/// Waits until the story has all of `parts`: some are recorded a moment after the move.
#[track_caller]
fn assert_why(hosts: &BareHosts, index: usize, parts: &[&str]) {
    let why = || pbxctl(hosts, index, &["why"]);
    wait_until("the story", Duration::from_secs(20), || {
        Ok(why().is_ok_and(|ran| parts.iter().all(|part| ran.output.contains(part))))
    })
    .ok();
    let ran = why().unwrap();
    println!("{}", ran.output);
    ran.assert(0, parts);
}

/// Empties the recorder's memory, as hours do.
fn restart_sidecar(hosts: &BareHosts, index: usize) {
    let before = hosts.sidecar(index).unwrap();
    before.signal(Signal::KILL).unwrap();
    wait_until("the new sidecar", TIMEOUT, || {
        Ok(hosts.sidecar(index).is_ok_and(|now| now.pid != before.pid)
            && hosts.report(index).is_ok())
    })
    .unwrap();
}

fn assert_logs_have_secrets_and_report_has_none(hosts: &BareHosts, old: usize, new: usize) {
    wait_until("the hooks to fail", TIMEOUT, || {
        let log = fs::read_to_string(hosts.folder(old).join("sidecar.log"))?;
        Ok(log.contains("hookoutput") && log.contains("hookpassword"))
    })
    .unwrap();
    let journal = Journal::of(hosts, old);
    // No host runs an ssh server.
    journal.pbxctl(hosts, old, &["logs"]).assert(
        3,
        &[
            "WARN    hook failed",
            "hookpassword",
            "sipsesame",
            &format!("logs of pbx-{new} are missing"),
        ],
    );
    let archive = hosts.folder(old).join("report.tar.gz");
    let report = || journal.pbxctl(hosts, old, &["report", archive.to_str().unwrap()]);
    report().assert(0, &["may still name phone numbers"]);
    report().assert(1, &["exists"]);
    assert_eq!(
        fs::metadata(&archive).unwrap().permissions().mode() & 0o777,
        0o600
    );
    let unpacked = Command::new("zcat").arg(&archive).output().unwrap().stdout;
    let unpacked = String::from_utf8_lossy(&unpacked);
    for wanted in [
        "hook failed",
        "the database is gone",
        "pbxha_active",
        "-promoted.pbxflight",
        "hears the heartbeats",
        "failed over from",
    ] {
        assert!(unpacked.contains(wanted), "{wanted} is not in the report");
    }
    for secret in PLANTED {
        assert_eq!(unpacked.lines().find(|line| line.contains(secret)), None);
    }
}

#[test]
fn a_crash_is_explained_and_reported_without_secrets() {
    let mut settings = settings("why");
    settings.hooks = serde_yaml::from_str(HOOKS).unwrap();
    settings.files = vec![
        ("extensions.conf".into(), format!("{DIALPLAN}{LEAKS}")),
        (
            "phones.conf".into(),
            "[100]\ntype=auth\nusername=100\npassword=sipsesame\n".into(),
        ),
        (
            "manager.conf".into(),
            "[general]\n[desk]\nsecret = amisesame\n".into(),
        ),
        (
            "logger.conf".into(),
            "[logfiles]\nconsole => warning,error,verbose(3)\n".into(),
        ),
    ];
    let hosts = BareHosts::start_with(settings).unwrap();
    let old = hosts.wait_healthy(TIMEOUT).unwrap();
    pbxctl(&hosts, old, &["why"])
        .unwrap()
        .assert(0, &["office has not failed over"]);

    let _calls = begin_calls(&hosts, old, 1).unwrap();
    hosts
        .console(old, "channel originate Local/s@default application Wait 1")
        .unwrap();
    let has_logged =
        |log: &str, text: &str| Ok(fs::read_to_string(hosts.folder(old).join(log))?.contains(text));
    wait_until("Asterisk to log", TIMEOUT, || {
        has_logged("asterisk.log", "80706050")
    })
    .unwrap();
    hosts.asterisk(old).unwrap().signal(Signal::SEGV).unwrap();
    let new = wait_for_other(&hosts, old, TIMEOUT).unwrap();
    let moved = format!("failed over from pbx-{old} to pbx-{new}");
    assert_why(
        &hosts,
        new,
        &[
            &moved,
            "crashed (SIGSEGV)",
            "the database is gone",
            "1 answered call ended",
        ],
    );
    pbxctl(&hosts, new, &["history"])
        .unwrap()
        .assert(0, &["1 lost", "Asterisk crashed (SIGSEGV)"]);
    pbxctl(&hosts, new, &["why", "999"])
        .unwrap()
        .assert(1, &["no move with epoch 999"]);

    assert_logs_have_secrets_and_report_has_none(&hosts, old, new);

    // First only the saved recording has the move, and then only the ledger.
    let missing = || {
        pbxctl(&hosts, new, &["why", "-o", "json"])
            .unwrap()
            .json()
            .unwrap()["story"]["missing"]
            .to_string()
    };
    restart_sidecar(&hosts, old);
    assert_eq!(missing(), "[]");
    fs::remove_dir_all(hosts.folder(old).join("record/flights")).unwrap();
    assert_why(
        &hosts,
        new,
        &["crashed (SIGSEGV)", &format!("the recording of pbx-{old}")],
    );
}

#[test]
fn a_cut_network_fails_the_check_and_differs_from_a_dead_machine() {
    let hosts = BareHosts::start("check", 3).unwrap();
    let old = hosts.wait_healthy(TIMEOUT).unwrap();
    let other = (old + 1) % 3;
    let check = || pbxctl(&hosts, other, &["check"]).unwrap();
    let stream = format!("a stream from pbx-{other} to pbx-{old}");
    healthy(check).assert(
        0,
        &[
            &format!("{stream} works"),
            "the slowest round trip",
            "the sidecar has its capabilities",
            "the sidecar accepts",
            env!("CARGO_PKG_VERSION"),
        ],
    );

    let block = "add table inet cut; add chain inet cut in { type filter hook input priority 0; }; add rule inet cut in tcp dport 6940 reject with tcp reset";
    output_of(hosts.host(old).command("nft").arg(block)).unwrap();
    check().assert(3, &[&format!("{stream} fails"), "open TCP 6940"]);
    output_of(hosts.host(old).command("nft").arg("delete table inet cut")).unwrap();

    hosts.host(old).cut().unwrap();
    wait_until("another active", TIMEOUT, || {
        Ok(hosts.report(other)?.ledger.entries.len() > 1)
    })
    .unwrap();
    hosts.host(old).heal().unwrap();
    assert_why(
        &hosts,
        other,
        &[
            "fell silent",
            &format!("pbx-{old} was still running, but had lost contact with"),
            "Check the network",
        ],
    );
}

#[test]
fn files_are_checked_without_a_cluster() {
    let folder = tempfile::tempdir().unwrap();
    let check = || {
        Ran::of(
            Command::new(programs::folder().unwrap().join("kubectl-pbx"))
                .env("PATH", "")
                .args(["check", "-f"])
                .arg(folder.path()),
        )
        .unwrap()
    };
    check().assert(1, &["has no .conf file"]);
    fs::write(
        folder.path().join("pjsip.conf"),
        "\u{feff}[udp]\r\ntype=transport\r\n",
    )
    .unwrap();
    check().assert(0, &["Only a running Asterisk finds"]);
    let values = "[globals]\nA=$(PBXHA_ADDRESS)\nB=$(PBXHA_TRUNK)\n";
    fs::write(folder.path().join("extensions.conf"), values).unwrap();
    check().assert(0, &["extensions.conf:3: $(PBXHA_TRUNK) needs a value"]);
    fs::write(
        folder.path().join("extensions.conf"),
        "[default]\nexten 100,1,Answer()\n#include gone.conf\n",
    )
    .unwrap();
    check().assert(
        3,
        &[
            "extensions.conf:2: ",
            "extensions.conf:3 includes gone.conf",
        ],
    );
}

mod extended {
    use pbx_crds::ShortDuration;
    use pbx_tests::bare_hosts::BareSettings;
    use pbx_tests::troubles::freeze::freeze;

    use super::*;

    /// Breaks the active of new hosts, and asks another host why.
    fn assert_explained(
        settings: BareSettings,
        fault: impl FnOnce(&BareHosts, usize),
        parts: &[&str],
    ) -> (BareHosts, usize) {
        let hosts = BareHosts::start_with(settings).unwrap();
        let old = hosts.wait_healthy(TIMEOUT).unwrap();
        fault(&hosts, old);
        assert_why(&hosts, (old + 1) % 3, parts);
        (hosts, old)
    }

    #[test]
    fn each_end_of_asterisk_has_its_words() {
        assert_explained(
            settings("whykill"),
            |hosts, old| hosts.kill_asterisk(old).unwrap(),
            &["was killed (SIGKILL)", "out of memory"],
        );
        assert_explained(
            settings("whystop"),
            |hosts, old| drop(hosts.console(old, "core stop now")),
            &["was told to stop", "core stop now"],
        );
        assert_explained(
            settings("whyhang"),
            |hosts, old| hosts.asterisk(old).unwrap().signal(Signal::STOP).unwrap(),
            &["stopped answering", "which sensors failed"],
        );
    }

    #[test]
    fn planned_moves_have_their_words() {
        assert_explained(
            settings("whymove"),
            |hosts, old| hosts.post_action(old, "switchover", "{}").unwrap(),
            &["moved as planned", "had been asked for ("],
        );
        assert_explained(
            settings("whydown"),
            |hosts, old| hosts.shut_down(old).unwrap(),
            &["was being stopped", "cannot be asked"],
        );
    }

    #[test]
    fn a_dead_machine_is_named_and_a_paused_one_differs_from_it() {
        let pause = |hosts: &BareHosts, old: usize| {
            let _frozen = freeze(&hosts.processes(old).unwrap()).unwrap();
            wait_until("another active", TIMEOUT, || {
                Ok(hosts.report((old + 1) % 3)?.ledger.entries.len() > 1)
            })
            .unwrap();
        };
        assert_explained(
            settings("whyfrz"),
            pause,
            &["its sidecar did not run for", "Find what paused"],
        );
        let (hosts, old) = assert_explained(
            settings("whyoff"),
            |hosts, old| hosts.crash(old).unwrap(),
            &["for the last time", "had agreed", "cannot be asked"],
        );
        let other = (old + 1) % 3;
        pbxctl(&hosts, other, &["check"]).unwrap().assert(
            3,
            &[
                &format!("pbx-{old} cannot be asked"),
                &format!("does not hear pbx-{old}"),
            ],
        );
        pbxctl(&hosts, other, &["history"])
            .unwrap()
            .assert(0, &["fell silent", &format!("only pbx-{old} knows")]);
        hosts.boot(old).unwrap();
        assert_why(&hosts, other, &["started anew", "none across a reboot"]);
    }

    #[test]
    fn the_boot_of_a_cold_standby_is_explained() {
        let settings = BareSettings {
            standby: pbx_crds::cluster::StandbyMode::Cold,
            ..settings("whycold")
        };
        assert_explained(
            settings,
            |hosts, old| hosts.kill_asterisk(old).unwrap(),
            &["was killed (SIGKILL)", "had booted"],
        );
    }

    #[test]
    fn the_journal_is_followed_without_a_line_twice() {
        let hosts = BareHosts::start("follow", 3).unwrap();
        hosts.wait_healthy(TIMEOUT).unwrap();
        let (journal, log) = (Journal::of(&hosts, 0), hosts.folder(0).join("followed"));
        let mut follower = journal.command(&hosts, 0);
        let mut follower = follower
            .args(["logs", "--follow"])
            .stdout(fs::File::create(&log).unwrap())
            .spawn()
            .unwrap();
        let socket = format!("/proc/{}/root/run/systemd/journal/socket", journal.0.id());
        let outcome = wait_until("new lines", TIMEOUT, || {
            let printed = fs::read_to_string(&log)?;
            if printed.contains("the end") {
                UnixDatagram::unbound()?.send_to(
                    b"MESSAGE=later\nOBJECT_SYSTEMD_UNIT=pbx-ha-sidecar.service\n",
                    &socket,
                )?;
            }
            Ok(printed.contains("later\n"))
        });
        follower.kill().unwrap();
        follower.wait().unwrap();
        outcome.unwrap();
        assert_eq!(
            fs::read_to_string(&log)
                .unwrap()
                .matches("the end\n")
                .count(),
            2
        );
    }

    #[test]
    fn a_lost_quorum_is_explained() {
        let cut_all = |hosts: &BareHosts, old: usize| {
            (0..3).for_each(|index| hosts.host(index).cut().unwrap());
            wait_until("no active", TIMEOUT, || {
                Ok(Ran::of(pbxctl_command(hosts, old)?.arg("check"))?.code == 4)
            })
            .unwrap();
            (0..3).for_each(|index| hosts.host(index).heal().unwrap());
        };
        let mut at_once = settings("whyquor");
        at_once.failover.suspend_limit = Some(ShortDuration::from_millis(0));
        let words = ["had lost contact with", "It stopped its Asterisk"];
        assert_explained(at_once, cut_all, &words);
        let words = ["was suspended for", "it went on with its calls"];
        assert_explained(settings("whysusp"), cut_all, &words);
    }

    #[test]
    fn a_move_for_health_names_the_sensor() {
        let mut settings = settings("whysick");
        let sensor = "{name: database, kind: Command, interval: 1s, points: 100, failures: 1, command: [sh, -c, '! ip link show lo | grep -q sick || exit 2']}";
        settings.health.sensors = vec![serde_yaml::from_str(sensor).unwrap()];
        let sicken = |hosts: &BareHosts, old| {
            drop(
                output_of(
                    hosts
                        .host(old)
                        .command("ip")
                        .args(["link", "set", "lo", "alias", "sick"]),
                )
                .unwrap(),
            );
        };
        let (hosts, old) = assert_explained(settings, sicken, &["The health checks of"]);
        Journal::of(&hosts, old)
            .pbxctl(&hosts, old, &["why"])
            .assert(0, &["(failing: database"]);
    }
}
