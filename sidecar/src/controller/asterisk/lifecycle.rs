//! Manages Asterisk's configuration, boot and trunks. Each visible field is a concern with its own module and private state.

use std::cell::RefCell;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use pbx_asterisk::bind_addresses::{ADDRESS_POLL_INTERVAL, BindAddresses};
use pbx_asterisk::change::RunEnd;
use pbx_asterisk::supervisor::{Phase, Supervisor, SupervisorAction};
use pbx_asterisk::upkeep::{self, Role};
use pbx_asterisk::{BootedAsterisk, BuiltConfig};
use pbx_asterisk_config::{config_dir_of, drain_blocker, is_linked_to_standby, only_fenced_ports};
use pbx_crds::Reason;
use pbx_crds::asterisk_exit::AsteriskExit;
use pbx_crds::cluster::TrunkPolicy;
use pbx_crds::report::Problem;
use pbx_support::watch::Latest as _;
use tokio::task::{AbortHandle, spawn_local};

use super::AsteriskEvent;
use super::database::DatabaseState;
use super::graceful_stop::GracefulStop;
use super::restart_in_place::RestartInPlace;
use crate::controller::configuration::Change;
use crate::controller::configuration::asterisk_writes::AsteriskWrites;
use crate::controller::configuration::load_checks::LoadChecks;
use crate::controller::configuration::user_files::UserFiles;
use crate::controller::context::Context;
use crate::controller::traffic::TrafficState;
use crate::controller::traffic::vip_events::Vips;
use crate::controller::traffic::wait::TrafficWait;
use crate::controller::{TaskEvent, now};
use crate::daemon::ToCore;
use crate::switchover::lockout::Lockout;

/// From this many quick exits in a row, a crash loop is reported.
const CRASH_LOOP_EXITS: u32 = 3;

/// The controller's view of the Asterisk process, and its tasks that talk to it.
pub(crate) struct AsteriskLifecycle {
    pub(crate) supervisor: Supervisor,
    pub(crate) lockout: Lockout,
    pub(crate) config: Change,
    pub(crate) load_checks: LoadChecks,
    pub(crate) database: DatabaseState,
    pub(crate) graceful_stop: GracefulStop,
    pub(crate) restart_in_place: RestartInPlace,
    pub(crate) writes: AsteriskWrites,
    pub(crate) files: UserFiles,
    bind_addresses: BindAddresses,
    booted: Option<BootedAsterisk>,
    boot_task: Option<AbortHandle>,
    was_booted: bool,
    has_crashed: bool,
    /// Set during a crash loop.
    crash_loop: Option<Problem>,
    /// Registers trunks again: after an abandoned move, and those that are refused.
    trunks_task: Option<AbortHandle>,
    /// This sidecar took over a serving Asterisk. The previous sidecar may have unregistered the trunks for a move and died before making it.
    may_lack_trunks: bool,
    /// How this node has last become active.
    active_as: Role,
    /// What the snapshot at this path has against a drain. A move that waits asks twice a second, and the answer takes reading all its files.
    drain_blocker: RefCell<Option<(PathBuf, Option<String>)>>,
}

impl AsteriskLifecycle {
    pub(crate) fn new(
        context: &Context,
        files: UserFiles,
        needs_traffic_read: bool,
        is_cold: bool,
    ) -> Self {
        let config = &context.config;
        let lockout = Lockout::load(&config.file.record_dir);
        let mut supervisor = Supervisor::new(needs_traffic_read, is_cold);
        supervisor.set_halted(lockout.is_set());
        Self {
            supervisor,
            lockout,
            config: Change::new(&config.node),
            load_checks: LoadChecks::default(),
            database: DatabaseState::default(),
            graceful_stop: GracefulStop::default(),
            restart_in_place: RestartInPlace::default(),
            writes: AsteriskWrites::default(),
            files,
            bind_addresses: BindAddresses::default(),
            booted: None,
            boot_task: None,
            was_booted: false,
            has_crashed: false,
            crash_loop: None,
            trunks_task: None,
            may_lack_trunks: false,
            active_as: Role::Resumed,
            drain_blocker: RefCell::default(),
        }
    }

    /// The running Asterisk, once it is fully booted.
    pub(crate) fn booted(&self) -> Option<&BootedAsterisk> {
        self.booted.as_ref()
    }

    /// Whether `booted` is still the running Asterisk. A task's result can arrive after its Asterisk has ended.
    pub(crate) fn is_running(&self, booted: &BootedAsterisk) -> bool {
        self.booted()
            .is_some_and(|running| Arc::ptr_eq(&running.ami, &booted.ami))
    }

    /// Whether the present files take endpoints, the dialplan or the like from a database.
    pub(crate) fn has_configuration_in_database(&self) -> bool {
        self.config
            .current()
            .is_some_and(|it| it.snapshot.databases.has_configuration())
    }

    /// Whether modules have loaded without their database, or that is not known yet.
    pub(crate) fn may_lack_database(&self) -> bool {
        let has_any = self
            .config
            .current()
            .is_some_and(|it| !it.snapshot.databases.connections.is_empty());
        self.database.is_unread() || has_any && self.load_checks.is_pending()
    }

    /// The problem to report during a crash loop.
    pub(crate) fn crash_loop(&self) -> Option<&Problem> {
        self.crash_loop.as_ref()
    }

    /// Whether Asterisk is in a crash loop, or has crashed without ever booting. One that awaits its first start does not fail: that start is a trial's baseline.
    pub(crate) fn fails_to_start(&self) -> bool {
        self.crash_loop.is_some() || self.has_crashed && !self.was_booted
    }

    /// They were starts with other files, and must not spare the next trial its baseline.
    pub(crate) fn forget_failed_starts(&mut self) {
        (self.has_crashed, self.crash_loop) = (false, None);
    }

    /// Asterisk is fully booted.
    pub(crate) fn on_booted(&mut self, booted: BootedAsterisk) {
        self.booted = Some(booted);
        self.was_booted = true;
        self.crash_loop = None;
    }

    /// `resumes`: this sidecar took over an Asterisk that was already serving.
    pub(crate) fn on_active(&mut self, resumes: bool) {
        self.may_lack_trunks = resumes;
        self.active_as = if resumes {
            Role::Resumed
        } else {
            Role::Promoted
        };
        // The core does not stop an Asterisk that it has promoted meanwhile.
        self.load_checks.set_outdated(false);
    }

    /// `quick_exits` counts Asterisk's consecutive exits within seconds of a start.
    pub(crate) fn on_exited(
        &mut self,
        node: &str,
        quick_exits: u32,
        exit: Option<&AsteriskExit>,
        end: RunEnd,
    ) {
        self.has_crashed = end == RunEnd::Failed;
        let exit = exit.filter(|_| quick_exits >= CRASH_LOOP_EXITS);
        self.crash_loop = exit.map(|exit| Problem {
            reason: Reason::AsteriskCrashLoop,
            message: format!("Asterisk on {node} ended {quick_exits} times within seconds of its start (see its log), last with: {exit}"),
        });
    }

    /// Forgets the running Asterisk and stops waiting for its boot.
    pub(crate) fn clear_boot(&mut self) {
        self.booted = None;
        self.database = DatabaseState::default();
        if let Some(task) = self.boot_task.take() {
            task.abort();
        }
    }

    /// Stops registering trunks, as when a move begins.
    fn abort_trunks_task(&mut self) {
        if let Some(task) = self.trunks_task.take() {
            task.abort();
        }
    }

    /// The first configuration may have come. A running Asterisk keeps its link.
    pub(crate) fn on_first_config(&mut self, context: &Context, vips: &Vips) {
        let Some(built_config) = self.config.current() else {
            return;
        };
        let phase = self.supervisor.phase();
        if phase == Phase::Stopped || !built_config.snapshot.config_dir.exists() {
            built_config.link(context.is_active());
        }
        self.publish_config(context);
        self.allow_start(vips);
        if phase == Phase::Starting {
            self.boot(context);
        }
    }

    /// Lets Asterisk start once its configuration and the floating addresses are ready.
    pub(crate) fn allow_start(&mut self, vips: &Vips) {
        if self.config.current().is_some() && vips.is_ready() {
            self.supervisor.on_config();
        }
    }

    pub(crate) fn boot(&mut self, context: &Context) {
        let Some(built_config) = self.config.current().cloned() else {
            return;
        };
        let task = context.spawn(async move {
            let boot = built_config.boot();
            tokio::pin!(boot);
            let in_time = tokio::time::timeout(pbx_asterisk::SLOW_BOOT, &mut boot).await;
            let booted = if let Ok(booted) = in_time {
                booted
            } else {
                tracing::warn!(
                    after = ?pbx_asterisk::SLOW_BOOT,
                    "Asterisk is not fully booted yet: see its log"
                );
                boot.await
            };
            TaskEvent::Asterisk(AsteriskEvent::Booted(booted))
        });
        self.boot_task = Some(task);
    }

    /// Unregisters the trunks, if this node serves.
    pub(crate) fn unregister_trunks(
        &mut self,
        context: &Context,
        traffic_wait: &TrafficWait,
    ) -> impl Future<Output = ()> + use<> {
        self.abort_trunks_task();
        // The successor registers only with its first packet, which the provider can send while this registration lasts. A draining Asterisk would
        // go on refreshing it.
        let keeps_registrations =
            traffic_wait.is_enabled() && self.drain_blocker(context).is_some();
        let asterisk = self.serving(context).filter(|_| !keeps_registrations);
        async move {
            if let Some((built_config, booted)) = asterisk {
                built_config.unregister_trunks(&booted).await;
            }
        }
    }

    pub(crate) fn tick(&mut self, context: &Context, traffic: &TrafficState) {
        traffic
            .vips
            .tick_unfenced_standby(context, &mut self.supervisor);
        self.tick_restore(context);
        match self.supervisor.on_tick(now()) {
            Some(SupervisorAction::ReadTraffic) => traffic.endpoints.read(context),
            Some(SupervisorAction::StartStandby) if !self.bind_addresses.allow_start(now()) => {
                self.supervisor
                    .delay_start(now().after(ADDRESS_POLL_INTERVAL));
            }
            Some(SupervisorAction::StartStandby) => {
                if let Some(built_config) = self.config.current() {
                    built_config.link(false);
                }
                context.send(ToCore::StartStandby);
            }
            Some(SupervisorAction::Boot) | None => {}
        }
    }

    /// Tells the [`upkeep`] of the role, the running Asterisk and its files.
    pub(crate) fn tick_upkeep(&self, context: &Context) {
        let role = if context.is_active() {
            self.active_as
        } else {
            Role::Standby
        };
        let may_reload = self.config.settled().is_some() && !self.load_checks.is_pending();
        let config = self
            .config
            .effective(true)
            .filter(|_| !self.config.is_on_trial());
        let asterisk = context.channels.asterisk.latest().zip(config);
        context.channels.upkeep.inputs.send_if_modified(|known| {
            let of_known = known
                .asterisk
                .as_ref()
                .map(|it| (it.0.number, &it.1.snapshot.path));
            let is_same = (known.role, known.may_reload) == (role, may_reload)
                && of_known
                    == asterisk
                        .as_ref()
                        .map(|it| (it.0.number, &it.1.snapshot.path));
            if !is_same {
                let asterisk = asterisk.map(|(process, config)| (process, config.clone()));
                *known = upkeep::Inputs {
                    asterisk,
                    role,
                    may_reload,
                };
            }
            !is_same
        });
    }

    /// An Asterisk that started at the promotion would answer calls before it has the restored keys.
    fn tick_restore(&mut self, context: &Context) {
        if !context.channels.data.backups.latest().needs_asterisk {
            return;
        }
        let active = context.view().active;
        self.supervisor.set_restoring(active.is_none());
        if let Some(active) = active {
            context
                .channels
                .data
                .backups
                .send_modify(|it| it.needs_asterisk = false);
            if active != context.config.settings.seat {
                self.stop_cold_standby(context);
            }
        }
    }

    /// Registers the trunks after an abandoned move. A reload would not: it skips registrations whose configuration is unchanged.
    pub(crate) fn reregister_trunks(&mut self, context: &Context) {
        self.tend_trunks(context, async |config, booted| {
            config.reregister_trunks(booted).await;
        });
    }

    /// Runs `first` on a serving Asterisk, and then sees to the trunks that their providers refuse.
    fn tend_trunks(
        &mut self,
        context: &Context,
        first: impl AsyncFnOnce(&BuiltConfig, &BootedAsterisk) + 'static,
    ) {
        self.abort_trunks_task();
        if let Some((config, booted)) = self.serving(context) {
            let policy = context.config.file.asterisk.trunks;
            let task = spawn_local(async move {
                first(&config, &booted).await;
                config.retry_refused_trunks(&booted, policy).await;
            });
            self.trunks_task = Some(task.abort_handle());
        }
    }

    /// Once, after this process took over an Asterisk that serves.
    pub(crate) fn register_lost_trunks(&mut self, context: &Context, traffic_wait: &TrafficWait) {
        if !self.may_lack_trunks || traffic_wait.holds_trunks() {
            return;
        }
        if self.serving(context).is_some() {
            self.may_lack_trunks = false;
            self.tend_trunks(context, async |config, booted| {
                config.register_lost_trunks(booted).await;
            });
        }
    }

    pub(crate) fn serving(&self, context: &Context) -> Option<(BuiltConfig, BootedAsterisk)> {
        context.active_epoch?;
        let built_config = self.config.current().cloned();
        built_config.zip(self.booted().cloned())
    }

    /// Gives Asterisk the active's files, unless the trunks wait for the traffic.
    pub(crate) fn enable_trunks(&mut self, context: &Context, traffic_wait: &TrafficWait) {
        if let Some(built_config) = self.config.current()
            && !traffic_wait.holds_trunks()
        {
            built_config.link(true);
        }
        self.register_trunks(context, traffic_wait);
    }

    /// Also shows Asterisk the shared tables, and makes sure that its `queue_log` is not paused.
    pub(crate) fn register_trunks(&mut self, context: &Context, traffic_wait: &TrafficWait) {
        if let Some((built_config, booted)) = self.serving(context) {
            self.database.serve(
                context,
                built_config.clone(),
                booted.clone(),
                traffic_wait.holds_trunks(),
            );
            spawn_local(built_config.clone().resume_queue_log());
            if traffic_wait.holds_trunks() {
                return;
            }
            spawn_local(built_config.clone().register_trunks());
            let is_untouched = context.config.file.asterisk.trunks == TrunkPolicy::Untouched;
            self.tend_trunks(context, async move |config, booted| {
                if is_untouched {
                    config.register_failed_trunks(booted).await;
                }
            });
            spawn_local(
                built_config.qualify_static_contacts(booted, context.config.file.asterisk.trunks),
            );
        }
    }

    /// Asterisk reads the present configuration from now on: as an active, or as a standby.
    pub(crate) fn link_config(&mut self, context: &Context, is_active: bool) {
        if let Some(built_config) = self.config.current() {
            built_config.link(is_active);
        }
        self.publish_config(context);
    }

    /// The present configuration says which addresses Asterisk is bound to, and who may reach its HTTP server.
    fn publish_config(&mut self, context: &Context) {
        if let Some(built_config) = self.config.current() {
            self.bind_addresses = BindAddresses::of(&built_config.snapshot.transports);
            context.send(ToCore::BindAddresses(self.bind_addresses.clone()));
            context.channels.http_server.set(built_config.http_server());
        }
    }

    /// The problem of ports of the present configuration that nothing fences.
    pub(crate) fn unfenced_problem(&self, context: &Context) -> Option<Problem> {
        let fenced = only_fenced_ports(&context.config.file)?;
        let built_config = self.config.current()?;
        built_config
            .snapshot
            .unfenced_ports(fenced, self.uses_chan_sip())
    }

    /// A cold standby runs Asterisk only to try files, or to start from a backup.
    pub(crate) fn stop_cold_standby(&self, context: &Context) {
        if self.supervisor.is_cold() {
            context.send(ToCore::StopStandby);
        }
    }

    /// The supervisor starts the next one, unless this standby is cold or must stay stopped.
    pub(crate) fn stop_outdated_standby(&mut self, context: &Context) {
        // A restarted sidecar may not know yet that its Asterisk serves.
        let link = config_dir_of(&context.config.file.asterisk.config_dir);
        if !context.is_active() && is_linked_to_standby(&link) {
            self.stop_outdated(context);
        }
    }

    /// Restarts the standby's Asterisk with the linked configuration.
    pub(crate) fn restart_standby(&mut self, context: &Context) {
        match self.supervisor.phase() {
            Phase::Stopped if self.supervisor.is_cold() => context.send(ToCore::StartStandby),
            // The supervisor starts Asterisk when that is allowed.
            Phase::Stopped => {}
            _ => self.stop_outdated(context),
        }
    }

    /// Stops a standby's Asterisk that has read other files than the current ones.
    fn stop_outdated(&mut self, context: &Context) {
        self.load_checks.set_outdated(!context.is_active());
        context.send(ToCore::StopStandby);
    }

    /// Why a draining Asterisk would lose its calls to the floating addresses, if it would.
    pub(crate) fn drain_blocker(&self, context: &Context) -> Option<String> {
        let plan = context.config.vip_plan.as_ref()?;
        if !plan.ports.is_empty() {
            let why = "network.fence.ports close this host's own address as well: leave them out";
            return Some(why.to_owned());
        }
        if self.uses_chan_sip() {
            return Some("the calls of chan_sip use the floating address".to_owned());
        }
        let vips: Vec<IpAddr> = plan.addresses.iter().map(|address| address.ip).collect();
        let snapshot = &self.config.current()?.snapshot;
        let mut known = self.drain_blocker.borrow_mut();
        if let Some((_, blocker)) = known.as_ref().filter(|it| it.0 == snapshot.path) {
            return blocker.clone();
        }
        match drain_blocker(snapshot, &vips) {
            Ok(blocker) => known.insert((snapshot.path.clone(), blocker)).1.clone(),
            Err(error) => Some(error.to_string()),
        }
    }

    /// Whether sip.conf has peers or registrations, and this Asterisk reads it.
    pub(crate) fn uses_chan_sip(&self) -> bool {
        let inventory = self.booted().and_then(|it| it.inventory.as_ref());
        inventory.is_some_and(pbx_asterisk::sip_readiness::Inventory::has_chan_sip)
            && self
                .config
                .current()
                .is_some_and(|it| it.snapshot.trunks.has_chan_sip)
    }
}
