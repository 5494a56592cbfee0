//! Keeps a server's [`Edits`] in the directory that the unit names, which is closed to Asterisk's user: they hold hooks and credentials.

use std::io;
use std::path::{Path, PathBuf};

use jiff::Timestamp;
use pbx_crds::backups::S3Files;
use pbx_support::{fs, text};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::edits::{Edit, Edits};
use super::fields::{BACKUPS, Fields};

/// The digit is the format's number.
const FILE: &str = "settings-2.json";
const FORMAT_1: [&str; 2] = ["settings-1.json", "backups-1.json"];

/// The directory. Without one only the section `backups` is shared, in memory.
#[derive(Clone)]
pub struct Store(Option<PathBuf>);

/// Format 1 had a file of its own for the section `backups`.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Backups1 {
    cluster: String,
    time: Timestamp,
    spec: Option<Value>,
    files: Option<S3Files>,
}

impl Store {
    pub fn of_unit() -> Self {
        Self(std::env::var_os("PBXHA_STATE_DIR").map(PathBuf::from))
    }

    pub fn exists(&self) -> bool {
        self.0.is_some()
    }

    /// `None` without a directory.
    pub fn path(&self) -> Option<PathBuf> {
        Some(self.0.as_ref()?.join(FILE))
    }

    /// What is stored for this cluster, or else the state of a first start with the fields `own`.
    pub fn read(&self, cluster: &str, node: &str, own: &Fields, now: Timestamp) -> Edits {
        let edits = |name| self.parse::<Edits>(name).filter(|it| it.cluster == cluster);
        let old_edits = edits(FORMAT_1[0]);
        // Format 1 is deleted at the first save, so beside format 2 it is from after a downgrade, and the newer one.
        if let (Some(edits), None) = (edits(FILE), &old_edits) {
            return edits;
        }
        let mut edits = old_edits.unwrap_or_else(|| Edits::first(cluster, own.clone()));
        let old_backups = self.parse::<Backups1>(FORMAT_1[1]);
        if let Some(copy) = old_backups.filter(|it| it.cluster == cluster) {
            let initial = Edit {
                time: copy.time,
                value: copy.spec,
                files: copy.files,
                is_initial: true,
                ..Edit::default()
            };
            edits.newest.insert(BACKUPS.into(), initial);
        }
        if let Some(section) = own.get(BACKUPS) {
            edits.own.insert(BACKUPS.into(), section.clone());
        }
        edits.offer_backups(node, now);
        edits
    }

    fn parse<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_str(&text::read(self.0.as_ref()?.join(name)).ok()?).ok()
    }

    /// Writes only what differs. The error is a message for the status.
    pub fn save(&self, edits: &Edits) -> Result<(), String> {
        let Some(directory) = &self.0 else {
            return Ok(());
        };
        self.write(directory, edits).map_err(|error| {
            let directory = directory.display();
            format!("the cluster's settings cannot be kept in {directory}: {error}: make room there, or run install -d -m 770 -g pbx-ha {directory}")
        })
    }

    fn write(&self, directory: &Path, edits: &Edits) -> io::Result<()> {
        if self.parse::<Edits>(FILE).as_ref() != Some(edits) {
            fs::replace_private(&directory.join(FILE), &serde_json::to_vec(edits)?)?;
        }
        let old = FORMAT_1.map(|name| directory.join(name));
        old.iter()
            .filter(|it| it.exists())
            .try_for_each(fs::remove_file)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn store_with(samples: &[&str]) -> (tempfile::TempDir, Store) {
        let directory = tempfile::tempdir().unwrap();
        for sample in samples {
            let from = Path::new(env!("CARGO_MANIFEST_DIR")).join("src/samples");
            let from = from.join(sample);
            fs::copy(&from, directory.path().join(from.file_name().unwrap())).unwrap();
        }
        let store = Store(Some(directory.path().into()));
        (directory, store)
    }

    #[test]
    fn each_format_is_read_by_its_own_cluster_and_saved_as_the_present_one() {
        let formats = [
            &["0.6.0/settings-1.json", "0.6.0/backups-1.json"][..],
            &["0.7.0/settings-2.json"],
        ];
        for samples in formats {
            let (directory, store) = store_with(samples);
            let read = |cluster| store.read(cluster, "b", &Fields::new(), Timestamp::now());
            assert_eq!(read("shop").in_force(), Fields::new());
            let edits = read("office");
            assert_eq!(edits.in_force()["timeZone"], "Europe/Vienna");
            assert_eq!(edits.in_force()[BACKUPS]["schedule"], "@daily");
            let files = edits.newest[BACKUPS].files.as_ref().unwrap();
            assert_eq!(files.credentials, "made up");
            store.save(&edits).unwrap();
            assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
            assert_eq!(read("office"), edits);
        }
    }
}
