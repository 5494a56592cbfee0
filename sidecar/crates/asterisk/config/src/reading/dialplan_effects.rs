//! The steps of extensions.conf whose arguments have an outside effect when they are evaluated. Asterisk raises no event until that is over.

use std::collections::{BTreeMap, BTreeSet};

use pbx_syntax::functions::has_effect_when_evaluated;

use crate::reading::lua::LuaExtensions;
use crate::reading::tree::Section;

/// Whether the arguments of a step have an outside effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Effect {
    /// They have none.
    None,
    /// The step may come from AEL, Lua or a switch.
    Unknown,
    /// They have one in an extension that matches, though Asterisk may prefer another.
    Known,
}

/// Those of a whole dialplan.
#[derive(Clone, Debug, Default)]
pub struct Effects {
    contexts: BTreeMap<String, Context>,
    may_begin_with_one: bool,
    /// The extensions whose steps cannot be told apart.
    pub lua: LuaExtensions,
}

#[derive(Clone, Debug, Default)]
struct Context {
    steps: Vec<Step>,
    includes: Vec<String>,
    has_switch: bool,
    hints: usize,
}

#[derive(Clone, Debug)]
struct Step {
    pattern: String,
    /// `None` if it counts from a label.
    priority: Option<u32>,
    /// `None` for those that run another.
    application: Option<String>,
}

impl Effects {
    pub(crate) fn of(sections: &[Section], lua: LuaExtensions) -> Self {
        let mut contexts = BTreeMap::<_, Context>::new();
        for section in sections.iter().filter(|it| !it.is_template) {
            contexts
                .entry(section.name.clone())
                .or_default()
                .add(section);
        }
        let at_first_step = |it: &Context| it.effect_at(None, 1, None) != Effect::None;
        Self {
            may_begin_with_one: contexts.values().any(at_first_step),
            contexts,
            lua,
        }
    }

    /// For the step at this place. Without an extension or an application: for any of them.
    pub fn at(
        &self,
        context: &str,
        extension: Option<&str>,
        priority: u32,
        application: Option<&str>,
    ) -> Effect {
        if !self.contexts.contains_key(context) {
            return Effect::Unknown;
        }
        let (mut effect, mut seen, mut names) = (Effect::None, BTreeSet::new(), vec![context]);
        while let Some(name) = names.pop() {
            // Modules such as res_parking make contexts of their own.
            if let Some(context) = self.contexts.get(name).filter(|_| seen.insert(name)) {
                effect = effect.max(context.effect_at(extension, priority, application));
                names.extend(context.includes.iter().map(String::as_str));
            }
        }
        effect
    }

    /// Whether the first step of an extension may have one, in any context.
    pub fn may_begin_with_one(&self) -> bool {
        self.may_begin_with_one
    }

    /// How many hints extensions.conf has.
    pub fn hints(&self) -> usize {
        self.contexts.values().map(|it| it.hints).sum()
    }
}

impl Context {
    /// As `pbx_load_config` numbers the steps.
    fn add(&mut self, section: &Section) {
        let (mut extension, mut priority) = ("", None::<u32>);
        for (key, value) in &section.variables {
            let (first, rest) = value.split_once(',').unwrap_or((value, ""));
            let (given, arguments) = match &*key.to_ascii_lowercase() {
                "exten" => {
                    extension = first.split('/').next().unwrap_or(first).trim();
                    rest.split_once(',').unwrap_or((rest, ""))
                }
                "same" => (first, rest),
                "include" => {
                    self.includes.push(first.trim().to_owned());
                    continue;
                }
                other => {
                    self.has_switch |= other.ends_with("switch");
                    continue;
                }
            };
            priority = match given.split('(').next().unwrap_or(given).trim() {
                "hint" => {
                    self.hints += 1;
                    continue;
                }
                "n" | "next" => priority.map(|it| it.saturating_add(1)),
                "s" | "same" => priority,
                number => number.parse().ok(),
            };
            if has_effect_when_evaluated(arguments) {
                let name = arguments
                    .split(['(', ','])
                    .next()
                    .unwrap_or_default()
                    .trim();
                let runs_another = ["Exec", "ExecIf", "TryExec"]
                    .iter()
                    .any(|it| it.eq_ignore_ascii_case(name));
                self.steps.push(Step {
                    pattern: extension.to_owned(),
                    priority,
                    application: (!runs_another).then(|| name.to_owned()),
                });
            }
        }
    }

    fn effect_at(
        &self,
        extension: Option<&str>,
        priority: u32,
        application: Option<&str>,
    ) -> Effect {
        let steps = self.steps.iter().filter(|step| {
            let names = step.application.as_ref().zip(application);
            step.priority.is_none_or(|it| it == priority)
                && names.is_none_or(|(own, name)| own.eq_ignore_ascii_case(name))
                && extension.is_none_or(|it| matches(&step.pattern, it))
        });
        let effects = steps.map(|it| it.priority.map_or(Effect::Unknown, |_| Effect::Known));
        let of_switch = self.has_switch.then_some(Effect::Unknown);
        effects.chain(of_switch).max().unwrap_or(Effect::None)
    }
}

/// As `ast_extension_match`, which ignores dashes. An extension with a global variable may be any.
pub(crate) fn matches(pattern: &str, extension: &str) -> bool {
    let mut letters = extension.chars().filter(|it| *it != '-');
    if pattern.contains("${") {
        return true;
    }
    let Some(mut rest) = pattern.strip_prefix('_') else {
        return pattern.chars().filter(|it| *it != '-').eq(letters);
    };
    while let Some(sign) = rest.chars().next() {
        rest = &rest[sign.len_utf8()..];
        let is_match = match sign.to_ascii_uppercase() {
            '-' | ' ' => true,
            '!' => return true,
            '.' => return letters.next().is_some(),
            'X' => matches!(letters.next(), Some('0'..='9')),
            'Z' => matches!(letters.next(), Some('1'..='9')),
            'N' => matches!(letters.next(), Some('2'..='9')),
            '[' => {
                let set;
                (set, rest) = rest.split_once(']').unwrap_or((rest, ""));
                letters.next().is_some_and(|it| is_in_set(set, it))
            }
            _ => letters.next() == Some(sign),
        };
        if !is_match {
            return false;
        }
    }
    letters.next().is_none()
}

fn is_in_set(set: &str, letter: char) -> bool {
    let set: Vec<char> = set.chars().collect();
    let is_range = |it: &[char]| it[1] == '-' && (it[0]..=it[2]).contains(&letter);
    set.contains(&letter) || set.windows(3).any(is_range)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::dialplan::tests::dialplan;

    #[test]
    fn a_step_is_found_by_its_pattern_and_priority_through_includes() {
        let effects = dialplan(
            "[in]\ninclude => pay\ninclude => parkedcalls\n[rt]\nswitch => Realtime\n[pay]\ninclude => in\nexten => _8[0-2]X.,hint,PJSIP/1\n\
             exten => _8[0-2]X.,1,Answer()\n same => n(book),Set(R=${CURL(a)})\n same => n,Wait(1)\nexten => 5/100,1,Set(R=${SHELL(a)})\n",
        )
        .effects;
        for (context, extension, priority, expected) in [
            ("in", Some("8123"), 2, Effect::Known),
            ("in", Some("8123"), 3, Effect::None),
            ("in", Some("8323"), 2, Effect::None),
            ("in", Some("812"), 2, Effect::None),
            ("in", Some("5"), 1, Effect::Known),
            ("in", None, 1, Effect::Known),
            ("rt", Some("1"), 1, Effect::Unknown),
            ("of-ael", Some("1"), 1, Effect::Unknown),
        ] {
            let found = effects.at(context, extension, priority, None);
            assert_eq!(found, expected, "{context},{extension:?},{priority}");
        }
        let found = ["set", "BackGround"].map(|it| effects.at("in", Some("8123"), 2, Some(it)));
        assert_eq!(found, [Effect::Known, Effect::None]);
    }
}
