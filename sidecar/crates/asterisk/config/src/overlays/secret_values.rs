//! Values that come from a file named like the placeholder, such as a key of a Secret: which ones Asterisk reads as they are written, and how they
//! are kept out of messages. They are the same on all nodes, so they are put in before a template is taken, and a changed one is a changed file.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use pbx_crds::node_values::PLACEHOLDER_START;
use pbx_support::fs;

use crate::reading::parser::Statement;
use crate::reading::sources::{FILES_LIMIT, Files, Sources};
use crate::store::snapshot::{ACTIVE, FOLDER_PREFIX};

/// In a snapshot: the values in use, one on each line.
pub(crate) const LIST_FILE: &str = "pbx-ha-values";
/// With its escapes a value must fit into a line of Asterisk's.
const MAX_BYTES: usize = 2048;
const MASK: &str = "(secret)";

/// The user's files by the last part of their names.
pub(crate) struct ValueFiles(BTreeMap<String, Result<String, String>>);

impl ValueFiles {
    pub(crate) fn of(sources: &Sources) -> Self {
        let mut values = BTreeMap::new();
        for path in &sources.user_files {
            let name = path.rsplit('/').next().unwrap_or(path);
            let Some(bytes) = sources.files.get(path).filter(|_| !name.contains('.')) else {
                continue;
            };
            let value = if values.contains_key(name) {
                Err(format!(
                    "{path} is not the only file of this name: remove one"
                ))
            } else {
                read(bytes).map_err(|why| format!("the file {path} {why}"))
            };
            values.insert(name.to_owned(), value);
        }
        Self(values)
    }

    /// The value of `$(PBXHA_name)` in `statement`, or why it is unfit; `None` if no file has that name.
    pub(crate) fn get(
        &self,
        name: &str,
        statement: &Statement,
        is_dialplan: impl FnOnce() -> bool,
    ) -> Option<Result<&str, String>> {
        let value = self.0.get(name)?.as_deref().map_err(String::clone);
        Some(value.and_then(|value| {
            let placeholder = format!("{PLACEHOLDER_START}{name})");
            let setting = match statement {
                Statement::Variable { name, value, is_appended } if !name.contains(&placeholder) => (!is_appended).then_some(&**value),
                _ => return Err("it comes from a file, and so can only stand behind the = of a setting: move it there".into()),
            };
            // Each module splits its settings at other signs.
            let is_plain = |it: char| it.is_alphanumeric() || "-._~+=*!".contains(it);
            if setting != Some(&placeholder) && !value.chars().all(is_plain) {
                return Err("as a part of a setting it may have only letters, digits and -._~+=*!: give it a setting of its own, in a dialplan under [globals], or change the value".into());
            }
            if (value.contains("${") || value.contains("$[")) && is_dialplan() {
                return Err("the dialplan would evaluate a part of it that begins with $: change the value".into());
            }
            Ok(value)
        }))
    }
}

/// Whether a file can only be meant as a value, by its name and size.
pub(crate) fn is_value_file(path: &str, bytes: &[u8]) -> bool {
    let mut name = path.bytes().rev().take_while(|it| *it != b'/');
    name.all(|it| it.is_ascii_uppercase() || it.is_ascii_digit() || it == b'_')
        && bytes.trim_ascii_end().len() <= MAX_BYTES
}

/// Once the values are put in, their files stay out of a snapshot that would have too many: each takes a page of memory there.
pub(crate) fn drop_surplus_files(sources: &mut Sources) {
    let Sources {
        files, user_files, ..
    } = sources;
    if files.len() > FILES_LIMIT {
        files.retain(|name, bytes| !(is_value_file(name, bytes) && user_files.remove(name)));
    }
}

/// Editors and `echo` end a file with a line break, which is no part of the value.
fn read(bytes: &[u8]) -> Result<String, String> {
    let text = std::str::from_utf8(bytes).map_err(|_| "is not UTF-8: save it as that")?;
    let value = text.trim_end_matches(['\r', '\n']);
    Err(if value.is_empty() {
        "is empty: write the value into it".into()
    } else if value.len() > MAX_BYTES {
        format!("has more than {MAX_BYTES} bytes: shorten it")
    } else if value.contains(char::is_control) {
        "has several lines or a control character: write the value alone, on one line".into()
    } else if value.trim() != value {
        "begins or ends with a blank: remove it".into()
    } else if value.contains(PLACEHOLDER_START) {
        "has a placeholder itself: write the value alone".into()
    } else {
        return Ok(value.into());
    })
}

/// Adds `used` to the list among `files`.
pub(crate) fn note(files: &mut Files, used: BTreeSet<&String>) {
    for value in used {
        let list = files.entry(LIST_FILE.into()).or_default();
        list.extend(value.bytes().chain(*b"\n"));
    }
}

/// Takes values out of texts for the status and the log.
pub(crate) struct Mask(Vec<String>);

impl Mask {
    pub(crate) fn of(files: &Files) -> Self {
        Self::of_lists(files.get(LIST_FILE).cloned())
    }

    /// For all snapshots below `out_dir`: Asterisk's log also tells of one that was refused.
    pub(crate) fn of_snapshots(out_dir: &Path) -> Self {
        let entries = fs::read_dir(out_dir).into_iter().flatten().flatten();
        let folders = entries.filter(|it| {
            it.file_name()
                .as_encoded_bytes()
                .starts_with(FOLDER_PREFIX.as_bytes())
        });
        Self::of_lists(
            folders.filter_map(|it| fs::read(it.path().join(ACTIVE).join(LIST_FILE)).ok()),
        )
    }

    fn of_lists(lists: impl IntoIterator<Item = Vec<u8>>) -> Self {
        let lists = lists.into_iter().flat_map(String::from_utf8);
        let mut values: Vec<_> = lists
            .flat_map(|list| list.lines().map(String::from).collect::<Vec<_>>())
            .collect();
        // One value may be a part of another.
        values.sort_by(|a, b| b.len().cmp(&a.len()).then(a.cmp(b)));
        values.dedup();
        Self(values)
    }

    /// A PIN may also be the number of a thread or a line, which stays.
    pub(crate) fn apply(&self, mut text: String) -> String {
        for value in &self.0 {
            let mut found: Vec<_> = text
                .match_indices(value)
                .map(|(at, _)| at..at + value.len())
                .collect();
            found.retain(|it| {
                let (before, after) = (&text[..it.start], &text[it.end..]);
                let is_in_number =
                    before.ends_with(char::is_numeric) || after.starts_with(char::is_numeric);
                let is_place = ["line ", "WARNING[", "ERROR[", ".c:", ".conf:"]
                    .iter()
                    .any(|lead| before.ends_with(lead));
                !(value.chars().all(char::is_numeric) && (is_in_number || is_place))
            });
            for range in found.into_iter().rev() {
                text.replace_range(range, MASK);
            }
        }
        text
    }
}
