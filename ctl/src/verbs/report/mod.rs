//! `report [FILE]`: one archive for a bug report. All text goes through [`redact`], which [`secrets`] has taught; what cannot be had is listed in it.

mod redact;
mod secrets;

pub(super) use self::redact::has_secret;

use std::fs::File;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use clap::Args;
use flate2::Compression;
use flate2::write::GzEncoder;
use jiff::Timestamp;
use jiff::tz::TimeZone;
use pbx_crds::names::{self, CLUSTER_LABEL};
use pbx_recorder::file::SavedFlight;
use serde::Serialize;
use serde_json::Value;

use self::redact::Redactor;
use super::history::{self, Statuses};
use super::logs::line::Line;
use super::logs::source::{self, Source, Window};
use super::why::flights;
use super::{check, logs, why};
use crate::archive_file::ArchiveFile;
use crate::cluster::api::Kind;
use crate::cluster::resource::Resource;
use crate::cluster::{Cluster, operator};
use crate::options::Options;
use crate::parallel::at_once;
use crate::{Outcome, terminal};

const PRIVACY: &str = "Keys, tokens, passwords, PINs, URLs, commands and the environment's values are left out, and so are Asterisk's files and its verbose, \
                       DTMF and debug lines. Logs may still name phone numbers, people and addresses: look through the archive before you publish it.";

#[derive(Args)]
pub struct Arguments {
    /// The archive to write, or a folder for it [default: pbx-report-CLUSTER-TIME.tar.gz]
    file: Option<PathBuf>,
    /// The logs from this time on, written as for `logs`
    #[arg(long, value_name = "TIME", default_value = "24h", value_parser = logs::parse_time)]
    since: Timestamp,
}

#[derive(Serialize)]
struct Written<'a> {
    file: &'a Path,
    contents: Vec<&'a str>,
    missing: &'a [String],
}

/// The archive's files, while they are gathered.
struct Contents {
    redactor: Redactor,
    files: Vec<(String, Vec<u8>)>,
    missing: Vec<String>,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, None)?;
    let name = format!(
        "pbx-report-{}-{}",
        cluster.name(),
        Timestamp::now().strftime("%Y%m%dT%H%M%SZ")
    );
    let given = arguments.file.as_deref().unwrap_or(Path::new(""));
    let archive = ArchiveFile::create(given, &name)?;
    let spinner = terminal::spinner("gathering");
    let contents = Contents::gather(
        &cluster,
        Window {
            since: arguments.since,
            until: None,
        },
    );
    spinner.finish_and_clear();
    write(archive.file.as_file(), &name, &contents.files).context("cannot write the archive")?;
    let path = archive.persist()?;
    for sentence in &contents.missing {
        terminal::warn(sentence);
    }
    let written = Written {
        file: &path,
        contents: contents.files.iter().map(|(name, _)| &**name).collect(),
        missing: &contents.missing,
    };
    options.print(&written, || {
        terminal::plain(&format!("Wrote {}.", path.display()))
    })?;
    terminal::note(PRIVACY);
    Ok(Outcome::Done)
}

fn write(file: &File, folder: &str, files: &[(String, Vec<u8>)]) -> std::io::Result<()> {
    let mut archive = tar::Builder::new(GzEncoder::new(file, Compression::default()));
    for (name, bytes) in files {
        let mut header = tar::Header::new_gnu();
        header.set_size(bytes.len() as u64);
        header.set_mode(0o600);
        header.set_uid(0);
        header.set_gid(0);
        header.set_mtime(Timestamp::now().as_second().unsigned_abs());
        archive.append_data(&mut header, format!("{folder}/{name}"), &bytes[..])?;
    }
    archive.into_inner()?.finish()?.sync_all()
}

impl Contents {
    fn gather(cluster: &Cluster, window: Window) -> Self {
        let mut contents = Self {
            redactor: Redactor::new(),
            files: Vec::new(),
            missing: Vec::new(),
        };
        for error in secrets::learn(cluster, &mut contents.redactor) {
            contents.lacks(&format!(
                "some secrets are masked only where they look like one: {error:#}"
            ));
        }
        let statuses = cluster.statuses();
        contents.add_text(
            "check.txt",
            Ok(check::text(&check::of_cluster(cluster, &statuses))),
        );
        contents.add_text(
            "why.txt",
            why::answer(cluster, &statuses, None).map(|answer| answer.text()),
        );
        match cluster {
            Cluster::Kubernetes(resource) => contents.add_kubernetes(resource, window),
            Cluster::Servers(server) => {
                contents.add_object(
                    "sidecar.yaml",
                    serde_json::to_value(&server.config).map_err(Into::into),
                );
                contents.add_text(
                    "kernel.txt",
                    std::fs::read_to_string("/proc/version").map_err(Into::into),
                );
            }
        }
        contents.add_nodes(cluster, &statuses);
        let (lines, missing) = source::merge(cluster, &Source::all_of(&cluster.nodes()), window);
        contents.add_log("logs.txt", Ok(lines));
        for sentence in &missing {
            contents.lacks(sentence);
        }
        let readme = format!(
            "A report on {} by pbxctl {}. The logs begin at {}, and their times are UTC. check.txt has the versions.\n\n{PRIVACY}\n\nMissing:{}\n",
            cluster.full_name(),
            env!("CARGO_PKG_VERSION"),
            window.since.strftime("%Y-%m-%d %H:%M:%S"),
            if contents.missing.is_empty() {
                " nothing".into()
            } else {
                format!("\n- {}", contents.missing.join("\n- "))
            }
        );
        contents
            .files
            .insert(0, ("README.txt".into(), readme.into()));
        contents
    }

    fn add_kubernetes(&mut self, resource: &Resource, window: Window) {
        let (api, name) = (&resource.api, &resource.name);
        let labels = format!("{CLUSTER_LABEL}={name}");
        let list_of = |kinds: &[Kind]| {
            let lists = at_once(kinds, |kind| api.list(*kind, &labels)).into_iter();
            let items = lists.collect::<Result<Vec<_>>>()?.concat();
            Ok(serde_json::json!({"apiVersion": "v1", "kind": "List", "items": items}))
        };
        self.add_object("pbxcluster.yaml", Ok(resource.object.clone()));
        self.add_object("pods.yaml", list_of(&[Kind::POD]));
        let others = [
            Kind::SERVICE,
            Kind::ENDPOINT_SLICE,
            Kind::LEASE,
            Kind::NETWORK_POLICY,
            Kind::CLAIM,
        ];
        self.add_object("objects.yaml", list_of(&others));
        let is_own = |event: &Value| {
            let object = event["involvedObject"]["name"].as_str().unwrap_or_default();
            object == name || names::seat_of_pod(name, object).is_some()
        };
        let events = api.list(Kind::EVENT, "").map(|mut events| {
            events.retain(is_own);
            events.sort_by_key(|it| it["metadata"]["creationTimestamp"].to_string());
            events.into()
        });
        self.add_object("events.yaml", events);
        self.add_log("operator.txt", operator_log(resource, window));
    }

    fn add_nodes(&mut self, cluster: &Cluster, statuses: &Statuses) {
        for (node, error) in history::unreachable(statuses) {
            self.lacks(&format!(
                "status, metrics and recordings of {node} are missing: {error}"
            ));
        }
        for (node, _) in statuses.iter().filter(|(_, status)| status.is_ok()) {
            let get = |path: &str| cluster.sidecar(node)?.bytes(path);
            let object = |path: &str| Ok(serde_json::from_slice(&get(path)?)?);
            self.add_object(&format!("{node}/status.yaml"), object("/v1/status"));
            self.add_object(&format!("{node}/jobs.yaml"), object("/v1/jobs"));
            // These hold only numbers and the names of nodes, links and sensors.
            self.add(&format!("{node}/metrics.txt"), get("/metrics"));
            self.add(
                &format!("{node}/flights/current.pbxflight"),
                get(flights::CURRENT),
            );
            match cluster
                .sidecar(node)
                .and_then(|sidecar| sidecar.json::<Vec<SavedFlight>>(flights::SAVED))
            {
                Ok(saved) => saved.iter().for_each(|flight| {
                    self.add(
                        &format!("{node}/flights/{}", flight.name),
                        get(&format!("{}/{}", flights::SAVED, flight.name)),
                    );
                }),
                Err(error) => self.lacks(&format!(
                    "the saved recordings of {node} are missing: {error:#}"
                )),
            }
        }
    }

    fn add(&mut self, name: &str, bytes: Result<Vec<u8>>) {
        match bytes {
            Ok(bytes) => self.files.push((name.to_owned(), bytes)),
            Err(error) => self.lacks(&format!("{name} is missing: {error:#}")),
        }
    }

    fn add_text(&mut self, name: &str, text: Result<String>) {
        let lines = |text: String| {
            console::strip_ansi_codes(&text)
                .lines()
                .map(|line| self.redactor.text(line) + "\n")
                .collect::<String>()
        };
        self.add(name, text.map(lines).map(Into::into));
    }

    fn add_object(&mut self, name: &str, object: Result<Value>) {
        let text = object.and_then(|mut object| {
            self.redactor.value(&mut object);
            Ok(serde_yaml::to_string(&object)?)
        });
        self.add(name, text.map(Into::into));
    }

    fn add_log(&mut self, name: &str, lines: Result<Vec<Line>>) {
        let text = |lines: Vec<Line>| {
            lines
                .into_iter()
                .filter_map(|line| self.redactor.line(line))
                .map(|line| line.text(&TimeZone::UTC, false) + "\n")
                .collect::<String>()
        };
        self.add(name, lines.map(text).map(Into::into));
    }

    fn lacks(&mut self, sentence: &str) {
        self.missing.push(self.redactor.text(sentence));
    }
}

/// Without the lines about other clusters, which may be other users'.
fn operator_log(resource: &Resource, window: Window) -> Result<Vec<Line>> {
    let deployment = operator::deployment(resource)?;
    let labels = deployment["spec"]["selector"]["matchLabels"]
        .as_object()
        .into_iter()
        .flatten();
    let selector: Vec<String> = labels
        .map(|(name, value)| format!("{name}={}", value.as_str().unwrap_or_default()))
        .collect();
    let namespace = deployment["metadata"]["namespace"].as_str();
    let (api, mut lines) = (
        resource.api.in_namespace(namespace.unwrap_or_default()),
        Vec::new(),
    );
    for pod in api.list(Kind::POD, &selector.join(","))? {
        let name = pod["metadata"]["name"].as_str().unwrap_or_default();
        let log = api.log(name, source::since(window.since))?;
        lines.extend(source::read_lines(log, "-", "operator", window));
    }
    let is_own =
        |line: &Line, field: &str, own: &str| line.fields.get(field).is_none_or(|name| name == own);
    lines.retain(|line| {
        is_own(line, "namespace", &resource.namespace) && is_own(line, "cluster", &resource.name)
    });
    lines.sort_by_key(|line| line.time);
    Ok(lines)
}
