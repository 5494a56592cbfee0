//! On servers: a setting of the cluster is edited in one sidecar's file, and reaches the others. [`edits`] has the rule.
//!
//! The files are root's, so each sidecar keeps the edits beside its own, and lays them over that when it starts. It takes a new one by starting again,
//! as `systemctl reload` has it do. The section `backups` comes with credentials, and has [a way of its own](crate::backups::section).

mod edits;

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use pbx_api::View;
use pbx_crds::report::{ReportedRole, VOTER};
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Dialer, Incoming, Service};
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use rustix::process::{Signal, getpid, kill_process};
use serde_json::Value;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use self::edits::{Edits, Newest};
use crate::config::{self, Environment, ValidatedConfig};

const MAX_BYTES: usize = 1 << 20;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_mins(1);
/// Between the restarts of two seats, so that a majority runs at all times.
const STAGGER: Duration = Duration::from_secs(2);

/// A server's own file, and the edits that it has started with.
#[derive(Clone)]
pub struct SharedSettings {
    path: PathBuf,
    file_path: PathBuf,
    file: Value,
    edits: Edits,
}

/// In the folder that the unit names, which is closed to Asterisk's user. Without one nothing is shared. The 1 is the format's number.
pub fn path() -> Option<PathBuf> {
    Some(Path::new(&std::env::var_os("PBXHA_STATE_DIR")?).join("settings-1.json"))
}

/// Notes what was edited in the file at `file_path`, from which `own` is, and returns the settings that count.
#[expect(
    clippy::disallowed_methods,
    reason = "Asterisk cannot change this path"
)]
pub fn apply(own: ValidatedConfig, file_path: &Path, environment: &Environment) -> ValidatedConfig {
    let file = read_file(file_path);
    let Some((path, file)) = path().zip(file).filter(|_| !own.file.vote_only) else {
        return own;
    };
    let stored = std::fs::read(&path)
        .ok()
        .and_then(|it| serde_json::from_slice(&it).ok());
    let stored = stored.filter(|it: &Edits| it.cluster == own.file.cluster);
    let mut edits = stored
        .clone()
        .unwrap_or_else(|| Edits::first(&own.file.cluster, &file));
    edits.on_start(&own.node, &file, Timestamp::now());
    if stored.as_ref() != Some(&edits) {
        save(&path, &edits);
    }
    let mut config = own;
    if edits.overruled().next().is_some() {
        let fields = edits.describe();
        match config::with_file(&config, edits.apply(file.clone()), environment) {
            Ok(shared) => {
                tracing::info!(
                    fields,
                    "settings that were edited on other servers count here"
                );
                config = shared;
            }
            Err(problems) => {
                let why = problems.join("; ");
                config.unknown_fields = Some(format!(
                    "the settings {fields} do not count on {}: {why}",
                    config.node
                ));
            }
        }
    }
    config.shared_settings = Some(SharedSettings {
        path,
        file_path: file_path.into(),
        file,
        edits,
    });
    config
}

fn read_file(path: &Path) -> Option<Value> {
    serde_yaml::from_str(&pbx_support::text::read(path).ok()?).ok()
}

impl SharedSettings {
    /// Starts the tasks that offer this server's edits, and ask for those of the others.
    pub fn start(
        self,
        view: watch::Receiver<Arc<View>>,
        dialer: Dialer,
        incoming: mpsc::Receiver<Incoming>,
    ) {
        let (newest, offered) = watch::channel(self.edits.newest.clone());
        tokio::spawn(serve(incoming, offered));
        tokio::spawn(self.follow(view, dialer, newest));
    }

    /// An edit comes with a restart of its sidecar, so the peers are asked when one of them has started.
    async fn follow(
        mut self,
        mut view: watch::Receiver<Arc<View>>,
        dialer: Dialer,
        offered: watch::Sender<Newest>,
    ) {
        let running = self.edits.apply(self.file.clone());
        loop {
            let (up, mut has_all) = (peers(&view.latest_and_update()), true);
            for (seat, _) in &up {
                let answer = timeout(TRANSFER_TIMEOUT, ask(&dialer, *seat))
                    .await
                    .ok()
                    .flatten();
                has_all &= answer.is_some();
                self.edits.merge(answer.unwrap_or_default());
            }
            if offered.send_replace(self.edits.newest.clone()) != self.edits.newest {
                let (path, edits) = (self.path.clone(), self.edits.clone());
                let is_saved = spawn_blocking(move || save(&path, &edits)).await;
                if is_saved.is_ok_and(|it| it) && self.edits.apply(self.file.clone()) != running {
                    return self.restart(view).await;
                }
            }
            tokio::select! {
                is_running = async { view.wait_for(|it| peers(it) != up).await.is_ok() } => if !is_running { return },
                () = sleep(RETRY_DELAY), if !has_all => {}
            }
        }
    }

    /// Waits until a server serves and no move is under way. The guard starts the next sidecar within 50 ms; role and calls stay.
    async fn restart(self, mut view: watch::Receiver<Arc<View>>) {
        let is_calm = |view: &Arc<View>| {
            let report = view
                .active
                .and_then(|seat| view.nodes[seat].report.as_ref());
            report.is_some_and(|it| {
                it.role == ReportedRole::Active
                    && it.switchover.as_ref().is_none_or(|it| it.state.is_final())
            })
        };
        let turn = u32::try_from(view.latest().own + 1).unwrap_or(1);
        while view.wait_for(is_calm).await.is_ok() {
            sleep(STAGGER * turn).await;
            // The next sidecar would run an edit that nobody has asked for yet, or not start at all.
            let path = self.file_path.clone();
            let file = spawn_blocking(move || read_file(&path))
                .await
                .ok()
                .flatten();
            if file.as_ref() != Some(&self.file) {
                tracing::warn!(
                    "settings were edited on another server, and wait for the edit of this server's file: finish that, and run systemctl reload pbx-ha-sidecar"
                );
                sleep(RETRY_DELAY).await;
            } else if is_calm(&view.latest()) {
                tracing::info!(
                    "settings were edited on another server: the sidecar starts again with them"
                );
                let _ = kill_process(getpid(), Signal::KILL);
            }
        }
    }
}

/// The other servers that are up and have an Asterisk, each with its start.
fn peers(view: &View) -> Vec<(usize, impl PartialEq + Send + Sync + use<>)> {
    let nodes = view.nodes.iter().enumerate();
    let up = nodes.filter(|(seat, it)| it.is_up && *seat != view.own);
    let reports = up.filter_map(|(seat, it)| Some((seat, it.report.as_ref()?)));
    let with_asterisk = reports.filter(|(_, it)| it.detail != VOTER);
    with_asterisk
        .map(|(seat, it)| (seat, it.started_at.clone()))
        .collect()
}

async fn serve(mut incoming: mpsc::Receiver<Incoming>, newest: watch::Receiver<Newest>) {
    while let Some(Incoming { mut stream, .. }) = incoming.recv().await {
        if let Ok(answer) = serde_json::to_vec(&newest.latest()) {
            let _ = timeout(TRANSFER_TIMEOUT, write_message(&mut stream, &answer)).await;
        }
    }
}

async fn ask(dialer: &Dialer, seat: usize) -> Option<Newest> {
    let mut stream = dialer.open(seat, Service::Settings).await.ok()?;
    let answer = read_message(&mut stream, MAX_BYTES).await.ok()??;
    serde_json::from_slice(&answer).ok()
}

/// Returns whether that has worked.
#[expect(
    clippy::disallowed_methods,
    reason = "Asterisk cannot change this path"
)]
fn save(path: &Path, edits: &Edits) -> bool {
    let write = || -> io::Result<()> {
        let staged = path.with_extension("new");
        let mut file = std::fs::File::create(&staged)?;
        file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
        file.write_all(&serde_json::to_vec(edits)?)?;
        file.sync_all().and_then(|()| std::fs::rename(staged, path))
    };
    let warn = |error: &_| tracing::warn!(%error, "settings are not shared with the other servers: run `install -d -m 770 -g pbx-ha /var/lib/pbx-ha`");
    write().inspect_err(warn).is_ok()
}
