//! The active's answered calls in a file beside the record, so that a restarted sidecar knows them even if no peer is left to return them.
//!
//! The tracker treats the journal as one more peer. Each line is a batch in JSON, as on the stream: first a full list, then the changes. When the
//! changes outgrow the list, a new file replaces the old one. Variables and arguments may hold PINs, so snapshots are written only to a file in memory.

use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};

use pbx_call_state::leg_store::Batch;
use pbx_call_state::{Leg, Tracker};
use pbx_core::BootTime;
use pbx_support::fs::{self, OpenConfined as _};

/// The number is that of the format.
const FILE_NAME: &str = "calls-1.jsonl";
/// statfs(2).
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;
/// About 2,000 legs with few variables.
const MAX_LIST_BYTES: usize = 3 << 20;
/// A file is replaced when it is this much longer than twice its list.
const SLACK_BYTES: usize = 256 << 10;
/// Room for the longest file, and for votes: a node that cannot write its record cannot serve.
const MIN_FREE_BYTES: u64 = 3 * MAX_LIST_BYTES as u64;

/// What the journal needs next, after a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JournalNeed {
    /// The next changes.
    Changes,
    /// A full list.
    FullList,
    /// Nothing: the file could not be written, and is gone.
    Nothing,
}

pub struct Journal {
    path: PathBuf,
    /// Where a list is written until it is complete.
    temp_path: PathBuf,
    file: Option<File>,
    written_bytes: usize,
    /// `None` while the list is being written.
    list_bytes: Option<usize>,
    is_in_memory: bool,
    has_warned: bool,
}

impl Journal {
    pub fn new(folder: &Path) -> Self {
        let path = folder.join(FILE_NAME);
        Self {
            temp_path: path.with_extension("new"),
            path,
            file: None,
            written_bytes: 0,
            list_bytes: None,
            is_in_memory: rustix::fs::statfs(folder).is_ok_and(|it| it.f_type == TMPFS_MAGIC),
            has_warned: false,
        }
    }

    /// The legs in the file, as a peer would return them. A line that a crash cut off is left out.
    pub fn read(&self, now: BootTime) -> Vec<Batch> {
        let (bytes, mut peer) = (fs::read(&self.path).unwrap_or_default(), Tracker::default());
        for line in bytes.split(|byte| *byte == b'\n') {
            if let Ok(batch) = serde_json::from_slice(line) {
                peer.on_batch(now, batch);
            }
        }
        peer.greeting()
    }

    pub fn is_open(&self) -> bool {
        self.file.is_some()
    }

    pub fn write(&mut self, batch: Batch) -> JournalNeed {
        if let Err(error) = self.append(batch) {
            self.remove();
            if !std::mem::replace(&mut self.has_warned, true) {
                tracing::warn!(path = %self.path.display(), %error, "cannot write the call journal: a restarted sidecar will need a peer to restore its calls");
            }
            return JournalNeed::Nothing;
        }
        match self.list_bytes {
            Some(list) if self.written_bytes > 2 * list + SLACK_BYTES => JournalNeed::FullList,
            _ => JournalNeed::Changes,
        }
    }

    /// Removes the files, which may not exist.
    pub fn remove(&mut self) {
        self.file = None;
        for path in [&self.path, &self.temp_path] {
            let _ = fs::remove_file(path);
        }
    }

    fn append(&mut self, mut batch: Batch) -> io::Result<()> {
        if batch.begins_list {
            (self.file, self.written_bytes, self.list_bytes) = (Some(self.create()?), 0, None);
        }
        batch.legs.retain(Leg::is_answered);
        batch.connections = None;
        for leg in batch.legs.iter_mut().filter(|_| !self.is_in_memory) {
            leg.snapshot = None;
        }
        batch.ari_records.retain(|_| self.is_in_memory);
        let mut line = serde_json::to_vec(&batch).expect("a batch serializes to JSON");
        line.push(b'\n');
        self.written_bytes += line.len();
        if self.list_bytes.is_none() && self.written_bytes > MAX_LIST_BYTES {
            return Err(io::Error::other("there are too many calls"));
        }
        let file = self.file.as_mut().ok_or(io::ErrorKind::NotFound)?;
        file.write_all(&line)?;
        if self.list_bytes.is_none() && batch.is_complete {
            self.list_bytes = Some(self.written_bytes);
            fs::rename(&self.temp_path, &self.path)?;
        }
        Ok(())
    }

    /// Only the owner may read the file: a dialog's tags are enough to end its call.
    fn create(&self) -> io::Result<File> {
        let mut options = File::options();
        options.write(true).create(true).truncate(true).mode(0o600);
        let file = options.open_confined(&self.temp_path)?;
        let stats = rustix::fs::fstatvfs(&file)?;
        if stats.f_bavail.saturating_mul(stats.f_frsize) < MIN_FREE_BYTES {
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW: BootTime = BootTime(1);
    /// A list of two legs, the end of one, and half a line.
    const FORMAT_1: &str = r#"{"epoch":7,"begins":true,"legs":[{"callId":"a","local":"<sip:5@h>","localTag":"p","remote":"<sip:a@h>","remoteTag":"q","number":0,"target":"sip:a@h","isUdp":true,"hop":"192.0.2.21:5060","own":"192.0.2.50:5060"},{"callId":"b","local":"<sip:5@h>","localTag":"r","remote":"<sip:b@h>","remoteTag":"s","number":3,"target":"sip:b@h","isUdp":true,"hop":"192.0.2.22:5060","own":"192.0.2.50:5060"}],"ended":[],"isWhole":true}
{"epoch":9,"begins":false,"legs":[],"ended":["a p"],"isWhole":true}
{"epoch":9,"begins":false,"legs":[],"ended":["b "#;

    fn batch(begins_list: bool, is_complete: bool, call_id: &str) -> Batch {
        let address = "192.0.2.1:5060".parse().unwrap();
        Batch {
            begins_list,
            is_complete,
            legs: vec![Leg::new(call_id, address, address)],
            ..Batch::default()
        }
    }

    fn call_ids(journal: &Journal) -> Vec<String> {
        let legs = journal.read(NOW).into_iter().flat_map(|batch| batch.legs);
        legs.map(|leg| leg.call_id.into()).collect()
    }

    #[test]
    fn format_1_is_read_up_to_a_line_that_was_cut_off() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("calls-1.jsonl"), FORMAT_1).unwrap();
        let journal = Journal::new(folder.path());
        assert_eq!(call_ids(&journal), ["b"]);
        assert_eq!(journal.read(NOW)[0].epoch, 9);
    }

    #[test]
    fn no_field_of_the_ari_hubs_records_is_lost() {
        const RECORDS: &str = r#"[["application:desk",{"kind":"application","hasAllEvents":true,"eventSources":["endpoint:PJSIP"],"allowedEvents":["StasisEnd"],"disallowedEvents":["Dial"],"owner":"192.0.2.9","replaced":["192.0.2.10"]}],
["asterisk",{"kind":"asterisk","id":"02:00:00:00:00:01"}],
["channel:bot",{"kind":"resource","snapshot":{"id":"bot"},"creation":{"method":"POST","path":["channels","externalMedia"],"parameters":[["format","ulaw"]],"body":{"app":"desk"}},
"settings":{"hold":{"method":"POST","path":["channels","bot","hold"]}},"obstacle":"a reason","application":"desk","isInStasis":true,"isSubscribed":true,"isRecovered":true,"realName":"UnicastRTP/b","realId":"9.1",
"activities":[{"uri":"recording:talk","request":{"method":"POST","path":["channels","bot","record"]},"snapshot":{"name":"talk"},"hasStarted":true,"runningSinceMs":5,"positionMs":6,"isPaused":true,"isMuted":true,"isStopped":true,"recoveries":1,"earlierMs":7,"startedAtMs":4}],
"bridge":"room","entry":{"method":"POST","path":["bridges","room","addChannel"]},"mute":{"isIn":true,"isOut":true,"bridge":"room"},"relay":{"local":"192.0.2.50:4000","bot":"192.0.2.9:4002","asterisk":"127.0.0.1:4004"}}]]"#;
        let records: serde_json::Value = serde_json::from_str(RECORDS).unwrap();
        let line =
            serde_json::json!({"epoch": 7, "begins": true, "isWhole": true, "ariRecords": records});
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("calls-1.jsonl"), format!("{line}\n")).unwrap();
        let batches = Journal::new(folder.path()).read(NOW).into_iter();
        let read = batches
            .flat_map(|batch| batch.ari_records)
            .collect::<Vec<_>>();
        assert_eq!(serde_json::to_value(read).unwrap(), records);
    }

    #[test]
    fn compaction_keeps_old_file_until_new_list_is_complete() {
        let folder = tempfile::tempdir().unwrap();
        let mut journal = Journal::new(folder.path());
        journal.write(batch(true, true, "a"));
        let mut need = (0..10_000).map(|_| journal.write(batch(false, true, "a")));
        assert!(need.any(|need| need == JournalNeed::FullList));
        journal.write(batch(true, false, "b"));
        assert_eq!(call_ids(&journal), ["a"]);
        assert_eq!(journal.write(batch(false, true, "c")), JournalNeed::Changes);
        assert_eq!(call_ids(&journal), ["b", "c"]);
        assert!(fs::metadata(&journal.path).unwrap().len() < 1000);
    }

    #[test]
    fn a_list_that_is_too_long_leaves_no_file() {
        let folder = tempfile::tempdir().unwrap();
        let mut journal = Journal::new(folder.path());
        journal.write(batch(true, true, "a"));
        let long = batch(true, true, &"x".repeat(MAX_LIST_BYTES));
        assert_eq!(journal.write(long), JournalNeed::Nothing);
        assert_eq!(fs::read_dir(&folder).unwrap().count(), 0);
    }
}
