//! Builds the configuration directory that Asterisk reads, since it never reads the mounted
//! ConfigMap (that changes under both nodes at once).
//!
//! **Precedence**, later over earlier:
//! 1. the image's defaults (`defaults_dir`, a copy of its /etc/asterisk), without Asterisk's samples of listeners, accounts and dialplans (`sample_filter.rs`);
//! 2. the user's files (`user_dirs`, in order): a file replaces the default of the same name as a
//!    whole;
//! 3. ours, added to what is there (see `adoption.rs` and `overrides.rs`; AMI and HTTP end up on loopback whatever
//!    the user says).
//!
//! Anything that Asterisk ignores or reads from a database is ignored here too. The reference is its main/config.c and `res_sorcery_config.c`, whose
//! relevant parts are the same in releases 20 to 23.
//!
//! **Trunks**: every snapshot has two copies, the active's and the standby's, which lacks the registrations (`trunks.rs`). Asterisk reads through one
//! symlink; a promotion switches it and reloads the affected modules. The user's statements are never re-rendered. The active's copy is the user's
//! text, with paths below /etc/asterisk rewritten (`path_rewrite.rs`) and statements appended. The standby's copy has lines blanked, so that line
//! numbers in Asterisk's messages stay correct.
//!
//! Reading order: `reading/`, `overlays/` and `store/`, which `build_from` below connects. Then `checks/`, `changes/` and `managed/`.
//! Not here: when to build, when to switch, and the reload itself (`pbx-asterisk`).
//!
//! Invariants:
//! - Every action, event and module that the sidecar uses is in [`requirements`].
//! - A value from a file is in no message.
//! - A node's values are neither in the configuration's hash nor sent to a peer.
//! - Asterisk keeps the owner's address rules, and they judge the real sender (`http_access.rs`, `sip_rules.rs`).

#![cfg_attr(test, allow(clippy::disallowed_methods))]

mod changes;
mod checks;
mod error;
mod managed;
mod overlays;
mod reading;
mod store;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};
use std::path::PathBuf;

use pbx_crds::node_values::{ADDRESS, Values};

use changes::affected_modules;
pub use changes::affected_modules::ChangedFiles;
pub use changes::expected::{ExpectedObjects, expected_objects};
pub use changes::restart::{ChangeNeed, need_of};
pub use checks::database_failures;
pub use checks::drain_check::drain_blocker;
pub use checks::load_errors::source_and_message;
pub use checks::load_report::LoadReport;
pub use checks::preflight::{Preflight, assume_values, preflight};
pub use checks::requirements;
pub use checks::unresolved_hosts::UnresolvedHost;
use checks::{closed_ports, ignored_settings, invalid_files, unexpanded_env};
pub use error::{ConfigError, join_names};
pub use managed::replacements::Replacements;
pub use managed::takeover::{Takeover, adapt, take_over};
pub use managed::{outside_certificates, write_back};
use managed::{own_file, takeover};
pub use overlays::ari::AriEndpoint;
pub use overlays::call_files::{SPOOL_MODULE, SPOOL_NOLOAD};
pub use overlays::hep::{HEP_PORT, capture_server};
pub use overlays::log_channel::LogChannel;
pub use overlays::media_address::OwnAddress;
pub use overlays::overrides::{
    AMI_PORT, AMI_USER, HTTP_PORT, MAX_WEB_CLIENTS, SELF_DOMAIN, SELF_ENDPOINT,
};
pub use overlays::private_http::PRIVATE_HTTP_PORT;
pub use overlays::private_http::prefix as private_prefix;
pub use overlays::queue_log::QueueLogSettings;
pub use overlays::queue_log::pause_file;
pub use overlays::secret::READING_ARI_USER;
pub use overlays::shared_tables::SharedTables;
pub use overlays::shared_tables::{reading_options_file, serving_file};
pub use overlays::sip_rules::PROBE_SOURCE;
pub use overlays::trunks::{IAX_MODULE, Trunks};
pub use overlays::voicemail::with_pin;
pub use overlays::voicemail::{ConfiguredPins, MessageStorage, PinVerdict, VOICEMAIL_CONF};
use overlays::{
    adoption, ari, call_files, chan_sip, configured_modules, events, hep, media_address, overrides,
    path_rewrite, placeholders, private_http, queue_log, sample_filter, secret, secret_values,
    shared_tables, sip_rules, trunks, unattended, voicemail,
};
pub use reading::acl::{LOOPBACK, Networks};
pub use reading::cdr::CdrWait;
pub use reading::databases::{Connection, Databases, Query, Table};
pub use reading::dialplan::Dialplan;
pub use reading::dialplan_effects::{Effect, Effects};
pub use reading::doors::Doors;
pub use reading::http_access::below;
pub use reading::http_access::{AriUser, AriUsers, HttpAccess, WEBSOCKET_PATH};
pub use reading::hub_addresses;
pub use reading::listeners::{Listeners, Port};
pub use reading::load_time::{
    DIALPLAN_MODULE, Expression, IDENTIFY_MODULE, KeysRead, LoadTime, NamedHost, Source,
};
pub use reading::login_logs::LOG_FOLDER;
pub use reading::manager::{Manager, ManagerUser, read_manager};
pub use reading::named_files::{Kind, NamedFiles, Need};
pub use reading::offered::{Offered, TlsListener, offered_in};
pub use reading::ports::{only_fenced_ports, ports_in};
use reading::run_user::RunUser;
pub use reading::sources::{DEPTH_LIMIT, FILE_LIMIT_BYTES, FILES_LIMIT, TOTAL_LIMIT_BYTES};
pub use reading::stand_ins::StandIns;
pub use reading::transports::{TlsOptions, Transport, can_bind};
use reading::tree::{OnUnresolved, Outline};
pub use reading::trunks_static::{StaticAors, static_aors};
use reading::{contacts, databases, extconfig, manager, run_user, sources, transports};
pub use store::bundle::{MAX_BUNDLE_BYTES, compress, decompress, pack, unpack, without_restart};
pub use store::snapshot::{Snapshot, activate, prune, summarize};
pub use store::snapshot::{config_dir_of, is_linked_to_standby};
pub use store::source_archive::{KeptFiles, build_with_sources};
use store::template::Template;
pub use store::verified::{load_other_verified, record_verified};
use store::{snapshot, template};

/// The user's file that lists the hashes of configurations to apply in spite of their errors. It is no part of a snapshot, so it changes no hash.
pub const ACCEPT_FILE: &str = "pbx-ha-accept";

/// After a hash in [`ACCEPT_FILE`]: that configuration is applied without a trial.
pub const NO_TRIAL_WORD: &str = "no-trial";

/// In a version of `asterisk.managedDir`: it is applied without a trial. Like all names that begin with `..`, it is no part of a snapshot.
pub const NO_TRIAL_FILE: &str = "..no-trial";

/// Directories and options for building a snapshot.
#[allow(
    clippy::struct_excessive_bools,
    reason = "each is a setting of its own"
)]
#[derive(Debug, Clone)]
pub struct BuildInputs {
    /// The image's own configuration, as the seeding init container left it.
    pub defaults_dir: PathBuf,
    /// The mounted `ConfigMaps` and Secrets; later ones win.
    pub user_dirs: Vec<PathBuf>,
    /// Set if the first of `user_dirs` has all files of a single Asterisk (`asterisk.managedDir`). The defaults are then not read.
    pub managed: Option<Replacements>,
    /// Where snapshots are written; its path must be the same for the sidecar and for Asterisk, and
    /// short (Asterisk cuts paths at 255 bytes).
    pub out_dir: PathBuf,
    /// Whether a standby is kept from registering.
    pub trunks: Trunks,
    /// Whether this Asterisk knows `max_random_initial_delay` of a registration; one that does not
    /// would refuse to load it. Without it, the first REGISTER after a promotion is up to ten
    /// seconds late.
    pub quick_registration: bool,
    /// What the sidecar serves in Asterisk's place.
    pub doors: Doors,
    /// Whether calls are recovered, which needs more AMI events.
    pub recovers_calls: bool,
    /// Whether the AMI hub has a file of users, who may want any event.
    pub has_hub_users: bool,
    /// Whether the sidecar has the voicemail folder. Without it, nothing could remove a PIN that Asterisk saved there.
    pub has_voicemail_folder: bool,
    /// Whether this node is a pod. Only pods have a last good configuration after all nodes were lost, whatever their settings.
    pub is_in_pod: bool,
    /// The floating addresses, from which RTP is to leave.
    pub vips: Vec<IpAddr>,
    /// This node's values.
    pub values: Values,
    /// The address from which RTP is to leave where none floats.
    pub own_address: Option<OwnAddress>,
}

impl BuildInputs {
    /// Those of the built files whose change could be written back.
    fn writable(&self, built: &sources::Files) -> sources::Files {
        let version = self.managed.as_ref().and(self.user_dirs.first());
        let is_managed = |name: &String| {
            let has_it = |folder: &PathBuf| folder.join(name).is_file();
            version.is_some_and(has_it) && !self.user_dirs.iter().skip(1).any(has_it)
        };
        let managed = built.iter().filter(|(name, _)| is_managed(name));
        managed
            .map(|(name, bytes)| (name.clone(), bytes.clone()))
            .collect()
    }

    fn sources(&self) -> Result<sources::Sources, ConfigError> {
        let (Some(replacements), [managed, others @ ..]) = (&self.managed, &self.user_dirs[..])
        else {
            return sources::read(&self.defaults_dir, &self.user_dirs);
        };
        let Takeover {
            mut files,
            earlier_contents,
            ..
        } = takeover::adapt(managed, replacements)?;
        // An Asterisk without files would be the baseline of the first version's trial, in which every old error is then a new one.
        if files.is_empty() {
            let path = managed.clone();
            return Err(ConfigError::NoFiles { path });
        }
        outside_certificates::use_copies(&mut files, managed);
        let mut sources = sources::Sources {
            user_files: files.keys().cloned().collect(),
            files,
            earlier_contents,
            ..Default::default()
        };
        sources::add_user_dirs(&mut sources, others)?;
        Ok(sources)
    }
}

/// Builds a snapshot from the current inputs. Asterisk does not see it until `activate` is called.
pub fn build(inputs: &BuildInputs) -> Result<Snapshot, ConfigError> {
    let mut sources = inputs.sources()?;
    let accepted = sources.files.remove(ACCEPT_FILE).unwrap_or_default();
    sources.user_files.remove(ACCEPT_FILE);
    let earlier_contents = std::mem::take(&mut sources.earlier_contents);
    let replaced = placeholders::replace_from_files(&mut sources, &inputs.values);
    // The message of a failure needs its file.
    if replaced.failures.is_empty() {
        secret_values::drop_surplus_files(&mut sources);
    }
    let mut snapshot = build_from(sources, inputs, |files| {
        // A server with such files must still start after a power cut, so there only a trial refuses them (`load_errors.rs`).
        let found = inputs.is_in_pod.then(|| unexpanded_env::find(files));
        found.into_iter().flatten().next().map_or(Ok(()), |it| {
            Err(ConfigError::UnexpandedEnv {
                problem: it.message(),
                file: it.file,
                line: it.line,
            })
        })
    })?;
    snapshot
        .warnings
        .splice(..0, earlier_contents.iter().cloned());
    snapshot.earlier_contents = earlier_contents;
    std::sync::Arc::make_mut(&mut snapshot.values).extend(replaced.secrets);
    let version = inputs.managed.as_ref().and(inputs.user_dirs.first());
    let lists = |text: &str| memchr::memmem::find(&accepted, text.as_bytes()).is_some();
    snapshot.skips_trial = version.is_some_and(|folder| folder.join(NO_TRIAL_FILE).exists())
        || lists(&format!("{} {NO_TRIAL_WORD}", snapshot.hash));
    snapshot.is_accepted = snapshot.skips_trial || lists(&snapshot.hash);
    let names_it = |line: &str| line.contains(&snapshot.hash) && !line.contains(NO_TRIAL_WORD);
    snapshot.may_cut_off_phones = String::from_utf8_lossy(&accepted).lines().any(names_it);
    Ok(snapshot)
}

/// Builds a snapshot that has values again, with those of `inputs`.
pub fn rebuild(snapshot: &Snapshot, inputs: &BuildInputs) -> Result<Snapshot, ConfigError> {
    unpack(&template::read_packed(&snapshot.path)?, inputs)
}

/// `check` gets the files as Asterisk will read them, before the sidecar's additions. Files that have served already are not checked again.
fn build_from(
    mut sources: sources::Sources,
    inputs: &BuildInputs,
    check: impl FnOnce(&sources::Files) -> Result<(), ConfigError>,
) -> Result<Snapshot, ConfigError> {
    let config_dir = snapshot::config_dir_of(&inputs.out_dir);
    let may_have_rules = sip_rules::may_have_any(&sources.files);
    // Where no address floats, those rules get the node's own, which must be no part of the hash.
    let may_name_node = may_have_rules && inputs.vips.is_empty();
    let has_template = may_name_node || placeholders::may_have_any(&sources);
    let mut template = has_template.then(|| Template::of(&sources));
    let replaced = placeholders::replace(&mut sources, &inputs.values);
    if let Some(failure) = replaced.failures.into_iter().next() {
        return Err(failure.into());
    }
    path_rewrite::rewrite_paths(&mut sources, &config_dir);
    let samples = sample_filter::remove(&mut sources);
    check(&sources.files)?;
    if let Some(template) = &mut template {
        let names = Dialplan::file_names(&sources.files);
        if !names.is_disjoint(&replaced.files) {
            template.hash_dialplan(&names);
        }
    }
    if !samples.is_empty() {
        tracing::info!(files = ?samples, "Asterisk's samples are left out of these defaults: supply a file of your own to use one");
    }
    configured_modules::enable_configured(&mut sources);
    adoption::adopt(&mut sources.files);
    affected_modules::keep_func_odbc_loadable(&mut sources.files);
    let run_user = run_user(&sources.files)?;
    let settings = overrides::OverrideSettings {
        config_dir,
        secret_file: secret::ami_path(&inputs.out_dir),
        changes_user: matches!(run_user, RunUser::Group(_)),
        doors: &inputs.doors,
    };
    let mut warnings = Vec::new();
    if inputs.managed.is_some() || inputs.doors.has_ami && !inputs.has_hub_users {
        warnings = manager::warnings(&sources.files);
    }
    warnings.extend(overrides::overlay(&mut sources, &settings)?);
    warnings.extend(replaced.warnings);
    let of_rules = may_have_rules.then(|| extend_sip_rules(&mut sources.files, inputs));
    let of_rules = of_rules.flatten();
    let template =
        template.filter(|_| !replaced.files.is_empty() || may_name_node && of_rules.is_some());
    warnings.extend(of_rules.into_iter().flatten());
    warnings.extend(run_user.warning());
    databases::overlay(&mut sources, &settings.config_dir);
    queue_log::overlay(&mut sources.files, &settings.config_dir)?;
    let log = LogChannel::new(&inputs.out_dir);
    log.overlay(&mut sources.files);
    hep::overlay(&mut sources.files);
    warnings.extend(media_address::overlay(&mut sources.files, &inputs.vips));
    // Without a template the address would become part of the hash.
    if let Some(address) = inputs.own_address.filter(|_| template.is_some()) {
        warnings.extend(media_address::overlay_own(&mut sources.files, address));
    }
    events::overlay(
        &mut sources.files,
        inputs.recovers_calls,
        inputs.has_hub_users,
    );
    if inputs.has_voicemail_folder {
        voicemail::overlay(&mut sources.files);
    }
    let ari = ari::overlay(&mut sources.files, &secret::ari_path(&inputs.out_dir))?;
    warnings.extend(apply_address_rules(&mut sources.files, inputs)?);
    let files = sources.files;
    // If no trunks are held back, pjsip.conf may be in a form that only Asterisk can read. No transports are expected then.
    let (transports, ignored) = read_pjsip(&files).unwrap_or_default();
    warnings.extend(ignored);
    let mut invalid_files = invalid_files::invalid(&files);
    invalid_files.extend(invalid_files::invalid_certificates(
        &transports,
        &files,
        &settings.config_dir,
    ));
    warnings.extend(invalid_files.iter().map(|file| file.why.clone()));
    let ari_endpoint = contacts::ari_endpoint(&files, ari);
    let mut role_files = trunks::split_by_role(files, inputs.trunks, inputs.quick_registration)?;
    shared_tables::split(&mut role_files, inputs.trunks, &settings.config_dir)?;
    call_files::hold_back(&mut role_files.standby);
    unattended::hold_back(&mut role_files.standby)?;
    warnings.extend(ari::hold_back(&mut role_files, inputs.trunks));
    warnings.extend(chan_sip::hold_back(&mut role_files, inputs.trunks));
    if inputs.managed.is_some() {
        own_file::move_additions(&mut role_files.active);
        own_file::move_additions(&mut role_files.standby);
    }
    mask_values(&role_files.active, &mut warnings, &mut invalid_files);
    for remark in &warnings {
        tracing::warn!(remark, "a part of the configuration has no effect");
    }
    ami_secret(&inputs.out_dir)?;
    share_with_asterisk(&log, &run_user, &inputs.out_dir)?;
    let analysis = snapshot::Analysis {
        writable: inputs.writable(&role_files.active),
        transports,
        warnings,
        invalid_files,
        ari_endpoint,
    };
    Ok(Snapshot {
        values: inputs.values.clone().into(),
        ..snapshot::write(role_files, analysis, template.as_ref(), &inputs.out_dir)?
    })
}

/// Creates the log, and opens it and the secrets to Asterisk's user.
fn share_with_asterisk(
    log: &LogChannel,
    run_user: &RunUser,
    out_dir: &std::path::Path,
) -> Result<(), ConfigError> {
    let secrets = secret::paths(out_dir);
    let shared = log.paths.iter().chain(&secrets);
    let shared: Vec<_> = shared.map(PathBuf::as_path).collect();
    let granted = log
        .create()
        .and_then(|()| run_user.grant_access(out_dir, &shared));
    granted.map_err(|source| ConfigError::Write {
        path: out_dir.into(),
        source,
    })
}

fn mask_values(
    files: &sources::Files,
    warnings: &mut [String],
    invalid: &mut [invalid_files::InvalidFile],
) {
    let mask = secret_values::Mask::of(files);
    for text in warnings
        .iter_mut()
        .chain(invalid.iter_mut().map(|it| &mut it.why))
    {
        *text = mask.apply(std::mem::take(text));
    }
}

/// Has the rules of pjsip.conf admit the sidecar's probes and its relay, and judge browsers. Returns their warnings, if there are such rules.
fn extend_sip_rules(files: &mut sources::Files, inputs: &BuildInputs) -> Option<Vec<String>> {
    let address = inputs.values.get(ADDRESS).and_then(|it| it.parse().ok());
    let transports = read_pjsip(files).unwrap_or_default().0;
    let bound = transports.iter().filter_map(|it| it.address);
    let own = (inputs.vips.iter().copied())
        .chain(address.filter(|_| inputs.vips.is_empty()))
        .chain(bound.filter(|it| !it.is_loopback()))
        .chain([PROBE_SOURCE.into(), Ipv6Addr::LOCALHOST.into()]);
    let browsers = inputs.doors.browsers(&Offered::of_built(files));
    sip_rules::overlay(files, &own.collect(), browsers)
}

/// Keeps the restrictions of http.conf from shutting out the sidecar; returns the warnings on all address rules.
fn apply_address_rules(
    files: &mut sources::Files,
    inputs: &BuildInputs,
) -> Result<Vec<String>, ConfigError> {
    let (doors, mut warnings) = (&inputs.doors, Vec::new());
    if HttpAccess::read(files).shuts_out_sidecar(doors) {
        warnings = private_http::overlay(files, &inputs.out_dir)?;
    }
    warnings.extend(HttpAccess::read(files).warnings(doors));
    warnings.extend(closed_ports::warnings(files, doors, inputs.is_in_pod));
    Ok(warnings)
}

/// The user's files by their names, as they were written: for an archive.
pub fn user_files(user_dirs: &[PathBuf]) -> Result<BTreeMap<String, Vec<u8>>, ConfigError> {
    sources::read_verbatim(user_dirs)
}

/// The transports of pjsip.conf, and warnings on its ignored parts. The file may be large, so it is parsed once for both.
fn read_pjsip(files: &sources::Files) -> Result<(Vec<Transport>, Vec<String>), ConfigError> {
    let databases = extconfig::RealtimeMappings::read(files)?;
    if let Some((object, source)) = databases.mapping_for("pjsip.conf") {
        return Ok((
            Vec::new(),
            vec![ignored_settings::realtime_warning(object, source)],
        ));
    }
    let pjsip = Outline::load(files, "pjsip.conf", OnUnresolved::Ignore)?;
    Ok((
        transports::transports(&pjsip),
        ignored_settings::pjsip_warnings(&pjsip),
    ))
}

/// In a pod even root cannot become another user.
fn run_user(files: &sources::Files) -> Result<RunUser, ConfigError> {
    let may_change = rustix::process::geteuid().is_root()
        && std::env::var_os("KUBERNETES_SERVICE_HOST").is_none();
    if !may_change {
        return Ok(RunUser::Sidecar);
    }
    let asterisk = Outline::load(files, "asterisk.conf", OnUnresolved::Ignore)?;
    Ok(run_user::run_user(&asterisk))
}

/// The secret of the AMI user that every snapshot below `out_dir` has; generated at the first call.
pub fn ami_secret(out_dir: &std::path::Path) -> Result<String, ConfigError> {
    secret::load_or_generate(out_dir)
}

#[cfg(test)]
mod tests;
