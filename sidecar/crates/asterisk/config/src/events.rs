//! Enables the AMI events that the sidecar needs ([`requirements`]) where the user's files disable them. Pure.
//!
//! Both switches act on all AMI users at once: `disabledevents` of manager.conf, and `decline` of stasis.conf. Other events stay disabled.

use super::overrides::append;
use super::parser::{self, Line, Statement};
use super::sources::Files;
use super::tree::{OnUnresolved, Tree};
use crate::requirements;

/// A file that Asterisk refuses is left unchanged, and reported elsewhere.
pub(super) fn overlay(files: &mut Files, recovers_calls: bool) {
    let (events, message_types): (Vec<_>, Vec<_>) = requirements::events(recovers_calls).unzip();
    if let Ok(tree) = Tree::load(files, "manager.conf", OnUnresolved::Ignore) {
        enable_in_manager(files, &tree, &events);
    }
    if let Ok(tree) = Tree::load(files, "stasis.conf", OnUnresolved::Ignore) {
        accept_in_stasis(files, &tree, &message_types);
    }
}

/// The last `disabledevents` counts, and its names are case-sensitive (`load_disabledevents` of main/manager.c).
fn enable_in_manager(files: &mut Files, tree: &Tree, needed: &[&str]) {
    let general = tree.section("general");
    let Some(disabled) = general.and_then(|section| section.values("disabledevents").last()) else {
        return;
    };
    let names = disabled.split(',').map(str::trim);
    let (enabled, kept): (Vec<_>, Vec<_>) = names.partition(|name| needed.contains(name));
    if !enabled.is_empty() {
        let kept = kept.join(",").replace(';', "\\;");
        let addition = format!("[general](+)\ndisabledevents = {kept}\n");
        append(files, "manager.conf", tree, &addition);
    }
}

/// Each `decline` adds to the earlier ones, so the line itself has to go.
fn accept_in_stasis(files: &mut Files, tree: &Tree, needed: &[Option<&str>]) {
    let declines_needed = |line: &Line| match &line.statement {
        Statement::Variable { name, value, .. } => {
            name.eq_ignore_ascii_case("decline") && needed.contains(&Some(&**value))
        }
        _ => false,
    };
    for (name, lines) in &tree.lines {
        let Some(text) = files.get_mut(name) else {
            continue;
        };
        // From the end, so that the ranges of earlier lines stay valid.
        for line in lines.iter().rev().filter(|line| declines_needed(line)) {
            let blank = parser::blanked(line, text);
            text.splice(line.bytes.clone(), blank);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn overlaid(name: &str, text: &str, recovers_calls: bool) -> String {
        let mut files: Files = [(name.to_owned(), text.as_bytes().to_vec())].into();
        overlay(&mut files, recovers_calls);
        String::from_utf8(files.remove(name).unwrap()).unwrap()
    }

    #[test]
    fn only_events_of_features_in_use_are_enabled() {
        let sample = "[general]\ndisabledevents = Newexten, RTCPSent\n";
        assert_eq!(overlaid("manager.conf", sample, false), sample);
        let enabled = overlaid("manager.conf", sample, true);
        assert!(
            enabled.ends_with("disabledevents = RTCPSent\n"),
            "{enabled}"
        );
    }

    #[test]
    fn a_needed_message_type_is_not_declined() {
        let declined = "[declined_message_types]\ndecline=ast_channel_entered_bridge_type\ndecline=ast_channel_varset_type\n";
        let accepted = overlaid("stasis.conf", declined, false);
        assert!(
            !accepted.contains("\ndecline=ast_channel_entered"),
            "{accepted}"
        );
        assert_eq!(accepted.lines().nth(2), declined.lines().nth(2));
    }
}
