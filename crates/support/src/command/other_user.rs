//! Root's way to start a program as another user, such as Asterisk's.
//!
//! That user can trace the program, or has written it. So it gets nothing of root's: no terminal, into which it could type (`TIOCSTI`) or from which it
//! could read, no open file, no environment and no working folder.

use std::ffi::OsStr;
use std::process::{Command, Stdio};

use crate::fs;

const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin";
/// Root's shell may have left descriptors open, and `Command` cannot close them without `unsafe`. dash cannot close one above 9.
const CLOSE_INHERITED: &str = r#"for open in /proc/self/fd/*; do number=${open##*/}; ((number < 3)) || exec {number}>&-; done; exec "$@""#;

/// `program` as `user`, with no input and both outputs piped. It does not outlive the thread that starts it. Never let it inherit one of the three.
pub fn command(user: &str, program: &str) -> Command {
    let mut command = Command::new("bash");
    command.args(["--norc", "-c", CLOSE_INHERITED, program]);
    // Otherwise it stays in the process group, by which the runner of services kills a command with all its children.
    if may_have_terminal() {
        command.args(["setsid", "--wait"]);
    }
    command.args(["setpriv", "--reuid", user, "--regid", user, "--init-groups"]);
    command.args(["--reset-env", "--pdeathsig", "KILL", "--", program]);
    command.env_clear().env("PATH", PATH).current_dir("/");
    command.stdin(Stdio::null());
    command.stdout(Stdio::piped()).stderr(Stdio::piped());
    command
}

/// For messages: the program that was given to [`command`], or that of any other command.
pub fn program_of(command: &Command) -> &OsStr {
    let mut rest = command.get_args().skip_while(|it| *it != CLOSE_INHERITED);
    rest.nth(1).unwrap_or(command.get_program())
}

/// By `tty_nr` of proc(5).
fn may_have_terminal() -> bool {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let fields = stat.rsplit_once(") ").map(|(_, fields)| fields);
    fields.and_then(|it| it.split(' ').nth(4)) != Some("0")
}
