//! Large and growing files on a link that is long, slow or cut.

use std::fs::{self, File};
use std::io::Write as _;
use std::time::{Duration, Instant, UNIX_EPOCH};

use super::pair::{MONITOR, Pair};
use super::relay::{UNLIMITED, relay};
use super::shell;
use crate::status::Progress;

const FAR: Duration = Duration::from_millis(80);

/// Writes an old file that cannot be compressed on node 0, and returns its content. All have the same time.
pub fn write_noise(pair: &Pair, name: &str, length: usize) -> Vec<u8> {
    let (mut bytes, path) = (vec![0; length], pair.path(0, name));
    fastrand::Rng::new().fill(&mut bytes);
    fs::create_dir_all(path.parent().unwrap()).unwrap();
    let mut file = File::create(path).unwrap();
    file.write_all(&bytes).unwrap();
    file.set_modified(UNIX_EPOCH + Duration::from_hours(1))
        .unwrap();
    bytes
}

pub fn has(pair: &Pair, name: &str, bytes: &[u8]) -> bool {
    fs::read(pair.path(1, name)).is_ok_and(|found| found == bytes)
}

pub async fn until(what: &str, mut holds: impl FnMut() -> bool) {
    let began = Instant::now();
    while !holds() {
        assert!(
            began.elapsed() < Duration::from_secs(40),
            "waited in vain for {what}"
        );
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn staged_bytes(pair: &Pair) -> u64 {
    let entries = fs::read_dir(pair.path(1, "pbx-ha-new")).unwrap().flatten();
    let partial = entries.filter(|entry| entry.file_name().as_encoded_bytes().starts_with(b"part"));
    partial
        .filter_map(|entry| Some(entry.metadata().ok()?.len()))
        .sum()
}

#[tokio::test]
async fn file_that_grows_faster_than_a_round_trip_travels_by_what_was_appended() {
    let pair = Pair::serving(MONITOR).await;
    relay(&pair, FAR, UNLIMITED).await;
    let mut all = write_noise(&pair, "records", 1_200_000);
    pair.sync_from(0).await;
    let sent = pair.sent_bytes.get();
    until("fifty lines on the standby", || {
        let line = format!("{:99}\n", all.len());
        let file = File::options().append(true).open(pair.path(0, "records"));
        file.unwrap().write_all(line.as_bytes()).unwrap();
        all.extend(line.bytes());
        let copy = fs::read(pair.path(1, "records")).unwrap();
        assert!(all.starts_with(&copy));
        copy.len() > 1_205_000
    })
    .await;
    pair.sync_from(0).await;
    assert!(has(&pair, "records", &all));
    assert!(pair.sent_bytes.get() - sent <= all.len() as u64 - 1_199_000);
    assert_eq!((pair.kept(1), pair.trash(1)), (vec![], vec![]));
}

#[tokio::test]
async fn new_small_file_overtakes_a_large_one_and_many_old_ones() {
    let pair = Pair::serving(MONITOR).await;
    let budget = relay(&pair, Duration::ZERO, 100_000).await;
    let large = write_noise(&pair, "large", 6 << 20);
    until("the transfer to begin", || staged_bytes(&pair) > 0).await;
    pair.write(0, "new", "new");
    for number in 0..100 {
        write_noise(&pair, &format!("old/{number}"), 50_000 + number);
    }
    pair.wait(1, |node| node.replica.index.counts().live == 102)
        .await;
    budget.add_permits(2 << 20);
    until("the new file", || has(&pair, "new", b"new")).await;
    budget.add_permits(UNLIMITED);
    pair.sync_from(0).await;
    assert!(has(&pair, "large", &large));
}

#[tokio::test]
async fn transfer_goes_on_after_a_restart_and_mends_what_was_staged_wrong() {
    let mut pair = Pair::serving(MONITOR).await;
    let budget = relay(&pair, Duration::ZERO, 5 << 20).await;
    let large = write_noise(&pair, "large", 6 << 20);
    until("most of the file", || staged_bytes(&pair) > 4 << 20).await;
    pair.kill(1).await;
    for entry in fs::read_dir(pair.path(1, "pbx-ha-new")).unwrap().flatten() {
        if entry.metadata().unwrap().len() > 1 << 20 {
            File::options()
                .write(true)
                .open(entry.path())
                .unwrap()
                .write_all(b"power cut")
                .unwrap();
        }
    }
    pair.kill(0).await;
    budget.add_permits(UNLIMITED);
    pair.start(0).await;
    pair.promote(0).await;
    let sent = pair.sent_bytes.get();
    pair.start(1).await;
    pair.sync_from(0).await;
    assert!(has(&pair, "large", &large));
    assert!(pair.sent_bytes.get() - sent < 4 << 20);
}

#[tokio::test]
async fn file_that_is_deleted_on_its_way_leaves_nothing_staged() {
    let pair = Pair::serving(MONITOR).await;
    let budget = relay(&pair, Duration::ZERO, 100_000).await;
    write_noise(&pair, "large", 6 << 20);
    until("the transfer to begin", || staged_bytes(&pair) > 0).await;
    fs::remove_file(pair.path(0, "large")).unwrap();
    budget.add_permits(UNLIMITED);
    until("the removal", || staged_bytes(&pair) == 0).await;
    pair.expect(&[]).await;
}

#[tokio::test]
async fn standby_is_not_complete_while_it_lacks_a_file_that_is_being_overwritten() {
    let mut pair = Pair::serving(MONITOR).await;
    pair.kill(1).await;
    pair.write(0, "a.wav", "first");
    pair.sync_from(0).await;
    let mut writer = File::create(pair.path(0, "a.wav")).unwrap();
    writer.write_all(b"other and longer").unwrap();
    writer.set_modified(std::time::SystemTime::now()).unwrap();
    pair.start(1).await;
    pair.wait(
        1,
        |node| matches!(node.progress(), Progress::Failed(why) if why.contains("a.wav")),
    )
    .await;
    assert!(pair.files(1).is_empty());
    drop(writer);
    pair.expect(&[("a.wav", "other and longer")]).await;
    pair.wait(1, |node| node.progress() == Progress::Complete)
        .await;
}

#[tokio::test]
async fn new_file_is_scanned_before_the_rest_of_a_large_folder() {
    let mut pair = Pair::serving(MONITOR).await;
    pair.kill(1).await;
    shell(
        &pair.roots[0],
        "mkdir ../many; (cd ../many; seq 20000 | xargs touch); mv ../many .",
    );
    pair.wait(0, |node| node.replica.index.counts().live > 0)
        .await;
    pair.write(0, "a", "new");
    pair.wait(0, |node| {
        let index = &node.replica.index;
        let first = index.with_prefix(b"").next();
        first.is_some_and(|(key, _)| key.ends_with(b"/a")) && index.counts().live <= 20_000
    })
    .await;
    pair.kill(0).await;
}
