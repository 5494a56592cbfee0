//! Whether a running Asterisk can take a new configuration by a reload, or needs a restart.
//!
//! | what changed | why a reload is not enough |
//! |---|---|
//! | asterisk.conf | directories, options and limits are read at the start |
//! | modules.conf | modules are loaded in order at the start; unloading some is not safe under calls |
//! | sorcery.conf | where objects live is bound when a module is loaded |
//! | stasis.conf | the thread pool is made at the start |
//! | iax.conf, extensions.ael and the like are removed | a module that misses its file at a reload keeps its socket, accounts and dialplan |
//! | `func_odbc.conf` becomes readable | the module that declined cannot be loaded again (`affected_modules.rs`) |
//! | batches of call records are switched off | Asterisk would deadlock when they are switched on again (`cdr.rs`) |
//! | `type=transport`, `type=system` of pjsip.conf | a socket is opened, and the threads are made, at the start |
//! | a transport's certificate or key | Asterisk would restart the transport, and may deadlock (`transport_apply`, `ast_sip_get_transport_states`) |
//!
//! Everything else is applied by `core reload`, which touches no call.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use super::affected_modules::func_odbc_declines;
use super::cdr;
use super::configured_modules::file_behind_change;
use super::error::ConfigError;
use super::parser::{self, Text};
use super::sample_filter;
use super::snapshot::Snapshot;
use super::sources::{self, Files};
use super::tree::{LineKind, OnUnresolved, Outline, Section, Tree};
use super::trunks::blank_where;

/// Files that Asterisk reads only at startup.
const STARTUP_ONLY_FILES: [&str; 4] = [
    "asterisk.conf",
    "modules.conf",
    "sorcery.conf",
    "stasis.conf",
];

/// Describes the change in `new` that needs a restart, if there is one.
pub fn needs_restart(old: &Snapshot, new: &Snapshot) -> Result<Option<String>, ConfigError> {
    let config_dir = &new.config_dir;
    let (old, new) = (read(&old.path)?, read(&new.path)?);
    needs_restart_for(&old, &new, config_dir)
}

/// The copies of active and standby differ in trunks only: one is enough.
fn read(path: &Path) -> Result<Files, ConfigError> {
    sources::read_dir(&path.join("active"))
}

fn needs_restart_for(
    old: &Files,
    new: &Files,
    config_dir: &Path,
) -> Result<Option<String>, ConfigError> {
    let module_file = file_behind_change(old, new);
    let is_edited = |file: &&str| {
        old.get(*file) != new.get(*file) && (*file != "modules.conf" || module_file.is_none())
    };
    if let Some(file) = STARTUP_ONLY_FILES.into_iter().find(is_edited) {
        return Ok(Some(file.into()));
    }
    let (before, now) = (startup_only_sections(old)?, startup_only_sections(new)?);
    if before != now {
        return Ok(Some("the transports of pjsip.conf".into()));
    }
    if let Some(file) = module_file {
        return Ok(Some(format!("the module of {file}")));
    }
    let is_removed = |file: &&String| sample_filter::is_optional(file) && !new.contains_key(*file);
    if let Some(file) = old.keys().find(is_removed) {
        return Ok(Some(format!("the removal of {file}")));
    }
    if func_odbc_declines(old) && !func_odbc_declines(new) {
        return Ok(Some("func_odbc.conf".into()));
    }
    if cdr::ends_batches(old, new) {
        return Ok(Some("the end of batches in cdr.conf".into()));
    }
    let is_renewed = certificate_files(&now, config_dir).any(|name| old.get(name) != new.get(name));
    Ok(is_renewed.then(|| "a certificate of pjsip.conf".into()))
}

/// The files of `old` that are kept as they are built, if `new` has changes that a reload applies, once [`restore_startup_only`] has taken back the others.
pub(super) fn files_to_keep(old: &Snapshot, new: &Snapshot) -> Result<Option<Files>, ConfigError> {
    files_to_keep_for(&read(&old.path)?, read(&new.path)?, &new.config_dir)
}

fn files_to_keep_for(
    old: &Files,
    mut new: Files,
    config_dir: &Path,
) -> Result<Option<Files>, ConfigError> {
    let sections = startup_only_sections(old)?;
    let of_batches = if cdr::ends_batches(old, &new) {
        cdr::general_files(old)
    } else {
        BTreeSet::new()
    };
    let kept: Files = certificate_files(&sections, config_dir)
        .chain(of_batches.iter().map(String::as_str))
        .filter_map(|name| Some((name.to_owned(), old.get(name)?.clone())))
        .collect();
    new.extend(kept.clone());
    restore_startup_only(old, &mut new)?;
    let (before, now) = (load_pjsip(old)?, load_pjsip(&new)?);
    let has_changes = !reloaded_sections(&before).eq(reloaded_sections(&now))
        || !files_beside(old, &before).eq(files_beside(&new, &now));
    let helps = has_changes
        && !loses_transport(&before, &now)
        && needs_restart_for(old, &new, config_dir)?.is_none();
    Ok(helps.then_some(kept))
}

/// Gives `new` the files and the sections of `old` that Asterisk reads only at its start. Endpoints in the same file as a transport stay as they are in `new`.
pub(super) fn restore_startup_only(old: &Files, new: &mut Files) -> Result<(), ConfigError> {
    for name in STARTUP_ONLY_FILES {
        new.remove(name);
        new.extend(old.get(name).map(|text| (name.to_owned(), text.clone())));
    }
    let sections = startup_only_sections(old)?;
    if sections == startup_only_sections(new)? {
        return Ok(());
    }
    let tree = Tree::load(new, "pjsip.conf", OnUnresolved::Ignore)?;
    blank_where(new, &tree, |line| {
        let has_other_sections = line.kind
            == LineKind::Include {
                opens_sections: true,
            };
        !has_other_sections
            && line
                .section
                .is_some_and(|at| is_startup_only(&tree.sections[at]))
    })?;
    let mut addition = String::new();
    for (name, variables) in sections {
        let _ = writeln!(addition, "[{}]", parser::escaped(&name));
        for (name, value) in variables {
            let _ = writeln!(addition, "{name} = {}", parser::escaped(&value));
        }
    }
    let text = new.entry("pjsip.conf".into()).or_default();
    parser::append(text, &parser::parse(text), &addition);
    Ok(())
}

fn reloaded_sections(pjsip: &Outline) -> impl Iterator<Item = (&String, &Vec<(Text, Text)>)> {
    let sections = pjsip.sections.iter();
    sections
        .filter(|it| !it.is_template && !is_startup_only(it))
        .map(|it| (&it.name, &it.variables))
}

fn files_beside<'a>(
    files: &'a Files,
    pjsip: &'a Outline,
) -> impl Iterator<Item = (&'a String, &'a Vec<u8>)> {
    files
        .iter()
        .filter(|(name, _)| !pjsip.files.contains(*name))
}

/// Whether an endpoint or a trunk that works would now name a transport that only a restart opens.
fn loses_transport(before: &Outline, now: &Outline) -> bool {
    let of_transports = before
        .sections
        .iter()
        .filter(|it| it.is_of_type("transport"));
    let open: BTreeSet<&str> = of_transports.map(|it| &*it.name).collect();
    let lacks_transport = |section: &&Section| {
        let named = section.values("transport").last();
        !section.is_template && named.is_some_and(|name| !name.is_empty() && !open.contains(name))
    };
    let names: BTreeSet<&str> = before.sections.iter().map(|it| &*it.name).collect();
    let lacking: BTreeSet<&str> = before
        .sections
        .iter()
        .filter(lacks_transport)
        .map(|it| &*it.name)
        .collect();
    now.sections
        .iter()
        .filter(lacks_transport)
        .any(|it| names.contains(&*it.name) && !lacking.contains(&*it.name))
}

fn load_pjsip(files: &Files) -> Result<Outline, ConfigError> {
    Outline::load(files, "pjsip.conf", OnUnresolved::Ignore)
}

/// The names of the TLS transports' files that are a part of the configuration.
fn certificate_files<'a>(
    sections: &'a [Content],
    config_dir: &Path,
) -> impl Iterator<Item = &'a str> {
    let paths = sections.iter().flat_map(|(_, variables)| keys(variables));
    paths.filter_map(move |path| Path::new(path).strip_prefix(config_dir).ok()?.to_str())
}

/// The files of a TLS transport.
fn keys(variables: &[(Text, Text)]) -> impl Iterator<Item = &str> {
    const KEYS: [&str; 3] = ["cert_file", "priv_key_file", "ca_list_file"];
    let is_key = |name: &str| KEYS.iter().any(|key| key.eq_ignore_ascii_case(name));
    let keys = variables.iter().filter(move |(name, _)| is_key(name));
    keys.map(|(_, path)| &**path)
}

type Content = (String, Vec<(Text, Text)>);

fn is_startup_only(section: &Section) -> bool {
    !section.is_template && (section.is_of_type("transport") || section.is_singleton("system"))
}

fn startup_only_sections(files: &Files) -> Result<Vec<Content>, ConfigError> {
    let tree = load_pjsip(files)?;
    let found = tree.sections.iter().filter(|it| is_startup_only(it));
    Ok(found
        .map(|section| (section.name.clone(), section.variables.clone()))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    const PJSIP: &str = "[udp]\ntype=transport\nbind=0.0.0.0\n[phone]\ntype=endpoint\ncontext=a\n";

    fn files(list: &[(&str, &str)]) -> Files {
        list.iter()
            .map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()))
            .collect()
    }

    fn between(old: &[(&str, &str)], new: &[(&str, &str)]) -> Option<String> {
        needs_restart_for(&files(old), &files(new), Path::new("/run/config")).unwrap()
    }

    #[test]
    fn renewed_certificate_needs_a_restart() {
        let tls = "[tls]\ntype=transport\nprotocol=tls\ncert_file=/run/config/keys/a.pem\npriv_key_file=/etc/ssl/a.key\n";
        let with = |certificate| [("pjsip.conf", tls), ("keys/a.pem", certificate)];
        assert_eq!(between(&with("old"), &with("old")), None);
        let restart = between(&with("old"), &with("new")).unwrap();
        assert_eq!(restart, "a certificate of pjsip.conf");
        // A certificate that no transport uses needs no restart.
        let other = [("pjsip.conf", PJSIP), ("keys/a.pem", "new")];
        assert_eq!(between(&[("pjsip.conf", PJSIP)], &other), None);
    }

    #[test]
    fn a_listener_is_opened_by_a_reload_and_closed_by_a_start() {
        let iax = [("iax.conf", "[general]\n")];
        assert_eq!(between(&[], &iax), None);
        assert_eq!(between(&iax, &[]).unwrap(), "the removal of iax.conf");
    }

    #[test]
    fn a_file_that_turns_its_module_on_or_off_needs_a_restart() {
        let off = [(
            "modules.conf",
            "[modules]\nnoload = cdr_custom.so\nnoload = app_a.so\n",
        )];
        let on = |modules| {
            [
                ("modules.conf", modules),
                ("cdr_custom.conf", "[mappings]\n"),
            ]
        };
        let only_its_own = on("[modules]\n\nnoload = app_a.so\n");
        for restart in [between(&off, &only_its_own), between(&only_its_own, &off)] {
            let restart = restart.unwrap();
            assert!(restart.contains("cdr_custom.conf"), "{restart:?}");
        }
        assert_eq!(between(&off, &on("[modules]\n")).unwrap(), "modules.conf");
    }

    #[test]
    fn func_odbc_conf_needs_a_start_only_if_its_module_has_declined() {
        let with = |text| [("func_odbc.conf", text)];
        assert!(between(&[], &with("[a]\n")).is_some());
        assert!(between(&with("[a\n"), &with("[a]\n")).is_some());
        assert_eq!(between(&with(""), &with("[a]\n")), None);
    }

    #[test]
    fn edits_beside_a_changed_transport_do_not_wait_for_the_restart() {
        const OLD: &str = "[udp]\ntype=transport\nbind=0.0.0.0\ntos=a\\;b\n#include phones.conf\n[alice]\ntype=endpoint\ntransport=udp\n";
        let with = |pjsip: &str| {
            files(&[
                ("pjsip.conf", pjsip),
                ("phones.conf", "[carol]\ntype=aor\n"),
            ])
        };
        let old = with(OLD);
        let helps = |pjsip: &str| {
            files_to_keep_for(&old, with(pjsip), Path::new("/c"))
                .unwrap()
                .is_some()
        };
        let moved = OLD.replace("0.0.0.0", "0.0.0.0:5070");
        let with_bob = format!("{moved}[bob]\ntype=endpoint");
        assert!(!helps(&moved), "nothing else has changed");
        assert!(helps(&with_bob));
        assert!(
            !helps(&with_bob.replace("udp", "renamed")),
            "alice would lose her transport"
        );

        let mut part = with(&with_bob);
        restore_startup_only(&old, &mut part).unwrap();
        assert_eq!(
            startup_only_sections(&part).unwrap(),
            startup_only_sections(&old).unwrap()
        );
        let pjsip = load_pjsip(&part).unwrap();
        let names: Vec<_> = reloaded_sections(&pjsip).map(|(name, _)| name).collect();
        assert_eq!(names, ["carol", "alice", "bob"]);
    }

    #[test]
    fn dialplan_and_endpoints_are_reloaded() {
        let new = PJSIP.replace("context=a", "context=b");
        let with = |pjsip, dialplan| [("pjsip.conf", pjsip), ("extensions.conf", dialplan)];
        assert_eq!(between(&with(PJSIP, "a"), &with(&new, "b")), None);
    }

    #[test]
    fn settings_that_are_read_at_the_start_need_a_restart() {
        let found = between(&[("modules.conf", "a")], &[("modules.conf", "b")]);
        assert_eq!(found.as_deref(), Some("modules.conf"));
        let moved = PJSIP.replace("0.0.0.0", "0.0.0.0:5062");
        let found = between(&[("pjsip.conf", PJSIP)], &[("pjsip.conf", &moved)]);
        assert!(found.unwrap().contains("transports"));
        assert!(between(&[], &[("stasis.conf", "")]).is_some());
    }

    #[test]
    fn batches_of_call_records_are_switched_on_by_a_reload_and_off_by_a_start() {
        let with = |options| {
            [
                ("cdr.conf", "[general]\n#include own.conf\n"),
                ("own.conf", options),
            ]
        };
        let on = with("batch = yes\n");
        assert_eq!(between(&on, &with("batch = yes\nsize = 1\n")), None);
        for off in [with("batch = no\n"), with("batch = yes\nenable = no\n")] {
            assert_eq!(between(&off, &on), None);
            assert_eq!(
                between(&on, &off).unwrap(),
                "the end of batches in cdr.conf"
            );
        }
    }
}
