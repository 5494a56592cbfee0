//! Writes a plan into the API server, and waits for what the pods make of it.

use std::thread::sleep;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail};
use pbx_crds::reason::Mark;
use pbx_crds::report::{Problem, Report, ReportedRole};
use pbx_crds::{Reason, files, names};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::cluster::api::{Api, Kind};
use crate::cluster::resource::Resource;
use crate::cluster::sources::{Source, changes};
use crate::terminal;
use crate::verbs::apply::ACCEPT_FILE;

const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// A refusal may be of the files before, until kubelet has brought the new ones.
const REFUSAL_TIME: Duration = Duration::from_secs(3);
/// It would keep the passwords of a file that has moved into a Secret.
const KUBECTLS_COPY: &str = "kubectl.kubernetes.io/last-applied-configuration";
/// Begins a line of [`ACCEPT_FILE`], whose content is no part of a configuration.
const STAMP: &str = "; versions of the Secrets:";

/// Makes `present` equal to `wanted`, unless somebody has changed it since it was read.
pub fn write(api: &Api, present: &mut Source, wanted: &Source) -> Result<()> {
    let keys = changes(&present.entries, &wanted.entries);
    let (kind, name) = (wanted.kind(), &wanted.name);
    // The spec may name a Secret that its owner, or cert-manager, has yet to make.
    let is_awaited = wanted.is_secret && !wanted.is_own;
    let written = if keys.is_empty() && (present.exists() || is_awaited) {
        return Ok(());
    } else if !present.exists() {
        api.create(kind, &wanted.object())
    } else {
        let contents: Vec<_> = keys
            .iter()
            .map(|it| wanted.entries.get(it).cloned())
            .collect();
        let mut patch = present.patch(keys.iter().zip(&contents));
        patch["metadata"]["annotations"] = json!({KUBECTLS_COPY: null});
        api.patch(kind, name, &patch)
    };
    let mut written = written.with_context(|| {
        format!("cannot write the {kind} {name}, so the files may be of two versions: correct the cause, and run this again")
    })?;
    present.resource_version = written["metadata"]["resourceVersion"].take();
    present.entries.clone_from(&wanted.entries);
    Ok(())
}

/// The Secrets come first: the operator has the pods fetch all their files once a ConfigMap changes.
///
/// A pod reports only which ConfigMaps it has judged, since a Secret's digest would let a reader try passwords. So one of those names the Secrets' versions.
pub fn write_all(api: &Api, present: &mut [Source], wanted: &mut [Source]) -> Result<()> {
    let mut stamp = STAMP.to_owned();
    for (present, wanted) in present.iter_mut().zip(&*wanted).filter(|it| it.1.is_secret) {
        write(api, present, wanted)?;
        if !present.is_foreign {
            stamp = format!("{stamp} {}", present.resource_version);
        }
    }
    let is_first =
        |it: &&mut Source| !it.is_secret && !it.is_foreign && it.key_of(ACCEPT_FILE).is_some();
    if let Some(first) = wanted.iter_mut().find(is_first).filter(|_| stamp != STAMP) {
        let accepted = first.entries.entry(ACCEPT_FILE.into()).or_default();
        let text = String::from_utf8_lossy(accepted);
        let lines = text.lines().filter(|it| !it.starts_with(STAMP));
        *accepted = lines
            .chain([&*stamp, ""])
            .collect::<Vec<_>>()
            .join("\n")
            .into();
    }
    let mut maps = present
        .iter_mut()
        .zip(&*wanted)
        .filter(|it| !it.1.is_secret);
    maps.try_for_each(|(present, wanted)| write(api, present, wanted))
}

pub fn pods(resource: &Resource) -> Result<Vec<Value>> {
    let labels = format!("{}={}", names::CLUSTER_LABEL, resource.name);
    resource.api.list(Kind::POD, &labels)
}

fn mounts(pod: &Value, source: &Source) -> bool {
    let mut volumes = pod["spec"]["volumes"].as_array().into_iter().flatten();
    let (kind, field) = if source.is_secret {
        ("secret", "secretName")
    } else {
        ("configMap", "name")
    };
    volumes.any(|it| it[kind][field] == *source.name)
}

/// A pod that lacks a source would take the files that go there for removed.
pub fn wait_for_mounts(resource: &Resource, sources: &[Source], until: Instant) -> Result<()> {
    let mut spinner = None;
    while !(pods(resource)?.iter()).all(|pod| sources.iter().all(|it| mounts(pod, it))) {
        if Instant::now() > until {
            bail!(
                "the pods are still being replaced, and no file was changed: see kubectl pbx status, and run this again"
            );
        }
        spinner.get_or_insert_with(|| terminal::spinner("replacing the pods"));
        sleep(POLL_INTERVAL * 3);
    }
    spinner.inspect(indicatif::ProgressBar::finish_and_clear);
    Ok(())
}

fn reports(cluster: &Cluster) -> Vec<Report> {
    let statuses = cluster.statuses().into_iter();
    statuses
        .filter_map(|(_, it)| Some(it.ok()?.report))
        .collect()
}

fn refusal_of(report: &Report) -> Option<&Problem> {
    report.find_problem(|it| it.has(Mark::FilesRefused))
}

/// What the nodes refuse now.
pub fn refusals(cluster: &Cluster) -> Vec<Problem> {
    let reports = reports(cluster);
    reports.iter().filter_map(refusal_of).cloned().collect()
}

/// Returns the active's report once it runs the files. `earlier`: the refusals of the files before.
pub fn wait_for_trial(
    resource: &Resource,
    sources: &[Source],
    earlier: &[Problem],
    until: Instant,
) -> Result<Report> {
    let digest = |source: &Source| {
        let all = source.files();
        files::digest(all.iter().map(|(path, it)| (&**path, &**it)))
    };
    let digests: Vec<_> = sources
        .iter()
        .filter(|it| !it.is_secret)
        .map(digest)
        .collect();
    let has_judged = |report: &Report| {
        let judged = report.files.as_deref().unwrap_or_default();
        digests.iter().all(|it| judged.contains(it))
    };
    let (mut refused_since, spinner) = (None, terminal::spinner("waiting for the trial"));
    let mut cluster =
        Cluster::Kubernetes(Resource::new(&resource.api, resource.object.clone())?.into());
    let outcome = loop {
        // A new cluster gets its token only now.
        cluster.refresh()?;
        let reports = reports(&cluster);
        let refusal = reports.iter().find_map(|report| {
            let is_new = |it: &&Problem| has_judged(report) || !earlier.contains(it);
            Some((report, refusal_of(report).filter(is_new)?))
        });
        refused_since = refusal.and(refused_since.or(Some(Instant::now())));
        let active = reports.iter().find(|it| it.role == ReportedRole::Active);
        if let Some((report, problem)) = refusal {
            if has_judged(report) || refused_since.is_some_and(|it| it.elapsed() >= REFUSAL_TIME) {
                break Err(format!(
                    "{} refuses the files: {}",
                    report.node, problem.message
                ));
            }
        } else if let Some(active) = active.filter(|it| has_judged(it) && refusal_of(it).is_none())
        {
            break Ok(active.clone());
        }
        if Instant::now() > until {
            let problem = active.and_then(|it| it.problem_of(&Reason::ConfigWaiting));
            let why = problem.map_or("see kubectl pbx status", |it| &it.message);
            break Err(format!(
                "the files are written, and not in effect yet: {why}"
            ));
        }
        sleep(POLL_INTERVAL);
    };
    spinner.finish_and_clear();
    outcome.map_err(anyhow::Error::msg)
}
