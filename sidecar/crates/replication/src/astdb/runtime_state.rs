//! What a module of Asterisk keeps in memory and reads from the database only when it loads, and the AMI actions that change it. Pure.
//!
//! All other keys are read at each use. The manual's page `asterisk_state.md` lists every family.

use super::queue_members;

/// An action of AMI.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Action {
    pub name: &'static str,
    pub headers: Vec<(&'static str, String)>,
}

/// The actions that make a running Asterisk follow the change of `key` from `before` to `value`; `None` is a key that does not exist.
///
/// Send them before the key is written: most write it themselves, in their own spelling. Asterisk refuses those of a module that is not loaded.
pub fn actions(key: &str, before: Option<&str>, value: Option<&str>) -> Vec<Action> {
    if let Some(queue) = key.strip_prefix("/Queue/PersistentMembers/") {
        return queue_members::changes(
            queue,
            before.unwrap_or_default(),
            value.unwrap_or_default(),
        );
    }
    let action = if let Some(name) = key.strip_prefix("/CustomDevstate/") {
        value.map(|state| set(format!("DEVICE_STATE(Custom:{name})"), state))
    } else if let Some(name) = key.strip_prefix("/CustomPresence/") {
        value.map(|state| set(format!("PRESENCE_STATE(CustomPresence:{name})"), state))
    } else {
        None
    };
    action.into_iter().collect()
}

fn set(variable: String, value: &str) -> Action {
    Action {
        name: "Setvar",
        headers: vec![("Variable", variable), ("Value", value.to_owned())],
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(key: &str, value: Option<&str>) -> Vec<String> {
        let line = |action: Action| {
            let values: Vec<_> = action.headers.into_iter().map(|(_, value)| value).collect();
            format!("{} {}", action.name, values.join(" "))
        };
        actions(key, None, value).into_iter().map(line).collect()
    }

    #[test]
    fn a_key_that_is_read_at_each_use_needs_no_action() {
        assert_eq!(lines("/CF/100", Some("200")), [""; 0]);
    }

    #[test]
    fn states_and_queue_members_are_set() {
        assert_eq!(
            lines("/CustomDevstate/lamp", Some("INUSE")),
            ["Setvar DEVICE_STATE(Custom:lamp) INUSE"]
        );
        assert_eq!(
            lines("/CustomPresence/anna", Some("away,,lunch")),
            ["Setvar PRESENCE_STATE(CustomPresence:anna) away,,lunch"]
        );
        assert_eq!(
            lines("/Queue/PersistentMembers/sales", Some("PJSIP/1;0;0")),
            ["QueueAdd sales PJSIP/1 0 false"]
        );
    }
}
