//! Runs, times and counts the steps of `cargo xtask ci` and `cargo xtask test`. A failed step is explained and does not stop the
//! others. Ends with a summary line like a test runner's.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, ExitCode};

use anyhow::{Context, Result};
use pbx_tests::asterisk_chroot;
use pbx_tests::config_reader::ROOTFS_VARIABLE;
use pbx_tests::office::{chart, ready, repository};
use pbx_tests::progress::{Step, output_of, tail};
use pbx_tests::tools::{cargo, helm};

use crate::{generate, licences, tidy};

/// How much of a failed step's log is shown.
const TAIL_LINES: usize = 25;
/// Only this many panics are printed in detail, since later ones often follow from the first.
const TOLD_PANICS: usize = 6;
/// Lines printed per panic, enough for the location, message, error chain and the harness's diagnostics.
const PANIC_LINES: usize = 40;
/// The approximate disk space needed for test binaries, images, Kubernetes and its containers. With less, whichever step runs last fails.
const WANTED_FREE_BYTES: u64 = 12 << 30;
/// This test waits for minutes on hosts of its own. It runs beside the first files, `admit_*`, which judge no times.
const IDLE_TEST: &str = "session_timers_go_on";

/// Running counts of passed and failed checks.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    passed: usize,
    failed: usize,
}

/// Everything that needs neither root nor a cluster.
pub(crate) fn without_cluster(tally: &mut Tally) {
    warn_of_little_space();
    tally.check("Format", "2 s", || {
        output_of(cargo().args(["fmt", "--all", "--check"])).map(drop)
    });
    tally.check(
        "Tidy: files, functions, left-overs, purity",
        "1 s",
        tidy::check,
    );
    tally.check("Licences, bans, sources", "2 s", licences::check);
    tally.check("Generated files are fresh", "1 s", || generate::run(true));
    tally.cargo(
        "Clippy",
        "1 to 5 minutes",
        &[
            "clippy",
            "--workspace",
            "--all-targets",
            "--features",
            "pbx-tests/e2e",
            "--",
            "--deny",
            "warnings",
        ],
    );
    tally.cargo(
        "Unit tests",
        "2 to 8 minutes",
        &["test", "--workspace", "--no-fail-fast"],
    );
    tally.check("Helm: lint and template", "5 s", || {
        chart_is_sound().map(drop)
    });
}

/// The end-to-end tests, and the one unit test that needs a real Asterisk.
pub(crate) fn on_cluster(tally: &mut Tally) {
    let all = ["hosts", "kubernetes"].map(str::to_owned);
    // Everything is compiled and installed first: no test shares the processors with a compiler.
    tally.cargo(
        "Compiling the end-to-end tests",
        "1 minute",
        &selection(&all, &["--no-run"]),
    );
    tally.check("A local Kubernetes with pbx-ha", "1 to 10 minutes", || {
        ready().map(drop)
    });
    let mut beside = Tally::default();
    std::thread::scope(|scope| {
        scope.spawn(|| {
            beside.cargo(
                "Session timers",
                "3 minutes",
                &selection(&all, &["--", IDLE_TEST]),
            );
        });
        // Run serially: many tests assert millisecond timings, and two at once drive two CPUs to a load of seven.
        tally.cargo(
            "End to end on Kubernetes and bare hosts",
            "40 minutes",
            &selection(
                &all,
                &[
                    "--no-fail-fast",
                    "--",
                    "--test-threads=1",
                    "--skip",
                    IDLE_TEST,
                ],
            ),
        );
    });
    tally.passed += beside.passed;
    tally.failed += beside.failed;
    tally.cargo(
        "Configuration files, as Asterisk reads them",
        "5 s",
        &[
            "test",
            "--workspace",
            "--bins",
            "--",
            "--ignored",
            "in_asterisk",
        ],
    );
}

/// Cargo's arguments for these files of end-to-end tests. With `--workspace` the dependencies are those that the unit tests compiled.
fn selection<'a>(files: &'a [String], more: &[&'a str]) -> Vec<&'a str> {
    let mut arguments = vec!["test", "--workspace", "--features", "pbx-tests/e2e"];
    arguments.extend(files.iter().flat_map(|file| ["--test", file]));
    arguments.extend(more);
    arguments
}

impl Tally {
    /// Prints the summary, which must be the last line of output.
    pub(crate) fn close(&self) -> ExitCode {
        println!("{} passed, {} failed", self.passed, self.failed);
        match self.failed {
            0 => ExitCode::SUCCESS,
            _ => ExitCode::FAILURE,
        }
    }

    /// One step that passes or fails as a whole.
    fn check(&mut self, title: &str, usually: &str, work: impl FnOnce() -> Result<()>) {
        let step = Step::begin(title, usually);
        match work() {
            Ok(()) => {
                step.done();
                self.passed += 1;
            }
            Err(error) => {
                drop(step);
                eprintln!("{title} failed: {error:#}");
                self.failed += 1;
            }
        }
    }

    /// One run of cargo; the tests that it runs are counted one by one, and a run without tests as one.
    fn cargo(&mut self, title: &str, usually: &str, arguments: &[&str]) {
        let log = log_of(title);
        fs::remove_file(&log).ok();
        let step = Step::begin(title, usually);
        // The error chain is more useful to a reader than a backtrace through the harness.
        let mut command = cargo();
        command.args(arguments).env("RUST_BACKTRACE", "0");
        if arguments.contains(&"--ignored") {
            command.envs(asterisk_chroot::rootfs().map(|root| (ROOTFS_VARIABLE, root)));
        }
        let result = step.run(&mut command, &log);
        let counted = counts_in(&fs::read_to_string(&log).unwrap_or_default());
        self.passed += counted.passed;
        self.failed += counted.failed;
        if result.is_ok() {
            step.done();
            self.passed += usize::from(counted == Self::default());
        } else {
            drop(step);
            // A failure before any test ran, such as a compile error, counts too.
            self.failed += usize::from(counted.failed == 0);
            explain(title, &log);
        }
    }
}

fn explain(title: &str, log: &std::path::Path) {
    let text = fs::read_to_string(log).unwrap_or_default();
    eprintln!("{title} failed; all of it is in {}", log.display());
    for line in text.lines().filter(|line| line.ends_with("... FAILED")) {
        eprintln!("  {line}");
    }
    for reason in panics_in(&text) {
        eprintln!("{reason}");
    }
    eprintln!("its end:\n{}", tail(log, TAIL_LINES));
    warn_of_little_space();
}

/// The location and message of the first panics in a log.
fn panics_in(log: &str) -> Vec<String> {
    let lines: Vec<&str> = log.lines().collect();
    let is_panic = |line: &&str| line.starts_with("thread '") && line.contains("panicked at");
    let starts = (0..lines.len()).filter(|at| is_panic(&lines[*at]));
    let reason = |at: usize| {
        let is_next = |line: &&str| line.starts_with("test ") || is_panic(line);
        let own = lines[at + 1..].iter().copied();
        let told = own.take_while(|line| !is_next(line)).take(PANIC_LINES);
        let told: Vec<&str> = std::iter::once(lines[at]).chain(told).collect();
        told.join("\n")
    };
    starts.take(TOLD_PANICS).map(reason).collect()
}

fn warn_of_little_space() {
    let folder = repository();
    let Ok(found) = rustix::fs::statvfs(&folder) else {
        return;
    };
    let free = found.f_bavail.saturating_mul(found.f_frsize);
    if free < WANTED_FREE_BYTES {
        eprintln!(
            "Only {} GiB are free in {}, and all tests need about {}: make room, or expect what comes last to fail.",
            free >> 30,
            folder.display(),
            WANTED_FREE_BYTES >> 30
        );
    }
}

/// Sums up the lines `test result: ok. 12 passed; 0 failed; ...`.
fn counts_in(log: &str) -> Tally {
    let mut tally = Tally::default();
    for line in log.lines().filter(|line| line.starts_with("test result: ")) {
        let mut counts = line.split(['.', ';']).filter_map(|part| {
            let (number, word) = part.trim().split_once(' ')?;
            Some((number.parse::<usize>().ok()?, word))
        });
        let mut of = |wanted: &str| {
            let found = counts.find(|(_, word)| *word == wanted);
            found.map_or(0, |(number, _)| number)
        };
        tally.passed += of("passed");
        tally.failed += of("failed");
    }
    tally
}

fn chart_is_sound() -> Result<String> {
    let (helm, chart) = (helm()?, chart()?);
    output_of(Command::new(&helm).args(["lint", "--strict", &chart])).context("helm lint")?;
    output_of(Command::new(&helm).args(["template", "pbx-ha", &chart])).context("helm template")
}

fn log_of(title: &str) -> PathBuf {
    let words = title.split(|letter: char| !letter.is_alphanumeric());
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    let name = words.join("-").to_lowercase();
    repository().join("target/test-logs").join(name + ".log")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn results_of_all_binaries_are_summed() {
        let log = "running 2 tests\n\
            test result: ok. 12 passed; 0 failed; 1 ignored; 0 measured; 0 filtered out; finished in 0.10s\n\
            test x ... FAILED\n\
            test result: FAILED. 3 passed; 2 failed; 0 ignored; 0 measured; 0 filtered out; finished in 0.10s\n";
        let expected = Tally {
            passed: 15,
            failed: 2,
        };
        assert_eq!(counts_in(log), expected);
        assert_eq!(counts_in("nothing"), Tally::default());
    }

    #[test]
    fn a_failure_is_told_with_its_reason() {
        let log = "test x ... FAILED\n\
            thread 'x' (12) panicked at tests/x.rs:10:25:\n\
            the system can be made: install the chart\n\nCaused by:\n    no space left\n\n\
            thread 'y' (13) panicked at tests/y.rs:1:1:\nlate";
        let told = panics_in(log);
        assert_eq!(told.len(), 2);
        assert!(told[0].starts_with("thread 'x'"), "{}", told[0]);
        assert!(told[0].contains("no space left"), "{}", told[0]);
        assert!(panics_in("all is well").is_empty());
    }

    #[test]
    fn failed_step_is_counted_and_the_next_one_runs() {
        let mut tally = Tally::default();
        tally.check("one that fails", "0 s", || {
            Err(anyhow::anyhow!("on purpose"))
        });
        tally.check("one that passes", "0 s", || Ok(()));
        assert_eq!((tally.passed, tally.failed), (1, 1));
    }
}
