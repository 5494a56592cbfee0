//! `asterisk.managedDir`: a folder that is edited on any server, and travels whole, as one version.
//!
//! A node saves a version when its folder has rested, or at `pbxctl apply`, and names its newest in its report. The active takes a standby's version
//! only if that follows its own. A standby takes the active's, and repeats on it the own edits that it lacks. So the active's versions form one line.
//! Asterisk's configuration is built from a version, never from the folder, so never from half a change.
//!
//! Reading order: `version`, `edits` and `merge` (the rules), `folder`, `store`, `observer` with `writers` and `package`, `transfer`, `follower` (the loop).

mod edits;
mod folder;
mod follower;
mod merge;
mod observer;
mod package;
#[cfg(test)]
mod sample_tests;
mod store;
mod transfer;
mod version;
mod writers;

use std::sync::Arc;

use pbx_api::View;
use pbx_crds::managed_dir::{Applied, ApplyRequest};
use pbx_crds::role_services::{GUI, RoleService};
use pbx_peer::stream::{Dialer, Routes, Service};
use tokio::sync::{mpsc, oneshot, watch};

use self::follower::{Follower, Queues, Setup};
use self::store::Store;
use crate::status::{ProgressReporter, ReplicationStatus};
use crate::{Settings, SyncRequest, sync};

/// The name of this copy in the status.
const NAME: &str = "configuration";

/// The handle of the thread that follows the folder.
#[derive(Clone)]
pub struct ManagedDir(mpsc::Sender<(ApplyRequest, oneshot::Sender<Result<Applied, String>>)>);

impl ManagedDir {
    /// Adds its queue to `syncs`. `was_active`: this node has kept the role throughout the sidecar's restart.
    pub(crate) fn start(
        settings: &Settings,
        services: &[RoleService],
        was_active: bool,
        view: &watch::Receiver<Arc<View>>,
        status: &watch::Sender<ReplicationStatus>,
        (dialer, routes): (&Dialer, &mut Routes),
        syncs: &mut Vec<mpsc::Sender<SyncRequest>>,
    ) -> Option<Self> {
        let folder = settings
            .asterisk
            .managed_dir
            .clone()
            .filter(|_| !settings.is_vote_only)?;
        let (apply_tx, applies) = mpsc::channel(1);
        let (sync_tx, sync_rx) = mpsc::channel(sync::QUEUE_CAPACITY);
        let queues = Queues {
            applies,
            syncs: sync_rx,
            incoming: routes.subscribe(Service::ManagedDir),
        };
        let (versions, node) = (settings.asterisk.versions_folder(), settings.node.clone());
        let (view, progress, dialer) = (
            view.clone(),
            ProgressReporter::add(status, NAME),
            dialer.clone(),
        );
        let setup = Setup {
            has_gui: services.iter().any(|it| it.name == GUI),
            was_active,
            voicemail: settings.asterisk.voicemail_folder(),
        };
        let run = move || async move {
            let store = Store::open(folder, versions, node);
            Follower::new(store, setup, view, progress, dialer)
                .run(queues)
                .await;
        };
        pbx_asterisk::disk_thread::spawn_runtime("managed-dir", run)
            .expect("a thread can be started");
        syncs.push(sync_tx);
        Some(Self(apply_tx))
    }

    /// Saves the folder as it is now, and waits until the active has that version. The error has the remedy.
    pub async fn apply(&self, request: ApplyRequest) -> Result<Applied, String> {
        let (reply, answer) = oneshot::channel();
        let _ = self.0.send((request, reply)).await;
        answer
            .await
            .unwrap_or_else(|_| Err("this node is ending".into()))
    }
}
