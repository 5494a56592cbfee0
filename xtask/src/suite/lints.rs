//! The checks that run no test.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pbx_tests::progress::output_of;
use pbx_tests::test_cluster::{chart, repository};
use pbx_tests::tools::{cached, cargo, helm};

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
    tally.check("Web page: tsc and ESLint", "5 s", check_page);
    let strict = ["--all-targets", "--", "--deny", "warnings"];
    let clippy = [&["clippy"], &WORKSPACE[..], &strict].concat();
    run_cargo("Clippy", "seconds to 5 minutes", &clippy, logs, tally);
}

fn check_page() -> Result<()> {
    let folder = cached("typescript-5.9-eslint-9", |scratch| {
        let mut npm = Command::new("npm");
        npm.args(["install", "--silent", "--prefix"]).arg(scratch);
        output_of(npm.args(["typescript@5.9", "eslint@9", "@eslint/js@9"]))?;
        Ok(scratch.to_owned())
    });
    let packages = folder.context("install tsc and ESLint: this needs Node.js and npm")?;
    let packages = packages.join("node_modules");
    for program in ["tsc", "eslint"] {
        let mut check = Command::new(packages.join(".bin").join(program));
        check.current_dir(repository().join("sidecar/src/listeners/http/page"));
        let output = check.env("NODE_PATH", &packages).output();
        let output = output.with_context(|| format!("run {program}"))?;
        // Both print their findings on stdout.
        let printed = [output.stdout, output.stderr].concat();
        let printed = String::from_utf8_lossy(&printed);
        ensure!(output.status.success(), "{program}:\n{printed}");
    }
    Ok(())
}

fn check_chart() -> Result<()> {
    let (helm, chart) = (helm()?, chart()?);
    output_of(Command::new(&helm).args(["lint", "--strict", &chart])).context("helm lint")?;
    output_of(Command::new(&helm).args(["template", "pbx-ha", &chart])).context("helm template")?;
    Ok(())
}
