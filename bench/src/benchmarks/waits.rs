//! `cargo xtask bench waits`: what an owner waits for on Kubernetes, with 30 phones and with 10,000.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Result, ensure};
use clap::Args;
use pbx_tests::measure::median;
use pbx_tests::scenario::waits::SizedOffice;
use pbx_tests::test_cluster::ready;

use super::output::Output;

const GET: &str = "`kubectl get pbx`";
const EDIT: &str = "an edit of the dialplan → its effect";
const PLAIN: &str = "a plain Asterisk's start and `dialplan reload`";
/// [`EDIT`] may take so many times as long as [`PLAIN`].
const EDIT_LIMIT: f64 = 1.3;
/// So many edits are timed in each run.
const EDITS: usize = 3;
/// A verb that only reads may take so many times as long as [`GET`].
const READING_LIMIT: f64 = 2.0;
const READING: [&str; 12] = [
    "status",
    "history",
    "why",
    "logs",
    "check",
    "versions",
    "records queue_log",
    "trash",
    "set-aside",
    "console core show uptime",
    "switchover --dry-run",
    "completion bash",
];
/// In an order in which each can follow the other. `FILE` stands for a new file, and `STANDBY` for a pod.
const ACTING: [&str; 10] = [
    "pause",
    "resume",
    "fence STANDBY",
    "unfence STANDBY",
    "backup FILE",
    "restore FILE",
    "report FILE.report",
    "switchover",
    "drill",
    "rotate-key",
];
/// So many calls of a verb that only reads are timed in each run.
const READS: usize = 3;

/// Command-line options.
#[derive(Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    output: Output,
    /// The sizes of the offices
    #[arg(long, value_delimiter = ',', default_value = "30,10000")]
    phones: Vec<usize>,
    /// New offices of each size
    #[arg(long, default_value_t = 3)]
    runs: usize,
}

/// By the row's text, in the order of their first values: the seconds for each size.
#[derive(Default)]
struct Rows(Vec<(String, BTreeMap<usize, Vec<f64>>)>);

impl Rows {
    fn add(&mut self, what: &str, phones: usize, time: Duration) {
        eprintln!("    {phones} phones, {what}: {time:.2?}");
        if !self.0.iter().any(|(known, _)| known == what) {
            self.0.push((what.into(), BTreeMap::new()));
        }
        for (_, sizes) in self.0.iter_mut().filter(|(known, _)| known == what) {
            sizes.entry(phones).or_default().push(time.as_secs_f64());
        }
    }

    fn median(&self, what: &str, phones: usize) -> f64 {
        let row = self.0.iter().find(|(known, _)| known == what);
        let values = row.and_then(|(_, sizes)| median(sizes.get(&phones)?).ok());
        values.unwrap_or(f64::NAN)
    }
}

/// Measures, prints the table, and fails when an edit or a verb that only reads is too slow.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let (cluster, mut rows) = (ready()?, Rows::default());
    for &phones in (0..arguments.runs).flat_map(|_| &arguments.phones) {
        let (mut office, first_call) = SizedOffice::apply(&cluster, phones)?;
        rows.add(
            "`kubectl apply` → the first answered call",
            phones,
            first_call,
        );
        for _ in 0..EDITS {
            rows.add(EDIT, phones, office.edit()?);
            rows.add(PLAIN, phones, office.plain_start_and_reload()?);
        }
        rows.add("a rollout", phones, office.rollout()?);
        for verb in READING.iter().flat_map(|it| [it; READS]) {
            rows.add(GET, phones, office.get()?);
            let words: Vec<_> = verb.split(' ').collect();
            rows.add(&format!("`{verb}`"), phones, office.verb(&words)?);
        }
        let (folder, standby) = (tempfile::tempdir()?, cluster.standbys()?.remove(0));
        let file = folder.path().join("office.tar.gz");
        for verb in ACTING {
            let text = verb
                .replace("FILE", &file.to_string_lossy())
                .replace("STANDBY", &standby);
            let words: Vec<_> = text.split(' ').collect();
            rows.add(&format!("`{}`", words[0]), phones, office.verb(&words)?);
            if !["pause", "fence"].contains(&words[0]) {
                cluster.wait_healthy()?;
            }
        }
        office.remove()?;
    }
    let (table, slow) = table_of(&rows, &arguments.phones);
    arguments.output.write("waits", &table, &rows.0)?;
    ensure!(slow.is_empty(), "too slow: {}", slow.join(", "));
    Ok(())
}

/// Also returns the rows that miss their goal.
fn table_of(rows: &Rows, sizes: &[usize]) -> (String, Vec<String>) {
    let heads = sizes
        .iter()
        .map(|it| format!("{it} phones, s | × `kubectl get`"));
    let mut lines = vec![
        format!("| median | {} |", heads.collect::<Vec<_>>().join(" | ")),
        "|---".repeat(1 + 2 * sizes.len()) + "|",
    ];
    let mut slow = Vec::new();
    for (what, _) in &rows.0 {
        let is_reading = READING.contains(&what.trim_matches('`'));
        let cells = sizes.iter().map(|&phones| {
            let time = rows.median(what, phones);
            let ratio = time / rows.median(GET, phones);
            if what == EDIT && time > EDIT_LIMIT * rows.median(PLAIN, phones) {
                slow.push(format!("an edit with {phones} phones"));
            }
            if !is_reading {
                return format!("{time:.2} | ");
            }
            slow.extend((ratio > READING_LIMIT).then(|| format!("{what} with {phones} phones")));
            format!("{time:.2} | {ratio:.1}")
        });
        lines.push(format!(
            "| {what} | {} |",
            cells.collect::<Vec<_>>().join(" | ")
        ));
    }
    (lines.join("\n") + "\n", slow)
}
