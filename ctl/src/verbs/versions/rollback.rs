//! Writes an earlier version's files back into the user's ConfigMaps and Secrets.

use anyhow::{Context, Result, bail};

use super::{list, position};
use crate::cluster::Cluster;
use crate::cluster::resource::Resource;
use crate::cluster::sources::{self, Edits, Files, Source, changes};
use crate::options::Options;
use crate::terminal;
use crate::verbs::report::has_secret;

/// What [`write_back`] has done.
pub struct Written {
    pub has_changed: bool,
    /// A sentence on each file that keeps its present content.
    pub skipped: Vec<String>,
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
    let sources = sources::read_all(&resource.api, &resource.config()?)?;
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
        resource.api.patch(kind, object, &patch).with_context(|| {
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
    let config_map = find(false).filter(|_| !has_secret(path, bytes));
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
    use pbx_crds::files::ConfigSource;
    use serde::Deserialize as _;
    use serde_json::json;

    use super::*;
    use crate::cluster::sources::sources_of;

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
