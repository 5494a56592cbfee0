//! Keeps a standby's Asterisk from what modules do without a call: reminders of calendars, `externnotify`, and logins by XMPP. Pure.

use std::fmt::Write as _;

use crate::error::ConfigError;
use crate::overlays::trunks::{append, blank_where, is_variable};
use crate::reading::sources::Files;
use crate::reading::tree::{LineLocation, OnUnresolved, Section, Tree};

const CALENDAR: &str = "calendar.conf";
const VOICEMAIL: &str = "voicemail.conf";
const XMPP: &str = "xmpp.conf";
/// A reload keeps the events that a calendar has, and schedules no reminder for them, unless the calendar was made with the last of these options.
const WITHOUT_REMINDERS: &str = "channel =\nautoreminder = 0\nfetch_again_at_reload = yes\n";

/// Edits a standby's files.
pub(crate) fn hold_back(standby: &mut Files) -> Result<(), ConfigError> {
    let calendars = load(standby, CALENDAR);
    let mut text = String::new();
    for (at, calendar) in calendars.sections.iter().enumerate() {
        if let Some(head) = calendars
            .addition_header(at, "")
            .filter(|_| reminds(calendar))
        {
            let _ = write!(text, "{head}{WITHOUT_REMINDERS}");
        }
    }
    append(standby, CALENDAR, &calendars, &text);
    let voicemail = load(standby, VOICEMAIL);
    blank_where(standby, &voicemail, |line| {
        is_variable(&voicemail, line, "externnotify")
    })?;
    if logs_in(&load(standby, XMPP)) {
        // The endpoints of the second name the clients of the first.
        for tree in [XMPP, "motif.conf"].map(|file| load(standby, file)) {
            let is_cut = |line: &LineLocation| {
                line.section
                    .is_some_and(|at| !is_general(&tree.sections[at]))
            };
            blank_where(standby, &tree, is_cut)?;
        }
    }
    Ok(())
}

/// The modules that a promotion reloads for the active's files, if Asterisk has them.
pub(crate) fn modules(active: &Files) -> Vec<&'static str> {
    let mut modules = Vec::new();
    if load(active, CALENDAR).sections.iter().any(reminds) {
        modules.push("res_calendar.so");
    }
    let notifies = |section: &Section| section.values("externnotify").next().is_some();
    if load(active, VOICEMAIL).sections.iter().any(notifies) {
        modules.extend([
            "app_voicemail.so",
            "app_voicemail_imap.so",
            "app_voicemail_odbc.so",
        ]);
    }
    if logs_in(&load(active, XMPP)) {
        modules.extend(["res_xmpp.so", "chan_motif.so"]);
    }
    modules
}

fn load(files: &Files, name: &str) -> Tree {
    Tree::load(files, name, OnUnresolved::Ignore).unwrap_or_default()
}

fn reminds(calendar: &Section) -> bool {
    !calendar.is_template && calendar.values("channel").next().is_some()
}

fn logs_in(xmpp: &Tree) -> bool {
    let mut sections = xmpp.sections.iter();
    sections.any(|it| !it.is_template && !is_general(it))
}

fn is_general(section: &Section) -> bool {
    section.name.eq_ignore_ascii_case("general")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_standby_keeps_calendars_and_mailboxes_and_acts_on_none() {
        let active: Files = [
            (
                CALENDAR,
                "[boss]\ntype=ical\nchannel=PJSIP/100\n[room]\ntype=ical\n",
            ),
            (
                VOICEMAIL,
                "[general]\nexternnotify=/opt/page\n[default]\n100 => 1\n",
            ),
            (XMPP, "[general]\ndebug=no\n[office]\ntype=client\n"),
            ("motif.conf", "[jingle]\nconnection=office\n"),
        ]
        .map(|(name, text)| (name.into(), text.into()))
        .into();
        let mut standby = active.clone();
        hold_back(&mut standby).unwrap();
        let last = |file, section, name| {
            let tree = load(&standby, file);
            Some(tree.section(section)?.values(name).last()?.to_owned())
        };
        assert_eq!(last(CALENDAR, "boss", "channel").unwrap(), "");
        assert_eq!(last(CALENDAR, "room", "fetch_again_at_reload"), None);
        assert_eq!(last(VOICEMAIL, "general", "externnotify"), None);
        assert_eq!(last(VOICEMAIL, "default", "100").unwrap(), "1");
        assert_eq!(last(XMPP, "general", "debug").unwrap(), "no");
        assert_eq!(last(XMPP, "office", "type"), None);
        assert_eq!(last("motif.conf", "jingle", "connection"), None);
        assert_eq!(modules(&active).len(), 6);
        assert_eq!(modules(&Files::new()), [""; 0]);
    }
}
