//! Follows channels by AMI, to learn which legs form a call and which ended without a HEP copy.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use pbx_asterisk::Configured;
use pbx_asterisk::ami_client::{Ami, AmiError, Message};
use pbx_call_state::record::Record;
use pbx_call_state::recovery::{Redial, Unrecoverable};
use pbx_call_state::station::PRESENTATION;
use pbx_call_state::{Joined, Way};
use pbx_support::clock::now;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::conferences::Conferences;
use super::records;
use super::redial::{Dialler, is_done};
use super::whereabouts::{self, Whereabouts};

/// A list of thousands takes Asterisk a while.
const DEADLINE: Duration = Duration::from_secs(10);
/// Capacity of the event queue. The next channel list makes up for an overflow.
const EVENTS: usize = 4096;
/// Events handled together. A redial waits for them.
const BATCH: usize = 64;
/// An active lists its channels this often: copies are datagrams, and may be lost.
const LIST_INTERVAL: Duration = Duration::from_mins(1);
const RECONNECT: Duration = Duration::from_secs(1);

/// A result or event from Asterisk.
pub enum Heard {
    /// The leg with this Call-ID belongs to a call.
    Joined {
        /// The leg's SIP Call-ID.
        call_id: Box<str>,
        /// The call, and how the leg's channel is connected.
        joined: Joined,
    },
    /// The Call-IDs of all channels that there are.
    Living(BTreeSet<Box<str>>),
    /// So many events or list entries had a line break in a value.
    Ambiguous(u64),
    /// The [`Asked::Dial`] of this leg was not placed.
    Unrecoverable(Arc<str>, Unrecoverable),
    /// All events from before [`Asked::Settle`] have been delivered.
    Settled,
}

/// A request to Asterisk.
#[derive(Debug)]
pub enum Asked {
    /// To take a call over.
    Dial(Box<Redial>),
    /// To write the records of a dead Asterisk.
    Record(Vec<Record>),
    /// To flush all pending events.
    Settle,
}

/// Follows one Asterisk process and places its redials, until the future is dropped.
pub async fn listen(
    configured: &Configured,
    recovers: bool,
    is_active: watch::Receiver<bool>,
    heard: mpsc::Sender<Heard>,
    asked: mpsc::Receiver<Asked>,
) {
    let mut shell = Shell {
        configured,
        is_active,
        heard,
        asked,
        recovers,
        whereabouts: Whereabouts::default(),
        conferences: Conferences::new(),
        call_ids: BTreeMap::new(),
        records: Vec::new(),
        has_checked_module: false,
    };
    loop {
        let Err(error) = shell.session().await;
        tracing::debug!(reason = error.reason(), "the calls' line to Asterisk ended");
        sleep(RECONNECT).await;
    }
}

struct Shell<'a> {
    configured: &'a Configured,
    is_active: watch::Receiver<bool>,
    heard: mpsc::Sender<Heard>,
    asked: mpsc::Receiver<Asked>,
    /// Calls are taken over, so each step of the dialplan counts.
    recovers: bool,
    whereabouts: Whereabouts,
    conferences: Conferences,
    /// Not written yet.
    records: Vec<Record>,
    has_checked_module: bool,
    /// By channel.
    call_ids: BTreeMap<Box<str>, Box<str>>,
}

impl Shell<'_> {
    async fn session(&mut self) -> Result<Infallible, AmiError> {
        // A standby connects too, though it has no calls, so that a takeover does not wait for the login.
        let wanted = whereabouts::events(self.recovers);
        let (feed, mut events) = self.configured.subscribe(DEADLINE, wanted, EVENTS).await?;
        let ami = self.configured.connect_quietly(DEADLINE).await?;
        if !self.has_checked_module
            && !is_done(
                ami.action("ModuleCheck", &[("Module", "res_hep_pjsip")])
                    .await,
            )?
        {
            tracing::warn!(
                "calls are not tracked, so a failover neither recovers nor ends them: let modules.conf load res_hep.so and res_hep_pjsip.so"
            );
        }
        self.has_checked_module = true;
        let classes = if self.recovers {
            "call,dialplan"
        } else {
            "call"
        };
        feed.action("Events", &[("EventMask", classes)]).await?;
        let mut dialler = Dialler::default();
        let (mut list_at, mut record_at) = (Instant::now(), Instant::now());
        loop {
            tokio::select! {
                // Redials come first: callers are waiting.
                biased;
                Some(asked) = self.asked.recv() => match asked {
                    Asked::Dial(redial) => if dialler.has_outbound_proxy(&ami, &redial).await? {
                        self.tell(Heard::Unrecoverable(redial.leg, Unrecoverable::OutboundProxy)).await;
                    } else {
                        dialler.dial(&ami, &redial).await?;
                    },
                    Asked::Record(more) => {
                        self.records.extend(more);
                        record_at = Instant::now() + records::DELAY;
                    }
                    Asked::Settle => {
                        // Asterisk sends the events that wait before it answers.
                        feed.action("Ping", &[]).await?;
                        while let Ok(event) = events.try_recv() {
                            self.on_events(&ami, event, &mut events).await?;
                        }
                        self.scan_conferences(&ami).await?;
                        self.tell(Heard::Settled).await;
                    }
                },
                () = self.conferences.due(), if self.recovers => self.scan_conferences(&ami).await?,
                event = events.recv() => match event {
                    Some(event) => self.on_events(&ami, event, &mut events).await?,
                    None => return Err(AmiError::Lost { action: "an event".to_owned() }),
                },
                () = sleep_until(record_at), if !self.records.is_empty() => {
                    records::write(&ami, &self.records.swap_remove(0)).await?;
                    record_at = Instant::now() + records::PACE;
                }
                () = due(&mut self.is_active, list_at) => {
                    self.list(&ami).await?;
                    list_at = Instant::now() + LIST_INTERVAL;
                }
            }
        }
    }

    /// Handles `first` and the events that wait behind it. Asterisk is asked about all of their channels at once, since each round trip may cost a rest.
    async fn on_events(
        &mut self,
        ami: &Ami,
        first: Message,
        events: &mut mpsc::Receiver<Message>,
    ) -> Result<(), AmiError> {
        let waiting = std::iter::from_fn(|| events.try_recv().ok()).take(BATCH);
        let batch: Vec<Message> = std::iter::once(first).chain(waiting).collect();
        for conference in batch.iter().filter_map(|event| event.get("Conference")) {
            self.conferences.invalidate(conference);
        }
        let news = batch
            .iter()
            .filter_map(|event| self.whereabouts.on_event(now(), event));
        let call_ids = &self.call_ids;
        let completed = news.map(|(channel, mut joined)| async move {
            if let Way::At(_, station) = &mut joined.way
                && station.queue().is_some()
            {
                let priority = variable(ami, channel, "QUEUE_PRIO").await?;
                station.priority = priority
                    .and_then(|text| text.parse().ok())
                    .unwrap_or_default();
            }
            // No event has the presentation.
            if let Way::At(_, station) = &mut joined.way
                && station.is_withheld()
                && let Some(value) = variable(ami, channel, PRESENTATION).await?
            {
                station.variables.push((PRESENTATION.into(), value));
            }
            let call_id = call_id(ami, call_ids, channel).await?;
            Ok::<_, AmiError>(call_id.map(|call_id| (channel, call_id, joined)))
        });
        let completed = try_join_all(completed.collect::<Vec<_>>()).await?;
        for (channel, call_id, joined) in completed.into_iter().flatten() {
            // The step may come after the member's ConfbridgeJoin.
            if let Way::At(_, station) = &joined.way
                && let Some(conference) = station.conference()
            {
                self.conferences.invalidate(conference);
            }
            self.call_ids.insert(channel.into(), call_id.clone());
            self.tell(Heard::Joined { call_id, joined }).await;
        }
        self.report_ambiguous().await;
        Ok(())
    }

    async fn report_ambiguous(&mut self) {
        match self.whereabouts.take_ambiguous() {
            0 => {}
            count => self.tell(Heard::Ambiguous(count)).await,
        }
    }

    async fn scan_conferences(&mut self, ami: &Ami) -> Result<(), AmiError> {
        for (channel, member) in self.conferences.scan(ami).await? {
            if let Some(call_id) = call_id(ami, &self.call_ids, &channel).await? {
                // The member stays in its call.
                let (call, way) = (Box::default(), Way::Member(member));
                let joined = Joined { call, way };
                self.tell(Heard::Joined { call_id, joined }).await;
            }
        }
        Ok(())
    }

    async fn list(&mut self, ami: &Ami) -> Result<(), AmiError> {
        // Events may have been lost.
        self.conferences = Conferences::new();
        let rows = ami.action("CoreShowChannels", &[]).await?.entries;
        let mut found = Vec::new();
        for batch in rows.chunks(BATCH) {
            let call_ids = &self.call_ids;
            let asked = batch.iter().filter_map(|row| {
                let channel = row.get("Channel")?;
                Some(async move {
                    let call_id = call_id(ami, call_ids, channel).await?;
                    Ok::<_, AmiError>(call_id.map(|call_id| (row, channel, call_id)))
                })
            });
            found.extend(try_join_all(asked.collect::<Vec<_>>()).await?);
        }
        let mut living = BTreeSet::new();
        let mut channels = BTreeSet::new();
        for (row, channel, call_id) in found.into_iter().flatten() {
            self.call_ids.insert(channel.into(), call_id.clone());
            if let Some(joined) = self.whereabouts.on_listed(channel, row) {
                let call_id = call_id.clone();
                self.tell(Heard::Joined { call_id, joined }).await;
            }
            living.insert(call_id);
            channels.insert(channel);
        }
        self.call_ids
            .retain(|channel, _| channels.contains(&**channel));
        self.whereabouts.keep(&channels);
        self.report_ambiguous().await;
        self.tell(Heard::Living(living)).await;
        Ok(())
    }

    /// A closed receiver means that this task is ending.
    async fn tell(&self, heard: Heard) {
        let _ = self.heard.send(heard).await;
    }
}

/// Waits until the active's next channel listing is due.
async fn due(is_active: &mut watch::Receiver<bool>, at: Instant) {
    if is_active.wait_for(|active| *active).await.is_err() {
        std::future::pending::<()>().await;
    }
    sleep_until(at).await;
}

/// The Call-ID of a channel's dialog, if it has one.
async fn call_id(
    ami: &Ami,
    known: &BTreeMap<Box<str>, Box<str>>,
    channel: &str,
) -> Result<Option<Box<str>>, AmiError> {
    match known.get(channel) {
        None if channel.starts_with("PJSIP/") => {
            variable(ami, channel, "CHANNEL(pjsip,call-id)").await
        }
        found => Ok(found.cloned()),
    }
}

/// Reads a channel variable; `None` if it is empty or the channel has just ended.
async fn variable(ami: &Ami, channel: &str, name: &str) -> Result<Option<Box<str>>, AmiError> {
    match ami
        .action("Getvar", &[("Channel", channel), ("Variable", name)])
        .await
    {
        Ok(answer) => Ok(answer
            .message
            .get("Value")
            .filter(|value| !value.is_empty())
            .map(Into::into)),
        Err(AmiError::Refused { .. }) => Ok(None),
        Err(error) => Err(error),
    }
}
