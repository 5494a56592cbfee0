//! Which modules a change of the files concerns. Pure, except for reading the snapshots.
//!
//! A reload wipes what a module holds in memory, such as the dialplan's globals. So only the readers of changed files are reloaded (`readers.rs`).
//!
//! A reload skips a module that declined to load, so the sidecar loads it when its file arrives. It must load no other: Asterisk first unmaps a
//! declined module without calling its `unload_module` (`ast_load_resource` in main/loader.c), and crashes on whatever that had registered.

use std::collections::BTreeSet;
use std::path::Path;

use memchr::memmem;

use crate::changes::restart::STARTUP_ONLY_FILES;
use crate::error::ConfigError;
use crate::overlays::configured_modules::{MODULES_BY_FILE, matches_pattern};
use crate::reading::sources::{self, Files};
use crate::reading::tree::{OnUnresolved, Outline};
use crate::store::snapshot::{ACTIVE, Snapshot};
use crate::{changes::readers, managed::saved_change};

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
pub(crate) fn func_odbc_declines(files: &Files) -> bool {
    !files.contains_key(FUNC_ODBC) || Outline::load(files, FUNC_ODBC, OnUnresolved::Ignore).is_err()
}

/// Adds an empty `func_odbc.conf` where there is none: the module then runs, and takes a later file by a reload.
pub(crate) fn keep_func_odbc_loadable(files: &mut Files) {
    files.entry(FUNC_ODBC.to_owned()).or_default();
}

/// The difference between two configurations.
#[derive(Debug, Default)]
pub struct ChangedFiles {
    /// The modules' files that are new or changed, themselves or in what they include or name.
    names: BTreeSet<String>,
    removed: BTreeSet<String>,
    has_func_odbc_declined: bool,
}

/// What a module's file includes, in either configuration.
struct Parts {
    /// With itself.
    files: BTreeSet<String>,
    /// It includes other files than before, or only one of the two can be read.
    is_other_set: bool,
}

impl Parts {
    fn of(root: &str, both: [&Files; 2]) -> Self {
        let [before, now] = both.map(|files| {
            if !files.get(root)?.contains(&b'#') {
                return Some(BTreeSet::from([root.to_owned()]));
            }
            Some(Outline::load(files, root, OnUnresolved::Ignore).ok()?.files)
        });
        let is_other_set = before != now;
        let mut files: BTreeSet<_> = before.into_iter().chain(now).flatten().collect();
        files.insert(root.to_owned());
        Self {
            files,
            is_other_set,
        }
    }
}

/// Whether the reader of `root` may read one of `others` when it loads. Those are no part of any module's file: certificates, music, or the data of an `#exec`.
fn may_read(root: &str, others: &[&String], files: &Files, config_dir: &Path) -> bool {
    if others.is_empty() || STARTUP_ONLY_FILES.contains(&root) {
        return false;
    }
    let Ok(outline) = Outline::load(files, root, OnUnresolved::Ignore) else {
        return false;
    };
    let has_exec = outline.unread.iter().any(|it| it.is_exec);
    // The dialplan's steps open their scripts and prompts at each call.
    let sections = (outline.sections.iter()).filter(|it| root != DIALPLAN || it.name == "globals");
    let config_dir = config_dir.to_string_lossy();
    let paths: Vec<&str> = (sections.flat_map(|it| &it.variables))
        .filter_map(|(_, value)| Some(value.split_once(&*config_dir)?.1))
        .collect();
    let is_pem = |text: &Vec<u8>| memmem::find(text, b"-----BEGIN ").is_some();
    others.iter().any(|name| {
        let file_or_folder = format!("/{}", name.split('/').next().unwrap_or(name));
        paths.iter().any(|it| it.starts_with(&file_or_folder))
            || has_exec && files.get(*name).is_some_and(|it| !is_pem(it))
    })
}

impl ChangedFiles {
    /// Compares the active's copies of two snapshots.
    pub fn between(old: &Snapshot, new: &Snapshot) -> Result<Self, ConfigError> {
        if old.path == new.path {
            return Ok(Self::default());
        }
        let read = |snapshot: &Snapshot| sources::read_dir(&snapshot.path.join(ACTIVE));
        let (mut before, after) = (read(old)?, read(new)?);
        // Asterisk has the dialplan that it has saved itself. A reload would only drop what was added at the console since.
        let saved_dialplan = (before.get(DIALPLAN).zip(after.get(DIALPLAN)))
            .filter(|(saved, _)| old.writable.get(DIALPLAN).is_some_and(|it| it != *saved))
            .filter(|(saved, now)| saved_change::is_same_dialplan(saved, now))
            .map(|(_, now)| (DIALPLAN.to_owned(), now.clone()));
        // Any other save, as by UpdateConfig, may not have been followed by a reload.
        let is_changed = |(name, built): &(&String, &Vec<u8>)| after.get(*name) != Some(built);
        let as_built = old.writable.iter().filter(is_changed);
        before.extend(as_built.map(|(name, built)| (name.clone(), built.clone())));
        before.extend(saved_dialplan);
        Ok(Self::of(&before, &after, &new.config_dir))
    }

    /// These files, as if they had changed.
    pub fn named(names: BTreeSet<String>) -> Self {
        Self {
            names,
            removed: BTreeSet::new(),
            // That cannot be told from the files.
            has_func_odbc_declined: true,
        }
    }

    fn of(old: &Files, new: &Files, config_dir: &Path) -> Self {
        let all: BTreeSet<&String> = old.keys().chain(new.keys()).collect();
        let differs = |name: &String| old.get(name) != new.get(name);
        // Modules open only such files by themselves. So an editor's `pjsip.conf~` concerns none.
        let may_be_root = |name: &str| {
            !name.contains('/') && Path::new(name).extension().is_some_and(|it| it == "conf")
        };
        let mut roots: Vec<_> = (all.iter().filter(|name| may_be_root(name)))
            .map(|name| (*name, Parts::of(name, [old, new])))
            .collect();
        let included: BTreeSet<String> = roots
            .iter()
            .flat_map(|(root, parts)| parts.files.iter().filter(move |name| name != root))
            .cloned()
            .collect();
        roots.retain(|(root, _)| readers::are_known(root) || !included.contains(*root));
        let others: Vec<_> = (all.iter().copied())
            .filter(|name| differs(name) && !may_be_root(name) && !included.contains(*name))
            .collect();
        let changed = roots.iter().filter(|(root, parts)| {
            if readers::is_variant(root) {
                return differs(root);
            }
            parts.is_other_set
                || parts.files.iter().any(differs)
                || may_read(root, &others, new, config_dir)
        });
        let by_extension = others.iter().filter_map(|name| readers::by_extension(name));
        let (names, removed) = changed
            .map(|(root, _)| root.as_str())
            .chain(by_extension)
            .map(str::to_owned)
            .partition(|name| new.contains_key(name));
        Self {
            names,
            removed,
            has_func_odbc_declined: func_odbc_declines(old),
        }
    }

    /// A changed file whose readers are not known, so that all modules are to be reloaded.
    pub fn with_unknown_readers(&self) -> Option<&str> {
        let mut all = self.names.iter().chain(&self.removed).map(String::as_str);
        all.find(|name| !readers::are_known(name) && !readers::is_variant(name))
    }

    /// Whether a reload of the running `module` (`chan_iax2.so`, `logger`) would read one of the files.
    pub fn are_read_by(&self, module: &str) -> bool {
        let module = module.trim_end_matches(".so");
        let mut all = self.names.iter().chain(&self.removed);
        all.any(|file| readers::reads(module, file))
    }

    /// Whether `module` (`chan_iax2.so`) needs one of the files, and is safe to load.
    pub fn concern(&self, module: &str) -> bool {
        let module = module.trim_end_matches(".so");
        if module == "func_odbc" && self.has_func_odbc_declined {
            return false;
        }
        let mut listed = MODULES_BY_FILE.iter().chain(&OTHER_READERS);
        // The name also covers modules from other sources.
        (self.names.iter()).any(|file| readers::is_named_after(module, file))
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

    fn changed(old: &[(&str, &str)], new: &[(&str, &str)]) -> ChangedFiles {
        let files = |list: &[(&str, &str)]| -> Files {
            let pairs = [(FUNC_ODBC, "")].iter().chain(list);
            pairs
                .map(|(name, text)| ((*name).into(), (*text).into()))
                .collect()
        };
        ChangedFiles::of(&files(old), &files(new), Path::new("/c"))
    }

    fn concerned(old: &[(&str, &str)], new: &[(&str, &str)]) -> Vec<&'static str> {
        let (changed, modules) = (changed(old, new), DECLINED.into_iter());
        modules.filter(|module| changed.concern(module)).collect()
    }

    #[test]
    fn an_edit_reloads_the_readers_of_its_file_and_an_unknown_file_reloads_all() {
        const RUNNING: &str = "app_queue.so app_voicemail.so cdr cdr_csv.so pbx_ael.so pbx_config.so res_musiconhold.so res_pjsip.so res_pjsip_mwi.so";
        const PJSIP: &str = "res_pjsip.so res_pjsip_mwi.so";
        const DIALPLAN: &str = "[globals]\nA=${FILE(/c/duty.txt)}\n#include shared.conf\n[a]\nexten => 1,1,AGI(/c/agi/a.py)\n";
        let office = [
            ("extensions.conf", DIALPLAN),
            ("extensions-old.conf", DIALPLAN),
            ("musiconhold.conf", "[a]\ndirectory=/c/moh\n"),
            (
                "pjsip.conf",
                "[a]\ncert_file=/c/keys/a.pem\n#include shared.conf\n#include phones/*.conf\n",
            ),
            ("queues.conf", "[a]\n#include queue.d.conf\n"),
            ("queue.d.conf", "#include members\n"),
            ("members", ""),
            ("phones/1.conf", ""),
            ("shared.conf", ""),
            ("voicemail.conf", "[a]\n"),
        ];
        for (file, expected) in [
            ("voicemail.conf", "app_voicemail.so"),
            ("cdr.conf", "cdr cdr_csv.so"),
            ("phones/2.conf", PJSIP),
            ("keys/a.pem", PJSIP),
            ("members", "app_queue.so"),
            ("shared.conf", "pbx_config.so res_pjsip.so res_pjsip_mwi.so"),
            ("moh/a.wav", "res_musiconhold.so"),
            ("duty.txt", "pbx_config.so"),
            ("menu.ael", "pbx_ael.so"),
            ("agi/a.py", ""),
            ("extensions.conf~", ""),
            ("extensions-old.conf", ""),
            ("backup_pjsip2.conf", ""),
            ("cdr_csv.conf", "cdr_csv.so"),
            ("chain.pem", ""),
            ("users.conf", "all"),
            ("extconfig.conf", "all"),
            ("of_a_vendor.conf", "all"),
        ] {
            let edited = [&office[..], &[(file, "[b]\n")]].concat();
            for changed in [changed(&office, &edited), changed(&edited, &office)] {
                let read = RUNNING.split(' ').filter(|it| changed.are_read_by(it));
                let reloaded = match changed.with_unknown_readers() {
                    Some(_) => "all".to_owned(),
                    None => read.collect::<Vec<_>>().join(" "),
                };
                assert_eq!(reloaded, expected, "{file}");
            }
        }
    }

    #[test]
    fn a_program_of_an_exec_may_read_any_file_but_a_certificate() {
        let root = ("extensions.conf", "#exec /c/make.sh\n");
        let options = ("asterisk.conf", "[options]\nexecincludes=yes ; for #exec\n");
        for (file, is_read) in [(("a.csv", "1"), true), (("a.pem", "-----BEGIN A"), false)] {
            let changed = changed(&[root, options], &[root, options, file]);
            assert_eq!(changed.with_unknown_readers(), None);
            assert_eq!(changed.are_read_by("pbx_config.so"), is_read);
        }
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
