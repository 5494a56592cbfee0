//! An Asterisk without sidecar and guard, on a root file system of its own: behind the stand-alone AMI hub, or as a provider.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use anyhow::{Context, Result};

use crate::asterisk_chroot;
use crate::bare_hosts::{make_folder, mount_overlay};
use crate::netns::Host;
use crate::progress::output_of;

/// A running Asterisk. Dropping it ends the process and removes its folder.
#[derive(Debug)]
pub struct PlainAsterisk {
    folder: PathBuf,
    child: Child,
}

impl PlainAsterisk {
    /// Starts Asterisk on `host` and returns at once. `folder` is made anew; `files` are paths below the root, with their content.
    pub fn start(host: &Host, folder: &Path, files: &[(String, Vec<u8>)]) -> Result<Self> {
        remove(folder);
        let root = folder.join("root");
        make_folder(&root)?;
        mount_overlay(&root, folder, &asterisk_chroot::rootfs()?)?;
        for part in ["run/asterisk", "var/log/asterisk"] {
            make_folder(&root.join(part))?;
        }
        for (name, bytes) in files {
            let path = root.join(name);
            make_folder(path.parent().unwrap_or(&root))?;
            fs::write(&path, bytes).with_context(|| format!("write {}", path.display()))?;
        }
        let log = File::create(folder.join("asterisk.log")).context("create Asterisk's log")?;
        let errors = log.try_clone().context("share Asterisk's log")?;
        let mut command = host.command("chroot");
        command
            .arg(root)
            .args(["asterisk", "-f", "-C", "/etc/asterisk/asterisk.conf"])
            .stdin(Stdio::null())
            .stdout(log)
            .stderr(errors);
        Ok(Self {
            folder: folder.to_owned(),
            child: command.spawn().context("start Asterisk")?,
        })
    }

    /// The process's ID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// The root file system.
    pub fn root(&self) -> PathBuf {
        self.folder.join("root")
    }

    /// Runs a command of Asterisk's console, and returns its output.
    pub fn console(&self, command: &str) -> Result<String> {
        let mut asterisk = Command::new("chroot");
        output_of(asterisk.arg(self.root()).args(["asterisk", "-rx", command]))
    }
}

impl Drop for PlainAsterisk {
    fn drop(&mut self) {
        self.child.kill().ok();
        self.child.wait().ok();
        remove(&self.folder);
    }
}

/// The folder may not exist, and its root may not be mounted.
fn remove(folder: &Path) {
    output_of(Command::new("umount").arg(folder.join("root"))).ok();
    fs::remove_dir_all(folder).ok();
}
