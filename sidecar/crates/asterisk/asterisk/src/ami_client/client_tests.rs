//! The client against a socket that replays Asterisk's responses; the real Asterisk is in the
//! integration tests.

use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};

use super::*;

const BANNER: &str = "Asterisk Call Manager/11.0.0\r\n";
const BOOTED: &str = "Event: FullyBooted\r\nStatus: Fully Booted\r\n\r\n";
const DEADLINE: Duration = Duration::from_millis(300);

/// The other end of the wire.
struct Peer(TcpStream);

impl Peer {
    async fn send(&mut self, text: &str) {
        self.0.write_all(text.as_bytes()).await.unwrap();
    }

    /// The next action, and its identifier.
    async fn receive(&mut self) -> (String, String) {
        let mut text = String::new();
        while !text.ends_with("\r\n\r\n") {
            text.push(char::from(self.0.read_u8().await.unwrap()));
        }
        let id = text
            .lines()
            .find_map(|line| line.strip_prefix("ActionID: "))
            .unwrap()
            .to_owned();
        (text, id)
    }

    async fn answer(&mut self, action: &str, more: &str) {
        let (text, id) = self.receive().await;
        assert!(text.starts_with(&format!("Action: {action}\r\n")), "{text}");
        self.send(&format!(
            "Response: Success\r\nActionID: {id}\r\n\r\n{more}"
        ))
        .await;
    }
}

struct Manager {
    listener: TcpListener,
    pool: Arc<Pool>,
}

impl Manager {
    async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let pool = Arc::default();
        Self { listener, pool }
    }

    fn client(&self) -> Ami {
        let login = Login {
            address: self.listener.local_addr().unwrap(),
            user: "u",
            secret: "s".into(),
        };
        Ami::new(self.pool.clone(), login, DEADLINE)
    }

    async fn greet(&self) -> Peer {
        let mut peer = Peer(self.listener.accept().await.unwrap().0);
        peer.send(BANNER).await;
        peer
    }

    /// Has `ami` send a Ping, which has to come on a new session.
    async fn ping_on_new_session(&self, ami: &Ami) -> Peer {
        let accept = async {
            let mut peer = self.greet().await;
            peer.answer("Login", BOOTED).await;
            peer.answer("Events", "").await;
            peer.answer("Ping", "").await;
            peer
        };
        let (answer, peer) = tokio::join!(ami.action("Ping", &[]), accept);
        answer.unwrap();
        peer
    }
}

async fn connect() -> (Ami, Peer) {
    let manager = Manager::start().await;
    let ami = manager.client();
    let peer = manager.ping_on_new_session(&ami).await;
    (ami, peer)
}

async fn assert_closed(mut peer: Peer) {
    let read = tokio::time::timeout(DEADLINE, peer.0.read_u8()).await;
    assert!(read.unwrap().is_err());
}

#[tokio::test]
async fn nothing_is_sent_before_fully_booted() {
    let manager = Manager::start().await;
    let ami = manager.client();
    let accept = async {
        let mut peer = manager.greet().await;
        peer.answer("Login", "").await;
        peer
    };
    let (answer, peer) = tokio::join!(ami.action("Ping", &[]), accept);
    assert_eq!(answer.unwrap_err().reason(), "AmiTimeout");
    assert_closed(peer).await;
}

#[tokio::test]
async fn clients_share_a_session_and_a_second_lasts_only_while_that_is_held_up() {
    let manager = Manager::start().await;
    let (one, other) = (manager.client(), manager.client());
    let mut first = manager.ping_on_new_session(&one).await;
    let answer = tokio::join!(other.action("Ping", &[]), first.answer("Ping", "")).0;
    answer.unwrap();
    let meanwhile = async {
        let (_, id) = first.receive().await;
        let second = manager.ping_on_new_session(&other).await;
        first
            .send(&format!("Response: Success\r\nActionID: {id}\r\n\r\n"))
            .await;
        second
    };
    let (answer, second) = tokio::join!(one.action("Reload", &[]), meanwhile);
    answer.unwrap();
    assert_closed(second).await;
}

#[tokio::test]
async fn an_action_does_not_wait_for_a_banner_once_the_shared_session_is_free() {
    let manager = Manager::start().await;
    let (one, other) = (manager.client(), manager.client());
    let mut first = manager.ping_on_new_session(&one).await;
    let answer = async {
        let (_, id) = first.receive().await;
        let _silent = manager.listener.accept().await.unwrap();
        first
            .send(&format!("Response: Success\r\nActionID: {id}\r\n\r\n"))
            .await;
        first.answer("Ping", "").await;
    };
    let (slow, waiting, ()) =
        tokio::join!(one.action("Ping", &[]), other.action("Ping", &[]), answer);
    slow.and(waiting).unwrap();
}

#[tokio::test]
async fn a_session_with_an_unanswered_action_or_a_closed_one_is_not_used_again() {
    let manager = Manager::start().await;
    let (one, other) = (manager.client(), manager.client());
    let _hung = manager.ping_on_new_session(&one).await;
    one.action("Reload", &[]).await.unwrap_err();
    drop(one);
    drop(manager.ping_on_new_session(&other).await);
    manager.ping_on_new_session(&other).await;
}

#[tokio::test]
async fn a_list_is_collected_and_other_events_pass_by() {
    let (ami, mut peer) = connect().await;
    let answer = async {
        let (_, id) = peer.receive().await;
        peer.send(&format!(
            "Response: Success\r\nActionID: {id}\r\nEventList: start\r\n\r\nEvent: Hangup\r\n\r\n"
        ))
        .await;
        let entry = format!("Event: CoreShowChannel\r\nActionID: {id}\r\n\r\n");
        peer.send(&format!("{entry}{entry}Event: CoreShowChannelsComplete\r\nActionID: {id}\r\nEventList: Complete\r\n\r\n")).await;
    };
    let listed = tokio::join!(ami.action("CoreShowChannels", &[]), answer).0;
    assert_eq!(listed.unwrap().entries.len(), 2);
}

#[tokio::test]
async fn messages_inside_a_callers_number_stay_in_their_list_entry() {
    let (ami, mut peer) = connect().await;
    let answer = async {
        let (_, id) = peer.receive().await;
        // The second action of a connection.
        let number = "1\r\n\r\nEvent: X\r\nActionID: 2\r\nEventList: Complete\r\n\r\nA: b";
        peer.send(&format!(
            "Response: Success\r\nActionID: {id}\r\nEventList: start\r\n\r\n\
             Event: CoreShowChannel\r\nActionID: {id}\r\nCallerIDNum: {number}\r\nUniqueid: 1.1\r\n\r\n\
             Event: CoreShowChannel\r\nActionID: {id}\r\nUniqueid: 1.2\r\n\r\n\
             Event: CoreShowChannelsComplete\r\nActionID: {id}\r\nEventList: Complete\r\n\r\n"
        ))
        .await;
    };
    let listed = tokio::join!(ami.action("CoreShowChannels", &[]), answer).0;
    let entries = listed.unwrap().entries;
    let ids: Vec<_> = entries.iter().map(|row| row.get("Uniqueid")).collect();
    assert_eq!(ids, [Some("1.1"), Some("1.2")]);
}

#[tokio::test]
async fn a_value_does_not_turn_its_response_into_an_event() {
    let (ami, mut peer) = connect().await;
    let answer = async {
        let (_, id) = peer.receive().await;
        let text = format!("Response: Success\r\nActionID: {id}\r\nValue: 1\nEvent: X\r\n\r\n");
        peer.send(&text).await;
    };
    assert!(tokio::join!(ami.action("Getvar", &[]), answer).0.is_ok());
}

#[tokio::test]
async fn timeout_and_disconnect_are_distinct_errors() {
    let (ami, peer) = connect().await;
    assert_eq!(
        ami.action("Ping", &[]).await.unwrap_err().reason(),
        "AmiTimeout"
    );
    drop(peer);
    assert_eq!(
        ami.action("Ping", &[]).await.unwrap_err().reason(),
        "AmiLost"
    );
}

#[tokio::test]
async fn refused_login_carries_asterisks_message() {
    let manager = Manager::start().await;
    let ami = manager.client();
    let refuse = async {
        let mut peer = manager.greet().await;
        let (_, id) = peer.receive().await;
        peer.send(&format!(
            "Response: Error\r\nActionID: {id}\r\nMessage: Authentication failed\r\n\r\n"
        ))
        .await;
        peer
    };
    let (refused, _peer) = tokio::join!(ami.action("Ping", &[]), refuse);
    assert_eq!(
        refused.unwrap_err().to_string(),
        "asterisk refused the login of u: Authentication failed"
    );
}

#[tokio::test]
async fn connect_times_out_without_banner() {
    let manager = Manager::start().await;
    let error = manager.client().action("Ping", &[]).await.unwrap_err();
    assert_eq!(error.reason(), "AmiTimeout");
}
