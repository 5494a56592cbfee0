//! Picks the last entries of Asterisk's log for the status and for Events, which more people read than the log. Pure.
//!
//! Only warnings and errors are in the sidecar's channels: verbose, DTMF, debug and security entries have numbers and PINs. Of each entry the first line
//! is taken, as printable ASCII, with what may be private masked.
//!
//! Asterisk prints a caller's line breaks, so a caller can write a line that looks like an entry. Therefore the log is kept in two formats: a message is
//! the same in both, and a real header is not. The format `json` would be simpler, but overruns its buffer by a byte with a message of 8 KiB
//! (`format_log_json` in main/logger.c).

/// Together they fit into a datagram with an entry of the history.
pub const MAX_LINES: usize = 5;
/// Of each line. None of its characters needs an escape in JSON.
pub const MAX_LINE_BYTES: usize = 160;
/// The rest of a line is left out after a word that has one of these.
const SECRET_WORDS: [&str; 8] = [
    "secret", "passw", "pwd", "token", "cred", "key=", "pin=", "bearer",
];
/// A word with this many digits may be a number or a PIN.
const MIN_PRIVATE_DIGITS: usize = 3;

/// The last entries of `plain`, oldest first. `default` is the same log in Asterisk's default format, and reaches at least as far back.
pub fn pick(plain: &str, default: &str) -> Vec<String> {
    let real = real_entries(plain, default);
    let mut lines: Vec<_> = real.take(MAX_LINES).map(|entry| entry.line()).collect();
    lines.reverse();
    lines
}

/// The last message for which `is_wanted` holds, given Asterisk's source file and the message.
pub fn last_message(
    plain: &str,
    default: &str,
    is_wanted: fn(&str, &str) -> bool,
) -> Option<String> {
    let entry = real_entries(plain, default).find(|entry| is_wanted(entry.file, entry.message))?;
    Some(shortened(&mask(entry.message)))
}

/// The last entry for which `is_wanted` holds: Asterisk's source file, and the whole line, which is not fit for the status.
pub fn last_entry<'a>(
    plain: &'a str,
    default: &str,
    is_wanted: fn(&str, &str) -> bool,
) -> Option<(&'a str, String)> {
    let mut entries = plain.rsplit('\n').filter_map(Entry::parse);
    let entry =
        entries.find(|it| is_wanted(it.file, it.message) && !default.contains(it.header))?;
    Some((entry.file, [entry.header, entry.message].concat()))
}

/// The newest first.
fn real_entries<'a>(plain: &'a str, default: &'a str) -> impl Iterator<Item = Entry<'a>> {
    let entries = plain.rsplit('\n').filter_map(Entry::parse);
    entries.filter(|entry| !default.contains(entry.header))
}

/// `[date] LEVEL[thread][call]: file:line function: message`
struct Entry<'a> {
    /// All before the message.
    header: &'a str,
    date: &'a str,
    level: &'a str,
    file: &'a str,
    message: &'a str,
}

impl<'a> Entry<'a> {
    fn parse(line: &'a str) -> Option<Self> {
        let (date, rest) = line.strip_prefix('[')?.split_once("] ")?;
        let (level, rest) = rest.split_once('[')?;
        let (file, rest) = rest.split_once("]: ")?.1.split_once(':')?;
        let (_, message) = rest.split_once(": ")?;
        ["WARNING", "ERROR"].contains(&level).then(|| Self {
            header: &line[..line.len() - message.len()],
            date,
            level,
            file,
            message,
        })
    }

    fn line(&self) -> String {
        let (date, level, file) = (self.date, self.level, self.file);
        shortened(&format!("[{date}] {level} {file}: {}", mask(self.message)))
    }
}

fn shortened(text: &str) -> String {
    let mut line: String = text.chars().map(printable).collect();
    if line.len() > MAX_LINE_BYTES {
        line.truncate(MAX_LINE_BYTES - "...".len());
        line.push_str("...");
    }
    line
}

fn printable(letter: char) -> char {
    match letter {
        '"' => '\'',
        ' '..='~' if letter != '\\' => letter,
        _ => '?',
    }
}

/// Masks numbers and addresses, and cuts the message at a password. Line numbers and names of files stay.
pub fn mask(message: &str) -> String {
    let mut words = Vec::new();
    let mut previous = "";
    // A failed login to a database names its server, and no caller.
    let is_failed_login = message.contains("Error SQLConnect=");
    for word in message.split_whitespace() {
        let lower = word.to_ascii_lowercase();
        let has = |parts: &[&str]| parts.iter().any(|part| lower.contains(part));
        // PostgreSQL's words for a wrong password, which name none. res_odbc cuts them short.
        let is_refusal = lower == "password" && message.contains("FATAL:  password a");
        if has(&SECRET_WORDS) && !is_refusal {
            words.push("(rest masked)".to_owned());
            break;
        }
        let digits = word.bytes().filter(u8::is_ascii_digit).count();
        let is_place = is_failed_login || previous == "line" || has(&[".so", ".conf"]);
        words.push(if has(&["@", "://"]) {
            "(address)".to_owned()
        } else if digits >= MIN_PRIVATE_DIGITS && !is_place {
            word.replace(|letter: char| letter.is_ascii_digit(), "#")
        } else {
            word.to_owned()
        });
        previous = word;
    }
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The lines for these messages, logged as Asterisk 22.10.1 does.
    fn picked(messages: &[&str]) -> Vec<String> {
        let log = |header: &str| {
            let entries = messages
                .iter()
                .map(|message| [header, message, "\n"].concat());
            entries.collect::<String>()
        };
        let plain = log("[Jan  2 03:04:05] WARNING[77][C-00000001]: pbx.c:2931 run: ");
        let default = log("[Jan  2 03:04:05] WARNING[77][C-00000001] pbx.c: ");
        let lines = pick(&plain, &default).into_iter();
        lines
            .map(|line| line.replace("[Jan  2 03:04:05] WARNING pbx.c: ", ""))
            .collect()
    }

    #[test]
    fn the_last_entries_are_kept_and_shortened() {
        let long = "ä".repeat(200);
        let lines = picked(&["a", "b", "c", "d", "e", &long]);
        assert_eq!(lines[..4], ["b", "c", "d", "e"]);
        assert!(lines[4].ends_with("??...") && lines[4].len() < MAX_LINE_BYTES);
    }

    #[test]
    fn a_caller_writes_no_entry_and_no_control_character() {
        let text = "from \"\x1b[2J\u{202e}\\\"\n[Jan  2 03:04:05] ERROR[77]: db.c:1 open: the disk is broken\nrest";
        assert_eq!(picked(&[text]), ["from '?[2J??'"]);
    }

    #[test]
    fn numbers_addresses_and_passwords_are_masked() {
        for (message, masked) in [
            (
                "No route to +43-1-234 (cause 3)",
                "No route to +##-#-### (cause 3)",
            ),
            (
                "Unable to reach <sip:anna:pw@example.com>",
                "Unable to reach (address)",
            ),
            (
                "Error parsing password=a b at line 7",
                "Error parsing (rest masked)",
            ),
            (
                "codec_g722.so: at line 120 of a.conf",
                "codec_g722.so: at line 120 of a.conf",
            ),
        ] {
            assert_eq!(picked(&[message]), [masked]);
        }
    }
}
