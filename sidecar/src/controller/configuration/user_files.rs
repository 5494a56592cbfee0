//! The controller's end of the [`snapshots`] task, and what it knows about the user's files beside their content.

use pbx_asterisk::config_watch::Digests;
use pbx_asterisk_config::Port;
use pbx_crds::managed_dir::VersionName;
use tokio::sync::{mpsc, watch};

use super::snapshots::{self, Job};
use crate::controller::context::Context;

pub(crate) struct UserFiles {
    jobs: mpsc::UnboundedSender<Job>,
    /// The ports to which the Service leads, or is to lead. `None` if phones come without one.
    service_ports: Option<Vec<Port>>,
    /// The digests of the mounted folders at their last build, until that is judged.
    read: Option<Digests>,
    /// Those of the last build that was applied or refused.
    judged: Digests,
    /// The folders that the resource fills from ConfigMaps, once it has been read.
    config_map_folders: Option<Vec<String>>,
}

impl UserFiles {
    /// `version` is the newest one of the managed folder.
    pub(crate) fn watch(context: &Context, version: watch::Receiver<Option<VersionName>>) -> Self {
        Self {
            jobs: snapshots::spawn(context, version),
            service_ports: None,
            read: None,
            judged: Digests::new(),
            config_map_folders: None,
        }
    }

    pub(super) fn order(&self, job: Job) {
        // The task ends only with the controller.
        let _ = self.jobs.send(job);
    }

    pub(crate) fn service_ports(&self) -> Option<&[Port]> {
        self.service_ports.as_deref()
    }

    /// Returns whether they have changed.
    pub(super) fn set_service_ports(&mut self, ports: Option<Vec<Port>>) -> bool {
        std::mem::replace(&mut self.service_ports, ports) != self.service_ports
    }

    pub(super) fn on_read(&mut self, digests: Digests) {
        self.read = Some(digests);
    }

    /// The files of the last build are in use, or were refused.
    pub(super) fn on_judged(&mut self) {
        if let Some(read) = self.read.take() {
            self.judged = read;
        }
    }

    pub(crate) fn set_config_map_folders(&mut self, folders: Vec<String>) {
        self.config_map_folders = Some(folders);
    }

    /// For the report, by which the operator tells whether a change is still under way. A Secret's digest would let a reader try passwords.
    pub(crate) fn judged_config_maps(&self) -> Option<Vec<String>> {
        let folders = self.config_map_folders.as_ref()?.iter();
        let digests = folders.filter_map(|it| self.judged.get(it).cloned());
        Some(digests.collect())
    }
}
