//! On servers: one whose file has no section `backups` takes that of another, so that backups go on whichever is active.
//!
//! Each keeps its copy on disk, and passes it on. So the section outlives the server that had it, also if an empty one takes its name. It ends when it
//! is removed from the last file.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use jiff::{SignedDuration, Timestamp};
use pbx_api::View;
use pbx_backup::store::files_of;
use pbx_crds::backups::{BackupsSpec, S3Files};
use pbx_crds::report::VOTER;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Dialer, Incoming, Service};
use pbx_support::fs::{self, Confinement};
use pbx_support::watch::{Latest as _, LatestAndUpdate as _, Publish as _};
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::{sleep, timeout};

use super::BackupSettings;
use crate::config::ValidatedConfig;

const MAX_BYTES: usize = 1 << 20;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// For changed credentials. A changed section comes with a restart, which is noticed at once.
const REFRESH_INTERVAL: Duration = Duration::from_mins(1);

/// In the folder that the unit names, which is closed to Asterisk's user. Without one the copy is only in memory. The 1 is the format's number.
pub fn path() -> Option<PathBuf> {
    Some(Path::new(&std::env::var_os("PBXHA_STATE_DIR")?).join("backups-1.json"))
}

/// What a server knows of the section, in its file at [`path`] and in its answer to a peer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Known {
    cluster: String,
    /// It is in this server's own file.
    is_own: bool,
    /// When a server last had it so in its own file, or found it removed.
    time: Timestamp,
    spec: Option<BackupsSpec>,
    files: Option<S3Files>,
}

impl Known {
    /// At a start without a section in the file.
    fn without_own(self, now: Timestamp) -> Self {
        if !self.is_own {
            return self;
        }
        Self {
            cluster: self.cluster,
            time: now.max(self.time + SignedDuration::from_secs(1)),
            ..Self::default()
        }
    }

    /// The copy after the peers' answers. A section that is in a file counts before any copy or removal.
    fn after(&self, answers: Vec<Self>) -> Self {
        let all = answers.into_iter().chain([self.clone()]);
        let best = all
            .max_by_key(|it| (it.is_own, it.time))
            .unwrap_or_default();
        if (&best.spec, &best.files) == (&self.spec, &self.files) {
            return self.clone();
        }
        Self {
            is_own: false,
            time: best.time.max(self.time),
            ..best
        }
    }

    fn into_spec(self) -> Option<BackupsSpec> {
        let mut spec = self.spec?;
        if let Some(s3) = &mut spec.s3 {
            s3.copied_files = self.files;
        }
        Some(spec)
    }
}

/// Starts the tasks on a server, and returns the settings that count there.
pub fn start(
    config: &Arc<ValidatedConfig>,
    settings: watch::Receiver<Option<BackupSettings>>,
    view: watch::Receiver<Arc<View>>,
    (dialer, incoming): (Dialer, mpsc::Receiver<Incoming>),
) -> watch::Receiver<Option<BackupSettings>> {
    if config.resource_namespace().is_some() {
        return settings;
    }
    let (cluster, now) = (config.file.cluster.clone(), Timestamp::now());
    let stored = path()
        .and_then(|it| fs::read(it).ok())
        .and_then(|it| serde_json::from_slice(&it).ok());
    let stored: Known = stored
        .filter(|it: &Known| it.cluster == cluster)
        .unwrap_or_default();
    let own = config.file.backups.clone();
    let known = own.clone().map_or_else(
        || stored.clone().without_own(now),
        |spec| Known {
            cluster,
            is_own: true,
            time: now,
            // Only a new cluster's first server starts from a backup.
            spec: Some(BackupsSpec {
                start_from: None,
                ..spec
            }),
            files: None,
        },
    );
    if known != stored {
        tokio::spawn(save(known.clone()));
    }
    let (known, offered) = watch::channel(known);
    tokio::spawn(serve(incoming, offered));
    // A voter keeps no copy of another server's section, with its credentials.
    if own.is_some() || config.file.vote_only {
        return settings;
    }
    let (adopted, settings) = watch::channel(settings.latest());
    tokio::spawn(follow(config.clone(), view, dialer, known, adopted));
    settings
}

async fn serve(mut incoming: mpsc::Receiver<Incoming>, known: watch::Receiver<Known>) {
    while let Some(Incoming { mut stream, .. }) = incoming.recv().await {
        let mut known = known.latest();
        let answer = spawn_blocking(move || {
            if known.is_own {
                let s3 = known.spec.as_ref().and_then(|it| it.s3.as_ref());
                (known.files, known.time) = (s3.map(files_of).transpose().ok()?, Timestamp::now());
            }
            serde_json::to_vec(&known).ok()
        });
        if let Ok(Some(answer)) = answer.await {
            let _ = timeout(TRANSFER_TIMEOUT, write_message(&mut stream, &answer)).await;
        }
    }
}

async fn follow(
    config: Arc<ValidatedConfig>,
    mut view: watch::Receiver<Arc<View>>,
    dialer: Dialer,
    known: watch::Sender<Known>,
    settings: watch::Sender<Option<BackupSettings>>,
) {
    let peers = |view: &View| -> Vec<_> {
        let nodes = view.nodes.iter().enumerate();
        let up = nodes.filter(|(_, it)| it.is_up && it.name != config.node);
        let reports = up.filter_map(|(seat, it)| Some((seat, it.report.as_ref()?)));
        reports
            .map(|(seat, it)| {
                (
                    seat,
                    it.started_at.clone(),
                    it.backups.is_some() || it.detail == VOTER,
                )
            })
            .collect()
    };
    loop {
        let (before, up) = (known.latest(), peers(&view.latest_and_update()));
        let spec = before.clone().into_spec();
        Confinement::allow_late(spec.as_ref().and_then(|it| it.folder.clone()));
        settings.publish(Some(BackupSettings {
            spec,
            ..BackupSettings::default()
        }));
        let is_wanted = before.spec.is_some() || up.iter().any(|(.., may_have_one)| *may_have_one);
        let mut answers = Vec::new();
        for (seat, ..) in up.iter().filter(|_| is_wanted) {
            answers.extend(
                timeout(TRANSFER_TIMEOUT, ask(&dialer, *seat))
                    .await
                    .ok()
                    .flatten(),
            );
        }
        let after = before.after(answers);
        if after != before {
            tracing::info!(
                is_set = after.spec.is_some(),
                "the section backups of another server counts here"
            );
            known.send_replace(after.clone());
            save(after).await;
            continue;
        }
        tokio::select! {
            is_running = async { view.wait_for(|it| peers(it) != up).await.is_ok() } => if !is_running { return },
            () = sleep(REFRESH_INTERVAL), if is_wanted => {}
        }
    }
}

async fn ask(dialer: &Dialer, seat: usize) -> Option<Known> {
    let mut stream = dialer.open(seat, Service::BackupSection).await.ok()?;
    let answer = read_message(&mut stream, MAX_BYTES).await.ok()??;
    serde_json::from_slice(&answer).ok()
}

async fn save(known: Known) {
    let Some(path) = path() else { return };
    let write = move || fs::replace_private(&path, &serde_json::to_vec(&known)?);
    if let Ok(Err(error)) = spawn_blocking(write).await {
        tracing::warn!(%error, "the section backups is not kept on disk: run `install -d -m 770 -g pbx-ha /var/lib/pbx-ha`");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn own(folder: &str, second: i64) -> Known {
        Known {
            is_own: true,
            time: at(second),
            spec: Some(BackupsSpec {
                folder: Some(folder.into()),
                ..BackupsSpec::default()
            }),
            ..Known::default()
        }
    }

    #[test]
    fn a_copy_outlives_its_server_and_reaches_an_empty_one_of_that_name() {
        let copy = Known::default()
            .after(vec![own("/a", 1)])
            .without_own(at(2));
        let empty = Known::default().without_own(at(3));
        assert_eq!(copy.after(vec![empty.clone()]), copy);
        assert_eq!(empty.after(vec![copy]).spec, own("/a", 1).spec);
    }

    #[test]
    fn the_section_ends_with_its_removal_from_the_last_file() {
        let (copy, removed) = (
            Known::default().after(vec![own("/a", 5)]),
            own("/a", 5).without_own(at(1)),
        );
        assert_eq!(removed.after(vec![copy.clone()]).spec, None);
        assert_eq!(copy.after(vec![removed.clone()]).spec, None);
        assert_eq!(
            copy.after(vec![removed, own("/b", 2)]).spec,
            own("/b", 2).spec
        );
    }

    #[test]
    fn format_1_is_read() {
        let text = r#"{"cluster":"office","isOwn":false,"time":"2027-01-05T12:00:00Z","files":{"credentials":"made up","authorities":null},
            "spec":{"schedule":"@daily","s3":{"endpoint":"https://s3.example.com","bucket":"pbx"}}}"#;
        let spec = serde_json::from_str::<Known>(text)
            .unwrap()
            .into_spec()
            .unwrap();
        assert_eq!(
            spec.s3.unwrap().copied_files.unwrap().credentials,
            "made up"
        );
    }
}
