//! The office's data: what it asks a PBX to store, and what a node has.

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use sha2::{Digest as _, Sha256};

use crate::clock::{Ms, now_ms};

/// The office keeps this many items of each kind.
const RETAINED: usize = 12;

/// What an item is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// A key of AstDB's family `load`, as a call forward is one.
    Key,
    /// A phone's contact.
    Registration,
    /// A voicemail.
    Message,
    /// A file of `MixMonitor`, in whichever folder.
    Recording,
    /// A line of Master.csv.
    CallRecord,
    /// A text file that the dialplan writes and overwrites, beside the recordings.
    Note,
    /// An extension of the GUI, in its database, its files and AstDB.
    Extension,
}

/// Something that is stored. No name is used twice.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Item {
    /// What it is.
    pub kind: Kind,
    /// A number.
    pub name: String,
}

impl Item {
    /// The item of this name.
    pub fn new(kind: Kind, name: &(impl ToString + ?Sized)) -> Self {
        Self {
            kind,
            name: name.to_string(),
        }
    }
}

/// A request to store, overwrite or delete an item.
#[derive(Clone, Debug)]
pub struct Write {
    /// What it is about.
    pub item: Item,
    /// Whether the item is to exist afterwards.
    pub exists: bool,
    /// What it is to contain, if the office knows that.
    pub content: Option<String>,
    /// When the request or the call began.
    pub sent: Ms,
    /// Without an acknowledgement it may or may not have taken effect.
    pub acknowledged: Option<Ms>,
}

impl Write {
    /// Runs `request`, which says whether it was acknowledged.
    pub(crate) fn of(item: Item, exists: bool, request: impl FnOnce() -> bool) -> Self {
        Self {
            item,
            exists,
            content: None,
            sent: now_ms(),
            acknowledged: request().then(now_ms),
        }
    }
}

/// One occurrence of an item.
#[derive(Clone, Debug, Default)]
pub struct Occurrence {
    /// What it takes to delete it: a path, or the ID of a message.
    pub place: String,
    /// A key's value, a note's text, or a hash of audio.
    pub content: String,
}

/// What one node has.
#[derive(Clone, Debug, Default)]
pub struct Inventory(pub BTreeMap<Item, Vec<Occurrence>>);

impl Inventory {
    /// From a node's spool, its answer to `database show`, the URIs of a table of contacts, its call records, and the GUI's extensions.
    pub fn read(
        spool: &Path,
        astdb: &str,
        contacts: &str,
        call_records: &str,
        extensions: &[String],
    ) -> Self {
        let mut found = Self::default();
        for uri in contacts.lines() {
            found.add(Kind::Registration, between(uri, "sip:r", '@'), "", "");
        }
        for (key, value) in astdb.lines().filter_map(|line| line.split_once(": ")) {
            let (key, value) = (key.trim_end(), value.trim_end());
            found.add(Kind::Key, key.strip_prefix("/load/"), "", value);
            let contact = between(value, "\"sip:r", '@').filter(|_| key.starts_with("/registrar/"));
            found.add(Kind::Registration, contact, "", "");
            for extension in extensions
                .iter()
                .filter(|it| key.strip_prefix("/AMPUSER/") == Some(it))
            {
                found.add(Kind::Extension, Some(extension), "", value);
            }
        }
        for line in call_records.lines() {
            found.add(Kind::CallRecord, between(line, ",\"", '"'), "", "");
        }
        for path in files_below(&spool.join("monitor")) {
            let (kind, content) = match path.extension().and_then(|end| end.to_str()) {
                Some("wav") => (Kind::Recording, hash_of_audio(&path)),
                Some("note") => (Kind::Note, fs::read_to_string(&path).ok()),
                _ => continue,
            };
            if let Some(content) = content {
                let name = path.file_stem().and_then(|name| name.to_str());
                found.add(kind, name, &path.to_string_lossy(), &content);
            }
        }
        for path in files_below(&spool.join("voicemail/default/100/INBOX")) {
            if path.extension().is_some_and(|end| end == "txt")
                && let Some(hash) = hash_of_audio(&path.with_extension("wav"))
            {
                let text = fs::read_to_string(path).unwrap_or_default();
                let id = between(&text, "msg_id=", '\n').unwrap_or_default();
                found.add(Kind::Message, between(&text, "callerid=", '\n'), id, &hash);
            }
        }
        found
    }

    /// How often the node has this item.
    pub fn count(&self, item: &Item) -> usize {
        self.0.get(item).map_or(0, Vec::len)
    }

    /// What each occurrence of the item contains, sorted.
    pub fn contents(&self, item: &Item) -> Vec<&str> {
        let occurrences = self.0.get(item).into_iter().flatten();
        let mut contents: Vec<_> = occurrences.map(|one| one.content.as_str()).collect();
        contents.sort_unstable();
        contents
    }

    /// An item that is not the same on both nodes. Contacts expire by themselves, and do not count.
    pub fn first_difference<'a>(&'a self, other: &'a Self) -> Option<&'a Item> {
        let mut items = self.0.keys().chain(other.0.keys());
        items.find(|item| {
            item.kind != Kind::Registration && self.contents(item) != other.contents(item)
        })
    }

    /// The items of a kind that the office no longer needs.
    pub(super) fn expired(&self, kind: Kind) -> impl Iterator<Item = (&Item, &str)> {
        let single = self
            .0
            .iter()
            .filter(move |(item, places)| item.kind == kind && places.len() == 1);
        single
            .rev()
            .skip(RETAINED)
            .map(|(item, places)| (item, places[0].place.as_str()))
    }

    /// Shorter numbers are those of phones, whose calls' records and recordings are no items.
    fn add(&mut self, kind: Kind, name: Option<&str>, place: &str, content: &str) {
        if let Some(name) = name.filter(|name| name.parse::<u64>().is_ok_and(|number| number > 999))
        {
            self.0
                .entry(Item::new(kind, name))
                .or_default()
                .push(Occurrence {
                    place: place.into(),
                    content: content.into(),
                });
        }
    }
}

fn between<'a>(text: &'a str, start: &str, end: char) -> Option<&'a str> {
    text.split_once(start)?.1.split(end).next()
}

/// `None` unless it is a WAV file with audio, and with all that its header announces.
fn hash_of_audio(path: &Path) -> Option<String> {
    let bytes = fs::read(path).ok()?;
    let (header, audio) = bytes.split_first_chunk::<44>()?;
    let announced = u32::from_le_bytes(*header.last_chunk()?) as usize;
    let hash = u64::from_be_bytes(*Sha256::digest(audio).first_chunk()?);
    (!audio.is_empty() && announced == audio.len()).then(|| format!("{hash:016x}"))
}

/// Without the sidecar's own folders: what is in the trash or set aside is not in its place.
fn files_below(folder: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).into_iter().flatten().flatten();
    let paths = entries
        .filter(|entry| !entry.file_name().to_string_lossy().starts_with("pbx-ha-"))
        .map(|entry| entry.path());
    paths
        .flat_map(|path| {
            if path.is_dir() {
                files_below(&path)
            } else {
                vec![path]
            }
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(value: &str, note: &str, audio: &[u8]) -> Inventory {
        let spool = tempfile::tempdir().unwrap();
        let monitor = spool.path().join("monitor");
        fs::create_dir(&monitor).unwrap();
        fs::write(monitor.join("1001.note"), note).unwrap();
        fs::write(
            monitor.join("1002.wav"),
            [&[0; 40][..], &[4, 0, 0, 0], audio].concat(),
        )
        .unwrap();
        Inventory::read(
            spool.path(),
            &format!("/load/1000   : {value}   \n"),
            "",
            "",
            &[],
        )
    }

    #[test]
    fn nodes_differ_by_content_and_a_truncated_recording_is_none() {
        let active = node("a", "f", b"talk");
        for (standby, expected) in [
            (node("a", "f", b"talk"), None),
            (node("b", "f", b"talk"), Some(Kind::Key)),
            (node("a", "o", b"talk"), Some(Kind::Note)),
            (node("a", "f", b"walk"), Some(Kind::Recording)),
        ] {
            assert_eq!(
                active.first_difference(&standby).map(|item| item.kind),
                expected
            );
        }
        let recording = Item::new(Kind::Recording, "1002");
        assert_eq!(node("a", "f", b"ta").count(&recording), 0);
    }
}
