//! Modules that the image's modules.conf leaves out, and that a file of the user's configures. Pure.
//!
//! The supplied image leaves out the modules that need a file of their own; that of release 0.1.0 leaves out more. A user who supplies `cdr_pgsql.conf` wants
//! `cdr_pgsql.so` and its dependencies (`.requires` in Asterisk's source). If the user supplies a modules.conf, nothing is turned on.

use crate::reading::parser::{self, Line, Statement};
use crate::reading::sources::{Files, Sources};

const MODULES: &str = "modules.conf";

/// Each file and the modules that read it. A trailing `*` matches any suffix.
pub(crate) const MODULES_BY_FILE: [(&str, &[&str]); 44] = [
    ("aeap.conf", &["res_aeap", "res_speech_aeap"]),
    ("alarmreceiver.conf", &["app_alarmreceiver"]),
    ("amd.conf", &["app_amd"]),
    (
        "ari.conf",
        &[
            "app_stasis*",
            "res_ari*",
            "res_stasis_answer",
            "res_stasis_broadcast",
            "res_stasis_device_state",
            "res_stasis_playback",
            "res_stasis_recording",
            "res_stasis_snoop",
        ],
    ),
    ("calendar.conf", &["res_calendar*"]),
    (
        "cdr_adaptive_odbc.conf",
        &["cdr_adaptive_odbc", "res_odbc*"],
    ),
    ("cdr_custom.conf", &["cdr_custom"]),
    ("cdr_manager.conf", &["cdr_manager"]),
    ("cdr_odbc.conf", &["cdr_odbc", "res_odbc*"]),
    ("cdr_pgsql.conf", &["cdr_pgsql"]),
    ("cdr_sqlite3_custom.conf", &["cdr_sqlite3_custom"]),
    ("cdr_tds.conf", &["cdr_tds"]),
    ("cel.conf", &["cel_manager"]),
    ("cel_custom.conf", &["cel_custom"]),
    ("cel_odbc.conf", &["cel_odbc", "res_odbc*"]),
    ("cel_pgsql.conf", &["cel_pgsql"]),
    ("cel_sqlite3_custom.conf", &["cel_sqlite3_custom"]),
    ("cel_tds.conf", &["cel_tds"]),
    ("console.conf", &["chan_console"]),
    ("dundi.conf", &["pbx_dundi"]),
    (
        "extconfig.conf",
        &[
            "func_curl",
            "pbx_realtime",
            "res_config_*",
            "res_curl",
            "res_odbc*",
            "res_sorcery_realtime",
        ],
    ),
    ("extensions.ael", &["pbx_ael", "res_ael_share"]),
    ("extensions.lua", &["pbx_lua"]),
    ("festival.conf", &["app_festival"]),
    ("func_odbc.conf", &["func_odbc", "res_odbc*"]),
    (
        "geolocation.conf",
        &["res_geolocation", "res_pjsip_geolocation"],
    ),
    ("hep.conf", &["res_hep*"]),
    ("minivm.conf", &["app_minivm"]),
    ("motif.conf", &["chan_motif", "res_xmpp"]),
    (
        "phoneprov.conf",
        &["res_phoneprov", "res_pjsip_phoneprov_provider"],
    ),
    ("prometheus.conf", &["res_prometheus"]),
    ("res_curl.conf", &["func_curl", "res_curl"]),
    ("res_fax.conf", &["res_fax*"]),
    ("res_ldap.conf", &["res_config_ldap"]),
    ("res_odbc.conf", &["res_config_odbc", "res_odbc*"]),
    ("res_pgsql.conf", &["res_config_pgsql"]),
    ("res_snmp.conf", &["res_snmp"]),
    ("resolver_unbound.conf", &["res_resolver_unbound"]),
    ("smdi.conf", &["res_smdi"]),
    ("sorcery.conf", &["res_sorcery_realtime"]),
    ("statsd.conf", &["res_statsd"]),
    (
        "stir_shaken.conf",
        &["res_curl", "res_pjsip_stir_shaken", "res_stir_shaken"],
    ),
    ("unistim.conf", &["chan_unistim"]),
    ("xmpp.conf", &["res_xmpp"]),
];

/// Blanks the lines of the image's modules.conf that leave out what the user's files configure.
pub(crate) fn enable_configured(sources: &mut Sources) {
    if sources.user_files.contains(MODULES) {
        return;
    }
    let Some(text) = sources.files.get(MODULES) else {
        return;
    };
    let supplied = MODULES_BY_FILE
        .iter()
        .filter(|(file, _)| sources.user_files.contains(*file));
    let wanted: Vec<&str> = supplied
        .flat_map(|(_, modules)| *modules)
        .copied()
        .collect();
    let lines = parser::parse(text);
    let mut changed = Vec::with_capacity(text.len());
    for line in &lines {
        if noloaded(line)
            .is_some_and(|module| wanted.iter().any(|name| matches_pattern(name, module)))
        {
            changed.extend(parser::blanked(line, text));
        } else {
            changed.extend(&text[line.bytes.clone()]);
        }
    }
    sources.files.insert(MODULES.to_owned(), changed);
}

/// The added or removed file that explains all differences between the two modules.conf, if there is one.
pub(crate) fn file_behind_change(old: &Files, new: &Files) -> Option<&'static str> {
    let changed = MODULES_BY_FILE
        .iter()
        .filter(|(file, _)| old.get(*file) != new.get(*file));
    let is_theirs = |module: &str| {
        let mut patterns = changed.clone().flat_map(|(_, modules)| *modules);
        patterns.any(|name| matches_pattern(name, module))
    };
    let other_statements = |files: &Files| {
        let lines = parser::parse(files.get(MODULES)?).into_iter();
        let others = lines.filter(|line| {
            line.statement != Statement::Empty && !noloaded(line).is_some_and(is_theirs)
        });
        Some(others.map(|line| line.statement).collect::<Vec<_>>())
    };
    let is_explained =
        old.get(MODULES) != new.get(MODULES) && other_statements(old) == other_statements(new);
    changed
        .clone()
        .next()
        .filter(|_| is_explained)
        .map(|(file, _)| *file)
}

fn noloaded(line: &Line) -> Option<&str> {
    match &line.statement {
        Statement::Variable { name, value, .. } if name.eq_ignore_ascii_case("noload") => {
            Some(value.trim_end_matches(".so"))
        }
        _ => None,
    }
}

pub(crate) fn matches_pattern(name: &str, module: &str) -> bool {
    name.strip_suffix('*')
        .map_or(name == module, |start| module.starts_with(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    const IMAGE: &str = include_str!("../../../../../../docker/asterisk-modules.conf");

    const FIRST_IMAGE: &str = include_str!("../tests/modules-0.1.0.conf");

    fn with(supplied: &[&str]) -> String {
        let mut sources = Sources::default();
        sources.files.insert(MODULES.into(), IMAGE.into());
        sources.user_files = supplied.iter().map(|name| (*name).to_owned()).collect();
        enable_configured(&mut sources);
        String::from_utf8(sources.files.remove(MODULES).unwrap()).unwrap()
    }

    #[test]
    fn a_file_brings_the_modules_that_read_it() {
        let text = with(&["cdr_odbc.conf", "pjsip.conf"]);
        for module in ["cdr_odbc.so", "res_odbc.so", "res_odbc_transaction.so"] {
            assert!(!text.contains(&format!("noload = {module}")), "{module}");
        }
        assert!(text.contains("noload = cdr_pgsql.so"));
        assert_eq!(text.lines().count(), IMAGE.lines().count());
        assert_eq!(with(&["pjsip.conf"]), IMAGE);
    }

    #[test]
    fn a_modules_conf_of_the_users_own_stays_as_it_is() {
        assert_eq!(with(&[MODULES, "cdr_odbc.conf"]), IMAGE);
    }

    /// Any other would be missed by somebody who has no way to ask for it but a modules.conf.
    #[test]
    fn the_image_leaves_out_only_what_a_file_turns_on() {
        let all = with(&MODULES_BY_FILE.map(|(file, _)| file));
        let lines = parser::parse(all.as_bytes());
        let left_out: Vec<&str> = lines.iter().filter_map(noloaded).collect();
        let unusable = [
            "cdr_radius",
            "cel_radius",
            "app_voicemail_odbc",
            "res_stasis_test",
        ];
        assert_eq!(left_out, unusable);
    }

    /// A misspelt name would turn nothing on.
    #[test]
    fn every_module_named_here_is_left_out_by_an_image() {
        let lines = parser::parse([IMAGE, FIRST_IMAGE].concat().as_bytes());
        let noloaded: Vec<&str> = lines.iter().filter_map(noloaded).collect();
        for name in MODULES_BY_FILE.iter().flat_map(|(_, modules)| *modules) {
            let is_known = noloaded.iter().any(|module| matches_pattern(name, module));
            assert!(is_known, "{name}");
        }
    }
}
