//! The sidecar's own dialplan, through which every recovered channel goes. A channel that only ran an application, without a place in the
//! dialplan, would end when its partner transfers it.
//!
//! One extension matches every number, so that the CDR has the original `dst`. It has no priority 1, so nothing but a recovery can enter it. Callers'
//! text stands only in variables, whose values Asterisk does not expand again.

use pbx_ari_state::AFTER_REFUSAL;
use pbx_asterisk::ami_client::{Ami, AmiError, Response};
use pbx_call_state::application::{CONFBRIDGE, PRESENTATION, QUEUE, REPEATABLE};
use pbx_call_state::recovery::RECOVERY_TIMEOUT;
use pbx_crds::calls::CallsSpec;

/// Its name.
pub const CONTEXT: &str = "pbxha-calls";
/// Where a Local channel begins, since that needs a priority 1. Its `;2` goes to [`LOCAL_START`] with the list [`LOCAL_LIST`], and without these nowhere. Its `;1`
/// gets its list by Dial's option `U`: what it had before the call, Asterisk would copy to the `;2`.
pub const LOCAL_CONTEXT: &str = "pbxha-local";
pub const LOCAL_START: &str = "PBXHA_LOCAL_START";
pub const LOCAL_LIST: &str = "PBXHA_LOCAL_LIST";
/// The first variable of a recovered channel: the number under which the sidecar keeps its state.
pub const SEED: &str = "PBXHA_SEED";
/// Set once that state is restored.
pub const RECOVERED: &str = "PBXHA_RECOVERED";
/// Set by the sidecar once the channel's recordings run, and its variables have the new names.
pub const RENAMED: &str = "PBXHA_RENAMED";
/// Where Asterisk looks up a transfer's target.
pub const TRANSFER_CONTEXT: &str = "TRANSFER_CONTEXT";
/// The context of the channel's endpoint, if the sidecar has set [`TRANSFER_CONTEXT`].
pub const ENDPOINT_CONTEXT: &str = "PBXHA_ENDPOINT_CONTEXT";
/// The presentation that a caller gets back after its conversation, if its number is withheld only for a transfer.
pub const OWN_PRESENTATION: &str = "PBXHA_OWN_PRESENTATION";
/// The context whose `h` is still due, if the channel may end in another one in the place of a Local channel.
pub const OWN_CONTEXT: &str = "PBXHA_OWN_CONTEXT";
/// The context in which such a channel has last come to rest. If that has an `h`, it may have led the channel to where it ends.
pub const LAST_CONTEXT: &str = "PBXHA_LAST_CONTEXT";
/// Set to the name of a locked conference by a member who is about to enter it again.
pub const UNLOCK: &str = "PBXHA_UNLOCK";
/// Set when a channel is taken from its ARI application.
pub const LEFT_STASIS: &str = "PBXHA_LEFT_STASIS";
/// The category of the group that keeps a caller waiting for a consultation.
pub const HELD_CATEGORY: &str = "pbxha-held";
/// The category of the group that keeps an agent's Local channel in use.
pub const AGENT_CATEGORY: &str = "pbxha-agent";
pub const GROUP_CATEGORIES: [&str; 2] = [HELD_CATEGORY, AGENT_CATEGORY];

/// A hangup handler: unless the variable in its first argument is set, takes a Local channel's state from the lists in its second. That channel's handlers run next.
pub const UNMADE_LOCAL: u32 = 50;
/// Answers a Local channel that is about to run an application, then goes on as [`LOCAL_RESTORED`].
pub const ANSWER_LOCAL: u32 = 60;
/// As [`RESTORED`], without the owner's subroutine, which is for phones.
pub const LOCAL_RESTORED: u32 = 61;
/// A hangup handler: runs the `h` of [`OWN_CONTEXT`], if neither the channel's context nor [`LAST_CONTEXT`] has one.
pub const OWN_H: u32 = 65;
/// A hangup handler: runs the one in [`handler_variable`]. A new name goes into that variable, since a pop and a push could race with the hangup.
const NAMING_HANDLER: u32 = 75;
/// Goes on after a Stasis whose program is away, as if its application were not registered.
pub const FAIL_STASIS: u32 = 77;
/// Enters the ARI application `PBXHA_DATA`, which has until `PBXHA_UNTIL` to be registered, and then goes to `PBXHA_NEXT`.
pub const ENTER_STASIS: u32 = 80;
/// Ends a mute by ARI, and goes to the owner's fallback context.
pub const LEAVE_STASIS: u32 = 85;
/// Waits for [`RENAMED`], but no longer than 30 s, and then goes to `PBXHA_THEN`.
pub const AWAIT_NAMES: u32 = 90;
/// The same after the wait that precedes a queue. The callers of a queue enter it in their order only if all wait equally long.
pub const SETTLE_AND_AWAIT_NAMES: u32 = 96;
/// Pushes a frame of the Gosub stack, then goes on as [`ASSIGN`].
pub const PUSH_FRAME: u32 = 100;
/// Where a dialled channel begins, with the name of its first list.
pub const PREDIAL: u32 = 102;
/// Sets the list of variables that `PBXHA_LIST` names, then goes to `PBXHA_GOTO`.
pub const ASSIGN: u32 = 103;
/// Runs the owner's subroutine, then goes to `PBXHA_RUN`.
pub const RESTORED: u32 = 105;
pub const RETURN: u32 = 110;
pub const HANGUP: u32 = 111;
/// Goes to `PBXHA_ENTRY` once `PBXHA_CONFERENCE` has a marked user. If none is there within five seconds, that user has left, and it goes to `PBXHA_NEXT`.
pub const AWAIT_MARKED_USER: u32 = 113;
/// Dials the partner, and after the conversation goes to `PBXHA_NEXT`.
pub const CONVERSATION: u32 = 120;
/// Where it goes after that conversation.
const AFTER_CONVERSATION: u32 = 124;
/// Joins the bridge of the channel `PBXHA_DATA`, which has until `PBXHA_UNTIL` to get one.
pub const THIRD_PARTY: u32 = 130;
/// Takes the caller `PBXHA_HELD` from its music.
pub const END_CONSULTATION: u32 = 140;
/// Plays music while the group `PBXHA_GROUP` has a channel.
pub const HELD: u32 = 150;
/// Stays answered for as long, without a CDR.
pub const IN_USE: u32 = 160;
/// An agent's hangup handler: tells the queue that the conversation `PBXHA_QUEUE_CALL` is over, so that the wrap-up time begins.
pub const WRAP_UP: u32 = 167;
/// As [`CONVERSATION`], for a partner that gets a new dialog. If it declines `Replaces`, `PBXHA_RING` is dialled.
pub const NEW_DIALOG: u32 = 170;
/// Goes to the owner's fallback context.
pub const PARTNER_LOST: u32 = 176;
/// Plays to a party whose partner is not back yet.
pub const WAIT: u32 = 180;
/// Waits until the sidecar has unlocked `PBXHA_CONFERENCE`, and enters it.
pub const LOCKED_CONFERENCE: u32 = 185;
/// Until the Unix time `PBXHA_UNTIL`, tries a queue again that is empty: its agents may not have registered yet.
const AFTER_QUEUE: u32 = 192;
/// Two short beeps every three seconds. A tone by name would need indications.conf.
const WAIT_TONE: &str = "425/150,0/150,425/150,0/2550";
const APPLICATIONS: u32 = 200;
/// Seconds for Asterisk to update its device states and bridges, after the phones of other calls have answered.
const SETTLE_TIME: &str = "0.2";

/// The priority that runs a repeatable application with `PBXHA_DATA`, and then goes to `PBXHA_NEXT`.
pub fn application_priority(name: &str) -> Option<u32> {
    let mut numbered = (APPLICATIONS..).step_by(5).zip(REPEATABLE);
    numbered
        .find(|(_, it)| *it == name)
        .map(|(priority, _)| priority)
}

/// The variable with a hangup handler that names a channel. The `seed` keeps it apart from those of a channel whose place this one takes.
pub fn handler_variable(seed: u64, index: usize) -> String {
    format!("PBXHA_HANDLER_{seed}_{index}")
}

/// The hangup handler that runs the one in that variable.
pub fn naming_handler(variable: &str) -> String {
    format!("{CONTEXT},s,{NAMING_HANDLER}({variable})")
}

/// The priority of Queue itself, after its wait.
pub fn settled_queue_priority() -> u32 {
    application_priority(QUEUE).map_or(HANGUP, |it| it + 1)
}

/// Writes it into the running dialplan. Asterisk forgets it at each reload of the dialplan.
pub async fn install(ami: &Ami, settings: &CallsSpec) -> Result<(), AmiError> {
    // Asterisk looks for these in the channel's context: after a hangup, and after `TIMEOUT(absolute)`.
    let has_talked =
        format!(r#"$["${{PBXHA_RUN}}"="{CONVERSATION}" | "${{PBXHA_RUN}}"="{NEW_DIALOG}"]"#);
    let is_corrected = format!("$[{has_talked} & {HAS_ANSWER_TIME}]?2:3");
    let times = [("GotoIf", &*is_corrected), ("MSet", WHOLE_TIMES)];
    let has_h = format!("${{DIALPLAN_EXISTS(${{PBXHA_CONTEXT}},h,1)}}?:s,{HANGUP}");
    let (has_run_h, own_t) = (format!("{OWN_CONTEXT}="), if_in_own_context("T"));
    let h = [
        ("GotoIf", &*has_h),
        ("Set", &*has_run_h),
        ("Goto", "${PBXHA_CONTEXT},h,1"),
    ];
    let t = [("GotoIf", &*own_t), ("Hangup", "")];
    for (extension, steps) in [("h", &h[..]), ("T", &t[..])] {
        add_steps(ami, CONTEXT, extension, 1, &[&times, steps].concat()).await?;
    }
    // And for these after the keys `*` and `0` in voicemail.
    for extension in ["a", "o"] {
        let run_own = if_in_own_context(extension);
        // Without that extension the application starts again.
        let again = format!("${{{RECOVERED}}}?s,${{PBXHA_RUN}}");
        let steps = [("GotoIf", &*run_own), ("GotoIf", &*again), ("Hangup", "")];
        add_steps(ami, CONTEXT, extension, 1, &steps).await?;
    }
    let (list, start) = (
        format!("PBXHA_LIST=${{{LOCAL_LIST}}}"),
        format!("${{{LOCAL_START}}}"),
    );
    add_steps(
        ami,
        LOCAL_CONTEXT,
        "_X!",
        1,
        &[("Set", &list), ("Goto", &start)],
    )
    .await?;
    let predial = format!("${{ARGC}}?{CONTEXT},s,{PREDIAL}");
    add_steps(ami, LOCAL_CONTEXT, "s", 1, &[("GotoIf", &predial)]).await?;
    // From the end: Originate finds its first step only once all others are there.
    for (priority, steps) in sections(settings).iter().rev() {
        let steps: Vec<_> = steps.iter().map(|(name, data)| (*name, &**data)).collect();
        add_steps(ami, CONTEXT, "_.", *priority, &steps).await?;
    }
    Ok(())
}

/// Whether [`install`] is still in effect.
pub async fn is_installed(ami: &Ami) -> Result<bool, AmiError> {
    let question = format!("DIALPLAN_EXISTS({CONTEXT},s,{AWAIT_NAMES})");
    match ami.action("Getvar", &[("Variable", &question)]).await {
        Ok(answer) => Ok(answer.message.get("Value") == Some("1")),
        Err(AmiError::Refused { .. }) => Ok(false),
        Err(error) => Err(error),
    }
}

type Steps = Vec<(&'static str, String)>;

const HAS_ANSWER_TIME: &str = "$[0${PBXHA_ANSWERED_AT}>0]";
/// Dial counts these from the answer of the new channel.
const WHOLE_TIMES: &str = "ANSWEREDTIME=$[${EPOCH}-${PBXHA_CONNECTED_AT}],DIALEDTIME=$[${EPOCH}-${PBXHA_ANSWERED_AT}],\
                           ANSWEREDTIME_MS=$[${EPOCH}-${PBXHA_CONNECTED_AT}]000,DIALEDTIME_MS=$[${EPOCH}-${PBXHA_ANSWERED_AT}]000";

fn if_answered() -> (&'static str, String) {
    (
        "GotoIf",
        format!(r#"$["${{DIALSTATUS}}"="ANSWER"]?{AFTER_CONVERSATION}"#),
    )
}

fn step(name: &'static str, data: &str) -> (&'static str, String) {
    (name, data.to_owned())
}

/// The arguments of a `GotoIf` to this extension of the context in which the channel was.
fn if_in_own_context(extension: &str) -> String {
    let own = format!("${{PBXHA_CONTEXT}},{extension},1");
    format!("${{DIALPLAN_EXISTS({own})}}?{own}")
}

/// A `GotoIf` or `GosubIf` to one of the owner's contexts.
fn if_exists(name: &'static str, context: &str) -> (&'static str, String) {
    (
        name,
        format!("${{DIALPLAN_EXISTS({context},s,1)}}?{context},s,1"),
    )
}

fn sections_for_connections(settings: &CallsSpec) -> [(u32, Steps); 5] {
    let rings = r#"$["${PBXHA_RING:0:1}"="P" & ("${DIALSTATUS}"="NOANSWER" | ${HANGUPCAUSE}=17 | ${HANGUPCAUSE}=21)]"#;
    let new_dialog = vec![
        step("Dial", "${PBXHA_DATA}"),
        if_answered(),
        ("GotoIf", format!("{rings}?:{PARTNER_LOST}")),
        step("Wait", SETTLE_TIME),
        step("Dial", "${PBXHA_RING}"),
        if_answered(),
    ];
    let mut partner_lost = vec![step("Set", "PBXHA_PARTNER_LOST=1")];
    partner_lost.extend(
        settings
            .fallback_context
            .as_deref()
            .map(|it| if_exists("GotoIf", it)),
    );
    partner_lost.push(step("Hangup", ""));
    let mut wait = vec![step("Set", "CDR_PROP(disable)=1")];
    wait.extend(
        settings
            .waiting_context
            .as_deref()
            .map(|it| if_exists("GosubIf", it)),
    );
    wait.extend([step("PlayTones", WAIT_TONE), step("Wait", "3600")]);
    let enter = |name| {
        (
            "Goto",
            application_priority(name).unwrap_or(HANGUP).to_string(),
        )
    };
    let is_locked =
        r#"$["${CONFBRIDGE_INFO(locked,${PBXHA_CONFERENCE})}"="1" & ${EPOCH}<${PBXHA_UNTIL}]"#;
    let locked_conference = vec![
        step("Set", "PBXHA_UNTIL=$[${EPOCH}+5]"),
        ("Set", format!("{UNLOCK}=${{PBXHA_CONFERENCE}}")),
        ("GotoIf", format!("{is_locked}?:{}", LOCKED_CONFERENCE + 5)),
        step("Wait", SETTLE_TIME),
        ("Goto", (LOCKED_CONFERENCE + 1).to_string()),
        enter(CONFBRIDGE),
    ];
    let is_empty = r#"$["${QUEUESTATUS:-5}"="EMPTY" & ${EPOCH}<0${PBXHA_UNTIL}]"#;
    let after_queue = vec![
        ("GotoIf", format!("{is_empty}?{}", AFTER_QUEUE + 2)),
        step("Goto", "${PBXHA_NEXT}"),
        step("PlayTones", WAIT_TONE),
        step("Wait", "2.8"),
        step("StopPlayTones", ""),
        enter(QUEUE),
    ];
    [
        (NEW_DIALOG, new_dialog),
        (PARTNER_LOST, partner_lost),
        (WAIT, wait),
        (LOCKED_CONFERENCE, locked_conference),
        (AFTER_QUEUE, after_queue),
    ]
}

fn sections_after_conversation() -> [(u32, Steps); 2] {
    let own = format!("${{{OWN_PRESENTATION}}}");
    let after = vec![
        (
            "GotoIf",
            format!(r#"$["{own}"=""]?{}"#, AFTER_CONVERSATION + 2),
        ),
        ("Set", format!("{PRESENTATION}={own}")),
        (
            "GotoIf",
            format!("{HAS_ANSWER_TIME}?:{}", AFTER_CONVERSATION + 4),
        ),
        step("MSet", WHOLE_TIMES),
        // The phone's own dialplan goes on.
        ("Set", format!("{OWN_CONTEXT}=")),
        step("Goto", "${PBXHA_NEXT}"),
    ];
    let wrap_up = vec![
        step(
            "QueueUpdate",
            "${PBXHA_QUEUE_CALL},ANSWER,$[${EPOCH}-${PBXHA_CONNECTED_AT}],pbxha",
        ),
        step("Return", ""),
    ];
    [(AFTER_CONVERSATION, after), (WRAP_UP, wrap_up)]
}

fn sections_for_handlers() -> [(u32, Steps); 3] {
    // The sidecar's `h` clears the variable before it leads to one of the owner's.
    let [here, last] = ["STACK_PEEK(1,c)", LAST_CONTEXT]
        .map(|it| format!("${{DIALPLAN_EXISTS(${{{it}}},h,1)}}=0"));
    let is_without_h = format!(r#"$["${{STACK_PEEK(1,c)}}"="{CONTEXT}" | ({here} & {last})]"#);
    let (own, end) = (format!("${{{OWN_CONTEXT}}},h,1"), OWN_H + 6);
    let own_h = vec![
        ("GotoIf", format!("{is_without_h}?:{end}")),
        ("GotoIf", format!(r#"$["${{{OWN_CONTEXT}}}"=""]?{end}"#)),
        ("GotoIf", format!("{HAS_ANSWER_TIME}?:{}", OWN_H + 4)),
        step("MSet", WHOLE_TIMES),
        // The phone's own Dial had reached the Local channel.
        step("Set", "DIALSTATUS=ANSWER"),
        ("GotoIf", format!("${{DIALPLAN_EXISTS({own})}}?{own}")),
        step("Return", ""),
    ];
    let naming = vec![step("Gosub", "${${ARG1}}"), step("Return", "")];
    let unmade = vec![
        ("GotoIf", format!("${{${{ARG1}}}}?{}", UNMADE_LOCAL + 5)),
        step("Set", "PBXHA_LIST=${ARG2}"),
        step("Set", "PBXHA_GOTO=0"),
        step("MSet", "${${PBXHA_LIST}}"),
        (
            "GotoIf",
            format!("$[${{PBXHA_GOTO}}={ASSIGN}]?{}", UNMADE_LOCAL + 2),
        ),
        step("Return", ""),
    ];
    [
        (UNMADE_LOCAL, unmade),
        (OWN_H, own_h),
        (NAMING_HANDLER, naming),
    ]
}

fn sections_for_applications(settings: &CallsSpec) -> [(u32, Steps); 3] {
    let fail = vec![
        step("Set", "STASISSTATUS=FAILED"),
        ("Goto", format!("${{{AFTER_REFUSAL}}}")),
    ];
    let enter = vec![
        step("Stasis", "${PBXHA_DATA}"),
        step("GotoIf", r#"$["${STASISSTATUS}"="SUCCESS"]?${PBXHA_NEXT}"#),
        step("Wait", "0.05"),
        (
            "GotoIf",
            format!("$[${{EPOCH}}<${{PBXHA_UNTIL}}]?{ENTER_STASIS}"),
        ),
        ("Goto", LEAVE_STASIS.to_string()),
    ];
    let mut leave = vec![
        ("Set", format!("{LEFT_STASIS}=1")),
        (
            "GotoIf",
            format!("${{PBXHA_IS_MUTED}}?:{}", LEAVE_STASIS + 3),
        ),
        step("Set", "MUTEAUDIO(all)=off"),
    ];
    let fallback = settings.fallback_context.as_deref();
    leave.extend(fallback.map(|it| if_exists("GotoIf", it)));
    leave.push(step("Hangup", ""));
    [
        (FAIL_STASIS, fail),
        (ENTER_STASIS, enter),
        (LEAVE_STASIS, leave),
    ]
}

/// Each wait is longer than the last, since the events of these steps delay a sidecar that is behind.
fn await_names_steps() -> Steps {
    let is_over = format!(r#"$["${{{RENAMED}}}"!="" | ${{PBXHA_WAITS}}>54]"#);
    vec![
        step("Set", "PBXHA_WAITS=$[0${PBXHA_WAITS}+1]"),
        ("GotoIf", format!("{is_over}?{}", AWAIT_NAMES + 4)),
        step("Wait", "$[${PBXHA_WAITS}*0.02]"),
        ("Goto", AWAIT_NAMES.to_string()),
        step("Goto", "${PBXHA_THEN}"),
    ]
}

fn await_marked_user_steps() -> Steps {
    let has_marked_user = "$[0${CONFBRIDGE_INFO(marked,${PBXHA_CONFERENCE})}>0]";
    let again = format!("$[${{EPOCH}}<=${{PBXHA_UNTIL}}]?{}", AWAIT_MARKED_USER + 1);
    vec![
        step("Set", "PBXHA_UNTIL=$[${EPOCH}+5]"),
        ("GotoIf", format!("{has_marked_user}?${{PBXHA_ENTRY}}")),
        step("Wait", "0.1"),
        ("GotoIf", again),
        step("Set", "CONFBRIDGE_RESULT=ENDMARKED"),
        step("Goto", "${PBXHA_NEXT}"),
    ]
}

fn third_party_steps() -> Steps {
    let add = step("BridgeAdd", "${PBXHA_DATA}");
    let if_added = (
        "GotoIf",
        format!(r#"$["${{BRIDGERESULT}}"="SUCCESS"]?{HANGUP}"#),
    );
    let is_dialling = "$[0${CHANNEL_EXISTS(${PBXHA_DATA})}>0 & ${EPOCH}<0${PBXHA_UNTIL}]";
    vec![
        step("Wait", SETTLE_TIME),
        add.clone(),
        if_added.clone(),
        step("Wait", "1"),
        add,
        if_added,
        ("GotoIf", format!("{is_dialling}?{}", THIRD_PARTY + 3)),
        step("Hangup", ""),
    ]
}

fn sections(settings: &CallsSpec) -> Vec<(u32, Steps)> {
    let (hangup, next) = (step("Hangup", ""), step("Goto", "${PBXHA_NEXT}"));
    let mut restore = vec![
        ("Gosub", format!("{ASSIGN}(${{PBXHA_PLACEHOLDERS}})")),
        step("Goto", "${PBXHA_RETURN}"),
        step("Set", "PBXHA_LIST=${ARG1}"),
        // The originated channel may have ended, and its lists with it.
        ("MSet", format!("PBXHA_GOTO={HANGUP},${{${{PBXHA_LIST}}}}")),
        step("Goto", "${PBXHA_GOTO}"),
    ];
    restore.extend(
        settings
            .gosub_context
            .as_deref()
            .map(|it| if_exists("GosubIf", it)),
    );
    let run = [
        ("Set", format!("{RECOVERED}=${{{SEED}}}")),
        step("Goto", "${PBXHA_RUN}"),
    ];
    restore.extend(run.clone());
    // The first wait gives the channels of the group the time to come.
    let wait_for_group = |first: u32| {
        let again = format!("${{GROUP_COUNT(${{PBXHA_GROUP}})}}?{}", first + 1);
        [
            ("Wait", RECOVERY_TIMEOUT.as_secs().to_string()),
            step("Wait", "1"),
            ("GotoIf", again),
            hangup.clone(),
        ]
    };
    let mut sections = vec![
        (AWAIT_NAMES, await_names_steps()),
        (
            SETTLE_AND_AWAIT_NAMES,
            vec![step("Wait", SETTLE_TIME), ("Goto", AWAIT_NAMES.to_string())],
        ),
        (PUSH_FRAME, restore),
        // Without waiting for audio.
        (ANSWER_LOCAL, vec![step("Answer", ",i")]),
        (LOCAL_RESTORED, run.into()),
        (RETURN, vec![step("Return", ""), hangup.clone()]),
        (
            CONVERSATION,
            vec![
                step("Dial", "${PBXHA_DATA}"),
                // A partner who does not come back is no reason to try the next trunk.
                if_answered(),
                hangup.clone(),
            ],
        ),
        (AWAIT_MARKED_USER, await_marked_user_steps()),
        (THIRD_PARTY, third_party_steps()),
        (
            END_CONSULTATION,
            vec![step("Bridge", "${PBXHA_HELD},x"), hangup.clone()],
        ),
        (
            HELD,
            [step("StartMusicOnHold", "")]
                .into_iter()
                .chain(wait_for_group(HELD + 1))
                .collect(),
        ),
        (
            IN_USE,
            [step("Set", "CDR_PROP(disable)=1"), step("Answer", "")]
                .into_iter()
                .chain(wait_for_group(IN_USE + 2))
                .collect(),
        ),
    ];
    sections.extend(sections_for_connections(settings));
    sections.extend(sections_after_conversation());
    sections.extend(sections_for_handlers());
    if !settings.applications.is_empty() {
        sections.extend(sections_for_applications(settings));
    }
    sections.extend(REPEATABLE.into_iter().filter_map(|name| {
        // A member's profile must not count in a later conference.
        let clear = (name == CONFBRIDGE).then(|| step("Set", "CONFBRIDGE(user,clear)=yes"));
        let settle = (name == QUEUE).then(|| step("Wait", SETTLE_TIME));
        let steps = [
            settle,
            Some(step(name, "${PBXHA_DATA}")),
            clear,
            Some(if name == QUEUE {
                ("Goto", AFTER_QUEUE.to_string())
            } else {
                next.clone()
            }),
        ];
        let steps = steps.into_iter().flatten();
        Some((application_priority(name)?, steps.collect()))
    }));
    sections
}

/// Writes applications and their arguments into the running dialplan, the first of them last; false if Asterisk refuses.
pub async fn add_steps(
    ami: &Ami,
    context: &str,
    extension: &str,
    first_priority: u32,
    steps: &[(&str, &str)],
) -> Result<bool, AmiError> {
    let numbered: Vec<_> = (first_priority..).zip(steps).collect();
    for (priority, (name, data)) in numbered.into_iter().rev() {
        let priority = priority.to_string();
        let step = [
            ("Context", context),
            ("Extension", extension),
            ("Priority", &priority),
            ("Application", name),
            ("ApplicationData", data),
            ("Replace", "yes"),
        ];
        if !is_accepted(ami.action("DialplanExtensionAdd", &step).await)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether Asterisk has accepted an action.
pub fn is_accepted(response: Result<Response, AmiError>) -> Result<bool, AmiError> {
    Ok(accepted(response)?.is_some())
}

/// The answer, if the action [is accepted](is_accepted).
pub fn accepted(response: Result<Response, AmiError>) -> Result<Option<Response>, AmiError> {
    match response {
        Ok(answer) => Ok(Some(answer)),
        Err(AmiError::Refused { .. }) => Ok(None),
        // Nothing was sent, and the connection is intact. A caller's text can exceed an AMI line, or have a CR in it.
        Err(AmiError::Protocol { source }) => {
            tracing::warn!(error = %source, "cannot send an AMI action for a call");
            Ok(None)
        }
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[tokio::test]
    async fn an_overlong_contact_does_not_end_the_session() {
        let manager =
            pbx_asterisk::ami_client::FakeManager::start(|_| "Response: Success\r\n\r\n".into());
        let ami = manager.connect(Duration::from_secs(10)).await;
        for (user, is_sent) in [("1".repeat(1100), false), ("1".into(), true)] {
            let channel = format!("PJSIP/trunk/sip:{user}@192.0.2.1");
            let response = ami.action("Originate", &[("Channel", &channel)]).await;
            assert_eq!(is_accepted(response).unwrap(), is_sent);
        }
    }

    #[test]
    fn sections_do_not_overlap() {
        let settings = CallsSpec {
            gosub_context: Some("own".into()),
            fallback_context: Some("own".into()),
            waiting_context: Some("own".into()),
            applications: vec!["desk".into()],
            ..CallsSpec::default()
        };
        let mut sections = sections(&settings);
        sections.sort_by_key(|(priority, _)| *priority);
        for pair in sections.windows(2) {
            assert!(pair[0].0 + pair[0].1.len() as u32 <= pair[1].0, "{pair:?}");
        }
    }
}
