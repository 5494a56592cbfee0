//! All roots of a sidecar: the announcements among the sounds, and what is in no root.

use std::fs;

use pbx_support::clock::now;

use super::distance::{has, until};
use super::pair::{ALL, Pair};
use super::shell;
use crate::engine::Store as _;
use crate::status::DataProblem;

const SOUNDS: &str = "lib/asterisk/sounds";

async fn serving(script: &str) -> Pair {
    let mut pair = Pair::new(ALL);
    for seat in [0, 1] {
        fs::create_dir_all(pair.path(seat, SOUNDS)).unwrap();
        shell(&pair.path(seat, SOUNDS), script);
        pair.start(seat).await;
    }
    pair.promote(0).await;
    pair.sync_from(0).await;
    pair
}

/// The first message of a search on node 0.
async fn skipped(pair: &Pair) -> Option<String> {
    pair.wait(0, |node| {
        let is_idle = node.store.uncopied.search.is_none();
        node.store.uncopied.search_at = is_idle.then(now);
        node.store.look_for_uncopied(true, true);
        is_idle
    })
    .await;
    pair.wait(0, |node| node.store.uncopied.search.is_none())
        .await;
    pair.problem(0, DataProblem::Skipped).await
}

#[tokio::test]
async fn announcements_of_a_new_language_are_replicated_and_stock_sounds_are_not() {
    let pair = serving("mkdir fr").await;
    let stock = ["beep.gsm", "de/beep.gsm", "de/digits/1.gsm", "fr/beep.gsm"];
    let own = [
        "de/custom/a",
        "de/custom/ivr/b",
        "en/custom/c",
        "fr/custom/d",
        "custom/e",
    ];
    for name in stock.iter().chain(&own) {
        pair.write(0, &format!("{SOUNDS}/{name}"), name);
    }
    let arrived = |name: &&str| has(&pair, &format!("{SOUNDS}/{name}"), name.as_bytes());
    until("the announcements", || own.iter().all(arrived)).await;
    fs::remove_dir_all(pair.path(0, SOUNDS).join("de")).unwrap();
    until("the deletion", || !own[..2].iter().any(arrived)).await;
    for seat in [0, 1, 0] {
        pair.sync_from(seat).await;
        assert_eq!(pair.problem(seat, DataProblem::Reset).await, None);
    }
    assert!(own[2..].iter().all(arrived) && !stock.iter().any(arrived));
    pair.wait(0, |node| {
        node.replica.index.counts().live == 3 && node.store.state_for(1).folders.len() == 9
    })
    .await;
}

#[tokio::test]
async fn language_that_is_a_link_is_replicated_once() {
    let pair = serving("mkdir -p en_US/custom; ln -s en_US en").await;
    let name = format!("{SOUNDS}/en_US/custom/a");
    for text in ["old", "new"] {
        pair.write(0, &name, text);
        until(text, || has(&pair, &name, text.as_bytes())).await;
    }
    pair.wait(0, |node| node.replica.index.counts().live == 1)
        .await;
}

#[tokio::test]
async fn what_is_in_no_root_is_named_until_it_is_gone() {
    let pair = serving("mkdir en; echo stock > en/beep.gsm").await;
    assert_eq!(skipped(&pair).await, None);
    for name in [
        "tmp/a",
        "cache/a/b",
        "outgoing/a",
        "pbx-ha-trash/a",
        "monitor/a",
        "voicemail/a",
        "meetme/meetme-username-1-1.sln",
    ] {
        pair.write(0, &format!("spool/asterisk/{name}"), "text");
    }
    shell(
        &pair.path(0, SOUNDS),
        r"sleep 0.1; mkdir -p de/custom; echo own > de/custom/a; echo unpacked > de/b; touch -d 2020-01-01 de/b
        echo image > de/c; printf '%064d sounds/de/c\0' 1 > ../.pbx-guard-seeded",
    );
    assert_eq!(skipped(&pair).await, None);
    for (file, named) in [
        ("spool/asterisk/meetme/2026/a.wav", "spool/asterisk/meetme"),
        ("spool/asterisk/a.wav", "spool/asterisk/a.wav"),
        (
            "lib/asterisk/sounds/en/ivr/a.wav",
            "lib/asterisk/sounds/en/ivr",
        ),
    ] {
        pair.write(0, file, "sound");
        let message = skipped(&pair).await.unwrap();
        assert!(message.starts_with(&format!("/var/{named} ")), "{message}");
        assert!(message.contains("copiedFolders"), "{message}");
        fs::remove_file(pair.path(0, file)).unwrap();
    }
    pair.wait(0, |node| node.store.problems().is_empty()).await;
}

#[tokio::test]
async fn prompt_that_is_added_or_replaced_on_a_standby_reaches_the_active() {
    let pair = serving("mkdir custom").await;
    let (name, temporary) = (format!("{SOUNDS}/custom/a"), format!("{SOUNDS}/custom/b"));
    pair.write(1, "spool/asterisk/monitor/a", "no prompt");
    for text in ["the first greeting", "shorter"] {
        pair.write(1, &temporary, text);
        pair.sync_from(1).await;
        fs::rename(pair.path(1, &temporary), pair.path(1, &name)).unwrap();
        until(text, || {
            fs::read(pair.path(0, &name)).is_ok_and(|it| it == text.as_bytes())
        })
        .await;
    }
    fs::remove_file(pair.path(1, &name)).unwrap();
    until("the repair", || has(&pair, &name, b"shorter")).await;
    assert_eq!(pair.files(0).into_keys().collect::<Vec<_>>(), [name]);
    assert_eq!(pair.problem(1, DataProblem::KeptAside).await, None);
}

const HOTEL: &str = "/var/lib/asterisk/sounds/hotel";
const WELCOME: &str = "lib/asterisk/sounds/hotel/welcome";

/// Only the active has a prompt in a folder that is not replicated. Then the standby starts with that folder.
async fn begin_rollout(is_in_pods: bool) -> Pair {
    let mut pair = Pair::new(ALL);
    pair.is_in_pods = is_in_pods;
    pair.write(0, WELCOME, "welcome");
    pair.write(0, "spool/asterisk/monitor/a", "call");
    pair.start(0).await;
    pair.promote(0).await;
    pair.copied_folders = [0, 1].map(|_| vec![HOTEL.into()]);
    pair.start(1).await;
    pair.wait(1, |node| node.was_level && node.replica.index.is_applied())
        .await;
    pair
}

#[tokio::test]
async fn new_pod_is_complete_only_with_the_files_of_a_folder_that_the_active_was_not_given() {
    let pair = begin_rollout(true).await;
    assert!(has(&pair, WELCOME, b"welcome"));
    assert_eq!(pair.problem(0, DataProblem::Skipped).await, None);
    fs::remove_file(pair.path(0, "spool/asterisk/monitor/a")).unwrap();
    pair.write(0, WELCOME, "again");
    pair.expect(&[(WELCOME, "again")]).await;
}

#[tokio::test]
async fn files_of_an_added_folder_reach_the_active_from_a_standby() {
    let mut pair = begin_rollout(false).await;
    pair.promote(1).await;
    pair.end_drain(0).await;
    pair.kill(0).await;
    pair.start(0).await;
    pair.expect(&[(WELCOME, "welcome"), ("spool/asterisk/monitor/a", "call")])
        .await;
}
