//! One client's dialogue with HAAst's socket: bytes in, text and actions out. No sockets and no timeouts.
//!
//! ```text
//!  Open ──── request ────► Open, or Acting while an action is being begun ──── its outcome ────► Open
//!   └── flood, or over the network a wrong token ────► Closed
//! ```

use jiff::Timestamp;
use pbx_api::job::{Action, Refusal};
use pbx_api::view::View;

use super::request::{COMMANDS, Command, LimitExceeded, Request, RequestError, RequestReader};
use super::status::status;

/// The first line sent to a client.
pub const BANNER: &str = "haast socket interface v1.1\n";
/// Sent before each command.
pub const PROMPT: &str = "ready>";
/// The `result` of a failed command, in place of HAAst's `ok`.
const ERROR: &str = "error";

/// The server's next step for a request.
#[derive(Debug, PartialEq, Eq)]
pub enum Outcome {
    /// The answer, ready to be written.
    Answer(String),
    /// Start this action, then get the answer from [`Session::action_response`].
    Act(Action),
    /// The last answer: the connection is closed after it.
    Close(String),
}

/// Says whether a token is the right one.
pub type TokenCheck = Box<dyn Fn(&[u8]) -> bool + Send + Sync>;

/// A client.
#[derive(Default)]
pub struct Session {
    requests: RequestReader,
    /// Checks the token of each command from a network client.
    token: Option<TokenCheck>,
    /// The ID of the current command.
    id: Option<String>,
}

impl Session {
    /// A session that requires the token with each command. The default session does not, and relies on the socket's file permissions.
    pub fn with_token(token: TokenCheck) -> Self {
        Self {
            token: Some(token),
            ..Self::default()
        }
    }

    /// The banner and the first prompt.
    pub fn greeting() -> String {
        format!("{BANNER}{PROMPT}")
    }

    /// Consumes one byte, and returns an outcome if it ends a request. Do not call this while an action is being started.
    pub fn push(&mut self, byte: u8, view: &View, now: Timestamp) -> Option<Outcome> {
        match self.requests.push(byte) {
            Ok(None) => None,
            Ok(Some(request)) => Some(self.on_request(request, view, now)),
            Err(exceeded) => Some(self.close(exceeded)),
        }
    }

    /// Formats the answer to an action: its job number or the refusal. `None` means that the controller did not answer in time.
    pub fn action_response(&self, outcome: Option<Result<u64, Refusal>>) -> String {
        match outcome {
            Some(Ok(job)) => self.answer("ok", &format!("job: {job}\n")),
            Some(Err(refusal)) => {
                let reason = refusal.reason();
                self.answer(ERROR, &format!("reason: {reason}\nmessage: {refusal}\n"))
            }
            None => self.answer(
                ERROR,
                "reason: NoAnswer\nmessage: the node is busy: what became of the command is unknown\n",
            ),
        }
    }

    fn on_request(&mut self, request: Request, view: &View, now: Timestamp) -> Outcome {
        self.id = request.id;
        if !self.is_authorized(request.token.as_deref()) {
            let message = "reason: BadToken\nmessage: token is missing or wrong\n";
            return Outcome::Close(self.answer(ERROR, message));
        }
        match request.command {
            Ok(Command::Act(action)) => Outcome::Act(action),
            Ok(Command::Help) => Outcome::Answer(self.answer("ok", &commands())),
            Ok(Command::GetStatus { peer }) => {
                let known = |name: &str| {
                    let own = &view.own().name;
                    name != own && view.nodes.iter().any(|node| node.name == name)
                };
                match peer {
                    Some(name) if !known(&name) => {
                        let refusal = Refusal::NoSuchNode(name);
                        Outcome::Answer(self.action_response(Some(Err(refusal))))
                    }
                    peer => {
                        let status = status(view, peer.as_deref(), now);
                        Outcome::Answer(self.answer("ok", &status))
                    }
                }
            }
            Err(problem) => Outcome::Answer(self.refusal(&problem)),
        }
    }

    fn refusal(&self, problem: &RequestError) -> String {
        let text = format!("reason: BadRequest\nmessage: {problem}\n{}", commands());
        self.answer(ERROR, &text)
    }

    fn close(&self, exceeded: LimitExceeded) -> Outcome {
        let text = format!("reason: BadRequest\nmessage: {exceeded}\n");
        Outcome::Close(self.answer(ERROR, &text))
    }

    /// Formats an answer: id, result, `rest`, an empty line and the prompt. The empty line above the id in the published transcript is not part
    /// of the answer: it is the end of the client's command, echoed by its terminal.
    fn answer(&self, result: &str, rest: &str) -> String {
        let id = self.id.as_ref().map(|id| format!("id: {id}\n"));
        let id = id.unwrap_or_default();
        format!("{id}result: {result}\n{rest}\n{PROMPT}")
    }

    fn is_authorized(&self, token: Option<&str>) -> bool {
        match (&self.token, token) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(is_right), Some(token)) => is_right(token.as_bytes()),
        }
    }
}

fn commands() -> String {
    format!("valid commands: {}\n", COMMANDS.join(", "))
}

#[cfg(test)]
mod tests {
    use pbx_api::fixtures;

    use super::*;

    fn feed(session: &mut Session, text: &str) -> Vec<Outcome> {
        let view = fixtures::two_nodes();
        let bytes = text.bytes();
        bytes
            .filter_map(|byte| session.push(byte, &view, view.started_at))
            .collect()
    }

    fn guarded() -> Session {
        Session::with_token(Box::new(|token| token == b"secret"))
    }

    fn answer_to(session: &mut Session, text: &str) -> String {
        match feed(session, text).as_slice() {
            [Outcome::Answer(answer)] => answer.clone(),
            other => panic!("one answer, not {other:?}"),
        }
    }

    #[test]
    fn an_answer_begins_with_the_id_and_its_first_empty_line_ends_it() {
        let mut session = Session::default();
        let answer = answer_to(&mut session, "id: 123\ncommand:getstatus\n\n");
        assert!(answer.starts_with("id: 123\nresult: ok\ncluster name: office\n"));
        let (lines, rest) = answer.split_once("\n\n").unwrap();
        assert!(lines.ends_with("\nremote to local peerlink connection state formatted: Unknown"));
        assert_eq!(rest, "ready>");
        let answer = answer_to(&mut session, "command:getstatus\n\n");
        assert!(
            answer.starts_with("result: ok\n"),
            "no id is kept from before: {answer}"
        );
    }

    #[test]
    fn an_invalid_command_is_answered_with_the_valid_ones() {
        let mut session = Session::default();
        let list =
            "valid commands: demote, getstatus, help, promote, restart, start, stop, switchover\n";
        let refused =
            format!("result: error\nreason: BadRequest\nmessage: invalid command\n{list}\nready>");
        assert_eq!(answer_to(&mut session, "YYYY\n\n"), refused);
        assert_eq!(answer_to(&mut session, "command: YYYY\n\n"), refused);
        assert_eq!(
            answer_to(&mut session, "command: help\n\n"),
            format!("result: ok\n{list}\nready>")
        );
    }

    #[test]
    fn an_action_is_begun_and_then_answered() {
        let mut session = Session::default();
        let outcome = feed(&mut session, "id: x\ncommand: promote\n\n");
        assert_eq!(outcome, [Outcome::Act(Action::Promote)]);
        assert_eq!(
            session.action_response(Some(Ok(17))),
            "id: x\nresult: ok\njob: 17\n\nready>"
        );
        assert_eq!(
            session.action_response(Some(Err(Refusal::Busy(16)))),
            "id: x\nresult: error\nreason: Busy\n\
             message: job 16 is under way: wait for its end or cancel it\n\nready>"
        );
        assert!(session.action_response(None).contains("reason: NoAnswer"));
    }

    #[test]
    fn over_the_network_each_command_needs_the_token() {
        let mut session = guarded();
        answer_to(&mut session, "token: secret\ncommand: getstatus\n\n");
        for command in [
            "command: getstatus\n\n",
            "token: Secret\ncommand: stop\n\n",
            "token: secre\nhelp\n",
        ] {
            let outcomes = feed(&mut guarded(), command);
            let [Outcome::Close(answer)] = outcomes.as_slice() else {
                panic!("closed, not {outcomes:?}");
            };
            assert!(answer.contains("reason: BadToken"));
        }
    }

    #[test]
    fn a_flood_gets_an_error_and_is_closed() {
        let outcomes = feed(&mut Session::default(), &"x".repeat(1001));
        let [Outcome::Close(answer)] = outcomes.as_slice() else {
            panic!("closed, not {outcomes:?}");
        };
        assert!(answer.contains("message: a line is longer than 1000 bytes"));
    }

    #[test]
    fn a_peer_that_does_not_exist_is_refused() {
        let mut session = Session::default();
        for peer in ["office-9", "office-0"] {
            let answer = answer_to(
                &mut session,
                &format!("command: getstatus\npeer: {peer}\n\n"),
            );
            assert!(answer.contains("reason: NoSuchNode"), "{answer}");
        }
    }
}
