//! The arguments and options of dialplan applications, as main/app.c reads them.

/// Characters that Asterisk removes from an argument, or that hide a comma.
const SPECIAL: &str = r#"\,"()[]"#;
/// An assignment has to fit into an AMI line of 1,000 bytes when it is escaped twice, together with a few short ones.
const MAX_ESCAPED_BYTES: usize = 860;

/// Splits at each `delimiter` outside quotes, parentheses and brackets. The parts keep their quotes and backslashes.
pub fn split(data: &str, delimiter: char) -> Vec<&str> {
    let (mut parts, mut start) = (Vec::new(), 0);
    let (mut depth, mut is_quoted, mut is_escaped) = (0_usize, false, false);
    for (at, letter) in data.char_indices() {
        match letter {
            _ if std::mem::take(&mut is_escaped) => {}
            '\\' => is_escaped = true,
            '"' => is_quoted = !is_quoted,
            '(' | '[' => depth += 1,
            ')' | ']' => depth = depth.saturating_sub(1),
            _ if letter == delimiter && depth == 0 && !is_quoted => {
                parts.push(&data[start..at]);
                start = at + 1;
            }
            _ => {}
        }
    }
    parts.push(&data[start..]);
    parts
}

/// Each letter of an option string, with the text between its parentheses.
pub fn options(mut text: &str) -> impl Iterator<Item = (char, Option<&str>)> {
    std::iter::from_fn(move || {
        let mut letters = text.chars();
        let letter = letters.next()?;
        text = letters.as_str();
        let Some(inner) = text.strip_prefix('(') else {
            return Some((letter, None));
        };
        let mut depth = 1;
        let end = inner.find(|found| {
            depth += i32::from(found == '(') - i32::from(found == ')');
            depth == 0
        });
        text = end.map_or("", |end| &inner[end + 1..]);
        Some((letter, Some(&inner[..end.unwrap_or(inner.len())])))
    })
}

/// Makes a text one argument that Asterisk reads back unchanged.
pub fn escape(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for letter in text.chars() {
        if SPECIAL.contains(letter) {
            escaped.push('\\');
        }
        escaped.push(letter);
    }
    escaped
}

/// Whether an assignment can be given to Asterisk whole. Asterisk reports a byte that is no UTF-8 as the replacement character.
pub fn fits(name: &str, value: &str) -> bool {
    let letters = || name.chars().chain(value.chars());
    let special = letters().filter(|letter| SPECIAL.contains(*letter)).count();
    name.len() + value.len() + 3 * special <= MAX_ESCAPED_BYTES
        && !letters()
            .any(|letter| matches!(letter, '\0' | '\r' | '\n' | char::REPLACEMENT_CHARACTER))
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
}
