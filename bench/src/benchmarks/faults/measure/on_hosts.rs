//! Injects a fault into three bare hosts while a client probes their floating address. The reported active is the host with the highest epoch among those
//! that claim to serve.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::JoinHandle;
use std::time::Duration;

use anyhow::{Context, Result, anyhow};
use pbx_crds::names::HTTP_PORT;
use pbx_crds::report::{Report, ReportedRole};
use pbx_crds::status::LinkState;

use super::status_accuracy::longest_mismatch_ms;
use super::{FaultOutcome, note};
use pbx_tests::bare_hosts::{BareHosts, BareSettings, VIP};
use pbx_tests::clock::Moment;
use pbx_tests::cluster::wait_until;
use pbx_tests::failover::{broadcast_neighbour, probe_settings, wait_warm};
use pbx_tests::http;
use pbx_tests::probe::{ProbeLog, VipProbe, VipProbeSettings};
use pbx_tests::test_cluster::SIP_PORT;

const HOSTS: u8 = 3;
/// One client probes the floating address; the other reaches all hosts at once.
const CLIENTS: u8 = 2;
const HEALTHY_TIMEOUT: Duration = Duration::from_mins(1);
const ASKED_AT_MOST: Duration = Duration::from_mins(4);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Number of consecutive answers from one host that end a run.
const ANSWERS_AFTER: usize = 500;

/// The hosts and their roles. The first standby is the host after the active.
pub type FaultContext<'a> = super::FaultContext<'a, BareHosts>;
/// A fault of hosts. Those with prepared settings are not reused for other faults.
pub type Steps = super::Steps<BareHosts, fn(&mut BareSettings)>;

/// Starts hosts with the settings that a fault needs. `name` (at most 8 bytes) must be unique to the caller.
pub fn start(name: &str, prepare: Option<fn(&mut BareSettings)>) -> Result<BareHosts> {
    let mut settings = BareSettings {
        clients: CLIENTS,
        has_vip: true,
        ..BareSettings::plain(name, HOSTS)
    };
    if let Some(prepare) = prepare {
        prepare(&mut settings);
    }
    let hosts = BareHosts::start_with(settings)?;
    broadcast_neighbour(hosts.lan(), SocketAddrV4::new(VIP, SIP_PORT))?;
    Ok(hosts)
}

/// Injects a fault into healthy hosts, and waits for full recovery.
pub fn run_fault(hosts: &BareHosts, steps: &Steps) -> Result<FaultOutcome> {
    hosts.wait_healthy(HEALTHY_TIMEOUT)?;
    let asking = VipProbe::start(VipProbeSettings {
        limit: ASKED_AT_MOST,
        ..probe_settings(hosts.lan(), SocketAddrV4::new(VIP, SIP_PORT))
    })?;
    let watch = StatusWatch::start(hosts)?;
    let begun = wait_warm(&asking).map(|active| (active, Moment::now()));
    let done = begun.and_then(|(active, begun_at)| {
        let standbys = (1..hosts.count()).map(|next| (active + next) % hosts.count());
        let is_reported = steps.run(hosts, active, standbys.collect(), || {
            watch.reports_problem()
        })?;
        hosts.wait_healthy(HEALTHY_TIMEOUT)?;
        let answered = asking.answered();
        wait_until("answers after the fault", HEALTHY_TIMEOUT, || {
            Ok(asking.answered() > answered + ANSWERS_AFTER)
        })?;
        Ok((begun_at, is_reported))
    });
    // Stop probing even after a failure.
    let (log, looks) = (asking.finish()?, watch.finish()?);
    let (begun_at, is_reported) = done?;
    Ok(judge(&log, &looks, begun_at, is_reported))
}

fn judge(
    log: &ProbeLog<usize>,
    looks: &[StatusSample],
    begun_at: Moment,
    is_reported: bool,
) -> FaultOutcome {
    let claims: Vec<_> = looks.iter().map(|look| (look.at, look.serving())).collect();
    let of_client = log.to_client().filter(|one| one.at >= begun_at);
    let answers: Vec<_> = of_client.map(|answer| (answer.at, answer.by)).collect();
    let (moves, reasons) = moves_and_causes(looks, begun_at);
    FaultOutcome {
        gap_ms: log.longest_gap_ms(begun_at),
        #[allow(clippy::cast_precision_loss, reason = "some thousand answers")]
        dual: log.interleaved_answers() as f64,
        moves,
        stale_status_ms: longest_mismatch_ms(&claims, &answers, log.ended_at),
        reasons,
        is_reported,
        is_stalled: log.is_stalled(),
    }
}

/// The role changes since the fault began, from the histories of all hosts, and the reported problems and causes.
fn moves_and_causes(looks: &[StatusSample], begun_at: Moment) -> (usize, Vec<String>) {
    let known = looks.iter().rfind(|look| look.at < begun_at);
    let epoch = known.map_or(0, StatusSample::epoch);
    let (mut moves, mut reasons) = (Vec::new(), Vec::new());
    for report in looks.iter().flat_map(|look| look.reports.iter().flatten()) {
        for (of, entry) in report.ledger.entries.range(epoch + 1..) {
            if entry.from.as_ref() != Some(&entry.to) && !moves.contains(of) {
                moves.push(*of);
                note(&mut reasons, &format!("{:?}", entry.cause));
            }
        }
        if let Some(problem) = &report.problem {
            note(&mut reasons, problem.reason.as_str());
        }
    }
    (moves.len(), reasons)
}

/// The reports of all hosts that responded at one moment.
#[derive(Clone, Debug)]
struct StatusSample {
    at: Moment,
    reports: Vec<Option<Report>>,
}

impl StatusSample {
    fn serving(&self) -> Option<usize> {
        let serving = self
            .reports
            .iter()
            .enumerate()
            .filter_map(|(index, report)| {
                let report = report.as_ref()?;
                let serves = report.role == ReportedRole::Active && report.ready;
                serves.then_some((report.epoch, index))
            });
        serving.max().map(|(_, index)| index)
    }

    fn epoch(&self) -> i64 {
        let reports = self.reports.iter().flatten();
        reports.map(|report| report.epoch).max().unwrap_or(0)
    }

    fn reports_problem(&self) -> bool {
        self.reports.iter().any(|report| {
            report.as_ref().is_none_or(|report| {
                let is_down = report
                    .links
                    .iter()
                    .any(|link| link.state == LinkState::Down);
                !report.ready || report.problem.is_some() || is_down
            })
        })
    }
}

/// Polls every host's status continuously, from the host itself, so that a cut link does not block the request.
struct StatusWatch {
    namespaces: Vec<PathBuf>,
    is_over: Arc<AtomicBool>,
    worker: JoinHandle<Vec<StatusSample>>,
}

impl StatusWatch {
    fn start(hosts: &BareHosts) -> Result<Self> {
        let own = &hosts.lan().hosts()[..hosts.count()];
        let namespaces: Vec<PathBuf> = own.iter().map(pbx_tests::netns::Host::path).collect();
        let is_over = Arc::new(AtomicBool::new(false));
        let (asked, ends) = (namespaces.clone(), Arc::clone(&is_over));
        let worker = std::thread::Builder::new()
            .name("status".into())
            .spawn(move || {
                let mut looks = Vec::new();
                while !ends.load(Ordering::Relaxed) {
                    looks.push(look(&asked));
                    std::thread::sleep(POLL_INTERVAL);
                }
                looks
            })
            .context("start the thread that asks for the status")?;
        Ok(Self {
            namespaces,
            is_over,
            worker,
        })
    }

    fn reports_problem(&self) -> bool {
        look(&self.namespaces).reports_problem()
    }

    fn finish(self) -> Result<Vec<StatusSample>> {
        self.is_over.store(true, Ordering::Relaxed);
        self.worker
            .join()
            .map_err(|_| anyhow!("the watch over the status panicked"))
    }
}

fn look(namespaces: &[PathBuf]) -> StatusSample {
    let address = SocketAddrV4::new(Ipv4Addr::LOCALHOST, HTTP_PORT);
    let report = |namespace: &PathBuf| {
        let text =
            http::get_with_token(namespace, address, "/status", pbx_tests::bare_hosts::TOKEN)
                .ok()?;
        serde_json::from_str(&text).ok()
    };
    StatusSample {
        at: Moment::now(),
        reports: namespaces.iter().map(report).collect(),
    }
}
