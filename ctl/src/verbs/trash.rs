//! `trash`: what was deleted on the active. Each node keeps what it saw deleted while it stood by, so all are asked.

use std::collections::BTreeMap;

use anyhow::{Result, bail, ensure};
use clap::{Args, ValueEnum};
use indicatif::HumanBytes;
use jiff::Timestamp;
use pbx_crds::copied_folders::VOICEMAIL;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use ureq::http::Method;

use super::restore;
use crate::Outcome;
use crate::action::Done;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::sidecar::{Refusal, with_query};
use crate::terminal::{self, counted, plain};

#[derive(Args)]
pub struct Arguments {
    /// What to do with the chosen items; `empty` removes all items for good
    #[arg(default_value = "list")]
    action: Action,
    /// Only this file, or all below this folder, such as /var/spool/asterisk/monitor
    #[arg(long)]
    path: Option<String>,
    /// Only this family or key of the database, such as CF or CF/100
    #[arg(long)]
    key: Option<String>,
    /// Only what was deleted since then: 30m, 2h, or 2026-12-01T08:00:00Z
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only what was deleted before then
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// A restore overwrites what has been written since the deletion
    #[arg(long)]
    replace: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Action {
    List,
    Restore,
    Empty,
}

#[derive(Deserialize)]
struct Listing {
    items: Vec<Item>,
    #[serde(default)]
    unlisted: u64,
}

/// A file or a key.
#[derive(Clone, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Item {
    deleted_at: Timestamp,
    #[serde(flatten)]
    fields: serde_json::Map<String, Value>,
}

impl Arguments {
    fn route(&self, path: &str) -> String {
        let replace = (self.replace && self.action == Action::Restore).then_some("true");
        let given = [
            ("path", &self.path),
            ("key", &self.key),
            ("since", &self.since),
            ("until", &self.until),
        ];
        with_query(
            path,
            &[
                &given.map(|(name, value)| (name, value.as_deref()))[..],
                &[("replace", replace)],
            ]
            .concat(),
        )
    }

    fn is_everything(&self) -> bool {
        [&self.path, &self.key, &self.since, &self.until]
            .iter()
            .all(|choice| choice.is_none())
    }
}

impl Item {
    fn name(&self) -> &str {
        self.fields
            .get("path")
            .or(self.fields.get("key"))
            .and_then(Value::as_str)
            .unwrap_or_default()
    }

    /// Of a file of a voicemail message: its folder, its format and its size. Asterisk uses a number again at once, and the standbys may have seen the
    /// message under different ones.
    fn message_traits(&self) -> Option<String> {
        let (folder, file) = self.name().strip_prefix(VOICEMAIL)?.rsplit_once("/msg")?;
        let (number, format) = file.split_once('.')?;
        let bytes = self.fields.get("bytes")?;
        (number.parse::<u32>().is_ok() && !format.contains('/'))
            .then(|| format!("{folder}/.{format} {bytes}"))
    }

    fn row(&self) -> Vec<String> {
        let (kind, content) = match self.fields.get("bytes").and_then(Value::as_u64) {
            Some(bytes) => ("file", HumanBytes(bytes).to_string()),
            None => (
                "key",
                self.fields.get("value").map_or_default(Value::to_string),
            ),
        };
        vec![
            terminal::local_time(self.deleted_at),
            kind.into(),
            plain(self.name()),
            plain(&content),
        ]
    }
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, None)?;
    let (mut listings, mut failures) = (Vec::new(), Vec::new());
    for (node, listing) in cluster.on_each_node(|node| {
        cluster
            .authorized(node)?
            .json::<Listing>(&arguments.route("/v1/trash"))
    }) {
        match listing {
            Ok(listing) => listings.push((node, listing)),
            Err(error) if Refusal::reason_of(&error) == Some("VoteOnly") => {}
            Err(error) => failures.push((node, error)),
        }
    }
    if listings.is_empty()
        && let Some((_, error)) = failures.pop()
    {
        return Err(error);
    }
    for (node, error) in &failures {
        terminal::warn(&format!("the trash of {node} is left out: {error:#}"));
    }
    for (node, status) in cluster.statuses() {
        if status.is_ok_and(|status| status.report.detail == "Draining") {
            terminal::warn(&format!(
                "{node} is draining: keys that are deleted meanwhile reach its trash afterwards, with that later time"
            ));
        }
    }
    let outcome = match arguments.action {
        Action::List => list(options, &listings)?,
        Action::Restore => restore(arguments, options, &cluster, listings)?,
        Action::Empty => empty(arguments, options, &cluster, &listings)?,
    };
    Ok(if failures.is_empty() {
        outcome
    } else {
        Outcome::Problem
    })
}

/// What a restore brings back, oldest first: every message, and the last deletion of each other item.
fn merged(listings: &[(String, Listing)]) -> Vec<&Item> {
    let mut items = Vec::new();
    for (_, listing) in listings {
        let mut counts = BTreeMap::new();
        for item in &listing.items {
            let message = item.message_traits().map(|traits| {
                let count: &mut usize = counts.entry(traits.clone()).or_default();
                *count += 1;
                (traits, *count)
            });
            items.push((message.unwrap_or_else(|| (item.name().into(), 0)), item));
        }
    }
    items.sort_by_key(|(_, item)| item.deleted_at);
    let mut items: Vec<&Item> = BTreeMap::from_iter(items).into_values().collect();
    items.sort_by_key(|item| (item.deleted_at, item.name()));
    items
}

fn list(options: &Options, listings: &[(String, Listing)]) -> Result<Outcome> {
    let items = merged(listings);
    options.print(&serde_json::json!({"items": items}), || {
        match items.iter().map(|item| item.row()).collect::<Vec<_>>() {
            rows if rows.is_empty() => "Nothing of that is in the trash.".into(),
            rows => terminal::table(&["DELETED", "KIND", "NAME", "CONTENT"], &rows),
        }
    })?;
    if let Some(unlisted @ 1..) = listings.iter().map(|(_, listing)| listing.unlisted).max() {
        terminal::warn(&format!(
            "{} are not listed: choose with --path, --key or --until",
            counted(unlisted, "older item")
        ));
    }
    Ok(Outcome::Done)
}

fn restore(
    arguments: &Arguments,
    options: &Options,
    cluster: &Cluster,
    mut listings: Vec<(String, Listing)>,
) -> Result<Outcome> {
    let count = counted(merged(&listings).len() as u64, "item");
    listings.retain(|(_, listing)| !listing.items.is_empty());
    if listings.is_empty() {
        bail!("nothing of that is in the trash");
    } else if arguments.replace {
        terminal::confirm(
            options,
            &format!("This overwrites what has been written since in place of {count}"),
        )?;
    } else if arguments.is_everything() {
        terminal::confirm(
            options,
            &format!(
                "This restores all {count}, with the messages that people deleted on purpose (--since, --path and --key choose)"
            ),
        )?;
    }
    // The newest deletion is to count: a restore keeps what is there, unless it replaces.
    listings.sort_by_key(|(_, listing)| listing.items.iter().map(|item| item.deleted_at).max());
    if !arguments.replace {
        listings.reverse();
    }
    let (route, mut reports) = (arguments.route("/v1/trash/restore"), BTreeMap::new());
    for (node, _) in listings {
        let sidecar = cluster.authorized(&node)?;
        let response = sidecar.transfer(Method::POST, &route, &[] as &[u8])?;
        reports.insert(
            node,
            sidecar.parse::<Value>(&route, &sidecar.read(response)?)?,
        );
    }
    let describe =
        |(node, report)| format!("From the trash of {node}:\n{}", restore::describe(report));
    options.print(&reports, || {
        reports.iter().map(describe).collect::<Vec<_>>().join("\n")
    })?;
    Ok(reports
        .values()
        .map(restore::outcome)
        .max()
        .unwrap_or(Outcome::Done))
}

fn empty(
    arguments: &Arguments,
    options: &Options,
    cluster: &Cluster,
    listings: &[(String, Listing)],
) -> Result<Outcome> {
    ensure!(
        arguments.is_everything(),
        "the trash is emptied as a whole: leave out --path, --key, --since and --until"
    );
    terminal::confirm(
        options,
        &format!(
            "This removes {} for good",
            counted(merged(listings).len() as u64, "item")
        ),
    )?;
    for (node, _) in listings {
        cluster
            .authorized(node)?
            .transfer(Method::DELETE, "/v1/trash", ())?;
    }
    let nodes: Vec<&str> = listings.iter().map(|(node, _)| &**node).collect();
    Done::print(
        options,
        format!("The trash is empty on {}.", nodes.join(", ")),
    )
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn messages_that_were_deleted_under_one_number_are_all_listed_once() {
        let listing = |numbers: [u32; 3]| {
            let paths = numbers.map(|it| format!("{VOICEMAIL}/default/100/INBOX/msg000{it}.txt"));
            let recordings = ["/a.wav"; 2].map(String::from);
            let item =
                |path| json!({"path": path, "bytes": 9, "deletedAt": "2026-12-01T08:00:00Z"});
            let items: Vec<Value> = paths.into_iter().chain(recordings).map(item).collect();
            let listing = serde_json::from_value(json!({ "items": items })).unwrap();
            (String::new(), listing)
        };
        // The second standby was off meanwhile.
        assert_eq!(merged(&[listing([0, 0, 0])]).len(), 4);
        assert_eq!(merged(&[listing([0, 0, 0]), listing([0, 1, 2])]).len(), 4);
    }
}
