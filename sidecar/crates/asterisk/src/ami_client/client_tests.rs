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

    async fn accept(&mut self, more: &str) {
        self.send(BANNER).await;
        let (login, id) = self.receive().await;
        assert!(login.starts_with("Action: Login\r\n") && login.contains("Secret: s\r\n"));
        self.send(&format!(
            "Response: Success\r\nActionID: {id}\r\n\r\n{more}"
        ))
        .await;
    }
}

async fn connect(more: &str) -> (Ami, Peer) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let accept = async {
        let mut peer = Peer(listener.accept().await.unwrap().0);
        peer.accept(more).await;
        peer
    };
    let (ami, peer) = tokio::join!(Ami::connect(address, ("u", "s"), DEADLINE, None), accept);
    (ami.unwrap(), peer)
}

#[tokio::test]
async fn nothing_is_sent_before_fully_booted() {
    let (ami, mut peer) = connect("").await;
    assert_eq!(
        ami.action("Ping", &[]).await.unwrap_err().reason(),
        "AsteriskNotBooted"
    );
    peer.send(BOOTED).await;
    ami.fully_booted().await.unwrap();
    let answer = async {
        let (ping, id) = peer.receive().await;
        assert!(ping.starts_with("Action: Ping\r\n"), "{ping}");
        peer.send(&format!(
            "Response: Success\r\nActionID: {id}\r\nPing: Pong\r\n\r\n"
        ))
        .await;
    };
    assert!(tokio::join!(ami.action("Ping", &[]), answer).0.is_ok());
}

#[tokio::test]
async fn a_list_is_collected_and_other_events_pass_by() {
    let (ami, mut peer) = connect(BOOTED).await;
    ami.fully_booted().await.unwrap();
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
    let (ami, mut peer) = connect(BOOTED).await;
    ami.fully_booted().await.unwrap();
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
    let ids: Vec<_> = entries.iter().map(|row| row.only("Uniqueid")).collect();
    assert_eq!(ids, [Some("1.1"), Some("1.2")]);
}

#[tokio::test]
async fn a_value_does_not_turn_its_response_into_an_event() {
    let (ami, mut peer) = connect(BOOTED).await;
    ami.fully_booted().await.unwrap();
    let answer = async {
        let (_, id) = peer.receive().await;
        let text = format!("Response: Success\r\nActionID: {id}\r\nValue: 1\nEvent: X\r\n\r\n");
        peer.send(&text).await;
    };
    assert!(tokio::join!(ami.action("Getvar", &[]), answer).0.is_ok());
}

#[tokio::test]
async fn timeout_and_disconnect_are_distinct_errors() {
    let (ami, peer) = connect(BOOTED).await;
    ami.fully_booted().await.unwrap();
    assert_eq!(
        ami.action("Ping", &[]).await.unwrap_err().reason(),
        "AmiTimeout"
    );
    drop(peer);
    ami.requests.closed().await;
    assert_eq!(
        ami.action("Ping", &[]).await.unwrap_err().reason(),
        "AmiLost"
    );
}

#[tokio::test]
async fn refused_login_carries_asterisks_message() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let refuse = async {
        let mut peer = Peer(listener.accept().await.unwrap().0);
        peer.send(BANNER).await;
        let (_, id) = peer.receive().await;
        peer.send(&format!(
            "Response: Error\r\nActionID: {id}\r\nMessage: Authentication failed\r\n\r\n"
        ))
        .await;
        peer
    };
    let (refused, _peer) = tokio::join!(Ami::connect(address, ("u", "s"), DEADLINE, None), refuse);
    assert_eq!(
        refused.unwrap_err().to_string(),
        "asterisk refused the login of u: Authentication failed"
    );
}

#[tokio::test]
async fn connect_times_out_without_banner() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let error = Ami::connect(listener.local_addr().unwrap(), ("u", "s"), DEADLINE, None)
        .await
        .unwrap_err();
    assert_eq!(error.reason(), "AmiTimeout");
}
