//! Where an event ends, although a remote party's text in it may have empty lines. Pure.
//!
//! Here only CR LF CR LF ends a message. Only Asterisk knows whether that is inside an event, so a filter has it drop such an event. One with any
//! other empty line is dropped here. A filter could not do that cheaply: it would need a range to name LF, and with a range glibc converts each
//! event to wide characters.

use memchr::memmem;
use pbx_syntax::ami::MessageError;
use pbx_syntax::raw_text;

use super::codec::{CodecError, Message};

const END: &[u8] = b"\r\n\r\n";
/// A phone's headers can make an event of hundreds of kilobytes.
const LIMIT_BYTES: usize = 16 << 20;

/// Filters that exclude each event in which a byte follows [`END`]: one for glibc, and one for C libraries that refuse it.
pub(super) fn filters() -> [String; 2] {
    // Asterisk's locale may be UTF-8, in which `.` matches no invalid byte.
    let bytes: Vec<u8> = (0x80..=0xff).flat_map(|byte| [b'|', byte]).collect();
    [&*raw_text::decode(&bytes), ""].map(|invalid| format!("!\r.\r.(.{invalid})"))
}

/// Splits the bytes of the session for events into messages.
#[derive(Debug, Default)]
pub(super) struct EventDecoder {
    unfinished: Vec<u8>,
}

impl EventDecoder {
    /// The messages that end in `bytes`, which may be split anywhere. After an error the connection is unusable.
    pub(super) fn decode(&mut self, bytes: &[u8]) -> Result<Vec<Message>, CodecError> {
        let searched = self.unfinished.len().saturating_sub(END.len() - 1);
        self.unfinished.extend_from_slice(bytes);
        let (mut messages, mut start) = (Vec::new(), 0);
        for at in memmem::find_iter(&self.unfinished[searched..], END) {
            let end = searched + at + END.len();
            let message = &self.unfinished[start..end];
            if !has_empty_line(&message[..message.len() - 2]) {
                messages.push(Message::of(message));
            }
            start = end;
        }
        self.unfinished.drain(..start);
        if self.unfinished.len() > LIMIT_BYTES {
            return Err(MessageError::TooLarge { limit: LIMIT_BYTES }.into());
        }
        Ok(messages)
    }
}

fn has_empty_line(text: &[u8]) -> bool {
    memchr::memchr_iter(b'\n', text)
        .any(|at| matches!(text[at + 1..], [b'\n', ..] | [b'\r', b'\n', ..]))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn names(parts: &[&[u8]]) -> Vec<String> {
        let mut decoder = EventDecoder::default();
        let messages = parts.iter().flat_map(|it| decoder.decode(it).unwrap());
        messages.map(|it| it.event().unwrap().into()).collect()
    }

    #[test]
    fn an_event_with_an_empty_line_is_dropped_whole() {
        for line in ["\n\n", "\r\n\n", "\n\r\n"] {
            let text = format!("Event: A\r\nData: x{line}Event: Forged\r\n\r\nEvent: B\r\n\r\n");
            assert_eq!(names(&[text.as_bytes()]), ["B"], "{line:?}");
        }
        assert_eq!(names(&[b"Event: A\r\nData: x\n\r\n\r\n"]), [""; 0]);
    }

    #[test]
    fn an_endless_event_is_refused() {
        let line = vec![b'x'; LIMIT_BYTES + 1];
        assert!(EventDecoder::default().decode(&line).is_err());
    }

    proptest! {
        #[test]
        fn splitting_the_bytes_changes_nothing(one in 0..=30_usize, two in 0..=30_usize) {
            let text = b"Event: A\r\nB: c\r\n\r\nEvent: D\r\n\r\n";
            let (one, two) = (one.min(two), one.max(two));
            prop_assert_eq!(names(&[&text[..one], &text[one..two], &text[two..]]), ["A", "D"]);
        }
    }
}
