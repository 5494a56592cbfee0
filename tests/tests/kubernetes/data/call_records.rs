//! Call records outlive the pod whose Asterisk wrote them.

use std::fs;
use std::io::Write as _;
use std::os::unix::fs::symlink;
use std::time::Duration;

use pbx_crds::copied_folders::CALL_RECORDS;
use pbx_tests::cluster::wait_until;
use pbx_tests::http;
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

/// The refusal stays in the pod's status for minutes, so this needs a pod that is deleted next.
fn assert_link_to_the_token_is_refused(office: &TestCluster, active: &str) {
    let name = "1-epoch-1-asked.pbxflight";
    let flights = folder_of(office, active, "/run/pbx-ha/record/flights").unwrap();
    fs::create_dir_all(&flights).unwrap();
    symlink(
        "/var/run/secrets/kubernetes.io/serviceaccount/token",
        flights.join(name),
    )
    .unwrap();
    let pod = office.pod(active).unwrap().network_namespace();
    let token = http::token_of(
        &office.cluster,
        pbx_tests::test_cluster::NAMESPACE,
        "office",
    )
    .unwrap();
    let get = |path: &str| http::get_with_token(&pod, http::LOCAL, path, &token);
    assert!(get(&format!("/debug/flights/{name}")).is_err());
    let is_reported = || Ok(get("/status")?.contains(name));
    wait_until(
        "the refusal in the status",
        REPLICATION_TIMEOUT,
        is_reported,
    )
    .unwrap();
}

mod extended {
    use super::*;

    #[test]
    fn last_queue_log_line_of_a_deleted_pod_is_on_every_pod_once() {
        let office = test_cluster();
        let active = office.active().unwrap();
        assert_link_to_the_token_is_refused(office, &active);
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
}
