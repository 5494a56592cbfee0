//! The checks that run no test.

use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use pbx_tests::images::target_folder;
use pbx_tests::progress::{Step, output_of};
use pbx_tests::test_cluster::{chart, repository};
use pbx_tests::tools::{
    cached, cargo, cargo_without_clippy, from_conda_forge, helm, is_clippy_the_compiler,
    is_installed,
};

use super::tally::Tally;
use super::{WORKSPACE, run_cargo};
use crate::{generate, tidy};

const PLUGIN_TARGETS: [&str; 2] = ["aarch64-apple-darwin", "x86_64-pc-windows-msvc"];

pub(super) fn run(tally: &mut Tally) {
    tally.check("Format", "2 s", || {
        output_of(cargo().args(["fmt", "--all", "--check"])).map(drop)
    });
    tally.check("Tidy: files, left-overs, purity", "1 s", tidy::check);
    let title = "Licences, bans, sources";
    if is_installed("cargo-deny") || is_installed("micromamba") {
        tally.check(title, "5 s", check_dependencies);
    } else {
        tally.skip(title, "install cargo-deny, or micromamba");
    }
    tally.check("Generated files are fresh", "1 s", || {
        generate::of_types(true)
    });
    let title = "Helm: lint and template";
    let has_pip = output_of(Command::new("python3").args(["-m", "pip", "--version"])).is_ok();
    if has_pip || rustix::process::geteuid().is_root() {
        tally.check(title, "1 s", check_chart);
    } else {
        tally.skip(title, "install pip, which fetches helm");
    }
    super::scripts::lint(tally);
    let title = "Web page: tsc and ESLint";
    if is_installed("npm") {
        tally.check(title, "5 s", check_page);
    } else {
        tally.skip(title, "install Node.js and npm");
    }
}

/// Where Clippy is the compiler, its findings are those of the build that the tests need anyway. Cargo repeats them for crates that are fresh.
pub(super) fn clippy(logs: &Path, tally: &mut Tally) {
    if !is_clippy_the_compiler() {
        let strict = ["--all-targets", "--", "--deny", "warnings"];
        let clippy = [&["clippy"], &WORKSPACE[..], &strict].concat();
        return run_cargo("Clippy", "seconds to 5 minutes", &clippy, logs, tally);
    }
    let (title, log) = ("Compiling with Clippy", logs.join("clippy.log"));
    let step = Step::begin(title, "seconds to 12 minutes");
    let arguments = ["build", "--all-targets", "--color=never"];
    let built = step.run(cargo().args(arguments).args(WORKSPACE), &log);
    let checked = built.and_then(|()| {
        let output = std::fs::read_to_string(&log).context("read Clippy's log")?;
        ensure!(!has_warnings(&output), "{output}");
        step.done();
        Ok(())
    });
    tally.passed += usize::from(tally.require(title, checked).is_some());
}

/// Whether Cargo has summed up warnings of a crate. Its own, such as those about a retried download, do not count.
fn has_warnings(output: &str) -> bool {
    let is_sum = |line: &str| line.starts_with("warning: `") && line.contains(") generated ");
    output.lines().any(is_sum)
}

/// Against deny.toml. The workflow `advisories.yaml` adds the check that needs the network.
fn check_dependencies() -> Result<()> {
    let mut deny = if is_installed("cargo-deny") {
        Command::new("cargo-deny")
    } else {
        Command::new(from_conda_forge("cargo-deny-0.19", &["cargo-deny=0.19"])?.join("cargo-deny"))
    };
    deny.args(["--locked", "check", "licenses", "bans", "sources"]);
    output_of(deny.current_dir(repository())).map(drop)
}

/// Type-checks `kubectl pbx` for macOS and Windows. Linking would need their SDKs.
pub(super) fn check_plugin(tally: &mut Tally) {
    let title = "kubectl pbx for macOS and Windows";
    let installed = output_of(Command::new("rustup").args(["target", "list", "--installed"]));
    if !installed.is_ok_and(|list| PLUGIN_TARGETS.iter().all(|target| list.contains(target))) {
        let remedy = format!("rustup target add {}", PLUGIN_TARGETS.join(" "));
        return tally.skip(title, &remedy);
    }
    tally.check(title, "seconds to 4 minutes", || {
        let mut check = cargo_without_clippy();
        check.env("RUSTFLAGS", "--deny warnings");
        check
            .args(["check", "--locked", "--package=pbx-ctl", "--target-dir"])
            .arg(target_folder()?.join("plugin"));
        for target in PLUGIN_TARGETS {
            // This replaces ring's build script, which would compile C for the target.
            let no_c = format!("--config=target.{target}.ring_core_0_17_14_.rustc-link-lib=[]");
            check.args(["--target", target, &no_c]);
        }
        output_of(&mut check).map(drop)
    });
}

fn check_page() -> Result<()> {
    let folder = cached("typescript-7.1-eslint-10", |scratch| {
        let mut npm = Command::new("npm");
        npm.args(["install", "--silent", "--prefix"]).arg(scratch);
        output_of(npm.args(["typescript@7.1", "eslint@10", "@eslint/js@10"]))?;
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_warnings_of_crates_count() {
        let download = "warning: spurious network error (3 tries remaining)\n";
        assert!(!has_warnings(download));
        let sum = "warning: `pbx-ctl` (bin \"pbxctl\" test) generated 1 warning (1 duplicate)\n";
        assert!(has_warnings(&format!("{download}{sum}")));
    }
}
