//! A folder that `cargo xtask dist` has written, outside the checkout, and a real registry to push it to: Debian's docker-registry.

use std::fs::{self, File};
use std::net::SocketAddrV4;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;
use tempfile::TempDir;

use crate::cluster::wait_until;
use crate::progress::output_of;
use crate::{clients, programs, tools};

const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A release of the programs under test.
#[derive(Debug)]
pub struct ReleaseFolder {
    /// The folder.
    pub path: PathBuf,
    /// What the command printed.
    pub output: String,
    home: TempDir,
}

/// A registry without TLS and without logins, until it is dropped.
#[derive(Debug)]
pub struct Registry {
    /// Where it listens.
    pub address: SocketAddrV4,
    server: Child,
    folder: TempDir,
}

/// `cargo xtask dist` on the programs under test.
pub fn dist() -> Result<Command> {
    let programs = programs::folder()?;
    let mut dist = Command::new(programs.join(programs::XTASK));
    dist.args(["dist", "--programs"]).arg(programs);
    Ok(dist)
}

impl ReleaseFolder {
    /// Runs [`dist`] with these further arguments.
    pub fn write(arguments: &[&str]) -> Result<Self> {
        let home = tempfile::tempdir().context("make a folder for the release")?;
        let path = home.path().join("pbx-ha release");
        let output = output_of(dist()?.arg("--out").arg(&path).args(arguments))?;
        Ok(Self { path, output, home })
    }

    /// A user's shell in the folder, with kubectl and helm, and without a Rust toolchain.
    pub fn shell(&self, script: &str) -> Result<Command> {
        let tools = tools::helm()?.with_file_name("");
        let mut shell = Command::new("bash");
        shell.args(["-e", "-o", "pipefail", "-c", script]);
        shell.current_dir(&self.path).env_clear();
        shell.env("HOME", self.home.path());
        shell.env("PATH", format!("{}:/usr/bin:/bin", tools.display()));
        Ok(shell)
    }

    /// Runs a script in [`Self::shell`], and returns what it printed.
    pub fn run(&self, script: &str) -> Result<String> {
        output_of(&mut self.shell(script)?)
    }
}

impl Registry {
    /// The program. Its package is only unpacked: installed, it would serve on every address from the next boot on.
    pub fn program() -> Result<PathBuf> {
        Ok(clients::debian("docker-registry")?.join("usr/bin/docker-registry"))
    }

    /// Starts one at `address`, whose port may be 0, and waits until it listens.
    pub fn start(address: SocketAddrV4) -> Result<Self> {
        let folder = tempfile::tempdir().context("make a folder for the registry")?;
        let settings = json!({
            "version": "0.1",
            "storage": { "filesystem": { "rootdirectory": folder.path().join("data") } },
            "http": { "addr": address.to_string() },
        });
        let file = folder.path().join("registry.yaml");
        fs::write(&file, settings.to_string()).context("write the registry's settings")?;
        let log = File::create(folder.path().join("log")).context("create the registry's log")?;
        let mut server = Command::new(Self::program()?);
        server.arg("serve").arg(file).stdout(log.try_clone()?);
        let server = server.stderr(log).spawn().context("start the registry")?;
        let mut registry = Self {
            address,
            server,
            folder,
        };
        wait_until("the registry to listen", START_TIMEOUT, || {
            let log = registry.log()?;
            ensure!(registry.server.try_wait()?.is_none(), "it ended: {log}");
            let said = log.split_once("listening on ");
            let Some((address, _)) = said.and_then(|(_, rest)| rest.split_once('"')) else {
                return Ok(false);
            };
            registry.address = address.parse()?;
            Ok(true)
        })?;
        Ok(registry)
    }

    /// Its log, with a line for each request.
    pub fn log(&self) -> Result<String> {
        fs::read_to_string(self.folder.path().join("log")).context("read the registry's log")
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        self.server.kill().ok();
        self.server.wait().ok();
    }
}
