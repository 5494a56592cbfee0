//! The ConfigMaps and Secrets of `spec.asterisk.config`, with their files.

use std::collections::BTreeMap;

use anyhow::Result;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use pbx_crds::files::{ConfigSource, FileItem};
use pbx_crds::names::FIELD_MANAGER;
use serde_json::{Map, Value, json};

use super::api::{Api, Kind};
use crate::parallel::at_once;

const MANAGER_LABEL: &str = "app.kubernetes.io/managed-by";

/// Contents by their paths below /etc/asterisk.
pub type Files = BTreeMap<String, Vec<u8>>;

/// A ConfigMap or a Secret as the pods mount it.
#[derive(Clone, Default)]
pub struct Source {
    pub is_secret: bool,
    pub name: String,
    /// What precedes the paths of its files.
    pub prefix: String,
    pub items: Vec<FileItem>,
    pub entries: Files,
    /// It is a certificate, or has an owner: another program renews it.
    pub is_foreign: bool,
    /// `apply -f` has made it.
    pub is_own: bool,
    /// Null if the object does not exist.
    pub resource_version: Value,
}

/// The new content of entries, by the source's position and the key; `None` removes one.
pub type Edits = BTreeMap<(usize, String), Option<Vec<u8>>>;

impl Source {
    pub fn kind(&self) -> Kind {
        if self.is_secret {
            Kind::SECRET
        } else {
            Kind::CONFIG_MAP
        }
    }

    pub fn read(mut self, api: &Api) -> Result<Self> {
        let object = api.find(self.kind(), &self.name)?.unwrap_or_default();
        for (field, is_encoded) in [("data", self.is_secret), ("binaryData", true)] {
            for (key, value) in object[field].as_object().into_iter().flatten() {
                let text = value.as_str().unwrap_or_default();
                let bytes = if is_encoded {
                    BASE64_STANDARD.decode(text)?
                } else {
                    text.into()
                };
                self.entries.insert(key.clone(), bytes);
            }
        }
        let metadata = &object["metadata"];
        self.is_foreign =
            object["type"] == "kubernetes.io/tls" || metadata["ownerReferences"][0].is_object();
        self.is_own = metadata["labels"][MANAGER_LABEL] == FIELD_MANAGER;
        self.resource_version = metadata["resourceVersion"].clone();
        Ok(self)
    }

    /// The key under which it has, or could have, the file at `path`.
    pub fn key_of<'a>(&'a self, path: &'a str) -> Option<&'a str> {
        let name = path.strip_prefix(&self.prefix)?;
        if self.items.is_empty() {
            return Some(name).filter(|it| !it.contains('/'));
        }
        Some(&self.items.iter().find(|it| it.path == name)?.key)
    }

    pub fn files(&self) -> Files {
        let mut names: Vec<_> = self.items.iter().map(|it| &it.path).collect();
        names.extend(self.entries.keys().filter(|_| self.items.is_empty()));
        let paths = names.into_iter().map(|it| format!("{}{it}", self.prefix));
        let file = |path: String| Some((path.clone(), self.content_of(&path)?.clone()));
        paths.filter_map(file).collect()
    }

    pub fn content_of(&self, path: &str) -> Option<&Vec<u8>> {
        self.entries.get(self.key_of(path)?)
    }

    pub fn exists(&self) -> bool {
        !self.resource_version.is_null()
    }

    /// The whole object, for Git or for its creation.
    pub fn object(&self) -> Value {
        let entries: BTreeMap<_, _> = (self.entries.iter())
            .map(|(key, bytes)| (key.clone(), Some(bytes.clone())))
            .collect();
        let mut patch = self.patch(entries.iter());
        let metadata = json!({"name": self.name, "labels": {MANAGER_LABEL: FIELD_MANAGER}});
        let mut object =
            json!({"apiVersion": "v1", "kind": self.kind().name, "metadata": metadata});
        for field in ["data", "binaryData"] {
            let mut entries = patch[field].as_object_mut().map_or_default(std::mem::take);
            entries.retain(|_, it| !it.is_null());
            if !entries.is_empty() {
                object[field] = entries.into();
            }
        }
        object
    }

    /// A merge patch, which the API server refuses if somebody has changed the object since it was read.
    pub fn patch<'a>(
        &self,
        edits: impl Iterator<Item = (&'a String, &'a Option<Vec<u8>>)>,
    ) -> Value {
        let (mut data, mut binary) = (Map::new(), Map::new());
        for (key, bytes) in edits {
            let encoded = bytes.as_ref().map(|it| BASE64_STANDARD.encode(it));
            let text = bytes.as_ref().and_then(|it| str::from_utf8(it).ok());
            if self.is_secret {
                data.insert(key.clone(), json!(encoded));
            } else {
                data.insert(key.clone(), json!(text));
                binary.insert(key.clone(), json!(encoded.filter(|_| text.is_none())));
            }
        }
        let mut patch =
            json!({"metadata": {"resourceVersion": self.resource_version}, "data": data});
        if !self.is_secret {
            patch["binaryData"] = binary.into();
        }
        patch
    }
}

/// In the order in which a sidecar lays them over one another.
pub fn sources_of(config: &ConfigSource) -> impl Iterator<Item = Source> + use<> {
    config.layers().into_iter().map(|(_, it)| Source {
        is_secret: it.secret.is_some(),
        name: it.secret.or(it.config_map).unwrap_or_default(),
        prefix: it.folder.map_or_default(|it| it + "/"),
        items: it.items,
        ..Source::default()
    })
}

/// The same with their entries.
pub fn read_all(api: &Api, config: &ConfigSource) -> Result<Vec<Source>> {
    let sources: Vec<_> = sources_of(config).collect();
    let read = at_once(&sources, |it| it.clone().read(api));
    read.into_iter().collect()
}

/// The paths at which the two differ.
pub fn changes(old: &Files, new: &Files) -> Vec<String> {
    let removed = old.keys().filter(|it| !new.contains_key(*it));
    let written = new.keys().filter(|it| old.get(*it) != new.get(*it));
    let mut names: Vec<_> = removed.chain(written).cloned().collect();
    names.sort();
    names
}
