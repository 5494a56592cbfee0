//! What the text of a call file says of its attempts. Pure. The reference is `pbx/pbx_spool.c`.

use std::time::{Duration, SystemTime};

use super::state::Attempt;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Attempts {
    /// Never [`Attempt::Ringing`], which only Asterisk can tell.
    pub last: Attempt,
    /// When Asterisk retries, if that is before the file's time: it queues a file for the time behind `StartRetry`, whenever the attempt ends.
    pub retry_at: Option<SystemTime>,
    /// Another would follow one that is begun.
    pub has_retry: bool,
    /// What the name of the called channel begins with, in lower case.
    pub channel: String,
}

pub fn attempts(text: &str) -> Attempts {
    let (mut last, mut retry_at, mut channel) = (Attempt::None, None, String::new());
    let (mut failed, mut max_retries) = (0, 0);
    for (name, value) in text.lines().filter_map(|line| line.split_once(':')) {
        let time = value.rsplit_once('(').and_then(|(_, rest)| {
            let seconds = rest.trim_end().strip_suffix(')')?.parse::<u32>().ok()?;
            Some(SystemTime::UNIX_EPOCH + Duration::from_secs(seconds.into()))
        });
        let word = value.split([';', '#']).next().unwrap_or_default().trim();
        match &*name.to_ascii_lowercase() {
            "startretry" => (last, retry_at) = (Attempt::Begun, time),
            "endretry" | "abortretry" => {
                (last, retry_at) = (Attempt::Failed, retry_at.filter(|at| Some(*at) > time));
                failed += 1;
            }
            "maxretries" => max_retries = word.parse().unwrap_or(0),
            "channel" => channel = channel_prefix(word),
            _ => {}
        }
    }
    Attempts {
        last,
        retry_at,
        has_retry: failed < max_retries,
        channel,
    }
}

/// `PJSIP/555@trunk` and `PJSIP/trunk/sip:555@host` both get a channel such as `PJSIP/trunk-0000002a`.
fn channel_prefix(dialled: &str) -> String {
    let dialled = dialled.to_ascii_lowercase();
    let mut parts = dialled.split('/');
    let [technology, target] = [(); 2].map(|()| parts.next().unwrap_or_default());
    match (technology, target.rsplit_once('@')) {
        ("local", None) => format!("local/{target}@default-"),
        ("local", _) | (_, None) => format!("{technology}/{target}-"),
        (_, Some((_, peer))) => format!("{technology}/{peer}-"),
    }
}

/// The text of a copy, in which an attempt that is begun has failed. It is the same each time.
pub fn with_attempt_ended(mut text: Vec<u8>) -> Vec<u8> {
    let found = attempts(&String::from_utf8_lossy(&text));
    if found.last == Attempt::Begun {
        let at = found
            .retry_at
            .and_then(|it| it.duration_since(SystemTime::UNIX_EPOCH).ok());
        text.extend(format!("\nAbortRetry: 0 0 ({})\n", at.unwrap_or_default().as_secs()).bytes());
    }
    text
}

/// Whether the calls of all `begun` files with this `channel` ring: which of them was answered cannot be told. `ringing` names the channels that do.
pub fn all_ring(channel: &str, begun: usize, ringing: &[String]) -> bool {
    let is_called = |name: &&String| name.to_ascii_lowercase().starts_with(channel);
    ringing.iter().filter(is_called).count() >= begun
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_copy_counts_the_attempt_that_is_begun() {
        let begun = "channel: PJSIP/555@Trunk ; the room\nMaxRetries: 1\nStartRetry: 7 1 (130)\n";
        let first = attempts(begun);
        assert!(first.has_retry && all_ring(&first.channel, 1, &["PJSIP/trunk-0000002a".into()]));
        assert!(!all_ring(
            &first.channel,
            2,
            &[
                "PJSIP/trunk-0000002a".into(),
                "PJSIP/trunk2-0000002b".into()
            ]
        ));
        let copy = with_attempt_ended(begun.into());
        assert_eq!(with_attempt_ended(copy.clone()), copy);
        let copy = String::from_utf8(copy).unwrap();
        assert_eq!(
            (attempts(&copy).last, attempts(&copy).retry_at),
            (Attempt::Failed, None)
        );
        assert!(!attempts(&(copy + "StartRetry: 8 2 (190)\n")).has_retry);
        assert_eq!(channel_prefix("Local/100@wake/n"), "local/100@wake-");
    }
}
