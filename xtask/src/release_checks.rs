//! `cargo xtask check-release`: all runs that a release needs, each once for a commit. contributing/releasing.md says what follows from a failure.

use std::fs::{self, File};
use std::path::Path;
use std::process::{Command, ExitCode};
use std::time::{Instant, SystemTime, UNIX_EPOCH};

use anyhow::{Context, Result, ensure};
use clap::{Args, ValueEnum};
use pbx_tests::progress::output_of;
use pbx_tests::test_cluster::repository;
use pbx_tests::tools::cargo;

use crate::suite;

/// Each line has a commit, a run's name, `passed` or `failed`, the seconds and the command, separated by tabs. It has the newest result of each run, and is
/// committed, so that the runs can be shared among machines.
const RESULTS: &str = "contributing/release-checks.tsv";
/// Git's pathspecs for all that a result depends on. A known fault can be written into the manual without a new run.
const CODE: [&str; 4] = ["--", ".", ":!*.md", ":!contributing/release-checks.tsv"];
/// More would reach the time limit of one test.
const SEEDS_PER_RUN: u64 = 20;
const GENERATED_SEEDS: u64 = 200;

/// Which runs to make.
#[derive(Args)]
pub(crate) struct Arguments {
    /// Only these parts; without any, all that have no result for this commit yet
    #[arg(value_enum)]
    parts: Vec<Part>,
    /// Only the runs of those whose names end with one of these, such as a topic
    #[arg(long, value_delimiter = ',')]
    runs: Vec<String>,
    /// Run nothing, and only show the results of this commit
    #[arg(long)]
    show: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Part {
    /// The stages of `test --all` besides hosts and kubernetes
    Tests,
    /// `test --all` on hosts, topic by topic
    Hosts,
    /// `test --all` on Kubernetes, topic by topic
    Kubernetes,
    Model,
    Simulate,
    /// 100 troubles
    ChaosServers,
    /// 40 troubles
    ChaosKubernetes,
    /// 200 generated call flows
    Flows,
    /// 200 generated ARI programs
    Programs,
    /// From the last release, under calls
    Upgrade,
}

/// One command of `cargo xtask`.
struct Run {
    part: Part,
    name: String,
    arguments: String,
    /// For `PBX_SEED`. The other commands draw their seeds themselves, and print them.
    seeds: Option<String>,
}

impl Part {
    fn runs(self, first_seed: u64) -> Vec<Run> {
        let value = self.to_possible_value().expect("no part is hidden");
        let part = value.get_name();
        let run = |name: String, arguments: &str| Run {
            part: self,
            name,
            arguments: arguments.into(),
            seeds: None,
        };
        let one = |arguments| vec![run(part.into(), arguments)];
        let batches = |filter: &str| {
            let arguments = format!("test --all --only hosts --filter {filter}");
            let batch = |number| {
                let first = first_seed + number * SEEDS_PER_RUN;
                Run {
                    seeds: Some(format!("{first}-{}", first + SEEDS_PER_RUN - 1)),
                    ..run(format!("{part}-{}", number + 1), &arguments)
                }
            };
            (0..GENERATED_SEEDS / SEEDS_PER_RUN).map(batch).collect()
        };
        match self {
            Self::Tests => ["lints,unit", "plugin", "dockerfiles", "fuzz"]
                .map(|stages| {
                    run(
                        stages.replace(',', "-"),
                        &format!("test --all --only {stages}"),
                    )
                })
                .into(),
            Self::Hosts | Self::Kubernetes => suite::topics_on(part)
                .map(|topic| {
                    run(
                        format!("{part}-{topic}"),
                        &format!("test {topic} --all --only {part}"),
                    )
                })
                .collect(),
            Self::Model => one("model --states 2000000"),
            Self::Simulate => one("simulate --seeds 200000"),
            Self::ChaosServers => one("chaos --on servers --troubles 100"),
            Self::ChaosKubernetes => one("chaos --on kubernetes --troubles 40"),
            Self::Flows => batches("ten_generated_flows"),
            Self::Programs => batches("generated_programs"),
            Self::Upgrade => one("test --all --only hosts,kubernetes --filter release_0_6"),
        }
    }
}

impl Run {
    /// Returns its line of the results.
    fn execute(&self, commit: &str) -> Result<String> {
        let variable = self
            .seeds
            .as_ref()
            .map(|seeds| format!("PBX_SEED={seeds} "));
        let text = format!(
            "{}cargo xtask {}",
            variable.unwrap_or_default(),
            self.arguments
        );
        eprintln!("==> {}: {text}", self.name);
        let (mut command, began) = (cargo(), Instant::now());
        command.arg("xtask").args(self.arguments.split(' '));
        command.env_remove("PBX_SEED");
        command.envs(self.seeds.as_ref().map(|seeds| ("PBX_SEED", seeds)));
        let status = command.status().context("start cargo")?;
        ensure!(
            status.code().is_some(),
            "{} was interrupted, and has no result",
            self.name
        );
        ensure!(
            clean_commit()? == commit,
            "the commit has changed during {}, so its result does not count",
            self.name
        );
        let outcome = if status.success() { "passed" } else { "failed" };
        Ok(format!(
            "{commit}\t{}\t{outcome}\t{}\t{text}\n",
            self.name,
            began.elapsed().as_secs()
        ))
    }
}

/// Succeeds only if every run of every part has passed for this commit.
pub(crate) fn run(arguments: &Arguments) -> Result<ExitCode> {
    let (commit, path) = (clean_commit()?, repository().join(RESULTS));
    let first_seed = SystemTime::now().duration_since(UNIX_EPOCH)?.as_secs() * GENERATED_SEEDS;
    let parts = Part::value_variants().iter();
    let runs: Vec<_> = parts.flat_map(|part| part.runs(first_seed)).collect();
    // Another part may be running beside this one.
    let results = || fs::read_to_string(&path).unwrap_or_default();
    let is_wanted = |run: &&Run| {
        let Arguments { parts, runs, show } = arguments;
        !show
            && (parts.is_empty() || parts.contains(&run.part))
            && (runs.is_empty() || runs.iter().any(|end| run.name.ends_with(end)))
    };
    for run in runs.iter().filter(is_wanted) {
        if result_of(&results(), &commit, &run.name).is_none() {
            let line = run.execute(&commit)?;
            record(&path, &line).with_context(|| format!("write {}", path.display()))?;
        }
    }
    println!("The results of {commit}, from {RESULTS}:");
    let (results, mut has_passed) = (results(), true);
    for run in &runs {
        let result = result_of(&results, &commit, &run.name);
        println!("{:<26}{}", run.name, result.unwrap_or("not run"));
        has_passed &= result.is_some_and(|it| it.starts_with("passed"));
    }
    Ok(if has_passed {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    })
}

/// A line's fields after the run's name.
fn result_of<'a>(results: &'a str, commit: &str, name: &str) -> Option<&'a str> {
    let start = format!("{commit}\t{name}\t");
    results.lines().find_map(|line| line.strip_prefix(&start))
}

/// The last commit that has changed the code.
fn clean_commit() -> Result<String> {
    let git = |arguments: &[&str]| {
        output_of(
            Command::new("git")
                .args(arguments)
                .args(CODE)
                .current_dir(repository()),
        )
    };
    let changes = git(&["status", "--porcelain"])?;
    ensure!(
        changes.is_empty(),
        "a result belongs to a commit, so commit these changes first:\n{changes}"
    );
    Ok(git(&["log", "-1", "--abbrev=8", "--format=%h"])?
        .trim()
        .to_owned())
}

fn record(path: &Path, line: &str) -> std::io::Result<()> {
    let file = File::options().create(true).append(true).open(path)?;
    file.lock()?;
    fs::write(path, with_result(&fs::read_to_string(path)?, line))
}

/// `line` replaces the result of the same run.
fn with_result(results: &str, line: &str) -> String {
    let name = line.split('\t').nth(1);
    let lines = results.split_inclusive('\n');
    let others = lines.filter(|it| it.split('\t').nth(1) != name);
    others.chain([line]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_result_counts_for_its_commit_and_replaces_that_of_the_same_run() {
        let old = "old\tflows-1\tpassed\nold\tflows-10\tpassed\n";
        let results = with_result(old, "new\tflows-1\tfailed\n");
        assert_eq!(results, "old\tflows-10\tpassed\nnew\tflows-1\tfailed\n");
        assert_eq!(result_of(&results, "new", "flows-1"), Some("failed"));
        assert_eq!(result_of(&results, "new", "flows-10"), None);
    }

    #[test]
    fn a_topic_is_run_on_each_platform_on_which_it_has_tests() {
        let has = |part: Part, name: &str| part.runs(0).iter().any(|it| it.name == name);
        assert!(has(Part::Hosts, "hosts-health") && has(Part::Kubernetes, "kubernetes-calls"));
        assert!(!has(Part::Kubernetes, "kubernetes-health"));
    }

    #[test]
    fn generated_flows_get_each_seed_once() {
        let seeds: Vec<_> = Part::Flows
            .runs(1000)
            .into_iter()
            .filter_map(|it| it.seeds)
            .collect();
        assert_eq!(
            [&seeds[0], &seeds[1], &seeds[9]],
            ["1000-1019", "1020-1039", "1180-1199"]
        );
        assert_eq!(seeds.len(), 10);
    }
}
