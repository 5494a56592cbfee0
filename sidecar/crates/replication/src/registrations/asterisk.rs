//! Connects the replica to one Asterisk process: reads registrations by AMI and writes them by ARI, sequentially, to keep updates in order.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::time::Duration;

use md5::{Digest as _, Md5};
use pbx_asterisk::ami_client::{Ami, AmiError, Message};
use pbx_asterisk::ari::{Ari, AriError};
use pbx_asterisk::{Configured, raw_text};
use pbx_crds::error_chain::chain;
use pbx_support::clock::unix_time;
use pbx_support::role::COPY_DELAY;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::placing::Work;
use super::registration::Registration;

/// The family of registrations in Asterisk's database.
const FAMILY: &str = "registrar/contact";
/// A list of thousands takes Asterisk a while.
const DEADLINE: Duration = Duration::from_secs(10);
/// Capacity of the event queue. After an overflow the list is read again.
const EVENTS: usize = 1024;
/// The active rereads the list this often, to catch changes that raised no event.
const LIST_INTERVAL: Duration = Duration::from_mins(1);
const RECONNECT: Duration = Duration::from_secs(1);

/// A result or event from Asterisk.
pub enum Heard {
    /// The full list of registrations.
    List(Vec<Registration>),
    /// A changed registration; `None` if it ended.
    One(String, Option<Registration>),
    /// Whether Asterisk carried out the work.
    Done(bool),
}

/// Serves one Asterisk process until the future is dropped.
pub async fn serve(
    configured: &Configured,
    ari: Ari,
    is_active: watch::Receiver<bool>,
    work: mpsc::Receiver<Work>,
    heard: mpsc::Sender<Heard>,
) {
    let mut shell = Shell {
        configured,
        ari,
        is_active,
        work,
        heard,
        has_complained: false,
    };
    loop {
        let Err(error) = shell.session().await;
        tracing::debug!(
            reason = error.reason(),
            "the registrations' line to Asterisk ended"
        );
        sleep(RECONNECT).await;
    }
}

struct Shell<'a> {
    configured: &'a Configured,
    ari: Ari,
    is_active: watch::Receiver<bool>,
    work: mpsc::Receiver<Work>,
    heard: mpsc::Sender<Heard>,
    /// The failure has been logged.
    has_complained: bool,
}

impl Shell<'_> {
    async fn session(&mut self) -> Result<Infallible, AmiError> {
        let subscribed = self
            .configured
            .subscribe(DEADLINE, &["ContactStatus"], EVENTS);
        let (ami, mut events) = subscribed.await?;
        self.listen(&ami).await?;
        self.list(&ami).await?;
        let mut list_at = Instant::now() + LIST_INTERVAL;
        loop {
            let is_active = *self.is_active.borrow();
            tokio::select! {
                event = events.recv() => match event {
                    Some(event) if events.len() + 1 < EVENTS => self.on_event(&ami, &event).await?,
                    Some(_) => {
                        while events.try_recv().is_ok() {}
                        self.list(&ami).await?;
                    }
                    None => return Err(lost()),
                },
                Some(work) = self.work.recv() => self.do_work(&ami, work).await?,
                Ok(()) = self.is_active.changed() => {
                    if self.listen(&ami).await? {
                        list_at = Instant::now() + COPY_DELAY;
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

    /// Sets the event mask for the current role (a standby needs no events); returns whether this node is active.
    async fn listen(&mut self, ami: &Ami) -> Result<bool, AmiError> {
        let is_active = *self.is_active.borrow_and_update();
        let mask = if is_active { "system" } else { "off" };
        ami.action("Events", &[("EventMask", mask)]).await?;
        Ok(is_active)
    }

    async fn list(&mut self, ami: &Ami) -> Result<(), AmiError> {
        // First, so that the two long answers are not in memory together.
        let silent = silent(ami).await?;
        let tree = [("Family", FAMILY)];
        let rows = ami.action("DBGetTree", &tree).await?.entries;
        let now = unix_now();
        let rows = rows.into_iter().filter_map(|row| {
            let id = row.get("Key")?.strip_prefix('/')?;
            let id = id.strip_prefix(FAMILY)?.strip_prefix('/')?;
            let mut found = Registration::from_database(id, row.get("Val")?, now)?;
            found.is_reachable = !silent.contains(id);
            Some(found)
        });
        self.tell(Heard::List(rows.collect())).await;
        Ok(())
    }

    async fn on_event(&mut self, ami: &Ami, event: &Message) -> Result<(), AmiError> {
        let facts = (event.only("AOR"), event.only("URI"));
        let (Some(aor), Some(uri)) = facts else {
            return Ok(());
        };
        let id = id_of(aor, uri);
        let key = [("Family", FAMILY), ("Key", &*id)];
        let found = match ami.action("DBGet", &key).await {
            Ok(answer) => {
                let value = answer.entries.first().and_then(|entry| entry.get("Val"));
                value.and_then(|json| Registration::from_database(&id, json, unix_now()))
            }
            Err(AmiError::Refused { .. }) => None,
            Err(error) => return Err(error),
        };
        let is_reachable = event.only("ContactStatus") != Some("Unreachable");
        let found = found.map(|found| Registration {
            is_reachable,
            ..found
        });
        self.tell(Heard::One(id, found)).await;
        Ok(())
    }

    async fn do_work(&mut self, ami: &Ami, work: Work) -> Result<(), AmiError> {
        let given = match work {
            Work::Put(one) => {
                let attributes = one.attributes(unix_now());
                self.ari.put_contact(&one.id, &attributes).await
            }
            Work::Remove(id) => self.ari.remove_contact(&id).await,
            Work::ReadAors => {
                let is_read = self.read_aors().await;
                self.tell(Heard::Done(is_read)).await;
                return Ok(());
            }
            Work::Ask { aor, endpoint } => {
                let asked = ask(ami, &aor, &endpoint).await;
                self.tell(Heard::Done(asked.is_ok())).await;
                return asked;
            }
        };
        if let Err(error) = &given {
            self.complain(error);
        }
        // Retrying a refused request would not help.
        let is_over = matches!(given, Ok(()) | Err(AriError::Refused(_)));
        self.tell(Heard::Done(is_over)).await;
        Ok(())
    }

    /// Reloads the module that reads AORs without notifying observers; a notification would reset the state of all phones at once.
    async fn read_aors(&self) -> bool {
        let quietly = self
            .configured
            .reload(&["res_pjsip_config_wizard.so"])
            .await;
        let read = match quietly {
            Err(AmiError::Refused { .. }) => self.configured.reload(&["res_pjsip.so"]).await,
            answer => answer,
        };
        read.inspect_err(|error| {
            tracing::warn!(%error, "phones are not asked by OPTIONS yet");
        })
        .is_ok()
    }

    fn complain(&mut self, error: &AriError) {
        if !std::mem::replace(&mut self.has_complained, true) {
            tracing::error!(
                error = %chain(error),
                "Asterisk does not take the registrations of phones: after a failover to this node they cannot be called before they register again"
            );
        }
    }

    /// A closed receiver means that this task is ending.
    async fn tell(&self, heard: Heard) {
        let _ = self.heard.send(heard).await;
    }
}

/// Names of the contacts that do not answer OPTIONS.
async fn silent(ami: &Ami) -> Result<BTreeSet<String>, AmiError> {
    let contacts = match ami.action("PJSIPShowContacts", &[]).await {
        Ok(answer) => answer.entries,
        // There are no contacts.
        Err(AmiError::Refused { .. }) => Vec::new(),
        Err(error) => return Err(error),
    };
    let silent = contacts
        .iter()
        .filter(|one| one.only("Status") == Some("Unreachable"));
    Ok(silent
        .filter_map(|one| Some(one.get("ObjectName")?.to_owned()))
        .collect())
}

/// Qualifies an AOR's phones at once. Asterisk refreshes only this AOR, whose phones have no state until they respond.
async fn ask(ami: &Ami, aor: &str, endpoint: &str) -> Result<(), AmiError> {
    let command = format!("pjsip reload qualify aor \"{aor}\"");
    for (action, header) in [
        ("Command", ("Command", &*command)),
        ("PJSIPQualify", ("Endpoint", endpoint)),
    ] {
        match ami.action(action, &[header]).await {
            // Gone meanwhile.
            Err(AmiError::Refused { message, .. }) => {
                tracing::debug!(aor, why = message, "phones are not asked");
            }
            answer => drop(answer?),
        }
    }
    Ok(())
}

fn id_of(aor: &str, uri: &str) -> String {
    let hash = Md5::digest(raw_text::encode(uri));
    hash.iter().fold(format!("{aor};@"), |mut id, byte| {
        use std::fmt::Write as _;
        let _ = write!(id, "{byte:02x}");
        id
    })
}

fn unix_now() -> u64 {
    unix_time().as_secs()
}

fn lost() -> AmiError {
    AmiError::Lost {
        action: "an event".to_owned(),
    }
}
