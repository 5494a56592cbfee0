//! Translates Heartbeat's messages that move resources into role changes. Pure, except for [`submit`].
//!
//! Source: `ask_for_resources` in `hb_resource.c` of heartbeat 3.0.6 and its scripts `hb_standby` and `hb_takeover`. A node that says
//! `ask_resources` with `info=me` goes standby, and the other takes over what it held; `hb_takeover` is the opposite.

use pbx_api::job::{Action, Request};
use tokio::sync::{mpsc, oneshot};

use super::message::Message;

/// The action that a local `message` requests of this node. The role moves only as a whole, so requests for just Heartbeat's `local` or
/// `foreign` resources are ignored.
pub fn action_of(message: &Message) -> Option<Action> {
    let field_equals = |name, value: &str| {
        let text = message.text(name);
        text.map(|text| text.eq_ignore_ascii_case(value))
    };
    if field_equals("rsc_hold", "all") == Some(false) {
        return None;
    }
    match message.text("t")? {
        "ask_resources" if field_equals("info", "me") == Some(true) => Some(Action::Demote),
        "hb_takeover" => Some(Action::Promote),
        _ => None,
    }
}

/// Requests `action`. Heartbeat's programs wait for no answer, so a refusal is only logged.
pub async fn submit(actions: mpsc::Sender<Request>, action: Action, who: String) {
    let (reply, answer) = oneshot::channel();
    let request = Request {
        action: action.clone(),
        who: who.clone(),
        reply,
    };
    if actions.try_send(request).is_err() {
        return tracing::warn!(
            who,
            ?action,
            "too many actions are requested at once: dropping this one"
        );
    }
    if let Ok(Err(refusal)) = answer.await {
        tracing::warn!(who, ?action, %refusal, reason = refusal.reason(), "a Heartbeat client's request was refused");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_first_message_for_all_resources_moves_the_role() {
        for (fields, expected) in [
            (
                &[("t", "ask_resources"), ("info", "me")][..],
                Some(Action::Demote),
            ),
            (
                &[("t", "ask_resources"), ("rsc_hold", "all"), ("info", "me")],
                Some(Action::Demote),
            ),
            (
                &[
                    ("t", "ask_resources"),
                    ("rsc_hold", "foreign"),
                    ("info", "me"),
                ],
                None,
            ),
            (
                &[
                    ("t", "ask_resources"),
                    ("rsc_hold", "all"),
                    ("info", "done"),
                ],
                None,
            ),
            (&[("t", "ask_resources")], None),
            (
                &[("t", "hb_takeover"), ("rsc_hold", "all")],
                Some(Action::Promote),
            ),
            (&[("t", "hb_takeover"), ("rsc_hold", "local")], None),
            (&[("t", "text"), ("info", "me")], None),
        ] {
            let with = |message: Message, (name, value): &(&str, &str)| message.with(name, value);
            let message = fields.iter().fold(Message::default(), with);
            assert_eq!(action_of(&message), expected, "{fields:?}");
        }
    }
}
