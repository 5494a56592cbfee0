//! `backup [FILE]`: saves one archive of the cluster's data, and reads it back.

use std::fmt::Write as _;
use std::io::{self, BufRead as _, BufReader, IsTerminal as _, Read, Seek as _, Write};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};
use clap::Args;
use flate2::read::GzDecoder;
use indicatif::HumanBytes;
use pbx_crds::reason::Mark;
use pbx_crds::report::VOTER;
use serde_json::{Value, json};
use ureq::http::Method;

use super::backup_services::Dumps;
use super::backup_store;
use crate::Outcome;
use crate::archive_file::ArchiveFile;
use crate::cluster::{Cluster, active_of};
use crate::options::Options;
use crate::sidecar::{in_verbs, with_query};
use crate::terminal::{self, counted, plain};

/// Where Debian's Asterisk finds `custom/NAME`.
const LOCAL_SOUNDS: &str = "/usr/local/share/asterisk/sounds";

#[derive(Args)]
pub struct Arguments {
    /// The archive to write, a folder for it, or - for standard output [default: CLUSTER-TIME.tar.gz]
    file: Option<PathBuf>,
    /// Also these folders, such as fax
    #[arg(long, value_name = "FOLDERS")]
    include: Option<String>,
    /// Leave out recordings, faxes and the other replicated folders of the spool, but for the call records
    #[arg(long, conflicts_with_all = ["list", "now"])]
    no_recordings: bool,
    /// Take the data from this node [default: the active]
    #[arg(long)]
    node: Option<String>,
    /// Show the archives in the destination of the backups by schedule
    #[arg(long, conflicts_with_all = ["file", "include"])]
    list: bool,
    /// Have the active store an archive in that destination now
    #[arg(long, conflicts_with_all = ["file", "include", "node", "list"])]
    now: bool,
}

/// What an archive says of itself.
#[derive(Default)]
struct Contents {
    manifest: Value,
    /// Single files that could not be saved.
    unreadable: Vec<Value>,
    /// It was added after the sidecar had written the manifest.
    has_mariadb: bool,
    /// The services that could not be saved, each with `what` and `why`.
    unsaved: Vec<Value>,
}

impl Contents {
    fn outcome(&self) -> Outcome {
        if self.unreadable.is_empty() && self.unsaved.is_empty() {
            Outcome::Done
        } else {
            Outcome::Problem
        }
    }
}

/// A reader that also writes what it reads.
struct Tee<R, W>(R, W);

impl<R: Read, W: Write> Read for Tee<R, W> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.write_all(&buffer[..length])?;
        Ok(length)
    }
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, arguments.node.as_deref())?;
    let choose_node = || arguments.node.clone().map_or_else(|| source(&cluster), Ok);
    if arguments.list {
        return backup_store::list(&cluster.authorized(&choose_node()?)?, options);
    }
    if arguments.now {
        return backup_store::make(&cluster, options);
    }
    let given = arguments.file.as_deref().unwrap_or(Path::new(""));
    let is_piped = given == Path::new("-");
    ensure!(
        !is_piped || !io::stdout().is_terminal(),
        "an archive is not written to a terminal: name a file"
    );
    let name = cluster.name();
    ensure!(
        given.as_os_str() != name || given.is_dir(),
        "{name} would be the archive's name: choose the cluster with --pbx {name}"
    );
    let time = jiff::Timestamp::now().strftime("%Y-%m-%dT%H-%M-%SZ");
    let saved = (!is_piped)
        .then(|| ArchiveFile::create(given, &format!("{name}-{time}")))
        .transpose()?;

    let node = choose_node()?;
    warn_of_omissions(&cluster, &node);
    let all = (!arguments.no_recordings).then_some("all");
    let include = arguments.include.as_deref().into_iter().chain(all);
    let include = include.collect::<Vec<_>>().join(",");
    let query = with_query(
        "/v1/backup",
        &[("include", Some(&*include).filter(|it| !it.is_empty()))],
    );
    let dumps = Dumps::make(&cluster);
    let unsaved = dumps.failures.iter();
    let unsaved: Vec<_> = unsaved
        .map(|(what, why)| json!({"what": what, "why": why}))
        .collect();
    let archive = cluster
        .authorized(&node)?
        .transfer(Method::GET, &query, ())?
        .into_body()
        .into_reader();
    let failed = || format!("the backup from {node} failed, and is unusable");
    let mut archive: Box<dyn Read> = if dumps.is_empty() {
        Box::new(archive)
    } else {
        Box::new(dumps.append_to(archive).with_context(failed)?)
    };
    let Some(mut saved) = saved else {
        let mut tee = Tee(archive, io::stdout().lock());
        let contents = Contents {
            unsaved,
            ..read(&mut tee).with_context(failed)?
        };
        io::copy(&mut tee, &mut io::sink())
            .and_then(|_| tee.1.flush())
            .with_context(failed)?;
        for line in format!("Saved from {node}: {}", describe(&contents)).lines() {
            terminal::note(line);
        }
        return Ok(contents.outcome());
    };
    let spinner = terminal::spinner(&format!("saving from {node}"));
    let file = saved.file.as_file_mut();
    let bytes = io::copy(&mut archive, file).with_context(failed)?;
    file.sync_all()
        .and_then(|()| file.rewind())
        .with_context(failed)?;
    let contents = Contents {
        unsaved,
        ..read(file).with_context(failed)?
    };
    let path = saved.persist()?;
    spinner.finish_and_clear();

    let result = json!({"file": path.to_string_lossy(), "bytes": bytes, "manifest": contents.manifest, "unreadable": contents.unreadable, "unsavedServices": contents.unsaved});
    options.print(&result, || {
        plain(&format!(
            "Saved {} ({}) from {node}: {}",
            path.display(),
            HumanBytes(bytes),
            describe(&contents)
        ))
    })?;
    Ok(contents.outcome())
}

/// What the archive's own list of omissions cannot know.
fn warn_of_omissions(cluster: &Cluster, node: &str) {
    let status = cluster
        .sidecar(node)
        .and_then(|sidecar| sidecar.status())
        .ok();
    let unused = status
        .as_ref()
        .and_then(|it| it.report.find_problem(|it| it.has(Mark::FilesNotInUse)));
    if let Some(reason) = unused.map(|problem| &problem.reason) {
        terminal::warn(&format!(
            "the archive gets Asterisk's files as they were last saved, which are not those in use ({reason}); docs/reload.md says how to get those"
        ));
    }
    if let Cluster::Servers(server) = cluster {
        let is_replicated = server
            .config
            .asterisk
            .copied_folders
            .iter()
            .any(|folder| Path::new(LOCAL_SOUNDS).starts_with(folder));
        if !is_replicated
            && std::fs::read_dir(LOCAL_SOUNDS).is_ok_and(|mut entries| entries.next().is_some())
        {
            terminal::warn(&format!(
                "{LOCAL_SOUNDS} is not replicated, and so is in no archive: back it up yourself"
            ));
        }
    }
}

/// The active; while there is none, which is when a backup is wanted most, any node with data.
pub fn source(cluster: &Cluster) -> Result<String> {
    let statuses = cluster.statuses();
    let with_data = statuses
        .iter()
        .filter_map(|(_, status)| status.as_ref().ok())
        .find(|status| status.report.detail != VOTER);
    match active_of(&statuses).or(with_data) {
        Some(status) => Ok(status.report.node.clone()),
        None => Ok(cluster.active()?.report.node),
    }
}

/// Reads the archive to its end, where gzip's checksum is.
fn read(archive: impl Read) -> Result<Contents> {
    let (mut archive, mut contents) = (
        tar::Archive::new(GzDecoder::new(archive)),
        Contents::default(),
    );
    for entry in archive.entries()? {
        let entry = entry?;
        match &*entry.path_bytes().into_owned() {
            b"manifest.json" => contents.manifest = serde_json::from_reader(entry)?,
            b"services/mariadb" => contents.has_mariadb = true,
            // Of several the last has all lines.
            b"left-out.jsonl" => {
                contents.unreadable.clear();
                for line in BufReader::new(entry).lines() {
                    contents.unreadable.push(serde_json::from_str(&line?)?);
                }
            }
            _ => {}
        }
    }
    io::copy(&mut archive.into_inner(), &mut io::sink())?;
    ensure!(contents.manifest.is_object(), "it has no manifest.json");
    Ok(contents)
}

/// The `counts` of a manifest, as a sentence without its end.
pub fn describe_counts(counts: &Value) -> String {
    let kinds = [
        ("configurationFiles", "configuration file"),
        ("keys", "AstDB key"),
        ("registrations", "registration"),
        ("messages", "voicemail message"),
        ("files", "other file"),
    ];
    let counts = kinds.map(|(field, noun)| counted(counts[field].as_u64().unwrap_or(0), noun));
    counts.join(", ")
}

fn describe(contents: &Contents) -> String {
    let mut text =
        describe_counts(&contents.manifest["counts"]) + ".\nIt holds passwords: keep it safe.\n";
    let left_out = contents.manifest["leftOut"]
        .as_array()
        .into_iter()
        .flatten()
        .filter(|item| !contents.has_mariadb || item["what"] != "your database")
        .chain(&contents.unsaved)
        .map(|item| (&item["what"], &item["why"]));
    for (what, why) in left_out.chain(
        contents
            .unreadable
            .iter()
            .map(|file| (&file["path"], &file["why"])),
    ) {
        let what = what
            .as_str()
            .map_or_else(|| what.to_string(), str::to_owned);
        let _ = writeln!(
            text,
            "Not in it: {what}: {}",
            in_verbs(why.as_str().unwrap_or_default())
        );
    }
    text
}
