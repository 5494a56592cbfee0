//! Finds `${ENV(NAME)}` where Asterisk takes it as text, so that a password would be those very characters. Pure.
//!
//! main/config.c expands nothing. Only a module that passes a value to `pbx_substitute_variables_*` or `ast_str_substitute_variables*` does, and the
//! lists here follow the callers of those in releases 20 to 23.

use std::collections::BTreeSet;

use memchr::memmem;
use pbx_syntax::raw_text;

use crate::checks::invalid_files::MODULE_CONFIG_FILES;
use crate::reading::parser::{self, Statement, Text};
use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Tree};

/// The files with values of the owner's beside [`MODULE_CONFIG_FILES`].
const OTHER_FILES: [&str; 5] = [
    "asterisk.conf",
    "mgcp.conf",
    "pjsip.conf",
    "sip.conf",
    "skinny.conf",
];

/// Most of their values are dialplan, or patterns that are expanded for each use.
const EXPANDED_FILES: [&str; 13] = [
    "cdr_custom.conf",
    "cdr_manager.conf",
    "cdr_sqlite3_custom.conf",
    "cel_custom.conf",
    "cli.conf",
    "cli_aliases.conf",
    "extensions.conf",
    "features.conf",
    "func_odbc.conf",
    "geolocation.conf",
    "minivm.conf",
    "phoneprov.conf",
    "say.conf",
];

/// Single options of the other files. A channel variable or an application's argument counts too, since the dialplan can give it to `EVAL` or `Exec`.
const EXPANDED_OPTIONS: [&str; 19] = [
    "appdata",
    "basedn",
    "channelvars",
    "client_uri_pattern",
    "contact_pattern",
    "emailbody",
    "emailsubject",
    "endpoint/set_var",
    "exec_after_rotate",
    "fromstring",
    "hint_application",
    "membergosub",
    "pagerbody",
    "pagerfromstring",
    "pagersubject",
    "record_command",
    "server_uri_pattern",
    "set_var",
    "setvar",
];

/// A line whose `ENV()` stays text.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UnexpandedEnv {
    pub(crate) file: String,
    /// From 1.
    pub(crate) line: usize,
    option: Text,
    /// Never shown: a part of it may be a password.
    pub(crate) value: Text,
}

impl UnexpandedEnv {
    /// The fault and its cure, without the place.
    pub(crate) fn message(&self) -> String {
        format!(
            "Asterisk does not expand ENV() here, so that text itself would be the value of {}: write $(PBXHA_NAME), and put the value into a file NAME, on Kubernetes a key of a Secret in asterisk.config.secrets",
            raw_text::to_lossy(&self.option)
        )
    }
}

/// Each such line once, by file and line.
pub(crate) fn find(files: &Files) -> BTreeSet<UnexpandedEnv> {
    // Reading every file with its includes takes long for a large configuration, and most have `ENV(` only in comments.
    if !files.values().any(|text| has_env_in_a_value(text)) {
        return BTreeSet::new();
    }
    let roots = MODULE_CONFIG_FILES.iter().chain(&OTHER_FILES);
    let roots = roots.filter(|root| !EXPANDED_FILES.contains(root));
    roots.flat_map(|root| find_below(files, root)).collect()
}

fn has_env_in_a_value(text: &[u8]) -> bool {
    memmem::find(text, b"ENV(").is_some()
        && parser::parse(text).iter().any(
            |line| matches!(&line.statement, Statement::Variable { value, .. } if has_env(value)),
        )
}

/// Without its braces it is text too.
fn has_env(value: &str) -> bool {
    value.contains("${ENV(") || value.trim_start_matches('$').starts_with("ENV(")
}

fn find_below(files: &Files, root: &str) -> Vec<UnexpandedEnv> {
    let tree = Tree::load(files, root, OnUnresolved::Ignore).unwrap_or_default();
    let found = tree.locations.iter().filter_map(|location| {
        let line = &tree.lines.get(&*location.file)?[location.line];
        let Statement::Variable { name, value, .. } = &line.statement else {
            return None;
        };
        let section = &tree.sections[location.section?].name;
        has_env(literal_part(root, section, name, value)).then(|| UnexpandedEnv {
            file: location.file.to_string(),
            line: location.line + 1,
            option: name.clone(),
            value: value.clone(),
        })
    });
    found.collect()
}

/// The part of a value that Asterisk takes as it is written.
fn literal_part<'a>(root: &str, section: &str, option: &str, value: &'a str) -> &'a str {
    let is_expanded = |known: &&str| known.eq_ignore_ascii_case(option);
    match root {
        _ if EXPANDED_OPTIONS.iter().any(is_expanded) => "",
        "dundi.conf" if section.eq_ignore_ascii_case("mappings") => "",
        // A mailbox has its own options, such as `emailsubject`, after its PIN, name and two addresses.
        "voicemail.conf" => {
            let options = value.match_indices(',').nth(3);
            options.map_or(value, |(at, _)| &value[..at])
        }
        _ => value,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `@` in a text stands for the function.
    fn places(files: &[(&str, &str)]) -> Vec<String> {
        let files = files
            .iter()
            .map(|(name, text)| ((*name).into(), text.replace('@', "${ENV(PW)}").into()));
        let found = find(&files.collect()).into_iter();
        found.map(|it| format!("{}:{}", it.file, it.line)).collect()
    }

    #[test]
    fn a_value_that_stays_text_is_found_in_any_file_and_what_it_includes() {
        for (name, statement) in [
            ("pjsip.conf", "password = @"),
            ("pjsip.conf", "password = ENV(PW)"),
            ("pjsip.conf", "password = $ENV(PW)"),
            ("pjsip.conf", "password += -@"),
            ("pjsip_wizard.conf", "inbound_auth/password = @"),
            ("sip.conf", "register => office:@:office"),
            ("iax.conf", "secret = @"),
            ("manager.conf", "secret = @"),
            ("ari.conf", "password = @"),
            ("res_odbc.conf", "password => @"),
            ("confbridge.conf", "pin = @"),
            ("dundi.conf", "inkey = @"),
            ("voicemail.conf", "100 => @,Ann,,,attach=yes"),
        ] {
            let found = places(&[(name, "[a](!)\n#include part\n"), ("part", statement)]);
            assert_eq!(found, ["part:1"], "{name}: {statement}");
        }
    }

    #[test]
    fn what_asterisk_expands_or_does_not_read_is_left_alone() {
        let files = [
            ("extensions.conf", "[globals]\nPW=@\n#include more.conf\n"),
            ("more.conf", "[a]\nexten => 1,1,Authenticate(@)\n"),
            ("extensions.ael", "[a]\nPW=@;\n"),
            ("func_odbc.conf", "[A]\nreadsql=select '@'\n"),
            ("cdr_custom.conf", "[mappings]\na.csv => @\n"),
            ("dundi.conf", "[mappings]\na => b,0,IAX2,a:@\n"),
            ("logger.conf", "[general]\nexec_after_rotate=mv a @\n"),
            ("pjsip_wizard.conf", "[a]\nserver_uri_pattern=sip:@\n"),
            ("pjsip.conf", "[a]\n;password=@\nset_var=A=@ ; @\n"),
            ("manager.conf", "[general]\nchannelvars=ENV(SITE)\n"),
            ("confbridge.conf", "[a]\nrecord_command=mv a @\n"),
            ("unused.conf", "[a]\npassword=@\n"),
            (
                "voicemail.conf",
                "[general]\nEmailBody=@\n[a]\n100 => 1,Ann,,,emailsubject=@\n",
            ),
        ];
        assert_eq!(places(&files), [""; 0]);
    }
}
