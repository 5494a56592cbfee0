//! `backups.startFrom`: a new node holds its bid back until it has restored an archive, or knows that it need not.
//!
//! The node in the lowest seat restores, and the others get the data from it once it serves. No wait for a peer is without a limit, unless that
//! peer says that it is at work.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pbx_api::{NodeView, View};
use pbx_backup::store::Store;
use pbx_backup::store::listing::{Choice, Listing};
use pbx_backup::store::series::{Archive, Condition, Series};
use pbx_backup::{Part, RestoreReport};
use pbx_crds::Reason;
use pbx_crds::backoff::Backoff;
use pbx_crds::backups::{BackupsSpec, BackupsStatus, StartFromSpec};
use pbx_crds::error_chain::chain;
use pbx_crds::report::Problem;
use pbx_crds::report::VOTER;
use pbx_support::watch::Latest as _;
use tokio::time::{Instant, sleep, timeout};

use super::transfer::Threads;
use super::{Inputs, spec_of};

/// For a peer that is unheard or has data: it may be about to serve.
const PEER_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The first and the longest pause after a failure.
const RETRY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(30));
/// An Asterisk that starts later gets the keys from the index then.
const BOOT_TIMEOUT: Duration = Duration::from_mins(1);
const WARNING_TIME: Duration = Duration::from_hours(1);
const STOP_THE_ORIGINAL: &str = "make sure that the original cluster is stopped, since both would serve and register the trunks";

/// What the other nodes mean for this one's restore.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Turn {
    /// All are new too, and wait for this one.
    Own,
    /// One in a lower seat is at work.
    OfPeer,
    /// One is unheard, or not new.
    Unclear,
}

fn turn(view: &View) -> Turn {
    let says = |node: &NodeView, what: fn(&pbx_crds::report::Report) -> bool| {
        node.is_up && node.report.as_deref().is_some_and(what)
    };
    let is_starting = |node: &NodeView| {
        says(node, |it| {
            it.backups.as_ref().is_some_and(BackupsStatus::is_starting)
        })
    };
    let mut later = view.nodes[view.own + 1..].iter();
    let is_voter = |node: &NodeView| says(node, |it| it.detail == VOTER);
    let earlier = &view.nodes[..view.own];
    if earlier.iter().any(is_starting) {
        Turn::OfPeer
    } else if earlier.iter().all(is_voter) && later.all(|it| is_starting(it) || is_voter(it)) {
        Turn::Own
    } else {
        Turn::Unclear
    }
}

/// Ends when this node's start needs no more attention.
pub async fn run(inputs: Arc<Inputs>) {
    if !inputs.state.latest().holds_bid {
        return inputs.data.end_start().await;
    }
    let warning = tokio::select! {
        biased;
        () = cluster_has_served(&inputs) => None,
        warning = start(&inputs) => warning,
    };
    let has_warning = warning.is_some();
    let release = |start| {
        inputs.update(|state| (state.holds_bid, state.start) = (false, start));
    };
    // A cluster that has served does not wait for a disk.
    if has_warning {
        inputs.data.end_start().await;
    }
    release(warning.map(|it| Problem::new(Reason::StartedFromBackup, it)));
    if !has_warning {
        return inputs.data.end_start().await;
    }
    let mut settings = inputs.settings.clone();
    let is_removed =
        settings.wait_for(|it| spec_of(it.as_ref()).is_none_or(|it| it.start_from.is_none()));
    let _ = timeout(WARNING_TIME, is_removed).await.is_ok();
    release(None);
}

async fn cluster_has_served(inputs: &Inputs) {
    let (mut view, mut settings) = (inputs.view.clone(), inputs.settings.clone());
    let by_nodes =
        view.wait_for(|it| it.active.is_some() || !it.own_report().ledger.entries.is_empty());
    let by_status = settings.wait_for(|it| it.as_ref().is_some_and(|it| it.has_served));
    tokio::select! {
        _ = async { by_nodes.await.is_ok() } => {}
        _ = async { by_status.await.is_ok() } => {}
    }
}

/// Returns the warning, if an archive was restored.
async fn start(inputs: &Inputs) -> Option<String> {
    let threads = Threads::default();
    tokio::select! {
        () = startless(inputs) => return None,
        is_new = is_new(inputs) => if !is_new {
            tracing::info!("this node has data, so it starts from no backup");
            return None;
        },
    }
    inputs
        .settings
        .clone()
        .wait_for(Option::is_some)
        .await
        .ok()?;
    loop {
        let spec = spec_of(inputs.settings.latest().as_ref()).cloned()?;
        let from = spec.start_from.as_ref()?;
        tokio::select! {
            () = inputs.spec_differs(Some(&spec)) => {}
            warning = restore(inputs, &threads, &spec, from) => return warning,
        }
    }
}

/// Resolves when the settings are known, and ask for no start from a backup.
async fn startless(inputs: &Inputs) {
    let mut settings = inputs.settings.clone();
    let is_startless =
        |it: &super::BackupSettings| it.spec.as_ref().is_none_or(|it| it.start_from.is_none());
    let _ = settings
        .wait_for(|it| it.as_ref().is_some_and(is_startless))
        .await;
}

async fn is_new(inputs: &Inputs) -> bool {
    let mut view = inputs.view.clone();
    let loaded = view.wait_for(|it| it.own_report().data.is_some()).await;
    let has_versions = loaded.is_ok_and(|it| it.own_report().data.iter().any(|it| it.has_items));
    inputs.data.was_start_interrupted().await || !(has_versions || inputs.data.has_own_data().await)
}

fn report(inputs: &Inputs, reason: Reason, message: &str) {
    let message = format!("{} {message}", inputs.config.node);
    inputs.update(|state| state.start = Some(Problem::new(reason, message)));
}

async fn restore(
    inputs: &Inputs,
    threads: &Threads,
    spec: &BackupsSpec,
    from: &StartFromSpec,
) -> Option<String> {
    // The original may still serve and make newer archives. And with restored keys this node would no longer count as new.
    while inputs.state.latest().awaits_free_address {
        sleep(POLL_INTERVAL).await;
    }
    let waits = format!("is new, and serves when a backup is restored: {STOP_THE_ORIGINAL}");
    report(inputs, Reason::RestoringBackup, &waits);
    let mut unclear_since = Instant::now();
    loop {
        let turn = turn(&inputs.view.latest());
        match turn {
            Turn::Own => break,
            Turn::OfPeer => unclear_since = Instant::now(),
            Turn::Unclear if unclear_since.elapsed() >= PEER_TIMEOUT => break,
            Turn::Unclear => {}
        }
        sleep(POLL_INTERVAL).await;
    }
    let mut pause = Backoff::new(RETRY.0, RETRY.1);
    loop {
        let why = match attempt(inputs, threads, spec, from).await {
            Ok(warning) => return warning,
            Err(why) => why,
        };
        tracing::warn!(why, "cannot start from a backup");
        let message = format!(
            "does not serve before it has restored a backup: {why}. To take another, name it in backups.startFrom.archive; to start empty, remove backups.startFrom"
        );
        report(inputs, Reason::AwaitingBackup, &message);
        sleep(pause.pause()).await;
    }
}

async fn attempt(
    inputs: &Inputs,
    threads: &Threads,
    spec: &BackupsSpec,
    from: &StartFromSpec,
) -> Result<Option<String>, String> {
    let all = threads.call(spec, Store::list).await;
    let all = all.map_err(|failure| chain(&failure))?;
    let cluster = &inputs.config.file.cluster;
    let (choice, source) = (
        all.for_start(from, cluster, inputs.config.resource_namespace()),
        from.cluster.as_ref().unwrap_or(cluster),
    );
    if let Choice::Ambiguous(archives) = &choice {
        let names: Vec<_> = archives.iter().map(|it| it.name()).collect();
        return Err(format!(
            "several clusters named {source} have stored archives at the same time or from different namespaces, and these are their latest: {}",
            names.join(", ")
        ));
    }
    let damaged = all.of_name(source).flat_map(Series::damaged);
    let damaged = damaged
        .max_by_key(|it| it.stored.name.time)
        .filter(|_| from.archive.is_none());
    let Some(archive) = choice.archive() else {
        if let Some(damaged) = damaged {
            return Err(format!(
                "{} is damaged, and there is no other",
                damaged.name()
            ));
        }
        if from.optional {
            tracing::info!("the destination has no archive to start from: this node starts empty");
            return Ok(None);
        }
        let wanted = from
            .archive
            .clone()
            .unwrap_or_else(|| format!("of {source}"));
        return Err(format!(
            "the destination has no archive {wanted}: correct the destination or startFrom"
        ));
    };
    let name = archive.name();
    inputs.update(|state| state.needs_asterisk = true);
    let _ = timeout(BOOT_TIMEOUT, inputs.data.asterisk_has_booted()).await;
    let body = threads.download(spec, archive.stored.clone(), true).await;
    let body = body.map_err(|failure| format!("{name}: {}", chain(&failure)))?;
    tracing::info!(name, "audit: a start from a backup");
    let restored = inputs.data.start_from(&name, body);
    let progress = async {
        // An archive that is refused at once does not change the status at each attempt.
        sleep(RETRY.0).await;
        report(
            inputs,
            Reason::RestoringBackup,
            &format!("restores {name}: {STOP_THE_ORIGINAL}"),
        );
        std::future::pending().await
    };
    let restored = tokio::select! {
        restored = restored => restored,
        never = progress => never,
    };
    let restored = restored.map_err(|error| format!("{name}: {}", chain(&error)))?;
    tracing::info!(name, ?restored, "this node has started from a backup");
    let (rest, older) = (remainder(&restored, &name), older_archives(&all, archive));
    let is_newer = |it: &&Archive| it.stored.name.time > archive.stored.name.time;
    let which = match (&choice, damaged.filter(is_newer)) {
        (Choice::LastFull(_), _) => {
            ", the last full archive, since the newer ones have lost most of its data".into()
        }
        (_, Some(damaged)) => format!(", since {} is damaged", damaged.name()),
        _ => String::new(),
    };
    Ok(Some(format!(
        "{cluster} has started from {name}{which}: {STOP_THE_ORIGINAL}. This warning ends in an hour, or with backups.startFrom, which RestoringRecordings needs while it lasts{rest}{older}"
    )))
}

/// Names the earlier archives that have what `taken` lacks.
fn older_archives(all: &Listing, taken: &Archive) -> String {
    let name = &taken.stored.name;
    let series = all.own(&name.cluster, &name.identity);
    let complete = series.last_good();
    let complete = complete.filter(|_| taken.condition == Condition::Incomplete);
    let kept = all.kept_by(&series).into_iter().map(|(it, _)| it);
    let older = kept.chain(complete).filter(|it| *it != taken);
    let names: BTreeSet<_> = older.map(Archive::name).collect();
    if names.is_empty() {
        return String::new();
    }
    let names = Vec::from_iter(names).join(", ");
    format!(". Data that it lacks may be in {names}: `restore --stored` adds it")
}

/// What the owner has still to restore. The configuration never is, and the cluster has its own.
fn remainder(report: &RestoreReport, name: &str) -> String {
    let mut left = report.left.iter();
    let first = left.find(|it| it.part != Some(Part::Configuration));
    let left_out = Some(report.archive.left_out.join(", ")).filter(|it| !it.is_empty());
    let left_out = left_out.map(|it| format!(". The archive was made without {it}"));
    let unrestored = first.map(|it| {
        format!(
            ". Not restored: {}: {}; `restore --stored {name}` lists all",
            it.what, it.why
        )
    });
    left_out.into_iter().chain(unrestored).collect()
}
