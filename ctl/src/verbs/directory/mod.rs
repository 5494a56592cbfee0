//! `apply -f DIRECTORY`: makes a directory the configuration of a cluster on Kubernetes. [`reading`] gives the files, [`plan`] their objects, and
//! [`writing`] puts those into effect.

mod plan;
mod reading;
mod writing;

use std::io::IsTerminal as _;
use std::path::Path;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use pbx_crds::Reason;
use pbx_crds::files::ConfigSource;
use pbx_crds::report::Report;
use serde_json::{Map, Value, json};
use similar::TextDiff;

use self::plan::Plan;
use self::reading::{Adjusted, is_conf};
use super::apply::{ACCEPT_FILE, hasten};
use super::report::has_secret;
use crate::action::Done;
use crate::cluster::Cluster;
use crate::cluster::api::{Api, Kind};
use crate::cluster::resource::Resource;
use crate::cluster::sources::{self, Files, Source, changes};
use crate::options::Options;
use crate::{Outcome, terminal};

const MAX_NAMES_SHOWN: usize = 20;
/// A change of one of these is the moment to ask about the ports.
const FILES_OF_PORTS: [&str; 3] = ["ari.conf", "http.conf", "manager.conf"];

pub fn apply(directory: &Path, timeout: Duration, options: &Options) -> Result<Outcome> {
    ensure!(
        options.is_kubernetes(),
        "-f is for Kubernetes: on a server, copy the files to /etc/asterisk and run pbxctl apply"
    );
    let files = reading::read(directory)?;
    let cluster = Cluster::one(options, None)?;
    let Cluster::Kubernetes(resource) = &cluster else {
        unreachable!("the options choose Kubernetes");
    };
    let adjusted = reading::adjust(files, &resource.object["spec"])?;
    let config = resource.config()?;
    let mut present = sources::read_all(&resource.api, &config)?;
    let mut plan = Plan::new(
        &resource.name,
        config.clone(),
        present.clone(),
        &adjusted.files,
    )?;
    for sentence in &plan.kept {
        terminal::warn(sentence);
    }
    if options.is_structured() {
        return print(plan, &config, &adjusted, options);
    }
    for new in &plan.sources[present.len()..] {
        present.push(unlisted(&resource.api, new)?);
    }

    let changed = show_difference(&present, &plan.sources, &adjusted);
    if plan.config != config {
        terminal::note(
            "spec.asterisk.config gets further ConfigMaps or Secrets. Running pods are replaced first, one by one.",
        );
        terminal::note(&config_line(&plan.config));
    }
    if has_writes(&present, &plan) && std::io::stdin().is_terminal() {
        terminal::confirm(
            options,
            &format!("This changes the files of {}", cluster.full_name()),
        )?;
    }
    let is_about_ports = changed.iter().any(|it| FILES_OF_PORTS.contains(&&**it));
    let doors = if is_about_ports {
        &adjusted.doors[..]
    } else {
        &[]
    };
    let doors = chosen_doors(resource, doors, options)?;

    let active = put_into_effect((&cluster, resource), present, &mut plan, timeout)?;
    let remarks = [Reason::ConfigIgnored, Reason::AsteriskIncomplete];
    let remarks = active
        .problems
        .iter()
        .filter(|it| remarks.contains(&it.reason));
    if doors.is_empty() {
        remarks.for_each(|it| terminal::warn(&it.message));
    } else {
        let doors = Value::from(doors);
        (resource.api).patch(
            Kind::PBX,
            &resource.name,
            &json!({"spec": {"doors": doors}}),
        )?;
        terminal::note(&format!(
            "The pods are now replaced, one by one, and then the ports are open. Write this below spec in your manifest:\n  doors: {doors}"
        ));
    }
    let (hash, node) = (active.config_hash.unwrap_or_default(), active.node);
    Done::print(
        options,
        format!("Configuration {hash} is in effect on {node}."),
    )?;
    Ok(if plan.kept.is_empty() {
        Outcome::Done
    } else {
        Outcome::Problem
    })
}

fn has_writes(present: &[Source], plan: &Plan) -> bool {
    let mut both = present.iter().zip(&plan.sources);
    both.any(|(old, new)| old.entries != new.entries)
}

/// Returns the active's report.
fn put_into_effect(
    (cluster, resource): (&Cluster, &Resource),
    mut present: Vec<Source>,
    plan: &mut Plan,
    timeout: Duration,
) -> Result<Report> {
    let (api, has_writes) = (&resource.api, has_writes(&present, plan));
    // Without pods, none starts before all its files are there: the operator waits for the ConfigMaps, and kubelet for the Secrets.
    let has_pods = !writing::pods(resource)?.is_empty();
    for source in present.iter_mut().filter(|it| has_pods && !it.exists()) {
        writing::write(api, source, &source.clone())?;
    }
    if plan.config != resource.config()? {
        let spec = json!({"spec": {"asterisk": {"config": plan.config}}});
        api.patch(Kind::PBX, &resource.name, &spec)?;
    }
    writing::wait_for_mounts(resource, &present, Instant::now() + timeout)?;
    let earlier = if has_pods && has_writes {
        writing::refusals(cluster)
    } else {
        Vec::new()
    };
    writing::write_all(api, &mut present, &mut plan.sources)?;
    resource.ensure_awake()?;
    for pod in cluster.nodes().iter().filter(|_| has_writes) {
        let _ = hasten(resource, pod);
    }
    writing::wait_for_trial(resource, &present, &earlier, Instant::now() + timeout)
}

/// Returns the paths of the files that change.
fn show_difference(present: &[Source], wanted: &[Source], adjusted: &Adjusted) -> Vec<String> {
    let [before, after]: [Files; 2] =
        [present, wanted].map(|it| it.iter().flat_map(Source::files).collect());
    let changed = changes(&before, &after);
    if !changed.is_empty() {
        terminal::print(&terminal::plain(&difference(&before, &after)));
    }
    // Each begins with the names of its files.
    let is_news =
        |it: &&String| before.is_empty() || changed.iter().any(|path| it.starts_with(path));
    for sentence in adjusted.changes.iter().filter(is_news) {
        terminal::note(sentence);
    }
    changed
}

/// The present state of an object that the spec does not name yet. An interrupted run may have made it.
fn unlisted(api: &Api, new: &Source) -> Result<Source> {
    let empty = Source {
        entries: Files::new(),
        ..new.clone()
    };
    let found = empty.read(api)?;
    let (kind, name) = (new.kind(), &new.name);
    ensure!(
        found.is_own || !found.exists(),
        "the {kind} {name} exists, and is not this cluster's: add it to spec.asterisk.config, or delete it"
    );
    Ok(Source {
        is_own: true,
        ..found
    })
}

/// A manifest without it would take the new sources away again.
fn config_line(config: &ConfigSource) -> String {
    format!(
        "Write this below spec.asterisk in your manifest:\n  config: {}",
        json!(config)
    )
}

fn print(
    mut plan: Plan,
    present: &ConfigSource,
    adjusted: &Adjusted,
    options: &Options,
) -> Result<Outcome> {
    for sentence in &adjusted.changes {
        terminal::note(sentence);
    }
    for source in &mut plan.sources {
        source
            .entries
            .retain(|key, _| key != ACCEPT_FILE || adjusted.files.contains_key(key));
    }
    let items: Vec<_> = plan.of_directory().map(Source::object).collect();
    options.print(
        &json!({"apiVersion": "v1", "kind": "List", "items": items}),
        String::new,
    )?;
    if plan.config != *present {
        terminal::note(&config_line(&plan.config));
    }
    terminal::note(
        "Nothing was changed. The Secrets are only encoded: encrypt them for Git. Large files need kubectl apply --server-side.",
    );
    Ok(Outcome::Done)
}

/// The lines of changed .conf files, without values if the file may hold a password; of the others only the names.
fn difference(before: &Files, after: &Files) -> String {
    let (mut lines, mut added, mut removed) = (Vec::new(), Vec::new(), Vec::new());
    for path in changes(before, after) {
        match (before.get(&path), after.get(&path)) {
            (None, _) => added.push(path),
            (_, None) => removed.push(path),
            (Some(old), Some(new)) if is_conf(&path) => {
                let is_secret = has_secret(&path, old) || has_secret(&path, new);
                let [old, new] = [old, new].map(|it| String::from_utf8_lossy(it));
                let diff = TextDiff::from_lines(&*old, &*new);
                let diff = diff
                    .unified_diff()
                    .context_radius(2)
                    .header(&path, &path)
                    .to_string();
                let (names, hunks) = (diff.lines().take(2), diff.lines().skip(2));
                let shown = |line: &str| {
                    if is_secret {
                        without_value(line)
                    } else {
                        line.to_owned()
                    }
                };
                lines.extend(names.map(str::to_owned).chain(hunks.map(shown)));
            }
            _ => lines.push(format!("Changed: {path}")),
        }
    }
    for (what, mut paths) in [("Added", added), ("Removed", removed)] {
        let more = paths.len().saturating_sub(MAX_NAMES_SHOWN);
        paths.truncate(MAX_NAMES_SHOWN);
        paths.extend((more > 0).then(|| format!("and {more} more")));
        lines.extend((!paths.is_empty()).then(|| format!("{what}: {}", paths.join(", "))));
    }
    lines.join("\n")
}

/// A line of a diff, up to its first word. A misspelt option would hide a password from any pattern.
fn without_value(line: &str) -> String {
    let (sign, text) = line.split_at(line.len().min(1));
    let text = text.trim();
    if text.is_empty() || sign == "@" || text.starts_with(['[', '#']) {
        return line.split(';').next().unwrap_or_default().to_owned();
    }
    let name = text.split_once(|it: char| !it.is_ascii_alphanumeric() && it != '_');
    format!("{sign}{} ...", name.map_or("", |it| it.0))
}

/// Those that are closed, and that a person at a terminal wants open. The status names the others.
fn chosen_doors(
    resource: &Resource,
    doors: &[(&str, String)],
    options: &Options,
) -> Result<Map<String, Value>> {
    let is_open = |name: &str| resource.object["spec"]["doors"][name]["enabled"] == true;
    let mut chosen = Map::new();
    for (name, fields) in doors {
        let (what, is_open) = match *name {
            "ami" => ("manager.conf offers AMI", is_open(name)),
            _ => (
                "http.conf offers its ports",
                is_open(name) || is_open("ari"),
            ),
        };
        let question = format!(
            "{what} to other machines. No firewall of a former server protects that here. Open it, by `{name}: {fields}` in spec.doors?"
        );
        if !is_open && terminal::ask(options, &question)? {
            chosen.insert((*name).into(), serde_yaml::from_str(fields)?);
        }
    }
    Ok(chosen)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_difference_shows_lines_and_no_password() {
        let files = |pjsip: &str, key: &str, other: &str| {
            let all = [("pjsip.conf", pjsip), ("a.pem", key), (other, "")];
            all.map(|(path, text)| (path.to_owned(), text.into()))
                .into()
        };
        let shown = difference(
            &files("[a]\r\npassword=first\r\n", "one\nkey\n", "old.conf"),
            &files(
                "[a]\r\npasword second\r\n[b]\r\n",
                "other\nkey\n",
                "new.conf",
            ),
        );
        assert!(
            shown.starts_with("Changed: a.pem\n--- pjsip.conf"),
            "{shown}"
        );
        assert!(
            shown.ends_with("\n+[b]\nAdded: new.conf\nRemoved: old.conf"),
            "{shown}"
        );
        assert!(
            !shown.contains("first") && !shown.contains("second"),
            "{shown}"
        );
    }
}
