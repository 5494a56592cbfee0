//! A fresh Debian server in namespaces, with systemd, dpkg and Debian's Asterisk, and without pbx-ha. `tests/assets/systemd_server.sh` boots it.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::SocketAddrV4;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use pbx_crds::report::Report;
use tempfile::TempDir;

use crate::call::Call;
use crate::cluster::wait_until;
use crate::netns::Host;
use crate::progress::{Step, output_of};
use crate::test_cluster::repository;
use crate::tools::{cached, log_path};
use crate::{asterisk_chroot, deb, http, programs};

/// For all that such a server does.
pub const TIMEOUT: Duration = Duration::from_mins(1);
/// What the installation of these packages does on a real server.
pub const START_PACKAGES: &str = "systemctl enable --now cron mariadb";
/// `$1` is Asterisk's root file system.
const INSTALL: &str = "mkdir upper work root
    mount -t overlay overlay -o lowerdir=\"$1\",upperdir=upper,workdir=work root
    mount -t proc proc root/proc
    chroot root sh -ec 'apt-get update; apt-get install -y --no-install-recommends cron iproute2 mariadb-server nftables odbc-mariadb openssl php-cli procps systemd; apt-get clean'
    rm root/usr/sbin/policy-rc.d root/var/lib/apt/lists/*_*";

/// Runs until it is dropped.
pub struct Server {
    machine: Child,
    /// Copies the journal into `folder`, while the server is on.
    journal: Mutex<Option<Child>>,
    folder: TempDir,
    /// Its network namespace.
    pub host: Host,
}

/// What a server has beyond Asterisk's root file system, as a layer of overlayfs; made when missing.
pub fn layer() -> Result<PathBuf> {
    let rootfs = asterisk_chroot::rootfs()?;
    let name = rootfs.file_name().unwrap_or_default().display();
    cached(&format!("systemd-3-{name}"), |scratch| {
        let step = Step::begin(
            "systemd and MariaDB for the tests' servers, once",
            "30 to 60 s",
        );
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
        &programs::folder()?,
        architecture.trim(),
        &repository().join("NOTICE"),
        None,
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
            journal: Mutex::default(),
            folder,
            host: host.clone(),
        };
        server.power_on()?;
        Ok(server)
    }

    /// Boots it from its disk, unless it is on.
    pub fn power_on(&self) -> Result<()> {
        let mut journal = self.journal.lock().unwrap_or_else(PoisonError::into_inner);
        if journal.is_some() {
            return Ok(());
        }
        // overlayfs would mount it read-only, and stay so.
        self.run_on_disk("echo > room; rm room")
            .context("the disk is full")?;
        self.host.heal()?;
        self.toggle_power()?;
        let booted = wait_until("systemd", TIMEOUT, || {
            Ok(self.run("systemctl is-active systemd-journald").is_ok())
        });
        let file = File::options()
            .create(true)
            .append(true)
            .open(self.folder.path().join("journal"))?;
        let mut follow = self
            .command("exec journalctl --follow --no-tail --output short-precise --no-hostname")?;
        *journal = Some(
            follow
                .stdin(Stdio::null())
                .stdout(file)
                .spawn()
                .context("read the journal")?,
        );
        booted
    }

    /// Cuts its power, if it is on. Its disk keeps all that was written, flushed or not.
    pub fn power_off(&self) -> Result<()> {
        let mut journal = self.journal.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(mut reader) = journal.take() else {
            return Ok(());
        };
        self.host.cut()?;
        self.toggle_power()?;
        reader.wait()?;
        wait_until("the server to be off", TIMEOUT, || Ok(self.pid().is_err()))?;
        let forget = format!(
            "ss --kill --tcp --numeric; ip -4 address flush dev eth0 && nft flush ruleset && ip address add {}/24 dev eth0",
            self.host.address
        );
        output_of(self.host.command("sh").args(["-c", &forget])).map(drop)
    }

    fn toggle_power(&self) -> Result<()> {
        let mut input = self.machine.stdin.as_ref().context("the input is piped")?;
        writeln!(input).context("switch the server")
    }

    /// Runs a script as root, in /root.
    pub fn run(&self, script: &str) -> Result<String> {
        output_of(&mut self.command(script)?)
    }

    /// The command that does so.
    pub fn command(&self, script: &str) -> Result<Command> {
        let mut command = Command::new("nsenter");
        command
            .args(["--all", "--root", "--wd", "--target", &self.booted_pid()?])
            .args(["env", "-i", "-C", "/root", "PATH=/usr/sbin:/usr/bin"])
            .args(["bash", "-ec", script]);
        Ok(command)
    }

    /// Runs a script of this machine in the server's disk, on or off. That is a tmpfs with the folders `upper` and `work` of overlayfs.
    pub fn run_on_disk(&self, script: &str) -> Result<()> {
        let run = |script| output_of(self.in_disk_folder().args(["sh", "-ec", script]));
        wait_until("the server's disk", TIMEOUT, || {
            Ok(run("mountpoint .").is_ok())
        })?;
        run(script).map(drop)
    }

    /// Runs such a script every second, whether it fails or not, until the child is waited for or dropped.
    pub fn repeat_on_disk(&self, script: &str) -> Result<Child> {
        let repeat = format!("while read -t 1; [ $? -gt 128 ]; do {script}; done 2>/dev/null");
        let mut command = self.in_disk_folder();
        let child = command.args(["bash", "-c", &repeat]).stdin(Stdio::piped());
        child.spawn().context("repeat a script")
    }

    fn in_disk_folder(&self) -> Command {
        let mut command = Command::new("nsenter");
        command
            .args(["--mount", "--target", &self.machine.id().to_string()])
            .args(["env", "-C"])
            .arg(self.folder.path().join("disk"));
        command
    }

    /// Where this machine sees an absolute path of the server.
    pub fn path(&self, path: &str) -> Result<PathBuf> {
        Ok(format!("/proc/{}/root{path}", self.booted_pid()?).into())
    }

    /// Where this machine sees a file of the server's /root.
    pub fn home(&self, name: &str) -> Result<PathBuf> {
        Ok(self.path("/root")?.join(name))
    }

    /// Appends to `file` what the server has logged since the last call.
    pub fn move_journal(&self, file: &Path) -> Result<()> {
        let mut journal = File::options()
            .read(true)
            .write(true)
            .open(self.folder.path().join("journal"))?;
        std::io::copy(
            &mut journal,
            &mut File::options().create(true).append(true).open(file)?,
        )?;
        Ok(journal.set_len(0)?)
    }

    /// Copies a file into the server's /root.
    pub fn receive(&self, file: &Path) -> Result<()> {
        let name = file.file_name().unwrap_or_default().to_string_lossy();
        fs::copy(file, self.home(&name)?).with_context(|| format!("copy {name}"))?;
        Ok(())
    }

    /// Installs the stand-in for FreePBX of `tests/assets/gui`, which starts Asterisk.
    pub fn install_gui(&self) -> Result<()> {
        let mut copy = Command::new("cp");
        output_of(
            copy.arg("-r")
                .arg(repository().join("tests/assets/gui"))
                .arg(self.home("")?),
        )?;
        self.run("bash gui/install.sh").map(drop)
    }

    /// Adds an extension in that GUI, and presses Apply. Returns what the GUI shows.
    pub fn add_extension(&self, number: u64) -> Result<String> {
        self.run(&format!(
            "runuser -u asterisk -- /var/www/html/admin/add-extension {number}"
        ))
    }

    /// The rows of a query to its MariaDB.
    pub fn sql(&self, query: &str) -> Result<String> {
        self.run(&format!(
            "mariadb --batch --skip-column-names --execute \"{query}\""
        ))
    }

    /// What its sidecar says, if it answers.
    pub fn report(&self) -> Option<Report> {
        let token = fs::read_to_string(self.path("/etc/pbx-ha/token").ok()?).unwrap_or_default();
        let text = http::get_with_token(&self.host.path(), http::LOCAL, "/status", token.trim());
        serde_json::from_str(&text.ok()?).ok()
    }

    /// The file distinguishes the server's root from this machine's, which its first process has for a moment.
    fn booted_pid(&self) -> Result<String> {
        let pid = self.pid().context("the server is off")?;
        ensure!(
            Path::new(&format!("/proc/{pid}/root/etc/pbxha-test-server")).exists(),
            "the server is off"
        );
        Ok(pid)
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
            for unit in ["pbx-ha-sidecar", "pbx-ha-services"] {
                let log = self.run(&format!("journalctl --no-pager --lines 40 --unit {unit}"));
                eprintln!("{}: {}", self.host.namespace, log.unwrap_or_default());
            }
        }
        self.power_off().ok();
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
