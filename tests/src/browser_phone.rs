//! A real WebRTC phone: a `JsSIP` page in Chromium (`assets/clients/webrtc_phone.js`). The page reports each step it takes. The
//! browser exits on drop.

use std::fs;
use std::io::{BufRead as _, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use sha2::{Digest, Sha256};

use crate::clients::{asset, jssip};
use crate::netns::Host;
use crate::packages;
use crate::progress::output_of;

/// The prefix of the console lines that report a step.
const MARK: &str = "phone: ";

/// The phone's SIP account.
#[derive(Clone, Copy, Debug)]
pub struct Account<'a> {
    /// Such as `wss://192.0.2.50:8089/ws`.
    pub server: &'a str,
    /// The SIP user name.
    pub user: &'a str,
    /// The SIP password.
    pub password: &'a str,
    /// The echo extension that the phone calls after registering.
    pub echo: &'a str,
}

/// The phone.
#[derive(Debug)]
pub struct BrowserPhone {
    browser: Child,
    folder: PathBuf,
    steps: Receiver<Value>,
}

impl BrowserPhone {
    /// Opens the page on `host`, in a browser that trusts no server but the one with this `certificate` (a PEM file).
    pub fn start(host: &Host, account: Account<'_>, certificate: &Path) -> Result<Self> {
        packages::ensure(&[packages::BROWSER])?;
        let folder = std::env::temp_dir().join(format!("pbxha-phone-{}", host.namespace));
        fs::remove_dir_all(&folder).ok();
        fs::create_dir_all(&folder).context("make the browser's folder")?;
        let page = folder.join("phone.html");
        let scripts = [jssip()?, asset("webrtc_phone.js")];
        let scripts =
            scripts.map(|path| format!("<script src=\"file://{}\"></script>", path.display()));
        fs::write(&page, format!("<!doctype html>{}", scripts.concat()))
            .context("write the page")?;
        let Account {
            server,
            user,
            password,
            echo,
        } = account;
        let mut browser = host.command("chromium");
        browser.env("HOME", &folder).args([
            "--headless",
            // Chromium's sandbox does not work as root.
            "--no-sandbox",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--no-first-run",
            "--enable-logging=stderr",
            // A fake microphone that beeps, without a permission prompt.
            "--use-fake-device-for-media-stream",
            "--use-fake-ui-for-media-stream",
            "--autoplay-policy=no-user-gesture-required",
            &format!(
                "--ignore-certificate-errors-spki-list={}",
                pin_of(certificate)?
            ),
            &format!("--user-data-dir={}", folder.display()),
            &format!(
                "file://{}#{server}%20{user}%20{password}%20{echo}",
                page.display()
            ),
        ]);
        browser
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped());
        let mut browser = browser.spawn().context("start chromium")?;
        let log = browser
            .stderr
            .take()
            .context("the browser's log is piped")?;
        Ok(Self {
            browser,
            folder,
            steps: read_steps(log),
        })
    }

    /// Waits for the next step called `name`; earlier steps are printed and skipped.
    pub fn wait_for(&self, name: &str, timeout: Duration) -> Result<Value> {
        let deadline = Instant::now() + timeout;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let step = self.steps.recv_timeout(left);
            let step = step.with_context(|| format!("the phone has not told {name:?}"))?;
            println!("the phone: {step}");
            if step["step"] == name {
                return Ok(step);
            }
        }
    }

    /// Waits until the phone has lost its server, registered again and receives audio again. Returns the number that it shows.
    pub fn wait_recovered(&self, timeout: Duration) -> Result<serde_json::Value> {
        self.wait_for("disconnected", timeout)?;
        self.wait_for("registered", timeout)?;
        let replaced = self.wait_for("replaced", timeout)?;
        self.wait_for("heard", timeout)?;
        Ok(replaced["shown"].clone())
    }
}

impl Drop for BrowserPhone {
    fn drop(&mut self) {
        let asked = i32::try_from(self.browser.id())
            .ok()
            .and_then(Pid::from_raw);
        // Chromium stops its own children on SIGTERM. It may have exited already.
        asked.and_then(|pid| kill_process(pid, Signal::TERM).ok());
        self.browser.wait().ok();
        fs::remove_dir_all(&self.folder).ok();
    }
}

/// Parses steps from the browser's log, which quotes each console line and appends its source location.
fn read_steps(log: impl Read + Send + 'static) -> Receiver<Value> {
    let (steps, reported) = channel();
    thread::spawn(move || {
        for line in BufReader::new(log).lines().map_while(Result::ok) {
            let step = line.split_once(MARK).and_then(|(_, rest)| {
                let text = rest
                    .rsplit_once("\", source: ")
                    .map_or(rest, |(text, _)| text);
                serde_json::from_str(text).ok()
            });
            match step {
                Some(step) => drop(steps.send(step)),
                None => eprintln!("chromium: {line}"),
            }
        }
    });
    reported
}

/// The SPKI hash by which Chromium identifies a certificate's key.
fn pin_of(certificate: &Path) -> Result<String> {
    let mut openssl = std::process::Command::new("openssl");
    openssl.args(["x509", "-pubkey", "-noout", "-in"]);
    let pem = output_of(openssl.arg(certificate))?;
    let body: String = pem.lines().filter(|line| !line.starts_with('-')).collect();
    ensure!(!body.is_empty(), "{} has no key", certificate.display());
    let key = BASE64_STANDARD
        .decode(body)
        .context("read the certificate's key")?;
    Ok(BASE64_STANDARD.encode(Sha256::digest(key)))
}
