//! Parses the switchover annotation: `any`, a node's name, `drill` or `cancel`, then optionally a strategy. Text after `#` is ignored, so
//! changing it repeats the same request. Pure.

use pbx_crds::names::SWITCHOVER_ANNOTATION;
use pbx_crds::switchover::SwitchoverStrategy;
use thiserror::Error;

/// A parsed request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ManualRequest {
    /// A move.
    Switchover {
        /// The successor; `None` picks the best standby.
        to: Option<String>,
        /// None: as configured.
        strategy: Option<SwitchoverStrategy>,
    },
    /// A move that tests the standby.
    Drill,
    /// A waiting move is called off.
    Cancel,
}

/// Why an annotation cannot be understood.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum RequestError {
    /// Holds the beginning of the invalid value.
    #[error(
        "annotation {SWITCHOVER_ANNOTATION} is \"{0}\": write any, the name of a node, drill or cancel, then optionally Immediate, Drain, WhenIdle or Move"
    )]
    Malformed(String),
}

/// Parses the annotation's value; a first word that is not a keyword is a node's name.
pub fn parse(value: &str) -> Result<ManualRequest, RequestError> {
    let malformed = || RequestError::Malformed(value.chars().take(80).collect());
    let request = value.split('#').next().unwrap_or_default();
    let mut words = request.split_whitespace();
    let target = words.next().ok_or_else(malformed)?;
    let strategy = match words.next() {
        None => None,
        Some("Immediate") => Some(SwitchoverStrategy::Immediate),
        Some("Drain") => Some(SwitchoverStrategy::Drain),
        Some("WhenIdle") => Some(SwitchoverStrategy::WhenIdle),
        Some("Move") => Some(SwitchoverStrategy::Move),
        Some(_) => return Err(malformed()),
    };
    if words.next().is_some() {
        return Err(malformed());
    }
    match (target, strategy) {
        ("cancel", None) => Ok(ManualRequest::Cancel),
        ("drill", None) => Ok(ManualRequest::Drill),
        ("cancel" | "drill", Some(_)) => Err(malformed()),
        ("any", strategy) => Ok(ManualRequest::Switchover { to: None, strategy }),
        (node, strategy) => Ok(ManualRequest::Switchover {
            to: Some(node.to_owned()),
            strategy,
        }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_is_understood() {
        let any = ManualRequest::Switchover {
            to: None,
            strategy: None,
        };
        assert_eq!(parse("any"), Ok(any));
        let named = ManualRequest::Switchover {
            to: Some("office-1".into()),
            strategy: Some(SwitchoverStrategy::Drain),
        };
        assert_eq!(parse(" office-1  Drain "), Ok(named));
        assert_eq!(parse("drill"), Ok(ManualRequest::Drill));
        assert_eq!(parse("cancel #1795337380"), Ok(ManualRequest::Cancel));
    }

    #[test]
    fn malformed_request_error_names_the_syntax() {
        for wrong in ["", "  ", "any Sometimes", "any Drain now", "cancel Drain"] {
            let error = parse(wrong).unwrap_err().to_string();
            assert!(error.contains("write any"), "{error}");
        }
    }
}
