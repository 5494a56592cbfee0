//! Messages between clients of the same name, on this node and others, and queries for a client's status.
//!
//! Hubs exchange encoded messages. The receiving hub takes the source node from the authenticated channel, never from the message.

use jiff::Timestamp;

use super::hub::{ClientId, Hub, Output, send};
use super::message::Message;
use super::nodes;
use super::requests::{INVALID, node_of_uuid, reply_to};
use super::role_requests::action_of;
use super::signon::{HANDLE_PREFIX, is_for_us};

const STATUS_QUERY: &str = "query-cstatus";
const STATUS_RESPONSE: &str = "respond-cstatus";

impl Hub {
    /// Routes a client's message to the client of the same name on one node, or on all nodes including the sender's.
    pub(super) fn on_message(
        &mut self,
        id: ClientId,
        name: &str,
        mut message: Message,
        outputs: &mut Vec<Output>,
    ) {
        if let Some(uuid) = message
            .bytes("destuuid")
            .filter(|_| message.text("dest").is_none())
        {
            let Some(node) = node_of_uuid(&self.view, &uuid) else {
                return;
            };
            let node = node.name.clone();
            message.set("dest", &node);
        }
        // Clients reorder messages that have sequence numbers, and ours are in order already.
        message.remove("seq");
        message.remove("hg");
        message.set("from_id", name);
        message.set("to_id", name);
        let own = self.view.own().name.clone();
        message.set("src", &own);
        let is_question = message.text("t") == Some(STATUS_QUERY);
        if is_question {
            message.set("from_id", &handle(id));
        }
        let to = message.text("dest").map(str::to_owned);
        if is_for_us(&self.view, to.as_deref()) {
            if let Some(action) = action_of(&message) {
                let client = name.to_owned();
                outputs.push(Output::Act { action, client });
            }
            if is_question {
                let answer = self.client_status_message(&message);
                send(id, &answer.with("to_id", name), outputs);
            } else {
                self.deliver(name, &message, outputs);
            }
        }
        self.forward_to_peers(to, &message, outputs);
    }

    /// A message of another node's hub.
    pub(super) fn on_peer(&mut self, from: &str, body: &[u8], outputs: &mut Vec<Output>) {
        let Some(from) = nodes::find(&self.view, from).map(|node| node.name.clone()) else {
            return;
        };
        let Ok(mut message) = Message::parse(body) else {
            return;
        };
        message.set("src", &from);
        if message.text("t") == Some(STATUS_QUERY) {
            let answer = self.client_status_message(&message);
            return outputs.push(Output::Peers {
                to: Some(from),
                body: answer.encode(),
            });
        }
        let Some(to) = message.text("to_id").map(str::to_owned) else {
            return;
        };
        match client_of_handle(&to) {
            Some(id) if self.clients.contains_key(&id) => send(id, &message, outputs),
            Some(_) => {}
            None => self.deliver(&to, &message, outputs),
        }
    }

    /// Answers whether a client is signed on. A query about a live peer is forwarded to that peer.
    pub(super) fn on_client_status(
        &mut self,
        now: Timestamp,
        id: ClientId,
        message: &Message,
        outputs: &mut Vec<Output>,
    ) {
        let (Some(node), Some(client)) = (message.text("node"), message.text("cn")) else {
            return refuse_client_status(id, outputs);
        };
        let Some(node) = nodes::find(&self.view, node) else {
            return refuse_client_status(id, outputs);
        };
        let is_own = nodes::is_own(&self.view, node);
        if !is_own && nodes::status(&self.view, node, now) == "active" {
            let question = Message::of_type(STATUS_QUERY)
                .with("cn", client)
                .with("from_id", &handle(id));
            return outputs.push(Output::Peers {
                to: Some(node.name.clone()),
                body: question.encode(),
            });
        }
        let reply = reply_to("clientstatus")
            .with("subt", STATUS_RESPONSE)
            .with("cs", client_state(is_own && self.named(client).is_some()))
            .with("result", "OK");
        send(id, &reply, outputs);
    }

    fn client_status_message(&self, question: &Message) -> Message {
        let client = question.text("cn").unwrap_or_default();
        Message::of_type(STATUS_RESPONSE)
            .with("cn", client)
            .with("cs", client_state(self.named(client).is_some()))
            .with("src", &self.view.own().name)
            .with("to_id", question.text("from_id").unwrap_or_default())
            .with("result", "OK")
    }

    fn forward_to_peers(&self, to: Option<String>, message: &Message, outputs: &mut Vec<Output>) {
        let to = match to {
            None => None,
            Some(name) => match nodes::find(&self.view, &name) {
                Some(node) if !nodes::is_own(&self.view, node) => Some(node.name.clone()),
                _ => return,
            },
        };
        outputs.push(Output::Peers {
            to,
            body: message.encode(),
        });
    }
}

/// `libhbclient` recognises this reply by its subtype, and would time out without it.
fn refuse_client_status(id: ClientId, outputs: &mut Vec<Output>) {
    let reply = reply_to("clientstatus")
        .with("subt", STATUS_RESPONSE)
        .with("result", "badreq")
        .with("info", INVALID);
    send(id, &reply, outputs);
}

/// A client's reply address for other hubs, since casual clients have no name.
fn handle(client: ClientId) -> String {
    format!("{HANDLE_PREFIX}{}", client.0)
}

fn client_of_handle(handle: &str) -> Option<ClientId> {
    let number = handle.strip_prefix(HANDLE_PREFIX)?;
    number.parse().ok().map(ClientId)
}

fn client_state(is_there: bool) -> &'static str {
    if is_there { "online" } else { "offline" }
}
