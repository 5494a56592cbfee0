//! The witness: GET and PATCH of the Lease as the core asks for them (R9, R14).

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::MicroTime;
use kube::Client;
use kube::api::{Api, GetParams, Patch, PatchParams};
use pbx_core::{
    ApiAnswer, ApiCall, Epoch, Holder, Incarnation, LeaseContent, LeaseView, LeaseWrite, MAX_NODES,
    Occupant, Seat, Seats,
};
use pbx_crds::error_chain::chain;
use pbx_crds::names;
use pbx_crds::quorum::{HolderRecord, QuorumRecord, SeatsRecord};
use serde_json::json;

use super::{KubeError, call_with_timeout, format_uid, parse_uid};

/// All pods of a cluster may depart together, and each write makes the others' conflict.
const DEPARTURE_ATTEMPTS: usize = 2 * MAX_NODES;

/// This pod's identity, and its machine's boot ID.
#[derive(Clone, Debug)]
pub struct Voter {
    pub seat: Seat,
    /// The pod's UID.
    pub occupant: Occupant,
    pub boot_id: String,
    /// As in this sidecar's reports.
    pub session: u64,
    /// The core goes on from the record of a sidecar that had not left.
    pub is_resumed: bool,
    /// The core has departed, and its record says so.
    pub has_departed: Arc<AtomicBool>,
}

/// The Lease of one cluster.
#[derive(Clone)]
pub struct WitnessLease {
    /// Two clients with separate connections.
    apis: [Api<Lease>; 2],
    /// Index of the client in use.
    current: Arc<AtomicUsize>,
    /// Calls in a row that failed.
    failures: Arc<AtomicUsize>,
    cluster: String,
    name: String,
    voter: Voter,
    deadline: Duration,
}

impl WitnessLease {
    /// The Lease `name` of `cluster` in `namespace`; each call fails after `deadline`.
    ///
    /// The two clients must not share a connection: after a lost packet a connection stalls until TCP retransmits, for 0.2 s or more, and a failover
    /// may be waiting for that call. The second client connects on first use.
    pub fn new(
        clients: [Client; 2],
        namespace: &str,
        cluster: &str,
        name: &str,
        voter: Voter,
        deadline: Duration,
    ) -> Self {
        Self {
            apis: clients.map(|client| Api::namespaced(client, namespace)),
            current: Arc::default(),
            failures: Arc::default(),
            cluster: cluster.to_owned(),
            name: name.to_owned(),
            voter,
            deadline,
        }
    }

    /// Carries out what the core asks for. The second value says whether the API server answered.
    pub async fn call(&self, call: &ApiCall) -> (ApiAnswer, bool) {
        let result = match call {
            ApiCall::Read => self.read().await,
            ApiCall::Write(write) => self.write(write).await,
        };
        self.answer_of(result)
    }

    /// R13 2c: adds to the boot ID that this sidecar never votes again, so that the operator can empty the seat if the pod is killed before it has done so
    /// itself. Only the first call writes.
    pub fn record_departure(&self) {
        if self.voter.has_departed.swap(true, Ordering::Relaxed) {
            return;
        }
        let lease = self.clone();
        tokio::task::spawn_local(async move {
            for _ in 0..DEPARTURE_ATTEMPTS {
                if lease.read().await.is_ok() {
                    break;
                }
            }
        });
    }

    /// Like a read by [`Self::call`], but answered from the API server's cache, without a call to etcd. The Lease may be outdated, so the core must
    /// not see it. After a failed call it reads from etcd, since the cache cannot show that etcd is back.
    pub async fn read_cached(&self) -> (ApiAnswer, bool) {
        if self.failures.load(Ordering::Relaxed) > 0 {
            return self.call(&ApiCall::Read).await;
        }
        let params = GetParams::any();
        let call = self.api().get_with(&self.name, &params);
        let read = call_with_timeout("read Lease", &self.name, self.deadline, call).await;
        self.answer_of(match read {
            Ok(lease) => Ok(view(&lease).map_or(ApiAnswer::Missing, ApiAnswer::Lease)),
            Err(error) if error.code() == Some(404) => Ok(ApiAnswer::Missing),
            Err(error) => Err(error),
        })
    }

    fn answer_of(&self, result: Result<ApiAnswer, KubeError>) -> (ApiAnswer, bool) {
        match result {
            Ok(answer) => {
                self.record_success();
                (answer, true)
            }
            Err(error) => {
                self.record_failure(&error);
                (ApiAnswer::Failed, error.is_answered())
            }
        }
    }

    fn api(&self) -> &Api<Lease> {
        &self.apis[self.current.load(Ordering::Relaxed)]
    }

    fn record_success(&self) {
        let failures = self.failures.swap(0, Ordering::Relaxed);
        if failures > 0 {
            tracing::info!(failures, "the witness answers again");
        }
    }

    fn record_failure(&self, error: &KubeError) {
        if !error.is_answered() {
            self.current.fetch_xor(1, Ordering::Relaxed);
        }
        if self.failures.fetch_add(1, Ordering::Relaxed) == 0 {
            tracing::warn!(
                error = %chain(error),
                "a call to the witness failed: retrying"
            );
        }
    }

    async fn read(&self) -> Result<ApiAnswer, KubeError> {
        match call_with_timeout(
            "read Lease",
            &self.name,
            self.deadline,
            self.api().get(&self.name),
        )
        .await
        {
            Ok(lease) => {
                let lease = self.record_boot_id(lease).await?;
                Ok(view(&lease).map_or(ApiAnswer::Missing, ApiAnswer::Lease))
            }
            Err(error) if error.code() == Some(404) => Ok(ApiAnswer::Missing),
            Err(error) => Err(error),
        }
    }

    /// R13 2c: if the Lease has an earlier boot ID for this pod, or its word that it has left, the operator may consider the pod dead. So the current
    /// boot ID is written before the core sees a seat map that names this pod.
    async fn record_boot_id(&self, lease: Lease) -> Result<Lease, KubeError> {
        let Some(patch) = self.voter.boot_id_patch(&lease) else {
            return Ok(lease);
        };
        let patch = Patch::Merge(patch);
        let params = PatchParams::default();
        let call = self.api().patch(&self.name, &params, &patch);
        call_with_timeout(
            "write this boot into Lease",
            &self.name,
            self.deadline,
            call,
        )
        .await
    }

    async fn write(&self, write: &LeaseWrite) -> Result<ApiAnswer, KubeError> {
        let patch = Patch::Merge(patch(&self.cluster, &self.voter, write, Timestamp::now()));
        let params = PatchParams {
            field_manager: Some(names::SIDECAR_MANAGER.into()),
            ..PatchParams::default()
        };
        let call = self.api().patch(&self.name, &params, &patch);
        match call_with_timeout("write Lease", &self.name, self.deadline, call).await {
            Ok(written) => Ok(view(&written).map_or(ApiAnswer::Conflict, ApiAnswer::Lease)),
            Err(error) if matches!(error.code(), Some(404 | 409)) => Ok(ApiAnswer::Conflict),
            Err(error) => Err(error),
        }
    }
}

impl Voter {
    /// Name and value of the boot annotation for this pod's seat.
    fn boot(&self) -> (String, String) {
        let mut value = names::boot(&format_uid(self.occupant.0), &self.boot_id);
        if self.has_departed.load(Ordering::Relaxed) {
            value.push_str(names::BOOT_LEFT_SUFFIX);
        }
        (names::boot_annotation(self.seat.0), value)
    }

    /// Name and value of the session annotation for this pod's seat.
    fn session(&self) -> (String, String) {
        let value = format!("{} {}", format_uid(self.occupant.0), self.session);
        (names::session_annotation(self.seat.0), value)
    }

    fn has_seat_in(&self, seats: &Seats) -> bool {
        seats.occupants.get(usize::from(self.seat.0)) == Some(&Some(self.occupant))
    }

    /// The patch, if any, that must record the boot ID in `lease` before this pod may vote.
    ///
    /// A sidecar without a record always writes once. Its predecessor in this pod may have left, and that one's word or its write of an empty seat
    /// may still be on the way. Both rest on an earlier version of the Lease, and fail after this write.
    fn boot_id_patch(&self, lease: &Lease) -> Option<serde_json::Value> {
        let read = view(lease).filter(|read| self.has_seat_in(&read.content.seats))?;
        let annotations = lease.metadata.annotations.as_ref()?;
        let has = |(name, value): (String, String)| annotations.get(&name) == Some(&value);
        let is_recorded = has(self.boot()) && (self.is_resumed || has(self.session()));
        (!is_recorded).then(|| {
            json!({
                "metadata": {
                    "uid": format_uid(read.uid),
                    "resourceVersion": read.version.to_string(),
                    "annotations": BTreeMap::from([self.boot(), self.session()]),
                },
            })
        })
    }
}

/// The core's view of a Lease; `None` without a valid quorum record.
fn view(lease: &Lease) -> Option<LeaseView> {
    let text = lease
        .metadata
        .annotations
        .as_ref()?
        .get(names::LEASE_ANNOTATION)?;
    let record: QuorumRecord = serde_json::from_str(text).ok()?;
    Some(LeaseView {
        uid: parse_uid(lease.metadata.uid.as_deref()?)?,
        version: lease.metadata.resource_version.as_deref()?.parse().ok()?,
        content: content(&record)?,
    })
}

fn content(record: &QuorumRecord) -> Option<LeaseContent> {
    let count = record.seats.count;
    if usize::from(count) > MAX_NODES
        || record.seats.occupants.len() > MAX_NODES
        || record.seats.requested.len() > MAX_NODES
    {
        return None;
    }
    let mut seats = Seats {
        count,
        occupants: [None; MAX_NODES],
        requested: [false; MAX_NODES],
    };
    for (seat, uid) in record.seats.occupants.iter().enumerate() {
        seats.occupants[seat] = uid
            .as_deref()
            .map(parse_uid)
            .map_or_default(|uid| uid.map(Occupant));
    }
    seats.requested[..record.seats.requested.len()].copy_from_slice(&record.seats.requested);
    let holder = match &record.holder {
        HolderRecord::Nobody => Holder::Nobody,
        HolderRecord::Created => Holder::Created,
        HolderRecord::Node {
            seat,
            occupant,
            incarnation,
        } => Holder::Node {
            seat: Seat(*seat),
            occupant: Occupant(parse_uid(occupant)?),
            incarnation: Incarnation(*incarnation),
        },
    };
    Some(LeaseContent {
        holder,
        epoch: Epoch(record.epoch),
        hold: Duration::from_millis(record.hold_ms),
        seats,
    })
}

fn record(content: &LeaseContent) -> QuorumRecord {
    let count = usize::from(content.seats.count);
    let occupants = content.seats.occupants[..count]
        .iter()
        .map(|uid| uid.map(|uid| format_uid(uid.0)))
        .collect();
    let requested = content.seats.requested[..count].to_vec();
    let holder = match content.holder {
        Holder::Nobody => HolderRecord::Nobody,
        Holder::Created => HolderRecord::Created,
        Holder::Node {
            seat,
            occupant,
            incarnation,
        } => HolderRecord::Node {
            seat: seat.0,
            occupant: format_uid(occupant.0),
            incarnation: incarnation.0,
        },
    };
    QuorumRecord {
        holder,
        epoch: content.epoch.0,
        hold_ms: content.hold.as_millis() as u64,
        seats: SeatsRecord {
            count: content.seats.count,
            occupants,
            requested,
        },
    }
}

/// The change to write. It carries the resourceVersion and the UID that were read, so it is a compare-and-swap; a PATCH and
/// not a PUT, so that labels and owner need not be known here to survive. The holder's name is for people (`kubectl get lease`).
///
/// The timestamp makes every write a change: the API server does not store an unchanged object, so a standby would miss the renewal.
fn patch(cluster: &str, voter: &Voter, write: &LeaseWrite, now: Timestamp) -> serde_json::Value {
    let text = serde_json::to_string(&record(&write.content))
        .expect("a record of numbers and texts is JSON");
    let holder = match write.content.holder {
        Holder::Node { seat, .. } => Some(names::pod(cluster, seat.0)),
        Holder::Nobody | Holder::Created => None,
    };
    let mut annotations = BTreeMap::from([(names::LEASE_ANNOTATION.to_owned(), text)]);
    if voter.has_seat_in(&write.content.seats) {
        annotations.extend([voter.boot(), voter.session()]);
    }
    json!({
        "metadata": {
            "uid": format_uid(write.uid),
            "resourceVersion": write.version.to_string(),
            "annotations": annotations,
        },
        "spec": { "holderIdentity": holder, "renewTime": MicroTime(now) },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn contents() -> Vec<LeaseContent> {
        let seats = Seats {
            count: 2,
            occupants: [Some(Occupant(5)), None, None, None, None],
            requested: [true, false, false, false, false],
        };
        let node = Holder::Node {
            seat: Seat(1),
            occupant: Occupant(9),
            incarnation: Incarnation(3),
        };
        [Holder::Nobody, Holder::Created, node]
            .into_iter()
            .map(|holder| LeaseContent {
                holder,
                epoch: Epoch(4),
                hold: Duration::from_millis(800),
                seats,
            })
            .collect()
    }

    fn voter(occupant: u128, seat: u8) -> Voter {
        Voter {
            seat: Seat(seat),
            occupant: Occupant(occupant),
            boot_id: "boot".into(),
            session: 2,
            is_resumed: true,
            has_departed: Arc::default(),
        }
    }

    fn lease(boot: Option<&str>) -> Lease {
        let text = serde_json::to_string(&record(&contents()[0])).unwrap();
        let mut lease = Lease::default();
        lease.metadata.uid = Some(format_uid(7));
        lease.metadata.resource_version = Some("42".into());
        let boot = boot.map(|boot| (names::boot_annotation(0), names::boot(&format_uid(5), boot)));
        let annotations = [(names::LEASE_ANNOTATION.to_owned(), text)];
        lease.metadata.annotations = Some(annotations.into_iter().chain(boot).collect());
        lease
    }

    #[test]
    fn a_seated_pod_writes_its_boot_before_it_votes() {
        let seated = voter(5, 0);
        for other in [None, Some("an earlier one")] {
            let patch = seated.boot_id_patch(&lease(other)).unwrap();
            assert_eq!(patch["metadata"]["resourceVersion"], "42");
            let written = &patch["metadata"]["annotations"][names::boot_annotation(0)];
            assert_eq!(*written, names::boot(&format_uid(5), "boot"));
        }
        assert_eq!(seated.boot_id_patch(&lease(Some("boot"))), None);
        assert_eq!(
            voter(6, 0).boot_id_patch(&lease(None)),
            None,
            "not its seat"
        );
    }

    #[test]
    fn a_departure_is_written_and_a_pod_that_votes_again_takes_it_back() {
        let seated = voter(5, 0);
        assert!(seated.boot_id_patch(&lease(Some("boot left"))).is_some());
        seated.has_departed.store(true, Ordering::Relaxed);
        assert!(seated.boot_id_patch(&lease(Some("boot"))).is_some());
        assert_eq!(seated.boot_id_patch(&lease(Some("boot left"))), None);
    }

    #[test]
    fn a_sidecar_without_a_record_writes_its_session_before_it_votes() {
        let returning = Voter {
            is_resumed: false,
            ..voter(5, 0)
        };
        let of_session = |session: u64| {
            let mut lease = lease(Some("boot"));
            let value = format!("{} {session}", format_uid(5));
            let annotations = lease.metadata.annotations.as_mut().unwrap();
            annotations.insert(names::session_annotation(0), value);
            lease
        };
        let patch = returning.boot_id_patch(&of_session(1)).unwrap();
        let written = &patch["metadata"]["annotations"][names::session_annotation(0)];
        assert_eq!(*written, format!("{} 2", format_uid(5)));
        assert_eq!(returning.boot_id_patch(&of_session(2)), None);
        assert_eq!(voter(5, 0).boot_id_patch(&of_session(1)), None);
    }

    #[test]
    fn a_content_is_read_as_it_was_written() {
        for written in contents() {
            assert_eq!(content(&record(&written)), Some(written));
        }
    }

    #[test]
    fn a_write_is_bound_to_what_was_read() {
        let write = LeaseWrite {
            uid: 7,
            version: 42,
            content: contents()[2],
        };
        let at = Timestamp::from_microsecond(1_800_000_000_120_000).unwrap();
        let patch = patch("office", &voter(9, 1), &write, at);
        assert_eq!(patch["metadata"]["resourceVersion"], "42");
        assert_eq!(patch["metadata"]["uid"], format_uid(7));
        assert_eq!(patch["spec"]["holderIdentity"], "office-1");
        // The API server refuses any other number of decimals.
        assert_eq!(patch["spec"]["renewTime"], "2027-01-15T08:00:00.120000Z");
    }

    #[test]
    fn lease_with_too_many_seats_is_rejected() {
        let mut record = record(&contents()[0]);
        record.seats.count = 9;
        assert_eq!(content(&record), None);
    }
}
