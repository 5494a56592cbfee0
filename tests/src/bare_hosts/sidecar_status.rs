//! Reads a bare host's sidecar state from its log and over HTTP, from within the host's namespace.

use std::fs;
use std::net::SocketAddrV4;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use pbx_crds::names::HTTP_PORT;
use pbx_crds::report::Report;
use pbx_crds::status::LinkState;

use super::{BareHosts, name_of};
use crate::bare_hosts::wait_for_other;
use crate::clock::Moment;
use crate::cluster::wait_until;
use crate::http;
use crate::sidecar_log::notice_in;

/// The log polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// Calls that have not changed for this long are at rest. The sidecar asks about conferences every 200 ms.
const CALLS_AT_REST: Duration = Duration::from_millis(400);

impl BareHosts {
    /// Waits until the hosts are healthy, the active's calls are at rest, and every host has all their changes; returns the active.
    pub fn wait_calls_replicated(&self, limit: Duration) -> Result<usize> {
        let common_revision = || {
            let mut all =
                (0..self.count()).map(|index| self.metric(index, "pbxha_calls_revision").ok());
            all.next()?
                .filter(|first| *first >= 0.0 && all.all(|other| other == Some(*first)))
        };
        let (mut last, mut since) = (common_revision(), Instant::now());
        let active = self.wait_healthy(limit)?;
        wait_until("one revision of the calls on all hosts", limit, || {
            let revision = common_revision();
            if revision != last {
                (last, since) = (revision, Instant::now());
            }
            Ok(last.is_some() && since.elapsed() >= CALLS_AT_REST)
        })?;
        Ok(active)
    }

    /// Waits until another host than `dead` serves and has recovered `calls` calls; returns that host.
    pub fn wait_recovered(&self, dead: usize, calls: u32) -> Result<usize> {
        let successor = wait_for_other(self, dead, Duration::from_secs(5))?;
        let waited = wait_until("the calls to be back", Duration::from_secs(12), || {
            let history = self.report(successor)?.ledger.history();
            Ok(history.first().and_then(|record| record.calls_recovered) == Some(calls))
        });
        waited.with_context(|| self.log_tail(successor))?;
        Ok(successor)
    }

    /// The status report of a host's sidecar.
    pub fn report(&self, index: usize) -> Result<Report> {
        let namespace = self.lan.hosts()[index].path();
        let text = http::get_with_token(&namespace, http::LOCAL, "/status", super::TOKEN)?;
        serde_json::from_str(&text).context("read the report")
    }

    /// The names of a host's links in one state.
    pub fn links(&self, index: usize, state: LinkState) -> Result<Vec<String>> {
        let links = self.report(index)?.links.into_iter();
        Ok(links
            .filter(|link| link.state == state)
            .map(|link| link.name)
            .collect())
    }

    /// The round-trip times of a host's links, in milliseconds.
    pub fn round_trips(&self, index: usize) -> Result<Vec<(String, f64)>> {
        self.link_times(index, "roundTripMs")
    }

    /// The jitter of a host's links, in milliseconds.
    pub fn jitters(&self, index: usize) -> Result<Vec<(String, f64)>> {
        self.link_times(index, "jitterMs")
    }

    fn link_times(&self, index: usize, what: &str) -> Result<Vec<(String, f64)>> {
        let status: serde_json::Value = serde_json::from_str(&self.http_get(index, "/status")?)?;
        let times = status["linkTimes"].as_array().context("no linkTimes")?;
        let times = times.iter().filter_map(|link| {
            let name = link["name"].as_str()?.to_owned();
            Some((name, link[what].as_f64()?))
        });
        Ok(times.collect())
    }

    /// The metrics of a host.
    pub fn metrics(&self, index: usize) -> Result<String> {
        self.http_get(index, "/metrics")
    }

    /// Waits until the metrics of every host have all of these lines.
    pub fn wait_metrics(&self, lines: &[&str], limit: Duration) -> Result<()> {
        let wanted: Vec<String> = lines.iter().map(|line| format!("\n{line}\n")).collect();
        wait_until(&format!("every host to tell {lines:?}"), limit, || {
            let reports = |index| {
                let metrics = self.metrics(index).unwrap_or_default();
                wanted.iter().all(|line| metrics.contains(line))
            };
            Ok((0..self.count()).all(reports))
        })
    }

    /// Waits until a host in `among` is promoted with an epoch above `epoch`, and returns the logged time of that decision.
    pub fn wait_promotion(&self, among: &[usize], epoch: i64, limit: Duration) -> Result<Moment> {
        // Poll slowly: the log has the exact time, and polling takes CPU from the failover being timed.
        Ok(self.poll_promotion(among, epoch, limit, POLL_INTERVAL)?.1)
    }

    /// Like [`wait_promotion`](Self::wait_promotion), but returns within a millisecond of the log's line, and names the host.
    pub fn catch_promotion(
        &self,
        among: &[usize],
        epoch: i64,
        limit: Duration,
    ) -> Result<(usize, Moment)> {
        self.poll_promotion(among, epoch, limit, Duration::from_millis(1))
    }

    fn poll_promotion(
        &self,
        among: &[usize],
        epoch: i64,
        limit: Duration,
        every: Duration,
    ) -> Result<(usize, Moment)> {
        let deadline = Instant::now() + limit;
        loop {
            std::thread::sleep(every);
            for index in among {
                if let Some(at) = self.promotion(*index, epoch)? {
                    return Ok((*index, at));
                }
            }
            ensure!(
                Instant::now() < deadline,
                "nobody was promoted in {limit:?}"
            );
        }
    }

    fn promotion(&self, index: usize, epoch: i64) -> Result<Option<Moment>> {
        let path = self.home(index).join("sidecar.log");
        let text = fs::read_to_string(&path).with_context(|| format!("read {}", path.display()))?;
        let node = name_of(index);
        let notices = text.lines().filter(|line| line.contains("Promoted"));
        let notices = notices.filter_map(|line| notice_in(&node, line));
        let mut promotions = notices.filter(|notice| notice.kind == "Promoted");
        let found = promotions.find(|notice| notice.epoch.is_some_and(|of| of > epoch));
        Ok(found.map(|notice| notice.at))
    }

    /// The value of a metric without labels.
    pub fn metric(&self, index: usize, name: &str) -> Result<f64> {
        let metrics = self.metrics(index)?;
        let value = metrics
            .lines()
            .find_map(|line| line.strip_prefix(name)?.strip_prefix(' ')?.parse().ok());
        value.with_context(|| format!("there is no metric {name}"))
    }

    /// Requests an action over HTTP; fails unless the host starts a job.
    pub fn post_action(&self, index: usize, action: &str, details: &str) -> Result<()> {
        let host = self.host(index);
        let (address, path) = (
            SocketAddrV4::new(host.address, HTTP_PORT),
            format!("/v1/actions/{action}"),
        );
        let (status, answer) =
            http::post(&host.path(), address, &path, Some(super::TOKEN), details)?;
        ensure!(status == 202, "{action} got {status}: {answer}");
        Ok(())
    }

    /// The body of a host's answer to a GET.
    pub fn http_get(&self, index: usize, path: &str) -> Result<String> {
        let host = &self.lan.hosts()[index];
        let address = SocketAddrV4::new(host.address, HTTP_PORT);
        http::get(&host.path(), address, path)
    }
}
