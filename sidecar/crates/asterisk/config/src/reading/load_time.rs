//! What Asterisk works out once, when it loads its files, from something that is not in them: AstDB, a function, a program or a name server. Pure.
//!
//! The references are `pbx_load_config` in `pbx/pbx_config.c`, and for hints `ast_add_extension2_lockopt` in main/pbx.c.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::ops::Bound;

use pbx_syntax::functions::{has_effect_when_evaluated, needs_privileges};

use crate::error::ConfigError;
use crate::overlays::trunks::WIZARD;
use crate::reading::dialplan::Dialplan;
use crate::reading::dialplan_effects;
use crate::reading::extconfig::RealtimeMappings;
use crate::reading::sources::{self, Files};
use crate::reading::tree::{OnUnresolved, Outline, matches};
use crate::store::snapshot::{ACTIVE, Snapshot};

/// The module that reads extensions.conf.
pub const DIALPLAN_MODULE: &str = "pbx_config.so";
/// The module that resolves the hosts of an `identify`.
pub const IDENTIFY_MODULE: &str = "res_pjsip_endpoint_identifier_ip.so";
/// The files that may come from a program, another folder or a table, and whose reload disturbs nothing on a standby.
const REREADABLE: [(&str, &str); 3] = [
    ("extensions.conf", DIALPLAN_MODULE),
    ("queues.conf", "app_queue.so"),
    ("voicemail.conf", "app_voicemail.so"),
];

/// The other functions whose value follows from AstDB, each with the start of the keys' names. An empty one stands for any key.
const FAMILIES: [(&str, &str); 10] = [
    ("DEVICE_STATE", "/CustomDevstate/"),
    ("DIALGROUP", "/dialgroup/"),
    ("PRESENCE_STATE", "/CustomPresence/"),
    ("QUEUE_MEMBER", "/Queue/"),
    ("QUEUE_MEMBER_LIST", "/Queue/"),
    ("DB_KEYCOUNT", ""),
    ("DB_KEYS", ""),
    ("AST_SORCERY", ""),
    ("GLOBAL", ""),
    ("HINT", ""),
];

/// What it takes to evaluate a text. The dearest is last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Source {
    /// It is the same at each load of these files.
    Files,
    /// Asterisk answers by itself, as from AstDB.
    Asterisk,
    /// Asterisk asks a database or a web server.
    Outside,
    /// The same, or it runs a program, and AMI may not call one of its functions. So only a reload evaluates it.
    Reload,
}

/// A text in which Asterisk substitutes variables and functions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expression {
    /// As the file has it.
    pub text: String,
    /// Where its value comes from.
    pub source: Source,
    /// With those of the globals that it names.
    pub keys: KeysRead,
}

impl Expression {
    /// The keys that this hint of a pattern reads for one extension.
    pub fn keys_for(&self, extension: &str) -> KeysRead {
        let (mut of_pattern, mut keys) = (KeysRead::default(), self.keys.clone());
        of_pattern.add_functions(&self.text);
        keys.0.retain(|it| !of_pattern.0.contains(it));
        keys.add_functions(&self.text.replace("${EXTEN}", extension));
        keys
    }
}

/// The keys of AstDB that a text may read. Each is given by the parts of its name between which anything may stand.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeysRead(BTreeSet<Vec<String>>);

impl KeysRead {
    /// Whether one of these names is among them.
    pub fn has_any_of(&self, names: &BTreeSet<Vec<u8>>) -> bool {
        self.0.iter().any(|parts| {
            let start = parts[0].as_bytes();
            let from_start = names.range::<[u8], _>((Bound::Included(start), Bound::Unbounded));
            let mut rests = from_start.map_while(|name| name.strip_prefix(start));
            rests.any(|rest| ends_in(rest, &parts[1..]))
        })
    }

    /// Adds those of the functions that `text` calls.
    fn add_functions(&mut self, text: &str) {
        for (at, _) in text.match_indices("${") {
            let rest = &text[at + 2..];
            let (name, rest) = rest.split_at(rest.find(['(', ':', '}', '$']).unwrap_or(rest.len()));
            let is = |function: &str| name.eq_ignore_ascii_case(function);
            let family = FAMILIES.iter().find(|(function, _)| is(function));
            match rest.split_at_checked(1) {
                Some(("(", rest)) if is("DB") || is("DB_EXISTS") => self.0.insert(key_parts(rest)),
                Some(("(", _)) if let Some((_, start)) = family => {
                    self.0.insert(vec![(*start).into(), String::new()])
                }
                // The name of a variable or a function is put together.
                Some(("$", _)) => self.0.insert(vec![String::new(); 2]),
                _ => false,
            };
        }
    }
}

/// Whether `name` consists of `parts`, with anything before each.
fn ends_in(mut name: &[u8], parts: &[String]) -> bool {
    let Some((last, inner)) = parts.split_last() else {
        return name.is_empty();
    };
    for part in inner {
        match memchr::memmem::find(name, part.as_bytes()) {
            Some(at) => name = &name[at + part.len()..],
            None => return false,
        }
    }
    name.ends_with(last.as_bytes())
}

/// The key that `text` names up to its closing parenthesis, split at its variables and expressions.
fn key_parts(text: &str) -> Vec<String> {
    let (mut parts, mut part, mut depth) = (Vec::new(), "/".to_owned(), 0_usize);
    for letter in text.chars() {
        match letter {
            ')' if depth == 0 => break,
            '{' | '[' => depth += 1,
            '}' | ']' if depth > 0 => depth -= 1,
            _ if depth > 0 => {}
            '$' => parts.push(std::mem::take(&mut part)),
            // Asterisk's parser of arguments gives these a meaning, so the rest may be anything.
            '(' | '"' | '\\' | '}' | ']' => {
                parts.push(std::mem::take(&mut part));
                break;
            }
            _ => part.push(letter),
        }
    }
    parts.push(part);
    parts
}

/// A hint of a pattern. Asterisk evaluates it once for each extension that is asked for, as the members of a queue are at its load.
#[derive(Clone, Debug, PartialEq, Eq)]
struct PatternHint {
    pattern: String,
    devices: Expression,
}

/// The hints of the contexts that have one of a pattern.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PatternHints(BTreeMap<String, Vec<PatternHint>>);

impl PatternHints {
    /// The devices of the patterns.
    pub fn devices(&self) -> impl Iterator<Item = &Expression> {
        let all = self.0.values().flatten();
        let patterns = all.filter(|it| it.pattern.starts_with('_'));
        patterns.map(|it| &it.devices)
    }

    /// The devices of this extension's hint, if it can only come from one pattern.
    pub fn of(&self, context: &str, extension: &str) -> Option<&Expression> {
        let hints = self.0.get(context)?.iter();
        let mut found = hints.filter(|it| dialplan_effects::matches(&it.pattern, extension));
        let only = found.next().filter(|_| found.next().is_none())?;
        only.pattern.starts_with('_').then_some(&only.devices)
    }
}

/// A name that Asterisk resolves when it loads a file.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct NamedHost {
    /// Without a port.
    pub name: String,
    /// The module passes over this file unless its time has changed.
    pub file: &'static str,
    /// Its reload resolves the name again.
    pub module: &'static str,
}

/// All that a configuration leaves to the time of its load.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoadTime {
    /// As [`Dialplan::hash`].
    pub dialplan_hash: String,
    /// The last line for each name of `[globals]`, in the file's order.
    pub globals: Vec<(String, Expression)>,
    /// The extensions, hints, includes, switches and `ignorepat` that may differ from one load to the next.
    pub structure: Vec<Expression>,
    /// The hints that are evaluated later.
    pub pattern_hints: PatternHints,
    /// `[globals]` may have further lines, as from `#exec`.
    pub has_unread_lines: bool,
    /// The modules whose files may have changed without a sign.
    pub modules_to_reread: BTreeSet<&'static str>,
    /// A reload by AMI would leave some of its expressions empty, or that is not known.
    pub needs_console: bool,
    /// Those of PJSIP. A promotion reloads `chan_iax2` in any case.
    pub hosts: BTreeSet<NamedHost>,
}

impl LoadTime {
    /// Reads the active's copy. Blocks.
    pub fn read(snapshot: &Snapshot) -> Result<Self, ConfigError> {
        let folder = snapshot.path.join(ACTIVE);
        Ok(Self {
            dialplan_hash: Dialplan::read(&folder)?.hash.into(),
            ..Self::of(&sources::read_dir(&folder)?)?
        })
    }

    fn of(files: &Files) -> Result<Self, ConfigError> {
        let load = |file| Outline::load(files, file, OnUnresolved::Ignore);
        let mut found = Self {
            hosts: hosts(&load("pjsip.conf")?, &load("pjsip_wizard.conf")?),
            ..Self::default()
        };
        let mappings = RealtimeMappings::read(files)?;
        for (file, module) in REREADABLE {
            let tree = load(file)?;
            if !tree.unread.is_empty() || mappings.mapping_for(file).is_some() {
                found.modules_to_reread.insert(module);
            }
            if module == DIALPLAN_MODULE {
                found.has_unread_lines = found.modules_to_reread.contains(module);
                found.add_dialplan(&tree);
            }
        }
        Ok(found)
    }

    fn add_dialplan(&mut self, tree: &Outline) {
        let sections = tree.sections.iter().filter(|it| !it.is_template);
        let (globals, contexts): (Vec<_>, Vec<_>) =
            sections.partition(|it| it.name.eq_ignore_ascii_case("globals"));
        for (name, text) in globals.iter().flat_map(|it| &it.variables) {
            let mut expression = self.expression(text);
            // Evaluated alone, such a line would take its own result for the earlier value.
            if expression.source > Source::Files && references(text).any(|it| it == &**name) {
                expression.source = Source::Reload;
            }
            self.globals.retain(|(known, _)| known != &**name);
            self.globals.push((name.to_string(), expression));
        }
        for (name, value) in contexts.iter().flat_map(|it| &it.variables) {
            let expression = self.expression(&evaluated_part(name, value));
            if expression.source > Source::Files && !self.structure.contains(&expression) {
                self.structure.push(expression);
            }
        }
        for context in contexts {
            let hints = context.values("exten").filter_map(|value| {
                let mut parts = value.splitn(3, ',').map(str::trim);
                let (pattern, priority, devices) = (parts.next()?, parts.next()?, parts.next()?);
                (priority == "hint").then(|| PatternHint {
                    pattern: pattern.into(),
                    devices: self.expression(devices),
                })
            });
            let hints: Vec<_> = hints.collect();
            let known = self.pattern_hints.0.entry(context.name.clone());
            known.or_default().extend(hints);
        }
        let has_pattern =
            |hints: &[PatternHint]| hints.iter().any(|it| it.pattern.starts_with('_'));
        self.pattern_hints.0.retain(|_, it| has_pattern(it));
        let mut all = self.globals.iter().map(|(_, it)| it).chain(&self.structure);
        if all.clone().any(|it| it.source == Source::Reload) {
            self.modules_to_reread.insert(DIALPLAN_MODULE);
        }
        self.needs_console = self.modules_to_reread.contains(DIALPLAN_MODULE)
            || all.any(|it| needs_privileges(&it.text));
    }

    fn expression(&self, text: &str) -> Expression {
        let varies = |reference: &str| {
            let mut known = self.globals.iter();
            reference.ends_with('(')
                || known.any(|(name, it)| name == reference && it.source > Source::Files)
        };
        let is_outside = has_effect_when_evaluated(text);
        let source = if is_outside && needs_privileges(text) {
            Source::Reload
        } else if is_outside {
            Source::Outside
        } else if references(text).any(varies) {
            Source::Asterisk
        } else {
            Source::Files
        };
        let mut keys = KeysRead::default();
        keys.add_functions(text);
        for reference in references(text) {
            let named = self.globals.iter().filter(|(name, _)| name == reference);
            keys.0.extend(named.flat_map(|(_, it)| it.keys.0.clone()));
        }
        let text = text.to_owned();
        Expression { text, source, keys }
    }
}

/// The variables that a text names, and its functions with their opening parenthesis.
fn references(text: &str) -> impl Iterator<Item = &str> {
    text.split("${").skip(1).map(|rest| {
        let end = rest.find(['(', ':', '}']).unwrap_or(rest.len());
        &rest[..end + usize::from(rest[end..].starts_with('('))]
    })
}

/// What Asterisk evaluates of a context's line at the load. The hint of a pattern waits for its first use.
fn evaluated_part(name: &str, value: &str) -> String {
    if ["include", "ignorepat", "switch"].contains(&&*name.to_ascii_lowercase()) {
        return value.to_owned();
    }
    if !name.eq_ignore_ascii_case("exten") {
        return String::new();
    }
    let mut parts = value.splitn(3, ',');
    let extension = parts.next().unwrap_or_default();
    match (parts.next().map(str::trim), parts.next()) {
        (Some("hint"), Some(devices)) if !extension.starts_with('_') => {
            format!("{extension},{}", devices.replace("${EXTEN}", extension))
        }
        _ => extension.to_owned(),
    }
}

fn hosts(pjsip: &Outline, wizard: &Outline) -> BTreeSet<NamedHost> {
    let mut hosts = BTreeSet::new();
    let mut add = |lists: &mut dyn Iterator<Item = &str>, file, module| {
        let names = lists.flat_map(|list| list.split(',')).filter_map(host_name);
        hosts.extend(names.map(|name| NamedHost { name, file, module }));
    };
    for section in pjsip.sections.iter().filter(|it| !it.is_template) {
        if section.is_of_type("identify") {
            add(&mut section.values("match"), "pjsip.conf", IDENTIFY_MODULE);
        } else if section.is_of_type("transport") {
            for option in ["external_media_address", "external_signaling_address"] {
                add(&mut section.values(option), "pjsip.conf", "res_pjsip.so");
            }
        }
    }
    for section in wizard.sections.iter().filter(|it| matches(it, WIZARD)) {
        for option in ["remote_hosts", "identify/match"] {
            let mut lists = section.values(option);
            add(&mut lists, "pjsip_wizard.conf", IDENTIFY_MODULE);
        }
    }
    hosts
}

/// `None` for an address or a network.
fn host_name(text: &str) -> Option<String> {
    let text = text.trim();
    let name = text.split(':').next()?;
    let is_address = text.parse::<IpAddr>().is_ok() || text.contains(['/', '[']);
    (!is_address && name.contains(char::is_alphabetic)).then(|| name.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load_time(file: &str, text: &str) -> LoadTime {
        LoadTime::of(&Files::from([(file.into(), text.into())])).unwrap()
    }

    #[test]
    fn a_global_has_the_dearest_source_of_what_it_reads() {
        let found = load_time(
            "extensions.conf",
            "[globals]\nNIGHT=0\nTRUNK=PJSIP/a\nSPARE=${TRUNK}2\nNIGHT=${DB(office/night)}\nMENU=menu-${NIGHT:0:1}\n\
             [in]\n[globals]\nRATE=${IF(${NIGHT}?${ODBC_RATE()}:0)}\nHOST=${SHELL(hostname)}\nMENU=${MENU}x\n",
        );
        let sources = found.globals.iter().map(|(name, it)| (&**name, it.source));
        let expected = [
            ("TRUNK", Source::Files),
            ("SPARE", Source::Files),
            ("NIGHT", Source::Asterisk),
            ("RATE", Source::Outside),
            ("HOST", Source::Reload),
            ("MENU", Source::Reload),
        ];
        assert_eq!(sources.collect::<Vec<_>>(), expected);
        assert_eq!(found.modules_to_reread, [DIALPLAN_MODULE].into());
    }

    #[test]
    fn only_what_is_evaluated_at_the_load_belongs_to_the_structure() {
        let found = load_time(
            "extensions.conf",
            "[globals]\nMAIN=${DB(a/main)}\nFAX=9\n[in]\ninclude => ${DB(a/mode)}\ninclude => day\nexten => ${MAIN},1,Dial(${DB(a/b)})\n\
             same => n,Goto(${DB(a/c)})\nexten => ${FAX},1,Wait(1)\nexten => 10,hint,${DB(h/${EXTEN})}\nexten => _2X,hint,${DB(h/${EXTEN})}\n",
        );
        let texts = found
            .structure
            .iter()
            .map(|it| &*it.text)
            .collect::<Vec<_>>();
        assert_eq!(texts, ["${DB(a/mode)}", "${MAIN}", "10,${DB(h/10)}"]);
        assert!(found.modules_to_reread.is_empty() && found.needs_console);
        let hints = ["10", "21"].map(|it| found.pattern_hints.of("in", it).map(|it| &*it.text));
        assert_eq!(hints, [None, Some("${DB(h/${EXTEN})}")]);
    }

    #[test]
    fn a_written_key_concerns_only_the_texts_that_may_read_it() {
        let found = load_time(
            "extensions.conf",
            "[globals]\nNIGHT=${DB(office/night)}\nMENU=menu-${NIGHT}\nSITE=${IF(${DB_EXISTS(site/${CUT(A,-,${LEN(b)})}/name)}?1:0)}\n\
             LAMP=${DEVICE_STATE(Custom:a)}\nTIME=${STRFTIME()}\n[in]\nexten => 10,hint,${DB(desk/${EXTEN})}\n\
             exten => _2X,hint,${DB(desk/${EXTEN}/hint)}${MENU}\n[any]\ninclude => ${LEN(${MODE${NIGHT}})}\n",
        );
        let pattern = found.pattern_hints.of("in", "21").unwrap();
        let globals = found
            .globals
            .iter()
            .map(|(name, it)| (&**name, it.keys.clone()));
        let mut all: Vec<_> = globals.collect();
        all.extend([
            ("10", found.structure[0].keys.clone()),
            ("any", found.structure[1].keys.clone()),
        ]);
        all.extend([
            ("_2X", pattern.keys.clone()),
            ("21", pattern.keys_for("21")),
        ]);
        for (key, expected) in [
            ("/office/night", "NIGHT MENU any _2X 21"),
            ("/office/nights", "any"),
            ("/site/a/b/name", "SITE any"),
            ("/site/a/names", "any"),
            ("/CustomDevstate/a", "LAMP any"),
            ("/desk/10", "10 any"),
            ("/desk/21/hint", "any _2X 21"),
            ("/desk/22/hint", "any _2X"),
        ] {
            let names = ["/a", key, "/z"].map(Vec::from).into();
            let concerned = all.iter().filter(|(_, keys)| keys.has_any_of(&names));
            let concerned: Vec<_> = concerned.map(|(name, _)| *name).collect();
            assert_eq!(concerned.join(" "), expected, "{key}");
        }
    }

    #[test]
    fn a_file_from_a_program_is_read_again() {
        let files = [
            ("asterisk.conf", "[options]\nexecincludes = yes\n"),
            ("queues.conf", "[general]\n#exec /opt/queues\n"),
        ];
        let files = files.map(|(name, text)| (name.into(), text.into()));
        let found = LoadTime::of(&files.into()).unwrap();
        assert_eq!(found.modules_to_reread, ["app_queue.so"].into());
    }

    #[test]
    fn names_are_told_from_addresses() {
        let found = load_time(
            "pjsip.conf",
            "[a]\ntype=identify\nmatch=192.0.2.1:5060, sip.example:5061,fd00::1,[fd00::2]:5060,192.0.2.0/24\n\
             [udp]\ntype=transport\nexternal_media_address=office.example\n",
        );
        let hosts = found
            .hosts
            .iter()
            .map(|it| (&*it.name, it.module))
            .collect::<Vec<_>>();
        let expected = [
            ("office.example", "res_pjsip.so"),
            ("sip.example", IDENTIFY_MODULE),
        ];
        assert_eq!(hosts, expected);
    }
}
