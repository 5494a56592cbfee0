//! Resolves a file and its includes into sections with their inherited variables, and maps each line to its section.
//!
//! It follows Asterisk 22's main/config.c where order matters: an included file starts in the
//! section that was opened last anywhere, after it the including file goes on in its own; a section
//! inherits what its base holds at that moment; `(+)` adds to the first section of the name.

use std::borrow::Borrow;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Deref;
use std::sync::Arc;

use pbx_syntax::raw_text;

use crate::error::ConfigError;
use crate::overlays::placeholders::is_assumed;
use crate::reading::parser::{self, Header, Line, Statement, Text};
use crate::reading::sources::Files;

/// Asterisk cuts longer names of sections.
const NAME_LIMIT_BYTES: usize = 79;
/// Asterisk's own limit of nested includes is 10.
const DEPTH_LIMIT: usize = 10;
/// Lines read and variables inherited. Far above any real configuration; a file that includes
/// itself reaches it.
const STATEMENTS_LIMIT: usize = 1_000_000;

/// A section, with what it inherited.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Section {
    /// Between its brackets.
    pub(crate) name: String,
    /// Only there to be inherited from.
    pub(crate) is_template: bool,
    /// All variables, inherited ones first, as Asterisk orders them.
    pub(crate) variables: Vec<(Text, Text)>,
    /// Indices of the sections that it inherits from.
    pub(crate) bases: Vec<usize>,
}

impl Section {
    /// Whether Asterisk's sorcery takes it for an object of this kind: the first `type` counts, and its case too.
    pub(crate) fn is_of_type(&self, kind: &str) -> bool {
        self.values("type").next() == Some(kind)
    }

    /// Like `is_of_type`, for singleton kinds: a section named after the kind needs no `type`.
    pub(crate) fn is_singleton(&self, kind: &str) -> bool {
        self.is_of_type(kind) || (self.name == kind && self.values("type").next().is_none())
    }

    /// `name += value`: appends to the last variable with exactly this name, or creates the variable.
    fn append(&mut self, name: &Text, value: &Text) {
        let mut known = self.variables.iter().rev();
        let Some((_, old)) = known.find(|(found, _)| found == name) else {
            return self
                .variables
                .push((name.clone(), parser::strip(value).into()));
        };
        let (old, joined) = (old.clone(), format!("{old}{value}"));
        // Asterisk replaces the first variable with this name and value, ignoring case.
        let is_replaced = |(found, held): &&mut (Text, Text)| {
            found.eq_ignore_ascii_case(name) && (old.is_empty() || held.eq_ignore_ascii_case(&old))
        };
        if let Some(replaced) = self.variables.iter_mut().find(is_replaced) {
            *replaced = (name.clone(), parser::strip(&joined).into());
        }
    }

    /// All values of a variable, in order.
    pub(crate) fn values<'a, 'n>(
        &'a self,
        name: &'n str,
    ) -> impl Iterator<Item = &'a str> + use<'a, 'n> {
        self.variables
            .iter()
            .filter(move |(found, _)| found.eq_ignore_ascii_case(name))
            .map(|(_, value)| &**value)
    }
}

/// The handling of an include that the sidecar cannot follow.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnUnresolved {
    /// An error, because the included content matters to the sidecar.
    Fail,
    /// An error because of the trunks; the message also suggests `trunks: Untouched`.
    FailForTrunks,
    /// Ignored, because only Asterisk needs the content.
    Ignore,
}

/// A line of one of the files, once for each time that the file is included.
#[derive(Debug)]
pub(crate) struct LineLocation {
    pub(crate) file: Text,
    /// The line's index, from 0.
    pub(crate) line: usize,
    /// The section that it opens or adds to.
    pub(crate) section: Option<usize>,
    pub(crate) kind: LineKind,
}

/// The kind of a line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum LineKind {
    Header,
    Variable,
    Include {
        /// Whether the included text has a section header. If not, all of it belongs to the including section.
        opens_sections: bool,
    },
}

/// An `#include` or `#exec` that Asterisk follows, and [`OnUnresolved::Ignore`] has passed over.
#[derive(Debug)]
pub(crate) struct Unread {
    pub(crate) file: String,
    /// The line's index, from 0.
    pub(crate) line: usize,
    /// The section that was opened last before it.
    pub(crate) section: Option<usize>,
    /// The name of the included file, or the command.
    pub(crate) argument: String,
    pub(crate) is_exec: bool,
}

/// The sections of a file and of all that it includes. It takes a third of the memory of a [`Tree`], which matters for pjsip.conf and the dialplan.
#[derive(Debug, Default)]
pub(crate) struct Outline {
    /// In the order in which Asterisk knows them.
    pub(crate) sections: Vec<Section>,
    /// For each section, the file and the line (from 1) of its first header.
    pub(crate) headers: Vec<(Text, usize)>,
    /// The names of the files that were read.
    pub(crate) files: BTreeSet<String>,
    /// In reading order.
    pub(crate) unread: Vec<Unread>,
    /// The section that was opened last.
    current: Option<usize>,
    /// Lines read and variables inherited so far.
    statements: usize,
}

/// An [`Outline`] with the lines that it was read from.
#[derive(Debug, Default)]
pub(crate) struct Tree {
    outline: Outline,
    /// In reading order.
    pub(crate) locations: Vec<LineLocation>,
    /// The lines of every file that was read.
    pub(crate) lines: BTreeMap<String, Arc<Vec<Line>>>,
}

impl Deref for Tree {
    type Target = Outline;

    fn deref(&self) -> &Outline {
        &self.outline
    }
}

impl Tree {
    /// Reads `root` and its includes. A root that is not there gives an empty tree.
    pub(crate) fn load(
        files: &Files,
        root: &str,
        on_unresolved: OnUnresolved,
    ) -> Result<Self, ConfigError> {
        Reader::read(files, root, on_unresolved, true)
    }
}

impl Outline {
    /// Like [`Tree::load`].
    pub(crate) fn load(
        files: &Files,
        root: &str,
        on_unresolved: OnUnresolved,
    ) -> Result<Self, ConfigError> {
        Ok(Reader::read(files, root, on_unresolved, false)?.outline)
    }

    /// The section of this name that Asterisk reads where it expects one: the first that is not a template.
    pub(crate) fn section(&self, name: &str) -> Option<&Section> {
        self.find(name, "").map(|found| &self.sections[found])
    }

    /// A `(+filter)` header that adds to this section; `None` unless this section is the filter's first match.
    pub(crate) fn addition_header(&self, section: usize, filter: &str) -> Option<String> {
        let name = &self.sections[section].name;
        let is_hit = self.find(name, filter) == Some(section);
        is_hit.then(|| format!("[{}](+{filter})\n", parser::escaped(name)))
    }

    /// The first section that `(+filter)` of this name would add to.
    fn find(&self, name: &str, filter: &str) -> Option<usize> {
        self.sections
            .iter()
            .position(|section| section.name.eq_ignore_ascii_case(name) && matches(section, filter))
    }

    /// A new section cannot be its own base: Asterisk registers it only after parsing its header.
    fn find_base(&self, name: &str, new: Option<usize>) -> Option<usize> {
        let found = self
            .sections
            .iter()
            .position(|section| section.name.eq_ignore_ascii_case(name))?;
        (Some(found) != new).then_some(found)
    }

    fn open(&mut self, header: &Header, place: (Text, usize)) -> Result<usize, &'static str> {
        let section = if let Some(filter) = &header.addition {
            let found = self.find(&header.name, filter);
            found.ok_or(
                "the section that it adds to does not exist (define it above, or remove the +)",
            )?
        } else {
            let (variables, bases) = (Vec::new(), Vec::new());
            let name = truncate_name(&header.name);
            self.sections.push(Section {
                name,
                is_template: false,
                variables,
                bases,
            });
            self.headers.push(place);
            self.sections.len() - 1
        };
        self.sections[section].is_template |= header.is_template;
        let new = header.addition.is_none().then_some(section);
        for name in &header.bases {
            let base = self
                .find_base(name, new)
                .ok_or("the section that it inherits from does not exist (define it above, or correct its name)")?;
            self.statements += self.sections[base].variables.len();
            if self.statements > STATEMENTS_LIMIT {
                break;
            }
            let inherited = self.sections[base].variables.clone();
            self.sections[section].variables.extend(inherited);
            if base != section {
                self.sections[section].bases.push(base);
            }
        }
        self.current = Some(section);
        Ok(section)
    }
}

fn truncate_name(name: &str) -> String {
    let bytes = raw_text::encode(name);
    raw_text::decode(&bytes[..bytes.len().min(NAME_LIMIT_BYTES)]).into_owned()
}

/// Asterisk treats both sides of a filter's `name=value` as regular expressions; here they are substrings with optional anchors.
pub(crate) fn matches(section: &Section, filter: &str) -> bool {
    if filter.is_empty() {
        return !section.is_template;
    }
    let mut template_allowed = false;
    let is_match = filter
        .split('&')
        .all(|expression| match expression.split_once('=') {
            Some((name, value)) if name.trim() == "TEMPLATES" => {
                template_allowed = true;
                !value.trim().eq_ignore_ascii_case("restrict") || section.is_template
            }
            Some((name, value)) => {
                let mut variables = section.variables.iter();
                variables
                    .any(|(have, is)| contains(have, name.trim()) && contains(is, value.trim()))
            }
            None => false,
        });
    is_match && (template_allowed || !section.is_template)
}

fn contains(text: &str, expression: &str) -> bool {
    let from_start = expression.strip_prefix('^');
    let part = from_start.unwrap_or(expression);
    let to_end = part.strip_suffix('$');
    match (from_start, to_end) {
        (Some(_), Some(whole)) => text == whole,
        (Some(start), None) => text.starts_with(start),
        (None, Some(end)) => text.ends_with(end),
        (None, None) => text.contains(part),
    }
}

struct Reader<'a> {
    files: &'a Files,
    root: &'a str,
    on_unresolved: OnUnresolved,
    keeps_lines: bool,
    tree: Tree,
}

impl Reader<'_> {
    fn read(
        files: &Files,
        root: &str,
        on_unresolved: OnUnresolved,
        keeps_lines: bool,
    ) -> Result<Tree, ConfigError> {
        let mut reader = Reader {
            files,
            root,
            on_unresolved,
            keeps_lines,
            tree: Tree::default(),
        };
        if files.contains_key(root) {
            reader.file(root, 0, None)?;
        }
        Ok(reader.tree)
    }

    /// Reads a file starting in `section`, and returns the section that is open at its end.
    fn file(
        &mut self,
        name: &str,
        depth: usize,
        section: Option<usize>,
    ) -> Result<Option<usize>, ConfigError> {
        let text = &self.files[name];
        if text.contains(&0) {
            return Err(ConfigError::NotText {
                file: name.to_owned(),
            });
        }
        // A file that is included a thousand times must not be parsed, nor its values be stored, as often.
        if self.tree.outline.files.insert(name.to_owned()) && !self.keeps_lines {
            return self.lines(name, depth, section, parser::lines(text));
        }
        let lines = self.tree.lines.entry(name.to_owned());
        let lines = lines.or_insert_with(|| parser::parse(text).into()).clone();
        if self.keeps_lines {
            self.tree.locations.reserve(lines.len());
        }
        self.lines(name, depth, section, lines.iter())
    }

    fn lines(
        &mut self,
        name: &str,
        depth: usize,
        mut section: Option<usize>,
        lines: impl Iterator<Item = impl Borrow<Line>>,
    ) -> Result<Option<usize>, ConfigError> {
        let file = Text::from(name);
        for (index, line) in lines.enumerate() {
            self.tree.outline.statements += 1;
            if depth > DEPTH_LIMIT || self.tree.statements > STATEMENTS_LIMIT {
                return Err(ConfigError::IncludeLoop {
                    file: self.root.to_owned(),
                    limit: STATEMENTS_LIMIT,
                });
            }
            let place = |section: usize, kind| location(&file, index, Some(section), kind);
            match &line.borrow().statement {
                Statement::Empty => {}
                Statement::Invalid(problem) => return Err(syntax_error(name, index, problem)),
                Statement::Header(header) => {
                    let opened = self
                        .tree
                        .outline
                        .open(header, (file.clone(), index + 1))
                        .map_err(|problem| syntax_error(name, index, problem))?;
                    section = Some(opened);
                    self.keep(place(opened, LineKind::Header));
                }
                Statement::Variable {
                    name: variable,
                    value,
                    is_appended,
                } => {
                    let section = section.ok_or_else(|| {
                        syntax_error(
                            name,
                            index,
                            "a variable stands before the first section (put a [section] above it)",
                        )
                    })?;
                    let known = &mut self.tree.outline.sections[section];
                    if *is_appended {
                        known.append(variable, value);
                    } else {
                        known.variables.push((variable.clone(), value.clone()));
                    }
                    self.keep(place(section, LineKind::Variable));
                }
                Statement::Include {
                    name: included,
                    optional,
                } => self.included(&file, index, (included, *optional), section, depth)?,
                Statement::Exec { .. } if !self.is_exec_enabled() => {}
                Statement::Exec { command } if self.on_unresolved == OnUnresolved::Ignore => {
                    self.pass_over(name, index, command, true);
                }
                Statement::Exec { command } => {
                    return Err(ConfigError::UnresolvableExec {
                        file: name.to_owned(),
                        line: index + 1,
                        command: command.clone(),
                        trunks: self.on_unresolved == OnUnresolved::FailForTrunks,
                    });
                }
            }
        }
        Ok(section)
    }

    /// By default Asterisk ignores `#exec`; in asterisk.conf itself it always does.
    fn is_exec_enabled(&self) -> bool {
        const OPTIONS: &str = "asterisk.conf";
        if self.root == OPTIONS {
            return false;
        }
        let options = Tree::load(self.files, OPTIONS, OnUnresolved::Ignore).unwrap_or_default();
        let value = options
            .section("options")
            .and_then(|section| section.values("execincludes").last());
        value.is_some_and(parser::is_true)
    }

    fn keep(&mut self, location: LineLocation) {
        if self.keeps_lines {
            self.tree.locations.push(location);
        }
    }

    fn pass_over(&mut self, file: &str, line: usize, argument: &str, is_exec: bool) {
        let outline = &mut self.tree.outline;
        outline.unread.push(Unread {
            file: file.to_owned(),
            line,
            section: outline.current,
            argument: argument.to_owned(),
            is_exec,
        });
    }

    /// Follows an include, and records whether the included text opens sections.
    fn included(
        &mut self,
        name: &Text,
        index: usize,
        (included, optional): (&str, bool),
        section: Option<usize>,
        depth: usize,
    ) -> Result<(), ConfigError> {
        let before = self.tree.locations.len();
        let kind = LineKind::Include {
            opens_sections: false,
        };
        self.tree
            .locations
            .push(location(name, index, section, kind));
        self.include(name, index, included, optional, depth)?;
        let opens_sections = self.tree.locations[before..]
            .iter()
            .any(|brought| brought.kind == LineKind::Header);
        self.tree.locations[before].kind = LineKind::Include { opens_sections };
        Ok(())
    }

    fn include(
        &mut self,
        file: &str,
        line: usize,
        name: &str,
        optional: bool,
        depth: usize,
    ) -> Result<(), ConfigError> {
        let relative = name.trim_start_matches("./");
        // Asterisk gives both to glob(3); braces are not followed here.
        if name.starts_with('/')
            || relative.split('/').any(|part| part == "..")
            || relative.contains('{')
        {
            return match self.on_unresolved {
                OnUnresolved::Ignore => {
                    self.pass_over(file, line, name, false);
                    Ok(())
                }
                on_unresolved => Err(ConfigError::UnresolvableInclude {
                    file: file.to_owned(),
                    line: line + 1,
                    name: name.to_owned(),
                    trunks: on_unresolved == OnUnresolved::FailForTrunks,
                }),
            };
        }
        let found: Vec<String> = self
            .files
            .keys()
            .filter(|known| glob_matches(relative, known))
            .cloned()
            .collect();
        if found.is_empty() && !optional && !is_assumed(name) {
            return Err(ConfigError::MissingInclude {
                file: file.to_owned(),
                line: line + 1,
                name: name.to_owned(),
            });
        }
        // The files of a pattern are read as one.
        let mut section = self.tree.current;
        for included in &found {
            section = self.file(included, depth + 1, section)?;
        }
        Ok(())
    }
}

fn location(file: &Text, line: usize, section: Option<usize>, kind: LineKind) -> LineLocation {
    LineLocation {
        file: file.clone(),
        line,
        section,
        kind,
    }
}

fn syntax_error(file: &str, line: usize, problem: &'static str) -> ConfigError {
    ConfigError::Syntax {
        file: file.to_owned(),
        line: line + 1,
        problem,
    }
}

/// Shell patterns with `*`, `?` and `[a-z]`, none of which passes a slash or a leading dot.
pub(crate) fn glob_matches(pattern: &str, name: &str) -> bool {
    let (patterns, names): (Vec<_>, Vec<_>) =
        (pattern.split('/').collect(), name.split('/').collect());
    patterns.len() == names.len()
        && patterns.iter().zip(&names).all(|(pattern, name)| {
            (!name.starts_with('.') || pattern.starts_with('.'))
                && glob_segment_matches(pattern.as_bytes(), name.as_bytes())
        })
}

/// Linear in practice: on a mismatch only the last star takes one byte more.
fn glob_segment_matches(pattern: &[u8], name: &[u8]) -> bool {
    let (mut at, mut read) = (0, 0);
    let mut star: Option<(usize, usize)> = None;
    while read < name.len() {
        if pattern.get(at) == Some(&b'*') {
            star = Some((at, read));
            at += 1;
        } else if let Some(length) = glob_byte_matches(&pattern[at..], name[read]) {
            at += length;
            read += 1;
        } else {
            let Some((star_at, taken)) = star else {
                return false;
            };
            star = Some((star_at, taken + 1));
            at = star_at + 1;
            read = taken + 1;
        }
    }
    pattern[at..].iter().all(|&byte| byte == b'*')
}

/// If `byte` matches the pattern's first element, the length of that element.
fn glob_byte_matches(pattern: &[u8], byte: u8) -> Option<usize> {
    let class = pattern.strip_prefix(b"[").and_then(|class| {
        // A bracket that stands first is one of the characters.
        let from = 1 + usize::from(class.starts_with(b"!") || class.starts_with(b"^"));
        let end = from + class.get(from..)?.iter().position(|&byte| byte == b']')?;
        Some(&class[..end])
    });
    let Some(class) = class else {
        let first = *pattern.first()?;
        return (first == b'?' || first == byte).then_some(1);
    };
    let wanted = class
        .strip_prefix(b"!")
        .or_else(|| class.strip_prefix(b"^"));
    let mut members = wanted.unwrap_or(class);
    let mut is_member = false;
    while let [first, rest @ ..] = members {
        let (last, rest) = match rest {
            [b'-', last, rest @ ..] => (last, rest),
            _ => (first, rest),
        };
        is_member |= (*first..=*last).contains(&byte);
        members = rest;
    }
    (is_member == wanted.is_none()).then_some(class.len() + 2)
}

#[cfg(test)]
#[path = "tree_tests.rs"]
mod tests;
