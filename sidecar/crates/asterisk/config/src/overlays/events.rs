//! Enables the AMI events that the sidecar needs ([`requirements`]) where the user's files disable them, and disables the dearest if nobody reads them. Pure.
//!
//! Both switches act on all AMI users at once: `disabledevents` of manager.conf, and `decline` of stasis.conf. Other events stay as they are.

use std::collections::BTreeSet;

use crate::checks::requirements;
use crate::overlays::overrides::{AMI_USER, append};
use crate::reading::extconfig::RealtimeMappings;
use crate::reading::parser::{self, Line, Statement};
use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Tree};

const MANAGER: &str = "manager.conf";
/// The class `dialplan`, which is most of a call's events. Before 22.11, each costs time in every session, also in one that wants no events.
const DIALPLAN_EVENTS: [&str; 2] = ["Newexten", "VarSet"];

/// A file that Asterisk refuses is left unchanged, and reported elsewhere. `has_hub_users`: the hub has users that these files do not name.
pub(crate) fn overlay(files: &mut Files, recovers_calls: bool, has_hub_users: bool) {
    let (events, message_types): (Vec<_>, Vec<_>) = requirements::events(recovers_calls).unzip();
    if let Ok(tree) = Tree::load(files, MANAGER, OnUnresolved::Ignore) {
        let is_read = has_hub_users || may_read_dialplan(files, &tree);
        let unread: &[&str] = if is_read { &[] } else { &DIALPLAN_EVENTS };
        set_in_manager(files, &tree, &events, unread);
    }
    if let Ok(tree) = Tree::load(files, "stasis.conf", OnUnresolved::Ignore) {
        accept_in_stasis(files, &tree, &message_types);
    }
}

/// Whether one of the owner's users may have that class. Asterisk makes one of each `hasmanager` in users.conf.
fn may_read_dialplan(files: &Files, manager: &Tree) -> bool {
    let users = manager.sections.iter().filter(|it| it.name != AMI_USER);
    let mut classes = users.flat_map(|it| it.values("read"));
    let users_conf = Tree::load(files, "users.conf", OnUnresolved::Ignore).unwrap_or_default();
    let mut has_manager = (users_conf.sections.iter()).flat_map(|it| it.values("hasmanager"));
    let is_in_database = |it: RealtimeMappings| it.mapping_for(MANAGER).is_some();
    // The sidecar's own user includes the file with its secret.
    let is_secret = |section: usize| manager.sections[section].name == AMI_USER;
    classes.any(|it| it.contains("dialplan") || it.split(',').any(|it| it.trim() == "all"))
        || has_manager.any(parser::is_true)
        || !manager
            .unread
            .iter()
            .all(|it| it.section.is_some_and(is_secret))
        || RealtimeMappings::read(files).map_or(true, is_in_database)
}

/// The last `disabledevents` counts, and its names are case-sensitive (`load_disabledevents` of main/manager.c). The line is always written, since
/// a reload without one keeps the former names.
fn set_in_manager(files: &mut Files, tree: &Tree, needed: &[&str], unread: &[&str]) {
    let Some(general) = tree.section("general") else {
        return;
    };
    let own = general.values("disabledevents").last().unwrap_or_default();
    let names = own.split(',').map(str::trim).chain(unread.iter().copied());
    let names: BTreeSet<_> = names
        .filter(|name| !name.is_empty() && !needed.contains(name))
        .collect();
    let names = Vec::from_iter(names).join(",").replace(';', "\\;");
    let addition = format!("[general](+)\ndisabledevents = {names}\n");
    append(files, MANAGER, tree, &addition);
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
        overlay(&mut files, recovers_calls, false);
        String::from_utf8(files.remove(name).unwrap()).unwrap()
    }

    #[test]
    fn only_events_of_features_in_use_are_enabled() {
        let sample = "[general]\ndisabledevents = Newexten, RTCPSent\n";
        let disabled = overlaid("manager.conf", sample, false);
        assert!(
            disabled.ends_with("= Newexten,RTCPSent,VarSet\n"),
            "{disabled}"
        );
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

    #[test]
    fn events_of_the_dialplan_stay_for_a_user_who_may_read_them() {
        for (users, expected) in [
            ("[crm]\nread = call,agent", "Newexten,VarSet"),
            ("[pbx-ha]\nread = all", "Newexten,VarSet"),
            ("[gui]\nread = system, all", ""),
            ("[t](!)\nread = dialplan\n[gui](t)", ""),
            ("#include /etc/other/users.conf", ""),
        ] {
            let built = overlaid("manager.conf", &format!("[general]\n{users}\n"), false);
            let line = format!("disabledevents = {expected}\n");
            assert!(built.ends_with(&line), "{built}");
        }
    }
}
