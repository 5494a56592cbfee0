//! The lines of the two files among Asterisk's that other programs read, and how a placeholder's value is written there. Pure.
//!
//! The references are `get_next_cmd` in msmtp's conf.c, and `getDSNinfo` in psqlODBC's `dlg_specific.c`.

use crate::reading::parser::{Line, Statement};

const MSMTP: &str = "msmtprc";
pub(crate) const NAMES: [&str; 2] = [MSMTP, "odbc.ini"];

/// Both have a setting on each line, and only whole lines as comments.
pub(crate) fn parse(name: &str, text: &[u8]) -> Vec<Line> {
    let mut end = 0;
    let line = |raw: &[u8]| {
        end += raw.len();
        let whole = String::from_utf8_lossy(raw);
        let code = Some(whole.trim()).filter(|it| !it.starts_with(['#', ';']));
        let parts = code.and_then(|code| match name {
            MSMTP => code.split_once(char::is_whitespace),
            _ => code.split_once('='),
        });
        Line {
            bytes: end - raw.len()..end,
            depth_before: 0,
            depth_after: 0,
            statement: parts.map_or(Statement::Empty, |(option, value)| Statement::Variable {
                name: option.trim().into(),
                value: if name == MSMTP {
                    value.trim().trim_matches('"')
                } else {
                    value.trim()
                }
                .into(),
                is_appended: false,
            }),
        }
    };
    text.split_inclusive(|byte| *byte == b'\n')
        .map(line)
        .collect()
}

/// `value` as it is written into `line` of the file `name`, which has `text`.
pub(crate) fn as_text(name: &str, text: &[u8], line: &Line, value: &str) -> String {
    let is_password = matches!(&line.statement, Statement::Variable { name, .. } if name.eq_ignore_ascii_case("password"));
    let is_quoted = text[line.bytes.clone()].trim_ascii_end().ends_with(b"\"");
    match name {
        // msmtp takes one pair of quotes away.
        MSMTP if value.starts_with('"') && !is_quoted => format!("\"{value}\""),
        // That driver reads its password as a part of a URL.
        _ if name != MSMTP && is_password && is_for_postgresql(text, line.bytes.start) => {
            value.replace('%', "%25").replace('+', "%2B")
        }
        _ => value.to_owned(),
    }
}

/// Whether the section around the byte `at` names PostgreSQL's driver.
fn is_for_postgresql(text: &[u8], at: usize) -> bool {
    let [before, after] =
        [&text[..at], &text[at..]].map(|it| String::from_utf8_lossy(it).to_ascii_lowercase());
    let is_inside = |line: &&str| !line.trim_start().starts_with('[');
    let mut lines =
        (before.lines().rev().take_while(is_inside)).chain(after.lines().take_while(is_inside));
    lines.any(|line| {
        line.trim_start().starts_with("driver")
            && (line.contains("postgres") || line.contains("psql"))
    })
}

#[cfg(test)]
mod tests {
    use pbx_crds::node_values::Values;

    use crate::overlays::placeholders;
    use crate::reading::sources::Sources;

    fn replaced(name: &str, text: &str, value: &str) -> String {
        let files = [
            (name.to_owned(), text.into()),
            ("SECRET".to_owned(), value.into()),
        ];
        let mut sources = Sources {
            user_files: files.iter().map(|(name, _)| name.clone()).collect(),
            files: files.into(),
            ..Sources::default()
        };
        let failures = placeholders::replace(&mut sources, &Values::new()).failures;
        assert_eq!(failures.len(), 0, "{failures:?}");
        String::from_utf8(sources.files[name].clone()).unwrap()
    }

    #[test]
    fn msmtp_reads_a_value_as_it_is() {
        let text = "# $(PBXHA_OTHER)\npassword $(PBXHA_SECRET)\r\npassword \"$(PBXHA_SECRET)\"\n";
        let expected =
            |first, second| format!("# $(PBXHA_OTHER)\npassword {first}\r\npassword {second}\n");
        assert_eq!(
            replaced("msmtprc", text, "a;b #c"),
            expected("a;b #c", "\"a;b #c\"")
        );
        assert_eq!(
            replaced("msmtprc", text, "\"a\""),
            expected("\"\"a\"\"", "\"\"a\"\"")
        );
    }

    #[test]
    fn only_the_driver_of_postgresql_gets_an_encoded_password() {
        let text = |first, second| {
            format!(
                "[a]\nPassword = {first}\nDriver = PostgreSQL Unicode\n[b]\nDriver=MariaDB\nPassword={second}\n"
            )
        };
        let written = replaced(
            "odbc.ini",
            &text("$(PBXHA_SECRET)", "$(PBXHA_SECRET)"),
            "a+b%;",
        );
        assert_eq!(written, text("a%2Bb%25;", "a+b%;"));
    }
}
