//! Mailboxes whose messages have their rows in a database.

use super::pair::{Pair, VOICEMAIL};
use super::shell;
use crate::voicemail::audio_on_disk;

const FIRST: &str = "default/100/INBOX/msg0000.wav";
const SECOND: &str = "default/100/INBOX/msg0001.wav";
const TEXT: &str = "default/100/INBOX/msg0000.txt";

async fn set(pair: &Pair, is_on_disk: bool) {
    if is_on_disk {
        pair.wait(0, |node| {
            node.store.set_audio_on_disk(true);
            true
        })
        .await;
    } else {
        pair.wait(0, |node| {
            node.store.set_audio_on_disk(false);
            true
        })
        .await;
    }
}

#[tokio::test]
async fn audio_without_a_text_keeps_its_number_through_playbacks_and_a_takeover() {
    let mut pair = Pair::serving(VOICEMAIL).await;
    pair.write(0, FIRST, "one");
    set(&pair, true).await;
    pair.write(0, SECOND, "two");
    pair.expect(&[(FIRST, "one"), (SECOND, "two")]).await;
    assert!(audio_on_disk::is_set(&pair.roots[1]));
    pair.write(0, TEXT, "played");
    pair.sync_from(0).await;
    shell(&pair.roots[0], &format!("rm {TEXT}"));
    pair.expect(&[(FIRST, "one"), (SECOND, "two")]).await;
    shell(&pair.roots[0], &format!("rm {FIRST}; mv {SECOND} {FIRST}"));
    pair.expect(&[(FIRST, "two")]).await;

    pair.kill(0).await;
    pair.write(0, SECOND, "in the last second");
    pair.promote(1).await;
    pair.start(0).await;
    pair.expect(&[(FIRST, "two"), (SECOND, "in the last second")])
        .await;
    assert_eq!((pair.kept(0), pair.kept(1)), (vec![], vec![]));
}

#[tokio::test]
async fn change_of_the_storage_loses_no_message() {
    let pair = Pair::serving(VOICEMAIL).await;
    let message = [(FIRST, "one"), (TEXT, "text")];
    for (name, text) in message {
        pair.write(0, name, text);
    }
    pair.expect(&message).await;
    for is_on_disk in [true, false, true] {
        set(&pair, is_on_disk).await;
        pair.sync_from(0).await;
        pair.expect(&message).await;
    }
    shell(&pair.roots[0], &format!("rm {TEXT}"));
    pair.expect(&[(FIRST, "one")]).await;
    set(&pair, false).await;
    pair.write(0, FIRST, "a new message");
    pair.write(0, TEXT, "its text");
    pair.expect(&[(FIRST, "a new message"), (TEXT, "its text")])
        .await;
    assert_eq!(pair.kept(1), [""; 0]);
}
