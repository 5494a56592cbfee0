//! The task that asks the other servers for their edits, puts the result into force, and reports what is wrong with the own file.
//!
//! A voter only answers. It never asks, and so gets no hook and no credentials of another server.

use std::sync::Arc;
use std::time::Duration;

use pbx_api::View;
use pbx_crds::Reason;
use pbx_crds::report::ReportedRole;
use pbx_crds::shared_settings::SharedSetting;
use pbx_crds::switchover::LiveSettings;
use pbx_peer::stream::message::{read_message, write_message};
use pbx_peer::stream::{Dialer, Incoming, Service};
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::fs::Confinement;
use pbx_support::problems;
use pbx_support::watch::{Latest as _, LatestAndUpdate as _, Publish as _};
use tokio::sync::{Notify, mpsc, watch};
use tokio::task::{JoinSet, spawn_blocking};
use tokio::time::{Instant, sleep, timeout};

use super::SharedSettings;
use super::edits::Newest;
use crate::backups::BackupSettings;

const MAX_BYTES: usize = 1 << 20;
const TRANSFER_TIMEOUT: Duration = Duration::from_secs(5);
/// An edit comes with a new start of its sidecar, which is noticed at once. This is for changed credentials, and after a failure.
const ASK_INTERVAL: Duration = Duration::from_mins(1);
const FILE_INTERVAL: Duration = Duration::from_secs(10);
/// Between the restarts of two seats, so that a majority runs at all times.
const STAGGER: Duration = Duration::from_secs(2);

/// Who takes the settings.
pub struct Outputs {
    pub live: watch::Sender<LiveSettings>,
    pub backups: watch::Sender<Option<BackupSettings>>,
    /// For `pbxctl settings`.
    pub list: watch::Sender<Vec<SharedSetting>>,
    /// Asks for [`crate::startup::restart`].
    pub restart: Arc<Notify>,
}

struct Exchange {
    shared: SharedSettings,
    outputs: Outputs,
    offered: watch::Sender<Option<Newest>>,
    /// Why the settings in force are not all used, or not kept.
    faults: Vec<String>,
    needs_restart: bool,
}

/// Starts the tasks, on the current runtime.
pub fn start(
    shared: SharedSettings,
    outputs: Outputs,
    view: watch::Receiver<Arc<View>>,
    (dialer, incoming): (Dialer, mpsc::Receiver<Incoming>),
) {
    let (offered, answers) = watch::channel(None);
    tokio::spawn(serve(incoming, answers));
    let exchange = Exchange {
        shared,
        outputs,
        offered,
        faults: Vec::new(),
        needs_restart: false,
    };
    tokio::spawn(exchange.run(view, dialer));
}

impl Exchange {
    async fn run(mut self, mut view: watch::Receiver<Arc<View>>, dialer: Dialer) {
        // Two servers that start together would otherwise wait for each other's answer.
        self = self.step(Some(Vec::new())).await;
        let (mut asked, mut ask_at, mut restart) = (Vec::new(), Instant::now(), JoinSet::new());
        loop {
            let up = peers(&view.latest_and_update());
            let mut answers = None;
            if up != asked || ask_at <= Instant::now() {
                let seats = up.iter().filter(|_| !self.shared.own.vote_only);
                let questions =
                    seats.map(|(seat, _)| timeout(TRANSFER_TIMEOUT, ask(&dialer, *seat)));
                let all = futures::future::join_all(questions).await;
                answers = Some(all.into_iter().flatten().flatten().collect());
                (asked, ask_at) = (up, Instant::now() + ASK_INTERVAL);
            }
            self = self.step(answers).await;
            if !self.needs_restart {
                restart = JoinSet::new();
            } else if restart.is_empty() {
                restart.spawn(restart_in_turn(view.clone(), self.outputs.restart.clone()));
            }
            tokio::select! {
                is_running = async { view.wait_for(|it| peers(it) != asked).await.is_ok() } => if !is_running { return },
                () = sleep_coalesced(FILE_INTERVAL) => {}
            }
        }
    }

    async fn step(mut self, answers: Option<Vec<Newest>>) -> Self {
        let step = move || {
            if let Some(answers) = answers {
                self.shared.update(answers);
                self.put_into_force();
            }
            let (mistake, ignored) = self.shared.problems_of_file();
            let invalid = mistake.into_iter().chain(self.faults.clone()).collect();
            report(Reason::SettingsInvalid, invalid);
            report(Reason::SettingsIgnored, ignored);
            self
        };
        let stepped = spawn_blocking(step).await;
        stepped.expect("reading the settings does not panic")
    }

    /// Blocks.
    fn put_into_force(&mut self) {
        let (shared, outputs) = (&self.shared, &self.outputs);
        let saved = shared.store.save(&shared.edits);
        self.offered.publish(Some(shared.edits.newest.clone()));
        let resolved = shared.resolve();
        let mut file = resolved.config.map_or(shared.own.clone(), |it| it.file);
        shared.add_credentials(&mut file);
        outputs.live.publish(file.live_settings());
        let backups = BackupSettings::of_server(&file);
        Confinement::allow_late(backups.spec.as_ref().and_then(|it| it.folder.clone()));
        outputs.backups.publish(Some(backups));
        outputs.list.publish(shared.list(&resolved.fields));
        self.needs_restart = saved.is_ok() && shared.needs_restart(&resolved.fields);
        self.faults = resolved.unsuitable.into_iter().chain(saved.err()).collect();
    }
}

fn report(reason: Reason, messages: Vec<String>) {
    let message = messages
        .into_iter()
        .reduce(|all, next| format!("{all}; {next}"));
    if problems::publish(reason, message.clone())
        && let Some(problem) = message
    {
        tracing::warn!(problem, "a setting does not count");
    }
}

/// Waits until a server serves and no move is under way.
async fn restart_in_turn(mut view: watch::Receiver<Arc<View>>, restart: Arc<Notify>) {
    let is_calm = |view: &Arc<View>| {
        let report = |seat: usize| view.nodes[seat].report.as_ref();
        report(view.own).is_some_and(|it| !it.terminating)
            && view.active.and_then(report).is_some_and(|it| {
                it.role == ReportedRole::Active
                    && it.switchover.as_ref().is_none_or(|it| it.state.is_final())
            })
    };
    let turn = u32::try_from(view.latest().own + 1).unwrap_or(1);
    while view.wait_for(is_calm).await.is_ok() {
        sleep(STAGGER * turn).await;
        if is_calm(&view.latest()) {
            restart.notify_one();
            sleep(ASK_INTERVAL).await;
        }
    }
}

/// The other servers that are up, each with the start of its sidecar.
fn peers(view: &View) -> Vec<(usize, impl PartialEq + Send + Sync + use<>)> {
    let nodes = view.nodes.iter().enumerate();
    let up = nodes.filter(|(seat, it)| it.is_up && *seat != view.own);
    let reports = up.filter_map(|(seat, it)| Some((seat, it.report.as_ref()?)));
    let starts = reports.map(|(seat, it)| (seat, (it.started_at.clone(), it.session)));
    starts.collect()
}

async fn serve(
    mut incoming: mpsc::Receiver<Incoming>,
    mut newest: watch::Receiver<Option<Newest>>,
) {
    // The first answer waits for the credentials.
    if newest.wait_for(Option::is_some).await.is_err() {
        return;
    }
    while let Some(Incoming { mut stream, .. }) = incoming.recv().await {
        if let Ok(answer) = serde_json::to_vec(&newest.latest()) {
            let _ = timeout(TRANSFER_TIMEOUT, write_message(&mut stream, &answer)).await;
        }
    }
}

async fn ask(dialer: &Dialer, seat: usize) -> Option<Newest> {
    let mut stream = dialer.open(seat, Service::Settings).await.ok()?;
    let answer = read_message(&mut stream, MAX_BYTES).await.ok()??;
    serde_json::from_slice(&answer).ok()
}
