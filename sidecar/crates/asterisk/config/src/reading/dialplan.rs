//! The dialplan in a copy of a snapshot: whether two nodes have the same, and which contexts it has.

use std::collections::BTreeSet;
use std::path::Path;

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

use crate::error::ConfigError;
use crate::reading::dialplan_effects::Effects;
use crate::reading::extconfig::RealtimeMappings;
use crate::reading::lua::LuaExtensions;
use crate::reading::parser::is_true;
use crate::reading::sources::{self, Files};
use crate::reading::tree::{OnUnresolved, Outline};
use crate::store::template;

const EXTENSIONS: &str = "extensions.conf";
const OTHER_LANGUAGES: [&str; 2] = ["extensions.ael", "extensions.lua"];

/// What is known of a dialplan from its files.
#[derive(Clone, Debug, Default)]
pub struct Dialplan {
    /// Over extensions.conf with its includes and without comments, and over extensions.ael and extensions.lua. A node's values have no part in it.
    pub hash: Box<str>,
    /// `extenpatternmatchnew`, which does not prefer an extension for one caller ID to the one for everybody.
    pub has_new_matcher: bool,
    /// Whether it names the function `MUTEAUDIO`.
    pub mutes: bool,
    /// The steps whose arguments have an outside effect.
    pub effects: Effects,
    /// `None` if there may be others than those of extensions.conf.
    contexts: Option<BTreeSet<String>>,
}

impl Dialplan {
    /// Reads the folder that Asterisk reads.
    pub fn read(dir: &Path) -> Result<Self, ConfigError> {
        let mut dialplan = Self::of(&sources::read_dir(dir)?)?;
        if let Some(hash) = template::dialplan_hash(dir) {
            dialplan.hash = hash.into();
        }
        Ok(dialplan)
    }

    /// The names of the files that it consists of.
    pub(crate) fn file_names(files: &Files) -> BTreeSet<String> {
        let tree = Outline::load(files, EXTENSIONS, OnUnresolved::Ignore).unwrap_or_default();
        let others = OTHER_LANGUAGES.map(String::from).into_iter();
        let others = others.filter(|name| files.contains_key(name));
        tree.files.into_iter().chain(others).collect()
    }

    /// Whether Asterisk certainly has no such context.
    pub fn lacks(&self, context: &str) -> bool {
        let contexts = self.contexts.as_ref();
        contexts.is_some_and(|contexts| !contexts.contains(context))
    }

    fn of(files: &Files) -> Result<Self, ConfigError> {
        let sections = Outline::load(files, EXTENSIONS, OnUnresolved::Ignore)?.sections;
        let mut hasher = Sha256::new();
        for section in &sections {
            hasher.update(format!("[{}]\n", section.name));
            for (name, value) in &section.variables {
                hasher.update(format!("{name}={value}\n"));
            }
        }
        let mut has_others = RealtimeMappings::read(files)?
            .mapping_for(EXTENSIONS)
            .is_some();
        for text in OTHER_LANGUAGES.iter().filter_map(|name| files.get(*name)) {
            hasher.update(text);
            has_others = true;
        }
        let general = sections
            .iter()
            .filter(|it| it.name.eq_ignore_ascii_case("general"));
        let has_new_matcher = general.flat_map(|it| &it.variables).any(|(name, value)| {
            name.eq_ignore_ascii_case("extenpatternmatchnew") && is_true(value)
        });
        let steps = sections.iter().flat_map(|it| &it.variables);
        let steps = steps.map(|(_, value)| value.as_bytes());
        let others = OTHER_LANGUAGES.iter().filter_map(|name| files.get(*name));
        let mutes = steps
            .chain(others.map(Vec::as_slice))
            .any(|text| memchr::memmem::find(text, b"MUTEAUDIO").is_some());
        let [ael, lua] = OTHER_LANGUAGES
            .map(|name| String::from_utf8_lossy(files.get(name).map_or(&[], Vec::as_slice)));
        let effects = Effects::of(&sections, LuaExtensions::of(&lua, &ael, &sections));
        let names = sections.into_iter().map(|section| section.name);
        Ok(Self {
            hash: HEXLOWER.encode(&hasher.finalize()[..6]).into(),
            has_new_matcher,
            mutes,
            effects,
            contexts: (!has_others).then(|| names.collect()),
        })
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn dialplan(included: &str) -> Dialplan {
        let files = [
            (EXTENSIONS, "#include more.conf\n"),
            ("more.conf", included),
        ];
        Dialplan::of(&files.map(|(name, text)| (name.into(), text.into())).into()).unwrap()
    }

    #[test]
    fn hints_are_counted() {
        let text = "[in]\nexten => 1,hint,PJSIP/1\nexten => 2, hint ,PJSIP/2\nexten => 3,1,NoOp(a,hint)\n same => hint,PJSIP/3\n";
        assert_eq!(dialplan(text).effects.hints(), 3);
    }

    #[test]
    fn a_step_changes_the_hash_and_a_comment_does_not() {
        let first = dialplan("[in]\nexten => s,1,Wait(1)\n");
        assert_eq!(first.hash, dialplan("[in] ; x\nexten=>s,1,Wait(1)\n").hash);
        assert_ne!(first.hash, dialplan("[in]\nexten => s,1,Wait(2)\n").hash);
        assert!(first.lacks("out") && !first.lacks("in"));
        let new_matcher = dialplan("[general]\nextenpatternmatchnew=yes\n");
        assert!(new_matcher.has_new_matcher && !first.has_new_matcher);
    }
}
