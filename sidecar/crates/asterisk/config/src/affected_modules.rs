//! Which modules a change of the files concerns. Pure, except for reading the snapshots.
//!
//! A reload skips a module that declined to load, so the sidecar loads it when its file arrives. It must load no other: Asterisk first unmaps a
//! declined module without calling its `unload_module` (`ast_load_resource` in main/loader.c), and crashes on whatever that had registered.

use std::collections::BTreeSet;

use super::configured_modules::{MODULES_BY_FILE, matches_pattern};
use super::error::ConfigError;
use super::saved_change;
use super::snapshot::{ACTIVE, Snapshot};
use super::sources::{self, Files};
use super::tree::{OnUnresolved, Outline};

const DIALPLAN: &str = "extensions.conf";
/// Modules that are not named after a file that they need, beyond those in [`MODULES_BY_FILE`]. Some need it through a module that they depend on.
const OTHER_READERS: [(&str, &[&str]); 13] = [
    ("agents.conf", &["app_agent_pool"]),
    ("cdr.conf", &["cdr_csv", "cdr_radius"]),
    ("cel.conf", &["cel_radius"]),
    ("cli_aliases.conf", &["res_clialiases"]),
    ("codecs.conf", &["codec_speex"]),
    ("confbridge.conf", &["app_page"]),
    ("extensions.conf", &["pbx_config"]),
    ("iax.conf", &["chan_iax2"]),
    ("pjsip_wizard.conf", &["res_pjsip_config_wizard"]),
    ("queues.conf", &["app_queue"]),
    (
        "res_odbc.conf",
        &[
            "cdr_adaptive_odbc",
            "cdr_odbc",
            "cel_odbc",
            "func_odbc",
            "res_config_odbc",
        ],
    ),
    ("rtp.conf", &["res_rtp_asterisk"]),
    ("xmpp.conf", &["chan_motif"]),
];

const FUNC_ODBC: &str = "func_odbc.conf";

/// Whether `func_odbc` declines for its file. It then leaves `ODBC_FETCH` and `ODBCFinish` registered (`load_module` in `funcs/func_odbc.c`), so
/// this Asterisk must never load it again.
pub(super) fn func_odbc_declines(files: &Files) -> bool {
    !files.contains_key(FUNC_ODBC) || Outline::load(files, FUNC_ODBC, OnUnresolved::Ignore).is_err()
}

/// Adds an empty `func_odbc.conf` where there is none: the module then runs, and takes a later file by a reload.
pub(super) fn keep_func_odbc_loadable(files: &mut Files) {
    files.entry(FUNC_ODBC.to_owned()).or_default();
}

/// The difference between two configurations.
#[derive(Debug, Default)]
pub struct ChangedFiles {
    /// The files that are new or changed, themselves or in what they include.
    names: BTreeSet<String>,
    has_func_odbc_declined: bool,
    /// Nothing has changed but the dialplan, to the one that Asterisk has itself saved.
    pub is_saved_dialplan: bool,
}

impl ChangedFiles {
    /// Compares the active's copies of two snapshots.
    pub fn between(old: &Snapshot, new: &Snapshot) -> Result<Self, ConfigError> {
        if old.hash == new.hash {
            return Ok(Self::default());
        }
        let read = |snapshot: &Snapshot| sources::read_dir(&snapshot.path.join(ACTIVE));
        let (before, after) = (read(old)?, read(new)?);
        let mut changed = Self::of(&before, &after);
        changed.is_saved_dialplan = changed.names.iter().all(|name| name == DIALPLAN)
            && before.len() == after.len()
            && before.get(DIALPLAN).is_some_and(|saved| {
                old.writable.get(DIALPLAN).is_some_and(|it| it != saved)
                    && (after.get(DIALPLAN))
                        .is_some_and(|it| saved_change::is_same_dialplan(saved, it))
            });
        Ok(changed)
    }

    /// These files, as if they had changed.
    pub fn named(names: BTreeSet<String>) -> Self {
        Self {
            names,
            // That cannot be told from the files.
            has_func_odbc_declined: true,
            is_saved_dialplan: false,
        }
    }

    fn of(old: &Files, new: &Files) -> Self {
        let differs = |name: &String| old.get(name) != new.get(name);
        let parts = |files, name| {
            let tree = Outline::load(files, name, OnUnresolved::Ignore).ok()?;
            Some(tree.files)
        };
        let changed = new.keys().filter(|name| {
            differs(name)
                || new[*name].contains(&b'#') && {
                    let now = parts(new, name);
                    now.iter().flatten().any(differs) || now != parts(old, name)
                }
        });
        Self {
            names: changed.cloned().collect(),
            has_func_odbc_declined: func_odbc_declines(old),
            is_saved_dialplan: false,
        }
    }

    /// Whether `module` (`chan_iax2.so`) reads one of the files, and is safe to load.
    pub fn concern(&self, module: &str) -> bool {
        let module = module.trim_end_matches(".so");
        if module == "func_odbc" && self.has_func_odbc_declined {
            return false;
        }
        // As `cdr_pgsql` reads cdr_pgsql.conf and `app_followme` followme.conf; that also covers modules from other sources.
        let has_file = |stem: &str| self.names.contains(&format!("{stem}.conf"));
        let mut listed = MODULES_BY_FILE.iter().chain(&OTHER_READERS);
        has_file(module)
            || module
                .split_once('_')
                .is_some_and(|(_, stem)| has_file(stem))
            || listed.any(|(file, names)| {
                self.names.contains(*file) && names.iter().any(|name| matches_pattern(name, module))
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DECLINED: [&str; 6] = [
        "app_followme.so",
        "cdr_pgsql.so",
        "chan_iax2.so",
        "func_odbc.so",
        "pbx_config.so",
        "pbx_lua.so",
    ];

    fn concerned(old: &[(&str, &str)], new: &[(&str, &str)]) -> Vec<&'static str> {
        let files = |list: &[(&str, &str)]| -> Files {
            let pairs = [(FUNC_ODBC, "")].iter().chain(list);
            pairs
                .map(|(name, text)| ((*name).into(), (*text).into()))
                .collect()
        };
        let changed = ChangedFiles::of(&files(old), &files(new));
        let modules = DECLINED.into_iter();
        modules.filter(|module| changed.concern(module)).collect()
    }

    #[test]
    fn a_new_or_changed_file_concerns_only_its_modules() {
        for (file, module) in [
            ("followme.conf", "app_followme.so"),
            ("cdr_pgsql.conf", "cdr_pgsql.so"),
            ("iax.conf", "chan_iax2.so"),
            ("res_odbc.conf", "func_odbc.so"),
            ("extensions.conf", "pbx_config.so"),
            ("extensions.lua", "pbx_lua.so"),
        ] {
            let (old, new) = ([(file, "[a]\n")], [(file, "[b]\n")]);
            assert_eq!(concerned(&[], &new), [module]);
            assert_eq!(concerned(&old, &new), [module]);
            assert_eq!(concerned(&old, &old), [""; 0]);
            assert_eq!(concerned(&old, &[]), [""; 0], "removed");
        }
    }

    #[test]
    fn func_odbc_is_not_loaded_again_once_it_has_declined_for_its_file() {
        let broken = (FUNC_ODBC, "[a\n");
        let new = [broken, ("res_odbc.conf", "")];
        assert_eq!(concerned(&[broken], &new), [""; 0]);
    }

    #[test]
    fn an_included_file_concerns_the_module_of_the_including_one() {
        let root = ("iax.conf", "[general]\n#include iax.d/*.conf\n");
        let (good, broken) = (("iax.d/a.conf", "[a]\n"), ("iax.d/b.conf", "[b\n"));
        let edited = ("iax.d/a.conf", "[c]\n");
        for old in [&[root][..], &[root, edited], &[root, good, broken]] {
            assert_eq!(concerned(old, &[root, good]), ["chan_iax2.so"], "{old:?}");
        }
    }
}
