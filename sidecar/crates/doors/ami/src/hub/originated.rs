//! Matches queued Originates to their channels. Channel events carry no `ActionID`, so the hub chooses the channel's unique ID in advance and
//! recognises it in the first event.

use std::borrow::Cow;
use std::collections::HashMap;

use pbx_syntax::ami::action::HEADERS_LIMIT;
use pbx_syntax::ami::{Frame, Message};

use super::Submission;

/// The hub may add two channel IDs, `Async` and `ActionID`; `HEADERS_LIMIT` already reserves room for one of the four.
const ADDED_HEADERS: usize = 3;
/// How much of the hub's ID goes into a channel ID, which must fit database columns of 32 characters.
const HUB_ID_DIGITS: usize = 8;

/// The channel that a queued Originate has created.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OriginatedChannel {
    /// The number of its submission.
    pub number: u64,
    /// The channel's name.
    pub channel: String,
    /// Its unique identifier.
    pub uniqueid: String,
}

/// Queued Originates whose channel has not appeared yet.
#[derive(Debug, Default)]
pub(super) struct ExpectedChannels {
    hub_id: String,
    /// Submissions by the identifiers of their channels.
    numbers: HashMap<Vec<u8>, u64>,
    pub(super) originated: Vec<OriginatedChannel>,
}

impl ExpectedChannels {
    /// `hub_id` makes the channel IDs unique to this hub.
    pub(super) fn new(hub_id: &str) -> Self {
        let hub_id = hub_id.get(..HUB_ID_DIGITS).unwrap_or(hub_id).to_owned();
        Self {
            hub_id,
            ..Self::default()
        }
    }

    /// Returns the action to send: an Originate gets channel IDs, unless it has a `ChannelId` already.
    pub(super) fn expect<'a>(&mut self, submission: &'a Submission) -> Cow<'a, [u8]> {
        let action = Cow::from(&submission.action);
        let frame = match Frame::parse(&submission.action) {
            Ok(frame) if frame.action.eq_ignore_ascii_case(b"Originate") => frame,
            _ => return action,
        };
        if let Some(id) = frame.get("ChannelId") {
            self.numbers.insert(id.to_vec(), submission.number);
            return action;
        }
        if frame.lines().count() + ADDED_HEADERS > HEADERS_LIMIT {
            return action;
        }
        // `seconds.number` is the form of Asterisk's own IDs, which programs parse.
        let (second, hub_id, number) = (submission.at_ms / 1000, &self.hub_id, submission.number);
        let [one, two] = [1, 2].map(|half| format!("{second}.{half}{hub_id}{number}"));
        // Without `OtherChannelId` the ID of a local channel's second half would end in `;2`, and dialplans pass IDs to shells.
        let headers = format!("ChannelId: {one}\r\nOtherChannelId: {two}\r\n\r\n");
        self.numbers.insert(one.into_bytes(), number);
        let mut named = Vec::with_capacity(submission.action.len() + headers.len());
        for line in frame.lines() {
            named.extend_from_slice(line);
            named.extend_from_slice(b"\r\n");
        }
        named.extend_from_slice(headers.as_bytes());
        Cow::from(named)
    }

    /// Records the channel if the event is the `Newchannel` of an expected one.
    pub(super) fn on_event(&mut self, event: &Message<'_>) {
        if self.numbers.is_empty() || event.name != b"Newchannel" {
            return;
        }
        let id = event.get("Uniqueid").unwrap_or_default();
        if let Some(number) = self.numbers.remove(id) {
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            self.originated.push(OriginatedChannel {
                number,
                channel: text(event.get("Channel").unwrap_or_default()),
                uniqueid: text(id),
            });
        }
    }

    /// Stops waiting for the channel of an action that has ended.
    pub(super) fn forget(&mut self, number: u64) {
        self.numbers.retain(|_, waiting| *waiting != number);
    }
}
