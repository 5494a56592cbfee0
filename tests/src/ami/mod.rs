//! A real Asterisk and the AMI hub in front of it, in a network namespace of their own: for the benchmark and the tests of the hub.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context, Result};
use rustix::process::Signal;

use crate::certificate::self_signed;
use crate::cluster::{Process, wait_until};
use crate::netns::{Lan, processes_in, run_in};
use crate::plain_asterisk::PlainAsterisk;

pub mod abuse;
pub mod crash;
pub mod differential;
pub mod fanout;
pub mod ping;
pub mod third_party_clients;
pub mod transact;

pub use pbx_testkit::ami_client::{self as client, AmiEndpoint, SECRET};

/// Asterisk's own manager.
pub const DIRECT: AmiEndpoint = AmiEndpoint {
    address: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 5038),
    user: "hub",
};
/// The hub.
pub const HUB: AmiEndpoint = AmiEndpoint {
    address: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 5039),
    user: "desk",
};
/// The hub over TLS.
pub const TLS: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 5040);
/// The hub's HTTP transaction API.
pub const HTTP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::LOCALHOST, 8099);
const NETWORK: Ipv4Addr = Ipv4Addr::new(198, 18, 68, 0);
/// Long enough for Asterisk to load all modules on a busy machine.
const BOOT_TIMEOUT: Duration = Duration::from_mins(2);
/// Asterisk's configuration: dialplan, queues, a conference, voicemail and so on.
const CONFIG: [(&str, &str); 7] = [
    (
        "manager.conf",
        include_str!("../../assets/ami/manager.conf"),
    ),
    (
        "extensions.conf",
        include_str!("../../assets/ami/extensions.conf"),
    ),
    ("queues.conf", include_str!("../../assets/ami/queues.conf")),
    ("iax.conf", include_str!("../../assets/ami/iax.conf")),
    (
        "voicemail.conf",
        include_str!("../../assets/ami/voicemail.conf"),
    ),
    (
        "confbridge.conf",
        include_str!("../../assets/ami/confbridge.conf"),
    ),
    (
        "musiconhold.conf",
        include_str!("../../assets/ami/musiconhold.conf"),
    ),
];
/// Ten seconds of silence in 16-bit samples, used as music on hold.
const MUSIC_BYTES: usize = 10 * 8000 * 2;
const AGI_PATH: &str = "usr/share/asterisk/agi-bin/client.agi";
const AGI: &str = include_str!("../../assets/ami/client.agi");

/// A running Asterisk and hub, torn down on drop.
#[derive(Debug)]
pub struct AmiHubFixture {
    asterisk: PlainAsterisk,
    lan: Lan,
    folder: PathBuf,
    program: PathBuf,
    hub: Option<Child>,
}

impl AmiHubFixture {
    /// Starts Asterisk and the hub and waits until both are ready. `name` (at most 8 bytes) must be unique to the caller.
    pub fn start(name: &str) -> Result<Self> {
        let program = crate::programs::folder()?.join("pbx-ami");
        let lan = Lan::create(name, NETWORK, 1)?;
        let folder = std::env::temp_dir().join(format!("pbxha-{name}"));
        let asterisk = start_asterisk(&lan, &folder)?;
        prepare_hub(&folder)?;
        let mut stand = Self {
            asterisk,
            lan,
            folder,
            program,
            hub: None,
        };
        stand.wait_ready(DIRECT, "asterisk")?;
        stand.start_hub()?;
        stand.wait_ready(HUB, "the hub")?;
        Ok(stand)
    }

    /// Runs `work` in the fixture's network namespace.
    pub fn run<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        run_in(&self.lan.hosts()[0].path(), work)
    }

    /// A command that will run in the fixture's network namespace.
    pub fn command(&self, program: &str) -> Command {
        self.lan.hosts()[0].command(program)
    }

    /// A command that runs another hub with `text` as its configuration file.
    pub fn hub_with(&self, text: &str) -> Result<Command> {
        let path = self.folder.join("other.yaml");
        write(&path, text)?;
        let mut command = self.command(&self.program.to_string_lossy());
        command.arg(path);
        Ok(command)
    }

    /// Starts the hub; returns at once.
    pub fn start_hub(&mut self) -> Result<()> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.folder.join("hub.log"))
            .context("open the hub's log")?;
        let mut command = self.command(&self.program.to_string_lossy());
        command.arg(self.folder.join("hub.yaml"));
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log);
        self.hub = Some(command.spawn().context("start the hub")?);
        Ok(())
    }

    /// Kills the hub with SIGKILL.
    pub fn kill_hub(&mut self) -> Result<()> {
        let hub = self.hub.as_mut().context("the hub does not run")?;
        hub.kill().context("kill the hub")?;
        hub.wait().context("wait for the killed hub")?;
        self.hub = None;
        Ok(())
    }

    /// Waits until `endpoint` answers a Ping.
    pub fn wait_ready(&self, endpoint: AmiEndpoint, name: &str) -> Result<()> {
        wait_until(name, BOOT_TIMEOUT, || {
            let answer = self.run(|| client::Client::connect(endpoint)?.request("Ping", &[]))?;
            Ok(answer.is_ok_and(|answer| answer.contains("Pong")))
        })
    }

    /// The hub's PID.
    pub fn hub(&self) -> Result<u32> {
        Ok(self.hub.as_ref().context("the hub does not run")?.id())
    }

    /// Asterisk's PID.
    pub fn asterisk(&self) -> u32 {
        self.asterisk.pid()
    }

    /// Sends Asterisk a signal.
    pub fn signal_asterisk(&self, signal: Signal) -> Result<()> {
        let arguments = Vec::new();
        let pid = self.asterisk.pid();
        Process { pid, arguments }.signal(signal)
    }

    /// The folder of action files.
    pub fn spool(&self) -> PathBuf {
        self.folder.join("spool")
    }

    /// The hub's unix socket.
    pub fn socket(&self) -> PathBuf {
        self.folder.join("ami.sock")
    }

    /// Asterisk's root file system.
    pub fn root(&self) -> PathBuf {
        self.asterisk.root()
    }

    /// The hub's log.
    pub fn hub_log(&self) -> String {
        fs::read_to_string(self.folder.join("hub.log")).unwrap_or_default()
    }
}

impl Drop for AmiHubFixture {
    fn drop(&mut self) {
        if let Some(hub) = &mut self.hub {
            hub.kill().ok();
            hub.wait().ok();
        }
        for process in processes_in(&self.lan.hosts()[0].namespace).unwrap_or_default() {
            process.signal(Signal::KILL).ok();
        }
    }
}

fn start_asterisk(lan: &Lan, folder: &Path) -> Result<PlainAsterisk> {
    let config = CONFIG.map(|(name, text)| (format!("etc/asterisk/{name}"), text.into()));
    let more = [
        (
            "var/lib/asterisk/moh/silence.sln".into(),
            vec![0; MUSIC_BYTES],
        ),
        (AGI_PATH.into(), AGI.into()),
    ];
    let asterisk = PlainAsterisk::start(&lan.hosts()[0], folder, &[&config[..], &more].concat())?;
    crate::tools::make_executable(&asterisk.root().join(AGI_PATH))?;
    Ok(asterisk)
}

fn prepare_hub(folder: &Path) -> Result<()> {
    fs::create_dir(folder.join("spool")).context("create the folder of action files")?;
    write(&folder.join("secret"), SECRET)?;
    self_signed(folder, (*TLS.ip()).into())?;
    write(&folder.join("hub.yaml"), &hub_config(folder))
}

fn hub_config(folder: &Path) -> String {
    let folder = folder.display();
    format!(
        "asterisk: {{address: '{}', user: {}, secretFile: {folder}/secret}}\n\
         http: {HTTP}\n\
         hub:\n\
         \x20 listen: ['{}']\n\
         \x20 tls: {{listen: ['{TLS}'], certificate: {folder}/certificate.pem, key: {folder}/key.pem}}\n\
         \x20 socket: {folder}/ami.sock\n\
         \x20 queueFile: {folder}/queue.redb\n\
         \x20 spool: {{dir: {folder}/spool}}\n\
         \x20 users:\n\
         \x20 - {{name: {}, secretFile: {folder}/secret, read: all, write: all}}\n\
         \x20 - {{name: weak, secretFile: {folder}/secret, read: call, write: 'call,originate'}}\n",
        DIRECT.address, DIRECT.user, HUB.address, HUB.user
    )
}

fn write(path: &Path, text: &str) -> Result<()> {
    fs::write(path, text).with_context(|| format!("write {}", path.display()))
}
