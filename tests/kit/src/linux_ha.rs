//! Clients of Linux-HA Heartbeat and of HAAst: Debian's `cl_status` and `api_test`, a C program linked with libhbclient, a Python
//! program written from HAAst's description. Heartbeat's socket is where the library looks, in a mount namespace of the client's own.

use std::io::{BufRead, BufReader, Write};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Command, Stdio};
use std::sync::mpsc::{Receiver, RecvTimeoutError, channel};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use serde_json::Value;

use crate::clients::asset;
use crate::packages::{self, PackageSet};
use crate::progress::{Step, output_of};
use crate::tools::{cached, log_path};

/// The clients' packages and the tools to build the C client.
pub const CLIENTS: PackageSet = PackageSet {
    purpose: "clients of Heartbeat and HAAst",
    packages: &[
        "cluster-glue-dev",
        "gcc",
        "heartbeat",
        "libc6-dev",
        "libglib2.0-dev",
        "libheartbeat2-dev",
        "libplumb2-dev",
        "pkg-config",
        "python3-minimal",
        "socat",
        "util-linux",
    ],
};
/// Debian's test of the client interface; it never ends by itself.
pub const API_TEST: &str = "/usr/libexec/heartbeat/api_test";
/// Gives up the role when another node's ipfail reports better connectivity.
pub const IPFAIL: &str = "/usr/libexec/heartbeat/ipfail";
/// Gives the role away; it writes to the FIFO that `HA_FIFO` names.
pub const HB_STANDBY: &str = "/usr/share/heartbeat/hb_standby";
/// The counterpart of `HB_STANDBY`: takes the role.
pub const HB_TAKEOVER: &str = "/usr/share/heartbeat/hb_takeover";
/// Part of the cache key. Change it whenever the C client changes.
const VERSION: &str = "3";
const WAIT_TIMEOUT: Duration = Duration::from_secs(20);
/// The time limit that ends a hung client; longer than any test needs.
const LIFETIME: Duration = Duration::from_mins(1);
/// Gives the client a private `/run`, leaving the machine's untouched.
const PRIVATE_RUN_SCRIPT: &str =
    "mount -t tmpfs run /run && ln -s \"$0\" /run/heartbeat && exec timeout \"$@\"";

/// Installs any missing client packages.
pub fn ensure() -> Result<()> {
    packages::ensure(&[CLIENTS])
}

/// Makes `command` (such as `ip netns exec`, or nothing but `unshare`) run a client for which `folder` is `/run/heartbeat`.
pub fn with_socket(command: &mut Command, folder: &Path, client: &[&str]) {
    with_socket_for(LIFETIME, command, folder, client);
}

/// Like `with_socket`, with `lifetime` as the client's time limit.
pub fn with_socket_for(lifetime: Duration, command: &mut Command, folder: &Path, client: &[&str]) {
    command
        .args(["-m", "sh", "-c", PRIVATE_RUN_SCRIPT])
        .arg(folder)
        .arg(lifetime.as_secs().to_string())
        .args(client);
}

/// Runs a client to completion and returns its exit code and stdout.
pub fn exit_code_and_stdout(command: &mut Command) -> Result<(i32, String)> {
    let output = command.output().context("run a client")?;
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    Ok((output.status.code().unwrap_or(-1), text))
}

/// Our C program, compiled once.
pub fn compile_c_client() -> Result<PathBuf> {
    let folder = cached(&format!("heartbeat-client-{VERSION}"), |scratch| {
        let step = Step::begin("Heartbeat's C client", "2 s");
        let flags = output_of(Command::new("pkg-config").args(["--cflags", "--libs", "glib-2.0"]))?;
        let mut gcc = Command::new("gcc");
        gcc.args([crate::packages::C23, "-Wall", "-Werror", "-O1", "-o"])
            .arg(scratch.join("heartbeat_client"))
            .arg(asset("heartbeat_client.c"))
            .arg("-I/usr/include/heartbeat")
            .args(flags.split_whitespace())
            .args(["-lhbclient", "-lplumb"]);
        step.run(&mut gcc, &log_path("heartbeat-client")?)?;
        step.done();
        Ok(scratch.to_owned())
    })?;
    Ok(folder.join("heartbeat_client"))
}

/// Asks HAAst's socket with the Python client: `command`, then its `key=value` pairs.
pub fn ask_haast(socket: &Path, arguments: &[&str]) -> Result<Value> {
    ask_haast_at(&socket.to_string_lossy(), arguments)
}

/// Like `ask_haast`, over TLS. `ca_file` is the CA of the listener's certificate, which is issued for its IP address.
pub fn ask_haast_over_tls(
    address: SocketAddr,
    ca_file: &Path,
    arguments: &[&str],
) -> Result<Value> {
    ask_haast_at(&format!("{address}:{}", ca_file.display()), arguments)
}

fn ask_haast_at(target: &str, arguments: &[&str]) -> Result<Value> {
    let mut client = Command::new("python3");
    client.arg(asset("haast_client.py")).arg(target);
    let text = output_of(client.args(arguments))?;
    serde_json::from_str(&text).with_context(|| format!("read the client's answer {text}"))
}

/// Our C program, running.
pub struct Client {
    child: Child,
    input: ChildStdin,
    lines: Receiver<(Instant, String)>,
    seen: Vec<String>,
}

impl Client {
    /// Starts the client and waits until it is ready or refused.
    pub fn start(command: &mut Command) -> Result<Self> {
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.context("start a client of Heartbeat")?;
        let output = BufReader::new(child.stdout.take().context("the output is a pipe")?);
        let input = child.stdin.take().context("the input is a pipe")?;
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in output.lines().map_while(Result::ok) {
                if sender.send((Instant::now(), line)).is_err() {
                    return;
                }
            }
        });
        let mut client = Self {
            child,
            input,
            lines,
            seen: Vec::new(),
        };
        client.wait_for(&["ready", "refused"])?;
        Ok(client)
    }

    /// Sends the client a command; see the header of `heartbeat_client.c`.
    pub fn send_command(&mut self, line: &str) -> Result<()> {
        writeln!(self.input, "{line}").context("write to the Heartbeat client")
    }

    /// Waits for a line that starts with `prefix`.
    pub fn expect(&mut self, prefix: &str) -> Result<String> {
        Ok(self.wait_for(&[prefix])?.1)
    }

    /// Like `expect`, and also returns the line's arrival time.
    pub fn expect_at(&mut self, prefix: &str) -> Result<(Instant, String)> {
        self.wait_for(&[prefix])
    }

    /// The client's output up to the last awaited line.
    pub fn seen(&self) -> &[String] {
        &self.seen
    }

    fn wait_for(&mut self, prefixes: &[&str]) -> Result<(Instant, String)> {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        loop {
            let remaining = deadline.saturating_duration_since(Instant::now());
            match self.lines.recv_timeout(remaining) {
                Ok((at, line)) => {
                    self.seen.push(line.clone());
                    if prefixes.iter().any(|prefix| line.starts_with(prefix)) {
                        return Ok((at, line));
                    }
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => {
                    bail!("no {prefixes:?} after {:#?}", self.seen)
                }
            }
        }
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        // The client may have exited already.
        self.child.kill().ok();
        self.child.wait().ok();
    }
}
