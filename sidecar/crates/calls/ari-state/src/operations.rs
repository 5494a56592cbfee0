//! Every request of ARI, and what a failover does to its effect. A test holds the table against Asterisk's own description of the API.

use self::Action as A;
use self::Treatment::{Harmless, NotRestored, Restored};

/// What a failover does to the effect of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Treatment {
    /// It only reads, is over at once, belongs to no call, or shows in the events that the hub follows.
    Harmless,
    /// The new Asterisk gets it again.
    Restored(Action),
    /// Its call is recovered as that of an application which is not listed.
    NotRestored,
}

/// How the hub notes a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Makes a bridge.
    CreateBridge,
    /// Ends one.
    DestroyBridge,
    /// Puts channels into one.
    AddChannel,
    /// Takes channels out of one.
    RemoveChannel,
    /// Makes and calls a channel.
    Originate,
    /// Makes a channel, which the program may dial later.
    CreateChannel,
    /// Makes a channel to a bot.
    ExternalMedia,
    /// Makes a channel that listens or whispers to another.
    Snoop,
    /// Sends a channel to the dialplan.
    Continue,
    /// Sets or clears a mute.
    Mute,
    /// Sets variables or functions.
    SetVariables,
    /// Starts or stops what a channel or a bridge hears until further notice.
    Indicate,
    /// Queues a playback.
    Play,
    /// Starts a recording.
    Record,
    /// Stops, pauses, mutes or moves a playback or a recording.
    Control,
    /// Adds or removes an application's event sources.
    Subscribe,
    /// Sets an application's event filter.
    Filter,
}

/// A method, a path as Asterisk's description has it, and the treatment.
pub type Operation = (&'static str, &'static str, Treatment);

/// All requests but those by GET, which are harmless.
#[rustfmt::skip]
pub const OPERATIONS: &[Operation] = &[
    ("POST", "/applications/{applicationName}/subscription", Restored(A::Subscribe)),
    ("DELETE", "/applications/{applicationName}/subscription", Restored(A::Subscribe)),
    ("PUT", "/applications/{applicationName}/eventFilter", Restored(A::Filter)),
    ("PUT", "/asterisk/config/dynamic/{configClass}/{objectType}/{id}", Harmless),
    ("DELETE", "/asterisk/config/dynamic/{configClass}/{objectType}/{id}", Harmless),
    ("POST", "/asterisk/modules/{moduleName}", Harmless),
    ("DELETE", "/asterisk/modules/{moduleName}", Harmless),
    ("PUT", "/asterisk/modules/{moduleName}", Harmless),
    ("POST", "/asterisk/logging/{logChannelName}", Harmless),
    ("DELETE", "/asterisk/logging/{logChannelName}", Harmless),
    ("PUT", "/asterisk/logging/{logChannelName}/rotate", Harmless),
    ("POST", "/asterisk/variable", Harmless),
    ("POST", "/bridges", Restored(A::CreateBridge)),
    ("POST", "/bridges/{bridgeId}", Restored(A::CreateBridge)),
    ("DELETE", "/bridges/{bridgeId}", Restored(A::DestroyBridge)),
    ("POST", "/bridges/{bridgeId}/variable", Restored(A::SetVariables)),
    ("POST", "/bridges/{bridgeId}/variables", Restored(A::SetVariables)),
    ("POST", "/bridges/{bridgeId}/addChannel", Restored(A::AddChannel)),
    ("POST", "/bridges/{bridgeId}/removeChannel", Restored(A::RemoveChannel)),
    ("POST", "/bridges/{bridgeId}/videoSource/{channelId}", NotRestored),
    ("DELETE", "/bridges/{bridgeId}/videoSource", Harmless),
    ("POST", "/bridges/{bridgeId}/moh", Restored(A::Indicate)),
    ("DELETE", "/bridges/{bridgeId}/moh", Restored(A::Indicate)),
    ("POST", "/bridges/{bridgeId}/play", Restored(A::Play)),
    ("POST", "/bridges/{bridgeId}/play/{playbackId}", Restored(A::Play)),
    ("POST", "/bridges/{bridgeId}/record", Restored(A::Record)),
    ("POST", "/channels", Restored(A::Originate)),
    // As in Asterisk, a fixed segment comes before a parameter.
    ("POST", "/channels/create", Restored(A::CreateChannel)),
    ("POST", "/channels/externalMedia", Restored(A::ExternalMedia)),
    ("POST", "/channels/{channelId}", Restored(A::Originate)),
    ("DELETE", "/channels/{channelId}", Harmless),
    ("POST", "/channels/{channelId}/continue", Restored(A::Continue)),
    ("POST", "/channels/{channelId}/move", Harmless),
    ("POST", "/channels/{channelId}/redirect", Harmless),
    ("POST", "/channels/{channelId}/answer", Harmless),
    ("POST", "/channels/{channelId}/ring", Restored(A::Indicate)),
    ("DELETE", "/channels/{channelId}/ring", Restored(A::Indicate)),
    ("POST", "/channels/{channelId}/progress", Harmless),
    ("POST", "/channels/{channelId}/dtmf", Harmless),
    ("POST", "/channels/{channelId}/mute", Restored(A::Mute)),
    ("DELETE", "/channels/{channelId}/mute", Restored(A::Mute)),
    ("POST", "/channels/{channelId}/hold", Restored(A::Indicate)),
    ("DELETE", "/channels/{channelId}/hold", Restored(A::Indicate)),
    ("POST", "/channels/{channelId}/moh", Restored(A::Indicate)),
    ("DELETE", "/channels/{channelId}/moh", Restored(A::Indicate)),
    ("POST", "/channels/{channelId}/silence", Restored(A::Indicate)),
    ("DELETE", "/channels/{channelId}/silence", Restored(A::Indicate)),
    ("POST", "/channels/{channelId}/play", Restored(A::Play)),
    ("POST", "/channels/{channelId}/play/{playbackId}", Restored(A::Play)),
    ("POST", "/channels/{channelId}/record", Restored(A::Record)),
    ("POST", "/channels/{channelId}/variable", Restored(A::SetVariables)),
    ("POST", "/channels/{channelId}/variables", Restored(A::SetVariables)),
    ("POST", "/channels/{channelId}/snoop", Restored(A::Snoop)),
    ("POST", "/channels/{channelId}/snoop/{snoopId}", Restored(A::Snoop)),
    ("POST", "/channels/{channelId}/dial", Harmless),
    ("POST", "/channels/{channelId}/transfer_progress", NotRestored),
    ("PUT", "/deviceStates/{deviceName}", Harmless),
    ("DELETE", "/deviceStates/{deviceName}", Harmless),
    ("PUT", "/endpoints/sendMessage", Harmless),
    ("POST", "/endpoints/refer", Harmless),
    ("PUT", "/endpoints/{tech}/{resource}/sendMessage", Harmless),
    ("POST", "/endpoints/{tech}/{resource}/refer", Harmless),
    ("POST", "/events/user/{eventName}", Harmless),
    ("POST", "/events/claim", Harmless),
    ("PUT", "/mailboxes/{mailboxName}", Harmless),
    ("DELETE", "/mailboxes/{mailboxName}", Harmless),
    ("DELETE", "/playbacks/{playbackId}", Restored(A::Control)),
    ("POST", "/playbacks/{playbackId}/control", Restored(A::Control)),
    ("DELETE", "/recordings/stored/{recordingName}", Harmless),
    ("POST", "/recordings/stored/{recordingName}/copy", Harmless),
    ("DELETE", "/recordings/live/{recordingName}", Restored(A::Control)),
    ("POST", "/recordings/live/{recordingName}/stop", Restored(A::Control)),
    ("POST", "/recordings/live/{recordingName}/pause", Restored(A::Control)),
    ("DELETE", "/recordings/live/{recordingName}/pause", Restored(A::Control)),
    ("POST", "/recordings/live/{recordingName}/mute", Restored(A::Control)),
    ("DELETE", "/recordings/live/{recordingName}/mute", Restored(A::Control)),
];

/// The row of a request; `None` for a GET, and for a request of a later Asterisk.
pub fn find(method: &str, path: &[String]) -> Option<&'static Operation> {
    OPERATIONS.iter().find(|(known, pattern, _)| {
        let mut segments = path.iter();
        let fits = |part: &str| {
            let segment = segments.next();
            segment.is_some_and(|it| part.starts_with('{') || part == it)
        };
        *known == method && pattern.split('/').skip(1).all(fits) && segments.next().is_none()
    })
}
