//! Wake-up calls by call files, and a phone that counts them and is always busy.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::net::{SocketAddr, UdpSocket};
use std::os::unix::fs::{MetadataExt as _, chown};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, SystemTime};

use anyhow::{Context, Result};

use crate::netns::Host;

/// Below the spool: the folders of call files that were set aside.
pub const KEPT: &str = "pbx-ha-kept/call-files";

/// A call for a name that begins with this rings on, and all others are refused.
pub const ASLEEP: &str = "asleep";

/// By the name that was called, the Call-IDs.
type Calls = Mutex<BTreeMap<String, BTreeSet<String>>>;

/// The phone. It stops when it is dropped.
pub struct Sleeper {
    address: SocketAddr,
    calls: Arc<Calls>,
}

impl Sleeper {
    /// At a free port of `host`.
    pub fn start(host: &Host) -> Result<Self> {
        let socket = host.udp_socket(0)?;
        socket.set_read_timeout(Some(Duration::from_millis(200)))?;
        let sleeper = Self {
            address: socket.local_addr()?,
            calls: Arc::default(),
        };
        let calls = Arc::downgrade(&sleeper.calls);
        thread::spawn(move || {
            while let Some(calls) = calls.upgrade() {
                refuse_one(&socket, &calls);
            }
        });
        Ok(sleeper)
    }

    /// Moves a call file for `name` into `outgoing` of this spool. `more` are further lines.
    pub fn order(&self, spool: &Path, name: &str, due: SystemTime, more: &str) -> Result<()> {
        let (new, owner) = (spool.join(format!("pbx-ha-{name}")), fs::metadata(spool)?);
        let channel = format!("PJSIP/anonymous/sip:{name}@{}", self.address);
        let text = format!("Channel: {channel}\nApplication: Wait\nData: 1\n{more}");
        fs::write(&new, text)?;
        chown(&new, Some(owner.uid()), Some(owner.gid()))?;
        File::open(&new)?.set_modified(due)?;
        let outgoing = spool.join("outgoing");
        fs::rename(new, outgoing.join(name)).with_context(|| outgoing.display().to_string())
    }

    /// How many calls `name` has had.
    pub fn calls(&self, name: &str) -> usize {
        let calls = self.calls.lock().unwrap_or_else(PoisonError::into_inner);
        calls.get(name).map_or(0, BTreeSet::len)
    }
}

/// Why the call file `name` was set aside in this spool, if it was.
pub fn set_aside(spool: &Path, name: &str) -> Option<String> {
    let mut reasons = fs::read_dir(spool.join(KEPT)).ok()?.flatten();
    let reason = reasons.find(|reason| reason.path().join(name).exists())?;
    reason.file_name().into_string().ok()
}

fn refuse_one(socket: &UdpSocket, calls: &Calls) {
    let mut buffer = [0; 4096];
    if let Ok((length, from)) = socket.recv_from(&mut buffer)
        && let Some(answer) = count_and_answer(&String::from_utf8_lossy(&buffer[..length]), calls)
    {
        // Asterisk repeats its INVITE.
        drop(socket.send_to(answer.as_bytes(), from));
    }
}

/// `None` for anything but an INVITE.
fn count_and_answer(text: &str, calls: &Calls) -> Option<String> {
    let name = text.strip_prefix("INVITE sip:")?.split('@').next()?;
    let header = |name: &str| text.lines().find(|line| line.starts_with(name));
    let mut calls = calls.lock().unwrap_or_else(PoisonError::into_inner);
    let ids = calls.entry(name.into()).or_default();
    ids.insert(header("Call-ID:")?.into());
    let same = ["Via:", "From:", "Call-ID:", "CSeq:"].map(|name| header(name).unwrap_or_default());
    let (same, to) = (same.join("\r\n"), header("To:")?);
    let status = if name.starts_with(ASLEEP) {
        "180 Ringing"
    } else {
        "486 Busy Here"
    };
    Some(format!(
        "SIP/2.0 {status}\r\n{same}\r\n{to};tag=1\r\nContent-Length: 0\r\n\r\n"
    ))
}
