//! Where a benchmark's figures go: the terminal, a JSON file, and a page in bench/results.

use std::path::PathBuf;

use anyhow::Result;
use clap::Args;
use pbx_tests::measure::{Figure, markdown_table};
use pbx_tests::results::{ensure_met, write_json, write_table};
use serde::Serialize;

/// The options that all benchmarks share.
#[derive(Args)]
pub(super) struct Output {
    /// Write the figures to this file as JSON
    #[arg(long)]
    json: Option<PathBuf>,
    /// Write the table into the benchmark's page in bench/results, between its markers
    #[arg(long, alias = "readme")]
    docs: bool,
}

impl Output {
    /// Writes `figures` as the usual table, and fails when a goal is missed.
    pub(super) fn publish(&self, section: &str, figures: &[Figure]) -> Result<()> {
        self.write(section, &markdown_table(figures), figures)?;
        ensure_met(figures)
    }

    /// Prints `table`, and saves it and its `rows` where the options say.
    pub(super) fn write(&self, section: &str, table: &str, rows: &[impl Serialize]) -> Result<()> {
        println!("{table}");
        write_json(self.json.as_deref(), rows)?;
        if self.docs {
            let [begin, end] =
                ["begin", "end"].map(|side| format!("<!-- bench:{section}:{side} -->"));
            let page = format!("bench/results/{section}.md");
            write_table(&page, (&begin, &end), table)?;
        }
        Ok(())
    }
}
