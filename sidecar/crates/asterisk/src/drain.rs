//! The calls of this node's Asterisk: how many there are, and how it is closed to new ones.
//!
//! `core stop gracefully` answers new INVITE and OPTIONS with 503, still takes REGISTER (200; measured with 22.10.1), and ends
//! Asterisk about 1.5 s after its last call. Its own AMI session gets no answer before that; every other one gets "Asterisk is shutting down", which
//! confirms that it is closed. Nothing here reopens it.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::sync::mpsc;
use tokio::task::spawn_local;

use super::ami_client::{Ami, AmiError, Message};
use super::{BuiltConfig, responses};

const CONFIRM_RETRY: Duration = Duration::from_millis(5);
/// Capacity of the queue of `Hangup` events.
const HANGUP_QUEUE: usize = 1024;

/// The channels of the calls that are left, by unique id, with the call that each belongs to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CallSet {
    channels: BTreeMap<String, String>,
}

impl CallSet {
    /// Parses the entries of `CoreShowChannels`. If their format is unknown, each counts as a call, so that no call is cut. The channels sensor reads
    /// the same list and reports the unknown format.
    pub fn of(entries: &[Message]) -> Self {
        let channels = match responses::channels(entries) {
            Ok(channels) => channels
                .iter()
                .map(|one| (one.unique_id.to_owned(), one.linked_id.to_owned()))
                .collect(),
            Err(_) => (0..entries.len())
                .map(|number| (number.to_string(), number.to_string()))
                .collect(),
        };
        Self { channels }
    }

    /// A channel ended.
    pub fn on_hangup(&mut self, unique_id: &str) {
        self.channels.remove(unique_id);
    }

    /// Calls, not channels: both legs of one have the same linked id.
    pub fn count(&self) -> u32 {
        let calls: std::collections::BTreeSet<&String> = self.channels.values().collect();
        u32::try_from(calls.len()).unwrap_or(u32::MAX)
    }
}

/// An Asterisk that takes no new calls any more, and ends with its last one.
pub struct Draining {
    /// Kept open, because Asterisk refuses new logins while shutting down.
    _ami: Ami,
    hangups: mpsc::Receiver<Message>,
    calls: CallSet,
}

impl Draining {
    /// Calls that are left.
    pub fn count(&self) -> u32 {
        self.calls.count()
    }

    /// Waits for the end of a channel; `None` when Asterisk has gone.
    pub async fn next(&mut self) -> Option<u32> {
        let hangup = self.hangups.recv().await?;
        self.calls
            .on_hangup(hangup.only("Uniqueid").unwrap_or_default());
        Some(self.count())
    }
}

/// Irreversibly closes Asterisk to new calls, and returns once that is confirmed. After an error its state is unknown, so the caller must stop it.
pub async fn close(built_config: &BuiltConfig, deadline: Duration) -> Result<Draining, AmiError> {
    let closing = close_unbounded(built_config, deadline);
    let in_time = tokio::time::timeout(deadline, closing).await;
    in_time.unwrap_or(Err(AmiError::TimedOut {
        action: "core stop gracefully".to_owned(),
        deadline,
    }))
}

/// How many calls there are.
pub async fn count(ami: &Ami) -> Result<u32, AmiError> {
    Ok(list_calls(ami).await?.count())
}

async fn list_calls(ami: &Ami) -> Result<CallSet, AmiError> {
    let channels = ami.action("CoreShowChannels", &[]).await?;
    Ok(CallSet::of(&channels.entries))
}

async fn close_unbounded(
    built_config: &BuiltConfig,
    deadline: Duration,
) -> Result<Draining, AmiError> {
    let (ami, hangups) = built_config
        .subscribe(deadline, &["Hangup"], HANGUP_QUEUE)
        .await?;
    let closer = built_config.connect_without_events(deadline).await?;
    let calls = list_calls(&ami).await?;
    spawn_local(async move {
        let command = [("Command", "core stop gracefully")];
        // It is answered when the last call has ended, or never.
        let _ = closer.action("Command", &command).await;
    });
    loop {
        match ami.action("Ping", &[]).await {
            Err(error) if error.is_shutting_down() => break,
            Err(error) => return Err(error),
            Ok(_) => tokio::time::sleep(CONFIRM_RETRY).await,
        }
    }
    Ok(Draining {
        _ami: ami,
        hangups,
        calls,
    })
}

#[cfg(test)]
mod tests {
    use super::super::ami_client::read_messages;
    use super::*;

    fn channel(name: &str, unique_id: &str, linked_id: &str) -> String {
        format!(
            "Event: CoreShowChannel\r\nChannel: {name}\r\nUniqueid: {unique_id}\r\nLinkedid: {linked_id}\r\n\r\n"
        )
    }

    #[test]
    fn both_legs_are_one_call_and_it_ends_with_the_last() {
        let text = channel("PJSIP/1", "a", "call-1")
            + &channel("PJSIP/2", "b", "call-1")
            + &channel("PJSIP/3", "c", "call-2");
        let mut calls = CallSet::of(&read_messages(&text));
        assert_eq!(calls.count(), 2);
        calls.on_hangup("a");
        calls.on_hangup("unknown");
        assert_eq!(calls.count(), 2);
        calls.on_hangup("b");
        assert_eq!(calls.count(), 1);
    }

    #[test]
    fn a_message_leaves_no_call_behind() {
        let text = channel("Message/ast_msg_queue", "a", "a");
        assert_eq!(CallSet::of(&read_messages(&text)).count(), 0);
    }

    #[test]
    fn an_unreadable_channel_may_be_a_call() {
        let entries = read_messages("Event: CoreShowChannel\r\nName: PJSIP/1\r\n\r\n");
        assert_eq!(CallSet::of(&entries).count(), 1);
    }
}
