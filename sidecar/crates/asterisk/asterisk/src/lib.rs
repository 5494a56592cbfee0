//! This node's Asterisk: its interfaces ([`ami_client`], [`ari`], [`http_server`]), when it may run on a standby ([`supervisor`]), parsing
//! its lists ([`responses`]), counting and draining calls ([`drain`]), its last writes ([`flush`]) and trunk registrations around a planned move
//! (`trunk_registration.rs`), OPTIONS after a promotion ([`qualify`]), pausing a standby's [`queue_log`], asking and reading a [`database`], waiting for [`reloads`] (also at the `console.rs`) and a [`backlog`], applying changed files ([`config_watch`], [`change`], [`trial`]), PINs changed by
//! phone ([`voicemail_pins`]), whether it can serve phones ([`bind_addresses`], [`sip_readiness`], [`unresolved_hosts`], [`serving_watchdog`], [`faults`]), and the tasks that
//! wait for it. [`missing_requirements`] says what it lacks, [`process`] tells of upgrades below it, [`local_files`] of what
//! its node lacks. The [`upkeep`] keeps a standby's values current. A [`disk_thread`] reaches its files as its user. `pbx-asterisk-config` builds its files; the core decides which node serves; the guard owns the process.
//!
//! Invariants:
//! - There is no SQL client: a database is asked through Asterisk.
//! - All threads share one AMI session for actions and one for events, since each session costs Asterisk time for each event.
//! - Asterisk prints remote parties' line breaks into AMI. So an entry is all that surrounds one `ActionID`, and a repeated header has no
//!   value (`ami_client/codec.rs`).

#![cfg_attr(test, allow(clippy::disallowed_methods))]

pub mod ami_client;
pub mod ari;
pub mod backlog;
pub mod bind_addresses;
pub mod call_files;
mod chan_sip;
pub mod change;
pub mod config_watch;
mod console;
pub mod database;
pub mod disk_thread;
pub mod drain;
pub mod faults;
pub mod flush;
pub mod http_server;
pub mod local_files;
pub mod missing_requirements;
pub mod process;
pub mod qualify;
pub mod queue_log;
pub mod refused_records;
pub mod reloads;
pub mod responses;
pub mod serving_watchdog;
pub mod sip_readiness;
pub mod supervisor;
pub mod trial;
mod trunk_registration;
pub mod unresolved_hosts;
pub mod upkeep;
pub mod voicemail_pins;

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use ami_client::{Ami, AmiError, Events, Login, Pool, SequentialAmi, SharedEvents, Subscription};
use ari::Ari;
use pbx_asterisk_config::{
    BuildInputs, Doors, IAX_MODULE, OwnAddress, Replacements, Snapshot, Trunks,
};
use pbx_crds::cluster::TrunkPolicy;
use pbx_crds::error_chain::chain;
use pbx_crds::node_values::Values;
use pbx_crds::sidecar_config::AsteriskConfig;
use pbx_support::fs;
use sip_readiness::Inventory;

/// AMI accepts connections a little after the process starts.
const CONNECT_RETRY: Duration = Duration::from_millis(10);
const AMI_TIMEOUT: Duration = Duration::from_secs(2);
/// A start that takes longer than this is reported; it is waited for all the same.
pub const SLOW_BOOT: Duration = Duration::from_secs(30);
/// Thousands of objects take seconds to read or to list.
const RELOAD_ACTION_TIMEOUT: Duration = Duration::from_secs(30);

/// A cold standby gets AstDB's keys after its boot, and any new active may merge some from another node.
const LATE_KEYS_TIME: Duration = Duration::from_secs(5);

/// The sessions are the process's, since there is one Asterisk.
static ACTION_SESSIONS: LazyLock<Arc<Pool>> = LazyLock::new(Arc::default);
static EVENT_SESSION: LazyLock<SharedEvents> = LazyLock::new(SharedEvents::default);

/// The settings from which Asterisk's configuration is built.
#[derive(Clone, Debug)]
#[allow(
    clippy::struct_excessive_bools,
    reason = "each is a setting of its own"
)]
pub struct Settings {
    /// The section `asterisk` of the sidecar's file.
    pub asterisk: AsteriskConfig,
    /// The addresses to replace in `asterisk.managedDir`.
    pub replacements: Replacements,
    /// What the sidecar serves in Asterisk's place.
    pub doors: Doors,
    /// The floating addresses.
    pub vips: Vec<IpAddr>,
    /// `calls.recover`.
    pub recovers_calls: bool,
    /// Whether the AMI hub has a file of users.
    pub has_hub_users: bool,
    /// This node's values.
    pub values: Values,
    /// The address at which this node serves, where none floats.
    pub own_address: Option<OwnAddress>,
}

/// A built configuration, with what is needed to talk to the Asterisk that reads it.
#[derive(Clone, Debug)]
pub struct BuiltConfig {
    /// The files that Asterisk reads.
    pub snapshot: Snapshot,
    secret: String,
    guard_socket: PathBuf,
}

/// One run of the Asterisk process.
#[derive(Clone, Debug)]
pub struct AsteriskProcess {
    /// Distinguishes this run from others.
    pub number: u64,
    /// How to connect to it.
    pub built_config: Arc<BuiltConfig>,
    /// Asks the replication of AstDB to add the queues' dynamic members again.
    pub queue_members_lost: Arc<tokio::sync::Notify>,
    /// The other nodes' keys that replication has written into its AstDB.
    pub keys_written: upkeep::WrittenKeys,
}

/// A fully booted Asterisk.
#[derive(Clone)]
pub struct BootedAsterisk {
    /// It reaches this run of Asterisk, and no later one.
    pub ami: Arc<Ami>,
    /// Asterisk's version; `None` if the query failed.
    pub version: Option<String>,
    /// Its transports and running modules; `None` if the query failed.
    pub inventory: Option<Inventory>,
}

/// The link to a node's newest version of `asterisk.managedDir`, beside the versions.
pub const NEWEST_VERSION: &str = "newest";

/// The folders with the user's files. The managed one comes first: its newest version, or the folder itself until there is one.
pub fn user_dirs(asterisk: &AsteriskConfig) -> Vec<PathBuf> {
    let managed = asterisk.managed_dir.iter().map(|folder| {
        let versions = asterisk.versions_folder();
        let newest = fs::read_link(versions.join(NEWEST_VERSION));
        newest.map_or_else(|_| folder.clone(), |name| versions.join(name))
    });
    managed.chain(asterisk.user_dirs.clone()).collect()
}

fn build_inputs(settings: &Settings) -> BuildInputs {
    let asterisk = &settings.asterisk;
    let is_in_pod = std::env::var_os("KUBERNETES_SERVICE_HOST").is_some();
    BuildInputs {
        is_in_pod,
        defaults_dir: asterisk.defaults_dir.clone(),
        user_dirs: user_dirs(asterisk),
        managed: asterisk
            .managed_dir
            .is_some()
            .then(|| settings.replacements.clone()),
        out_dir: asterisk.config_dir.clone(),
        trunks: match asterisk.trunks {
            TrunkPolicy::ActiveOnly => Trunks::ActiveOnly,
            TrunkPolicy::Untouched => Trunks::Untouched,
        },
        quick_registration: true,
        doors: settings.doors.clone(),
        vips: settings.vips.clone(),
        values: settings.values.clone(),
        own_address: settings.own_address,
        recovers_calls: settings.recovers_calls,
        has_hub_users: settings.has_hub_users,
        // A pod with floating addresses mounts no spool into the sidecar, unless it has a volume. A server may get its folders later.
        has_voicemail_folder: !is_in_pod
            || asterisk
                .voicemail_folder()
                .parent()
                .is_some_and(Path::is_dir),
    }
}

/// Builds the configuration directory. Asterisk reads the standby's copy until it is promoted.
pub fn configure(settings: &Settings) -> Result<BuiltConfig, pbx_asterisk_config::ConfigError> {
    let asterisk = &settings.asterisk;
    let inputs = build_inputs(settings);
    fs::create_dir_all(&inputs.out_dir).ok();
    let mut snapshot = pbx_asterisk_config::build_with_sources(&inputs)?;
    snapshot.warnings.extend(copied_logs_warning(asterisk));
    snapshot.warnings.extend(reserved_folder_warning(asterisk));
    Ok(BuiltConfig {
        snapshot,
        secret: pbx_asterisk_config::ami_secret(&inputs.out_dir)?,
        guard_socket: settings.asterisk.guard_socket.clone(),
    })
}

/// Builds the last good version of `asterisk.managedDir`, if there is one.
pub fn configure_last_good(settings: &Settings) -> Option<BuiltConfig> {
    let mut inputs = build_inputs(settings);
    inputs.managed.as_ref()?;
    let versions = settings.asterisk.versions_folder();
    inputs.user_dirs[0] =
        versions.join(fs::read_link(versions.join(pbx_crds::managed_dir::LAST_GOOD_VERSION)).ok()?);
    Some(BuiltConfig {
        snapshot: pbx_asterisk_config::build(&inputs).ok()?,
        secret: pbx_asterisk_config::ami_secret(&inputs.out_dir).ok()?,
        guard_socket: settings.asterisk.guard_socket.clone(),
    })
}

/// Whether `asterisk.managedDir` has a newer version than its last good one.
pub fn has_untried_version(asterisk: &AsteriskConfig) -> bool {
    let [newest, last_good] = [NEWEST_VERSION, pbx_crds::managed_dir::LAST_GOOD_VERSION]
        .map(|link| fs::read_link(asterisk.versions_folder().join(link)).ok());
    asterisk.managed_dir.is_some() && last_good.is_some() && last_good != newest
}

/// One node's logs would replace another's, so replication leaves them out (`is_followed` in `pbx-replication`).
fn copied_logs_warning(asterisk: &AsteriskConfig) -> Option<String> {
    let logs = ["cdr-csv", "cdr-custom", "cel-custom"]
        .map(|name| Path::new("/var/log/asterisk").join(name));
    let mut folders = asterisk.copied_folders.iter();
    let folder = folders.find(|folder| logs.iter().any(|log| log.starts_with(folder)))?;
    Some(format!(
        "asterisk.copiedFolders has {}, but Asterisk's logs and call records are each node's own and are not copied: remove that folder from the list; \
         /v1/call-records serves the records of all nodes",
        folder.display()
    ))
}

/// Replication leaves out the names of the sidecar's own folders (`is_reserved` in `pbx-replication`).
fn reserved_folder_warning(asterisk: &AsteriskConfig) -> Option<String> {
    let is_reserved = |name: &std::ffi::OsStr| name.as_encoded_bytes().starts_with(b"pbx-ha-");
    let mut folders = asterisk.copied_folders.iter();
    let folder = folders
        .find(|folder| folder.iter().any(is_reserved))?
        .display();
    Some(format!(
        "asterisk.copiedFolders has {folder}, but names that begin with pbx-ha- are not copied: rename it"
    ))
}

/// Writes a packed configuration. Blocks.
pub fn unpack(
    settings: &Settings,
    bundle: &[u8],
) -> Result<BuiltConfig, pbx_asterisk_config::ConfigError> {
    let inputs = build_inputs(settings);
    Ok(BuiltConfig {
        snapshot: pbx_asterisk_config::unpack(bundle, &inputs)?,
        secret: pbx_asterisk_config::ami_secret(&inputs.out_dir)?,
        guard_socket: settings.asterisk.guard_socket.clone(),
    })
}

/// The configuration that Asterisk last ran well with, if that is not `built`.
pub fn load_other_verified(
    asterisk: &AsteriskConfig,
    built: Option<&BuiltConfig>,
) -> Option<BuiltConfig> {
    let built = built.map(|built| &built.snapshot);
    Some(BuiltConfig {
        snapshot: pbx_asterisk_config::load_other_verified(&asterisk.config_dir, built)?,
        secret: pbx_asterisk_config::ami_secret(&asterisk.config_dir).ok()?,
        guard_socket: asterisk.guard_socket.clone(),
    })
}

impl BuiltConfig {
    /// The same files with the values of `settings`; `None` if they have no placeholder, or a value is missing.
    pub fn with_values_of(&self, settings: &Settings) -> Option<Self> {
        if !self.snapshot.has_values() {
            return None;
        }
        let snapshot = pbx_asterisk_config::rebuild(&self.snapshot, &build_inputs(settings));
        let snapshot = snapshot.inspect_err(|error| {
            tracing::warn!(%error, "the configuration in use keeps its earlier values");
        });
        Some(Self {
            snapshot: snapshot.ok()?,
            secret: self.secret.clone(),
            guard_socket: self.guard_socket.clone(),
        })
    }

    /// See [`pbx_asterisk_config::without_restart`].
    pub fn without_restart(&self, running: &Self, settings: &Settings) -> Option<Self> {
        let snapshot = pbx_asterisk_config::without_restart(
            &running.snapshot,
            &self.snapshot,
            &build_inputs(settings),
        );
        let snapshot = snapshot.inspect_err(|error| {
            tracing::warn!(%error, "all changes of the configuration wait for Asterisk's restart");
        });
        Some(Self {
            snapshot: snapshot.ok()??,
            secret: self.secret.clone(),
            guard_socket: self.guard_socket.clone(),
        })
    }

    /// Lets the next start or reload read the active's copy, or the standby's.
    pub fn link(&self, is_active: bool) {
        if !is_active {
            self.hide_shared_tables();
        }
        if let Err(error) = pbx_asterisk_config::activate(&self.snapshot, is_active) {
            tracing::error!(%error, is_active, "the configuration cannot be switched: trunks stay as they are");
        }
    }

    /// Waits until the newly started Asterisk is fully booted. Never fails: drop the future when the process is gone.
    pub async fn boot(self) -> BootedAsterisk {
        loop {
            if let Ok(booted) = self.try_boot().await {
                return booted;
            }
            tokio::time::sleep(CONNECT_RETRY).await;
        }
    }

    /// For actions of a fully booted Asterisk, which has just answered. `deadline` is the timeout of each.
    pub async fn connect_without_events(&self, deadline: Duration) -> Result<Ami, AmiError> {
        self.connect_in(ACTION_SESSIONS.clone(), deadline).await
    }

    /// The same with a session that nobody else uses. It costs Asterisk time for each event, for as long as it is kept.
    pub async fn connect_alone(&self, deadline: Duration) -> Result<Ami, AmiError> {
        self.connect_in(Arc::default(), deadline).await
    }

    async fn connect_in(&self, pool: Arc<Pool>, deadline: Duration) -> Result<Ami, AmiError> {
        let ami = Ami::new(pool, self.login(), deadline);
        ami.action("Ping", &[]).await?;
        Ok(ami)
    }

    /// For one action at a time. Deadlines are the caller's.
    pub fn sequential_ami(&self) -> SequentialAmi {
        SequentialAmi::new(ACTION_SESSIONS.clone(), self.login())
    }

    /// These events of a fully booted Asterisk, until it ends.
    pub async fn subscribe(
        &self,
        deadline: Duration,
        wanted: Subscription,
    ) -> Result<Events, AmiError> {
        (EVENT_SESSION.subscribe(&self.login(), wanted, deadline)).await
    }

    fn login(&self) -> Login {
        Login {
            address: SocketAddr::from(([127, 0, 0, 1], pbx_asterisk_config::AMI_PORT)),
            user: pbx_asterisk_config::AMI_USER,
            secret: self.secret.clone(),
        }
    }

    /// The ARI client for adding phone registrations, or the reason why they are not replicated.
    pub fn ari(&self) -> Result<Ari, String> {
        let endpoint = self
            .snapshot
            .contacts
            .ari_endpoint
            .as_ref()
            .map_err(Clone::clone)?;
        Ok(Ari::new(endpoint, &self.secret))
    }

    /// The same for any other use, such as contacts in a shared table.
    pub fn own_ari(&self) -> Result<Ari, String> {
        let endpoint = self.snapshot.databases.shared.ari_endpoint.as_ref();
        let endpoint = endpoint.ok_or("ari.conf is taken from a database: keep it as a file")?;
        Ok(Ari::new(endpoint, &self.secret))
    }

    async fn try_boot(&self) -> Result<BootedAsterisk, AmiError> {
        // Both sessions log in during the boot, since Asterisk takes calls as soon as that ends.
        let (run, ami) = futures::try_join!(
            self.subscribe(AMI_TIMEOUT, Subscription::default()),
            self.connect_without_events(AMI_TIMEOUT)
        )?;
        let ami = ami.ending_with(run);
        let version = ami.version().await.ok();
        let inventory = read_inventory(&ami).await;
        Ok(BootedAsterisk {
            ami: Arc::new(ami),
            version,
            inventory,
        })
    }

    /// Makes the active's fully booted Asterisk register its trunks.
    pub async fn register_trunks(self) {
        let reloads = async {
            self.reload_trunk_modules().await;
            self.reload_further_modules().await;
        };
        futures::join!(reloads, self.enable_chan_sip());
    }

    async fn reload_further_modules(&self) {
        let trunks = &self.snapshot.trunks;
        let mut modules = trunks.further_modules.clone();
        modules.retain(|it| !trunks.modules_to_reload().contains(it));
        let reload = async |modules: &[&str]| match self.reload(modules).await {
            Err(error)
                if error.is_reload_under_way() || !matches!(error, AmiError::Refused { .. }) =>
            {
                tracing::warn!(?modules, %error, "cannot reload modules for the active: reload Asterisk by hand");
            }
            // Asterisk may lack any of them.
            _ => {}
        };
        let has_iax_peers = trunks.further_modules.contains(&IAX_MODULE);
        if has_iax_peers {
            self.snapshot.touch("iax.conf");
        }
        if !modules.is_empty() {
            reload(&modules).await;
        }
        if has_iax_peers {
            tokio::time::sleep(LATE_KEYS_TIME).await;
            self.snapshot.touch("iax.conf");
            reload(&[IAX_MODULE]).await;
        }
    }

    async fn reload_trunk_modules(&self) {
        let modules = self.snapshot.trunks.modules_to_reload();
        if modules.is_empty() {
            return;
        }
        let mut result = self.reload(&modules).await;
        while result.as_ref().is_err_and(AmiError::is_reload_under_way) {
            tracing::warn!("trunks wait for the end of another reload of Asterisk");
            result = self.reload(&modules).await;
        }
        match result {
            Ok(()) => tracing::info!(
                trunks = self.snapshot.trunks.registrations.len(),
                "trunks enabled"
            ),
            Err(error) => {
                tracing::error!(reason = error.reason(), %error, "cannot register trunks: reload Asterisk by hand");
            }
        }
    }

    /// Reloads `modules`, and waits for as long as that makes progress.
    pub async fn reload(&self, modules: &[&str]) -> Result<(), AmiError> {
        self.run_reload(async |ami| ami.reload_modules(modules).await)
            .await
    }
}

impl change::Config for BuiltConfig {
    fn hash(&self) -> &str {
        &self.snapshot.hash
    }
}

/// Queries Asterisk's transports and running modules; `None` if that fails.
pub async fn read_inventory(ami: &Ami) -> Option<Inventory> {
    let inventory = Inventory::read(ami).await;
    inventory
        .inspect_err(|error| {
            tracing::warn!(error = %chain(error), "cannot list Asterisk's transports and modules: assuming that it can serve");
        })
        .ok()
}
