//! The active's loop: list the store, make the backup that it lacks, remove those that have expired.
//!
//! Nothing is remembered that the store does not show, so a new active goes on where the last one stopped. A demotion or a changed setting drops
//! the loop, and with it an upload.

use std::sync::Arc;
use std::time::Duration;

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pbx_backup_store::name::{ArchiveName, cluster_in_names};
use pbx_backup_store::plan::{self, Schedule};
use pbx_backup_store::{Store, StoreError, StoredArchive};
use pbx_crds::backups::{
    BACKUP_FAILED, BACKUP_INCOMPLETE, BACKUP_OVERDUE, BackupsSpec, BackupsStatus,
};
use pbx_crds::error_chain::chain;
use pbx_replication::backup::{BackupError, Unattended};
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::transfer::Threads;
use super::{Failure, Inputs, Made, Reply, problem, spec_of, why_data_may_be_old};

/// A new active has calls to recover first.
const PROMOTION_DELAY: Duration = Duration::from_secs(5);
/// The first and the longest pause after a failure.
const RETRY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_mins(5));
/// How often a standby looks whether the active makes backups.
const ACTIVE_CHECK_INTERVAL: Duration = Duration::from_secs(10);
/// The wall clock may be set meanwhile.
const LONGEST_SLEEP: Duration = Duration::from_mins(1);

/// What this active has learned.
#[derive(Clone, Debug, Default)]
struct Known {
    last: Option<StoredArchive>,
    /// The first gap of `last`, if this node has made it.
    gap: Option<String>,
    failure: Option<String>,
}

impl Known {
    /// `since`: when this node began to want backups.
    fn overdue_at(&self, schedule: Option<&Schedule>, since: Timestamp) -> Option<Timestamp> {
        match &self.last {
            // The store's clock may be behind.
            Some(last) => schedule?.overdue_at(last.completed_at.max(last.name.time)),
            None => schedule?.first_overdue_at(since),
        }
    }

    fn status(&self, node: &str, is_overdue: bool) -> BackupsStatus {
        let last = self.last.as_ref();
        let overdue = is_overdue.then(|| {
            let since = last.map(|it| format!(" since {}", it.completed_at));
            let remedy = match self.failure {
                Some(_) => "see BackupFailed",
                None => "one is under way, or waits for another backup or restore; if that takes too long, lengthen backups.schedule or shorten backups.include",
            };
            let message = format!("no backup is known{}, though the schedule asks for one: {remedy}", since.unwrap_or_default());
            problem(BACKUP_OVERDUE, message)
        });
        let failure = self.failure.as_ref();
        let failed = failure.map(|why| problem(BACKUP_FAILED, format!("{node} {why}")));
        let incomplete = last.filter(|it| it.name.is_incomplete).map(|_| {
            let gap = self.gap.as_deref();
            let gap = gap.unwrap_or("data: leftOut in its manifest.json says which, and why");
            let message = format!("the last backup lacks {gap}; mend that, and run `backup --now`");
            problem(BACKUP_INCOMPLETE, message)
        });
        BackupsStatus {
            last_good_at: last.map(|it| Time(it.completed_at)),
            last_archive: last.map(|it| it.name.to_string()),
            problems: [overdue, failed, incomplete]
                .into_iter()
                .flatten()
                .collect(),
        }
    }
}

/// The active's work for one setting.
struct Scheduler<'a> {
    inputs: &'a Inputs,
    threads: &'a Threads,
    spec: &'a BackupsSpec,
    /// `Ok(None)`: only on request.
    schedule: Result<Option<Schedule>, String>,
    known: watch::Sender<Known>,
}

/// Runs as long as the sidecar.
pub async fn run(inputs: Arc<Inputs>, mut requests: mpsc::Receiver<Reply>) {
    let (threads, mut role) = (Threads::default(), inputs.role.clone());
    loop {
        let spec = spec_of(inputs.settings.latest().as_ref()).cloned();
        let is_active = role.latest().is_active;
        let work = async {
            if let Some(spec) = spec.as_ref().filter(|_| is_active) {
                let scheduler = Scheduler::new(&inputs, &threads, spec);
                tokio::join!(scheduler.work(&mut requests), scheduler.report());
            }
            publish(&inputs, spec.as_ref().map(|_| BackupsStatus::default()));
            // A request that is dropped learns that this node is not active.
            let refuse = async { while requests.recv().await.is_some() {} };
            tokio::join!(refuse, watch_the_active(&inputs, spec.is_some()));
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

/// Reports an active that lacks the section which this standby has, and so makes no backups. Never ends.
async fn watch_the_active(inputs: &Inputs, has_spec: bool) {
    if !has_spec {
        return std::future::pending().await;
    }
    let mut before = None;
    loop {
        sleep(ACTIVE_CHECK_INTERVAL).await;
        let view = inputs.view.latest();
        let active = view.active.and_then(|seat| view.nodes.get(seat));
        let lacking = active.filter(|it| it.report.as_ref().is_some_and(|it| it.backups.is_none()));
        let name = lacking.map(|it| it.name.clone());
        // The nodes get a new section one after the other.
        let is_lasting = std::mem::replace(&mut before, name.clone()) == name;
        let message = name.filter(|_| is_lasting).map(|name| {
            format!("{name} is active, and makes no backups: add the section backups to its file too, or upgrade it")
        });
        let status = BackupsStatus {
            problems: Vec::from_iter(message.map(|it| problem(BACKUP_FAILED, it))),
            ..BackupsStatus::default()
        };
        publish(inputs, Some(status));
    }
}

fn publish(inputs: &Inputs, status: Option<BackupsStatus>) {
    inputs.metrics.set(status.as_ref());
    inputs.update(|state| state.scheduled = status);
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

impl<'a> Scheduler<'a> {
    fn new(inputs: &'a Inputs, threads: &'a Threads, spec: &'a BackupsSpec) -> Self {
        let text = spec.schedule.as_deref();
        let schedule = text.map(|text| Schedule::parse(text, Timestamp::now()));
        Self {
            inputs,
            threads,
            spec,
            schedule: schedule.transpose().map_err(|error| error.to_string()),
            known: watch::Sender::default(),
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
            publish(self.inputs, Some(status));
            tokio::select! {
                _ = changes.changed() => {}
                () = sleep_until(overdue_at.filter(|_| !is_overdue)) => {}
            }
        }
    }

    async fn work(&self, requests: &mut mpsc::Receiver<Reply>) {
        let mut pause = RETRY.0;
        sleep(PROMOTION_DELAY).await;
        let mut request = requests.try_recv().ok();
        loop {
            // A slot that passes during this round is the next round's.
            let next_slot = self.schedule().and_then(|it| it.next(Timestamp::now()));
            let mut wait = None;
            match self.round(request).await {
                Ok(()) => {
                    pause = RETRY.0;
                    self.known.send_modify(|it| it.failure = None);
                }
                // These pass by themselves, or end in BackupOverdue.
                Err(None) => wait = Some(RETRY.0),
                Err(Some(why)) => {
                    tracing::warn!(why, "a backup has failed");
                    self.known.send_modify(|it| it.failure = Some(why));
                    wait = Some(pause);
                    pause = (pause * 2).min(RETRY.1);
                }
            }
            request = tokio::select! {
                Some(request) = requests.recv() => Some(request),
                () = sleep_until(next_slot) => None,
                () = sleep(wait.unwrap_or_default()), if wait.is_some() => None,
            };
        }
    }

    /// The error is the text of the problem, if it is one.
    async fn round(&self, request: Option<Reply>) -> Result<(), Option<String>> {
        let backed_up = self.back_up(request.is_some()).await;
        let (own, made) = match backed_up {
            Ok(done) => done,
            Err(failure) => {
                let is_passing = matches!(
                    failure,
                    Failure::Save(BackupError::Busy | BackupError::AstDbNotLoaded)
                );
                let why = format!("cannot make a backup: {}", chain(&failure));
                drop(request.map(|reply| reply.send(Err(failure))));
                return Err((!is_passing).then_some(why));
            }
        };
        let removed = self.remove_expired(&own).await;
        drop(request.zip(made).map(|(reply, made)| reply.send(Ok(made))));
        removed.map_err(|failure| format!("cannot remove old backups: {}", chain(&failure)))?;
        let wrong = self.schedule.as_ref().err();
        wrong.map_or(Ok(()), |why| Err(Some(format!("makes no backups: {why}"))))
    }

    /// Makes a backup if one is due or requested. Returns this cluster's archives.
    async fn back_up(
        &self,
        is_requested: bool,
    ) -> Result<(Vec<StoredArchive>, Option<Made>), Failure> {
        let number = self.inputs.data.ensure_identity().await?;
        let settings = self.inputs.settings.latest().unwrap_or_default();
        let identity = settings.identity(&number);
        let (own, namesakes) = self.list(&identity).await?;
        let time = if is_requested {
            // The last archive may have this second's name.
            sleep(Duration::from_secs(1)).await;
            Some(plan::whole(Timestamp::now()))
        } else {
            let schedule = self.schedule();
            schedule.and_then(|it| it.due(&own, &namesakes, Timestamp::now()))
        };
        let Some(time) = time else {
            return Ok((own, None));
        };
        let (name, gaps) = self.make(identity.clone(), time).await?;
        self.known.send_modify(|it| it.gap = gaps.first().cloned());
        let (own, _) = self.list(&identity).await?;
        let archive = own.iter().find(|it| it.name == name).cloned();
        let archive = archive.ok_or_else(|| {
            let why = "the destination took the archive, and does not list it: check its rules for listing and expiry";
            StoreError::Settings(why.into())
        })?;
        tracing::info!(%name, archive.bytes, ?gaps, "a backup was stored");
        Ok((own, Some(Made { archive, gaps })))
    }

    /// This cluster's archives, and all with its name.
    async fn list(
        &self,
        identity: &str,
    ) -> Result<(Vec<StoredArchive>, Vec<StoredArchive>), Failure> {
        let cluster = cluster_in_names(&self.inputs.config.file.cluster);
        let mut namesakes = self.threads.call(self.spec, Store::list).await?;
        namesakes.retain(|it| it.name.cluster == cluster);
        let mut own = namesakes.clone();
        own.retain(|it| it.name.identity == identity);
        let last = plan::newest(&own, Timestamp::now()).cloned();
        self.known.send_modify(|it| it.last = last);
        Ok((own, namesakes))
    }

    async fn make(
        &self,
        identity: String,
        time: Timestamp,
    ) -> Result<(ArchiveName, Vec<String>), Failure> {
        let file = &self.inputs.config.file;
        let with_command = file.services.iter().filter(|it| !it.command.is_empty());
        let view = self.inputs.view.latest();
        let is_data_lost = self
            .inputs
            .settings
            .latest()
            .iter()
            .any(|it| it.is_data_lost);
        let loss = is_data_lost.then(|| {
            "the cluster serves without the data that it had, as DataLost or DataAway says".into()
        });
        let unattended = Unattended {
            doubt: loss.or_else(|| why_data_may_be_old(view.own_report())),
            identity: identity.clone(),
            services: with_command.map(|it| it.name.clone()).collect(),
        };
        let data = &self.inputs.data;
        let archive = data
            .save_unattended(self.spec.include.clone(), unattended)
            .await?;
        let name = ArchiveName {
            cluster: cluster_in_names(&file.cluster),
            time,
            identity,
            is_incomplete: !archive.gaps.is_empty(),
            is_encrypted: !self.spec.encrypt_to.is_empty(),
        };
        tracing::info!(%name, "a backup begins");
        self.threads
            .upload(self.spec, name.clone(), archive.chunks)
            .await?;
        Ok((name, archive.gaps))
    }

    async fn remove_expired(&self, own: &[StoredArchive]) -> Result<(), Failure> {
        let retention = self.spec.retention.unwrap_or_default();
        for archive in plan::expired(own, retention, Timestamp::now()) {
            let settings = self.inputs.settings.latest();
            if settings.is_some_and(|it| it.is_data_lost) {
                break;
            }
            let name = archive.name.clone();
            self.threads
                .call(self.spec, move |store| store.remove(&name))
                .await?;
            tracing::info!(name = %archive.name, "an expired backup was removed");
        }
        Ok(())
    }
}
