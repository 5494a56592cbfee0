//! An Asterisk that FreePBX's own `fwconsole` has started beside the cluster's, as a nightly job of root's does with `/usr/sbin/fwconsole restart`.
//!
//! It reads the files as they are written, so it registers the trunks from a standby, and shares AstDB with the cluster's Asterisk. It may also have taken
//! the path of the console's socket. FreePBX's `fwconsole` cannot be replaced, since FreePBX looks for that path among the processes (libraries/BMO/
//! Framework.class.php).

use std::fs;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;

use anyhow::Result;
use rustix::process::{Pid, PidfdFlags, Signal, pidfd_open, pidfd_send_signal};

use super::fwconsole::UNIT;
use super::user;
use crate::system::{self, say, systemctl};

const SCRIPT: &str = "safe_asterisk";
const CONSOLE: &str = "/run/asterisk/asterisk.ctl";
/// One was ended, and the console has not answered since.
const ENDED: &str = "/run/pbx-ha-gui/second-asterisk";

fn read(pid: Pid, name: &str) -> String {
    let text = fs::read(format!("/proc/{}/{name}", pid.as_raw_nonzero()));
    String::from_utf8_lossy(&text.unwrap_or_default()).into_owned()
}

/// The script and this process, if it is the script's Asterisk. One in a container, or with files of its own, is the owner's.
fn started_by_script(asterisk: Pid) -> Option<[Pid; 2]> {
    let is_named = |pid, name| read(pid, "comm").trim_end() == name;
    if !is_named(asterisk, "asterisk") {
        return None;
    }
    let status = read(asterisk, "status");
    let parent = status.lines().find_map(|it| it.strip_prefix("PPid:"))?;
    let script = Pid::from_raw(parent.trim().parse().ok()?)?;
    let namespace = |pid: Pid| fs::read_link(format!("/proc/{}/ns/pid", pid.as_raw_nonzero())).ok();
    let has_own_files = read(asterisk, "cmdline")
        .split('\0')
        .any(|it| it.starts_with("-C"));
    let is_second =
        is_named(script, SCRIPT) && !has_own_files && namespace(asterisk) == namespace(Pid::INIT);
    is_second.then_some([script, asterisk])
}

/// Descriptors of the two processes that `started_by_script` finds. Any user can give a process these names and end it, after which its number may be one of root's.
fn open_both(asterisk: Pid) -> Option<[OwnedFd; 2]> {
    let pids = started_by_script(asterisk)?;
    let [first, second] = pids.map(|it| pidfd_open(it, PidfdFlags::empty()).ok());
    let both = [first?, second?];
    (started_by_script(asterisk) == Some(pids)).then_some(both)
}

/// Ends each, unless the owner has stopped the cluster's Asterisk. Returns the warning of `check`.
pub fn end(is_leader: bool) -> Result<Option<String>> {
    let names = system::names_in("/proc");
    let pids = names
        .iter()
        .filter_map(|it| Pid::from_raw(it.parse().ok()?));
    let found: Vec<_> = pids.filter_map(open_both).flatten().collect();
    if !found.is_empty() && systemctl(&["is-active", UNIT]).is_ok() {
        say("safe_asterisk has started a second Asterisk, which is ended");
        // An orderly end would unregister the active's trunks, and remove the console's socket.
        for process in found {
            let _ = pidfd_send_signal(process, Signal::KILL);
        }
        return fs::write(ENDED, "").map(|()| None).map_err(Into::into);
    }
    if system::exists(ENDED) && user::with_rights(|| UnixStream::connect(CONSOLE)).is_err() {
        if is_leader {
            return Ok(Some(format!(
                "a second Asterisk has taken the console's socket, so asterisk -r fails: run systemctl restart {UNIT}"
            )));
        }
        systemctl(&["--no-block", "try-restart", UNIT])?;
    }
    system::remove(ENDED).map(|()| None)
}
