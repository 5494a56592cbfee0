//! Makes a promoted Asterisk behave like one that was just started, though it may have loaded its files weeks ago.
//!
//! While it stands by, and in the first seconds of its service, the [`values`] and [`hints`] of its dialplan follow AstDB and other sources, and the [`hosts`] in
//! its files follow DNS. A planned move also brings the [`memory`] of the former active. That is written before the promotion, so that the first call
//! finds it, and is undone if none follows.

mod globals;
mod hints;
mod hosts;
mod memory;
mod values;

use std::time::Duration;

use pbx_asterisk_config::{DIALPLAN_MODULE, LoadTime, Source, is_linked_to_standby};
use pbx_support::watch::{Latest as _, LatestAndUpdate as _};
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

pub use self::memory::Memory;
use self::values::Values;
use crate::ami_client::{Ami, AmiError};
use crate::{AMI_TIMEOUT, AsteriskProcess, BuiltConfig};

/// How often a standby asks the sources that give no sign of a change.
const OUTSIDE_INTERVAL: Duration = Duration::from_mins(5);
/// For so long a new active follows the keys that arrive late. Calls are recovered by then, whose dialplan a reload would remove.
const SETTLING_TIME: Duration = Duration::from_secs(10);
/// The promotion follows within a second or two, or the move was called off.
const MEMORY_LIFETIME: Duration = Duration::from_secs(15);
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// What this node does.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Role {
    /// It is not active.
    #[default]
    Standby,
    /// This sidecar has seen its promotion.
    Promoted,
    /// It served before this sidecar started, so the values are those of its calls.
    Resumed,
}

/// What the controller knows.
#[derive(Clone, Default)]
pub struct Inputs {
    /// The booted Asterisk and its present files, unless those are on trial.
    pub asterisk: Option<(AsteriskProcess, BuiltConfig)>,
    /// This node's role.
    pub role: Role,
    /// Nobody reads Asterisk's log for the errors of a start or a reload.
    pub may_reload: bool,
}

/// One end of a planned move.
pub enum Request {
    /// On the active.
    Read(oneshot::Sender<Memory>),
    /// On a standby. The sender is dropped once its Asterisk has it.
    Write(Memory, oneshot::Sender<()>),
}

/// One Asterisk with one set of files.
struct Run {
    process: AsteriskProcess,
    config: BuiltConfig,
    files: LoadTime,
    keys: watch::Receiver<u64>,
    values: Values,
    outside_at: Instant,
    rereads_at: Instant,
    /// What undoes the carried memory, once this Asterisk has that.
    former: Option<Memory>,
    _hosts: JoinSet<()>,
}

#[derive(Default)]
struct Upkeep {
    role: Role,
    run: Option<Run>,
    /// With the end of its wait for a promotion.
    carried: Option<(Memory, Instant)>,
    settles_at: Option<Instant>,
}

/// Runs for as long as the sidecar.
pub async fn run(mut inputs: watch::Receiver<Inputs>, mut requests: mpsc::Receiver<Request>) {
    let (mut upkeep, mut waiting) = (Upkeep::default(), None);
    loop {
        let may_reload = upkeep.follow(&mut inputs).await;
        let due_at = match upkeep.step(may_reload).await {
            Ok(due_at) => due_at,
            Err(error) => {
                tracing::debug!(%error, "cannot bring Asterisk's values up to date: retrying");
                Some(Instant::now() + RETRY_DELAY)
            }
        };
        drop(waiting.take());
        let keys = upkeep.run.as_mut().map(|it| &mut it.keys);
        tokio::select! {
            changed = inputs.changed() => if changed.is_err() { return },
            Some(()) = async { keys?.changed().await.ok() } => {}
            Some(()) = async { sleep_until(due_at?).await; Some(()) } => {}
            Some(request) = requests.recv() => match request {
                Request::Read(answer) => upkeep.read(answer).await,
                Request::Write(memory, done) => {
                    upkeep.take(memory).await;
                    waiting = Some(done);
                }
            },
        }
    }
}

impl Upkeep {
    /// Returns [`Inputs::may_reload`].
    async fn follow(&mut self, inputs: &mut watch::Receiver<Inputs>) -> bool {
        let Inputs {
            asterisk,
            role,
            may_reload,
        } = inputs.latest_and_update();
        let number = asterisk.as_ref().map(|(process, _)| process.number);
        let has_started = number != self.run.as_ref().map(|it| it.process.number);
        let has_new_role = std::mem::replace(&mut self.role, role) != role;
        let is_promotion = role == Role::Promoted && (has_new_role || has_started);
        if is_promotion {
            self.settles_at = Some(Instant::now() + SETTLING_TIME);
        }
        let Some((process, config)) = asterisk else {
            self.run = None;
            return may_reload;
        };
        match &mut self.run {
            Some(run) if !has_started && run.config.snapshot.path == config.snapshot.path => {
                if is_promotion {
                    run.outside_at = Instant::now();
                }
            }
            run => {
                let earlier = run.take().filter(|_| !has_started);
                let values = earlier.map(|it| it.values.after_reload());
                let values = values.unwrap_or_default();
                *run = Some(Run::start(process, config, values, inputs.clone()).await);
            }
        }
        may_reload
    }

    /// Does what is due, and returns when more will be.
    async fn step(&mut self, may_reload: bool) -> Result<Option<Instant>, AmiError> {
        let (now, is_standby) = (Instant::now(), self.role == Role::Standby);
        let expires_at = self
            .carried
            .as_ref()
            .map(|(_, at)| *at)
            .filter(|_| is_standby);
        if expires_at.is_some_and(|at| at <= now) {
            self.undo().await?;
        }
        let Some(run) = &mut self.run else {
            return Ok(expires_at.filter(|at| *at > now));
        };
        run.values.read_globals(&run.config, &run.files).await?;
        // A sidecar that has restarted beside a serving Asterisk stands by for a moment.
        let stands_by = is_standby && is_linked_to_standby(&run.config.snapshot.config_dir);
        let settles_at = self.settles_at.filter(|_| self.role == Role::Promoted);
        if !stands_by && settles_at.is_none() {
            return Ok(expires_at.filter(|at| *at > now));
        }
        let mut carried = self.carried.as_mut().map(|(memory, _)| memory);
        if let Some(memory) = carried.as_mut().filter(|_| run.former.is_none()) {
            let queue_log = run.config.queue_log();
            run.former = Some(
                memory
                    .write(&run.ami().await?, &run.files, queue_log)
                    .await?,
            );
        }
        let has_settled = settles_at.is_some_and(|at| at <= now);
        let may_reload = may_reload && (stands_by || has_settled);
        run.refresh(carried.as_deref(), may_reload).await?;
        if may_reload && (has_settled || (self.carried.is_none() && run.rereads_at <= now)) {
            run.reread().await?;
        }
        if has_settled {
            (self.settles_at, self.carried, run.former) = (None, None, None);
            return Ok(None);
        }
        let due = [
            expires_at,
            settles_at,
            Some(run.outside_at),
            Some(run.rereads_at),
        ];
        Ok(due.into_iter().flatten().filter(|at| *at > now).min())
    }

    async fn read(&self, answer: oneshot::Sender<Memory>) {
        let Some(run) = &self.run else { return };
        match async { Memory::read(&run.ami().await?, &run.files, &run.values.globals).await }.await
        {
            Ok(memory) => drop(answer.send(memory)),
            Err(error) => {
                tracing::warn!(%error, "the move takes no global variables and no pauses along");
            }
        }
    }

    async fn take(&mut self, memory: Memory) {
        if let Err(error) = self.undo().await {
            tracing::warn!(%error, "values of an earlier move may stay");
        }
        self.carried = Some((memory, Instant::now() + MEMORY_LIFETIME));
    }

    async fn undo(&mut self) -> Result<(), AmiError> {
        if let Some(run) = &mut self.run
            && let Some(mut former) = run.former.clone()
        {
            former
                .write(&run.ami().await?, &run.files, run.config.queue_log())
                .await?;
            run.former = None;
        }
        self.carried = None;
        Ok(())
    }
}

impl Run {
    async fn start(
        process: AsteriskProcess,
        config: BuiltConfig,
        values: Values,
        inputs: watch::Receiver<Inputs>,
    ) -> Self {
        let files = config.read(LoadTime::read).await;
        let mut hosts = JoinSet::new();
        hosts.spawn(hosts::follow(config.clone(), files.hosts.clone(), inputs));
        Self {
            keys: process.keys_written.subscribe(),
            process,
            config,
            files,
            values,
            outside_at: Instant::now(),
            rereads_at: Instant::now() + OUTSIDE_INTERVAL,
            former: None,
            _hosts: hosts,
        }
    }

    async fn ami(&self) -> Result<Ami, AmiError> {
        self.config.connect_without_events(AMI_TIMEOUT).await
    }

    async fn refresh(
        &mut self,
        carried: Option<&Memory>,
        may_reload: bool,
    ) -> Result<(), AmiError> {
        let has_new_keys = || self.keys.latest() > 0;
        let (config, files, values) = (&self.config, &self.files, &mut self.values);
        values
            .refresh(config, files, Source::Asterisk, carried, has_new_keys)
            .await?;
        if self.outside_at <= Instant::now() {
            // A source that does not answer is not asked again each second.
            self.outside_at = Instant::now() + OUTSIDE_INTERVAL;
            values
                .refresh(config, files, Source::Outside, carried, has_new_keys)
                .await?;
        }
        if may_reload && values.is_structure_stale {
            tracing::info!("reloading the dialplan, which has lines whose values have changed");
            values.reload(config, files).await?;
        }
        Ok(())
    }

    async fn reread(&mut self) -> Result<(), AmiError> {
        self.rereads_at = Instant::now() + OUTSIDE_INTERVAL;
        for module in &self.files.modules_to_reread {
            match *module {
                DIALPLAN_MODULE => self.values.reload(&self.config, &self.files).await?,
                other => self.config.reload(&[other]).await?,
            }
        }
        Ok(())
    }
}
