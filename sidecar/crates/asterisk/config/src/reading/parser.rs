//! Parses one file in Asterisk's configuration dialect into lines, each with its statement and byte range.
//!
//! It follows `config_text_file_load` and `process_text_line` of Asterisk 22's main/config.c:
//! nested comments `;-- --;`, escaped semicolons, over-long lines skipped, options of a header only
//! directly after `]`. The dialect has no continuation of lines: a backslash at the end of a line
//! is part of the value. Files are never rendered from what is parsed: the bytes of a line stay as
//! they are, or the whole line is blanked. `tree.rs` resolves includes and inheritance.

use std::borrow::Cow;
use std::collections::HashSet;
use std::ops::Range;
use std::sync::Arc;

use pbx_syntax::raw_text;

/// Asterisk's buffer is 8192 bytes, and a line that does not fit with its end is skipped.
const LINE_LIMIT_BYTES: usize = 8191;
/// Asterisk's own limit of nested comments.
const NESTED_COMMENTS_LIMIT: i32 = 128;

/// Stands before what the sidecar adds to a file.
pub(crate) const ADDITIONS: &str = "\n; Added by pbx-ha:\n";

/// An interned name or value. Large configurations repeat a few strings many times, and inheritance copies them into every section.
pub(crate) type Text = Arc<str>;

/// A line's meaning, without its comments.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Statement {
    /// Nothing: empty, a comment, or something that Asterisk ignores.
    Empty,
    /// `[name](options)`.
    Header(Box<Header>),
    /// Something for which Asterisk refuses the file.
    Invalid(&'static str),
    /// `name = value`, `name => value` or `name += value`.
    Variable {
        /// Left of the sign, as written.
        name: Text,
        /// The value, trimmed. With `+=`, leading whitespace is kept.
        value: Text,
        /// `+=`: the value is appended to the variable's current value.
        is_appended: bool,
    },
    /// `#include` or `#tryinclude`.
    Include {
        /// The file or pattern, without its quotes.
        name: String,
        /// Whether its absence is no error.
        optional: bool,
    },
    /// `#exec`: what it prints cannot be known here.
    Exec {
        /// The command.
        command: String,
    },
}

/// A section header.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Header {
    /// Between the brackets.
    pub(crate) name: String,
    /// `(!)`: only there to be inherited from.
    pub(crate) is_template: bool,
    /// `(+filter)`: adds to a section that exists.
    pub(crate) addition: Option<String>,
    /// The sections that it inherits from.
    pub(crate) bases: Vec<String>,
}

/// One physical line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Line {
    /// Its bytes in the file, with the line end.
    pub(crate) bytes: Range<usize>,
    /// Nesting depth of `;--` comments at the start of the line.
    pub(crate) depth_before: i32,
    /// Nesting depth of `;--` comments at the end of the line.
    pub(crate) depth_after: i32,
    pub(crate) statement: Statement,
}

/// All lines of a file, in order and without gaps.
pub(crate) fn parse(text: &[u8]) -> Vec<Line> {
    // A vector that grows by doubling would take up to twice the room.
    let mut all = Vec::with_capacity(text.split(|&byte| byte == b'\n').count());
    all.extend(lines(text));
    all
}

/// The same, one by one.
pub(crate) fn lines(text: &[u8]) -> impl Iterator<Item = Line> {
    let mut depth = 0;
    let mut start = 0;
    let mut interned = HashSet::new();
    text.split_inclusive(|&byte| byte == b'\n').map(move |raw| {
        let bytes = start..start + raw.len();
        start = bytes.end;
        let depth_before = depth;
        let is_cut = raw.len() == LINE_LIMIT_BYTES && !raw.ends_with(b"\n");
        let code = if is_cut || raw.len() > LINE_LIMIT_BYTES {
            None
        } else {
            without_comments(raw, &mut depth)
        };
        let mut statement = code.map_or(Statement::Empty, |code| parse_statement(&code));
        if let Statement::Variable { name, value, .. } = &mut statement {
            intern(name, &mut interned);
            intern(value, &mut interned);
        }
        Line {
            bytes,
            depth_before,
            depth_after: depth,
            statement,
        }
    })
}

/// The lines of `text` that are no comment and that Asterisk skips with a warning, each with its number and the remedy.
pub(crate) fn skipped_lines(text: &[u8], lines: &[Line]) -> Vec<(usize, &'static str)> {
    let why = |line: &Line| {
        let raw = &text[line.bytes.clone()];
        if raw.len() > LINE_LIMIT_BYTES {
            return Some("Asterisk skips a line of more than 8190 bytes: split it");
        }
        let mut depth = line.depth_before;
        let code = without_comments(raw, &mut depth)?;
        match strip(&raw_text::decode(&code)).as_bytes().first()? {
            b'#' => Some(
                "this is no #include, #tryinclude or #exec with its argument: begin a comment with ;",
            ),
            _ => Some(
                "this is neither [section] nor name = value: add what is missing, or begin a comment with ;",
            ),
        }
    };
    let empty = (1..)
        .zip(lines)
        .filter(|(_, line)| line.statement == Statement::Empty);
    let mut skipped: Vec<_> = empty
        .filter_map(|(number, line)| Some((number, why(line)?)))
        .collect();
    if lines.last().is_some_and(|line| line.depth_after > 0) {
        let opened = lines
            .iter()
            .rposition(|line| line.depth_before == 0)
            .unwrap_or_default();
        skipped.push((
            opened + 1,
            "the comment that ;-- opens here hides the rest of the file: end it with --;",
        ));
    }
    skipped
}

/// Whether Asterisk reads the byte at `at` of `line`, whose bytes are `raw`. That byte must not be part of a comment's marker.
pub(crate) fn is_code(line: &Line, raw: &[u8], at: usize) -> bool {
    let code_length = |end: usize| {
        let mut depth = line.depth_before;
        without_comments(&raw[..end], &mut depth).map_or(0, |code| code.len())
    };
    raw.len() <= LINE_LIMIT_BYTES && code_length(at + 1) > code_length(at)
}

fn intern(word: &mut Text, interned: &mut HashSet<Text>) {
    if let Some(known) = interned.get(word) {
        word.clone_from(known);
    } else {
        interned.insert(word.clone());
    }
}

/// The replacement for a removed line: the comment markers that it opened or closed, and its line end, so that line numbers do not change.
pub(crate) fn blanked(line: &Line, text: &[u8]) -> Vec<u8> {
    let mut blank = comment_marks(line.depth_before, line.depth_after);
    if text[line.bytes.clone()].ends_with(b"\n") {
        blank.push(b'\n');
    }
    blank
}

/// Adds statements at the end of a file, outside of any comment that was left open there. Nothing
/// to add leaves it as it is.
pub(crate) fn append(text: &mut Vec<u8>, lines: &[Line], addition: &str) {
    if addition.is_empty() {
        return;
    }
    if !text.is_empty() && !text.ends_with(b"\n") {
        text.push(b'\n');
    }
    text.extend(comment_marks(
        lines.last().map_or(0, |line| line.depth_after),
        0,
    ));
    text.extend(ADDITIONS.as_bytes());
    text.extend(raw_text::encode(addition).iter());
}

/// The markers that change the comment depth from `from` to `to`. A negative depth is inside a comment too.
fn comment_marks(from: i32, to: i32) -> Vec<u8> {
    let times = usize::try_from(from.abs_diff(to)).expect("a depth is far below this");
    if from > to {
        b"--; ".repeat(times)
    } else {
        b";-- ".repeat(times)
    }
}

/// The code of a line, or nothing if it lies wholly inside a comment. `depth` is carried from line
/// to line; it can go below zero, as it does in Asterisk.
fn without_comments<'a>(line: &'a [u8], depth: &mut i32) -> Option<Cow<'a, [u8]>> {
    let at = |index: usize| line.get(index).copied().unwrap_or(0);
    if *depth == 0 && memchr::memchr(b';', line).is_none() {
        return Some(line.into());
    }
    let mut code = (*depth == 0).then(Vec::new);
    let mut copying = *depth == 0;
    // A marker cannot overlap bytes that were already consumed.
    let mut consumed = 0;
    let mut index = 0;
    while index < line.len() {
        let byte = line[index];
        if byte != b';' {
            push(&mut code, copying, byte);
        } else if index > consumed && at(index - 1) == b'\\' {
            if copying && let Some(code) = code.as_mut() {
                code.pop();
            }
            push(&mut code, copying, byte);
            consumed = index + 1;
        } else if at(index + 1) == b'-' && at(index + 2) == b'-' && at(index + 3) != b'-' {
            *depth = (*depth + 1).min(NESTED_COMMENTS_LIMIT);
            copying = false;
            index += 2;
            consumed = index + 1;
        } else if index >= consumed + 2 && at(index - 1) == b'-' && at(index - 2) == b'-' {
            *depth -= 1;
            consumed = index + 1;
            if *depth == 0 {
                code.get_or_insert_default();
                copying = true;
            } else {
                push(&mut code, copying, byte);
            }
        } else if *depth == 0 {
            break;
        } else {
            push(&mut code, copying, byte);
            consumed = index + 1;
        }
        index += 1;
    }
    code.map(Cow::Owned)
}

fn push(code: &mut Option<Vec<u8>>, copying: bool, byte: u8) {
    if copying && let Some(code) = code.as_mut() {
        code.push(byte);
    }
}

fn parse_statement(code: &[u8]) -> Statement {
    let code = raw_text::decode(code);
    let code = strip(&code);
    match code.as_bytes().first() {
        None => Statement::Empty,
        Some(b'[') => {
            let header = parse_header(code).map(|header| Statement::Header(header.into()));
            header.unwrap_or(Statement::Invalid("a bracket is not closed (close it)"))
        }
        Some(b'#') => parse_directive(&code[1..]),
        Some(_) => parse_variable(code),
    }
}

/// A name or value as it is written, so that no comment begins in it.
pub(crate) fn escaped(name: &str) -> String {
    name.replace(';', "\\;")
}

fn parse_header(code: &str) -> Option<Header> {
    let (name, rest) = code[1..].split_once(']')?;
    let mut header = Header {
        name: name.to_owned(),
        ..Header::default()
    };
    // Asterisk looks for options directly after the bracket, not after a blank.
    let Some(options) = rest.strip_prefix('(') else {
        return Some(header);
    };
    for option in options.split_once(')')?.0.split(',') {
        match option.strip_prefix('+') {
            _ if option == "!" => header.is_template = true,
            Some(filter) => header.addition = Some(filter.to_owned()),
            None => header.bases.push(option.to_owned()),
        }
    }
    Some(header)
}

fn parse_directive(code: &str) -> Statement {
    let (word, argument) = code
        .split_once(|char: char| char <= ' ')
        .unwrap_or((code, ""));
    let argument = unquoted(strip(argument)).to_owned();
    match word.to_ascii_lowercase().as_str() {
        _ if argument.is_empty() => Statement::Empty,
        "include" => Statement::Include {
            name: argument,
            optional: false,
        },
        "tryinclude" => Statement::Include {
            name: argument,
            optional: true,
        },
        "exec" => Statement::Exec { command: argument },
        _ => Statement::Empty,
    }
}

fn unquoted(argument: &str) -> &str {
    for (open, close) in [('"', '"'), ('<', '>')] {
        if let Some(inner) = argument
            .strip_prefix(open)
            .and_then(|rest| rest.strip_suffix(close))
        {
            return inner;
        }
    }
    argument
}

fn parse_variable(code: &str) -> Statement {
    // An escaped first character is part of the name, whatever it is.
    let (code, escaped) = match code.strip_prefix('\\') {
        None => (code, 0),
        Some(rest) if rest.starts_with(|first: char| first > ' ' && first.is_ascii()) => (rest, 1),
        Some(_) => {
            return Statement::Invalid(
                "a backslash stands before nothing that it could escape (remove it)",
            );
        }
    };
    let Some(sign) = code[escaped..].find('=') else {
        return Statement::Empty;
    };
    let (name, value) = (&code[..escaped + sign], &code[escaped + sign + 1..]);
    let (name, value, is_appended) = match name.strip_suffix('+') {
        Some(name) => (name, value, true),
        None => (name, strip(value.strip_prefix('>').unwrap_or(value)), false),
    };
    match strip(name) {
        "" => Statement::Empty,
        name => Statement::Variable {
            name: name.into(),
            value: value.into(),
            is_appended,
        },
    }
}

/// Asterisk's notion of yes.
pub(crate) fn is_true(value: &str) -> bool {
    ["yes", "true", "y", "t", "1", "on"]
        .iter()
        .any(|yes| value.eq_ignore_ascii_case(yes))
}

/// As Asterisk strips: every control character counts as a blank.
pub(crate) fn strip(text: &str) -> &str {
    text.trim_matches(|char: char| char <= ' ')
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn variable(name: &str, value: &str) -> Statement {
        Statement::Variable {
            name: name.into(),
            value: value.into(),
            is_appended: false,
        }
    }

    fn header(name: &str) -> Header {
        Header {
            name: name.into(),
            ..Header::default()
        }
    }

    fn unclosed() -> Statement {
        Statement::Invalid("a bracket is not closed (close it)")
    }

    fn check(text: &str, expected: &[Statement]) {
        let statements: Vec<_> = parse(text.as_bytes())
            .into_iter()
            .map(|line| line.statement)
            .filter(|statement| *statement != Statement::Empty)
            .collect();
        assert_eq!(statements, expected, "{text:?}");
    }

    #[test]
    fn statements_are_read_as_asterisk_reads_them() {
        check("type=registration\n", &[variable("type", "registration")]);
        check(
            "  exten => 100,1,Answer()  \r\n",
            &[variable("exten", "100,1,Answer()")],
        );
        let appended = Statement::Variable {
            name: "allow".into(),
            value: " ,ulaw".into(),
            is_appended: true,
        };
        check("allow += ,ulaw", &[appended]);
        check("no sign here\n=nameless\n#\n#include\n#unknown x\n", &[]);
        check("[unclosed\n[a](unclosed\n", &[unclosed(), unclosed()]);
        check("\\=x=1", &[variable("=x", "1")]);
        check(
            "\\ x=1",
            &[Statement::Invalid(
                "a backslash stands before nothing that it could escape (remove it)",
            )],
        );
        check("same => n,Set(X=1)", &[variable("same", "n,Set(X=1)")]);
    }

    #[test]
    fn headers_carry_templates_additions_and_bases() {
        check(
            "[t](!)",
            &[Statement::Header(Box::new(Header {
                is_template: true,
                ..header("t")
            }))],
        );
        check(
            "[a](t,u)",
            &[Statement::Header(Box::new(Header {
                bases: vec!["t".into(), "u".into()],
                ..header("a")
            }))],
        );
        check(
            "[a](+)",
            &[Statement::Header(Box::new(Header {
                addition: Some(String::new()),
                ..header("a")
            }))],
        );
        let filtered = Header {
            addition: Some("type=auth".into()),
            ..header("a")
        };
        check("[a](+type=auth)", &[Statement::Header(filtered.into())]);
        check("[a] (t)", &[Statement::Header(header("a").into())]);
    }

    #[test]
    fn directives_lose_their_quotes() {
        let include = |name: &str, optional| Statement::Include {
            name: name.into(),
            optional,
        };
        check("#include \"a b.conf\"\n", &[include("a b.conf", false)]);
        check("#INCLUDE <a.conf> ; why\n", &[include("a.conf", false)]);
        check("#tryinclude\ta.conf\n", &[include("a.conf", true)]);
        check(
            "#exec /bin/x -y\n",
            &[Statement::Exec {
                command: "/bin/x -y".into(),
            }],
        );
    }

    #[test]
    fn comments_hide_what_asterisk_does_not_see() {
        check("a=1 ; b\n;c=2\n", &[variable("a", "1")]);
        check("a=1\\;2 ; b\n", &[variable("a", "1;2")]);
        check(";-- a=1\nb=2\n--; c=3\n", &[variable("c", "3")]);
        check("a=1;-- hidden --;2\n", &[variable("a", "12")]);
        check(
            ";-- one\n;-- two --;\na=1\n--;\nb=2\n",
            &[variable("b", "2")],
        );
        check(
            ";---- a ruler, no comment block\na=1\n",
            &[variable("a", "1")],
        );
        check(
            "; a line comment ;-- opens nothing\na=1\n",
            &[variable("a", "1")],
        );
    }

    #[test]
    fn overlong_lines_are_skipped() {
        let long = format!("a={}\nb=1\n", "x".repeat(LINE_LIMIT_BYTES));
        check(&long, &[variable("b", "1")]);
    }

    #[test]
    fn a_blanked_line_keeps_the_comments_it_opened_and_closed() {
        let text = b"a=1 ;-- from here\nhidden\n--; b=2\nc=3\n";
        let lines = parse(text);
        let without: Vec<u8> = [
            blanked(&lines[0], text),
            text[lines[1].bytes.clone()].to_vec(),
            blanked(&lines[2], text),
            text[lines[3].bytes.clone()].to_vec(),
        ]
        .concat();
        check(
            std::str::from_utf8(&without).unwrap(),
            &[variable("c", "3")],
        );
        assert_eq!(parse(&without).len(), lines.len());
    }

    proptest! {
        #[test]
        fn any_bytes_are_covered_line_by_line(text in proptest::collection::vec(any::<u8>(), 0..400)) {
            let covered: Vec<u8> = parse(&text).iter().flat_map(|line| text[line.bytes.clone()].to_vec()).collect();
            prop_assert_eq!(covered, text);
        }

        #[test]
        fn marks_in_any_order_never_panic(text in "[;\\\\\\-\\[\\]()+!=#>a\n ]{0,200}") {
            let lines = parse(text.as_bytes());
            for line in &lines {
                blanked(line, text.as_bytes());
            }
        }
    }
}
