//! Files that are moved or copied on the active.

use std::fs;
use std::time::Duration;

use super::distance::{has, until, write_noise};
use super::pair::{MONITOR, Pair, VOICEMAIL};
use super::relay::relay;
use super::shell;
use crate::rules::Obstacle;

/// Runs a script on node 0, and checks that both nodes are equal then. Returns the bytes that were sent for it.
async fn sent_for(pair: &Pair, script: &str) -> u64 {
    pair.sync_from(0).await;
    let sent = pair.sent_bytes.get();
    shell(&pair.roots[0], script);
    // A sync would have both halves of a move scanned at once.
    until(script, || pair.files(0) == pair.files(1)).await;
    pair.sync_from(0).await;
    pair.sent_bytes.get() - sent
}

#[tokio::test]
async fn moved_and_copied_files_are_not_sent_again() {
    let pair = Pair::serving(MONITOR).await;
    for name in ["2025/in.wav", "2025/out.wav", "2025/12/in.wav"] {
        write_noise(&pair, name, 50_000);
    }
    write_noise(&pair, "log", 60_000);
    for script in [
        "mkdir archive; mv 2025 archive/",
        "mv log other",
        "cp -a archive copy",
    ] {
        assert_eq!(sent_for(&pair, script).await, 0, "{script}");
    }
    assert_eq!((pair.trash(1), pair.kept(1)), (vec![], vec![]));
    assert!(!pair.path(1, "2025").exists());
    assert!(sent_for(&pair, "mv other other.1; echo new > other").await < 100);
}

#[tokio::test]
async fn moves_that_are_in_each_others_way_end_equal() {
    let pair = Pair::serving(MONITOR).await;
    write_noise(&pair, "a", 1000);
    write_noise(&pair, "b", 2000);
    for script in [
        "mv a c; mv b a; mv c b",
        "mv a c; mkdir a; mv c a/a",
        "mv a/a c; rmdir a; mv c a",
    ] {
        sent_for(&pair, script).await;
    }
}

#[tokio::test]
async fn other_file_with_the_same_name_length_and_time_is_fetched() {
    let pair = Pair::serving(MONITOR).await;
    write_noise(&pair, "en/1.wav", 50_000);
    pair.sync_from(0).await;
    fs::remove_file(pair.path(0, "en/1.wav")).unwrap();
    let other = write_noise(&pair, "de/1.wav", 50_000);
    pair.sync_from(0).await;
    assert!(has(&pair, "de/1.wav", &other));
    assert_eq!((pair.files(1).len(), pair.trash(1).len()), (1, 1));
}

#[tokio::test]
async fn standby_that_was_off_moves_although_the_deletions_are_listed_first() {
    let mut pair = Pair::serving(MONITOR).await;
    // So long that they take several batches.
    let folder = vec!["f".repeat(250); 8].join("/");
    for number in 0..100 {
        write_noise(&pair, &format!("2025/{folder}/{number}.wav"), 100);
    }
    pair.sync_from(0).await;
    pair.kill(1).await;
    shell(&pair.roots[0], "mkdir archive; mv 2025 archive/");
    pair.sync_from(0).await;
    let sent = pair.sent_bytes.get();
    pair.start(1).await;
    pair.sync_from(0).await;
    assert_eq!(pair.files(0), pair.files(1));
    assert_eq!((pair.sent_bytes.get(), pair.trash(1).len()), (sent, 0));
}

#[tokio::test]
async fn loss_of_the_active_during_a_move_loses_no_file() {
    let mut pair = Pair::serving(MONITOR).await;
    let budget = relay(&pair, Duration::ZERO, 100_000).await;
    let (moved, renamed) = (
        write_noise(&pair, "2025/a.wav", 1000),
        write_noise(&pair, "b.wav", 2000),
    );
    pair.sync_from(0).await;
    budget.forget_permits(usize::MAX);
    shell(&pair.roots[0], "mv 2025 archive; mv b.wav c.wav");
    pair.wait(1, |node| {
        node.replica.index.with_prefix(b"").count() == 4 && node.replica.is_level_with_active()
    })
    .await;
    pair.kill(0).await;
    pair.promote(1).await;
    pair.wait(1, |node| {
        node.replica.index.is_applied()
            && node.replica.index.backlog.count(Obstacle::Unavailable) == 1
    })
    .await;
    assert!(has(&pair, "archive/a.wav", &moved));
    assert!(
        has(&pair, "b.wav", &renamed),
        "nothing shows that it is c.wav"
    );
    pair.start(0).await;
    pair.wait(1, |node| node.replica.index.counts().pending == 0)
        .await;
    assert!(has(&pair, "c.wav", &renamed) && pair.files(1).len() == 2);
}

#[tokio::test]
async fn renamed_mailbox_is_not_sent_again() {
    let pair = Pair::serving(VOICEMAIL).await;
    write_noise(&pair, "default/100/INBOX/msg0000.wav", 50_000);
    pair.write(0, "default/100/INBOX/msg0000.txt", "[message]\nmsg_id=1\n");
    assert_eq!(sent_for(&pair, "mv default/100 default/200").await, 0);
    assert_eq!(pair.files(1).len(), 2);
}
