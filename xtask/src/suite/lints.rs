//! The checks that run no test.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use pbx_tests::progress::output_of;
use pbx_tests::test_cluster::chart;
use pbx_tests::tools::{cargo, helm};

use super::tally::Tally;
use super::{WORKSPACE, run_cargo};
use crate::{generate, licences, tidy};

pub(super) fn run(logs: &Path, tally: &mut Tally) {
    tally.check("Format", "2 s", || {
        output_of(cargo().args(["fmt", "--all", "--check"])).map(drop)
    });
    tally.check("Tidy: files, left-overs, purity", "1 s", tidy::check);
    tally.check("Licences, bans, sources", "2 s", licences::check);
    tally.check("Generated files are fresh", "1 s", || generate::run(true));
    tally.check("Helm: lint and template", "1 s", check_chart);
    super::scripts::lint(tally);
    let strict = ["--all-targets", "--", "--deny", "warnings"];
    let clippy = [&["clippy"], &WORKSPACE[..], &strict].concat();
    run_cargo("Clippy", "seconds to 5 minutes", &clippy, logs, tally);
}

fn check_chart() -> Result<()> {
    let (helm, chart) = (helm()?, chart()?);
    output_of(Command::new(&helm).args(["lint", "--strict", &chart])).context("helm lint")?;
    output_of(Command::new(&helm).args(["template", "pbx-ha", &chart])).context("helm template")?;
    Ok(())
}
