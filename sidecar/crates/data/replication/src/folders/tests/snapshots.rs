//! Snapshots, mounts and missing watches under running nodes.

use std::fs;
use std::process::Command;

use futures::future::join_all;

use super::pair::{MONITOR, Pair, VOICEMAIL};
use super::shell;
use crate::engine::Store as _;
use crate::status::DataProblem;

const NEWER: [(&str, &str); 4] = [
    ("2026/after.wav", "after"),
    ("2026/changed.wav", "second"),
    ("2026/new.wav", "new"),
    ("2026/old.wav", "old"),
];

impl Pair {
    /// Runs a script in a node's spool.
    async fn run(&self, seat: usize, script: &str) {
        let (spool, script) = (
            self.roots[seat].parent().unwrap().to_owned(),
            script.to_owned(),
        );
        tokio::task::spawn_blocking(move || shell(&spool, &script))
            .await
            .unwrap();
    }

    /// Node 0 serves. Recordings change after `snapshot` has run on a node, whose disks `prepare` has made.
    async fn changed_since(seat: usize, prepare: &str, snapshot: &str) -> Self {
        // One thread answers the handshakes of all pairs, and each may take a second.
        static CONNECTING: tokio::sync::Semaphore = tokio::sync::Semaphore::const_new(2);
        let _permit = CONNECTING.acquire().await;
        let pair = Self::serving(MONITOR).await;
        pair.run(seat, prepare).await;
        pair.sync_from(seat).await;
        for name in ["old", "changed", "deleted"] {
            pair.write(0, &format!("2026/{name}.wav"), name);
        }
        pair.sync_from(0).await;
        pair.run(0, "touch -d yesterday monitor/2026/*.wav monitor/2026")
            .await;
        pair.sync_from(0).await;
        pair.run(seat, snapshot).await;
        fs::remove_file(pair.path(0, "2026/deleted.wav")).unwrap();
        for (name, text) in &NEWER[1..3] {
            pair.write(0, name, text);
        }
        pair.sync_from(0).await;
        pair
    }

    async fn expect_repair(&self, seat: usize) {
        self.write(0, NEWER[0].0, NEWER[0].1);
        self.expect(&NEWER).await;
        let reset = self.problem(seat, DataProblem::Reset).await;
        assert!(
            reset.is_some(),
            "no reset of {}",
            self.roots[seat].display()
        );
    }

    async fn end_of_reset(&self, seat: usize) {
        self.wait(seat, |node| !node.store.roots[0].keeps_old_marker)
            .await;
    }
}

#[tokio::test]
async fn snapshot_under_a_running_node_is_repaired_however_it_is_put_back() {
    let ways = [
        "cd ..; mv asterisk away; mv -T snapshot asterisk",
        "rm -r monitor; cp -a ../snapshot/monitor .",
        "rm -r monitor/*; cp -a ../snapshot/monitor .",
        "cp -a ../snapshot/monitor .",
        "cp -r ../snapshot/monitor/pbx-ha-new ../snapshot/monitor/2026 monitor",
        "tar -cC ../snapshot monitor | tar -x",
        // A large copy, whose marker comes last or first.
        "rm monitor/2026/new.wav; cp -a ../snapshot/monitor/2026 monitor; sleep 2; cp -a ../snapshot/monitor/pbx-ha-new monitor",
        "cp -a ../snapshot/monitor/pbx-ha-new monitor; sleep 3; rm monitor/2026/new.wav; cp -a ../snapshot/monitor/2026 monitor",
    ];
    let cases = ways.iter().flat_map(|way| [(0, way), (1, way)]);
    join_all(cases.map(async |(seat, way)| {
        let pair = Pair::changed_since(seat, "", "cp -a . ../snapshot").await;
        // A copy may fail at a file that the sidecar is repairing. That may be the marker, so the copy is repeated.
        let repeat = r#"cp() { for _ in 1 2 3 4 5; do command cp "$@" && return; done; }"#;
        pair.run(seat, &format!("set +e; {repeat}; {way}; true"))
            .await;
        println!("{}: {way}", pair.roots[seat].display());
        pair.expect_repair(seat).await;
        pair.end_of_reset(seat).await;
        fs::remove_file(pair.path(0, NEWER[0].0)).unwrap();
        pair.expect(&NEWER[1..]).await;
        println!("repaired on {seat}: {way}");
    }))
    .await;
}

#[tokio::test]
async fn copy_of_the_actives_folder_is_not_shared_but_the_folder_itself_is() {
    let pair = Pair::serving(MONITOR).await;
    pair.write(0, "a.wav", "a");
    pair.sync_from(0).await;
    let of_active = pair.roots[0].display();
    let exchange = |tool| {
        format!(
            "cd ..; mkdir new; {tool} {of_active} new/; mv asterisk away-$$; mv -T new asterisk"
        )
    };
    pair.run(1, &exchange("cp -a")).await;
    pair.sync_from(1).await;
    pair.write(0, "b.wav", "b");
    pair.expect(&[("a.wav", "a"), ("b.wav", "b")]).await;
    pair.run(1, &exchange("ln -s")).await;
    for seat in [0, 1] {
        pair.wait(seat, |node| node.store.roots[0].is_shared).await;
    }
}

#[tokio::test]
async fn older_files_without_the_marker_are_changes() {
    let pair = Pair::changed_since(0, "", "cp -a monitor/2026 .").await;
    pair.run(0, "rm monitor/2026/new.wav; cp -a 2026 monitor")
        .await;
    // A planned move does not wait for the end of the copy.
    pair.sync_from(0).await;
    assert!(
        pair.files(1)
            .into_values()
            .eq(["changed", "deleted", "old"])
    );
    assert!(pair.trash(1).contains(&"second".into()));
    assert_eq!(pair.problem(0, DataProblem::Reset).await, None);
}

#[tokio::test]
async fn snapshot_of_a_mailbox_doubles_no_message_even_while_it_is_locked() {
    let script = |steps: &str| {
        let leave = "leave() { echo $2 > msg000$1.wav; echo $2 > msg000$1.txt; }";
        format!(
            "{leave}; mkdir -p voicemail/default/100/INBOX; cd voicemail/default/100/INBOX; {steps}"
        )
    };
    let ways = [
        "cp -a snapshot/. voicemail",
        // As rsync does it, the text before the audio.
        "I=default/100/INBOX; T=voicemail/$I/.msg0000.txt.a1B2c3; cp -a snapshot/$I/msg0000.txt $T; mv $T voicemail/$I/msg0000.txt; sleep 2; cp -a snapshot/. voicemail",
        // The sidecar may make the folder anew between the two moves.
        "L=default/100/INBOX/.lock; touch snapshot/$L; mv voicemail away; until mv -T snapshot voicemail; do rm -r voicemail || true; done; sleep 2; rm voicemail/$L",
    ];
    join_all(ways.map(async |way| {
        let pair = Pair::serving(VOICEMAIL).await;
        pair.run(0, &script("leave 0 deleted; leave 1 heard")).await;
        pair.sync_from(0).await;
        pair.run(0, "cp -a voicemail snapshot").await;
        pair.run(0, &script("mkdir ../Old; mv msg0001.* ../Old; leave 0 new"))
            .await;
        pair.sync_from(0).await;
        pair.run(0, way).await;
        pair.sync_from(0).await;
        pair.end_of_reset(0).await;
        pair.wait(0, |node| node.replica.index.is_applied()).await;
        pair.sync_from(0).await;
        for seat in [0, 1] {
            let texts: String = pair.files(seat).into_values().collect();
            assert_eq!(texts, "new\nnew\nheard\nheard\n", "{way}");
        }
    }))
    .await;
}

#[tokio::test]
async fn index_that_is_put_back_under_a_running_node_is_written_again() {
    for way in ["cp -a", "mv"] {
        let index = "../../../index/files.redb";
        let mut pair = Pair::changed_since(0, "", &format!("cp -a {index} .")).await;
        pair.run(0, &format!("{way} files.redb {index}")).await;
        pair.write(0, NEWER[0].0, NEWER[0].1);
        pair.expect(&NEWER).await;
        pair.kill(1).await;
        pair.kill(0).await;
        pair.start(0).await;
        pair.wait(0, |node| {
            let counts = node.replica.index.counts();
            (counts.live, counts.pending) == (NEWER.len(), 0)
        })
        .await;
    }
}

/// Some systems allow user namespaces to root only.
mod as_root {
    use super::*;

    /// Runs the calling test again, with mounts and limits of its own. Returns whether this is that run.
    fn is_in_namespace() -> bool {
        const INSIDE: &str = "PBXHA_TEST_NAMESPACE";
        if std::env::var_os(INSIDE).is_some() {
            return true;
        }
        // The test cannot remove its mount points.
        let scratch = tempfile::tempdir().unwrap();
        let output = Command::new("unshare")
            .args(["--map-root-user", "--mount"])
            .arg(std::env::current_exe().unwrap())
            .args([
                "--ignored",
                "--exact",
                std::thread::current().name().unwrap(),
            ])
            .envs([(INSIDE, scratch.path()), ("TMPDIR", scratch.path())])
            .output()
            .unwrap();
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(text.contains(" 1 passed"), "{text}");
        false
    }

    #[tokio::test]
    #[ignore = "needs a user namespace"]
    async fn disk_that_comes_goes_or_is_rolled_back_is_repaired() {
        if !is_in_namespace() {
            return;
        }
        let mounted = "mkdir monitor/2026 own; mount --bind own monitor/2026";
        let (copy, mount) = (
            "cp -a monitor/2026/. disk",
            "mount --bind disk monitor/2026",
        );
        let ways = [
            ("", copy, mount),
            ("mkdir disk; mount -t tmpfs none disk", copy, mount),
            (mounted, "", "umount -l monitor/2026"),
            (mounted, copy, "cp -a disk/. own || true"),
            ("", "cp -a . ../disk", "mount --bind ../disk ../asterisk"),
        ];
        let nodes = [(0, true), (1, true), (0, false)];
        let cases = ways.iter().flat_map(|way| nodes.map(|node| (node, way)));
        join_all(
            cases.map(async |((seat, is_running), (prepare, snapshot, way))| {
                let mut pair = Pair::changed_since(seat, prepare, snapshot).await;
                if !is_running {
                    pair.kill(0).await;
                }
                pair.run(seat, way).await;
                if !is_running {
                    pair.start(0).await;
                    pair.promote(0).await;
                }
                pair.expect_repair(seat).await;
                println!("repaired on {seat}, running {is_running}: {way}");
            }),
        )
        .await;
    }

    #[tokio::test]
    #[ignore = "needs a user namespace"]
    async fn archive_that_became_read_only_is_no_rollback() {
        if !is_in_namespace() {
            return;
        }
        let mounted = "mkdir monitor/2025 own; mount --bind own monitor/2025";
        let mut pair =
            Pair::changed_since(0, mounted, "mount -o remount,bind,ro monitor/2025").await;
        pair.kill(0).await;
        pair.write(0, NEWER[0].0, NEWER[0].1);
        pair.run(0, "touch -d '5 minutes ago' monitor/2026/after.wav")
            .await;
        pair.start(0).await;
        pair.promote(0).await;
        pair.expect(&NEWER).await;
        assert_eq!(pair.problem(0, DataProblem::Reset).await, None);
    }

    #[tokio::test]
    #[ignore = "needs a user namespace"]
    async fn archive_disk_with_an_old_marker_keeps_its_files_on_any_node() {
        if !is_in_namespace() {
            return;
        }
        for (seat, is_running) in [(0, true), (1, true), (1, false)] {
            let mut pair = Pair::serving(MONITOR).await;
            pair.write(0, "2025/a.wav", "a");
            pair.write(0, "b.wav", "b");
            pair.sync_from(0).await;
            pair.run(
                seat,
                "mkdir disk; cp -a monitor/2025/* monitor/pbx-ha-new disk",
            )
            .await;
            pair.run(0, "rm monitor/2025/*").await;
            pair.sync_from(0).await;
            if !is_running {
                pair.kill(seat).await;
            }
            pair.run(
                seat,
                "mkdir -p monitor/2025; mount --bind disk monitor/2025",
            )
            .await;
            pair.run(0, "rm monitor/b.wav").await;
            if !is_running {
                pair.start(seat).await;
            }
            pair.expect(&[("2025/a.wav", "a")]).await;
        }
    }

    #[tokio::test]
    #[ignore = "needs a user namespace"]
    async fn files_that_were_moved_to_a_new_disk_are_back_when_it_is_mounted() {
        if !is_in_namespace() {
            return;
        }
        let pair = Pair::serving(MONITOR).await;
        pair.write(0, "last year/a.wav", "first");
        pair.sync_from(0).await;
        pair.run(0, "mkdir disk; mv monitor/last*/* disk").await;
        pair.expect(&[]).await;
        pair.run(0, "mount --bind disk monitor/last*").await;
        pair.expect(&[("last year/a.wav", "first")]).await;
    }

    #[tokio::test]
    #[ignore = "needs a user namespace"]
    async fn standby_of_an_active_without_watches_has_a_lag_until_it_gets_some() {
        if !is_in_namespace() {
            return;
        }
        let set_limit = |limit| fs::write("/proc/sys/user/max_inotify_watches", limit).unwrap();
        let mut pair = Pair::new(MONITOR);
        pair.start(1).await;
        set_limit("1");
        pair.start(0).await;
        pair.promote(0).await;
        pair.write(0, "a.wav", "first");
        pair.expect(&[("a.wav", "first")]).await;
        pair.wait(1, |node| node.store.last_scan().is_none()).await;
        for seat in [0, 1] {
            pair.wait_lag(seat, |lag| lag > 0.0).await;
        }
        // As on a file server that does not answer.
        let hang = pair.wait(0, |_| {
            std::thread::sleep(std::time::Duration::from_secs(4));
            true
        });
        tokio::join!(hang, pair.wait_lag(1, |lag| lag > 2.0));
        set_limit("2");
        pair.wait_lag(1, |lag| lag == 0.0).await;
    }
}
