//! Mistakes in a YAML file that the parser reports with a wrong line, or in words that name no remedy.

/// A sentence on each, with its line. Ask only about a file that the parser has refused.
pub fn find(text: &str) -> Vec<String> {
    false_spaces(text).chain(repeated_sections(text)).collect()
}

/// For these the parser names only the first line of the file.
fn repeated_sections(text: &str) -> impl Iterator<Item = String> {
    let mut first_lines = std::collections::BTreeMap::new();
    text.lines().zip(1..).filter_map(move |(line, number)| {
        let (name, _) = line.split_once(':')?;
        let is_section = name.starts_with(char::is_alphabetic) && name.chars().all(char::is_alphanumeric);
        let first = *first_lines.entry(name).or_insert(number);
        (is_section && first != number).then(|| {
            format!("line {number}: {name} is on line {first} already: put the fields of both into one section")
        })
    })
}

/// The lines with a character that looks like a space, and is none to YAML.
pub fn false_spaces(text: &str) -> impl Iterator<Item = String> {
    text.lines().zip(1..).filter_map(|(line, number)| {
        let code = line.split('#').next()?;
        let indent = &code[..code.len() - code.trim_start().len()];
        let what = if code.contains(['\u{a0}', '\u{2007}', '\u{202f}']) {
            "a no-break space, as text from a web page may"
        } else if indent.contains('\t') && !code.trim().is_empty() {
            "a tab at its beginning"
        } else {
            return None;
        };
        Some(format!(
            "line {number} has {what}: write ordinary spaces there"
        ))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_section_that_stands_twice_is_named_with_both_lines() {
        let text = "node: a\nfailover:\n  mode: a\nhealth:\n  mode: a\nfailover: {deadtime: 3s}\n";
        let found: Vec<_> = repeated_sections(text).collect();
        assert!(matches!(&found[..], [only] if only.starts_with("line 6: failover is on line 2")));
    }
}
