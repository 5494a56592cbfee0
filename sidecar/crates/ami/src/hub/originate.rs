//! Synchronous Originates. They would block the shared AMI session, so the hub sends them with `Async`, or on a separate connection where
//! `Async` would change their behaviour.

use super::upstream::Stage;
use crate::wire::Frame;

/// How a call is to be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Way {
    /// On the hub's connection.
    Here(Stage),
    /// On a separate connection: with `Async`, Asterisk ignores `PreDialGoSub`.
    Beside,
    /// The Originate has no target.
    Nowhere,
}

/// Asterisk's error message for an Originate without a target.
pub(super) const NOWHERE: &str = "Originate with 'Exten' requires 'Context' and 'Priority'";

/// Chooses how to send an Originate. `is_waited_for`: the sender wants the outcome, whatever `Async` says.
pub(super) fn way(frame: &Frame<'_>, is_waited_for: bool) -> Way {
    if frame.is_true("Async") && !is_waited_for {
        return Way::Here(Stage::Response);
    }
    let has_application = frame.get("Application").is_some();
    if !has_application && is_zero(frame.get("Priority").unwrap_or_default()) {
        return Way::Nowhere;
    }
    if !has_application && frame.get("PreDialGoSub").is_some() {
        return Way::Beside;
    }
    Way::Here(Stage::Calling)
}

/// Whether a priority is empty or zero. Labels are left for Asterisk to resolve.
fn is_zero(priority: &[u8]) -> bool {
    let digits = priority.strip_prefix(b"+").unwrap_or(priority);
    digits.iter().all(|digit| *digit == b'0')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn way_of(headers: &str) -> Way {
        let text = format!("Action: Originate\r\nChannel: a/b\r\n{headers}\r\n\r\n");
        way(&Frame::parse(text.as_bytes()).unwrap(), false)
    }

    #[test]
    fn each_call_has_its_way() {
        let exten = "Context: c\r\nExten: e\r\nPriority: 1";
        assert_eq!(way_of(exten), Way::Here(Stage::Calling));
        assert_eq!(way_of("Application: Wait"), Way::Here(Stage::Calling));
        assert_eq!(
            way_of(&format!("{exten}\r\nPreDialGoSub: s,s,1")),
            Way::Beside
        );
        // With an application, Asterisk ignores `PreDialGoSub` even without `Async`.
        assert_eq!(
            way_of("Application: Wait\r\nPreDialGoSub: s,s,1"),
            Way::Here(Stage::Calling)
        );
        assert_eq!(way_of("Context: c"), Way::Nowhere);
        assert_eq!(
            way_of("Context: c\r\nExten: e\r\nPriority: 0"),
            Way::Nowhere
        );
        assert_eq!(
            way_of("Exten: e\r\nPriority: start"),
            Way::Here(Stage::Calling)
        );
        assert_eq!(way_of("Async: true"), Way::Here(Stage::Response));
        assert_eq!(
            way_of("Async:\r\nAsync: true\r\nApplication: Wait"),
            Way::Here(Stage::Calling)
        );
    }
}
