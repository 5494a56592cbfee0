//! The endpoints and modules that a trial expects of an Asterisk with changed files. Pure, except for reading the snapshots.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};

use pbx_syntax::raw_text;

use crate::checks::invalid_files::MODULE_CONFIG_FILES;
use crate::error::ConfigError;
use crate::overlays::sample_filter;
use crate::reading::databases::connections_differ;
use crate::reading::extconfig::RealtimeMappings;
use crate::reading::parser::Text;
use crate::reading::sources::{self, Files};
use crate::reading::tree::{OnUnresolved, Outline};
use crate::store::snapshot::Snapshot;

/// The objects that an Asterisk must have after it has read the new files.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ExpectedObjects {
    /// New or changed endpoints of pjsip.conf and `pjsip_wizard.conf`. Unchanged endpoints say nothing about the change.
    pub endpoints: BTreeSet<String>,
    /// New or changed contexts of extensions.conf.
    pub contexts: BTreeSet<String>,
    /// Contexts that extensions.conf no longer has, each with an endpoint that still names it.
    pub removed_contexts: BTreeMap<String, String>,
    /// The modules that have the name of a new or changed file, as `cdr_pgsql.so` has that of `cdr_pgsql.conf`. They may not exist.
    pub modules: BTreeSet<String>,
    /// Whether every module that ran before must still run: true if no module's own file was removed and modules.conf is unchanged.
    pub keeps_modules: bool,
    /// The way to a database may have changed, such as its password.
    pub has_new_connections: bool,
}

/// Compares the active's copies of the two snapshots.
pub fn expected_objects(old: &Snapshot, new: &Snapshot) -> Result<ExpectedObjects, ConfigError> {
    let read = |snapshot: &Snapshot| sources::read_dir(&snapshot.path.join("active"));
    expected_from_files(&read(old)?, &read(new)?)
}

fn expected_from_files(old: &Files, new: &Files) -> Result<ExpectedObjects, ConfigError> {
    const MODULES: &str = "modules.conf";
    // The old files may be unparsable: this change may be their fix.
    let before = endpoints(old).unwrap_or_default();
    let now = endpoints(new)?;
    let (old_contexts, new_contexts) = (contexts(old).unwrap_or_default(), contexts(new)?);
    let [had, has] = [&old_contexts, &new_contexts]
        .map(|all| all.iter().map(|(name, _)| name).collect::<BTreeSet<_>>());
    let removed_contexts = now.iter().filter_map(|(endpoint, content)| {
        let is_context = |name: &str| ["context", "endpoint/context"].contains(&name);
        let (_, context) = content.iter().rfind(|(name, _)| is_context(name))?;
        let context = context.to_string();
        (had.contains(&context) && !has.contains(&context)).then(|| (context, endpoint.clone()))
    });
    let is_changed = |(name, content): &(String, Content)| before.get(name) != Some(content);
    let changed = new.keys().filter(|name| old.get(*name) != new.get(*name));
    Ok(ExpectedObjects {
        removed_contexts: removed_contexts.collect(),
        endpoints: now
            .into_iter()
            .filter(is_changed)
            .map(|(name, _)| name)
            .collect(),
        has_new_connections: connections_differ(old, new),
        keeps_modules: old.get(MODULES) == new.get(MODULES)
            && old
                .keys()
                .all(|name| new.contains_key(name) || !is_module_config(name)),
        contexts: new_contexts
            .difference(&old_contexts)
            .map(|(name, _)| name.clone())
            .collect(),
        modules: changed
            .filter_map(|name| Some(format!("{}.so", name.strip_suffix(".conf")?)))
            .collect(),
    })
}

/// Other files are includes, keys and scripts.
fn is_module_config(name: &str) -> bool {
    MODULE_CONFIG_FILES.contains(&name)
        || sample_filter::is_optional(name)
        || ["cel_sqlite3_custom.conf", "extconfig.conf", "sorcery.conf"].contains(&name)
}

/// Each context with a hash of its lines: two large dialplans are not kept in memory at once.
fn contexts(files: &Files) -> Result<BTreeSet<(String, u64)>, ConfigError> {
    const FILE: &str = "extensions.conf";
    if RealtimeMappings::read(files)?.mapping_for(FILE).is_some() {
        return Ok(BTreeSet::new());
    }
    let is_context = |name: &str| {
        let is_plain = name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"-_".contains(&byte));
        // Asterisk cuts longer names, and other characters have a meaning in the query for a context.
        is_plain
            && name.len() < 80
            && !["general", "globals"].contains(&&*name.to_ascii_lowercase())
    };
    let hasher = BuildHasherDefault::<DefaultHasher>::default();
    let sections = Outline::load(files, FILE, OnUnresolved::Ignore)?
        .sections
        .into_iter();
    let matching = sections.filter(|section| !section.is_template && is_context(&section.name));
    Ok(matching
        .map(|section| (section.name, hasher.hash_one(&section.variables)))
        .collect())
}

type Content = Vec<(Text, Text)>;

fn endpoints(files: &Files) -> Result<BTreeMap<String, Content>, ConfigError> {
    let databases = RealtimeMappings::read(files)?;
    let mut endpoints = BTreeMap::new();
    for (file, kind) in [("pjsip.conf", "endpoint"), ("pjsip_wizard.conf", "wizard")] {
        if databases.mapping_for(file).is_some() {
            continue;
        }
        let tree = Outline::load(files, file, OnUnresolved::Ignore)?;
        let matching = tree.sections.into_iter();
        let matching = matching.filter(|section| !section.is_template && section.is_of_type(kind));
        endpoints
            .extend(matching.map(|section| (raw_text::to_lossy(&section.name), section.variables)));
    }
    Ok(endpoints)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PJSIP: &str = "[udp]\ntype=transport\n[p](!)\ntype=endpoint\nallow=ulaw\n[100](p)\n[100]\ntype=aor\n[200]\ntype=endpoint\n";

    fn files(list: &[(&str, &str)]) -> Files {
        let pairs = list
            .iter()
            .map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()));
        pairs.collect()
    }

    fn between(old: &[(&str, &str)], new: &[(&str, &str)]) -> ExpectedObjects {
        expected_from_files(&files(old), &files(new)).unwrap()
    }

    fn set(names: &[&str]) -> BTreeSet<String> {
        names.iter().map(|name| (*name).to_owned()).collect()
    }

    #[test]
    fn a_context_is_missed_only_if_the_change_removes_it_from_under_an_endpoint() {
        let pjsip = (
            "pjsip.conf",
            "[t](!)\ntype=endpoint\ncontext=a\n[100](t)\n[101](t)\ncontext=never\n",
        );
        let old = [pjsip, ("extensions.conf", "[a]\n[unused]\n")];
        assert!(
            between(&old, &[pjsip, ("extensions.conf", "[a]\n")])
                .removed_contexts
                .is_empty()
        );
        assert_eq!(
            between(&old, &[pjsip]).removed_contexts,
            [("a".into(), "100".into())].into()
        );
    }

    #[test]
    fn changed_contexts_and_the_modules_of_changed_files_are_named() {
        let old = [("extensions.conf", "[a]\n[b]\n"), ("fragment.conf", "")];
        let new = [
            (
                "extensions.conf",
                "[General]\n[t](!)\n[a]\n[b]\ninclude=>a\n[c]\n",
            ),
            ("cdr_tds.conf", ""),
        ];
        let found = between(&old, &new);
        assert_eq!(found.contexts, set(&["b", "c"]));
        assert!(found.modules.contains("cdr_tds.so") && found.keeps_modules);
    }

    #[test]
    fn endpoints_that_are_new_or_changed_are_named() {
        let old = [("pjsip.conf", PJSIP)];
        assert_eq!(between(&old, &old).endpoints, set(&[]));
        let changed = PJSIP.replace("allow=ulaw", "allow=alaw") + "[300]\ntype=endpoint\n";
        let wizard = "[itsp]\ntype=wizard\n[other]\nremote_hosts=a\n";
        let new = [("pjsip.conf", &*changed), ("pjsip_wizard.conf", wizard)];
        let found = between(&old, &new);
        assert_eq!(found.endpoints, set(&["100", "300", "itsp"]));
        assert!(found.keeps_modules);
    }

    #[test]
    fn modules_may_stop_when_their_file_or_modules_conf_changes() {
        let old = [("modules.conf", "a"), ("cdr_pgsql.conf", "")];
        assert!(!between(&old, &old[..1]).keeps_modules);
        assert!(!between(&old, &[("modules.conf", "b"), old[1]]).keeps_modules);
    }

    #[test]
    fn endpoints_in_a_database_are_not_known() {
        let moved = [
            ("pjsip.conf", PJSIP),
            ("extconfig.conf", "[settings]\npjsip.conf => odbc,x\n"),
        ];
        assert_eq!(between(&[], &moved).endpoints, set(&[]));
    }
}
