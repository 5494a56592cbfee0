//! Files and links between two nodes.

use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{PermissionsExt as _, symlink};
use std::process::Command;

use super::pair::{MONITOR, Pair};
use crate::engine::Store as _;
use crate::folders::layout::parse;
use crate::status::DataProblem;

#[tokio::test]
async fn only_changed_parts_are_sent_and_deleted_files_are_in_the_trash() {
    let pair = Pair::serving(MONITOR).await;
    let long = "0123456789".repeat(40_000);
    pair.write(0, "a.wav", &long);
    pair.write(0, "2026/12/b.wav", "second");
    pair.expect(&[("a.wav", &long), ("2026/12/b.wav", "second")])
        .await;
    let (sent, longer) = (pair.sent_bytes.get(), format!("{long}and more"));
    assert!(sent < 100_000, "it is compressed");
    pair.write(0, "a.wav", &longer);
    fs::remove_dir_all(pair.path(0, "2026")).unwrap();
    pair.expect(&[("a.wav", &longer)]).await;
    assert!(pair.sent_bytes.get() - sent < 1000);
    assert_eq!(
        (pair.trash(1), pair.kept(1)),
        (vec!["second".into()], vec![])
    );
    assert!(!pair.path(1, "2026").exists());

    fs::set_permissions(pair.path(0, "a.wav"), Permissions::from_mode(0o750)).unwrap();
    pair.sync_from(0).await;
    let [own, copy] = [0, 1].map(|seat| fs::metadata(pair.path(seat, "a.wav")).unwrap());
    assert_eq!(
        (copy.permissions(), copy.modified().unwrap()),
        (own.permissions(), own.modified().unwrap())
    );
}

#[tokio::test]
async fn file_is_copied_after_its_writer_closes_it_even_after_a_drain() {
    let mut pair = Pair::serving(MONITOR).await;
    let mut file = File::create(pair.path(0, "call.wav")).unwrap();
    file.write_all(b"begun").unwrap();
    pair.sync_from(0).await;
    assert!(pair.files(1).is_empty());
    pair.promote(1).await;
    pair.end_drain(0).await;
    file.write_all(b" and ended").unwrap();
    drop(file);
    pair.expect(&[("call.wav", "begun and ended")]).await;
}

#[tokio::test]
async fn deletions_outlive_restarts_of_both_nodes() {
    let mut pair = Pair::serving(MONITOR).await;
    pair.write(0, "old.wav", "old");
    pair.expect(&[("old.wav", "old")]).await;
    pair.kill(1).await;
    fs::remove_file(pair.path(0, "old.wav")).unwrap();
    pair.write(0, "new.wav", "new");
    pair.sync_from(0).await;
    pair.kill(0).await;
    pair.write(0, "last.wav", "its last second");
    pair.start(1).await;
    pair.promote(1).await;
    pair.start(0).await;
    pair.expect(&[("new.wav", "new"), ("last.wav", "its last second")])
        .await;
}

#[tokio::test]
async fn file_deleted_during_a_restart_stays_deleted_only_if_asterisk_has_served_throughout() {
    for was_serving in [true, false] {
        let mut pair = Pair::serving(MONITOR).await;
        pair.write(0, "old.wav", "old");
        pair.sync_from(0).await;
        pair.kill(0).await;
        fs::remove_file(pair.path(0, "old.wav")).unwrap();
        pair.write(0, "new.wav", "new");
        pair.start_as(0, was_serving).await;
        if was_serving {
            pair.expect(&[("new.wav", "new")]).await;
        } else {
            pair.promote(0).await;
            pair.expect(&[("new.wav", "new"), ("old.wav", "old")]).await;
        }
    }
}

#[tokio::test]
async fn other_permissions_on_a_returning_node_keep_nothing_from_its_deletion() {
    for is_seen_in_service in [false, true] {
        let mut pair = Pair::serving(MONITOR).await;
        pair.write(0, "a.wav", "private");
        pair.sync_from(0).await;
        pair.kill(1).await;
        if !is_seen_in_service {
            pair.kill(0).await;
        }
        fs::set_permissions(pair.path(0, "a.wav"), Permissions::from_mode(0o666)).unwrap();
        if is_seen_in_service {
            pair.sync_from(0).await;
            pair.kill(0).await;
        }
        pair.start(1).await;
        pair.promote(1).await;
        fs::remove_file(pair.path(1, "a.wav")).unwrap();
        pair.sync_from(1).await;
        pair.start(0).await;
        pair.expect(&[]).await;
        assert_eq!(pair.kept(0), [""; 0]);
    }
}

#[tokio::test]
async fn successor_that_cannot_store_a_file_is_not_called_up_to_date() {
    let pair = Pair::serving(MONITOR).await;
    pair.write(1, "2026", "a file in the way of a folder");
    pair.write(0, "2026/a.wav", "first");
    assert!(!pair.try_sync_from(0).await);
}

#[tokio::test]
async fn of_two_changes_the_serving_nodes_stays_and_the_other_is_kept() {
    let mut pair = Pair::serving(MONITOR).await;
    pair.kill(1).await;
    pair.write(0, "welcome.wav", "first");
    pair.sync_from(0).await;
    pair.kill(0).await;
    pair.start(1).await;
    pair.promote(1).await;
    pair.write(1, "welcome.wav", "second");
    pair.sync_from(1).await;
    pair.start(0).await;
    pair.expect(&[("welcome.wav", "second")]).await;
    assert_eq!(pair.kept(0), ["first"]);
    assert!(
        pair.problem(0, DataProblem::KeptAside)
            .await
            .unwrap()
            .contains("/welcome.wav")
    );
}

#[tokio::test]
async fn standby_is_repaired_and_keeps_files_of_its_own_until_it_serves() {
    let mut pair = Pair::serving(MONITOR).await;
    let both = [("a.wav", "first"), ("b.wav", "second")];
    for (name, text) in &both {
        pair.write(0, name, text);
    }
    pair.expect(&both).await;
    fs::remove_file(pair.path(1, "a.wav")).unwrap();
    pair.write(1, "b.wav", "");
    pair.expect(&both).await;
    assert_eq!(pair.kept(1), [""; 0]);

    pair.write(1, "music.wav", "of a new image");
    pair.sync_from(1).await;
    assert_eq!((pair.files(0).len(), pair.files(1).len()), (2, 3));
    // Removed a moment before the promotion: still no deletion.
    fs::remove_file(pair.path(1, "a.wav")).unwrap();
    pair.promote(1).await;
    pair.expect(&[both[0], both[1], ("music.wav", "of a new image")])
        .await;
}

#[tokio::test]
async fn active_whose_folder_is_exchanged_deletes_nothing_and_gets_its_files_back() {
    let pair = Pair::serving(MONITOR).await;
    pair.write(0, "2026/a.wav", "first");
    pair.expect(&[("2026/a.wav", "first")]).await;
    fs::rename(&pair.roots[0], pair.roots[0].with_file_name("away")).unwrap();
    pair.expect(&[("2026/a.wav", "first")]).await;
    assert!(
        pair.problem(0, DataProblem::Reset)
            .await
            .unwrap()
            .contains(MONITOR)
    );

    // With its marker or without, emptying the folder is a deletion.
    for entry in fs::read_dir(&pair.roots[0]).unwrap() {
        fs::remove_dir_all(entry.unwrap().path()).unwrap();
    }
    pair.expect(&[]).await;
}

#[tokio::test]
async fn restored_snapshot_brings_nothing_deleted_back() {
    let mut pair = Pair::serving(MONITOR).await;
    pair.write(0, "private.wav", "private");
    pair.expect(&[("private.wav", "private")]).await;
    let (root, snapshot) = (
        pair.roots[0].clone(),
        pair.roots[0].with_file_name("snapshot"),
    );
    assert!(
        Command::new("cp")
            .arg("-a")
            .args([&root, &snapshot])
            .status()
            .unwrap()
            .success()
    );
    fs::remove_file(pair.path(0, "private.wav")).unwrap();
    pair.write(0, "new.wav", "new");
    pair.expect(&[("new.wav", "new")]).await;
    pair.kill(0).await;
    fs::remove_dir_all(&root).unwrap();
    fs::rename(snapshot, root).unwrap();
    pair.start(0).await;
    pair.promote(0).await;
    pair.expect(&[("new.wav", "new")]).await;
    assert!(pair.problem(0, DataProblem::Reset).await.is_some());
}

#[tokio::test]
async fn node_with_a_damaged_index_fetches_only_what_differs() {
    let mut pair = Pair::serving(MONITOR).await;
    pair.write(0, "a.wav", "first");
    pair.expect(&[("a.wav", "first")]).await;
    pair.kill(1).await;
    fs::write(pair.index_path(1), "no database").unwrap();
    let sent = pair.sent_bytes.get();
    pair.start(1).await;
    pair.expect(&[("a.wav", "first")]).await;
    assert_eq!((pair.sent_bytes.get(), pair.kept(1)), (sent, vec![]));
    pair.wait(1, |node| node.was_level).await;
}

#[tokio::test]
async fn links_are_copied_as_links_and_nothing_is_written_through_one() {
    let pair = Pair::serving(MONITOR).await;
    let outside = tempfile::tempdir().unwrap();
    fs::write(outside.path().join("secret"), "secret").unwrap();
    symlink(outside.path(), pair.path(0, "link")).unwrap();
    pair.expect(&[("link", &format!("-> {}", outside.path().display()))])
        .await;

    let problem = pair.problem(0, DataProblem::Skipped).await.unwrap();
    assert!(problem.contains("link is copied as a link"), "{problem}");

    // On the active the link becomes a folder.
    fs::remove_file(pair.path(0, "link")).unwrap();
    pair.write(0, "link/secret", "other");
    pair.expect(&[("link/secret", "other")]).await;
    assert_eq!(
        fs::read_to_string(outside.path().join("secret")).unwrap(),
        "secret"
    );
}

#[tokio::test]
async fn replicated_folder_may_be_a_link_to_another_disk() {
    let mut pair = Pair::new(MONITOR);
    for root in &pair.roots {
        fs::rename(root, root.with_file_name("disk")).unwrap();
        symlink("disk", root).unwrap();
    }
    pair.start(0).await;
    pair.start(1).await;
    pair.promote(0).await;
    pair.write(0, "2026/a.wav", "first");
    pair.expect(&[("2026/a.wav", "first")]).await;
    assert!(pair.roots[1].is_symlink());
    fs::remove_file(pair.path(0, "2026/a.wav")).unwrap();
    pair.expect(&[]).await;
}

#[tokio::test]
async fn what_cannot_be_copied_is_named_and_the_rest_is_copied() {
    let pair = Pair::serving(MONITOR).await;
    let _socket = std::os::unix::net::UnixListener::bind(pair.path(0, "socket")).unwrap();
    pair.write(0, "a.wav", "first");
    pair.expect(&[("a.wav", "first")]).await;
    assert!(
        pair.problem(0, DataProblem::Skipped)
            .await
            .unwrap()
            .contains("monitor/socket")
    );
    fs::remove_file(pair.path(0, "socket")).unwrap();
    pair.sync_from(0).await;
    assert_eq!(pair.problem(0, DataProblem::Skipped).await, None);
}

#[test]
fn key_of_a_peer_leads_out_of_no_folder() {
    assert!(parse(b"var\0monitor\0/a.wav").is_some());
    let keys: [&[u8]; 6] = [
        b"var\0..\0/a.wav",
        b"var\0monitor\0/..",
        b"var\0monitor\0/a/../../b",
        b"var\0pbx-ha-kept\0/a.wav",
        b"var\0\0/a.wav",
        b"/a.wav",
    ];
    for key in keys {
        assert_eq!(parse(key), None, "{}", key.escape_ascii());
    }
}

#[tokio::test]
async fn deleted_call_file_goes_to_no_trash() {
    let pair = Pair::serving(pbx_crds::copied_folders::CALL_FILES).await;
    pair.write(0, "wake-up", "Channel: PJSIP/100");
    pair.expect(&[("wake-up", "Channel: PJSIP/100")]).await;
    fs::remove_file(pair.path(0, "wake-up")).unwrap();
    pair.expect(&[]).await;
    assert_eq!(pair.trash(1), [""; 0]);
    pair.wait(0, |node| node.store.state_for(1).folders.is_empty())
        .await;
}

#[tokio::test]
async fn change_through_one_hard_link_reaches_all_names() {
    let pair = Pair::serving(MONITOR).await;
    pair.write(0, "a", "old");
    super::shell(&pair.roots[0], "mkdir agent; ln a agent/b; ln a c");
    let all = |text| [("a", text), ("agent/b", text), ("c", text)];
    pair.expect(&all("old")).await;
    pair.write(0, "agent/b", "new");
    pair.sync_from(0).await;
    assert_eq!(pair.files(1), pair.files(0));
    // The index knows nothing of the new name.
    super::shell(&pair.roots[0], "mv c d; printf newer > d");
    pair.expect(&[("a", "newer"), ("agent/b", "newer"), ("d", "newer")])
        .await;
}

#[tokio::test]
async fn file_that_a_program_on_the_standby_keeps_open_is_named() {
    let pair = Pair::serving(MONITOR).await;
    let mut writer = File::create(pair.path(1, "a")).unwrap();
    writer.write_all(b"the standby's").unwrap();
    pair.write(0, "a", "the active's");
    pair.wait(1, |node| {
        let failure = node.store.failure(&node.replica.index);
        failure.is_some_and(|why| why.contains("monitor/a cannot be replaced"))
    })
    .await;
    drop(writer);
    pair.expect(&[("a", "the active's")]).await;
    pair.wait(1, |node| node.store.failure(&node.replica.index).is_none())
        .await;
}
