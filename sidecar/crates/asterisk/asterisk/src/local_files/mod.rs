//! Follows the files of Asterisk's own file system ([`root`]): reports what the configuration calls for and the node [`lacks`], counts its [`sounds`], has Asterisk read
//! music that was added, and in a pod rotates its logs, for which there is no logrotate.

mod lacks;
pub(crate) mod root;
pub mod sounds;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pbx_asterisk_config::{NamedFiles, Snapshot};
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::watch::Latest as _;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;

use self::root::Root;
use self::sounds::SoundCounts;
use crate::AsteriskProcess;

const POLL_INTERVAL: Duration = Duration::from_secs(3);
const LACKS_INTERVAL: Duration = Duration::from_secs(10);
const SOUNDS_INTERVAL: Duration = Duration::from_secs(30);
const AMI_TIMEOUT: Duration = Duration::from_secs(5);
const LOG_DIR: &str = "/var/log/asterisk";
const LOG_LIMIT_BYTES: i64 = 8 << 20;
const MAX_SHOWN: usize = 5;
const RELOAD_LOGGER: &str = "logger reload";
const RELOAD_MUSIC: &str = "moh reload";

/// What the last look has found.
#[derive(Clone, Debug, Default)]
pub struct Findings {
    /// The first few, a sentence for each.
    pub lacks: Vec<String>,
    /// `None` before the first look.
    pub sounds: Option<SoundCounts>,
}

/// What is known between two looks.
#[derive(Default)]
pub struct LocalFiles {
    guard_socket: PathBuf,
    rotates_logs: bool,
    copied_folders: Vec<String>,
    sounds: Option<SoundCounts>,
    counted_at: Option<Instant>,
    hash: String,
    named: NamedFiles,
    /// The files of the music classes when Asterisk last read them, as far as that is known.
    music: Option<Vec<Vec<String>>>,
    lacks: Vec<String>,
    checked_at: Option<Instant>,
    /// Until Asterisk has taken them.
    commands: Vec<&'static str>,
}

impl LocalFiles {
    /// `is_in_pod`: nothing else rotates the logs.
    pub fn new(guard_socket: PathBuf, copied_folders: &[PathBuf], is_in_pod: bool) -> Self {
        Self {
            copied_folders: copied_folders
                .iter()
                .map(|it| it.to_string_lossy().into())
                .collect(),
            guard_socket,
            rotates_logs: is_in_pod,
            ..Self::default()
        }
    }

    /// Sends an `event` whenever the findings change.
    pub async fn run<E>(
        mut self,
        snapshot: watch::Receiver<Option<Arc<Snapshot>>>,
        asterisk: watch::Receiver<Option<AsteriskProcess>>,
        sender: mpsc::Sender<E>,
        event: fn(Findings) -> E,
    ) {
        loop {
            sleep_coalesced(POLL_INTERVAL).await;
            let (current, running) = (snapshot.latest(), asterisk.latest());
            let Some((current, running)) = current.zip(running) else {
                continue;
            };
            let (before, sounds) = (self.lacks.clone(), self.sounds.clone());
            let looked = spawn_blocking(move || {
                self.look(&current);
                self
            });
            self = looked.await.expect("looking at files does not panic");
            if self.lacks != before || self.sounds != sounds {
                for lack in self.lacks.iter().filter(|lack| !before.contains(lack)) {
                    tracing::warn!(
                        lack,
                        "this node lacks something that Asterisk's files call for"
                    );
                }
                let mut shown: Vec<_> = self.lacks.iter().take(MAX_SHOWN).cloned().collect();
                let more = self.lacks.len() - shown.len();
                shown.extend((more > 0).then(|| format!("and {more} more, which the log names")));
                let found = Findings {
                    lacks: shown,
                    sounds: self.sounds.clone(),
                };
                let _ = sender.send(event(found)).await;
            }
            if !self.commands.is_empty()
                && let Ok(ami) = running
                    .built_config
                    .connect_without_events(AMI_TIMEOUT)
                    .await
            {
                for command in std::mem::take(&mut self.commands) {
                    let answer = ami.command(command).await;
                    if answer.is_err_and(|error| !error.is_unknown_command()) {
                        self.commands.push(command);
                    }
                }
            }
        }
    }

    fn look(&mut self, snapshot: &Snapshot) {
        let Some(root) = Root::of_guard(&self.guard_socket) else {
            return;
        };
        if self.hash != snapshot.hash {
            self.hash.clone_from(&snapshot.hash);
            self.named = NamedFiles::read(snapshot, |path| !root.lacks(path));
            self.checked_at = None;
        }
        if self
            .checked_at
            .is_none_or(|at| at.elapsed() >= LACKS_INTERVAL)
        {
            (self.lacks, self.checked_at) = (lacks::find(&self.named, &root), Some(Instant::now()));
        }
        if self
            .counted_at
            .is_none_or(|at| at.elapsed() >= SOUNDS_INTERVAL)
        {
            let counts = sounds::count(&self.named.data_dir, &self.copied_folders, &root);
            (self.sounds, self.counted_at) = (Some(counts), Some(Instant::now()));
        }
        if self.rotates_logs && self.rotate_logs(&root) {
            self.commands.push(RELOAD_LOGGER);
        }
        if self.has_other_music(&root) {
            // Asterisk drops a class that has no file, and reads its classes again only if their file has another time.
            snapshot.touch("musiconhold.conf");
            self.commands.push(RELOAD_MUSIC);
        }
        self.commands.sort_unstable();
        self.commands.dedup();
    }

    fn rotate_logs(&self, root: &Root) -> bool {
        // With `appendhostname` a file's name goes on after a dot.
        let is_log = |name: &String| {
            let rests = self
                .named
                .logs
                .iter()
                .filter_map(|log| name.strip_prefix(log));
            rests
                .into_iter()
                .any(|rest| rest.is_empty() || rest.starts_with('.') && !rest.ends_with(".1"))
        };
        let logs = root
            .list(LOG_DIR)
            .unwrap_or_default()
            .into_iter()
            .filter(is_log);
        logs.filter(|name| root.rotate(LOG_DIR, name, LOG_LIMIT_BYTES) == Ok(true))
            .count()
            > 0
    }

    /// At the first look: whether a folder has changed within the last seconds, perhaps after Asterisk has read it.
    fn has_other_music(&mut self, root: &Root) -> bool {
        let folders = || self.named.music.values().flatten();
        let listed = folders().filter_map(|folder| root.list(folder).ok());
        let mut now: Vec<_> = listed.filter(|names| !names.is_empty()).collect();
        for names in &mut now {
            names.sort();
        }
        let since = (jiff::Timestamp::now() - POLL_INTERVAL * 2).as_second();
        let is_new = |folder: &String| root.stat(folder).is_ok_and(|it| it.st_mtime >= since);
        let has_changed = match &self.music {
            Some(known) => *known != now,
            None => !now.is_empty() && folders().any(is_new),
        };
        self.music = Some(now);
        has_changed
    }
}
