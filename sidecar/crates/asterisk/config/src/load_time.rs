//! What Asterisk works out once, when it loads its files, from something that is not in them: AstDB, a function, a program or a name server. Pure.
//!
//! The references are `pbx_load_config` in `pbx/pbx_config.c`, and for hints `ast_add_extension2_lockopt` in main/pbx.c.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use pbx_syntax::functions::{has_effect_when_evaluated, needs_privileges};

use super::dialplan::Dialplan;
use super::dialplan_effects;
use super::error::ConfigError;
use super::extconfig::RealtimeMappings;
use super::snapshot::{ACTIVE, Snapshot};
use super::sources::{self, Files};
use super::tree::{OnUnresolved, Outline, matches};
use super::trunks::WIZARD;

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
    /// The sources of all of them.
    pub fn sources(&self) -> impl Iterator<Item = Source> {
        self.0.values().flatten().map(|it| it.devices.source)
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
        let text = text.to_owned();
        Expression { text, source }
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
