//! The AMI sessions of one Asterisk process: feeds [`Channels`] with events and answers, and carries out the tracker's requests.

use std::collections::BTreeSet;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::try_join_all;
use pbx_ari_state::mute::MuteChange;
use pbx_asterisk::BuiltConfig;
use pbx_asterisk::ami_client::{Ami, AmiError, Events, Message};
use pbx_asterisk_config::Dialplan;
use pbx_call_state::ChannelUpdate;
use pbx_call_state::admission::Challenge;
use pbx_call_state::give_up::Unrecoverable;
use pbx_call_state::redial::{Destination, Redial};
use pbx_call_state::tracker::{ListedCalls, OneWay};
use pbx_crds::calls::CallsSpec;
use pbx_support::clock::unix_time;
use pbx_support::fs;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

use super::channels::{self, Channels, Continuation, Effect, LateChannels, Question, Write};
use super::conferences::{Conferences, ENTRY_DELAY, list};
use super::database_keys::DatabaseKeys;
use super::originate::{self, Originator};
use super::record_writer::{Record, RecordWriter};
use super::transfer_contexts::TransferContexts;
use super::{dialplan, inquiries};

/// A list of thousands takes Asterisk a while.
const AMI_TIMEOUT: Duration = Duration::from_secs(10);
/// Capacity of the event queue. After an overflow the channels are listed, and their snapshots count as incomplete.
const EVENT_QUEUE_CAPACITY: usize = 16_384;
/// Events handled together. A redial waits for them.
const EVENT_BATCH_SIZE: usize = 1024;
/// While events keep coming, the tracker is brought up to date this often.
const MAX_REPORT_DELAY: Duration = Duration::from_millis(20);
/// Channels that Asterisk is asked about at once.
const QUESTION_BATCH_SIZE: usize = 64;
/// An active checks this often whether a reload has removed the sidecar's dialplan, which its recovered calls need at their end.
const DIALPLAN_INTERVAL: Duration = Duration::from_secs(1);
/// The pause between two calls of [`Channels::recheck`].
const RECHECK_INTERVAL: Duration = Duration::from_millis(50);
/// An active lists its channels this often: HEP packets are datagrams, and may be lost.
const LIST_INTERVAL: Duration = Duration::from_mins(1);
/// Time for the AMI hubs to connect, and for the rest of the takeover.
const ANNOUNCE_DELAY: Duration = Duration::from_secs(1);
/// By then the calls are recovered, and trunks and modules are reloaded.
const TAKEOVER_TIME: Duration = Duration::from_secs(30);
const RECONNECT_DELAY: Duration = Duration::from_secs(1);

/// A result or event from Asterisk.
pub enum AsteriskEvent {
    /// The state of channels, by the SIP Call-IDs of their legs.
    ChannelUpdates(Vec<(Box<str>, ChannelUpdate)>),
    /// Asks what the leg with this Call-ID tells of its channel.
    ChannelWanted(Box<str>, oneshot::Sender<Option<ChannelUpdate>>),
    /// The Call-IDs of all channels that there are.
    ChannelList(BTreeSet<Box<str>>),
    /// The answer to [`AsteriskRequest::ListCalls`].
    ListedCalls(ListedCalls),
    /// This many events or list entries had a line break in a value.
    Ambiguous(u64),
    /// The [`AsteriskRequest::Dial`] of this leg was not placed.
    Unrecoverable(Arc<str>, Unrecoverable),
    /// Asterisk has refused that request, or has not reached the leg.
    DialFailed(Arc<str>),
    /// The unique IDs of a dead Asterisk's channel, and of the one that continues it.
    Continued(Box<str>, Box<str>),
    /// The answer to [`AsteriskRequest::FindRegistrations`], with its Call-ID.
    Registrations(Box<str>, Vec<Box<str>>),
    /// The answer to [`AsteriskRequest::Digest`], with its Call-ID.
    Digest(Box<str>, Option<String>),
    /// The answer to [`AsteriskRequest::CountAudio`].
    AudioCounts(Vec<(Box<str>, Option<u64>)>),
    /// The party of [`AsteriskRequest::FindModel`].
    OneWay(OneWay),
    /// The application of [`AsteriskRequest::FindApplication`] with this Call-ID is registered.
    ApplicationFound(Box<str>),
    /// The updates with the changes of [`AsteriskRequest::NoteMutes`] have been delivered.
    MutesNoted(oneshot::Sender<()>),
    /// All events from before [`AsteriskRequest::Flush`] have been delivered.
    Flushed,
}

/// A request to Asterisk.
#[derive(Debug)]
pub enum AsteriskRequest {
    /// To take a call over.
    Dial(Box<Redial>),
    /// To record conferences again: all members who could be reached have been back for this long.
    RestoreConferences(Duration),
    /// To name, for the INVITE with this Call-ID, the registrations of this endpoint.
    FindRegistrations(Box<str>, Box<str>),
    /// To give what is needed for the response to this challenge.
    Digest(Box<Challenge>),
    /// To give this channel, in this queue, this priority.
    SetQueuePriority(Box<str>, Box<str>, i32),
    /// To count the audio that it has accepted on the channels with these Call-IDs.
    CountAudio(Vec<Box<str>>),
    /// To send a re-INVITE on the channel with this Call-ID.
    Reinvite(Box<str>),
    /// To name the model of this party, if its dialog has not.
    FindModel(OneWay),
    /// To tell, for the INVITE with this Call-ID, whether this ARI application is registered.
    FindApplication(Box<str>, Box<str>),
    /// To put what ARI has done to these channels into their snapshots.
    NoteMutes(Vec<(String, MuteChange)>, oneshot::Sender<()>),
    /// To list the calls that its events have not told yet.
    ListCalls,
    /// To flush all pending events.
    Flush,
}

/// Follows one Asterisk process and places its redials, until the future is dropped.
pub async fn listen(
    configured: &BuiltConfig,
    settings: CallsSpec,
    is_active: watch::Receiver<bool>,
    event_tx: mpsc::Sender<AsteriskEvent>,
    requests: mpsc::Receiver<AsteriskRequest>,
    records: RecordWriter,
) {
    let mut client = AsteriskClient {
        configured,
        is_active,
        event_tx,
        requests,
        channels: Channels::new(settings.clone()),
        late_channels: LateChannels::default(),
        reported_at: Instant::now(),
        settings,
        conferences: Conferences::new(),
        originator: Originator::default(),
        database_keys: DatabaseKeys::default(),
        transfer_contexts: TransferContexts::default(),
        dialplan: None,
        has_recovered_calls: false,
        records,
        restore_at: None,
        recovered: Vec::new(),
        announce_at: Instant::now(),
    };
    loop {
        let Err(error) = client.session().await;
        tracing::debug!(reason = error.reason(), "AMI connection for calls closed");
        client.channels.on_gap();
        (client.originator, client.late_channels) = Default::default();
        sleep(RECONNECT_DELAY).await;
    }
}

struct AsteriskClient<'a> {
    configured: &'a BuiltConfig,
    is_active: watch::Receiver<bool>,
    event_tx: mpsc::Sender<AsteriskEvent>,
    requests: mpsc::Receiver<AsteriskRequest>,
    settings: CallsSpec,
    channels: Channels,
    late_channels: LateChannels,
    reported_at: Instant,
    conferences: Conferences,
    originator: Originator,
    database_keys: DatabaseKeys,
    transfer_contexts: TransferContexts,
    /// The snapshot of the configuration that Asterisk reads, and its dialplan.
    dialplan: Option<(PathBuf, Arc<Dialplan>)>,
    has_recovered_calls: bool,
    records: RecordWriter,
    /// When the conferences are restored.
    restore_at: Option<Instant>,
    /// Channels that AMI clients are told of at `announce_at`.
    recovered: Vec<Continuation>,
    announce_at: Instant,
}

impl AsteriskClient<'_> {
    async fn session(&mut self) -> Result<Infallible, AmiError> {
        // A standby connects too, though it has no calls, so that a takeover does not wait for the login.
        let recovers = self.settings.recover;
        let wanted = channels::subscription(recovers, EVENT_QUEUE_CAPACITY);
        let mut events = self.configured.subscribe(AMI_TIMEOUT, wanted).await?;
        // Redials do not wait for the other actions of a takeover.
        let mut has_own_session = recovers;
        let mut ami = if has_own_session {
            self.configured.connect_alone(AMI_TIMEOUT).await?
        } else {
            self.configured.connect_without_events(AMI_TIMEOUT).await?
        };
        let takeover_end = takeover_end(self.is_active.clone());
        tokio::pin!(takeover_end);
        if recovers {
            // A running Asterisk may have that of another release, or for other settings.
            dialplan::install(&ami, &self.settings).await?;
        }
        // Before any event: a restarted sidecar first takes its channels' state from the legs.
        self.list(&ami).await?;
        let [mut list_at, mut dialplan_at, mut recheck_at] = [Instant::now(); 3];
        // The legs come only with the role. Otherwise a list would just delay the takeover.
        if !self.channels.has_missed() {
            list_at += LIST_INTERVAL;
        }
        loop {
            tokio::select! {
                // Redials come first: callers are waiting.
                biased;
                Some(request) = self.requests.recv() => self.on_request(&ami, request, &mut events).await?,
                () = self.conferences.due(), if recovers => self.scan_conferences(&ami).await?,
                () = sleep_until(self.restore_at.unwrap_or(list_at)), if self.restore_at.is_some() => {
                    self.conferences.restore(&ami).await?;
                    self.restore_at = None;
                }
                event = events.next() => match event {
                    Some(event) => {
                        if events.take_gap() {
                            self.channels.on_gap();
                            list_at = Instant::now();
                        }
                        self.on_events(&ami, &event, &mut events).await?;
                    }
                    None => return Err(AmiError::Lost { action: "an event".to_owned() }),
                },
                () = sleep_until(self.announce_at), if !self.recovered.is_empty() => self.announce_recovered(&ami).await?,
                () = sleep_until(recheck_at), if self.channels.needs_recheck() => {
                    self.channels.recheck();
                    self.report(&ami).await?;
                    recheck_at = Instant::now() + RECHECK_INTERVAL;
                }
                () = self.database_keys.due() => self.database_keys.delete_old(&ami, &self.channels).await?,
                () = self.transfer_contexts.due() => self.transfer_contexts.reset(&ami, &mut self.channels).await?,
                () = sleep_until(dialplan_at), if self.has_recovered_calls => {
                    self.keep_dialplan(&ami).await?;
                    self.has_recovered_calls = self.channels.has_recovered();
                    dialplan_at = Instant::now() + DIALPLAN_INTERVAL;
                }
                () = &mut takeover_end, if has_own_session => {
                    ami = self.configured.connect_without_events(AMI_TIMEOUT).await?;
                    has_own_session = false;
                }
                () = list_due(&mut self.is_active, list_at) => {
                    self.list(&ami).await?;
                    list_at = Instant::now() + LIST_INTERVAL;
                }
            }
        }
    }

    async fn on_request(
        &mut self,
        ami: &Ami,
        request: AsteriskRequest,
        events: &mut Events,
    ) -> Result<(), AmiError> {
        let answer = match request {
            AsteriskRequest::Dial(redial) => return self.dial(ami, *redial).await,
            AsteriskRequest::RestoreConferences(elapsed) => {
                self.restore_at = Some(Instant::now() + ENTRY_DELAY.saturating_sub(elapsed));
                return Ok(());
            }
            AsteriskRequest::SetQueuePriority(channel, queue, priority) => {
                return originate::set_queue_priority(ami, &channel, &queue, priority).await;
            }
            AsteriskRequest::Reinvite(call_id) => {
                let channel = self.channels.names_by_call_id().remove(&*call_id);
                return originate::reinvite(ami, channel).await;
            }
            AsteriskRequest::FindRegistrations(call_id, endpoint) => {
                AsteriskEvent::Registrations(call_id, inquiries::client_uris(ami, &endpoint).await?)
            }
            AsteriskRequest::Digest(challenge) => {
                let response = inquiries::digest(ami, &challenge).await?;
                AsteriskEvent::Digest(challenge.call_id, response)
            }
            AsteriskRequest::CountAudio(call_ids) => {
                self.on_waiting_events(ami, events).await?;
                AsteriskEvent::AudioCounts(self.count_audio(ami, call_ids).await?)
            }
            AsteriskRequest::FindModel(mut party) => {
                if party.user_agent.is_none() {
                    party.user_agent = inquiries::user_agent(ami, &party.endpoint).await?;
                }
                AsteriskEvent::OneWay(party)
            }
            AsteriskRequest::FindApplication(call_id, name) => {
                if !inquiries::is_registered(ami, &name).await? {
                    return Ok(());
                }
                AsteriskEvent::ApplicationFound(call_id)
            }
            AsteriskRequest::NoteMutes(changes, reply) => {
                if changes.iter().any(|(_, change)| change.mutes()) {
                    events.ping().await?;
                    self.on_waiting_events(ami, events).await?;
                }
                for (channel, change) in &changes {
                    self.channels.on_mute(channel, change);
                }
                self.report(ami).await?;
                AsteriskEvent::MutesNoted(reply)
            }
            AsteriskRequest::ListCalls => {
                AsteriskEvent::ListedCalls(self.list_calls(ami, events).await?)
            }
            AsteriskRequest::Flush => {
                // Asterisk sends the events that wait before it answers.
                events.ping().await?;
                self.on_waiting_events(ami, events).await?;
                self.scan_conferences(ami).await?;
                AsteriskEvent::Flushed
            }
        };
        self.emit(answer).await;
        Ok(())
    }

    async fn on_waiting_events(&mut self, ami: &Ami, events: &mut Events) -> Result<(), AmiError> {
        let waiting = std::iter::from_fn(|| events.try_next());
        for event in waiting.take(EVENT_QUEUE_CAPACITY) {
            self.on_event(&event);
        }
        self.report_failed_dials().await;
        self.report(ami).await
    }

    async fn list_calls(
        &mut self,
        ami: &Ami,
        events: &mut Events,
    ) -> Result<ListedCalls, AmiError> {
        let rows = ami.action("CoreShowChannels", &[]).await?.entries;
        let bridges = list(ami, "BridgeList", &[]).await?;
        self.on_waiting_events(ami, events).await?;
        let lists = (&bridges[..], &rows[..]);
        let mut listed = (self.late_channels).on_lists(unix_time(), &self.channels, lists);
        ask_questions(ami, &mut listed, self.settings.recover).await?;
        let mut calls = self.late_channels.on_answers(unix_time(), listed);
        // Only an event tells whom it has muted.
        if self.dialplan().mutes {
            calls.updates.clear();
        }
        Ok(calls)
    }

    async fn count_audio(
        &self,
        ami: &Ami,
        call_ids: Vec<Box<str>>,
    ) -> Result<Vec<(Box<str>, Option<u64>)>, AmiError> {
        let (names, mut counts) = (self.channels.names_by_call_id(), Vec::new());
        for some in call_ids.chunks(QUESTION_BATCH_SIZE) {
            let asked = some.iter().map(async |call_id| {
                let Some(channel) = names.get(&**call_id) else {
                    return Ok(None);
                };
                let count = inquiries::variable(ami, channel, "CHANNEL(rtcp,rxcount)").await?;
                Ok::<_, AmiError>(count.and_then(|it| it.parse().ok()))
            });
            counts.extend(try_join_all(asked).await?);
        }
        Ok(call_ids.into_iter().zip(counts).collect())
    }

    async fn dial(&mut self, ami: &Ami, redial: Redial) -> Result<(), AmiError> {
        if let Some(application) = &redial.first.application {
            self.conferences.on_redial(application);
        }
        let is_recovery = redial.destination != Destination::Hangup;
        self.has_recovered_calls |= is_recovery;
        let (leg, dialplan) = (redial.leg.clone(), self.dialplan());
        let placed =
            self.originator
                .originate(ami, (&self.settings, &dialplan), &mut self.channels, redial);
        let placed = placed.await;
        if placed.is_err() {
            // No `OriginateResponse` follows on a connection that has ended.
            self.emit(AsteriskEvent::DialFailed(leg.clone())).await;
        }
        if let Some(reason) = placed?.filter(|_| is_recovery) {
            self.emit(AsteriskEvent::Unrecoverable(leg, reason)).await;
        }
        self.report_failed_dials().await;
        Ok(())
    }

    async fn report_failed_dials(&mut self) {
        for leg in self.originator.take_failed() {
            self.emit(AsteriskEvent::DialFailed(leg)).await;
        }
    }

    /// The AMI hubs make an event of each.
    async fn announce_recovered(&mut self, ami: &Ami) -> Result<(), AmiError> {
        for one in std::mem::take(&mut self.recovered) {
            let headers = [
                ("UserEvent", "PbxHaRecovered"),
                ("Channel", &one.channel),
                ("Uniqueid", &one.unique_id),
                ("OldChannel", &one.old_channel),
                ("OldUniqueid", &one.old_unique_id),
            ];
            dialplan::is_accepted(ami.action("UserEvent", &headers).await)?;
        }
        Ok(())
    }

    async fn keep_dialplan(&mut self, ami: &Ami) -> Result<(), AmiError> {
        if !dialplan::is_installed(ami).await? {
            dialplan::install(ami, &self.settings).await?;
        }
        Ok(())
    }

    /// Empty if the files cannot be read. They are read once for each snapshot, whose two copies have one dialplan.
    fn dialplan(&mut self) -> Arc<Dialplan> {
        let link = &self.configured.snapshot.config_dir;
        let mut snapshot = fs::read_link(link).unwrap_or_default();
        snapshot.pop();
        let known = self.dialplan.take().filter(|(path, _)| *path == snapshot);
        let read = || (snapshot, Arc::new(Dialplan::read(link).unwrap_or_default()));
        self.dialplan.insert(known.unwrap_or_else(read)).1.clone()
    }

    /// Handles `first` and the events that wait behind it.
    async fn on_events(
        &mut self,
        ami: &Ami,
        first: &Message,
        events: &mut Events,
    ) -> Result<(), AmiError> {
        self.on_event(first);
        for event in std::iter::from_fn(|| events.try_next()).take(EVENT_BATCH_SIZE) {
            self.on_event(&event);
        }
        self.report_failed_dials().await;
        // The events that wait may make void what a report would say.
        if events.is_empty() || self.reported_at.elapsed() >= MAX_REPORT_DELAY {
            self.report(ami).await?;
        }
        Ok(())
    }

    fn on_event(&mut self, event: &Message) {
        if event.event() == Some("OriginateResponse") {
            return self.originator.on_result(event);
        }
        self.conferences.on_event(event);
        self.channels.on_event(unix_time(), event);
    }

    /// Does what recovered channels need.
    async fn carry_out_effects(&mut self, ami: &Ami) -> Result<(), AmiError> {
        let mut effects = self.channels.take_effects();
        // No record may be lost with the connection, so they all go first. A handler may run at any moment, and must find its key under either name.
        effects.sort_by_key(|it| match it {
            Effect::QueueLog(_) | Effect::Cdr(_) => 0,
            Effect::ForHandler(_) => 2,
            _ => 1,
        });
        let mut releases = Vec::new();
        for effect in effects {
            match effect {
                Effect::Record(channel, recording) => {
                    if let Some(id) = originate::record(ami, &channel, &recording).await? {
                        self.channels.on_recording_id(&channel, &recording.id, &id);
                    }
                }
                Effect::RenameKey(key) => {
                    self.database_keys.copy(ami, &self.channels, &key).await?;
                }
                Effect::ForHandler(it) => {
                    originate::set_variable(ami, &it.channel, &it.variable, &it.value).await?;
                }
                Effect::Release(channel) => releases.push(Write {
                    channel,
                    variable: dialplan::RENAMED.into(),
                    value: "1".into(),
                }),
                Effect::KeyPressed(channel, context) => {
                    self.transfer_contexts
                        .on_key(ami, &mut self.channels, channel, &context)
                        .await?;
                }
                Effect::Announce(continuation) => {
                    let (old, new) = (
                        continuation.old_unique_id.clone(),
                        continuation.unique_id.clone(),
                    );
                    self.emit(AsteriskEvent::Continued(old, new)).await;
                    self.recovered.push(continuation);
                    self.announce_at = Instant::now() + ANNOUNCE_DELAY;
                }
                Effect::Cdr(cdr) => self.records.push(Record::Cdr(cdr)),
                Effect::QueueLog(entry) => self.records.push(Record::QueueLog(entry)),
            }
        }
        for writes in [self.channels.take_writes(), releases] {
            for some in writes.chunks(QUESTION_BATCH_SIZE) {
                try_join_all(
                    some.iter().map(|it| {
                        originate::set_variable(ami, &it.channel, &it.variable, &it.value)
                    }),
                )
                .await?;
            }
        }
        Ok(())
    }

    /// Brings the tracker up to date.
    async fn report(&mut self, ami: &Ami) -> Result<(), AmiError> {
        self.carry_out_effects(ami).await?;
        ask_questions(ami, &mut self.channels, self.settings.recover).await?;
        self.ask_call_ids(ami, &self.channels.new_callees()).await?;
        for (channel, call_id) in self.channels.missed() {
            let (reply, known) = oneshot::channel();
            self.emit(AsteriskEvent::ChannelWanted(call_id, reply))
                .await;
            if let Ok(Some(known)) = known.await {
                self.channels.on_known(&channel, known);
                self.has_recovered_calls = true;
            }
        }
        if self.settings.recover && self.channels.has_changes() {
            let dialplan = self.dialplan();
            self.channels.set_dialplan(dialplan);
        }
        let updates = self.channels.take_updates();
        if !updates.is_empty() {
            self.emit(AsteriskEvent::ChannelUpdates(updates)).await;
        }
        if let count @ 1.. = self.channels.take_ambiguous() {
            self.emit(AsteriskEvent::Ambiguous(count)).await;
        }
        self.reported_at = Instant::now();
        Ok(())
    }

    async fn scan_conferences(&mut self, ami: &Ami) -> Result<(), AmiError> {
        for (channel, member) in self.conferences.scan(ami).await? {
            self.channels.on_member(&channel, member);
        }
        self.report(ami).await
    }

    async fn list(&mut self, ami: &Ami) -> Result<(), AmiError> {
        // Events may have been lost.
        self.conferences.invalidate();
        if self.settings.recover {
            let dialplan = self.dialplan();
            self.channels.set_dialplan(dialplan);
        }
        let rows = ami.action("CoreShowChannels", &[]).await?.entries;
        let bridges = list(ami, "BridgeList", &[]).await?;
        self.channels.on_lists(unix_time(), &bridges, &rows);
        self.ask_call_ids(ami, &self.channels.without_call_id())
            .await?;
        self.report(ami).await?;
        self.emit(AsteriskEvent::ChannelList(self.channels.call_ids()))
            .await;
        Ok(())
    }

    async fn ask_call_ids(&mut self, ami: &Ami, channels: &[Box<str>]) -> Result<(), AmiError> {
        for channels in channels.chunks(QUESTION_BATCH_SIZE) {
            let call_ids =
                try_join_all(channels.iter().map(|channel| call_id(ami, channel))).await?;
            for (channel, call_id) in channels.iter().zip(call_ids) {
                self.channels.on_answer(channel, None, call_id);
            }
        }
        Ok(())
    }

    /// A closed receiver means that this task is ending.
    async fn emit(&self, event: AsteriskEvent) {
        let _ = self.event_tx.send(event).await;
    }
}

async fn takeover_end(mut is_active: watch::Receiver<bool>) {
    list_due(&mut is_active, Instant::now()).await;
    sleep(TAKEOVER_TIME).await;
}

/// Waits until the active's next channel listing is due.
async fn list_due(is_active: &mut watch::Receiver<bool>, at: Instant) {
    if is_active.wait_for(|active| *active).await.is_err() {
        std::future::pending::<()>().await;
    }
    sleep_until(at).await;
}

/// Many channels are asked about at once: each round trip may cost a batching pause.
async fn ask_questions(ami: &Ami, channels: &mut Channels, recovers: bool) -> Result<(), AmiError> {
    for questions in channels.questions().chunks(QUESTION_BATCH_SIZE) {
        let answers = try_join_all(questions.iter().map(|it| ask(ami, it, recovers))).await?;
        for (question, (status, call_id)) in questions.iter().zip(answers) {
            channels.on_answer(&question.channel, status.as_ref(), call_id);
        }
    }
    Ok(())
}

/// A channel's entry of `Status`, and its Call-ID if that is asked for. Neither if the channel has just ended.
async fn ask(
    ami: &Ami,
    question: &Question,
    recovers: bool,
) -> Result<(Option<Message>, Option<Box<str>>), AmiError> {
    let functions = if recovers { channels::FUNCTIONS } else { "" };
    let headers = [("Channel", &*question.channel), ("Variables", functions)];
    let call_id = async {
        if question.needs_call_id {
            call_id(ami, &question.channel).await
        } else {
            Ok(None)
        }
    };
    let (rows, call_id) = futures::try_join!(list(ami, "Status", &headers), call_id)?;
    Ok((rows.into_iter().next(), call_id))
}

async fn call_id(ami: &Ami, channel: &str) -> Result<Option<Box<str>>, AmiError> {
    inquiries::variable(ami, channel, "CHANNEL(pjsip,call-id)").await
}
