//! The arguments and options of dialplan applications, as main/app.c reads them.

/// Characters that Asterisk removes from an argument, or that hide a comma.
const SPECIAL: &str = r#"\,"()[]"#;
/// An assignment has to fit into an AMI line of 1,000 bytes when it is escaped twice, together with a few short ones.
const MAX_ESCAPED_BYTES: usize = 860;

/// Splits at each `delimiter` outside quotes, parentheses and brackets. The parts keep their quotes and backslashes.
pub fn split(data: &str, delimiter: char) -> Vec<&str> {
    let (mut parts, mut start) = (Vec::new(), 0);
    let (mut parentheses, mut brackets) = (0_usize, 0_usize);
    let (mut is_quoted, mut is_escaped) = (false, false);
    for (at, letter) in data.char_indices() {
        match letter {
            _ if std::mem::take(&mut is_escaped) => {}
            '\\' => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            '(' => parentheses += 1,
            ')' => parentheses = parentheses.saturating_sub(1),
            '[' => brackets += 1,
            ']' => brackets = brackets.saturating_sub(1),
            _ if letter == delimiter && parentheses + brackets == 0 && !is_quoted => {
                parts.push(&data[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&data[start..]);
    parts
}

/// A part of [`split`] as the application gets it, unless it is the last argument that the application takes.
pub fn unquote(part: &str) -> String {
    let mut letters = part.chars();
    let unquoted = std::iter::from_fn(|| match letters.find(|letter| *letter != '"')? {
        '\\' => letters.next(),
        letter => Some(letter),
    });
    unquoted.collect()
}

/// The unquoted argument at `index`; empty if there is none.
pub fn argument(data: &str, index: usize) -> String {
    unquote(split(data, ',').get(index).unwrap_or(&""))
}

/// Each letter of an [`argument`] with options, and the text between its parentheses, which keeps its own quotes and backslashes.
pub fn options(mut text: &str) -> impl Iterator<Item = (char, Option<&str>)> {
    std::iter::from_fn(move || {
        let mut letters = text.chars();
        let letter = letters.next()?;
        text = letters.as_str();
        let Some(inner) = text.strip_prefix('(') else {
            return Some((letter, None));
        };
        let (mut depth, mut is_quoted, mut is_escaped) = (1, false, false);
        let end = inner.find(|found| {
            match found {
                _ if std::mem::take(&mut is_escaped) => {}
                '\\' => is_escaped = true,
                '"' if inner.starts_with('"') => is_quoted = !is_quoted,
                '(' if !is_quoted => depth += 1,
                ')' if !is_quoted => depth -= 1,
                _ => {}
            }
            depth == 0
        });
        text = end.map_or("", |end| &inner[end + 1..]);
        Some((letter, Some(&inner[..end.unwrap_or(inner.len())])))
    })
}

/// Makes a text one argument that Asterisk reads back unchanged.
pub fn escape(text: &str) -> String {
    if is_one_argument(text) {
        return text.to_owned();
    }
    let mut escaped = String::with_capacity(text.len());
    for (at, letter) in text.char_indices() {
        if is_special(at, letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

/// The most bytes that [`escape`] makes of a text, also as a part of a longer one.
pub fn max_escaped_bytes(text: &str) -> usize {
    text.len() + count_special(text)
}

/// An item of Originate's header `Variable`, if it [`fits`].
pub fn originate_assignment(name: &str, value: &str) -> String {
    format!("{}={}", escape(name), escape(value))
}

/// An argument of `MSet`, if it [`fits`].
pub fn mset_assignment(name: &str, value: &str) -> String {
    originate_assignment(&escape(name), value)
}

/// Whether an assignment can be given to Asterisk whole.
pub fn fits(name: &str, value: &str) -> bool {
    // Each round of escaping doubles a special character. A name takes three rounds.
    let added = 7 * count_special(name) + 3 * count_special(value);
    name.len() + value.len() + added <= MAX_ESCAPED_BYTES
        && !name.contains('=')
        && name.chars().chain(value.chars()).all(is_sendable)
}

/// Whether a character from an event reaches Asterisk again as it was. The replacement character stands for a byte that was no UTF-8, and the AMI
/// client uses the last code points for such bytes.
pub fn is_sendable(letter: char) -> bool {
    !matches!(
        letter,
        '\0' | '\r' | '\n' | char::REPLACEMENT_CHARACTER | '\u{10ff00}'..
    )
}

/// AMI skips blanks and control characters at the start of a header.
fn is_special(at: usize, letter: char) -> bool {
    SPECIAL.contains(letter) || (at == 0 && letter <= ' ')
}

fn count_special(text: &str) -> usize {
    text.char_indices()
        .filter(|(at, letter)| is_special(*at, *letter))
        .count()
}

/// Such as `r(in.wav)`, which stays as it is: the action `MixMonitor` also reads its options before it unquotes them.
fn is_one_argument(text: &str) -> bool {
    let depth = text
        .char_indices()
        .try_fold(0_usize, |depth, (at, letter)| match letter {
            '(' => Some(depth + 1),
            ')' => depth.checked_sub(1),
            ',' if depth > 0 => Some(depth),
            _ => (!is_special(at, letter)).then_some(depth),
        });
    depth == Some(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn commas_in_quotes_and_parentheses_do_not_split() {
        let parts = split(r#"a\,b,"c,d",tU(e,f(g))L(9:1),"#, ',');
        assert_eq!(parts, [r"a\,b", r#""c,d""#, "tU(e,f(g))L(9:1)", ""]);
        let found: Vec<_> = options(parts[2]).collect();
        assert_eq!(
            found,
            [('t', None), ('U', Some("e,f(g)")), ('L', Some("9:1"))]
        );
    }

    #[test]
    fn an_escaped_text_is_one_argument_and_a_long_one_does_not_fit() {
        assert_eq!(split(&escape(r#"(a,"b\"#), ',').len(), 1);
        assert!(fits("A", &"x".repeat(800)));
        assert!(!fits("A", &",".repeat(300)) && !fits("A", "x\ny"));
    }

    #[test]
    fn a_bracket_closes_no_parenthesis_and_an_escaped_one_ends_no_option() {
        assert_eq!(split("(],a),b", ','), ["(],a)", "b"]);
        let letters = options(r#"U(a\)F)b("c)F")g"#).map(|(letter, _)| letter);
        assert_eq!(letters.collect::<String>(), "Ubg");
    }
}
