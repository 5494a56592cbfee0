//! Shows how Asterisk parses configuration files, using a real instance without modules. Cleans up on drop.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::time::Duration;

use anyhow::{Context, Result, bail};

use crate::ami_client::{AmiEndpoint, Client};
use crate::netns::{Lan, run_in};
use crate::process::wait_until;

/// The environment variable that names a root file system with Asterisk in it.
pub const ROOTFS_VARIABLE: &str = "PBXHA_ASTERISK_ROOTFS";
const NETWORK: Ipv4Addr = Ipv4Addr::new(198, 18, 88, 0);
const AMI_ENDPOINT: AmiEndpoint = AmiEndpoint {
    address: SocketAddrV4::new(Ipv4Addr::LOCALHOST, 5038),
    user: "reader",
};
/// Long enough for a busy machine.
const BOOT_TIMEOUT: Duration = Duration::from_secs(30);
/// The folder's mount point inside Asterisk's root file system, which is shared and must not be modified.
const MOUNT_POINT: &str = "/mnt";
const FILES: [(&str, &str); 3] = [
    (
        "asterisk.conf",
        "[directories]\nastetcdir => /mnt\nastrundir => /mnt\nastdbdir => /mnt\nastlogdir => /mnt\nastspooldir => /mnt\nastkeydir => /mnt\n",
    ),
    ("modules.conf", "[modules]\nautoload = no\n"),
    (
        "manager.conf",
        "[general]\nenabled = yes\nbindaddr = 127.0.0.1\n[reader]\nsecret = s3cret\nread = all\nwrite = all\n",
    ),
];

/// A section as parsed by Asterisk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Section {
    /// The name between the brackets.
    pub name: String,
    /// Whether the section is only a template for others.
    pub is_template: bool,
    /// Names and values, inherited ones too.
    pub variables: Vec<(String, String)>,
}

/// The Asterisk, and the folder that it reads.
#[derive(Debug)]
pub struct ConfigReader {
    lan: Lan,
    folder: PathBuf,
    asterisk: Child,
}

impl ConfigReader {
    /// Starts Asterisk with `files` in its configuration folder. `name` (at most 8 bytes) must be unique to the test.
    pub fn start(name: &str, files: &[(String, Vec<u8>)]) -> Result<Self> {
        let rootfs = std::env::var_os(ROOTFS_VARIABLE).map(PathBuf::from).with_context(|| {
            format!("{ROOTFS_VARIABLE} is not set: run `cargo xtask test`, or set it to a root file system with Asterisk")
        })?;
        let folder = std::env::temp_dir().join(format!("pbxha-{name}"));
        fs::remove_dir_all(&folder).ok();
        fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
        let base_files = FILES.map(|(name, text)| (name.to_owned(), text.into()));
        for (name, bytes) in base_files.iter().chain(files) {
            fs::write(folder.join(name), bytes).with_context(|| format!("write {name}"))?;
        }
        let lan = Lan::create(name, NETWORK, 1)?;
        let asterisk = start_asterisk(&lan, &folder, &rootfs)?;
        let reader = Self {
            lan,
            folder,
            asterisk,
        };
        wait_until("Asterisk to answer", BOOT_TIMEOUT, || {
            Ok(reader.with_client(|_| Ok(())).is_ok())
        })?;
        Ok(reader)
    }

    /// The folder with the files.
    pub fn folder(&self) -> &Path {
        &self.folder
    }

    /// The sections of each of these files; none where Asterisk refuses the whole file.
    pub fn read(&self, names: &[String]) -> Result<Vec<Option<Vec<Section>>>> {
        self.with_client(|client| {
            let read = names.iter().map(|name| read_one(client, name));
            read.collect()
        })
    }

    fn with_client<T: Send>(
        &self,
        work: impl FnOnce(&mut Client) -> Result<T> + Send,
    ) -> Result<T> {
        run_in(&self.lan.hosts()[0].path(), || {
            let mut client = Client::connect(AMI_ENDPOINT)?;
            work(&mut client)
        })?
    }
}

impl Drop for ConfigReader {
    fn drop(&mut self) {
        self.asterisk.kill().ok();
        self.asterisk.wait().ok();
        fs::remove_dir_all(&self.folder).ok();
    }
}

/// Starts Asterisk in a private mount namespace, so that the bind mount disappears when it exits.
fn start_asterisk(lan: &Lan, folder: &Path, rootfs: &Path) -> Result<Child> {
    const SCRIPT: &str =
        "mount --bind \"$1\" \"$2$3\" && exec chroot \"$2\" asterisk -f -C \"$3/asterisk.conf\"";
    let log = File::create(folder.join("asterisk.log")).context("create Asterisk's log")?;
    let errors = log.try_clone().context("share Asterisk's log")?;
    let mut command = lan.hosts()[0].command("unshare");
    command
        .args(["--mount", "sh", "-c", SCRIPT, "sh"])
        .args([folder, rootfs])
        .arg(MOUNT_POINT)
        .stdin(Stdio::null())
        .stdout(log)
        .stderr(errors);
    command.spawn().context("start Asterisk")
}

fn read_one(client: &mut Client, name: &str) -> Result<Option<Vec<Section>>> {
    let headers = [("Filename", name), ("Filter", "TEMPLATES=include")];
    let answer = client.request("GetConfig", &headers)?;
    if answer.contains("Message: Config file has invalid format") {
        return Ok(None);
    }
    let mut sections: Vec<Section> = Vec::new();
    // Asterisk also reports a file without sections as not found.
    if answer.contains("Message: Config file not found") {
        return Ok(Some(sections));
    }
    for line in answer.split("\r\n") {
        let Some((key, value)) = line.split_once(": ") else {
            continue;
        };
        let kind = key.split('-').next().unwrap_or_default();
        if kind == "Category" {
            sections.push(Section {
                name: value.to_owned(),
                is_template: false,
                variables: Vec::new(),
            });
        }
        let Some(section) = sections.last_mut() else {
            continue;
        };
        match kind {
            "IsTemplate" => section.is_template = true,
            "Line" => {
                let Some((name, value)) = value.split_once('=') else {
                    bail!("a variable without a value: {line}");
                };
                section.variables.push((name.to_owned(), value.to_owned()));
            }
            _ => {}
        }
    }
    Ok(Some(sections))
}
