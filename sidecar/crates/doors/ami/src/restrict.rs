//! The permission checks that Asterisk makes beyond the class of the action itself. The hub's own user has every class, so the hub must apply
//! these checks to its clients.

use pbx_syntax::ami::{Frame, lines, value_of};

use crate::class::Classes;

/// Applications that run programs or make broad changes. Matched as substrings, as in Asterisk's `originate_app_permissions`.
const APPLICATIONS: [&str; 8] = [
    "agi",
    "dbdeltree",
    "exec",
    "externalivr",
    "mixmonitor",
    "originate",
    "reload",
    "system",
];
/// Restricted dialplan functions in an application's data. Matched as case-sensitive substrings.
const DATA_FUNCTIONS: [&str; 7] = ["CURL", "DB", "EVAL", "FILE", "ODBC", "REALTIME", "SHELL"];
/// Functions that run programs, access files or evaluate text; restricted in `Variable` and `Variables` headers.
const FUNCTIONS: [&str; 7] = ["SHELL", "EVAL", "FILE(", "CURL", "STAT(", "ENV(", "ODBC"];
/// The index of the AGI argument of the `Queue` application.
const QUEUE_AGI: usize = 5;

/// The classes that would permit the action's contents, if the user has none of them.
pub(crate) fn missing(frame: &Frame<'_>, write: Classes) -> Option<Classes> {
    let needed = needed(frame)?;
    (!write.permits(needed)).then_some(needed)
}

fn needed(frame: &Frame<'_>) -> Option<Classes> {
    if frame.action.eq_ignore_ascii_case(b"Originate") {
        return needed_for_application(
            frame.get("Application")?,
            frame.get("Data").unwrap_or_default(),
        );
    }
    let names_function = |line: &[u8]| {
        let names = value_of(line, b"Variable").or(value_of(line, b"Variables"));
        names.is_some_and(|names| FUNCTIONS.iter().any(|name| contains(names, name)))
    };
    let by_command = frame.action.eq_ignore_ascii_case(b"MixMonitor")
        && (frame.get("Command").is_some() || frame.get("PostProcess").is_some());
    (by_command || lines(frame.bytes).any(names_function)).then_some(Classes::SYSTEM)
}

/// The classes needed to start an application with this data. The first matching rule applies.
fn needed_for_application(application: &[u8], data: &[u8]) -> Option<Classes> {
    let application = application.to_ascii_lowercase();
    if APPLICATIONS.iter().any(|name| contains(&application, name)) {
        return Some(Classes::SYSTEM);
    }
    // An empty quoted string is no AGI.
    let has_agi = argument(data, QUEUE_AGI).is_some_and(|agi| agi.iter().any(|byte| *byte != b'"'));
    if contains(&application, "queue") && has_agi {
        return Some(Classes::SYSTEM_OR_AGI);
    }
    let has_restricted_function = DATA_FUNCTIONS.iter().any(|name| contains(data, name));
    has_restricted_function.then_some(Classes::SYSTEM)
}

/// One argument of an application, split as Asterisk does: a comma inside parentheses, brackets or quotes, or after a backslash, is not a separator.
fn argument(data: &[u8], number: usize) -> Option<&[u8]> {
    let (mut depth, mut brackets, mut is_quoted, mut is_escaped) = (0_usize, 0_usize, false, false);
    let mut is_end = |byte: &u8| {
        if std::mem::take(&mut is_escaped) {
            return false;
        }
        match byte {
            b'\\' => is_escaped = true,
            b'(' => depth += 1,
            b')' => depth = depth.saturating_sub(1),
            b'[' => brackets += 1,
            b']' => brackets = brackets.saturating_sub(1),
            b'"' => is_quoted = !is_quoted,
            b',' => return depth == 0 && brackets == 0 && !is_quoted,
            _ => {}
        }
        false
    };
    data.split(|byte| is_end(byte)).nth(number)
}

fn contains(text: &[u8], word: &str) -> bool {
    memchr::memmem::find(text, word.as_bytes()).is_some()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether a user with these classes may send the action.
    fn may(write: &str, headers: &str) -> bool {
        let text = format!("{headers}\r\n\r\n");
        let frame = Frame::parse(text.as_bytes()).unwrap();
        missing(&frame, Classes::parse(write).unwrap()).is_none()
    }

    fn may_start(write: &str, application: &str, data: &str) -> bool {
        may(
            write,
            &format!("Action: originate\r\nApplication: {application}\r\nData: {data}"),
        )
    }

    #[test]
    fn an_originate_is_checked_only_by_its_application_and_data() {
        for (application, data) in [
            ("TrySystem", "x"),
            ("Reload", ""),
            ("DBdeltree", "family"),
            ("MixMonitor", "a.wav"),
            ("NoOp", "${SHELL(rm)}"),
            ("NoOp", "${DB(a/b)}"),
            ("Set", "x=${REALTIME(a,b)}"),
            ("NoOp", "a FILE of it"),
        ] {
            assert!(
                !may_start("originate,agi", application, data),
                "{application}"
            );
            assert!(may_start("system", application, data));
        }
        assert!(may_start("originate", "Wait", "1"));
        assert!(may_start("originate", "NoOp", "${db(a/b)}"));
        for headers in [
            "CallerID: SHELLEY <100>\r\nApplication: Wait",
            "Context: default\r\nExten: SHELL\r\nPriority: 1",
            "Variable: x=CURLING\r\nApplication: Wait",
        ] {
            let text = format!("Action: Originate\r\nChannel: a/b\r\n{headers}");
            assert!(may("originate", &text), "{headers}");
        }
    }

    #[test]
    fn a_queue_with_an_agi_needs_one_of_two_classes() {
        let all = "somequeue,CcdHh,someURL,tt-monkeys,100,script,gosub,rule,666";
        assert!(!may_start("originate", "Queue", all));
        assert!(may_start("agi", "Queue", all) && may_start("system", "Queue", all));
        assert!(may_start("originate", "Queue", "q,,,,100,,gosub"));
        assert!(may_start("originate", "Queue", "q,,,,100,\"\",gosub"));
        assert!(may_start("originate", "Queue", ""));
        assert!(!may_start("originate", "Queue", "q,,(a,b),\"c,d\",1,x.agi"));
        assert!(may_start("originate", "Queue", "q,(a,b),\"c,d\",1"));
    }

    #[test]
    fn a_shell_is_not_reached_by_variable_or_recording() {
        assert!(!may("call", "Action: Getvar\r\nVariable: EVAL(${x})"));
        assert!(!may("call", "Action: Status\r\nVariables: a,SHELL(x)"));
        assert!(!may("call", "Action: MixMonitor\r\nCommand: rm"));
        assert!(may("call", "Action: MixMonitor\r\nFile: a.wav"));
        assert!(may("call", "Action: UserEvent\r\nText: SHELLEY"));
    }
}
