//! An action of the queue, from its arrival to its end.

use pbx_syntax::ami::{Frame, lines};
use serde::{Deserialize, Serialize};

use crate::class::Classes;
use crate::hub::{Completion, OriginatedChannel, Outcome, first_header};
use crate::user::User;

/// The state of a queued action.
///
/// ```text
///  New ──► Ready ──► Sent ──► Done
///            │         ├────► Failed (Asterisk reported an error)
///            │         └────► Unknown (the answer was lost; it is not repeated)
///            └──────────────► Failed (it was refused, and not sent)
/// ```
/// From `Ready` on, each state is on disk before it takes effect: `Sent` is written before the first byte is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Received, and not on disk yet.
    New,
    /// Waiting for its turn.
    Ready,
    /// Handed to the hub, and may have reached Asterisk.
    Sent,
    /// Asterisk reported success.
    Done,
    /// Refused by the hub, or failed in Asterisk.
    Failed,
    /// The answer was lost, so the outcome is unknown.
    Unknown,
}

impl State {
    /// The state's name in records.
    pub fn name(self) -> &'static str {
        match self {
            Self::New => "new",
            Self::Ready => "ready",
            Self::Sent => "sent",
            Self::Done => "done",
            Self::Failed => "failed",
            Self::Unknown => "unknown",
        }
    }

    /// Whether the state can no longer change.
    pub fn is_final(self) -> bool {
        matches!(self, Self::Done | Self::Failed | Self::Unknown)
    }
}

/// A queued action with its state and outcome.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Record {
    /// Its number, never used again.
    pub id: u64,
    /// The action's state.
    pub state: State,
    /// The action's name, such as `Originate`.
    pub action: String,
    /// The action's lines as on the wire, without the headers that the hub adds.
    pub lines: Vec<String>,
    /// The user's write classes, as a bit mask.
    pub write: u32,
    /// The user who submitted the action over HTTP and may read the record. `None` for action files and for records of format 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The request's `Idempotency-Key`: repeating the action with the same key returns this record.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// The action file that the action came from. Actions of one lane run in sequence.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lane: Option<String>,
    /// Wall clock, milliseconds since 1970.
    pub created_ms: u64,
    /// When the state last changed.
    pub changed_ms: u64,
    /// The channel that the action concerns or created, once known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channel: Option<String>,
    /// That channel's unique identifier, once known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uniqueid: Option<String>,
    /// Every line that Asterisk answered, an empty one between messages.
    #[serde(default)]
    pub answer: Vec<String>,
    /// Why the action failed, or why its outcome is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl Record {
    /// Whether a user may read the record: its answer may hold secrets, such as those of a `GetConfig`.
    pub fn is_readable_by(&self, user: &User) -> bool {
        match &self.user {
            Some(owner) => *owner == user.name,
            None => user.write.includes(Classes::SYSTEM),
        }
    }

    /// Whether the record holds exactly this action.
    pub(super) fn has_same_action(&self, arrival: &NewAction) -> bool {
        self.lines == arrival.lines
    }

    /// The user and idempotency key, if the record has both.
    pub(super) fn scoped_key(&self) -> Option<ScopedKey> {
        self.user.clone().zip(self.idempotency_key.clone())
    }

    /// The action as on the wire.
    pub fn wire(&self) -> Vec<u8> {
        let mut text = self.lines.join("\r\n");
        text.push_str("\r\n\r\n");
        text.into_bytes()
    }

    pub(super) fn new(id: u64, arrival: &NewAction, lane: Option<&str>, now_ms: u64) -> Self {
        let wire = arrival.wire();
        let frame = Frame::parse(&wire).ok();
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        Self {
            id,
            state: State::New,
            action: frame.map_or_default(|frame| text(frame.action)),
            lines: arrival.lines.clone(),
            write: arrival.write,
            user: arrival.user.clone(),
            idempotency_key: arrival.key.clone(),
            lane: lane.map(str::to_owned),
            created_ms: now_ms,
            changed_ms: now_ms,
            channel: frame.and_then(|frame| frame.get("Channel").map(text)),
            uniqueid: None,
            answer: Vec::new(),
            error: None,
        }
    }

    pub(super) fn enter(&mut self, state: State, now_ms: u64) {
        self.state = state;
        self.changed_ms = now_ms;
    }

    /// Records the channel that the Originate has created.
    pub(super) fn set_channel(&mut self, originated: &OriginatedChannel) {
        self.channel = Some(originated.channel.clone());
        self.uniqueid = Some(originated.uniqueid.clone());
    }

    /// Records the outcome and enters a final state.
    pub(super) fn complete(&mut self, outcome: &Outcome, now_ms: u64) {
        let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let header =
            |name: &str| first_header(&outcome.answer, name).filter(|value| !value.is_empty());
        self.answer = split(&outcome.answer);
        // For a failed call Asterisk echoes the requested channel, even if it never existed.
        let is_success = matches!(
            outcome.completion,
            Completion::Answered { is_success: true }
        );
        if self.uniqueid.is_none() && is_success {
            self.uniqueid = header("Uniqueid").map(text);
            self.channel = header("Channel").map(text).or(self.channel.take());
        }
        let state = match &outcome.completion {
            Completion::Answered { is_success: true } => State::Done,
            Completion::Answered { is_success: false } => {
                let cause = header("Reason").map(|reason| cause(&text(reason)));
                let why = header("Message").map(text).or(cause);
                self.error = Some(why.unwrap_or_else(|| "no reason given".to_owned()));
                State::Failed
            }
            Completion::Refused(why) => {
                self.error = Some(why.clone());
                State::Failed
            }
            Completion::Unknown(why) => {
                self.error = Some(why.clone());
                State::Unknown
            }
        };
        self.enter(state, now_ms);
    }
}

/// A user name and an idempotency key.
pub(super) type ScopedKey = (String, String);

/// The longest `Idempotency-Key`.
const KEY_LIMIT_BYTES: usize = 255;

/// An action to be queued.
#[derive(Clone, Debug)]
pub struct NewAction {
    lines: Vec<String>,
    write: u32,
    user: Option<String>,
    key: Option<String>,
}

impl NewAction {
    /// Validates lines such as `Action: Ping`, to be run with these write classes. The error says what is wrong.
    pub fn new(lines: Vec<String>, write: Classes) -> Result<Self, String> {
        if let Some(at) = lines
            .iter()
            .position(|line| line.contains(['\r', '\n', '\0']) || line.is_empty())
        {
            return Err(format!(
                "header {}: has a line end or NUL in it, or is empty: remove it",
                at + 1
            ));
        }
        let arrival = Self {
            lines,
            write: write.bits(),
            user: None,
            key: None,
        };
        Frame::parse(&arrival.wire()).map_err(|fault| fault.to_string())?;
        Ok(arrival)
    }

    /// Sets the owner, the only user who may read the record.
    #[must_use]
    pub fn with_user(self, user: &User) -> Self {
        Self {
            user: Some(user.name.clone()),
            ..self
        }
    }

    /// Sets the idempotency key. The error says what is wrong with the key.
    pub fn with_key(self, key: &str) -> Result<Self, String> {
        if key.is_empty() || key.len() > KEY_LIMIT_BYTES {
            return Err(format!(
                "Idempotency-Key: has {} bytes: write 1 to {KEY_LIMIT_BYTES}, such as a UUID",
                key.len()
            ));
        }
        Ok(Self {
            key: Some(key.to_owned()),
            ..self
        })
    }

    /// The user and idempotency key, if the action has both.
    pub(super) fn scoped_key(&self) -> Option<ScopedKey> {
        self.user.clone().zip(self.key.clone())
    }

    fn wire(&self) -> Vec<u8> {
        format!("{}\r\n\r\n", self.lines.join("\r\n")).into_bytes()
    }
}

/// Why a call failed: Asterisk's number, and what it stands for (`pbx_dial_reason` in its `main/pbx.c`).
fn cause(number: &str) -> String {
    let words = match number {
        "0" => "it could not be made: nobody has that number, or is registered there",
        "1" => "it was hung up before it was answered",
        "3" => "nobody answered",
        "5" => "busy",
        "8" => "it was rejected, or the way there is out of order or full",
        _ => return number.to_owned(),
    };
    format!("{number}: {words}")
}

fn split(answer: &[u8]) -> Vec<String> {
    let text = String::from_utf8_lossy(answer);
    let mut all: Vec<String> = text.lines().map(str::to_owned).collect();
    if all.last().is_some_and(String::is_empty) {
        all.pop();
    }
    all
}

/// Some editors put this at the start of a file.
const BYTE_ORDER_MARK: &[u8] = "\u{feff}".as_bytes();

/// Parses a text into actions, each a list of lines; the error names the malformed action. As in Asterisk's own files, a leading byte-order mark
/// and comment lines (beginning with `#` or `;`) are ignored.
pub fn parse_actions(text: &[u8]) -> Result<Vec<Vec<String>>, String> {
    let text = text.strip_prefix(BYTE_ORDER_MARK).unwrap_or(text);
    let mut reader = pbx_syntax::ami::ActionReader::default();
    for line in text.split_inclusive(|&byte| byte == b'\n') {
        if !matches!(line.trim_ascii_start().first(), Some(b'#' | b';')) {
            reader.push(line);
        }
    }
    reader.push(b"\r\n\r\n");
    let mut actions = Vec::new();
    while reader.fetch() {
        let number = actions.len() + 1;
        let frame = reader.front().expect("just fetched");
        let frame = frame.map_err(|fault| format!("action {number}: {fault}"))?;
        let texts = lines(frame.bytes).map(|line| String::from_utf8(line.to_vec()));
        let texts: Result<Vec<String>, _> = texts.collect();
        actions.push(texts.map_err(|_| format!("action {number}: is no UTF-8"))?);
        reader.pop();
    }
    Ok(actions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn comments_and_a_byte_order_mark_are_skipped() {
        let text = "\u{feff}# called by cron\r\nAction: Ping\r\n  ; a note\r\nX: a;2 # b\r\n\r\n#one\n\n# two\nAction: Status\n#end";
        let expected = [vec!["Action: Ping", "X: a;2 # b"], vec!["Action: Status"]];
        assert_eq!(parse_actions(text.as_bytes()).unwrap(), expected);
        assert_eq!(parse_actions(b"# nothing\n"), Ok(Vec::new()));
    }
}
