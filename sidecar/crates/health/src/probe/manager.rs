//! Readings through AMI. Each sensor has its own connection, so that a hanging query blocks no other.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_asterisk::ami_client::{AmiError, QuietAmi, Response};
use pbx_asterisk::answers;
use pbx_asterisk::answers::{Processor, RegistrationState, UnknownForm, Unread};
use pbx_core::BootTime;

use super::super::node_state::Ground;
use super::super::score::{Reading, Verdict};

/// A sensor's connection, and the state that it keeps between readings.
#[derive(Default)]
pub struct Line {
    ami: Option<(u64, QuietAmi)>,
    processed: BTreeMap<String, u64>,
    /// The SIP address, cached for one run of Asterisk.
    pub(super) sip: Option<(u64, Option<std::net::SocketAddr>)>,
    /// The target and socket of the last answered SIP probe.
    pub(super) sip_socket: Option<(std::net::SocketAddr, super::sip::SipSocket)>,
    /// Since when Asterisk has been deferring new SIP requests.
    pub(super) overloaded_since: Option<BootTime>,
    /// The run of Asterisk that serves, and since when.
    pub(super) serving: Option<(u64, BootTime)>,
}

/// The most names in a reading's text.
const NAMED: usize = 10;

impl Line {
    /// Drops the connection; the next reading reconnects.
    pub(super) fn hang_up(&mut self) {
        self.ami = None;
    }

    pub(super) async fn ping(&mut self, ground: &Ground) -> Reading {
        let answer = self.ask(ground, "Ping", &[]).await;
        answer.map_or_else(refused, |_| Reading::new(Verdict::Good, "answered"))
    }

    pub(super) async fn channels(&mut self, ground: &Ground) -> Reading {
        let answer = self.ask(ground, "CoreShowChannels", &[]).await;
        judged(answer, |answer| {
            let channels = answers::channels(&answer.entries)?;
            Ok(counted(Verdict::Good, channels.len(), "channels"))
        })
    }

    pub(super) async fn registrations(&mut self, ground: &Ground) -> Reading {
        let answer = self.list(ground, "PJSIPShowRegistrationsOutbound").await;
        judged(answer, judge_registrations)
    }

    pub(super) async fn trunks(&mut self, ground: &Ground) -> Reading {
        let answer = self.list(ground, "PJSIPShowContacts").await;
        judged(answer, judge_trunks)
    }

    pub(super) async fn task_processors(&mut self, ground: &Ground) -> Reading {
        let command = [("Command", "core show taskprocessors")];
        let answer = self.ask(ground, "Command", &command).await;
        judged(answer, |answer| {
            let rows = answers::processors(answer.message.all("Output"))?;
            let reading = judge_processors(&rows, &self.processed);
            let processed = rows.into_iter().map(|row| (row.name, row.processed));
            self.processed = processed.collect();
            Ok(reading)
        })
    }

    /// Places a call that the dialplan must answer. Without `Async`, the Originate blocks this connection until then.
    pub(super) async fn test_call(
        &mut self,
        ground: &Ground,
        extension: &str,
        limit: Duration,
    ) -> Reading {
        let channel = format!("Local/{extension}");
        let timeout = (limit.as_millis() * 9 / 10).to_string();
        let headers = [
            ("Channel", channel.as_str()),
            ("Application", "Wait"),
            ("Data", "0.2"),
            ("Timeout", &timeout),
            ("CallerID", "pbx-ha test call"),
        ];
        match self.ask(ground, "Originate", &headers).await {
            Ok(_) => Reading::new(Verdict::Good, "answered"),
            Err(AmiError::Refused { message, .. }) => {
                Reading::new(Verdict::Critical, format!("{extension}: {message}"))
            }
            Err(error) => refused(error),
        }
    }

    /// The local address at which to reach the first UDP transport; queried once per run of Asterisk.
    pub(super) async fn sip_address(
        &mut self,
        ground: &Ground,
    ) -> Result<Option<std::net::SocketAddr>, Unread> {
        let life = ground.asterisk.as_ref().map_or(0, |life| life.number);
        if let Some((of, address)) = self.sip
            && of == life
        {
            return Ok(address);
        }
        let command = [("Command", "pjsip show transports")];
        let answer = self.ask(ground, "Command", &command).await?;
        let address = super::sip::udp_address(answer.message.all("Output"))?;
        self.sip = Some((life, address));
        Ok(address)
    }

    /// Asterisk's overloaded subsystems; empty if the query fails.
    pub(super) async fn overloaded(&mut self, ground: &Ground) -> Vec<String> {
        let command = [("Command", "core show taskprocessor alerted subsystems")];
        let answer = self.ask(ground, "Command", &command).await;
        let Ok(answer) = answer else { return vec![] };
        let subsystems = answers::alerted_subsystems(answer.message.all("Output"));
        let subsystems = subsystems.unwrap_or_default().into_iter();
        subsystems.map(str::to_owned).collect()
    }

    /// Runs a list action. Asterisk reports an empty list as an error, which becomes an empty response here.
    async fn list(&mut self, ground: &Ground, action: &str) -> Result<Response, AmiError> {
        match self.ask(ground, action, &[]).await {
            Err(AmiError::Refused { message, .. }) if is_empty(&message) => Ok(Response::default()),
            answer => answer,
        }
    }

    async fn ask(
        &mut self,
        ground: &Ground,
        action: &str,
        headers: &[(&str, &str)],
    ) -> Result<Response, AmiError> {
        let life = ground
            .asterisk
            .as_ref()
            .expect("asked of a running Asterisk");
        let mut ami = match self.ami.take() {
            Some((number, ami)) if number == life.number => ami,
            _ => life.configured.connect_sensor().await?,
        };
        let answer = ami.action(action, headers).await;
        if answer.as_ref().map_or_else(is_alive, |_| true) {
            self.ami = Some((life.number, ami));
        }
        answer
    }
}

/// Whether the connection is still usable after this error.
fn is_alive(error: &AmiError) -> bool {
    matches!(error, AmiError::Refused { .. })
}

fn is_empty(message: &str) -> bool {
    let message = message.to_lowercase();
    message.contains("no ")
        || message.contains("not found")
        || message.contains("unable to retrieve")
}

fn judged(
    answer: Result<Response, AmiError>,
    judge: impl FnOnce(&Response) -> Result<Reading, UnknownForm>,
) -> Reading {
    match answer {
        Ok(answer) => judge(&answer).unwrap_or_else(|unknown| unread(&unknown.into())),
        Err(error) => refused(error),
    }
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err` and the like")]
fn refused(error: AmiError) -> Reading {
    unread(&error.into())
}

fn unread(why: &Unread) -> Reading {
    let verdict = match why {
        Unread::Form(_) => Verdict::Unreadable,
        Unread::Ami(AmiError::TimedOut { .. }) => Verdict::Silent,
        Unread::Ami(error) if error.is_shutting_down() => Verdict::Skipped,
        // Asterisk has gone: the guard reports that, and readings resume after the restart.
        Unread::Ami(
            AmiError::Lost { .. } | AmiError::Connect { .. } | AmiError::NotBooted { .. },
        ) => Verdict::Skipped,
        Unread::Ami(_) => Verdict::Critical,
    };
    Reading::new(verdict, why.to_string())
}

fn counted(verdict: Verdict, count: usize, what: &str) -> Reading {
    Reading {
        verdict,
        text: format!("{count} {what}"),
        value: u32::try_from(count).ok().map(f64::from),
    }
}

fn judge_registrations(answer: &Response) -> Result<Reading, UnknownForm> {
    let all = answers::registrations(&answer.entries)?;
    let is_lost = |one: &&answers::Registration<'_>| one.state != RegistrationState::Registered;
    let names = all.iter().filter(is_lost).map(|one| one.name);
    Ok(lost(all.len(), &names.collect::<Vec<_>>(), "registrations"))
}

fn judge_trunks(answer: &Response) -> Result<Reading, UnknownForm> {
    let all = answers::contacts(&answer.entries)?;
    let unreachable = all.iter().filter(|one| one.is_unreachable);
    let names = unreachable.filter_map(|one| one.permanent_of);
    Ok(lost(all.len(), &names.collect::<Vec<_>>(), "trunks"))
}

/// A critical reading that names the lost trunks or registrations, if there are any.
fn lost(all: usize, names: &[&str], what: &str) -> Reading {
    if all == 0 {
        return Reading::new(Verdict::Skipped, "there are none");
    }
    if names.is_empty() {
        return counted(Verdict::Good, 0, &format!("{what} lost"));
    }
    let shown = names[..names.len().min(NAMED)].join(", ");
    Reading {
        text: format!("{what} lost: {shown}"),
        ..counted(Verdict::Critical, names.len(), what)
    }
}

/// Critical if a task processor has reached its high-water mark, or is blocked: it has queued tasks and has processed none since the last reading.
fn judge_processors(rows: &[Processor], before: &BTreeMap<String, u64>) -> Reading {
    let is_blocked =
        |row: &&Processor| row.queued > 0 && before.get(&row.name) == Some(&row.processed);
    let is_full = |row: &&Processor| row.high_water > 0 && row.queued >= row.high_water;
    let deepest = rows.iter().map(|row| row.queued).max().unwrap_or(0);
    let worst = rows
        .iter()
        .find(is_full)
        .map(|row| format!("{} holds {} tasks", row.name, row.queued))
        .or_else(|| {
            let blocked = rows.iter().find(is_blocked)?;
            Some(format!(
                "{} does nothing and holds {}",
                blocked.name, blocked.queued
            ))
        });
    let verdict = worst.as_ref().map_or(Verdict::Good, |_| Verdict::Critical);
    Reading {
        verdict,
        text: worst.unwrap_or_else(|| format!("{deepest} tasks in the deepest queue")),
        value: u32::try_from(deepest).ok().map(f64::from),
    }
}

#[cfg(test)]
mod tests {
    use pbx_asterisk::ami_client::read_messages;

    use super::*;

    fn row(processed: u64, queued: u64) -> Processor {
        Processor {
            name: "a".into(),
            processed,
            queued,
            high_water: 500,
        }
    }

    fn registrations(text: &str) -> Reading {
        let answer = Response {
            entries: read_messages(text),
            ..Response::default()
        };
        judged(Ok(answer), judge_registrations)
    }

    #[test]
    fn a_registered_trunk_with_a_password_is_well() {
        let text = "Event: OutboundRegistrationDetail\r\nObjectType: registration\r\nObjectName: trunk\r\nStatus: Registered\r\n\r\n\
                    Event: AuthDetail\r\nObjectType: auth\r\nObjectName: trunk-auth\r\nUsername: office\r\n\r\n";
        assert_eq!(registrations(text).verdict, Verdict::Good);
        let lost = registrations(&text.replace("Status: Registered", "Status: Unregistered"));
        assert_eq!(
            (lost.verdict, lost.value, &*lost.text),
            (Verdict::Critical, Some(1.0), "registrations lost: trunk")
        );
        assert_eq!(registrations("").verdict, Verdict::Skipped);
    }

    #[test]
    fn an_answer_in_an_unknown_form_is_neither_good_nor_critical() {
        let reading = registrations("Event: Registration\r\nObjectName: trunk\r\n\r\n");
        assert_eq!(reading.verdict, Verdict::Unreadable);
        assert!(reading.text.contains("does not know"), "{}", reading.text);
    }

    #[test]
    fn a_full_queue_and_one_that_stands_still_are_critical() {
        let before = BTreeMap::from([("a".to_owned(), 7)]);
        let judge = |row| judge_processors(&[row], &before);
        assert_eq!(judge(row(8, 3)).verdict, Verdict::Good);
        assert_eq!(judge(row(7, 0)).verdict, Verdict::Good);
        assert_eq!(judge(row(7, 3)).verdict, Verdict::Critical);
        let full = judge(row(9, 500));
        assert_eq!((full.verdict, full.value), (Verdict::Critical, Some(500.0)));
    }
}
