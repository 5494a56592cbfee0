//! The Originates with `Async` whose `OriginateResponse` is still due. If their Asterisk is gone, the hub sends that event: a dialer would wait for ever.

use std::collections::BTreeMap;

use pbx_syntax::ami::Frame;

/// The most that are remembered.
const CALLS_LIMIT: usize = 10_000;
const UNKNOWN: &[u8] = b"<unknown>";

/// By the numbers of their actions.
#[derive(Debug, Default)]
pub(super) struct OpenCalls(BTreeMap<u64, OpenCall>);

#[derive(Debug)]
struct OpenCall {
    failure: Vec<u8>,
    /// Asterisk has accepted the action. Otherwise its client is told that the outcome is unknown.
    is_queued: bool,
    /// It was sent on an earlier connection.
    is_old: bool,
}

impl OpenCalls {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// A client's action is sent as it is.
    pub(super) fn on_action(&mut self, number: u64, frame: &Frame<'_>) {
        if frame.action.eq_ignore_ascii_case(b"Originate") && self.0.len() < CALLS_LIMIT {
            let call = OpenCall {
                failure: failure_of(frame),
                is_queued: false,
                is_old: false,
            };
            self.0.insert(number, call);
        }
    }

    pub(super) fn on_response(&mut self, number: u64, is_success: bool) {
        match self.0.get_mut(&number) {
            Some(call) if is_success => call.is_queued = true,
            _ => self.on_outcome(number),
        }
    }

    pub(super) fn on_outcome(&mut self, number: u64) {
        self.0.remove(&number);
    }

    pub(super) fn on_connection_lost(&mut self) {
        self.0.retain(|_, call| {
            call.is_old = true;
            call.is_queued
        });
    }

    /// The events for those of earlier connections.
    pub(super) fn take_failures(&mut self) -> Vec<Vec<u8>> {
        let old = self.0.extract_if(.., |_, call| call.is_old);
        old.map(|(_, call)| call.failure).collect()
    }
}

/// As `fast_originate` in main/manager.c writes it for a call that could not be placed.
fn failure_of(originate: &Frame<'_>) -> Vec<u8> {
    let own = |name| (name, originate.get(name).unwrap_or_default());
    let target = match originate.get("Application") {
        Some(_) => ["Application", "Data"],
        None => ["Context", "Exten"],
    };
    let action_id = Some(("ActionID", originate.action_id)).filter(|(_, id)| !id.is_empty());
    let headers = action_id
        .into_iter()
        .chain([("Response", &b"Failure"[..]), own("Channel")])
        .chain(target.map(own))
        .chain([
            ("Reason", &b"0"[..]),
            ("Uniqueid", originate.get("ChannelId").unwrap_or(UNKNOWN)),
            ("CallerIDNum", UNKNOWN),
            ("CallerIDName", UNKNOWN),
        ]);
    let mut event = b"Event: OriginateResponse\r\nPrivilege: call,all\r\n".to_vec();
    for (name, value) in headers {
        event.extend([name.as_bytes(), b": ", value, b"\r\n"].concat());
    }
    event.extend(b"\r\n");
    event
}
