//! Dynamic members of a queue: as Asterisk keeps them with `persistentmembers = yes`, and the actions that bring another Asterisk there.
//! Pure.
//!
//! `app_queue` writes the value anew with each member that comes, goes or pauses, and reads it when it starts:
//! `interface;penalty;paused;name;state interface;reason of the pause;wrap-up time`, members joined by `|`.

use super::action::Action;

#[derive(Clone, Debug, PartialEq, Eq)]
struct Member<'a> {
    interface: &'a str,
    penalty: &'a str,
    is_paused: bool,
    reason: &'a str,
    /// Name, state interface, wrap-up time: given when it joins, and not changed later.
    fixed_fields: [&'a str; 3],
}

/// The actions that turn the members in `before` into those in `after`.
pub fn changes(queue: &str, before: &str, after: &str) -> Vec<Action> {
    let (before, after) = (parse_members(before), parse_members(after));
    let mut actions = Vec::new();
    for old in &before {
        let is_same_member =
            |new: &&Member| new.interface == old.interface && new.fixed_fields == old.fixed_fields;
        if !after.iter().any(|new| is_same_member(&new)) {
            actions.push(action("QueueRemove", queue, old, []));
        }
    }
    for new in &after {
        let is_same_member =
            |old: &&Member| new.interface == old.interface && new.fixed_fields == old.fixed_fields;
        match before.iter().find(is_same_member) {
            None => {
                actions.push(add(queue, new));
                // `QueueAdd` ignores `Reason` before Asterisk 20.12, 21.7 and 22.2.
                if new.is_paused && !new.reason.is_empty() {
                    actions.push(pause(queue, new));
                }
            }
            Some(old) => {
                if old.penalty != new.penalty {
                    let penalty = [("Penalty", new.penalty)];
                    actions.push(action("QueuePenalty", queue, new, penalty));
                }
                if (old.is_paused, old.reason) != (new.is_paused, new.reason) {
                    actions.push(pause(queue, new));
                }
            }
        }
    }
    actions
}

fn parse_members(value: &str) -> Vec<Member<'_>> {
    value.split('|').filter_map(member).collect()
}

fn member(text: &str) -> Option<Member<'_>> {
    let mut fields = text.split(';');
    let interface = fields.next().filter(|name| !name.is_empty())?;
    let mut next = || fields.next().unwrap_or_default();
    let (penalty, paused, name, state) = (next(), next(), next(), next());
    let (reason, wrapup) = (next(), next());
    Some(Member {
        interface,
        penalty,
        is_paused: paused == "1",
        reason,
        fixed_fields: [name, state, wrapup],
    })
}

fn add(queue: &str, new: &Member) -> Action {
    let [name, state, wrapup] = new.fixed_fields;
    let headers = [
        ("Penalty", new.penalty),
        ("Paused", bool_text(new.is_paused)),
        ("Reason", new.reason),
        ("MemberName", name),
        ("StateInterface", state),
        ("Wrapuptime", wrapup),
    ];
    action("QueueAdd", queue, new, headers)
}

fn pause(queue: &str, new: &Member) -> Action {
    let headers = [("Paused", bool_text(new.is_paused)), ("Reason", new.reason)];
    action("QueuePause", queue, new, headers)
}

fn action<const N: usize>(
    name: &'static str,
    queue: &str,
    member: &Member,
    more: [(&'static str, &str); N],
) -> Action {
    let target = [("Queue", queue), ("Interface", member.interface)];
    let all = target.into_iter().chain(more);
    let headers = all.filter(|(_, value)| !value.is_empty());
    Action {
        name,
        headers: headers
            .map(|(name, value)| (name, value.to_owned()))
            .collect(),
    }
}

fn bool_text(is_true: bool) -> &'static str {
    if is_true { "true" } else { "false" }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANNA: &str = "PJSIP/100;0;0;Anna;PJSIP/100;;0";
    const BERT: &str = "Local/200@agents/n;3;1;Bert;PJSIP/200;lunch;10";

    fn action_lines(before: &str, after: &str) -> Vec<String> {
        let one = |action: Action| {
            let headers = action.headers.iter();
            let headers = headers.map(|(name, value)| format!(" {name}={value}"));
            format!("{}{}", action.name, headers.collect::<String>())
        };
        changes("sales", before, after)
            .into_iter()
            .map(one)
            .collect()
    }

    #[test]
    fn members_are_added_and_removed() {
        let both = format!("{ANNA}|{BERT}");
        let added = "QueueAdd Queue=sales Interface=Local/200@agents/n Penalty=3 Paused=true Reason=lunch MemberName=Bert \
                     StateInterface=PJSIP/200 Wrapuptime=10";
        let paused = "QueuePause Queue=sales Interface=Local/200@agents/n Paused=true Reason=lunch";
        assert_eq!(action_lines(ANNA, &both), [added, paused]);
        assert_eq!(
            action_lines(&both, BERT),
            ["QueueRemove Queue=sales Interface=PJSIP/100"]
        );
        assert_eq!(action_lines(&both, &format!("{BERT}|{ANNA}")), [""; 0]);
        assert_eq!(action_lines("", ""), [""; 0]);
    }

    #[test]
    fn a_pause_and_a_penalty_keep_the_member_in_its_place() {
        let paused = ANNA.replace("0;0;Anna", "2;1;Anna");
        assert_eq!(
            action_lines(ANNA, &paused),
            [
                "QueuePenalty Queue=sales Interface=PJSIP/100 Penalty=2",
                "QueuePause Queue=sales Interface=PJSIP/100 Paused=true"
            ]
        );
    }

    #[test]
    fn renamed_member_is_removed_and_added() {
        let renamed = ANNA.replace("Anna", "Ann");
        let actions = changes("sales", ANNA, &renamed);
        let names: Vec<_> = actions.iter().map(|action| action.name).collect();
        assert_eq!(names, ["QueueRemove", "QueueAdd"]);
    }

    #[test]
    fn a_value_of_an_older_asterisk_is_read_too() {
        assert_eq!(
            action_lines("", "SIP/1;0;0"),
            ["QueueAdd Queue=sales Interface=SIP/1 Penalty=0 Paused=false"]
        );
    }
}
