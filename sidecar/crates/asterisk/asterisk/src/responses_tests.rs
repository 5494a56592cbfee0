//! Answers as Asterisk prints them: the formats of main/manager.c, main/taskprocessor.c, `res_pjsip_outbound_registration.c` and
//! `res/res_pjsip/`, on the branches 20 to 23.

use super::super::ami_client::read_messages;
use super::*;

fn channel(name: &str, unique_id: &str, linked_id: &str) -> String {
    format!(
        "Event: CoreShowChannel\r\nActionID: 7\r\nChannel: {name}\r\nChannelState: 6\r\nChannelStateDesc: Up\r\nCallerIDNum: 101\r\n\
         CallerIDName: <unknown>\r\nConnectedLineNum: <unknown>\r\nConnectedLineName: <unknown>\r\nLanguage: en\r\nAccountCode: \r\n\
         Context: default\r\nExten: 100\r\nPriority: 2\r\nUniqueid: {unique_id}\r\nLinkedid: {linked_id}\r\nApplication: Echo\r\n\
         ApplicationData: \r\nDuration: 00:00:05\r\nBridgeId: \r\n\r\n"
    )
}

#[test]
fn the_channel_of_messages_is_part_of_no_call() {
    let text = channel("PJSIP/101-00000001", "1.1", "1.1")
        + &channel("Message/ast_msg_queue", "1.2", "1.2");
    let entries = read_messages(&text);
    let call = Channel {
        unique_id: "1.1",
        linked_id: "1.1",
    };
    assert_eq!(channels(&entries), Ok(vec![call]));
    assert_eq!(channels(&[]), Ok(Vec::new()));
}

#[test]
fn channel_without_ids_is_an_error() {
    let entries = read_messages("Event: CoreShowChannel\r\nName: PJSIP/101-00000001\r\n\r\n");
    assert!(channels(&entries).is_err());
}

/// A trunk with a password, as `ami_outbound_registration_task` prints it.
fn registration(name: &str, status: &str) -> String {
    format!(
        "Event: OutboundRegistrationDetail\r\nActionID: 7\r\nObjectType: registration\r\nObjectName: {name}\r\n\
         ServerUri: sip:provider.example\r\nClientUri: sip:office@provider.example\r\nOutboundAuth: {name}-auth\r\n\
         Status: {status}\r\nNextReg: 48\r\n\r\n\
         Event: AuthDetail\r\nActionID: 7\r\nObjectType: auth\r\nObjectName: {name}-auth\r\nUsername: office\r\nPassword: secret\r\n\
         AuthType: userpass\r\n\r\n"
    )
}

#[test]
fn auth_details_are_not_registrations() {
    let text = registration("one", "Registered") + &registration("two", "Rejected");
    let entries = read_messages(&text);
    let read = registrations(&entries).unwrap();
    let read: Vec<_> = read.iter().map(|one| (one.name, one.state)).collect();
    assert_eq!(
        read,
        [
            ("one", RegistrationState::Registered),
            ("two", RegistrationState::Rejected)
        ]
    );
}

#[test]
fn registrations_in_unknown_format_are_an_error() {
    assert_eq!(registrations(&[]), Ok(Vec::new()));
    let other_word = read_messages(&registration("one", "Refreshing"));
    let message = registrations(&other_word).unwrap_err().to_string();
    assert!(message.contains("Refreshing"), "{message}");
    let other_event = read_messages("Event: Registration\r\nObjectName: one\r\n\r\n");
    assert!(registrations(&other_event).is_err());
}

#[test]
fn permanent_and_registered_contacts_are_distinguished() {
    let contact = |name: &str, status: &str| {
        format!(
            "Event: ContactList\r\nActionID: 7\r\nObjectType: contact\r\nObjectName: {name}\r\nViaAddr: \r\nStatus: {status}\r\n\
             RoundtripUsec: N/A\r\n\r\n"
        )
    };
    let text = contact("trunk@@5f2", "Unreachable") + &contact("101;@9a1", "NonQualified");
    let entries = read_messages(&text);
    let read = contacts(&entries).unwrap();
    let read: Vec<_> = read
        .iter()
        .map(|one| (one.permanent_of, one.is_unreachable))
        .collect();
    assert_eq!(read, [(Some("trunk"), true), (None, false)]);
    assert!(contacts(&read_messages(&contact("trunk@@5f2", "Lagged"))).is_err());
}

/// Up to 20.17, 21, 22.7 and 23.1.
fn five_columns(rows: &[(&str, [u64; 5])]) -> Vec<String> {
    let title = format!(
        "{:<70} {:>10} {:>10} {:>10} {:>10} {:>10}",
        "Processor", "Processed", "In Queue", "Max Depth", "Low water", "High water"
    );
    let row = |(name, [done, queued, deepest, low, high]): &(&str, [u64; 5])| {
        format!("{name:<70} {done:>10} {queued:>10} {deepest:>10} {low:>10} {high:>10}")
    };
    listed(title, rows.iter().map(row).collect())
}

/// Since 20.18, 22.8 and 23.2.
fn seven_columns(rows: &[(&str, [u64; 5])]) -> Vec<String> {
    let title = format!(
        "{:<70} {:>10} {:>10} {:>10} {:>10} {:>10} {:>10} {:>10}",
        "Processor",
        "Processed",
        "In Queue",
        "Max Depth",
        "Low water",
        "High water",
        "Low time(us)",
        "High time(us)"
    );
    let row = |(name, [done, queued, deepest, low, high]): &(&str, [u64; 5])| {
        format!(
            "{name:<70} {done:>10} {queued:>10} {deepest:>10} {low:>10} {high:>10} {:>10} {:>10}",
            3, 4711
        )
    };
    listed(title, rows.iter().map(row).collect())
}

fn listed(title: String, rows: Vec<String>) -> Vec<String> {
    let count = format!("{} taskprocessors", rows.len());
    let mut lines = vec![String::new(), title];
    lines.extend(rows);
    lines.extend([String::new(), count, String::new()]);
    lines
}

fn read(lines: &[String]) -> Result<Vec<TaskProcessor>, UnknownFormat> {
    task_processors(lines.iter().map(String::as_str))
}

#[test]
fn task_processors_are_read_in_both_forms() {
    let rows = [
        ("pjsip/default-00000007", [12, 3, 5, 450, 500]),
        (
            "stasis/m:endpoint:PJSIP/my phone-0000001c",
            [1, 0, 1, 2700, 3000],
        ),
    ];
    let older = read(&five_columns(&rows)).unwrap();
    assert_eq!(older, read(&seven_columns(&rows)).unwrap());
    let first = TaskProcessor {
        name: "pjsip/default-00000007".into(),
        processed: 12,
        queued: 3,
        high_water: 500,
    };
    assert_eq!((older.len(), &older[0]), (2, &first));
    assert_eq!(older[1].name, "stasis/m:endpoint:PJSIP/my phone-0000001c");
}

/// A conference has a task processor, and a dialplan may name it after what the caller has dialled.
#[test]
fn the_name_of_a_conference_poses_as_no_queue() {
    for name in [
        "1 1 999 1 1 500 ",
        "1 1 999 1 1 500\n",
        "1 1 999 1 1 500 1 1\nx",
        "1\n\n0 taskprocessors\n",
        "\nx         1       999         1         1 500\n",
    ] {
        let name = format!("Confbridge/{name}-00000041");
        let rows = [(&*name, [12, 0, 5, 450, 500])];
        for printed in [five_columns(&rows), seven_columns(&rows)] {
            let read = task_processors(printed.join("\n").lines()).unwrap();
            let numbers: Vec<_> = read.iter().map(|it| (it.processed, it.queued)).collect();
            assert_eq!(numbers, [(12, 0)], "{name:?}");
        }
    }
}

#[test]
fn task_processors_in_unknown_format_are_an_error() {
    let mut lines = seven_columns(&[("a", [12, 3, 5, 450, 500])]);
    lines[2] = "a: 12 done, 3 waiting".into();
    let message = read(&lines).unwrap_err().to_string();
    assert!(message.contains("3 waiting"), "{message}");
    assert!(read(&[]).is_err());
}

#[test]
fn transport_rows_are_distinguished_from_header() {
    let title = "Transport:  <TransportId........>  <Type>  <cos>  <tos>  <BindAddress....................>";
    let row = "Transport:  udp                       udp      0      0  0.0.0.0:5060";
    let name = |line| transport(line).map(|transport| transport.name);
    assert_eq!(name(title), None);
    assert_eq!(name(row), Some("udp".into()));
    assert_eq!(name("No objects found."), None);
}

#[test]
fn running_and_stopped_modules_are_distinguished() {
    let lines = [
        "res_pjsip.so    Basic SIP resource    86    Running    core",
        "res_calendar.so    Calendar    0    Not Running    extended",
        "271 modules loaded",
    ]
    .map(str::to_owned);
    assert_eq!(modules(&lines, true), ["res_pjsip.so".to_owned()].into());
    assert_eq!(
        modules(&lines, false),
        ["res_calendar.so".to_owned()].into()
    );
}

#[test]
fn endpoints_are_read_by_name() {
    let text = "Event: EndpointList\r\nObjectType: endpoint\r\nObjectName: 100\r\n\r\n";
    let entries = read_messages(text);
    assert_eq!(endpoints(&entries).unwrap(), ["100".to_owned()].into());
    assert_eq!(endpoints(&[]).unwrap(), [].into());
}

#[test]
fn subsystems_with_a_full_queue_are_named() {
    let title = "Subsystem                         Alert Count";
    let row = "stasis                                      1";
    let full = alerted_subsystems(["", title, row, "", "1 subsystems", ""]);
    assert_eq!(full, Ok(vec!["stasis"]));
    let none = alerted_subsystems(["", title, "", "0 subsystems", ""]);
    assert_eq!(none, Ok(vec![]));
    let unknown = alerted_subsystems(["No such command"]).unwrap_err();
    assert!(unknown.to_string().contains("No such command"), "{unknown}");
}

#[test]
fn headers_in_a_number_or_a_contact_are_not_believed() {
    let rows = read_messages(
        "Event: CoreShowChannel\r\nChannel: PJSIP/a-1\r\nCallerIDNum: 1\nUniqueid: 7.7\nLinkedid: 7.7\r\nUniqueid: 1.1\r\nLinkedid: 1.1\r\n\r\n",
    );
    let channel = channels(&rows).unwrap()[0];
    assert_eq!([channel.unique_id, channel.linked_id], ["PJSIP/a-1"; 2]);
    let rows = read_messages(
        "Event: ContactList\r\nObjectName: 100;@5d\r\nUri: sip:100@h;x=\"\nStatus: odd\r\nStatus: Reachable\r\n\r\n",
    );
    assert!(!contacts(&rows).unwrap()[0].is_unreachable);
}
