//! The rules of the fence in the kernel: a netlink socket that reads them, without any lock, and `nft` for loading them, which is rare and
//! waits for the nftables lock. A renewal changes no rule: see `renewal.rs`.

use std::io::{Read, Write};
use std::os::unix::process::ExitStatusExt;
use std::process::{Command, ExitStatus, Stdio};
use std::time::{Duration, Instant};

use rustix::fd::OwnedFd;
use rustix::io::Errno;
use rustix::net::netlink::{NETFILTER, SocketAddrNetlink};
use rustix::net::{
    AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, bind, recv, send, socket_with,
};
use thiserror::Error;

use pbx_crds::Reason;

use super::netlink::{self, Answer, Family};

/// `nft` took 6 to 10 ms here.
const LOAD_TIMEOUT: Duration = Duration::from_secs(5);
const MAX_STDERR_BYTES: u64 = 2000;

/// Why a fence operation failed.
#[derive(Debug, Error)]
pub enum FenceError {
    /// No socket of nftables.
    #[error("cannot open a netlink socket of nftables: the sidecar needs CAP_NET_ADMIN")]
    Open(#[source] Errno),
    /// A netlink request or its answer failed.
    #[error("cannot talk to nftables")]
    Netlink(#[source] Errno),
    /// A table is gone, or may not be read.
    #[error("nftables refused: {0}")]
    Refused(Errno),
    /// The loopback device is down, or another tool's rules drop its traffic.
    #[error(
        "cannot speak to the fence's rules over the loopback device: it must be up, and no other rule may drop what it carries"
    )]
    Renew(#[source] std::io::Error),
    /// The rules are loaded but do not react to requests.
    #[error(
        "the fence's rules do not obey: its kernel lacks hooks for what leaves (CONFIG_NETFILTER_EGRESS)"
    )]
    RulesIneffective,
    /// `nft` cannot be started.
    #[error("cannot start nft: install the package nftables")]
    Start(#[source] std::io::Error),
    /// `nft` refused the rules.
    #[error("nft refused the rules of the fence: {stderr}")]
    Load {
        /// Its first lines.
        stderr: String,
    },
    /// `nft` crashed, or was killed.
    #[error(
        "nft ended with {0}: an old nft crashes beside the sets of a newer one, so upgrade the package nftables"
    )]
    Signal(ExitStatus),
    /// `nft` did not end.
    #[error("nft did not end within {LOAD_TIMEOUT:?}")]
    LoadTimedOut,
}

impl FenceError {
    /// A stable name.
    pub fn reason(&self) -> Reason {
        match self {
            Self::Open(_) => Reason::FenceNotAllowed,
            Self::Netlink(_) => Reason::FenceUnreachable,
            Self::Refused(_) => Reason::FenceChanged,
            Self::Renew(_) | Self::RulesIneffective => Reason::FenceNotRenewed,
            Self::Start(_) | Self::Load { .. } | Self::Signal(_) | Self::LoadTimedOut => {
                Reason::FenceNotLoaded
            }
        }
    }
}

/// Reads the rules of one fence.
#[derive(Debug)]
pub struct NftablesReader {
    socket: OwnedFd,
    table: String,
    sequence: u32,
    buffer: Vec<u8>,
}

impl NftablesReader {
    /// Opens the socket, for the network namespace of this thread.
    pub fn open(table: &str) -> Result<Self, FenceError> {
        let socket = socket_with(
            AddressFamily::NETLINK,
            SocketType::RAW,
            SocketFlags::CLOEXEC,
            Some(NETFILTER),
        )
        .map_err(FenceError::Open)?;
        bind(&socket, &SocketAddrNetlink::new(0, 0)).map_err(FenceError::Open)?;
        Ok(Self {
            socket,
            table: table.to_owned(),
            sequence: 1,
            buffer: vec![0; 32_768],
        })
    }

    /// The nftables generation of this network namespace, which changes with every rule change by any tool. Never zero.
    pub fn generation(&mut self) -> Result<u32, FenceError> {
        let objects = self.query(&netlink::read_generation(self.sequence))?;
        let number = objects
            .iter()
            .find_map(|object| netlink::generation_of(object));
        number.ok_or(FenceError::Refused(Errno::NODATA))
    }

    /// The nftables generation, and this fence's [fingerprint](Self::fingerprint) at that generation.
    pub fn snapshot(&mut self) -> Result<(u32, Vec<u8>), FenceError> {
        // Read before the rules, so that a concurrent change shows as a newer generation.
        let number = self.generation()?;
        Ok((number, self.fingerprint()?))
    }

    /// Whether the tables that can drop the active's packets certainly have no rules.
    pub fn is_empty(&mut self) -> bool {
        [Family::Inet, Family::Netdev].into_iter().all(|family| {
            let rules = self.query(&netlink::read_rules(family, &self.table, self.sequence));
            rules.is_ok_and(|rules| rules.is_empty())
        })
    }

    /// The current tables and rules, for comparison with those loaded. Sets and their elements are left out.
    fn fingerprint(&mut self) -> Result<Vec<u8>, FenceError> {
        let mut bytes = Vec::new();
        for family in Family::ALL {
            let table = netlink::read_table(family, &self.table, self.sequence);
            match self.query(&table) {
                // Not every kernel knows tables for ARP.
                Err(FenceError::Refused(Errno::NOENT)) if family == Family::Arp => continue,
                found => bytes.extend(found?.concat()),
            }
            let rules = netlink::read_rules(family, &self.table, self.sequence);
            bytes.extend(self.query(&rules)?.concat());
        }
        Ok(bytes)
    }

    /// Sends, and reads the answer, which the kernel has written by then; returns the objects that came.
    fn query(&mut self, request: &[u8]) -> Result<Vec<Vec<u8>>, FenceError> {
        let expected_sequence = self.sequence;
        self.sequence = expected_sequence.wrapping_add(1);
        send(&self.socket, request, SendFlags::empty()).map_err(FenceError::Netlink)?;
        let mut objects = Vec::new();
        loop {
            let (received, _) = recv(&self.socket, &mut self.buffer[..], RecvFlags::DONTWAIT)
                .map_err(FenceError::Netlink)?;
            for (sequence, answer) in netlink::answers(&self.buffer[..received]) {
                match answer {
                    // A leftover answer to an abandoned request.
                    _ if sequence != expected_sequence => {}
                    Answer::Object(object) => objects.push(object.to_vec()),
                    Answer::Done | Answer::Result(0) => return Ok(objects),
                    Answer::Result(error) => {
                        return Err(FenceError::Refused(Errno::from_raw_os_error(-error)));
                    }
                }
            }
        }
    }
}

/// Loads `rules`, which make `table` of `family` and name nothing that they do not declare.
///
/// nft first reads the sets of all tables, and 1.0.6 (Debian 12) crashes on those of 1.1.3 or later. If the last command lists a table, it reads only that
/// table. No manual promises this, so it is only the second attempt.
pub fn load(rules: &str, family: &str, table: &str) -> Result<(), FenceError> {
    match run(rules) {
        Err(crash @ FenceError::Signal(_)) => {
            if run(&format!("{rules}list table {family} {table}\n")).is_err() {
                return Err(crash);
            }
            tracing::warn!(error = %crash, "the fence's rules were loaded at the second attempt");
            Ok(())
        }
        ended => ended,
    }
}

/// Gives these commands to `nft`: all of them or none take effect.
pub fn run(commands: &str) -> Result<(), FenceError> {
    run_with(&[], commands)
}

/// Has nft and the kernel judge `commands`, and changes nothing.
pub fn check(commands: &str) -> Result<(), FenceError> {
    run_with(&["--check"], commands)
}

fn run_with(options: &[&str], commands: &str) -> Result<(), FenceError> {
    let mut nft = Command::new("nft")
        .args(options)
        .args(["-f", "-"])
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .spawn()
        .map_err(FenceError::Start)?;
    let mut input = nft.stdin.take().expect("its input was asked for");
    // An nft that ended early says why below.
    let _ = input.write_all(commands.as_bytes());
    drop(input);
    let deadline = Instant::now() + LOAD_TIMEOUT;
    let status = loop {
        if let Some(status) = nft.try_wait().map_err(FenceError::Start)? {
            break status;
        }
        if Instant::now() > deadline {
            let _ = nft.kill();
            let _ = nft.wait();
            return Err(FenceError::LoadTimedOut);
        }
        std::thread::sleep(Duration::from_millis(1));
    };
    if status.success() {
        return Ok(());
    }
    if status.signal().is_some() {
        return Err(FenceError::Signal(status));
    }
    let mut stderr = String::new();
    if let Some(errors) = nft.stderr.take() {
        let _ = errors.take(MAX_STDERR_BYTES).read_to_string(&mut stderr);
    }
    Err(FenceError::Load {
        stderr: stderr.lines().take(3).collect::<Vec<_>>().join(" "),
    })
}
