//! Every action of `requirements.rs`, answered in Asterisk's order of headers and with a remote party's line breaks wherever it can put them.

use std::fmt::Write as _;
use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk_config::requirements::{Interface, REQUIREMENTS};
use proptest::prelude::*;
use proptest::sample::{Index, select};
use proptest::test_runner::RngSeed;
use tokio::io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpListener;

use crate::ami_client::{Ami, Login, Message, Response, SequentialAmi};

/// Two odd entries of each type stand around an ordinary one.
const IS_ODD: [bool; 3] = [true, false, true];
const BREAKS: [&str; 6] = ["\n", "\r\n", "\r", "\n\n", "\r\n\r\n", "\n\r\n"];
/// A remote party also tries each header of the answer.
const FORGED_LINES: [&str; 9] = [
    "",
    "rest",
    "Unknown: forged",
    "ActionID: 1",
    "Event: Forged",
    "EventList: start",
    "EventList: Complete",
    "Response: Error",
    "Response: Success",
];

/// What follows `Response` and `ActionID`, in Asterisk 16 to 23. Only some headers are named; `*` marks one that can hold a remote party's text.
enum Form {
    Headers(&'static str),
    /// The type and the headers of each entry.
    List(&'static [&'static str]),
    /// Each line of the text gets the header `Output`.
    Output,
}

#[rustfmt::skip]
fn form_of(action: &str) -> Form {
    use Form::{Headers, List, Output};
    match action {
        "Status" => List(&["Status Privilege Channel CallerIDNum* AccountCode Exten* Uniqueid DNID* TimeToHangup Data* Seconds Variable* ActionID"]),
        "DBGet" => List(&["DBGetResponse Family Key Val* ActionID"]),
        "DBGetTree" => List(&["DBGetTreeResponse Key* Val* ActionID"]),
        "QueueStatus" => List(&[
            "QueueParams Queue Max ActionID",
            "QueueMember Queue Name* Location* StateInterface* Status PausedReason* Wrapuptime ActionID",
            "QueueEntry Queue Position Channel Uniqueid CallerIDNum* CallerIDName* Wait Priority ActionID",
        ]),
        "CoreShowChannels" => List(&["CoreShowChannel ActionID Channel CallerIDNum* Context Exten* Uniqueid Linkedid Application ApplicationData* BridgeId"]),
        "BridgeList" => List(&["BridgeListItem ActionID BridgeUniqueid BridgeType BridgeName* BridgeNumChannels"]),
        "BridgeInfo" => List(&["BridgeInfoChannel ActionID Channel CallerIDNum* Exten* Uniqueid Linkedid"]),
        "ConfbridgeList" => List(&["ConfbridgeList ActionID Conference Admin Muted Channel CallerIDNum* Exten* Uniqueid Linkedid"]),
        "ConfbridgeListRooms" => List(&["ConfbridgeListRooms ActionID Conference* Parties Marked Locked Muted"]),
        "PJSIPShowContacts" => List(&["ContactList ActionID ObjectType ObjectName UserAgent* Uri* Path* Status RoundtripUsec"]),
        "PJSIPShowEndpoints" => List(&["EndpointList ActionID ObjectType ObjectName Contacts* DeviceState"]),
        "PJSIPShowEndpoint" => List(&[
            "EndpointDetail ActionID ObjectType ObjectName Auth Context",
            "AuthDetail ActionID ObjectType ObjectName Username Password",
            "AorDetail ActionID ObjectType ObjectName Contacts* EndpointName",
            "ContactStatusDetail ActionID AOR URI* UserAgent* Status Path* QualifyTimeout",
        ]),
        "PJSIPShowRegistrationsOutbound" => List(&[
            "OutboundRegistrationDetail ActionID ObjectType ObjectName ClientUri Endpoint Status",
            "AuthDetail ActionID ObjectType ObjectName Username Password",
        ]),
        "ExtensionStateList" => List(&["ExtensionStatus ActionID Exten Context Hint* Status StatusText"]),
        "ShowDialPlan" => List(&["ListDialplan ActionID Context Extension Priority Application AppData* Registrar"]),
        "SIPpeers" => List(&["PeerEntry ActionID Channeltype ObjectName IPport Status"]),
        "Getvar" => Headers("Variable Value*"),
        "Command" => Output,
        "Challenge" => Headers("Challenge"),
        "CoreSettings" => Headers("AMIversion AsteriskVersion"),
        "Events" => Headers("Events"),
        "ExtensionState" => Headers("Message Exten Context Hint Status"),
        "ListCommands" | "Ping" => Headers("Ping"),
        "MixMonitor" => Headers("MixMonitorID"),
        "MixMonitorMute" => Headers(""),
        "ModuleCheck" => Headers("Version"),
        "ConfbridgeLock" | "ConfbridgeStartRecord" | "ConfbridgeUnlock" | "DBDel" | "DBPut" | "DialplanExtensionAdd" | "Filter" | "Hangup" | "Login"
        | "ModuleLoad" | "MWIDelete" | "MWIUpdate" | "Originate" | "PJSIPQualify" | "PJSIPRegister" | "PJSIPUnregister" | "QueueAdd"
        | "QueueChangePriorityCaller" | "QueueLog" | "QueuePause" | "QueuePenalty" | "QueueRemove" | "Reload" | "Setvar" | "SIPqualifypeer"
        | "UserEvent" | "VoicemailRefresh" => Headers("Message"),
        _ => panic!("add {action} here: Asterisk's source shows where it prints ActionID, and which values a remote party can choose"),
    }
}

fn actions() -> Vec<&'static str> {
    let interfaces = REQUIREMENTS.iter().flat_map(|(.., all)| *all);
    let names = interfaces.flat_map(|interface| match interface {
        Interface::Action(names) => *names,
        _ => &[],
    });
    names.copied().collect()
}

/// A remote party's choices: each line with the break before it, and the one header that has this text, or else all.
#[derive(Clone, Debug)]
struct Forgery {
    lines: Vec<(&'static str, Index)>,
    header: Option<Index>,
}

type Headers = Vec<(&'static str, String)>;

impl Forgery {
    fn text(&self, names: &[&str]) -> String {
        let own = names.iter().map(|name| format!("{name}: forged"));
        let lines: Vec<_> = own.chain(FORGED_LINES.map(String::from)).collect();
        let parts = self.lines.iter();
        parts.fold("1".into(), |text, (end, line)| {
            text + end + line.get(&lines).as_str()
        })
    }

    /// The values of a message with these headers.
    fn fill(&self, marked: &'static str, is_odd: bool) -> Headers {
        let marked: Vec<_> = marked.split_whitespace().collect();
        let names: Vec<_> = marked.iter().map(|it| it.trim_end_matches('*')).collect();
        let mut odd: Vec<_> = marked.iter().filter(|it| it.ends_with('*')).collect();
        if let Some(header) = self.header.filter(|_| !odd.is_empty()) {
            odd = vec![*header.get(&odd)];
        }
        let value = |name| {
            if is_odd && odd.contains(&name) {
                self.text(&names)
            } else {
                "true".into()
            }
        };
        let values = marked.iter().map(value);
        names.iter().copied().zip(values).collect()
    }

    fn entries(&self, forms: &[&'static str]) -> Vec<(&'static str, Headers)> {
        let forms = forms.iter().map(|it| it.split_once(' ').unwrap());
        let entries = forms.flat_map(|(kind, names)| IS_ODD.map(|it| (kind, self.fill(names, it))));
        entries.collect()
    }

    fn answer(&self, action: &str, id: &str) -> String {
        let print = |headers: &Headers| {
            let lines = headers.iter().map(|(name, value)| match *name {
                "ActionID" => [name, ": ", id, "\r\n"].concat(),
                _ => [name, ": ", value, "\r\n"].concat(),
            });
            lines.collect::<String>() + "\r\n"
        };
        let mut text = format!("Response: Success\r\nActionID: {id}\r\n");
        match form_of(action) {
            Form::Headers(names) => text += &print(&self.fill(names, true)),
            Form::Output => {
                let output = self.text(&[]).replace('\n', "\r\nOutput: ");
                write!(text, "Output: {output}\r\n\r\n").unwrap();
            }
            Form::List(forms) => {
                text += "EventList: start\r\n\r\n";
                for (kind, headers) in self.entries(forms) {
                    write!(text, "Event: {kind}\r\n{}", print(&headers)).unwrap();
                }
                let end = format!("Event: End\r\nActionID: {id}\r\nEventList: Complete\r\n\r\n");
                text += &end;
            }
        }
        text
    }

    fn check(&self, action: &str, response: &Response) {
        let entries = match form_of(action) {
            Form::List(forms) => self.entries(forms),
            Form::Headers(names) => {
                check_headers(&response.message, &self.fill(names, true));
                Vec::new()
            }
            Form::Output => {
                let output: Vec<_> = response.message.all("Output").collect();
                assert_eq!(output.join("\n"), self.text(&[]));
                Vec::new()
            }
        };
        let read: Vec<_> = response.entries.iter().map(Message::event).collect();
        let printed: Vec<_> = entries.iter().map(|(kind, _)| Some(*kind)).collect();
        assert_eq!(read, printed, "{action}: {response:?}");
        for (entry, (_, headers)) in response.entries.iter().zip(&entries) {
            check_headers(entry, headers);
        }
    }
}

/// A message without line breaks is read as it was printed. One with them keeps its name and has no forged value, and no run of headers hides a cut.
fn check_headers(message: &Message, headers: &Headers) {
    let is_odd = headers.iter().any(|(_, value)| value.contains('\n'));
    let names: Vec<_> = headers.iter().map(|(name, _)| *name).collect();
    let is_run = message.has_run("", &names);
    assert!(
        is_odd || is_run && message.get("Unknown").is_none(),
        "{message:?}"
    );
    for (at, (name, value)) in headers.iter().enumerate() {
        let read = message.get(name);
        let is_name = names[..at]
            .iter()
            .all(|it| ["ActionID", "Privilege", "ObjectType"].contains(it))
            && ["Channel", "ObjectName"].contains(name);
        let is_right = match read {
            _ if *name == "ActionID" => true,
            _ if !is_odd || is_name || is_run && at + 1 < names.len() => read == Some(value),
            Some(read) => value.starts_with(read),
            None => true,
        };
        assert!(is_right, "{name} is {read:?} in {message:?}");
    }
}

async fn serve(listener: TcpListener, forgery: Forgery) {
    let (mut socket, _) = listener.accept().await.unwrap();
    let (reader, mut writer) = socket.split();
    let mut lines = BufReader::new(reader).lines();
    let mut text = "Asterisk Call Manager/11.0.0\r\nEvent: FullyBooted\r\n\r\n".to_owned();
    while writer.write_all(text.as_bytes()).await.is_ok() {
        let mut values = Vec::new();
        while let Some(line) = lines.next_line().await.unwrap().filter(|it| !it.is_empty()) {
            values.push(line.split_once(": ").unwrap().1.to_owned());
        }
        let [action, id, ..] = &values[..] else { break };
        text = forgery.answer(action, id);
    }
}

/// All actions share a session, so the rest of an answer would spoil the next.
async fn ask_all(forgery: Forgery) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let login = Login {
        address: listener.local_addr().unwrap(),
        user: "u",
        secret: "s".into(),
    };
    tokio::spawn(serve(listener, forgery.clone()));
    let pool = Arc::default();
    let sequential = SequentialAmi::new(Arc::clone(&pool), login.clone());
    for action in actions() {
        forgery.check(action, &sequential.action(action, &[]).await.unwrap());
    }
    let ami = Ami::new(pool, login, Duration::from_secs(10));
    for action in actions() {
        forgery.check(action, &ami.action(action, &[]).await.unwrap());
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    #[test]
    fn a_remote_partys_text_poses_as_no_header_and_no_entry_of_any_answer(
        lines in prop::collection::vec((select(&BREAKS[..]), any::<Index>()), 1..8),
        header in any::<Option<Index>>(),
    ) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        runtime.block_on(ask_all(Forgery { lines, header }));
    }
}
