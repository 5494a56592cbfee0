//! The applications that extensions.conf calls and Asterisk lacks. Pure. Asterisk looks one up only when a call reaches it, and then hangs up.

use std::collections::BTreeSet;

use pbx_syntax::raw_text;

use crate::reading::extconfig::RealtimeMappings;
use crate::reading::parser::Statement;
use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Tree};

const FILE: &str = "extensions.conf";

/// A warning for each application that is not among `provided` (in lower case), with the first line that calls it.
pub(crate) fn missing(files: &Files, provided: &BTreeSet<String>) -> Vec<String> {
    if RealtimeMappings::read(files).is_ok_and(|it| it.mapping_for(FILE).is_some()) {
        return Vec::new();
    }
    let tree = Tree::load(files, FILE, OnUnresolved::Ignore).unwrap_or_default();
    let mut named = BTreeSet::new();
    let warnings = tree.locations.iter().filter_map(|location| {
        let context = &tree.sections[location.section?].name;
        let is_context = !["general", "globals"].iter().any(|it| context.eq_ignore_ascii_case(it));
        let line = &tree.lines[&*location.file][location.line];
        let name = application(&line.statement).filter(|_| is_context)?;
        let known_as = name.to_ascii_lowercase();
        (!provided.contains(&known_as) && named.insert(known_as)).then(|| {
            format!(
                "{}:{}: no module provides the application '{:.40}', so a call ends there: correct the name, or load its module",
                location.file,
                location.line + 1,
                raw_text::to_lossy(name),
            )
        })
    });
    warnings.collect()
}

/// Blanks before the parenthesis belong to the name.
fn application(statement: &Statement) -> Option<&str> {
    call(statement)?.split('(').next()
}

/// The application of a step with its arguments, as `pbx_load_config` of `pbx/pbx_config.c` splits a line.
pub(crate) fn call(statement: &Statement) -> Option<&str> {
    let Statement::Variable { name, value, .. } = statement else {
        return None;
    };
    let step = if name.eq_ignore_ascii_case("exten") {
        after_extension(value)?
    } else if name
        .get(..4)
        .is_some_and(|it| it.eq_ignore_ascii_case("same"))
    {
        value
    } else {
        return None;
    };
    let (priority, call) = step.split_once(',')?;
    // A line without a priority has its own error.
    let priority = priority.trim().split(['(', '+']).next()?;
    let is_step = ["n", "next", "s", "same"].contains(&priority) || priority.parse::<u32>().is_ok();
    is_step.then(|| call.trim_start())
}

/// A comma in the brackets of a pattern does not end it.
fn after_extension(value: &str) -> Option<&str> {
    let mut is_in_brackets = false;
    let is_end = |char| {
        is_in_brackets = char == '[' || (is_in_brackets && char != ']');
        char == ',' && !is_in_brackets
    };
    value.split_once(is_end).map(|(_, rest)| rest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_missing_application_is_named_once_with_its_line() {
        let dialplan = "[globals]\nsame = 1,Value\n[a]\nexten => _[1,2]X,1,DIAL(a,b)\nexten => 1,hint,PJSIP/1\n same => n(x),Ecoh()\n\
                        exten => 2,Dial(a,b)\n same => n,ecoh\n#include more.conf\n";
        let files = [(FILE, dialplan), ("more.conf", "exten => 3,1,Dial (a)\n")];
        let files = files.map(|(name, text)| (name.into(), text.into())).into();
        let found = missing(&files, &["dial".into()].into());
        assert_eq!(found.len(), 2, "{found:?}");
        assert!(found[0].starts_with("extensions.conf:6: ") && found[0].contains("'Ecoh'"));
        assert!(found[1].starts_with("more.conf:1: ") && found[1].contains("'Dial '"));
    }
}
