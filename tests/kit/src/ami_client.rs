//! A minimal AMI client for tests and benchmarks: requests are built in advance, and responses are parsed no further than needed.

use std::io::{Read, Write};
use std::net::{SocketAddrV4, TcpStream};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

/// The password of every AMI user.
pub const SECRET: &str = "s3cret";
/// Connect and read timeout.
const TIMEOUT: Duration = Duration::from_secs(20);
const MESSAGE_END: &[u8] = b"\r\n\r\n";

/// An AMI endpoint.
#[derive(Clone, Copy, Debug)]
pub struct AmiEndpoint {
    /// The address to connect to.
    pub address: SocketAddrV4,
    /// The user to log in as.
    pub user: &'static str,
}

/// A connection that is logged in.
#[derive(Debug)]
pub struct Client {
    stream: TcpStream,
    buffer: Vec<u8>,
}

impl Client {
    /// Logs in without events.
    pub fn connect(endpoint: AmiEndpoint) -> Result<Self> {
        Self::connect_with(endpoint, "off")
    }

    /// Logs in and subscribes to the event classes in `events`.
    pub fn connect_with(endpoint: AmiEndpoint, events: &str) -> Result<Self> {
        let address = std::net::SocketAddr::V4(endpoint.address);
        let stream = TcpStream::connect_timeout(&address, TIMEOUT)
            .with_context(|| format!("connect to {}", endpoint.address))?;
        stream.set_nodelay(true).context("set up the connection")?;
        stream
            .set_read_timeout(Some(TIMEOUT))
            .context("set up the connection")?;
        let mut client = Self {
            stream,
            buffer: Vec::new(),
        };
        client.banner()?;
        let answer = client.request(
            "Login",
            &[
                ("Username", endpoint.user),
                ("Secret", SECRET),
                ("Events", events),
            ],
        )?;
        ensure!(answer.contains("Success"), "login refused: {answer}");
        Ok(client)
    }

    fn banner(&mut self) -> Result<()> {
        while memchr::memchr(b'\n', &self.buffer).is_none() {
            self.read_more()?;
        }
        let end = memchr::memchr(b'\n', &self.buffer).context("no banner")?;
        self.buffer.drain(..=end);
        Ok(())
    }

    /// The underlying TCP stream.
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Sends an action and returns its response with all entries of its list, skipping unrelated events.
    pub fn request(&mut self, action: &str, headers: &[(&str, &str)]) -> Result<String> {
        self.write(action_text(action, headers).as_bytes())?;
        let mut answer = String::new();
        let mut is_list = false;
        loop {
            let message = self.message()?;
            if answer.is_empty() && !message.starts_with("Response: ") {
                continue;
            }
            let is_own = answer.is_empty() || message.contains("\r\nActionID: own\r\n");
            if is_own {
                is_list |= message.contains("\r\nEventList: start\r\n");
                answer.push_str(&message);
            }
            if !is_list || (is_own && message.contains("\r\nEventList: Complete\r\n")) {
                return Ok(answer);
            }
        }
    }

    /// Waits for an event that contains all of `parts`.
    pub fn wait_event(&mut self, parts: &[&str]) -> Result<String> {
        loop {
            let message = self
                .message()
                .with_context(|| format!("wait for an event with {parts:?}"))?;
            if parts.iter().all(|part| message.contains(part)) {
                return Ok(message);
            }
        }
    }

    /// The next message.
    pub fn message(&mut self) -> Result<String> {
        loop {
            if let Some(at) = memchr::memmem::find(&self.buffer, MESSAGE_END) {
                let message = self.buffer.drain(..at + MESSAGE_END.len()).collect();
                return String::from_utf8(message).context("read a message as text");
            }
            self.read_more()?;
        }
    }

    /// Writes bytes as they are.
    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.stream.write_all(bytes).context("write to the manager")
    }

    fn read_more(&mut self) -> Result<()> {
        let mut bytes = [0; 16 << 10];
        match self
            .stream
            .read(&mut bytes)
            .context("read from the manager")?
        {
            0 => bail!("the manager closed the connection"),
            count => self.buffer.extend_from_slice(&bytes[..count]),
        }
        Ok(())
    }
}

/// Serializes an action with the `ActionID` `own`.
pub fn action_text(action: &str, headers: &[(&str, &str)]) -> String {
    let mut text = format!("Action: {action}\r\nActionID: own\r\n");
    for (name, value) in headers {
        text.extend([name, ": ", value, "\r\n"]);
    }
    text.push_str("\r\n");
    text
}

/// Counts messages in a stream of bytes, split anywhere.
#[derive(Debug, Default)]
pub struct MessageCounter {
    /// Complete messages seen so far.
    pub messages: usize,
    tail: Vec<u8>,
}

impl MessageCounter {
    /// Takes bytes as they arrive.
    pub fn push(&mut self, bytes: &[u8]) {
        self.tail.extend_from_slice(bytes);
        let ends = memchr::memmem::find_iter(&self.tail, MESSAGE_END).count();
        let last = memchr::memmem::rfind(&self.tail, MESSAGE_END);
        self.messages += ends;
        if let Some(last) = last {
            self.tail.drain(..last + MESSAGE_END.len());
        }
    }
}
