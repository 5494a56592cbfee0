//! Changes Asterisk's SIP port behind an unchanged Service port. The files and the resource change together while a client keeps probing.

use std::time::Duration;

use anyhow::{Result, ensure};
use pbx_crds::names;
use serde_json::json;

use super::planned_moves::write_files;
use crate::cluster::wait_until;
use crate::scenario::pods::pod_uids;
use crate::test_cluster::{NAME, NAMESPACE, SIP_PORT, TestCluster};

/// Time for kubelet to sync the files, a standby to try them and the role to move.
const PORT_CHANGE_TIMEOUT: Duration = Duration::from_mins(2);
const SETTLED: Duration = Duration::from_secs(2);

/// Has Asterisk listen on `port`. Returns the longest time without an answer through the Service, in milliseconds.
pub fn move_sip_port(office: &TestCluster, port: u16) -> Result<f64> {
    office.wait_healthy()?;
    let old = pod_uids(office);
    let probe = office.probe(office.service()?)?;
    let pjsip = format!(
        "[udp]\ntype=transport\nprotocol=udp\nbind=0.0.0.0:{port}\n\n[anonymous]\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n"
    );
    write_files(office, &json!({ "pjsip.conf": pjsip }))?;
    let ports = json!([{ "name": "sip", "port": SIP_PORT, "targetPort": port }]);
    let patch = json!({ "spec": { "network": { "service": { "ports": ports } } } });
    office.patch("pbxcluster", NAME, &patch.to_string())?;
    let wanted = port.to_string();
    wait_until(
        "the traffic to go to the new port",
        PORT_CHANGE_TIMEOUT,
        || Ok(slice_port(office)?.trim() == wanted),
    )?;
    std::thread::sleep(SETTLED);
    let log = probe.finish()?;
    office.wait_healthy()?;
    ensure!(
        pod_uids(office) == old,
        "a pod was replaced for another port"
    );
    Ok(log.worst_gap().ms)
}

fn slice_port(office: &TestCluster) -> Result<String> {
    let slice = names::endpoint_slice(NAME);
    let path = "jsonpath={.ports[?(@.name==\"sip\")].port}";
    office.cluster.kubectl(&[
        "get",
        "endpointslice",
        &slice,
        "--namespace",
        NAMESPACE,
        "-o",
        path,
    ])
}
