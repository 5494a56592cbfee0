//! The sidecar's own channel in logger.conf: Asterisk's warnings and errors go to `asterisk.log` beside the snapshots, whatever channels the user
//! has, and in a second format to `asterisk.log-plain` (`last_log_lines.rs`). [`LogChannel`] reads that file and keeps it small. `load_errors.rs` says what the lines mean.
//!
//! A file and no pipe: Asterisk would block while no sidecar reads. The sidecar creates it, since Asterisk may not write to the folder.

use std::fs::{File, Permissions};
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};

use pbx_support::fs::{self, OpenConfined as _};
use pbx_syntax::last_log_lines;

use crate::overlays::overrides;
use crate::overlays::secret_values::Mask;
use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Tree};

const LOGGER: &str = "logger.conf";
const FILE: &str = "asterisk.log";
const PLAIN: &str = "-plain";
/// What Asterisk does without a logger.conf (`init_logger_chain` in main/logger.c).
const DEFAULT_CHANNEL: &str = "console => error,warning,notice,verbose\n";
/// The line that the sidecar writes before Asterisk starts or reloads. It outlives a restart of the sidecar.
const LOAD_MARKER: &str = "--- pbx-ha: Asterisk loads its files after this line\n";
/// Some 7,000 lines. A larger file is cut at the next [`LogChannel::trim`].
const LIMIT_BYTES: u64 = 1 << 20;
const KEPT_BYTES: u64 = 64 << 10;
/// Asterisk may run as another user of the folder's group.
const MODE: u32 = 0o660;

/// The file of the channel.
#[derive(Clone, Debug)]
pub struct LogChannel {
    /// With `appendhostname` in logger.conf Asterisk writes to the second. The other two are the same for the format `plain`.
    pub(crate) paths: [PathBuf; 4],
}

impl LogChannel {
    /// `out_dir` is `asterisk.configDir` of the sidecar's file.
    pub fn new(out_dir: &Path) -> Self {
        let host = format!(".{}", rustix::system::uname().nodename().to_string_lossy());
        let names = [("", ""), ("", &*host), (PLAIN, ""), (PLAIN, &*host)];
        Self {
            paths: names.map(|(format, host)| out_dir.join([FILE, format, host].concat())),
        }
    }

    /// Adds the channel to logger.conf. A file that Asterisk refuses stays as it is, and `invalid_files.rs` reports it.
    pub(crate) fn overlay(&self, files: &mut Files) {
        let Ok(tree) = Tree::load(files, LOGGER, OnUnresolved::Ignore) else {
            return;
        };
        let header = match tree.section("logfiles") {
            Some(_) => "[logfiles](+)\n".to_owned(),
            None if files.contains_key(LOGGER) => "[logfiles]\n".to_owned(),
            None => format!("[logfiles]\n{DEFAULT_CHANNEL}"),
        };
        // Asterisk writes to the last channel first, so no entry is in the plain file alone.
        let [default, _, plain, _] = self.paths.each_ref().map(|path| path.display());
        let addition =
            format!("{header}{plain} => [plain]warning,error\n{default} => warning,error\n");
        overrides::append(files, LOGGER, &tree, &addition);
    }

    /// Whether the logger.conf of `files` has the channel. That of a snapshot from release 0.1.0 has not.
    pub(crate) fn is_in(&self, files: &Files) -> bool {
        let path = self.paths[0].as_os_str().as_encoded_bytes();
        let text = files.get(LOGGER);
        text.is_some_and(|text| memchr::memmem::find(text, path).is_some())
    }

    /// Creates the files that are missing.
    pub(crate) fn create(&self) -> io::Result<()> {
        for path in self.paths.iter().filter(|path| !path.exists()) {
            let file = File::options()
                .append(true)
                .create(true)
                .open_confined(path)?;
            file.set_permissions(Permissions::from_mode(MODE))?;
        }
        Ok(())
    }

    /// Says that Asterisk is about to start or reload.
    pub fn mark_load(&self) {
        for path in &self.paths {
            // Before the first configuration there is no file, and no earlier line.
            let _ = open(path).and_then(|mut file| file.write_all(LOAD_MARKER.as_bytes()));
        }
    }

    /// What Asterisk has logged since it last started or reloaded. Empty if it does not use the channel: it writes a line when it opens the file.
    pub fn since_load(&self) -> String {
        self.mask()
            .apply(since_marker(&self.paths[..2], LIMIT_BYTES))
    }

    /// Asterisk quotes the settings that it refuses.
    fn mask(&self) -> Mask {
        Mask::of_snapshots(self.paths[0].parent().unwrap_or(&self.paths[0]))
    }

    /// The last entries since then, fit for the status.
    pub fn last_lines(&self) -> Vec<String> {
        let (plain, default) = self.last_parts();
        last_log_lines::pick(&plain, &default)
    }

    /// See [`last_log_lines::last_message`].
    pub fn last_message(&self, is_wanted: fn(&str, &str) -> bool) -> Option<String> {
        let (plain, default) = self.last_parts();
        last_log_lines::last_message(&plain, &default, is_wanted)
    }

    /// The end of the log in the format `plain`, and in the default one.
    pub fn last_parts(&self) -> (String, String) {
        let (default, plain) = self.paths.split_at(2);
        // An entry is shorter in the default format, so this much reaches further back, also right after a cut.
        let default: String = default
            .iter()
            .map(|path| read_end(path, KEPT_BYTES))
            .collect();
        let mask = self.mask();
        (
            mask.apply(since_marker(plain, KEPT_BYTES / 2)),
            mask.apply(default),
        )
    }

    /// Cuts a file that has grown too large down to its last lines, and removes what `logger rotate` has left. Blocks.
    pub fn trim(&self) {
        let is_large = |path: &&PathBuf| fs::metadata(path).is_ok_and(|it| it.len() > LIMIT_BYTES);
        for path in self.paths.iter().filter(is_large) {
            let end = read_end(path, KEPT_BYTES);
            let lines = end.split_once('\n').unwrap_or_default().1;
            // Asterisk appends, so it goes on at the new end.
            let cut = open(path).and_then(|mut file| {
                file.set_len(0)?;
                file.write_all(lines.as_bytes())
            });
            if let Err(error) = cut {
                tracing::warn!(%error, path = %path.display(), "cannot cut Asterisk's log");
            }
        }
        let folder = self.paths[0].parent().and_then(|it| fs::read_dir(it).ok());
        for entry in folder.into_iter().flatten().flatten() {
            let is_log = entry.file_name().to_string_lossy().starts_with(FILE);
            if is_log && !self.paths.contains(&entry.path()) {
                let _ = fs::remove_file(entry.path());
            }
        }
    }
}

fn open(path: &Path) -> io::Result<File> {
    File::options().read(true).append(true).open_no_follow(path)
}

fn since_marker(paths: &[PathBuf], limit: u64) -> String {
    let read = |path: &PathBuf| {
        let text = read_end(path, limit);
        let lines = text.rsplit(LOAD_MARKER).next();
        lines.unwrap_or_default().to_owned()
    };
    paths.iter().map(read).collect()
}

/// The last `limit` bytes; nothing if the file cannot be read.
fn read_end(path: &Path, limit: u64) -> String {
    let mut bytes = Vec::new();
    let _ = open(path).and_then(|mut file| {
        let start = file.metadata()?.len().saturating_sub(limit);
        file.seek(SeekFrom::Start(start))?;
        file.take(limit).read_to_end(&mut bytes)
    });
    String::from_utf8_lossy(&bytes).into_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_channel_joins_the_users_channels_or_asterisks_default() {
        let channel = LogChannel::new(Path::new("/run/c"));
        for (text, others) in [
            (None, vec!["console"]),
            (Some("[general]\n;-- open"), vec![]),
            (Some("[logfiles]\nfull => *\n[general]\n"), vec!["full"]),
        ] {
            let mut files = Files::from_iter(text.map(|text| (LOGGER.into(), text.into())));
            channel.overlay(&mut files);
            assert!(channel.is_in(&files));
            let tree = Tree::load(&files, LOGGER, OnUnresolved::Fail).unwrap();
            let channels = tree.section("logfiles").unwrap().variables.iter();
            let names: Vec<&str> = channels.map(|(name, _)| &**name).collect();
            assert_eq!(
                names,
                [
                    others,
                    vec!["/run/c/asterisk.log-plain", "/run/c/asterisk.log"]
                ]
                .concat()
            );
        }
    }

    #[test]
    fn a_flood_is_cut_to_its_last_lines_and_rotated_files_are_removed() {
        let dir = tempfile::tempdir().unwrap();
        let channel = LogChannel::new(dir.path());
        channel.create().unwrap();
        let mut asterisk = open(&channel.paths[0]).unwrap();
        asterisk.write_all(&b"earlier\n".repeat(200_000)).unwrap();
        channel.mark_load();
        asterisk.write_all(b"one\n").unwrap();
        fs::write(dir.path().join("asterisk.log.0"), "rotated").unwrap();
        channel.trim();
        asterisk.write_all(b"two\n").unwrap();
        assert_eq!(channel.since_load(), "one\ntwo\n");
        assert!(asterisk.metadata().unwrap().len() < KEPT_BYTES + 10);
        assert_eq!(dir.path().read_dir().unwrap().count(), 4);
    }
}
