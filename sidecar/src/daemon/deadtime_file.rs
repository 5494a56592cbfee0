//! The file on the disk that allows a longer deadtime (R22), and remembers a pause through reboots.

use std::io;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use pbx_core::{PastStall, Seat, Stall, StallKind, StoredDeadtime};
use pbx_crds::ShortDuration;
use pbx_crds::sidecar_config::SidecarConfig;
use pbx_crds::timing::{DEADTIME_FILE, MAX_DEADTIME};
use pbx_support::clock::unix_time;
use pbx_support::fs;
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;

use super::ToCore;

const RETRY_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Serialize, Deserialize)]
struct Content {
    longest: ShortDuration,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pause: Option<Pause>,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Pause {
    seat: u8,
    seen_by: u8,
    length: ShortDuration,
    unix_seconds: u64,
}

/// The file, and where the end of a write is reported.
pub struct DeadtimeFile {
    path: PathBuf,
    to_core: mpsc::WeakSender<ToCore>,
}

impl DeadtimeFile {
    pub fn new(file: &SidecarConfig, to_core: &mpsc::Sender<ToCore>) -> Self {
        let path = match std::env::var_os("PBXHA_STATE_DIR") {
            Some(folder) => Path::new(&folder).join(DEADTIME_FILE),
            None => (file.asterisk.file_system())
                .join(format!("var/lib/asterisk/pbx-ha-{DEADTIME_FILE}")),
        };
        let to_core = to_core.downgrade();
        Self { path, to_core }
    }

    /// A file that cannot be read counts as none, which is safe.
    pub(super) fn read(&self) -> Option<StoredDeadtime> {
        parse(&fs::read(&self.path).ok()?, unix_time())
    }

    /// Writes on another thread, since the core never waits for a disk. It tries until it can send [`ToCore::DeadtimeStored`].
    pub(super) fn write(&self, stored: &StoredDeadtime) {
        let (path, to_core) = (self.path.clone(), self.to_core.clone());
        let text = text_of(stored, unix_time());
        let write = move || {
            pbx_guard::schedule::raise_priority();
            let mut is_warned = false;
            while let Err(error) = fs::replace_private(&path, &text) {
                if !std::mem::replace(&mut is_warned, true) {
                    warn(&path, &error);
                }
                thread::sleep(RETRY_INTERVAL);
            }
            if let Some(to_core) = to_core.upgrade() {
                let _ = to_core.blocking_send(ToCore::DeadtimeStored);
            }
        };
        if let Err(error) = thread::Builder::new().name("deadtime".into()).spawn(write) {
            warn(&self.path, &error);
        }
    }
}

fn warn(path: &Path, error: &io::Error) {
    tracing::warn!(
        path = %path.display(),
        %error,
        "this node votes by the configured deadtime until it can write this file: let it write the directory, or name another in PBXHA_STATE_DIR"
    );
}

fn parse(text: &[u8], unix_now: Duration) -> Option<StoredDeadtime> {
    let content: Content = serde_json::from_slice(text).ok()?;
    let pause = content.pause.map(|pause| PastStall {
        stall: Stall {
            kind: StallKind::Pause,
            node: Seat(pause.seat),
            seen_by: Seat(pause.seen_by),
            length: pause.length.get().min(MAX_DEADTIME),
        },
        age: unix_now.saturating_sub(Duration::from_secs(pause.unix_seconds)),
    });
    // Peers refuse a datagram that names an impossible seat.
    let is_possible = |seat: Seat| usize::from(seat.0) < pbx_core::MAX_NODES;
    Some(StoredDeadtime {
        longest: content.longest.get().min(MAX_DEADTIME),
        pause: pause.filter(|it| is_possible(it.stall.node) && is_possible(it.stall.seen_by)),
    })
}

fn text_of(stored: &StoredDeadtime, unix_now: Duration) -> Vec<u8> {
    let content = Content {
        longest: stored.longest.into(),
        pause: stored.pause.map(|PastStall { stall, age }| Pause {
            seat: stall.node.0,
            seen_by: stall.seen_by.0,
            length: stall.length.into(),
            unix_seconds: unix_now.saturating_sub(age).as_secs(),
        }),
    };
    serde_json::to_vec(&content).expect("numbers and durations are JSON")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn format_1_is_read_and_written() {
        let sample = include_str!("samples/0.7.0/deadtime-1.json").trim_end();
        let now = Duration::from_secs(1_800_000_061);
        let stored = parse(sample.as_bytes(), now).unwrap();
        let pause = stored.pause.unwrap();
        assert_eq!(stored.longest, Duration::from_secs(10));
        assert_eq!(pause.stall.length, Duration::from_millis(1_500));
        assert_eq!(pause.age, Duration::from_secs(61));
        assert_eq!(text_of(&stored, now), sample.as_bytes());
        let of_init = parse(pbx_crds::timing::NEVER_LENGTHENED.as_bytes(), now);
        assert_eq!(of_init, Some(StoredDeadtime::default()));
    }
}
