//! The sidecar's own AMI traffic: messages of the hub's reader as owned text, and actions to bytes. No sockets and no clock.
//!
//! Asterisk reads a line of at most 1022 bytes, and a longer one spoils the next action too; CR or
//! LF in a value would begin another header or action. Both are refused before they are sent.
//!
//! In the other direction Asterisk escapes caller names only. Numbers, extensions, application arguments and Contacts are printed with the
//! line breaks that a remote party put into them, which can forge a header or, with an empty line, a message. The defences:
//!
//! | forged | defence |
//! |---|---|
//! | a header | the true one is there too, so [`Message::get`] gives neither. A header that only some entries have needs a check of [`Message::event`] |
//! | the end of a value | the next line is not the expected header: [`Message::has_run`] |
//! | an event inside an event | the outer one is dropped: `event_framing.rs` |
//! | a message inside a list entry | it is joined to the entry: `answer.rs` |
//! | a response | its `ActionID` cannot be guessed: [`new_id`] |

use std::hash::{BuildHasher as _, RandomState};

use pbx_syntax::ami::message::ListMark;
use pbx_syntax::ami::{MessageError, MessageReader};
use pbx_syntax::raw_text;

/// The longest line that is sent; Asterisk takes 1022 bytes.
const LINE_SENT_LIMIT_BYTES: usize = 1000;
/// Asterisk ignores the headers of an action beyond the 128th.
const HEADERS_SENT_LIMIT: usize = 100;
/// Without a line end within this many bytes, the server is not Asterisk.
const BANNER_LIMIT_BYTES: usize = 1024;
/// What Asterisk may print before a message's own headers. No remote party chooses these values.
#[rustfmt::skip]
const PREAMBLE: [&str; 11] = [
    "Event", "Privilege", "Response", "ActionID", "Timestamp", "SequenceNumber", "File", "Line", "Func", "SystemName", "ObjectType",
];

/// Why a message cannot be decoded, or an action cannot be encoded.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum CodecError {
    /// A name or value with a line end in it would be read as another header.
    #[error("header {name} has a line end in it: remove it")]
    LineEndInHeader {
        /// The header's name, as far as it can be shown.
        name: String,
    },
    /// A line that Asterisk would cut.
    #[error("header {name} is longer than {LINE_SENT_LIMIT_BYTES} bytes: shorten its value")]
    SentLineTooLong {
        /// The header's name.
        name: String,
    },
    /// More headers than Asterisk reads.
    #[error("action has more than {HEADERS_SENT_LIMIT} headers: split it")]
    TooManySentHeaders,
    /// Asterisk sent something larger than anything it is known to send.
    #[error(transparent)]
    MessageTooLarge(#[from] MessageError),
    /// The server on this port does not speak AMI.
    #[error("the banner is not AMI's: {banner:?}")]
    NotAmi {
        /// The first line received.
        banner: String,
    },
}

/// One event or response: headers in the order of their arrival.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Message {
    /// Each line ends with LF. One allocation for all headers: a list of contacts has 10,000 messages of twenty.
    text: Box<str>,
    /// Where each line ends. Each event of a call is searched a dozen times.
    ends: Box<[u32]>,
    /// Whether it starts or ends a list.
    pub(super) list: Option<ListMark>,
}

impl Message {
    /// A message that belongs to no list.
    pub(super) fn of(bytes: &[u8]) -> Self {
        // The check alone is much quicker.
        let text = str::from_utf8(bytes);
        let text = text.map_or_else(|_| String::from_utf8_lossy(bytes).into(), Box::<str>::from);
        let ends = memchr::memchr_iter(b'\n', text.as_bytes());
        let mut all = Vec::with_capacity(ends.clone().count());
        all.extend(ends.map_while(|it| u32::try_from(it).ok()));
        Self {
            text,
            ends: all.into(),
            list: None,
        }
    }

    /// The value of a header, unless a remote party may have forged it. Names are case-insensitive.
    ///
    /// A header counts if it occurs once, or if none of the message's own values precedes it. That is where a message has its `Channel` or
    /// `ObjectName`, so a forger's entry keeps its name.
    pub fn get(&self, name: &str) -> Option<&str> {
        let (mut lines, mut is_leading) = (self.lines(), true);
        while let Some(line) = lines.next() {
            if let Some(value) = value_of(line, name) {
                return (is_leading || !lines.any(|it| has_name(it, name))).then_some(value);
            }
            is_leading = is_leading && PREAMBLE.iter().any(|it| has_name(line, it));
        }
        None
    }

    /// Whether a line has this name, be it forged or not.
    pub fn has(&self, name: &str) -> bool {
        self.all(name).next().is_some()
    }

    /// Whether each of these headers occurs once, on consecutive lines. Then none of them is forged, and none but the last is cut short by
    /// a line break. `prefix` is part of every name, as in `ParkeeChannel`.
    pub fn has_run(&self, prefix: &str, names: &[&str]) -> bool {
        let (mut next, mut previous) = (0, None);
        for (number, line) in self.lines().enumerate() {
            let Some((start, rest)) = line.split_at_checked(prefix.len()) else {
                continue;
            };
            let index = names.iter().position(|it| has_name(rest, it));
            if let Some(index) = index.filter(|_| start.eq_ignore_ascii_case(prefix)) {
                if index != next || previous.replace(number).is_some_and(|it| it + 1 != number) {
                    return false;
                }
                next += 1;
            }
        }
        next == names.len()
    }

    /// Whether this header is the last line.
    pub fn ends_with(&self, name: &str) -> bool {
        let last = self.text.lines().rfind(|line| !line.is_empty());
        last.is_some_and(|line| value_of(line, name).is_some())
    }

    /// The lines from the first with this name to the end, with the empty one that ends the message.
    pub fn lines_from<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.lines().skip_while(move |line| !has_name(line, name))
    }

    pub(super) fn text(&self) -> &str {
        &self.text
    }

    /// All values of a header, in order. After a remote party's text, some may be forged.
    pub fn all<'a, 'n>(&'a self, name: &'n str) -> impl Iterator<Item = &'a str> + use<'a, 'n> {
        self.lines().filter_map(move |line| value_of(line, name))
    }

    /// The event's name, if it is one. (`OriginateResponse` is an event with a `Response` header.)
    pub fn event(&self) -> Option<&str> {
        value_of(self.lines().next()?, "Event")
    }

    /// As `str::lines`, which is much slower on short lines.
    fn lines(&self) -> impl Iterator<Item = &str> {
        let (text, mut next) = (&*self.text, 0);
        self.ends.iter().map(|end| *end as usize).map(move |end| {
            let line = &text[std::mem::replace(&mut next, end + 1)..end];
            match line.as_bytes() {
                [.., b'\r'] => &line[..line.len() - 1],
                _ => line,
            }
        })
    }
}

fn has_name(line: &str, name: &str) -> bool {
    let line = line.as_bytes();
    line.get(name.len()) == Some(&b':') && line[..name.len()].eq_ignore_ascii_case(name.as_bytes())
}

fn value_of<'a>(line: &'a str, name: &str) -> Option<&'a str> {
    let value = has_name(line, name).then(|| &line[name.len() + 1..])?;
    // Only one blank belongs to the protocol: the output of a command may begin with more.
    Some(value.strip_prefix(' ').unwrap_or(value))
}

/// An `ActionID` that a remote party cannot guess: each `RandomState` has another secret key.
pub(super) fn new_id() -> String {
    format!("{:x}", RandomState::new().hash_one(()))
}

/// Parses `text` as the messages that follow the banner.
#[cfg(any(test, feature = "fixtures"))]
pub fn read_messages(text: &str) -> Vec<Message> {
    let mut decoder = Decoder::default();
    decoder.push(b"Asterisk Call Manager/11.0.0\r\n");
    decoder.push(text.as_bytes());
    std::iter::from_fn(|| decoder.next_message().expect("the text is valid AMI")).collect()
}

/// Decodes a byte stream into messages.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    reader: MessageReader,
    has_banner: bool,
}

impl Decoder {
    /// Takes bytes as they arrive, split anywhere.
    pub(super) fn push(&mut self, bytes: &[u8]) {
        self.reader.push(bytes);
    }

    /// Returns whether Asterisk's banner has arrived.
    pub(super) fn read_banner(&mut self) -> Result<bool, CodecError> {
        if !self.has_banner {
            match self.reader.banner() {
                Some(line) if line.starts_with(b"Asterisk Call Manager/") => self.has_banner = true,
                None if self.reader.buffered() <= BANNER_LIMIT_BYTES => {}
                other => {
                    let banner = String::from_utf8_lossy(&other.unwrap_or_default())
                        .chars()
                        .take(80)
                        .collect();
                    return Err(CodecError::NotAmi { banner });
                }
            }
        }
        Ok(self.has_banner)
    }

    /// The next complete message, or nothing until more bytes are pushed. After an error the
    /// connection is unusable.
    pub(super) fn next_message(&mut self) -> Result<Option<Message>, CodecError> {
        if !self.read_banner()? || !self.reader.fetch()? {
            return Ok(None);
        }
        let message = self.reader.front().expect("a message was just fetched");
        let message = Message {
            list: message.list,
            ..Message::of(message.bytes)
        };
        self.reader.pop();
        Ok(Some(message))
    }
}

/// An action with its identifier, ready to send.
pub(super) fn encode(
    action: &str,
    id: &str,
    headers: &[(&str, &str)],
) -> Result<Vec<u8>, CodecError> {
    if headers.len() > HEADERS_SENT_LIMIT {
        return Err(CodecError::TooManySentHeaders);
    }
    let mut bytes = Vec::new();
    for (name, value) in [("Action", action), ("ActionID", id)].iter().chain(headers) {
        if name.contains(['\r', '\n', ':']) || value.contains(['\r', '\n', '\0']) {
            return Err(CodecError::LineEndInHeader {
                name: name.escape_debug().to_string(),
            });
        }
        if name.len() + 2 + value.len() > LINE_SENT_LIMIT_BYTES {
            return Err(CodecError::SentLineTooLong {
                name: (*name).to_owned(),
            });
        }
        bytes.extend_from_slice(format!("{name}: ").as_bytes());
        bytes.extend_from_slice(&raw_text::encode(value));
        bytes.extend_from_slice(b"\r\n");
    }
    bytes.extend_from_slice(b"\r\n");
    Ok(bytes)
}

/// The action that adds one of the sidecar's own filters. Unlike other values it may have a CR inside, which Asterisk keeps unless LF follows.
pub(super) fn encode_filter(id: &str, filter: &str) -> Vec<u8> {
    let action =
        format!("Action: Filter\r\nActionID: {id}\r\nOperation: Add\r\nFilter: {filter}\r\n\r\n");
    raw_text::encode(&action).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// As Asterisk 22.10.1 sent it.
    const LOGIN: &str = "Asterisk Call Manager/11.0.0\r\nResponse: Success\r\nActionID: 1\r\nMessage: Authentication accepted\r\n\r\n\
        Event: FullyBooted\r\nPrivilege: system,all\r\nUptime: 0\r\nLastReload: 0\r\nStatus: Fully Booted\r\n\r\n";
    const COMMAND: &str = "Response: Success\r\nActionID: 2\r\nMessage: Command output follows\r\nOutput: \r\nOutput:  <Registration>: x\r\n\r\n";

    fn decode(chunks: &[&[u8]]) -> Result<Vec<Message>, CodecError> {
        let mut decoder = Decoder::default();
        let mut messages = Vec::new();
        for chunk in chunks {
            decoder.push(chunk);
            while let Some(message) = decoder.next_message()? {
                messages.push(message);
            }
        }
        Ok(messages)
    }

    #[test]
    fn a_login_and_a_commands_answer_are_read() {
        let messages = decode(&[LOGIN.as_bytes(), COMMAND.as_bytes()]).unwrap();
        assert_eq!(messages.len(), 3);
        assert_eq!(messages[0].get("response"), Some("Success"));
        assert_eq!(messages[1].event(), Some("FullyBooted"));
        assert_eq!(
            messages[2].all("Output").collect::<Vec<_>>(),
            ["", " <Registration>: x"]
        );
    }

    #[test]
    fn a_banner_of_another_protocol_is_named() {
        let error = decode(&[b"SSH-2.0-OpenSSH\r\n"]).unwrap_err();
        assert_eq!(
            error,
            CodecError::NotAmi {
                banner: "SSH-2.0-OpenSSH".into()
            }
        );
    }

    #[test]
    fn endless_lines_and_messages_are_refused() {
        let banner = b"Asterisk Call Manager/11.0.0\r\n";
        let line = vec![b'x'; 17 << 20];
        assert!(decode(&[&line]).is_err());
        assert!(decode(&[banner, &line]).is_err());
        let long = [vec![b'x'; 63 << 10], b"\n".to_vec()].concat().repeat(300);
        assert!(decode(&[banner, &long]).is_err());
    }

    #[test]
    fn a_value_cannot_begin_another_action() {
        let error = encode("Command", "1", &[("Command", "x\r\n\r\nAction: Logoff")]).unwrap_err();
        assert_eq!(
            error,
            CodecError::LineEndInHeader {
                name: "Command".into()
            }
        );
        assert!(encode("Ping\n", "1", &[]).is_err());
        assert!(encode("Ping", "1", &[("a:b", "")]).is_err());
    }

    #[test]
    fn an_action_is_bounded_as_asterisk_bounds_it() {
        let value = "x".repeat(LINE_SENT_LIMIT_BYTES - 3);
        assert!(encode("A", "1", &[("k", &value)]).is_ok());
        assert!(encode("A", "1", &[("kk", &value)]).is_err());
        assert_eq!(
            encode("A", "1", &vec![("k", "v"); 101]).unwrap_err(),
            CodecError::TooManySentHeaders
        );
        assert_eq!(
            encode("Ping", "7", &[]).unwrap(),
            b"Action: Ping\r\nActionID: 7\r\n\r\n"
        );
    }

    proptest! {
        #[test]
        fn splitting_the_bytes_changes_nothing(at in 0..LOGIN.len()) {
            let (one, two) = LOGIN.as_bytes().split_at(at);
            prop_assert_eq!(decode(&[one, two]), decode(&[LOGIN.as_bytes()]));
        }

        #[test]
        fn any_bytes_are_answered_without_a_panic(bytes in proptest::collection::vec(any::<u8>(), 0..300)) {
            let _ = decode(&[b"Asterisk Call Manager/1\r\n", &bytes]);
        }
    }
}
