//! The Linphone softphone, driven through its console. It answers no call by itself, so a call that comes back has not rung.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};

use crate::certificate::self_signed;
use crate::cluster::wait_until;
use crate::netns::Host;
use crate::packages::{self, LINPHONE};
use crate::progress::{output_of, tail};

const WAIT_TIMEOUT: Duration = Duration::from_secs(20);

/// A running linphonec, killed on drop.
#[derive(Debug)]
pub struct Linphone {
    child: Child,
    folder: PathBuf,
}

impl Linphone {
    /// Registers `number` at `server`, such as `192.0.2.50:5061;transport=tls`. `settings` are lines of the section `[sip]`.
    pub fn start(host: &Host, number: &str, server: &str, settings: &str) -> Result<Self> {
        packages::ensure(&[LINPHONE])?;
        let folder = std::env::temp_dir().join(format!("pbxha-linphone-{}", host.namespace));
        fs::create_dir_all(folder.join(".local/share/linphone"))
            .context("make the phone's folder")?;
        // Asterisk asks for a certificate, and without one linphonec waits for a password.
        self_signed(&folder, host.address.into())?;
        let domain = server.split(':').next().unwrap_or(server);
        // Without a default route Linphone goes offline. No machine has this gateway's address.
        let [a, b, c, _] = host.address.octets();
        let route = format!("route replace default via {a}.{b}.{c}.253");
        output_of(host.command("ip").args(route.split(' ')))?;
        let config = format!(
            "[sip]\nverify_server_certs=0\nverify_server_cn=0\nuse_ipv6=0\ndefault_proxy=0\nclient_cert_chain=certificate.pem\nclient_cert_key=key.pem\n{settings}\n\
             [proxy_0]\nreg_proxy=<sip:{server}>\nreg_route=<sip:{server};lr>\nreg_identity=sip:{number}@{domain}\nreg_sendregister=1\n"
        );
        fs::write(folder.join("config"), config).context("write the phone's settings")?;
        let log = File::create(folder.join("log")).context("create the phone's log")?;
        let mut command = host.command("stdbuf");
        command
            .args(["-oL", "linphonec", "-c", "config", "-d", "6", "-l", "debug"])
            .current_dir(&folder)
            .env("HOME", &folder);
        let child = command
            .stdin(Stdio::piped())
            .stdout(log)
            .stderr(Stdio::null())
            .spawn()
            .context("start linphonec")?;
        let phone = Self { child, folder };
        phone.ask("soundcard use files")?;
        phone.ask("play /usr/share/sounds/linphone/toy-mono.wav")?;
        phone.wait_answer("status register", "registered, identity")?;
        Ok(phone)
    }

    /// Types a command, such as `call 100`.
    pub fn ask(&self, command: &str) -> Result<()> {
        let mut console = self
            .child
            .stdin
            .as_ref()
            .context("the phone's console is piped")?;
        console
            .write_all(format!("{command}\n").as_bytes())
            .context("type at the phone")
    }

    /// Repeats a command until its output has `words`.
    pub fn wait_answer(&self, command: &str, words: &str) -> Result<()> {
        let log = self.folder.join("log");
        let output = || fs::read_to_string(&log).context("read the phone's log");
        let mark = output()?.len();
        wait_until(words, WAIT_TIMEOUT, || {
            self.ask(command)?;
            std::thread::sleep(Duration::from_millis(200));
            Ok(output()?[mark..].contains(words))
        })
    }
}

impl Drop for Linphone {
    fn drop(&mut self) {
        // The process may have exited already.
        self.child.kill().ok();
        self.child.wait().ok();
        if std::thread::panicking() {
            eprintln!(
                "{}\nmore in {}",
                tail(&self.folder.join("log"), 30),
                self.folder.display()
            );
        } else {
            fs::remove_dir_all(&self.folder).ok();
        }
    }
}
