//! The active's loop: list the store, remove what has expired, and make the backup that it lacks.
//!
//! Nothing is remembered that the store or AstDB does not show, so a new active goes on where the last one stopped. A demotion or a changed setting
//! drops the loop, and with it an upload.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use jiff::Timestamp;
use pbx_backup::store::Store;
use pbx_backup::store::catalog::{Catalog, Contents, Entry};
use pbx_backup::store::listing::Listing;
use pbx_backup::store::name::ArchiveName;
use pbx_backup::store::schedule;
use pbx_backup::store::schedule::Schedule;
use pbx_backup::store::series;
use pbx_backup::store::series::Series;
use pbx_backup::{
    Archive, BYTES_PER_SECOND, BackupError, Limit, Lineage, RestoreError, RestoreReport,
    Unattended, Written,
};
use pbx_crds::Reason;
use pbx_crds::backoff::Backoff;
use pbx_crds::backups::{BackupsSpec, BackupsStatus};
use pbx_crds::copies::CopyStatus;
use pbx_crds::error_chain::chain;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::time::{sleep, timeout};

use super::status::Known;
use super::transfer::Threads;
use super::{Failure, Inputs, Made, Request, spec_of, standby, why_data_may_be_old};

/// A new active has calls to recover first.
const PROMOTION_DELAY: Duration = Duration::from_secs(5);
/// The first and the longest pause after a failure.
const RETRY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_mins(5));
/// Between two backups the store is listed this often, to find damage and namesakes.
const LISTING_INTERVAL: Duration = Duration::from_hours(1);
/// The wall clock may be set meanwhile.
const LONGEST_SLEEP: Duration = Duration::from_mins(1);
/// For a key to be committed and replicated. A later archive also gets a name of another second.
const NOTE_DELAY: Duration = Duration::from_millis(1500);
/// After so many failed uploads in a row, the next is without the large folders: a quota shows in no listing.
const FULL_ATTEMPTS: u8 = 2;
/// A copy counts as current while its changes have been in transit for less than 30 s.
const COPY_DELAY: Duration = Duration::from_secs(35);
/// A standby that stays behind has a problem of its own, and must not stop the backups.
const COPY_TIMEOUT: Duration = Duration::from_hours(1);
const NOT_TAKEN: &str = "could not be stored in two attempts: check the destination's quota and this node's log, lower the retention, or save this folder by another tool";
const NO_ROOM: &str = "would not fit into the destination: make room there, lower the retention, or save this folder by another tool";
const NO_TIME: &str = "could not be saved before the next backup is due: lengthen backups.schedule, or save this folder by another tool";

/// The active's work for one setting.
struct Scheduler<'a> {
    inputs: &'a Inputs,
    threads: &'a Threads,
    spec: &'a BackupsSpec,
    /// `Ok(None)`: only on request.
    schedule: Result<Option<Schedule>, String>,
    known: watch::Sender<Known>,
    failed_uploads: AtomicU8,
}

/// The store and the cluster at one moment.
struct Listed {
    listing: Listing,
    own: Series,
    lineage: Lineage,
}

/// Runs as long as the sidecar.
pub(super) async fn run(inputs: Arc<Inputs>, mut requests: mpsc::Receiver<Request>) {
    let (threads, mut role) = (Threads::default(), inputs.role.clone());
    loop {
        let spec = spec_of(inputs.settings.latest().as_ref()).cloned();
        let is_active = role.latest().is_active;
        let work = async {
            if let Some(spec) = spec.as_ref().filter(|_| is_active) {
                let scheduler = Scheduler::new(&inputs, &threads, spec);
                tokio::join!(scheduler.work(&mut requests), scheduler.report());
            }
            inputs.publish(spec.as_ref().map(|_| BackupsStatus::default()));
            // A request that is dropped learns that this node is not active.
            let refuse = async { while requests.recv().await.is_some() {} };
            let watch = async {
                match &spec {
                    Some(spec) => standby::watch(&inputs, &threads, spec).await,
                    None => std::future::pending().await,
                }
            };
            tokio::join!(refuse, watch);
        };
        let role_differs = async { role.wait_for(|it| it.is_active != is_active).await.is_ok() };
        tokio::select! {
            biased;
            is_running = role_differs => if !is_running { return },
            () = inputs.spec_differs(spec.as_ref()) => {}
            () = work => {}
        }
    }
}

/// `None` is never.
async fn sleep_until(time: Option<Timestamp>) {
    let Some(time) = time else {
        return std::future::pending().await;
    };
    while let Ok(left) = Duration::try_from(time.duration_since(Timestamp::now())) {
        sleep(left.min(LONGEST_SLEEP)).await;
    }
}

/// Why a round has not done its work.
enum RoundError {
    /// It passes by itself, or ends in `BackupOverdue`.
    Transient,
    /// With the message of `BackupFailed`.
    Failed(String),
}

fn round_error(action: &str, failure: &Failure) -> RoundError {
    let is_passing = match failure {
        Failure::Save(error) => matches!(error, BackupError::Busy | BackupError::AstDbNotLoaded),
        Failure::Restore(error) => {
            matches!(**error, RestoreError::Busy | RestoreError::AstDbNotLoaded)
        }
        _ => false,
    };
    if is_passing {
        RoundError::Transient
    } else {
        RoundError::Failed(format!("cannot {action}: {}", chain(failure)))
    }
}

fn contents(Written { amounts, .. }: &Written, keys: usize) -> Contents {
    Contents {
        mailboxes: amounts.mailboxes,
        used_mailboxes: amounts.used_mailboxes.len(),
        messages: amounts.messages,
        greetings: amounts.greetings.len(),
        keys,
        files: amounts.files,
        file_bytes: amounts.file_bytes,
        dump_bytes: amounts.dump_bytes,
    }
}

/// What the restore of the large folders of `name` has left out.
fn unrestored(name: &str, report: &RestoreReport) -> Option<String> {
    if let Some(why) = &report.damage {
        return Some(format!(
            "{name} is damaged ({why}), so recordings are missing: restore those from an older archive"
        ));
    }
    let first = report.left.first().filter(|_| report.files.left > 0)?;
    Some(format!(
        "{} files of {name} were not restored ({}: {}): `restore --stored {name}` lists all",
        report.files.left, first.what, first.why
    ))
}

impl<'a> Scheduler<'a> {
    fn new(inputs: &'a Inputs, threads: &'a Threads, spec: &'a BackupsSpec) -> Self {
        let (text, now) = (spec.schedule.as_deref(), Timestamp::now());
        let parsed = text
            .map(|text| Schedule::parse(text, inputs.config.time_zone.clone(), now))
            .transpose();
        let times = parsed.iter().flatten().flat_map(|parsed| {
            std::iter::successors(parsed.next(now), |time| parsed.next(*time)).take(3)
        });
        let with_seconds = text.filter(|text| schedule::has_seconds(text) && parsed.is_ok());
        Self {
            inputs,
            threads,
            spec,
            known: watch::Sender::new(Known {
                with_seconds: with_seconds.map(|text| (text.to_owned(), times.collect())),
                ..Known::default()
            }),
            schedule: parsed.map_err(|error| error.to_string()),
            failed_uploads: AtomicU8::new(0),
        }
    }

    fn schedule(&self) -> Option<&Schedule> {
        self.schedule.as_ref().ok()?.as_ref()
    }

    async fn report(&self) {
        let (since, mut changes) = (Timestamp::now(), self.known.subscribe());
        loop {
            let known = changes.latest_and_update();
            let overdue_at = known.overdue_at(self.schedule(), since);
            let is_overdue = overdue_at.is_some_and(|at| at <= Timestamp::now());
            let status = known.status(&self.inputs.config.node, is_overdue);
            self.inputs.publish(Some(status));
            tokio::select! {
                _ = changes.changed() => {}
                () = sleep_until(overdue_at.filter(|_| !is_overdue)) => {}
            }
        }
    }

    async fn work(&self, requests: &mut mpsc::Receiver<Request>) {
        let mut pause = Backoff::new(RETRY.0, RETRY.1);
        sleep(PROMOTION_DELAY).await;
        let mut request = requests.try_recv().ok();
        loop {
            // A slot that passes during this round is the next round's.
            let next_slot = self.schedule().and_then(|it| it.next(Timestamp::now()));
            let (mut wait, mut retry_at) = (LISTING_INTERVAL, None);
            match self.round(request).await {
                Ok(at) => {
                    pause.reset();
                    retry_at = at;
                    self.known.send_modify(|it| it.failure = None);
                }
                Err(RoundError::Transient) => wait = RETRY.0,
                Err(RoundError::Failed(why)) => {
                    tracing::warn!(why, "a backup has failed");
                    self.known.send_modify(|it| it.failure = Some(why));
                    wait = pause.pause();
                }
            }
            request = tokio::select! {
                Some(request) = requests.recv() => Some(request),
                () = sleep_until(next_slot.into_iter().chain(retry_at).min()) => None,
                () = sleep(wait) => None,
            };
        }
    }

    /// Returns when an incomplete backup is tried again.
    async fn round(&self, request: Option<Request>) -> Result<Option<Timestamp>, RoundError> {
        let mut reply = None;
        match request {
            Some(Request::Acknowledge(reason, done)) => {
                drop(done.send(self.acknowledge(reason).await));
            }
            Some(Request::Make(made)) => reply = Some(made),
            None => {}
        }
        let lineage = self.inputs.data.lineage(false).await;
        if let Some(name) = lineage.ok().and_then(|it| it.restoring) {
            let restored = self.restore_large_folders(name).await;
            restored.map_err(|it| round_error("restore the recordings", &it))?;
        }
        let (mut listed, made) = match self.back_up(reply.is_some()).await {
            Ok(done) => done,
            Err(failure) => {
                let why = round_error("make a backup", &failure);
                if let Some(reply) = reply {
                    drop(reply.send(Err(failure)));
                }
                return Err(why);
            }
        };
        let removed = self.remove_expired(&mut listed).await;
        if let Some((reply, made)) = reply.zip(made) {
            drop(reply.send(Ok(made)));
        }
        removed.map_err(|it| round_error("remove old backups", &it))?;
        match &self.schedule {
            Ok(schedule) => Ok(schedule.as_ref().and(listed.own.retry()).map(|(_, at)| at)),
            Err(why) => Err(RoundError::Failed(format!("makes no backups: {why}"))),
        }
    }

    /// Makes a backup if one is due or requested.
    async fn back_up(&self, is_requested: bool) -> Result<(Listed, Option<Made>), Failure> {
        let mut listed = self.list().await?;
        let now = Timestamp::now();
        let due = self.schedule().and_then(|schedule| {
            let retry = listed.own.retry().filter(|(_, at)| *at <= now);
            let due = schedule.due(&listed.listing, &listed.own, now);
            due.map(|time| (time, 0))
                .or(retry.map(|(retries, _)| (schedule::whole(now), retries)))
        });
        let requested = is_requested.then_some((schedule::whole(now), 0));
        let Some((time, retries)) = requested.or(due) else {
            return Ok((listed, None));
        };
        // A lowered retention frees a full store. One that refuses to remove still gets its backup.
        let _ = self.remove_expired(&mut listed).await;
        let (listed, made) = self.make(listed, time, retries).await?;
        Ok((listed, Some(made)))
    }

    async fn list(&self) -> Result<Listed, Failure> {
        let lineage = self.inputs.data.lineage(false).await?;
        let listing = self.threads.call(self.spec, Store::list).await?;
        let listed = self.note(listing, lineage);
        if !listed.own.has_archive_of_clone(&listed.lineage.tokens) {
            return Ok(listed);
        }
        tracing::warn!(
            listed.own.identity,
            "a copy of this cluster's data has stored archives under its identity, so it takes another"
        );
        Ok(self.note(listed.listing, self.inputs.data.lineage(true).await?))
    }

    fn note(&self, listing: Listing, lineage: Lineage) -> Listed {
        let settings = self.inputs.settings.latest().unwrap_or_default();
        let identity = settings.identity(&lineage.number);
        let mut own = listing.own(&self.inputs.config.file.cluster, &identity);
        own.keep_all_if_catalog_is_lost(&lineage.tokens);
        let known = (listing.clone(), own.clone());
        self.known.send_modify(|it| {
            it.listed = Some(known);
            it.unrestored.clone_from(&lineage.unrestored);
        });
        Listed {
            listing,
            own,
            lineage,
        }
    }

    async fn make(
        &self,
        listed: Listed,
        time: Timestamp,
        retries: usize,
    ) -> Result<(Listed, Made), Failure> {
        let Listed {
            listing,
            own,
            mut lineage,
        } = listed;
        let Archive {
            manifest,
            chunks,
            mut gaps,
            mut written,
        } = self.begin(&own).await?;
        let name = ArchiveName {
            cluster: own.cluster.clone(),
            time,
            identity: own.identity.clone(),
            is_incomplete: !gaps.is_empty(),
            is_encrypted: !self.spec.encrypt_to.is_empty(),
        };
        let listed_last = own.token_to_note(&lineage.tokens);
        lineage.tokens = self.inputs.data.note_backup(listed_last).await?;
        sleep(NOTE_DELAY).await;
        tracing::info!(%name, "a backup begins");
        let entry = Entry {
            name: name.to_string(),
            token: lineage.tokens[1].clone(),
            retries,
            left_out: manifest.folders_left_out(),
            ..Entry::default()
        };
        let ((gaps_tx, all_gaps), is_restored) = (oneshot::channel(), lineage.is_restored);
        let namespace = self.inputs.config.resource_namespace().map(String::from);
        let catalog = move |bytes| {
            let mut written = written.try_recv().unwrap_or_default();
            let contents = contents(&written, manifest.counts.keys);
            written.gaps.retain(|it| !gaps.contains(it));
            gaps.extend(written.gaps);
            let entry = Entry {
                bytes,
                is_incomplete: !gaps.is_empty(),
                contents,
                ..entry
            };
            drop(gaps_tx.send(gaps));
            Catalog {
                namespace,
                ..listing.catalog_with(&own, entry, time, is_restored)
            }
        };
        let uploaded = self
            .threads
            .upload(self.spec, name.clone(), chunks, catalog)
            .await;
        let failed = self.failed_uploads.load(Ordering::Relaxed);
        let failed = uploaded.as_ref().map_or(failed.saturating_add(1), |_| 0);
        self.failed_uploads.store(failed, Ordering::Relaxed);
        let listing = uploaded?;
        // Only a listed token shows that there was a catalog, and the first one may be gone before the next backup.
        let [listed_last, token] = &lineage.tokens;
        if listed_last.is_empty()
            && let Ok(tokens) = self.inputs.data.note_backup(token).await
        {
            lineage.tokens = tokens;
        }
        let archive = listing
            .find(&name.to_string())
            .ok_or(Failure::NoArchive)?
            .clone();
        let gaps = all_gaps.await.unwrap_or_default();
        tracing::info!(%name, archive.stored.bytes, ?gaps, "a backup was stored");
        self.known.send_modify(|it| it.gap = gaps.first().cloned());
        Ok((self.note(listing, lineage), Made { archive, gaps }))
    }

    async fn begin(&self, own: &Series) -> Result<Archive, Failure> {
        if let Some(decision) = self
            .spec
            .open_decision()
            .filter(|_| own.has_safe_defaults())
        {
            return Err(Failure::Undecided(decision));
        }
        let room = self.threads.call(self.spec, |it| Ok(it.room())).await?;
        let interval = self.schedule().and_then(|it| it.interval(Timestamp::now()));
        let by_time = interval.map(|it| Limit {
            file_bytes: it.as_secs().unsigned_abs().saturating_mul(BYTES_PER_SECOND),
            why: NO_TIME,
        });
        let by_room = Limit {
            file_bytes: own.fitting_file_bytes(room),
            why: NO_ROOM,
        };
        let has_failed = self.failed_uploads.load(Ordering::Relaxed) >= FULL_ATTEMPTS;
        let by_failures = has_failed.then_some(Limit {
            file_bytes: 0,
            why: NOT_TAKEN,
        });
        let limits = [Some(by_room), by_time, by_failures];
        let services = self.inputs.config.file.services.iter();
        let with_command = services.filter(|it| !it.command.is_empty());
        let loss = self.is_data_lost().then(|| {
            "the cluster serves without the data that it had, as DataLost or DataAway says".into()
        });
        let unattended = Unattended {
            doubt: loss.or_else(|| why_data_may_be_old(self.inputs.view.latest().own_report())),
            identity: own.identity.clone(),
            services: with_command.map(|it| it.name.clone()).collect(),
            limits: limits.into_iter().flatten().collect(),
        };
        let mut include = self.spec.include.clone();
        if self.spec.recordings.unwrap_or(own.has_safe_defaults()) {
            include.push(pbx_backup::folders::ALL.into());
        }
        Ok(self
            .inputs
            .data
            .save_unattended(include, unattended)
            .await?)
    }

    fn is_data_lost(&self) -> bool {
        let settings = self.inputs.settings.latest();
        settings.is_some_and(|it| it.is_data_lost)
    }

    async fn remove_expired(&self, listed: &mut Listed) -> Result<(), Failure> {
        let expired = listed.own.expired(self.spec.retention.unwrap_or_default());
        if expired.is_empty() || self.is_data_lost() {
            return Ok(());
        }
        for archive in expired {
            let name = archive.stored.name.clone();
            self.threads
                .call(self.spec, move |store| store.remove(&name))
                .await?;
            tracing::info!(name = archive.name(), ?archive.condition, "an expired backup was removed");
        }
        *listed = self.list().await?;
        Ok(())
    }

    /// The second part of a start from a backup.
    async fn restore_large_folders(&self, name: Box<str>) -> Result<(), Failure> {
        self.known
            .send_modify(|it| it.restoring = Some(name.clone()));
        let listing = self.threads.call(self.spec, Store::list).await?;
        let archive = listing.find(&name).ok_or(Failure::NoArchive)?;
        let body = self
            .threads
            .download(self.spec, archive.stored.clone(), true)
            .await?;
        let report = self
            .inputs
            .data
            .restore_large_folders(body)
            .await
            .map_err(Box::new)?;
        tracing::info!(name, ?report.files, "the recordings of the backup were restored");
        // Until a standby has the files, a successor must restore them again.
        let _ = timeout(COPY_TIMEOUT, self.standbys_are_current()).await;
        self.end_restoring(unrestored(&name, &report)).await
    }

    async fn standbys_are_current(&self) {
        sleep(COPY_DELAY).await;
        let mut view = self.inputs.view.clone();
        let are_current = view.wait_for(|view| {
            let up = view.nodes.iter().filter(|it| it.is_up);
            let mut copies = up.flat_map(|it| &it.report).flat_map(|it| &it.copies);
            !copies.any(CopyStatus::is_lacking)
        });
        let _ = are_current.await.is_ok();
    }

    async fn end_restoring(&self, unrestored: Option<String>) -> Result<(), Failure> {
        let text = unrestored.as_deref().map(Box::from);
        self.inputs.data.end_restoring(unrestored).await?;
        self.known
            .send_modify(|it| (it.restoring, it.unrestored) = (None, text));
        Ok(())
    }

    async fn acknowledge(&self, reason: Reason) -> Result<(), Failure> {
        tracing::info!(%reason, "audit: a warning about backups is acknowledged");
        if reason == Reason::RestoringRecordings {
            return self.end_restoring(None).await;
        }
        let Listed { own, lineage, .. } = self.list().await?;
        if reason == Reason::BackupDamaged && lineage.unrestored.is_some() {
            self.end_restoring(None).await?;
        }
        let mut catalog = own.catalog.clone();
        match reason {
            Reason::BackupShrunk => catalog = own.catalog_without_kept(),
            Reason::BackupDamaged => catalog
                .acknowledged
                .extend(own.damaged().map(series::Archive::name)),
            Reason::BackupSchedule => catalog.acknowledged.extend(self.spec.schedule.clone()),
            _ => {}
        }
        let write = move |store: &Store| store.write_catalog(&own.cluster, &own.identity, &catalog);
        self.threads.call(self.spec, write).await?;
        self.list().await.map(drop)
    }
}
