//! Parses From, To, Contact and Route values: an optional display name, a URI (bare or in `<>`), and parameters.

use std::net::{IpAddr, SocketAddr};

const SIP_PORT: u16 = 5060;

/// The parameter `tag` of a From or To.
pub fn tag(value: &str) -> Option<&str> {
    parameter(value, "tag")
}

/// A parameter that follows the URI.
pub fn parameter<'a>(value: &'a str, wanted: &str) -> Option<&'a str> {
    parameters(value).find_map(|(name, value)| name.eq_ignore_ascii_case(wanted).then_some(value))
}

/// A From or To value without its tag.
pub fn without_tag(value: &str) -> String {
    let (address, _) = split(value);
    let others = parameters(value).filter(|(name, _)| !name.eq_ignore_ascii_case("tag"));
    others.fold(address.to_owned(), |mut text, (name, value)| {
        text.extend([";", name]);
        if !value.is_empty() {
            text.extend(["=", value]);
        }
        text
    })
}

/// The URI alone.
pub fn uri(value: &str) -> &str {
    let (address, _) = split(value);
    let inner = address.strip_suffix('>').and_then(|address| {
        let begin = address.rfind('<')?;
        Some(&address[begin + 1..])
    });
    inner.unwrap_or(address).trim()
}

/// The user part of a URI.
pub fn user(uri: &str) -> Option<&str> {
    let (_, rest) = uri.split_once(':')?;
    Some(rest.split_once('@')?.0)
}

/// The host of a URI, with its port if it has one.
pub fn host_and_port(uri: &str) -> Option<&str> {
    let (_, rest) = uri.split_once(':')?;
    let end = rest.find(['?', ';']).unwrap_or(rest.len());
    Some(rest[..end].rsplit('@').next()?.trim())
}

/// The host of a URI, without brackets, and its port.
pub fn split_host(uri: &str) -> Option<(&str, Option<u16>)> {
    let both = host_and_port(uri)?;
    let (host, port) = match both.rsplit_once(':') {
        Some((host, port)) if !port.ends_with(']') => (host, Some(port.parse().ok()?)),
        _ => (both, None),
    };
    Some((host.trim_matches(['[', ']']), port))
}

/// The socket address of a URI whose host is an IP address.
pub fn socket_address(uri: &str) -> Option<SocketAddr> {
    let host = host_and_port(uri)?;
    let bare = host.trim_start_matches('[').trim_end_matches(']');
    let without_port = bare.parse::<IpAddr>().ok();
    let without_port = without_port.map(|ip| SocketAddr::new(ip, SIP_PORT));
    without_port.or_else(|| host.parse().ok())
}

/// Splits comma-separated header values into their entries.
pub fn entries<'a>(values: impl Iterator<Item = &'a str>) -> impl Iterator<Item = &'a str> {
    values.flat_map(split_at_commas)
}

fn split_at_commas(value: &str) -> Vec<&str> {
    let (mut begin, mut entries) = (0, Vec::new());
    for at in unquoted_offsets(value, ',') {
        entries.push(value[begin..at].trim());
        begin = at + 1;
    }
    entries.push(value[begin..].trim());
    entries.retain(|entry| !entry.is_empty());
    entries
}

/// The address with its name, and its parameters.
fn split(value: &str) -> (&str, &str) {
    let at = unquoted_offsets(value, ';').next().unwrap_or(value.len());
    (value[..at].trim(), &value[at..])
}

fn parameters(value: &str) -> impl Iterator<Item = (&str, &str)> {
    let (_, parameters) = split(value);
    let parameters = parameters.split(';').map(str::trim);
    let named = parameters.filter(|parameter| !parameter.is_empty());
    named.map(|parameter| {
        let (name, value) = parameter.split_once('=').unwrap_or((parameter, ""));
        (name.trim(), value.trim())
    })
}

/// Byte offsets of `wanted` outside quotes and `<>`.
fn unquoted_offsets(value: &str, wanted: char) -> impl Iterator<Item = usize> {
    let (mut is_quoted, mut is_in_address, mut is_escaped) = (false, false, false);
    value.char_indices().filter_map(move |(at, found)| {
        if std::mem::take(&mut is_escaped) {
            return None;
        }
        match found {
            '\\' if is_quoted => is_escaped = true,
            '"' if !is_in_address => is_quoted = !is_quoted,
            '<' if !is_quoted => is_in_address = true,
            '>' if !is_quoted => is_in_address = false,
            _ => return (found == wanted && !is_quoted && !is_in_address).then_some(at),
        }
        None
    })
}

/// The address of the first route, or else of the target: a phone may listen on another port than it sends from. An IP address that the phone was not
/// seen at is not trusted: behind NAT it is unreachable, and it could be forged.
pub fn next_hop(routes: &[Box<str>], target: &str, source: SocketAddr) -> Option<SocketAddr> {
    let next = routes.first().map_or(target, |route| uri(route));
    socket_address(next).filter(|advertised| advertised.ip() == source.ip())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tag_is_found_behind_names_that_look_like_one() {
        let odd = r#""a;tag=no \" <x>" <sip:b@192.0.2.1;tag=no>;user=x ; tag = yes"#;
        assert_eq!(tag(odd), Some("yes"));
        assert_eq!(uri(odd), "sip:b@192.0.2.1;tag=no");
        assert!(without_tag(odd).ends_with("tag=no>;user=x"));
        assert_eq!(tag("sip:b@192.0.2.1;tag=7"), Some("7"));
        assert_eq!(without_tag("sip:b@192.0.2.1;tag=7"), "sip:b@192.0.2.1");
        assert_eq!(tag("<sip:b@192.0.2.1>"), None);
    }

    #[test]
    fn uri_with_ip_host_gives_socket_address() {
        for (uri, found) in [
            ("sip:100@192.0.2.1", Some("192.0.2.1:5060")),
            (
                "sip:100@192.0.2.1:5070;transport=udp",
                Some("192.0.2.1:5070"),
            ),
            ("sips:[2001:db8::1]:5061", Some("[2001:db8::1]:5061")),
            ("sip:100@[2001:db8::1]", Some("[2001:db8::1]:5060")),
            ("sip:100@example.com", None),
            ("nonsense", None),
        ] {
            assert_eq!(
                socket_address(uri),
                found.map(|text| text.parse().unwrap()),
                "{uri}"
            );
        }
    }

    #[test]
    fn routes_are_split_where_a_name_has_a_comma_too() {
        let values = [r#""a, b" <sip:1;lr>, <sip:2,3;lr>"#, "<sip:4>"];
        let found: Vec<&str> = entries(values.into_iter()).collect();
        assert_eq!(found, [r#""a, b" <sip:1;lr>"#, "<sip:2,3;lr>", "<sip:4>"]);
    }
}
