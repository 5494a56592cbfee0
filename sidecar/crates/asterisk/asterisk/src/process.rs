//! Asterisk's process, as a server's other processes see it. In a pod it is in another namespace.

#![expect(
    clippy::disallowed_methods,
    reason = "only a number and names of files are read"
)]

use std::collections::BTreeSet;
use std::io::Read as _;
use std::os::unix::fs::OpenOptionsExt as _;

use rustix::fs::OFlags;

const PID_FILE: &str = "/run/asterisk/asterisk.pid";

/// The running Asterisk's pid.
pub fn pid() -> Option<i32> {
    // Root reads this too, and Asterisk could make it a pipe.
    let flags = (OFlags::NOFOLLOW | OFlags::NONBLOCK).bits().cast_signed();
    let file = std::fs::File::options()
        .read(true)
        .custom_flags(flags)
        .open(PID_FILE);
    let mut text = String::new();
    file.ok()?.take(16).read_to_string(&mut text).ok()?;
    let pid = text.trim().parse().ok()?;
    (std::fs::read(format!("/proc/{pid}/comm")).ok()? == b"asterisk\n").then_some(pid)
}

/// The names of its program, modules and libraries that an upgrade has replaced since it loaded them.
pub fn replaced_files() -> Vec<String> {
    let maps = pid().and_then(|pid| std::fs::read_to_string(format!("/proc/{pid}/maps")).ok());
    let lines = maps.iter().flat_map(|maps| maps.lines());
    let replaced = lines.filter_map(|line| line.strip_suffix(" (deleted)"));
    let code = replaced.filter(|line| line.contains(" r-xp ") && !line.contains("/memfd:"));
    let names: BTreeSet<_> = code.filter_map(|line| line.rsplit('/').next()).collect();
    names.into_iter().map(str::to_owned).collect()
}
