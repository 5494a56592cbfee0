//! A recovered channel has what the old one had: variables, Gosub stack, groups, handlers, limits, recordings, its place in a queue or conference.

use std::fs;
use std::time::{Duration, Instant};

use pbx_crds::calls::CallsSpec;
use pbx_tests::bare_hosts::wait_for_other;
use pbx_tests::cluster::wait_until;
use pbx_tests::spool::spool;
use rustix::process::Signal;

use super::fixture::{RecoveringPbx, TIMEOUT, press};

/// `TEXT` is `a,"b" (c\ ${EPOCH} $[1+1];`.
const DIALPLAN: &str = "[default]
exten => 10,1,Set(TEXT=${URIDECODE(a%2C%22b%22%20%28c%5C%20%24%7BEPOCH%7D%20%24%5B1%2B1%5D%3B)})
 same => n,Set(__SHARED=both)
 same => n,Set(NAME=${CHANNEL})
 same => n,Set(SHARED(ring)=group)
 same => n,Set(TIMEOUT(digit)=2)
 same => n,Set(GROUP(lines)=outside)
 same => n,ExecIf($[1]?Set(CHANNEL(hangup_handler_push)=ended,s,1(caller)))
 same => n,Set(CHANNEL(musicclass)=jazz)
 same => n,Gosub(outer,s,1(one,two,three))
 same => n,Set(DB(seen/after)=${GOSUB_RETVAL}|${ARG1}|${OWN}|${CHANNEL(musicclass)}|${CALLERID(dnid)})
 same => n,Set(DB(seen/more)=${SHARED(ring)}|${TIMEOUT(digit)}|$[\"${NAME}\"=\"${CHANNEL}\"])
 same => n,Set(DB(seen/text)=${URIENCODE(${TEXT})})
 same => n,Hangup()
exten => 11,1,Set(CARD_NUMBER=4711)
 same => n,Set(OTHER=kept)
 same => n,Dial(PJSIP/100,5,g)
 same => n,Set(DB(seen/after)=wrong)
exten => 12,1,Dial(PJSIP/101,5,L(14000:2000))
exten => 13,1,MixMonitor(call.sln)
 same => n,Dial(PJSIP/100,5)
exten => 14,1,Answer()
 same => n,Queue(mobile,r)
exten => 15,1,ConfBridge(room,,chair)
exten => 16,1,Set(CONFBRIDGE(user,wait_marked)=yes)
 same => n,ConfBridge(room)
exten => 17,1,Goto(elsewhere,s,1)
exten => _0X.,1,Dial(PJSIP/100,5)
exten => h,1,Set(DB(seen/h)=${DB(seen/h)}x)
[elsewhere]
exten => s,1,Answer()
 same => n,Wait(9)
[outer]
exten => s,1,Set(LOCAL(OWN)=outer)
 same => n,Gosub(inner,s,1(four))
 same => n,Gosub(arguments,s,1(five))
 same => n,Return(${GOSUB_RETVAL},${ARG1},${ARG3},${OWN})
[inner]
exten => s,1,Set(LOCAL(OWN)=inner)
 same => n,Dial(PJSIP/100,5,gtU(answered))
 same => n,Set(DB(seen/inner)=${ARG1},${ARG2},${ARGC},${OWN},${DIALSTATUS})
 same => n,Return()
[arguments]
exten => s,1,Return(${ARG1}${ARG2})
[answered]
exten => s,1,Set(NOTE=${URIDECODE(x%2C%22y%28)})
 same => n,Set(CHANNEL(hangup_handler_push)=ended,s,1(callee))
 same => n,Return()
[ended]
exten => s,1,Set(DB(seen/${ARG1})=${DB(seen/${ARG1})}${SHARED}|${NOTE}|${RESTORED})
 same => n,Return()
[restored]
exten => s,1,Set(RESTORED=yes)
 same => n,Return()
";
const FILES: [(&str, &str); 3] = [
    ("extensions.conf", DIALPLAN),
    (
        "queues.conf",
        "[mobile]\nretry=1\nringinuse=no\nmember => Local/0555@default/n,0,Mobile\n",
    ),
    (
        "confbridge.conf",
        "[default_user]\ntype=user\nquiet=yes\n[chair]\ntype=user\nquiet=yes\npin=12\nadmin=yes\nmarked=yes\n",
    ),
];

#[test]
fn dialplan_goes_on_with_its_variables_and_gosub_stack_after_two_failovers() {
    let calls = CallsSpec {
        gosub_context: Some("restored".into()),
        ..CallsSpec::default()
    };
    let office = RecoveringPbx::start("stack", calls, &FILES);
    // Otherwise each Asterisk would give the caller's channel the same name.
    office.call("17").hang_up().unwrap();
    let mut call = office.call("10");
    office.fail_over(&mut [&mut call], 1);
    office.fail_over(&mut [&mut call], 1);
    office.wait_printed("group show channels", &["outside", "lines"]);
    let callee = office.channel("PJSIP/100-");
    let features = office.ami(
        "Getvar",
        &[("Channel", &callee), ("Variable", "CHANNEL(dtmf_features)")],
    );
    assert!(features.contains("Value: T"), "{features}");
    // A reload removes the sidecar's dialplan, which the call needs at its end.
    office.console("dialplan reload");
    // The step that is written last.
    office.wait_printed("dialplan show pbxha-calls", &["Set(PBXHA_WAITS="]);
    office.phones[0].hang_up().unwrap();
    call.wait_bye(TIMEOUT).unwrap();
    let seen = [
        ": four,,1,inner,ANSWER ",
        ": five,one,three,outer|||jazz|10\n",
        ": a%2C%22b%22%20(c%5C%20%24%7BEPOCH%7D%20%24%5B1%2B1%5D%3B",
        ": both|x,\"y(|yes ",
        ": both||yes ",
        ": x ",
        ": group|2.000|1 ",
    ];
    office.wait_printed("database show seen", &seen);
}

fn recording_goes_on_in_parts_and_stays_muted(office: &RecoveringPbx) {
    let mut call = office.call("13");
    // What a part holds once the caller has spoken for a while: whether there is any sound.
    let has_sound = |part: &str| {
        let path = spool(&office.hosts, office.active())
            .join("monitor")
            .join(part);
        wait_until(part, TIMEOUT, || {
            Ok(fs::metadata(&path).is_ok_and(|it| it.len() > 16_000))
        })
        .unwrap();
        fs::read(&path).unwrap().iter().any(|byte| *byte != 0)
    };
    office.fail_over(&mut [&mut call], 1);
    assert!(has_sound("call.part2.sln"));
    let channel = office.channel("PJSIP/anonymous-");
    office.ami(
        "MixMonitorMute",
        &[("Channel", &channel), ("Direction", "both"), ("State", "1")],
    );
    office.fail_over(&mut [&mut call], 1);
    assert!(!has_sound("call.part3.sln"));
    office.console(&format!(
        "mixmonitor stop {}",
        office.channel("PJSIP/anonymous-")
    ));
    office.fail_over(&mut [&mut call], 1);
    let recordings = office.console(&format!(
        "mixmonitor list {}",
        office.channel("PJSIP/anonymous-")
    ));
    assert!(!recordings.contains("part4"), "{recordings}");
    call.hang_up().unwrap();
}

fn agent_on_a_mobile_stays_busy_and_queue_log_has_one_story_for_each_call(office: &RecoveringPbx) {
    let (agent, mut first) = (&office.phones[0], office.call("14"));
    office.wait_printed("queue show mobile", &["in call"]);
    let mut second = office.call("14");
    office.wait_printed("queue show mobile", &["has 1 calls"]);
    // A caller keeps only an ID of an earlier second, which the next Asterisk cannot make again.
    std::thread::sleep(Duration::from_secs(1));
    for invites in [2, 3] {
        office.fail_over(&mut [&mut first, &mut second], 2);
        office.wait_printed("queue show mobile", &["has 1 calls", "In use"]);
        // The queue tries its members each second.
        std::thread::sleep(Duration::from_secs(2));
        assert_eq!(agent.calls(), invites, "the agent was rung while talking");
    }
    first.hang_up().unwrap();
    office.wait_printed("queue show mobile", &["has 0 calls", "in call"]);
    second.hang_up().unwrap();
    let mut lines = Vec::new();
    let waited = wait_until("two ends in queue_log", TIMEOUT, || {
        let paths =
            (0..3).map(|index| spool(&office.hosts, index).join("../../log/asterisk/queue_log"));
        let text: String = paths
            .filter_map(|path| fs::read_to_string(path).ok())
            .collect();
        let fields = text.lines().map(|line| line.split('|').collect::<Vec<_>>());
        lines = fields
            .filter(|it| it[2] == "mobile")
            .map(|it| (it[1].to_owned(), it[4].to_owned()))
            .collect();
        Ok(lines
            .iter()
            .filter(|(_, event)| event == "COMPLETECALLER")
            .count()
            == 2)
    });
    assert!(waited.is_ok(), "{lines:?}");
    lines.sort();
    lines.dedup();
    // By this line the collector knows the waiting caller again.
    assert_eq!(lines.pop(), Some(("NONE".into(), "PBXHA_WAITING".into())));
    // By this line Asterisk has begun the wrap-up time of the recovered conversation.
    assert_eq!(lines.pop(), Some(("NONE".into(), "OUTCALL".into())));
    let events: Vec<&str> = lines.iter().map(|(_, event)| &**event).collect();
    assert_eq!(
        events,
        ["COMPLETECALLER", "CONNECT", "ENTERQUEUE"].repeat(2),
        "{lines:?}"
    );
}

fn conference_keeps_roles_and_lock_and_asks_for_no_pin(office: &RecoveringPbx) {
    let (mut guest, mut chair) = (office.call("16"), office.call("15"));
    office.wait_replicated();
    press(&chair, "12#");
    office.wait_printed("confbridge list room", &[" AM ", " W "]);
    office.console("confbridge lock room");
    for _ in 0..2 {
        office.fail_over(&mut [&mut guest, &mut chair], 2);
        office.wait_printed("confbridge list room", &[" AM ", " W "]);
        office.wait_printed("confbridge list", &[" Yes "]);
    }
}

fn wait_paused(office: &RecoveringPbx, is_paused: bool) {
    let active = office.active();
    wait_until("the active to follow", TIMEOUT, || {
        Ok(office.hosts.report(active)?.paused == is_paused)
    })
    .unwrap();
    office.wait_replicated();
}

mod extended {
    use super::*;

    #[test]
    fn excluded_variable_stays_behind_and_time_limit_goes_on() {
        let calls = CallsSpec {
            exclude_variables: vec!["CARD_*".into()],
            ..CallsSpec::default()
        };
        let office = RecoveringPbx::start("exclude", calls, &FILES);
        let (mut with_card, mut limited, began) =
            (office.call("11"), office.call("12"), Instant::now());
        std::thread::sleep(Duration::from_secs(6));
        office.fail_over(&mut [&mut with_card, &mut limited], 2);
        let rows = office.console("core show channels concise");
        let names = rows.lines().filter_map(|row| row.split('!').next());
        let variables: String = names
            .map(|name| office.console(&format!("core show channel {name}")))
            .collect();
        assert!(
            variables.contains("OTHER=kept") && !variables.contains("4711"),
            "{variables}"
        );
        office.phones[0].hang_up().unwrap();
        with_card.wait_bye(TIMEOUT).unwrap();
        let seen = office.wait_printed("database show seen", &["/seen/h"]);
        assert!(!seen.contains("wrong"), "{seen}");
        let limit = rows
            .split("L(")
            .nth(1)
            .and_then(|rest| rest.split_once(":2000)"));
        let left_ms: u64 = limit.expect(&rows).0.parse().unwrap();
        assert!(left_ms <= 8000, "{rows}");
        limited.wait_bye(TIMEOUT).unwrap();
        assert!(began.elapsed() > Duration::from_secs(12));
    }

    #[test]
    fn state_outlives_the_sidecar_a_restart_in_place_and_a_stopped_service() {
        let office = RecoveringPbx::start("inplace", CallsSpec::default(), &FILES);
        let mut call = office.call("10");
        let first = office.wait_replicated();
        let sidecar = office.hosts.sidecar(first).unwrap();
        sidecar.signal(Signal::KILL).unwrap();
        wait_until("a new sidecar that knows the call", TIMEOUT, || {
            let is_new = office
                .hosts
                .sidecar(first)
                .is_ok_and(|new| new.pid != sidecar.pid);
            Ok(is_new
                && office
                    .hosts
                    .metrics(first)
                    .is_ok_and(|it| it.contains("pbxha_calls 1")))
        })
        .unwrap();
        let active = office.active();
        office.hosts.request_switchover(active, "pause").unwrap();
        wait_paused(&office, true);
        office.hosts.kill_asterisk(active).unwrap();
        call.wait_reinvite(TIMEOUT).unwrap();
        assert_eq!(
            office.active(),
            active,
            "a paused cluster restarts Asterisk in place"
        );
        office.wait_printed("group show channels", &["outside"]);
        office.hosts.request_switchover(active, "resume").unwrap();
        wait_paused(&office, false);
        std::thread::scope(|scope| {
            scope.spawn(|| call.wait_reinvite(TIMEOUT).unwrap());
            office.hosts.shut_down(active).unwrap();
        });
        wait_for_other(&office.hosts, active, TIMEOUT).unwrap();
        office.wait_printed("core show channels concise", &["PJSIP/100-"]);
        office.wait_printed("bridge show all", &[" 2 basic "]);
        call.hang_up().unwrap();
        office.wait_printed("database show seen", &[": both|| ", ": both|x,\"y(| "]);
    }

    /// On a busy machine a frame can come between the start of a recording and its mute.
    mod timing {
        use super::*;

        #[test]
        fn queue_calls_recordings_and_conferences_keep_their_state() {
            let office = RecoveringPbx::start("state", CallsSpec::default(), &FILES);
            agent_on_a_mobile_stays_busy_and_queue_log_has_one_story_for_each_call(&office);
            office.wait_idle();
            recording_goes_on_in_parts_and_stays_muted(&office);
            office.wait_idle();
            conference_keeps_roles_and_lock_and_asks_for_no_pin(&office);
        }
    }
}
