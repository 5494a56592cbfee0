//! SysAdm's interface under what its own client does, step by step (`Core/sysadm-client.cpp`), without a websocket between.

#![allow(clippy::unwrap_used, reason = "what fails here fails the test")]

use std::sync::Arc;
use std::time::Duration;

use pbx_api::token::Token;
use pbx_api::{ApiContext, JOB_UPDATES_CAPACITY, View, fixtures};
use pbx_compat::sysadm::server::{OriginalFormat, TextTransport};
use pbx_compat::sysadm::{Hub, Sysadm};
use pbx_peer::stream::Dialer;
use serde_json::{Value, json};
use tokio::sync::{broadcast, mpsc, watch};
use tokio::time::timeout;

const TIMEOUT: Duration = Duration::from_secs(10);

/// The server's end of a client.
struct ServerEnd {
    from_client: mpsc::UnboundedReceiver<String>,
    to_client: mpsc::UnboundedSender<String>,
}

impl TextTransport for ServerEnd {
    async fn next(&mut self) -> Option<String> {
        self.from_client.recv().await
    }

    fn send(&mut self, text: &str) -> impl Future<Output = bool> {
        std::future::ready(self.to_client.send(text.to_owned()).is_ok())
    }
}

struct Client {
    to_server: mpsc::UnboundedSender<String>,
    from_server: mpsc::UnboundedReceiver<String>,
}

fn connection() -> (Client, ServerEnd) {
    let (to_server, from_client) = mpsc::unbounded_channel();
    let (to_client, from_server) = mpsc::unbounded_channel();
    let client = Client {
        to_server,
        from_server,
    };
    (
        client,
        ServerEnd {
            from_client,
            to_client,
        },
    )
}

impl Client {
    async fn next(&mut self) -> String {
        let text = timeout(TIMEOUT, self.from_server.recv()).await;
        text.expect("a text in time").expect("an open connection")
    }

    /// Sends a request, and waits for what comes under its id; the client takes texts in any order.
    async fn ask(&mut self, to: &str, name: &str, args: Value) -> Value {
        let namespace = if name == "subscribe" { "events" } else { "rpc" };
        let request = json!({"namespace": namespace, "name": name, "id": name, "args": args});
        self.to_server.send(format!("{to}{request}")).unwrap();
        loop {
            let text = self.next().await;
            let reply = text.strip_prefix(to).unwrap_or(&text);
            if let Ok(reply) = serde_json::from_str::<Value>(reply)
                && reply["id"] == name
            {
                return reply;
            }
        }
    }
}

/// A server without a token; it runs until the returned sender is dropped.
fn server() -> (Sysadm, watch::Sender<Arc<View>>) {
    let (view, view_rx) = watch::channel(Arc::new(fixtures::two_nodes()));
    let api = ApiContext {
        view: view_rx,
        requests: mpsc::channel(1).0,
        jobs: broadcast::channel(JOB_UPDATES_CAPACITY).0,
        dialer: Dialer::new(
            watch::channel(Vec::new()).1,
            0,
            watch::channel(Vec::new()).1,
        ),
    };
    let (hub, events) = Hub::follow(api.clone(), Vec::new());
    tokio::spawn(events);
    (Sysadm::new(api, hub, Token::load_and_watch(None).0), view)
}

/// The client takes an answer for a success only when it is a list of a token that is not empty and the seconds it is good for.
fn is_logged_in(reply: &Value) -> bool {
    let token = reply["args"][0].as_str();
    reply["name"] == "response"
        && token.is_some_and(|token| !token.is_empty())
        && reply["args"][1].is_u64()
}

#[tokio::test]
async fn without_a_token_every_login_method_succeeds() {
    let (server, _view) = server();
    let (mut client, mut connection) = connection();
    tokio::spawn(async move { server.serve(&mut connection, true).await });
    let reply = client.ask("", "identify", json!("")).await;
    assert_eq!(reply["args"]["type"], "server");
    for (name, args) in [
        ("auth", json!({"username": "admin", "password": "any"})),
        ("auth", json!({"username": "admin", "password": ""})),
        ("auth_ssl", json!("")),
    ] {
        let reply = client.ask("", name, args).await;
        assert!(is_logged_in(&reply), "{reply}");
    }
    let reply = client.ask("", "subscribe", json!("system-state")).await;
    assert_eq!(reply["name"], "response");
}

#[tokio::test]
async fn a_bridge_says_that_it_is_one_and_its_nodes_that_they_are_servers() {
    let (server, _view) = server();
    let (mut client, mut connection) = connection();
    tokio::spawn(async move { server.serve_bridge(&mut connection, true).await });
    let reply = client.ask("", "identify", json!("")).await;
    assert_eq!(reply["args"]["type"], "bridge");
    let node = "office-0\n";
    let reply = client.ask(node, "identify", json!("")).await;
    assert_eq!(reply["args"]["type"], "server");
    // The bridge has let the client in already; the client shows each node its certificate all the same.
    let reply = client.ask(node, "auth_ssl", json!({"md5_key": "x"})).await;
    assert!(is_logged_in(&reply), "{reply}");
}

#[tokio::test]
async fn sysadms_own_client_gets_the_nodes_after_login_at_a_bridge() {
    let (server, _view) = server();
    let (mut client, connection) = connection();
    tokio::spawn(async move {
        server
            .serve_bridge(&mut OriginalFormat(connection), false)
            .await
    });
    // Before it knows that this is a bridge, it takes no event of one.
    let identify = r#"{"namespace":"rpc","name":"identify","id":"first","args":""}"#;
    client.to_server.send(identify.into()).unwrap();
    assert!(client.next().await.contains("\"first\""));
    assert!(is_logged_in(&client.ask("", "auth_ssl", json!("")).await));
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
