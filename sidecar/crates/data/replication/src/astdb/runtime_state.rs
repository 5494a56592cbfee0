//! What a module of Asterisk keeps in memory and reads from the database only when it loads, and the AMI actions that change it. Pure.
//!
//! All other keys are read at each use. The manual's page `reference/asterisk_state.md` lists every family.

use pbx_syntax::arguments::escape;

use super::action::Action;
use super::queue_members;

pub const QUEUE_MEMBERS: &str = "/Queue/PersistentMembers/";

/// The actions that make a running Asterisk follow the change of `key` from `before` to `value`; `None` is a key that does not exist.
///
/// Send them before the key is written: most write it themselves, in their own spelling. Asterisk refuses those of a module that is not loaded.
pub fn actions(key: &str, before: Option<&str>, value: Option<&str>) -> Vec<Action> {
    if let Some(queue) = key.strip_prefix(QUEUE_MEMBERS) {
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
    } else if let Some(name) = key.strip_prefix("/dialgroup/") {
        let members: Vec<_> = value.unwrap_or_default().split('&').map(escape).collect();
        // After a comma `DIALGROUP` expects an operation, so Asterisk would not load such a key at its start either.
        (!name.contains(','))
            .then(|| set(format!("DIALGROUP({})", escape(name)), &members.join("&")))
    } else if let Some(mailbox) = key.strip_prefix("/mwi_external/mailboxes/") {
        external_mwi(mailbox, value)
    } else {
        None
    };
    action.into_iter().collect()
}

/// The actions that add the members in a queue's key. Asterisk refuses those that it has, and logs nothing for them.
pub fn member_additions(key: &str, value: Option<&str>) -> impl Iterator<Item = Action> {
    let all = actions(key, None, value).into_iter();
    all.filter(|action| action.name == "QueueAdd")
}

/// The part of a value that Asterisk is sure to have loaded at its start. `app_queue` takes a comma in a member's name or pause reason for a separator,
/// and then drops the rest of the queue (`reload_queue_members`).
pub fn loaded_part<'a>(key: &str, value: &'a str) -> &'a str {
    match value
        .split_once(',')
        .filter(|_| key.starts_with(QUEUE_MEMBERS))
    {
        Some((before, _)) => before.rsplit_once('|').map_or("", |(members, _)| members),
        None => value,
    }
}

/// The device whose state an ARI application keeps in `key`. No action of AMI sets it: use `Ari::set_device_state`, likewise before the write.
pub fn stasis_device(key: &str) -> Option<String> {
    Some(format!(
        "Stasis:{}",
        key.strip_prefix("/StasisDeviceState/")?
    ))
}

/// The counts of `res_mwi_external` are stored as a sorcery object: JSON whose values are strings.
fn external_mwi(mailbox: &str, value: Option<&str>) -> Option<Action> {
    let mut headers = vec![("Mailbox", mailbox.to_owned())];
    let Some(value) = value else {
        // `MWIDelete` takes a name that begins with a slash for a pattern.
        let name = "MWIDelete";
        return (!mailbox.starts_with('/')).then_some(Action { name, headers });
    };
    let object: serde_json::Value = serde_json::from_str(value).ok()?;
    for (header, field) in [("NewMessages", "msgs_new"), ("OldMessages", "msgs_old")] {
        headers.push((header, object[field].as_str().unwrap_or("0").to_owned()));
    }
    let name = "MWIUpdate";
    Some(Action { name, headers })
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

    #[test]
    fn dial_group_is_replaced_or_emptied() {
        let set = lines("/dialgroup/sales", Some("PJSIP/1&PJSIP/2"));
        assert_eq!(set, ["Setvar DIALGROUP(sales) PJSIP/1&PJSIP/2"]);
        assert_eq!(
            lines("/dialgroup/sales", None),
            ["Setvar DIALGROUP(sales) "]
        );
        assert_eq!(lines("/dialgroup/sales,del", Some("PJSIP/1")), [""; 0]);
    }

    #[test]
    fn external_message_counts_are_updated_or_deleted() {
        let (key, counts) = (
            "/mwi_external/mailboxes/100@default",
            r#"{"msgs_old":"1","msgs_new":"2"}"#,
        );
        assert_eq!(lines(key, Some(counts)), ["MWIUpdate 100@default 2 1"]);
        assert_eq!(lines(key, None), ["MWIDelete 100@default"]);
        assert_eq!(lines(key, Some("no JSON")), [""; 0]);
        assert_eq!(lines("/mwi_external/mailboxes//.*/", None), [""; 0]);
    }
}
