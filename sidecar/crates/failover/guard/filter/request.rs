//! What a standby does with a datagram. Pure, and without allocation. `decisions/fencing_and_moves.md` has the reasons for each answer.

use core::net::{IpAddr, SocketAddr};

use crate::contract::{PROBE_HEADER, REFUSAL_HEADER};

/// What becomes of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    /// Asterisk gets it.
    Pass,
    /// Nobody answers, so that the sender repeats it and reaches the active.
    Ignore,
    /// It is answered with [`refusal`], since each repetition would come here too.
    Refuse,
}

/// `own` gives the node's own address towards the sender, which is never a floating one, and the socket's port.
pub(crate) fn judge(
    datagram: &[u8],
    sender: SocketAddr,
    own: impl FnOnce() -> Option<SocketAddr>,
) -> Verdict {
    if is_new_iax_request(datagram) {
        return Verdict::Ignore;
    }
    let Some((method, uri)) = request_line(datagram) else {
        return Verdict::Pass;
    };
    let is_probe = |header: &[u8]| header == PROBE_HEADER.as_bytes();
    if method == b"OPTIONS" && headers(datagram).any(is_probe) {
        return Verdict::Pass;
    }
    let Some(own) = own() else {
        return Verdict::Ignore;
    };
    // A test call may lead through a trunk to this very Asterisk.
    if sender == own {
        return Verdict::Pass;
    }
    if host_of(uri) != Some(own.ip()) {
        return Verdict::Ignore;
    }
    // Asterisk answers 481 unless it has that dialog, as of a test call. It takes a REGISTER whatever its tag.
    let is_in_dialog = headers(datagram).any(|header| is_to(header) && has_tag(header));
    match method {
        b"ACK" if !is_in_dialog => Verdict::Ignore,
        _ if is_in_dialog && !method.eq_ignore_ascii_case(b"REGISTER") => Verdict::Pass,
        _ => Verdict::Refuse,
    }
}

/// Writes the 503 for a request (RFC 3261, 8.2.6) into `buffer`; `None` if it does not fit.
///
/// It has no Retry-After, for which a provider would keep away from the address even once this node is active.
pub(crate) fn refusal<'a>(request: &[u8], buffer: &'a mut [u8]) -> Option<&'a [u8]> {
    const COPIED: [&str; 7] = ["via", "v", "from", "f", "call-id", "i", "cseq"];
    let mut length = 0;
    let mut line = |parts: &[&[u8]]| {
        for part in parts.iter().chain([&b"\r\n".as_slice()]) {
            let place = buffer.get_mut(length..length + part.len())?;
            place.copy_from_slice(part);
            length += part.len();
        }
        Some(length)
    };
    line(&[b"SIP/2.0 503 Service Unavailable"])?;
    for header in headers(request) {
        if is_to(header) && !has_tag(header) {
            line(&[header, b";tag=standby"])?;
        } else if is_to(header) || is_named(header, &COPIED) {
            line(&[header])?;
        }
    }
    line(&[REFUSAL_HEADER.as_bytes()])?;
    let length = line(&[b"Content-Length: 0\r\n"])?;
    buffer.get(..length)
}

/// A full frame of the type IAX that names no call of the receiver (RFC 5456, 8.1.1), such as NEW and REGREQ.
fn is_new_iax_request(datagram: &[u8]) -> bool {
    matches!(
        datagram,
        [0x80..=0xff, _, 0 | 0x80, 0, _, _, _, _, _, _, 6, _, ..]
    )
}

/// The method and the URI, if this is a SIP request.
fn request_line(datagram: &[u8]) -> Option<(&[u8], &[u8])> {
    let line = datagram.trim_ascii_start().split(is_line_end).next()?;
    let mut words = line.split(u8::is_ascii_whitespace);
    let method = words.next()?;
    let mut words = words.filter(|word| !word.is_empty());
    let (uri, version) = (words.next()?, words.next_back()?);
    let is_version = |word: &[u8]| {
        word.get(..4)
            .is_some_and(|it| it.eq_ignore_ascii_case(b"SIP/"))
    };
    (is_version(version) && !is_version(method)).then_some((method, uri))
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "`split` passes one")]
fn is_line_end(byte: &u8) -> bool {
    *byte == b'\n'
}

/// The headers of a message, each with the lines that continue it.
fn headers(message: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut rest = message.trim_ascii_start();
    let lines = core::iter::from_fn(move || {
        let is_end = |at: &usize| {
            rest.get(*at).is_some_and(is_line_end)
                && !matches!(rest.get(at + 1), Some(b' ' | b'\t'))
        };
        let (line, after) = rest.split_at((0..rest.len()).find(is_end)? + 1);
        rest = after;
        Some(line.trim_ascii_end())
    });
    lines.skip(1).take_while(|line| !line.is_empty())
}

fn is_named(header: &[u8], names: &[&str]) -> bool {
    let name = header.split(|byte| *byte == b':').next().unwrap_or(header);
    let is_it = |it: &&str| name.trim_ascii().eq_ignore_ascii_case(it.as_bytes());
    names.iter().any(is_it)
}

fn is_to(header: &[u8]) -> bool {
    is_named(header, &["to", "t"])
}

/// A `tag` inside the display name or the brackets is none of the header's.
fn has_tag(to: &[u8]) -> bool {
    let after_address = to.rsplit(|byte| matches!(byte, b'>' | b'"')).next();
    let parameters = after_address.unwrap_or(to).split(|byte| *byte == b';');
    parameters.skip(1).any(|parameter| {
        let mut sides = parameter
            .split(|byte| *byte == b'=')
            .map(<[u8]>::trim_ascii);
        sides
            .next()
            .is_some_and(|it| it.eq_ignore_ascii_case(b"tag"))
            && sides.next().is_some_and(|value| !value.is_empty())
    })
}

/// The host of a SIP URI, if that is an address.
fn host_of(uri: &[u8]) -> Option<IpAddr> {
    let (_, rest) = str::from_utf8(uri).ok()?.split_once(':')?;
    let host = rest.split_once('@').map_or(rest, |(_, host)| host);
    let host = match host.strip_prefix('[') {
        Some(bracketed) => bracketed.split(']').next(),
        None => host.split([':', ';', '?']).next(),
    };
    host?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OWN: &str = "192.0.2.11:5060";
    const PROVIDER: &str = "198.51.100.7:5060";

    fn request(method: &str, uri: &str, to: &str) -> String {
        format!("{method} {uri} SIP/2.0\r\nVia: SIP/2.0/UDP {PROVIDER}\r\n{to}\r\n\r\n")
    }

    fn verdict(datagram: impl AsRef<[u8]>) -> Verdict {
        judge(datagram.as_ref(), PROVIDER.parse().unwrap(), || {
            OWN.parse().ok()
        })
    }

    #[test]
    fn request_for_the_node_itself_is_refused_and_one_for_the_cluster_ignored() {
        for method in ["INVITE", "REGISTER", "MESSAGE", "SUBSCRIBE", "OPTIONS"] {
            for (uri, expected) in [
                ("sip:4312@192.0.2.11:5060;line=abc", Verdict::Refuse),
                ("sip:192.0.2.11", Verdict::Refuse),
                (
                    "sip:+4312;phone-context=a@192.0.2.11;user=phone",
                    Verdict::Refuse,
                ),
                ("sip:4312@192.0.2.110", Verdict::Ignore),
                ("sip:4312@pbx.example.com", Verdict::Ignore),
                ("tel:4312", Verdict::Ignore),
            ] {
                let text = request(method, uri, "To: <sip:4312@a>");
                assert_eq!(verdict(&text), expected, "{text}");
                assert_eq!(verdict(format!("\r\n{}", text.to_lowercase())), expected);
            }
        }
        let six = request("INVITE", "sip:1@[FD00:0::b]:5060", "To: <sip:1@a>");
        let own = || "[fd00::b]:5060".parse().ok();
        let sender = "[fd00::7]:5060".parse().unwrap();
        assert_eq!(judge(six.as_bytes(), sender, own), Verdict::Refuse);
        assert_eq!(judge(six.as_bytes(), sender, || None), Verdict::Ignore);
    }

    #[test]
    fn request_in_a_dialog_passes_only_at_the_own_address() {
        let own = |method, to| verdict(request(method, "sip:1@192.0.2.11", to));
        assert_eq!(own("BYE", "To: <sip:1@a>;tag=7"), Verdict::Pass);
        assert_eq!(own("INVITE", "t:sip:1@a ;\r\n TAG = 7"), Verdict::Pass);
        assert_eq!(own("REGISTER", "To: <sip:1@a>;tag=7"), Verdict::Refuse);
        assert_eq!(own("ACK", "To: <sip:1@a>"), Verdict::Ignore);
        for untagged in [
            "To: \"a;tag=7\" <sip:1@a>",
            "To: <sip:1@a;tag=7>",
            "To: <sip:1@a>;tag=",
            "To: <sip:1@a>\r\n\r\nTo: <sip:1@a>;tag=7",
        ] {
            assert_eq!(own("INVITE", untagged), Verdict::Refuse, "{untagged}");
        }
        // A 481 would end a call that the active has.
        let moved = request("INVITE", "sip:1@192.0.2.50", "To: <sip:1@a>;tag=7");
        assert_eq!(verdict(moved), Verdict::Ignore);
    }

    #[test]
    fn probe_and_own_request_pass() {
        let marked = |method| verdict(request(method, "sip:192.0.2.11", PROBE_HEADER));
        assert_eq!(marked("OPTIONS"), Verdict::Pass);
        assert_eq!(marked("INVITE"), Verdict::Refuse);
        let call = request("INVITE", "sip:1@a", "To: <sip:1@a>");
        let from = |sender: &str| {
            judge(call.as_bytes(), sender.parse().unwrap(), || {
                OWN.parse().ok()
            })
        };
        assert_eq!(from(OWN), Verdict::Pass);
        assert_eq!(from("192.0.2.11:5080"), Verdict::Ignore);
    }

    #[test]
    fn responses_audio_and_dns_pass_and_a_new_call_by_iax_does_not() {
        assert_eq!(verdict("SIP/2.0 200 OK by SIP/2.0\r\n\r\n"), Verdict::Pass);
        assert_eq!(verdict("\r\n\r\n"), Verdict::Pass);
        assert_eq!(
            verdict([0x80, 0, 1, 2, 0, 0, 0, 160, 1, 2, 6, 4]),
            Verdict::Pass
        );
        assert_eq!(
            verdict([0x90, 1, 0x81, 0x80, 0, 1, 0, 1, 0, 0, 0, 1]),
            Verdict::Pass
        );
        assert_eq!(
            verdict([0x80, 7, 0, 0, 0, 0, 0, 3, 0, 0, 6, 1]),
            Verdict::Ignore
        );
        assert_eq!(
            verdict([0x80, 7, 0x80, 0, 0, 0, 0, 3, 0, 0, 6, 13]),
            Verdict::Ignore
        );
    }

    #[test]
    fn refusal_has_the_headers_of_its_request() {
        let request = "INVITE sip:1@a SIP/2.0\nv: SIP/2.0/UDP p1;branch=1\nVIA : SIP/2.0/UDP\n p2\nFrom: <sip:2@b>;tag=9\n\
                       To: <sip:1@a>\nCall-ID: c\nCSeq: 5 INVITE\nContact: <sip:2@b>\nContent-Length: 6\n\ni: no\n";
        let expected = format!(
            "SIP/2.0 503 Service Unavailable\r\nv: SIP/2.0/UDP p1;branch=1\r\nVIA : SIP/2.0/UDP\n p2\r\nFrom: <sip:2@b>;tag=9\r\n\
             To: <sip:1@a>;tag=standby\r\nCall-ID: c\r\nCSeq: 5 INVITE\r\n{REFUSAL_HEADER}\r\nContent-Length: 0\r\n\r\n"
        );
        let buffer = &mut vec![0; expected.len()];
        assert_eq!(
            refusal(request.as_bytes(), buffer),
            Some(expected.as_bytes())
        );
        assert_eq!(refusal(request.as_bytes(), &mut buffer[1..]), None);
    }

    #[test]
    fn no_beginning_of_a_request_causes_a_panic() {
        let text = request("INVITE", "sip:é@[::1", "To: \"\n \" <sip:1@a>;tag");
        for length in 0..=text.len() {
            let part = &text.as_bytes()[..length];
            let is_request = request_line(part).is_some();
            assert_eq!(verdict(part) == Verdict::Ignore, is_request);
            assert!(refusal(part, &mut [0; 500]).is_some());
        }
    }
}
