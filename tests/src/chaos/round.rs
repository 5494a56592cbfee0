//! Runs one round on the cluster and on the control at the same time: the troubles, their healing, and the wait until all is whole.

use std::net::IpAddr;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread::{self, sleep};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use super::Run;
use super::alerts::{Monitor, NOBODY_SERVES};
use super::checks::{self, STALENESS_SHOWN};
use super::exemptions::REPAIR_TIME;
use super::history::{Event, History, OpenCalls, Outcome};
use super::reporting_checks::{ALERT_ENDED, ReportedPause};
use super::schedule::{Layout, Step};
use super::status::Status;
use crate::clock::now_ms;
use crate::cluster::Cluster;
use crate::office::data::Inventory;
use crate::office::{Office, StopOnDrop, joined};
use crate::site::{Network, OfficeSite, Pods, Servers, Settings, Setup, Site, only};
use crate::troubles::Trait;

/// The office works for this long before the first trouble, and after the last.
const MARGIN: Duration = Duration::from_secs(2);
/// Beyond the minute for which the sidecars remember a fault, and the two that kubelet may take to deliver a Secret.
const RECOVERY_LIMIT: Duration = Duration::from_secs(150);
const COPY_LIMIT: Duration = Duration::from_millis(STALENESS_SHOWN);
const ALERTS_INTERVAL: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_millis(700);

/// The cluster and the control.
pub(super) struct Experiment {
    layout: Layout,
    settings: Settings,
    cluster: Subject,
    control: Subject,
    monitor: Monitor,
    /// The last status, in which the cluster was whole.
    status: Status,
}

/// An installation with its office, whose calls are up.
struct Subject {
    office: Office,
    /// What the active had after the last round.
    stored: Inventory,
    open_calls: OpenCalls,
    site: Box<dyn OfficeSite>,
}

impl Subject {
    fn new(site: Box<dyn OfficeSite>) -> Result<Self> {
        Ok(Self {
            office: Office::new(site.network(), site.address())?,
            stored: Inventory::default(),
            open_calls: OpenCalls::new(),
            site,
        })
    }

    fn control(run: &Run) -> Result<Self> {
        let name = format!("{}p", run.name);
        let site = Servers::start(
            &name,
            Setup::Plain,
            run.layout.has_database(),
            false,
            run.settings,
        )?;
        let mut control = Self::new(Box::new(site))?;
        control
            .office
            .place_calls()
            .context("call the plain Asterisk")?;
        Ok(control)
    }
}

impl Experiment {
    pub(super) fn start(run: &Run) -> Result<Self> {
        let control = Subject::control(run)?;
        let mut cluster = Subject::new(match run.layout {
            Layout::Servers {
                count,
                has_voter,
                has_database,
                has_gui,
            } => {
                let setup = if has_voter {
                    Setup::WithVoter(count)
                } else {
                    Setup::WithoutVoter(count)
                };
                Box::new(Servers::start(
                    &run.name,
                    setup,
                    has_database,
                    has_gui,
                    run.settings,
                )?)
            }
            Layout::Kubernetes(mode, nodes) => {
                Box::new(Pods::start(Cluster::attach()?, mode, nodes, run.settings)?)
            }
        })?;
        let mut is_acknowledged = false;
        let status = retry(RECOVERY_LIMIT, || {
            let status = Status::ask(&*cluster.site, 0);
            // The office's schedule has seconds on purpose. The warning comes once the store has been listed.
            if run.settings.makes_backups && !is_acknowledged {
                ensure!(
                    status.has("BackupSchedule"),
                    "no warning of the schedule yet"
                );
                let words = "--yes acknowledge BackupSchedule".to_owned();
                is_acknowledged = cluster.site.ctl(0, &words)?.code == 0;
            }
            whole(&*cluster.site, status)
        });
        let status = status.and_then(|status| cluster.office.place_calls().map(|()| status));
        cluster.site.save_logs(&run.folder)?;
        Ok(Self {
            layout: run.layout,
            settings: run.settings,
            monitor: Monitor::start(&*cluster.site).context("start Prometheus")?,
            cluster,
            control,
            status: status.context("start the cluster")?,
        })
    }

    pub(super) fn site(&self) -> &dyn OfficeSite {
        &*self.cluster.site
    }

    pub(super) fn save_logs(&self, folder: &Path) -> Result<()> {
        self.cluster.site.save_logs(folder)?;
        let control = folder.join("control");
        std::fs::create_dir_all(&control).context("create a folder for the control's log")?;
        self.control.site.save_logs(&control)
    }

    pub(super) fn run(&mut self, steps: &[Step]) -> Result<History> {
        let Self {
            cluster,
            control,
            monitor,
            ..
        } = self;
        let answers = cluster.site.probe()?;
        let scene = Scene {
            site: &*cluster.site,
            control: &*control.site,
            monitor,
            active: active_in(&*cluster.site, &self.status)?,
            history: Mutex::new(History {
                layout: self.layout,
                settings: self.settings,
                began: jiff::Timestamp::now(),
                statuses: vec![self.status.clone()],
                alerts: vec![monitor.alerts()?],
                ..History::default()
            }),
        };
        let (plain, worked) = control.office.work(&control.stored, || {
            cluster.office.work(&cluster.stored, || scene.play(steps))
        })?;
        let (mut activity, status) = worked?;
        activity.writes.extend(cluster.site.take_gui_writes());
        let mut history = scene.history().clone();
        history.answers = answers()?;
        history.answers.sort();
        history.double_calls = cluster.site.network().provider.take_double_calls();
        if history.moves().count() == 1 {
            history.reported_pause = reported_pause(&*cluster.site, self.status.active.as_deref());
        }
        (history.cluster.activity, history.control.activity) = (activity, plain);
        history.cluster.open_calls.clone_from(&cluster.open_calls);
        history.control.open_calls.clone_from(&control.open_calls);
        self.inspect_control(&mut history.control)?;
        let inspected = match (status, history.statuses.last().cloned()) {
            (Ok(status), _) => self.inspect_cluster(status, &mut history),
            // Only the data shows whether that is true.
            (Err(error), Some(last)) if last.is_healthy_but_for("DataMissing") => {
                self.inspect_cluster(last, &mut history).and(Err(error))
            }
            (Err(error), _) => Err(error),
        };
        self.cluster.open_calls = history.cluster.open_calls_after(&self.cluster.stored);
        self.control.open_calls = history.control.open_calls_after(&self.control.stored);
        history.unhealed = inspected.err().map(|error| format!("{error:#}"));
        Ok(history)
    }

    /// A plain Asterisk may need a person, who restarts it.
    fn inspect_control(&mut self, outcome: &mut Outcome) -> Result<()> {
        let Subject {
            office,
            stored,
            site,
            ..
        } = &mut self.control;
        let found = retry(RECOVERY_LIMIT, || {
            let found = office.place_calls().and_then(|()| site.inventory(0));
            if found.is_err() {
                site.power_off(0)?()?;
                only::<Servers>(&**site)?.all[0].run("systemctl start asterisk")?;
            }
            found
        })
        .context("bring the plain Asterisk back")?;
        outcome.compare(stored, &found, now_ms());
        *stored = found;
        Ok(())
    }

    fn inspect_cluster(&mut self, status: Status, history: &mut History) -> Result<()> {
        self.status = status;
        // A move that has waited for the office's calls happens now.
        retry(RECOVERY_LIMIT, || {
            if self.status.switchover.is_some() || self.status.has("Draining") {
                self.status = whole(self.site(), Status::ask(self.site(), 0))?;
            }
            ensure!(self.status.switchover.is_none(), "a move does not end");
            Ok(())
        })?;
        let Subject {
            office,
            stored,
            site,
            ..
        } = &mut self.cluster;
        let active = active_in(&**site, &self.status)?;
        let mut last = None;
        // What is still wrong after the limit is in the history.
        let settled = retry(COPY_LIMIT, || {
            let copies = (0..site.asterisks())
                .map(|node| site.inventory(node))
                .collect::<Result<Vec<_>>>()?;
            let found = last.insert(copies[active].clone());
            history.cluster.compare(stored, found, now_ms());
            let differences = copies.iter().enumerate().filter_map(|(node, copy)| {
                let item = copy.first_difference(found)?;
                Some(format!(
                    "{} has {item:?} as {:?}, and the active as {:?}",
                    site.name(node),
                    copy.contents(item),
                    found.contents(item)
                ))
            });
            history.stale_copies = differences.collect();
            ensure!(
                history.stale_copies.is_empty()
                    && checks::data(history)
                        .iter()
                        .all(|(_, exemption)| exemption.is_some())
            );
            Ok(())
        });
        *stored = last.with_context(|| format!("read the nodes' data: {settled:?}"))?;
        retry(COPY_LIMIT, || office.place_calls()).context("place the office's calls again")?;
        // A changed certificate may have moved the role meanwhile, and the office deletes recordings by their paths on the active.
        let status = Status::ask(&**site, 0);
        if let Some(moved) = active_in(&**site, &status).ok().filter(|it| *it != active) {
            (*stored, self.status) = (site.inventory(moved)?, status);
        }
        Ok(())
    }
}

/// What the threads of a round share.
struct Scene<'a> {
    site: &'a dyn OfficeSite,
    control: &'a dyn OfficeSite,
    monitor: &'a Monitor,
    /// When the round began.
    active: usize,
    history: Mutex<History>,
}

impl Scene<'_> {
    fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the status once the cluster is whole again, or a drain waits for the office's calls.
    fn play(&self, steps: &[Step]) -> Result<Status> {
        let is_over = AtomicBool::new(false);
        thread::scope(|scope| {
            let _stop = StopOnDrop(&is_over);
            scope.spawn(|| {
                for node in (0..self.site.nodes())
                    .cycle()
                    .take_while(|_| !is_over.load(Ordering::Relaxed))
                {
                    let status = Status::ask(self.site, node);
                    // The plugin runs several kubectls, which would keep a processor busy.
                    let pause = Duration::from_millis(2 * (status.answered - status.asked))
                        .clamp(PAUSE, 3 * PAUSE);
                    self.history().statuses.push(status);
                    sleep(pause);
                }
            });
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    self.monitor.discover(self.site);
                    let alerts = self.monitor.alerts();
                    self.history().alerts.extend(alerts);
                    sleep(ALERTS_INTERVAL);
                }
            });
            sleep(MARGIN);
            let troubles: Vec<_> = steps
                .iter()
                .map(|step| scope.spawn(|| self.step(step)))
                .collect();
            troubles.into_iter().try_for_each(joined)?;
            let is_repairing = self.history().has(Trait::LosesDisk);
            sleep(if is_repairing {
                Duration::from_millis(REPAIR_TIME)
            } else {
                MARGIN
            });
            let healed = now_ms();
            let status = retry(RECOVERY_LIMIT, || {
                let status = self
                    .history()
                    .statuses
                    .last()
                    .filter(|status| status.asked > healed)
                    .cloned();
                let status = status.context("the status does not answer")?;
                if status.has("Draining") {
                    return Ok(status);
                }
                whole(self.site, status)
            });
            // One that stays is in the history.
            let limit = Duration::from_millis(ALERT_ENDED) + 2 * ALERTS_INTERVAL;
            let _ = retry(limit, || {
                let is_raised =
                    self.history().alerts.last().is_some_and(|it| {
                        it.is_outage_pending || it.critical.contains(NOBODY_SERVES)
                    });
                ensure!(!is_raised || status.is_err());
                Ok(())
            });
            status
        })
    }

    /// The control gets what befalls the node that serves, or served when the round began.
    fn step(&self, step: &Step) -> Result<()> {
        sleep(Duration::from_millis(step.begins));
        let serving = self
            .history()
            .statuses
            .iter()
            .rev()
            .find_map(|status| active_in(self.site, status).ok());
        let others = (0..self.site.nodes()).filter(|node| *node != self.active);
        let by_role = [self.active].into_iter().chain(others).nth(step.role);
        let node = if step.trouble.is(Trait::OnActive) {
            serving
        } else {
            by_role
        }
        .context("there is no such node")?;
        let was_active = node == self.active || Some(node) == serving;
        let is_shared = step.trouble.is(Trait::OnAll) || was_active;
        thread::scope(|scope| {
            if is_shared && step.trouble.is(Trait::OnPlain) {
                // A control that misses a trouble only makes the comparison stricter.
                scope.spawn(|| befall(self.control, 0, true, step).is_ok());
            }
            match befall(self.site, node, was_active, step) {
                Ok((event, healed)) => {
                    self.history().events.push(event);
                    healed.with_context(|| format!("heal {step}"))?;
                }
                Err(error) => self.history().skipped.push(format!("{step}: {error:#}")),
            }
            Ok(())
        })
    }
}

/// Fails if the trouble cannot begin. Otherwise returns also whether it was healed.
fn befall(
    site: &dyn Site,
    node: usize,
    was_active: bool,
    step: &Step,
) -> Result<(Event, Result<()>)> {
    let (trouble, began) = (step.trouble, now_ms());
    let heal = (trouble.begin)(site, node)?;
    let held = now_ms()..now_ms() + step.lasts;
    sleep(Duration::from_millis(step.lasts));
    let healed = retry(RECOVERY_LIMIT, heal);
    Ok((
        Event {
            trouble,
            node,
            name: site.name(node),
            was_active,
            span: began..now_ms(),
            held,
        },
        healed,
    ))
}

/// Passes a status on if all nodes are ready, there is no problem, and the trunk is registered.
fn whole(site: &dyn OfficeSite, status: Status) -> Result<Status> {
    let mut trunk = IpAddr::from(site.address());
    if let Ok(pods) = only::<Pods>(site) {
        if status.has("OneMachine") {
            // The step that docs/troubleshooting.md names.
            pods.pbx.wait_healthy()?;
        }
        if pods.mode != Network::Host {
            trunk = pods.pbx.serving_address()?.into();
        }
    }
    // A rollout or an edit that waits for calls is a change under way. It is awaited once they have ended.
    let is_changing = status.has("Rolling") || status.has("Applying");
    ensure!(
        (status.ready || is_changing) && status.says_healthy(),
        "the status is {}",
        status.text()
    );
    ensure!(
        site.network().provider.knows(trunk),
        "the trunk is not registered"
    );
    Ok(status)
}

/// `None` if `why` tells of another former active: that one had the role too briefly to answer, so the phones have measured two pauses as one.
fn reported_pause(site: &dyn Site, first_active: Option<&str>) -> Option<ReportedPause> {
    let answer: serde_json::Value =
        serde_json::from_str(&site.ctl(0, "why -o json").ok()?.output).ok()?;
    let story = &answer["story"];
    if story["from"]
        .as_str()
        .is_some_and(|from| Some(from) != first_active)
    {
        return None;
    }
    ReportedPause::parse(story["phones"].as_str()?)
}

fn active_in(site: &dyn Site, status: &Status) -> Result<usize> {
    (0..site.nodes())
        .find(|node| status.active == Some(site.name(*node)))
        .context("no node is active")
}

/// The first success, or the last error.
fn retry<T>(limit: Duration, mut attempt: impl FnMut() -> Result<T>) -> Result<T> {
    let began = Instant::now();
    loop {
        match attempt() {
            Err(_) if began.elapsed() < limit => sleep((PAUSE / 2).max(began.elapsed() / 10)),
            result => return result,
        }
    }
}
