//! The services that the package brings, as one program for root. The name by which it is called chooses the service.
//!
//! | name | is | manual |
//! |---|---|---|
//! | `mariadb` | [`mariadb`]: a database that follows the role | docs/reference/mariadb.md |
//! | `gui` | [`gui`]: all that is particular to FreePBX and Issabel | docs/freepbx.md |
//! | `fwconsole` | [`gui::fwconsole`]: keeps FreePBX's own command from starting a second Asterisk | docs/freepbx.md |
//!
//! Both services obey the contract of docs/reference/services.md, so any command may be killed at any moment. [`system`] has what they share.
//!
//! Invariants:
//! - What becomes of two histories is a pure function, and the order of the steps is simulated with a crash after each.
//! - Root runs nothing that Asterisk's user can change, and reaches that user's files only as that user.
//! - MariaDB's root neither makes nor imports a dump.

mod gui;
mod mariadb;
mod migrate;
mod system;

use std::ffi::OsString;
use std::path::Path;
use std::process::ExitCode;

use anyhow::{Result, anyhow, ensure};
use rustix::fs::Mode;
use rustix::process::{geteuid, umask};

/// The arguments are none that the service knows.
#[derive(Debug)]
struct Usage(&'static str);

impl std::fmt::Display for Usage {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "usage: {}", self.0)
    }
}

impl std::error::Error for Usage {}

fn main() -> ExitCode {
    let mut words = std::env::args_os();
    let called = words.next().unwrap_or_default();
    let name = Path::new(&called).file_name().unwrap_or_default();
    let words: Vec<OsString> = words.collect();
    let texts: Vec<_> = words.iter().map(|it| it.to_string_lossy()).collect();
    let arguments: Vec<&str> = texts.iter().map(|it| &**it).collect();
    // For `gui`, 1 means that there is no GUI.
    let (result, failure_code) = match name.to_str() {
        Some("mariadb") => (as_root(0o077, || mariadb::run(&arguments)), 1),
        Some("gui") => (as_root(0o022, || gui::run(&arguments)), 2),
        Some("fwconsole") => (gui::fwconsole::run(&words), 1),
        _ if arguments == ["--version"] => {
            println!("pbx-service {}", env!("CARGO_PKG_VERSION"));
            return ExitCode::SUCCESS;
        }
        _ => (
            Err(anyhow!(Usage(
                "/usr/lib/pbx-ha/mariadb | /usr/lib/pbx-ha/gui"
            ))),
            2,
        ),
    };
    result.unwrap_or_else(|error| {
        system::say(&format!("{error:#}"));
        ExitCode::from(if error.is::<Usage>() { 2 } else { failure_code })
    })
}

fn as_root(mask: u32, service: impl FnOnce() -> Result<ExitCode>) -> Result<ExitCode> {
    ensure!(geteuid().is_root(), "run this as root");
    umask(Mode::from_raw_mode(mask));
    std::env::set_current_dir("/")?;
    service()
}
