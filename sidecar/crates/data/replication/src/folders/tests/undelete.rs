//! A job that converts recordings faster than they are copied.

use std::fs;
use std::time::Duration;

use super::distance::{has, until};
use super::pair::{MONITOR, Pair};
use super::shell;
use crate::engine::Store as _;
use crate::status::DataProblem;

#[tokio::test]
async fn file_returns_at_a_takeover_if_what_was_written_before_its_deletion_never_arrived() {
    let mut pair = Pair::serving(MONITOR).await;
    let budget = super::relay::relay(&pair, Duration::ZERO, 100_000).await;
    for name in ["old.wav", "day/a.wav", "day/b.wav"] {
        pair.write(0, name, name);
    }
    pair.sync_from(0).await;
    fs::remove_file(pair.path(0, "old.wav")).unwrap();
    pair.sync_from(0).await;
    budget.forget_permits(usize::MAX);
    shell(
        &pair.roots[0],
        "for call in a b; do echo $call > $call.mp3; rm day/$call.wav; done",
    );
    until("the deletions", || pair.files(1).is_empty()).await;
    pair.kill(0).await;
    pair.promote(1).await;
    until("the return", || pair.files(1).len() == 2).await;
    assert!(has(&pair, "day/a.wav", b"day/a.wav") && has(&pair, "day/b.wav", b"day/b.wav"));
    let message = pair.problem(1, DataProblem::Missing).await.unwrap();
    assert!(message.contains("trash (2, such as"), "{message}");
    assert_eq!(pair.trash(1), ["old.wav"]);

    // A deletion on this node is final.
    fs::remove_file(pair.path(1, "day/a.wav")).unwrap();
    pair.start(0).await;
    pair.expect(&[
        ("a.mp3", "a\n"),
        ("b.mp3", "b\n"),
        ("day/b.wav", "day/b.wav"),
    ])
    .await;
    pair.wait(1, |node| node.store.problems().is_empty()).await;
}
