//! What a reload makes of a server's file and the settings in force.

use super::*;
use crate::shared_settings::fields::shared;

const FOLDERS: &str = "asterisk.copiedFolders";

struct Server(&'static str, Edits);

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).unwrap()
}

fn folders(names: &[&str]) -> Value {
    json!({"asterisk": {"copiedFolders": names}})
}

fn credentials(text: &str) -> S3Files {
    S3Files {
        credentials: text.into(),
        authorities: None,
    }
}

impl Server {
    fn start(node: &'static str, file: &Value, second: i64) -> Self {
        let mut edits = Edits::first("office", shared(file));
        edits.offer_backups(node, at(second));
        Self(node, edits)
    }

    fn pair(file: &Value) -> [Self; 2] {
        ["a", "b"].map(|node| Self::start(node, file, 0))
    }

    fn reload(&mut self, file: &Value, second: i64) {
        self.1.on_reload(self.0, shared(file), at(second));
    }

    fn meet(&mut self, other: &mut Self) {
        self.1.merge(self.0, other.1.newest.clone());
        other.1.merge(other.0, self.1.newest.clone());
    }

    fn overruled(&self) -> Vec<(&str, &str)> {
        self.1.overruled(self.0)
    }
}

#[test]
fn entries_that_two_servers_add_in_turn_both_count() {
    let [mut a, mut b] = Server::pair(&json!({}));
    a.reload(&folders(&["one"]), 100);
    a.meet(&mut b);
    // Its clock is behind.
    b.reload(&folders(&["two"]), 50);
    a.meet(&mut b);
    a.reload(&folders(&["one"]), 200);
    for server in [&a, &b] {
        assert_eq!(server.1.in_force()[FOLDERS], json!(["one", "two"]));
        assert_eq!(server.overruled(), []);
    }
    a.reload(&json!({}), 300);
    a.meet(&mut b);
    assert_eq!(b.1.in_force()[FOLDERS], json!(["two"]));
    a.reload(&folders(&[]), 400);
    a.meet(&mut b);
    assert_eq!(b.1.in_force()[FOLDERS], json!([]));
    assert_eq!(b.overruled(), [(FOLDERS, "a")]);
}

#[test]
fn a_replaced_edit_is_named_until_its_file_agrees_and_a_value_of_the_setup_never() {
    let zone = |name: &str| json!({"timeZone": name});
    let [mut a, mut b] = Server::pair(&zone("UTC"));
    a.reload(&zone("Europe/Vienna"), 1);
    a.meet(&mut b);
    assert_eq!(b.overruled(), []);
    b.reload(&zone("Asia/Tokyo"), 2);
    a.meet(&mut b);
    assert_eq!(a.overruled(), [("timeZone", "b")]);
    a.reload(&json!({}), 3);
    a.meet(&mut b);
    for server in [&a, &b] {
        assert_eq!(server.1.in_force()["timeZone"], "Asia/Tokyo");
        assert_eq!(server.overruled(), []);
    }
}

#[test]
fn a_removal_that_was_made_while_the_servers_were_apart_is_not_undone_silently() {
    let [mut a, mut b] = Server::pair(&folders(&["one", "two"]));
    a.reload(&folders(&["one"]), 1);
    b.reload(&folders(&["one", "two", "three"]), 2);
    a.meet(&mut b);
    assert_eq!(a.1.in_force(), b.1.in_force());
    assert_eq!(a.overruled(), [(FOLDERS, "b")]);
}

#[test]
fn a_section_backups_of_the_setup_counts_where_the_file_has_none_until_it_is_edited() {
    let folder = |name: &str| json!({"backups": {"folder": name}});
    let mut a = Server::start("a", &folder("/a"), 1);
    let mut b = Server::start("b", &folder("/b"), 2);
    let mut c = Server::start("c", &json!({}), 3);
    a.meet(&mut b);
    a.meet(&mut c);
    let of = |server: &Server| server.1.in_force()[BACKUPS]["folder"].clone();
    assert_eq!([&a, &b, &c].map(of), ["/a", "/b", "/b"]);
    assert_eq!(a.overruled(), []);

    c.reload(&folder("/c"), 4);
    // A server that replaces it has another's file.
    let mut new = Server::start("a", &folder("/b"), 5);
    new.meet(&mut c);
    assert_eq!(of(&new), "/c");
    c.reload(&json!({}), 6);
    b.meet(&mut c);
    assert_eq!(b.1.in_force().get(BACKUPS), None);
    assert_eq!(b.overruled(), [(BACKUPS, "c")]);
}

#[test]
fn credentials_follow_their_file_and_stay_with_their_store() {
    let section = |bucket, days| json!({"backups": {"s3": {"bucket": bucket}, "retention": days}});
    let [mut a, mut b] = Server::pair(&json!({}));
    a.reload(&section("pbx", 30), 1);
    for text in ["first", "second"] {
        a.1.on_credentials("a", credentials(text));
        a.meet(&mut b);
        b.1.on_credentials("b", credentials("of another section"));
        assert_eq!(b.1.newest[BACKUPS].files, Some(credentials(text)));
    }
    b.reload(&section("pbx", 60), 2);
    a.1.on_credentials("a", credentials("late"));
    a.meet(&mut b);
    assert_eq!(a.1.in_force()[BACKUPS]["retention"], 60);
    assert_eq!(a.1.newest[BACKUPS].files, Some(credentials("second")));
    b.reload(&section("other", 60), 3);
    assert_eq!(b.1.newest[BACKUPS].files, None);
}

#[test]
fn an_answer_of_0_6_0_is_taken_and_a_peer_sets_no_other_field() {
    let answer = r#"{"timeZone":{"time":"2027-01-05T10:00:00Z","node":"a","value":null},"node":{"time":"2027-01-05T10:00:00Z","node":"a","value":"a"}}"#;
    let mut b = Server::start("b", &json!({"node": "b", "timeZone": "UTC"}), 0);
    b.1.merge("b", serde_json::from_str(answer).unwrap());
    assert_eq!(b.1.in_force(), Fields::new());
}
