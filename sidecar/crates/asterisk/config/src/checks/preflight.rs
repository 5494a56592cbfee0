//! Checks the user's files without an Asterisk, for `pbxctl check -f`: builds the snapshot as a sidecar would, and adds the errors that a trial
//! would find and that need no module to be seen.

use std::collections::{BTreeMap, BTreeSet};

use pbx_crds::error_chain::chain;
use pbx_crds::node_values::PlaceholderError;
use pbx_crds::sidecar_config::FencedPorts;

use crate::checks::invalid_files::{self, MODULE_CONFIG_FILES};
use crate::reading::sources::Sources;
use crate::reading::tree::{OnUnresolved, Tree};
use crate::{
    BuildInputs, ConfigError, build, checks::load_errors, overlays::adoption,
    overlays::path_rewrite, overlays::placeholders, overlays::sample_filter, reading::parser,
};

/// Which Asterisk will read the files is not known here.
const ONLY_CHAN_SIP: &str = "pjsip.conf has no transport, and sip.conf needs chan_sip, which Asterisk has only up to release 20, and whose calls are not recovered: for a later Asterisk, write its phones into pjsip.conf (contrib/scripts/sip_to_pjsip in Asterisk's source does that)";

/// The files that Asterisk reads beside [`MODULE_CONFIG_FILES`].
const OTHER_FILES: [&str; 6] = [
    "asterisk.conf",
    "cel_sqlite3_custom.conf",
    "extconfig.conf",
    "modules.conf",
    "pjsip.conf",
    "sorcery.conf",
];

/// Asterisk's samples for its test modules and scripts, and one to copy from. A stock folder has them, so they are no misspelt names.
const UNREAD_SAMPLES: [&str; 6] = [
    "app_skel.conf",
    "ast_debug_tools.conf",
    "config_test.conf",
    "dbsep.conf",
    "extensions_minivm.conf",
    "test_sorcery.conf",
];

/// What is wrong with a configuration. Each message begins with the file and, where one is at fault, the line.
#[derive(Debug, Default)]
pub struct Preflight {
    /// A sidecar would refuse a change that brings one of these.
    pub errors: Vec<String>,
    /// Parts that would have no effect.
    pub warnings: Vec<String>,
}

/// Writes into `inputs.out_dir`, which must be a scratch folder. `fenced` are the fenced ports, where no address floats.
pub fn preflight(inputs: &BuildInputs, fenced: Option<&[FencedPorts]>) -> Preflight {
    let mut found = Preflight::default();
    match build(inputs) {
        Ok(snapshot) => {
            let unfenced = fenced.and_then(|fenced| snapshot.unfenced_ports(fenced, true));
            found
                .errors
                .extend(snapshot.invalid_files.into_iter().map(|file| file.why));
            found.warnings = snapshot.warnings;
            let lack = snapshot.listeners.lack(None);
            found
                .warnings
                .extend(lack.map(|why| format!("pjsip.conf: phones would get no answer: {why}")));
            if snapshot.trunks.has_chan_sip && snapshot.transports.is_empty() {
                found.warnings.push(ONLY_CHAN_SIP.into());
            }
            found
                .warnings
                .extend(unfenced.map(|problem| problem.message));
        }
        Err(error) => found.errors.push(chain(&error)),
    }
    // A build stops at its first error, and an administrator wants to see all.
    if let Ok(mut sources) = inputs.sources() {
        let failures = placeholders::replace(&mut sources, &inputs.values).failures;
        let failures = failures.into_iter().map(ConfigError::from);
        found.errors.extend(failures.map(|error| error.to_string()));
        path_rewrite::rewrite_paths(&mut sources, &inputs.out_dir);
        sample_filter::remove(&mut sources);
        adoption::adopt(&mut sources.files);
        add_file_errors(&sources, &mut found);
        let mask = crate::overlays::secret_values::Mask::of(&sources.files);
        for text in found.errors.iter_mut().chain(&mut found.warnings) {
            *text = mask.apply(std::mem::take(text));
        }
    }
    let mut seen = BTreeSet::new();
    found.errors.retain(|error| seen.insert(error.clone()));
    found
        .warnings
        .retain(|warning| seen.insert(warning.clone()));
    found
}

/// For a check that does not know the node: gives each missing value its own placeholder as its text, which the checks of registrations and includes pass over.
/// Returns the names, each with its first place.
pub fn assume_values(inputs: &mut BuildInputs) -> Vec<(String, String)> {
    let Ok(mut sources) = inputs.sources() else {
        return Vec::new();
    };
    let mut assumed = Vec::new();
    for failure in placeholders::replace(&mut sources, &inputs.values).failures {
        if let PlaceholderError::Unknown { name, .. } = failure.cause
            && name.starts_with(|first: char| first.is_ascii_uppercase())
            && name == name.to_ascii_uppercase()
            && inputs
                .values
                .insert(name.clone(), format!("$(PBXHA_{name})"))
                .is_none()
        {
            assumed.push((name, format!("{}:{}", failure.file, failure.line)));
        }
    }
    assumed
}

fn add_file_errors(sources: &Sources, found: &mut Preflight) {
    let files = &sources.files;
    found.errors.extend(
        invalid_files::invalid(files)
            .into_iter()
            .map(|file| file.why),
    );
    let is_root = |name: &str| {
        MODULE_CONFIG_FILES.contains(&name)
            || OTHER_FILES.contains(&name)
            || sample_filter::is_optional(name)
    };
    let mut read = BTreeMap::new();
    let mut is_complete = true;
    for root in files
        .keys()
        .filter(|name| is_root(name) && name.contains(".conf"))
    {
        if let Ok(tree) = Tree::load(files, root, OnUnresolved::Ignore) {
            read.extend(tree.lines);
        } else {
            read.insert(root.clone(), parser::parse(&files[root]).into());
            is_complete = false;
        }
    }
    for name in sources
        .user_files
        .iter()
        .filter(|name| files.contains_key(*name))
    {
        if let Some(lines) = read.get(name) {
            let skipped = parser::skipped_lines(&files[name], lines).into_iter();
            found
                .errors
                .extend(skipped.map(|(line, why)| format!("{name}:{line}: {why}")));
        } else if is_complete
            && name.to_ascii_lowercase().contains(".conf")
            && !UNREAD_SAMPLES.contains(&&**name)
            && (parser::parse(&files[name]).iter())
                .any(|it| !matches!(it.statement, parser::Statement::Empty))
        {
            found.warnings.push(format!(
                "{name}: none of Asterisk's own modules reads a file of this name, and no file includes it: correct its name, or #include it"
            ));
        }
    }
    found.errors.extend(
        load_errors::unlogged_errors(files)
            .iter()
            .map(ToString::to_string),
    );
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use crate::Trunks;

    fn preflight_of(files: &[(&str, &str)]) -> Preflight {
        let folder = tempfile::tempdir().unwrap();
        let [defaults_dir, user_dir, out_dir] =
            ["defaults", "user", "out"].map(|name| folder.path().join(name));
        for dir in [&defaults_dir, &user_dir, &out_dir] {
            fs::create_dir(dir).unwrap();
        }
        for (name, text) in files {
            fs::write(user_dir.join(name), text).unwrap();
        }
        let mut inputs = BuildInputs {
            defaults_dir,
            user_dirs: vec![user_dir],
            managed: None,
            out_dir,
            trunks: Trunks::ActiveOnly,
            quick_registration: true,
            doors: crate::Doors::default(),
            recovers_calls: false,
            has_hub_users: false,
            has_voicemail_folder: true,
            is_in_pod: false,
            vips: Vec::new(),
            values: BTreeMap::new(),
            own_address: None,
        };
        assume_values(&mut inputs);
        preflight(&inputs, None)
    }

    fn places(messages: &[String]) -> Vec<&str> {
        messages
            .iter()
            .map(|message| message.split(": ").next().unwrap())
            .collect()
    }

    #[test]
    fn files_saved_on_windows_have_no_problem() {
        let found = preflight_of(&[
            (
                "pjsip.conf",
                "\u{feff}[udp]\r\ntype=transport\r\n\r\n;-- a\r\nb --;\r\n#include /etc/asterisk/phones.conf\r\n",
            ),
            ("phones.conf", "\u{feff}[100] ; Zoë\r\ntype=endpoint"),
        ]);
        assert!(
            found.errors.is_empty() && found.warnings.is_empty(),
            "{found:?}"
        );
    }

    #[test]
    fn the_errors_of_all_files_are_named_once_with_their_lines() {
        let found = preflight_of(&[
            ("pjsip.conf", "[udp]\ntype=transport\n[100\n"),
            ("queues.conf", "[a](b)\n"),
            (
                "extensions.conf",
                "[a]\nexten 1,1,Answer\n# a comment\n#include part.conf\n",
            ),
            ("part.conf", "\n;-- open\n\n"),
        ]);
        let expected = [
            "pjsip.conf:3",
            "queues.conf:1",
            "extensions.conf:2",
            "extensions.conf:3",
            "part.conf:2",
        ];
        assert_eq!(places(&found.errors), expected, "{found:?}");
    }

    #[test]
    fn a_password_from_the_environment_is_an_error_outside_the_dialplan() {
        let found = preflight_of(&[
            ("pjsip.conf", "#include /etc/asterisk/phones.conf\n"),
            ("phones.conf", "[100]\ntype=auth\npassword=${ENV(PW)}\n"),
            ("extensions.conf", "[globals]\nPW=${ENV(PW)}\n"),
        ]);
        assert_eq!(places(&found.errors), ["phones.conf:3"], "{found:?}");
    }

    #[test]
    fn an_assumed_value_causes_no_error() {
        let pjsip = "[a]\ntype=registration\nserver_uri=$(PBXHA_URI)\nclient_uri=$(PBXHA_URI)\nexpiration=$(PBXHA_TIME)\n\
                     #include $(PBXHA_SITE).conf\n";
        assert_eq!(preflight_of(&[("pjsip.conf", pjsip)]).errors, [""; 0]);
        let found = preflight_of(&[("pjsip.conf", "[a]\ncontext=$(PBXHA_lower)\n")]);
        assert_eq!(places(&found.errors), ["pjsip.conf:2"], "{found:?}");
    }

    #[test]
    fn a_misspelt_name_or_type_is_named() {
        let found = preflight_of(&[
            ("extension.conf", "[a]\n"),
            ("app_skel.conf", "[general]\n"),
            (
                "pjsip.conf",
                "[a]\ntype=Endpoint\n[b]\ntype=endpiont\n[udp]\ntype=transport\nbind=0.0.0.0\n",
            ),
        ]);
        assert_eq!(places(&found.warnings), ["pjsip.conf:1", "extension.conf"]);
        assert_eq!(places(&found.errors), ["pjsip.conf:3"]);
    }
}
