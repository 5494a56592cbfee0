//! Commands of HAAst's socket: lines of `key: value`, ended by an empty line. Bytes in, commands out.

use pbx_api::job::{Action, Strategy};
use thiserror::Error;

/// The longest line, without its end.
pub const MAX_LINE_BYTES: usize = 1000;
/// The most lines of one command.
pub const MAX_LINES: usize = 32;
/// The valid commands, as listed by `help` and in the answer to a bad request.
pub const COMMANDS: [&str; 8] = [
    "demote",
    "getstatus",
    "help",
    "promote",
    "restart",
    "start",
    "stop",
    "switchover",
];

/// A command with its ID and token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The client's ID for the request, echoed in the answer.
    pub id: Option<String>,
    /// Authenticates a network client.
    pub token: Option<String>,
    /// The command, or why it is invalid.
    pub command: Result<Command, RequestError>,
}

/// A valid command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// The state of the cluster.
    GetStatus {
        /// The node to show as the remote peer.
        peer: Option<String>,
    },
    /// The list of commands.
    Help,
    /// An action that changes state.
    Act(Action),
}

/// Why a request is invalid.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// An unknown command, or a line without a colon.
    #[error("invalid command")]
    Unknown,
    /// A key that may come once came twice.
    #[error("{0} is given twice")]
    Twice(&'static str),
    /// An unknown switchover strategy.
    #[error("strategy {0} is unknown: immediate, drain, whenidle or move")]
    Strategy(String),
}

/// Input that exceeds a limit. The client gets an error and is disconnected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum LimitExceeded {
    /// A line is too long.
    #[error("a line is longer than {MAX_LINE_BYTES} bytes")]
    Line,
    /// A command has too many lines.
    #[error("a command has more than {MAX_LINES} lines")]
    Lines,
}

/// Cuts a stream into requests. Holds at most one command.
///
/// ```text
///          key: value                    empty line
///  Empty ─────────────► Gathering ─────────────────────► (a request) ──► Empty
///    │  └───────────────────┴── a line without colon ──► (a refusal) ──► Empty
///    └── empty line: nothing
/// ```
#[derive(Debug, Default)]
pub struct RequestReader {
    line: Vec<u8>,
    headers: Vec<(String, String)>,
}

impl RequestReader {
    /// Takes one byte of the stream; returns a request that it completes.
    pub fn push(&mut self, byte: u8) -> Result<Option<Request>, LimitExceeded> {
        if byte != b'\n' {
            if self.line.len() == MAX_LINE_BYTES {
                return Err(LimitExceeded::Line);
            }
            self.line.push(byte);
            return Ok(None);
        }
        let line = std::mem::take(&mut self.line);
        let text = String::from_utf8_lossy(&line);
        self.on_line(text.trim())
    }

    fn on_line(&mut self, line: &str) -> Result<Option<Request>, LimitExceeded> {
        if line.is_empty() {
            let headers = std::mem::take(&mut self.headers);
            return Ok((!headers.is_empty()).then(|| Request::of(&headers)));
        }
        let Some((key, value)) = line.split_once(':') else {
            let headers = std::mem::take(&mut self.headers);
            let refused = Request {
                command: Err(RequestError::Unknown),
                ..Request::of(&headers)
            };
            return Ok(Some(refused));
        };
        if self.headers.len() == MAX_LINES {
            return Err(LimitExceeded::Lines);
        }
        let key = key.trim().to_ascii_lowercase();
        self.headers.push((key, value.trim().to_owned()));
        Ok(None)
    }
}

impl Request {
    fn of(headers: &[(String, String)]) -> Self {
        Self {
            id: last(headers, "id"),
            token: last(headers, "token"),
            command: command_of(headers),
        }
    }
}

fn command_of(headers: &[(String, String)]) -> Result<Command, RequestError> {
    for key in ["command", "to", "strategy", "peer"] {
        if headers.iter().filter(|(known, _)| known == key).count() > 1 {
            return Err(RequestError::Twice(key));
        }
    }
    let name = last(headers, "command").unwrap_or_default();
    let action = match name.to_ascii_lowercase().as_str() {
        "getstatus" => {
            return Ok(Command::GetStatus {
                peer: last(headers, "peer"),
            });
        }
        "help" => return Ok(Command::Help),
        "promote" => Action::Promote,
        "demote" => Action::Demote,
        "switchover" => Action::Switchover {
            to: last(headers, "to"),
            strategy: last(headers, "strategy").map(strategy_of).transpose()?,
        },
        "start" => Action::StartAsterisk,
        "stop" => Action::StopAsterisk,
        "restart" => Action::RestartAsterisk,
        _ => return Err(RequestError::Unknown),
    };
    Ok(Command::Act(action))
}

fn strategy_of(name: String) -> Result<Strategy, RequestError> {
    match name.to_ascii_lowercase().as_str() {
        "immediate" => Ok(Strategy::Immediate),
        "drain" => Ok(Strategy::Drain),
        "whenidle" => Ok(Strategy::WhenIdle),
        "move" => Ok(Strategy::Move),
        _ => Err(RequestError::Strategy(name)),
    }
}

fn last(headers: &[(String, String)], key: &str) -> Option<String> {
    let mut found = headers.iter().rev().filter(|(known, _)| known == key);
    found.next().map(|(_, value)| value.clone())
}

#[cfg(test)]
mod tests {
    use pbx_api::job::Strategy;
    use proptest::prelude::*;

    use super::*;

    fn read(stream: &str) -> Vec<Result<Request, LimitExceeded>> {
        let mut reader = RequestReader::default();
        let results = stream
            .bytes()
            .filter_map(|byte| reader.push(byte).transpose());
        results.collect()
    }

    fn only(stream: &str) -> Request {
        let mut requests = read(stream);
        assert_eq!(requests.len(), 1, "{requests:?}");
        requests.remove(0).unwrap()
    }

    #[test]
    fn the_published_request_is_read_with_and_without_a_space() {
        let expected = Request {
            id: Some("123".into()),
            token: None,
            command: Ok(Command::GetStatus { peer: None }),
        };
        assert_eq!(only("id: 123\ncommand:getstatus\n\n"), expected);
        assert_eq!(only("id:123\r\nCOMMAND:  GetStatus\r\n\r\n"), expected);
    }

    #[test]
    fn a_line_without_colon_is_refused_at_once_with_its_id() {
        let refused = only("id: 7\nYYYY\n\n\n");
        assert_eq!(refused.id.as_deref(), Some("7"));
        assert_eq!(refused.command, Err(RequestError::Unknown));
    }

    #[test]
    fn headers_without_a_command_are_refused() {
        assert_eq!(only("id: 7\n\n").command, Err(RequestError::Unknown));
    }

    #[test]
    fn a_switchover_names_its_successor_and_strategy() {
        let request = only("command: switchover\nto: office-1\nstrategy: Drain\ntoken: s\n\n");
        assert_eq!(request.token.as_deref(), Some("s"));
        let action = Action::Switchover {
            to: Some("office-1".into()),
            strategy: Some(Strategy::Drain),
        };
        assert_eq!(request.command, Ok(Command::Act(action)));
        let wrong = only("command: switchover\nstrategy: soon\n\n").command;
        assert_eq!(wrong, Err(RequestError::Strategy("soon".into())));
        let twice = only("command: stop\ncommand: start\n\n").command;
        assert_eq!(twice, Err(RequestError::Twice("command")));
    }

    #[test]
    fn every_listed_command_is_known() {
        for name in COMMANDS {
            let request = only(&format!("command: {name}\n\n"));
            assert!(request.command.is_ok(), "{name}");
        }
    }

    #[test]
    fn oversized_input_is_rejected() {
        let line = "x".repeat(MAX_LINE_BYTES + 1);
        assert_eq!(read(&line), [Err(LimitExceeded::Line)]);
        let fits = format!("{}\n", "x".repeat(MAX_LINE_BYTES));
        assert_eq!(only(&fits).command, Err(RequestError::Unknown));
        let lines = "a: b\n".repeat(MAX_LINES + 1);
        assert_eq!(read(&lines), [Err(LimitExceeded::Lines)]);
    }

    proptest! {
        #[test]
        fn arbitrary_bytes_never_panic(bytes in proptest::collection::vec(any::<u8>(), 0..600)) {
            super::super::fuzz_one(&bytes);
        }

        #[test]
        fn ids_come_back_as_they_were(id in "[!-~]([ -~]{0,30}[!-~])?") {
            let request = only(&format!("id: {id}\ncommand: help\n\n"));
            prop_assert_eq!(request.id, Some(id));
        }
    }
}
