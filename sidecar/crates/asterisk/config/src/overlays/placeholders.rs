//! Replaces `$(PBXHA_NAME)` in the user's files by this node's values, or by the text of the file `NAME` (`secret_values.rs`). Pure.
//!
//! Only files named `*.conf`, what they include, and those of `foreign_files.rs` are changed. There it is known what a comment is, and
//! how a value is written so that it stays text. Line numbers do not change.

use std::collections::BTreeSet;
use std::path::Path;

use memchr::memmem;
use pbx_crds::node_values::{PLACEHOLDER_START, PlaceholderError, Values, placeholders};

use crate::error::ConfigError;
use crate::overlays::foreign_files;
use crate::overlays::secret_values::{self, ValueFiles};
use crate::reading::dialplan::Dialplan;
use crate::reading::parser::{self, Statement};
use crate::reading::sources::{Files, Sources, is_configuration};
use crate::reading::tree::glob_matches;

/// What the replacing has found.
#[derive(Debug, Default)]
pub(crate) struct Replaced {
    /// The files in which a placeholder was replaced.
    pub(crate) files: BTreeSet<String>,
    /// The placeholders that cannot be replaced, which stay as they are.
    pub(crate) failures: Vec<Failure>,
    /// Placeholders in programs, which stay too.
    pub(crate) warnings: Vec<String>,
    /// The values that have come from files.
    pub(crate) secrets: Values,
}

struct Lookup<'a> {
    of_node: &'a Values,
    of_files: ValueFiles,
    /// The node's values are not put in yet.
    is_for_template: bool,
}

/// A placeholder that cannot be replaced.
#[derive(Debug)]
pub(crate) struct Failure {
    pub(crate) file: String,
    /// From 1.
    pub(crate) line: usize,
    pub(crate) cause: PlaceholderError,
}

impl From<Failure> for ConfigError {
    fn from(Failure { file, line, cause }: Failure) -> Self {
        Self::Placeholder { file, line, cause }
    }
}

/// Whether a file of the user may have a placeholder.
pub(crate) fn may_have_any(sources: &Sources) -> bool {
    candidates(sources).next().is_some()
}

/// Whether `text` has a placeholder in place of a value, as after `assume_values`.
pub(crate) fn is_assumed(text: &str) -> bool {
    text.contains(PLACEHOLDER_START)
}

fn candidates(sources: &Sources) -> impl Iterator<Item = &String> {
    let has_any = |text: &Vec<u8>| first_placeholder(text).is_some() && !text.contains(&0);
    let names = sources.user_files.iter();
    names.filter(move |name| sources.files.get(*name).is_some_and(has_any))
}

fn first_placeholder(text: &[u8]) -> Option<usize> {
    memmem::find(text, PLACEHOLDER_START.as_bytes())
}

/// Replaces the placeholders that are outside of comments.
pub(crate) fn replace(sources: &mut Sources, values: &Values) -> Replaced {
    replace_some(sources, values, false)
}

/// Replaces only those that have the same value on all nodes. [`replace`] tells what is wrong with the rest.
pub(crate) fn replace_from_files(sources: &mut Sources, values: &Values) -> Replaced {
    replace_some(sources, values, true)
}

fn replace_some(sources: &mut Sources, of_node: &Values, is_for_template: bool) -> Replaced {
    let lookup = Lookup {
        of_node,
        of_files: ValueFiles::of(sources),
        is_for_template,
    };
    let mut replaced = Replaced::default();
    let mut left: BTreeSet<String> = candidates(sources).cloned().collect();
    let files = &mut sources.files;
    let mut replace_in = |files: &mut Files, name: &str| {
        let text = replaced_text(name, files, &lookup, &mut replaced);
        files.insert(name.to_owned(), text);
    };
    let names = files.keys().filter(|name| is_configuration(name));
    let mut queue: Vec<String> = names.cloned().collect();
    let mut seen: BTreeSet<String> = queue.iter().cloned().collect();
    for name in queue.iter().filter(|name| left.remove(*name)) {
        replace_in(files, name);
    }
    for name in foreign_files::NAMES
        .iter()
        .filter(|name| left.remove(**name))
    {
        replace_in(files, name);
    }
    // The name of an included file may itself have come from a value.
    while let Some(name) = queue.pop().filter(|_| !left.is_empty()) {
        for included in included_by(&name, files) {
            if left.remove(&included) {
                replace_in(files, &included);
            }
            if seen.insert(included.clone()) {
                queue.push(included);
            }
        }
    }
    let warnings = left.iter().map(|name| program_warning(name, &files[name]));
    replaced.warnings = warnings.flatten().collect();
    secret_values::note(files, replaced.secrets.values().collect());
    replaced
}

fn included_by(name: &str, files: &Files) -> Vec<String> {
    let mut found = Vec::new();
    for line in parser::parse(&files[name]) {
        if let Statement::Include { name: pattern, .. } = &line.statement {
            let relative = pattern.strip_prefix("/etc/asterisk/").unwrap_or(pattern);
            let is_match = |known: &&String| glob_matches(relative.trim_start_matches("./"), known);
            found.extend(files.keys().filter(is_match).cloned());
        }
    }
    found
}

/// Other files, such as notes and an editor's copies, are read by nobody.
fn program_warning(name: &str, text: &[u8]) -> Option<String> {
    let extension = Path::new(name).extension().unwrap_or_default();
    let is_program = text.starts_with(b"#!") || extension == "ael" || extension == "lua";
    let at = first_placeholder(text).filter(|_| is_program)?;
    let line = text[..at].split(|byte| *byte == b'\n').count();
    Some(format!(
        "{name}:{line}: a placeholder is replaced only in .conf files and what they include: set a variable in [globals] of extensions.conf, and read that"
    ))
}

fn replaced_text(name: &str, files: &Files, lookup: &Lookup, replaced: &mut Replaced) -> Vec<u8> {
    let text = &files[name];
    let is_dialplan = || Dialplan::file_names(files).contains(name);
    let mut result = Vec::with_capacity(text.len());
    let is_foreign = foreign_files::NAMES.contains(&name);
    let lines = if is_foreign {
        foreign_files::parse(name, text)
    } else {
        parser::parse(text)
    };
    for (number, line) in (1..).zip(lines) {
        let raw = &text[line.bytes.clone()];
        let mut copied = 0;
        for placeholder in placeholders(raw) {
            let range = placeholder.range.clone();
            let is_code = if is_foreign {
                line.statement != Statement::Empty
            } else {
                parser::is_code(&line, raw, range.start)
            };
            if !is_code {
                continue;
            }
            let value = match placeholder.value(lookup.of_node) {
                Ok(_) if lookup.is_for_template => continue,
                Err(unknown @ PlaceholderError::Unknown { .. }) => {
                    match lookup
                        .of_files
                        .get(placeholder.name, &line.statement, is_dialplan)
                    {
                        Some(Ok(value)) => {
                            replaced
                                .secrets
                                .insert(placeholder.name.into(), value.into());
                            Ok(value)
                        }
                        Some(Err(why)) => Err(PlaceholderError::Unfit {
                            name: placeholder.name.into(),
                            why,
                        }),
                        None => Err(unknown),
                    }
                }
                of_node => of_node,
            };
            match value {
                Ok(value) => {
                    let (before, after) = (&raw[..range.start], &raw[range.end..]);
                    result.extend(&before[copied..]);
                    let written = if is_foreign {
                        foreign_files::as_text(name, text, &line, value)
                    } else {
                        as_text(before, value, after)
                    };
                    result.extend(written.bytes());
                    copied = range.end;
                    replaced.files.insert(name.to_owned());
                }
                Err(cause) => replaced.failures.push(Failure {
                    file: name.to_owned(),
                    line: number,
                    cause,
                }),
            }
        }
        result.extend(&raw[copied..]);
    }
    result
}

/// `value` as it is written between these parts of its line. Blanks, which Asterisk strips, keep it from forming `=>`, `\;` or `--;` with them.
fn as_text(before: &[u8], value: &str, after: &[u8]) -> String {
    let sign = before.iter().position(|byte| *byte == b'=');
    let follows_sign = sign.is_some_and(|at| at + 1 == before.len()) && !before.ends_with(b"+=");
    let blank_if = |is_needed| if is_needed { " " } else { "" };
    format!(
        "{}{}{}",
        blank_if(follows_sign && value.starts_with('>')),
        parser::escaped(value),
        blank_if(after.starts_with(b";") && value.ends_with(['\\', '-']))
    )
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn replaced(files: &[(&str, &str)], value: &str) -> (Files, Replaced) {
        let files = files.iter();
        let files: Files = files
            .map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()))
            .collect();
        let mut sources = Sources {
            user_files: files.keys().cloned().collect(),
            files,
            ..Sources::default()
        };
        let replaced = replace(&mut sources, &[("A".into(), value.into())].into());
        (sources.files, replaced)
    }

    #[test]
    fn comments_programs_and_binary_files_stay() {
        let files = [
            (
                "a.conf",
                "a=1 ; $(PBXHA_B)\n;-- $(PBXHA_A)\n$(PBXHA_ --;\n;$(PBXHA_A)",
            ),
            ("b.conf", "\0$(PBXHA_A)"),
            ("check.agi", "#!/bin/sh\necho $(PBXHA_A)\n"),
            ("notes.txt", "$(PBXHA_B)"),
        ];
        let (after, found) = replaced(&files, "x");
        for (name, text) in files {
            assert_eq!(after[name], text.as_bytes());
        }
        assert!(found.files.is_empty() && found.failures.is_empty());
        assert_eq!(found.warnings.len(), 1);
        assert!(found.warnings[0].starts_with("check.agi:2: "), "{found:?}");
    }

    #[test]
    fn included_files_of_any_name_are_replaced_in() {
        let files = [
            ("a.conf", "#include /etc/asterisk/site-$(PBXHA_A)\r\n"),
            ("site-x", "#include d/*.inc\n#include site-x\n"),
            ("site-y", "b=$(PBXHA_ONLY_THERE)"),
            (
                "d/one.inc",
                "a=\\;$(PBXHA_A);-- --;$(PBXHA_A)\nb=$(PBXHA_B)",
            ),
        ];
        let (after, mut found) = replaced(&files, "x");
        assert_eq!(after["d/one.inc"], b"a=\\;x;-- --;x\nb=$(PBXHA_B)");
        assert_eq!(found.failures.len(), 1);
        let error = ConfigError::from(found.failures.remove(0)).to_string();
        assert!(
            error.starts_with("d/one.inc:2: $(PBXHA_B) has no value"),
            "{error}"
        );
    }

    proptest! {
        #[test]
        fn asterisk_reads_any_value_as_it_is(value in r"([;\\>=#\-\[é]|\$\(PBXHA_A\)){0,6}") {
            let (after, _) = replaced(&[("a.conf", "a=$(PBXHA_A);comment\nb=1\n")], &value);
            let read = parser::parse(&after["a.conf"]).into_iter().map(|line| match line.statement {
                Statement::Variable { value, .. } => value.to_string(),
                other => format!("{other:?}"),
            });
            prop_assert_eq!(read.collect::<Vec<_>>(), [value, "1".into()]);
        }
    }
}
