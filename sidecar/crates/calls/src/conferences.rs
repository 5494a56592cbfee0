//! Asks Asterisk for the state of its conferences' members, and restores a conference's lock and recording. Events alone do not do: the menu action `admin_toggle_mute_participants` raises none.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pbx_asterisk::ami_client::{Ami, AmiError, Message};
use pbx_call_state::application::{Application, CONFBRIDGE, Member};
use tokio::time::{Instant, sleep_until};

use crate::dialplan::is_accepted;

/// The pause between two scans, which also merges the events of a large conference.
const SCAN_INTERVAL: Duration = Duration::from_millis(200);

pub struct Conferences {
    /// By name in lower case: whether the whole conference was muted and locked when its members were listed, and how many there were. A member
    /// raises no event until its entry prompts are over.
    listed: BTreeMap<String, ([bool; 2], Option<u32>)>,
    /// The conferences that are being recorded, in lower case.
    recorded: BTreeSet<String>,
    /// Actions for recovered conferences, which wait until all members are back.
    restorations: BTreeSet<(&'static str, Box<str>)>,
    /// There may be conferences that are not listed.
    is_stale: bool,
    scan_at: Instant,
}

impl Conferences {
    /// Knows no conference yet.
    pub fn new() -> Self {
        Self {
            listed: BTreeMap::new(),
            recorded: BTreeSet::new(),
            restorations: BTreeSet::new(),
            is_stale: true,
            scan_at: Instant::now(),
        }
    }

    /// Has the next scan list the members of the event's conference, if it has one.
    pub fn on_event(&mut self, event: &Message) {
        // An attended transfer raises the conference's events before the new channel takes its place.
        if event.event() == Some("Newexten")
            && event
                .get("Application")
                .is_some_and(|it| it.eq_ignore_ascii_case(CONFBRIDGE))
        {
            self.invalidate();
        }
        let is_of_conference = event.event().is_some_and(|it| it.starts_with("Confbridge"));
        let Some(name) = event.get("Conference").filter(|_| is_of_conference) else {
            return;
        };
        let name = name.to_lowercase();
        self.listed.remove(&name);
        self.is_stale = true;
        match event.event() {
            Some("ConfbridgeRecord") => drop(self.recorded.insert(name)),
            Some("ConfbridgeStopRecord") => drop(self.recorded.remove(&name)),
            _ => {}
        }
    }

    /// Has the next scan list all members.
    pub fn invalidate(&mut self) {
        (self.listed, self.is_stale) = (BTreeMap::new(), true);
    }

    /// A caller is put back into this application.
    pub fn on_redial(&mut self, application: &Application) {
        if let Some((name, member)) = application.conference().zip(application.member) {
            let actions = [
                ("ConfbridgeLock", member.is_locked),
                ("ConfbridgeStartRecord", member.is_recorded),
            ];
            let due = actions.into_iter().filter(|(_, is_due)| *is_due);
            self.restorations
                .extend(due.map(|(action, _)| (action, name.as_str().into())));
        }
    }

    /// All members are back, but for those of the `awaited` conferences. Asterisk refuses to start a recording that the bridge profile has started.
    pub async fn restore(&mut self, ami: &Ami, awaited: &[String]) -> Result<(), AmiError> {
        let is_due = |(action, name): &(&str, Box<str>)| {
            *action != "ConfbridgeLock" || !awaited.iter().any(|it| it.eq_ignore_ascii_case(name))
        };
        let due: Vec<_> = self.restorations.extract_if(.., is_due).collect();
        for (action, name) in due {
            is_accepted(ami.action(action, &[("Conference", &name)]).await)?;
        }
        Ok(())
    }

    /// Waits until a scan is due, which is never while there is no conference.
    pub async fn due(&self) {
        if !self.is_stale && self.listed.is_empty() {
            std::future::pending::<()>().await;
        }
        sleep_until(self.scan_at).await;
    }

    /// The members of all conferences that have changed, by channel.
    pub async fn scan(&mut self, ami: &Ami) -> Result<Vec<(Box<str>, Member)>, AmiError> {
        let before = std::mem::take(&mut self.listed);
        let mut members = Vec::new();
        for room in list(ami, "ConfbridgeListRooms", &[]).await? {
            let name = room.get("Conference").unwrap_or_default();
            let (key, flags) = (
                name.to_lowercase(),
                [is_set(&room, "Muted"), is_set(&room, "Locked")],
            );
            let state = (flags, room.get("Parties").and_then(|it| it.parse().ok()));
            if before.get(&key) != Some(&state) {
                let rows = list(ami, "ConfbridgeList", &[("Conference", name)]).await?;
                members.extend(rows.iter().filter_map(|row| {
                    let member = Member {
                        is_muted: is_set(row, "Muted"),
                        is_waiting: is_set(row, "Waiting"),
                        is_admin: row.only("Admin") == Some("Yes"),
                        is_marked: row.only("MarkedUser") == Some("Yes"),
                        leaves_with_marked: is_set(row, "EndMarked"),
                        is_locked: flags[1],
                        is_recorded: self.recorded.contains(&key),
                    };
                    Some((row.only("Channel")?.into(), member))
                }));
            }
            self.listed.insert(key, state);
        }
        (self.is_stale, self.scan_at) = (false, Instant::now() + SCAN_INTERVAL);
        Ok(members)
    }
}

/// In doubt a member counts as muted.
fn is_set(row: &Message, header: &str) -> bool {
    row.only(header) != Some("No")
}

/// Asterisk refuses to list nothing.
pub async fn list(
    ami: &Ami,
    action: &str,
    headers: &[(&str, &str)],
) -> Result<Vec<Message>, AmiError> {
    match ami.action(action, headers).await {
        Ok(answer) => Ok(answer.entries),
        Err(AmiError::Refused { .. }) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}
