//! An attended transfer: a phone asks the PBX, within one call, to put the other side of a second call in its own place, and names that second call by
//! `Replaces` in Refer-To (RFC 3891). Of a call that was taken over the phone knows the old dialog, and the PBX the new one.
//!
//! A transfer of either kind is [`Delayed`] while calls are taken over.

use std::collections::BTreeMap;
use std::fmt::Write;

use crate::address::tag;
use crate::leg::{Leg, name};
use crate::message::Message;
use crate::mirror::Heard;

const REFER_TO: &str = "refer-to";
const REPLACES: &str = "replaces=";
/// Further requests are dropped, and their phones retransmit.
const MAX_DELAYED: usize = 64;

/// REFER requests that wait, one for each leg. The PBX fails the transfer of a channel that is in no bridge yet, and the phone then hangs up.
#[derive(Debug, Default)]
pub struct Delayed {
    requests: BTreeMap<String, Heard>,
}

impl Delayed {
    /// Keeps the request of a leg.
    pub fn keep(&mut self, leg: String, request: &Heard) {
        if self.requests.len() < MAX_DELAYED {
            self.requests.insert(leg, request.clone());
        }
    }

    /// Removes and returns all requests.
    pub fn take(&mut self) -> impl Iterator<Item = Heard> + use<> {
        std::mem::take(&mut self.requests).into_values()
    }

    /// Whether no request waits.
    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }
}

/// The name of the leg in the message's `Replaces`.
pub fn replaced(message: &Message) -> Option<String> {
    let named = decoded(place(message.get(REFER_TO)?)?.1);
    let mut parts = named.split(';').map(str::trim);
    let call_id = parts.next()?;
    // The phone's to-tag is the PBX's local tag.
    let own = parts.find_map(|part| part.strip_prefix("to-tag="))?;
    Some(name(call_id, own))
}

/// Rewrites `Replaces` to name the new PBX's dialog, if the leg was recovered.
pub fn translate(message: &mut Message, replaced: &Leg) -> Option<()> {
    let passage = replaced.passage.as_deref()?;
    let (call_id, own) = (&passage.call_id, tag(&passage.from)?);
    let phone = &replaced.local_tag;
    let named = format!("{call_id};to-tag={own};from-tag={phone}");
    let (before, _, behind) = place(message.get(REFER_TO)?)?;
    let refer_to = format!("{before}{}{behind}", encoded(&named));
    message.set(REFER_TO, refer_to);
    Some(())
}

/// Splits Refer-To into the value of `Replaces` and the text around it.
fn place(refer_to: &str) -> Option<(&str, &str, &str)> {
    let headers = refer_to.find('?')?;
    let found = refer_to[headers..].to_ascii_lowercase().find(REPLACES)?;
    let (before, rest) = refer_to.split_at(headers + found + REPLACES.len());
    let end = rest.find(['&', '>', ' ']).unwrap_or(rest.len());
    let (value, behind) = rest.split_at(end);
    Some((before, value, behind))
}

/// Decodes percent escapes.
fn decoded(text: &str) -> String {
    let mut parts = text.split('%');
    let first = parts.next().unwrap_or_default().to_owned();
    parts.fold(first, |mut text, part| {
        let byte = part
            .get(..2)
            .and_then(|hex| u8::from_str_radix(hex, 16).ok());
        match byte {
            Some(byte) => text.extend([char::from(byte)].into_iter().chain(part[2..].chars())),
            None => text.extend(['%'].into_iter().chain(part.chars())),
        }
        text
    })
}

pub(crate) fn encoded(text: &str) -> String {
    text.chars().fold(String::new(), |mut text, letter| {
        if letter.is_ascii_alphanumeric() || "-_.~".contains(letter) {
            text.push(letter);
        } else {
            write!(text, "%{:02X}", u32::from(letter)).expect("a text can grow");
        }
        text
    })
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
    fn the_second_call_is_found_in_all_ways_to_write_it() {
        for to in [
            "<sip:102@192.0.2.50?Replaces=a%40b%3Bto-tag%3Dp2%3Bfrom-tag%3Dx>",
            "\"C\" <sip:102@192.0.2.50?Require=replaces&replaces=a@b%3bfrom-tag%3dx%3Bto-tag%3Dp2&x=y>",
            "sip:102@192.0.2.50?Replaces=a%40b;to-tag=p2;from-tag=x",
        ] {
            assert_eq!(replaced(&refer(to)).as_deref(), Some("a@b p2"), "{to}");
        }
        for to in [
            "<sip:102@192.0.2.50>",
            "sip:?Replaces=",
            "sip:a?Replaces=a%4",
        ] {
            assert_eq!(replaced(&refer(to)), None, "{to}");
        }
    }

    proptest! {
        #[test]
        fn encoded_text_is_read_again(text in "[ -~\u{80}-\u{ff}]{0,40}", odd in "\\PC{0,40}") {
            prop_assert_eq!(decoded(&encoded(&text)), text);
            decoded(&odd);
            replaced(&refer(&format!("<sip:a?Replaces={odd}")));
        }
    }
}
