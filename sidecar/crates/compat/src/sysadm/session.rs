//! A client's dialogue: pure, texts in, texts out.
//!
//! ```text
//!  Stranger ──(token, or none is asked for)──► Guest ──subscribe──► Guest with topics
//!     ▲                                          │  ◄─unsubscribe──
//!     └───────────────auth_clear─────────────────┘
//! ```

use std::collections::BTreeSet;

use serde_json::json;

use super::codec::{Code, Kind, Request, Topic, error, parse, response, token_args, topic_args};

/// The kind of server that a client has reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Place {
    /// A node.
    Server,
    /// The way to all nodes.
    Bridge,
}

/// One client.
#[derive(Debug)]
pub struct Session {
    place: Place,
    is_guest: bool,
    topics: BTreeSet<Topic>,
}

/// A session's access to the rest of the sidecar.
pub trait House {
    /// Whether `token` is valid. If no token is required, any is, even an empty one.
    fn is_token(&self, token: &str) -> bool;
    /// The last event of `topic`.
    fn last_event(&self, topic: Topic) -> Option<String>;
    /// Name of the host.
    fn hostname(&self) -> String;
}

impl Session {
    /// A client that has just come; a guest may subscribe at once.
    pub fn new(place: Place, is_guest: bool) -> Self {
        Self {
            place,
            is_guest,
            topics: BTreeSet::new(),
        }
    }

    /// Whether it has shown a token, or none is asked for.
    pub fn is_guest(&self) -> bool {
        self.is_guest
    }

    /// Whether it wants events of `topic`.
    pub fn wants(&self, topic: Topic) -> bool {
        self.is_guest && self.topics.contains(&topic)
    }

    /// The texts to send, in order, when `text` has come.
    pub fn on_text(&mut self, text: &str, house: &impl House) -> Vec<String> {
        let request = parse(text);
        match &request.kind {
            Kind::Malformed => vec![error(&request, Code::BadRequest)],
            Kind::Identify => {
                let kind = match self.place {
                    Place::Server => "server",
                    Place::Bridge => "bridge",
                };
                let args = json!({"type": kind, "hostname": house.hostname()});
                vec![response(&request, &args)]
            }
            Kind::Authenticate(token) => {
                self.is_guest = house.is_token(token);
                vec![self.welcome(&request, token)]
            }
            // Certificates are not checked: any is accepted if no token is required or a bridge has authenticated the client.
            Kind::ShowCertificate => {
                self.is_guest |= house.is_token("");
                vec![self.welcome(&request, "")]
            }
            Kind::Forget => {
                self.is_guest = false;
                Vec::new()
            }
            _ if !self.is_guest => vec![error(&request, Code::Unauthorized)],
            Kind::Subscribe(topics) => self.subscribe(&request, topics, house),
            Kind::Unsubscribe(topics) => {
                self.topics.retain(|topic| !topics.contains(topic));
                vec![response(&request, &topic_args("unsubscribe", topics))]
            }
            Kind::Unknown => vec![error(&request, Code::NotFound)],
        }
    }

    /// The response to a login request.
    fn welcome(&self, request: &Request, token: &str) -> String {
        if self.is_guest {
            response(request, &token_args(token))
        } else {
            error(request, Code::Unauthorized)
        }
    }

    /// The answer, and of each topic that is new the last event.
    fn subscribe(
        &mut self,
        request: &Request,
        topics: &[Topic],
        house: &impl House,
    ) -> Vec<String> {
        let mut texts = vec![response(request, &topic_args("subscribe", topics))];
        for topic in topics {
            if self.topics.insert(*topic) {
                texts.extend(house.last_event(*topic));
            }
        }
        texts
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Example;

    impl House for Example {
        fn is_token(&self, token: &str) -> bool {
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
    fn a_stranger_is_unauthorized_until_the_token_is_right() {
        let mut session = Session::new(Place::Server, false);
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
        let mut session = Session::new(Place::Server, true);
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
