//! A real WebRTC phone: a `JsSIP` or SIP.js page in Chromium (`assets/clients/webrtc_phone.js`). The page reports each step it takes. The
//! browser exits on drop.

use std::fs;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use serde_json::Value;
use sha2::{Digest, Sha256};
use tempfile::NamedTempFile;

use crate::browser::Browser;
use crate::clients::{asset, jssip, sip_js};
use crate::netns::Host;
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

/// What the page is made of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Library {
    /// With the manual's lines.
    JsSip,
    /// Without them.
    UnchangedJsSip,
    /// With the manual's lines.
    SipJs,
}

/// The phone.
#[derive(Debug)]
pub struct BrowserPhone {
    browser: Browser,
    _page: NamedTempFile,
}

impl BrowserPhone {
    /// Opens the page on `host`, in a browser that trusts no server but the one with this `certificate` (a PEM file).
    pub fn start(host: &Host, account: Account<'_>, certificate: &Path) -> Result<Self> {
        Self::start_with(Library::JsSip, host, account, certificate)
    }

    /// Like [`Self::start`], with any library.
    pub fn start_with(
        library: Library,
        host: &Host,
        account: Account<'_>,
        certificate: &Path,
    ) -> Result<Self> {
        let manual = fs::read_to_string(pbx_testkit::repository().join("docs/webrtc.md"))?;
        let mut examples = manual
            .split("```js")
            .skip(1)
            .filter_map(|it| it.split("```").next());
        let (bundle, lines) = match library {
            Library::JsSip => (jssip()?, examples.next()),
            Library::UnchangedJsSip => (jssip()?, Some("")),
            Library::SipJs => (sip_js()?, examples.nth(1)),
        };
        let lines = lines.context("the manual lacks the example")?;
        let page = NamedTempFile::with_suffix(".html").context("make the page")?;
        let scripts = [bundle, asset("webrtc_phone.js")]
            .map(|path| format!("<script src=\"file://{}\"></script>", path.display()));
        fs::write(
            &page,
            format!(
                "<!doctype html>{}<script>{lines}start();</script>",
                scripts.concat()
            ),
        )
        .context("write the page")?;
        let Account {
            server,
            user,
            password,
            echo,
        } = account;
        let arguments = [
            // A fake microphone that beeps, without a permission prompt.
            "--use-fake-device-for-media-stream",
            "--use-fake-ui-for-media-stream",
            "--autoplay-policy=no-user-gesture-required",
            &format!(
                "--ignore-certificate-errors-spki-list={}",
                pin_of(certificate)?
            ),
            &format!(
                "file://{}#{server}%20{user}%20{password}%20{echo}",
                page.path().display()
            ),
        ];
        Ok(Self {
            browser: Browser::start(host, &arguments)?,
            _page: page,
        })
    }

    /// Waits for the next step called `name`; earlier steps are skipped.
    pub fn wait_for(&self, name: &str, timeout: Duration) -> Result<Value> {
        let deadline = Instant::now() + timeout;
        loop {
            let left = deadline.saturating_duration_since(Instant::now());
            let line = self.browser.log().recv_timeout(left);
            let line = line.with_context(|| format!("the phone has not told {name:?}"))?;
            if let Some(step) = step_in(&line).filter(|step| step["step"] == name) {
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

/// Parses a step from a line of the browser's log, which quotes each console line and appends its source location.
fn step_in(line: &str) -> Option<Value> {
    let (_, rest) = line.split_once(MARK)?;
    let quoted = rest.rsplit_once("\", source: ");
    serde_json::from_str(quoted.map_or(rest, |(text, _)| text)).ok()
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
