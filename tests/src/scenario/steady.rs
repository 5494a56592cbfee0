//! Measures API writes and sidecar resource use in steady state.

use std::fs;
use std::io::{BufRead, BufReader, Seek, SeekFrom};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pbx_testkit::process::processor_time;
use serde_json::Value;

use crate::cluster::Process;
use crate::test_cluster::{NAME, RELEASE, TestCluster};

const KIB_PER_MIB: f64 = 1024.0;
/// The settling time after a start or move: a sidecar releases its startup memory after a minute.
pub const SETTLED: Duration = Duration::from_secs(75);

/// Measurements of an idle period.
#[derive(Clone, Debug)]
pub struct Steady {
    /// Writes by the operator and sidecars, and by anyone to the PBX's objects, except the operator's leader election.
    pub writes: Vec<String>,
    /// Private memory of each sidecar at the end, in MiB.
    pub sidecar_mib: Vec<f64>,
    /// Processor seconds an hour of each sidecar.
    pub sidecar_cpu_s_per_hour: Vec<f64>,
}

/// Observes a healthy system for `length`.
pub fn observe(office: &TestCluster, length: Duration) -> Result<Steady> {
    office.wait_healthy()?;
    std::thread::sleep(SETTLED);
    office.wait_healthy()?;
    let audit = office.cluster.layout().audit_log();
    let begin = fs::metadata(&audit).context("find the audit log")?.len();
    let sidecars = sidecars(office)?;
    let ticks: Vec<f64> = sidecars.iter().map(cpu_seconds).collect::<Result<_>>()?;
    let started_at = Instant::now();
    std::thread::sleep(length);
    let hours = started_at.elapsed().as_secs_f64() / 3600.0;
    let mut cpu = Vec::new();
    for (process, before) in sidecars.iter().zip(ticks) {
        cpu.push((cpu_seconds(process)? - before) / hours);
    }
    Ok(Steady {
        writes: writes_since(&audit, begin)?,
        sidecar_mib: sidecars.iter().map(private_mib).collect::<Result<_>>()?,
        sidecar_cpu_s_per_hour: cpu,
    })
}

fn sidecars(office: &TestCluster) -> Result<Vec<Process>> {
    let mut names = office.standbys()?;
    names.push(office.active()?);
    let mut found = Vec::new();
    for name in names {
        found.extend(office.pod(&name)?.processes_of("pbx-sidecar")?);
    }
    ensure!(!found.is_empty(), "no sidecar runs");
    Ok(found)
}

/// The audit log holds writes only.
fn writes_since(audit: &std::path::Path, begin: u64) -> Result<Vec<String>> {
    let mut file = fs::File::open(audit).context("open the audit log")?;
    file.seek(SeekFrom::Start(begin))
        .context("read the audit log")?;
    let mut writes = Vec::new();
    for line in BufReader::new(file).lines() {
        let line = line.context("read the audit log")?;
        let event: Value = serde_json::from_str(&line).context("read the audit log")?;
        writes.extend(own_write(&event));
    }
    Ok(writes)
}

/// Describes an audit event if it is a write by pbx-ha or to its objects.
fn own_write(event: &Value) -> Option<String> {
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let user = text(&event["user"]["username"]);
    let target = &event["objectRef"];
    let (resource, name) = (text(&target["resource"]), text(&target["name"]));
    let is_own_user = user.contains(&format!("{RELEASE}-operator"))
        || user.contains(&pbx_crds::names::sidecar_account(NAME));
    let is_own_object = resource == "pbxclusters" || name.starts_with(NAME);
    let is_election = resource == "leases" && name == format!("{RELEASE}-operator");
    // Kubelets renew the tokens of pods, which creates nothing.
    let is_token = target["subresource"] == "token";
    if !(is_own_user || is_own_object) || is_election || is_token {
        return None;
    }
    Some(format!(
        "{} {resource}/{name} by {user}",
        text(&event["verb"])
    ))
}

/// The processor time that `process` has used.
pub fn cpu_seconds(process: &Process) -> Result<f64> {
    Ok(processor_time(process.pid)?.as_secs_f64())
}

fn private_mib(process: &Process) -> Result<f64> {
    let kib = process.memory_kib("RssAnon");
    Ok(kib.context("the sidecar was restarted in the steady time")? / KIB_PER_MIB)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn event(user: &str, resource: &str, name: &str) -> Value {
        json!({ "verb": "patch", "user": { "username": user }, "objectRef": { "resource": resource, "name": name } })
    }

    #[test]
    fn own_writes_count_and_elections_do_not() {
        let operator = "system:serviceaccount:pbx-ha-system:pbx-ha-operator";
        let sidecar = "system:serviceaccount:pbx:office-sidecar";
        assert!(own_write(&event(operator, "pbxclusters", "office")).is_some());
        assert!(own_write(&event(sidecar, "leases", "office-witness")).is_some());
        assert!(own_write(&event("system:node:node-1", "pods", "office-0")).is_some());
        assert!(own_write(&event(operator, "leases", "pbx-ha-operator")).is_none());
        assert!(own_write(&event("system:node:node-1", "leases", "node-1")).is_none());
    }
}
