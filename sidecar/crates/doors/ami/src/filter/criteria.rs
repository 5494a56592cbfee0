//! Match criteria of an event filter, such as `name(Newchannel),header(Channel),method(starts_with)`: read as Asterisk reads them.

/// How a filter's text is matched against an event or a header value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Method {
    /// No text is matched: the event name or the presence of the header decides.
    #[default]
    None,
    Regex,
    Exact,
    StartsWith,
    EndsWith,
    Contains,
}

/// Which events a filter looks at, and how.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Criteria {
    /// Whether matching events are included. If `None`, a leading `!` in the filter's text decides.
    pub(super) is_include: Option<bool>,
    /// The event's name.
    pub(super) name: Option<String>,
    /// A header, without its colon.
    pub(super) header: Option<String>,
    pub(super) method: Method,
}

impl Criteria {
    /// Parses a comma-separated list of `option(value)`. The error says what is wrong.
    pub(super) fn parse(text: &str) -> Result<Self, String> {
        let mut criteria = Self::default();
        let mut rest = text.trim();
        if rest.is_empty() {
            return Err("no action, name, header or method is given".into());
        }
        while !rest.is_empty() {
            let part = rest.split_once('(').and_then(|(option, after)| {
                let (value, after) = after.split_once(')')?;
                Some((option.trim(), value.trim(), after))
            });
            let Some((option, value, after)) = part else {
                return Err(format!("{rest}: write it as name(Newchannel)"));
            };
            criteria.take(option, value)?;
            rest = after.trim_start_matches([' ', ',']).trim_end();
        }
        Ok(criteria)
    }

    fn take(&mut self, option: &str, value: &str) -> Result<(), String> {
        if value.is_empty() || value.contains('(') {
            return Err(format!("{option}({value}): has no value"));
        }
        match (option, value) {
            ("action", "include") => self.is_include = Some(true),
            ("action", "exclude") => self.is_include = Some(false),
            ("action", _) => return Err(format!("action({value}): is include or exclude")),
            ("name", _) => self.name = Some(value.to_owned()),
            ("header", _) => {
                let name = value.strip_suffix(':').unwrap_or(value);
                self.header = Some(name.to_owned());
            }
            ("method", _) => self.method = method(value)?,
            _ => {
                return Err(format!(
                    "{option}: is none of action, name, header and method"
                ));
            }
        }
        Ok(())
    }
}

fn method(name: &str) -> Result<Method, String> {
    Ok(match name {
        "regex" => Method::Regex,
        "exact" => Method::Exact,
        "starts_with" => Method::StartsWith,
        "ends_with" => Method::EndsWith,
        "contains" => Method::Contains,
        "none" => Method::None,
        _ => {
            return Err(format!(
                "method({name}): is regex, exact, starts_with, ends_with, contains or none"
            ));
        }
    })
}

/// Splits a user's configured filter into its criteria, if any, and its text.
///
/// Accepts a line of manager.conf (`eventfilter(name(Hangup)) =`, `eventfilter = Event: Hangup`), the criteria form without `eventfilter`, or the text alone.
pub(super) fn split(filter: &str) -> (Option<&str>, &str) {
    if let Some(rest) = filter.strip_prefix("eventfilter") {
        let rest = rest.trim_start();
        if let Some(text) = rest.strip_prefix('=') {
            return (None, text.trim());
        }
        if rest.starts_with('(') {
            let (criteria, text) = rest.split_once('=').unwrap_or((rest, ""));
            let inner = criteria.trim().strip_prefix('(').unwrap_or_default();
            // Without the closing parenthesis, return criteria that `Criteria::parse` rejects.
            let inner = inner.strip_suffix(')').unwrap_or("(");
            return (Some(inner), text.trim());
        }
    }
    let (criteria, text) = filter.split_once('=').unwrap_or((filter, ""));
    let is_option = |option: &&str| criteria.trim_start().starts_with(option);
    let has_criteria = ["action(", "name(", "header(", "method("]
        .iter()
        .any(is_option)
        && criteria.trim_end().ends_with(')');
    if has_criteria {
        (Some(criteria), text.trim())
    } else {
        (None, filter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_stand_in_any_order() {
        let text = "method(starts_with), header(Channel:),action(exclude) ,name(Hangup)";
        let expected = Criteria {
            is_include: Some(false),
            name: Some("Hangup".into()),
            header: Some("Channel".into()),
            method: Method::StartsWith,
        };
        assert_eq!(Criteria::parse(text), Ok(expected));
    }

    #[test]
    fn criteria_that_asterisk_refuses_are_refused_with_a_reason() {
        for (text, reason) in [
            ("", "no action"),
            ("action(include", "write it as"),
            ("action(inlude)", "include or exclude"),
            ("nnnn(yyy)", "none of action"),
            ("name(yyy),heder(VarSet)", "heder: is none of"),
            ("name()", "no value"),
            ("method(coains)", "is regex"),
            ("(", "write it as"),
        ] {
            let error = Criteria::parse(text).unwrap_err();
            assert!(error.contains(reason), "{text}: {error}");
        }
    }

    #[test]
    fn a_line_of_manager_conf_is_taken_as_it_is() {
        for (line, parts) in [
            ("Event: Newchannel", (None, "Event: Newchannel")),
            ("!Channel: a=b", (None, "!Channel: a=b")),
            ("eventfilter = Event: X", (None, "Event: X")),
            ("eventfilter(name(X)) =", (Some("name(X)"), "")),
            (
                "eventfilter(header(Channel),method(exact)) = a=b",
                (Some("header(Channel),method(exact)"), "a=b"),
            ),
            (
                "name(VarSet),action(exclude)",
                (Some("name(VarSet),action(exclude)"), ""),
            ),
            ("eventfilter(name(X) =", (Some("name(X"), "")),
            ("name(x)|y", (None, "name(x)|y")),
        ] {
            assert_eq!(split(line), parts, "{line}");
        }
    }
}
