//! Event filters, as in manager.conf's `eventfilter` and the `Filter` action: either a regular expression over the whole event (a leading `!`
//! excludes), or criteria (name, header, method) and a text.

mod criteria;

use regex::bytes::{Regex, RegexBuilder};

use criteria::{Criteria, Method};
use pbx_syntax::ami::{lines, value_of};

/// The most filters of one kind in one session.
const FILTERS_LIMIT: usize = 32;
/// The memory limit of one compiled expression.
const COMPILED_LIMIT_BYTES: usize = 64 << 10;

/// Why a filter is rejected.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FilterError {
    /// The regular expression is invalid, or too large when compiled.
    #[error("filter {filter:?} is no regular expression: {problem}")]
    Compile {
        /// The filter as written.
        filter: String,
        /// The fault.
        problem: String,
    },
    /// The criteria are malformed, or inconsistent with the text.
    #[error("the filter is formatted incorrectly: {problem}")]
    Format {
        /// The fault.
        problem: String,
    },
    /// There are too many filters.
    #[error("more than {FILTERS_LIMIT} filters: join some")]
    TooMany,
}

/// Filters of a user or a session.
#[derive(Clone, Debug, Default)]
pub struct Filters {
    includes: Vec<Filter>,
    excludes: Vec<Filter>,
}

#[derive(Clone, Debug)]
struct Filter {
    /// The event name.
    name: Option<String>,
    header: Option<String>,
    matcher: Matcher,
}

#[derive(Clone, Debug)]
enum Matcher {
    Always,
    Regex(Regex),
    Text(Method, Vec<u8>),
}

impl Filters {
    /// Adds a filter from a user's configuration: an expression, or a line of manager.conf.
    pub fn add(&mut self, filter: &str) -> Result<(), FilterError> {
        if filter.trim().is_empty() {
            // Asterisk ignores an empty filter in manager.conf.
            return Ok(());
        }
        let (criteria, text) = criteria::split(filter);
        self.add_by(criteria, text)
    }

    /// Adds a filter with these criteria and this text.
    pub(crate) fn add_by(&mut self, criteria: Option<&str>, text: &str) -> Result<(), FilterError> {
        let (is_negated, text) = match text.strip_prefix('!') {
            Some(rest) => (true, rest),
            None => (false, text),
        };
        let criteria = match criteria {
            Some(criteria) => Criteria::parse(criteria).and_then(|read| validate(read, text)),
            None if text.is_empty() => Err("it is empty".to_owned()),
            None => Ok(Criteria {
                method: Method::Regex,
                ..Criteria::default()
            }),
        };
        let criteria = criteria.map_err(|problem| FilterError::Format { problem })?;
        let list = if criteria.is_include.unwrap_or(!is_negated) {
            &mut self.includes
        } else {
            &mut self.excludes
        };
        if list.len() == FILTERS_LIMIT {
            return Err(FilterError::TooMany);
        }
        list.push(Filter {
            name: criteria.name,
            header: criteria.header,
            matcher: match criteria.method {
                Method::None => Matcher::Always,
                Method::Regex => Matcher::Regex(compile(text)?),
                method => Matcher::Text(method, text.into()),
            },
        });
        Ok(())
    }

    /// Whether an event matches an include filter (if there are any) and no exclude filter.
    pub fn pass(&self, event: &[u8]) -> bool {
        let is_included =
            self.includes.is_empty() || self.includes.iter().any(|one| one.matches(event));
        is_included && !self.excludes.iter().any(|one| one.matches(event))
    }
}

/// Checks that criteria and text are consistent.
fn validate(criteria: Criteria, text: &str) -> Result<Criteria, String> {
    let is_bare = criteria.name.is_none() && criteria.header.is_none();
    match criteria.method {
        Method::None if !text.is_empty() => {
            Err("a text needs a method: add one such as method(contains)".into())
        }
        Method::None if is_bare => Err("it names no event and no header".into()),
        Method::None => Ok(criteria),
        _ if text.is_empty() => Err("its method needs a text".into()),
        _ => Ok(criteria),
    }
}

/// Compiles an expression to match like the C library's `regexec`: the event is one string, and line ends are ordinary bytes.
fn compile(text: &str) -> Result<Regex, FilterError> {
    let build = |is_unicode| {
        RegexBuilder::new(text)
            .dot_matches_new_line(true)
            .unicode(is_unicode)
            .size_limit(COMPILED_LIMIT_BYTES)
            .dfa_size_limit(COMPILED_LIMIT_BYTES)
            .build()
    };
    // In byte mode `.` matches names in any encoding, but a character class with non-ASCII letters compiles only in Unicode mode.
    let compiled = build(false).or_else(|_| build(true));
    compiled.map_err(|error| FilterError::Compile {
        filter: text.to_owned(),
        problem: error.to_string(),
    })
}

impl Filter {
    fn matches(&self, event: &[u8]) -> bool {
        if let Some(name) = &self.name {
            let first = lines(event).next();
            if first.and_then(|line| value_of(line, b"Event")) != Some(name.as_bytes()) {
                return false;
            }
        }
        let Some(header) = &self.header else {
            return self.matcher.matches(event);
        };
        // Asterisk matches the header name case-sensitively here.
        let values = lines(event).filter_map(|line| {
            let rest = line.strip_prefix(header.as_bytes())?;
            Some(rest.strip_prefix(b":")?.trim_ascii_start())
        });
        values
            .filter(|value| !value.is_empty())
            .any(|value| self.matcher.matches(value))
    }
}

impl Matcher {
    fn matches(&self, text: &[u8]) -> bool {
        match self {
            Self::Always => true,
            Self::Regex(regex) => regex.is_match(text),
            Self::Text(Method::Exact, own) => text == own,
            Self::Text(Method::StartsWith, own) => text.starts_with(own),
            Self::Text(Method::EndsWith, own) => text.ends_with(own),
            Self::Text(_, own) => memchr::memmem::find(text, own).is_some(),
        }
    }
}

/// For fuzzers: any text as a filter of a user, without compiling an expression.
pub(crate) fn fuzz_one(text: &str) {
    let (criteria, text) = criteria::split(text);
    if let Some(criteria) = criteria {
        Criteria::parse(criteria)
            .and_then(|read| validate(read, text))
            .ok();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CALL: &[u8] =
        b"Event: Newchannel\r\nPrivilege: call,all\r\nChannel: SIP/7\r\nNote: \xfc\r\nUniqueid: 1.2\r\n\r\n";

    fn filters(list: &[&str]) -> Filters {
        let mut filters = Filters::default();
        for filter in list {
            filters.add(filter).unwrap();
        }
        filters
    }

    #[test]
    fn includes_and_excludes_combine_as_in_asterisk() {
        assert!(filters(&[]).pass(CALL));
        assert!(filters(&["Event: Newchannel", "Event: Hangup"]).pass(CALL));
        assert!(!filters(&["Event: Hangup"]).pass(CALL));
        assert!(!filters(&["!Channel: SIP/.*"]).pass(CALL));
        assert!(!filters(&["Event: Newchannel", "!Channel: SIP/.*"]).pass(CALL));
        assert!(filters(&["!Channel: DAHDI"]).pass(CALL));
    }

    #[test]
    fn an_expression_goes_over_line_ends_and_any_bytes() {
        assert!(filters(&["Event: Newchannel.*Channel: (PJ)?SIP/"]).pass(CALL));
        assert!(filters(&["^Event.*Uniqueid: 1[.]2"]).pass(CALL));
        // Asterisk matches the event as one string, so `^` is only its start.
        assert!(!filters(&["^Channel"]).pass(CALL));
        assert!(!filters(&["!Event: (Newchannel|Hangup).*Channel: SIP/"]).pass(CALL));
    }

    #[test]
    fn criteria_choose_by_name_header_and_method() {
        for (filter, passes) in [
            ("eventfilter(name(Newchannel)) =", true),
            ("eventfilter(name(newchannel)) =", false),
            ("eventfilter(header(Channel)) =", true),
            ("eventfilter(header(Exten)) =", false),
            (
                "eventfilter(header(Channel),method(regex)) = SIP/[0-9]$",
                true,
            ),
            ("eventfilter(header(Channel),method(exact)) = SIP/7", true),
            ("eventfilter(header(Channel),method(exact)) = SIP", false),
            (
                "eventfilter(header(Channel),method(starts_with)) = SIP/",
                true,
            ),
            ("eventfilter(header(Channel),method(ends_with)) = /7", true),
            ("eventfilter(header(Channel),method(contains)) = P/", true),
            ("eventfilter(method(contains)) = Uniqueid", true),
            (
                "eventfilter(name(Newchannel),header(Channel),method(exact)) = !SIP/7",
                false,
            ),
            (
                "eventfilter(action(include),header(Channel),method(exact)) = !SIP/7",
                true,
            ),
            ("name(Newchannel),action(exclude)", false),
            ("name(VarSet),action(exclude)", true),
        ] {
            assert_eq!(filters(&[filter]).pass(CALL), passes, "{filter}");
        }
    }

    #[test]
    fn criteria_and_text_have_to_go_together() {
        for (filter, reason) in [
            ("!", "is empty"),
            ("eventfilter() = SIP", "no action"),
            ("eventfilter(action(include) =", "write it as"),
            ("eventfilter(action(include)) =", "names no event"),
            ("eventfilter(header(Channel)) = SIP", "needs a method"),
            ("eventfilter(method(exact)) =", "needs a text"),
        ] {
            let error = Filters::default().add(filter).unwrap_err().to_string();
            assert!(error.contains(reason), "{filter}: {error}");
        }
    }

    #[test]
    fn a_malformed_or_huge_expression_is_refused() {
        let mut filters = Filters::default();
        assert!(filters.add("a(").is_err());
        assert!(filters.add("((a{1,99}){1,99}){1,99}").is_err());
        for _ in 0..FILTERS_LIMIT {
            filters.add("x").unwrap();
        }
        assert_eq!(filters.add("x").unwrap_err(), FilterError::TooMany);
    }
}
