//! The programs, sounds, music classes and certificates that a configuration calls for, and where Asterisk looks for each. Pure.
//!
//! Only what is certain counts: no name with a variable in it, and nothing that the dialplan records itself. `local_files/` looks whether they exist.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pbx_syntax::arguments::argument;

use crate::checks::applications;
use crate::reading::extconfig::RealtimeMappings;
use crate::reading::parser::Statement;
use crate::reading::sources::{self, Files};
use crate::reading::tree::{OnUnresolved, Tree};
use crate::store::snapshot::{ACTIVE, Snapshot};

const SENDMAIL: &str = "/usr/sbin/sendmail";
const GUI_DIALPLAN: [&str; 2] = ["extensions.conf", "extensions_additional.conf"];
/// `astdatadir` of Debian's build, and of one from source.
const DATA_DIRS: [&str; 2] = ["/usr/share/asterisk", "/var/lib/asterisk"];
const PATH: [&str; 6] = [
    "/usr/local/sbin",
    "/usr/local/bin",
    "/usr/sbin",
    "/usr/bin",
    "/sbin",
    "/bin",
];
/// Words of the shell that are no programs.
const BUILT_IN: [&str; 14] = [
    "case", "cd", "command", "eval", "exec", "exit", "export", "for", "if", "kill", "set",
    "source", "umask", "while",
];
const CERTIFICATE_OPTIONS: [&str; 6] = [
    "ca_list_file",
    "cert_file",
    "dtls_ca_file",
    "dtls_cert_file",
    "dtls_private_key",
    "priv_key_file",
];

/// What Asterisk's files can call for by name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// The program that sends voicemail by mail.
    MailProgram,
    /// Any other program that Asterisk starts.
    Program,
    /// An AGI script.
    Agi,
    /// A certificate or its key.
    Certificate,
    /// A class of music on hold.
    MusicClass,
    /// A prompt.
    Sound,
}

/// Something that is called for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Need {
    /// What it is.
    pub kind: Kind,
    /// As the file writes it.
    pub name: String,
}

/// All that a configuration calls for, and the folders in which Asterisk looks for it.
#[derive(Debug, Default)]
pub struct NamedFiles {
    /// Each with the first file and line that names it.
    pub needs: BTreeMap<Need, String>,
    /// By class, the folder of its files; none if it plays something else.
    pub music: BTreeMap<String, Option<String>>,
    /// The files that logger.conf has in Asterisk's log folder.
    pub logs: Vec<String>,
    /// `astdatadir`, which has the sounds.
    pub data_dir: String,
    /// `astagidir`.
    pub agi_dir: String,
}

impl NamedFiles {
    /// `exists`: whether Asterisk's file system has a path. Blocks.
    pub fn read(snapshot: &Snapshot, exists: impl Fn(&str) -> bool) -> Self {
        let files = sources::read_dir(&snapshot.path.join(ACTIVE));
        files.map_or_default(|files| Self::of(&files, exists))
    }

    fn of(files: &Files, exists: impl Fn(&str) -> bool) -> Self {
        let mappings = RealtimeMappings::read(files).ok();
        let is_in_database = |name| {
            mappings
                .as_ref()
                .is_some_and(|it| it.mapping_for(name).is_some())
        };
        let load = |name| {
            let tree = Tree::load(files, name, OnUnresolved::Ignore).ok();
            tree.filter(|_| !is_in_database(name)).unwrap_or_default()
        };
        let mut named = Self::default();
        named.read_directories(&load("asterisk.conf"), exists);
        named.read_music(&load("musiconhold.conf"));
        named.read_dialplan(&load("extensions.conf"));
        named.read_voicemail(&load("voicemail.conf"));
        for file in ["pjsip.conf", "queues.conf"] {
            for (place, option, value) in options(&load(file)) {
                if CERTIFICATE_OPTIONS.contains(&&*option) && value.starts_with('/') {
                    named.add(Kind::Certificate, value, &place);
                } else if ["moh_suggest", "musicclass", "musiconhold"].contains(&&*option) {
                    named.add(Kind::MusicClass, value, &place);
                }
            }
        }
        if is_in_database("musiconhold") || is_in_database("musiconhold.conf") {
            named.needs.retain(|need, _| need.kind != Kind::MusicClass);
        }
        let logger = load("logger.conf");
        let channels = logger
            .section("logfiles")
            .into_iter()
            .flat_map(|it| &it.variables);
        let paths = channels.map(|(name, _)| name.trim_start_matches("/var/log/asterisk/"));
        let is_file =
            |name: &&str| !name.contains('/') && *name != "console" && !name.starts_with("syslog");
        named.logs = paths.filter(is_file).map(str::to_owned).collect();
        named
    }

    /// The paths at one of which a program or a certificate must be.
    pub fn paths_of(&self, need: &Need) -> Vec<String> {
        let below = |folder: &str| format!("{folder}/{}", need.name);
        match need.kind {
            _ if need.name.starts_with('/') => vec![need.name.clone()],
            Kind::Agi => vec![below(&self.agi_dir)],
            _ => PATH.map(below).into(),
        }
    }

    fn add(&mut self, kind: Kind, name: &str, place: &str) {
        let name = name.trim();
        let is_certain = !name.is_empty()
            && !name.contains(['$', ':', '=', '(', '{', '"', '\'', ';', '<', '>', '|']);
        let is_word = match kind {
            Kind::Program => BUILT_IN.contains(&name) || name.starts_with(['.', '[', '!']),
            // FreePBX's names for silence, and for the class that the call has.
            Kind::MusicClass => ["none", "inherit"].contains(&name),
            // Usually made by the step before.
            Kind::Sound => ["/tmp/", "/var/tmp/", "/var/spool/"]
                .iter()
                .any(|it| name.starts_with(it)),
            _ => false,
        };
        if is_certain && !is_word {
            let name = name.to_owned();
            self.needs
                .entry(Need { kind, name })
                .or_insert_with(|| place.to_owned());
        }
    }

    fn read_directories(&mut self, tree: &Tree, exists: impl Fn(&str) -> bool) {
        let sections = || tree.sections.iter().filter(|it| !it.is_template);
        let value = |name| sections().flat_map(|it| it.values(name)).last();
        // Asterisk does not start without its documentation.
        let is_built_in = |folder: &&str| exists(&format!("{folder}/documentation"));
        let built_in = DATA_DIRS
            .into_iter()
            .find(is_built_in)
            .unwrap_or(DATA_DIRS[1]);
        value("astdatadir")
            .unwrap_or(built_in)
            .clone_into(&mut self.data_dir);
        self.agi_dir =
            value("astagidir").map_or_else(|| format!("{built_in}/agi-bin"), str::to_owned);
    }

    fn read_music(&mut self, tree: &Tree) {
        for class in tree.sections.iter().filter(|it| !it.is_template) {
            let directory = class.values("directory").last();
            let directory = directory.filter(|_| class.values("mode").last() == Some("files"));
            let folder = directory.map(|it| {
                Path::new(&self.data_dir)
                    .join(it)
                    .to_string_lossy()
                    .into_owned()
            });
            self.music.insert(class.name.to_ascii_lowercase(), folder);
        }
    }

    fn read_dialplan(&mut self, tree: &Tree) {
        // The dialplan of FreePBX and Issabel names prompts for every language and feature, of which no package has all. The owner's own are in `custom`.
        let is_of_gui = tree.lines.contains_key(GUI_DIALPLAN[1]);
        let is_generated = |place: &str| {
            is_of_gui
                && place
                    .rsplit_once(':')
                    .is_some_and(|(file, _)| GUI_DIALPLAN.contains(&file))
        };
        let mut recorded = BTreeSet::new();
        for (place, statement) in statements(tree) {
            let Some((application, data)) =
                applications::call(statement).and_then(|it| it.split_once('('))
            else {
                continue;
            };
            let data = data.trim_end().strip_suffix(')').unwrap_or(data);
            let first = argument(data, 0);
            match &*application.to_ascii_lowercase() {
                "agi" | "eagi" => self.add(Kind::Agi, &first, &place),
                "system" | "trysystem" => self.add(Kind::Program, first_word(data), &place),
                "playback" if argument(data, 1).contains("say") => {}
                "playback" | "background" | "controlplayback" => {
                    let sounds = first
                        .split('&')
                        .filter(|it| !is_generated(&place) || it.contains("custom/"));
                    sounds.for_each(|sound| self.add(Kind::Sound, sound, &place));
                }
                "musiconhold" | "startmusiconhold" => {
                    self.add(
                        Kind::MusicClass,
                        if first.is_empty() { "default" } else { &first },
                        &place,
                    );
                }
                "set" => {
                    let class = data.strip_prefix("CHANNEL(musicclass)=");
                    self.add(Kind::MusicClass, class.unwrap_or_default(), &place);
                }
                "record" => drop(
                    recorded.insert(first.rsplit_once('.').map_or(&*first, |it| it.0).to_owned()),
                ),
                _ => {}
            }
        }
        self.needs
            .retain(|need, _| need.kind != Kind::Sound || !recorded.contains(&need.name));
    }

    fn read_voicemail(&mut self, tree: &Tree) {
        let (mut mail_program, mut with_address) = (SENDMAIL, None);
        for (place, option, value) in options(tree) {
            match &*option {
                "mailcmd" => mail_program = first_word(value),
                "externnotify" | "externpassnotify" | "externpasscheck" => {
                    self.add(Kind::Program, first_word(value), &place);
                }
                // A mailbox: PIN, name, address, pager.
                _ if value.split(',').skip(2).take(2).any(|it| it.contains('@')) => {
                    with_address.get_or_insert(place);
                }
                _ => {}
            }
        }
        if let Some(place) = with_address {
            self.add(Kind::MailProgram, mail_program, &place);
        }
    }
}

fn first_word(command: &str) -> &str {
    command.split_whitespace().next().unwrap_or_default()
}

/// Each with its file and line.
fn statements(tree: &Tree) -> impl Iterator<Item = (String, &Statement)> {
    tree.locations.iter().map(|location| {
        let line = &tree.lines[&*location.file][location.line];
        (
            format!("{}:{}", location.file, location.line + 1),
            &line.statement,
        )
    })
}

/// File and line, the name in lower case, and the value.
fn options(tree: &Tree) -> impl Iterator<Item = (String, String, &str)> {
    statements(tree).filter_map(|(place, statement)| match statement {
        Statement::Variable { name, value, .. } => {
            Some((place, name.to_ascii_lowercase(), &**value))
        }
        _ => None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_certain_names_count_each_with_its_first_line() {
        let dialplan = "[a]\nexten => 1,1,Playback(hello&${X}&own,skip)\n same => n,Record(own.wav)\n same => n,AGI(agi://h/x)\n\
                        same => n,AGI(look.py,1)\n same => n,System(cd /tmp && ls)\n same => n,System(curl -s x)\n\
                        same => n,MusicOnHold()\n same => n,Background(hello)\n same => n,Set(CHANNEL(musicclass)=jazz)\n";
        let files = [
            ("extensions.conf", dialplan),
            (
                "voicemail.conf",
                "[general]\nserveremail=a@b\n[c]\n1 => 1,A\n2 => 2,B,b@c\n",
            ),
            ("pjsip.conf", "[t]\ncert_file=/keys/a.pem\n"),
            (
                "logger.conf",
                "[logfiles]\nconsole => error\nfull => *\n/elsewhere/x => *\n",
            ),
        ];
        let named = NamedFiles::of(
            &files.map(|(name, text)| (name.into(), text.into())).into(),
            |_| true,
        );
        let found = named
            .needs
            .iter()
            .map(|(need, place)| format!("{place} {}", need.name));
        assert_eq!(
            found.collect::<Vec<_>>(),
            [
                "voicemail.conf:5 /usr/sbin/sendmail",
                "extensions.conf:7 curl",
                "extensions.conf:5 look.py",
                "pjsip.conf:2 /keys/a.pem",
                "extensions.conf:8 default",
                "extensions.conf:10 jazz",
                "extensions.conf:2 hello",
            ]
        );
        assert_eq!(named.logs, ["full"]);
    }
}
