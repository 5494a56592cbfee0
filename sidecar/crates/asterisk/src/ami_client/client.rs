//! The sidecar's one AMI connection: connects, logs in and sends actions, each with a timeout.
//!
//! Nothing is sent before FullyBooted but the login: Asterisk accepts logins before it can answer actions. After a lost connection, the outcome of an
//! action that was sent is unknown; nothing is retried here.

use std::net::SocketAddr;
use std::time::Duration;

use pbx_support::suspension::timeout;
use pbx_support::watch::Latest as _;
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::sync::{mpsc, oneshot, watch};

use super::super::raw_text;
use super::codec::{self, CodecError, Decoder, Message};
use super::connection::{self, EventSinks, EventSubscription, REQUESTS_LIMIT, Request, Response};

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
    /// An action was asked for before FullyBooted.
    #[error("asterisk is not fully booted: {action} was not sent")]
    NotBooted {
        /// The action.
        action: String,
    },
}

impl AmiError {
    /// A stable name for metrics, Events and conditions.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Connect { .. } => "AmiUnreachable",
            Self::Protocol { .. } => "AmiProtocol",
            Self::LogIn { .. } => "AmiLoginRefused",
            Self::TimedOut { .. } => "AmiTimeout",
            Self::Lost { .. } => "AmiLost",
            Self::Refused { .. } => "AmiRefused",
            Self::NotBooted { .. } => "AsteriskNotBooted",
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

/// A connection that is logged in. It closes when it is dropped.
#[derive(Debug)]
pub struct Ami {
    requests: mpsc::Sender<Request>,
    fully_booted: watch::Receiver<bool>,
    deadline: Duration,
}

impl Ami {
    /// Connects and logs in (user, secret) within `deadline`, which is also the timeout of each later action. Forwards the `subscription` events.
    pub async fn connect(
        address: SocketAddr,
        login: (&str, &str),
        deadline: Duration,
        subscription: Option<EventSubscription>,
    ) -> Result<Self, AmiError> {
        let attempt = Self::connect_unbounded(address, login, deadline, subscription);
        timeout(deadline, attempt)
            .await
            .map_err(|_elapsed| AmiError::TimedOut {
                action: "the connection".to_owned(),
                deadline,
            })?
    }

    async fn connect_unbounded(
        address: SocketAddr,
        (user, secret): (&str, &str),
        deadline: Duration,
        subscription: Option<EventSubscription>,
    ) -> Result<Self, AmiError> {
        let (socket, decoder) = connect_and_read_banner(address).await?;
        let (requests, queue) = mpsc::channel(REQUESTS_LIMIT);
        let (booted, fully_booted) = watch::channel(false);
        let sinks = EventSinks {
            fully_booted: booted,
            subscription,
        };
        tokio::spawn(connection::serve(socket, decoder, queue, sinks));
        let ami = Self {
            requests,
            fully_booted,
            deadline,
        };
        ami.log_in(user, secret).await?;
        Ok(ami)
    }

    async fn log_in(&self, user: &str, secret: &str) -> Result<(), AmiError> {
        let login = [("Username", user), ("Secret", secret)];
        check_login(user, self.send_action("Login", &login).await)
    }

    /// Whether FullyBooted has been seen.
    pub fn is_fully_booted(&self) -> bool {
        self.fully_booted.latest()
    }

    /// Waits for FullyBooted, without a timeout; fails when the connection ends.
    pub async fn fully_booted(&self) -> Result<(), AmiError> {
        let mut booted = self.fully_booted.clone();
        let outcome = booted.wait_for(|booted| *booted).await.map(drop);
        outcome.map_err(|_closed| AmiError::Lost {
            action: "FullyBooted".to_owned(),
        })
    }

    /// Has Asterisk send only these events, and none with an empty line inside. Only Asterisk knows where such an event ends: here its
    /// rest would pass for another event.
    pub async fn filter_events(&self, events: &[&str]) -> Result<(), AmiError> {
        // LF, an optional CR, LF. A header can hold neither, so each is the middle of a range.
        const EMPTY_LINE: &str = "[\t-\x0b][\x0c-\x0e]?[\t-\x0b]";
        let add = async |filter: &str| {
            let headers = [("Operation", "Add"), ("Filter", filter)];
            self.action("Filter", &headers).await.map(drop)
        };
        add(&format!("!{EMPTY_LINE}.")).await?;
        // Asterisk's locale is UTF-8, in which `.` matches no invalid byte. A C library other than glibc may refuse this pattern.
        let bytes: Vec<u8> = (0x80..=0xff).flat_map(|byte| [b'|', byte]).collect();
        match add(&format!("!{EMPTY_LINE}({})", raw_text::decode(&bytes[1..]))).await {
            Err(error @ AmiError::Refused { .. }) => tracing::warn!(
                %error,
                "a caller can forge AMI events with invalid UTF-8: use an Asterisk that is built with glibc"
            ),
            added => added?,
        }
        add(&format!("^Event: ({})[[:space:]]", events.join("|"))).await
    }

    /// Sends an action and waits for its answer, lists included. An answer of `Response: Error` is
    /// an error.
    pub async fn action(&self, name: &str, headers: &[(&str, &str)]) -> Result<Response, AmiError> {
        if !self.is_fully_booted() {
            return Err(AmiError::NotBooted {
                action: name.to_owned(),
            });
        }
        self.send_action(name, headers).await
    }

    async fn send_action(
        &self,
        name: &str,
        headers: &[(&str, &str)],
    ) -> Result<Response, AmiError> {
        let id = codec::new_id();
        let bytes = codec::encode(name, &id, headers)?;
        let (answer, answered) = oneshot::channel();
        let exchange = async {
            let lost = || AmiError::Lost {
                action: name.to_owned(),
            };
            self.requests
                .send(Request { id, bytes, answer })
                .await
                .map_err(|_closed| lost())?;
            answered.await.map_err(|_closed| lost())
        };
        let deadline = self.deadline;
        let response =
            timeout(deadline, exchange)
                .await
                .map_err(|_elapsed| AmiError::TimedOut {
                    action: name.to_owned(),
                    deadline,
                })??;
        check_response(name, response)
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

/// Turns a refused login into its own error.
pub(super) fn check_login(user: &str, answer: Result<Response, AmiError>) -> Result<(), AmiError> {
    match answer {
        Err(AmiError::Refused { message, .. }) => Err(AmiError::LogIn {
            user: user.to_owned(),
            message,
        }),
        answer => answer.map(drop),
    }
}

/// Connects and reads the AMI banner. Bytes received after the banner stay in the decoder.
pub(super) async fn connect_and_read_banner(
    address: SocketAddr,
) -> Result<(TcpStream, Decoder), AmiError> {
    let connect_error = |source| AmiError::Connect { address, source };
    let mut socket = TcpStream::connect(address).await.map_err(connect_error)?;
    socket.set_nodelay(true).map_err(connect_error)?;
    let decoder = read_banner(&mut socket)
        .await
        .map_err(|error| match error {
            BannerError::Socket(source) => connect_error(source),
            BannerError::Codec(source) => source.into(),
        })?;
    Ok((socket, decoder))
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

enum BannerError {
    Socket(std::io::Error),
    Codec(CodecError),
}

/// Reads up to the banner. What comes with it stays in the decoder.
async fn read_banner(socket: &mut TcpStream) -> Result<Decoder, BannerError> {
    let mut decoder = Decoder::default();
    let mut bytes = [0; 256];
    while !decoder.read_banner().map_err(BannerError::Codec)? {
        match socket.read(&mut bytes).await.map_err(BannerError::Socket)? {
            0 => {
                return Err(BannerError::Socket(
                    std::io::ErrorKind::UnexpectedEof.into(),
                ));
            }
            length => decoder.push(&bytes[..length]),
        }
    }
    Ok(decoder)
}

#[cfg(test)]
#[path = "client_tests.rs"]
mod tests;
