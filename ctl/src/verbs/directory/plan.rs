//! Which ConfigMap or Secret gets which file. Pure.
//!
//! A file stays where it is, unless it has a password and is in a ConfigMap. A new one goes into the ConfigMap or the Secret of its directory.
//! No source leaves the spec, since each change of that replaces the pods.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};
use pbx_crds::acknowledged;
use pbx_crds::files::{ConfigSource, FileSource};

use crate::cluster::sources::{Files, Source};
use crate::verbs::apply::ACCEPT_FILE;
use crate::verbs::report::has_secret;

/// Kubernetes' limit on a ConfigMap or a Secret.
const MAX_OBJECT_BYTES: usize = 1 << 20;
/// As in the validation of `spec.asterisk.config`.
const MAX_SOURCES: usize = 16;
const MAX_SECRETS: usize = 8;

pub struct Plan {
    pub config: ConfigSource,
    /// The present ones in their order, and then the new ones.
    pub sources: Vec<Source>,
    /// A sentence on each file that differs from the directory's all the same.
    pub kept: Vec<String>,
}

/// Whether the directory decides which files it has. A Secret of the owner's may hold passwords that are in no directory.
fn follows_directory(source: &Source) -> bool {
    (source.is_own || !source.is_secret) && !source.is_foreign && source.items.is_empty()
}

impl Plan {
    /// `cluster` begins the names of new objects.
    pub fn new(
        cluster: &str,
        config: ConfigSource,
        sources: Vec<Source>,
        wanted: &Files,
    ) -> Result<Self> {
        let mut plan = Self {
            config,
            sources,
            kept: Vec::new(),
        };
        for source in plan.sources.iter_mut().filter(|it| follows_directory(it)) {
            let prefix = &source.prefix;
            source.entries.retain(|key, _| {
                wanted.contains_key(&format!("{prefix}{key}"))
                    || [ACCEPT_FILE, acknowledged::FILE].contains(&&**key)
            });
        }
        let secret = wanted.iter().filter(|(path, it)| has_secret(path, it));
        let secret: BTreeSet<_> = secret.map(|(path, _)| path).collect();
        // Those first, so that the others of a subdirectory can share their Secret.
        let others = wanted.keys().filter(|it| !secret.contains(it));
        for path in secret.iter().copied().chain(others) {
            plan.place(cluster, path, &wanted[path], secret.contains(path));
        }
        plan.check()?;
        Ok(plan)
    }

    fn place(&mut self, cluster: &str, path: &str, bytes: &[u8], is_secret: bool) {
        let (prefix, name) = path.split_at(path.rfind('/').map_or(0, |at| at + 1));
        for source in self.sources.iter_mut().rev() {
            let (Some(key), Some(present)) = (source.key_of(path), source.content_of(path)) else {
                continue;
            };
            let (key, must_leave) = (key.to_owned(), is_secret && !source.is_secret);
            if must_leave && follows_directory(source) {
                source.entries.remove(&key);
                continue;
            }
            let why = match (present == bytes, source.is_foreign, must_leave) {
                (true, ..) => return,
                (_, true, _) => "another program writes",
                (_, _, true) => "it may hold a password, and the spec takes it from",
                _ => return drop(source.entries.insert(key, bytes.to_owned())),
            };
            let (kind, name) = (source.kind(), &source.name);
            return (self.kept).push(format!(
                "{path} stays as it is, since {why} the {kind} {name}."
            ));
        }
        let find = |is_secret| {
            let mut all = self.sources.iter();
            all.position(|it| {
                follows_directory(it) && it.prefix == prefix && it.is_secret == is_secret
            })
        };
        let found = find(is_secret).or_else(|| find(true).filter(|_| !prefix.is_empty()));
        let at = found.unwrap_or_else(|| self.add(cluster, prefix, is_secret));
        self.sources[at].entries.insert(name.into(), bytes.into());
    }

    fn add(&mut self, cluster: &str, prefix: &str, is_secret: bool) -> usize {
        let words = prefix.split(|it: char| !it.is_ascii_alphanumeric());
        let words = [cluster, "files"]
            .into_iter()
            .chain(words.filter(|it| !it.is_empty()));
        let mut name = words.collect::<Vec<_>>().join("-").to_ascii_lowercase();
        while (self.sources.iter()).any(|it| it.name == name && it.is_secret == is_secret) {
            name += "-2";
        }
        let config = &mut self.config;
        match (prefix.strip_suffix('/'), is_secret) {
            (None, true) => config.secrets.push(name.clone()),
            (None, false) if config.config_map.is_none() => config.config_map = Some(name.clone()),
            (folder, _) => config.sources.push(FileSource {
                config_map: (!is_secret).then(|| name.clone()),
                secret: is_secret.then(|| name.clone()),
                folder: folder.map(str::to_owned),
                items: Vec::new(),
            }),
        }
        self.sources.push(Source {
            is_secret,
            name,
            prefix: prefix.into(),
            is_own: true,
            ..Source::default()
        });
        self.sources.len() - 1
    }

    fn check(&self) -> Result<()> {
        ensure!(
            self.config.sources.len() <= MAX_SOURCES && self.config.secrets.len() <= MAX_SECRETS,
            "a cluster takes {MAX_SOURCES} subdirectories and {MAX_SECRETS} Secrets: use fewer, and remove the unused ones from spec.asterisk.config"
        );
        for source in &self.sources {
            let sizes = source.entries.iter().map(|(key, it)| (it.len(), key));
            let (bytes, largest) = (sizes.clone().map(|it| it.0).sum::<usize>(), sizes.max());
            ensure!(
                bytes <= MAX_OBJECT_BYTES,
                "the {} {} would have more than Kubernetes' 1 MiB: move files such as {}{} into a subdirectory, and #include them",
                source.kind(),
                source.name,
                source.prefix,
                largest.map_or("", |it| it.1)
            );
        }
        Ok(())
    }

    /// The objects that Git is to have: not those of other programs, nor the owner's other Secrets.
    pub fn of_directory(&self) -> impl Iterator<Item = &Source> {
        self.sources.iter().filter(|it| follows_directory(it))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::cluster::sources::sources_of;

    fn files(entries: &[(&str, &str)]) -> Files {
        let entries = entries.iter();
        entries.map(|(k, v)| ((*k).into(), (*v).into())).collect()
    }

    fn places(plan: &Plan) -> Vec<String> {
        let of_source = |it: &Source| {
            let keys: Vec<_> = it.entries.keys().map(String::as_str).collect();
            format!("{}/{}: {}", it.kind(), it.name, keys.join(" "))
        };
        plan.sources.iter().map(of_source).collect()
    }

    #[test]
    fn passwords_pins_and_keys_go_into_secrets_and_a_second_plan_changes_nothing() {
        let wanted = files(&[
            ("extensions.conf", "; see https://example.org\n[a]\n"),
            ("manager.conf", "[crm]\n;secret = former\n"),
            ("pjsip.conf", "[a]\npassword = $(PBXHA_A)\n"),
            ("voicemail.conf", "[default]\n100 => 12,Ann\n"),
            ("A", "x"),
            ("pjsip.d/a.conf", "[a]\n"),
            ("pjsip.d/b.conf", "[b]\npassword=x\n"),
            ("pjsip_d/c.conf", "[c]\npasword x\n"),
            ("plan/day.conf", "[day]\n"),
        ]);
        let plan = Plan::new("office", ConfigSource::default(), Vec::new(), &wanted).unwrap();
        let expected = [
            "secret/office-files: A manager.conf voicemail.conf",
            "secret/office-files-pjsip-d: a.conf b.conf",
            "secret/office-files-pjsip-d-2: c.conf",
            "configmap/office-files: extensions.conf pjsip.conf",
            "configmap/office-files-plan: day.conf",
        ];
        assert_eq!(places(&plan), expected);
        let again = Plan::new("office", plan.config.clone(), plan.sources, &wanted).unwrap();
        assert_eq!(
            (places(&again), again.config),
            (expected.map(Into::into).into(), plan.config)
        );
    }

    #[test]
    fn objects_of_the_owner_lose_only_what_the_directory_decides() {
        let config = json!({"configMap": "files", "secrets": ["passwords"], "sources": [{"secret": "tls", "folder": "keys"}]});
        let config: ConfigSource = serde_json::from_value(config).unwrap();
        let mut sources: Vec<_> = sources_of(&config).collect();
        sources[0].entries = files(&[
            ("old.conf", ""),
            ("pjsip.conf", ""),
            ("pbx-ha-acknowledged", ""),
        ]);
        sources[1].entries = files(&[("PHONE", "x"), ("manager.conf", "")]);
        sources[2].entries = files(&[("tls.crt", "renewed")]);
        sources[2].is_foreign = true;
        let wanted = files(&[
            ("pjsip.conf", "password=x"),
            ("manager.conf", "new"),
            ("keys/tls.crt", "old"),
        ]);
        let plan = Plan::new("office", config, sources, &wanted).unwrap();
        let expected = [
            "configmap/files: pbx-ha-acknowledged",
            "secret/passwords: PHONE manager.conf",
            "secret/tls: tls.crt",
            "secret/office-files: pjsip.conf",
        ];
        assert_eq!(places(&plan), expected);
        assert_eq!(plan.sources[1].entries["manager.conf"], b"new");
        assert_eq!(
            plan.kept,
            ["keys/tls.crt stays as it is, since another program writes the secret tls."]
        );
    }

    #[test]
    fn what_kubernetes_would_refuse_is_refused_before_the_first_write() {
        let refusal = |wanted: Files| {
            let plan = Plan::new("office", ConfigSource::default(), Vec::new(), &wanted);
            plan.err().unwrap().to_string()
        };
        let large = files(&[("a.conf", &"\n".repeat(MAX_OBJECT_BYTES)), ("b.conf", "\n")]);
        assert!(refusal(large).contains("such as a.conf"));
        let many = (0..=MAX_SOURCES).map(|it| (format!("{it}/a.conf"), Vec::new()));
        assert!(refusal(many.collect()).contains("16 subdirectories"));
    }
}
