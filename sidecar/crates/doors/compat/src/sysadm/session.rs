//! A client's dialogue: pure, texts in, texts out.
//!
//! ```text
//!  New ──(token, or none is required)──► Authenticated ──subscribe──► with topics
//!     ▲                                          │  ◄─unsubscribe──
//!     └───────────────auth_clear─────────────────┘
//! ```

use std::collections::BTreeSet;

use serde_json::json;

use super::codec::{Code, Kind, Request, Topic, error, parse, response, token_args, topic_args};

/// The kind of server that a client has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerKind {
    /// A node.
    Server,
    /// A relay to all nodes.
    Bridge,
}

/// One client.
#[derive(Debug)]
pub struct Session {
    server_kind: ServerKind,
    is_authenticated: bool,
    topics: BTreeSet<Topic>,
}

/// A session's access to the rest of the sidecar.
pub trait Backend {
    /// Whether `token` is valid. If no token is required, any is, even an empty one.
    fn is_valid_token(&self, token: &str) -> bool;
    /// The last event of `topic`.
    fn last_event(&self, topic: Topic) -> Option<String>;
    /// Name of the host.
    fn hostname(&self) -> String;
}

impl Session {
    /// A client that has just come; an authenticated one may subscribe at once.
    pub fn new(server_kind: ServerKind, is_authenticated: bool) -> Self {
        Self {
            server_kind,
            is_authenticated,
            topics: BTreeSet::new(),
        }
    }

    /// Whether it has shown a token, or none is asked for.
    pub fn is_authenticated(&self) -> bool {
        self.is_authenticated
    }

    /// Whether it wants events of `topic`.
    pub fn wants(&self, topic: Topic) -> bool {
        self.is_authenticated && self.topics.contains(&topic)
    }

    /// The texts to send, in order, when `text` has come.
    pub fn on_text(&mut self, text: &str, backend: &impl Backend) -> Vec<String> {
        let request = parse(text);
        match &request.kind {
            Kind::Malformed => vec![error(&request, Code::BadRequest)],
            Kind::Identify => {
                let kind = match self.server_kind {
                    ServerKind::Server => "server",
                    ServerKind::Bridge => "bridge",
                };
                let args = json!({"type": kind, "hostname": backend.hostname()});
                vec![response(&request, &args)]
            }
            Kind::Authenticate(token) => {
                self.is_authenticated = backend.is_valid_token(token);
                vec![self.login_response(&request, token)]
            }
            // Certificates are not checked: any is accepted if no token is required or a bridge has authenticated the client.
            Kind::AuthenticateByCertificate => {
                self.is_authenticated |= backend.is_valid_token("");
                vec![self.login_response(&request, "")]
            }
            Kind::Logout => {
                self.is_authenticated = false;
                Vec::new()
            }
            _ if !self.is_authenticated => vec![error(&request, Code::Unauthorized)],
            Kind::Subscribe(topics) => self.subscribe(&request, topics, backend),
            Kind::Unsubscribe(topics) => {
                self.topics.retain(|topic| !topics.contains(topic));
                vec![response(&request, &topic_args("unsubscribe", topics))]
            }
            Kind::Unknown => vec![error(&request, Code::NotFound)],
        }
    }

    /// The response to a login request.
    fn login_response(&self, request: &Request, token: &str) -> String {
        if self.is_authenticated {
            response(request, &token_args(token))
        } else {
            error(request, Code::Unauthorized)
        }
    }

    /// The response, followed by the last event of each newly subscribed topic.
    fn subscribe(
        &mut self,
        request: &Request,
        topics: &[Topic],
        backend: &impl Backend,
    ) -> Vec<String> {
        let mut texts = vec![response(request, &topic_args("subscribe", topics))];
        for topic in topics {
            if self.topics.insert(*topic) {
                texts.extend(backend.last_event(*topic));
            }
        }
        texts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Example;

    impl Backend for Example {
        fn is_valid_token(&self, token: &str) -> bool {
            token == "right"
        }
        fn last_event(&self, topic: Topic) -> Option<String> {
            (topic != Topic::LifePreserver).then(|| format!("last {}", topic.name()))
        }
        fn hostname(&self) -> String {
            "office-0".into()
        }
    }

    const SUBSCRIBE: &str = r#"{"namespace":"events","name":"subscribe","id":"1","args":["dispatcher","life-preserver"]}"#;

    #[test]
    fn a_client_is_unauthorized_until_the_token_is_right() {
        let mut session = Session::new(ServerKind::Server, false);
        let refused = r#"{"args":{"code":401,"message":"UNAUTHORIZED"},"id":"1","name":"error","namespace":"events"}"#;
        assert_eq!(session.on_text(SUBSCRIBE, &Example), [refused]);
        let auth = |token: &str| {
            format!(
                r#"{{"namespace":"rpc","name":"auth_token","id":"2","args":{{"token":"{token}"}}}}"#
            )
        };
        let certificate = r#"{"namespace":"rpc","name":"auth_ssl","id":"2","args":""}"#;
        for wrong in [&auth("wrong"), certificate] {
            assert!(session.on_text(wrong, &Example)[0].contains("UNAUTHORIZED"));
        }
        assert!(session.on_text(&auth("right"), &Example)[0].contains("response"));
        assert_eq!(session.on_text(SUBSCRIBE, &Example).len(), 2);
        session.on_text(
            r#"{"namespace":"rpc","name":"auth_clear","id":"3"}"#,
            &Example,
        );
        assert!(!session.wants(Topic::Dispatcher));
    }

    #[test]
    fn a_subscription_is_answered_and_followed_by_the_last_events_once() {
        let mut session = Session::new(ServerKind::Server, true);
        let first = session.on_text(SUBSCRIBE, &Example);
        assert!(first[0].contains(r#""name":"response""#));
        assert_eq!(&first[1..], ["last dispatcher"]);
        assert_eq!(session.on_text(SUBSCRIBE, &Example).len(), 1);
        assert!(session.wants(Topic::LifePreserver) && !session.wants(Topic::SystemState));
        session.on_text(
            r#"{"namespace":"events","name":"unsubscribe","args":"life_preserver"}"#,
            &Example,
        );
        assert!(session.wants(Topic::Dispatcher) && !session.wants(Topic::LifePreserver));
    }
}
