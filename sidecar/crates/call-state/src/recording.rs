//! An instance of `MixMonitor`, and the arguments with which it goes on in a further part. Pure.

use pbx_syntax::arguments::{escape, options, unquote};
use serde::{Deserialize, Serialize};

/// Gets the ID of a recording that the sidecar may have to stop, if the dialplan has named no variable for it.
const OWN_ID_OPTION: &str = "i(PBXHA_RECORDING)";

/// An instance of `MixMonitor`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Recording {
    /// The first file, as an argument with its escapes. Release 0.2.0 sends the name without them, unless the dialplan has started the recording.
    pub file: Box<str>,
    /// The options at the start.
    pub options: Box<str>,
    /// The command that runs at its end.
    pub command: Box<str>,
    /// The ID that its option `i` has put into a variable.
    #[serde(skip_serializing_if = "str::is_empty")]
    pub id: Box<str>,
    /// How often it was continued in another file.
    pub recoveries: u32,
    /// What the channel says is left out.
    pub is_read_muted: bool,
    /// What it hears is left out.
    pub is_write_muted: bool,
    /// Where it belongs.
    #[serde(skip_serializing_if = "RecordedChannel::is_default")]
    pub channel: RecordedChannel,
}

/// The channel on which a recording would run without a takeover, which leaves the Local channels out. It runs on the phone's instead.
///
/// ```text
/// PhoneBehindLocal ── bridge ── NearLocal | InnerLocal ── bridge ── InnerLocal | FarLocal ── partner or application
/// ```
///
/// A transfer by the partner takes only the last of them out of its bridge. One by the phone ends only the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum RecordedChannel {
    /// The phone's, which itself runs the dialplan after a transfer.
    #[default]
    Phone,
    /// The phone's, which stays in its bridge with a Local channel.
    PhoneBehindLocal,
    /// The Local channel in that bridge.
    NearLocal,
    /// One between two others.
    InnerLocal,
    /// The one that talks to the partner, or runs the application.
    FarLocal,
}

impl RecordedChannel {
    /// Whether the recording stays in the call when the phone transfers its partner.
    pub fn is_local(self) -> bool {
        !matches!(self, Self::Phone | Self::PhoneBehindLocal)
    }

    /// Whether the option `b` leaves nothing out.
    pub fn stays_in_bridge(self) -> bool {
        !matches!(self, Self::Phone | Self::FarLocal)
    }

    /// For a recording that has to follow its option `b` again.
    #[must_use]
    pub fn leaving_bridge(self) -> Self {
        if self.is_local() {
            Self::FarLocal
        } else {
            Self::Phone
        }
    }

    #[allow(
        clippy::trivially_copy_pass_by_ref,
        reason = "serde passes a reference"
    )]
    fn is_default(&self) -> bool {
        *self == Self::Phone
    }
}

impl Recording {
    /// The file, options and command of the present part, for the action `MixMonitor`. `call.wav` goes on in `call.part2.wav`: the first part stays as it is.
    pub fn arguments(&self) -> [String; 3] {
        let (first_file, first_options) = (unquote(&self.file), unquote(&self.options));
        let file = self.part_of(&first_file);
        let options = options(&first_options).map(|option| match option {
            // The beep and the delay belong to the start.
            ('p' | 's', _) => String::new(),
            ('b', _) if self.channel.stays_in_bridge() => String::new(),
            (letter @ ('r' | 't'), Some(file)) => format!("{letter}({})", self.part_of(file)),
            (letter, Some(argument)) => format!("{letter}({argument})"),
            (letter, None) => letter.into(),
        });
        let mut options: String = options.collect();
        if self.channel != RecordedChannel::Phone && self.id_variable().is_none() {
            options += OWN_ID_OPTION;
        }
        let [old, new] = [&*first_file, &file].map(|path| path.rsplit('/').next().unwrap_or(path));
        let command = self.command.replace(old, new);
        [escape(&file), escape(&options), command]
    }

    /// The same recording on the other phone's channel. It loses its option `i`, since that channel's dialplan may use the variable for another one.
    #[must_use]
    pub fn for_partner(&self) -> Self {
        let first_options = unquote(&self.options);
        let kept = options(&first_options).filter(|(letter, _)| *letter != 'i');
        let swapped = kept.map(|(letter, argument)| {
            let letter = match letter {
                'r' => 't',
                't' => 'r',
                'v' => 'V',
                'V' => 'v',
                other => other,
            };
            argument.map_or(letter.into(), |it| format!("{letter}({it})"))
        });
        Self {
            options: escape(&swapped.collect::<String>()).into(),
            is_read_muted: self.is_write_muted,
            is_write_muted: self.is_read_muted,
            channel: match self.channel {
                RecordedChannel::NearLocal => RecordedChannel::FarLocal,
                RecordedChannel::FarLocal => RecordedChannel::NearLocal,
                other => other,
            },
            ..self.clone()
        }
    }

    /// Whether the present part runs without the option `b` that the first one had.
    pub fn ignores_option_b(&self) -> bool {
        self.channel.stays_in_bridge() && options(&unquote(&self.options)).any(|it| it.0 == 'b')
    }

    /// The variable of its option `i`.
    pub fn id_variable(&self) -> Option<&str> {
        options(&self.options).find(|(letter, _)| *letter == 'i')?.1
    }

    /// The file that is being written.
    pub fn present_file(&self) -> String {
        match self.recoveries {
            0 => unquote(&self.file),
            _ => self.part_of(&unquote(&self.file)),
        }
    }

    /// The file after one more recovery.
    pub(crate) fn next_file(&self) -> String {
        part_of(&unquote(&self.file), u64::from(self.recoveries) + 2)
    }

    fn part_of(&self, file: &str) -> String {
        part_of(file, u64::from(self.recoveries) + 1)
    }
}

pub(crate) fn part_of(file: &str, part: u64) -> String {
    match file.rsplit_once('.').filter(|(_, end)| !end.contains('/')) {
        Some((name, format)) => format!("{name}.part{part}.{format}"),
        None if file.is_empty() => String::new(),
        None => format!("{file}-part{part}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_recording_goes_on_in_files_named_after_the_first() {
        let recording = Recording {
            file: "2026/a.b.wav".into(),
            options: "bpr(in.wav)i(ID)".into(),
            command: "lame /m/2026/a.b.wav".into(),
            recoveries: 1,
            ..Recording::default()
        };
        let expected = [
            "2026/a.b.part2.wav",
            "br(in.part2.wav)i(ID)",
            "lame /m/2026/a.b.part2.wav",
        ];
        assert_eq!(recording.arguments(), expected);
    }

    #[test]
    fn on_the_other_phone_the_directions_are_swapped() {
        let recording = Recording {
            file: "a.wav".into(),
            options: "br(in.wav)V(2)i(ID)".into(),
            recoveries: 2,
            is_read_muted: true,
            channel: RecordedChannel::FarLocal,
            ..Recording::default()
        };
        let moved = recording.for_partner();
        assert_eq!(
            moved.arguments()[1],
            "t(in.part3.wav)v(2)i(PBXHA_RECORDING)"
        );
        assert!(moved.is_write_muted && !moved.is_read_muted);
        assert!(moved.for_partner().arguments()[1].starts_with("br("));
    }

    #[test]
    fn a_file_name_is_one_argument_whichever_release_has_sent_it() {
        for file in ["a,,b.wav", r"a\,\,b.wav", r#""a,,b.wav""#] {
            let recording = Recording {
                file: file.into(),
                recoveries: 1,
                ..Recording::default()
            };
            assert_eq!(recording.arguments(), [r"a\,\,b.part2.wav", "", ""]);
        }
    }
}
