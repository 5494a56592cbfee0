//! Listing a user's actions: the filters and the entries.

use serde::{Deserialize, Serialize};

use super::record::State;

/// The default and the maximum number of entries.
const LIMITS: (usize, usize) = (100, 1000);
/// A time below this is in seconds: in milliseconds it would be in 1973.
const SECONDS_BELOW: u64 = 100_000_000_000;

/// A record without its action's lines and its answer, which may be long.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Entry {
    /// Its number.
    pub id: u64,
    /// The action's state.
    pub state: State,
    /// The action's name, such as `Originate`.
    pub action: String,
    /// The user who submitted the action.
    #[serde(default, skip_serializing)]
    pub user: Option<String>,
    /// The request's `Idempotency-Key`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub idempotency_key: Option<String>,
    /// Wall clock, milliseconds since 1970.
    pub created_ms: u64,
    /// When the state last changed.
    pub changed_ms: u64,
    /// The channel that the action concerns or created, once known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub channel: Option<String>,
    /// That channel's unique identifier, once known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub uniqueid: Option<String>,
    /// Why the action failed, or why its outcome is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

/// The filters of a list request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListFilter {
    /// The owner of the records.
    user: String,
    state: Option<State>,
    action: Option<String>,
    since_ms: u64,
    /// The most entries to return, newest first.
    pub(super) limit: usize,
}

impl ListFilter {
    /// Parses a URL query such as `state=failed&limit=10`. The error says how to correct it.
    pub fn parse(user: &str, query: &str) -> Result<Self, String> {
        let mut filter = Self {
            user: user.to_owned(),
            state: None,
            action: None,
            since_ms: 0,
            limit: LIMITS.0,
        };
        for parameter in query.split('&').filter(|parameter| !parameter.is_empty()) {
            let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
            let number = || {
                let digits = value.parse::<u64>();
                digits.map_err(|_| format!("{name}={value}: write a whole number"))
            };
            match name {
                "state" => filter.state = Some(state_of(value)?),
                "action" => filter.action = Some(value.to_owned()),
                "since" => filter.since_ms = in_ms(number()?),
                "limit" => filter.limit = LIMITS.1.min(number()? as usize),
                _ => {
                    return Err(format!(
                        "{name}: is no filter: write state, action, since or limit"
                    ));
                }
            }
        }
        Ok(filter)
    }

    /// Whether an entry passes the filters.
    pub(super) fn matches(&self, entry: &Entry) -> bool {
        let is_action = |action: &String| entry.action.eq_ignore_ascii_case(action);
        entry.user.as_ref() == Some(&self.user)
            && self.state.is_none_or(|state| entry.state == state)
            && self.action.as_ref().is_none_or(is_action)
            && entry.changed_ms >= self.since_ms
    }
}

fn in_ms(time: u64) -> u64 {
    if time < SECONDS_BELOW {
        time * 1000
    } else {
        time
    }
}

fn state_of(word: &str) -> Result<State, String> {
    let all = [
        State::New,
        State::Ready,
        State::Sent,
        State::Done,
        State::Failed,
        State::Unknown,
    ];
    let found = all.into_iter().find(|state| state.name() == word);
    found.ok_or_else(|| {
        let names = all.map(State::name).join(", ");
        format!("state={word}: write one of {names}")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(state: State, action: &str, changed_ms: u64) -> Entry {
        Entry {
            id: 1,
            state,
            action: action.into(),
            user: Some("desk".into()),
            idempotency_key: None,
            created_ms: 0,
            changed_ms,
            channel: None,
            uniqueid: None,
            error: None,
        }
    }

    #[test]
    fn each_filter_leaves_out_what_it_is_not_for() {
        let filter = |query| ListFilter::parse("desk", query).unwrap();
        let failed = entry(State::Failed, "Originate", 1_766_000_000_500);
        for query in [
            "",
            "state=failed&action=originate",
            "since=1766000000",
            "since=1766000000500&",
        ] {
            assert!(filter(query).matches(&failed), "{query}");
        }
        for query in ["state=done", "action=Ping", "since=1766000001"] {
            assert!(!filter(query).matches(&failed), "{query}");
        }
        assert!(!ListFilter::parse("other", "").unwrap().matches(&failed));
        let of_nobody = Entry {
            user: None,
            ..failed
        };
        assert!(!filter("").matches(&of_nobody));
        assert_eq!((filter("").limit, filter("limit=5000").limit), (100, 1000));
    }

    #[test]
    fn an_invalid_filter_is_reported() {
        for (query, part) in [
            ("stat=done", "stat: is no filter"),
            ("state=lost", "one of new, ready"),
            ("since=yesterday", "since=yesterday: write a whole number"),
            ("limit", "limit=: write a whole number"),
        ] {
            let problem = ListFilter::parse("desk", query).unwrap_err();
            assert!(problem.contains(part), "{problem}");
        }
    }
}
