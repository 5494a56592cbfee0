//! Parses Asterisk's responses and events, and locates the few headers that the hub routes by.

use std::ops::Range;

use super::{line_at, value_of};

/// The maximum size of a message; a command's whole output is a single message. Lines have no limit of their own, since a phone's
/// headers can make one of hundreds of kilobytes.
const MESSAGE_LIMIT_BYTES: usize = 16 << 20;
/// How Asterisk ends a message.
const END: &[u8] = b"\r\n\r\n";
/// An empty buffer larger than this is freed.
const IDLE_CAPACITY_BYTES: usize = 256 << 10;

/// Why the connection to Asterisk is unusable.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MessageError {
    /// Something larger than anything that Asterisk is known to send.
    #[error("asterisk sent a message beyond the limit of {limit} bytes")]
    TooLarge {
        /// The limit.
        limit: usize,
    },
}

/// The type of a message.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    /// The answer of an action.
    Response,
    /// An event, or an entry of a list.
    Event,
    /// Neither: the bare text output of a legacy action.
    #[default]
    Other,
}

/// The values of an `EventList` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListMark {
    /// A list follows.
    Start,
    /// The list is over.
    End,
}

/// A complete message.
#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Message<'a> {
    /// All its lines, the empty one at its end included.
    pub bytes: &'a [u8],
    /// Response or event.
    pub kind: Kind,
    /// The value of the first `Response` or `Event` header.
    pub name: &'a [u8],
    /// Asterisk's echo of the identifier, and where its line is in `bytes`.
    pub action_id: Option<(&'a [u8], usize, usize)>,
    /// The classes needed to receive the event.
    pub privilege: Option<&'a [u8]>,
    /// Begin or end of a list.
    pub list: Option<ListMark>,
}

impl<'a> Message<'a> {
    /// The first value of a header.
    pub fn get(&self, name: &str) -> Option<&'a [u8]> {
        super::lines(self.bytes).find_map(|line| value_of(line, name.as_bytes()))
    }

    /// The same with the `ActionID` of its last line, if that has one.
    #[must_use]
    pub fn with_final_action_id(&self) -> Option<Self> {
        let text = self.bytes.strip_suffix(END)?;
        let start = memchr::memrchr(b'\n', text).map_or(0, |at| at + 1);
        let id = value_of(&text[start..], b"ActionID")?;
        let action_id = Some((id, start, text.len() + 2));
        Some(Self { action_id, ..*self })
    }

    /// Appends the message to `out` with its `ActionID` replaced by `id`, or removed if `id` is empty.
    pub fn write_with_id(&self, id: &[u8], out: &mut Vec<u8>) {
        let (start, end) = self
            .action_id
            .map_or((0, 0), |(_, start, end)| (start, end));
        out.extend_from_slice(&self.bytes[..start]);
        if self.action_id.is_some() && !id.is_empty() {
            out.extend_from_slice(b"ActionID: ");
            out.extend_from_slice(id);
            out.extend_from_slice(b"\r\n");
        }
        out.extend_from_slice(&self.bytes[end..]);
        // A line break at the end of a value, or an empty line in it, has ended the message for the reader. A client still waits for the real end.
        if !self.bytes.ends_with(END) {
            out.extend_from_slice(if self.bytes.ends_with(b"\r\n") {
                b"\r\n"
            } else {
                END
            });
        }
    }
}

impl std::fmt::Debug for Message<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let text = String::from_utf8_lossy(self.bytes);
        formatter.debug_tuple("Message").field(&text).finish()
    }
}

/// Splits a byte stream into messages. While `fetch` returns true, read the message with `front` and remove it with `pop`.
#[derive(Debug, Default)]
pub struct MessageReader {
    buffer: Vec<u8>,
    start: usize,
    line: usize,
    searched: usize,
    scan: Scan,
    front: Option<usize>,
}

impl MessageReader {
    /// Takes bytes as they arrive, split anywhere.
    pub fn push(&mut self, bytes: &[u8]) {
        if self.start > 0 {
            self.buffer.drain(..self.start);
            self.line -= self.start;
            self.searched -= self.start;
            self.front = self.front.map(|end| end - self.start);
            self.start = 0;
        }
        self.buffer.extend_from_slice(bytes);
    }

    /// Takes the next line, without its line end, as the banner. `None` while the line is incomplete.
    pub fn banner(&mut self) -> Option<Vec<u8>> {
        let (end, next) = line_at(&self.buffer, self.line, self.searched)?;
        let banner = self.buffer[self.line..end].to_vec();
        (self.start, self.line, self.searched) = (next, next, next);
        Some(banner)
    }

    /// How many bytes are held.
    pub fn buffered(&self) -> usize {
        self.buffer.len() - self.start
    }

    /// Parses buffered input, and returns whether a complete message is at the front. After an error the connection is unusable.
    pub fn fetch(&mut self) -> Result<bool, MessageError> {
        while self.front.is_none() {
            let line = line_at(&self.buffer, self.line, self.searched);
            let reached = line.map_or(self.buffer.len(), |(_, next)| next);
            if reached - self.start > MESSAGE_LIMIT_BYTES {
                let limit = MESSAGE_LIMIT_BYTES;
                return Err(MessageError::TooLarge { limit });
            }
            let Some((end, next)) = line else {
                self.searched = reached;
                return Ok(false);
            };
            self.take_line(end, next);
        }
        Ok(true)
    }

    fn take_line(&mut self, end: usize, next: usize) {
        let is_empty = end == self.line;
        if !is_empty {
            let offset = self.line - self.start;
            let (line, full_length) = (&self.buffer[self.line..end], next - self.line);
            self.scan.add_line(line, offset, full_length);
        } else if self.line == self.start {
            self.start = next;
        } else if self.scan.kind != Kind::Event || self.buffer[..next].ends_with(END) {
            // In an event, any other empty line is a caller's text.
            self.front = Some(next);
        }
        (self.line, self.searched) = (next, next);
    }

    /// The message at the front, once [`Self::fetch`] has returned true.
    pub fn front(&self) -> Option<Message<'_>> {
        let bytes = &self.buffer[self.start..self.front?];
        let scan = &self.scan;
        let value = |range: &Range<usize>| &bytes[range.clone()];
        Some(Message {
            bytes,
            kind: scan.kind,
            name: value(&scan.name),
            action_id: scan
                .action_id
                .as_ref()
                .map(|(id, line)| (value(id), line.start, line.end)),
            privilege: scan.privilege.as_ref().map(value),
            list: scan.list,
        })
    }

    /// Removes the message at the front.
    pub fn pop(&mut self) {
        if let Some(end) = self.front.take() {
            self.start = end;
        }
        self.scan = Scan::default();
        if self.start == self.buffer.len() {
            self.buffer.clear();
            (self.start, self.line, self.searched) = (0, 0, 0);
            if self.buffer.capacity() > IDLE_CAPACITY_BYTES {
                self.buffer.shrink_to(0);
            }
        }
    }
}

/// The parser's state for the current message; ranges are relative to the message's start.
#[derive(Debug, Default)]
struct Scan {
    kind: Kind,
    name: Range<usize>,
    action_id: Option<(Range<usize>, Range<usize>)>,
    privilege: Option<Range<usize>>,
    list: Option<ListMark>,
    /// A line other than the first and `ActionID` has been seen. Asterisk prints `EventList` before all such lines, and any of them may
    /// hold a caller's line breaks.
    is_in_body: bool,
}

impl Scan {
    /// Scans a line that starts at `offset` in the message and is `full_length` bytes long with its line end.
    fn add_line(&mut self, line: &[u8], offset: usize, full_length: usize) {
        let end = offset + line.len();
        let range = |value: &[u8]| end - value.len()..end;
        match line[0] {
            b'R' if offset == 0 => {
                if let Some(value) = value_of(line, b"Response") {
                    (self.kind, self.name) = (Kind::Response, range(value));
                }
            }
            b'E' if offset == 0 => {
                if let Some(value) = value_of(line, b"Event") {
                    (self.kind, self.name) = (Kind::Event, range(value));
                }
            }
            b'E' if !self.is_in_body => {
                if let Some(value) = value_of(line, b"EventList") {
                    self.list = Some(list_mark(value));
                }
            }
            b'A' if self.action_id.is_none() => {
                if let Some(value) = value_of(line, b"ActionID") {
                    self.action_id = Some((range(value), offset..offset + full_length));
                }
            }
            b'P' if self.privilege.is_none() => {
                self.privilege = value_of(line, b"Privilege").map(range);
            }
            _ => {}
        }
        let is_id = |(_, line): &(_, Range<usize>)| line.start == offset;
        self.is_in_body |= offset > 0 && !self.action_id.as_ref().is_some_and(is_id);
    }
}

fn list_mark(value: &[u8]) -> ListMark {
    if value.eq_ignore_ascii_case(b"start") {
        return ListMark::Start;
    }
    // `Cancelled` ends a list too.
    ListMark::End
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// As Asterisk 22.10.1 sent it.
    const ANSWERS: &str = "Response: Success\r\nActionID: 1.7.x\r\nEventList: start\r\nMessage: Peer list will follow\r\n\r\n\
        Event: PeerEntry\r\nActionID: 1.7.x\r\nObjectName: a\r\n\r\nEvent: PeerlistComplete\r\nActionID: 1.7.x\r\nEventList: Complete\r\nListItems: 1\r\n\r\n\
        Event: Hangup\r\nPrivilege: call,all\r\nChannel: Local/1\r\n\r\n";

    fn read(pieces: &[&[u8]]) -> Result<Vec<String>, MessageError> {
        let mut reader = MessageReader::default();
        let mut found = Vec::new();
        for piece in pieces {
            reader.push(piece);
            while reader.fetch()? {
                let message = reader.front().unwrap();
                let mut text = Vec::new();
                message.write_with_id(b"own", &mut text);
                let text = String::from_utf8_lossy(&text).into_owned();
                found.push(format!("{:?} {:?} {text}", message.kind, message.list));
                reader.pop();
            }
        }
        Ok(found)
    }

    #[test]
    fn messages_are_split_and_their_action_id_is_replaced() {
        let found = read(&[ANSWERS.as_bytes()]).unwrap();
        assert_eq!(
            found[0],
            "Response Some(Start) Response: Success\r\nActionID: own\r\nEventList: start\r\nMessage: Peer list will follow\r\n\r\n"
        );
        assert!(found[1].starts_with("Event None ") && found[1].contains("ActionID: own\r\n"));
        assert!(found[2].starts_with("Event Some(End) "));
        assert!(
            found[3].ends_with("Event: Hangup\r\nPrivilege: call,all\r\nChannel: Local/1\r\n\r\n")
        );
    }

    /// The answer of Asterisk 22.10.1 to `VoicemailRemove`.
    #[test]
    fn response_whose_text_ends_with_a_line_break_keeps_its_end() {
        let sent =
            "Response: Success\r\nActionID: own\r\nMessage: Message remove successful\n\r\n\r\n";
        assert_eq!(
            read(&[sent.as_bytes()]).unwrap(),
            [format!("Response None {sent}")]
        );
    }

    #[test]
    fn routing_headers_are_found() {
        let mut reader = MessageReader::default();
        reader.push(b"Asterisk Call Manager/11.0.0\r\nEvent: Hangup\r\nPrivilege: call,all\r\nChannel: x\r\n\r\n");
        assert_eq!(reader.banner().unwrap(), b"Asterisk Call Manager/11.0.0");
        assert!(reader.fetch().unwrap());
        let message = reader.front().unwrap();
        assert_eq!(
            (message.name, message.privilege),
            (&b"Hangup"[..], Some(&b"call,all"[..]))
        );
        assert_eq!(
            (message.get("channel"), message.action_id),
            (Some(&b"x"[..]), None)
        );
    }

    #[test]
    fn endless_lines_and_messages_are_refused() {
        assert!(read(&[&vec![b'x'; MESSAGE_LIMIT_BYTES + 1]]).is_err());
        let line = [vec![b'x'; 1023], b"\n".to_vec()].concat();
        assert!(read(&[&line.repeat(MESSAGE_LIMIT_BYTES / line.len() + 1)]).is_err());
    }

    #[test]
    fn a_long_user_agent_is_read() {
        // In the JSON of a registration each control character takes six bytes.
        let agent = r"\u0001".repeat(20_000);
        let row =
            format!("Event: DBGetTreeResponse\r\nVal: {{\"user_agent\":\"{agent}\"}}\r\n\r\n");
        assert_eq!(read(&[row.as_bytes()]).unwrap().len(), 1);
    }

    #[test]
    fn a_callers_number_neither_starts_nor_ends_a_list() {
        let found = read(&[
            b"Event: CoreShowChannel\r\nActionID: 1\r\nChannel: x\r\nCallerIDNum: 1\r\nEventList: Complete\r\n\r\n",
            b"Response: Success\r\nActionID: 2\r\nVariable: CALLERID(num)\r\nValue: 1\nEventList: start\r\n\r\n",
        ])
        .unwrap();
        assert!(found[0].starts_with("Event None "), "{found:?}");
        assert!(found[1].starts_with("Response None "), "{found:?}");
    }

    proptest! {
        #[test]
        fn splitting_the_bytes_changes_nothing(at in 0..ANSWERS.len()) {
            let (one, two) = ANSWERS.as_bytes().split_at(at);
            prop_assert_eq!(read(&[one, two]), read(&[ANSWERS.as_bytes()]));
        }
    }
}
