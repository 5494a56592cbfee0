//! The linters of the workflows and of the release's shell script: actionlint and `ShellCheck`, from PATH or from conda-forge. Ruff and mypy
//! check the PJSIP phone, and PHP checks the syntax of its own scripts.

use std::path::PathBuf;
use std::process::Command;

use anyhow::{Result, ensure};
use pbx_tests::clients;
use pbx_tests::progress::output_of;
use pbx_tests::test_cluster::repository;
use pbx_tests::tools::{from_conda_forge, is_installed};

use super::tally::Tally;

const LINTERS: [&str; 2] = ["actionlint", "shellcheck"];
const SCRIPTS: [&str; 17] = [
    ".ci/run",
    "demo",
    "docker/asterisk-extras.sh",
    "docker/sendmail",
    "packaging/completions/pbxctl.bash",
    "packaging/deb/asterisk",
    "packaging/deb/postinst",
    "packaging/deb/postrm",
    "packaging/deb/prerm",
    "tests/assets/gui/add-extension",
    "tests/assets/gui/bootstrap.sh",
    "tests/assets/gui/dialparties.agi",
    "tests/assets/gui/fwconsole",
    "tests/assets/gui/install.sh",
    "tests/assets/gui/pm2",
    "tests/requirements",
    "xtask/src/dist/push.sh",
];
const PHP_SCRIPTS: [&str; 3] = [
    "packaging/services/start-daemons.php",
    "tests/assets/gui/bootstrap.php",
    "tests/assets/gui/daemon.php",
];

pub(super) fn lint(tally: &mut Tally) {
    let title = "PJSIP phone: Ruff and mypy";
    // Debian has `venv` without `ensurepip`, until python3-venv is installed.
    if output_of(Command::new("python3").args(["-c", "import ensurepip"])).is_ok() {
        tally.check(title, "5 s", check_python);
    } else {
        tally.skip(title, "install Python with venv");
    }
    let title = "PHP: syntax";
    if is_installed("micromamba") {
        tally.check(title, "1 s", || {
            let mut php = Command::new(from_conda_forge("php-1", &["php"])?.join("php"));
            // From PHP 8.3 on it takes several files.
            php.arg("-l").args(PHP_SCRIPTS);
            run([php])
        });
    } else {
        tally.skip(title, "install micromamba");
    }
    let title = "Workflows and scripts";
    if LINTERS.into_iter().all(is_installed) {
        tally.check(title, "1 s", || check(&LINTERS.map(PathBuf::from)));
    } else if is_installed("micromamba") {
        tally.check(title, "1 s", || {
            let folder = from_conda_forge("actionlint-shellcheck-1", &LINTERS)?;
            check(&LINTERS.map(|name| folder.join(name)))
        });
    } else {
        tally.skip(title, "install actionlint and shellcheck, or micromamba");
    }
}

fn check([actionlint, shellcheck]: &[PathBuf; 2]) -> Result<()> {
    let mut workflows = Command::new(actionlint);
    workflows.arg("-shellcheck").arg(shellcheck);
    // By itself actionlint finds them only in a folder with `.git`.
    for entry in std::fs::read_dir(repository().join(".github/workflows"))? {
        workflows.arg(entry?.path());
    }
    let mut scripts = Command::new(shellcheck);
    scripts.args(SCRIPTS);
    run([workflows, scripts])
}

fn check_python() -> Result<()> {
    let folder = clients::python_linters()?;
    let linters = [
        ("ruff", ["check", "--no-cache"]),
        ("mypy", ["--strict", "--cache-dir=/dev/null"]),
    ];
    run(linters.map(|(program, arguments)| {
        let mut linter = Command::new(folder.join(program));
        linter.args(arguments).arg(clients::asset("pjsip_phone.py"));
        linter
    }))
}

fn run(linters: impl IntoIterator<Item = Command>) -> Result<()> {
    for mut linter in linters {
        let output = linter.current_dir(repository()).output()?;
        let said = [output.stdout, output.stderr].concat();
        ensure!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&said)
        );
    }
    Ok(())
}
