//! The events about recovered calls. The active's sidecar raises each as a `UserEvent`, which reaches the hubs of all nodes in order with
//! Asterisk's own events.

use pbx_syntax::ami::{Message, lines, value_of};

/// The `UserEvent`, and the name and class of the event that is made of it.
const EVENTS: [(&str, &str, &str); 3] = [
    ("PbxHaRecovered", "PbxHaRecovered", "call"),
    ("PbxHaAgentComplete", "AgentComplete", QUEUE_CLASS),
    ("PbxHaQueueCallerAbandon", "QueueCallerAbandon", QUEUE_CLASS),
];
const QUEUE_CLASS: &str = "agent";

/// An event for clients.
pub(super) struct RecoveryEvent {
    pub(super) bytes: Vec<u8>,
    /// It stands in for one of `app_queue`.
    pub(super) is_of_queue: bool,
}

impl RecoveryEvent {
    pub(super) fn of(event: &Message<'_>) -> Option<Self> {
        let raised = (event.name == b"UserEvent").then(|| event.get("UserEvent"))??;
        let (_, name, class) = EVENTS
            .into_iter()
            .find(|(it, ..)| it.as_bytes() == raised)?;
        let mut bytes = format!("Event: {name}\r\nPrivilege: {class},all\r\n").into_bytes();
        for line in lines(event.bytes).filter(|line| !line.is_empty()) {
            let is = |name: &&str| value_of(line, name.as_bytes()).is_some();
            if !["Event", "Privilege", "UserEvent", "ActionID"]
                .iter()
                .any(is)
            {
                bytes.extend([line, b"\r\n"].concat());
            }
        }
        bytes.extend(b"\r\n");
        Some(Self {
            bytes,
            is_of_queue: class == QUEUE_CLASS,
        })
    }
}
