//! Writes an earlier version's files back into the user's ConfigMaps and Secrets.

use std::collections::BTreeMap;

use anyhow::{Context, Result, bail};
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use pbx_crds::files::{ConfigSource, FileItem};
use serde::Deserialize as _;
use serde_json::{Map, Value, json};

use super::{Files, changes, list, position};
use crate::cluster::Cluster;
use crate::cluster::resource::Resource;
use crate::options::Options;
use crate::terminal;
use crate::verbs::report::has_secret;

/// What [`write_back`] has done.
pub struct Written {
    pub has_changed: bool,
    /// A sentence on each file that keeps its present content.
    pub skipped: Vec<String>,
}

/// A ConfigMap or a Secret as the pods mount it.
#[derive(Default)]
struct Source {
    is_secret: bool,
    name: String,
    /// What precedes the paths of its files.
    prefix: String,
    items: Vec<FileItem>,
    entries: Files,
    /// It is a certificate, or has an owner: another program renews it.
    is_foreign: bool,
    resource_version: Value,
}

/// The new content of entries, by the source's position and the key; `None` removes one.
type Edits = BTreeMap<(usize, String), Option<Vec<u8>>>;

impl Source {
    fn kind(&self) -> &'static str {
        if self.is_secret {
            "secret"
        } else {
            "configmap"
        }
    }

    fn read(mut self, resource: &Resource) -> Result<Self> {
        let object: Value = resource.kubectl.json(&["get", self.kind(), &self.name])?;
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
        self.resource_version = metadata["resourceVersion"].clone();
        Ok(self)
    }

    /// The key under which it has, or could have, the file at `path`.
    fn key_of<'a>(&'a self, path: &'a str) -> Option<&'a str> {
        let name = path.strip_prefix(&self.prefix)?;
        if self.items.is_empty() {
            return Some(name).filter(|it| !it.contains('/'));
        }
        Some(&self.items.iter().find(|it| it.path == name)?.key)
    }

    fn files(&self) -> Files {
        let mut names: Vec<_> = self.items.iter().map(|it| &it.path).collect();
        names.extend(self.entries.keys().filter(|_| self.items.is_empty()));
        let paths = names.into_iter().map(|it| format!("{}{it}", self.prefix));
        let file = |path: String| Some((path.clone(), self.content_of(&path)?.clone()));
        paths.filter_map(file).collect()
    }

    fn content_of(&self, path: &str) -> Option<&Vec<u8>> {
        self.entries.get(self.key_of(path)?)
    }

    /// A merge patch, which the API server refuses if somebody has changed the object since it was read.
    fn patch<'a>(&self, edits: impl Iterator<Item = (&'a String, &'a Option<Vec<u8>>)>) -> Value {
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

/// Asks first if that overwrites files that no version has.
pub fn write_back(
    cluster: &Cluster,
    resource: &Resource,
    name: &str,
    options: &Options,
) -> Result<Written> {
    let versions = list(cluster)?;
    let wanted = versions[position(&versions, name)?].files()?;
    let config = &resource.object["spec"]["asterisk"]["config"];
    let config = Option::<ConfigSource>::deserialize(config)?.unwrap_or_default();
    let sources = sources_of(&config).map(|it| it.read(resource));
    let sources = sources.collect::<Result<Vec<_>>>()?;
    let present: Files = sources.iter().flat_map(Source::files).collect();
    let (edits, skipped) = plan(&sources, &present, &wanted).with_context(|| {
        format!("nothing was changed: get the files by kubectl pbx versions {name} --to FOLDER")
    })?;

    let kept = versions.iter().map(super::Version::files);
    let kept = kept.collect::<Result<Vec<_>>>()?;
    let mut lost = changes(&present, &wanted);
    lost.retain(|path| {
        let is_edited = |(at, key): &(usize, String)| sources[*at].key_of(path) == Some(key);
        let is_kept = |bytes| kept.iter().any(|it| it.get(path) == Some(bytes));
        edits.keys().any(is_edited) && present.get(path).is_some_and(|it| !is_kept(it))
    });
    if !lost.is_empty() {
        let names = lost.join(", ");
        terminal::confirm(
            options,
            &format!("This would overwrite your last edit of {names}, which no version has"),
        )?;
    }

    for (at, source) in sources.iter().enumerate() {
        let own = edits.iter().filter(|((of, _), _)| *of == at);
        let own: Vec<_> = own.map(|((_, key), bytes)| (key, bytes)).collect();
        if own.is_empty() {
            continue;
        }
        let (kind, object) = (source.kind(), &source.name);
        let patch = source.patch(own.iter().copied());
        resource.kubectl.patch(kind, object, &patch).with_context(|| {
            format!("cannot change the {kind} {object}, so the files may be of two versions: correct the cause, and run this again")
        })?;
        let keys: Vec<_> = own.iter().map(|(key, _)| key.as_str()).collect();
        terminal::note(&format!("{kind}/{object}: {}", keys.join(", ")));
    }
    Ok(Written {
        has_changed: !edits.is_empty(),
        skipped,
    })
}

/// In the order in which a sidecar lays them over one another.
fn sources_of(config: &ConfigSource) -> impl Iterator<Item = Source> + use<> {
    config.layers().into_iter().map(|(_, it)| Source {
        is_secret: it.secret.is_some(),
        name: it.secret.or(it.config_map).unwrap_or_default(),
        prefix: it.folder.map_or_default(|it| it + "/"),
        items: it.items,
        ..Source::default()
    })
}

/// The edits that turn `present` into `wanted`, and the sentences of [`Written::skipped`].
fn plan(sources: &[Source], present: &Files, wanted: &Files) -> Result<(Edits, Vec<String>)> {
    let (mut edits, mut skipped) = (Edits::new(), Vec::new());
    for path in changes(present, wanted) {
        let bytes = wanted.get(&path);
        let mut holders: Vec<_> = (0..sources.len()).rev().collect();
        holders.retain(|at| sources[*at].content_of(&path).is_some());
        if let Some(bytes) = bytes {
            holders.truncate(1);
            if holders.is_empty() {
                holders.push(place_for(sources, &path, bytes)?);
            }
        }
        for at in holders {
            let source = &sources[at];
            // A pod does not start without an entry that `items` names.
            let is_required = bytes.is_none() && !source.items.is_empty();
            if source.is_foreign || is_required {
                let why = if source.is_foreign {
                    "another program writes"
                } else {
                    "the spec takes it from"
                };
                let (kind, name) = (source.kind(), &source.name);
                skipped.push(format!(
                    "{path} stays as it is, since {why} the {kind} {name}."
                ));
            } else if let Some(key) = source.key_of(&path) {
                edits.insert((at, key.to_owned()), bytes.cloned());
            }
        }
    }
    Ok((edits, skipped))
}

/// The source for a file that was removed. A version does not say where the file was, so one that may hold a password goes into no ConfigMap.
fn place_for(sources: &[Source], path: &str, bytes: &[u8]) -> Result<usize> {
    let find = |is_secret| {
        let mut all = sources.iter();
        all.position(|it| it.is_secret == is_secret && !it.is_foreign && it.key_of(path).is_some())
    };
    // A file without an ending may be the value of a placeholder.
    let is_value = std::path::Path::new(path).extension().is_none();
    let config_map = find(false).filter(|_| !is_value && !has_secret(bytes));
    match config_map.or_else(|| find(true)) {
        Some(at) => Ok(at),
        None if find(false).is_some() => {
            bail!("{path} may hold a password, and spec.asterisk.config has no Secret for it")
        }
        None => bail!("spec.asterisk.config has no ConfigMap or Secret for {path}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(entries: &[(&str, &str)]) -> Files {
        let entries = entries.iter();
        entries.map(|(k, v)| ((*k).into(), (*v).into())).collect()
    }

    fn office() -> Vec<Source> {
        let config = json!({"configMap": "files", "secrets": ["passwords"], "sources": [
            {"configMap": "phones", "folder": "pjsip.d"},
            {"secret": "tls", "items": [{"key": "tls.crt", "path": "keys/pbx.pem"}]},
        ]});
        let mut sources: Vec<_> = sources_of(&ConfigSource::deserialize(config).unwrap()).collect();
        sources[0].entries = files(&[("a.conf", "hidden"), ("b.conf", "b")]);
        sources[1].entries = files(&[("a.conf", "a")]);
        sources[2].entries = files(&[("1.conf", "one")]);
        sources[3].entries = files(&[("tls.crt", "renewed"), ("tls.key", "not mounted")]);
        sources[3].is_foreign = true;
        sources
    }

    /// Each edit as `source/key=content`, or without `=` for a removal; then what is skipped.
    fn plan_for(path: &str, content: Option<&str>) -> Result<Vec<String>> {
        let sources = office();
        let present: Files = sources.iter().flat_map(Source::files).collect();
        let mut wanted = present.clone();
        wanted.remove(path);
        wanted.extend(content.map(|it| (path.into(), it.into())));
        let (edits, skipped) = plan(&sources, &present, &wanted)?;
        let lines = edits.into_iter().map(|((at, key), bytes)| {
            let content = bytes.map(|it| format!("={}", String::from_utf8_lossy(&it)));
            format!("{}/{key}{}", sources[at].name, content.unwrap_or_default())
        });
        Ok(lines.chain(skipped).collect())
    }

    #[test]
    fn a_file_goes_where_the_pods_read_it_and_no_password_into_a_config_map() {
        let certificate =
            "keys/pbx.pem stays as it is, since another program writes the secret tls.";
        for (path, content, expected) in [
            ("b.conf", Some("b"), &[][..]),
            ("a.conf", Some("old"), &["passwords/a.conf=old"]),
            ("a.conf", None, &["files/a.conf", "passwords/a.conf"]),
            ("c.conf", Some("[c]\nx = y"), &["files/c.conf=[c]\nx = y"]),
            (
                "c.conf",
                Some("secret = abcd"),
                &["passwords/c.conf=secret = abcd"],
            ),
            ("PIN", Some("123"), &["passwords/PIN=123"]),
            ("pjsip.d/2.conf", Some("x = y"), &["phones/2.conf=x = y"]),
            ("keys/pbx.pem", Some("expired"), &[certificate]),
        ] {
            assert_eq!(plan_for(path, content).unwrap(), expected);
        }
        let refusal = |path, content| plan_for(path, Some(content)).unwrap_err().to_string();
        assert!(refusal("pjsip.d/2.conf", "password = abcd").contains("no Secret for it"));
        assert!(refusal("other/x.conf", "x = y").contains("no ConfigMap or Secret"));
    }

    #[test]
    fn an_entry_of_a_config_map_is_either_text_or_binary() {
        let edits = [
            ("a".to_owned(), Some(vec![0xff])),
            ("b".to_owned(), Some(b"b".to_vec())),
        ];
        let patch = office()[0].patch(edits.iter().map(|(key, bytes)| (key, bytes)));
        assert_eq!(patch["data"], json!({"a": null, "b": "b"}));
        assert_eq!(patch["binaryData"], json!({"a": "/w==", "b": null}));
    }
}
