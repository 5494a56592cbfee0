//! What a step of the dialplan does, as far as the event `Newexten` shows it.

use pbx_asterisk_config::{Effect, Effects};
use pbx_call_state::application::{Application, DIAL, QUEUE};
use pbx_call_state::snapshot::{Assignment, DialplanStep};
use pbx_syntax::arguments::{argument, escape, options, split, unquote};
use pbx_syntax::functions::has_effect_when_written;

use crate::dialplan::CONTEXT;

/// Applications that return at once. A channel is recovered at the last step that took time, which the next such step replaces in a moment.
#[rustfmt::skip]
const INSTANT: [&str; 29] = [
    "", "CELGenUserEvent", "ClearHash", "ContinueWhile", "EndWhile", "ExitWhile", "ForkCDR", "Gosub", "GosubIf", "Goto", "GotoIf", "GotoIfTime", "Log", "MixMonitor",
    "MSet", "NoOp", "Proceeding", "Progress", "QueueLog", "ResetCDR", "Return", "Ringing", "Set", "StackPop", "StopMixMonitor", "StopPlayTones",
    "UserEvent", "Verbose", "While",
];
/// Those of them that write a record or a file, or tell a program.
#[rustfmt::skip]
const INSTANT_WITH_EFFECT: [&str; 6] = ["CELGenUserEvent", "ForkCDR", "MixMonitor", "QueueLog", "ResetCDR", "UserEvent"];
/// Applications that set this variable when they end, or for Dial and Queue when the wait is over. No event tells the end of the others.
#[rustfmt::skip]
const RESULTS: [(&str, &str); 11] = [
    ("BackGround", "BACKGROUNDSTATUS"), ("ConfBridge", "CONFBRIDGE_RESULT"), ("ControlPlayback", "CPLAYBACKSTATUS"), (DIAL, "DIALSTATUS"),
    ("Playback", "PLAYBACKSTATUS"), (QUEUE, "QUEUEPOSITION"), ("Read", "READSTATUS"), ("ReadExten", "READEXTENSTATUS"), ("Record", "RECORD_STATUS"),
    ("VoiceMail", "VMSTATUS"), ("WaitForSilence", "WAITSTATUS"),
];
/// Applications from which a key can lead to another context.
const LEAVING: [&str; 5] = ["BackGround", DIAL, "Directory", QUEUE, "VoiceMail"];
/// Functions that set a property of the channel and do nothing else, and that `Status` is not asked for.
#[rustfmt::skip]
const PROPERTIES: [&str; 21] = [
    "AGC(", "CDR(", "CDR_PROP(", "CHANNEL(amaflags)", "CHANNEL(callgroup)", "CHANNEL(namedcallgroup)", "CHANNEL(namedpickupgroup)",
    "CHANNEL(parkinglot)", "CHANNEL(peeraccount)", "CHANNEL(pickupgroup)", "CHANNEL(tonezone)", "CHANNEL(userfield)", "CONFBRIDGE(", "DENOISE(",
    "FEATURE(", "FEATUREMAP(", "JITTERBUFFER(", "MUTEAUDIO(", "TIMEOUT(digit)", "TIMEOUT(response)", "VOLUME(",
];

/// The step with the application that it runs: Exec and `ExecIf` raise no event for theirs.
pub fn unwrapped(step: DialplanStep) -> DialplanStep {
    let (application, data) = unwrap(&step.application, &step.data);
    DialplanStep {
        application: application.into(),
        data: data.into(),
        ..step
    }
}

/// Those options of a Park that last: where the caller goes after the timeout, and what it hears until then.
pub fn park_options(step: &DialplanStep) -> String {
    if !step.runs("Park") {
        return String::new();
    }
    let text = argument(&step.data, 1);
    let kept = options(&text).filter_map(|option| match option {
        (letter @ ('c' | 'm'), Some(argument)) => Some(format!("{letter}({argument})")),
        ('r', _) => Some("r".to_owned()),
        _ => None,
    });
    escape(&kept.collect::<String>())
}

fn unwrap<'a>(application: &'a str, data: &'a str) -> (&'a str, &'a str) {
    let is = |name: &str| application.eq_ignore_ascii_case(name);
    let call = if is("ExecIf") {
        // With a comma before the first question mark, Asterisk reads `condition,application,arguments` (`execif_exec`).
        if data.matches([',', '?']).next() != Some("?") {
            let (condition, call) = split_first(data, ',');
            let (name, rest) = split_first(call, ',');
            return if is_true(&unquote(condition)) {
                unwrap(name, rest)
            } else {
                ("", "")
            };
        }
        let (condition, branches) = split_first(data, '?');
        let (if_true, if_false) = split_first(branches, ':');
        if is_true(condition) {
            if_true
        } else {
            if_false
        }
    } else if is("Exec") || is("TryExec") {
        data
    } else {
        return (application, data);
    };
    let (name, rest) = call.split_once('(').unwrap_or((call, ""));
    unwrap(name, rest.rsplit_once(')').map_or(rest, |(data, _)| data))
}

/// The first part, and all that follows its delimiter.
fn split_first(data: &str, delimiter: char) -> (&str, &str) {
    let first = split(data, delimiter)[0];
    (first, data.get(first.len() + 1..).unwrap_or_default())
}

pub fn is_instant(step: &DialplanStep) -> bool {
    INSTANT.iter().any(|name| step.runs(name))
}

/// Whether the step's arguments have an outside effect.
pub fn effect_of_arguments(effects: &Effects, step: &DialplanStep) -> Effect {
    if *step.context == *CONTEXT {
        return Effect::None;
    }
    effects.at(
        &step.context,
        Some(&step.extension),
        step.priority,
        Some(&step.application),
    )
}

/// Whether a step that has been announced may have had an outside effect. A Dial or Queue that runs again only rings again.
pub fn may_have_effect(effects: &Effects, step: &DialplanStep) -> bool {
    if *step.context == *CONTEXT {
        return false;
    }
    let is_harmless = if is_instant(step) {
        !INSTANT_WITH_EFFECT.iter().any(|name| step.runs(name))
            && !writes(step)
                .iter()
                .any(|(name, _)| has_effect_when_written(name))
    } else {
        Application::from_dialplan_step(step, 0).is_some()
    };
    !is_harmless || effect_of_arguments(effects, step) != Effect::None
}

/// Whether the caller's INVITE must not be replayed after this step. The records and recordings of an unanswered call end with its Asterisk, and the
/// ARI `applications` are written for a failover.
pub fn bars_replay(effects: &Effects, applications: &[String], step: &DialplanStep) -> bool {
    let step = unwrapped(step.clone());
    let is_harmless = ["ForkCDR", "MixMonitor", "ResetCDR"]
        .iter()
        .any(|it| step.runs(it))
        || step.runs("Stasis") && applications.contains(&argument(&step.data, 0));
    if is_harmless {
        effect_of_arguments(effects, &step) != Effect::None
    } else {
        may_have_effect(effects, &step)
    }
}

/// Whether a step that can follow this one at once may have an effect in its arguments.
pub fn may_precede_effect(effects: &Effects, step: &DialplanStep) -> bool {
    let may_have =
        |extension, priority| effects.at(&step.context, extension, priority, None) != Effect::None;
    *step.context != *CONTEXT
        && (may_have(Some(&*step.extension), step.priority.saturating_add(1))
            || (step.runs("WaitExten") && may_have(None, 1))
            || (LEAVING.iter().any(|it| step.runs(it)) && effects.may_begin_with_one()))
}

/// The variable that the step's application sets when it ends.
pub fn result_variable(step: &DialplanStep) -> Option<&'static str> {
    let found = RESULTS.iter().find(|(name, _)| step.runs(name));
    found.map(|(_, variable)| *variable)
}

/// The step's assignments, for which Asterisk raises no `VarSet` if they are to functions.
pub fn writes(step: &DialplanStep) -> Vec<Assignment> {
    let of_set = |(name, value): (&str, &str)| (name.into(), value.into());
    let of_mset = |part: &str| {
        let text = unquote(part);
        let (name, value) = split_first(&text, '=');
        (name.len() < text.len()).then(|| (unquote(name).into(), value.into()))
    };
    match () {
        () if step.runs("Set") => Vec::from_iter(step.data.split_once('=').map(of_set)),
        () if step.runs("MSet") => split(&step.data, ',')
            .into_iter()
            .filter_map(of_mset)
            .collect(),
        () => Vec::new(),
    }
}

/// Whether a new channel needs this write too.
pub fn is_property(name: &str) -> bool {
    let begins = |start: &&str| {
        name.get(..start.len())
            .is_some_and(|it| it.eq_ignore_ascii_case(start))
    };
    name.ends_with(')') && PROPERTIES.iter().any(begins)
}

/// As `pbx_checkcondition`: a number counts by its value, other text unless it is empty.
fn is_true(condition: &str) -> bool {
    let text = condition.trim_start();
    let unsigned = text.strip_prefix(['-', '+']).unwrap_or(text);
    let mut digits = unsigned.chars().take_while(char::is_ascii_digit).peekable();
    match digits.peek() {
        Some(_) => digits.any(|digit| digit != '0'),
        None => !condition.is_empty(),
    }
}
