//! A headless Chromium on a host, driven by the `DevTools` protocol over a pipe. It exits on drop.

use std::fs;
use std::io::{BufRead as _, BufReader, Write as _};
use std::process::{Child, ChildStdin, Stdio};
use std::sync::mpsc::{Receiver, channel};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use rustix::process::{Pid, Signal, geteuid, kill_process};
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::netns::Host;
use crate::{logs, packages};

/// Includes the browser's start on a busy machine.
const TIMEOUT: Duration = Duration::from_mins(1);

/// The browser, and its one tab.
#[derive(Debug)]
pub struct Browser {
    chromium: Child,
    commands: ChildStdin,
    messages: Receiver<Value>,
    log: Receiver<String>,
    last_id: u64,
    /// The tab's session, once it is driven.
    session: Option<Value>,
    folder: TempDir,
}

impl Browser {
    /// Starts Chromium on `host` with further `arguments`.
    pub fn start(host: &Host, arguments: &[&str]) -> Result<Self> {
        packages::ensure(&[packages::BROWSER])?;
        let folder = TempDir::with_prefix("pbxha-browser-").context("make the browser's folder")?;
        let mut chromium = host.command("sh");
        // Chromium reads commands from descriptor 3, and answers on 4.
        chromium.args(["-c", "exec chromium \"$@\" 3<&0 4>&1 </dev/null >&2", "sh"]);
        chromium.env("HOME", folder.path()).args([
            "--headless",
            "--remote-debugging-pipe",
            "--disable-gpu",
            "--disable-dev-shm-usage",
            "--disable-background-networking",
            "--disable-component-update",
            "--no-first-run",
            "--enable-logging=stderr",
            &format!("--user-data-dir={}", folder.path().display()),
        ]);
        // Chromium's sandbox does not work as root.
        chromium.args(geteuid().is_root().then_some("--no-sandbox"));
        chromium.args(arguments).stdin(Stdio::piped());
        chromium.stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut chromium = chromium.spawn().context("start chromium")?;
        let commands = chromium.stdin.take().context("the input is piped")?;
        let output = chromium.stdout.take().context("the output is piped")?;
        let errors = chromium.stderr.take().context("the log is piped")?;
        let (message_tx, messages) = channel();
        thread::spawn(move || {
            for message in BufReader::new(output).split(0).map_while(Result::ok) {
                drop(message_tx.send(serde_json::from_slice(&message).unwrap_or_default()));
            }
        });
        let (log_tx, log) = channel();
        thread::spawn(move || {
            for line in BufReader::new(errors).lines().map_while(Result::ok) {
                eprintln!("chromium: {line}");
                drop(log_tx.send(line));
            }
        });
        Ok(Self {
            chromium,
            commands,
            messages,
            log,
            last_id: 0,
            session: None,
            folder,
        })
    }

    /// The lines of Chromium's log, which has the pages' consoles, their uncaught errors and their violations of a policy.
    pub fn log(&self) -> &Receiver<String> {
        &self.log
    }

    /// Opens a tab, to which all later calls go.
    pub fn open(&mut self, url: &str) -> Result<()> {
        self.session = None;
        let tab = self.call("Target.createTarget", &json!({"url": url}))?;
        let attach = json!({"targetId": tab["targetId"], "flatten": true});
        self.session = Some(self.call("Target.attachToTarget", &attach)?["sessionId"].take());
        Ok(())
    }

    /// Calls a method of the `DevTools` protocol, and returns its result.
    pub fn call(&mut self, method: &str, params: &Value) -> Result<Value> {
        self.last_id += 1;
        let mut command = json!({"id": self.last_id, "method": method, "params": params});
        if let Some(session) = &self.session {
            command["sessionId"] = session.clone();
        }
        let sent = self.commands.write_all(format!("{command}\0").as_bytes());
        sent.with_context(|| format!("send {method}"))?;
        loop {
            let message = self.messages.recv_timeout(TIMEOUT);
            let mut message = message.with_context(|| format!("wait for {method}"))?;
            if message["id"] == self.last_id {
                ensure!(message["error"].is_null(), "{method}: {message}");
                return Ok(message["result"].take());
            }
        }
    }

    /// The value of a JavaScript expression in the tab.
    pub fn evaluate(&mut self, expression: &str) -> Result<Value> {
        let params = json!({"expression": expression, "returnByValue": true, "awaitPromise": true});
        let mut answer = self.call("Runtime.evaluate", &params)?;
        if let Some(exception) = answer.get("exceptionDetails") {
            bail!("{expression}: {exception}");
        }
        Ok(answer["result"]["value"].take())
    }

    /// The rendered text of the first element that matches; empty if none is visible.
    pub fn text(&mut self, selector: &str) -> Result<String> {
        let found = format!("document.querySelector({})", json!(selector));
        let text = self.evaluate(&format!("{found}?.checkVisibility() && {found}.innerText"))?;
        Ok(text.as_str().unwrap_or_default().to_owned())
    }

    /// Waits until an element's text contains `wanted`.
    pub fn wait_text(&mut self, selector: &str, wanted: &str) -> Result<()> {
        let outcome = wait_until(&format!("{wanted:?} in {selector}"), TIMEOUT, || {
            // The tab has no document while it navigates.
            Ok(self.text(selector).is_ok_and(|text| text.contains(wanted)))
        });
        outcome.with_context(|| format!("the page says: {:?}", self.text("body")))
    }

    /// Presses Tab until the element with this `id` has the focus.
    pub fn tab_to(&mut self, id: &str) -> Result<()> {
        for _ in 0..20 {
            if self.evaluate("document.activeElement.id")? == id {
                return Ok(());
            }
            self.type_keys("\t")?;
        }
        bail!("the keyboard does not reach #{id}")
    }

    /// Presses a key for each character; `\t` is Tab and `\r` is Enter.
    pub fn type_keys(&mut self, keys: &str) -> Result<()> {
        for key in keys.chars() {
            let (name, code) = match key {
                '\t' => ("Tab".into(), 9),
                '\r' => ("Enter".into(), 13),
                _ => (key.to_string(), 0),
            };
            for kind in ["keyDown", "keyUp"] {
                let event =
                    json!({"type": kind, "key": name, "text": key, "windowsVirtualKeyCode": code});
                self.call("Input.dispatchKeyEvent", &event)?;
            }
        }
        Ok(())
    }

    /// Sets the window's size in CSS pixels, and the preferred colour scheme: `light` or `dark`.
    pub fn emulate(&mut self, [width, height]: [u32; 2], scheme: &str) -> Result<()> {
        let size =
            json!({"width": width, "height": height, "deviceScaleFactor": 1, "mobile": false});
        self.call("Emulation.setDeviceMetricsOverride", &size)?;
        let media = json!({"features": [{"name": "prefers-color-scheme", "value": scheme}]});
        self.call("Emulation.setEmulatedMedia", &media).map(drop)
    }

    /// Keeps a picture of the window with the test's logs.
    pub fn screenshot(&mut self, name: &str) -> Result<()> {
        let shot = self.call("Page.captureScreenshot", &json!({}))?;
        let png = BASE64_STANDARD.decode(shot["data"].as_str().unwrap_or_default());
        let name = format!("{name}.png");
        let path = self.folder.path().join(&name);
        fs::write(&path, png.context("read the screenshot")?).context("write the screenshot")?;
        logs::keep(&path, &name);
        Ok(())
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Chromium stops its own children on SIGTERM. It may have exited already.
        kill_process(Pid::from_child(&self.chromium), Signal::TERM).ok();
        self.chromium.wait().ok();
    }
}
