//! What a service's `check` prints, and whether that is what the role demands. Pure.

use std::net::IpAddr;

use pbx_crds::copies::CopyLevel;
use serde::{Deserialize, Serialize};

/// What the role demands of a service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Goal {
    /// It serves here.
    Lead,
    /// The active's address, if one is known.
    Follow(Option<IpAddr>),
}

/// The answer of `check`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Check {
    /// It serves here.
    pub is_leader: bool,
    /// Where a follower copies from.
    pub source: Option<IpAddr>,
    /// None for a service without data.
    pub level: Option<CopyLevel>,
    /// As the report has it: 0 for an empty copy.
    pub position: Option<u64>,
    /// Why the level is not Current.
    pub message: Option<String>,
    /// Where data is that did not count.
    pub set_aside: Option<String>,
    /// What the owner should know of a service that works.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// A line of the standard error of `lead` or `follow`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Message<'a> {
    /// The command is at work, and its time limit begins anew.
    Progress(&'a str),
    Warning(&'a str),
    Other,
}

impl<'a> Message<'a> {
    pub(crate) fn parse(line: &'a str) -> Self {
        match line.split_once(':') {
            Some(("progress", text)) => Self::Progress(text.trim()),
            Some(("warning", text)) => Self::Warning(text.trim()),
            _ => Self::Other,
        }
    }
}

impl Goal {
    pub(crate) fn arguments(self) -> Vec<String> {
        match self {
            Self::Lead => vec!["lead".into()],
            Self::Follow(None) => vec!["follow".into()],
            Self::Follow(Some(address)) => vec!["follow".into(), address.to_string()],
        }
    }

    pub(crate) fn is_met(self, check: &Check) -> bool {
        match self {
            Self::Lead => check.is_leader,
            Self::Follow(active) => {
                !check.is_leader
                    && (active.is_none() || check.level.is_none() || check.source == active)
            }
        }
    }
}

impl Check {
    /// Lines with other keys are for later releases.
    pub fn parse(output: &str) -> Result<Self, String> {
        let (mut check, mut has_role) = (Self::default(), false);
        for (key, value) in output.lines().filter_map(|line| line.split_once('=')) {
            let value = value.trim();
            let wrong = |wanted: &str| format!("check printed {key}={value}: print {wanted} there");
            match (key.trim(), value) {
                (_, "") => {}
                ("role", "leader" | "follower") => {
                    (check.is_leader, has_role) = (value == "leader", true);
                }
                ("source", _) => {
                    check.source = Some(value.parse().map_err(|_| wrong("an IP address"))?);
                }
                ("level", "Current") => check.level = Some(CopyLevel::Current),
                ("level", "CatchingUp") => check.level = Some(CopyLevel::CatchingUp),
                ("level", "Behind") => check.level = Some(CopyLevel::Behind),
                ("level", "Empty") => {
                    (check.level, check.position) = (Some(CopyLevel::CatchingUp), Some(0));
                }
                ("level", _) => return Err(wrong("Current, CatchingUp, Behind or Empty")),
                ("position", _) => {
                    let position: u64 = value.parse().map_err(|_| wrong("a whole number"))?;
                    check.position.get_or_insert(position.saturating_add(1));
                }
                ("message", _) => check.message = Some(value.into()),
                ("setAside", _) => check.set_aside = Some(value.into()),
                ("warning", _) => check.warnings.push(value.into()),
                _ => {}
            }
        }
        has_role
            .then_some(check)
            .ok_or_else(|| "check printed neither role=leader nor role=follower".into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_copy_must_name_its_source_and_an_empty_one_ranks_last() {
        let goal = Goal::Follow("192.0.2.11".parse().ok());
        let is_met = |output| goal.is_met(&Check::parse(output).unwrap());
        assert!(is_met("role=follower\r\nlater=1"));
        assert!(is_met("role=follower\nlevel=Behind\nsource=192.0.2.11"));
        assert!(!is_met("role=follower\nlevel=Current\nsource=192.0.2.12"));
        assert!(!is_met("role=leader"));
        let position = |output| Check::parse(output).unwrap().position;
        assert!(
            position("role=follower\nposition=9\nlevel=Empty")
                < position("role=follower\nposition=0")
        );
        for wrong in [
            "",
            "role=master",
            "role=leader\nlevel=fine",
            "role=leader\nposition=0-1-5",
        ] {
            assert!(
                Check::parse(wrong)
                    .unwrap_err()
                    .starts_with("check printed")
            );
        }
    }
}
