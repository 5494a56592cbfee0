//! Takes secrets out of what goes into a report. Pure.
//!
//! Three means, since each alone would miss some: fields that may hold a secret are emptied; values that are known to be secrets are replaced wherever
//! they appear; and text that looks like a URL or a password is masked. Of Asterisk's log only notices, warnings and errors stay.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::LazyLock;

use jiff::Timestamp;
use pbx_syntax::last_log_lines;
use regex::Regex;
use serde_json::Value;

use crate::verbs::logs::line::{GUARD, Line};

const MASK: &str = "***";
/// The fields of the resource, a pod or the sidecar's file that hold the user's free text: environment, headers, hooks, sensors, storage drivers.
const PRIVATE_FIELDS: [&str; 9] = [
    "args",
    "check",
    "command",
    "options",
    "repository",
    "take",
    "url",
    "value",
    "volumeAttributes",
];
/// A setting whose name has one of these holds a secret.
const SECRET_NAME: &str = r"(?i-u:secret|passw|pass\b|pwd|token|cred|pin\b|key\b)";
/// A shorter value would mask words and numbers everywhere.
const MIN_SECRET_BYTES: usize = 4;
/// From this length on a secret is masked also inside a word.
const UNIQUE_BYTES: usize = 8;

/// The known secrets, and the patterns.
pub struct Redactor {
    secrets: BTreeSet<String>,
    /// In each, what follows the group is private.
    private_texts: [Regex; 5],
    secret_setting: Regex,
}

impl Redactor {
    pub fn new() -> Self {
        let private = [
            // First, since a URL's path may be the secret, and the next would leave it.
            r#"(://)[^\s"'>]+"#,
            r#"()[^\s:@"']+:[^\s@"']+@"#,
            &format!(r#"({SECRET_NAME}\w*"?\s*=>?).*"#),
            r"((?i-u:bearer|basic) )\S+",
            // What a hook has printed, and the command of an `#exec`.
            r"(the command ended with \S+ |takes in what )(?s:.*)",
        ];
        // A setting; a mailbox, or a room of MeetMe, with its PIN; the PIN of an application.
        let setting = format!(
            r#"(?m)^\s*(?:- )?"?[\w/]*{SECRET_NAME}\w*"?\s*(?:=>?|:)\s*((?:\\;|[^;\r\n])+)|^\s*(?:conf\s*=>?\s*\w+,|\d\w*\s*=>?)\s*-?([\d*#]+)|(?i-u:authenticate|disa)\((\d+)"#
        );
        let compiled = |pattern: &str| Regex::new(pattern).expect("the pattern is valid");
        Self {
            secrets: BTreeSet::new(),
            private_texts: private.map(compiled),
            secret_setting: compiled(&setting),
        }
    }

    fn learn(&mut self, secret: &str) {
        let secret = secret.trim().trim_matches(['"', '\'']);
        if secret.len() >= MIN_SECRET_BYTES {
            self.secrets.insert(secret.to_owned());
        }
    }

    /// Learns the passwords and PINs of one of Asterisk's files or of a list of users; or a file that is one line, as a token or a placeholder's value is.
    pub fn learn_file(&mut self, bytes: &[u8]) {
        let text = String::from_utf8_lossy(bytes);
        let values = self
            .secret_setting
            .captures_iter(&text)
            .filter_map(|found| found.iter().skip(1).flatten().next());
        let values: Vec<String> = values
            .map(|value| value.as_str().replace("\\;", ";"))
            .collect();
        // Switches have such names too.
        for value in values
            .iter()
            .filter(|value| !["true", "false"].contains(&value.trim()))
        {
            self.learn(value);
        }
        if text.trim().lines().count() == 1 && !text.contains(" = ") {
            self.learn(&text);
        }
    }

    /// Learns the values of the private fields of the resource's spec, or of the sidecar's file.
    pub fn learn_settings(&mut self, settings: &Value) {
        self.learn_fields(settings, false);
    }

    fn learn_fields(&mut self, value: &Value, is_private: bool) {
        match value {
            Value::String(text) if is_private => self.learn(text),
            Value::Array(items) => items
                .iter()
                .for_each(|item| self.learn_fields(item, is_private)),
            Value::Object(fields) => {
                for (name, field) in fields {
                    // A program's name is no secret, and may be a usual word.
                    let arguments = field
                        .as_array()
                        .filter(|_| ["command", "check", "take"].contains(&&**name))
                        .and_then(|words| words.get(1..));
                    for part in arguments.unwrap_or(std::slice::from_ref(field)) {
                        self.learn_fields(part, is_private || PRIVATE_FIELDS.contains(&&**name));
                    }
                }
            }
            _ => {}
        }
    }

    pub fn text(&self, text: &str) -> String {
        let mut text = text.to_owned();
        // The longest first, since one may contain another.
        let mut found: Vec<&String> = self
            .secrets
            .iter()
            .filter(|secret| text.contains(*secret))
            .collect();
        found.sort_by_key(|secret| std::cmp::Reverse(secret.len()));
        for secret in found {
            text = without(&text, secret);
        }
        for private in &self.private_texts {
            text = private
                .replace_all(&text, format!("${{1}}{MASK}"))
                .into_owned();
        }
        text
    }

    /// An object of Kubernetes, a status, or the sidecar's file.
    pub fn value(&self, value: &mut Value) {
        match value {
            Value::String(text) if text.parse::<Timestamp>().is_err() => *text = self.text(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.value(item)),
            Value::Object(fields) => {
                fields.remove("managedFields");
                for (name, field) in fields {
                    match field {
                        Value::Object(annotations) if name == "annotations" => {
                            annotations.retain(|name, _| name.starts_with("pbxha.dev/"));
                            self.value(field);
                        }
                        _ if PRIVATE_FIELDS.contains(&&**name) => *field = MASK.into(),
                        _ => self.value(field),
                    }
                }
            }
            _ => {}
        }
    }

    /// None for Asterisk's verbose, DTMF, debug and security lines, which have the dialplan's arguments and the digits that callers press.
    pub fn line(&self, mut line: Line) -> Option<Line> {
        line.message = self.text(&line.message);
        if line.source == "asterisk" && !line.message.starts_with(GUARD) {
            line.level
                .as_deref()
                .filter(|level| ["ERROR", "WARNING", "NOTICE"].contains(level))?;
            // The place in Asterisk's source has digits too.
            let (place, said) = line.message.split_once(": ").unwrap_or(("", &line.message));
            line.message = format!("{place}: {}", last_log_lines::mask(said));
        }
        for field in line.fields.values_mut() {
            self.value(field);
        }
        Some(line)
    }
}

/// Whether this file of Asterisk may hold a password, a PIN or a key. A comment counts if it looks like a setting.
pub fn has_secret(path: &str, file: &[u8]) -> bool {
    static HARMLESS: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"(?m)^[ \t]*(?:;[^=@\n]*|[\w/]+[ \t]*=>?[ \t]*\$\(PBXHA_\w+\)\s*)$|^[ \t]*;+")
            .expect("the pattern is valid")
    });
    static MISSPELT: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"(?mi-u)^[ \t]*(?:pas|secr)|[_\s]pw\s*=").expect("the pattern is valid")
    });
    static PATTERNS: LazyLock<Redactor> = LazyLock::new(Redactor::new);
    // Any other may be a key, a script, or the value of a placeholder.
    let is_conf = Path::new(path).extension().is_some_and(|it| it == "conf");
    let Some(text) = str::from_utf8(file).ok().filter(|_| is_conf) else {
        return true;
    };
    let text = HARMLESS.replace_all(text, "");
    let mut patterns = PATTERNS
        .private_texts
        .iter()
        .chain([&PATTERNS.secret_setting, &MISSPELT]);
    text.contains("PRIVATE KEY") || patterns.any(|it| it.is_match(&text))
}

fn without(text: &str, secret: &str) -> String {
    let (mut masked, mut taken) = (String::new(), 0);
    for (start, _) in text.match_indices(secret) {
        let end = start + secret.len();
        let is_in_word = text[..start].ends_with(char::is_alphanumeric)
            || text[end..].starts_with(char::is_alphanumeric);
        if secret.len() >= UNIQUE_BYTES || !is_in_word {
            masked.extend([&text[taken..start], MASK]);
            taken = end;
        }
    }
    masked + &text[taken..]
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn text_that_looks_private_is_masked_without_being_known() {
        for (text, masked) in [
            (
                "failed to post to https://anna:pw@hooks.example/T0/abc: refused",
                "failed to post to https://*** refused",
            ),
            ("Dial(IAX2/anna:pw@host/1)", "***host/1)"),
            (
                "Error parsing Password = a b at line 7",
                "Error parsing Password =***",
            ),
            (
                "the command ended with Some(1): a\nb",
                "the command ended with Some(1): ***",
            ),
            (
                "the token file cannot be read: 192.0.2.1:6940",
                "the token file cannot be read: 192.0.2.1:6940",
            ),
        ] {
            assert_eq!(Redactor::new().text(text), masked);
        }
    }

    #[test]
    fn secrets_of_the_users_files_are_masked_wherever_they_appear() {
        let mut redactor = Redactor::new();
        redactor.learn_file(b"[anna]\r\npassword = se\\;same ; old\r\nauth=office\r\n[default]\n100 => 4711,Anna\nexten => 1,1,Authenticate(9876)\n");
        redactor.learn_file(b"users:\n  - name: desk\n    secret: \"ami-word\"\n");
        redactor.learn_file(b"0123456789abcdef\n");
        let text =
            redactor.text("se;same 4711 147110 9876 ami-word x0123456789abcdefx office desk");
        assert_eq!(text, "*** *** 147110 *** *** x***x office desk");
    }

    #[test]
    fn an_object_keeps_its_shape_and_loses_the_users_free_text() {
        let spec = json!({"env": [{"name": "A", "value": "sesame"}], "hooks": [{"command": ["curl", "-upw1234"]}]});
        let annotations = json!({"kubectl.kubernetes.io/last-applied-configuration": "x", "pbxha.dev/switchover": "any"});
        let mut object = json!({"metadata": {"annotations": annotations, "managedFields": []}, "spec": spec, "status": ["curl -upw1234 said sesame"]});
        let mut redactor = Redactor::new();
        redactor.learn_settings(&spec);
        redactor.value(&mut object);
        let spec = json!({"env": [{"name": "A", "value": MASK}], "hooks": [{"command": MASK}]});
        assert_eq!(
            object,
            json!({"metadata": {"annotations": {"pbxha.dev/switchover": "any"}}, "spec": spec, "status": ["curl *** said ***"]})
        );
    }

    #[test]
    fn of_asterisks_log_only_masked_warnings_stay() {
        let kept = |text: &str| {
            let line =
                Line::parse("a", "asterisk", &format!("2026-01-02T03:04:05Z {text}")).unwrap();
            Redactor::new().line(line).map(|line| line.message)
        };
        assert_eq!(
            kept("    -- Executing [1@a:1] Read(\"PJSIP/1\", \"4711\")"),
            None
        );
        assert_eq!(
            kept("[Jan  2 03:04:05] DTMF[7]: channel.c:4011 read: DTMF end '4'"),
            None
        );
        assert_eq!(
            kept("[Jan  2 03:04:05] WARNING[7]: app.c:1234 run: wrong 4711").unwrap(),
            "app.c:1234 run: wrong ####"
        );
    }
}
