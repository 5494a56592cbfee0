//! [`BareHosts`] as a site. They have no systemd and no disks of their own, so the troubles of servers cannot befall them.

use std::path::PathBuf;

use anyhow::Result;

use super::{Heal, Site};
use crate::bare_hosts::{BareHosts, name_of};
use crate::cluster::Process;
use crate::ctl::{Ran, pbxctl_command};
use crate::netns::Host;

impl Site for BareHosts {
    fn name(&self, node: usize) -> String {
        name_of(node)
    }

    fn nodes(&self) -> usize {
        self.count()
    }

    fn machine(&self, node: usize) -> Result<Host> {
        Ok(self.host(node).clone())
    }

    fn namespace(&self, node: usize) -> Result<PathBuf> {
        Ok(self.host(node).path())
    }

    fn processes(&self, node: usize) -> Result<Vec<Process>> {
        Self::processes(self, node)
    }

    fn power_off(&self, node: usize) -> Result<Heal<'_>> {
        self.crash(node)?;
        Ok(Box::new(move || self.boot(node)))
    }

    fn ctl(&self, node: usize, words: &str) -> Result<Ran> {
        Ran::of(pbxctl_command(self, node)?.args(words.split(' ')))
    }

    fn read_file(&self, name: &str) -> Result<String> {
        Ok(std::fs::read_to_string(
            self.folder(0).join("user").join(name),
        )?)
    }

    fn write_file(&self, name: &str, text: &str) -> Result<()> {
        (0..self.count()).try_for_each(|node| Self::write_file(self, node, name, text))
    }
}
