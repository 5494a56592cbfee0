//! Which modules read which of Asterisk's files at a reload. Pure.
//!
//! The reference is each module's `reload` in releases 16 to 23. A module that is built into Asterisk has a name too, such as `logger`.

use crate::checks::invalid_files::MODULE_CONFIG_FILES;
use crate::overlays::configured_modules::matches_pattern;

/// Readers that are not named after the file. A trailing `*` matches any suffix.
const READERS: [(&str, &[&str]); 28] = [
    ("agents.conf", &["app_agent_pool"]),
    ("cdr.conf", &["cdr_csv", "cdr_radius"]),
    ("cel.conf", &["cel_manager", "cel_radius"]),
    ("cel_sqlite3_custom.conf", &[]),
    ("cli_aliases.conf", &["res_clialiases"]),
    ("codecs.conf", &["codec_*", "plc"]),
    ("extensions.ael", &["pbx_ael"]),
    ("extensions.conf", &["pbx_config"]),
    ("extensions.lua", &["pbx_lua"]),
    ("http.conf", &["res_http_post", "res_phoneprov"]),
    ("iax.conf", &["chan_iax2"]),
    ("iaxprov.conf", &["chan_iax2"]),
    ("phoneprov_users.conf", &["res_phoneprov"]),
    ("pjsip.conf", &["res_pjsip*"]),
    ("pjsip_wizard.conf", &["res_pjsip*"]),
    ("queuerules.conf", &["app_queue"]),
    ("queues.conf", &["app_queue"]),
    ("res_curl.conf", &["res_config_curl"]),
    ("res_ldap.conf", &["res_config_ldap"]),
    ("res_mysql.conf", &["res_config_mysql"]),
    // The others ask the database for its columns when they load.
    (
        "res_odbc.conf",
        &["cdr_adaptive_odbc", "cel_odbc", "res_config_odbc"],
    ),
    ("res_pgsql.conf", &["res_config_pgsql"]),
    ("rtp.conf", &["res_rtp_asterisk"]),
    ("say.conf", &["app_playback"]),
    ("sip.conf", &[]),
    ("sip_notify.conf", &["chan_sip"]),
    ("sla.conf", &["app_meetme"]),
    ("voicemail.conf", &["app_voicemail*"]),
];

/// Up to release 22 half a dozen modules read it, and others may.
const READ_BY_MANY: &str = "users.conf";

/// Whether [`reads`] knows all readers of this file.
pub(crate) fn are_known(file: &str) -> bool {
    file != READ_BY_MANY
        && (MODULE_CONFIG_FILES.contains(&file) || READERS.iter().any(|(name, _)| *name == file))
}

/// Whether an unknown file has the name of a known one in its own, as `extensions-old.conf` has. That is a spare copy, or the file of a module
/// that [is named after it](is_named_after).
pub(crate) fn is_variant(file: &str) -> bool {
    let mut words = file.split(|it: char| !it.is_ascii_alphabetic());
    !are_known(file) && words.any(|word| are_known(&format!("{word}.conf")))
}

/// Whether `module`, without `.so`, reads `file` when it is reloaded.
pub(crate) fn reads(module: &str, file: &str) -> bool {
    let mut listed = READERS.iter().filter(|(name, _)| *name == file);
    is_named_after(module, file)
        || listed.any(|(_, names)| names.iter().any(|name| matches_pattern(name, module)))
}

/// As `cdr_pgsql` is after `cdr_pgsql.conf`, and `app_followme` after followme.conf.
pub(crate) fn is_named_after(module: &str, file: &str) -> bool {
    file.strip_suffix(".conf").is_some_and(|stem| {
        module == stem || module.split_once('_').is_some_and(|(_, rest)| rest == stem)
    })
}

/// The file whose module may take in `name` by ways that the sidecar does not follow: AEL's includes, Lua's `require`, and unixODBC.
pub(crate) fn by_extension(name: &str) -> Option<&'static str> {
    match name.rsplit_once('.')?.1 {
        "ael" => Some("extensions.ael"),
        "lua" => Some("extensions.lua"),
        "ini" => Some("res_odbc.conf"),
        _ => None,
    }
}
