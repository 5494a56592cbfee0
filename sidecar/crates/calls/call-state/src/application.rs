//! The application that a single caller is in: a queue, conference, parking space, menu, mailbox, or a Dial that still rings. The new PBX sends the
//! caller back there, but only into applications that are safe to run twice.

use pbx_syntax::arguments::{argument, fits, options, split};
use serde::{Deserialize, Serialize};

use crate::snapshot::{Assignment, DialplanStep};

/// Started again with the arguments that they had. Never AGI, System, or anything else that acts outside the call.
#[rustfmt::skip]
pub const REPEATABLE: [&str; 23] = [
    QUEUE, PARK, CONFBRIDGE, DIAL, "Answer", "Authenticate", "ControlPlayback", "Echo", "Milliwatt", "MusicOnHold", "Playback", "Read", "Record",
    "SayAlpha", "SayDigits", "SayNumber", "SayPhonetic", "SayUnixTime", "VoiceMail", "VoiceMailMain", "Wait", "WaitForSilence", AUDIO_SOCKET,
];
/// These match DTMF digits against the current context, so the caller goes back to the original dialplan step.
const MENUS: [&str; 4] = ["BackGround", "Directory", "ReadExten", "WaitExten"];
/// Stands for a menu.
pub const GOTO: &str = "Goto";
/// The application that rings phones.
pub const DIAL: &str = "Dial";
/// The application of queues.
pub const QUEUE: &str = "Queue";
/// The application of conferences.
pub const CONFBRIDGE: &str = "ConfBridge";
/// The application of parking spaces.
pub const PARK: &str = "Park";
/// The application that hands a channel to an ARI application.
pub const STASIS: &str = "Stasis";
/// Connects a bot, and so is started again only by the owner's choice.
const AUDIO_SOCKET: &str = "AudioSocket";
/// The variable that says whether the caller's number and name may be shown.
pub const PRESENTATION: &str = "CALLERID(pres)";
/// The options with which Dial does something between the answer and the bridge, such as asking the callee to confirm.
const OPTIONS_AT_ANSWER: &str = "AaDEGMOpPU";
const MAX_VARIABLES: usize = 8;
/// The place of the timeout among Queue's arguments.
const QUEUE_TIMEOUT: usize = 4;
/// What a member hears or is asked for on entering a conference.
const ENTRY_OPTIONS: [(&str, &str); 6] = [
    ("pin", ""),
    ("announcement", ""),
    ("announce_join_leave", "no"),
    ("announce_join_leave_review", "no"),
    ("announce_only_user", "no"),
    ("announce_user_count", "no"),
];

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
    /// The caller's number, the language, the parking space: all that a node of release 0.1.0 restores.
    pub variables: Vec<Assignment>,
    /// The caller's `QUEUE_PRIO`.
    #[serde(rename = "priority")]
    pub queue_priority: i32,
    /// When the caller entered the application, by the clock of the node that was active.
    pub since: u64,
    /// The Unix time at which the caller's time in a queue or a parking space is over.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expires_at: Option<u64>,
    /// None until the caller has entered the conference, and from a node of an older release.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<Member>,
    /// The step's arguments call a function with an outside effect, so the step itself must not run again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_effect_in_arguments: bool,
}

/// A member's state in a conference.
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Member {
    /// By the user profile, a menu, AMI or the CLI.
    pub is_muted: bool,
    /// For a marked user (`wait_marked`).
    pub is_waiting: bool,
    /// The member is an administrator.
    pub is_admin: bool,
    /// The member is a marked user.
    pub is_marked: bool,
    /// The conference is locked.
    pub is_locked: bool,
    /// The conference is being recorded.
    pub is_recorded: bool,
    /// `end_marked`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub leaves_with_marked: bool,
    /// The conference has a marked user.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_marked_user: bool,
}

impl Member {
    /// Whether Asterisk would remove it if the marked users left now.
    pub fn depends_on_leader(self) -> bool {
        self.leaves_with_marked && self.has_marked_user && !self.is_marked
    }
}

impl Application {
    /// The application of a step of the dialplan that began at the Unix time `began_at`; none if it must not be repeated.
    pub fn from_dialplan_step(step: &DialplanStep, began_at: u64) -> Option<Self> {
        if MENUS.iter().any(|menu| step.runs(menu)) {
            return Some(Self {
                name: GOTO.into(),
                data: step.target(0)?,
                ..Self::default()
            });
        }
        let arguments = split(&step.data, ',');
        let timeout = arguments.get(QUEUE_TIMEOUT).filter(|_| step.runs(QUEUE));
        let timeout = timeout.and_then(|seconds| seconds.trim().parse::<u32>().ok());
        Some(Self {
            name: REPEATABLE.into_iter().find(|name| step.runs(name))?.into(),
            data: step.data.clone(),
            next_step: step.target(1)?,
            expires_at: timeout.map(|seconds| began_at + u64::from(seconds)),
            ..Self::default()
        })
    }

    /// Whether it connects the caller with a bot, and with nobody else.
    pub fn is_bot(&self) -> bool {
        let target = argument(&self.data, 0).to_ascii_lowercase();
        let dials = |technology| *self.name == *DIAL && target.starts_with(technology);
        *self.name == *AUDIO_SOCKET
            || ((dials("audiosocket/") || dials("websocket/")) && !target.contains('&'))
    }

    /// Whether the application is on the list, and the texts can be given to the PBX.
    pub fn is_valid(&self) -> bool {
        (REPEATABLE.contains(&&*self.name) || *self.name == *GOTO)
            && self.variables.len() <= MAX_VARIABLES
            && self.variables.iter().all(|(name, value)| fits(name, value))
            && fits("", &self.data)
            && fits("", &self.next_step)
    }

    /// Whether the caller has a number or a name, and is not known to allow its presentation. A node of an older release does not send that.
    pub fn is_withheld(&self) -> bool {
        let mut variables = self.variables.iter();
        let mut names = variables.clone().map(|(name, _)| name);
        names.any(|name| name.starts_with("CALLERID("))
            && !variables
                .any(|(name, value)| **name == *PRESENTATION && value.starts_with("allowed"))
    }

    /// The application for the new channel at the Unix time `now`; none if a member of a conference might become audible. `has_profile`: the
    /// new channel gets all that the dialplan had written to `CONFBRIDGE()`.
    pub fn resumed(&self, now: u64, has_profile: bool) -> Option<Self> {
        let mut application = self.clone();
        let mut arguments: Vec<String> =
            split(&self.data, ',').into_iter().map(Into::into).collect();
        if let Some(left) = self.expires_at.map(|at| at.saturating_sub(now).max(1)) {
            match arguments.get_mut(QUEUE_TIMEOUT) {
                Some(timeout) => *timeout = left.to_string(),
                None => arguments.last_mut()?.extend(["t(", &left.to_string(), ")"]),
            }
        }
        if self.conference().is_some() {
            let Some(member) = self.member else {
                return has_profile.then_some(application);
            };
            // `CONFBRIDGE(user,…)` counts only if the arguments name no user profile, and a template overwrites all options.
            let profile = arguments.get_mut(2).map_or_default(std::mem::take);
            if profile.contains(['"', '\\'])
                || (member.is_waiting && profile.is_empty() && !has_profile)
            {
                return None;
            }
            let template = [("template", &*profile)]
                .into_iter()
                .filter(|_| !profile.is_empty());
            let roles = [
                ("admin", member.is_admin),
                ("marked", member.is_marked),
                ("end_marked", member.leaves_with_marked),
            ];
            let roles = roles
                .into_iter()
                .filter_map(|(role, has)| has.then_some((role, "yes")));
            let mute = ("startmuted", if member.is_muted { "yes" } else { "no" });
            let options = template.chain(ENTRY_OPTIONS).chain(roles).chain([mute]);
            let options = options
                .map(|(name, value)| (format!("CONFBRIDGE(user,{name})").into(), value.into()));
            application.variables.extend(options);
        }
        application.data = arguments.join(",").into();
        Some(application)
    }

    /// Whether this is a Dial that connects its caller as soon as a phone answers.
    pub fn connects_at_answer(&self) -> bool {
        *self.name == *DIAL
            && !options(&argument(&self.data, 2)).any(|(it, _)| OPTIONS_AT_ANSWER.contains(it))
    }

    /// The name of the conference, if this is one.
    pub fn conference(&self) -> Option<String> {
        (*self.name == *CONFBRIDGE).then(|| argument(&self.data, 0))
    }

    /// The name of the queue, if this is one.
    pub fn queue(&self) -> Option<&str> {
        self.data.split(',').next().filter(|_| *self.name == *QUEUE)
    }
}

#[cfg(test)]
impl Application {
    /// The application at `in,5,1`.
    pub(crate) fn example(name: &str, data: &str) -> Option<Self> {
        let step = DialplanStep {
            context: "in".into(),
            extension: "5".into(),
            priority: 1,
            application: name.into(),
            data: data.into(),
        };
        Self::from_dialplan_step(&step, 100)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_extension_cannot_name_another_target() {
        for extension in ["1,2", "1:2"] {
            let step = DialplanStep {
                extension: extension.into(),
                application: "Wait".into(),
                ..DialplanStep::default()
            };
            assert_eq!(Application::from_dialplan_step(&step, 0), None);
        }
    }

    #[test]
    fn only_harmless_applications_are_repeated() {
        let of = |application| Application::example(application, "help,t");
        assert_eq!(
            ["AGI", "System", "Stasis", "Goto"].map(of),
            [None, None, None, None]
        );
        let queue = of("queue").unwrap();
        assert_eq!((queue.queue(), &*queue.next_step), (Some("help"), "in,5,2"));
        assert_eq!(&*of("Background").unwrap().data, "in,5,1");
        assert!(queue.is_valid());
        let (name, data) = ("System".into(), "a\r\nAction: Command".into());
        assert!(
            !Application {
                name,
                ..queue.clone()
            }
            .is_valid()
        );
        assert!(!Application { data, ..queue }.is_valid());
    }

    #[test]
    fn the_time_in_a_queue_goes_on() {
        let queue = Application::example("Queue", "help,tb(a,b),,,60,,sub").unwrap();
        assert_eq!(
            &*queue.resumed(145, false).unwrap().data,
            "help,tb(a,b),,,15,,sub"
        );
    }
}
