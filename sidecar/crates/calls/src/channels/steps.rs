//! What a step of the dialplan does, as far as the event `Newexten` shows it.

use pbx_call_state::arguments::{options, split};
use pbx_call_state::snapshot::DialplanStep;

/// Applications that return at once. A channel is recovered at the last step that took time, which the next such step replaces in a moment.
#[rustfmt::skip]
const INSTANT: [&str; 29] = [
    "", "CELGenUserEvent", "ClearHash", "ContinueWhile", "EndWhile", "ExitWhile", "ForkCDR", "Gosub", "GosubIf", "Goto", "GotoIf", "GotoIfTime", "Log", "MixMonitor",
    "MSet", "NoOp", "Proceeding", "Progress", "QueueLog", "ResetCDR", "Return", "Ringing", "Set", "StackPop", "StopMixMonitor", "StopPlayTones",
    "UserEvent", "Verbose", "While",
];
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
    let arguments = split(&step.data, ',');
    let text = arguments.get(1).filter(|_| step.runs("Park"));
    let kept = options(text.unwrap_or(&"")).filter_map(|option| match option {
        (letter @ ('c' | 'm'), Some(argument)) => Some(format!("{letter}({argument})")),
        ('r', _) => Some("r".to_owned()),
        _ => None,
    });
    kept.collect()
}

fn unwrap<'a>(application: &'a str, data: &'a str) -> (&'a str, &'a str) {
    let is = |name: &str| application.eq_ignore_ascii_case(name);
    let call = if is("ExecIf") {
        let (condition, branches) = data.split_once('?').unwrap_or_default();
        let (if_true, _) = branches.split_at(split(branches, ':')[0].len());
        let if_false = branches.get(if_true.len() + 1..).unwrap_or_default();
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

pub fn is_instant(step: &DialplanStep) -> bool {
    INSTANT.iter().any(|name| step.runs(name))
}

/// The step's writes to functions that a new channel needs too. Asterisk raises no `VarSet` for them.
pub fn property_writes(step: &DialplanStep) -> impl Iterator<Item = (&str, &str)> {
    let assignments = match () {
        () if step.runs("Set") => vec![&*step.data],
        () if step.runs("MSet") => split(&step.data, ','),
        () => Vec::new(),
    };
    let assignments = assignments
        .into_iter()
        .filter_map(|text| text.split_once('='));
    assignments.filter(|(name, _)| {
        let begins = |start: &&str| {
            name.get(..start.len())
                .is_some_and(|it| it.eq_ignore_ascii_case(start))
        };
        name.ends_with(')') && PROPERTIES.iter().any(begins)
    })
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
