//! Asks Asterisk who is muted in its conferences. Events alone do not do: the menu action `admin_toggle_mute_participants` raises none.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_asterisk::ami_client::{Ami, AmiError, Message};
use pbx_call_state::application::Member;
use tokio::time::{Instant, sleep_until};

/// The pause between two scans, which also merges the events of a large conference.
const SCAN_INTERVAL: Duration = Duration::from_millis(200);

pub struct Conferences {
    /// By name in lower case: whether the whole conference was muted when its members were listed.
    listed: BTreeMap<String, bool>,
    /// There may be conferences that are not listed.
    is_stale: bool,
    scan_at: Instant,
}

impl Conferences {
    /// Knows no conference yet.
    pub fn new() -> Self {
        Self {
            listed: BTreeMap::new(),
            is_stale: true,
            scan_at: Instant::now(),
        }
    }

    /// Has the next scan list the members of this conference.
    pub fn invalidate(&mut self, conference: &str) {
        self.listed.remove(&conference.to_lowercase());
        self.is_stale = true;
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
            let (key, is_muted) = (name.to_lowercase(), is_set(&room, "Muted"));
            if before.get(&key) != Some(&is_muted) {
                let rows = list(ami, "ConfbridgeList", &[("Conference", name)]).await?;
                members.extend(rows.iter().filter_map(|row| {
                    let member = Member {
                        is_muted: is_set(row, "Muted"),
                        is_waiting: is_set(row, "Waiting"),
                    };
                    Some((row.only("Channel")?.into(), member))
                }));
            }
            self.listed.insert(key, is_muted);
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
async fn list(ami: &Ami, action: &str, headers: &[(&str, &str)]) -> Result<Vec<Message>, AmiError> {
    match ami.action(action, headers).await {
        Ok(answer) => Ok(answer.entries),
        Err(AmiError::Refused { .. }) => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}
