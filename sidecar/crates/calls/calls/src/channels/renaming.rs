//! What a dialplan has remembered of channels' names and recordings' IDs, and what it has to become once those are recovered. Pure.
//!
//! The new Asterisk numbers its channels from zero, so one channel's new name may be another's old one. Each value is therefore renamed from what it
//! was at the takeover.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

/// The digits of the counter that ends a channel's name.
const COUNTER_DIGITS: usize = 8;
/// A recording's ID is an address.
const MIN_ID_DIGITS: usize = 6;

/// A variable of a recovered channel that names a channel or a recording.
#[derive(Debug)]
struct Mention {
    channel: Box<str>,
    variable: Box<str>,
    original: Box<str>,
    written: Box<str>,
}

/// A variable's new value.
#[derive(Debug, PartialEq, Eq)]
pub struct Write {
    pub channel: Box<str>,
    /// With the underscores of its inheritance.
    pub variable: Box<str>,
    pub value: Box<str>,
}

#[derive(Debug, Default)]
pub struct Renaming {
    new_by_old: BTreeMap<Box<str>, Box<str>>,
    mentions: Vec<Mention>,
    /// The indices of the mentions, by each old name in them.
    by_name: BTreeMap<Box<str>, Vec<usize>>,
    due: BTreeSet<usize>,
}

impl Renaming {
    pub fn rename(&mut self, old: &str, new: &str) {
        self.new_by_old.insert(old.into(), new.into());
        self.due.extend(self.by_name.get(old).into_iter().flatten());
    }

    /// Follows a restored variable, if it names anything.
    pub fn add_variable(&mut self, channel: &str, variable: &str, value: &str) {
        let (index, names) = (self.mentions.len(), names_in(value));
        if names.is_empty() {
            return;
        }
        for name in names {
            let mentions = self.by_name.entry(value[name].into());
            mentions.or_default().push(index);
        }
        self.due.insert(index);
        self.mentions.push(Mention {
            channel: channel.into(),
            variable: variable.into(),
            original: value.into(),
            written: value.into(),
        });
    }

    /// The text with the new names that are known so far.
    pub fn renamed(&self, text: &str) -> String {
        let mut renamed = text.to_owned();
        for name in names_in(text).into_iter().rev() {
            if let Some(new) = self.new_by_old.get(&text[name.clone()]) {
                renamed.replace_range(name, new);
            }
        }
        renamed
    }

    /// `value_of` gives a channel's variable as it is now. One that the dialplan has set since the recovery stays.
    pub fn take_writes<'a>(
        &mut self,
        value_of: impl Fn(&str, &str) -> Option<&'a str>,
    ) -> Vec<Write> {
        let mut writes = Vec::new();
        for index in std::mem::take(&mut self.due) {
            let value: Box<str> = self.renamed(&self.mentions[index].original).into();
            let mention = &mut self.mentions[index];
            let is_unchanged = value_of(&mention.channel, &mention.variable)
                .is_some_and(|it| *it == *mention.original || *it == *mention.written);
            if is_unchanged && value != mention.written {
                mention.written.clone_from(&value);
                writes.push(Write {
                    channel: mention.channel.clone(),
                    variable: mention.variable.clone(),
                    value,
                });
            }
        }
        writes
    }
}

pub fn names(text: &str) -> impl Iterator<Item = &str> {
    names_in(text).into_iter().map(|name| &text[name])
}

pub fn has_name(text: &str) -> bool {
    !names_in(text).is_empty()
}

pub fn is_recording_id(text: &str) -> bool {
    text.starts_with("0x") && id_length(text) == Some(text.len())
}

/// The places of names such as `PJSIP/100-0000002a`, `Local/100@in-0000002a;1` and `0x7f00aa001020`.
///
/// A file keeps its name. So a path has none, and neither has a word such as `PJSIP/100-0000002a-in.wav`.
fn names_in(text: &str) -> Vec<Range<usize>> {
    let (mut names, mut from) = (Vec::new(), 0);
    for (at, _) in text.match_indices(['P', 'L', '0']) {
        let rest = &text[at..];
        let length = match () {
            () if at < from || text.starts_with('/') => None,
            () if rest.starts_with("PJSIP/") || rest.starts_with("Local/") => name_length(rest),
            () => id_length(rest),
        };
        if let Some(length) = length.filter(|it| !ends_as_file(&rest[*it..])) {
            from = at + length;
            names.push(at..from);
        }
    }
    names
}

/// Whether the word at the start of `text` ends in a file's suffix.
fn ends_as_file(text: &str) -> bool {
    let is_in_word = |it: char| it.is_ascii_alphanumeric() || ".-_".contains(it);
    let word = &text[..text.len() - text.trim_start_matches(is_in_word).len()];
    let suffix = word.rsplit_once('.').map(|(_, suffix)| suffix);
    suffix.is_some_and(|it| it.starts_with(char::is_alphabetic))
}

fn name_length(text: &str) -> Option<usize> {
    let (technology, rest) = text.split_once('/')?;
    let device = rest.split(['/', ',', '&', '^', '|', ' ']).next()?;
    let mut counters = device.rmatch_indices('-').map(|(at, _)| at + 1);
    let counter = counters.find(|at| hex_digits(&device[*at..]) == COUNTER_DIGITS)?;
    let half = if technology == "Local" { ";1".len() } else { 0 };
    let length = technology.len() + 1 + counter + COUNTER_DIGITS + half;
    text.is_char_boundary(length).then_some(length)
}

fn id_length(text: &str) -> Option<usize> {
    let digits = hex_digits(text.strip_prefix("0x")?);
    (digits >= MIN_ID_DIGITS).then_some("0x".len() + digits)
}

fn hex_digits(text: &str) -> usize {
    text.bytes().take_while(u8::is_ascii_hexdigit).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    const FIRST: &str = "PJSIP/trunk-00000000";
    const SECOND: &str = "PJSIP/trunk-00000001";

    #[test]
    fn names_and_ids_are_replaced_wherever_they_stand() {
        let mut renaming = Renaming::default();
        renaming.rename(FIRST, SECOND);
        renaming.rename("Local/1@from-queue-0000000a;2", FIRST);
        renaming.rename("0x7f0012345678", "0x55aa00112233");
        assert_eq!(
            renaming.renamed("RG/600/PJSIP/trunk-00000000,Local/1@from-queue-0000000a;2^0x7f0012345678&PJSIP/trunk"),
            "RG/600/PJSIP/trunk-00000001,PJSIP/trunk-00000000^0x55aa00112233&PJSIP/trunk"
        );
        assert!(has_name("PJSIP/trunk-00000000_1766650000.12"));
        for text in [
            "1766650000.12",
            "PJSIP/trunk-00000000-in.wav",
            "/records/PJSIP/trunk-00000000",
            "PJSIP/trunk/sip:1@a-00000000",
            "Local/1-00000000",
        ] {
            assert!(!has_name(text), "{text}");
        }
    }

    #[test]
    fn a_new_name_is_not_taken_for_another_channels_old_one() {
        let mut renaming = Renaming::default();
        renaming.add_variable(SECOND, "__WAITER", FIRST);
        renaming.rename(FIRST, SECOND);
        assert_eq!(&*renaming.take_writes(|_, _| Some(FIRST))[0].value, SECOND);
        renaming.rename(SECOND, FIRST);
        assert_eq!(renaming.take_writes(|_, _| Some(SECOND)), []);
    }

    #[test]
    fn a_variable_that_was_set_since_stays() {
        let mut renaming = Renaming::default();
        renaming.add_variable(SECOND, "PEER", FIRST);
        renaming.rename(FIRST, SECOND);
        assert_eq!(renaming.take_writes(|_, _| Some("other")), []);
    }
}
