//! One answered call, from INVITE to BYE. The response to the BYE shows whether the call still existed: 200 if so, 481 from an
//! Asterisk that lost it. Without [`RtpEndpoint`] the call has no audio, and only the dialog is tested.

use std::fmt::Write;
use std::net::{Ipv4Addr, SocketAddr, SocketAddrV4, UdpSocket};
use std::path::Path;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};

use crate::clock::Moment;
use crate::netns::run_in;
use crate::rtp::RtpEndpoint;

const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(500);
/// The shortest session that RFC 4028 allows. This phone refreshes it, or the other side ends the call.
const SESSION: &str = "Supported: timer\r\nSession-Expires: 90";
/// Nothing listens at this port.
const NO_AUDIO: u16 = 40000;

/// A call that was answered.
#[derive(Debug)]
pub struct Call {
    socket: UdpSocket,
    target: SocketAddrV4,
    client: SocketAddr,
    callee: String,
    id: String,
    /// The To header of the answer, with the callee's tag.
    to: String,
    sound: Option<RtpEndpoint>,
    /// Requests so far.
    requests: AtomicU32,
    /// The session ends unless it is refreshed.
    is_timed: bool,
    caller: Caller,
    /// How often it was put on hold or resumed: it is on hold while this is odd.
    hold_changes: u32,
    /// The extension to which it is being transferred.
    transfer_target: Option<String>,
}

/// A caller's identity in the SIP headers.
#[derive(Debug)]
pub struct Caller {
    /// The display name in From.
    pub name: String,
    /// The user in From.
    pub number: String,
    /// The user in Contact.
    pub contact: String,
    /// The user in a `Diversion` header.
    pub diverted_from: Option<String>,
    /// It sends the rest of the call to the Contact of the answer, and not to the address that it has dialled.
    pub follows_contact: bool,
}

impl Default for Caller {
    fn default() -> Self {
        Self {
            name: String::new(),
            number: "caller".into(),
            contact: "caller".into(),
            diverted_from: None,
            follows_contact: false,
        }
    }
}

impl Call {
    /// Calls `extension` at `target` from a network namespace, and returns once it is answered.
    pub fn begin(
        namespace: &Path,
        client: Ipv4Addr,
        target: SocketAddrV4,
        extension: &str,
    ) -> Result<Self> {
        Self::begin_as(Caller::default(), namespace, client, target, extension)
    }

    /// Like [`begin`](Self::begin), from this caller.
    pub fn begin_as(
        caller: Caller,
        namespace: &Path,
        client: Ipv4Addr,
        target: SocketAddrV4,
        extension: &str,
    ) -> Result<Self> {
        Self::begin_with(None, false, caller, namespace, client, target, extension)
    }

    /// Like [`begin`](Self::begin), with audio.
    pub fn begin_with_audio(
        namespace: &Path,
        client: Ipv4Addr,
        target: SocketAddrV4,
        extension: &str,
    ) -> Result<Self> {
        Self::begin_with_audio_as(Caller::default(), namespace, client, target, extension)
    }

    /// Like [`begin_with_audio`](Self::begin_with_audio), from this caller.
    pub fn begin_with_audio_as(
        caller: Caller,
        namespace: &Path,
        client: Ipv4Addr,
        target: SocketAddrV4,
        extension: &str,
    ) -> Result<Self> {
        let sound = RtpEndpoint::start(namespace, client)?;
        Self::begin_with(
            Some(sound),
            false,
            caller,
            namespace,
            client,
            target,
            extension,
        )
    }

    /// Like [`begin`](Self::begin), with a session that ends after 60 seconds without a [`refresh`](Self::refresh).
    pub fn begin_with_session_timer(
        namespace: &Path,
        client: Ipv4Addr,
        target: SocketAddrV4,
        extension: &str,
    ) -> Result<Self> {
        let sound = RtpEndpoint::start(namespace, client)?;
        Self::begin_with(
            Some(sound),
            true,
            Caller::default(),
            namespace,
            client,
            target,
            extension,
        )
    }

    fn begin_with(
        sound: Option<RtpEndpoint>,
        is_timed: bool,
        caller: Caller,
        namespace: &Path,
        client: Ipv4Addr,
        target: SocketAddrV4,
        extension: &str,
    ) -> Result<Self> {
        let socket = run_in(namespace, || UdpSocket::bind((client, 0)))?
            .context("open the caller's socket")?;
        socket
            .set_read_timeout(Some(RETRY_INTERVAL))
            .context("set up the caller's socket")?;
        let client = socket.local_addr().context("read the caller's address")?;
        let uri = format!("sip:{extension}@{target}");
        let mut call = Self {
            socket,
            target,
            client,
            // The IDs of pbx-ha's own OPTIONS begin with `pbxha`, and such messages are ignored in the capture.
            id: format!("call-{}", Moment::now().0),
            to: format!("<{uri}>"),
            callee: uri,
            sound,
            requests: AtomicU32::new(0),
            is_timed,
            caller,
            hold_changes: 0,
            transfer_target: None,
        };
        let (status, answer) = call.ask("INVITE", &call.session())?;
        ensure!(status == 200, "the call to {extension} got {status}");
        let to = header(&answer, "To").context("the answer has no To")?;
        to.clone_into(&mut call.to);
        call.follow(&answer);
        if call.caller.follows_contact {
            call.follow_contact(&answer)?;
        }
        call.send(&call.request("ACK", 1, ""))?;
        Ok(call)
    }

    /// Returns and resets the caller's longest audio gap; `None` if no audio ever arrived.
    pub fn take_audio_gap(&self) -> Option<Duration> {
        self.sound.as_ref()?.take_audio_gap()
    }

    fn follow(&self, message: &str) {
        if let Some(sound) = &self.sound {
            sound.follow(message);
        }
    }

    fn session(&self) -> String {
        let port = self.sound.as_ref().map_or(NO_AUDIO, RtpEndpoint::port);
        let origin = format!("o=- 1 {} ", self.hold_changes + 1);
        let direction = ["", "a=sendonly\r\n"][self.hold_changes as usize % 2];
        session(self.client, port).replacen("o=- 1 1 ", &origin, 1) + direction
    }

    /// Puts the call on hold, or resumes it. After a refusal it is as it was.
    pub fn toggle_hold(&mut self) -> Result<()> {
        self.hold_changes += 1;
        let answered = self
            .ask("INVITE", &self.session())
            .and_then(|(status, answer)| {
                ensure!(status == 200, "the re-INVITE got {status}");
                Ok(answer)
            });
        let answer = answered.inspect_err(|_| self.hold_changes += 1)?;
        self.follow(&answer);
        self.send(&self.request("ACK", self.requests.load(Ordering::Relaxed), ""))
    }

    /// Transfers the other party to `extension`, and leaves the call once that has answered.
    pub fn transfer(mut self, extension: &str) -> Result<()> {
        self.transfer_target = Some(extension.into());
        let transferred = self.ask("REFER", "").and_then(|(status, _)| {
            ensure!(status == 202, "the transfer got {status}");
            loop {
                let (message, from) = self.wait_for("NOTIFY", ANSWER_TIMEOUT)?;
                self.agree(&message, from, "")?;
                if message.contains("\r\n\r\nSIP/2.0 200") {
                    return Ok(());
                }
            }
        });
        // The other side may have ended the call first.
        self.hang_up().ok();
        transferred
    }

    /// Hangs up; fails if the call was already gone.
    pub fn hang_up(self) -> Result<()> {
        let (status, _) = self.ask("BYE", "")?;
        ensure!(
            status == 200,
            "the end of the call got {status}: it was lost before"
        );
        Ok(())
    }

    /// The value of a `Replaces` header that names this call to the PBX.
    pub fn replaces(&self) -> String {
        let tag = self.to.rsplit(";tag=").next().unwrap_or_default();
        format!("{};to-tag={tag};from-tag=caller", self.id)
    }

    /// Refreshes the session timer.
    pub fn refresh(&self) -> Result<()> {
        let (status, _) = self.ask("UPDATE", "")?;
        ensure!(status == 200, "the refresh got {status}");
        Ok(())
    }

    /// Sends a request without a body within the call, as trunks do to see that it still exists.
    pub fn keep_alive(&self, method: &str) -> Result<()> {
        let (status, _) = self.ask(method, "")?;
        ensure!(status == 200, "{method} got {status}");
        Ok(())
    }

    /// Sends a DTMF digit by SIP INFO.
    pub fn send_dtmf(&self, key: char) -> Result<()> {
        let body = format!("Signal={key}\r\nDuration=160\r\n");
        let (status, _) = self.ask("INFO", &body)?;
        ensure!(status == 200, "the key got {status}");
        Ok(())
    }

    /// Waits for a BYE, accepts it and returns it.
    pub fn wait_bye(self, limit: Duration) -> Result<String> {
        let (message, from) = self.wait_for("BYE", limit)?;
        self.agree(&message, from, "")?;
        Ok(message)
    }

    /// Accepts re-INVITEs until the other side ends the call, and returns its BYE. Hangs up and fails if nothing comes for `limit`.
    pub fn wait_end(mut self, limit: Duration) -> Result<String> {
        while let Ok((message, from)) = self.wait_for("INVITE or BYE", limit) {
            if message.starts_with("BYE ") {
                self.agree(&message, from, "")?;
                return Ok(message);
            }
            self.accept(&message, from)?;
        }
        self.hang_up()?;
        bail!("no BYE came within {limit:?}")
    }

    /// Waits for a re-INVITE that changes the media address and Contact, and accepts it.
    pub fn wait_reinvite(&mut self, limit: Duration) -> Result<()> {
        self.accept_reinvite(limit)?;
        self.wait_for("ACK", limit).map(drop)
    }

    /// Accepts re-INVITEs, acknowledged or not, until none has come for `quiet`.
    pub fn accept_reinvites(&mut self, quiet: Duration) {
        while self.accept_reinvite(quiet).is_ok() {}
    }

    fn accept_reinvite(&mut self, limit: Duration) -> Result<()> {
        let (message, from) = self.wait_for("INVITE", limit)?;
        self.accept(&message, from)
    }

    fn accept(&mut self, message: &str, from: SocketAddr) -> Result<()> {
        self.agree(message, from, &self.session())?;
        self.follow(message);
        self.follow_contact(message)
    }

    fn follow_contact(&mut self, message: &str) -> Result<()> {
        let contact = header(message, "Contact").context("the message has no Contact")?;
        contact
            .trim_matches(['<', '>'])
            .clone_into(&mut self.callee);
        let place = self.callee.rsplit('@').next().unwrap_or_default();
        self.target = place
            .trim_start_matches("sip:")
            .parse()
            .context("read the new Contact")?;
        Ok(())
    }

    fn wait_for(&self, method: &str, limit: Duration) -> Result<(String, SocketAddr)> {
        let deadline = Instant::now() + limit;
        let mut buffer = [0; 8192];
        while Instant::now() < deadline {
            let Ok((length, from)) = self.socket.recv_from(&mut buffer) else {
                continue;
            };
            let message = String::from_utf8_lossy(&buffer[..length]).into_owned();
            let is_wanted = method
                .split(" or ")
                .any(|one| message.split(' ').next() == Some(one));
            if is_wanted && header(&message, "Call-ID") == Some(&self.id) {
                return Ok((message, from));
            }
        }
        bail!("no {method} came within {limit:?}")
    }

    fn agree(&self, request: &str, from: SocketAddr, body: &str) -> Result<()> {
        let is_kept = |line: &&str| {
            let name = line.split(':').next().unwrap_or_default();
            ["Via", "From", "To", "Call-ID", "CSeq", "Record-Route"].contains(&name)
        };
        let kept = request.lines().filter(is_kept);
        let mut answer = kept.fold("SIP/2.0 200 OK\r\n".to_owned(), |text, line| {
            text + line + "\r\n"
        });
        if self.is_timed && request.starts_with("INVITE ") {
            write!(answer, "Require: timer\r\n{SESSION};refresher=uas\r\n")?;
        }
        self.describe(&mut answer, body);
        let sent = self.socket.send_to(answer.as_bytes(), from);
        sent.context("agree to what the other side asks").map(drop)
    }

    /// Sends a request, and retransmits it every half second until a final response arrives.
    fn ask(&self, method: &str, body: &str) -> Result<(u16, String)> {
        let number = self.requests.fetch_add(1, Ordering::Relaxed) + 1;
        let request = self.request(method, number, body);
        let deadline = Instant::now() + ANSWER_TIMEOUT;
        let mut buffer = [0; 8192];
        self.send(&request)?;
        while Instant::now() < deadline {
            let Ok(length) = self.socket.recv(&mut buffer) else {
                // An INVITE whose answer nobody awaits would keep the callee in a call for 32 s.
                if Instant::now() < deadline {
                    self.send(&request)?;
                }
                continue;
            };
            let message = String::from_utf8_lossy(&buffer[..length]).into_owned();
            let is_ended = message.starts_with("BYE ");
            ensure!(!is_ended, "the other side has ended the call: {message}");
            if let Some(status) = final_status(&message, &self.id, method) {
                return Ok((status, message));
            }
        }
        bail!(
            "{} did not answer {method} within {ANSWER_TIMEOUT:?}",
            self.target
        )
    }

    fn send(&self, text: &str) -> Result<()> {
        let sent = self.socket.send_to(text.as_bytes(), self.target);
        sent.with_context(|| format!("send to {}", self.target))
            .map(drop)
    }

    fn request(&self, method: &str, number: u32, body: &str) -> String {
        let Self {
            client,
            id,
            to,
            callee,
            caller: Caller {
                name, number: user, ..
            },
            ..
        } = self;
        let mut text = format!(
            "{method} {callee} SIP/2.0\r\n\
             Via: SIP/2.0/UDP {client};rport;branch=z9hG4bK-{id}-{method}-{number}\r\n\
             Max-Forwards: 70\r\n\
             From: {name}<sip:{user}@{client}>;tag=caller\r\n\
             To: {to}\r\n\
             Call-ID: {id}\r\n\
             CSeq: {number} {method}\r\n"
        );
        if self.is_timed && ["INVITE", "UPDATE"].contains(&method) {
            write!(text, "{SESSION};refresher=uac\r\n").expect("a text can grow");
        }
        if let Some(user) = &self.caller.diverted_from {
            write!(text, "Diversion: <sip:{user}@{client}>\r\n").expect("a text can grow");
        }
        if let Some(extension) = self.transfer_target.as_ref().filter(|_| method == "REFER") {
            write!(text, "Refer-To: <sip:{extension}@{}>\r\n", self.target.ip())
                .expect("a text can grow");
        }
        self.describe(&mut text, body);
        text
    }

    /// Appends the last headers and the body to a message.
    fn describe(&self, text: &mut String, body: &str) {
        let kind = match body {
            "" => "",
            key if key.starts_with("Signal=") => "Content-Type: application/dtmf-relay\r\n",
            _ => "Content-Type: application/sdp\r\n",
        };
        write!(
            text,
            "Contact: <sip:{}@{}>\r\n{kind}Content-Length: {}\r\n\r\n{body}",
            self.caller.contact,
            self.client,
            body.len()
        )
        .expect("a text can grow");
    }
}

/// The SIP status that a caller on `client` gets for a call that is not answered.
pub fn refused_status(
    namespace: &Path,
    client: Ipv4Addr,
    target: SocketAddrV4,
    extension: &str,
) -> Result<u16> {
    let error = match Call::begin(namespace, client, target, extension) {
        Ok(call) => {
            call.hang_up()?;
            bail!("{target} answered a call");
        }
        Err(error) => format!("{error:#}"),
    };
    let status = error.rsplit(' ').next().and_then(|word| word.parse().ok());
    status.with_context(|| format!("no status in: {error}"))
}

/// An SDP that receives audio on `port`.
pub(crate) fn session(client: SocketAddr, port: u16) -> String {
    let address = client.ip();
    format!(
        "v=0\r\no=- 1 1 IN IP4 {address}\r\ns=-\r\nc=IN IP4 {address}\r\nt=0 0\r\n\
         m=audio {port} RTP/AVP 0\r\na=rtpmap:0 PCMU/8000\r\n"
    )
}

/// The status of a final response to our `method`.
fn final_status(message: &str, id: &str, method: &str) -> Option<u16> {
    let status: u16 = message.strip_prefix("SIP/2.0 ")?.get(..3)?.parse().ok()?;
    let is_ours = header(message, "Call-ID") == Some(id)
        && header(message, "CSeq").is_some_and(|value| value.ends_with(method));
    (is_ours && status >= 200).then_some(status)
}

/// The value of a header.
pub(crate) fn header<'a>(message: &'a str, name: &str) -> Option<&'a str> {
    let mut lines = message.lines();
    lines.find_map(|line| line.strip_prefix(name)?.strip_prefix(": "))
}

#[cfg(test)]
mod tests {
    use super::*;

    const RINGING: &str =
        "SIP/2.0 180 Ringing\r\nCall-ID: x\r\nTo: <sip:1@h>;tag=t\r\nCSeq: 1 INVITE\r\n\r\n";

    #[test]
    fn only_a_final_answer_to_the_same_request_ends_waiting() {
        assert_eq!(final_status(RINGING, "x", "INVITE"), None);
        let answered = RINGING.replace("180 Ringing", "200 OK");
        assert_eq!(final_status(&answered, "x", "INVITE"), Some(200));
        assert_eq!(final_status(&answered, "y", "INVITE"), None);
        assert_eq!(final_status(&answered, "x", "BYE"), None);
        assert_eq!(header(&answered, "To"), Some("<sip:1@h>;tag=t"));
        assert_eq!(final_status("OPTIONS sip:h SIP/2.0\r\n", "x", "BYE"), None);
    }
}
