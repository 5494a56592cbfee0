//! A softphone or trunk over TLS with PJSIP's own user agent (`assets/clients/pjsip_phone.py`), which is inside many softphones.

use std::fs::{self, File};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::process::{Child, Stdio};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result};
use serde::Deserialize;
use tempfile::TempDir;

use crate::clients;
use crate::cluster::wait_until;
use crate::netns::Host;
use crate::progress::tail;

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
const LISTENING: Duration = Duration::from_millis(300);

/// How it finds the PBX again.
#[derive(Clone, Copy, Debug)]
pub enum Kind<'a> {
    /// PJSIP's default: it registers again after a random time of up to ten seconds.
    Phone,
    /// It does so after this many seconds.
    PhoneWithRetry(u8),
    /// It does not register, and listens on port 5061 with this certificate and key.
    Trunk(&'a str),
}

/// What the phone shows.
#[derive(Clone, Copy, Debug, Deserialize)]
pub struct State {
    /// Its established calls.
    pub calls: usize,
    /// All that it has had. `Replaces` makes a further one, and a re-INVITE does not.
    pub dialogs: usize,
    /// How often it has rung.
    pub rings: usize,
    is_registered: bool,
    packets: u64,
}

/// A running phone, killed on drop.
#[derive(Debug)]
pub struct PjsipPhone {
    child: Mutex<Child>,
    folder: TempDir,
}

impl PjsipPhone {
    /// Returns once `user` is registered at port 5061 of `pbx`. Several fit on a host.
    pub fn start(host: &Host, pbx: Ipv4Addr, user: &str, kind: Kind) -> Result<Self> {
        let ([python, script], folder) = (clients::pjsip_phone()?, tempfile::tempdir()?);
        let mut command = host.command(&python.to_string_lossy());
        command
            .arg(script)
            .args([host.address, pbx].map(|it| it.to_string()))
            .arg(user);
        match kind {
            Kind::Phone => {}
            Kind::PhoneWithRetry(seconds) => {
                command.arg(format!("--retry={seconds}"));
            }
            Kind::Trunk(pem) => {
                fs::write(folder.path().join("tls.pem"), pem)?;
                command.arg("--trunk=tls.pem");
            }
        }
        command
            .current_dir(&folder)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped());
        command.stderr(File::create(folder.path().join("log"))?);
        let phone = Self {
            child: Mutex::new(command.spawn().context("start PJSIP")?),
            folder,
        };
        phone.wait("its registration", |state| {
            state.is_registered || matches!(kind, Kind::Trunk(_))
        })?;
        Ok(phone)
    }

    /// Runs `dial NUMBER`, `hangup` or `status`.
    pub fn ask(&self, command: &str) -> Result<State> {
        let (mut child, mut answer) = (
            self.child.lock().expect("nothing panics with the lock"),
            String::new(),
        );
        child
            .stdin
            .as_ref()
            .context("the input is piped")?
            .write_all(format!("{command}\n").as_bytes())?;
        BufReader::new(child.stdout.as_mut().context("the output is piped")?)
            .read_line(&mut answer)?;
        serde_json::from_str(&answer).with_context(|| self.log_tail())
    }

    /// Whether its calls receive audio.
    pub fn hears(&self) -> Result<bool> {
        let before = self.ask("status")?.packets;
        thread::sleep(LISTENING);
        Ok(self.ask("status")?.packets > before + 3)
    }

    /// Waits for that.
    pub fn wait_audio(&self) -> Result<()> {
        wait_until("audio at PJSIP", WAIT_TIMEOUT, || self.hears()).with_context(|| self.log_tail())
    }

    /// Waits until it has exactly `count` calls.
    pub fn wait_calls(&self, count: usize) -> Result<()> {
        self.wait(&format!("{count} calls at PJSIP"), |state| {
            state.calls == count
        })
    }

    fn wait(&self, what: &str, is_reached: impl Fn(State) -> bool) -> Result<()> {
        wait_until(what, WAIT_TIMEOUT, || self.ask("status").map(&is_reached))
            .with_context(|| self.log_tail())
    }

    fn log_tail(&self) -> String {
        tail(&self.folder.path().join("log"), 40)
    }
}

impl Drop for PjsipPhone {
    fn drop(&mut self) {
        if let Ok(child) = self.child.get_mut() {
            // The process may have exited already.
            child.kill().ok();
            child.wait().ok();
        }
    }
}
