//! Finds, in Asterisk's log, the messages that say that it skipped or replaced a part of a file while it loaded it, and the line at fault. Pure.
//!
//! Only listed messages count. Others depend on the moment or the machine (a name that does not resolve, a port in use, a database that is down),
//! or are advice (a deprecated option, the pattern `_.`). An `include` of a context that does not exist is no error either: generated dialplans
//! have many, and a module may add the context later.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::path::Path;

use pbx_syntax::raw_text;

use crate::checks::ignored_settings::unlogged_error;
use crate::checks::unexpanded_env;
use crate::overlays::secret_values::Mask;
use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Outline};

/// Limit of a message in the status.
const MESSAGE_CHARS: usize = 200;

/// A source file of Asterisk 18 to 23; the file that it reads, for messages that name none; and a part of each message.
#[rustfmt::skip]
const MESSAGES: [(&str, &str, &[&str]); 19] = [
    ("config.c", "", &[
        "parse error: ", "Category addition requested", "Inheritance requested, but category", "Unknown directive '#", "' needs an argument (",
        "Invalid escape in line", "No variable name in line", "No '=' (equal sign)", " too long, skipping", "Maximum nest limit",
        "Unterminated comment", "was listed as a #include but", "Maximum Include level", "ignored due to wrong format",
    ]),
    ("config_options.c", "", &[
        "Could not find option suitable", "Error parsing ", "Could not find config type for category", "Required match field",
    ]),
    ("res_sorcery_config.c", "", &["Could not create an object of type", "configuration contains "]),
    ("pbx_config.c", "extensions.conf", &[
        "No previous pattern", "Label missing trailing", "priority on the first entry", "Invalid priority", "No closing parenthesis",
        "Unable to register extension", "Unable to include ", "Failed to include ", "Unknown directive",
    ]),
    ("pbx.c", "extensions.conf", &["' already in use at ", "Empty character set", "Expanded character set too large", "add exten '' to"]),
    ("pbx_timing.c", "extensions.conf", &["Invalid ", "isn't a valid "]),
    ("res_pjsip_config_wizard.c", "pjsip_wizard.conf", &["must have 'remote_hosts'"]),
    ("app_queue.c", "queues.conf", &["Unknown keyword in queue", "isn't a valid ", " has an invalid "]),
    ("app_queue.c", "queuerules.conf", &["penaltychange rule at line", "how to handle rule type"]),
    ("app_voicemail.c", "voicemail.conf", &[
        "Invalid timezone definition", "Invalid number of messages per", "Invalid number of deleted", "Invalid min", "Invalid max",
        "Invalid skipms", "Invalid DTMF key", "Invalid password detected", "Ignoring duplicated mailbox", "for the pollfreq option",
    ]),
    ("app_followme.c", "followme.conf", &["Unknown keyword in profile"]),
    ("app_amd.c", "amd.conf", &["Unknown keyword"]),
    ("app_sla.c", "sla.conf", &["Invalid option '"]),
    ("res_musiconhold.c", "musiconhold.conf", &["Unknown option '", "Unknown format '", "' is invalid.  Setting", "' already exists"]),
    ("features_config.c", "features.conf", &["Invalid applicationmap syntax", "Invalid 'activate_on'"]),
    ("chan_iax2.c", "iax.conf", &[
        "Format for registration is", "is not a valid port number", "Qualification ", "must be set to a valid ", "Invalid AMA Flags",
    ]),
    ("res_rtp_asterisk.c", "rtp.conf", &["Unreasonable values for RTP"]),
    ("manager.c", "manager.conf", &["Invalid ACL '", "Invalid writetimeout value"]),
    ("http.c", "http.conf", &[" of http.conf"]),
];

/// Objects that Asterisk also drops for a name that does not resolve, or an address that the node lacks. A wrong option of theirs has a message
/// of its own.
const NETWORK_OBJECTS: [&str; 2] = ["of type 'identify' with id", "of type 'transport' with id"];

/// Options that Asterisk no longer has, and that generators of queues.conf still write. The queue works without them.
const REMOVED_QUEUE_OPTIONS: [&str; 5] = [
    "eventmemberstatus",
    "eventwhencalled",
    "keepstats",
    "monitor-join",
    "monitor-type",
];

/// Something that Asterisk did not take as it was written.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LoadError {
    /// The file's name among the user's files, if it is known.
    pub file: Option<String>,
    /// From 1.
    line: Option<usize>,
    /// Asterisk's words, without the place.
    message: String,
    /// That line without its comment. It tells errors apart whose lines have shifted, and is never shown: it may hold a password.
    statement: String,
}

impl fmt::Display for LoadError {
    fn fmt(&self, to: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.file, self.line) {
            (Some(file), Some(line)) => write!(to, "{file}:{line}: ")?,
            (Some(file), None) => write!(to, "{file}: ")?,
            (None, Some(line)) => {
                write!(to, "line {line} of a file that Asterisk does not name: ")?;
            }
            (None, None) => {}
        }
        write!(to, "{:.MESSAGE_CHARS$}", self.message)
    }
}

/// The errors of `now` that `before` lacks, wherever their lines are now.
pub fn new_errors<'a>(before: &[LoadError], now: &'a [LoadError]) -> Vec<&'a LoadError> {
    let identity = |it: &LoadError| (it.file.clone(), it.message.clone(), it.statement.clone());
    let mut known = BTreeMap::<_, usize>::new();
    for error in before {
        *known.entry(identity(error)).or_default() += 1;
    }
    let is_new = |error: &&LoadError| {
        let count = known.get_mut(&identity(error)).filter(|count| **count > 0);
        count.map(|count| *count -= 1).is_none()
    };
    now.iter().filter(is_new).collect()
}

/// The errors in `log`, each once and in Asterisk's order. Asterisk has read `files` from `config_dir`.
pub(crate) fn find(log: &str, files: &Files, config_dir: &Path) -> Vec<LoadError> {
    let folder = format!("{}/", config_dir.display());
    let mut locator = Locator {
        files,
        lines: BTreeMap::new(),
        trees: BTreeMap::new(),
    };
    let mut seen = BTreeSet::new();
    let listed = log.lines().filter_map(listed_message);
    let distinct = listed.filter(|found| seen.insert(*found));
    let located =
        distinct.map(|(root, message)| locator.locate(root, &message.replace(&folder, "")));
    located.chain(unlogged_errors(files)).collect()
}

/// Asterisk's source file and the text of a warning or error that belongs to no call.
pub fn source_and_message(line: &str) -> Option<(&str, &str)> {
    let levels = ["] WARNING[", "] ERROR["].into_iter();
    let start = levels
        .filter_map(|it| Some(line.find(it)? + it.len()))
        .min()?;
    let rest = line[start..].trim_start_matches(|char: char| char.is_ascii_digit());
    rest.strip_prefix("] ")?.split_once(": ")
}

pub(crate) fn unlogged_errors(files: &Files) -> Vec<LoadError> {
    let tree = Outline::load(files, "pjsip.conf", OnUnresolved::Ignore).unwrap_or_default();
    let mask = Mask::of(files);
    let sections = tree.sections.iter().zip(&tree.headers);
    let errors = sections.filter_map(|(section, (file, line))| {
        Some(LoadError {
            message: mask.apply(unlogged_error(section)?),
            file: Some(file.to_string()),
            line: Some(*line),
            statement: String::new(),
        })
    });
    let unexpanded = unexpanded_env::find(files).into_iter().map(|it| LoadError {
        message: it.message(),
        file: Some(it.file),
        line: Some(it.line),
        statement: it.value.to_string(),
    });
    errors.chain(unexpanded).collect()
}

/// The default file and the message of a line such as `[Jan  1 10:00:00] WARNING[7] pbx.c: text`. A line of a call has its ID after the thread's.
fn listed_message(line: &str) -> Option<(&'static str, &str)> {
    let (source, message) = source_and_message(line)?;
    let is_listed = |(of, _, parts): &&(&str, &str, &[&str])| {
        *of == source && parts.iter().any(|part| message.contains(part))
    };
    let (_, file, _) = MESSAGES.iter().find(is_listed)?;
    let is_of_network = NETWORK_OBJECTS.iter().any(|part| message.contains(part));
    let is_removed = |option: &&str| message.contains(&format!(": {option} at line "));
    let is_removed = *file == "queues.conf" && REMOVED_QUEUE_OPTIONS.iter().any(is_removed);
    (!is_of_network && !is_removed).then_some((file, message))
}

/// Splits each file at most once, however many errors it has.
struct Locator<'a> {
    files: &'a Files,
    lines: BTreeMap<String, Vec<&'a [u8]>>,
    trees: BTreeMap<String, Outline>,
}

impl Locator<'_> {
    fn locate(&mut self, root: &str, message: &str) -> LoadError {
        let (line, message) = split_line_number(message);
        let (named, message) = self.split_file(line.is_some(), &message);
        let file = named.or_else(|| (!root.is_empty()).then(|| root.to_owned()));
        let file = file.or_else(|| self.file_with_option(line?, &message));
        let (file, line) = match self.section_of(file.as_deref(), &message) {
            Some((file, line)) => (Some(file), Some(line)),
            None => (file, line),
        };
        let statement = file.as_ref().zip(line);
        let statement = statement.and_then(|(file, line)| self.statement(file, line));
        let message = message.trim_start_matches("==!!== ").replace('\0', "");
        let message = message.trim_end_matches(" -- IGNORING!!!");
        LoadError {
            file,
            line,
            message: message.trim_end_matches(['!', '.', ',', ' ']).to_owned(),
            statement: statement.unwrap_or_default(),
        }
    }

    /// The file that follows the line's number, which is taken out of the message, or one that it quotes.
    fn split_file(&self, has_line: bool, message: &str) -> (Option<String>, String) {
        let Some((before, after)) = message.split_once("\0 of ").filter(|_| has_line) else {
            let mut quoted = message.split('\'').skip(1).step_by(2);
            let file = quoted.find(|name| self.files.contains_key(*name));
            return (file.map(str::to_owned), message.to_owned());
        };
        let names = self.files.keys().filter(|name| after.starts_with(*name));
        let longest = names.max_by_key(|name| name.len());
        let name = longest.map_or_else(
            || after.split(' ').next().unwrap_or_default(),
            String::as_str,
        );
        let file = (!name.is_empty()).then(|| name.to_owned());
        (file, format!("{before}{}", &after[name.len()..]))
    }

    /// Asterisk names no file for an option that comes from a template. This is the only file that sets, at `line`, an option which `message` names.
    fn file_with_option(&mut self, line: usize, message: &str) -> Option<String> {
        let mut files = self.files.keys().filter(|file| {
            let statement = self.statement(file, line).unwrap_or_default();
            statement.split_once('=').is_some_and(|(option, _)| {
                let option = option.trim();
                message.contains(&format!("'{option}'")) || message.contains(&format!(" {option}="))
            })
        });
        files.next().filter(|_| files.next().is_none()).cloned()
    }

    /// The header of the last section that a message of sorcery names by its type and ID.
    fn section_of(&mut self, root: Option<&str>, message: &str) -> Option<(String, usize)> {
        let quoted = |label: &str| message.split_once(label)?.1.split('\'').next();
        let (root, kind) = (root?, quoted("of type '")?);
        let id = quoted("with id '").or_else(|| quoted("duplicate object: '"))?;
        let load = || Outline::load(self.files, root, OnUnresolved::Ignore).unwrap_or_default();
        let tree = self.trees.entry(root.to_owned()).or_insert_with(load);
        let section = tree.sections.iter().rposition(|section| {
            section.is_of_type(kind) && raw_text::to_lossy(&section.name) == id
        })?;
        let (file, line) = &tree.headers[section];
        Some((file.to_string(), *line))
    }

    fn statement(&mut self, file: &str, line: usize) -> Option<String> {
        let text = self.files.get(file)?;
        let split = || text.split(|byte| *byte == b'\n').collect();
        let lines = self.lines.entry(file.to_owned()).or_insert_with(split);
        let mut parts = lines.get(line.checked_sub(1)?)?.split(|byte| *byte == b';');
        Some(String::from_utf8_lossy(parts.next()?.trim_ascii()).into_owned())
    }
}

/// The number in `at line 3` and its like, and the message with a NUL in the place of those words.
fn split_line_number(message: &str) -> (Option<usize>, String) {
    const LEADS: [&str; 7] = [
        " at line ",
        " in line ",
        " on line ",
        ", line ",
        " for line ",
        " at line '",
        "Line ",
    ];
    let found = LEADS.iter().filter_map(|lead| {
        let (before, rest) = message.rsplit_once(lead)?;
        let after = rest.trim_start_matches(|char: char| char.is_ascii_digit());
        let line = rest[..rest.len() - after.len()].parse().ok()?;
        Some((line, before, after.trim_start_matches('\'')))
    });
    // The user's text, which may have such words too, comes before Asterisk's.
    match found.max_by_key(|(_, before, _)| before.len()) {
        Some((line, before, after)) => (Some(line), format!("{before}\0{after}")),
        None => (None, message.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn errors(list: &[(&str, &str)], log: &[&str]) -> Vec<LoadError> {
        let files = list
            .iter()
            .map(|(name, text)| ((*name).into(), (*text).into()));
        let log = log.iter().map(|line| format!("[Jan  1 10:00:00] {line}\n"));
        find(&log.collect::<String>(), &files.collect(), Path::new("/c"))
    }

    #[test]
    fn a_message_is_shown_with_the_users_file_and_line() {
        let files = [
            ("pjsip.conf", "#include d/my phones.conf\n"),
            ("d/my phones.conf", "[1]\ntype=aor\n[1]\ntype=auth\n"),
            ("extensions.conf", ""),
            ("templates.conf", "[phone](!)\nalow = ulaw\n"),
        ];
        for (line, shown) in [
            (
                "ERROR[7] config_options.c: Could not find option suitable for category '1' named 'alow' at line 2 of ",
                "templates.conf:2: Could not find option suitable for category '1' named 'alow'",
            ),
            (
                "WARNING[7] pbx_config.c: ==!!== Unknown directive: extem at line 3 of /c/extensions.conf -- IGNORING!!!",
                "extensions.conf:3: Unknown directive: extem",
            ),
            (
                "WARNING[7] config.c: No '=' (equal sign) in line 2 of /c/d/my phones.conf",
                "d/my phones.conf:2: No '=' (equal sign)",
            ),
            (
                "ERROR[7] res_sorcery_config.c: Could not create an object of type 'auth' with id '1' from configuration file 'pjsip.conf'",
                "d/my phones.conf:3: Could not create an object of type 'auth' with id '1' from configuration file 'pjsip.conf'",
            ),
            (
                "WARNING[7] app_voicemail.c: Invalid timezone definition at line 9",
                "voicemail.conf:9: Invalid timezone definition",
            ),
        ] {
            let found = errors(&files, &[line, line]);
            assert_eq!(
                found.iter().map(ToString::to_string).collect::<Vec<_>>(),
                [shown]
            );
        }
    }

    #[test]
    fn messages_of_the_network_of_calls_and_advice_are_no_errors() {
        let log = [
            "WARNING[7] res_pjsip_endpoint_identifier_ip.c: Identify 'a' provided address 'a.invalid' did not resolve to any address",
            "ERROR[7] res_sorcery_config.c: Could not create an object of type 'identify' with id 'a' from configuration file 'pjsip.conf'",
            "WARNING[7] app_queue.c: Unknown keyword in queue '400': monitor-join at line 3 of queues.conf",
            "WARNING[7][C-00000001] pbx_timing.c: Invalid day 'mox', skipping element",
            "WARNING[7] pbx_config.c: The use of '_.' for an extension is strongly discouraged at line 2 of extensions.conf",
        ];
        assert_eq!(errors(&[], &log), []);
    }

    #[test]
    fn an_unknown_type_and_a_registration_that_asterisk_drops_need_no_line_in_the_log() {
        let pjsip = "[100]\ntype=endpiont\n[good]\ntype=registration\nServer_uri=sip:a\nclient_uri=sip:b@a\n[trunk]\ntype=registration\n[trunk](+)\nretry_intervall=60\n";
        let found = errors(&[("pjsip.conf", pjsip)], &[]);
        let expected = [
            "pjsip.conf:1: Asterisk passes over [100], since it knows no type=endpiont: write endpoint, aor, auth or another type of pjsip.conf",
            "pjsip.conf:7: Asterisk drops the registration [trunk], since it knows no option retry_intervall",
        ];
        assert_eq!(
            found.iter().map(ToString::to_string).collect::<Vec<_>>(),
            expected
        );
    }

    #[test]
    fn a_shifted_error_is_not_new_but_a_second_or_another_one_is() {
        let with = |text: &str, lines: &[usize]| {
            let message = |line| {
                format!(
                    "WARNING[7] pbx_config.c: Unable to register extension at line {line} of extensions.conf"
                )
            };
            let log: Vec<String> = lines.iter().map(message).collect();
            let log: Vec<&str> = log.iter().map(String::as_str).collect();
            errors(&[("extensions.conf", text)], &log)
        };
        let before = with("a\n", &[1]);
        let count = |now: Vec<LoadError>| new_errors(&before, &now).len();
        assert_eq!(count(with("\n a ; moved\r\n", &[2])), 0);
        assert_eq!(count(with("a\na\n", &[1, 2])), 1);
        assert_eq!(count(with("b\n", &[1])), 1);
    }
}
