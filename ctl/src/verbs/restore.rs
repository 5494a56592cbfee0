//! `restore FILE` and `restore --stored NAME`: adds a backup's data to the cluster.

use std::fmt::Write as _;
use std::fs::File;
use std::io::{self, BufReader, Cursor, ErrorKind, Read, stdin};
use std::path::{Path, PathBuf};

use age::{Decryptor, Identity, IdentityFile};
use anyhow::{Context, Result, ensure};
use clap::Args;
use serde_json::Value;
use ureq::SendBody;
use ureq::http::Method;

use super::backup;
use super::backup_store::{self, Download};
use super::restore_database::{Restore, SAVED_IN};
use crate::Outcome;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::sidecar::{Refusal, Sidecar, in_verbs, with_query};
use crate::terminal::{self, plain};

/// How a file of age begins.
const AGE_MAGIC: &[u8] = b"age-encryption.org/";
/// The kinds of data in the report of a restore: their fields, and their names for people.
const KINDS: [(&str, &str); 5] = [
    ("messages", "voicemail messages"),
    ("greetings", "greetings and PINs"),
    ("files", "other files"),
    ("keys", "AstDB keys"),
    ("registrations", "registrations"),
];

#[derive(Args)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct Arguments {
    /// An archive of `backup`, or - for standard input
    #[arg(required_unless_present = "stored")]
    file: Option<PathBuf>,
    /// Take this archive of `backup --list` instead, or `latest`
    #[arg(long, value_name = "NAME", conflicts_with = "file")]
    stored: Option<String>,
    /// The age identity that decrypts the archive; it does not leave this machine
    #[arg(long, value_name = "FILE")]
    identity: Option<PathBuf>,
    /// Overwrite keys, greetings, PINs and files that have changed since the backup
    #[arg(long)]
    replace: bool,
    /// On the active server: like --replace, and also put back MariaDB and Asterisk's files, as a GUI needs it. The present ones are saved first
    #[arg(long)]
    with_database: bool,
    /// Restore what is still whole of a damaged archive
    #[arg(long, conflicts_with = "with_database")]
    salvage: bool,
    /// Only read the archive through, and say whether it would restore
    #[arg(long, conflicts_with_all = ["replace", "with_database", "salvage"])]
    dry_run: bool,
}

/// An encrypted archive that ends where age finds damage. The sidecar then says what can be done.
struct UpToDamage<R>(Option<R>);

impl<R: Read> Read for UpToDamage<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.0.as_mut().map_or(Ok(0), |it| it.read(buffer)) {
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::InvalidData | ErrorKind::UnexpectedEof
                ) =>
            {
                self.0 = None;
                Ok(0)
            }
            read => read,
        }
    }
}

fn open_file(path: &Path) -> Result<Download> {
    let shown = path.display().to_string();
    ensure!(
        !path.is_dir(),
        "{shown} is a folder: pack it with tar -czf, and name that archive"
    );
    let file: Box<dyn Read> = if path == Path::new("-") {
        Box::new(stdin())
    } else {
        Box::new(File::open(path).with_context(|| format!("cannot read {shown}"))?)
    };
    Ok(Download {
        name: shown,
        bytes: file,
        replaces_damaged: false,
    })
}

/// The archive itself, whether or not it is encrypted.
fn decrypted(mut archive: Box<dyn Read>, identity: Option<&Path>) -> Result<Box<dyn Read>> {
    let mut beginning = Vec::new();
    let mut limited = archive.by_ref().take(AGE_MAGIC.len() as u64);
    limited.read_to_end(&mut beginning)?;
    let is_encrypted = beginning == AGE_MAGIC;
    let archive = Cursor::new(beginning).chain(archive);
    if !is_encrypted {
        return Ok(Box::new(archive));
    }
    let path =
        identity.context("it is encrypted: name the file of its age identity with --identity")?;
    let unreadable = || format!("cannot read the age identity {}", path.display());
    let file = BufReader::new(File::open(path).with_context(unreadable)?);
    let identities = IdentityFile::from_buffer(file).with_context(unreadable)?;
    let identities = identities.into_identities().with_context(unreadable)?;
    let identities = identities.iter().map(|it| &**it as &dyn Identity);
    let content = Decryptor::new(archive)?.decrypt(identities);
    let content = content.with_context(|| format!("{} does not decrypt it", path.display()))?;
    Ok(Box::new(UpToDamage(Some(content))))
}

/// `local`, or else the stored archive by way of `sidecar`.
fn open(
    local: Option<Download>,
    arguments: &Arguments,
    cluster: &Cluster,
    sidecar: &Sidecar,
) -> Result<Download> {
    let wanted = arguments.stored.as_deref().unwrap_or_default();
    local.map_or_else(|| backup_store::open(sidecar, cluster.name(), wanted), Ok)
}

fn dry_run(
    local: Option<Download>,
    cluster: &Cluster,
    arguments: &Arguments,
    options: &Options,
) -> Result<Outcome> {
    let sidecar = cluster.authorized(&backup::source(cluster)?)?;
    let Download {
        name,
        bytes,
        replaces_damaged,
    } = open(local, arguments, cluster, &sidecar)?;
    let unchecked = || format!("cannot check {name}");
    let file = decrypted(bytes, arguments.identity.as_deref()).with_context(unchecked)?;
    let spinner = terminal::spinner(&format!("reading {name} at {}", sidecar.node));
    let route = "/v1/restore?dryRun=true";
    let response = sidecar.transfer(Method::POST, route, SendBody::from_owned_reader(file));
    let response = response.map_err(|error| match Refusal::reason_of(&error) {
        Some("BadArchive") => error.context(format!("{name} would not restore")),
        _ => error.context(unchecked()),
    })?;
    let checked: Value = sidecar.parse(route, &sidecar.read(response)?)?;
    spinner.finish_and_clear();
    let lacks = checked["lacks"].as_array().into_iter().flatten();
    let lacks = lacks.map(|it| format!("Not in it: {}", plain(it.as_str().unwrap_or_default())));
    let counts = backup::describe_counts(&checked["counts"]);
    let lines = [format!(
        "{name} would restore. It holds {counts}. Nothing was changed."
    )];
    let lines: Vec<_> = lines.into_iter().chain(lacks).collect();
    options.print(&checked, || lines.join("\n"))?;
    Ok(if replaces_damaged || lines.len() > 1 {
        Outcome::Problem
    } else {
        Outcome::Done
    })
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let local = arguments.file.as_deref().map(open_file).transpose()?;
    let cluster = Cluster::one(options, None)?;
    if arguments.dry_run {
        return dry_run(local, &cluster, arguments, options);
    }
    let sidecar = cluster.authorized(&cluster.active()?.report.node)?;
    let database = arguments
        .with_database
        .then(|| Restore::check(&cluster, &sidecar.node))
        .transpose()?;
    if database.is_some() {
        let name = cluster.full_name();
        terminal::confirm(
            options,
            &format!(
                "This takes the database, Asterisk's files and the keys of {name} back to the backup. The present ones are saved in {SAVED_IN} first"
            ),
        )?;
    } else if arguments.replace {
        terminal::confirm(
            options,
            &format!(
                "This overwrites what has changed in {} since the backup",
                cluster.full_name()
            ),
        )?;
    }
    // After the question: a download that nobody reads is cut off.
    let download = open(local, arguments, &cluster, &sidecar)?;
    let (shown, file) = (download.name, download.bytes);
    if arguments.stored.is_some() {
        terminal::note(&format!("Restoring {shown}."));
    }
    let failed = || format!("cannot restore {shown}");
    let mut file = decrypted(file, arguments.identity.as_deref()).with_context(failed)?;
    let mut begun = None;
    if let Some(database) = &database {
        let (copy, parts) = database.read(file).with_context(failed)?;
        database.begin(&parts, options).with_context(failed)?;
        (file, begun) = (Box::new(copy), Some((database, parts)));
    }
    let failed = || match database {
        Some(_) => format!("only the database of {shown} is restored: run this command again"),
        None => failed(),
    };
    let spinner = terminal::spinner(&format!("restoring at {}", sidecar.node));
    let route = with_query(
        "/v1/restore",
        &[
            (
                "replace",
                (arguments.replace || arguments.with_database).then_some("true"),
            ),
            ("deleteKeys", arguments.with_database.then_some("true")),
            ("salvage", arguments.salvage.then_some("true")),
        ],
    );
    let response = sidecar.transfer(Method::POST, &route, SendBody::from_owned_reader(file));
    let response = response.with_context(failed)?;
    let mut report: Value = sidecar.parse(&route, &sidecar.read(response)?)?;
    spinner.finish_and_clear();
    let mut last_line = String::new();
    if let Some((database, parts)) = begun {
        database
            .finish(parts)
            .context("all is restored, but Asterisk may not run with it yet")?;
        if let Some(left) = report["left"].as_array_mut() {
            left.retain(|it| it["part"] != "configuration" && it["what"] != "services/mariadb");
        }
        last_line = format!(
            "The database and Asterisk's files are restored and applied. The former ones are in the newest archive of {SAVED_IN}."
        );
    }
    options.print(&report, || {
        (describe(&report) + &last_line).trim_end().to_owned()
    })?;
    Ok(if download.replaces_damaged {
        Outcome::Problem
    } else {
        outcome(&report)
    })
}

/// The report of a restore, from an archive or from the trash.
pub fn describe(report: &Value) -> String {
    let row = |(field, name): &(&str, &str)| {
        let counts = ["restored", "present", "left"]
            .map(|count| report[field][count].as_u64().unwrap_or(0).to_string());
        std::iter::once((*name).to_owned()).chain(counts).collect()
    };
    let mut text = terminal::table(
        &["DATA", "RESTORED", "ALREADY THERE", "NOT RESTORED"],
        &KINDS.iter().map(row).collect::<Vec<_>>(),
    );
    if let Some(damage) = report["damage"].as_str() {
        let _ = writeln!(text, "The archive is damaged: {}.", plain(damage));
    }
    for folder in report["archive"]["leftOut"]
        .as_array()
        .into_iter()
        .flatten()
    {
        let _ = writeln!(
            text,
            "The archive was made without {}.",
            plain(folder.as_str().unwrap_or_default())
        );
    }
    if let Some(count) = report["deletedKeys"].as_u64() {
        let _ = writeln!(
            text,
            "Deleted, since the backup lacks them: {count} of AstDB's keys"
        );
    }
    for item in report["left"].as_array().into_iter().flatten() {
        let [what, why] = ["what", "why"].map(|field| item[field].as_str().unwrap_or_default());
        let _ = writeln!(
            text,
            "Not restored: {}: {}",
            plain(what),
            plain(&in_verbs(why))
        );
    }
    text
}

/// A problem if anything was not restored. Registrations do not count: those of any older backup have expired.
pub fn outcome(report: &Value) -> Outcome {
    let mut kinds = KINDS.iter().filter(|(field, _)| *field != "registrations");
    if report["damage"].is_string()
        || report["incomplete"] == true
        || kinds.any(|(field, _)| report[field]["left"].as_u64().unwrap_or(0) > 0)
    {
        Outcome::Problem
    } else {
        Outcome::Done
    }
}
