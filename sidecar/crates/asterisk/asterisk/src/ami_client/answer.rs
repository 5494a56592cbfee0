//! Puts an action's answer together, although a remote party's text in it may have empty lines. Pure.
//!
//! Such a line splits an entry of a list into parts that look like messages. Only one part has the `ActionID`, which nobody can guess. Asterisk
//! prints it either before all values of an entry, or after all: in `Status`, `QueueStatus`, `DBGet` and `DBGetTree`. It sends nothing else during
//! a list. So the other parts belong to the next part that ends with the ID, or else to the entry before them.

use std::io;

use pbx_syntax::ami::message::ListMark;

use super::codec::Message;

/// The most entries of one list (`CoreShowChannels` of the largest systems).
const LIST_LIMIT: usize = 100_000;
/// As for a message without empty lines.
const PARTS_LIMIT_BYTES: usize = 16 << 20;

/// An answer: the response, and the entries if it announced a list.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Response {
    /// The response itself.
    pub message: Message,
    /// The events of the list that it announced, without the one that ends it.
    pub entries: Vec<Message>,
}

/// What has arrived of an answer.
#[derive(Debug, Default)]
pub(super) struct PartialAnswer {
    response: Response,
    /// The parts since the last one with the `ActionID`.
    parts: String,
}

impl PartialAnswer {
    /// Whether its list has begun. Until that ends, every message is a part of it.
    pub(super) fn is_in_list(&self) -> bool {
        self.response.message.list == Some(ListMark::Start)
    }

    /// Takes the session's next message, and returns the answer to the action `id` once it is complete.
    pub(super) fn push(&mut self, id: &str, message: Message) -> io::Result<Option<Response>> {
        let has_id = message.all("ActionID").any(|it| it == id);
        if !self.is_in_list() {
            if !has_id || message.event().is_some() {
                return Ok(None);
            }
            self.response.message = message;
            return Ok((!self.is_in_list()).then(|| self.take()));
        }
        if self.response.entries.len() > LIST_LIMIT || self.parts.len() > PARTS_LIMIT_BYTES {
            return Err(io::Error::other("a list beyond the limit"));
        }
        if !has_id {
            self.parts.push_str(message.text());
            return Ok(None);
        }
        let (parts, entries) = (std::mem::take(&mut self.parts), &mut self.response.entries);
        if !parts.is_empty() {
            if message.ends_with("ActionID") && message.all("ActionID").last() == Some(id) {
                entries.push(Message::of((parts + message.text()).as_bytes()));
                return Ok(None);
            }
            if let Some(entry) = entries.last_mut() {
                *entry = Message::of([entry.text(), &parts].concat().as_bytes());
            }
        }
        if message.event().is_none() {
            // Asterisk reports an error in the middle of some lists.
            self.response.message = message;
        } else if message.list != Some(ListMark::End) {
            entries.push(message);
            return Ok(None);
        }
        Ok(Some(self.take()))
    }

    fn take(&mut self) -> Response {
        std::mem::take(&mut self.response)
    }
}
