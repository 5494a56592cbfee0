//! A SIP message: its start line, its headers in order, its body.
//!
//! Each byte becomes one character, so that a name in any encoding is sent on as it came.

use std::borrow::Cow;

use thiserror::Error;

use crate::address::entries;

/// Limit on headers; no real message reaches it.
const MAX_HEADERS: usize = 256;
const CONTENT_LENGTH: &str = "content-length";
/// The short names of RFC 3261 and its extensions, as far as a dialog depends on them.
const COMPACT_NAMES: [(&str, &str); 9] = [
    ("f", "from"),
    ("i", "call-id"),
    ("k", "supported"),
    ("l", CONTENT_LENGTH),
    ("m", "contact"),
    ("o", "event"),
    ("r", "refer-to"),
    ("t", "to"),
    ("v", "via"),
];

/// The start line of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StartLine {
    /// A request, by its method.
    Request(Box<str>),
    /// A response, with its status code.
    Response(u16),
}

/// A SIP request or response.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Message {
    /// The parsed start line.
    pub start: StartLine,
    line: Box<str>,
    headers: Vec<(Box<str>, Box<str>)>,
    /// The message body.
    pub body: Box<str>,
}

/// Why a SIP message cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MessageError {
    /// Neither `METHOD uri SIP/2.0` nor `SIP/2.0 status reason`.
    #[error("a SIP message without a start line")]
    NoStartLine,
    /// The message exceeds the limit on headers.
    #[error("a SIP message with more than {MAX_HEADERS} headers")]
    TooManyHeaders,
}

impl Message {
    /// Reads a message.
    pub fn parse(bytes: &[u8]) -> Result<Self, MessageError> {
        let (head, body) = split_head_and_body(bytes);
        let text = to_text(head);
        let mut lines = text.lines();
        let line = lines.next().unwrap_or_default();
        let start = start(line).ok_or(MessageError::NoStartLine)?;
        let mut headers: Vec<(Box<str>, Box<str>)> = Vec::new();
        for line in lines {
            // Header folding: a line that starts with whitespace continues the previous one.
            if let (true, Some((_, value))) = (line.starts_with([' ', '\t']), headers.last_mut()) {
                *value = format!("{value} {}", line.trim()).into();
            } else if let Some((name, value)) = line.split_once(':') {
                if headers.len() == MAX_HEADERS {
                    return Err(MessageError::TooManyHeaders);
                }
                headers.push((long_name(name.trim()), value.trim().into()));
            }
        }
        Ok(Self {
            start,
            line: line.into(),
            headers,
            body: to_text(body).into(),
        })
    }

    /// Serializes the message.
    pub fn bytes(&self) -> Vec<u8> {
        to_bytes(&self.text())
    }

    /// The whole message, with a character for each byte.
    pub fn text(&self) -> String {
        let mut text = format!("{}\r\n", self.line);
        let others = self
            .headers
            .iter()
            .filter(|(name, _)| **name != *CONTENT_LENGTH);
        for (name, value) in others {
            text.extend([&*canonical_name(name), ": ", value, "\r\n"]);
        }
        let length = self.body.chars().count().to_string();
        text.extend([
            &*canonical_name(CONTENT_LENGTH),
            ": ",
            &length,
            "\r\n\r\n",
            &self.body,
        ]);
        text
    }

    /// A minimal response to this request, such as `481 Call/Transaction Does Not Exist`.
    #[must_use]
    pub fn response(&self, status: u16, reason: &str) -> Self {
        let mut response = self.with_only(&["via", "from", "to", "call-id", "cseq"]);
        response.set_response(status, reason);
        response
    }

    /// A copy with these headers alone, and no body.
    #[must_use]
    pub fn with_only(&self, names: &[&str]) -> Self {
        let kept = self
            .headers
            .iter()
            .filter(|(name, _)| names.contains(&&**name));
        Self {
            start: self.start.clone(),
            line: self.line.clone(),
            headers: kept.cloned().collect(),
            body: "".into(),
        }
    }

    /// The Request-URI of a request.
    pub fn uri(&self) -> Option<&str> {
        self.line.split(' ').nth(1)
    }

    /// Replaces the start line with a request line.
    pub fn set_request(&mut self, method: &str, uri: &str) {
        self.start = StartLine::Request(method.into());
        self.line = format!("{method} {uri} SIP/2.0").into();
    }

    /// Replaces the start line with a status line.
    pub fn set_response(&mut self, status: u16, reason: &str) {
        self.start = StartLine::Response(status);
        self.line = format!("SIP/2.0 {status} {reason}").into();
    }

    /// Sets the first header called `name`, adding it if missing.
    pub fn set(&mut self, name: &str, value: impl Into<Box<str>>) {
        let known = self.headers.iter_mut().find(|(found, _)| **found == *name);
        match known {
            Some((_, known)) => *known = value.into(),
            None => self.headers.push((name.into(), value.into())),
        }
    }

    /// Adds a header in front of all others.
    pub fn prepend(&mut self, name: &str, value: impl Into<Box<str>>) {
        self.headers.insert(0, (name.into(), value.into()));
    }

    /// Removes all headers of a name.
    pub fn remove(&mut self, name: &str) {
        self.headers.retain(|(found, _)| **found != *name);
    }

    /// Removes the first entry of the headers of a name.
    pub fn remove_first(&mut self, name: &str) {
        let Some(at) = self.headers.iter().position(|(found, _)| **found == *name) else {
            return;
        };
        let rest: Vec<&str> = entries(std::iter::once(&*self.headers[at].1))
            .skip(1)
            .collect();
        if rest.is_empty() {
            self.headers.remove(at);
        } else {
            self.headers[at].1 = rest.join(", ").into();
        }
    }

    /// The first header called `name`, which must be the long form in lower case.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.all(name).next()
    }

    /// All headers of a name.
    pub fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        let named = self
            .headers
            .iter()
            .filter(move |(found, _)| **found == *name);
        named.map(|(_, value)| &**value)
    }

    /// Number and method of its `CSeq`.
    pub fn cseq(&self) -> Option<(u32, &str)> {
        let (number, method) = self.get("cseq")?.split_once([' ', '\t'])?;
        Some((number.parse().ok()?, method.trim()))
    }

    /// The Call-ID, and the method of the request that this is or responds to.
    pub fn call_id_and_method(&self) -> Option<(&str, &str)> {
        Some((self.get("call-id")?, self.cseq()?.1))
    }

    /// Whether this is a request with that method.
    pub fn is_request(&self, method: &str) -> bool {
        matches!(&self.start, StartLine::Request(own) if **own == *method)
    }
}

/// The length of the first message in the bytes of a connection, once its headers are complete (RFC 3261, 18.3). A keepalive counts as a message.
pub fn first_message_length(bytes: &[u8]) -> Option<usize> {
    if bytes.starts_with(b"\r\n") {
        return Some(2);
    }
    let head = bytes.windows(4).position(|four| four == b"\r\n\r\n")? + 4;
    let body = Message::parse(&bytes[..head])
        .ok()
        .and_then(|message| message.get(CONTENT_LENGTH)?.parse().ok());
    Some(head.saturating_add(body.unwrap_or(0)))
}

/// A character for each byte.
fn to_text(bytes: &[u8]) -> Cow<'_, str> {
    match str::from_utf8(bytes) {
        Ok(text) if text.is_ascii() => text.into(),
        _ => bytes.iter().map(|byte| char::from(*byte)).collect(),
    }
}

/// Converts text with one character per byte, as in [`Message`], back to bytes.
pub fn to_bytes(text: &str) -> Vec<u8> {
    let bytes = text
        .chars()
        .map(|found| u8::try_from(found).unwrap_or(b'?'));
    bytes.collect()
}

/// Splits a message into head and body.
fn split_head_and_body(bytes: &[u8]) -> (&[u8], &[u8]) {
    for separator in [&b"\r\n\r\n"[..], b"\n\n"] {
        let mut windows = bytes.windows(separator.len());
        if let Some(at) = windows.position(|found| found == separator) {
            return (&bytes[..at], &bytes[at + separator.len()..]);
        }
    }
    (bytes, &[])
}

fn start(line: &str) -> Option<StartLine> {
    const VERSION: &str = "SIP/2.0";
    if let Some(rest) = line.strip_prefix(VERSION) {
        let status = rest.trim_start().get(..3)?.parse().ok()?;
        return (100..700)
            .contains(&status)
            .then_some(StartLine::Response(status));
    }
    let (method, rest) = line.split_once(' ')?;
    let is_request = rest.trim_end().ends_with(VERSION) && !method.is_empty();
    is_request.then(|| StartLine::Request(method.into()))
}

/// The conventional capitalization of a header name. Names are case-insensitive, but not every phone treats them so.
fn canonical_name(name: &str) -> String {
    match name {
        "call-id" => return "Call-ID".into(),
        "cseq" => return "CSeq".into(),
        _ => {}
    }
    let mut begins = true;
    let letters = name.chars().map(|letter| {
        let is_first = std::mem::replace(&mut begins, letter == '-');
        if is_first {
            letter.to_ascii_uppercase()
        } else {
            letter
        }
    });
    letters.collect()
}

fn long_name(name: &str) -> Box<str> {
    let name = name.to_ascii_lowercase();
    let known = COMPACT_NAMES.iter().find(|(short, _)| *short == name);
    known.map_or_else(|| name.into(), |(_, long_name)| (*long_name).into())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn short_names_folded_lines_and_odd_bytes_are_read() {
        let bytes = b"INVITE sip:1@192.0.2.1 SIP/2.0\r\nf: \"M\xfcller\"\r\n <sip:a>;tag=1\r\nCSeq: 7  INVITE\r\nV: x\r\nVia: y\r\n\r\nf: body";
        let message = Message::parse(bytes).unwrap();
        assert_eq!(message.start, StartLine::Request("INVITE".into()));
        assert_eq!(message.cseq(), Some((7, "INVITE")));
        let from = message.get("from").unwrap();
        assert_eq!(to_bytes(from), b"\"M\xfcller\" <sip:a>;tag=1");
        assert_eq!(message.all("via").collect::<Vec<_>>(), ["x", "y"]);
        assert_eq!(message.all("from").count(), 1, "a body has no headers");
    }

    #[test]
    fn headers_are_written_in_canonical_form() {
        let text = "BYE a SIP/2.0\r\nVia: x\r\nCall-ID: c\r\nCSeq: 1 BYE\r\nMax-Forwards: 70\r\nContent-Length: 2\r\n\r\nhi";
        let short = text.replace("Via", "v").replace("Call-ID", "i");
        let written = Message::parse(short.as_bytes()).unwrap().bytes();
        assert_eq!(String::from_utf8(written).unwrap(), text);
    }

    #[test]
    fn bytes_that_are_no_message_are_refused() {
        for bytes in [
            &b""[..],
            b"\r\n\r\n",
            b"HTTP/1.1 200 OK\r\n\r\n",
            b"SIP/2.0 99 x",
        ] {
            assert_eq!(Message::parse(bytes), Err(MessageError::NoStartLine));
        }
        let oversized = format!("BYE a SIP/2.0\n{}", "a: b\n".repeat(MAX_HEADERS + 1));
        let oversized = Message::parse(oversized.as_bytes());
        assert_eq!(oversized, Err(MessageError::TooManyHeaders));
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            Message::parse(&[b"SIP/2.0 200 OK\r\n", &bytes[..]].concat()).ok();
            Message::parse(&bytes).ok();
        }
    }
}
