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
//! | a transport's `ca_list_file` | a reload reads only the certificate and the key again |
//!
//! Everything else is applied by a reload, which touches no call.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use crate::changes::affected_modules::func_odbc_declines;
use crate::error::ConfigError;
use crate::overlays::configured_modules::file_behind_change;
use crate::overlays::sample_filter;
use crate::overlays::trunks::blank_where;
use crate::reading::cdr;
use crate::reading::parser::{self, Text};
use crate::reading::sources::{self, Files};
use crate::reading::tree::{LineKind, OnUnresolved, Outline, Section, Tree};
use crate::store::snapshot::Snapshot;

/// Files that Asterisk reads only at startup.
pub(crate) const STARTUP_ONLY_FILES: [&str; 4] = [
    "asterisk.conf",
    "modules.conf",
    "sorcery.conf",
    "stasis.conf",
];

/// What it takes for a running Asterisk to use other files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChangeNeed {
    /// A reload.
    Reload,
    /// A reload that gives a TLS transport a new certificate. Asterisk then restarts the transport, and may deadlock (`transport_apply`,
    /// `ast_sip_get_transport_states`).
    Renewal,
    /// A restart, for this change.
    Restart(String),
}

/// What the change from `old` to `new` needs.
pub fn need_of(old: &Snapshot, new: &Snapshot) -> Result<ChangeNeed, ConfigError> {
    need_of_files(&read(&old.path)?, &read(&new.path)?, &new.config_dir)
}

/// The copies of active and standby differ in trunks only: one is enough.
fn read(path: &Path) -> Result<Files, ConfigError> {
    sources::read_dir(&path.join("active"))
}

fn need_of_files(old: &Files, new: &Files, config_dir: &Path) -> Result<ChangeNeed, ConfigError> {
    let module_file = file_behind_change(old, new);
    let is_edited = |file: &&str| {
        old.get(*file) != new.get(*file) && (*file != "modules.conf" || module_file.is_none())
    };
    if let Some(file) = STARTUP_ONLY_FILES.into_iter().find(is_edited) {
        return Ok(ChangeNeed::Restart(file.into()));
    }
    let (before, now) = (startup_only_sections(old)?, startup_only_sections(new)?);
    if before != now {
        return Ok(ChangeNeed::Restart("the transports of pjsip.conf".into()));
    }
    if let Some(file) = module_file {
        return Ok(ChangeNeed::Restart(format!("the module of {file}")));
    }
    let is_removed = |file: &&String| sample_filter::is_optional(file) && !new.contains_key(*file);
    if let Some(file) = old.keys().find(is_removed) {
        return Ok(ChangeNeed::Restart(format!("the removal of {file}")));
    }
    if func_odbc_declines(old) && !func_odbc_declines(new) {
        return Ok(ChangeNeed::Restart("func_odbc.conf".into()));
    }
    if cdr::ends_batches(old, new) {
        return Ok(ChangeNeed::Restart("the end of batches in cdr.conf".into()));
    }
    let is_changed =
        |keys| certificate_files(&now, keys, config_dir).any(|name| old.get(name) != new.get(name));
    Ok(if is_changed(&["ca_list_file"]) {
        ChangeNeed::Restart("the ca_list_file of a transport".into())
    } else if is_changed(&TLS_FILES) {
        ChangeNeed::Renewal
    } else {
        ChangeNeed::Reload
    })
}

/// The files of `old` that are kept as they are built, if `new` has changes that a reload applies, once [`restore_startup_only`] has taken back the others.
pub(crate) fn files_to_keep(old: &Snapshot, new: &Snapshot) -> Result<Option<Files>, ConfigError> {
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
    let kept: Files = certificate_files(&sections, &TLS_FILES, config_dir)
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
        && need_of_files(old, &new, config_dir)? == ChangeNeed::Reload;
    Ok(helps.then_some(kept))
}

/// Gives `new` the files and the sections of `old` that Asterisk reads only at its start. Endpoints in the same file as a transport stay as they are in `new`.
pub(crate) fn restore_startup_only(old: &Files, new: &mut Files) -> Result<(), ConfigError> {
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

/// The options of a TLS transport that name files.
const TLS_FILES: [&str; 3] = ["cert_file", "priv_key_file", "ca_list_file"];

/// The files that the transports name in these `options`, if they are a part of the configuration.
fn certificate_files<'a>(
    sections: &'a [Content],
    options: &'a [&str],
    config_dir: &Path,
) -> impl Iterator<Item = &'a str> {
    let variables = sections.iter().flat_map(|(_, variables)| variables);
    variables
        .filter(|(name, _)| options.iter().any(|it| it.eq_ignore_ascii_case(name)))
        .filter_map(move |(_, path)| Path::new(&**path).strip_prefix(config_dir).ok()?.to_str())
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

    fn need(old: &[(&str, &str)], new: &[(&str, &str)]) -> ChangeNeed {
        need_of_files(&files(old), &files(new), Path::new("/run/config")).unwrap()
    }

    /// The change that needs a restart.
    fn between(old: &[(&str, &str)], new: &[(&str, &str)]) -> Option<String> {
        match need(old, new) {
            ChangeNeed::Reload => None,
            ChangeNeed::Renewal => panic!("no certificate is new"),
            ChangeNeed::Restart(what) => Some(what),
        }
    }

    #[test]
    fn a_transports_certificate_is_renewed_and_its_authorities_need_a_restart() {
        let tls = "[tls]\ntype=transport\nprotocol=tls\ncert_file=/run/config/keys/a.pem\npriv_key_file=/etc/ssl/a.key\nca_list_file=/run/config/ca.pem\n";
        let with = |name| [("pjsip.conf", tls), (name, "new")];
        let old = [("pjsip.conf", tls)];
        assert_eq!(need(&old, &with("keys/a.pem")), ChangeNeed::Renewal);
        assert_eq!(need(&old, &with("keys/b.pem")), ChangeNeed::Reload);
        assert!(between(&old, &with("ca.pem")).unwrap().contains("ca_list"));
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
