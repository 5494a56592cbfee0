//! Which extensions are functions of extensions.lua. Asterisk shows all of such a function as one step with the priority 1, so no channel can go on in it.

use std::collections::{BTreeMap, BTreeSet};

use crate::reading::dialplan_effects::matches;
use crate::reading::tree::Section;

/// Empty without that file.
#[derive(Clone, Debug, Default)]
pub struct LuaExtensions {
    /// The file's keys of tables, among which are its contexts.
    keys: BTreeSet<String>,
    /// Of extensions.conf, whose extensions Asterisk prefers.
    contexts: BTreeMap<String, Context>,
}

#[derive(Clone, Debug, Default)]
struct Context {
    patterns: BTreeSet<String>,
    includes: Vec<String>,
    has_switch: bool,
}

impl LuaExtensions {
    pub(crate) fn of(lua: &str, ael: &str, sections: &[Section]) -> Self {
        let is_name = |it: char| it.is_alphanumeric() || "_-".contains(it);
        let code = lua.lines().filter_map(|line| line.split("--").next());
        let assigned = code.flat_map(|line| line.rsplit('=').skip(1));
        let keys = assigned.filter_map(|it| it.rsplit(|it| !is_name(it)).find(|it| !it.is_empty()));
        let keys = keys.filter(|key| !ael.contains(&format!("context {key} ")));
        let mut found = Self {
            keys: keys.map(String::from).collect(),
            ..Self::default()
        };
        for section in sections.iter().filter(|_| !lua.is_empty()) {
            let first = |value: &str| {
                value
                    .split([',', '/'])
                    .next()
                    .unwrap_or(value)
                    .trim()
                    .into()
            };
            let context = found.contexts.entry(section.name.clone()).or_default();
            context.patterns.extend(section.values("exten").map(first));
            context
                .includes
                .extend(section.values("include").map(first));
            context.has_switch |= section.values("switch").any(|it| !it.starts_with("Lua"));
        }
        found
    }

    /// Whether a channel at the priority 1 of this extension runs such a function.
    pub fn has(&self, context: &str, extension: &str) -> bool {
        let (mut is_in_lua, mut seen, mut names) = (false, BTreeSet::new(), vec![context]);
        while let Some(name) = names.pop() {
            is_in_lua |= self.keys.contains(name);
            if let Some(context) = self.contexts.get(name).filter(|_| seen.insert(name)) {
                if context.has_switch || context.patterns.iter().any(|it| matches(it, extension)) {
                    return false;
                }
                names.extend(context.includes.iter().map(String::as_str));
            }
        }
        is_in_lua
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::tree::{OnUnresolved, Outline};

    #[test]
    fn an_extension_is_of_lua_unless_another_file_has_it() {
        let conf = "[in]\ninclude => from-desk\nexten => _2X,1,Wait(1)\n[plain]\n";
        let files = [("extensions.conf".into(), conf.into())].into();
        let tree = Outline::load(&files, "extensions.conf", OnUnresolved::Ignore).unwrap();
        let lua =
            "-- plain = {}\nextensions = {[\"from-desk\"] = {}; demo={}}\nextensions.late = {}";
        let found = LuaExtensions::of(lua, "context demo {}", &tree.sections);
        for (context, extension, expected) in [
            ("in", "30", true),
            ("in", "20", false),
            ("late", "1", true),
            ("plain", "1", false),
            ("demo", "1", false),
        ] {
            assert_eq!(found.has(context, extension), expected, "{context}");
        }
    }
}
