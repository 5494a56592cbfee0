//! Has Asterisk call a phone whose call is taken over, and connect it with its partner or its application.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use pbx_ari_state::mute::Mute;
use pbx_asterisk::ami_client::{Ami, AmiError, Message};
use pbx_asterisk_config::Dialplan;
use pbx_call_state::ChannelUpdate;
use pbx_call_state::give_up::Unrecoverable;
use pbx_call_state::joined_recording::{JoinedRecording, RECORDING_FILE, WHOLE_FILE};
use pbx_call_state::redial::{Destination, Party, Redial};
use pbx_call_state::snapshot::{QueueCall, Recording};
use pbx_crds::calls::CallsSpec;
use pbx_support::clock::unix_time;

use crate::channels::{Channels, local_context};
use crate::dialplan::{self, AGENT_CATEGORY, CONTEXT, add_steps, is_accepted};
use crate::restore::{self, Circumstances, NewChannel};

/// How long what Asterisk has told of its settings counts.
const CACHE_TTL: Duration = Duration::from_secs(1);
/// The caller ID for which an agent's extension leads to the sidecar's dialplan.
const IN_USE_CALLER: &str = "pbxhainuse";

/// The settings of an endpoint that a recovery depends on.
#[derive(Clone, Default)]
struct Endpoint {
    context: Box<str>,
    has_proxy: bool,
    /// Asterisk would put a proxy without `;lr` in the place of the Request-URI, by which the fence knows the request.
    has_strict_proxy: bool,
    has_direct_media: bool,
}

#[derive(Default)]
pub struct Originator {
    cached_at: Option<Instant>,
    endpoints: BTreeMap<Box<str>, Endpoint>,
    has_transfer_context: bool,
    /// The first leg of each Originate that has no result yet, by its `ActionID`.
    pending: BTreeMap<Box<str>, Arc<str>>,
    failed: Vec<Arc<str>>,
}

impl Originator {
    /// Takes the event `OriginateResponse`.
    pub fn on_result(&mut self, event: &Message) {
        let leg = event.get("ActionID").and_then(|id| self.pending.remove(id));
        self.failed
            .extend(leg.filter(|_| event.get("Response") != Some("Success")));
    }

    /// The first legs of the calls that Asterisk has refused, or has failed to place.
    pub fn take_failed(&mut self) -> Vec<Arc<str>> {
        std::mem::take(&mut self.failed)
    }

    /// Returns why Asterisk was not asked to place the call.
    pub async fn originate(
        &mut self,
        ami: &Ami,
        (settings, dialplan): (&CallsSpec, &Dialplan),
        channels: &mut Channels,
        mut redial: Redial,
    ) -> Result<Option<Unrecoverable>, AmiError> {
        if self.cached_at.is_none_or(|at| at.elapsed() >= CACHE_TTL) {
            (self.endpoints, self.cached_at) = (BTreeMap::new(), Some(Instant::now()));
            let global = ami
                .action("Getvar", &[("Variable", dialplan::TRANSFER_CONTEXT)])
                .await?;
            self.has_transfer_context =
                global.message.get("Value").is_some_and(|it| !it.is_empty());
        }
        let mute_for = match redial.destination {
            Destination::Stasis(_) => Mute::clone,
            Destination::Fallback(_) | Destination::PartnerLost => |_: &Mute| Mute::default(),
            _ => |it: &Mute| Mute {
                is_in: it.is_in || it.bridge.is_some(),
                is_out: it.is_out,
                bridge: None,
            },
        };
        let partner = match &mut redial.destination {
            Destination::Partner(partner) => Some(&mut **partner),
            _ => None,
        };
        let mut has_direct_media = true;
        let mut endpoint_contexts: [Box<str>; 2] = Default::default();
        for (place, party) in [&mut redial.first].into_iter().chain(partner).enumerate() {
            let endpoint = self.endpoint(ami, &party.endpoint).await?;
            endpoint_contexts[place] = endpoint.context;
            match party.dial_string_with_proxy.take() {
                _ if !endpoint.has_proxy => {}
                Some(dial_string) if !endpoint.has_strict_proxy => party.dial_string = dial_string,
                _ => return Ok(Some(Unrecoverable::OutboundProxy)),
            }
            if let Some(snapshot) = party.snapshot.as_mut().filter(|it| !it.mute.is_none()) {
                Arc::make_mut(snapshot).mute = mute_for(&snapshot.mute);
                let module = [("Module", "res_mutestream")];
                if !snapshot.mute.is_none()
                    && !is_accepted(ami.action("ModuleCheck", &module).await)?
                {
                    return Ok(Some(Unrecoverable::MuteUnknown));
                }
                // Asterisk cannot mute audio that does not pass it.
                has_direct_media = false;
            }
            has_direct_media &= endpoint.has_direct_media;
        }
        let new_channels =
            new_channels(ami, &redial, channels, &dialplan.hash, &endpoint_contexts).await?;
        let queue_calls = redial
            .parties()
            .map(|it| it.snapshot.as_ref()?.queue_call.clone());
        let agents = queue_calls
            .zip(&new_channels)
            .chain([(redial.waiting_agent.clone(), &new_channels[0])]);
        let agents: Vec<_> = agents
            .filter_map(|(call, it)| Some((call?, it.seed)))
            .collect();
        let circumstances = Circumstances {
            now: unix_time(),
            dialplan: &dialplan.hash,
            fallback_context: settings.fallback_context.as_deref(),
            reconnect_timeout: settings.reconnect_timeout(),
            channels: new_channels,
            has_direct_media,
            has_transfer_context: self.has_transfer_context,
        };
        let headers = restore::headers(&redial, &circumstances);
        let headers: Vec<_> = headers
            .iter()
            .map(|(name, value)| (*name, &**value))
            .collect();
        let mut response = ami.action("Originate", &headers).await;
        if let (Err(AmiError::Protocol { source }), Some(merged)) = (&response, redial.merged) {
            tracing::warn!(error = %source, "a call comes back without its Local channels");
            return Box::pin(self.originate(ami, (settings, dialplan), channels, *merged)).await;
        }
        if matches!(response, Err(AmiError::Refused { .. })) && settings.recover {
            dialplan::install(ami, settings).await?;
            response = ami.action("Originate", &headers).await;
        }
        if let Some(id) = response
            .as_ref()
            .ok()
            .and_then(|it| it.message.get("ActionID"))
            && settings.recover
        {
            self.pending.insert(id.into(), redial.leg);
        } else if !is_accepted(response)? {
            self.failed.push(redial.leg);
        }
        for (call, seed) in agents.into_iter().filter(|_| !dialplan.has_new_matcher) {
            keep_agent_in_use(ami, &call, seed).await?;
        }
        Ok(None)
    }

    async fn endpoint(&mut self, ami: &Ami, name: &str) -> Result<Endpoint, AmiError> {
        if let Some(known) = self.endpoints.get(name) {
            return Ok(known.clone());
        }
        let endpoint = match ami.action("PJSIPShowEndpoint", &[("Endpoint", name)]).await {
            // The endpoint comes first. Its AORs and contacts have the same header, for OPTIONS alone.
            Ok(response) => {
                let setting = |name| response.entries.first()?.get(name);
                let proxy = setting("OutboundProxy");
                Endpoint {
                    context: setting("Context").unwrap_or_default().into(),
                    has_proxy: proxy != Some(""),
                    has_strict_proxy: !proxy
                        .is_some_and(|it| it.to_ascii_lowercase().contains(";lr")),
                    has_direct_media: setting("DirectMedia") == Some("true"),
                }
            }
            // An unknown endpoint cannot be dialled.
            Err(AmiError::Refused { .. }) => Endpoint::default(),
            Err(error) => return Err(error),
        };
        self.endpoints.insert(name.into(), endpoint.clone());
        Ok(endpoint)
    }
}

/// Keeps the state of each channel under a seed.
async fn new_channels(
    ami: &Ami,
    redial: &Redial,
    channels: &mut Channels,
    dialplan: &str,
    endpoint_contexts: &[Box<str>; 2],
) -> Result<Vec<NewChannel>, AmiError> {
    let mut all = Vec::new();
    for (place, party) in redial.parties().enumerate() {
        let snapshot = party.snapshot.as_deref();
        let step = snapshot.and_then(|it| it.step.as_ref());
        let step_context = step.map(|it| &*it.context).filter(|it| !it.is_empty());
        let is_dialled = (place % 2 == 1) == (place >= redial.originated);
        let context = match snapshot.filter(|it| it.is_local()) {
            Some(it) => step_context
                .or(local_context(&it.first_channel))
                .or(local_context(&it.channel)),
            None => Some(&*endpoint_contexts[place.min(1)]),
        };
        all.push(NewChannel {
            seed: channels.add_seed(seed_of(redial, (place, party), dialplan)),
            context: context.unwrap_or_default().into(),
            has_h: match step_context.filter(|_| is_dialled) {
                Some(context) => crate::inquiries::may_have_h(ami, context).await?,
                None => false,
            },
        });
    }
    Ok(all)
}

/// A step of another dialplan stays one, also in the snapshots of the new channel.
fn seed_of(redial: &Redial, (place, party): (usize, &Party), dialplan: &str) -> ChannelUpdate {
    let mut snapshot = party.snapshot.clone();
    if let Some(snapshot) = snapshot.as_mut().filter(|it| *it.dialplan != *dialplan) {
        Arc::make_mut(snapshot).is_complete = false;
    }
    let (application, is_bridged) = match redial.local_channels.len() {
        0 => (party.application.clone(), false),
        last if last == place && redial.partner().is_none() => {
            (redial.first.application.clone(), false)
        }
        _ => (None, true),
    };
    ChannelUpdate {
        application,
        snapshot,
        is_bridged,
        ..ChannelUpdate::default()
    }
}

/// A member such as `Local/5550100@out/n` without a state interface is in use only while a Local channel of that name exists. So one is made that
/// does nothing: its extension gets a step for one caller ID, which Asterisk prefers to the step for everybody.
async fn keep_agent_in_use(ami: &Ami, call: &QueueCall, agent_seed: u64) -> Result<(), AmiError> {
    let interface = call.agent.as_ref().map_or("", |agent| &agent.interface);
    let local = interface
        .strip_prefix("Local/")
        .and_then(|it| it.split_once('/'));
    let name = local
        .filter(|(_, options)| options.contains('n'))
        .map(|(name, _)| name);
    let Some((extension, context)) = name
        .and_then(|it| it.split_once('@'))
        .filter(|(it, _)| !it.starts_with('_'))
    else {
        return Ok(());
    };
    let rows = match ami
        .action(
            "QueueStatus",
            &[("Queue", &call.queue), ("Member", interface)],
        )
        .await
    {
        Ok(answer) => answer.entries,
        Err(error) => return is_accepted(Err(error)).map(drop),
    };
    let has_own_state = rows
        .iter()
        .filter(|row| row.event() == Some("QueueMember"))
        .any(|row| row.get("StateInterface") == Some(interface));
    let goto = format!("{CONTEXT},s,{}", dialplan::IN_USE);
    let for_caller = format!("{extension}/{IN_USE_CALLER}");
    if has_own_state && add_steps(ami, context, &for_caller, 1, &[("Goto", &goto)]).await? {
        let headers = [
            ("Channel", &*format!("Local/{extension}@{context}/n")),
            ("CallerID", &format!("<{IN_USE_CALLER}>")),
            (
                "Variable",
                &format!("CDR_PROP(disable)=1,PBXHA_GROUP={agent_seed}@{AGENT_CATEGORY}"),
            ),
            ("Application", "Wait"),
            ("Data", "86400"),
            ("Async", "true"),
        ];
        is_accepted(ami.action("Originate", &headers).await)?;
    }
    Ok(())
}

/// Goes on with a recording, and returns its new ID if it has one. Asterisk handles the actions of a session in order, so the mute follows the start without a round trip.
pub async fn record(
    ami: &Ami,
    channel: &str,
    recording: &Recording,
) -> Result<Option<Box<str>>, AmiError> {
    let [file, options, command] = recording.arguments();
    let start = [
        ("Channel", channel),
        ("File", &file),
        ("Options", &options),
        ("Command", &command),
    ];
    let direction = match (recording.is_read_muted, recording.is_write_muted) {
        (true, true) => Some("both"),
        (true, false) => Some("read"),
        (false, true) => Some("write"),
        (false, false) => None,
    };
    let mute = async {
        let Some(direction) = direction else {
            return Ok(true);
        };
        let headers = [
            ("Channel", channel),
            ("Direction", direction),
            ("State", "1"),
        ];
        is_accepted(ami.action("MixMonitorMute", &headers).await)
    };
    let whole = JoinedRecording::of(recording).map(|it| it.path());
    let name_whole = async |variable| match &whole {
        Some(path) => set_variable(ami, channel, variable, path).await,
        None => Ok(()),
    };
    let (_, started, muted, _) = futures::join!(
        name_whole(WHOLE_FILE),
        ami.action("MixMonitor", &start),
        mute,
        name_whole(RECORDING_FILE)
    );
    let response = started.as_ref().ok();
    let id = response
        .and_then(|it| it.message.get("MixMonitorID"))
        .map(Into::into);
    if !is_accepted(started)? {
        tracing::warn!(
            channel,
            file,
            "cannot go on with the recording of a recovered call: see Asterisk's log"
        );
    }
    muted.map(|_| id)
}

/// Does nothing if the channel has ended.
pub async fn set_variable(
    ami: &Ami,
    channel: &str,
    name: &str,
    value: &str,
) -> Result<(), AmiError> {
    let headers = [("Channel", channel), ("Variable", name), ("Value", value)];
    is_accepted(ami.action("Setvar", &headers).await).map(drop)
}

/// Moves a caller who has entered its queue again. The variable keeps that place through another failover.
pub async fn set_queue_priority(
    ami: &Ami,
    channel: &str,
    queue: &str,
    priority: i32,
) -> Result<(), AmiError> {
    let priority = &*priority.to_string();
    let change = [
        ("Queue", queue),
        ("Caller", channel),
        ("Priority", priority),
        ("Immediate", "true"),
    ];
    is_accepted(ami.action("QueueChangePriorityCaller", &change).await)?;
    set_variable(ami, channel, "QUEUE_PRIO", priority).await
}

/// Has Asterisk offer the channel's session again, unless that has ended.
///
/// `PJSIP_SEND_SESSION_REFRESH` sends nothing unless the streams change. A change of the DTMF mode always sends a re-INVITE, and so does the change back.
pub async fn reinvite(ami: &Ami, channel: Option<&str>) -> Result<(), AmiError> {
    const DTMF_MODE: &str = "PJSIP_DTMF_MODE()";
    let Some(channel) = channel else {
        return Ok(());
    };
    let Some(mode) = crate::inquiries::variable(ami, channel, DTMF_MODE).await? else {
        return Ok(());
    };
    let other = if &*mode == "rfc4733" {
        "auto"
    } else {
        "rfc4733"
    };
    for value in [other, &mode] {
        set_variable(ami, channel, DTMF_MODE, value).await?;
    }
    Ok(())
}
