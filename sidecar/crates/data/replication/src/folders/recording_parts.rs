//! Makes one file of a recording that has gone on after a takeover. Its earlier parts come from the former active, by replication.

use std::fs::File;
use std::io::{self, Read as _, Seek as _, SeekFrom};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Component, Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use pbx_guard::writers::has_writer;
use pbx_support::fs::{self, OpenConfined as _};

use super::wav::{self, GSM_HEADER_BYTES, PCM_HEADER_BYTES};

/// A file that Asterisk has closed is on the other nodes within two seconds.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(3);
const ARRIVAL_INTERVAL: Duration = Duration::from_millis(50);
/// Asterisk may have made the file just before its event was seen.
const CLOCK_MARGIN: Duration = Duration::from_secs(1);

/// How a format's files are laid out (`formats/format_*.c`).
#[derive(Clone, Copy)]
struct Format {
    header_bytes: u64,
    /// A killed Asterisk has left a part of the last frame.
    frame_bytes: u64,
}

impl Format {
    /// `None` for one whose frames cannot be strung together.
    fn of(extension: &str) -> Option<Self> {
        let (header_bytes, frame_bytes) = match extension {
            "wav" | "wav16" => (PCM_HEADER_BYTES, 2),
            "WAV" => (GSM_HEADER_BYTES, 65),
            "gsm" => (0, 33),
            "g729" => (0, 10),
            "alaw" | "al" | "alw" | "ulaw" | "ul" | "ulw" | "mu" | "pcm" | "g722" => (0, 1),
            "slin" | "raw" => (0, 2),
            _ if extension.starts_with("sln") => (0, 2),
            _ => return None,
        };
        Some(Self {
            header_bytes: header_bytes as u64,
            frame_bytes,
        })
    }

    fn audio_bytes(self, file: &File) -> io::Result<u64> {
        let bytes = file.metadata()?.len().saturating_sub(self.header_bytes);
        Ok(bytes - bytes % self.frame_bytes)
    }
}

/// The files of one recording.
pub struct Parts {
    /// In their order. The first has the recording's name.
    paths: Vec<PathBuf>,
    format: Format,
    began_at: SystemTime,
}

impl Parts {
    /// `names` are below `folder`, and lack the extension.
    pub fn new(
        folder: &Path,
        names: &[String],
        format: &str,
        began_at: SystemTime,
    ) -> io::Result<Self> {
        // `build_filename` in main/file.c.
        let extension = if format == "wav49" { "WAV" } else { format };
        let refusal = |text| io::Error::new(io::ErrorKind::InvalidInput, text);
        let format = Format::of(extension)
            .ok_or_else(|| refusal("files of this format cannot be joined: record in wav"))?;
        let files = names
            .iter()
            .map(|name| PathBuf::from(format!("{}.{extension}", name.trim_start_matches('/'))));
        let files: Vec<_> = files.collect();
        if files
            .iter()
            .flat_map(|it| it.components())
            .any(|it| it == Component::ParentDir)
        {
            return Err(refusal("its name has a part \"..\": choose another"));
        }
        let paths = files.iter().map(|it| folder.join(it)).collect();
        Ok(Self {
            paths,
            format,
            began_at,
        })
    }

    /// Whether the last part is here.
    pub fn has_last(&self) -> bool {
        self.paths.last().is_some_and(|it| self.has(it))
    }

    /// An older file is that of an earlier recording with the same name.
    fn has(&self, path: &Path) -> bool {
        let Ok(file) = fs::symlink_metadata(path) else {
            return false;
        };
        let is_first = self.paths.first().is_some_and(|it| it == path);
        // Audio is written after the beginning, and the first part by the same clock.
        let margin = if is_first && file.len() > self.format.header_bytes {
            Duration::ZERO
        } else {
            CLOCK_MARGIN
        };
        file.modified().is_ok_and(|at| at + margin >= self.began_at)
    }

    /// Blocks while parts may still arrive or grow, then leaves one file under the first name. `is_appended`: an older file of that name is its beginning.
    /// Returns whether it has all parts.
    pub fn join(&self, is_appended: bool) -> io::Result<bool> {
        self.join_within(is_appended, ARRIVAL_TIMEOUT)
    }

    /// Like [`Self::join`], but leaves the parts as they are if one is missing. That one keeps its name when its node returns.
    pub fn join_if_whole(&self) -> io::Result<bool> {
        Ok(self.wait(ARRIVAL_TIMEOUT)? && self.join_within(false, Duration::ZERO)?)
    }

    /// Returns whether all parts are here.
    fn wait(&self, timeout: Duration) -> io::Result<bool> {
        let (began, is_whole) = (Instant::now(), || self.paths.iter().all(|it| self.has(it)));
        let is_written = || {
            self.paths
                .last()
                .and_then(|it| fs::open(it).ok())
                .is_some_and(|it| has_writer(&it) == Some(true))
        };
        while (!is_whole() || is_written()) && began.elapsed() < timeout {
            std::thread::sleep(ARRIVAL_INTERVAL);
        }
        if is_written() {
            return Err(io::Error::other("Asterisk still writes its last part"));
        }
        Ok(is_whole())
    }

    fn join_within(&self, is_appended: bool, timeout: Duration) -> io::Result<bool> {
        let is_whole = self.wait(timeout)?;
        let Some(target) = self.paths.first() else {
            return Ok(true);
        };
        let is_kept = |path: &&PathBuf| {
            self.has(path) || (is_appended && *path == target && fs::symlink_metadata(path).is_ok())
        };
        let mut present: Vec<_> = self.paths.iter().filter(is_kept).collect();
        // An Asterisk that is killed in a recording's first seconds has not even written the header.
        let is_empty = |path: &PathBuf| {
            fs::symlink_metadata(path).is_ok_and(|it| it.len() < self.format.header_bytes)
        };
        if present.len() > 1 && is_empty(present[0]) {
            fs::remove_file(present.remove(0))?;
        }
        if let Some((first, rest)) = present.split_first() {
            self.append(first, rest)?;
            fs::rename(first, target)?;
            rest.iter().try_for_each(fs::remove_file)?;
        }
        Ok(is_whole)
    }

    fn append(&self, path: &Path, parts: &[&PathBuf]) -> io::Result<()> {
        let mut file = File::options()
            .read(true)
            .write(true)
            .open_no_follow(path)?;
        let end = self.format.header_bytes + self.format.audio_bytes(&file)?;
        file.set_len(end)?;
        file.seek(SeekFrom::Start(end))?;
        for part in parts {
            let mut part = File::options().read(true).open_no_follow(part)?;
            let bytes = self.format.audio_bytes(&part)?;
            part.seek(SeekFrom::Start(self.format.header_bytes))?;
            io::copy(&mut part.take(bytes), &mut file)?;
        }
        if self.format.header_bytes > 0 {
            wav::set_lengths(&file, self.format.header_bytes)?;
        }
        file.sync_data()?;
        if fs::symlink_metadata(path)?.ino() != file.metadata()?.ino() {
            return Err(io::Error::other("its first file was replaced meanwhile"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 3] = ["desk/talk", "desk/talk.part2", "desk/talk.part3"];

    /// Joins files with these contents, of which an empty one is missing. Returns whether the result is whole, and the files that are left.
    fn joined(
        extension: &str,
        contents: [&[u8]; 3],
        first_age: Duration,
        is_appended: bool,
    ) -> (bool, Vec<(String, Vec<u8>)>) {
        let (folder, now) = (tempfile::tempdir().unwrap(), SystemTime::now());
        fs::create_dir(folder.path().join("desk")).unwrap();
        for (name, content) in NAMES
            .into_iter()
            .zip(contents)
            .filter(|it| !it.1.is_empty())
        {
            let path = folder.path().join(format!("{name}.{extension}"));
            fs::write(&path, content).unwrap();
            if name == NAMES[0] {
                fs::open(path)
                    .unwrap()
                    .set_modified(now - first_age)
                    .unwrap();
            }
        }
        let parts = Parts::new(folder.path(), &NAMES.map(Into::into), extension, now).unwrap();
        let is_whole = parts.join_within(is_appended, Duration::ZERO).unwrap();
        let left = fs::read_dir(folder.path().join("desk"))
            .unwrap()
            .map(Result::unwrap);
        let left = left.map(|it| {
            (
                it.file_name().into_string().unwrap(),
                fs::read(it.path()).unwrap(),
            )
        });
        (is_whole, left.collect())
    }

    fn wav(audio: &[u8], stated_bytes: u32) -> Vec<u8> {
        let riff = (stated_bytes + 36).to_le_bytes();
        [
            b"RIFF",
            &riff[..],
            b"WAVEfmt ",
            &[7; 20],
            b"data",
            &stated_bytes.to_le_bytes(),
            audio,
        ]
        .concat()
    }

    #[test]
    fn parts_become_one_file_with_whole_frames_and_a_true_header() {
        let parts = [wav(b"aab", 0), wav(b"cc", 2), wav(b"dd", 2)];
        let result = joined(
            "wav",
            parts.each_ref().map(Vec::as_slice),
            Duration::ZERO,
            false,
        );
        assert_eq!(result, (true, vec![("talk.wav".into(), wav(b"aaccdd", 6))]));
        let result = joined(
            "wav",
            [b"RIFF", &parts[1], &parts[2]],
            Duration::ZERO,
            false,
        );
        assert_eq!(result, (true, vec![("talk.wav".into(), wav(b"ccdd", 4))]));
    }

    #[test]
    fn an_earlier_recording_does_not_stand_in_for_a_missing_first_part() {
        let (hour, moment) = (Duration::from_hours(1), Duration::from_millis(300));
        for (first, age, is_appended, expected) in [
            (&b""[..], hour, false, "bc"),
            (b"old", hour, false, "bc"),
            (b"old", moment, false, "bc"),
            (b"old", hour, true, "oldbc"),
        ] {
            let result = joined("ulaw", [first, b"b", b"c"], age, is_appended);
            assert_eq!(result, (false, vec![("talk.ulaw".into(), expected.into())]));
        }
    }

    #[test]
    fn a_part_that_is_still_written_is_left_alone() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("a.ulaw"), "a").unwrap();
        let writer = fs::create(folder.path().join("a.part2.ulaw")).unwrap();
        let names = ["a", "a.part2"].map(Into::into);
        let parts = Parts::new(folder.path(), &names, "ulaw", SystemTime::UNIX_EPOCH).unwrap();
        assert!(parts.join_within(false, Duration::ZERO).is_err());
        drop(writer);
        assert!(parts.join(false).unwrap());
    }

    #[test]
    fn a_name_cannot_leave_the_folder() {
        let parts = |name: &str| {
            Parts::new(
                Path::new("/spool"),
                &[name.into()],
                "wav",
                SystemTime::now(),
            )
        };
        assert!(parts("../voicemail/greeting").is_err());
        assert_eq!(
            parts("/etc/talk").unwrap().paths,
            [Path::new("/spool/etc/talk.wav")]
        );
    }
}
