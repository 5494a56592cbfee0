//! Gives the command of `MixMonitor` the whole recording, though that has gone on in other files. Pure.
//!
//! Only Asterisk knows when the last part is closed, and the command needs Asterisk's user and programs. So the command first leaves a request in the spool,
//! and waits until the sidecar has joined the parts and removed it.

use pbx_syntax::arguments::{options, unquote};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, utf8_percent_encode};

use crate::snapshot::{Recording, part_of};

/// Asterisk's spool, as it sees it.
pub const SPOOL: &str = "/var/spool/asterisk/";
/// How the names of the requests there begin.
pub const REQUEST_PREFIX: &str = "pbx-ha-join.";
/// The variable in which `MixMonitor` names its file, without escapes.
pub const RECORDING_FILE: &str = "MIXMONITOR_FILENAME";
/// Stands for it in the command, since it names the present part when Asterisk expands that.
pub const WHOLE_FILE: &str = "PBXHA_WHOLE_RECORDING";
/// Those that the sidecar can join.
pub const FORMATS: [&str; 11] = [
    "alaw", "g722", "g729", "gsm", "raw", "sln", "sln16", "ulaw", "wav", "wav16", "WAV",
];
/// A caller's text may be in a file's name, and neither the shell nor Asterisk gives the others a meaning.
const ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'/')
    .remove(b'.')
    .remove(b'-')
    .remove(b'_');
/// Of the 1,023 bytes that Asterisk keeps of a command, the rest is left for its variables.
const MAX_COMMAND_BYTES: usize = 800;
const MAX_PARTS: u32 = 1000;

/// A recording with a command, whose parts the sidecar can reach and join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JoinedRecording {
    parts: u32,
    /// The Unix time before which a file of the first name is another recording's.
    pub began_at: u64,
    /// The mixed file, then those of the options `r` and `t`, below the spool.
    files: Vec<String>,
}

impl JoinedRecording {
    /// `None` if the command gets only the last part.
    pub fn of(recording: &Recording) -> Option<Self> {
        let (text, mut began_at) = (unquote(&recording.options), recording.began_at);
        let mut files = vec![unquote(&recording.file)];
        for option in options(&text) {
            match option {
                ('r' | 't', Some(file)) => files.push(file.into()),
                ('a', _) => began_at = 0,
                // After the command, Asterisk deletes or copies the last part.
                ('d' | 'm', _) => return None,
                _ => {}
            }
        }
        let files = files.iter().filter(|it| !it.is_empty());
        let joined = Self {
            parts: recording.recoveries + 1,
            began_at,
            files: files.map(|it| below_spool(it)).collect::<Option<_>>()?,
        };
        let is_wanted = !recording.command.trim().is_empty() && !joined.files.is_empty();
        (is_wanted && joined.before(&recording.command).len() <= MAX_COMMAND_BYTES)
            .then_some(joined)
    }

    /// The value of [`WHOLE_FILE`].
    pub fn path(&self) -> String {
        format!("{SPOOL}{}", self.files.first().map_or("", |it| it))
    }

    /// The command after the request. It waits a minute at most.
    pub(crate) fn before(&self, command: &str) -> String {
        let files = self.files.iter();
        let files: Vec<_> = files
            .map(|it| utf8_percent_encode(it, ENCODED).to_string())
            .collect();
        let request = format!("{} {} {}", self.parts, self.began_at, files.join(" "));
        let wait = "n=0; while test -e $f -a $n -lt 600; do sleep 0.1; n=$((n+1)); done";
        let command = command.replace(&format!("{{{RECORDING_FILE}"), &format!("{{{WHOLE_FILE}"));
        format!("(f={SPOOL}{REQUEST_PREFIX}$$; echo {request} >$f; {wait}); {command}")
    }

    /// Reads a request.
    pub fn parse(request: &str) -> Option<Self> {
        let mut words = request.split_whitespace();
        let parts = words.next()?.parse().ok().filter(|it| *it <= MAX_PARTS)?;
        let began_at = words.next()?.parse().ok()?;
        let files = words.map(|it| percent_decode_str(it).decode_utf8_lossy().into());
        Some(Self {
            parts,
            began_at,
            files: files.collect(),
        })
    }

    /// For each file: the names of its parts without their extension, and that extension.
    pub fn parts(&self) -> impl Iterator<Item = (Vec<String>, &str)> {
        self.files.iter().filter_map(|file| {
            let (name, format) = file.rsplit_once('.')?;
            let later = (2..=self.parts).map(|part| part_of(file, part.into()));
            let later = later.filter_map(|it| Some(it.rsplit_once('.')?.0.to_owned()));
            Some(([name.to_owned()].into_iter().chain(later).collect(), format))
        })
    }
}

/// As `filename_parse` in `app_mixmonitor.c`.
fn below_spool(file: &str) -> Option<String> {
    let (name, format) = file.rsplit_once('.')?;
    let format = if format == "wav49" { "WAV" } else { format };
    let name = if name.starts_with('/') {
        name.strip_prefix(SPOOL)?.to_owned()
    } else {
        format!("monitor/{name}")
    };
    let stays_inside = !name.split('/').any(|it| it == "..");
    (stays_inside && FORMATS.contains(&format)).then(|| format!("{name}.{format}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn recording(file: &str, options: &str, command: &str) -> Recording {
        Recording {
            file: file.into(),
            options: options.into(),
            command: command.into(),
            recoveries: 2,
            ..Recording::default()
        }
    }

    #[test]
    fn a_request_names_all_parts_and_no_text_of_a_caller_reaches_the_shell() {
        let recording = recording("a b`c`.wav49", "br(in.wav)", "lame ^{MIXMONITOR_FILENAME}");
        let [_, _, command] = recording.arguments();
        let (_, rest) = command.split_once("echo ").unwrap();
        let (request, _) = rest.split_once(" >").unwrap();
        assert_eq!(request, "3 0 monitor/a%20b%60c%60.WAV monitor/in.wav");
        assert!(command.ends_with("; lame ^{PBXHA_WHOLE_RECORDING}"));
        let joined = JoinedRecording::parse(request).unwrap();
        assert_eq!(joined.path(), "/var/spool/asterisk/monitor/a b`c`.WAV");
        let names = ["monitor/in", "monitor/in.part2", "monitor/in.part3"];
        let expected = (names.map(String::from).into(), "wav");
        assert_eq!(joined.parts().last(), Some(expected));
    }

    #[test]
    fn other_recordings_stay_in_parts() {
        for (file, options, command) in [
            ("a.wav", "", ""),
            ("a.ogg", "", "x"),
            ("/srv/a.wav", "", "x"),
            ("../../a.wav", "", "x"),
            ("a.wav", "m(100)", "x"),
        ] {
            assert_eq!(
                JoinedRecording::of(&recording(file, options, command)),
                None
            );
        }
    }
}
