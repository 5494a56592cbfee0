//! The ports on which an Asterisk listens.

use std::process::Command;

use anyhow::Result;

use crate::progress::output_of;

/// The expected listeners when the user's files configure only SIP: SIP itself, and AMI and ARI for the sidecar.
pub const SIP_ONLY: [&str; 3] = [
    "tcp 127.0.0.1:15038",
    "tcp 127.0.0.1:15088",
    "udp 0.0.0.0:5060",
];
/// Linux's first ephemeral port. Asterisk has such UDP sockets as a client of DNS and HEP.
const EPHEMERAL: u16 = 32768;

/// The listening sockets of a process in its network namespace, sorted.
pub fn listeners(pid: u32) -> Result<Vec<String>> {
    let mut ss = Command::new("nsenter");
    let sockets = output_of(ss.args(["--net", "--target", &pid.to_string(), "ss", "-Hlntup"]))?;
    let owner = format!("pid={pid},");
    let mut found = Vec::new();
    for line in sockets.lines().filter(|line| line.contains(&owner)) {
        let fields: Vec<&str> = line.split_whitespace().collect();
        let (protocol, address) = (fields[0], fields[4]);
        let port: u16 = address.rsplit(':').next().unwrap_or_default().parse()?;
        if protocol == "tcp" || port < EPHEMERAL {
            found.push(format!("{protocol} {address}"));
        }
    }
    found.sort();
    Ok(found)
}
