//! pbx-ha without Kubernetes: hosts on one switch (network namespaces), each with sidecar, guard and a real Asterisk of its own, run
//! from a YAML file as an administrator of bare machines would write it. Everything is gone when the value is dropped.

use std::collections::BTreeMap;
use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use pbx_crds::calls::CallsSpec;
use pbx_crds::cluster::{FailoverSpec, StandbyMode, TrunkPolicy};
use pbx_crds::health::HealthSpec;
use pbx_crds::names::{HEARTBEAT_PORT, HTTP_PORT};
use pbx_crds::report::{Report, ReportedRole};
use pbx_crds::switchover::{DrillSpec, HookSpec};
use rustix::process::{Pid, Signal, kill_process};

use crate::asterisk_chroot;
use crate::certificate;
use crate::cluster::{Process, wait_until};
use crate::http;
use crate::images::build_release;
use crate::netns::{Cable, HOST_LINK, Host, Lan, processes_in};
use crate::progress::{output_of, tail};
use crate::troubles::slow_path::SlowPath;
use crate::{logs, packages, programs, troubles};

pub mod config_sets;
pub mod listeners;
mod setup;
mod sidecar_status;
mod with_calls;

pub use with_calls::{
    DIALPLAN, begin_calls, end_calls, last_cause, settings, vip_settings, wait_files,
    wait_for_other, wait_state, write_dialplan,
};

pub use crate::images::Release;
pub use crate::office::callers::{
    INBOX, MAILBOX, ONE_VOICEMAIL, PBX, TEN_THOUSAND_KEYS, phone_section,
};
pub use setup::{ARI_PATH, READ_TOKEN, TOKEN};
use setup::{HAAST_SOCKET, SMALL_DISK, mounts};
pub(crate) use setup::{make_folder, mount_overlay};

const NETWORK: Ipv4Addr = Ipv4Addr::new(198, 18, 65, 0);
/// The floating address of every set of hosts that has one.
pub const VIP: Ipv4Addr = Ipv4Addr::new(198, 18, 65, 200);
/// The floating IPv6 address.
pub const VIP6: &str = "fd00:65::200";
const SECOND_NETWORK: Ipv4Addr = Ipv4Addr::new(198, 18, 66, 0);
/// A standby's readiness reaches the active with its next heartbeat, 100 ms later at most.
const REPORT_TIMEOUT: Duration = Duration::from_millis(300);

/// systemd's stop timeout, after which it kills a service.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// The configuration of a set of hosts.
#[derive(Clone, Debug)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each is a setting of its own"
)]
pub struct BareSettings {
    /// A name unique to the test, at most 8 bytes.
    pub name: String,
    /// How many hosts.
    pub hosts: u8,
    /// How many more namespaces on the same switch, for clients.
    pub clients: u8,
    /// Whether addresses float ([`VIP`] and [`VIP6`]); Asterisk is bound to them.
    pub has_vip: bool,
    /// Whether a second network connects the hosts.
    pub has_second_link: bool,
    /// Failover timings. Without a `maxDeadtime` the deadtime is pinned: most tests time what follows a trouble, on a machine whose load would lengthen it.
    pub failover: FailoverSpec,
    /// Health sensors.
    pub health: HealthSpec,
    /// Scheduled switchovers.
    pub drills: DrillSpec,
    /// Notification hooks.
    pub hooks: Vec<HookSpec>,
    /// Whether a standby's Asterisk runs.
    pub standby: StandbyMode,
    /// Whether a standby registers its trunks.
    pub trunks: TrunkPolicy,
    /// How calls are handled when their Asterisk dies.
    pub calls: CallsSpec,
    /// Whether the WebRTC listener is enabled, with a certificate ([`BareHosts::certificate`]).
    pub has_webrtc: bool,
    /// Whether ARI has a door of its own, in the place of that.
    pub has_ari: bool,
    /// Whether each host has an AMI hub, which receives every event of the active.
    pub has_ami_hub: bool,
    /// Extra Asterisk configuration files, as name and content.
    pub files: Vec<(String, String)>,
    /// For each host, YAML whose sections replace those of its sidecar's file. Empty: none.
    pub sections: Vec<String>,
    /// Whether each host's disk holds only 256 MiB, so that a test can fill it.
    pub has_small_disks: bool,
    /// The rate at which files are copied, unless it is the default.
    pub copy_megabits_per_second: Option<u32>,
    /// For each host, the seconds by which its wall clock is ahead. Empty: all hosts read the machine's clock.
    pub clocks_ahead: Vec<i32>,
    /// The release that the hosts start with.
    pub release: Release,
    /// The hosts that start with the working tree instead, as in the middle of an upgrade.
    pub upgraded: Vec<usize>,
    /// A root file system with another Asterisk than the usual one.
    pub rootfs: Option<PathBuf>,
}

impl BareSettings {
    /// Hosts of one network, without a floating address.
    pub fn plain(name: &str, hosts: u8) -> Self {
        Self {
            name: name.into(),
            hosts,
            clients: 0,
            has_vip: false,
            has_second_link: false,
            failover: FailoverSpec::default(),
            health: HealthSpec::default(),
            drills: DrillSpec::default(),
            hooks: Vec::new(),
            standby: StandbyMode::default(),
            trunks: TrunkPolicy::default(),
            calls: CallsSpec::default(),
            has_webrtc: false,
            has_ari: false,
            has_ami_hub: true,
            files: Vec::new(),
            sections: Vec::new(),
            has_small_disks: false,
            copy_megabits_per_second: None,
            clocks_ahead: Vec::new(),
            upgraded: Vec::new(),
            rootfs: None,
            release: Release::Present,
        }
    }
}

/// The hosts.
#[derive(Debug)]
pub struct BareHosts {
    settings: BareSettings,
    lan: Lan,
    folder: PathBuf,
    /// Per host, the folder with the sidecar and guard binaries.
    programs: Vec<Mutex<PathBuf>>,
    rootfs: PathBuf,
    /// The guards of each host. Locked, since troubles share their site.
    children: Vec<Mutex<Vec<Child>>>,
}

impl BareHosts {
    /// Starts `count` hosts without a floating address; returns at once. `name` (at most 8 bytes) must be unique to the test.
    pub fn start(name: &str, count: u8) -> Result<Self> {
        Self::start_with(BareSettings::plain(name, count))
    }

    /// Like `start`, with two links between the hosts, `lan` and `wan`.
    pub fn start_linked(name: &str, count: u8) -> Result<Self> {
        Self::start_with(BareSettings {
            has_second_link: true,
            ..BareSettings::plain(name, count)
        })
    }

    /// Starts hosts; returns at once.
    pub fn start_with(settings: BareSettings) -> Result<Self> {
        Self::prepare_with(settings)?.start_all()
    }

    /// Sets up hosts that are off until [`boot`](Self::boot).
    pub fn prepare_with(settings: BareSettings) -> Result<Self> {
        let lan = Lan::create(&settings.name, NETWORK, settings.hosts + settings.clients)?;
        Self::prepare_on(lan, settings)
    }

    /// Like `start_with`, on the first hosts of `lan`.
    pub fn start_on(lan: Lan, settings: BareSettings) -> Result<Self> {
        Self::prepare_on(lan, settings)?.start_all()
    }

    fn start_all(self) -> Result<Self> {
        for index in 0..self.count() {
            self.start_host(index)
                .with_context(|| format!("start host {index}"))?;
        }
        Ok(self)
    }

    fn prepare_on(lan: Lan, settings: BareSettings) -> Result<Self> {
        if settings.has_vip {
            packages::ensure(&[packages::FENCE])?;
        }
        let programs = match settings.release {
            Release::Present if !settings.clocks_ahead.is_empty() => {
                packages::ensure(&[packages::FAKETIME])?;
                programs::dynamic_folder()?
            }
            release => build_release(release)?,
        };
        let mut programs = vec![programs; usize::from(settings.hosts)];
        for index in &settings.upgraded {
            programs[*index] = programs::folder()?;
        }
        let rootfs = settings
            .rootfs
            .clone()
            .map_or_else(asterisk_chroot::rootfs, Ok)?;
        let folder = std::env::temp_dir().join(format!("pbxha-{}", settings.name));
        // Clean up after a run that was killed.
        for index in 0..usize::from(settings.hosts) {
            for mounted in mounts(&folder.join(index.to_string())) {
                output_of(Command::new("umount").arg(mounted)).ok();
            }
        }
        fs::remove_dir_all(&folder).ok();
        make_folder(&folder)?;
        if settings.has_webrtc {
            certificate::self_signed(&folder, VIP.into())?;
        }
        let mut hosts = Self {
            programs: programs.into_iter().map(Mutex::new).collect(),
            settings,
            lan,
            folder,
            rootfs,
            children: Vec::new(),
        };
        if hosts.settings.has_second_link {
            hosts.lan.add_cables(SECOND_NETWORK)?;
        }
        for index in 0..hosts.count() {
            hosts.children.push(Mutex::default());
            hosts
                .prepare(index)
                .with_context(|| format!("prepare host {index}"))?;
        }
        Ok(hosts)
    }

    /// How many hosts.
    pub fn count(&self) -> usize {
        usize::from(self.settings.hosts)
    }

    /// The LAN. Its host list has the PBX hosts first, then the clients.
    pub fn lan(&self) -> &Lan {
        &self.lan
    }

    /// The TLS certificate that all hosts share. Exists only if the WebRTC listener is enabled.
    pub fn certificate(&self) -> PathBuf {
        certificate::files_in(&self.folder).certificate
    }

    /// A host's HAAst socket.
    pub fn haast_socket(&self, index: usize) -> PathBuf {
        self.home(index).join(HAAST_SOCKET)
    }

    /// The host's folder that its clients must see as `/run/heartbeat`.
    pub fn heartbeat_folder(&self, index: usize) -> PathBuf {
        self.home(index).join("heartbeat")
    }

    /// The hosts that say they are active.
    pub fn actives(&self) -> Vec<usize> {
        let is_active = |index: &usize| {
            self.report(*index)
                .is_ok_and(|report| report.role == ReportedRole::Active)
        };
        (0..self.count()).filter(is_active).collect()
    }

    /// Waits until one host is active and sees all others as ready to take over, or as voters; returns the active host.
    pub fn wait_healthy(&self, timeout: Duration) -> Result<usize> {
        let mut healthy_since = None;
        wait_until("one active and ready standbys", timeout, || {
            let reports = (0..self.count()).filter_map(|index| self.report(index).ok());
            // The active also reports ready, so check the role too.
            let is_ready_standby = |report: &Report| {
                (report.ready || report.detail == "Voter") && report.role == ReportedRole::Standby
            };
            let ready = reports.filter(is_ready_standby).count();
            if self.actives().len() != 1 || ready + 1 < self.count() {
                healthy_since = None;
                return Ok(false);
            }
            let since = *healthy_since.get_or_insert_with(Instant::now);
            Ok(since.elapsed() >= REPORT_TIMEOUT)
        })
        .with_context(|| self.describe())?;
        Ok(self.actives()[0])
    }

    /// The files that a host's flight recorder wrote, oldest first.
    pub fn flights(&self, index: usize) -> Result<Vec<PathBuf>> {
        let folder = self.home(index).join("record/flights");
        if !folder.exists() {
            return Ok(Vec::new());
        }
        let files = fs::read_dir(&folder).context("list the flights")?;
        let mut paths: Vec<_> = files.map(|file| Ok(file?.path())).collect::<Result<_>>()?;
        paths.retain(|path| path.extension().is_some_and(|ending| ending == "pbxflight"));
        paths.sort();
        Ok(paths)
    }

    /// Downloads a host's current flight recording over HTTP into the host's folder and returns the path.
    pub fn take_flight(&self, index: usize) -> Result<PathBuf> {
        let host = &self.lan.hosts()[index];
        let address = SocketAddrV4::new(host.address, HTTP_PORT);
        let bytes = http::get_bytes(&host.path(), address, "/debug/flight", "")?;
        let path = self.home(index).join("taken.pbxflight");
        write(&path, &bytes)?;
        Ok(path)
    }

    /// The sidecar of a host.
    pub fn sidecar(&self, index: usize) -> Result<Process> {
        let found = self
            .processes(index)?
            .into_iter()
            .find(|process| process.program() == "pbx-sidecar");
        found.with_context(|| format!("no sidecar runs on host {index}"))
    }

    /// The Asterisk of a host.
    pub fn asterisk(&self, index: usize) -> Result<Process> {
        // Its ID may be the lower one.
        let is_console = |process: &Process| process.arguments.iter().any(|it| it == "-rx");
        let found = self
            .processes(index)?
            .into_iter()
            .find(|process| process.program() == "asterisk" && !is_console(process));
        found.with_context(|| format!("no Asterisk runs on host {index}"))
    }

    /// Kills the Asterisk of a host.
    pub fn kill_asterisk(&self, index: usize) -> Result<()> {
        troubles::begin("kill-asterisk", self, index).map(drop)
    }

    /// Kills Asterisk's guard, which takes Asterisk down with it.
    pub fn kill_guard(&self, index: usize) -> Result<()> {
        let mut guard = locked(&self.children[index]).remove(0);
        let killed = guard.kill();
        guard.wait().context("wait for the end of the guard")?;
        killed.context("end the guard of Asterisk")
    }

    /// Stops Asterisk's guard gracefully, as for an upgrade; returns at once.
    pub fn stop_guard(&self, index: usize) -> Result<()> {
        let pid = Pid::from_child(&locked(&self.children[index])[0]);
        kill_process(pid, Signal::TERM).context("stop the guard of Asterisk")
    }

    /// Restarts Asterisk's guard.
    pub fn revive_guard(&self, index: usize) -> Result<()> {
        self.start_guard(index)
    }

    /// Stops Asterisk's guard gracefully, and starts it again. The sidecar gets no signal.
    pub fn restart_guard(&self, index: usize) -> Result<()> {
        let mut guard = locked(&self.children[index]).remove(0);
        stop_service(&mut guard)?;
        self.start_guard(index)
    }

    /// Stops both services of a host in systemd's order, Asterisk's first, and waits for their end.
    pub fn shut_down(&self, index: usize) -> Result<()> {
        let mut services = std::mem::take(&mut *locked(&self.children[index]));
        services.iter_mut().try_for_each(stop_service)
    }

    /// Upgrades a host to the working tree: stops both services, Asterisk's last, and restarts them.
    pub fn upgrade(&self, index: usize) -> Result<()> {
        self.restart_with(index, programs::folder()?)
    }

    /// The same, back to the release that the hosts started with.
    pub fn downgrade(&self, index: usize) -> Result<()> {
        let programs = build_release(self.settings.release)?;
        self.restart_with(index, programs)
    }

    fn restart_with(&self, index: usize, programs: PathBuf) -> Result<()> {
        let mut services = std::mem::take(&mut *locked(&self.children[index]));
        services.iter_mut().rev().try_for_each(stop_service)?;
        *locked(&self.programs[index]) = programs;
        self.start_host(index)
    }

    /// Simulates a networking restart: flushes the host's addresses and restores its static ones after `pause`.
    pub fn restart_networking(&self, index: usize, pause: Duration) -> Result<()> {
        let host = self.host(index);
        output_of(host.command("ip").args(["addr", "flush", "dev", HOST_LINK]))?;
        std::thread::sleep(pause);
        let own = format!("{}/24", host.address);
        output_of(
            host.command("ip")
                .args(["addr", "add", &own, "dev", HOST_LINK]),
        )?;
        if self.settings.has_vip {
            self.add_static_ipv6(index)?;
        }
        Ok(())
    }

    /// The host's network namespace and primary link.
    pub fn host(&self, index: usize) -> &Host {
        &self.lan.hosts()[index]
    }

    /// Simulates a power failure: cuts the link, then kills every process. `boot` starts the host again.
    pub fn crash(&self, index: usize) -> Result<()> {
        self.host(index).cut()?;
        for process in self.processes(index)? {
            process.signal(Signal::KILL).ok();
        }
        self.reap(index)
    }

    /// Boots a crashed host, without its earlier tmpfs records, floating addresses and firewall rules.
    pub fn boot(&self, index: usize) -> Result<()> {
        let record = self.home(index).join("record");
        fs::remove_dir_all(&record).with_context(|| format!("empty {}", record.display()))?;
        make_folder(&record)?;
        let host = self.host(index);
        output_of(host.command("nft").args(["flush", "ruleset"]))?;
        for ip in [VIP.to_string(), VIP6.to_owned()] {
            // The address may not be assigned.
            let prefix = if ip.contains(':') { 64 } else { 24 };
            output_of(host.command("ip").args([
                "addr",
                "del",
                &format!("{ip}/{prefix}"),
                "dev",
                HOST_LINK,
            ]))
            .ok();
        }
        host.heal()?;
        self.start_host(index)
    }

    /// The host's second link.
    pub fn cable(&self, index: usize) -> &Cable {
        &self.lan.cables()[index]
    }

    /// Makes the host's second path slow, `delay` each way, until the value is dropped.
    pub fn slow_down(&self, index: usize, delay: Duration) -> Result<SlowPath> {
        let cables = self.lan.cables();
        let others = cables
            .iter()
            .enumerate()
            .filter(|(other, _)| *other != index);
        let peers: Vec<Ipv4Addr> = others.map(|(_, cable)| cable.address).collect();
        let namespace = self.lan.hosts()[index].path();
        let own = cables[index].address;
        SlowPath::begin(&namespace, own, &peers, HEARTBEAT_PORT, delay)
    }

    /// Writes one of Asterisk's files on a host, as its administrator would.
    pub fn write_file(&self, index: usize, name: &str, text: &str) -> Result<()> {
        write(&self.home(index).join("user").join(name), text.as_bytes())
    }

    /// Replaces all user-supplied Asterisk configuration of a host with `files`.
    pub fn replace_files(&self, index: usize, files: &BTreeMap<String, Vec<u8>>) -> Result<()> {
        let folder = self.home(index).join("user");
        fs::remove_dir_all(&folder).with_context(|| format!("empty {}", folder.display()))?;
        make_folder(&folder)?;
        for (name, bytes) in files {
            let path = folder.join(name);
            make_folder(path.parent().unwrap_or(&folder))?;
            write(&path, bytes)?;
        }
        Ok(())
    }

    /// Where a host's Asterisk keeps voicemail.
    pub fn voicemail(&self, index: usize) -> PathBuf {
        let root = self.home(index).join("root");
        root.join("var/spool/asterisk/voicemail")
    }

    /// The file of a host's AstDB.
    pub fn astdb(&self, index: usize) -> PathBuf {
        self.home(index).join("root/var/lib/asterisk/astdb.sqlite3")
    }

    /// Runs an Asterisk CLI command on a host and returns the output.
    pub fn console(&self, index: usize, command: &str) -> Result<String> {
        output_of(&mut self.console_command(index, command))
    }

    /// The program that runs an Asterisk CLI command on a host, for a command that takes long.
    pub fn console_command(&self, index: usize, command: &str) -> Command {
        let home = self.home(index);
        let mut asterisk = self.host(index).command("chroot");
        asterisk.arg(home.join("root")).arg("asterisk");
        asterisk
            .arg("-C")
            .arg(home.join("config/current/asterisk.conf"));
        asterisk.args(["-rx", command]);
        asterisk
    }

    /// Requests a switchover by writing `what` to the sidecar's request file.
    pub fn request_switchover(&self, index: usize, what: &str) -> Result<()> {
        write(&self.home(index).join("record/switchover"), what.as_bytes())
    }

    /// Where a host's own files are.
    pub fn folder(&self, index: usize) -> PathBuf {
        self.home(index)
    }

    /// The tmpfs folder that serves as a host's `/run` and holds its other private files.
    fn home(&self, index: usize) -> PathBuf {
        self.folder.join(index.to_string())
    }

    /// The folder with the writable overlay layer of a host's root file system.
    fn disk(&self, index: usize) -> PathBuf {
        if self.settings.has_small_disks {
            return self.home(index).join(SMALL_DISK);
        }
        self.folder.join(format!("disk-{index}"))
    }

    /// The processes in the host's network namespace, which holds nothing else.
    pub fn processes(&self, index: usize) -> Result<Vec<Process>> {
        processes_in(&self.lan.hosts()[index].namespace)
    }

    fn describe(&self) -> String {
        let reports = (0..self.count()).map(|index| match self.report(index) {
            Ok(report) => format!(
                "{}: {:?} {}, problem: {:?}",
                report.node, report.role, report.detail, report.problem
            ),
            Err(error) => format!("{}: {error:#}", name_of(index)),
        });
        reports.collect::<Vec<_>>().join("; ")
    }

    /// Prints the reports and the log tails after a test failure, before the logs are deleted.
    fn show_logs(&self) {
        eprintln!("{}", self.describe());
        for index in 0..self.count() {
            eprintln!("{}", self.log_tail(index));
        }
    }

    /// After an unexpected failover, only the flight files show which nodes did not run, and for how long.
    fn keep_flights(&self) {
        for index in 0..self.count() {
            let host = format!("{}-{}", self.settings.name, name_of(index));
            match self.flights(index) {
                Ok(flights) => {
                    for flight in flights {
                        let name = flight.file_name().unwrap_or_default().display();
                        logs::keep(&flight, &format!("{host}-{name}"));
                    }
                }
                Err(error) => eprintln!("cannot keep the flight files of {host}: {error:#}"),
            }
        }
    }

    /// The tail of a host's sidecar log.
    pub fn log_tail(&self, index: usize) -> String {
        let log = self.home(index).join("sidecar.log");
        format!("{}: {}", log.display(), tail(&log, 30))
    }

    fn reap(&self, index: usize) -> Result<()> {
        for mut child in locked(&self.children[index]).drain(..) {
            child.kill().context("end a guard")?;
            child.wait().context("end a guard")?;
        }
        Ok(())
    }

    fn stop_all(&mut self) -> Result<()> {
        // Kill the guards first, so that they restart nothing.
        for index in 0..self.children.len() {
            self.reap(index)?;
        }
        for index in 0..self.count() {
            for process in self.processes(index)? {
                process.signal(Signal::KILL).ok();
            }
            wait_until(
                "the host's processes to end",
                Duration::from_secs(5),
                || Ok(self.processes(index)?.is_empty()),
            )?;
            for mounted in mounts(&self.home(index)) {
                unmount(&mounted)?;
            }
        }
        fs::remove_dir_all(&self.folder).context("remove the hosts' folder")
    }
}

impl Drop for BareHosts {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.show_logs();
            self.keep_flights();
        }
        for index in 0..self.count() {
            for log in ["sidecar.log", "asterisk.log"] {
                let name = format!("{}-{}-{log}", self.settings.name, name_of(index));
                logs::keep(&self.home(index).join(log), &name);
            }
        }
        if let Err(error) = self.stop_all() {
            eprintln!(
                "bare hosts are left in {}: {error:#}",
                self.folder.display()
            );
        }
    }
}

fn locked<T>(value: &Mutex<T>) -> MutexGuard<'_, T> {
    value.lock().unwrap_or_else(PoisonError::into_inner)
}

fn stop_service(service: &mut Child) -> Result<()> {
    kill_process(Pid::from_child(service), Signal::TERM).context("stop a service")?;
    wait_until("a service to stop", STOP_TIMEOUT, || {
        Ok(service.try_wait()?.is_some())
    })
}

pub(crate) fn name_of(index: usize) -> String {
    format!("pbx-{index}")
}

fn unmount(path: &Path) -> Result<()> {
    if !path.exists() {
        return Ok(());
    }
    // A process that was just reaped may hold its files for a moment.
    wait_until("a file system to be free", Duration::from_secs(5), || {
        Ok(output_of(Command::new("umount").arg(path)).is_ok())
    })
}

fn write(path: &Path, bytes: &[u8]) -> Result<()> {
    fs::write(path, bytes).with_context(|| format!("write {}", path.display()))
}

/// Runs `pbx-sidecar replay` on a flight recording and returns the exit code and output.
pub fn replay(flight: &Path, arguments: &[&str]) -> Result<(i32, String)> {
    let programs = programs::folder()?;
    let output = Command::new(programs.join("pbx-sidecar"))
        .arg("replay")
        .arg(flight)
        .args(arguments)
        .output()
        .context("run pbx-sidecar")?;
    let Some(code) = output.status.code() else {
        bail!("pbx-sidecar was killed: {}", output.status);
    };
    let mut said = String::from_utf8_lossy(&output.stdout).into_owned();
    said.push_str(&String::from_utf8_lossy(&output.stderr));
    Ok((code, said))
}

/// Runs `pbx-sidecar check` on a configuration and returns the exit code and stderr.
pub fn check_file(text: &str) -> Result<(i32, String)> {
    let programs = programs::folder()?;
    let path = std::env::temp_dir().join(format!("pbxha-check-{}.yaml", std::process::id()));
    write(&path, text.as_bytes())?;
    let output = Command::new(programs.join("pbx-sidecar"))
        .args(["check", "--config"])
        .arg(&path)
        .output()
        .context("run pbx-sidecar")?;
    fs::remove_file(&path).ok();
    let Some(code) = output.status.code() else {
        bail!("pbx-sidecar was killed: {}", output.status);
    };
    ensure!(code != 101, "pbx-sidecar panicked");
    Ok((code, String::from_utf8_lossy(&output.stderr).into_owned()))
}
