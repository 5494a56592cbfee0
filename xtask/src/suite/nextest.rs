//! Installs cargo-nextest, compiles the tests once, and runs selections of them. `.config/nextest.toml` has the groups and timeouts.

use std::fs::{self, File};
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use pbx_tests::clock::Moment;
use pbx_tests::progress::{Step, output_of};
use pbx_tests::tools::{cargo, rust_program};

use super::WORKSPACE;
use super::tally::Tally;
use super::times::Times;

/// Fixed, since its output is read.
const VERSION: &str = "0.9.132";
const BINARIES: &str = "binaries.json";
const METADATA: &str = "metadata.json";
/// How the statuses of a test that has ended begin.
const PASSES: [&str; 2] = ["PASS", "LEAK"];
const FAILURES: [&str; 6] = ["FAIL", "TIMEOUT", "SIG", "ABORT", "LEAK-FAIL", "XFAIL"];

/// The compiled tests.
pub(super) struct Nextest {
    program: PathBuf,
    logs: PathBuf,
}

/// Tests that are run together.
pub(super) struct Selection {
    /// For the output and the name of the log.
    pub(super) name: &'static str,
    /// A filterset of nextest.
    pub(super) filter: String,
    /// Whether these are tests that a plain `cargo test` ignores.
    pub(super) is_ignored: bool,
    /// How many run at a time.
    pub(super) threads: usize,
    /// Whether tests that pass are printed as well as logged.
    pub(super) prints_passes: bool,
}

impl Nextest {
    /// Compiles all tests. Later edits do not reach them: cargo is not called again.
    pub(super) fn compile(logs: &Path) -> Result<Self> {
        let program = rust_program("cargo-nextest", VERSION)?;
        let step = Step::begin("Tests: compiling", "seconds to 8 minutes");
        let build = ["test", "--no-run"];
        step.run(cargo().args(build).args(WORKSPACE), &logs.join("build.log"))?;
        let mut list = like_cargo(&program);
        list.args(["list", "--list-type=binaries-only", "--message-format=json"]);
        fs::write(logs.join(BINARIES), output_of(list.args(WORKSPACE))?)?;
        let metadata = ["metadata", "--format-version=1", "--all-features"];
        let platform = "--filter-platform=x86_64-unknown-linux-gnu";
        let metadata = output_of(cargo().args(metadata).arg(platform))?;
        fs::write(logs.join(METADATA), metadata)?;
        step.done();
        let logs = logs.to_owned();
        Ok(Self { program, logs })
    }

    /// How many tests are selected.
    pub(super) fn count(&self, selection: &Selection) -> Result<usize> {
        let mut list = self.command("list", selection);
        let names = output_of(list.arg("--message-format=oneline"))?;
        Ok(names.lines().count())
    }

    /// Runs the tests with these variables set, as a stage of their own, and counts each. The log has the time of each test.
    pub(super) fn run(
        &self,
        selection: &Selection,
        variables: &[(&str, &Path)],
        tally: &mut Tally,
        times: &mut Times,
    ) -> Result<()> {
        eprintln!("==> Tests: {}", selection.name);
        let path = self.logs.join(format!("{}.log", selection.name));
        let mut log = File::create(&path).with_context(|| format!("create {}", path.display()))?;
        let mut child = self
            .command("run", selection)
            .args(["--no-tests=pass", "--show-progress=none"])
            .arg(format!("--test-threads={}", selection.threads))
            .envs(variables.iter().copied())
            // The error chain is more useful to a reader than a backtrace through the harness.
            .env("RUST_BACKTRACE", "0")
            .stdin(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .context("start cargo-nextest")?;
        let mut text = String::new();
        let output = BufReader::new(child.stderr.take().expect("stderr is piped"));
        for line in output.split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line) + "\n";
            log.write_all(line.as_bytes()).context("write the log")?;
            if selection.prints_passes || !line.trim_start().starts_with("PASS [") {
                eprint!("{line}");
            }
            text.push_str(&line);
        }
        let status = child.wait().context("wait for cargo-nextest")?;
        times.end_stage(&format!("tests: {}", selection.name), Moment::now());
        for (name, seconds) in times_in(&text) {
            times.add_test(name, seconds);
        }
        let (passed, failed) = results_in(&text).context("cargo-nextest printed no summary")?;
        tally.passed += passed;
        let is_explained = status.success() || !failed.is_empty();
        tally.failed.extend(failed);
        ensure!(is_explained, "cargo-nextest ended with {status}");
        Ok(())
    }

    fn command(&self, verb: &str, selection: &Selection) -> Command {
        let mut command = like_cargo(&self.program);
        command.args([verb, "--color=never", "--filterset", &selection.filter]);
        for (option, file) in [
            ("--binaries-metadata", BINARIES),
            ("--cargo-metadata", METADATA),
        ] {
            command.arg(option).arg(self.logs.join(file));
        }
        if selection.is_ignored {
            command.arg("--run-ignored=only");
        }
        command
    }
}

/// `cargo nextest` in the folder and environment of [`cargo`], so that both compile alike.
fn like_cargo(program: &Path) -> Command {
    let (mut command, cargo) = (Command::new(program), cargo());
    for (name, _) in cargo.get_envs().filter(|(_, value)| value.is_none()) {
        command.env_remove(name);
    }
    command.current_dir(pbx_tests::test_cluster::repository());
    command.arg("nextest");
    command
}

/// How many tests passed, and the names of the others, which follow the summary.
fn results_in(log: &str) -> Option<(usize, Vec<String>)> {
    let (_, end) = log.rsplit_once("\n     Summary [")?;
    let (_, counts) = end.lines().next()?.split_once(" run: ")?;
    let passed = counts.split(' ').next()?.parse().ok()?;
    let failed = end
        .lines()
        .skip(1)
        .filter_map(|line| result_of(line, &FAILURES));
    Some((passed, failed.map(|(name, _)| name.to_owned()).collect()))
}

/// The name and the seconds of each test.
fn times_in(log: &str) -> impl Iterator<Item = (&str, f64)> {
    let lines = log
        .lines()
        .take_while(|line| !line.starts_with("     Summary ["));
    lines.filter_map(|line| result_of(line, &PASSES).or_else(|| result_of(line, &FAILURES)))
}

/// The name and the seconds of a test, if the line gives it one of these statuses.
fn result_of<'a>(line: &'a str, statuses: &[&str]) -> Option<(&'a str, f64)> {
    let (status, rest) = line.split_once(" [")?;
    // Statuses are aligned to the right of twelve columns; the tests' own output is indented by four.
    let is_status = |word: &&str| status.trim_start().starts_with(word);
    if status.len() != 12 || !statuses.iter().any(is_status) {
        return None;
    }
    let (seconds, name) = rest.split_once("s] ")?;
    // The test's number in the run may come first, as in `( 7/169)`.
    let numbered = name
        .strip_prefix('(')
        .and_then(|name| name.split_once(") "));
    let name = numbered.map_or(name, |(_, name)| name);
    Some((name, seconds.trim().parse().ok()?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failures_and_timeouts_are_counted_once() {
        let log = [
            "        FAIL [   0.010s] a x::one",
            "     Summary [ 360.100s] 4 tests run: 2 passed (1 slow), 1 failed, 1 timed out, 7 skipped",
            "        FAIL [   0.010s] a x::one",
            "  stdout ───",
            "    FAIL [its own words] b",
            "     TIMEOUT [ 360.002s] a x::two",
        ];
        let failed = ["a x::one", "a x::two"].map(String::from).to_vec();
        assert_eq!(results_in(&log.join("\n")), Some((2, failed)));
        assert_eq!(results_in("error: no such binary"), None);
    }

    #[test]
    fn each_test_has_one_time() {
        let log = [
            "        SLOW [>120.000s] (─────) a x::two",
            "        FAIL [   0.500s] ( 1/12) a x::one",
            "        PASS [ 130.250s] ( 2/12) a x::two",
            "     Summary [ 360.100s] 2 tests run: 1 passed (1 slow), 1 failed",
            "        FAIL [   0.500s] ( 1/12) a x::one",
        ];
        let log = log.join("\n");
        let times: Vec<_> = times_in(&log).collect();
        assert_eq!(times, [("a x::one", 0.5), ("a x::two", 130.25)]);
    }
}
