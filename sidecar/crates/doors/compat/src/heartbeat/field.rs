//! The fields of a message, and why they cannot be parsed: what both written forms share.

use thiserror::Error;

/// The most fields that a message may have.
pub const MAX_FIELDS: usize = 1000;

/// A field's type, encoded as one digit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Kind(u8);

impl Kind {
    /// Text.
    pub const TEXT: Self = Self(0);
    /// Bytes, in base64 where the form is lines.
    pub const BINARY: Self = Self(1);

    /// Parses a type digit: 0 text, 1 binary, 2 a message, 3 a list; higher ones are compressed messages.
    pub fn from_digit(digit: u8) -> Option<Self> {
        digit.is_ascii_digit().then(|| Self(digit - b'0'))
    }

    /// Its digit.
    pub fn digit(self) -> u8 {
        b'0' + self.0
    }
}

/// A field.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Field {
    /// The field's type.
    pub kind: Kind,
    /// Its name: not empty, without `=`, line ends and NUL.
    pub name: Vec<u8>,
    /// Its value as written.
    pub value: Vec<u8>,
}

/// Why a message cannot be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum MessageError {
    /// The start marker is missing.
    #[error("neither >>> nor ### begins the message")]
    Start,
    /// The message is truncated, or has trailing bytes.
    #[error("the message has no end")]
    End,
    /// A field is not written as the form demands.
    #[error("field {0} is malformed")]
    Field(usize),
    /// It has too many fields.
    #[error("more than {MAX_FIELDS} fields")]
    TooMany,
}

impl MessageError {
    /// Stable, for metrics.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Start => "BadStart",
            Self::End => "BadEnd",
            Self::Field(_) => "BadField",
            Self::TooMany => "TooManyFields",
        }
    }
}
