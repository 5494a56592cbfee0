//! Origin, version, media lines and payload types of an SDP (RFC 8866). Keys of encrypted media are in other lines, which are forwarded and never stored.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// Lower numbers have a fixed meaning (RFC 3551, 6).
const FIRST_DYNAMIC: u8 = 35;
/// Attributes whose value begins with a payload type.
const FORMAT_ATTRIBUTES: [&str; 3] = ["a=rtpmap:", "a=fmtp:", "a=rtcp-fb:"];

const NO_ADDRESS: &str = "c=IN IP4 0.0.0.0";

/// A dynamic payload type.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PayloadType {
    /// The index of its media line.
    pub media: usize,
    /// Its number.
    pub number: u8,
    /// Name and clock rate, in lower case: `opus/48000`.
    pub encoding: Box<str>,
}

/// Each line with the index of its media section; `None` before the first.
fn sections(body: &str) -> impl Iterator<Item = (Option<usize>, &str)> {
    body.lines().scan(0_usize, |count, line| {
        *count += usize::from(line.starts_with("m="));
        Some((count.checked_sub(1), line))
    })
}

/// The dynamic payload types of an SDP.
pub fn payload_types(body: &str) -> Vec<PayloadType> {
    let found = sections(body).filter_map(|(media, line)| {
        let (number, encoding) = line.strip_prefix("a=rtpmap:")?.split_once(' ')?;
        let encoding: Vec<&str> = encoding.trim().split('/').take(2).collect();
        Some(PayloadType {
            media: media?,
            number: number.parse().ok().filter(|it| *it >= FIRST_DYNAMIC)?,
            encoding: encoding.join("/").to_ascii_lowercase().into(),
        })
    });
    found.collect()
}

/// The offer with the numbers in `known`, and without other dynamic payload types, whose numbers the phone may have used (RFC 3264, 8.3.2). `None` if
/// no number differs, or if a media line would be left without a format.
pub fn renumber(body: &str, known: &[PayloadType]) -> Option<String> {
    let offered = payload_types(body);
    let old_number = |new: &PayloadType| {
        let is_same = |old: &&PayloadType| (old.media, &old.encoding) == (new.media, &new.encoding);
        let is_first = offered.iter().find(is_same) == Some(new);
        known
            .iter()
            .find(is_same)
            .filter(|_| is_first)
            .map(|old| old.number)
    };
    let differs = |new: &PayloadType| old_number(new).is_some_and(|old| old != new.number);
    if !offered.iter().any(differs) {
        return None;
    }
    let translate = |media: Option<usize>, format: &str| {
        let mut found = offered.iter();
        match found.find(|it| Some(it.media) == media && format.parse() == Ok(it.number)) {
            Some(dynamic) => old_number(dynamic).map(|number| number.to_string()),
            None => Some(format.to_owned()),
        }
    };
    let mut text = String::new();
    for (media, line) in sections(body) {
        let attribute = FORMAT_ATTRIBUTES.iter().find_map(|name| {
            let (format, rest) = line.strip_prefix(name)?.split_once(' ')?;
            Some(translate(media, format).map(|format| format!("{name}{format} {rest}")))
        });
        let line = if line.starts_with("m=") {
            let mut words = line.split(' ');
            let mut kept: Vec<String> = words.by_ref().take(3).map(Into::into).collect();
            kept.extend(words.filter_map(|format| translate(media, format)));
            Some((kept.len() > 3).then(|| kept.join(" "))?)
        } else {
            attribute.unwrap_or_else(|| Some(line.to_owned()))
        };
        text.extend(line.map(|line| line + "\r\n"));
    }
    Some(text)
}

/// The address of the SDP's origin, if its media go there too.
pub fn own_address(body: &str) -> Option<IpAddr> {
    connection_address(body).filter(|it| address_in(body, "o=") == Some(*it))
}

/// Where the SDP has media sent.
pub fn connection_address(body: &str) -> Option<IpAddr> {
    address_in(body, "c=")
}

fn address_in(body: &str, name: &str) -> Option<IpAddr> {
    let line = body.lines().find_map(|line| line.strip_prefix(name))?;
    line.rsplit(' ').next()?.parse().ok()
}

/// Has media go to `external` that would go to one of the addresses `own`.
pub fn replace_address(body: &str, own: &[IpAddr], external: IpAddr) -> String {
    let line = |ip: &IpAddr| format!("c={}\r\n", network_address(*ip));
    let replace = |body: String, ip| body.replace(&line(ip), &line(&external));
    own.iter().fold(body.to_owned(), replace)
}

/// The origin of an SDP, and its media lines without ports: `audio RTP/AVP 0 8`.
pub fn origin_and_media(body: &str) -> Option<(Box<str>, Vec<Box<str>>)> {
    let origin = body.lines().find_map(|line| line.strip_prefix("o="))?;
    let media = body.lines().filter_map(|line| {
        let (kind, rest) = line.strip_prefix("m=")?.split_once(' ')?;
        let (_port, rest) = rest.split_once(' ')?;
        Some(format!("{kind} {rest}").into())
    });
    Some((origin.into(), media.collect()))
}

/// Whether an SDP has T.38 in the place of audio.
pub fn is_fax(body: &str) -> bool {
    let has = |media| {
        body.lines()
            .filter_map(|line| line.strip_prefix(media))
            .any(|rest| !rest.starts_with("0 "))
    };
    has("m=image ") && !has("m=audio ")
}

/// Whether the sender wants to hear nothing (RFC 3264, 8.4); `None` without audio.
pub fn is_hold(body: &str) -> Option<bool> {
    let (audio, _) = sections(body).find(|(_, line)| line.starts_with("m=audio "))?;
    let lines = sections(body).filter(|(media, _)| media.is_none() || *media == audio);
    Some(lines.fold(false, |is_hold, (_, line)| match line {
        "a=sendonly" | "a=inactive" => true,
        "a=sendrecv" | "a=recvonly" => false,
        _ => is_hold,
    }))
}

/// Whether the sender has the call on hold, also by the address 0.0.0.0 (RFC 2543); `None` without audio.
pub fn is_any_hold(body: &str) -> Option<bool> {
    Some(is_hold(body)? || body.lines().any(|line| line == NO_ADDRESS))
}

/// An SDP that is no hold, and under which the phone still gets nothing: its streams go to the discard port (RFC 863) on loopback.
pub fn without_hold(body: &str) -> String {
    let lines = body
        .lines()
        .map(|line| match line.split(' ').collect::<Vec<_>>()[..] {
            ["a=sendonly" | "a=inactive"] => "a=sendrecv\r\n".to_owned(),
            ["c=IN", "IP4", _] => "c=IN IP4 127.0.0.1\r\n".to_owned(),
            ["c=IN", "IP6", _] => "c=IN IP6 ::1\r\n".to_owned(),
            [kind, port, ref rest @ ..] if kind.starts_with("m=") && port != "0" => {
                format!("{kind} 9 {}\r\n", rest.join(" "))
            }
            _ if line.starts_with("a=rtcp:") => String::new(),
            _ => format!("{line}\r\n"),
        });
    lines.collect()
}

/// Whether an answer can be sent on as an offer. One of ICE or DTLS cannot.
pub fn is_valid_offer(answer: &str) -> bool {
    let lines = ["a=ice-ufrag:", "a=fingerprint:"];
    !lines.iter().any(|line| answer.contains(line))
}

/// An answer that accepts the offer's first audio stream at the discard port (RFC 863). `None` if that stream is missing or encrypted.
pub fn discarding_answer(offer: &str, ip: IpAddr) -> Option<String> {
    let (audio, line) = sections(offer).find(|(_, line)| line.starts_with("m=audio "))?;
    if !line.split(' ').nth(2)?.starts_with("RTP/AVP") {
        return None;
    }
    let address = network_address(ip);
    let mut text = format!("v=0\r\no=- 1 1 {address}\r\ns=-\r\nc={address}\r\nt=0 0\r\n");
    for (media, line) in sections(offer) {
        if let Some(description) = line.strip_prefix("m=") {
            let (kind, rest) = description.split_once(' ')?;
            let port = if media == audio { " 9 " } else { " 0 " };
            text.extend(["m=", kind, port, rest.split_once(' ')?.1, "\r\n"]);
        } else if media == audio && FORMAT_ATTRIBUTES.iter().any(|it| line.starts_with(it)) {
            text.extend([line, "\r\n"]);
        }
    }
    Some(text)
}

/// The port of the first audio stream.
pub fn audio_port(body: &str) -> Option<u16> {
    let rest = body
        .lines()
        .find_map(|line| line.strip_prefix("m=audio "))?;
    rest.split(' ').next()?.parse().ok().filter(|it| *it != 0)
}

fn network_address(ip: IpAddr) -> String {
    format!("IN IP{} {ip}", if ip.is_ipv4() { 4 } else { 6 })
}

/// The session version of an SDP.
pub fn version(body: &str) -> Option<u64> {
    let origin = body.lines().find_map(|line| line.strip_prefix("o="))?;
    origin.split(' ').nth(2)?.parse().ok()
}

/// Number of media lines in an SDP.
pub fn media(body: &str) -> usize {
    body.lines().filter(|line| line.starts_with("m=")).count()
}

/// `origin` with its version raised by `count`.
pub fn bump_version(origin: &str, count: u64) -> Option<String> {
    let mut known = origin.splitn(4, ' ');
    let (user, id) = (known.next()?, known.next()?);
    let (last, address) = (known.next()?.parse::<u64>().ok()?, known.next()?);
    let next = last.wrapping_add(count);
    Some(format!("{user} {id} {next} {address}"))
}

/// Rewrites an SDP to continue the session that last had `origin` and `media`: same origin, higher version, no fewer media lines (RFC 3264, 8). `first` is
/// the version that the SDP's sender began with.
pub fn continue_session(
    body: &str,
    origin: &str,
    media: &[Box<str>],
    first: u64,
) -> Option<String> {
    let steps = version(body)?.wrapping_sub(first).wrapping_add(1);
    let next = bump_version(origin, steps)?;
    let lines = body.lines().map(|line| {
        if line.starts_with("o=") {
            format!("o={next}\r\n")
        } else {
            format!("{line}\r\n")
        }
    });
    let missing = media.iter().skip(self::media(body)).filter_map(|media| {
        let (kind, rest) = media.split_once(' ')?;
        Some(format!("m={kind} 0 {rest}\r\n"))
    });
    Some(lines.chain(missing).collect())
}

/// Keeps only the first `media` media sections: an answer has exactly as many as the offer.
pub fn truncate_media(body: &str, media: usize) -> String {
    let mut remaining = media;
    let lines = body.lines().take_while(|line| {
        if line.starts_with("m=") {
            let is_wanted = remaining > 0;
            remaining = remaining.saturating_sub(1);
            return is_wanted;
        }
        true
    });
    lines.flat_map(|line| [line, "\r\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: &str = "v=0\r\no=- 12 5 IN IP4 192.0.2.1\r\ns=-\r\nm=audio 4000 RTP/SAVP 0 8\r\na=crypto:1 AES key\r\nm=video 0 RTP/AVP 99\r\n";
    const NEW: &str =
        "v=0\r\no=- 77 40 IN IP4 192.0.2.2\r\ns=-\r\nm=audio 6000 RTP/AVP 0\r\na=x\r\n";

    #[test]
    fn new_sdp_continues_old_origin_and_version() {
        let (origin, media) = origin_and_media(OLD).unwrap();
        let text = format!("{origin}{media:?}");
        assert!(!text.contains("key"), "{text}");
        let next = continue_session(NEW, &origin, &media, 40).unwrap();
        assert_eq!(
            next,
            "v=0\r\no=- 12 6 IN IP4 192.0.2.1\r\ns=-\r\nm=audio 6000 RTP/AVP 0\r\na=x\r\nm=video 0 RTP/AVP 99\r\n"
        );
        let held = NEW.replace("77 40", "77 41");
        assert_eq!(
            version(&continue_session(&held, &origin, &media, 40).unwrap()),
            Some(7)
        );
        assert_eq!(
            truncate_media(&next, 1),
            NEW.replace("77 40 IN IP4 192.0.2.2", "12 6 IN IP4 192.0.2.1")
        );
    }

    #[test]
    fn a_phone_keeps_its_ten_media_lines_and_the_pbx_gets_back_its_one() {
        let (origin, media) =
            origin_and_media(&(OLD.to_owned() + &"m=video 9 RTP/AVP 99\r\n".repeat(8))).unwrap();
        let offer = continue_session(NEW, &origin, &media, 40).unwrap();
        assert_eq!(offer.matches("m=video 0 ").count(), 9, "{offer}");
        assert_eq!(super::media(&truncate_media(&offer, 1)), 1);
    }

    #[test]
    fn an_offer_gets_the_payload_types_that_the_phone_knows() {
        let old = "m=audio 1 RTP/AVP 96 101\r\na=rtpmap:96 opus/48000/2\r\na=rtpmap:101 telephone-event/48000\r\n";
        let new = "m=audio 2 RTP/AVP 107 8 101 102\r\na=rtpmap:107 OPUS/48000/2\r\na=fmtp:107 x\r\na=rtpmap:8 PCMA/8000\r\n\
                   a=rtpmap:101 telephone-event/8000\r\na=fmtp:101 0-16\r\na=rtpmap:102 telephone-event/48000\r\n";
        let expected = "m=audio 2 RTP/AVP 96 8 101\r\na=rtpmap:96 OPUS/48000/2\r\na=fmtp:96 x\r\na=rtpmap:8 PCMA/8000\r\n\
                        a=rtpmap:101 telephone-event/48000\r\n";
        assert_eq!(renumber(new, &payload_types(old)).unwrap(), expected);
        assert_eq!(renumber(new, &payload_types(new)), None);
    }

    #[test]
    fn non_sdp_body_is_not_rewritten() {
        for body in ["", "o=", "o=a b c d", "hello"] {
            assert_eq!(
                continue_session(body, "- 1 2 IN IP4 a", &[], 1),
                None,
                "{body}"
            );
        }
        assert_eq!(continue_session(NEW, "odd", &[], 1), None);
    }
}
