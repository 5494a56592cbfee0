//! CDR, CEL and `queue_log` of all nodes, and faxes, on bare hosts.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use pbx_crds::names::HTTP_PORT;
use pbx_tests::bare_hosts::{BareHosts, BareSettings, TOKEN, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::progress::output_of;
use pbx_tests::spool::spool;
use rusqlite::Connection;

const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const FILES: [&str; 3] = ["cdr-csv/Master.csv", "cel-custom/Master.csv", "queue_log"];
const DIALPLAN: &str = "\
[default]
exten => _dest.,1,QueueLog(sales,${UNIQUEID},NONE,ENTERQUEUE,${EXTEN})
 same => n,Answer()
 same => n,Wait(9)
";
const QUEUES: &str = "[general]\npersistentmembers=yes\n[sales]\nstrategy=ringall\n";
const ADD_MEMBER: &str = "queue add member PJSIP/100 to sales";

fn start(name: &str, more: &[(&str, &str)]) -> (BareHosts, usize) {
    let files = [("extensions.conf", DIALPLAN), ("queues.conf", QUEUES)];
    let files = files.iter().chain(more);
    let hosts = BareHosts::start_with(BareSettings {
        clients: 2,
        files: files
            .map(|&(name, text)| (name.into(), text.into()))
            .collect(),
        ..BareSettings::plain(name, 3)
    });
    let hosts = hosts.unwrap();
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    (hosts, active)
}

fn log_file(hosts: &BareHosts, index: usize, name: &str) -> PathBuf {
    spool(hosts, index).join("../../log/asterisk").join(name)
}

/// The body and the status.
fn get(hosts: &BareHosts, index: usize, path: &str, token: &str) -> String {
    let mut curl = hosts.host(index).command("curl");
    curl.args(["-sS", "-w", "%{http_code}", "-H"]);
    curl.arg(format!("Authorization: Bearer {token}"));
    let url = format!("http://127.0.0.1:{HTTP_PORT}/v1/call-records/{path}");
    output_of(curl.arg(url)).unwrap()
}

/// The dialled numbers in a host's records.
fn calls(hosts: &BareHosts, index: usize, path: &str) -> Vec<String> {
    let records = get(hosts, index, path, TOKEN);
    let number = |line: &str| Some(line[line.find("dest")?..].get(..5)?.to_owned());
    records.lines().filter_map(number).collect()
}

fn wait_calls(hosts: &BareHosts, nodes: &[usize], expected: &[&str]) {
    for (&index, file) in nodes
        .iter()
        .flat_map(|index| FILES.map(|file| (index, file)))
    {
        let has_all = || Ok(calls(hosts, index, file).len() >= expected.len());
        wait_until(&format!("{file} on {index}"), WAIT_TIMEOUT, has_all).unwrap();
        assert_eq!(calls(hosts, index, file), expected, "{file} on {index}");
    }
}

/// Waits until a standby has the member, and its replay has ended.
fn wait_member(hosts: &BareHosts, index: usize, text: &str) {
    wait_until("the queue member", WAIT_TIMEOUT, || {
        let is_paused = hosts.folder(index).join("config/queue-log-pause.conf");
        Ok(hosts.console(index, "queue show sales")?.contains(text) && !is_paused.exists())
    })
    .unwrap();
}

#[test]
fn every_node_serves_each_record_once_after_a_move_a_rotation_and_a_crash() {
    let cel = [
        ("cel.conf", "[general]\nenable=yes\nevents=ANSWER\n"),
        (
            "cel_custom.conf",
            "[mappings]\nMaster.csv => ${eventtime},${CHANNEL(exten)}\n",
        ),
    ];
    let (hosts, first) = start("records", &cel);
    let all = [0, 1, 2];
    hosts.console(first, ADD_MEMBER).unwrap();
    hosts.dial(first, "dest1").unwrap();
    wait_calls(&hosts, &[first], &["dest1"]);
    let master = log_file(&hosts, first, FILES[0]);
    fs::rename(&master, master.with_extension("csv.1")).unwrap();
    hosts.console(first, "logger rotate").unwrap();
    hosts.dial(first, "dest2").unwrap();
    fs::write(spool(&hosts, first).join("fax/in.tif"), "a fax").unwrap();
    wait_calls(&hosts, &all, &["dest1", "dest2"]);

    let second = (first + 1) % 3;
    wait_member(&hosts, second, "PJSIP/100");
    let fax = spool(&hosts, second).join("fax/in.tif");
    wait_until("the fax", WAIT_TIMEOUT, || Ok(fax.exists())).unwrap();
    let moved_at = jiff::Timestamp::now();
    hosts.post_action(second, "promote", "{}").unwrap();
    assert_eq!(wait_for_other(&hosts, first, WAIT_TIMEOUT).unwrap(), second);
    hosts.dial(second, "dest3").unwrap();
    wait_calls(&hosts, &all, &["dest1", "dest2", "dest3"]);
    let own = fs::read_to_string(log_file(&hosts, second, "queue_log")).unwrap();
    assert!(own.contains("dest3") && !own.contains("MEMBER"), "{own}");

    hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    hosts.crash(second).unwrap();
    let third = wait_for_other(&hosts, second, WAIT_TIMEOUT).unwrap();
    hosts.dial(third, "dest4").unwrap();
    hosts.boot(second).unwrap();
    hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    wait_calls(&hosts, &all, &["dest1", "dest2", "dest3", "dest4"]);
    let queue_log = get(&hosts, second, "queue_log", TOKEN);
    assert_eq!(queue_log.matches("ADDMEMBER").count(), 1, "{queue_log}");
    let since = format!("queue_log?since={moved_at}");
    assert_eq!(calls(&hosts, second, &since), ["dest3", "dest4"]);
    assert!(get(&hosts, second, "queue_log", "wrong").ends_with("401"));
    assert!(get(&hosts, second, "messages.log", TOKEN).ends_with("404"));

    let folder = log_file(&hosts, third, "cdr-custom");
    fs::remove_dir_all(&folder).unwrap();
    fs::write(&folder, "a file in the way of a folder").unwrap();
    wait_until("the problem", WAIT_TIMEOUT, || {
        Ok(hosts.report(third)?.problem.is_some_and(|problem| {
            problem.reason == "CallRecordsFailed" && problem.message.contains("cdr-custom")
        }))
    })
    .unwrap();
}

mod extended {
    use super::*;

    #[test]
    fn realtime_queue_log_has_no_replayed_members_and_the_first_call_after_a_promotion() {
        let realtime = [
            ("extconfig.conf", "[settings]\nqueue_log => sqlite3,log\n"),
            (
                "res_config_sqlite3.conf",
                "[log]\ndbfile => /var/log/asterisk/log.db\nrequirements => createchar\nbatch => 0\n",
            ),
        ];
        let (hosts, first) = start("realtime", &realtime);
        let database = |index| Connection::open(log_file(&hosts, index, "log.db")).unwrap();
        for index in 0..3 {
            let create = "DROP TABLE IF EXISTS queue_log; \
                      CREATE TABLE queue_log (time, callid, queuename, agent, event, data1, data2, data3, data4, data5)";
            database(index).execute_batch(create).unwrap();
        }
        let events = |index| -> String {
            let query = "SELECT coalesce(group_concat(event), '') FROM queue_log WHERE event != 'QUEUESTART'";
            database(index)
                .query_row(query, [], |row| row.get(0))
                .unwrap()
        };
        let second = (first + 1) % 3;
        hosts.console(first, ADD_MEMBER).unwrap();
        wait_member(&hosts, second, "PJSIP/100");
        let pause = "queue pause member PJSIP/100 queue sales reason lunch";
        hosts.console(first, pause).unwrap();
        wait_member(&hosts, second, "lunch");
        hosts.post_action(second, "promote", "{}").unwrap();
        assert_eq!(wait_for_other(&hosts, first, WAIT_TIMEOUT).unwrap(), second);
        hosts.dial(second, "dest1").unwrap();
        assert_eq!(events(first), "ADDMEMBER,PAUSE");
        assert_eq!(events(second), "ENTERQUEUE");

        // A sidecar has died during a replay.
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let third = (first + 2) % 3;
        wait_member(&hosts, third, "lunch");
        let pause_file = hosts.folder(third).join("config/queue-log-pause.conf");
        fs::write(&pause_file, "queue_log => none,none\n").unwrap();
        hosts.console(third, "module reload extconfig").unwrap();
        hosts.post_action(third, "promote", "{}").unwrap();
        wait_until(
            "the pause to end",
            WAIT_TIMEOUT,
            || Ok(!pause_file.exists()),
        )
        .unwrap();
        hosts.dial(third, "dest2").unwrap();
        assert_eq!(events(third), "CONFIGRELOAD,ENTERQUEUE");
    }
}
