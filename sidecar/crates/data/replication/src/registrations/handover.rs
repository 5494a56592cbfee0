//! Registrations that a former active's Asterisk accepted after its stream had ended: in its last milliseconds, or while it drained.
//!
//! That Asterisk is dead or refuses AMI, so they are read from AstDB's file. What has changed there since the sync of the planned move goes to the new
//! active as a late batch of the old epoch, which yields to whatever a phone has registered there since. The other contacts and the earlier removals follow once,
//! because the move does not wait for a slow or broken stream.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_peer::stream::{Dialer, Service};
use pbx_support::clock::{now, unix_time};
use pbx_support::role::RoleState;
use pbx_support::task_queue::TaskQueue;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{Instant, sleep, timeout};

use super::asterisk_client::FAMILY;
use super::cursors::{Batch, SEND_TIMEOUT};
use super::registration::{BATCH_SIZE, Registration};
use super::replica::RegistrationReplica;
use crate::astdb::{AstDbReplica, FileStamp};
use crate::link::{PeerLink, write_batch};
use crate::sync;

/// A later demotion is not that of the move. After a crash the file may be older than what the successor has.
const MOVE_TIMEOUT: Duration = Duration::from_secs(10);
/// A draining Asterisk commits this often.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// When each contact expires, in seconds since 1970. Every REGISTER changes that.
type Expiries = BTreeMap<Box<str>, u64>;

/// The handle of the task.
pub struct Handover(mpsc::Sender<oneshot::Sender<()>>);

impl Handover {
    pub fn start(
        replica: TaskQueue<RegistrationReplica>,
        astdb: TaskQueue<AstDbReplica>,
        dialer: Dialer,
        role: watch::Receiver<RoleState>,
        is_writing: watch::Receiver<bool>,
    ) -> Self {
        let (requests, request_rx) = mpsc::channel(sync::QUEUE_CAPACITY);
        let task = Task {
            replica,
            astdb,
            dialer,
            role,
            is_writing,
        };
        tokio::spawn(task.run(request_rx));
        Self(requests)
    }

    /// On the active, notes what the file has before a sync. On a former active, waits until its last changes have been sent.
    pub async fn before_sync(&self) {
        let (done, answer) = oneshot::channel();
        let _ = self.0.send(done).await;
        let _ = answer.await;
    }
}

/// The contacts of the file before the sync, or when they were last sent.
struct Baseline {
    expiries: Expiries,
    epoch: u64,
    read_at: Instant,
}

struct Task {
    replica: TaskQueue<RegistrationReplica>,
    astdb: TaskQueue<AstDbReplica>,
    dialer: Dialer,
    role: watch::Receiver<RoleState>,
    is_writing: watch::Receiver<bool>,
}

impl Task {
    async fn run(mut self, mut requests: mpsc::Receiver<oneshot::Sender<()>>) {
        let mut baseline = None;
        loop {
            let request = tokio::select! {
                Some(request) = requests.recv() => Some(request),
                Ok(()) = self.role.changed() => None,
                else => return,
            };
            let role = self.role.latest_and_update();
            if role.is_active {
                if request.is_some() {
                    // A busy Asterisk may keep the file locked. Then every contact counts as changed.
                    let (rows, _) = self.read(None).await.unwrap_or_default();
                    baseline = Some(Baseline {
                        expiries: compare(&Expiries::new(), &rows, None, 0).0,
                        epoch: role.epoch,
                        read_at: Instant::now(),
                    });
                }
            } else if let Some(baseline) = baseline.take()
                && baseline.read_at.elapsed() < MOVE_TIMEOUT
            {
                self.send_until_exit(baseline).await;
            }
            if let Some(done) = request {
                let _ = done.send(());
            }
        }
    }

    async fn send_until_exit(&mut self, mut baseline: Baseline) {
        // Now, because the new active's list will bring back the contacts whose removal it has missed.
        let mut ended_earlier = self.replica.run(|replica| replica.ended(now())).await;
        let mut sent_stamp = None;
        // Most moves end Asterisk at once, and need one reading.
        let mut has_exited = false;
        while !has_exited {
            let exit = self.is_writing.wait_for(|is_writing| !is_writing);
            has_exited = timeout(POLL_INTERVAL, exit).await.is_ok();
            if self.role.latest().is_active {
                return;
            }
            let Some((rows, stamp)) = self.read(sent_stamp.filter(|_| !has_exited)).await else {
                continue;
            };
            let (expiries, batches) = compare(
                &baseline.expiries,
                &rows,
                ended_earlier.as_deref(),
                unix_time().as_secs(),
            );
            let send = async {
                while !batches.is_empty() && !self.send(&batches, baseline.epoch).await {
                    sleep(RETRY_DELAY).await;
                }
            };
            if timeout(SEND_TIMEOUT, send).await.is_ok() {
                (baseline.expiries, sent_stamp, ended_earlier) = (expiries, stamp, None);
            } else if has_exited {
                tracing::warn!(
                    "cannot reach the active: a phone that registered here during the move may be unknown there until it registers again"
                );
            }
        }
    }

    /// The contacts in the file; `None` if it still has the stamp `known`, or cannot be read.
    async fn read(
        &self,
        known: Option<FileStamp>,
    ) -> Option<(Vec<(String, String)>, Option<FileStamp>)> {
        let read = move |node: &mut AstDbReplica| {
            let stamp = node.store.file_stamp();
            let rows = (stamp != known).then(|| node.store.read_family(FAMILY))??;
            Some((rows, stamp))
        };
        self.astdb.run(read).await?
    }

    /// Returns false if no active is known yet, or it cannot be reached.
    async fn send(&self, batches: &[Batch], epoch: u64) -> bool {
        let active = |node: &mut AstDbReplica| node.replica.active().map(|(seat, _)| seat);
        let Some(Some(seat)) = self.astdb.run(active).await else {
            return false;
        };
        let link = PeerLink {
            dialer: self.dialer.clone(),
            service: Service::Phones,
            seat,
        };
        let Ok(mut stream) = link.open().await else {
            return false;
        };
        for batch in batches.iter().cloned() {
            let batch = Batch { epoch, ..batch };
            if write_batch(&mut stream, batch).await.is_err() {
                return false;
            }
        }
        // The peer hangs up when it has read everything. Before that, this pod's network must not end.
        if stream.shutdown().await.is_err() {
            return false;
        }
        let _ = stream.read(&mut [0]).await;
        true
    }
}

/// The unexpired contacts among the file's rows.
fn contacts(rows: &[(String, String)], unix_now: u64) -> impl Iterator<Item = Registration> {
    rows.iter()
        .filter_map(move |(id, json)| Registration::from_database(id, json, unix_now))
        .filter(|contact| contact.seconds_left > 0)
}

/// The expiries of `rows`, and batches of what phones have changed since `before`. A contact that has merely expired here may have been refreshed elsewhere.
///
/// `ended_earlier` is given until a reading has been delivered. Then the batches also repeat what the stream may have missed.
fn compare(
    before: &Expiries,
    rows: &[(String, String)],
    ended_earlier: Option<&[Box<str>]>,
    unix_now: u64,
) -> (Expiries, Vec<Batch>) {
    let (mut expiries, mut changed, mut unchanged) = (Expiries::new(), Vec::new(), Vec::new());
    for contact in contacts(rows, unix_now) {
        let expires_at = unix_now + u64::from(contact.seconds_left);
        expiries.insert(contact.id.clone(), expires_at);
        if before.get(&contact.id) != Some(&expires_at) {
            changed.push(contact);
        } else if ended_earlier.is_some() {
            unchanged.push(contact);
        }
    }
    let unexpired = before
        .iter()
        .filter(|(_, expires_at)| **expires_at > unix_now);
    let ended = removals(unexpired.map(|(id, _)| id), &expiries);
    let ended_earlier = removals(ended_earlier.into_iter().flatten(), &expiries);
    let changed = changed.chunks(BATCH_SIZE).map(|contacts| Batch {
        registrations: contacts.to_vec(),
        ..Batch::default()
    });
    let unchanged = unchanged.chunks(BATCH_SIZE).map(|contacts| Batch {
        unchanged: contacts.to_vec(),
        ..Batch::default()
    });
    let batches = ended
        .into_iter()
        .chain(changed)
        .chain(ended_earlier)
        .chain(unchanged);
    (expiries, batches.collect())
}

/// Batches that end those of the contacts that the file lacks.
fn removals<'a>(ids: impl Iterator<Item = &'a Box<str>>, in_file: &Expiries) -> Vec<Batch> {
    let ended: Vec<_> = ids
        .filter(|id| !in_file.contains_key(*id))
        .cloned()
        .collect();
    let batch = |ids: &[Box<str>]| Batch {
        ended: ids.to_vec(),
        ..Batch::default()
    };
    ended.chunks(BATCH_SIZE).map(batch).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rows(contacts: &[(&str, u64)]) -> Vec<(String, String)> {
        let row = |&(id, at): &(&str, u64)| (id.into(), format!(r#"{{"expiration_time":"{at}"}}"#));
        contacts.iter().map(row).collect()
    }

    #[test]
    fn what_phones_have_changed_comes_first_and_is_a_change_only_once() {
        let before = [
            ("same", 900),
            ("refreshed", 510),
            ("left", 900),
            ("expired", 490),
        ];
        let (before, _) = compare(&Expiries::new(), &rows(&before), None, 0);
        let after = rows(&[("same", 900), ("refreshed", 800), ("new", 560)]);
        let ended_earlier = ["left earlier".into(), "new".into()];
        let (sent, batches) = compare(&before, &after, Some(&ended_earlier), 500);
        assert_eq!(batches[0].ended, ["left".into()]);
        let changed = batches[1].registrations.iter();
        let changed: Vec<_> = changed.map(|one| (&*one.id, one.seconds_left)).collect();
        assert_eq!(changed, [("refreshed", 300), ("new", 60)]);
        assert_eq!(batches[2].ended, ["left earlier".into()]);
        assert_eq!(&*batches[3].unchanged[0].id, "same");
        assert_eq!(compare(&sent, &after, None, 600).1, []);
    }
}
