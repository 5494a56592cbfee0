//! Asks Asterisk for the state of its conferences' members, and restores a conference's lock and recording. Events alone do not do: the menu action `admin_toggle_mute_participants` raises none.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use pbx_asterisk::ami_client::{Ami, AmiError, Message};
use pbx_call_state::application::{Application, CONFBRIDGE, Member};
use tokio::time::{Instant, sleep_until};

use crate::dialplan::{UNLOCK, accepted, is_accepted};

/// Time for the last recovered member to enter a conference, before that is locked or recorded.
pub const ENTRY_DELAY: Duration = Duration::from_secs(1);

/// The pause between two scans, which also merges the events of a large conference.
const SCAN_INTERVAL: Duration = Duration::from_millis(200);

pub struct Conferences {
    /// By name in lower case: whether the whole conference was muted, was locked and had a marked user when its members were listed, and how many there were. A member
    /// raises no event until its entry prompts are over.
    listed: BTreeMap<String, ([bool; 3], Option<u32>)>,
    /// The conferences that are being recorded, in lower case.
    recorded: BTreeSet<String>,
    /// The recovered conferences that were being recorded.
    to_record: BTreeSet<String>,
    /// The locked conferences that a member is about to enter again, in lower case, and when each is locked once more.
    entered: BTreeMap<String, Instant>,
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
            to_record: BTreeSet::new(),
            entered: BTreeMap::new(),
            is_stale: true,
            scan_at: Instant::now(),
        }
    }

    /// Has the next scan list the members of the event's conference, if it has one.
    pub fn on_event(&mut self, event: &Message) {
        if event.event() == Some("VarSet")
            && event.get("Variable") == Some(UNLOCK)
            && let Some(name) = event.get("Value")
        {
            self.entered
                .insert(name.to_lowercase(), Instant::now() + ENTRY_DELAY);
        }
        // An attended transfer raises the conference's events before the new channel takes its place.
        if event.event() == Some("Newexten")
            && event
                .get("Application")
                .is_some_and(|it| it.eq_ignore_ascii_case(CONFBRIDGE))
        {
            self.invalidate();
        }
        let is_of_conference = event.event().is_some_and(|it| it.starts_with("Confbridge"));
        let Some(name) = whole_name(event, "BridgeUniqueid").filter(|_| is_of_conference) else {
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
        if application.member.is_some_and(|it| it.is_recorded) {
            self.to_record.extend(application.conference());
        }
    }

    /// Asterisk refuses to start a recording that the bridge profile has started.
    pub async fn restore(&mut self, ami: &Ami) -> Result<(), AmiError> {
        for name in std::mem::take(&mut self.to_record) {
            is_accepted(
                ami.action("ConfbridgeStartRecord", &[("Conference", &name)])
                    .await,
            )?;
        }
        Ok(())
    }

    /// Only an administrator gets into a locked conference, so it is unlocked for a moment for each member who comes back.
    async fn restore_locks(&mut self, ami: &Ami) -> Result<(), AmiError> {
        let now = Instant::now();
        for (name, lock_at) in &self.entered {
            let action = if *lock_at <= now {
                "ConfbridgeLock"
            } else {
                "ConfbridgeUnlock"
            };
            is_accepted(ami.action(action, &[("Conference", name)]).await)?;
        }
        self.entered.retain(|_, lock_at| *lock_at > now);
        Ok(())
    }

    /// Waits until a scan is due, which is never while there is no conference.
    pub async fn due(&self) {
        if !self.is_stale && self.listed.is_empty() && self.entered.is_empty() {
            std::future::pending::<()>().await;
        }
        sleep_until(self.scan_at).await;
    }

    /// The members of all conferences that have changed, by channel.
    pub async fn scan(&mut self, ami: &Ami) -> Result<Vec<(Box<str>, Member)>, AmiError> {
        self.restore_locks(ami).await?;
        let before = std::mem::take(&mut self.listed);
        let mut members = Vec::new();
        for room in list(ami, "ConfbridgeListRooms", &[]).await? {
            let Some(name) = whole_name(&room, "Parties") else {
                continue;
            };
            let (key, flags) = (
                name.to_lowercase(),
                [
                    is_set(&room, "Muted"),
                    is_set(&room, "Locked") || self.entered.contains_key(&name.to_lowercase()),
                    room.get("Marked").is_some_and(|it| it != "0"),
                ],
            );
            let state = (flags, room.get("Parties").and_then(|it| it.parse().ok()));
            if before.get(&key) != Some(&state) {
                let rows = list(ami, "ConfbridgeList", &[("Conference", name)]).await?;
                members.extend(rows.iter().filter_map(|row| {
                    let member = Member {
                        is_muted: is_set(row, "Muted"),
                        is_waiting: is_set(row, "Waiting"),
                        is_admin: row.get("Admin") == Some("Yes"),
                        is_marked: row.get("MarkedUser") == Some("Yes"),
                        leaves_with_marked: is_set(row, "EndMarked"),
                        has_marked_user: flags[2],
                        is_locked: flags[1],
                        is_recorded: self.recorded.contains(&key),
                    };
                    Some((row.get("Channel")?.into(), member))
                }));
            }
            self.listed.insert(key, state);
        }
        (self.is_stale, self.scan_at) = (false, Instant::now() + SCAN_INTERVAL);
        Ok(members)
    }
}

/// A dialplan may name a conference after what a caller has dialled. Up to a line break, that may be another conference's name.
fn whole_name<'a>(message: &'a Message, next_header: &str) -> Option<&'a str> {
    let is_whole = message.has_run("", &["Conference", next_header]);
    message.get("Conference").filter(|_| is_whole)
}

/// In doubt a member counts as muted.
fn is_set(row: &Message, header: &str) -> bool {
    row.get(header) != Some("No")
}

/// Asterisk refuses to list nothing.
pub async fn list(
    ami: &Ami,
    action: &str,
    headers: &[(&str, &str)],
) -> Result<Vec<Message>, AmiError> {
    let answer = accepted(ami.action(action, headers).await)?;
    Ok(answer.unwrap_or_default().entries)
}

#[cfg(test)]
mod tests {
    use pbx_asterisk::ami_client::FakeManager;

    use super::*;

    /// A dialplan may name a conference after what the caller has dialled.
    #[tokio::test]
    async fn a_line_break_in_a_conferences_name_changes_no_other_conference() {
        let manager = FakeManager::start(|action| {
            let room = |name, locked| {
                format!(
                    "Event: ConfbridgeListRooms\r\nConference: {name}\r\nParties: 1\r\nMarked: 0\r\nLocked: {locked}\r\nMuted: No\r\n\r\n"
                )
            };
            let entries = match action {
                "ConfbridgeListRooms" => {
                    room("1", "No") + &room("1\nrest", "Yes") + &room("1\rrest", "Yes")
                }
                _ => "Event: ConfbridgeList\r\nChannel: PJSIP/a-1\r\n\r\n".to_owned(),
            };
            format!(
                "Response: Success\r\nEventList: start\r\n\r\n{entries}Event: End\r\nEventList: Complete\r\n\r\n"
            )
        });
        let ami = manager.connect(Duration::from_secs(10)).await;
        let members = Conferences::new().scan(&ami).await.unwrap();
        let locks: Vec<_> = members.iter().map(|(_, it)| it.is_locked).collect();
        assert_eq!(locks, [false]);
    }
}
