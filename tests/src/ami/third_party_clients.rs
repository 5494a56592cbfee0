//! Unmodified third-party AMI clients from `PyPI`, npm, Maven and Debian. Each runs a small program against both Asterisk's own
//! manager and the hub.

use std::fs;
use std::process::Command;

use anyhow::{Context, Result};

use super::{AmiEndpoint, AmiHubFixture, DIRECT, HUB, SECRET, differential};
use crate::clients;
use crate::progress::output_of;

const PYTHON: [&str; 4] = [
    "ask_panoramisk.py",
    "ask_pyst2.py",
    "ask_asterisk_ami.py",
    "ask_pystrix.py",
];
const NODE: [&str; 2] = ["ask_asterisk_manager.js", "ask_asterisk_ami_client.js"];
const PERL: (&str, &str) = (
    "libtelephony-asterisk-ami-perl",
    "ask_telephony_asterisk_ami.pl",
);
/// The Java client's asset folder and main class.
const JAVA: (&str, &str) = ("asterisk_java", "AskAsteriskJava");

/// The output of one client program.
#[derive(Debug)]
pub struct ClientOutput {
    /// The program.
    pub program: &'static str,
    /// Output when connected to Asterisk.
    pub by_asterisk: String,
    /// Output when connected to the hub.
    pub by_the_hub: String,
}

/// Downloads the clients in Perl and Java.
pub fn install() -> Result<()> {
    clients::debian(PERL.0)?;
    clients::maven(JAVA.0).map(drop)
}

/// Runs every client against both Asterisk and the hub.
pub fn run(stand: &AmiHubFixture) -> Result<Vec<ClientOutput>> {
    stand.run(differential::fill)??;
    let mut reported = Vec::new();
    for script in PYTHON {
        let [python, script_path] = clients::python(script)?;
        let command = || {
            let mut command = stand.command(&python.to_string_lossy());
            command.arg(&script_path);
            command
        };
        reported.push(run_against_both(script, command)?);
    }
    for script in NODE {
        let [script_path, node_modules] = clients::node(script)?;
        let command = || {
            let mut command = stand.command("node");
            command.env("NODE_PATH", &node_modules).arg(&script_path);
            command
        };
        reported.push(run_against_both(script, command)?);
    }
    let (package, script) = PERL;
    let library = clients::debian(package)?.join("usr/share/perl5");
    let command = || {
        let mut command = stand.command("perl");
        command
            .env("PERL5LIB", &library)
            .arg(clients::asset(script));
        command
    };
    reported.push(run_against_both(script, command)?);
    let classes = compile(stand)?;
    let command = || {
        let mut command = stand.command("java");
        command.args(["-cp", &classes, JAVA.1]);
        command
    };
    reported.push(run_against_both(JAVA.1, command)?);
    Ok(reported)
}

fn run_against_both(program: &'static str, command: impl Fn() -> Command) -> Result<ClientOutput> {
    let ask = |endpoint: AmiEndpoint| {
        let mut command = command();
        command.args([
            &endpoint.address.ip().to_string(),
            &endpoint.address.port().to_string(),
            endpoint.user,
            SECRET,
        ]);
        output_of(&mut command).with_context(|| format!("{program} at {}", endpoint.address))
    };
    Ok(ClientOutput {
        program,
        by_asterisk: ask(DIRECT)?,
        by_the_hub: ask(HUB)?,
    })
}

/// Compiles the Java client and returns its class path.
fn compile(stand: &AmiHubFixture) -> Result<String> {
    let jars = format!("{}/*", clients::maven(JAVA.0)?.display());
    let classes = stand.folder.join("classes");
    let mut javac = Command::new("javac");
    javac
        .args(["--release=25", "-cp", &jars, "-d"])
        .arg(&classes);
    for entry in fs::read_dir(clients::asset(JAVA.0)).context("list the sources in Java")? {
        let path = entry.context("list the sources in Java")?.path();
        if path
            .extension()
            .is_some_and(|extension| extension == "java")
        {
            javac.arg(path);
        }
    }
    output_of(&mut javac)?;
    Ok(format!("{}:{jars}", classes.display()))
}
