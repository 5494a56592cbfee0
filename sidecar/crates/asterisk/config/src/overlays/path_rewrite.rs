//! Rewrites paths below `/etc/asterisk`, as in `#include "/etc/asterisk/trunks.conf"`, `cert_file=/etc/asterisk/tls.crt` or
//! `AGI(/etc/asterisk/check.agi)`. That directory holds the image's files; the user's are in the snapshot.
//!
//! An include is made relative, which both Asterisk and `tree.rs` resolve. Any other path is rewritten only if the user supplied that file, or a file
//! in that folder. Line numbers do not change.

use std::collections::BTreeSet;
use std::ops::Bound;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use memchr::memmem::Finder;

use crate::reading::sources::Sources;

const FOLDER: &[u8] = b"/etc/asterisk";
/// Characters that end a path: whitespace, and the delimiters of the dialplan, options and scripts.
pub(crate) const PATH_DELIMITERS: &[u8] = b" \t\r\n\"'`,;:|&()<>=";
/// Characters that begin a variable or pattern, after which only Asterisk knows the name.
const PATTERN_STARTS: &[u8] = b"$*?[{";

/// Rewrites references to the user's files so that they point into `config_dir`.
pub(crate) fn rewrite_paths(sources: &mut Sources, config_dir: &Path) {
    let finder = Finder::new(FOLDER);
    let config_dir = config_dir.as_os_str().as_bytes();
    for text in sources.files.values_mut() {
        if finder.find(text).is_some() && !text.contains(&0) {
            *text = rewritten(text, &finder, &sources.user_files, config_dir);
        }
    }
}

fn rewritten(
    text: &[u8],
    finder: &Finder<'_>,
    user_files: &BTreeSet<String>,
    config_dir: &[u8],
) -> Vec<u8> {
    let mut result = Vec::with_capacity(text.len() + 256);
    let mut copied = 0;
    for at in finder.find_iter(text) {
        let rest = &text[at + FOLDER.len()..];
        let starts_path = at == 0 || is_delimiter(text[at - 1]);
        if at < copied
            || !starts_path
            || !rest
                .first()
                .is_none_or(|&next| next == b'/' || is_delimiter(next))
        {
            continue;
        }
        let name = rest.strip_prefix(b"/").unwrap_or_default();
        if is_include(&text[..at]) && !name.is_empty() {
            result.extend(&text[copied..at]);
            copied = at + FOLDER.len() + 1;
        } else if is_user_file(name, user_files) {
            result.extend(&text[copied..at]);
            result.extend(config_dir);
            copied = at + FOLDER.len();
        }
    }
    result.extend(&text[copied..]);
    result
}

fn is_delimiter(byte: u8) -> bool {
    PATH_DELIMITERS.contains(&byte)
}

/// Whether the path that follows `before` is the argument of an include.
fn is_include(before: &[u8]) -> bool {
    let line = before
        .rsplit(|&byte| byte == b'\n')
        .next()
        .unwrap_or_default();
    let line = line.trim_ascii_start().to_ascii_lowercase();
    let argument = [&b"#include"[..], b"#tryinclude"];
    let argument = argument.iter().find_map(|word| line.strip_prefix(*word));
    argument.is_some_and(|argument| matches!(argument.trim_ascii(), b"" | b"\"" | b"<"))
}

/// Whether the path names something that the user supplied: a file, a file without its extension (as for sounds), or a folder.
fn is_user_file(rest: &[u8], user_files: &BTreeSet<String>) -> bool {
    let length = rest
        .iter()
        .position(|byte| is_delimiter(*byte) || PATTERN_STARTS.contains(byte));
    let name = &rest[..length.unwrap_or(rest.len())];
    let is_open = name.is_empty() || length.is_some_and(|end| PATTERN_STARTS.contains(&rest[end]));
    let Ok(name) = std::str::from_utf8(name) else {
        return false;
    };
    let from_there = user_files.range::<str, _>((Bound::Included(name), Bound::Unbounded));
    let mut same_start = from_there.map_while(|known| known.strip_prefix(name));
    same_start.any(|more| {
        is_open || name.ends_with('/') || more.is_empty() || more.starts_with(['/', '.'])
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(text: &str, expected: &str) {
        let mut sources = Sources {
            files: [("x".to_owned(), text.as_bytes().to_vec())].into(),
            user_files: ["keys/a.pem", "hello.wav", "t.conf"]
                .map(str::to_owned)
                .into(),
            ..Sources::default()
        };
        rewrite_paths(&mut sources, Path::new("/run/c"));
        assert_eq!(
            String::from_utf8_lossy(&sources.files["x"]),
            expected,
            "{text}"
        );
    }

    #[test]
    fn paths_of_the_users_files_are_rewritten_and_other_paths_stay() {
        for (text, expected) in [
            ("a=/etc/asterisk/keys/a.pem", "a=/run/c/keys/a.pem"),
            (
                "a=/etc/asterisk/keys\nb=/etc/asterisk/key",
                "a=/run/c/keys\nb=/etc/asterisk/key",
            ),
            ("Playback(/etc/asterisk/hello)", "Playback(/run/c/hello)"),
            ("a=/etc/asterisk/hell", "a=/etc/asterisk/hell"),
            (
                "x(/etc/asterisk/keys/${NAME}.pem)",
                "x(/run/c/keys/${NAME}.pem)",
            ),
            ("ca_list_path=/etc/asterisk", "ca_list_path=/run/c"),
            ("a=/srv/etc/asterisk/t.conf", "a=/srv/etc/asterisk/t.conf"),
            ("a=/etc/asterisk-old/t.conf", "a=/etc/asterisk-old/t.conf"),
            ("a=/etc/asterisk/image.pem", "a=/etc/asterisk/image.pem"),
        ] {
            check(text, expected);
        }
    }

    #[test]
    fn includes_are_made_relative_whoever_brought_the_file() {
        check("#include /etc/asterisk/no.conf", "#include no.conf");
        check(
            " #TryInclude \"/etc/asterisk/d/*.conf\"",
            " #TryInclude \"d/*.conf\"",
        );
        check("#exec /etc/asterisk/t.conf", "#exec /run/c/t.conf");
    }
}
