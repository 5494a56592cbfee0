//! SysAdm's door under what its own client does, step by step (`Core/sysadm-client.cpp`), without a websocket between.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use std::sync::Arc;
use std::time::Duration;

use pbx_api::token::Token;
use pbx_api::{Doorway, JOBS_KEPT, View, fixtures};
use pbx_compat::sysadm::server::{Original, Texts};
use pbx_compat::sysadm::{Hub, Sysadm};
use pbx_peer::stream::Channel;
use serde_json::{Value, json};
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::timeout;

const PATIENCE: Duration = Duration::from_secs(10);

/// The door's end of a client.
struct Line {
    from_client: mpsc::UnboundedReceiver<String>,
    to_client: mpsc::UnboundedSender<String>,
}

impl Texts for Line {
    async fn next(&mut self) -> Option<String> {
        self.from_client.recv().await
    }

    async fn send(&mut self, text: &str) -> bool {
        self.to_client.send(text.to_owned()).is_ok()
    }
}

struct Client {
    to_door: mpsc::UnboundedSender<String>,
    from_door: mpsc::UnboundedReceiver<String>,
}

fn line() -> (Client, Line) {
    let (to_door, from_client) = mpsc::unbounded_channel();
    let (to_client, from_door) = mpsc::unbounded_channel();
    let client = Client { to_door, from_door };
    (
        client,
        Line {
            from_client,
            to_client,
        },
    )
}

impl Client {
    async fn next(&mut self) -> String {
        let text = timeout(PATIENCE, self.from_door.recv()).await;
        text.expect("a text in time").expect("an open door")
    }

    /// Sends a request, and waits for what comes under its id; the client takes texts in any order.
    async fn ask(&mut self, to: &str, name: &str, args: Value) -> Value {
        let namespace = if name == "subscribe" { "events" } else { "rpc" };
        let request = json!({"namespace": namespace, "name": name, "id": name, "args": args});
        self.to_door.send(format!("{to}{request}")).unwrap();
        loop {
            let text = self.next().await;
            let said = text.strip_prefix(to).unwrap_or(&text);
            if let Ok(said) = serde_json::from_str::<Value>(said)
                && said["id"] == name
            {
                return said;
            }
        }
    }
}

/// A door without a token; it lives as long as what comes with it.
fn door() -> (Sysadm, watch::Sender<Arc<View>>) {
    let (view, view_rx) = watch::channel(Arc::new(fixtures::two_nodes()));
    let doorway = Doorway {
        view: view_rx,
        requests: mpsc::channel(1).0,
        jobs: broadcast::channel(JOBS_KEPT).0,
        channel: Channel::new(
            watch::channel(Vec::new()).1,
            0,
            watch::channel(Vec::new()).1,
        ),
    };
    let (hub, events) = Hub::follow(doorway.clone(), Vec::new());
    tokio::spawn(events);
    (Sysadm::new(doorway, hub, Token::follow(None).0), view)
}

/// The client takes an answer for a success only when it is a list of a token that is not empty and the seconds it is good for.
fn is_let_in(said: &Value) -> bool {
    let token = said["args"][0].as_str();
    said["name"] == "response"
        && token.is_some_and(|token| !token.is_empty())
        && said["args"][1].is_u64()
}

#[tokio::test]
async fn without_a_token_every_way_to_be_let_in_succeeds() {
    let (door, _view) = door();
    let (mut client, mut line) = line();
    tokio::spawn(async move { door.serve(&mut line, true).await });
    let said = client.ask("", "identify", json!("")).await;
    assert_eq!(said["args"]["type"], "server");
    for (name, args) in [
        ("auth", json!({"username": "admin", "password": "any"})),
        ("auth", json!({"username": "admin", "password": ""})),
        ("auth_ssl", json!("")),
    ] {
        let said = client.ask("", name, args).await;
        assert!(is_let_in(&said), "{said}");
    }
    let said = client.ask("", "subscribe", json!("system-state")).await;
    assert_eq!(said["name"], "response");
}

#[tokio::test]
async fn a_bridge_says_that_it_is_one_and_its_nodes_that_they_are_servers() {
    let (door, _view) = door();
    let (mut client, mut line) = line();
    tokio::spawn(async move { door.serve_bridge(&mut line, true).await });
    let said = client.ask("", "identify", json!("")).await;
    assert_eq!(said["args"]["type"], "bridge");
    let node = "office-0\n";
    let said = client.ask(node, "identify", json!("")).await;
    assert_eq!(said["args"]["type"], "server");
    // The bridge has let the client in already; the client shows each node its certificate all the same.
    let said = client.ask(node, "auth_ssl", json!({"md5_key": "x"})).await;
    assert!(is_let_in(&said), "{said}");
}

#[tokio::test]
async fn sysadms_own_client_hears_of_nodes_once_a_bridge_has_let_it_in() {
    let (door, _view) = door();
    let (mut client, line) = line();
    tokio::spawn(async move { door.serve_bridge(&mut Original(line), false).await });
    // Before it knows that this is a bridge, it takes no event of one.
    let identify = r#"{"namespace":"rpc","name":"identify","id":"first","args":""}"#;
    client.to_door.send(identify.into()).unwrap();
    assert!(client.next().await.contains("\"first\""));
    assert!(is_let_in(&client.ask("", "auth_ssl", json!("")).await));
    let nodes = client.next().await;
    assert!(nodes.contains(r#"["office-0","office-1"]"#), "{nodes}");
    let node = "office-0\n";
    client.ask(node, "subscribe", json!("system-state")).await;
    let event = client.next().await;
    let event = event.strip_prefix(node).unwrap();
    let event: Value = serde_json::from_str(event).unwrap();
    assert_eq!(event["name"], "system-state");
    assert_eq!(event["args"]["priority"], "0 - Information");
}
