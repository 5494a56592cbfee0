//! A fresh Debian server in namespaces, with systemd, dpkg and Debian's Asterisk, and without pbx-ha. `tests/assets/systemd_server.sh` boots it.

use std::fs;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use pbx_crds::names::HTTP_PORT;
use pbx_crds::report::Report;
use tempfile::TempDir;

use crate::call::Call;
use crate::cluster::wait_until;
use crate::images::Profile;
use crate::netns::Host;
use crate::progress::{Step, output_of};
use crate::test_cluster::repository;
use crate::tools::{cached, log_path};
use crate::{asterisk_chroot, deb, http, programs};

/// For all that such a server does.
pub const TIMEOUT: Duration = Duration::from_mins(1);
/// `$1` is Asterisk's root file system.
const INSTALL: &str = "mkdir upper work root
    mount -t overlay overlay -o lowerdir=\"$1\",upperdir=upper,workdir=work root
    mount -t proc proc root/proc
    chroot root sh -ec 'apt-get update; apt-get install -y --no-install-recommends iproute2 nftables procps systemd; apt-get clean'
    rm root/usr/sbin/policy-rc.d root/var/lib/apt/lists/*_*";

/// Runs until it is dropped.
pub struct Server {
    machine: Child,
    folder: TempDir,
    /// Its network namespace.
    pub host: Host,
}

/// What a server has beyond Asterisk's root file system, as a layer of overlayfs; made when missing.
pub fn layer() -> Result<PathBuf> {
    let rootfs = asterisk_chroot::rootfs()?;
    let name = rootfs.file_name().unwrap_or_default().display();
    cached(&format!("systemd-1-{name}"), |scratch| {
        let step = Step::begin("systemd for the tests' servers, once", "20 to 40 s");
        step.run(
            Command::new("unshare")
                .args(["--mount", "sh", "-ec", INSTALL, "sh"])
                .arg(&rootfs)
                .current_dir(scratch)
                .env("DEBIAN_FRONTEND", "noninteractive"),
            &log_path("systemd-layer")?,
        )?;
        step.done();
        Ok(scratch.join("upper"))
    })
}

/// Builds the package of the programs under test into `folder`.
pub fn package(folder: &Path) -> Result<PathBuf> {
    let architecture = output_of(Command::new("dpkg").arg("--print-architecture"))?;
    deb::build(
        &programs::folder(Profile::Local)?,
        architecture.trim(),
        &repository().join("NOTICE"),
        folder,
    )
}

impl Server {
    /// Asterisk is installed, but not started.
    pub fn boot(host: &Host) -> Result<Self> {
        let folder = tempfile::tempdir().context("create the server's folder")?;
        let (layer, rootfs) = (layer()?, asterisk_chroot::rootfs()?);
        let mut boot = host.command("unshare");
        boot.args(["--mount", "bash"])
            .arg(repository().join("tests/assets/systemd_server.sh"))
            .arg(folder.path())
            .arg(format!("{}:{}", layer.display(), rootfs.display()));
        let server = Self {
            machine: boot.stdin(Stdio::piped()).spawn().context("boot")?,
            folder,
            host: host.clone(),
        };
        // The file distinguishes the server's root from this machine's, which its first process has for a moment.
        wait_until("systemd", TIMEOUT, || {
            let is_up = "test -e /etc/pbxha-test-server && systemctl is-system-running";
            Ok(server.run(is_up).is_ok())
        })?;
        Ok(server)
    }

    /// Runs a script as root, in /root.
    pub fn run(&self, script: &str) -> Result<String> {
        output_of(
            Command::new("nsenter")
                .args(["--all", "--root", "--wd", "--target", &self.pid()?])
                .args(["env", "-i", "-C", "/root", "PATH=/usr/sbin:/usr/bin"])
                .args(["bash", "-ec", script]),
        )
    }

    /// Where this machine sees a file of the server's /root.
    pub fn home(&self, name: &str) -> Result<PathBuf> {
        Ok(format!("/proc/{}/root/root/{name}", self.pid()?).into())
    }

    /// Copies a file into the server's /root.
    pub fn receive(&self, file: &Path) -> Result<()> {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        fs::copy(file, self.home(&name)?).with_context(|| format!("copy {name}"))?;
        Ok(())
    }

    /// What its sidecar says, if it answers.
    pub fn report(&self) -> Option<Report> {
        let address = SocketAddrV4::new(self.host.address, HTTP_PORT);
        serde_json::from_str(&http::get(&self.host.path(), address, "/status").ok()?).ok()
    }

    fn pid(&self) -> Result<String> {
        let text = fs::read_to_string(self.folder.path().join("pid"))?;
        let pid = text.strip_suffix('\n').context("it has not booted yet")?;
        Ok(pid.to_owned())
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let log = self.run("journalctl --no-pager --lines 40 --unit pbx-ha-sidecar");
            eprintln!("{}: {}", self.host.namespace, log.unwrap_or_default());
        }
        // Waiting closes its input, which ends it.
        self.machine.wait().ok();
    }
}

/// Waits until the server at index `active` serves and the other is ready, and has a call to extension 100 at `vip` answered.
pub fn wait_healthy(
    servers: [&Server; 2],
    active: usize,
    client: &Host,
    vip: SocketAddrV4,
) -> Result<()> {
    wait_until("an active and a standby", TIMEOUT, || {
        let reports = servers.map(|server| server.report().filter(|report| report.ready));
        let is_serving = |report: &Report| report.detail == "Serving";
        Ok(reports[1 - active].is_some() && reports[active].as_ref().is_some_and(is_serving))
    })?;
    Call::begin(&client.path(), client.address, vip, "100")?.hang_up()
}
