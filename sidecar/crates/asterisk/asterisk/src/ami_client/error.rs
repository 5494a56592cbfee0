//! Failures of the sidecar's own AMI actions.

use std::net::SocketAddr;
use std::time::Duration;

use super::answer::Response;
use super::codec::{CodecError, Message};

/// Failures of AMI.
#[derive(Debug, thiserror::Error)]
pub enum AmiError {
    /// The TCP connection was refused or broke while greeting.
    #[error("failed to connect to asterisk's manager at {address}")]
    Connect {
        /// The manager's address.
        address: SocketAddr,
        /// The error of the socket.
        source: std::io::Error,
    },
    /// The server does not speak AMI, or an action cannot be encoded.
    #[error("failed to speak the manager's protocol")]
    Protocol {
        /// The fault in the message.
        #[from]
        source: CodecError,
    },
    /// The login was refused.
    #[error("asterisk refused the login of {user}: {message}")]
    LogIn {
        /// The user.
        user: String,
        /// Asterisk's reason.
        message: String,
    },
    /// No answer in time.
    #[error("asterisk did not answer {action} within {deadline:?}")]
    TimedOut {
        /// The action.
        action: String,
        /// The timeout that expired.
        deadline: Duration,
    },
    /// The connection ended before the answer; whether the action was carried out is unknown.
    #[error("the manager's connection ended before {action} was answered")]
    Lost {
        /// The action.
        action: String,
    },
    /// Asterisk answered with an error.
    #[error("asterisk refused {action}: {message}")]
    Refused {
        /// The action.
        action: String,
        /// Asterisk's reason.
        message: String,
    },
}

impl AmiError {
    pub(super) fn lost(action: &str) -> Self {
        Self::Lost {
            action: action.to_owned(),
        }
    }

    pub(super) fn timed_out(action: &str, deadline: Duration) -> Self {
        Self::TimedOut {
            action: action.to_owned(),
            deadline,
        }
    }

    /// A stable name for metrics, Events and conditions.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Connect { .. } => "AmiUnreachable",
            Self::Protocol { .. } => "AmiProtocol",
            Self::LogIn { .. } => "AmiLoginRefused",
            Self::TimedOut { .. } => "AmiTimeout",
            Self::Lost { .. } => "AmiLost",
            Self::Refused { .. } => "AmiRefused",
        }
    }

    /// Another reload is under way: this one was not begun.
    pub fn is_reload_under_way(&self) -> bool {
        matches!(self, Self::Refused { message, .. } if message.contains("reload is in progress"))
    }

    /// Whether the CLI command is unknown, because its module is not running.
    pub fn is_unknown_command(&self) -> bool {
        matches!(self, Self::Refused { message, .. } if message.contains("No such command"))
    }

    /// Whether Asterisk is shutting down. It then refuses every action, including the login.
    pub fn is_shutting_down(&self) -> bool {
        matches!(self, Self::Refused { message, .. } | Self::LogIn { message, .. } if message.contains("shutting down"))
    }
}

/// The answer, unless it is a refusal.
pub(super) fn check_response(action: &str, response: Response) -> Result<Response, AmiError> {
    if response.message.get("Response") == Some("Error") {
        return Err(AmiError::Refused {
            action: action.to_owned(),
            message: error_message(&response.message),
        });
    }
    Ok(response)
}

/// A refused command says why in its output, everything else in its message.
fn error_message(refusal: &Message) -> String {
    let output: Vec<&str> = refusal
        .all("Output")
        .map(str::trim)
        .filter(|line| !line.is_empty())
        .collect();
    match (output.as_slice(), refusal.get("Message")) {
        ([], Some(message)) => message.to_owned(),
        ([], None) => "no reason given".to_owned(),
        _ => output.join(" "),
    }
}
