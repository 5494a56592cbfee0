//! On servers: a setting of the cluster is edited in any sidecar's file, and a reload there puts it into force on all.
//!
//! The files are root's, so each sidecar keeps the edits in a [`store`], and lays them over its own file. Reading order: [`fields`] (what is shared),
//! [`edits`] with [`combine`] (whose value counts), this file (what a server makes of that), [`exchange`] (the task, and the stream between servers).

mod combine;
mod edits;
pub mod exchange;
mod fields;
pub mod store;

use std::collections::BTreeSet;

use jiff::Timestamp;
use pbx_backup::store::files_of;
use pbx_crds::shared_settings::SharedSetting;
use pbx_crds::sidecar_config::SidecarConfig;
use serde_json::Value;

use self::edits::{Edits, Newest};
use self::fields::{BACKUPS, Fields, differences, laid_over};
use self::store::Store;
use crate::config::accepted::Source;
use crate::config::{self, Environment, ValidatedConfig};

const RELOAD: &str = "systemctl reload pbx-ha-sidecar";

/// A server's own file, and the edits of all servers.
#[derive(Clone)]
pub struct SharedSettings {
    source: Source,
    file: Value,
    own: SidecarConfig,
    node: String,
    store: Store,
    edits: Edits,
    /// The shared fields with which this sidecar has started.
    at_start: Fields,
}

/// The own file with the settings in force.
struct Resolved {
    fields: Fields,
    /// `None`: the file has them all.
    config: Option<ValidatedConfig>,
    /// Names those that do not suit the rest of this server's file, and so are left out.
    unsuitable: Option<String>,
}

/// Returns the settings that count on this server. `own` is from `source`.
pub fn apply(own: ValidatedConfig, source: &Source) -> ValidatedConfig {
    let Some(mut shared) = SharedSettings::read(&own, source) else {
        return own;
    };
    if source.is_reloaded {
        shared.take_reload();
    }
    let resolved = shared.resolve();
    let mut config = match resolved.config {
        Some(config) => ValidatedConfig {
            previous_timings: own.previous_timings,
            unknown_fields: own.unknown_fields,
            ..config
        },
        None => own,
    };
    shared.add_credentials(&mut config.file);
    shared.at_start = resolved.fields;
    config.shared_settings = Some(shared);
    config
}

/// Why a reload of `source` would make edits that do not go together with the other servers' settings.
pub fn objection_to_reload(own: &ValidatedConfig, source: &Source) -> Option<String> {
    let mut shared = SharedSettings::read(own, source)?;
    let known = shared.resolve().unsuitable;
    let before = shared.edits.clone();
    shared.take_reload();
    let found = shared.resolve().unsuitable;
    found.filter(|it| shared.edits != before && Some(it) != known.as_ref())
}

impl SharedSettings {
    /// `None` in a pod.
    fn read(own: &ValidatedConfig, source: &Source) -> Option<Self> {
        if own.resource_namespace().is_some() {
            return None;
        }
        let (file, store) = (serde_yaml::from_str(&source.text).ok()?, Store::of_unit());
        let (cluster, node) = (&own.file.cluster, own.node.clone());
        let mut shared = Self {
            edits: Edits::first(cluster, Fields::new()),
            source: source.clone(),
            own: own.file.clone(),
            at_start: Fields::new(),
            file,
            node,
            store,
        };
        let fields = shared.own_fields();
        shared.edits = (shared.store).read(cluster, &shared.node, &fields, Timestamp::now());
        Some(shared)
    }

    /// A voter's hooks and the like are its own. And without a store, a setting that needs a new start would not outlast it.
    fn shares(&self, path: &str) -> bool {
        path == BACKUPS || (fields::is_shared(path) && self.store.exists() && !self.own.vote_only)
    }

    fn own_fields(&self) -> Fields {
        let mut fields = fields::shared(&self.file);
        fields.retain(|path, _| self.shares(path));
        fields
    }

    fn take_reload(&mut self) {
        let fields = self.own_fields();
        self.edits.on_reload(&self.node, fields, Timestamp::now());
    }

    /// Takes the peers' answers, and the present credentials of the own backups. Blocks.
    fn update(&mut self, answers: Vec<Newest>) {
        for mut answer in answers {
            answer.retain(|path, _| self.shares(path));
            self.edits.merge(&self.node, answer);
        }
        let s3 = self.own.backups.as_ref().and_then(|it| it.s3.as_ref());
        let is_reloaded = self.edits.own.get(BACKUPS) == self.own_fields().get(BACKUPS);
        if let Some(Ok(files)) = s3.filter(|_| is_reloaded).map(files_of) {
            self.edits.on_credentials(&self.node, files);
        }
    }

    /// Blocks.
    fn resolve(&self) -> Resolved {
        let wanted = self.edits.in_force();
        let mut paths = differences(&wanted, &self.own_fields());
        let check = |paths: &BTreeSet<String>| {
            let text = serde_yaml::to_string(&laid_over(&self.file, &wanted, paths));
            let text = text.map_err(|error| vec![error.to_string()])?;
            config::of_text(&text, &Environment::read())
        };
        let (mut config, mut unsuitable) = (None, None);
        match (!paths.is_empty()).then(|| check(&paths)) {
            None => {}
            Some(Ok(with_all)) => config = Some(with_all),
            Some(Err(problems)) => {
                // The others must count all the same: in the place of one, an old value of this file could delete data.
                let mut left_out = Vec::new();
                for path in std::mem::take(&mut paths) {
                    paths.insert(path.clone());
                    match check(&paths) {
                        Ok(with_it) => config = Some(with_it),
                        Err(_) => left_out.extend(paths.take(&path)),
                    }
                }
                unsuitable = Some(format!(
                    "the cluster's setting of {} does not suit {} on {}: {}",
                    left_out.join(", "),
                    self.source.path.display(),
                    self.node,
                    problems.join("; ")
                ));
            }
        }
        Resolved {
            fields: fields::shared(&laid_over(&self.file, &wanted, &paths)),
            config,
            unsuitable,
        }
    }

    /// Gives the section `backups` the credentials that have come with it, unless it is this server's own and has its files. Blocks.
    fn add_credentials(&self, file: &mut SidecarConfig) {
        let is_own = file.backups == self.own.backups;
        if let Some(s3) = file.backups.as_mut().and_then(|it| it.s3.as_mut())
            && !(is_own && files_of(s3).is_ok())
            && let Some(edit) = self.edits.newest.get(BACKUPS)
            && edit.value.as_ref() == self.edits.in_force().get(BACKUPS)
        {
            s3.copied_files.clone_from(&edit.files);
        }
    }

    /// Whether these fields differ from those of the start in one that a running sidecar cannot take.
    fn needs_restart(&self, fields: &Fields) -> bool {
        let changed = differences(fields, &self.at_start);
        changed.iter().any(|path| !fields::is_live(path))
    }

    /// What this sidecar runs with, once it has taken the live ones of these fields.
    fn list(&self, fields: &Fields) -> Vec<SharedSetting> {
        let live = fields.iter().filter(|(path, _)| fields::is_live(path));
        let fixed = (self.at_start.iter()).filter(|(path, _)| !fields::is_live(path));
        let all: Fields = (live
            .chain(fixed)
            .map(|(path, it)| (path.clone(), it.clone())))
        .collect();
        let setting = |(field, value): (String, Value)| {
            let edit = self.edits.newest.get(&field);
            let edit = edit.filter(|it| !it.is_initial && it.value.as_ref() == Some(&value));
            SharedSetting {
                edited_on: edit.map(|it| it.node.clone()),
                edited_at: edit.map(|it| it.time),
                field,
                value,
            }
        };
        all.into_iter().map(setting).collect()
    }

    /// Reads the owner's file as it is now. Returns its mistake, or else the fields that wait for a reload. Blocks.
    fn unloaded_fields(&self) -> Result<BTreeSet<String>, String> {
        let node = &self.node;
        let mistake = |error: config::ConfigError| {
            let error = error.to_string().replace('\n', ": ");
            format!("{node} runs with its earlier settings, since its file is wrong: {error}")
        };
        let present = Source::of_file(&self.source.path).map_err(mistake)?;
        let file = serde_yaml::from_str::<Value>(&present.text).unwrap_or_default();
        if file != self.file {
            present.load(&Environment::read()).map_err(mistake)?;
        }
        // Without a copy, the next start takes the file as it is.
        if !self.source.is_copy {
            return Ok(BTreeSet::new());
        }
        let mut loaded = fields::all(&self.file);
        loaded.retain(|path, _| !self.shares(path));
        loaded.extend(self.edits.own.clone());
        Ok(differences(&loaded, &fields::all(&file)))
    }

    /// The messages of `SettingsInvalid` and of `SettingsIgnored`. Blocks.
    fn problems_of_file(&self) -> (Option<String>, Vec<String>) {
        let (node, path) = (&self.node, self.source.path.display());
        let overruled = self.edits.overruled(node).into_iter().map(|(field, other)| {
            format!(
                "an edit on {other} has replaced {field} of {path} on {node}: write it there as pbxctl settings shows it, and run {RELOAD}"
            )
        });
        let mut ignored: Vec<_> = overruled.collect();
        match self.unloaded_fields() {
            Err(mistake) => return (Some(mistake), ignored),
            Ok(unloaded) if unloaded.is_empty() => {}
            Ok(unloaded) => ignored.push(format!(
                "the edit of {} in {path} on {node} does not count yet: finish it, and run {RELOAD} there",
                Vec::from_iter(unloaded).join(", ")
            )),
        }
        (None, ignored)
    }
}
