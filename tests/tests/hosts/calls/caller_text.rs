//! Callers whose number, extension or headers hold line breaks, or are too long for AMI. Their calls may end at a failover, but they
//! choose no dialplan location, number or account, and disturb no other call.

use std::collections::BTreeSet;
use std::time::Duration;

use pbx_crds::calls::CallsSpec;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, wait_for_other};
use pbx_tests::call::{Call, Caller};
use pbx_tests::cluster::wait_until;

const TIMEOUT: Duration = Duration::from_secs(40);
/// The phones accept re-INVITEs until none has come for this long.
const QUIET: Duration = Duration::from_secs(4);
/// `NoOp` prints text of any length into an event, as a dialplan does that logs a header or a message.
const DIALPLAN: &str = "[default]
exten => _1.,1,Answer()
 same => n,NoOp(${URIDECODE(${PJSIP_HEADER(read,From)})})
 same => n,WaitExten(600)
exten => _2.,1,Answer()
 same => n,ConfBridge(${EXTEN})
[outside]
exten => _X.,1,Wait(600)
 same => n,Wait(600)
 same => n,Wait(600)
";

fn call(hosts: &BareHosts, caller: Caller, extension: &str) -> Call {
    let host = hosts.host(hosts.count());
    Call::begin_as(caller, &host.path(), host.address, PBX, extension).unwrap()
}

fn from(number: &str) -> Caller {
    Caller {
        number: encoded(number),
        ..Caller::default()
    }
}

fn diverted_from(number: &str) -> Caller {
    Caller {
        diverted_from: Some(encoded(number)),
        ..Caller::default()
    }
}

fn encoded(text: &str) -> String {
    let escapes = [("\r", "%0D"), ("\n", "%0A"), (" ", "%20"), (":", "%3A")];
    escapes
        .iter()
        .fold(text.into(), |text: String, (sign, escape)| {
            text.replace(sign, escape)
        })
}

/// A complete event that puts `channel` into the context `outside`.
fn forged_step(channel: &str) -> String {
    format!(
        "Event: Newexten\r\nChannel: {channel}\r\nChannelState: 6\r\nChannelStateDesc: Up\r\nCallerIDNum: 1\r\nCallerIDName: 1\r\n\
         ConnectedLineNum: 1\r\nConnectedLineName: 1\r\nLanguage: en\r\nAccountCode: 1\r\nContext: outside\r\nExten: 900\r\nPriority: 1\r\n\
         Uniqueid: 9.9\r\nLinkedid: 9.9\r\nExtension: 900\r\nApplication: WaitExten\r\nAppData: 600"
    )
}

/// A number, and then a complete entry of `Status` with another number and account. It fits the 511 bytes that Asterisk prints of a function.
const FORGED_STATUS: &str = "1\n\nEvent: Status\nChannel:\nChannelState:\nChannelStateDesc:\nCallerIDNum:999\nCallerIDName:\nConnectedLineNum:\n\
    ConnectedLineName:\nLanguage:\nAccountCode:boss\nContext:default\nExten:18\nPriority:3\nUniqueid:9\nLinkedid:9\nType:\nDNID:\nEffectiveConnectedLineNum:\n\
    EffectiveConnectedLineName:\nTimeToHangup:0\nBridgeID:\nApplication:WaitExten\nData:600\nNativeformats:ulaw\nReadformat:\nReadtrans:\nWriteformat:\n\
    Writetrans:\nCallgroup:\nPickupgroup:\nSeconds:";

/// The name and `extension@context` of each channel.
fn channels(hosts: &BareHosts, index: usize) -> Vec<(String, String)> {
    let printed = hosts.console(index, "core show channels concise").unwrap();
    let rows = printed.lines().filter(|row| row.starts_with("PJSIP/"));
    rows.map(|row| row.split('!').collect::<Vec<_>>())
        .map(|row| (row[0].into(), format!("{}@{}", row[2], row[1])))
        .collect()
}

/// The start time and the file descriptor of each AMI session.
fn sessions(hosts: &BareHosts, index: usize) -> BTreeSet<[String; 2]> {
    let printed = hosts.console(index, "manager show connected").unwrap();
    let rows = printed.lines().filter(|row| row.contains("127.0.0.1"));
    rows.map(|row| row.split_whitespace().collect::<Vec<_>>())
        .map(|row| [row[2].into(), row[4].into()])
        .collect()
}

/// Callers with odd text, and what each dials. Only the one who dials 16 can be recovered.
fn odd_callers() -> Vec<(Caller, &'static str)> {
    vec![
        (from("1\nContext: outside\nExten: 901"), "11"),
        (from("1\r\nContext: outside\r\nExten: 902"), "12"),
        (from("1\r\n\r\nEvent: Newexten\r\nContext: outside"), "13"),
        (Caller::default(), "14%0D%0APriority%3A%201"),
        // Cuts the event short, before a byte that is no UTF-8.
        (
            Caller {
                number: format!("{}%FF", encoded("1\n\n")),
                ..Caller::default()
            },
            "15",
        ),
        (
            Caller {
                contact: "1".repeat(1100),
                ..Caller::default()
            },
            "16",
        ),
        // No event shows this number.
        (diverted_from(FORGED_STATUS), "18"),
        (diverted_from("1\r\nVariable: GROUP_LIST()="), "19"),
        // The name of its conference cannot be sent back to Asterisk.
        (Caller::default(), "20%0Dx"),
    ]
}

fn start(name: &str) -> BareHosts {
    BareHosts::start_with(BareSettings {
        calls: CallsSpec {
            recover: true,
            ..CallsSpec::default()
        },
        clients: 1,
        has_vip: true,
        files: [("extensions.conf".into(), DIALPLAN.into())].into(),
        ..BareSettings::plain(name, 3)
    })
    .unwrap()
}

#[test]
fn a_callers_text_chooses_no_context_and_ends_no_ami_session() {
    let hosts = start("text");
    let active = hosts.wait_healthy(TIMEOUT).unwrap();
    let ordinary = call(&hosts, Caller::default(), "10");
    let (other_channel, _) = channels(&hosts, active).remove(0);
    let odd = odd_callers().into_iter();
    let odd: Vec<_> = odd
        .map(|(caller, extension)| call(&hosts, caller, extension))
        .collect();
    let event = format!("x\r\n\r\n{}\r\n\r\n", forged_step(&other_channel));
    let forger = Caller {
        name: format!("\"{}\" ", encoded(&event)),
        ..Caller::default()
    };
    let forger = call(&hosts, forger, "17");
    // Without audio, Answer takes half a second.
    wait_until("all callers to be in the menu", TIMEOUT, || {
        let printed = hosts.console(active, "core show channels concise")?;
        Ok(!printed.contains("!Answer!"))
    })
    .unwrap();
    hosts.wait_calls_replicated(TIMEOUT).unwrap();
    let metrics = hosts.metrics(active).unwrap();
    let before: Vec<_> = (0..hosts.count())
        .map(|index| sessions(&hosts, index))
        .collect();

    hosts.kill_asterisk(active).unwrap();
    let mut calls: Vec<Call> = odd.into_iter().chain([ordinary, forger]).collect();
    std::thread::scope(|scope| {
        for call in &mut calls {
            scope.spawn(|| call.accept_reinvites(QUIET));
        }
    });
    let successor = wait_for_other(&hosts, active, TIMEOUT).unwrap();
    let printed = hosts
        .console(successor, "core show channels concise")
        .unwrap();
    assert!(
        !printed.contains("!999!") && !printed.contains("!boss!"),
        "{printed}"
    );
    let mut locations: Vec<_> = channels(&hosts, successor)
        .into_iter()
        .map(|(_, location)| location)
        .collect();
    locations.sort();
    let closed = &before[successor] - &sessions(&hosts, successor);
    assert_eq!(
        locations,
        ["10@default", "16@default", "17@default"],
        "closed AMI sessions: {closed:?}"
    );
    assert_eq!(closed, BTreeSet::new());
    hosts.wait_recovered(active, 3).unwrap();
    let history = hosts.report(successor).unwrap().ledger.history();
    assert_eq!(history[0].calls_lost, Some(8));
    assert!(metrics.contains("pbxha_calls_refused_total{reason=\"LineBreak\"}"));
}

mod extended {
    use super::*;

    /// Two readings of the sensor, which then would count as failing.
    const READINGS_TIME: Duration = Duration::from_secs(25);

    #[test]
    fn the_name_of_a_conference_fails_no_sensor() {
        let hosts = start("textq");
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        let names = ["21 1 999 1 1 500 ", "22 1 999 1 1 500\n"];
        let _calls = names.map(|it| call(&hosts, Caller::default(), &encoded(it)));
        std::thread::sleep(READINGS_TIME);
        let queues = hosts.console(active, "core show taskprocessors").unwrap();
        assert!(queues.contains("Confbridge/21 1 999"), "{queues}");
        for name in ["failing", "unreadable"] {
            let metric = format!("pbxha_sensor_{name}{{sensor=\"TaskProcessors\"}} 0");
            assert!(hosts.metrics(active).unwrap().contains(&metric), "{name}");
        }
    }
}
