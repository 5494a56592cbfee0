//! The operator of a `PbxCluster`, and whether it runs. A steady state writes no status, so only the operator's Lease tells a current status from an old one.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};
use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result};
use jiff::Timestamp;
use pbx_crds::names;
use serde_json::Value;

use super::api::{Kind, is_forbidden};
use super::resource::Resource;
use crate::terminal::with_progress;

/// The operator renews its Lease every 5 s, and stops working if that fails for this long.
const RENEW_DEADLINE: Duration = Duration::from_secs(12);
const READ_INTERVAL: Duration = Duration::from_secs(1);

/// By namespace and name. The clusters of a fleet, and the rounds of `--watch`, share the readings.
static LEASES: Mutex<BTreeMap<String, WatchedLease>> = Mutex::new(BTreeMap::new());

/// Whether the operator keeps a cluster's status current; if not, a sentence with the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Liveness {
    Running,
    Away(String),
    /// The user lacks a right to find out.
    Forbidden(String),
    Unknown(String),
}

/// With `needs_renewal` this waits to see the Lease renewed: one that is recent by the clock may be the last before a power cut.
pub fn liveness(resource: &Resource, needs_renewal: bool) -> Liveness {
    with_progress("waiting for a sign of the operator", || {
        watch(resource, needs_renewal)
    })
}

fn watch(resource: &Resource, needs_renewal: bool) -> Liveness {
    let (namespace, name) = match find(resource) {
        Ok(operator) => operator,
        Err(error) => return not_known(&error),
    };
    let read = || {
        let lease = resource
            .api
            .in_namespace(&namespace)
            .find(Kind::LEASE, &name);
        lease
            .map(Option::unwrap_or_default)
            .map_err(|error| not_known(&error))
    };
    let mut leases = LEASES.lock().unwrap_or_else(PoisonError::into_inner);
    let watched = leases.entry(format!("{namespace}/{name}"));
    let watched = watched.or_insert_with(|| WatchedLease::new(read(), Instant::now()));
    let away = |what: &str| {
        Liveness::Away(format!(
            "the operator {what}: failovers go on, but its status is old, and changes wait. See `kubectl -n {namespace} describe deployment {name}`"
        ))
    };
    loop {
        if watched.read_at.elapsed() >= READ_INTERVAL {
            watched.update(read(), Instant::now());
        }
        let clock = (!needs_renewal).then(Timestamp::now);
        match (&watched.lease, watched.is_held(clock)) {
            (Err(liveness), _) => return liveness.clone(),
            (Ok(lease), _) if !watches(lease, &resource.namespace) => {
                return away("no longer watches this namespace");
            }
            (_, Some(true)) => return Liveness::Running,
            (_, Some(false)) => return away("does not run"),
            (_, None) => sleep(READ_INTERVAL),
        }
    }
}

fn not_known(error: &anyhow::Error) -> Liveness {
    if is_forbidden(error) {
        return Liveness::Forbidden(format!(
            "you lack the right to see whether the operator runs, which its chart gives to the groups in leaseReaders: {error:#}"
        ));
    }
    Liveness::Unknown(format!("whether the operator runs is not known: {error:#}"))
}

fn watches(lease: &Value, namespace: &str) -> bool {
    let watched = lease["metadata"]["annotations"][names::NAMESPACES_ANNOTATION].as_str();
    watched.is_none_or(|all| all.is_empty() || all.split(',').any(|one| one == namespace))
}

/// The readings of one Lease.
struct WatchedLease {
    /// Null if there is none.
    lease: Result<Value, Liveness>,
    read_at: Instant,
    unchanged_since: Instant,
    was_renewed: bool,
}

impl WatchedLease {
    fn new(lease: Result<Value, Liveness>, now: Instant) -> Self {
        Self {
            lease,
            read_at: now,
            unchanged_since: now,
            was_renewed: false,
        }
    }

    fn update(&mut self, lease: Result<Value, Liveness>, now: Instant) {
        let (before, holder) = (self.renewed_at(), self.holder().map(str::to_owned));
        (self.lease, self.read_at) = (lease, now);
        if self.renewed_at() != before {
            // A successor needs some seconds to learn the state of the nodes, so only its first renewal counts.
            let is_renewal = before.is_some() && self.holder() == holder.as_deref();
            (self.unchanged_since, self.was_renewed) = (now, is_renewal);
        }
    }

    fn holder(&self) -> Option<&str> {
        let holder = self.lease.as_ref().ok()?["spec"]["holderIdentity"].as_str();
        holder.filter(|it| !it.is_empty())
    }

    /// `None` without a holder.
    fn renewed_at(&self) -> Option<Timestamp> {
        self.holder()?;
        let spec = &self.lease.as_ref().ok()?["spec"];
        spec["renewTime"].as_str()?.parse().ok()
    }

    /// `None`: read it again. This machine's `clock` may be wrong, so it never proves that the operator is away.
    fn is_held(&self, clock: Option<Timestamp>) -> Option<bool> {
        let is_in_time = self.read_at - self.unchanged_since < RENEW_DEADLINE;
        let Some(renewed_at) = self.renewed_at().filter(|_| is_in_time) else {
            return Some(false);
        };
        let is_recent =
            |now: Timestamp| now.duration_since(renewed_at).unsigned_abs() < RENEW_DEADLINE;
        (self.was_renewed || clock.is_some_and(is_recent)).then_some(true)
    }
}

/// The Deployment of the operator that leads the cluster.
pub fn deployment(resource: &Resource) -> Result<Value> {
    let (namespace, name) = find(resource)?;
    resource
        .api
        .in_namespace(&namespace)
        .get(Kind::DEPLOYMENT, &name)
}

/// The namespace and name of its Lease and Deployment. One that has not written the status yet is found by its label.
fn find(resource: &Resource) -> Result<(String, String)> {
    let leader = &resource.status.operator;
    if let Some((namespace, name)) = leader.as_ref().and_then(|leader| leader.split_once('/')) {
        return Ok((namespace.into(), name.into()));
    }
    let labels = "app.kubernetes.io/name=pbx-ha-operator";
    let list = resource.api.list_everywhere(Kind::DEPLOYMENT, labels)?;
    let field = |name: &str| Some(list.first()?["metadata"][name].as_str()?.to_owned());
    field("namespace")
        .zip(field("name"))
        .context("no namespace has its Deployment: install the chart")
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn time(second: i64) -> Timestamp {
        Timestamp::from_second(second).unwrap()
    }

    fn lease(holder: &str, second: i64) -> Value {
        json!({"spec": {"holderIdentity": holder, "renewTime": time(second).to_string()}})
    }

    #[test]
    fn only_a_renewal_or_its_absence_decides_without_a_clock_that_agrees() {
        let start = Instant::now();
        let mut watched = WatchedLease::new(Ok(lease("a", 100)), start);
        assert_eq!(watched.is_held(Some(time(103))), Some(true));
        for clock in [None, Some(time(0)), Some(time(200))] {
            assert_eq!(watched.is_held(clock), None);
        }
        watched.update(Ok(lease("a", 105)), start);
        assert_eq!(watched.is_held(None), Some(true));
        watched.update(Ok(lease("a", 105)), start + RENEW_DEADLINE);
        assert_eq!(watched.is_held(Some(time(105))), Some(false));
    }

    #[test]
    fn a_successor_counts_from_its_first_renewal() {
        let start = Instant::now();
        let mut watched = WatchedLease::new(Ok(lease("a", 100)), start);
        watched.update(Ok(lease("b", 160)), start);
        assert_eq!(watched.is_held(None), None);
        watched.update(Ok(lease("b", 165)), start);
        assert_eq!(watched.is_held(None), Some(true));
    }

    #[test]
    fn released_or_missing_lease_is_not_held() {
        for lease in [lease("", 100), Value::Null] {
            let watched = WatchedLease::new(Ok(lease), Instant::now());
            assert_eq!(watched.is_held(Some(time(100))), Some(false));
        }
    }

    #[test]
    fn operator_counts_only_for_the_namespaces_that_it_watches() {
        for (namespaces, expected) in [("", true), ("a,pbx", true), ("pbx-2", false)] {
            let lease =
                json!({"metadata": {"annotations": {names::NAMESPACES_ANNOTATION: namespaces}}});
            assert_eq!(watches(&lease, "pbx"), expected, "{namespaces}");
        }
    }
}
