//! Snapshots on disk: `current-<hash>/active` and `current-<hash>/standby` side by side, and the link `current`,
//! which Asterisk reads, to one of them.
//!
//! The folder's name begins with the link's, since AMI's actions on files take only a file whose real path begins with the text of `astetcdir`
//! (`is_restricted_file` in main/manager.c). Nothing else beside the snapshots may have such a name.
//! Files with placeholders give a folder whose hash is this node's own (`template.rs`).
//!
//! A snapshot is written under a temporary name and then renamed, so it is never seen incomplete. With `asterisk.managedDir` Asterisk may modify files in place
//! (`write_back.rs`). So snapshots share no files, and an existing snapshot is compared with its inputs before reuse, unless it is in
//! use. Within a snapshot, identical files are hard links: switching copies changes nothing for the modules that read them, and keeps Asterisk's
//! modifications.
//!
//! A pod's volume has room for three, so their owner calls [`prune`] before it writes one. Writing deletes none. Files are open to the owner and the group (see `mode_of`):
//! `out_dir` must carry Asterisk's group with the set-group-id bit (an emptyDir with `fsGroup` does), or belong to Asterisk's user.

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::fs::Permissions;
use std::io;
use std::ops::RangeInclusive;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use data_encoding::HEXLOWER;
use memchr::memmem::Finder;
use pbx_crds::Reason;
use pbx_crds::acknowledged::{self, Acknowledged};
use pbx_crds::report::Problem;
use pbx_crds::service::Protocol;
use pbx_crds::sidecar_config::FencedPorts;
use pbx_support::fs::{self, OpenConfined as _, symlink};
use sha2::{Digest as _, Sha256};

use crate::checks::invalid_files::InvalidFile;
use crate::error::ConfigError;
use crate::overlays::ari::AriEndpoint;
use crate::overlays::log_channel::LogChannel;
use crate::overlays::trunks::{RoleFiles, TrunkPlan};
use crate::overlays::voicemail::{ConfiguredPins, MessageStorage};
use crate::reading::contacts::ContactPlan;
use crate::reading::databases::Databases;
use crate::reading::http_access::HttpAccess;
use crate::reading::listeners::Listeners;
use crate::reading::manager::Manager;
use crate::reading::ports::rtp_ports;
use crate::reading::sources::Files;
use crate::reading::transports::Transport;
use crate::store::overwritten::Checksums;
use crate::store::source_archive::KeptFiles;
use crate::store::template::{self, Template};

/// Out of SHA-256's 64 hex digits: enough to tell configurations apart, and short in names and logs.
const HASH_DIGITS: usize = 12;
/// The link that Asterisk reads through.
const CURRENT: &str = "current";
/// How the name of a snapshot's folder begins.
pub(crate) const FOLDER_PREFIX: &str = "current-";
/// The link to the previous snapshot. Asterisk may have saved into it until a moment ago, and a restarted sidecar may return to it.
const PREVIOUS: &str = "before";
/// Suffix of a snapshot that is still being written.
const PARTIAL: &str = ".partial";
/// Limit of warnings in a status message; the log has all of them.
const MAX_WARNINGS_SHOWN: usize = 3;
pub(crate) const ACTIVE: &str = "active";
pub(crate) const STANDBY: &str = "standby";

/// A configuration, built and on disk, not yet in use: `activate` puts it to use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snapshot {
    /// Twelve hex digits over all names and contents, the AMI secret aside: equal on all nodes with
    /// equal inputs, whatever their values.
    pub hash: String,
    /// The directory that holds both copies.
    pub path: PathBuf,
    /// The folder that Asterisk is started with (`-C <config_dir>/asterisk.conf`); the same path for every
    /// snapshot.
    pub config_dir: PathBuf,
    /// The trunks that a promotion enables and a demotion disables.
    pub trunks: TrunkPlan,
    /// The SIP transports that Asterisk must have.
    pub transports: Vec<Transport>,
    /// The ways by which phones get in.
    pub listeners: Listeners,
    /// The ports of RTP and RTCP.
    pub rtp_ports: RangeInclusive<u16>,
    /// The ports of `chan_sip`, if sip.conf is in use.
    pub chan_sip_ports: Vec<FencedPorts>,
    /// The warnings that the owner has acknowledged.
    pub acknowledged: Arc<Acknowledged>,
    /// Of `warnings`, those on a file that has the content of an earlier version.
    pub earlier_contents: Vec<String>,
    /// How registrations of phones are replicated.
    pub contacts: ContactPlan,
    /// Who may reach the HTTP server.
    pub http_access: Arc<HttpAccess>,
    /// Who may reach AMI, and where.
    pub manager: Arc<Manager>,
    /// What it keeps in databases.
    pub databases: Arc<Databases>,
    /// Messages about settings of the user that have no effect.
    pub warnings: Vec<String>,
    /// Files that Asterisk refuses.
    pub invalid_files: Vec<InvalidFile>,
    /// The owner wants it applied in spite of the errors that Asterisk finds in it.
    pub is_accepted: bool,
    /// The owner has accepted it by its hash alone. Doing without a trial, as a GUI always does, is no such word.
    pub may_cut_off_phones: bool,
    /// The owner wants each node to reload it at once.
    pub skips_trial: bool,
    /// The user's files; none for a snapshot received from a peer.
    pub sources: Option<KeptFiles>,
    /// Over the user's files alone, whatever the release and the settings. Empty for a version of `asterisk.managedDir`, and where they are not known.
    pub files_digest: String,
    /// The mailboxes' PINs, if Asterisk saves changed ones in the spool.
    pub configured_pins: Option<Arc<ConfiguredPins>>,
    /// Where voicemail messages are kept.
    pub message_storage: MessageStorage,
    /// The files as they were built.
    pub checksums: Arc<Checksums>,
    /// The active's files that Asterisk may save, as they were built.
    pub writable: Arc<std::collections::BTreeMap<String, Vec<u8>>>,
    /// What its placeholders were replaced by, as far as this node knows.
    pub values: Arc<pbx_crds::node_values::Values>,
}

/// Results of analysing the files, which are not stored on disk.
#[derive(Debug)]
pub(crate) struct Analysis {
    pub(crate) writable: Files,
    pub(crate) transports: Vec<Transport>,
    pub(crate) warnings: Vec<String>,
    pub(crate) invalid_files: Vec<InvalidFile>,
    /// The ARI address for adding registrations, or a message saying why they are not replicated.
    pub ari_endpoint: Result<AriEndpoint, String>,
}

impl Snapshot {
    /// Gives a file that Asterisk reads a new time: at a reload, most modules pass over one whose time is the same.
    pub fn touch(&self, name: &str) {
        let file = fs::open(self.config_dir.join(name));
        let _ = file.and_then(|file| file.set_modified(SystemTime::now()));
    }

    /// A file that Asterisk refuses now, and did not with the files before.
    pub fn newly_invalid(&self, before: &Self) -> Option<&InvalidFile> {
        let was = |file: &&InvalidFile| {
            before
                .invalid_files
                .iter()
                .any(|known| known.name == file.name)
        };
        self.invalid_files.iter().find(|file| !was(file))
    }

    /// Why it would cut off phones that get through with `before`, unless its owner has accepted that. `service` has the ports of the Service, if phones come by one.
    pub fn listener_loss(&self, before: &Self, service: Option<&[crate::Port]>) -> Option<String> {
        self.listeners
            .loss(&before.listeners, service, &self.hash)
            .filter(|_| !self.may_cut_off_phones)
    }

    /// Its warnings and `more` as a problem for the status; `None` if there are none.
    pub fn problem_with(&self, more: &[String]) -> Option<Problem> {
        let message = summarize(&[&self.warnings[..], more].concat());
        (!message.is_empty()).then_some(Problem {
            reason: Reason::ConfigIgnored,
            message,
        })
    }

    /// Those that are known not to be PJSIP's. A sip.conf that no module reads may name the same port, and the transports may be in a database.
    pub fn udp_ports_of_chan_sip_alone(&self) -> Vec<u16> {
        let of_pjsip: Vec<_> = self.transports.iter().filter_map(|it| it.port).collect();
        let ports = self.chan_sip_ports.iter().map(|it| (it.protocol, it.port));
        let alone = ports
            .filter(|it| it.0 == Protocol::Udp && !of_pjsip.is_empty() && !of_pjsip.contains(it));
        alone.map(|(_, port)| port).collect()
    }

    /// Whether it has PJSIP trunks that only the active registers.
    pub fn has_registrations(&self) -> bool {
        !self.trunks.registrations.is_empty() || self.databases.shared.has_registrations()
    }

    /// Whether the files had placeholders, so that it holds this node's values.
    pub fn has_values(&self) -> bool {
        template::is_in(&self.path)
    }

    /// Whether the link that Asterisk reads through leads to one of its copies.
    pub fn is_linked(&self) -> bool {
        let out_dir = self.path.parent().unwrap_or(&self.path);
        linked_folder(out_dir, CURRENT).is_some_and(|folder| self.path.ends_with(folder))
    }

    /// The hash in its folder's name, which differs from [`Self::hash`] if it has values.
    pub(crate) fn folder_hash(&self) -> &str {
        let name = self.path.file_name().and_then(|name| name.to_str());
        let hash = name.and_then(|name| name.strip_prefix(FOLDER_PREFIX));
        hash.unwrap_or(&self.hash)
    }

    /// The log of the Asterisk that reads it.
    pub fn log_channel(&self) -> LogChannel {
        LogChannel::new(self.path.parent().unwrap_or(&self.path))
    }
}

/// The first few of `messages`, as one for the status.
pub fn summarize(messages: &[String]) -> String {
    let shown = &messages[..messages.len().min(MAX_WARNINGS_SHOWN)];
    let mut summary = shown.join("; ");
    let more = messages.len() - shown.len();
    if more > 0 {
        let _ = write!(summary, "; and {more} more, which the log names");
    }
    summary
}

pub(crate) fn folder_name(hash: &str) -> String {
    format!("{FOLDER_PREFIX}{hash}")
}

/// Lets Asterisk read this snapshot, with or without its trunks: one rename of one link. Asterisk
/// notices at its next reload or start. Setting what is set already changes nothing.
pub fn activate(snapshot: &Snapshot, is_active: bool) -> io::Result<()> {
    let variant = if is_active { ACTIVE } else { STANDBY };
    let folder = Path::new(snapshot.path.file_name().unwrap_or_default());
    let target = folder.join(variant);
    let current = fs::read_link(&snapshot.config_dir).ok();
    if current.as_ref() == Some(&target) {
        return Ok(());
    }
    // The link must not dangle.
    fs::metadata(snapshot.path.join(variant))?;
    let before = current.as_deref().and_then(Path::parent);
    if let Some(before) = before.filter(|before| *before != folder) {
        set_link(&snapshot.config_dir.with_file_name(PREVIOUS), before)?;
    }
    set_link(&snapshot.config_dir, &target)
}

/// Whether Asterisk reads a standby's copy through this link.
pub fn is_linked_to_standby(config_dir: &Path) -> bool {
    fs::read_link(config_dir).is_ok_and(|target| target.ends_with(STANDBY))
}

fn set_link(link: &Path, target: &Path) -> io::Result<()> {
    let next = link.with_file_name("link.next");
    match fs::remove_file(&next) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => symlink(target, &next)?,
    }
    fs::rename(&next, link)
}

/// The link that Asterisk reads through, below `out_dir`.
pub fn config_dir_of(out_dir: &Path) -> PathBuf {
    out_dir.join(CURRENT)
}

/// Writes both copies below `out_dir` unless they already exist.
pub(crate) fn write(
    mut role_files: RoleFiles,
    analysis: Analysis,
    template: Option<&Template>,
    out_dir: &Path,
) -> Result<Snapshot, ConfigError> {
    role_files.plan.further_modules = crate::overlays::trunks::further_modules(&role_files.active);
    let of_content = hash_of(&role_files, out_dir);
    let (folder, hash) = match template.map(Template::hash) {
        None => (folder_name(&of_content), of_content),
        // Two templates may give the same content on one node.
        Some(hash) => {
            let of_both = short_hash(&Sha256::digest(of_content + hash));
            (folder_name(&of_both), hash.to_owned())
        }
    };
    let path = out_dir.join(&folder);
    let is_in_use = linked_folder(out_dir, CURRENT).as_deref() == Some(&*folder);
    if !is_in_use && !matches_disk(&role_files, &path) {
        let files = (&role_files, &analysis.writable);
        write_new(files, template, out_dir, &folder).map_err(|source| ConfigError::Write {
            path: path.clone(),
            source,
        })?;
    }
    let chan_sip_ports = crate::overlays::chan_sip::ports(&role_files.active);
    Ok(Snapshot {
        hash,
        listeners: Listeners::read(&role_files.active, &analysis.transports, &chan_sip_ports),
        config_dir: config_dir_of(out_dir),
        trunks: role_files.plan,
        transports: analysis.transports,
        rtp_ports: rtp_ports(&role_files.active),
        chan_sip_ports,
        acknowledged: acknowledged_in(&role_files.active),
        earlier_contents: Vec::new(),
        http_access: Arc::new(HttpAccess::read(&role_files.active)),
        manager: Arc::new(Manager::of_built(&role_files.active)),
        databases: Arc::new(Databases::read(&role_files.active, &role_files.standby)),
        warnings: analysis.warnings,
        invalid_files: analysis.invalid_files,
        is_accepted: false,
        may_cut_off_phones: false,
        skips_trial: false,
        sources: None,
        files_digest: String::new(),
        configured_pins: ConfiguredPins::read(&role_files.active).map(Arc::new),
        message_storage: MessageStorage::read(&role_files.active),
        checksums: Arc::new(Checksums::of(&role_files.active, &role_files.standby)),
        writable: Arc::new(analysis.writable),
        values: Arc::default(),
        contacts: ContactPlan {
            ari_endpoint: analysis.ari_endpoint,
            unqualified_aors: Arc::new(role_files.unqualified_aors),
        },
        path,
    })
}

pub(crate) fn acknowledged_in(files: &Files) -> Arc<Acknowledged> {
    let text = files.get(acknowledged::FILE).map_or(&[][..], |it| it);
    // A comment in another encoding must not void the other lines.
    let (text, _) = encoding_rs::UTF_8.decode_with_bom_removal(text);
    Arc::new(Acknowledged::parse(&text))
}

/// Excludes `out_dir`, which appears in some files and may differ between nodes, so that equal inputs give equal hashes.
pub(crate) fn hash_of(role_files: &RoleFiles, out_dir: &Path) -> String {
    let mut hasher = Sha256::new();
    let dir_finder = Finder::new(out_dir.as_os_str().as_bytes());
    for files in [&role_files.active, &role_files.standby] {
        hasher.update((files.len() as u64).to_be_bytes());
        for (name, bytes) in files {
            let bytes = without(bytes, &dir_finder);
            for part in [name.as_bytes(), &bytes] {
                hasher.update((part.len() as u64).to_be_bytes());
                hasher.update(part);
            }
        }
    }
    short_hash(&hasher.finalize())
}

/// A digest as the hash of a configuration.
pub(crate) fn short_hash(digest: &[u8]) -> String {
    HEXLOWER.encode(digest)[..HASH_DIGITS].to_owned()
}

fn without<'a>(text: &'a [u8], part: &Finder<'_>) -> Cow<'a, [u8]> {
    if part.find(text).is_none() {
        return text.into();
    }
    let (mut rest, mut start) = (Vec::with_capacity(text.len()), 0);
    for found in part.find_iter(text) {
        rest.extend(&text[start..found]);
        start = found + part.needle().len();
    }
    rest.extend(&text[start..]);
    rest.into()
}

/// Whether the copies on disk match `role_files`.
fn matches_disk(role_files: &RoleFiles, path: &Path) -> bool {
    let is_same = |dir: &str, files: &Files| {
        let dir = path.join(dir);
        let mut files = files.iter();
        files.all(|(name, bytes)| fs::read(dir.join(name)).is_ok_and(|found| found == *bytes))
    };
    is_same(ACTIVE, &role_files.active) && is_same(STANDBY, &role_files.standby)
}

fn write_new(
    (role_files, writable): (&RoleFiles, &Files),
    template: Option<&Template>,
    out_dir: &Path,
    folder: &str,
) -> io::Result<()> {
    let building = out_dir.join(format!(".{folder}{PARTIAL}"));
    let in_use = linked_folder(out_dir, CURRENT).map(|name| out_dir.join(name));
    let written = write_copies(role_files, writable, &building, in_use.as_deref()).and_then(|()| {
        template.map_or(Ok(()), |template| template.write(&building))?;
        remove(&out_dir.join(folder))?;
        fs::rename(&building, out_dir.join(folder))
    });
    if written.is_err() {
        // A partial snapshot would take the space that the next build needs.
        let _ = remove(&building);
    }
    written
}

fn write_copies(
    role_files: &RoleFiles,
    writable: &Files,
    building: &Path,
    in_use: Option<&Path>,
) -> io::Result<()> {
    make_dir(building)?;
    let (active, standby) = (building.join(ACTIVE), building.join(STANDBY));
    let before = |copy: &str| in_use.map(|in_use| in_use.join(copy));
    write_files(
        (&role_files.active, writable),
        &active,
        before(ACTIVE).as_deref(),
        |_, _| None,
    )?;
    write_files(
        (&role_files.standby, &Files::new()),
        &standby,
        before(STANDBY).as_deref(),
        |name, bytes| {
            (role_files.active.get(name).map(Vec::as_slice) == Some(bytes))
                .then(|| active.join(name))
        },
    )
}

fn remove(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

/// Writes the files, or hard-links those for which `identical` returns an identical file. A file unchanged from `before` keeps its mtime: Asterisk detects
/// changes by size and mtime, and may hang if it needlessly restarts its TLS transports.
fn write_files(
    (files, writable): (&Files, &Files),
    dir: &Path,
    before: Option<&Path>,
    identical: impl Fn(&str, &[u8]) -> Option<PathBuf>,
) -> io::Result<()> {
    make_dir(dir)?;
    for (name, bytes) in files {
        let path = dir.join(name);
        make_dir(path.parent().unwrap_or(dir))?;
        if let Some(identical) = identical(name, bytes) {
            fs::hard_link(identical, &path)?;
        } else {
            let mut file = fs::OpenOptions::new()
                .write(true)
                .create_new(true)
                .mode(0o600)
                .open_confined(&path)?;
            file.set_permissions(Permissions::from_mode(mode_of(
                name,
                bytes,
                writable.contains_key(name),
            )))?;
            io::Write::write_all(&mut file, bytes)?;
            let same = before.map(|before| before.join(name));
            if let Some(time) = same.and_then(|same| mtime_if_equal(&same, bytes)) {
                file.set_modified(time)?;
            }
        }
    }
    Ok(())
}

/// The file's mtime, if its content equals `bytes`.
fn mtime_if_equal(path: &Path, bytes: &[u8]) -> Option<SystemTime> {
    let metadata = fs::metadata(path).ok()?;
    let is_same =
        metadata.len() == bytes.len() as u64 && fs::read(path).is_ok_and(|found| found == bytes);
    metadata.modified().ok().filter(|_| is_same)
}

/// A save whose change would be lost fails. Asterisk may write the other files also as another user than the sidecar, except what it reads or runs before it gives up root:
/// asterisk.conf, and scripts, which lie among the files for the dialplan and for `#exec`.
fn mode_of(name: &str, bytes: &[u8], is_writable: bool) -> u32 {
    match name {
        _ if bytes.starts_with(b"#!") => 0o750,
        // Asterisk saves no other files, and their readers may need to write: unixODBC passes over an odbc.ini that it cannot append to.
        _ if !is_writable && Path::new(name).extension().is_some_and(|it| it == "conf") => 0o440,
        "asterisk.conf" => 0o640,
        _ => 0o660,
    }
}

fn make_dir(dir: &Path) -> io::Result<()> {
    fs::create_dir_all_with_mode(dir, 0o750)
}

/// Makes room for one more snapshot. It keeps the `held` ones and the linked one, and the one before that if those are only one.
pub fn prune(out_dir: &Path, held: &[&Snapshot]) -> io::Result<()> {
    let held = held.iter().filter_map(|it| it.path.file_name()?.to_str());
    let mut kept: BTreeSet<String> = held.map(str::to_owned).collect();
    kept.extend(linked_folder(out_dir, CURRENT));
    if kept.len() < 2 {
        kept.extend(linked_folder(out_dir, PREVIOUS));
    }
    for entry in fs::read_dir(out_dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        let is_unfinished = name.starts_with('.') && name.ends_with(PARTIAL);
        if is_unfinished || (is_snapshot(&name) && !kept.contains(&*name)) {
            remove(&entry.path())?;
        }
    }
    Ok(())
}

/// The snapshot that a link leads to, or into.
fn linked_folder(out_dir: &Path, link: &str) -> Option<String> {
    let target = fs::read_link(out_dir.join(link)).ok()?;
    let name = target.iter().next()?.to_str()?;
    is_snapshot(name).then(|| name.to_owned())
}

fn is_snapshot(name: &str) -> bool {
    let name = name.strip_prefix(FOLDER_PREFIX).unwrap_or_default();
    name.len() == HASH_DIGITS && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}
