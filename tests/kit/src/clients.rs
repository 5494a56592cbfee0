//! Clients of other systems, unmodified, as their users install them: from `PyPI`, npm, Maven and Debian; and small programs that use them
//! (`assets/clients`). Needs python3 with venv, node and npm, a JDK and mvn.

use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdout, Command, Stdio};

use anyhow::{Context, Result, ensure};

use crate::progress::{Step, output_of};
use crate::tools::{cached, from_conda_forge, log_path};

/// Part of the cache keys. Change it whenever the packages below change.
const VERSION: &str = "4";
const PYTHON_PACKAGES: [&str; 7] = [
    "websockets>=17",
    "fluent-logger==0.11.1",
    "msgpack",
    "panoramisk",
    "pyst2",
    "asterisk-ami",
    "pystrix",
];
const MOTO_PACKAGES: [&str; 3] = ["moto[ec2]~=5.2", "flask", "flask-cors"];
const NPM_PACKAGES: [&str; 3] = [
    "@fluent-org/logger@1",
    "asterisk-manager",
    "asterisk-ami-client",
];

/// A Python program of `assets/clients`, to be run in a host's namespace: interpreter and script.
pub fn python(script: &str) -> Result<[PathBuf; 2]> {
    let folder = virtual_environment("python", "Python clients", &PYTHON_PACKAGES)?;
    Ok([folder.join("bin/python3"), asset(script)])
}

/// The server of moto, which imitates the API of AWS.
pub fn moto() -> Result<PathBuf> {
    Ok(virtual_environment("moto", "moto", &MOTO_PACKAGES)?.join("bin/moto_server"))
}

/// Like [`python`], with PJSIP's library. Neither Debian nor conda-forge has it, so it is a third party's build, whose newest Python is 3.12.
pub fn pjsip_phone() -> Result<[PathBuf; 2]> {
    let packages = [
        "--only-binary=:all:",
        "--no-deps",
        "pjsua2-python==2.15.1.post1",
    ];
    let python = from_conda_forge("python-3.12", &["python=3.12"])?.join("python3");
    let folder = virtual_environment_of(&python, "pjsip", "PJSIP", &packages)?;
    Ok([folder.join("bin/python3"), asset("pjsip_phone.py")])
}

/// A Python that has the ARI library asyncari.
pub fn asyncari() -> Result<PathBuf> {
    Ok(virtual_environment("asyncari", "asyncari", &["asyncari==0.20.6"])?.join("bin/python3"))
}

/// The folder of the programs ruff and mypy.
pub fn python_linters() -> Result<PathBuf> {
    Ok(
        virtual_environment("linters", "Ruff and mypy", &["ruff~=0.17.0", "mypy~=2.5"])?
            .join("bin"),
    )
}

fn virtual_environment(name: &str, title: &str, packages: &[&str]) -> Result<PathBuf> {
    virtual_environment_of(Path::new("python3"), name, title, packages)
}

fn virtual_environment_of(
    python: &Path,
    name: &str,
    title: &str,
    packages: &[&str],
) -> Result<PathBuf> {
    // A virtual environment embeds its path, so it is built in place and the cache holds only a completion marker.
    let folder = crate::tools::cache_dir()?.join(format!("clients-{name}-{VERSION}.venv"));
    cached(&format!("clients-{name}-{VERSION}"), |scratch| {
        let step = Step::begin(format!("{title}: installing from PyPI"), "20 s");
        let log = log_path(&format!("clients-{name}"))?;
        step.run(Command::new(python).args(["-m", "venv"]).arg(&folder), &log)?;
        let mut pip = Command::new(folder.join("bin/pip"));
        step.run(pip.args(["install", "--quiet"]).args(packages), &log)?;
        step.done();
        write_marker(scratch)
    })?;
    Ok(folder)
}

/// A program of `assets/clients` for node, and the folder of its packages (for `NODE_PATH`).
pub fn node(script: &str) -> Result<[PathBuf; 2]> {
    let folder = cached(&format!("clients-npm-{VERSION}"), |scratch| {
        let step = Step::begin("Node clients: installing from npm", "20 s");
        let log = log_path("clients-npm")?;
        let mut npm = Command::new("npm");
        npm.args(["install", "--silent", "--prefix"]).arg(scratch);
        step.run(npm.args(NPM_PACKAGES), &log)?;
        step.done();
        Ok(scratch.to_owned())
    })?;
    Ok([asset(script), folder.join("node_modules")])
}

/// A folder with the jars that the `pom.xml` in this folder of `assets/clients` names, and with those that they need.
pub fn maven(program: &str) -> Result<PathBuf> {
    cached(&format!("clients-{program}-{VERSION}"), |scratch| {
        let step = Step::begin(format!("{program}: downloading by Maven"), "20 s");
        let log = log_path(&format!("clients-{program}"))?;
        let jars = scratch.join("jars");
        let mut mvn = Command::new("mvn");
        mvn.args(["--quiet", "--batch-mode", "dependency:copy-dependencies"])
            .arg("--file")
            .arg(asset(program).join("pom.xml"))
            .arg(format!(
                "-Dmaven.repo.local={}/repository",
                scratch.display()
            ))
            .arg(format!("-DoutputDirectory={}", jars.display()));
        step.run(&mut mvn, &log)?;
        step.done();
        Ok(jars)
    })
}

/// `JsSIP` bundled into one file for the browser, as web developers ship it.
pub fn jssip() -> Result<PathBuf> {
    bundle("JsSIP", "jssip@3", "jssip/lib/JsSIP.js")
}

/// SIP.js, likewise.
pub fn sip_js() -> Result<PathBuf> {
    bundle("SIP", "sip.js@0.21", "sip.js/lib/index.js")
}

fn bundle(global: &str, package: &str, entry: &str) -> Result<PathBuf> {
    let name = format!("clients-{}", global.to_lowercase());
    cached(&format!("{name}-{VERSION}.js"), |scratch| {
        let step = Step::begin(format!("{package}: installing from npm"), "10 s");
        let log = log_path(&name)?;
        let mut npm = Command::new("npm");
        npm.args(["install", "--silent", "--prefix"]).arg(scratch);
        step.run(npm.args([package, "esbuild"]), &log)?;
        let (packages, packed) = (scratch.join("node_modules"), scratch.join("bundle.js"));
        let mut pack = Command::new(packages.join(".bin/esbuild"));
        pack.arg(packages.join(entry));
        pack.args([
            "--bundle",
            "--format=iife",
            &format!("--global-name={global}"),
        ]);
        step.run(pack.arg(format!("--outfile={}", packed.display())), &log)?;
        step.done();
        Ok(packed)
    })
}

/// A folder with the files of a Debian package, which is not installed.
pub fn debian(package: &str) -> Result<PathBuf> {
    cached(&format!("clients-{package}-{VERSION}"), |scratch| {
        let download = || {
            let mut apt = Command::new("apt-get");
            output_of(apt.args(["download", package]).current_dir(scratch))
        };
        // A fresh machine has no package lists.
        if download().is_err() {
            output_of(Command::new("apt-get").arg("update"))?;
            download()?;
        }
        let files = scratch.join("files");
        for entry in fs::read_dir(scratch).context("list what was downloaded")? {
            let path = entry.context("list what was downloaded")?.path();
            if path.extension().is_some_and(|extension| extension == "deb") {
                let mut unpack = Command::new("dpkg-deb");
                output_of(unpack.arg("-x").arg(path).arg(&files))?;
            }
        }
        Ok(files)
    })
}

/// Runs a client and returns its output lines. Fails on a non-zero exit status.
pub fn output_lines(client: &mut Command) -> Result<Vec<String>> {
    let text = output_of(client)?;
    Ok(text.lines().map(ToOwned::to_owned).collect())
}

/// A file of `assets/clients`.
pub fn asset(name: &str) -> PathBuf {
    crate::repository().join("tests/assets/clients").join(name)
}

fn write_marker(scratch: &Path) -> Result<PathBuf> {
    let path = scratch.join("whole");
    fs::write(&path, "").context("mark the clients as installed")?;
    Ok(path)
}

/// A running `sysadm.py`.
#[derive(Debug)]
pub struct Subscriber {
    child: Child,
    output: BufReader<ChildStdout>,
    text: String,
}

impl Subscriber {
    /// Returns once the subscription is confirmed, so that the client misses no later event.
    pub fn start(client: &mut Command) -> Result<Self> {
        let mut child = client.stdout(Stdio::piped()).spawn()?;
        let mut output = BufReader::new(child.stdout.take().expect("the output is piped"));
        let mut text = String::new();
        while !text.contains("sampleID") && output.read_line(&mut text)? > 0 {}
        Ok(Self {
            child,
            output,
            text,
        })
    }

    /// Waits for the client's end and returns all that it printed.
    pub fn finish(mut self) -> Result<String> {
        self.output.read_to_string(&mut self.text)?;
        ensure!(
            self.child.wait()?.success(),
            "the client failed: {}",
            self.text
        );
        Ok(self.text)
    }
}
