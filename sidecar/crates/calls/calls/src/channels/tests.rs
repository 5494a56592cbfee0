//! Channels and calls, from events and answers as Asterisk 22 prints them.

use std::collections::BTreeMap;

use pbx_asterisk::ami_client::read_messages;

use super::*;
use crate::dialplan::{RECOVERED, SEED};

const ALICE: &str = "PJSIP/alice-00000001";
const BOB: &str = "PJSIP/bob-00000002";
const LOCAL: [&str; 2] = ["Local/1@in-00000001;1", "Local/1@in-00000001;2"];

/// An Asterisk whose channels are all at `in,10,PRIORITY`, and whose unique IDs and Call-IDs are their names.
struct Pbx {
    channels: Channels,
    /// Each channel's priority and application.
    steps: BTreeMap<String, (u32, String)>,
    /// The priority whose arguments are being evaluated.
    evaluated: Option<u32>,
    number: String,
    /// `CALLERID(rdnis)`, which no event shows.
    diverted_from: String,
}

impl Pbx {
    fn new(names: &[&str]) -> Self {
        let settings = CallsSpec {
            recover: true,
            exclude_variables: vec!["PIN".into()],
            ..CallsSpec::default()
        };
        let mut pbx = Self {
            channels: Channels::new(settings),
            steps: BTreeMap::new(),
            evaluated: None,
            number: "1".into(),
            diverted_from: String::new(),
        };
        for name in names {
            pbx.event("Newchannel", name, "");
        }
        pbx
    }

    /// With these steps of `in,10`.
    fn with_dialplan(steps: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let lines = (1..)
            .zip(steps)
            .map(|(at, step)| format!("exten => 10,{at},{step}\n"));
        let text = ["[in]\n".to_owned()].into_iter().chain(lines);
        std::fs::write(
            folder.path().join("extensions.conf"),
            text.collect::<String>(),
        )
        .unwrap();
        let mut pbx = Self::new(&[ALICE]);
        pbx.channels
            .set_dialplan(Dialplan::read(folder.path()).unwrap().into());
        pbx
    }

    /// Whether Alice's next update withdraws her step for an outside effect.
    fn is_withdrawn(&mut self) -> bool {
        self.updates().get(ALICE).is_some_and(|it| {
            it.application.is_none() && it.snapshot.as_ref().unwrap().has_outside_effect
        })
    }

    fn headers(&self, name: &str) -> String {
        let (number, priority) = (&self.number, self.steps.get(name).map_or(1, |step| step.0));
        format!(
            "Channel: {name}\r\nChannelState: 6\r\nChannelStateDesc: Up\r\nCallerIDNum: {number}\r\nCallerIDName: <unknown>\r\n\
             ConnectedLineNum: <unknown>\r\nConnectedLineName: <unknown>\r\nLanguage: en\r\nAccountCode: {name}\r\nContext: in\r\n\
             Exten: 10\r\nPriority: {priority}\r\nUniqueid: {name}\r\nLinkedid: of-{name}\r\n"
        )
    }

    fn send(&mut self, text: &str) {
        self.channels
            .on_event(Duration::ZERO, &read_messages(text)[0]);
    }

    fn event(&mut self, kind: &str, name: &str, more: &str) {
        self.send(&format!(
            "Event: {kind}\r\nPrivilege: call,all\r\n{}{more}\r\n",
            self.headers(name)
        ));
    }

    fn step(&mut self, name: &str, application: &str, data: &str) {
        self.evaluated = None;
        let step = self.steps.entry(name.into()).or_default();
        *step = (step.0 + 1, application.into());
        self.event(
            "Newexten",
            name,
            &format!("Extension: 10\r\nApplication: {application}\r\nAppData: {data}\r\n"),
        );
    }

    fn set(&mut self, name: &str, variables: &[(&str, &str)]) {
        for (variable, value) in variables {
            self.event(
                "VarSet",
                name,
                &format!("Variable: {variable}\r\nValue: {value}\r\n"),
            );
        }
    }

    fn bridge(&mut self, kind: &str, id: &str, names: &[&str]) {
        for name in names {
            let bridge =
                format!("BridgeUniqueid: {id}\r\nBridgeType: basic\r\nBridgeName: <unknown>\r\n");
            self.send(&format!(
                "Event: {kind}\r\nPrivilege: call,all\r\n{bridge}{}\r\n",
                self.headers(name)
            ));
        }
    }

    fn updates(&mut self) -> BTreeMap<Box<str>, ChannelUpdate> {
        for Question {
            channel,
            needs_call_id,
        } in self.channels.questions()
        {
            let application = self.steps.get(&*channel).map_or("AppDial", |step| &step.1);
            let (application, priority) = self.evaluated.map_or((application, 0), |it| ("", it));
            let text = format!(
                "Event: Status\r\n{}Type: PJSIP\r\nDNID: 10\r\nEffectiveConnectedLineNum: 2\r\nEffectiveConnectedLineName: B\r\nTimeToHangup: 0\r\n\
                 BridgeID: \r\nApplication: {application}\r\nData: \r\nNativeformats: (alaw)\r\nReadformat: alaw\r\nReadtrans: \r\nWriteformat: alaw\r\n\
                 Writetrans: \r\nCallgroup: 0\r\nPickupgroup: 0\r\nSeconds: 1\r\nVariable: CALLERID(rdnis)={}\r\nVariable: GROUP_LIST()=\r\n\
                 Variable: CONTEXT=in\r\nVariable: PRIORITY={priority}\r\nActionID: 1\r\n\r\n",
                self.headers(&channel),
                self.diverted_from
            );
            self.channels.on_answer(
                &channel,
                Some(&read_messages(&text)[0]),
                needs_call_id.then(|| channel.clone()),
            );
        }
        self.channels.take_updates().into_iter().collect()
    }
}

fn pairs(assignments: &[(Box<str>, Box<str>)]) -> Vec<(&str, &str)> {
    assignments
        .iter()
        .map(|(name, value)| (&**name, &**value))
        .collect()
}

#[test]
fn phones_are_paired_through_local_channels_whose_handlers_they_get() {
    let mut pbx = Pbx::new(&[BOB, ALICE, LOCAL[0], LOCAL[1]]);
    pbx.step(ALICE, "Dial", "Local/1@in/n");
    pbx.set(LOCAL[1], &[("OWN", "1")]);
    pbx.event("HangupHandlerPush", LOCAL[1], "Handler: ended,s,1\r\n");
    pbx.step(LOCAL[1], "Dial", "PJSIP/bob");
    pbx.bridge("BridgeEnter", "b", &[BOB, LOCAL[1]]);
    pbx.bridge("BridgeEnter", "a", &[LOCAL[0], ALICE]);
    let updates = pbx.updates();
    assert!(
        updates.len() == 2
            && updates
                .values()
                .all(|it| *it.linkedid == *ALICE && it.application.is_none())
    );
    let alice = updates[ALICE].snapshot.as_ref().unwrap();
    assert!(alice.is_first && alice.is_complete);
    assert_eq!(
        (&*alice.hangup_handlers[0], pairs(&alice.variables)),
        ("ended,s,1", vec![("OWN", "1")])
    );
}

#[test]
fn a_caller_behind_a_local_channel_has_its_present_number_and_its_own_account() {
    let mut pbx = Pbx::new(&[ALICE, LOCAL[0], LOCAL[1]]);
    pbx.step(ALICE, "Dial", "Local/1@in/n");
    pbx.step(LOCAL[1], "Queue", "help");
    pbx.bridge("BridgeEnter", "a", &[LOCAL[0], ALICE]);
    pbx.updates();
    pbx.number = "7".into();
    pbx.event("NewConnectedLine", LOCAL[0], "");
    let snapshot = pbx.updates()[ALICE].snapshot.clone().unwrap();
    assert_eq!(snapshot.setting("CALLERID(num)"), Some("7"));
    assert_eq!(snapshot.setting("CHANNEL(accountcode)"), Some(ALICE));
}

#[test]
fn a_ringing_phone_has_its_account_code_for_an_answer_in_the_gap() {
    let mut pbx = Pbx::new(&[ALICE, BOB]);
    pbx.step(ALICE, "Dial", "PJSIP/bob");
    let dialled = format!("DestChannel: {BOB}\r\nDestUniqueid: 2\r\nDestAccountCode: sales\r\n");
    pbx.event("DialBegin", ALICE, &dialled);
    pbx.channels.on_answer(BOB, None, Some(BOB.into()));
    let snapshot = pbx.updates()[BOB].snapshot.clone().unwrap();
    assert_eq!(snapshot.setting("CHANNEL(accountcode)"), Some("sales"));
}

#[test]
fn of_two_inherited_variables_with_one_name_the_first_counts() {
    let snapshot = snapshot_after(|pbx| {
        pbx.set(ALICE, &[("__A", "1"), ("__B", "1"), ("__A", "2")]);
        pbx.step(ALICE, "Set", "__B=2");
        pbx.set(ALICE, &[("__B", "2")]);
    });
    assert_eq!(pairs(&snapshot.variables), [("__A", "1"), ("__B", "2")]);
}

#[test]
fn a_return_leaves_the_outer_frame_as_it_was() {
    let mut pbx = Pbx::new(&[ALICE]);
    pbx.step(ALICE, "Gosub", "a,s,1(x)");
    pbx.set(
        ALICE,
        &[
            ("LOCAL(ARG1)", "x"),
            ("LOCAL(ARGC)", "1"),
            ("__ALL", r"a\\b"),
        ],
    );
    pbx.step(ALICE, "ExecIf", "0?NoOp():Gosub(b,s,1(y:z))");
    pbx.set(
        ALICE,
        &[
            ("LOCAL(ARG1)", "y:z"),
            ("LOCAL(ARGC)", "1"),
            ("LOCAL(ALL)", "inner"),
        ],
    );
    pbx.step(ALICE, "Return", "");
    pbx.set(ALICE, &[("ALL", ""), ("ARGC", ""), ("ARG1", "")]);
    assert!(pbx.updates().is_empty(), "the next step comes at once");
    pbx.step(ALICE, "Wait", "9");
    let snapshot = pbx.updates()[ALICE].snapshot.clone().unwrap();
    assert_eq!(pairs(&snapshot.variables), [("__ALL", r"a\b")]);
    let [frame] = &snapshot.frames[..] else {
        panic!("{snapshot:?}")
    };
    assert_eq!(
        (&*frame.return_to, pairs(&frame.locals)),
        ("in,10,2", vec![("ARG1", "x"), ("ARGC", "1")])
    );
}

#[test]
fn a_variable_that_is_excluded_or_would_be_cut_is_left_out_whole() {
    for variable in [
        ("_PIN", "1234"),
        ("BODY", &"x".repeat(2000)),
        ("LINES", r"a\nb"),
    ] {
        let mut pbx = Pbx::new(&[ALICE]);
        pbx.set(ALICE, &[variable]);
        pbx.step(ALICE, "Wait", "9");
        let snapshot = pbx.updates()[ALICE].snapshot.clone().unwrap();
        assert!(
            snapshot.variables.is_empty() && !snapshot.is_complete,
            "{snapshot:?}"
        );
    }
}

#[test]
fn a_dial_whose_conversation_is_over_is_not_repeated() {
    let mut pbx = Pbx::new(&[ALICE, BOB]);
    pbx.step(ALICE, "Dial", "PJSIP/bob");
    assert_eq!(
        &*pbx.updates()[ALICE].application.as_ref().unwrap().name,
        "Dial"
    );
    pbx.bridge("BridgeEnter", "a", &[BOB, ALICE]);
    pbx.updates();
    pbx.bridge("BridgeLeave", "a", &[BOB, ALICE]);
    assert_eq!(pbx.updates()[ALICE].endpoint, None);
}

#[test]
fn a_line_break_in_a_function_of_status_gives_the_call_up() {
    for number in [
        "1\nrest",
        "1\r\nUnknown: header",
        "1\r\nVariable: GROUP_LIST()=",
        "1\r\nVariable: CALLERID(rdnis)=2",
        "1\r\nActionID: 1",
    ] {
        let mut pbx = Pbx::new(&[ALICE]);
        pbx.diverted_from = number.into();
        pbx.step(ALICE, "Wait", "9");
        assert!(pbx.updates()[ALICE].application.is_none(), "{number:?}");
        assert_eq!(pbx.channels.take_ambiguous(), 1);
    }
}

#[test]
fn a_line_break_in_any_value_makes_the_application_unrecoverable() {
    for (number, data) in [
        ("1\nContext: outside\nExten: 900", "9"),
        ("1\r\ncontext: outside", "9"),
        ("1\r\nChannel: PJSIP/other-00000002", "9"),
        ("1\r\nAppData: (Outgoing Line)", "9"),
        ("1\nrest", "9"),
        ("1", "9\r\nPriority: 7"),
        ("1", "9\r\nUnknown: header"),
        ("1", "9\r\nAppData: 8"),
    ] {
        let mut pbx = Pbx::new(&[ALICE]);
        pbx.step(ALICE, "Wait", "9");
        assert_eq!(
            &*pbx.updates()[ALICE].application.as_ref().unwrap().next_step,
            "in,10,2"
        );
        pbx.number = number.into();
        pbx.step(ALICE, "Wait", data);
        let update = &pbx.updates()[ALICE];
        let step = update.snapshot.as_ref().and_then(|it| it.step.as_ref());
        assert!(
            update.application.is_none() && step.is_none(),
            "{number} {data}"
        );
        assert!(pbx.channels.take_ambiguous() > 0);
    }
}

#[test]
fn a_caller_joins_no_other_call() {
    let mut pbx = Pbx::new(&[ALICE, BOB]);
    pbx.bridge("BridgeEnter", "a", &[BOB]);
    pbx.number = "1\nBridgeUniqueid: a".into();
    pbx.bridge("BridgeEnter", "b", &[ALICE]);
    pbx.number = "1".into();
    pbx.bridge("BridgeEnter", &format!("c\nChannel: {BOB}"), &[ALICE]);
    assert_eq!(pbx.channels.call_of(ALICE).len(), 1);
    assert_eq!(pbx.channels.by_name[BOB].bridge.as_deref(), Some("a"));
}

#[test]
fn every_event_is_among_the_requirements() {
    for recovers in [false, true] {
        let required: Vec<_> = pbx_asterisk_config::requirements::events(recovers).collect();
        for event in subscription(recovers, 0).events {
            assert!(required.iter().any(|(name, _)| name == event), "{event}");
        }
    }
}

#[test]
fn the_first_step_after_a_transfer_is_asked_for() {
    let name_of = |pbx: &mut Pbx| {
        let update = pbx.updates().remove(ALICE).unwrap();
        update.application.map(|it| it.name.to_string())
    };
    for (old, data) in [("Dial", "PJSIP/bob"), ("AppDial", "(Outgoing Line)")] {
        let mut pbx = Pbx::new(&[ALICE]);
        pbx.step(ALICE, old, data);
        pbx.bridge("BridgeEnter", "a", &[ALICE]);
        pbx.steps.insert(ALICE.into(), (6, String::new()));
        pbx.step(ALICE, old, data);
        pbx.steps.insert(ALICE.into(), (7, "Playback".into()));
        pbx.updates();
        pbx.bridge("BridgeLeave", "a", &[ALICE]);
        assert_eq!(name_of(&mut pbx).as_deref(), Some("Playback"));
        pbx.event("AGIExecStart", ALICE, "");
        assert_eq!(name_of(&mut pbx), None);
    }
}

#[test]
fn a_cleared_hash_stays_empty() {
    let mut pbx = Pbx::new(&[ALICE]);
    pbx.set(ALICE, &[("__~HASH~a~key~", "1"), ("~HASH~ab~key~", "2")]);
    pbx.step(ALICE, "ClearHash", "a");
    pbx.step(ALICE, "Wait", "9");
    let snapshot = pbx.updates()[ALICE].snapshot.clone().unwrap();
    assert_eq!(pairs(&snapshot.variables), [("~HASH~ab~key~", "2")]);
}

/// Alice's snapshot once she waits after `steps`.
fn snapshot_after(
    steps: impl FnOnce(&mut Pbx),
) -> std::sync::Arc<pbx_call_state::snapshot::ChannelSnapshot> {
    let mut pbx = Pbx::new(&[ALICE]);
    steps(&mut pbx);
    pbx.step(ALICE, "Wait", "60");
    pbx.updates()[ALICE].snapshot.clone().unwrap()
}

#[test]
fn a_recordings_command_keeps_the_values_of_its_start_or_is_left_out() {
    for (value, command) in [("a", "mv ^{MIXMONITOR_FILENAME} a"), ("${B}", "")] {
        let snapshot = snapshot_after(|pbx| {
            pbx.step(
                ALICE,
                "MixMonitor",
                "a.wav,,mv ^{MIXMONITOR_FILENAME} ^{TO}",
            );
            pbx.set(ALICE, &[("TO", value), ("MIXMONITOR_FILENAME", "/a.wav")]);
            pbx.event("MixMonitorStart", ALICE, "");
            pbx.set(ALICE, &[("TO", "a caller's text")]);
        });
        assert_eq!(&*snapshot.recordings[0].command, command);
        assert_eq!(snapshot.is_complete, !command.is_empty());
    }
}

#[test]
fn quoted_text_in_a_step_writes_to_no_function() {
    let snapshot = snapshot_after(|pbx| {
        pbx.step(ALICE, "ExecIf", r#""?Set(CDR(a)=1):"?NoOp()"#);
        pbx.step(ALICE, "MSet", r#"A=(],CDR(b)=1),CDR(c)="x,y""#);
    });
    assert_eq!(pairs(&snapshot.variables), [("CDR(c)", "x,y")]);
}

#[test]
fn an_emptied_caller_id_stays_empty() {
    let snapshot = snapshot_after(|pbx| pbx.number = "<unknown>".into());
    let settings = ["CALLERID(num)", "CALLERID(name)"].map(|it| snapshot.setting(it));
    assert_eq!(settings, [Some(""); 2]);
}

#[test]
fn a_number_that_cannot_be_sent_back_is_named_as_omitted() {
    let snapshot = snapshot_after(|pbx| pbx.number = "1\u{10ff0a}".into());
    assert_eq!(snapshot.setting("CALLERID(num)"), None);
    assert_eq!(snapshot.omitted.as_deref(), Some("CALLERID(num)"));
}

/// A crash at that moment would otherwise find two legs of different calls, and end both.
#[test]
fn recovered_callee_stays_in_its_call_between_its_answer_and_the_bridge() {
    let mut pbx = Pbx::new(&[ALICE, BOB]);
    pbx.step(BOB, "AppDial", "(Outgoing Line)");
    pbx.set(BOB, &[(SEED, "1"), (RECOVERED, "1")]);
    // The last step of Dial's pre-dial handler.
    let step = format!(
        "Event: Newexten\r\nPrivilege: call,all\r\n{}Extension: 10\r\nApplication: Return\r\nAppData: \r\n\r\n",
        pbx.headers(BOB)
    );
    pbx.send(&step.replace(
        "Context: in",
        &format!("Context: {}", crate::dialplan::CONTEXT),
    ));
    assert_eq!(pbx.updates().get(BOB), None);
    pbx.step(ALICE, "Dial", "PJSIP/bob");
    pbx.bridge("BridgeEnter", "a", &[BOB, ALICE]);
    assert_eq!(&*pbx.updates()[BOB].linkedid, ALICE);
}

#[test]
fn a_step_is_withdrawn_as_soon_as_the_next_one_evaluates_an_effect() {
    for (application, result) in [("Playback", Some("PLAYBACKSTATUS")), ("Wait", None)] {
        let mut pbx = Pbx::with_dialplan(&["Wait(1)", "Set(R=${CURL(a)})"]);
        pbx.step(ALICE, application, "1");
        assert!(pbx.updates()[ALICE].application.is_some());
        assert_eq!(pbx.channels.needs_recheck(), result.is_none());
        pbx.evaluated = Some(2);
        match result {
            Some(variable) => pbx.set(ALICE, &[(variable, "SUCCESS")]),
            None => pbx.channels.recheck(),
        }
        assert!(pbx.is_withdrawn(), "{application}");
        pbx.step(ALICE, "Wait", "9");
        assert!(pbx.updates()[ALICE].application.is_some());
    }
}

#[test]
fn a_step_that_is_over_before_its_report_is_not_repeated() {
    let mut pbx = Pbx::with_dialplan(&["Answer()", "Set(R=${CURL(a)})"]);
    pbx.step(ALICE, "Answer", "");
    pbx.evaluated = Some(2);
    assert!(pbx.is_withdrawn());
}

#[test]
fn harmless_steps_withdraw_nothing_until_the_channel_is_silent() {
    for (application, data, is_harmless) in [
        ("Set", "CDR(userfield)=1", true),
        ("Goto", "pay,s,1", true),
        ("Set", "DB(a/b)=1", false),
        ("ExecIf", "1?UserEvent(Paid)", false),
        ("System", "pay", false),
    ] {
        let mut pbx = Pbx::with_dialplan(&["Wait(1)"]);
        pbx.step(ALICE, "Wait", "1");
        pbx.updates();
        assert!(!pbx.channels.needs_recheck());
        pbx.step(ALICE, application, data);
        pbx.step(ALICE, "NoOp", "");
        pbx.channels.recheck();
        assert_eq!(pbx.is_withdrawn(), !is_harmless, "{data}");
        pbx.channels.recheck();
        assert_eq!(pbx.is_withdrawn(), is_harmless, "{data}");
    }
}

#[test]
fn a_menu_whose_arguments_have_an_effect_is_not_entered_again() {
    let mut pbx = Pbx::with_dialplan(&["BackGround(${SHELL(a)})"]);
    pbx.step(ALICE, "BackGround", "a");
    assert!(pbx.is_withdrawn());
}

#[test]
fn a_recovered_channel_gets_its_new_name_where_it_had_its_own_or_its_local_channels() {
    let mut pbx = Pbx::new(&[ALICE, LOCAL[0], LOCAL[1]]);
    pbx.step(ALICE, "Dial", "Local/1@in/n");
    pbx.step(LOCAL[1], "Set", &format!("DB(RG/{})=RINGING", LOCAL[1]));
    pbx.set(LOCAL[1], &[("__WAITER", LOCAL[1]), ("ID", "1766650000.1")]);
    pbx.step(LOCAL[1], "Queue", "help");
    pbx.bridge("BridgeEnter", "a", &[LOCAL[0], ALICE]);
    let known = pbx.updates().remove(ALICE).unwrap();
    let (mut pbx, _) = recovered(BOB, known);
    let effects = pbx.channels.take_effects();
    assert!(effects.contains(&Effect::RenameKey(format!("RG/{}", LOCAL[1]).into())));
    assert!(effects.contains(&Effect::Release(BOB.into())));
    let [write] = &pbx.channels.take_writes()[..] else {
        panic!("one variable names a channel")
    };
    assert_eq!((&*write.variable, &*write.value), ("__WAITER", BOB));
}

#[test]
fn phones_are_paired_through_a_proxy_that_sends_the_call_back() {
    let (out, back) = ("PJSIP/edge-00000003", "PJSIP/edge-00000004");
    let mut pbx = Pbx::new(&[ALICE, out, back, BOB]);
    for name in [out, back] {
        pbx.channels.on_answer(name, None, Some("spiral".into()));
    }
    pbx.step(ALICE, "Dial", "PJSIP/202@edge");
    pbx.event(
        "DialBegin",
        ALICE,
        &format!("DestChannel: {out}\r\nDestUniqueid: 3\r\n"),
    );
    pbx.step(back, "Dial", "PJSIP/bob");
    pbx.bridge("BridgeEnter", "b", &[BOB, back]);
    pbx.bridge("BridgeEnter", "a", &[out, ALICE]);
    let updates = pbx.updates();
    assert!(updates.values().all(|it| *it.linkedid == *ALICE));
    let phones = updates.iter().filter(|(_, it)| it.endpoint.is_some());
    assert_eq!(
        phones.map(|(name, _)| &**name).collect::<Vec<_>>(),
        [ALICE, BOB]
    );
}

/// Alice's Dial reaches Bob through a Local channel, which dials `target`.
fn through_local(target: &str) -> Pbx {
    let mut pbx = Pbx::new(&[ALICE, LOCAL[0], LOCAL[1], BOB]);
    pbx.step(ALICE, "Dial", "Local/1@in/n");
    pbx.step(LOCAL[1], "Dial", target);
    pbx.bridge("BridgeEnter", "b", &[BOB, LOCAL[1]]);
    pbx.bridge("BridgeEnter", "a", &[LOCAL[0], ALICE]);
    pbx
}

/// A new Asterisk, on which `name` has got that state. Returns the seed too.
fn recovered(name: &str, known: ChannelUpdate) -> (Pbx, u64) {
    let mut pbx = Pbx::new(&[name]);
    let seed = pbx.channels.add_seed(known);
    let text = seed.to_string();
    pbx.set(name, &[(SEED, &text), (RECOVERED, &text)]);
    (pbx, seed)
}

#[test]
fn a_phones_own_h_stays_due_until_its_dialplan_goes_on() {
    let mut updates = through_local("PJSIP/bob").updates();
    let context = |update: &ChannelUpdate| update.snapshot.as_ref().unwrap().own_context.clone();
    assert_eq!(
        [ALICE, BOB].map(|it| context(&updates[it])),
        ["in".into(), "".into()]
    );
    let (mut pbx, _) = recovered(ALICE, updates.remove(ALICE).unwrap());
    pbx.channels.take_effects();
    pbx.step(ALICE, "NoOp", "");
    assert_eq!(pbx.channels.take_effects(), []);
    pbx.step(ALICE, "Wait", "9");
    let [Effect::ForHandler(last)] = &pbx.channels.take_effects()[..] else {
        panic!("the handler does not learn where the phone waits")
    };
    assert_eq!(&*last.value, "in");
    assert_eq!(&*context(&pbx.updates()[ALICE]), "in");
    pbx.set(ALICE, &[(crate::dialplan::OWN_CONTEXT, "")]);
    assert_eq!(&*context(&pbx.updates()[ALICE]), "");
}

#[test]
fn an_outside_number_behind_a_local_channel_gets_its_record_at_the_end() {
    for (target, expected) in [
        ("PJSIP/5550199@bob", &["5550100"][..]),
        ("PJSIP/bob/sip:05550100@192.0.2.1", &["5550100"]),
        ("PJSIP/bob/sip:bob@192.0.2.1", &[]),
    ] {
        let mut pbx = through_local(target);
        pbx.channels.channel(LOCAL[1]).state.extension = "5550100".into();
        let (mut pbx, _) = recovered(BOB, pbx.updates().remove(BOB).unwrap());
        pbx.bridge("BridgeEnter", "a", &[BOB]);
        pbx.event("Hangup", BOB, "");
        let effects = pbx.channels.take_effects();
        let billed = effects.iter().filter_map(|effect| match effect {
            Effect::Cdr(cdr) => Some(&*cdr.to),
            _ => None,
        });
        assert_eq!(billed.collect::<Vec<_>>(), expected);
    }
}

#[test]
fn a_phone_that_fetches_a_parked_call_is_in_that_partys_record() {
    let mut pbx = Pbx::new(&[ALICE, BOB]);
    pbx.step(BOB, "ParkedCall", "default,701");
    pbx.bridge("BridgeEnter", "a", &[ALICE, BOB]);
    let updates = pbx.updates();
    let records = [ALICE, BOB].map(|it| &*updates[it].snapshot.as_ref().unwrap().in_record_of);
    assert_eq!(records, ["", ALICE]);
}

#[test]
fn a_handler_gets_the_new_name_by_one_write() {
    let mut pbx = Pbx::new(&[ALICE]);
    for handler in ["first,s,1", &format!("second,s,1({ALICE})")] {
        pbx.event(
            "HangupHandlerPush",
            ALICE,
            &format!("Handler: {handler}\r\n"),
        );
    }
    pbx.step(ALICE, "Wait", "9");
    let (mut pbx, seed) = recovered(BOB, pbx.updates().remove(ALICE).unwrap());
    let renamed = format!("second,s,1({BOB})");
    let write = Effect::ForHandler(Write {
        channel: BOB.into(),
        variable: crate::dialplan::handler_variable(seed, 1).into(),
        value: (*renamed).into(),
    });
    assert!(pbx.channels.take_effects().contains(&write));
    pbx.step(BOB, "Wait", "9");
    let snapshot = pbx.updates()[BOB].snapshot.clone().unwrap();
    assert_eq!(
        snapshot.hangup_handlers,
        ["first,s,1".into(), renamed.into()]
    );
}

#[test]
fn freepbxs_recording_on_demand_is_named_in_the_callers_record() {
    let mut pbx = Pbx::new(&[ALICE, BOB]);
    pbx.step(ALICE, "Dial", "PJSIP/bob");
    pbx.bridge("BridgeEnter", "a", &[BOB, ALICE]);
    let started = ("ONETOUCH_REC_SCRIPT_STATUS", "RECORDING_STARTED");
    pbx.set(BOB, &[("MON_FMT", "wav"), ("CALLFILENAME", "a"), started]);
    let snapshot = pbx.updates()[ALICE].snapshot.clone().unwrap();
    assert_eq!(
        pairs(&snapshot.variables),
        [("CDR(recordingfile)", "a.wav")]
    );
}

/// The hangup handlers of each channel in Alice's chain.
fn handlers_in_chain(pbx: &mut Pbx) -> Vec<usize> {
    let chain = pbx.updates()[ALICE]
        .snapshot
        .as_ref()
        .unwrap()
        .chain_channels();
    chain.iter().map(|it| it.hangup_handlers.len()).collect()
}

#[test]
fn each_channel_of_a_chain_keeps_its_own_state_through_a_restart_of_the_sidecar() {
    let mut pbx = through_local("PJSIP/bob");
    pbx.event("HangupHandlerPush", LOCAL[1], "Handler: ended,s,1\r\n");
    pbx.event("HangupHandlerPush", LOCAL[0], "Handler: ended,s,1\r\n");
    let known = pbx.updates();
    for order in [[ALICE, BOB], [BOB, ALICE]] {
        let mut pbx = Pbx::new(&[]);
        pbx.bridge("BridgeEnter", "b", &[BOB, LOCAL[1]]);
        pbx.bridge("BridgeEnter", "a", &[LOCAL[0], ALICE]);
        for name in order {
            pbx.channels.on_known(name, known[name].clone());
        }
        assert_eq!(handlers_in_chain(&mut pbx), [0, 1, 1, 0]);
    }
}

#[test]
fn a_chain_that_is_being_made_leaves_its_legs_as_they_are() {
    let known = ChannelUpdate {
        is_bridged: true,
        ..ChannelUpdate::default()
    };
    let (mut pbx, _) = recovered(ALICE, known);
    let halves = [1, 2].map(|it| format!("Local/1@pbxha-local-00000001;{it}"));
    for name in [&*halves[0], &halves[1], BOB] {
        pbx.event("Newchannel", name, "");
    }
    pbx.set(&halves[1], &[(SEED, "2"), (RECOVERED, "2")]);
    pbx.bridge("BridgeEnter", "b", &[BOB, &halves[1]]);
    assert!(pbx.updates().is_empty());
    pbx.set(&halves[0], &[(SEED, "3"), (RECOVERED, "3")]);
    pbx.bridge("BridgeEnter", "a", &[&halves[0], ALICE]);
    assert_eq!(handlers_in_chain(&mut pbx), [0; 4]);
}

/// Bob answers the queue's `caller`, and moves into Alice's bridge. Returns his call.
fn connect_and_optimize(pbx: &mut Pbx, caller: &str) -> pbx_call_state::snapshot::QueueCall {
    pbx.event(
        "AgentConnect",
        caller,
        "MemberName: Bob\r\nInterface: PJSIP/bob\r\n",
    );
    let [one, two] = LOCAL;
    pbx.send(&format!(
        "Event: LocalOptimizationBegin\r\nLocalOneChannel: {one}\r\nLocalTwoChannel: {two}\r\n\r\n"
    ));
    pbx.bridge("BridgeEnter", "a", &[BOB]);
    for half in LOCAL {
        pbx.event("Hangup", half, "");
    }
    let agent = pbx.updates()[BOB].snapshot.clone().unwrap();
    agent.queue_call.clone().unwrap()
}

#[test]
fn a_queues_call_outlives_the_local_channel_that_has_entered_it() {
    let mut pbx = through_local("PJSIP/bob");
    pbx.event(
        "QueueCallerJoin",
        LOCAL[1],
        "Queue: help\r\nPosition: 1\r\n",
    );
    let call = connect_and_optimize(&mut pbx, LOCAL[1]);
    assert_eq!((&*call.id, call.is_completed), (LOCAL[1], false));
}

#[test]
fn a_callback_into_a_queue_has_its_outside_number_and_one_last_line() {
    let [one, two] = LOCAL;
    let mut pbx = Pbx::new(&[one, two, ALICE, BOB]);
    pbx.step(two, "Dial", "PJSIP/5550100@alice");
    pbx.channels.channel(two).state.extension = "5550100".into();
    pbx.bridge("BridgeEnter", "a", &[ALICE, two]);
    pbx.step(one, "Queue", "help");
    pbx.event("QueueCallerJoin", one, "Queue: help\r\nPosition: 1\r\n");
    let customer = pbx.updates()[ALICE].snapshot.clone().unwrap();
    assert_eq!(&*customer.outbound_call.as_ref().unwrap().to, "5550100");
    assert!(connect_and_optimize(&mut pbx, one).is_completed);
}

/// The list and the events come on different connections.
#[test]
fn a_channel_that_the_list_has_found_does_not_end_with_its_first_event() {
    let mut talking = through_local("PJSIP/bob");
    let known = talking.updates().remove(ALICE).unwrap();
    let mut pbx = Pbx::new(&[]);
    let row = format!("Event: CoreShowChannel\r\n{}\r\n", pbx.headers(ALICE));
    pbx.channels
        .on_lists(Duration::ZERO, &[], &read_messages(&row));
    pbx.channels.on_answer(ALICE, None, Some(ALICE.into()));
    assert_eq!(pbx.channels.missed(), [(ALICE.into(), ALICE.into())]);
    pbx.channels.on_known(ALICE, known);
    pbx.updates();
    pbx.event("Newchannel", ALICE, "");
    pbx.set(ALICE, &[(SEED, "1")]);
    assert_eq!(pbx.updates(), BTreeMap::new());
}
