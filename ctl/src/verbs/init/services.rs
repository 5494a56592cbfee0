//! Sets up the services that the package brings: MariaDB, and a web GUI such as FreePBX. All that is particular to them is in their programs
//! (`services/`).

use std::collections::BTreeMap;
use std::io::{Seek as _, Write as _};
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use pbx_crds::role_services::{GUI, RoleService};

use super::plan::{Node, Plan};
use crate::program::PATH;
use crate::terminal;

const FOLDER: &str = "/usr/lib/pbx-ha";
const MARIADB: &str = "mariadb";

fn service(name: &str) -> RoleService {
    RoleService {
        name: name.into(),
        command: vec![format!("{FOLDER}/{name}")],
        unit: None,
    }
}

fn has(plan: &Plan, name: &str) -> bool {
    plan.services.iter().any(|it| it.name == name)
}

/// Adds what this server's GUI needs to `plan`, and says so; changes nothing.
pub fn add_gui(plan: &mut Plan) -> Result<()> {
    let program = Path::new(FOLDER).join(GUI);
    // Without the package there is no such program.
    let Ok(found) = Command::new(program)
        .arg("detect")
        .env("PATH", PATH)
        .output()
    else {
        return Ok(());
    };
    let why = String::from_utf8_lossy(&found.stderr);
    if found.status.code() == Some(1) {
        return Ok(());
    }
    ensure!(
        found.status.success(),
        "{}\nNothing was changed. To leave the GUI out, add --no-gui",
        why.trim()
    );
    let mut units = Vec::new();
    for (key, value) in String::from_utf8_lossy(&found.stdout)
        .lines()
        .filter_map(|line| line.split_once('='))
    {
        match key {
            "name" => terminal::note(&format!("This server has {value}. For it:")),
            "change" => terminal::note(&format!("  {value}")),
            "warning" => terminal::warn(value),
            "folder" => plan.copied_folders.push(value.into()),
            "unit" => units.push(RoleService {
                name: value
                    .trim_start_matches("pbx-ha-")
                    .trim_end_matches(".service")
                    .into(),
                command: Vec::new(),
                unit: Some(value.into()),
            }),
            _ => {}
        }
    }
    add_mariadb(plan)?;
    plan.services.push(service(GUI));
    plan.services.extend(units);
    Ok(())
}

/// Likewise for its MariaDB.
pub fn add_mariadb(plan: &mut Plan) -> Result<()> {
    if !has(plan, MARIADB) {
        run(MARIADB, &["init", "--check"], b"")?;
        terminal::note(
            "MariaDB is restarted, with a file 90-pbx-ha.cnf. From then on it is replicated, and takes writes only on the active.",
        );
        plan.services.push(service(MARIADB));
    }
    Ok(())
}

/// On the first server. Returns what the others need, by service.
pub fn init(plan: &Plan, own: &Node) -> Result<BTreeMap<String, Vec<u8>>> {
    let mut files = BTreeMap::new();
    // First, while the database takes writes.
    if has(plan, GUI) {
        files.insert(GUI.into(), run(GUI, &["init"], b"")?);
    }
    if has(plan, MARIADB) {
        let others = plan
            .nodes
            .iter()
            .filter(|node| !node.vote_only && *node != own);
        let addresses: Vec<_> = std::iter::once(own)
            .chain(others)
            .map(|it| it.address.to_string())
            .collect();
        let arguments: Vec<_> = std::iter::once("init")
            .chain(addresses.iter().map(String::as_str))
            .collect();
        files.insert(MARIADB.into(), run(MARIADB, &arguments, b"")?);
    }
    Ok(files)
}

/// The same on the active of a running cluster, whose MariaDB knows the servers.
pub fn of_active(plan: &Plan) -> Result<BTreeMap<String, Vec<u8>>> {
    let own = [GUI, MARIADB].into_iter().filter(|name| has(plan, name));
    own.map(|name| Ok((name.into(), run(name, &["init"], b"")?)))
        .collect()
}

/// Gives them back. The database comes first, since the GUI's settings are in it.
pub fn leave(plan: &Plan) -> Vec<Result<()>> {
    let own = [MARIADB, GUI].into_iter().filter(|name| has(plan, name));
    own.map(|name| run(name, &["leave"], b"").map(drop))
        .collect()
}

/// Fails if this server lacks a package; changes nothing.
pub fn check_join(files: &BTreeMap<String, Vec<u8>>) -> Result<()> {
    let mut known = [MARIADB, GUI]
        .into_iter()
        .filter_map(|name| Some((name, files.get(name)?)));
    known.try_for_each(|(name, input)| run(name, &["join", "--check"], input).map(drop))
}

pub fn join(files: &BTreeMap<String, Vec<u8>>, own: &Node) -> Result<()> {
    if let Some(input) = files.get(MARIADB) {
        run(MARIADB, &["join", &own.address.to_string()], input)?;
    }
    files
        .get(GUI)
        .map_or(Ok(()), |input| run(GUI, &["join"], input).map(drop))
}

/// Its messages go to the terminal.
fn run(name: &str, arguments: &[&str], input: &[u8]) -> Result<Vec<u8>> {
    let mut file = tempfile::tempfile().context("cannot make a temporary file")?;
    file.write_all(input).and_then(|()| file.rewind())?;
    let program = format!("{FOLDER}/{name}");
    let mut command = Command::new(&program);
    command
        .args(arguments)
        .env("PATH", PATH)
        .stdin(file)
        .stderr(Stdio::inherit());
    let output = command
        .output()
        .with_context(|| format!("cannot run {program}: install the package pbx-ha"))?;
    ensure!(
        output.status.success(),
        "{program} {} has failed: do what it says above",
        arguments.join(" ")
    );
    Ok(output.stdout)
}
