//! A scratch MariaDB with this server's settings, in which a dump is imported before any data is replaced by it.

use std::fs::File;
use std::os::unix::fs::chown;
use std::process::{Child, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};

use super::connection::Connection;
use super::import::{self, Purpose};
use crate::system::{self, Account, with_progress};

/// MariaDB's user may not enter the folder of the dumps.
pub const FOLDER: &str = "/var/lib/pbx-ha-mariadb-trial";
pub const SOCKET: &str = "/var/lib/pbx-ha-mariadb-trial/socket";
/// Its system tables and its logs.
pub const EMPTY_SIZE_MB: u64 = 100;
const USER: &str = "mysql";
const START_TIMEOUT: Duration = Duration::from_mins(2);
/// Each would otherwise be shared with the real server, if its files set it.
const FOLDER_OPTIONS: [&str; 6] = [
    "datadir",
    // A server deletes the temporary tables there when it starts.
    "tmpdir",
    "innodb-data-home-dir",
    "innodb-log-group-home-dir",
    "innodb-undo-directory",
    "aria-log-dir-path",
];
const OPTIONS: [&str; 16] = [
    // It has no tables of time zones, and would not start with a named one.
    "--default-time-zone=SYSTEM",
    "--skip-networking",
    "--skip-log-bin",
    "--skip-general-log",
    "--skip-slow-query-log",
    "--skip-innodb-doublewrite",
    "--skip-read-only",
    "--extra-port=0",
    "--init-connect=",
    "--event-scheduler=OFF",
    "--innodb-data-file-path=ibdata1:12M:autoextend",
    "--innodb-temp-data-file-path=ibtmp1:12M:autoextend",
    "--innodb-buffer-pool-size=128M",
    "--innodb-log-file-size=32M",
    "--innodb-flush-log-at-trx-commit=0",
    "--max-allowed-packet=1G",
];

/// Runs until it is dropped.
pub struct Trial(Child);

impl Trial {
    /// A server that has imported `dump`.
    pub fn of(purpose: Purpose, dump: &File) -> Result<Self> {
        with_progress("trying the dump in a scratch server", || {
            let trial = Self::start()
                .with_context(|| format!("a scratch MariaDB does not start in {FOLDER}"))?;
            import::import(purpose, dump).context("the dump does not import")?;
            Ok(trial)
        })
    }

    fn start() -> Result<Self> {
        let user = Account::named(USER)?;
        system::remove(FOLDER)?;
        system::make_folder(FOLDER, 0o700)?;
        chown(FOLDER, Some(user.uid), Some(user.gid))?;
        let mut options = Vec::from(FOLDER_OPTIONS.map(|it| format!("--{it}={FOLDER}")));
        options
            .extend(["socket", "pid-file", "log-error"].map(|it| format!("--{it}={FOLDER}/{it}")));
        options.extend(OPTIONS.map(String::from));
        let mut install = system::command_as(USER, "mariadb-install-db");
        install.args([
            "--skip-test-db",
            "--skip-name-resolve",
            "--auth-root-authentication-method=socket",
        ]);
        system::output_of(install.args(&options)).with_context(last_error)?;
        let mut server = system::command_as(USER, "/usr/sbin/mariadbd");
        let server = server
            .args(&options)
            .stdout(Stdio::null())
            .stderr(Stdio::null());
        let (mut trial, began) = (Self(server.spawn()?), Instant::now());
        while Connection::at(SOCKET, Some(START_TIMEOUT)).is_err() {
            if trial.0.try_wait()?.is_some() || began.elapsed() > START_TIMEOUT {
                bail!(last_error());
            }
            sleep(Duration::from_millis(50));
        }
        Ok(trial)
    }
}

fn last_error() -> String {
    let log =
        system::output_of(system::command_as(USER, "cat").arg(format!("{FOLDER}/log-error.err")));
    let log = String::from_utf8_lossy(&log.unwrap_or_default()).into_owned();
    let error = log.lines().find(|it| it.contains("[ERROR]"));
    error
        .unwrap_or("see that AppArmor or SELinux let MariaDB write there")
        .to_owned()
}

impl Drop for Trial {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
        let _ = system::remove(FOLDER);
    }
}
