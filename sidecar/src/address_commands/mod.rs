//! Runs the commands of `network.commands`, and reads what they say: in this process, or by asking the [`executor`]. When they run is decided
//! in the controller.

pub mod executor;

use std::time::Duration;

use pbx_crds::address_commands::{CommandsConfig, DEFAULT_TIMEOUT};
use pbx_crds::node_values::{PlaceholderError, Values, substitute};
use pbx_support::command::{CommandOutcome, run_bounded};
use rustix::thread::{
    CapabilitySet, capability_is_in_ambient_set, clear_ambient_capability_set,
    configure_capability_in_ambient_set,
};
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

/// The value that is the epoch.
const EPOCH: &str = "EPOCH";
/// `OCF_NOT_RUNNING`, with which a resource agent's `monitor` says that the resource is not here.
const EXIT_ELSEWHERE: i32 = 7;
/// How much of a command's line gets into the status.
const MAX_LINE_CHARS: usize = 300;

/// One of the two commands.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verb {
    Check,
    Take,
}

/// All that the executor can be asked.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Request {
    pub verb: Verb,
    pub epoch: u64,
}

/// What came of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// `check` finds the address at this node.
    Here,
    /// `check` finds it elsewhere; with what shows that.
    Elsewhere(String),
    /// `take` has succeeded, which does not prove that the address has moved.
    Accepted,
    /// Why the command failed.
    Failed(String),
}

/// The commands of one node.
#[derive(Clone, Debug)]
pub struct AddressCommands {
    pub config: CommandsConfig,
    pub values: Values,
}

/// The commands with their placeholders replaced.
struct Resolved {
    check: Vec<String>,
    take: Vec<String>,
    expect: Option<String>,
    values: Values,
}

impl AddressCommands {
    /// Runs a command. Dropping the future kills it.
    pub async fn call(&self, request: Request) -> Answer {
        match &self.config.socket {
            Some(socket) => executor::ask(socket, request, self.timeout()).await,
            None => self.run_without_capabilities(request).await,
        }
    }

    /// A placeholder that cannot be replaced on this node.
    pub fn placeholder_error(&self) -> Option<PlaceholderError> {
        self.resolve(0).err()
    }

    fn timeout(&self) -> Duration {
        self.config.timeout.unwrap_or(DEFAULT_TIMEOUT).get()
    }

    /// Resolves both commands at once, so that a standby's check finds a value that `take` would lack.
    fn resolve(&self, epoch: u64) -> Result<Resolved, PlaceholderError> {
        let mut values = self.values.clone();
        values.insert(EPOCH.into(), epoch.to_string());
        let word = |word: &String| substitute(word, &values);
        let config = &self.config;
        Ok(Resolved {
            check: config.check.iter().map(word).collect::<Result<_, _>>()?,
            take: config.take.iter().map(word).collect::<Result<_, _>>()?,
            expect: config.expect.as_ref().map(word).transpose()?,
            values,
        })
    }

    /// A child inherits the ambient capabilities of the thread that starts it (capabilities(7)). `nft` and hooks need them, so this takes a thread of
    /// its own.
    async fn run_without_capabilities(&self, request: Request) -> Answer {
        let (commands, (mut sender, answer)) = (self.clone(), oneshot::channel());
        let work = move || {
            let runtime = drop_ambient_capabilities()
                .map_err(std::io::Error::from)
                .and_then(|()| {
                    tokio::runtime::Builder::new_current_thread()
                        .enable_all()
                        .build()
                });
            let ended = runtime.map(|runtime| {
                runtime.block_on(async {
                    tokio::select! {
                        biased;
                        () = sender.closed() => None,
                        answer = commands.run(request) => Some(answer),
                    }
                })
            });
            if let Some(ended) = ended.transpose() {
                let _ = sender.send(ended);
            }
        };
        let ended = match std::thread::Builder::new()
            .name("command".into())
            .spawn(work)
        {
            Ok(_) => answer
                .await
                .unwrap_or_else(|error| Err(std::io::Error::other(error))),
            Err(error) => Err(error),
        };
        ended.unwrap_or_else(|error| Answer::Failed(format!("cannot run it: {error}")))
    }

    async fn run(&self, request: Request) -> Answer {
        let resolved = match self.resolve(request.epoch) {
            Ok(resolved) => resolved,
            Err(error) => return Answer::Failed(error.to_string()),
        };
        let command = match request.verb {
            Verb::Check => &resolved.check,
            Verb::Take => &resolved.take,
        };
        let names = resolved.values.keys().map(|name| format!("PBXHA_{name}"));
        let names: Vec<String> = names.collect();
        let values = resolved.values.values().map(String::as_str);
        let environment: Vec<_> = names.iter().map(String::as_str).zip(values).collect();
        let program = one_line(command.first().map_or("", String::as_str));
        match run_bounded(command, &environment, b"", self.timeout()).await {
            CommandOutcome::NotStarted(error) => {
                Answer::Failed(format!("cannot start {program}: {error}"))
            }
            CommandOutcome::TimedOut => {
                Answer::Failed(format!("{program} did not end within {:?}", self.timeout()))
            }
            CommandOutcome::Exited {
                code,
                stdout,
                stderr,
            } => interpret(request.verb, resolved.expect.as_deref(), code, &stdout)
                .unwrap_or_else(|| Answer::Failed(failure(&program, code, &stdout, &stderr))),
        }
    }
}

/// Leaves this thread's children only `CAP_NET_BROADCAST`, which allows them nothing, if the sidecar has it. Asterisk is the same user and lacks it, so it
/// can neither trace them nor read their environment (ptrace(2), "Ptrace access mode checking").
fn drop_ambient_capabilities() -> rustix::io::Result<()> {
    let has_it = capability_is_in_ambient_set(CapabilitySet::NET_BROADCAST)?;
    clear_ambient_capability_set()?;
    if has_it {
        configure_capability_in_ambient_set(CapabilitySet::NET_BROADCAST, true)?;
    }
    Ok(())
}

/// `None` if the command has failed.
fn interpret(verb: Verb, expect: Option<&str>, code: Option<i32>, stdout: &str) -> Option<Answer> {
    Some(match (verb, expect, code?) {
        (Verb::Take, _, 0) => Answer::Accepted,
        (Verb::Check, Some(expect), 0) if stdout.trim() != expect.trim() => {
            let (printed, expect) = (one_line(stdout), one_line(expect));
            Answer::Elsewhere(format!("it printed \"{printed}\", not \"{expect}\""))
        }
        (Verb::Check, _, 0) => Answer::Here,
        (Verb::Check, None, EXIT_ELSEWHERE) => {
            Answer::Elsewhere(format!("it ended with code {EXIT_ELSEWHERE}"))
        }
        _ => return None,
    })
}

/// How the command ended, and its last line of errors, or else of its output.
fn failure(program: &str, code: Option<i32>, stdout: &str, stderr: &str) -> String {
    let end = code.map_or("by a signal".into(), |code| format!("with code {code}"));
    let mut lines = stdout.lines().chain(stderr.lines());
    match lines.rfind(|line| !line.trim().is_empty()) {
        Some(line) => format!("{program} ended {end}: {}", one_line(line)),
        None => format!("{program} ended {end}"),
    }
}

/// A bounded text without control characters.
fn one_line(text: &str) -> String {
    let letters = text.trim().chars().take(MAX_LINE_CHARS);
    letters
        .map(|letter| if letter.is_control() { ' ' } else { letter })
        .collect()
}

#[cfg(test)]
mod tests;
