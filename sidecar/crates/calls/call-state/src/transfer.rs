//! An attended transfer: a phone asks the PBX, within one call, to put the other side of a second call in its own place, and names that second call by
//! `Replaces` in Refer-To (RFC 3891). Of a call that was taken over the phone knows the old dialog, and the PBX the new one.
//!
//! While calls are being recovered, blind and attended transfers wait in [`DelayedRefers`].

use std::collections::BTreeMap;

use crate::address::tag;
use crate::dialog_tracker::CapturedMessage;
use crate::leg::{Leg, name};
use crate::message::Message;

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC};

const REFER_TO: &str = "refer-to";
const REPLACES: &str = "replaces=";
/// Further requests are dropped, and their phones retransmit.
const MAX_DELAYED: usize = 64;

/// REFER requests that wait, one for each leg. The PBX fails the transfer of a channel that is in no bridge yet, and the phone then hangs up.
#[derive(Debug, Default)]
pub struct DelayedRefers {
    requests: BTreeMap<String, CapturedMessage>,
}

impl DelayedRefers {
    /// Keeps the request of a leg.
    pub fn insert(&mut self, leg: String, request: &CapturedMessage) {
        if self.requests.len() < MAX_DELAYED {
            self.requests.insert(leg, request.clone());
        }
    }

    /// Removes and returns all requests.
    pub fn drain(&mut self) -> impl Iterator<Item = CapturedMessage> + use<> {
        std::mem::take(&mut self.requests).into_values()
    }

    /// Whether no request waits.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }
}

/// The name of the leg in the message's `Replaces`.
pub fn replaced_leg(message: &Message) -> Option<String> {
    let named = percent_decode(split_replaces(message.get(REFER_TO)?)?.1);
    let mut parts = named.split(';').map(str::trim);
    let call_id = parts.next()?;
    // The phone's to-tag is the PBX's local tag.
    let pbx_tag = parts.find_map(|part| part.strip_prefix("to-tag="))?;
    Some(name(call_id, pbx_tag))
}

/// Rewrites `Replaces` to name the new PBX's dialog, if the leg was recovered.
pub fn translate_replaces(message: &mut Message, replaced_leg: &Leg) {
    if let Some(refer_to) = translated_refer_to(message, replaced_leg) {
        message.set(REFER_TO, refer_to);
    }
}

fn translated_refer_to(message: &Message, replaced_leg: &Leg) -> Option<String> {
    let relay_dialog = replaced_leg.relay_dialog.as_deref()?;
    let (call_id, pbx_tag) = (&relay_dialog.call_id, tag(&relay_dialog.from)?);
    let phone = &replaced_leg.local_tag;
    let named = format!("{call_id};to-tag={pbx_tag};from-tag={phone}");
    let (before, _, after) = split_replaces(message.get(REFER_TO)?)?;
    Some(format!("{before}{}{after}", percent_encode(&named)))
}

/// Splits Refer-To into the value of `Replaces` and the text around it.
fn split_replaces(refer_to: &str) -> Option<(&str, &str, &str)> {
    let headers = refer_to.find('?')?;
    let found = refer_to[headers..].to_ascii_lowercase().find(REPLACES)?;
    let (before, rest) = refer_to.split_at(headers + found + REPLACES.len());
    let end = rest.find(['&', '>', ' ']).unwrap_or(rest.len());
    let (value, after) = rest.split_at(end);
    Some((before, value, after))
}

/// The text of a SIP message has one character for each byte.
fn bytes_of(text: &str) -> Vec<u8> {
    text.chars().map(|letter| letter as u8).collect()
}

fn percent_decode(text: &str) -> String {
    percent_encoding::percent_decode(&bytes_of(text))
        .map(char::from)
        .collect()
}

/// Escapes all but the unreserved characters of RFC 3986.
pub(crate) fn percent_encode(text: &str) -> String {
    const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
        .remove(b'-')
        .remove(b'.')
        .remove(b'_')
        .remove(b'~');
    percent_encoding::percent_encode(&bytes_of(text), ESCAPED).to_string()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn refer(to: &str) -> Message {
        let text = format!("REFER sip:p1@192.0.2.50:15061 SIP/2.0\r\nr: {to}\r\n\r\n");
        Message::parse(text.as_bytes()).unwrap()
    }

    #[test]
    fn replaces_is_parsed_in_all_spellings() {
        for to in [
            "<sip:102@192.0.2.50?Replaces=a%40b%3Bto-tag%3Dp2%3Bfrom-tag%3Dx>",
            "\"C\" <sip:102@192.0.2.50?Require=replaces&replaces=a@b%3bfrom-tag%3dx%3Bto-tag%3Dp2&x=y>",
            "sip:102@192.0.2.50?Replaces=a%40b;to-tag=p2;from-tag=x",
        ] {
            assert_eq!(replaced_leg(&refer(to)).as_deref(), Some("a@b p2"), "{to}");
        }
        for to in [
            "<sip:102@192.0.2.50>",
            "sip:?Replaces=",
            "sip:a?Replaces=a%4",
        ] {
            assert_eq!(replaced_leg(&refer(to)), None, "{to}");
        }
    }

    proptest! {
        #[test]
        fn percent_encoding_round_trips(text in "[ -~\u{80}-\u{ff}]{0,40}", odd in "\\PC{0,40}") {
            prop_assert_eq!(percent_decode(&percent_encode(&text)), text);
            percent_decode(&odd);
            replaced_leg(&refer(&format!("<sip:a?Replaces={odd}")));
        }
    }
}
