//! Origin, version and media lines of an SDP (RFC 8866). Keys of encrypted media are in other lines, which are forwarded and never stored.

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
