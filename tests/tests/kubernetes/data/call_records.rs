//! Call records outlive the pod whose Asterisk wrote them.

use std::fs;
use std::io::Write as _;
use std::time::Duration;

use pbx_crds::copied_folders::CALL_RECORDS;
use pbx_tests::cluster::wait_until;
use pbx_tests::scenario::pods::delete_active;
use pbx_tests::scenario::storage::folder_of;
use pbx_tests::test_cluster::TestCluster;

use crate::support::test_cluster;

const REPLICATION_TIMEOUT: Duration = Duration::from_secs(20);

/// How often `text` is in a pod's collected records. This cluster has no token for `/v1/call-records`, which the tests on hosts use.
fn count(office: &TestCluster, pod: &str, text: &str) -> usize {
    let entries = |folder| fs::read_dir(folder).into_iter().flatten().flatten();
    let days = entries(folder_of(office, pod, CALL_RECORDS).unwrap());
    let segments = days.flat_map(|day| entries(day.path()));
    let records = segments.filter_map(|segment| fs::read_to_string(segment.path()).ok());
    records.map(|records| records.matches(text).count()).sum()
}

#[test]
fn last_queue_log_line_of_a_deleted_pod_is_on_every_pod_once() {
    let office = test_cluster();
    let active = office.active().unwrap();
    let log = folder_of(office, &active, "/var/log/asterisk").unwrap();
    assert!(log.join("cdr-csv").is_dir(), "Asterisk can write no CDR");
    let line = format!("1|{}|sales|NONE|ENTERQUEUE|\n", std::process::id());
    let queue_log = fs::File::options().append(true).open(log.join("queue_log"));
    queue_log.unwrap().write_all(line.as_bytes()).unwrap();
    delete_active(office).unwrap();
    office.wait_healthy().unwrap();
    for pod in ["office-0", "office-1"] {
        let has_line = || Ok(count(office, pod, &line) > 0);
        wait_until("the record", REPLICATION_TIMEOUT, has_line).unwrap();
        assert_eq!(count(office, pod, &line), 1, "{pod}");
    }
}
