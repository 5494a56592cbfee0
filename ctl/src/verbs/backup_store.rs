//! `backup --list`, `backup --now` and `restore --stored`: the archives in the destination of `backups`, which only the sidecars can reach.

use std::io::Read;

use anyhow::{Context, Result};
use indicatif::HumanBytes;
use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use ureq::http::Method;

use crate::Outcome;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::sidecar::{Sidecar, in_verbs};
use crate::terminal::{self, local_time, plain};

const ROUTE: &str = "/v1/backups";
/// For `--stored`.
const LATEST: &str = "latest";

#[derive(Debug, Serialize, Deserialize)]
struct Listing {
    /// The oldest first.
    archives: Vec<Stored>,
    /// The name that [`LATEST`] stands for.
    latest: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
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
        ]
    };
    let rows: Vec<_> = listing.archives.iter().map(row).collect();
    options.print(&listing, || {
        if rows.is_empty() {
            return "The destination has no archives.".into();
        }
        terminal::table(&["NAME", "COMPLETED", "SIZE", "MADE BY"], &rows)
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
        let lacks = made.lacks.iter();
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

/// The name and the bytes of the archive `wanted`, as it is stored.
pub fn open(sidecar: &Sidecar, cluster: &str, wanted: &str) -> Result<(String, impl Read + use<>)> {
    let Listing { archives, latest } = listing(sidecar)?;
    let name = if wanted == LATEST {
        latest.as_deref()
    } else {
        Some(wanted)
    };
    let found = archives.iter().find(|it| Some(&*it.name) == name);
    let chosen = found.filter(|_| wanted == LATEST);
    if let Some(warning) = chosen.and_then(|it| other_choice(&archives, it)) {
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
    Ok((plain(name), response.into_body().into_reader()))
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
            name: position.to_string(),
            cluster: "office".into(),
            identity: identity.into(),
            own: identity == 'o',
            time: Timestamp::UNIX_EPOCH,
            completed_at: Timestamp::UNIX_EPOCH,
            bytes: 1,
            encrypted: false,
            incomplete: false,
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
