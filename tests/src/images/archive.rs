//! Finished image archives: reads files out of one, and joins those of several architectures.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{BufReader, BufWriter, Read as _, Write as _};
use std::path::Path;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use super::layer::{digest_of, header};
use super::{Architecture, Image, blob_path, index_of};

const INDEX_TYPE: &str = "application/vnd.oci.image.index.v1+json";

impl Image {
    /// The image's files whose paths, without a leading slash, are wanted.
    pub fn files(&self, is_wanted: impl Fn(&str) -> bool) -> Result<BTreeMap<String, Vec<u8>>> {
        let manifest = self.member(&blob_path(&self.digest))?;
        let layer = manifest["layers"][0]["digest"].as_str();
        let layer = blob_path(layer.context("the image has no layer")?);
        self.with_member(&layer, |layer| {
            let mut files = BTreeMap::new();
            for entry in tar::Archive::new(BufReader::new(layer)).entries()? {
                let mut entry = entry?;
                let path = entry.path()?.display().to_string();
                if entry.header().entry_type().is_file() && is_wanted(&path) {
                    entry.read_to_end(files.entry(path).or_default())?;
                }
            }
            Ok(files)
        })
    }

    /// A JSON file of the archive.
    fn member(&self, name: &str) -> Result<Value> {
        self.with_member(name, |entry| Ok(serde_json::from_reader(entry)?))
    }

    fn with_member<T>(
        &self,
        name: &str,
        read: impl FnOnce(tar::Entry<File>) -> Result<T>,
    ) -> Result<T> {
        let find = || {
            for entry in tar::Archive::new(File::open(&self.archive)?).entries_with_seek()? {
                let entry = entry?;
                if entry.path()? == Path::new(name) {
                    return read(entry);
                }
            }
            anyhow::bail!("it is missing")
        };
        find().with_context(|| format!("read {name} of {}", self.archive.display()))
    }
}

/// Writes one archive with an index of the same image for several architectures. `docker load` of older Dockers takes the first.
pub fn build_index(images: &[(Architecture, &Image)], archive: &Path) -> Result<()> {
    let (_, first) = images.first().context("an index needs an image")?;
    let mut manifests = Vec::new();
    for (architecture, image) in images {
        let mut manifest = image.member("index.json")?["manifests"][0].take();
        manifests.push(json!({
            "mediaType": manifest["mediaType"].take(),
            "digest": image.digest,
            "size": manifest["size"].take(),
            "platform": { "architecture": architecture.name(), "os": "linux" },
        }));
    }
    let list = json!({ "schemaVersion": 2, "mediaType": INDEX_TYPE, "manifests": manifests });
    let list = list.to_string();
    let index = index_of(&first.reference, INDEX_TYPE, &list).to_string();
    let write = || -> Result<()> {
        let mut tar = tar::Builder::new(BufWriter::new(File::create(archive)?));
        let mut names = BTreeSet::new();
        for (name, text) in [
            ("index.json".to_owned(), &index),
            (blob_path(&digest_of(list.as_bytes())), &list),
        ] {
            let mut header = header(tar::EntryType::Regular, 0o644, 0);
            header.set_size(text.len() as u64);
            tar.append_data(&mut header, &name, text.as_bytes())?;
            names.insert(name);
        }
        for (_, image) in images {
            for entry in tar::Archive::new(File::open(&image.archive)?).entries()? {
                let entry = entry?;
                if names.insert(entry.path()?.display().to_string()) {
                    tar.append(&entry.header().clone(), entry)?;
                }
            }
        }
        Ok(tar.into_inner()?.flush()?)
    };
    write().with_context(|| format!("write {}", archive.display()))
}
