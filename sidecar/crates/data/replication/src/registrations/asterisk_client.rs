//! Connects the replica to one Asterisk process: reads registrations by AMI and writes them by ARI, sequentially, to keep updates in order.

use std::collections::{BTreeSet, VecDeque};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use data_encoding::HEXLOWER;
use md5::{Digest as _, Md5};
use pbx_asterisk::BuiltConfig;
use pbx_asterisk::ami_client::{Ami, AmiError, Message, Subscription};
use pbx_asterisk::ari::{Ari, AriError};
use pbx_asterisk::qualify::qualify_aor;
use pbx_crds::error_chain::chain;
use pbx_support::clock::unix_time;
use pbx_support::role::REPLICATION_DELAY;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use pbx_syntax::raw_text;
use serde::de::IgnoredAny;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::apply::ContactRequest;
use super::change_log::MAX_HISTORY;
use super::registration::{Registration, aor_of};
use crate::astdb;
use crate::sync::SyncRequest;

/// The family of registrations in Asterisk's database.
pub const FAMILY: &str = "registrar/contact";
/// A list of thousands takes Asterisk a while.
const AMI_TIMEOUT: Duration = Duration::from_secs(10);
/// Capacity of the event queue. After an overflow the list is read again.
const EVENT_QUEUE_CAPACITY: usize = 1024;
/// The active rereads the list this often, to catch changes that raised no event.
const LIST_INTERVAL: Duration = Duration::from_mins(1);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// A result or event from Asterisk.
pub enum AsteriskEvent {
    /// The full list of registrations.
    List(Vec<Registration>),
    /// The list that was read for this request has been emitted.
    Listed(SyncRequest),
    /// A changed registration; `None` if it ended.
    Changed(String, Option<Registration>),
    /// What the active had of a contact just before its removal.
    Removing(Registration),
    /// Whether Asterisk carried out the work.
    Done(bool),
}

/// Serves one Asterisk process until the future is dropped.
pub async fn serve(
    configured: &BuiltConfig,
    ari: Ari,
    is_active: watch::Receiver<bool>,
    requests: mpsc::Receiver<ContactRequest>,
    sync_requests: mpsc::Receiver<SyncRequest>,
    event_tx: mpsc::Sender<AsteriskEvent>,
) {
    let mut client = AsteriskClient {
        configured,
        ari,
        is_active,
        requests,
        sync_requests,
        event_tx,
        removed: VecDeque::new(),
        has_logged_error: false,
    };
    loop {
        let Err(error) = client.session().await;
        tracing::debug!(
            reason = error.reason(),
            "AMI connection for registrations closed"
        );
        sleep(RECONNECT_DELAY).await;
    }
}

struct AsteriskClient<'a> {
    configured: &'a BuiltConfig,
    ari: Ari,
    is_active: watch::Receiver<bool>,
    requests: mpsc::Receiver<ContactRequest>,
    /// Each has the list read again, which finds the changes that raised no event.
    sync_requests: mpsc::Receiver<SyncRequest>,
    event_tx: mpsc::Sender<AsteriskEvent>,
    /// The last contacts that were removed from an Asterisk whose AORs are in a database. A standby does not see those AORs, and so keeps the status of
    /// a removed contact (`sip_options_contact_delete_management_task` in `pjsip_options.c`). Its return then raises `PeerStatus`, but no `ContactStatus`.
    removed: VecDeque<Arc<str>>,
    /// The failure has been logged.
    has_logged_error: bool,
}

impl AsteriskClient<'_> {
    async fn session(&mut self) -> Result<Infallible, AmiError> {
        let wanted = Subscription {
            events: if self.has_database_aors() {
                &["ContactStatus", "PeerStatus"]
            } else {
                &["ContactStatus"]
            },
            classes: &["system"],
            excluded: None,
            capacity: EVENT_QUEUE_CAPACITY,
        };
        // On a standby too: after a promotion, phones would reach Asterisk before the subscription does.
        let mut events = self.configured.subscribe(AMI_TIMEOUT, wanted).await?;
        let ami = self.configured.connect_without_events(AMI_TIMEOUT).await?;
        self.is_active.mark_unchanged();
        self.list(&ami).await?;
        let mut list_at = Instant::now() + LIST_INTERVAL;
        loop {
            let is_active = self.is_active.latest();
            tokio::select! {
                event = events.next() => match event {
                    Some(_) if !self.is_active.latest() => {}
                    Some(event) if !events.take_gap() => self.on_event(&ami, &event).await?,
                    Some(_) => {
                        while events.try_next().is_some() {}
                        self.list(&ami).await?;
                    }
                    None => return Err(connection_lost()),
                },
                Some(request) = self.requests.recv() => self.execute(&ami, request).await?,
                Some(request) = self.sync_requests.recv() => {
                    self.list(&ami).await?;
                    self.emit(AsteriskEvent::Listed(request)).await;
                }
                Ok(()) = self.is_active.changed() => {
                    if self.is_active.latest_and_update() {
                        list_at = Instant::now() + REPLICATION_DELAY;
                    } else {
                        self.list(&ami).await?;
                    }
                }
                () = sleep_until(list_at), if is_active => {
                    self.list(&ami).await?;
                    list_at = Instant::now() + LIST_INTERVAL;
                }
            }
        }
    }

    fn has_database_aors(&self) -> bool {
        self.configured.snapshot.databases.shared.has_aors()
    }

    fn remember_removal(&mut self, id: &Arc<str>) {
        if self.has_database_aors() && !self.removed.contains(id) {
            self.removed.push_front(id.clone());
            self.removed.truncate(MAX_HISTORY);
        }
    }

    /// Looks for removed contacts that have returned. The event names no AOR, so one with another name than its endpoint is left to the next list.
    async fn on_endpoint_reachable(&mut self, ami: &Ami, endpoint: &str) -> Result<(), AmiError> {
        let ids = self.removed.iter().filter(|id| aor_of(id) == endpoint);
        for id in ids.cloned().collect::<Vec<_>>() {
            if let Some(found) = read_registration(ami, &id).await? {
                self.removed.retain(|other| *other != id);
                self.emit(AsteriskEvent::Changed(id.to_string(), Some(found)))
                    .await;
            }
        }
        Ok(())
    }

    async fn list(&mut self, ami: &Ami) -> Result<(), AmiError> {
        // First, so that the two long answers are not in memory together.
        let unreachable = unreachable(ami).await?;
        let tree = [("Family", FAMILY)];
        let rows = ami.action("DBGetTree", &tree).await?.entries;
        let now = unix_now();
        let rows = rows.into_iter().filter_map(|row| {
            let id = row.get("Key")?.strip_prefix('/')?;
            let id = id.strip_prefix(FAMILY)?.strip_prefix('/')?;
            let mut found = Registration::from_database(id, row.get("Val")?, now)?;
            found.is_reachable = !unreachable.contains(id);
            Some(found)
        });
        self.emit(AsteriskEvent::List(rows.collect())).await;
        Ok(())
    }

    async fn on_event(&mut self, ami: &Ami, event: &Message) -> Result<(), AmiError> {
        if event.get("PeerStatus") == Some("Reachable")
            && let Some(endpoint) = event
                .get("Peer")
                .and_then(|peer| peer.strip_prefix("PJSIP/"))
        {
            return self.on_endpoint_reachable(ami, endpoint).await;
        }
        let contact = (event.get("AOR"), event.get("URI"));
        let (Some(aor), Some(uri)) = contact else {
            return Ok(());
        };
        let id = contact_id(aor, uri);
        let found = read_registration(ami, &id).await?;
        if found.is_some() {
            self.removed.retain(|other| **other != *id);
        }
        let is_reachable = event.get("ContactStatus") != Some("Unreachable");
        let found = found.map(|found| Registration {
            is_reachable,
            ..found
        });
        self.emit(AsteriskEvent::Changed(id, found)).await;
        Ok(())
    }

    async fn execute(&mut self, ami: &Ami, request: ContactRequest) -> Result<(), AmiError> {
        let result = match request {
            ContactRequest::Put(registration) => {
                let attributes = registration.attributes(unix_now());
                self.ari.put_contact(&registration.id, &attributes).await
            }
            ContactRequest::Remove(id) => {
                if self.is_active.latest()
                    && let Ok(Some(found)) = read_registration(ami, &id).await
                {
                    self.emit(AsteriskEvent::Removing(found)).await;
                }
                self.remember_removal(&id);
                self.ari.remove_contact(&id).await
            }
            ContactRequest::ReloadAors => {
                let is_reloaded = self.reload_aors().await;
                self.emit(AsteriskEvent::Done(is_reloaded)).await;
                return Ok(());
            }
            ContactRequest::Qualify { aor, endpoint } => {
                let qualified = qualify_aor(ami, &aor, Some(&endpoint)).await;
                self.emit(AsteriskEvent::Done(qualified.is_ok())).await;
                return qualified;
            }
        };
        if let Err(error) = &result {
            self.log_error_once(error);
        }
        // Retrying a refused request would not help.
        let is_final = matches!(result, Ok(()) | Err(AriError::Refused(_)));
        self.emit(AsteriskEvent::Done(is_final)).await;
        Ok(())
    }

    async fn reload_aors(&self) -> bool {
        let read = self.configured.reload_aors().await;
        read.inspect_err(|error| {
            tracing::warn!(%error, "cannot reload AORs: contacts are not qualified yet");
        })
        .is_ok()
    }

    fn log_error_once(&mut self, error: &AriError) {
        if !std::mem::replace(&mut self.has_logged_error, true) {
            tracing::error!(
                error = %chain(error),
                "cannot write registrations to Asterisk: after a failover to this node they cannot be called before they register again"
            );
        }
    }

    /// A closed receiver means that this task is ending.
    async fn emit(&self, event: AsteriskEvent) {
        let _ = self.event_tx.send(event).await;
    }
}

async fn read_registration(ami: &Ami, id: &str) -> Result<Option<Registration>, AmiError> {
    let json = read_contact(ami, id).await?;
    Ok(json.and_then(|json| Registration::from_database(id, &json, unix_now())))
}

/// A contact's value in the database; `None` if there is none.
async fn read_contact(ami: &Ami, id: &str) -> Result<Option<String>, AmiError> {
    let entries = match ami
        .action("DBGet", &[("Family", FAMILY), ("Key", id)])
        .await
    {
        Ok(answer) => answer.entries,
        Err(error @ AmiError::Refused { .. }) if !error.is_shutting_down() => return Ok(None),
        Err(error) => return Err(error),
    };
    let value = entries.first().and_then(|entry| entry.get("Val"));
    if value.is_none_or(|json| serde_json::from_str::<IgnoredAny>(json).is_ok()) {
        return Ok(value.map(str::to_owned));
    }
    // Before Asterisk 20.11, 21.6, 22.1 and 20.7-cert6, `DBGet` cuts a value at 255 bytes. `DBGetTree` does not, but reads the whole table.
    let command = astdb::value_command(&format!("/{FAMILY}/{id}"));
    Ok(astdb::value_in(&ami.command(&command).await?))
}

/// Names of the contacts that do not answer OPTIONS.
async fn unreachable(ami: &Ami) -> Result<BTreeSet<String>, AmiError> {
    let contacts = match ami.action("PJSIPShowContacts", &[]).await {
        Ok(answer) => answer.entries,
        // There are no contacts.
        Err(AmiError::Refused { .. }) => Vec::new(),
        Err(error) => return Err(error),
    };
    let unreachable = contacts
        .iter()
        .filter(|contact| contact.get("Status") == Some("Unreachable"));
    Ok(unreachable
        .filter_map(|contact| Some(contact.get("ObjectName")?.to_owned()))
        .collect())
}

fn contact_id(aor: &str, uri: &str) -> String {
    let hash = Md5::digest(raw_text::encode(uri));
    format!("{aor};@{}", HEXLOWER.encode(&hash))
}

fn unix_now() -> u64 {
    unix_time().as_secs()
}

fn connection_lost() -> AmiError {
    AmiError::Lost {
        action: "an event".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use pbx_asterisk::ami_client::FakeManager;

    use super::*;

    /// As an Asterisk before 20.11 answers.
    #[tokio::test]
    async fn a_contact_that_dbget_cuts_is_read_whole() {
        let json = format!(r#"{{"user_agent":"{}"}}"#, "a".repeat(300));
        let cut = format!(
            "Response: Success\r\nEventList: start\r\n\r\nEvent: DBGetResponse\r\nVal: {}\r\n\r\nEvent: DBGetComplete\r\nEventList: Complete\r\n\r\n",
            &json[..255]
        );
        let hex: Vec<_> = json.bytes().map(|byte| format!("{byte:02X}")).collect();
        let whole = format!(
            "Response: Success\r\nOutput: v    : {}\r\nOutput: \r\nOutput: k    : 1\r\n\r\n",
            hex.concat()
        );
        let manager = FakeManager::start(move |action| match action {
            "DBGet" => cut.clone(),
            _ => whole.clone(),
        });
        let ami = manager.connect(AMI_TIMEOUT).await;
        assert_eq!(read_contact(&ami, "100;@0").await.unwrap(), Some(json));
    }

    /// It still answers REGISTER, and the standbys would remove the phone.
    #[tokio::test]
    async fn contact_has_not_ended_because_asterisk_is_shutting_down() {
        let manager = FakeManager::start(|_| {
            "Response: Error\r\nMessage: Asterisk is shutting down\r\n\r\n".to_owned()
        });
        let ami = manager.connect(AMI_TIMEOUT).await;
        assert!(read_contact(&ami, "100;@0").await.is_err());
    }
}
