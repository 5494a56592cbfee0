//! Mailboxes between two nodes.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::pair::{Pair, VOICEMAIL};
use crate::engine::Store as _;
use crate::status::DataProblem;

const INBOX_0: &str = "default/100/INBOX/msg0000";
const INBOX_1: &str = "default/100/INBOX/msg0001";
const INBOX_2: &str = "default/100/INBOX/msg0002";
const OLD_0: &str = "default/100/Old/msg0000";

fn files_of(name: &str, text: &str) -> [(String, String); 2] {
    [
        (format!("{name}.wav"), format!("sound of {text}")),
        (format!("{name}.txt"), text.into()),
    ]
}

impl Pair {
    fn leave(&self, seat: usize, name: &str, text: &str) {
        for (name, text) in files_of(name, text) {
            self.write(seat, &name, &text);
        }
    }

    fn remove(&self, seat: usize, name: &str) {
        for (name, _) in files_of(name, "") {
            fs::remove_file(self.path(seat, &name)).unwrap();
        }
    }

    fn rename(&self, seat: usize, from: &str, to: &str) {
        fs::create_dir_all(self.path(seat, to).parent().unwrap()).unwrap();
        for ((from, _), (to, _)) in files_of(from, "").into_iter().zip(files_of(to, "")) {
            fs::rename(self.path(seat, &from), self.path(seat, &to)).unwrap();
        }
    }

    async fn expect_messages(&self, messages: &[(&str, &str)]) {
        let files: Vec<_> = messages
            .iter()
            .flat_map(|(name, text)| files_of(name, text))
            .collect();
        self.expect(
            &files
                .iter()
                .map(|(name, text)| (&**name, &**text))
                .collect::<Vec<_>>(),
        )
        .await;
        assert_eq!([self.kept(0), self.kept(1)], [[""; 0]; 2]);
    }

    /// Node 1 takes over with the data that it has now, after node 0 has done `last_changes`.
    async fn diverge(&mut self, last_changes: impl FnOnce(&Self)) {
        self.kill(1).await;
        last_changes(self);
        self.sync_from(0).await;
        self.kill(0).await;
        self.start(1).await;
        self.promote(1).await;
    }
}

#[tokio::test]
async fn moved_and_renumbered_messages_are_not_sent_again() {
    let pair = Pair::serving(VOICEMAIL).await;
    let three = [(INBOX_0, "one"), (INBOX_1, "two"), (INBOX_2, "three")];
    for (name, text) in &three {
        pair.leave(0, name, text);
    }
    pair.expect_messages(&three).await;
    let sent = pair.sent_bytes.get();
    pair.remove(0, INBOX_0);
    pair.rename(0, INBOX_1, OLD_0);
    pair.rename(0, INBOX_2, INBOX_0);
    pair.expect_messages(&[(OLD_0, "two"), (INBOX_0, "three")])
        .await;
    assert_eq!(pair.sent_bytes.get(), sent);
    assert_eq!(pair.trash(1), ["one", "sound of one"]);
}

#[tokio::test]
async fn message_that_loses_its_audio_and_a_truncated_greeting_are_in_the_trash() {
    let pair = Pair::serving(VOICEMAIL).await;
    pair.leave(0, INBOX_0, "one");
    pair.write(0, "default/100/unavail.wav", "greeting");
    pair.sync_from(0).await;
    fs::remove_file(pair.path(0, &format!("{INBOX_0}.wav"))).unwrap();
    pair.write(0, "default/100/unavail.wav", "");
    pair.expect(&[
        (&format!("{INBOX_0}.txt"), "one"),
        ("default/100/unavail.wav", ""),
    ])
    .await;
    assert_eq!(pair.trash(1), ["greeting", "one", "sound of one"]);
}

#[tokio::test]
async fn returning_nodes_message_is_appended_to_the_serving_mailbox() {
    let mut pair = Pair::serving(VOICEMAIL).await;
    pair.diverge(|pair| pair.leave(0, INBOX_0, "before the crash"))
        .await;
    pair.leave(1, INBOX_0, "after the crash");
    pair.sync_from(1).await;
    pair.start(0).await;
    pair.expect_messages(&[(INBOX_0, "after the crash"), (INBOX_1, "before the crash")])
        .await;
}

#[tokio::test]
async fn deletion_beats_a_move_and_renumbering_undoes_no_move() {
    let mut pair = Pair::serving(VOICEMAIL).await;
    pair.leave(0, INBOX_0, "deleted");
    pair.leave(0, INBOX_1, "heard");
    pair.sync_from(0).await;
    pair.diverge(|pair| {
        pair.remove(0, INBOX_0);
        pair.rename(0, INBOX_1, OLD_0);
    })
    .await;
    pair.rename(1, INBOX_0, "default/100/Work/msg0000");
    pair.rename(1, INBOX_1, INBOX_0);
    pair.sync_from(1).await;
    pair.start(0).await;
    pair.expect_messages(&[(OLD_0, "heard")]).await;
}

#[tokio::test]
async fn standby_that_is_promoted_while_it_writes_takes_the_lock_and_renumbers_nothing() {
    let mut pair = Pair::serving(VOICEMAIL).await;
    pair.leave(0, INBOX_0, "deleted");
    pair.leave(0, INBOX_1, "stays");
    pair.sync_from(0).await;
    pair.kill(0).await;
    let lock = pair.path(1, "default/100/INBOX/.lock");
    let text = pair.path(1, &format!("{INBOX_0}.txt"));
    pair.promote_during(1, move |node| {
        let index = &mut node.replica.index;
        let mut messages = index.with_prefix(b"");
        let first = messages.find(|(_, it)| it.item.value.message().is_some_and(|it| it.rank == 0));
        let key = first.unwrap().0.clone();
        drop(messages);
        index.write(&key, None);
        fs::write(&lock, "").unwrap();
        let asterisk = std::thread::spawn(move || {
            std::thread::sleep(Duration::from_millis(100));
            assert!(text.exists(), "deleted under Asterisk's lock");
            fs::remove_file(lock).unwrap();
        });
        node.store.apply_some(&mut node.replica);
        asterisk.join().unwrap();
    })
    .await;
    assert_eq!(pair.files(1), files_of(INBOX_1, "stays").into());
}

#[tokio::test]
async fn standby_that_is_promoted_after_its_last_change_renumbers_nothing() {
    let mut pair = Pair::serving(VOICEMAIL).await;
    pair.leave(0, INBOX_0, "one");
    pair.sync_from(0).await;
    pair.kill(0).await;
    let copy = |name: &str, ending| pair.path(1, &format!("{name}.{ending}"));
    let renames = ["wav", "txt"].map(|it| (copy(INBOX_0, it), copy(INBOX_2, it)));
    pair.promote_during(1, move |node| {
        for (from, to) in renames {
            fs::rename(from, to).unwrap();
        }
        let index = &node.replica.index;
        let key = index.with_prefix(b"").next().unwrap().0;
        let mailbox = node.store.layout().place(key).unwrap().0;
        let folders = [&b"INBOX"[..]].into();
        node.store.renumber(index, &mailbox, &folders).unwrap();
    })
    .await;
    assert_eq!(pair.files(1), files_of(INBOX_2, "one").into());
}

#[tokio::test]
async fn standby_writes_under_the_lock_and_removes_one_that_its_killed_sidecar_has_left() {
    let mut pair = Pair::serving(VOICEMAIL).await;
    let lock = "default/100/INBOX/.lock";
    pair.kill(1).await;
    pair.write(1, lock, "");
    pair.start(1).await;
    pair.leave(0, INBOX_0, "one");
    pair.expect_messages(&[(INBOX_0, "one")]).await;

    pair.write(1, lock, "");
    pair.leave(0, INBOX_1, "two");
    let waiting = pair.path(1, "default/100/INBOX/.lock-pbx-ha");
    let text = pair.path(1, &format!("{INBOX_1}.txt"));
    let attempt = async {
        while !waiting.exists() && !text.exists() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(Duration::from_secs(30), attempt)
        .await
        .unwrap();
    assert!(!text.exists());
    fs::remove_file(pair.path(1, lock)).unwrap();
    pair.expect_messages(&[(INBOX_0, "one"), (INBOX_1, "two")])
        .await;
}

#[tokio::test]
async fn messages_with_equal_texts_stay_two() {
    let pair = Pair::serving(VOICEMAIL).await;
    pair.leave(0, INBOX_0, "forwarded");
    pair.leave(0, INBOX_1, "forwarded");
    pair.expect_messages(&[(INBOX_0, "forwarded"), (INBOX_1, "forwarded")])
        .await;
    pair.rename(0, INBOX_0, OLD_0);
    pair.rename(0, INBOX_1, INBOX_0);
    pair.expect_messages(&[(INBOX_0, "forwarded"), (OLD_0, "forwarded")])
        .await;
    pair.remove(0, INBOX_0);
    pair.expect_messages(&[(OLD_0, "forwarded")]).await;
}

#[tokio::test]
async fn messages_with_equal_text_size_and_time_keep_their_own_audio() {
    let pair = Pair::serving(VOICEMAIL).await;
    let audio = |seat| {
        pair.files(seat)
            .into_values()
            .collect::<String>()
            .replace("form", "")
    };
    for numbers in ["0", "1 2"] {
        let script = format!(
            "mkdir -p default/100/INBOX ../new; cd ../new; for n in {numbers}; do printf $n > msg000$n.wav; printf form > msg000$n.txt; done
            touch -d 2026-01-01 *; mv * ../voicemail/default/100/INBOX"
        );
        super::shell(&pair.roots[0], &script);
        pair.sync_from(0).await;
    }
    assert_eq!([audio(0), audio(1)], ["012"; 2]);
    pair.remove(0, INBOX_0);
    pair.sync_from(0).await;
    assert_eq!([audio(0), audio(1)], ["12"; 2]);
}

#[tokio::test]
async fn message_left_during_a_drain_reaches_the_new_active() {
    let mut pair = Pair::serving(VOICEMAIL).await;
    pair.promote(1).await;
    pair.leave(1, INBOX_0, "new");
    pair.sync_from(1).await;
    pair.leave(0, INBOX_1, "during the drain");
    pair.end_drain(0).await;
    pair.expect_messages(&[(INBOX_0, "new"), (INBOX_1, "during the drain")])
        .await;
}

#[tokio::test]
async fn messages_without_versions_are_not_merged() {
    let mut pair = Pair::new(VOICEMAIL);
    pair.leave(0, INBOX_0, "base");
    pair.leave(1, INBOX_0, "other");
    pair.start(0).await;
    pair.promote(0).await;
    pair.start(1).await;
    let base = files_of(INBOX_0, "base");
    pair.expect(&base.each_ref().map(|(name, text)| (&**name, &**text)))
        .await;
    assert_eq!(pair.kept(1), ["other", "sound of other"]);
}

#[tokio::test]
async fn truncated_message_is_repaired_at_the_start_of_the_active() {
    let mut pair = Pair::serving(VOICEMAIL).await;
    pair.leave(0, INBOX_0, "one");
    pair.sync_from(0).await;
    pair.kill(0).await;
    pair.write(0, &format!("{INBOX_0}.wav"), "sou");
    pair.start(0).await;
    pair.promote(0).await;
    let whole = files_of(INBOX_0, "one");
    pair.expect(&whole.each_ref().map(|(name, text)| (&**name, &**text)))
        .await;
}

#[tokio::test]
async fn message_keeps_its_audio_if_asterisk_dies_while_renumbering() {
    let pair = Pair::serving(VOICEMAIL).await;
    let messages = [(INBOX_0, "deleted"), (INBOX_1, "two"), (INBOX_2, "three")];
    for (name, text) in messages {
        pair.leave(0, name, text);
    }
    pair.expect_messages(&messages).await;
    let audio = |name| pair.path(0, &format!("{name}.wav"));
    pair.rename(0, INBOX_1, INBOX_0);
    fs::rename(audio(INBOX_2), audio(INBOX_1)).unwrap();
    pair.expect_messages(&[(INBOX_0, "two"), (INBOX_1, "three")])
        .await;
    fs::rename(audio(INBOX_1), audio(INBOX_0)).unwrap();
    pair.expect_messages(&[(INBOX_0, "three")]).await;
}

/// Node 1 has two messages, and has not read its mailbox since its promotion when `change` has ended.
async fn change_at_promotion(change: fn(&Path)) -> Pair {
    let mut pair = Pair::serving(VOICEMAIL).await;
    let messages = [(INBOX_0, "one"), (INBOX_1, "two")];
    for (name, text) in messages {
        pair.leave(0, name, text);
    }
    pair.expect_messages(&messages).await;
    let inbox = pair.path(1, "default/100/INBOX");
    pair.promote_during(1, move |_| change(&inbox)).await;
    // A node that still drains when the deletion arrives leaves the gap in the numbers to its next Asterisk.
    pair.stop_writing(0);
    pair.promote(1).await;
    pair.end_drain(0).await;
    pair
}

/// As `close_mailbox` does.
const DELETE_FIRST: &str = "mv msg0001.wav msg0000.wav; mv msg0001.txt msg0000.txt";

#[tokio::test]
async fn message_that_asterisk_deletes_before_the_first_scan_of_a_new_active_stays_deleted() {
    let pair = change_at_promotion(|inbox| {
        super::shell(inbox, &format!("touch .lock; {DELETE_FIRST}; rm .lock"));
    })
    .await;
    pair.expect_messages(&[(INBOX_0, "two")]).await;
    assert_eq!(pair.trash(0), ["one", "sound of one"]);
}

#[tokio::test]
async fn damage_before_a_promotion_is_repaired_although_asterisk_has_used_the_mailbox() {
    let removed = change_at_promotion(|inbox| {
        let script = format!("rm msg0000.*; touch .lock; {DELETE_FIRST}; rm .lock");
        super::shell(inbox, &script);
    });
    let moved = change_at_promotion(|inbox| {
        let script = format!("touch .lock; {DELETE_FIRST}; rm .lock; mv ../INBOX ../../../../away");
        super::shell(inbox, &script);
    });
    for pair in <[Pair; 2]>::from(tokio::join!(removed, moved)) {
        pair.wait(1, |node| node.replica.index.counts().stored == 2)
            .await;
        pair.sync_from(1).await;
        assert_eq!([pair.files(0).len(), pair.files(1).len()], [4, 4]);
        assert_eq!(pair.trash(0), [""; 0]);
    }
}

#[tokio::test]
async fn lock_that_asterisk_takes_before_the_replica_knows_of_the_promotion_is_not_stale() {
    let pair = change_at_promotion(|inbox| {
        super::shell(inbox, &format!("touch .lock; {DELETE_FIRST}"));
    })
    .await;
    pair.sync_from(1).await;
    fs::remove_file(pair.path(1, "default/100/INBOX/.lock")).expect("the lock is still there");
    pair.expect_messages(&[(INBOX_0, "two")]).await;
}

/// Renumbering changes no item, so nothing tells node 1 that it may ask again.
async fn fetch_during_renumbering(is_promoted: bool) {
    let mut pair = Pair::serving(VOICEMAIL).await;
    pair.kill(1).await;
    pair.leave(0, INBOX_1, "one");
    pair.sync_from(0).await;
    let rename = |pair: &Pair, ending| {
        let path = |name| pair.path(0, &format!("{name}.{ending}"));
        fs::rename(path(INBOX_1), path(INBOX_0)).unwrap();
    };
    let lock = "default/100/INBOX/.lock";
    pair.write(0, lock, "");
    rename(&pair, "wav");
    pair.start(1).await;
    if is_promoted {
        pair.promote(1).await;
    }
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert!(pair.files(1).is_empty());
    rename(&pair, "txt");
    fs::remove_file(pair.path(0, lock)).unwrap();
    pair.expect_messages(&[(INBOX_0, "one")]).await;
}

#[tokio::test]
async fn standby_and_active_soon_ask_again_for_a_message_that_was_being_renumbered() {
    tokio::join!(
        fetch_during_renumbering(false),
        fetch_during_renumbering(true)
    );
}

#[tokio::test]
async fn locked_mailbox_waits_and_only_a_stale_lock_is_removed() {
    let pair = Pair::serving(VOICEMAIL).await;
    pair.write(0, "default/100/INBOX/.lock", "");
    let lock = File::open(pair.path(0, "default/100/INBOX/.lock")).unwrap();
    lock.set_modified(SystemTime::now() + Duration::from_secs(1))
        .unwrap();
    pair.leave(0, INBOX_0, "one");
    pair.sync_from(0).await;
    assert_eq!((pair.files(0).len(), pair.files(1).len()), (3, 0));
    lock.set_modified(SystemTime::UNIX_EPOCH).unwrap();
    pair.expect_messages(&[(INBOX_0, "one")]).await;
}

#[tokio::test]
async fn mailbox_on_another_disk_is_followed_and_its_absence_deletes_nothing() {
    let pair = Pair::serving(VOICEMAIL).await;
    pair.leave(0, "../disk/100/INBOX/msg0000", "one");
    for (link, target) in [
        ("default/100", "../../disk/100"),
        ("device/100", "../default/100"),
    ] {
        fs::create_dir_all(pair.path(0, link).parent().unwrap()).unwrap();
        symlink(target, pair.path(0, link)).unwrap();
    }
    pair.sync_from(0).await;
    let copied = pair.files(1);
    assert_eq!(copied[&format!("{INBOX_0}.txt")], "one");
    assert_eq!(
        (copied.len(), &*copied["device/100"]),
        (3, "-> ../default/100")
    );

    fs::rename(pair.path(0, "../disk/100"), pair.path(0, "../disk/away")).unwrap();
    pair.sync_from(0).await;
    assert!(
        pair.problem(0, DataProblem::Skipped)
            .await
            .unwrap()
            .contains("default/100")
    );
    assert_eq!(pair.files(1), copied);
}

#[tokio::test]
async fn shared_volume_is_left_to_the_active() {
    let mut pair = Pair::new(VOICEMAIL);
    pair.roots[1] = pair.roots[0].clone();
    pair.leave(0, INBOX_0, "one");
    pair.start(0).await;
    pair.start(1).await;
    pair.promote(0).await;
    pair.wait(1, |node| node.store.why_not_replicated().is_some())
        .await;
    pair.leave(0, INBOX_1, "two");
    pair.expect_messages(&[(INBOX_0, "one"), (INBOX_1, "two")])
        .await;
    pair.promote(1).await;
    pair.end_drain(0).await;
    pair.remove(1, INBOX_1);
    pair.expect_messages(&[(INBOX_0, "one")]).await;
    assert_eq!(pair.sent_bytes.get(), 0);
}
