//! The application that a single caller is in: a queue, conference, parking space, menu or mailbox. The new PBX sends the caller back there, but only into
//! applications that are safe to run twice.

use serde::{Deserialize, Serialize};

/// Started again with the arguments that they had. Never AGI, System, Dial, or anything else that acts outside the call.
const REPEATABLE: [&str; 9] = [
    QUEUE,
    PARK,
    CONFBRIDGE,
    "Echo",
    "MusicOnHold",
    "Playback",
    "VoiceMail",
    "VoiceMailMain",
    "Wait",
];
/// These match DTMF digits against the current context, so the caller goes back to the original dialplan step.
const MENUS: [&str; 2] = ["BackGround", "WaitExten"];
const GOTO: &str = "Goto";
/// The application of queues.
pub const QUEUE: &str = "Queue";
/// The application of conferences.
pub const CONFBRIDGE: &str = "ConfBridge";
/// The application of parking spaces.
pub const PARK: &str = "Park";
/// The variable that says whether the caller's number and name may be shown.
pub const PRESENTATION: &str = "CALLERID(pres)";
/// Limit that lets an escaped string fit into one AMI line.
const MAX_TEXT_BYTES: usize = 450;
const MAX_VARIABLES: usize = 8;

/// An application, and what a new channel needs to run it as the old one did.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Application {
    /// The application's name.
    #[serde(rename = "application")]
    pub name: Box<str>,
    /// The application's arguments, with variables expanded.
    pub data: Box<str>,
    /// `context,extension,priority` of the next dialplan step; empty if the call ends with the application.
    #[serde(rename = "next")]
    pub next_step: Box<str>,
    /// Names and values: the caller's number, the language, the parking space.
    pub variables: Vec<(Box<str>, Box<str>)>,
    /// The caller's `QUEUE_PRIO`.
    #[serde(rename = "priority")]
    pub queue_priority: i32,
    /// When the caller entered the application, by the clock of the node that was active.
    pub since: u64,
    /// None until the caller has entered the conference, and from a node of an older release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<Member>,
}

/// Why the others in a conference may not hear a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Member {
    /// By the user profile, a menu, AMI or the CLI.
    pub is_muted: bool,
    /// For a marked user (`wait_marked`).
    pub is_waiting: bool,
}

impl Application {
    /// The application of a step of the dialplan; none if it must not be repeated.
    pub fn from_dialplan_step(
        application: &str,
        data: &str,
        (context, extension, priority): (&str, &str, u32),
    ) -> Option<Self> {
        let is_match = |known: &&str| known.eq_ignore_ascii_case(application);
        // A caller may choose the extension, and Goto splits at commas, GotoIf also at a colon.
        if context.contains([',', ':']) || extension.contains([',', ':']) {
            return None;
        }
        if MENUS.iter().any(is_match) {
            return Some(Self {
                name: GOTO.into(),
                data: format!("{context},{extension},{priority}").into(),
                ..Self::default()
            });
        }
        Some(Self {
            name: REPEATABLE.into_iter().find(is_match)?.into(),
            data: data.into(),
            next_step: format!("{context},{extension},{}", priority.saturating_add(1)).into(),
            ..Self::default()
        })
    }

    /// Whether the application is on the list, and the texts can be given to the PBX.
    pub fn is_valid(&self) -> bool {
        let variables = self
            .variables
            .iter()
            .flat_map(|(name, value)| [name, value]);
        let mut texts = variables.chain([&self.data, &self.next_step]);
        (REPEATABLE.contains(&&*self.name) || *self.name == *GOTO)
            && self.variables.len() <= MAX_VARIABLES
            && texts.all(|text| text.len() <= MAX_TEXT_BYTES && !text.contains(char::is_control))
    }

    /// Whether the caller has a number or a name, and is not known to allow its presentation. A node of an older release does not send that.
    pub fn is_withheld(&self) -> bool {
        let mut variables = self.variables.iter();
        let mut names = variables.clone().map(|(name, _)| name);
        names.any(|name| name.starts_with("CALLERID("))
            && !variables
                .any(|(name, value)| **name == *PRESENTATION && value.starts_with("allowed"))
    }

    /// The application for the new channel; none if a member of a conference might become audible.
    pub fn keeping_mute(&self) -> Option<Self> {
        let mut application = self.clone();
        if self.conference().is_none() {
            return Some(application);
        }
        let member = self.member?;
        let mut arguments: Vec<&str> = self.data.split(',').collect();
        // `CONFBRIDGE(user,…)` counts only if the arguments name no user profile.
        let profile = arguments.get_mut(2).map(std::mem::take).unwrap_or_default();
        if member.is_muted {
            // Asterisk does not split at a comma that is quoted, escaped or in brackets.
            if arguments.len() > 2 && self.data.contains(['"', '\\', '(', '[']) {
                return None;
            }
            // Originate sets its variables from the last to the first, and a template overwrites all options.
            let options = [("startmuted", "yes"), ("template", profile)];
            let options = options.into_iter().filter(|(_, value)| !value.is_empty());
            application
                .variables
                .extend(options.map(|(name, value)| {
                    (format!("CONFBRIDGE(user,{name})").into(), value.into())
                }));
            application.data = arguments.join(",").into();
        }
        // A profile that the dialplan has built is lost, and with it `wait_marked`.
        (!member.is_waiting || !profile.is_empty()).then_some(application)
    }

    /// The name of the conference, if this is one.
    pub fn conference(&self) -> Option<&str> {
        let name = self.data.split(',').next();
        name.filter(|_| *self.name == *CONFBRIDGE)
    }

    /// The name of the queue, if this is one.
    pub fn queue(&self) -> Option<&str> {
        self.data.split(',').next().filter(|_| *self.name == *QUEUE)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_cannot_name_another_target() {
        for extension in ["1,2", "1:2"] {
            assert_eq!(
                Application::from_dialplan_step("Wait", "9", ("in", extension, 3)),
                None
            );
        }
    }

    #[test]
    fn only_harmless_applications_are_repeated() {
        let of =
            |application| Application::from_dialplan_step(application, "help,t", ("in", "s", 3));
        assert_eq!(
            ["AGI", "System", "Dial", "Goto"].map(of),
            [None, None, None, None]
        );
        let queue = of("queue").unwrap();
        assert_eq!((queue.queue(), &*queue.next_step), (Some("help"), "in,s,4"));
        assert_eq!(&*of("Background").unwrap().data, "in,s,3");
        assert!(queue.is_valid());
        assert!(
            !Application {
                name: "System".into(),
                ..queue.clone()
            }
            .is_valid()
        );
        assert!(
            !Application {
                data: "a\r\nAction: Command".into(),
                ..queue
            }
            .is_valid()
        );
    }
}
