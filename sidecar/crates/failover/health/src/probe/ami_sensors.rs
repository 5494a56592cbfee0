//! Readings through AMI. A query that hangs blocks no other, which gets another session.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_asterisk::ami_client::{AmiError, Response};
use pbx_asterisk::backlog::BacklogWatch;
use pbx_asterisk::responses::{QueryError, RegistrationState, TaskProcessor, UnknownFormat};
use pbx_asterisk::{reloads, responses};
use pbx_core::BootTime;

use super::super::node_state::SensorContext;
use super::super::score::{Reading, Verdict};

/// The state that a sensor keeps between readings.
#[derive(Default)]
pub struct ProbeState {
    channels: ChannelList,
    /// Of the task processors that had queued tasks at the last reading.
    processed: BTreeMap<String, u64>,
    /// The SIP address, cached for one run of Asterisk.
    pub(super) sip: Option<(u64, Option<std::net::SocketAddr>)>,
    /// The socket of the last SIP probe.
    pub(super) sip_socket: Option<std::sync::Arc<super::sip::SipSocket>>,
    /// Present while Asterisk defers new SIP requests, with the number of its run.
    pub(super) backlog: Option<(u64, BacklogWatch)>,
    /// The run of Asterisk that serves, and since when.
    pub(super) serving: Option<(u64, BootTime)>,
}

/// The last good list of channels.
#[derive(Default)]
enum ChannelList {
    #[default]
    None,
    Fresh(Reading),
    /// It stands for so many further readings, as long as Asterisk answers a Ping.
    Deferred(Reading, u32),
}

/// The most names in a reading's text.
const MAX_NAMES: usize = 10;

impl ProbeState {
    pub(super) async fn ping(&mut self, context: &SensorContext) -> Reading {
        let response = send_action(context, "Ping", &[]).await;
        response.map_or_else(error_reading, |_| Reading::new(Verdict::Good, "answered"))
    }

    pub(super) async fn channels(&mut self, context: &SensorContext) -> Reading {
        // Taken, so that a list follows a Ping that fails or times out.
        if let ChannelList::Deferred(list, pings @ 1..) = std::mem::take(&mut self.channels) {
            let ping = self.ping(context).await;
            if ping.verdict != Verdict::Good {
                return ping;
            }
            self.channels = ChannelList::Deferred(list.clone(), pings - 1);
            return list;
        }
        let response = send_action(context, "CoreShowChannels", &[]).await;
        evaluate_response(response, |response| {
            let channels = responses::channels(&response.entries)?;
            let list = count_reading(Verdict::Good, channels.len(), "channels");
            self.channels = ChannelList::Fresh(list.clone());
            Ok(list)
        })
    }

    pub(super) fn defer_channels(&mut self, pings: u32) {
        self.channels = match std::mem::take(&mut self.channels) {
            ChannelList::Fresh(list) => ChannelList::Deferred(list, pings),
            other => other,
        };
    }

    pub(super) fn forget_channels(&mut self) {
        self.channels = ChannelList::None;
    }

    pub(super) async fn registrations(&mut self, context: &SensorContext) -> Reading {
        let response = list(context, "PJSIPShowRegistrationsOutbound").await;
        evaluate_response(response, evaluate_registrations)
    }

    pub(super) async fn trunks(&mut self, context: &SensorContext) -> Reading {
        if context.databases.shared.has_contacts() {
            return Reading::new(
                Verdict::Skipped,
                "the list would read the whole table of contacts",
            );
        }
        let response = list(context, "PJSIPShowContacts").await;
        evaluate_response(response, evaluate_trunks)
    }

    pub(super) async fn task_processors(&mut self, context: &SensorContext) -> Reading {
        let command = [("Command", "core show taskprocessors")];
        let response = send_action(context, "Command", &command).await;
        evaluate_response(response, |response| {
            let rows = responses::task_processors(response.message.all("Output"))?;
            let reading = evaluate_processors(&rows, &self.processed, reloads::is_under_way());
            self.processed = processed_if_queued(rows);
            Ok(reading)
        })
    }

    /// Places a call that the dialplan must answer. Without `Async`, the Originate blocks this connection until then.
    pub(super) async fn test_call(
        &mut self,
        context: &SensorContext,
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
        match send_action(context, "Originate", &headers).await {
            Ok(_) => Reading::new(Verdict::Good, "answered"),
            Err(AmiError::Refused { message, .. }) => {
                Reading::new(Verdict::Critical, format!("{extension}: {message}"))
            }
            Err(error) => error_reading(error),
        }
    }

    /// The local address at which to reach the first UDP transport; queried once per run of Asterisk.
    pub(super) async fn sip_address(
        &mut self,
        context: &SensorContext,
    ) -> Result<Option<std::net::SocketAddr>, QueryError> {
        let process = context
            .asterisk
            .as_ref()
            .map_or(0, |process| process.number);
        if let Some((cached_for, address)) = self.sip
            && cached_for == process
        {
            return Ok(address);
        }
        let command = [("Command", "pjsip show transports")];
        let response = send_action(context, "Command", &command).await?;
        let address = super::sip::udp_address(response.message.all("Output"))?;
        self.sip = Some((process, address));
        Ok(address)
    }

    /// Asterisk's overloaded subsystems; empty if the query fails.
    pub(super) async fn overloaded(&mut self, context: &SensorContext) -> Vec<String> {
        let command = [("Command", "core show taskprocessor alerted subsystems")];
        let response = send_action(context, "Command", &command).await;
        let Ok(response) = response else {
            return vec![];
        };
        let subsystems = responses::alerted_subsystems(response.message.all("Output"));
        let subsystems = subsystems.unwrap_or_default().into_iter();
        subsystems.map(str::to_owned).collect()
    }
}

/// Runs a list action. Asterisk reports an empty list as an error, which becomes an empty response here.
async fn list(context: &SensorContext, action: &str) -> Result<Response, AmiError> {
    match send_action(context, action, &[]).await {
        Err(AmiError::Refused { message, .. }) if is_empty_list_error(&message) => {
            Ok(Response::default())
        }
        response => response,
    }
}

async fn send_action(
    context: &SensorContext,
    action: &str,
    headers: &[(&str, &str)],
) -> Result<Response, AmiError> {
    let process = context.asterisk.as_ref();
    let process = process.expect("AMI sensors are read only while Asterisk runs");
    let ami = process.built_config.sequential_ami();
    ami.action(action, headers).await
}

fn is_empty_list_error(message: &str) -> bool {
    let message = message.to_lowercase();
    message.contains("no ")
        || message.contains("not found")
        || message.contains("unable to retrieve")
}

fn evaluate_response(
    response: Result<Response, AmiError>,
    evaluate: impl FnOnce(&Response) -> Result<Reading, UnknownFormat>,
) -> Reading {
    match response {
        Ok(response) => {
            evaluate(&response).unwrap_or_else(|unknown| failure_reading(&unknown.into()))
        }
        Err(error) => error_reading(error),
    }
}

#[allow(clippy::needless_pass_by_value, reason = "for `map_err` and the like")]
fn error_reading(error: AmiError) -> Reading {
    failure_reading(&error.into())
}

fn failure_reading(why: &QueryError) -> Reading {
    let verdict = match why {
        QueryError::Format(_) => Verdict::Unreadable,
        QueryError::Ami(AmiError::TimedOut { .. }) => Verdict::Silent,
        QueryError::Ami(error) if error.is_shutting_down() => Verdict::Skipped,
        // Asterisk has gone: the guard reports that, and readings resume after the restart.
        QueryError::Ami(AmiError::Lost { .. } | AmiError::Connect { .. }) => Verdict::Skipped,
        QueryError::Ami(_) => Verdict::Critical,
    };
    Reading::new(verdict, why.to_string())
}

fn count_reading(verdict: Verdict, count: usize, what: &str) -> Reading {
    Reading {
        value: u32::try_from(count).ok().map(f64::from),
        ..Reading::new(verdict, format!("{count} {what}"))
    }
}

fn evaluate_registrations(response: &Response) -> Result<Reading, UnknownFormat> {
    let all = responses::registrations(&response.entries)?;
    let is_lost =
        |entry: &&responses::Registration<'_>| entry.state != RegistrationState::Registered;
    let names = all.iter().filter(is_lost).map(|entry| entry.name);
    Ok(lost_reading(
        all.len(),
        &names.collect::<Vec<_>>(),
        "registrations",
    ))
}

fn evaluate_trunks(response: &Response) -> Result<Reading, UnknownFormat> {
    let all = responses::contacts(&response.entries)?;
    let unreachable = all.iter().filter(|entry| entry.is_unreachable);
    let names = unreachable.filter_map(|entry| entry.permanent_of);
    Ok(lost_reading(
        all.len(),
        &names.collect::<Vec<_>>(),
        "trunks",
    ))
}

/// A critical reading that names the lost trunks or registrations, if there are any.
fn lost_reading(all: usize, names: &[&str], what: &str) -> Reading {
    if all == 0 {
        return Reading::new(Verdict::Skipped, "there are none");
    }
    let lost = names.iter().map(|name| (*name).to_owned()).collect();
    let trunks = Some(crate::TrunkReading { all, lost });
    if names.is_empty() {
        return Reading {
            trunks,
            ..count_reading(Verdict::Good, 0, &format!("{what} lost"))
        };
    }
    let shown = names[..names.len().min(MAX_NAMES)].join(", ");
    Reading {
        text: format!("{what} lost: {shown}"),
        trunks,
        ..count_reading(Verdict::Critical, names.len(), what)
    }
}

/// The count of processed tasks of each task processor with queued tasks. The count of an idle one stands still too.
fn processed_if_queued(rows: Vec<TaskProcessor>) -> BTreeMap<String, u64> {
    let queued = rows.into_iter().filter(|row| row.queued > 0);
    queued.map(|row| (row.name, row.processed)).collect()
}

/// Critical if a task processor has reached its high-water mark, or is blocked: it had queued tasks at the last reading and has processed none since.
/// A reload of thousands of phones does both, so that is only a warning.
fn evaluate_processors(
    rows: &[TaskProcessor],
    before: &BTreeMap<String, u64>,
    is_reloading: bool,
) -> Reading {
    let is_blocked =
        |row: &&TaskProcessor| row.queued > 0 && before.get(&row.name) == Some(&row.processed);
    let is_full = |row: &&TaskProcessor| row.high_water > 0 && row.queued >= row.high_water;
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
    let verdict = match worst {
        None => Verdict::Good,
        Some(_) if is_reloading => Verdict::Warning,
        Some(_) => Verdict::Critical,
    };
    Reading {
        value: u32::try_from(deepest).ok().map(f64::from),
        ..Reading::new(
            verdict,
            worst.unwrap_or_else(|| format!("{deepest} tasks in the deepest queue")),
        )
    }
}

#[cfg(test)]
mod tests {
    use pbx_asterisk::ami_client::read_messages;

    use super::*;

    fn row(processed: u64, queued: u64) -> TaskProcessor {
        TaskProcessor {
            name: "a".into(),
            processed,
            queued,
            high_water: 500,
        }
    }

    fn registrations(text: &str) -> Reading {
        let response = Response {
            entries: read_messages(text),
            ..Response::default()
        };
        evaluate_response(Ok(response), evaluate_registrations)
    }

    #[test]
    fn registered_trunk_with_auth_is_good() {
        let text = "Event: OutboundRegistrationDetail\r\nObjectType: registration\r\nObjectName: trunk\r\nStatus: Registered\r\n\r\n\
                    Event: AuthDetail\r\nObjectType: auth\r\nObjectName: trunk-auth\r\nUsername: office\r\n\r\n";
        assert_eq!(registrations(text).verdict, Verdict::Good);
        let lost_reading =
            registrations(&text.replace("Status: Registered", "Status: Unregistered"));
        assert_eq!(
            (
                lost_reading.verdict,
                lost_reading.value,
                &*lost_reading.text
            ),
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
    fn idle_task_processor_that_has_just_got_a_task_is_good() {
        let before = processed_if_queued(vec![row(7, 0)]);
        let reading = evaluate_processors(&[row(7, 1)], &before, false);
        assert_eq!(reading.verdict, Verdict::Good);
    }

    #[test]
    fn full_or_blocked_task_processor_is_critical() {
        let before = processed_if_queued(vec![row(7, 1)]);
        let evaluate = |row| evaluate_processors(&[row], &before, false);
        assert_eq!(evaluate(row(8, 3)).verdict, Verdict::Good);
        assert_eq!(evaluate(row(7, 0)).verdict, Verdict::Good);
        assert_eq!(evaluate(row(7, 3)).verdict, Verdict::Critical);
        let full = evaluate(row(9, 500));
        assert_eq!((full.verdict, full.value), (Verdict::Critical, Some(500.0)));
        let in_reload = evaluate_processors(&[row(7, 500)], &before, true);
        assert_eq!(in_reload.verdict, Verdict::Warning);
    }
}
