//! Synchronous Originates. They would block the shared AMI session, so the hub sends them with `Async`, or on a separate connection where
//! `Async` would change their behaviour.

use pbx_syntax::ami::Frame;

use super::upstream::Stage;

/// How a call is to be made.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum OriginateRoute {
    /// On the hub's connection.
    Shared(Stage),
    /// On a separate connection: with `Async`, Asterisk ignores `PreDialGoSub`.
    Dedicated,
    /// The Originate has no target.
    NoTarget,
}

/// Asterisk's error message for an Originate without a target.
pub(super) const NO_TARGET: &str = "Originate with 'Exten' requires 'Context' and 'Priority'";

/// Chooses how to send an Originate. `awaits_outcome`: the sender wants the outcome, whatever `Async` says.
pub(super) fn route(frame: &Frame<'_>, awaits_outcome: bool) -> OriginateRoute {
    if frame.is_true("Async") && !awaits_outcome {
        return OriginateRoute::Shared(Stage::Response);
    }
    let has_application = frame.get("Application").is_some();
    if !has_application && is_zero(frame.get("Priority").unwrap_or_default()) {
        return OriginateRoute::NoTarget;
    }
    if !has_application && frame.get("PreDialGoSub").is_some() {
        return OriginateRoute::Dedicated;
    }
    OriginateRoute::Shared(Stage::OriginateAck)
}

/// Whether a priority is empty or zero. Labels are left for Asterisk to resolve.
fn is_zero(priority: &[u8]) -> bool {
    let digits = priority.strip_prefix(b"+").unwrap_or(priority);
    digits.iter().all(|digit| *digit == b'0')
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route_of(headers: &str) -> OriginateRoute {
        let text = format!("Action: Originate\r\nChannel: a/b\r\n{headers}\r\n\r\n");
        route(&Frame::parse(text.as_bytes()).unwrap(), false)
    }

    #[test]
    fn each_originate_gets_its_route() {
        let exten = "Context: c\r\nExten: e\r\nPriority: 1";
        assert_eq!(route_of(exten), OriginateRoute::Shared(Stage::OriginateAck));
        assert_eq!(
            route_of("Application: Wait"),
            OriginateRoute::Shared(Stage::OriginateAck)
        );
        assert_eq!(
            route_of(&format!("{exten}\r\nPreDialGoSub: s,s,1")),
            OriginateRoute::Dedicated
        );
        // With an application, Asterisk ignores `PreDialGoSub` even without `Async`.
        assert_eq!(
            route_of("Application: Wait\r\nPreDialGoSub: s,s,1"),
            OriginateRoute::Shared(Stage::OriginateAck)
        );
        assert_eq!(route_of("Context: c"), OriginateRoute::NoTarget);
        assert_eq!(
            route_of("Context: c\r\nExten: e\r\nPriority: 0"),
            OriginateRoute::NoTarget
        );
        assert_eq!(
            route_of("Exten: e\r\nPriority: start"),
            OriginateRoute::Shared(Stage::OriginateAck)
        );
        assert_eq!(
            route_of("Async: true"),
            OriginateRoute::Shared(Stage::Response)
        );
        assert_eq!(
            route_of("Async:\r\nAsync: true\r\nApplication: Wait"),
            OriginateRoute::Shared(Stage::OriginateAck)
        );
    }
}
