//! Follows channels by AMI, to learn which legs form a call and which ended without a HEP packet.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use pbx_asterisk::BuiltConfig;
use pbx_asterisk::ami_client::{Ami, AmiError, Message};
use pbx_call_state::application::PRESENTATION;
use pbx_call_state::cdr::Cdr;
use pbx_call_state::recovery::{Redial, Unrecoverable};
use pbx_call_state::{ChannelLocation, ChannelUpdate};
use pbx_support::clock::now;
use tokio::sync::{mpsc, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::cdr_writer;
use super::channel_state::{self, ChannelStates};
use super::conferences::Conferences;
use super::originate::Originator;

/// A list of thousands takes Asterisk a while.
const AMI_TIMEOUT: Duration = Duration::from_secs(10);
/// Capacity of the event queue. The next channel list makes up for an overflow.
const EVENT_QUEUE_CAPACITY: usize = 4096;
/// Events handled together. A redial waits for them.
const EVENT_BATCH_SIZE: usize = 64;
/// An active lists its channels this often: HEP packets are datagrams, and may be lost.
const LIST_INTERVAL: Duration = Duration::from_mins(1);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// A result or event from Asterisk.
pub enum AsteriskEvent {
    /// The leg with this Call-ID belongs to a call.
    ChannelUpdate {
        /// The leg's SIP Call-ID.
        call_id: Box<str>,
        /// The call, and how the leg's channel is connected.
        update: ChannelUpdate,
    },
    /// The Call-IDs of all channels that there are.
    ChannelList(BTreeSet<Box<str>>),
    /// This many events or list entries had a line break in a value.
    Ambiguous(u64),
    /// The [`AsteriskRequest::Dial`] of this leg was not placed.
    Unrecoverable(Arc<str>, Unrecoverable),
    /// All events from before [`AsteriskRequest::Flush`] have been delivered.
    Flushed,
}

/// A request to Asterisk.
#[derive(Debug)]
pub enum AsteriskRequest {
    /// To take a call over.
    Dial(Box<Redial>),
    /// To write the records of a dead Asterisk.
    WriteCdrs(Vec<Cdr>),
    /// To flush all pending events.
    Flush,
}

/// Follows one Asterisk process and places its redials, until the future is dropped.
pub async fn listen(
    configured: &BuiltConfig,
    recovers: bool,
    is_active: watch::Receiver<bool>,
    event_tx: mpsc::Sender<AsteriskEvent>,
    requests: mpsc::Receiver<AsteriskRequest>,
) {
    let mut client = AsteriskClient {
        configured,
        is_active,
        event_tx,
        requests,
        recovers,
        channel_states: ChannelStates::default(),
        conferences: Conferences::new(),
        call_ids: BTreeMap::new(),
        cdrs: Vec::new(),
    };
    loop {
        let Err(error) = client.session().await;
        tracing::debug!(reason = error.reason(), "AMI connection for calls closed");
        sleep(RECONNECT_DELAY).await;
    }
}

struct AsteriskClient<'a> {
    configured: &'a BuiltConfig,
    is_active: watch::Receiver<bool>,
    event_tx: mpsc::Sender<AsteriskEvent>,
    requests: mpsc::Receiver<AsteriskRequest>,
    /// Calls are taken over, so each step of the dialplan counts.
    recovers: bool,
    channel_states: ChannelStates,
    conferences: Conferences,
    /// CDRs that are not written yet.
    cdrs: Vec<Cdr>,
    /// SIP Call-IDs by channel.
    call_ids: BTreeMap<Box<str>, Box<str>>,
}

impl AsteriskClient<'_> {
    async fn session(&mut self) -> Result<Infallible, AmiError> {
        // A standby connects too, though it has no calls, so that a takeover does not wait for the login.
        let wanted = channel_state::events(self.recovers);
        let (feed, mut events) = self
            .configured
            .subscribe(AMI_TIMEOUT, wanted, EVENT_QUEUE_CAPACITY)
            .await?;
        let ami = self.configured.connect_without_events(AMI_TIMEOUT).await?;
        let classes = if self.recovers {
            "call,dialplan"
        } else {
            "call"
        };
        feed.action("Events", &[("EventMask", classes)]).await?;
        let mut originator = Originator::default();
        let (mut list_at, mut cdr_at) = (Instant::now(), Instant::now());
        loop {
            tokio::select! {
                // Redials come first: callers are waiting.
                biased;
                Some(request) = self.requests.recv() => match request {
                    AsteriskRequest::Dial(redial) => if originator.has_outbound_proxy(&ami, &redial).await? {
                        self.emit(AsteriskEvent::Unrecoverable(redial.leg, Unrecoverable::OutboundProxy)).await;
                    } else {
                        originator.originate(&ami, &redial).await?;
                    },
                    AsteriskRequest::WriteCdrs(more) => {
                        self.cdrs.extend(more);
                        cdr_at = Instant::now() + cdr_writer::FIRST_WRITE_DELAY;
                    }
                    AsteriskRequest::Flush => {
                        // Asterisk sends the events that wait before it answers.
                        feed.action("Ping", &[]).await?;
                        while let Ok(event) = events.try_recv() {
                            self.on_events(&ami, event, &mut events).await?;
                        }
                        self.scan_conferences(&ami).await?;
                        self.emit(AsteriskEvent::Flushed).await;
                    }
                },
                () = self.conferences.due(), if self.recovers => self.scan_conferences(&ami).await?,
                event = events.recv() => match event {
                    Some(event) => self.on_events(&ami, event, &mut events).await?,
                    None => return Err(AmiError::Lost { action: "an event".to_owned() }),
                },
                () = sleep_until(cdr_at), if !self.cdrs.is_empty() => {
                    cdr_writer::write(&ami, &self.cdrs.swap_remove(0)).await?;
                    cdr_at = Instant::now() + cdr_writer::WRITE_INTERVAL;
                }
                () = list_due(&mut self.is_active, list_at) => {
                    self.list(&ami).await?;
                    list_at = Instant::now() + LIST_INTERVAL;
                }
            }
        }
    }

    /// Handles `first` and the events that wait behind it. All their channels are queried at once: each round trip may cost a batching pause.
    async fn on_events(
        &mut self,
        ami: &Ami,
        first: Message,
        events: &mut mpsc::Receiver<Message>,
    ) -> Result<(), AmiError> {
        let waiting = std::iter::from_fn(|| events.try_recv().ok()).take(EVENT_BATCH_SIZE);
        let batch: Vec<Message> = std::iter::once(first).chain(waiting).collect();
        for conference in batch.iter().filter_map(|event| event.get("Conference")) {
            self.conferences.invalidate(conference);
        }
        let updates = batch
            .iter()
            .filter_map(|event| self.channel_states.on_event(now(), event));
        let call_ids = &self.call_ids;
        let completed = updates.map(|(channel, mut update)| async move {
            if let ChannelLocation::InApplication(_, application) = &mut update.location
                && application.queue().is_some()
            {
                let priority = get_variable(ami, channel, "QUEUE_PRIO").await?;
                application.queue_priority = priority
                    .and_then(|text| text.parse().ok())
                    .unwrap_or_default();
            }
            // No event has the presentation.
            if let ChannelLocation::InApplication(_, application) = &mut update.location
                && application.is_withheld()
                && let Some(value) = get_variable(ami, channel, PRESENTATION).await?
            {
                application.variables.push((PRESENTATION.into(), value));
            }
            let call_id = call_id(ami, call_ids, channel).await?;
            Ok::<_, AmiError>(call_id.map(|call_id| (channel, call_id, update)))
        });
        let completed = try_join_all(completed.collect::<Vec<_>>()).await?;
        for (channel, call_id, update) in completed.into_iter().flatten() {
            // The step may come after the member's ConfbridgeJoin.
            if let ChannelLocation::InApplication(_, application) = &update.location
                && let Some(conference) = application.conference()
            {
                self.conferences.invalidate(conference);
            }
            self.call_ids.insert(channel.into(), call_id.clone());
            self.emit(AsteriskEvent::ChannelUpdate { call_id, update })
                .await;
        }
        self.report_ambiguous().await;
        Ok(())
    }

    async fn report_ambiguous(&mut self) {
        match self.channel_states.take_ambiguous() {
            0 => {}
            count => self.emit(AsteriskEvent::Ambiguous(count)).await,
        }
    }

    async fn scan_conferences(&mut self, ami: &Ami) -> Result<(), AmiError> {
        for (channel, member) in self.conferences.scan(ami).await? {
            if let Some(call_id) = call_id(ami, &self.call_ids, &channel).await? {
                // The member stays in its call.
                let (linkedid, location) = (Box::default(), ChannelLocation::Member(member));
                let update = ChannelUpdate { linkedid, location };
                self.emit(AsteriskEvent::ChannelUpdate { call_id, update })
                    .await;
            }
        }
        Ok(())
    }

    async fn list(&mut self, ami: &Ami) -> Result<(), AmiError> {
        // Events may have been lost.
        self.conferences = Conferences::new();
        let rows = ami.action("CoreShowChannels", &[]).await?.entries;
        let mut found = Vec::new();
        for batch in rows.chunks(EVENT_BATCH_SIZE) {
            let call_ids = &self.call_ids;
            let lookups = batch.iter().filter_map(|row| {
                let channel = row.get("Channel")?;
                Some(async move {
                    let call_id = call_id(ami, call_ids, channel).await?;
                    Ok::<_, AmiError>(call_id.map(|call_id| (row, channel, call_id)))
                })
            });
            found.extend(try_join_all(lookups.collect::<Vec<_>>()).await?);
        }
        let mut live_call_ids = BTreeSet::new();
        let mut channels = BTreeSet::new();
        for (row, channel, call_id) in found.into_iter().flatten() {
            self.call_ids.insert(channel.into(), call_id.clone());
            if let Some(update) = self.channel_states.on_listed(channel, row) {
                let call_id = call_id.clone();
                self.emit(AsteriskEvent::ChannelUpdate { call_id, update })
                    .await;
            }
            live_call_ids.insert(call_id);
            channels.insert(channel);
        }
        self.call_ids
            .retain(|channel, _| channels.contains(&**channel));
        self.channel_states.retain(&channels);
        self.report_ambiguous().await;
        self.emit(AsteriskEvent::ChannelList(live_call_ids)).await;
        Ok(())
    }

    /// A closed receiver means that this task is ending.
    async fn emit(&self, event: AsteriskEvent) {
        let _ = self.event_tx.send(event).await;
    }
}

/// Waits until the active's next channel listing is due.
async fn list_due(is_active: &mut watch::Receiver<bool>, at: Instant) {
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
            get_variable(ami, channel, "CHANNEL(pjsip,call-id)").await
        }
        found => Ok(found.cloned()),
    }
}

/// Reads a channel variable; `None` if it is empty or the channel has just ended.
async fn get_variable(ami: &Ami, channel: &str, name: &str) -> Result<Option<Box<str>>, AmiError> {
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
