//! Lets troubles befall an office at work, beside the same office on a plain Asterisk, and judges what happened (contributing/chaos.md).
//!
//! Reading order: [`schedule`] draws rounds of troubles; [`round`] runs one and writes its [`history`]; [`checks`] and [`reporting_checks`] judge that, with the
//! [`exemptions`], which rest on [`causes`]; [`report`] and [`timeline`] show the result. [`status`] reads the status, [`alerts`] asks Prometheus, [`usage`] is for the soak test.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};

use crate::site::Settings;

mod alerts;
mod causes;
mod checks;
#[cfg(test)]
mod exemption_tests;
mod exemptions;
mod history;
mod report;
mod reporting_checks;
mod round;
mod schedule;
mod status;
#[cfg(test)]
mod tests;
mod timeline;
mod usage;

pub use checks::Check;
pub use report::Report;
use round::Experiment;
pub use schedule::{Layout, Schedule, shrink};

/// How a schedule is run.
#[derive(Debug)]
pub struct Run {
    /// At most 7 bytes, and unique to the caller.
    pub name: String,
    /// The installation under test. On Kubernetes the chart must be installed.
    pub layout: Layout,
    /// What its owner has chosen.
    pub settings: Settings,
    /// Gets the report and the logs.
    pub folder: PathBuf,
    /// The run ends after this time, and watches what the programs use.
    pub soak: Option<Duration>,
}

impl Run {
    /// Runs all rounds. After one that the cluster has not recovered from, the next gets a new cluster.
    pub fn execute(&self, schedule: &Schedule) -> Result<Report> {
        fs::create_dir_all(&self.folder).context("create the report's folder")?;
        let (mut report, mut kept, began) = (
            Report::new(self.layout, self.settings),
            None,
            Instant::now(),
        );
        let mut usage = usage::Usage::default();
        let mut known_panics = panics_in(&self.folder)?;
        for round in &schedule.0 {
            if self.soak.is_some_and(|duration| began.elapsed() > duration) {
                break;
            }
            let mut experiment = kept.take().map_or_else(|| Experiment::start(self), Ok)?;
            let history = experiment.run(round);
            experiment.save_logs(&self.folder)?;
            let (mut history, panics) = (history?, panics_in(&self.folder)?);
            history.panics = panics.difference(&known_panics).cloned().collect();
            known_panics = panics;
            print!("{}", report.add(round, &history));
            if self.soak.is_some() {
                usage.sample(experiment.site());
                report.usage = usage.trends();
            }
            fs::write(self.folder.join("report.html"), report.html())
                .context("write the report")?;
            kept = history.unhealed.is_none().then_some(experiment);
        }
        Ok(report)
    }
}

/// The lines of the saved logs that tell of a panic. Each has its time.
fn panics_in(folder: &Path) -> Result<BTreeSet<String>> {
    let mut grep = Command::new("grep");
    grep.args(["-rha", "--include=*.log", "panicked at"]);
    let found = grep.arg(folder).output().context("start grep")?;
    // It ends with 1 if no line matches.
    ensure!(
        matches!(found.status.code(), Some(0 | 1)),
        "cannot search the logs in {}",
        folder.display()
    );
    let text = String::from_utf8_lossy(&found.stdout);
    Ok(text.lines().map(Into::into).collect())
}
