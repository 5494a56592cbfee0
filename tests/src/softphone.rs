//! The baresip softphone, driven through its control interface. It auto-answers calls, plays a tone and logs every SIP message.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV4, TcpStream};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::wait_until;
use crate::netns::{HOST_LINK, command_in, run_in, udp_counter};
use crate::packages::{self, SOFTPHONE};
use crate::progress::tail;

const CONTROL_PORT: u16 = 4444;
const WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long packets are counted to distinguish audio from silence.
const LISTENING: Duration = Duration::from_millis(500);
/// The packet threshold for audio: a quarter of the RTP packets in `LISTENING`. RTCP and SIP stay below it.
const SOUND: u64 = 7;

/// A running baresip, killed on drop.
#[derive(Debug)]
pub struct Softphone {
    child: Child,
    folder: PathBuf,
    namespace: PathBuf,
    address: Ipv4Addr,
}

/// The dialog ID by which a transfer refers to a call.
#[derive(Clone, Debug)]
pub struct DialogId {
    /// Its Call-ID.
    pub call_id: String,
    /// This phone's tag.
    pub own_tag: String,
    /// The remote party's tag.
    pub other_tag: String,
}

impl Softphone {
    /// A phone with this number at an address in a network namespace, which holds nothing else, registered at `target`.
    pub fn start(
        namespace: &Path,
        address: Ipv4Addr,
        number: &str,
        target: SocketAddrV4,
    ) -> Result<Self> {
        Self::start_with(namespace, address, number, target, "auto")
    }

    /// Like [`Self::start`], with baresip's `answermode`: a `manual` phone rings until the command `accept`.
    pub fn start_with(
        namespace: &Path,
        address: Ipv4Addr,
        number: &str,
        target: SocketAddrV4,
        answer_mode: &str,
    ) -> Result<Self> {
        Self::start_as(
            namespace,
            address,
            address.into(),
            &format!("<sip:{number}@{target}>;answermode={answer_mode}"),
        )
    }

    /// A phone with a line of baresip's file `accounts`. It is controlled at `address`, and speaks SIP at `sip`.
    pub fn start_as(
        namespace: &Path,
        address: Ipv4Addr,
        sip: IpAddr,
        account: &str,
    ) -> Result<Self> {
        Self::start_configured(namespace, address, sip, account, "")
    }

    /// Like [`Self::start_as`], with lines of baresip's file `config` that take precedence over the usual ones.
    pub fn start_configured(
        namespace: &Path,
        address: Ipv4Addr,
        sip: IpAddr,
        account: &str,
        settings: &str,
    ) -> Result<Self> {
        packages::ensure(&[SOFTPHONE])?;
        // Two sets of hosts have the same addresses.
        let host = namespace.file_name().unwrap_or_default().display();
        let name = format!("pbxha-softphone-{}-{host}-{address}", std::process::id());
        let folder = std::env::temp_dir().join(name);
        fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
        let account = format!("{account};auth_pass=none;regint=600\n");
        for (file, text) in [
            (
                "config",
                settings.to_owned() + &config(address, (sip, 5060).into()),
            ),
            ("accounts", account),
            ("contacts", String::new()),
        ] {
            fs::write(folder.join(file), text).with_context(|| format!("write {file}"))?;
        }
        let log = File::create(folder.join("log")).context("create the phone's log")?;
        let errors = log.try_clone().context("share the phone's log")?;
        // Line-buffer the output, which would otherwise reach the log in blocks.
        let child = command_in(namespace, "stdbuf")
            .args(["-oL", "baresip", "-s", "-f"])
            .arg(&folder)
            .args(sip.is_ipv6().then_some("-6"))
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors)
            .spawn()
            .context("start baresip")?;
        let phone = Self {
            child,
            folder,
            namespace: namespace.to_owned(),
            address,
        };
        phone.wait_logged("baresip is ready.", 0)?;
        phone.wait_logged(" 200 OK", 0)?;
        Ok(phone)
    }

    /// Runs a baresip command, such as `hold`, and returns its output.
    pub fn ask(&self, command: &str) -> Result<String> {
        let (name, parameters) = command.split_once(' ').unwrap_or((command, ""));
        let place = (self.address, CONTROL_PORT);
        let stream = run_in(&self.namespace, || TcpStream::connect(place))?;
        let mut stream = stream.context("reach the phone's control interface")?;
        let bounded = stream.set_read_timeout(Some(WAIT_TIMEOUT));
        bounded.context("set up the phone's control interface")?;
        let mut asked = json!({"command": name, "token": "ours"});
        if !parameters.is_empty() {
            asked["params"] = parameters.into();
        }
        let asked = asked.to_string();
        write!(stream, "{}:{asked},", asked.len()).context("ask the phone")?;
        let mut answers = BufReader::new(stream);
        loop {
            // Skip events, which share this connection.
            let answer = read_netstring(&mut answers).context("hear the phone's answer")?;
            if answer["response"] == true {
                let output = answer["data"].as_str().unwrap_or_default();
                ensure!(answer["ok"] == true, "baresip refuses {command}: {output}");
                return Ok(output.to_owned());
            }
        }
    }

    /// Whether the phone has exactly `count` calls.
    pub fn has_calls(&self, count: usize) -> Result<bool> {
        let calls = self.ask("listcalls")?;
        Ok(calls.matches("[line ").count() == count)
    }

    /// Waits until the phone has exactly `count` calls.
    pub fn wait_calls(&self, count: usize) -> Result<()> {
        let what = format!("a phone to have {count} calls");
        let waited = wait_until(&what, WAIT_TIMEOUT, || self.has_calls(count));
        waited.with_context(|| self.latest())
    }

    /// Whether the phone is receiving audio.
    pub fn receives_audio(&self) -> Result<bool> {
        has_audio(&self.namespace)
    }

    /// Waits for audio if `something` is true, otherwise for silence.
    pub fn wait_audio(&self, something: bool) -> Result<()> {
        let what = if something { "sound" } else { "silence" };
        let waited = wait_until(what, WAIT_TIMEOUT, || {
            Ok(self.receives_audio()? == something)
        });
        waited.with_context(|| format!("at {}: {}", self.address, self.latest()))
    }

    /// The log's current length, as a mark for searching only later output.
    pub fn mark(&self) -> Result<usize> {
        self.output().map(|output| output.len())
    }

    /// Waits until `text` appears in the log after `mark`.
    pub fn wait_logged(&self, text: &str, mark: usize) -> Result<()> {
        let waited = wait_until(
            text,
            WAIT_TIMEOUT,
            || Ok(self.times_logged(text, mark)? > 0),
        );
        waited.with_context(|| self.latest())
    }

    /// How often `text` appears in the log after `mark`.
    pub fn times_logged(&self, text: &str, mark: usize) -> Result<usize> {
        let output = self.output()?;
        Ok(output.get(mark..).unwrap_or_default().matches(text).count())
    }

    /// Whether a 200 to a REGISTER has come from `server` after `mark`.
    pub fn is_registered_by(&self, server: Ipv4Addr, mark: usize) -> Result<bool> {
        let output = self.output()?;
        let sender = format!(" {server}:5060 -> ");
        let messages = output.get(mark..).unwrap_or_default().split(&sender);
        let mut heads = messages
            .skip(1)
            .filter_map(|text| text.split("\n\n").next());
        Ok(heads.any(|head| head.contains("\nSIP/2.0 200 ") && head.contains(" REGISTER\n")))
    }

    /// The start lines and headers of the messages that it has received after `mark`, which moves behind them.
    pub fn received_since(&self, mark: &mut usize) -> Result<Vec<String>> {
        let (output, receiver, mut heads) =
            (self.output()?, format!(" -> {}:", self.address), Vec::new());
        let next = |mark: usize| {
            output[mark..]
                .split_once(&receiver)?
                .1
                .split_once('\n')?
                .1
                .split_once("\n\n")
        };
        while let Some((head, rest)) = next(*mark) {
            heads.push(head.to_owned());
            *mark = output.len() - rest.len();
        }
        Ok(heads)
    }

    /// The dialog of the phone's latest answered outgoing call.
    pub fn last_placed(&self) -> Result<DialogId> {
        let output = self.output()?;
        let mut answers = output.rsplit("SIP/2.0 200 ");
        let is_its_own = |text: &&str| {
            let head = text.split("\n\n").next().unwrap_or_default();
            let is_invite = head
                .lines()
                .any(|line| line.starts_with("CSeq: ") && line.ends_with(" INVITE"));
            is_invite && head.contains("\nFrom: ") && head.contains("Server: Asterisk")
        };
        let answer = answers.find(is_its_own).context("no call was answered")?;
        let of = |name: &str| {
            let mut lines = answer.lines();
            let found = lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "));
            found.with_context(|| format!("an answer without {name}"))
        };
        let tag = |name: &str| -> Result<String> {
            let tag = of(name)?.split(";tag=").nth(1);
            Ok(tag.context("no tag")?.to_owned())
        };
        Ok(DialogId {
            call_id: of("Call-ID")?.to_owned(),
            own_tag: tag("From")?,
            other_tag: tag("To")?,
        })
    }

    fn output(&self) -> Result<String> {
        let output = fs::read(self.folder.join("log")).context("read the phone's log")?;
        Ok(String::from_utf8_lossy(&output).replace('\r', ""))
    }

    fn latest(&self) -> String {
        tail(&self.folder.join("log"), 60)
    }
}

impl Drop for Softphone {
    fn drop(&mut self) {
        // The process may have exited already.
        self.child.kill().ok();
        self.child.wait().ok();
        if thread::panicking() {
            eprintln!("{}: {}", self.address, self.latest());
        }
        fs::remove_dir_all(&self.folder).ok();
    }
}

/// Whether a network namespace is receiving audio.
pub fn has_audio(namespace: &Path) -> Result<bool> {
    let received = || -> Result<u64> {
        let six = run_in(namespace, || {
            fs::read_to_string("/proc/thread-self/net/snmp6")
        })?
        .context("read the counters of IPv6")?;
        let six = six
            .lines()
            .find_map(|line| line.strip_prefix("Udp6InDatagrams")?.trim().parse().ok());
        Ok(udp_counter(namespace, "InDatagrams")? + six.unwrap_or(0))
    };
    let before = received()?;
    thread::sleep(LISTENING);
    Ok(received()? - before >= SOUND)
}

fn config(address: Ipv4Addr, sip: SocketAddr) -> String {
    format!(
        "sip_listen {sip}\n\
         net_interface {HOST_LINK}\n\
         audio_source ausine,400\n\
         ausrc_srate 48000\n\
         ausrc_channels 2\n\
         audio_player aubridge,none\n\
         audio_alert aubridge,none\n\
         ctrl_tcp_listen {address}:{CONTROL_PORT}\n\
         module_path /usr/lib/baresip/modules\n\
         module g711.so\n\
         module ausine.so\n\
         module aubridge.so\n\
         module ctrl_tcp.so\n\
         module_app account.so\n\
         module_app menu.so\n"
    )
}

/// Reads JSON from a netstring, a framing such as `2:hi,`.
fn read_netstring(from: &mut impl BufRead) -> Result<Value> {
    let mut length = Vec::new();
    from.read_until(b':', &mut length)
        .context("read a length")?;
    let length = String::from_utf8_lossy(&length);
    let length: usize = length
        .trim_end_matches(':')
        .parse()
        .context("read a length")?;
    let mut text = vec![0; length + 1];
    from.read_exact(&mut text).context("read a text")?;
    serde_json::from_slice(&text[..length]).context("read JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_of_the_control_interface_are_told_apart() {
        let mut text = &b"8:{\"a\":1 },2:{},"[..];
        assert_eq!(read_netstring(&mut text).unwrap()["a"], 1);
        assert_eq!(read_netstring(&mut text).unwrap(), json!({}));
        assert!(read_netstring(&mut text).is_err());
    }
}
