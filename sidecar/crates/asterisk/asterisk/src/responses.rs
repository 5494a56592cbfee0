//! Strict parsers for Asterisk's lists: a response that is not in the format of Asterisk 20 to 23 is an error, never an empty list. Pure. The
//! requests are in `ami_client/`.

use std::collections::BTreeSet;

use super::ami_client::{AmiError, Message};

/// Why a query gave no usable result.
#[derive(Debug, thiserror::Error)]
pub enum QueryError {
    /// No answer, or a refusal.
    #[error(transparent)]
    Ami(#[from] AmiError),
    /// A response that cannot be parsed.
    #[error(transparent)]
    Format(#[from] UnknownFormat),
}

/// An answer whose form is not known: nothing can be concluded from it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "Asterisk answers {question} in a form that this release does not know ({sample:?}): use one that knows this Asterisk"
)]
pub struct UnknownFormat {
    question: &'static str,
    sample: String,
}

/// How much of an unparsable response is logged.
const SAMPLE_CHARACTERS: usize = 120;

impl UnknownFormat {
    /// `sample` is the part of the response to `question` that could not be parsed.
    pub fn new(question: &'static str, sample: &str) -> Self {
        Self {
            question,
            sample: sample.trim().chars().take(SAMPLE_CHARACTERS).collect(),
        }
    }

    fn of_entry(question: &'static str, entry: &Message) -> Self {
        Self::new(question, entry.event().unwrap_or("no event"))
    }
}

/// A channel of a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Channel<'a> {
    /// Unique within one run of Asterisk.
    pub unique_id: &'a str,
    /// The call that it is part of.
    pub linked_id: &'a str,
}

/// Asterisk's internal channel for running messages through the dialplan: created for the first SIP MESSAGE, and kept until Asterisk exits.
const MESSAGE_CHANNEL_PREFIX: &str = "Message/";

/// The channels of `CoreShowChannels` that are part of calls.
pub fn channels(entries: &[Message]) -> Result<Vec<Channel<'_>>, UnknownFormat> {
    let mut channels = Vec::with_capacity(entries.len());
    for entry in entries {
        let has_ids = entry.has("Uniqueid") && entry.has("Linkedid");
        let Some(name) = entry.get("Channel").filter(|_| has_ids) else {
            return Err(UnknownFormat::of_entry("CoreShowChannels", entry));
        };
        if !name.starts_with(MESSAGE_CHANNEL_PREFIX) {
            // A channel whose caller forged an ID counts as a call of its own.
            channels.push(Channel {
                unique_id: entry.get("Uniqueid").unwrap_or(name),
                linked_id: entry.get("Linkedid").unwrap_or(name),
            });
        }
    }
    Ok(channels)
}

/// A registration at a provider.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Registration<'a> {
    /// Its section in pjsip.conf.
    pub name: &'a str,
    /// Its state at the provider.
    pub state: RegistrationState,
    /// For how long it asks the provider to keep a binding.
    pub expiration: Option<std::time::Duration>,
    /// The owner has set an interval at which Asterisk tries again after a refusal.
    pub retries_refusals: bool,
}

/// A registration's state, as Asterisk reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RegistrationState {
    /// The provider has a binding.
    Registered,
    /// The provider has no binding, and Asterisk is not requesting one.
    Unregistered,
    /// The provider refused, or did not answer.
    Rejected,
}

/// The registrations of `PJSIPShowRegistrationsOutbound`. Each is followed by an `AuthDetail` for every `outbound_auth` that it has.
pub fn registrations(entries: &[Message]) -> Result<Vec<Registration<'_>>, UnknownFormat> {
    const QUERY: &str = "PJSIPShowRegistrationsOutbound";
    let mut registrations = Vec::new();
    for entry in entries_of_type(QUERY, entries, "OutboundRegistrationDetail")? {
        let Some(name) = entry.get("ObjectName") else {
            return Err(UnknownFormat::of_entry(QUERY, entry));
        };
        let state = match entry.get("Status") {
            Some("Registered") => RegistrationState::Registered,
            // After `pjsip send unregister *all` it has no state, and the line is left out.
            Some("Unregistered") | None => RegistrationState::Unregistered,
            Some("Rejected") => RegistrationState::Rejected,
            Some(other) => return Err(UnknownFormat::new(QUERY, other)),
        };
        let seconds = |name| entry.get(name).and_then(|it| it.parse::<u64>().ok());
        registrations.push(Registration {
            name,
            state,
            expiration: seconds("Expiration").map(std::time::Duration::from_secs),
            retries_refusals: ["ForbiddenRetryInterval", "FatalRetryInterval"]
                .into_iter()
                .any(|it| seconds(it) > Some(0)),
        });
    }
    Ok(registrations)
}

/// Where an AOR is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Contact<'a> {
    /// The AOR of a permanent contact; none: a phone registered it.
    pub permanent_of: Option<&'a str>,
    /// It is qualified, and does not answer.
    pub is_unreachable: bool,
}

/// The contacts of `PJSIPShowContacts`. A permanent one is named `aor@@hash`, one of a phone that registered `aor;@hash`.
pub fn contacts(entries: &[Message]) -> Result<Vec<Contact<'_>>, UnknownFormat> {
    const QUERY: &str = "PJSIPShowContacts";
    let mut contacts = Vec::new();
    for entry in entries_of_type(QUERY, entries, "ContactList")? {
        let Some(name) = entry.get("ObjectName").filter(|_| entry.has("Status")) else {
            return Err(UnknownFormat::of_entry(QUERY, entry));
        };
        let is_unreachable = match entry.get("Status") {
            Some("Unreachable") => true,
            // There is none if a line break in the phone's Contact has forged a second.
            Some("Reachable" | "Unknown" | "NonQualified" | "Removed") | None => false,
            Some(other) => return Err(UnknownFormat::new(QUERY, other)),
        };
        contacts.push(Contact {
            permanent_of: name.split_once("@@").map(|(aor, _)| aor),
            is_unreachable,
        });
    }
    Ok(contacts)
}

/// The endpoints of `PJSIPShowEndpoints`, by name.
pub fn endpoints(entries: &[Message]) -> Result<BTreeSet<String>, UnknownFormat> {
    const QUERY: &str = "PJSIPShowEndpoints";
    let entries = entries_of_type(QUERY, entries, "EndpointList")?.into_iter();
    let name = |entry: &Message| entry.get("ObjectName").map(str::to_owned);
    let names = entries.map(|entry| name(entry).ok_or(UnknownFormat::of_entry(QUERY, entry)));
    names.collect()
}

/// The entries of this event type. Other types are skipped, but a list with only other types is an error.
fn entries_of_type<'a>(
    question: &'static str,
    entries: &'a [Message],
    kind: &str,
) -> Result<Vec<&'a Message>, UnknownFormat> {
    let matching = entries.iter().filter(|entry| entry.event() == Some(kind));
    let matching: Vec<&Message> = matching.collect();
    match entries.first() {
        Some(first) if matching.is_empty() => Err(UnknownFormat::of_entry(question, first)),
        _ => Ok(matching),
    }
}

/// A SIP transport that runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SipTransport<'a> {
    /// Its section in pjsip.conf.
    pub name: String,
    /// Such as `udp`.
    pub kind: &'a str,
    /// Address and port.
    pub bind: &'a str,
}

/// Parses `pjsip show transports`. An empty result is valid only with the line "No objects found".
pub fn transports<'a>(
    lines: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<SipTransport<'a>>, UnknownFormat> {
    const NONE: &str = "No objects found";
    let (mut transports, mut is_none, mut unparsed) = (Vec::new(), false, "");
    for line in lines {
        if let Some(transport) = transport(line) {
            transports.push(transport);
        } else if line.contains(NONE) {
            is_none = true;
        } else if !line.trim().is_empty() {
            unparsed = line;
        }
    }
    // Header lines do not parse either, so an unparsed line alone is no error.
    if transports.is_empty() && !is_none {
        return Err(UnknownFormat::new("pjsip show transports", unparsed));
    }
    Ok(transports)
}

/// Parses `Transport:  the name  udp  0  0  0.0.0.0:5060`. The header line has words in place of the numbers.
fn transport(line: &str) -> Option<SipTransport<'_>> {
    let words: Vec<&str> = line.split_whitespace().collect();
    let (name, [kind, cos, _tos, bind]) = words
        .strip_prefix(&["Transport:"])?
        .split_last_chunk::<4>()?;
    let is_row = cos.parse::<u16>().is_ok() && !name.is_empty();
    is_row.then(|| SipTransport {
        name: name.join(" "),
        kind,
        bind,
    })
}

/// The modules of `module show` that run, or those that could not start: `res_pjsip.so  Basic SIP resource  86  Running  core`.
pub fn modules(lines: &[String], running: bool) -> BTreeSet<String> {
    let mut names = modules_and_built_in(lines, running);
    names.retain(|name| name.strip_suffix(".so").is_some());
    names
}

/// The same, and those that are built into Asterisk, such as `logger`.
pub fn modules_and_built_in(lines: &[String], running: bool) -> BTreeSet<String> {
    let is_match =
        |line: &&String| line.contains(" Running ") && line.contains(" Not Running ") != running;
    let names = (lines.iter().filter(is_match)).filter_map(|line| line.split_whitespace().next());
    names.map(str::to_owned).collect()
}

/// The names in `core show applications`, in lower case: `   Dial: Attempt to connect to another device`.
pub fn applications(lines: &[String]) -> BTreeSet<String> {
    let names = lines.iter().filter_map(|line| line.split_once(':'));
    let names = names.map(|(name, _)| name.trim().to_ascii_lowercase());
    names.collect()
}

/// A line of `core show taskprocessors`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TaskProcessor {
    /// Its name, such as `stasis/m:manager:core`.
    pub name: String,
    /// Tasks done since the start of Asterisk.
    pub processed: u64,
    /// Tasks that wait.
    pub queued: u64,
    /// The queue length at which Asterisk raises an alert.
    pub high_water: u64,
}

/// Parses `core show taskprocessors`: name, processed, queued, maximum depth, low and high water. 20.18, 22.8 and 23.2 added the shortest and the longest
/// time of a task, in microseconds; further columns are ignored.
pub fn task_processors<'a>(
    lines: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<TaskProcessor>, UnknownFormat> {
    const QUERY: &str = "core show taskprocessors";
    let mut task_processors = Vec::new();
    let mut announced = None;
    let mut unparsed = None;
    for line in lines {
        if let Some(count) = line.trim().strip_suffix(" taskprocessors") {
            announced = count.parse().ok();
        } else if let Some(task_processor) = task_processor(line) {
            task_processors.push(task_processor);
        } else if !line.trim().is_empty() {
            unparsed = Some(line);
        }
    }
    // The header line does not parse either, so the announced count decides.
    if announced == Some(task_processors.len()) {
        return Ok(task_processors);
    }
    Err(UnknownFormat::new(QUERY, unparsed.unwrap_or_default()))
}

/// Asterisk's subsystems with a queue that has reached its high-water mark, and not emptied to the low one since.
pub fn alerted_subsystems<'a>(
    lines: impl IntoIterator<Item = &'a str>,
) -> Result<Vec<&'a str>, UnknownFormat> {
    const QUERY: &str = "core show taskprocessor alerted subsystems";
    let lines: Vec<&str> = lines.into_iter().map(str::trim).collect();
    let subsystem = |line: &&'a str| {
        let (name, count) = line.rsplit_once(' ')?;
        count.parse::<u32>().is_ok().then(|| name.trim_end())
    };
    let subsystems: Vec<&str> = lines.iter().filter_map(subsystem).collect();
    let announced = format!("{} subsystems", subsystems.len());
    if lines.contains(&&*announced) {
        return Ok(subsystems);
    }
    let last = lines.iter().rfind(|line| !line.is_empty());
    Err(UnknownFormat::new(QUERY, last.copied().unwrap_or_default()))
}

/// A conference's queue is named after the conference, and so perhaps by a caller, with line breaks and numbers. That text is at most 50 bytes
/// long, which is less than the columns take, and is followed by a suffix such as `-0000001c`.
fn task_processor(line: &str) -> Option<TaskProcessor> {
    const COLUMNS_BYTES: usize = 55;
    let is_number = |word: &str| !word.starts_with("-0") && word.parse::<i64>().is_ok();
    let mut name = line.trim_end();
    while let Some((rest, _)) = name.rsplit_once(' ').filter(|(_, word)| is_number(word)) {
        name = rest.trim_end_matches(' ');
    }
    let columns = Some(&line[name.len()..]).filter(|it| it.len() >= COLUMNS_BYTES)?;
    let numbers: Vec<&str> = columns.split_whitespace().collect();
    let [processed, queued, _deepest, _low_water, high_water, ..] = numbers[..] else {
        return None;
    };
    Some(TaskProcessor {
        name: name.into(),
        processed: processed.parse().ok()?,
        queued: queued.parse().ok()?,
        high_water: high_water.parse().ok()?,
    })
}

#[cfg(test)]
#[path = "responses_tests.rs"]
mod tests;
