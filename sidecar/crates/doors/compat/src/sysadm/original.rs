//! Events in the format of SysAdm's own server, which its own client expects, where they differ from the handbook's page: names with
//! hyphens, and priorities. Pure.
//!
//! Source: `EventWatcher.cpp` and `globals-qt.h` of SysAdm's server, `sysadm-client.cpp` of its client. Encoded messages are converted, so
//! that those of nodes behind a bridge are too, whatever version they have.

use std::borrow::Cow;

use serde_json::{Value, json};

use super::codec::{join_bridge, split_bridge};

/// Priority of a changed host name.
const RENAMED: u8 = 3;

/// `text` as SysAdm's own server would send it.
pub fn to_original_format(text: &str) -> Cow<'_, str> {
    let (node, payload) = split_bridge(text);
    let Some(payload) = convert(payload) else {
        return text.into();
    };
    match node {
        Some(node) => join_bridge(node, &payload).into(),
        None => payload.into(),
    }
}

/// `None`: both formats are the same.
fn convert(payload: &str) -> Option<String> {
    let mut event: Value = serde_json::from_str(payload).ok()?;
    if event["namespace"] != "events" {
        return None;
    }
    let args = &event["args"];
    let (name, priority) = match event["name"].as_str()? {
        "life_preserver" => ("life-preserver", number(&args["priority"])),
        "system_state" => ("system-state", priority_of_state(args)),
        _ => return None,
    };
    event["name"] = json!(name);
    event["args"]["priority"] = json!(priority_label(priority));
    Some(event.to_string())
}

/// The highest priority in the event.
fn priority_of_state(args: &Value) -> u8 {
    let pools = args["zpools"].as_object().into_iter().flatten();
    let pools = pools.map(|(_, pool)| number(&pool["priority"]));
    let renamed = (args["hostnamechanged"] == "true").then_some(RENAMED);
    pools.chain(renamed).max().unwrap_or(0)
}

/// The number that a priority begins with.
fn number(priority: &Value) -> u8 {
    let text = priority.as_str().unwrap_or_default();
    let digits = text.split(|c: char| !c.is_ascii_digit()).next();
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

/// A higher number matters more.
fn priority_label(priority: u8) -> String {
    let word = match priority {
        0..3 => "Information",
        3..6 => "Warning",
        6..9 => "Critical",
        9.. => "Urgent",
    };
    format!("{priority} - {word}")
}

#[cfg(test)]
mod tests {
    use super::super::events::{
        Class, PreserverEvent, Priority, Storage, bridge, life_preserver, system_state,
    };
    use super::*;

    fn read(text: &str) -> Value {
        serde_json::from_str(&to_original_format(text)).unwrap()
    }

    fn storage(used_bytes: u64) -> Storage {
        Storage {
            name: "record".into(),
            size_bytes: 100,
            used_bytes,
            free_bytes: 100 - used_bytes,
            is_read_only: false,
        }
    }

    #[test]
    fn a_state_has_its_priority_where_the_client_reads_it() {
        for (is_renamed, used, priority) in [
            (false, 10, "0 - Information"),
            (true, 10, "3 - Warning"),
            (true, 92, "6 - Critical"),
            (false, 99, "9 - Urgent"),
        ] {
            let event = read(&system_state("a", is_renamed, &[storage(used)]));
            assert_eq!(event["name"], "system-state");
            assert_eq!(event["args"]["priority"], priority);
            assert_eq!(event["args"]["zpools"]["record"]["size"], "100");
        }
        let event = read(&system_state("a", false, &[]));
        assert_eq!(event["args"]["priority"], "0 - Information");
    }

    #[test]
    fn a_snapshot_event_has_the_original_format() {
        for (priority, expected) in [
            (Priority::Info, "2 - Information"),
            (Priority::Critical, "9 - Urgent"),
        ] {
            let event = read(&life_preserver(&PreserverEvent {
                message: "m".into(),
                priority,
                class: Class::Snapshot,
            }));
            assert_eq!(event["name"], "life-preserver");
            assert_eq!(event["args"]["priority"], expected);
        }
    }

    #[test]
    fn bridged_events_are_converted_and_other_texts_are_not() {
        let state = system_state("a", false, &[]);
        let relayed = join_bridge("office-1", &state);
        let expected = join_bridge("office-1", &to_original_format(&state));
        assert_eq!(to_original_format(&relayed), expected);
        assert!(expected.contains("system-state"));
        let connections = bridge(&["office-1".into()]);
        let answer = r#"{"namespace":"rpc","name":"system_state","args":{}}"#;
        for text in [&*connections, answer, "no JSON", ""] {
            assert_eq!(to_original_format(text), text);
        }
    }
}
