//! `cargo xtask bench faults`: injects each documented fault into real components while phones send requests. A fault that is not survived is reported as
//! failing, and the run continues to its end.

mod cluster;
mod hosts;
mod measure;
mod plan;
mod table;

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;
use std::time::{Duration, Instant};

use self::measure::{FaultOutcome, on_cluster, on_hosts};
use anyhow::{Context, Result, anyhow, ensure};
use clap::{Args, ValueEnum};
use pbx_tests::bare_hosts::BareHosts;
use pbx_tests::programs;
use pbx_tests::test_cluster::{TestCluster, ready};

use self::plan::{Fault, Steps};
use self::table::{Row, markdown};
use super::output::Output;

/// Name of the hosts' network namespaces.
const HOSTS_NAME: &str = "faults";
/// Cluster sizes on Kubernetes. Two comes first, as the installed size.
const CLUSTER_NODES: [usize; 2] = [2, 3];

/// Command-line options.
#[derive(Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    output: Output,
    /// This fault only, by its name; may be repeated, and a wrong name is answered with all of them
    #[arg(long)]
    only: Vec<String>,
    /// Only what is done there; without it all
    #[arg(long, value_enum)]
    at: Option<Environment>,
    /// Runs of each fault, one in each turn of all: the limit hits all alike
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Begin no run after this many minutes
    #[arg(long, default_value_t = 75)]
    limit: u64,
    /// Keep from this file, written by an earlier run of the same code, the rows that are not measured now; may be repeated
    #[arg(long)]
    with: Vec<PathBuf>,
}

/// Where faults are injected.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Environment {
    /// To bare hosts with a floating address
    Hosts,
    /// To pods on the local Kubernetes
    Cluster,
}

/// The state of one benchmark invocation.
struct BenchmarkRun {
    rows: Vec<Row>,
    end: Instant,
}

/// Measures, prints the table, and fails when a goal is missed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let mut faults = chosen(&arguments.only)?;
    faults.retain(|fault| {
        arguments
            .at
            .is_none_or(|place| place == environment_of(fault))
    });
    let earlier = earlier(&arguments.with)?;
    // Build time does not count against the limit.
    programs::folder()?;
    let mut course = BenchmarkRun {
        rows: Vec::new(),
        end: Instant::now() + Duration::from_secs(arguments.limit * 60),
    };
    for _ in 0..arguments.runs {
        course.take_turn(&faults);
    }
    report(arguments, &merge_with_earlier(course.rows, earlier))
}

/// All rows, in the order of the table.
fn all() -> impl Iterator<Item = &'static Fault> {
    hosts::FAULTS.iter().chain(&cluster::FAULTS)
}

fn environment_of(fault: &Fault) -> Environment {
    match fault.steps {
        Steps::Hosts(_) => Environment::Hosts,
        Steps::Cluster(_) => Environment::Cluster,
    }
}

fn chosen(only: &[String]) -> Result<Vec<&'static Fault>> {
    for wanted in only {
        let names: BTreeSet<&str> = all().map(|fault| fault.name).collect();
        ensure!(
            names.contains(wanted.as_str()),
            "there is no {wanted}: choose of {}",
            names.into_iter().collect::<Vec<_>>().join(", ")
        );
    }
    let is_chosen = |fault: &&Fault| only.is_empty() || only.iter().any(|one| one == fault.name);
    Ok(all().filter(is_chosen).collect())
}

fn earlier(files: &[PathBuf]) -> Result<Vec<Row>> {
    let read = |path: &PathBuf| -> Result<Vec<Row>> {
        let context = || format!("read the rows of {}", path.display());
        let text = fs::read_to_string(path).with_context(context)?;
        serde_json::from_str(&text).with_context(context)
    };
    let rows: Result<Vec<Vec<Row>>> = files.iter().map(read).collect();
    Ok(rows?.concat())
}

/// Merges rows, preferring new measurements. Sorted by fault, with each fault's places together.
fn merge_with_earlier(now: Vec<Row>, earlier: Vec<Row>) -> Vec<Row> {
    let mut rows = now;
    for row in earlier {
        if !rows.iter().any(|known| known.is_of(&row)) {
            rows.push(row);
        }
    }
    let place = |row: &Row| all().position(|fault| fault.name == row.fault);
    rows.sort_by_key(|row| (place(row), row.place.clone()));
    rows
}

fn report(arguments: &Arguments, rows: &[Row]) -> Result<()> {
    arguments.output.write("faults", &markdown(rows), rows)?;
    let missed = rows.iter().filter(|row| !row.missed.is_empty());
    let missed: Vec<String> = missed
        .map(|row| format!("{} ({})", row.fault, row.place))
        .collect();
    ensure!(missed.is_empty(), "goals missed: {}", missed.join(", "));
    Ok(())
}

impl BenchmarkRun {
    /// Every fault once: first on hosts, then on Kubernetes, so that neither disturbs the other.
    fn take_turn(&mut self, faults: &[&Fault]) {
        self.take_turn_on_hosts(faults);
        let on_cluster: Vec<_> = faults
            .iter()
            .filter_map(|fault| match &fault.steps {
                Steps::Cluster(steps) => Some((*fault, steps)),
                Steps::Hosts(_) => None,
            })
            .collect();
        if on_cluster.is_empty() || self.is_over() {
            return;
        }
        match ready() {
            Ok(office) => self.take_turn_on_cluster(&office, &on_cluster),
            Err(error) => {
                for (fault, _) in on_cluster {
                    self.record(fault, "Kubernetes", Err(anyhow!("{error:#}")));
                }
            }
        }
    }

    fn take_turn_on_cluster(
        &mut self,
        office: &TestCluster,
        faults: &[(&Fault, &on_cluster::Steps)],
    ) {
        for nodes in CLUSTER_NODES {
            for (fault, steps) in faults {
                if self.is_over() {
                    return;
                }
                let result = on_cluster::run_fault(office, nodes, steps);
                self.record(fault, &format!("{nodes} pods"), result);
            }
        }
    }

    fn take_turn_on_hosts(&mut self, faults: &[&Fault]) {
        let mut shared = None;
        for fault in faults {
            let Steps::Hosts(steps) = &fault.steps else {
                continue;
            };
            if self.is_over() {
                break;
            }
            if steps.prepare.is_some() {
                shared = None;
            }
            let result = Self::on_some_hosts(&mut shared, steps);
            // Hosts are not reused after a failed run or a custom setup.
            if result.is_err() || steps.prepare.is_some() {
                shared = None;
            }
            self.record(fault, "3 hosts", result);
        }
    }

    fn on_some_hosts(
        shared: &mut Option<BareHosts>,
        steps: &on_hosts::Steps,
    ) -> Result<FaultOutcome> {
        let hosts = match shared {
            Some(hosts) => hosts,
            None => shared.insert(on_hosts::start(HOSTS_NAME, steps.prepare)?),
        };
        on_hosts::run_fault(hosts, steps)
    }

    fn is_over(&self) -> bool {
        Instant::now() > self.end
    }

    fn record(&mut self, fault: &Fault, place: &str, result: Result<FaultOutcome>) {
        let fresh = Row::new(fault, place);
        let at = self.rows.iter().position(|row| row.is_of(&fresh));
        let at = at.unwrap_or_else(|| {
            self.rows.push(fresh);
            self.rows.len() - 1
        });
        match result {
            Ok(seen) => {
                eprintln!("{} ({place}): {seen:?}", fault.name);
                self.rows[at].record(seen, &fault.goal);
            }
            Err(error) => {
                eprintln!("{} ({place}): FAILED: {error:#}", fault.name);
                self.rows[at].record_failure(&format!("{error:#}"));
            }
        }
    }
}
