//! `backup --list`, `backup --now` and `restore --stored`: the archives in the destination of `backups`, which only the sidecars can reach.

use std::io::Read;

use anyhow::{Context, Result, bail};
use indicatif::HumanBytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use ureq::http::Method;

use pbx_crds::Reason;

use crate::Outcome;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::sidecar::{Sidecar, in_verbs};
use crate::terminal::{self, local_time, plain};

const ROUTE: &str = "/v1/backups";
/// For `--stored`.
const LATEST: &str = "latest";

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Listing {
    /// The oldest first.
    archives: Vec<Stored>,
    /// The name that [`LATEST`] stands for.
    latest: Option<String>,
    /// The newer archives have lost most of that one's data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    latest_is_last_full: bool,
    /// If several clusters have used the name at the same time: the latest of each.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    choices: Vec<String>,
}

/// An archive that is being downloaded.
pub struct Download {
    pub name: String,
    /// As it is stored.
    pub bytes: Box<dyn Read>,
    /// It stands in for a newer one that is damaged.
    pub replaces_damaged: bool,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
#[allow(clippy::struct_excessive_bools, reason = "each is a fact of its own")]
struct Stored {
    name: String,
    cluster: String,
    identity: String,
    own: bool,
    time: Timestamp,
    completed_at: Timestamp,
    bytes: u64,
    encrypted: bool,
    incomplete: bool,
    #[serde(default)]
    damaged: bool,
    /// The folders with data that its settings have left out.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    left_out: Vec<String>,
    /// Only of one that was just made.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    lacks: Vec<String>,
}

fn listing(sidecar: &Sidecar) -> Result<Listing> {
    let response = sidecar.transfer(Method::GET, ROUTE, ())?;
    sidecar.parse(ROUTE, &sidecar.read(response)?)
}

pub fn list(sidecar: &Sidecar, options: &Options) -> Result<Outcome> {
    let listing = listing(sidecar)?;
    let row = |it: &Stored| {
        vec![
            plain(&it.name),
            local_time(it.completed_at),
            HumanBytes(it.bytes).to_string(),
            if it.own { "this cluster" } else { "another" }.into(),
            match (it.damaged, it.incomplete) {
                (true, _) => "damaged",
                (false, true) => "incomplete",
                (false, false) => "good",
            }
            .into(),
            plain(&it.left_out.join(", ")),
        ]
    };
    let rows: Vec<_> = listing.archives.iter().map(row).collect();
    options.print(&listing, || {
        if rows.is_empty() {
            return "The destination has no archives.".into();
        }
        terminal::table(
            &["NAME", "COMPLETED", "SIZE", "MADE BY", "STATE", "WITHOUT"],
            &rows,
        )
    })?;
    Ok(Outcome::Done)
}

pub fn make(cluster: &Cluster, options: &Options) -> Result<Outcome> {
    let sidecar = cluster.authorized(&cluster.active()?.report.node)?;
    let spinner = terminal::spinner(&format!("saving from {}", sidecar.node));
    let response = sidecar.transfer(Method::POST, ROUTE, &b""[..])?;
    let made: Stored = sidecar.parse(ROUTE, &sidecar.read(response)?)?;
    spinner.finish_and_clear();
    options.print(&made, || {
        let stored = format!("Stored {} ({}).", made.name, HumanBytes(made.bytes));
        let lacks = made.lacks.iter().chain(&made.left_out);
        let lacks = lacks.map(|it| format!("Not in it: {}", in_verbs(it)));
        let lines: Vec<_> = [stored]
            .into_iter()
            .chain(lacks)
            .map(|it| plain(&it))
            .collect();
        lines.join("\n")
    })?;
    Ok(if made.incomplete {
        Outcome::Problem
    } else {
        Outcome::Done
    })
}

/// Ends the warning `reason`, and says what follows from that.
pub fn acknowledge(cluster: &Cluster, reason: &Reason) -> Result<String> {
    let active = cluster.active()?.report;
    let mut problems = active.backups.iter().flat_map(|it| &it.problems);
    let problem = problems.find(|it| it.reason == *reason);
    let problem = problem.with_context(|| format!("{} does not report {reason}", active.node))?;
    let route = format!("{ROUTE}/acknowledge/{reason}");
    let sidecar = cluster.authorized(&active.node)?;
    sidecar.transfer(Method::POST, &route, &b""[..])?;
    Ok(format!(
        "{reason}: {}\nThis is acknowledged.",
        problem.message
    ))
}

/// Begins to download the archive `wanted`.
pub fn open(sidecar: &Sidecar, cluster: &str, wanted: &str) -> Result<Download> {
    let Listing {
        archives,
        latest,
        latest_is_last_full,
        choices,
    } = listing(sidecar)?;
    if wanted == LATEST && !choices.is_empty() {
        bail!(
            "several clusters named {cluster} have stored archives at the same time: give --stored one of {}",
            plain(&choices.join(", "))
        );
    }
    let name = if wanted == LATEST {
        latest.as_deref()
    } else {
        Some(wanted)
    };
    let found = archives.iter().find(|it| Some(&*it.name) == name);
    let chosen = found.filter(|_| wanted == LATEST);
    let damaged = chosen.and_then(|chosen| {
        let is_newer = |it: &&Stored| it.identity == chosen.identity && it.time > chosen.time;
        archives.iter().filter(is_newer).rfind(|it| it.damaged)
    });
    let warning = match damaged {
        Some(it) => Some(format!("the newer {0} is damaged. For what is still whole in it, use --stored {0} --salvage", it.name)),
        None if latest_is_last_full => chosen.map(|_| "this takes the last full archive, since the newer ones have lost most of its data. `backup --list` shows them".into()),
        None => chosen.and_then(|it| other_choice(&archives, it)),
    };
    if let Some(warning) = warning {
        terminal::warn(&plain(&warning));
    }
    let what = if wanted == LATEST {
        format!("of {cluster}")
    } else {
        wanted.into()
    };
    let name = &found
        .with_context(|| {
            format!(
                "the destination has no archive {what}: `backup --list` shows those that it has"
            )
        })?
        .name;
    let response = sidecar.transfer(Method::GET, &format!("{ROUTE}/{name}"), ())?;
    Ok(Download {
        name: plain(name),
        bytes: Box::new(response.into_body().into_reader()),
        replaces_damaged: damaged.is_some(),
    })
}

/// The warning of an archive that may be wanted instead of `chosen`.
fn other_choice(archives: &[Stored], chosen: &Stored) -> Option<String> {
    if let Some(own) = archives.iter().rfind(|it| it.own && !chosen.own) {
        return Some(format!(
            "this takes an archive of a clone, or from before a loss of data, since all of this cluster's own are incomplete. For the newest of those, use --stored {}",
            own.name
        ));
    }
    // A cluster that was made anew backs up at once. Unlike a clone, its predecessor has stored nothing since.
    let first = archives
        .iter()
        .position(|it| it.identity == chosen.identity)?;
    let (earlier, later) = archives.split_at(first);
    let has_ended = |it: &Stored| later.iter().all(|other| other.identity != it.identity);
    let mut earlier = earlier.iter();
    let last =
        earlier.rfind(|it| it.cluster == chosen.cluster && !it.incomplete && has_ended(it))?;
    Some(format!(
        "another cluster of this name has older archives. If that was {} before it was made anew, and you want its data, use --stored {}",
        chosen.cluster, last.name
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One archive for each letter, which is its identity; `o` is this cluster's. The names are the positions.
    fn warning(identities: &str, chosen: usize) -> Option<String> {
        let stored = |(position, identity): (usize, char)| Stored {
            left_out: Vec::new(),
            name: position.to_string(),
            cluster: "office".into(),
            identity: identity.into(),
            own: identity == 'o',
            time: Timestamp::UNIX_EPOCH,
            completed_at: Timestamp::UNIX_EPOCH,
            bytes: 1,
            encrypted: false,
            incomplete: false,
            damaged: false,
            lacks: Vec::new(),
        };
        let archives: Vec<_> = identities.chars().enumerate().map(stored).collect();
        other_choice(&archives, &archives[chosen])
    }

    #[test]
    fn latest_warns_of_an_earlier_cluster_and_of_a_foreign_archive_but_not_of_a_clone() {
        assert!(warning("ppoo", 3).unwrap().ends_with("--stored 1"));
        assert_eq!(warning("coc", 1), None);
        assert!(warning("oco", 1).unwrap().ends_with("--stored 2"));
    }
}
