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
mod written_keys;

use std::time::Duration;

use pbx_asterisk_config::{DIALPLAN_MODULE, LoadTime, Source, is_linked_to_standby};
use pbx_support::watch::LatestAndUpdate as _;
use tokio::sync::{mpsc, oneshot, watch};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

pub use self::memory::Memory;
use self::values::{Round, Values};
use self::written_keys::Keys;
pub use self::written_keys::WrittenKeys;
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
    /// The keys whose readers have not been evaluated since they were written.
    due: Keys,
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
    /// Dropped once Asterisk has that.
    writing: Option<oneshot::Sender<()>>,
    settles_at: Option<Instant>,
}

/// Runs for as long as the sidecar.
pub async fn run(mut inputs: watch::Receiver<Inputs>, mut requests: mpsc::Receiver<Request>) {
    let mut upkeep = Upkeep::default();
    loop {
        let may_reload = upkeep.follow(&mut inputs).await;
        let due_at = match upkeep.step(may_reload, &|| !requests.is_empty()).await {
            Ok(due_at) => due_at,
            Err(error) => {
                tracing::debug!(%error, "cannot bring Asterisk's values up to date: retrying");
                Some(Instant::now() + RETRY_DELAY)
            }
        };
        upkeep.writing = None;
        let keys = upkeep
            .run
            .as_ref()
            .map(|it| it.process.keys_written.clone());
        tokio::select! {
            changed = inputs.changed() => if changed.is_err() { return },
            Some(()) = async { keys?.added().await; Some(()) } => {}
            Some(()) = async { sleep_until(due_at?).await; Some(()) } => {}
            Some(request) = requests.recv() => match request {
                Request::Read(answer) => upkeep.read(answer).await,
                Request::Write(memory, done) => {
                    upkeep.take(memory).await;
                    upkeep.writing = Some(done);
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

    /// Does what is due, and returns when more will be. Once `is_interrupted` holds, the rest waits for the next step.
    async fn step(
        &mut self,
        may_reload: bool,
        is_interrupted: &(dyn Fn() -> bool + Sync),
    ) -> Result<Option<Instant>, AmiError> {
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
        self.writing = None;
        run.refresh(carried.as_deref(), is_interrupted).await?;
        if is_interrupted() {
            return Ok(None);
        }
        let has_settled = settles_at.is_some_and(|at| at <= now);
        let may_reload = may_reload && (stands_by || has_settled);
        if may_reload && run.values.is_structure_stale {
            tracing::info!("reloading the dialplan, which has lines whose values have changed");
            run.values.reload(&run.config, &run.files).await?;
        }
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
            // Meanwhile the carried globals did not follow their keys.
            (run.former, run.due) = (None, Keys::ALL);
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
            due: Keys::ALL,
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
        is_interrupted: &(dyn Fn() -> bool + Sync),
    ) -> Result<(), AmiError> {
        let (written, is_all_due) = (
            &self.process.keys_written,
            self.outside_at <= Instant::now(),
        );
        if is_all_due {
            self.due = Keys::ALL;
        }
        written.take_into(&mut self.due);
        let has_new_keys = || written.has_any();
        let round = |dearest, keys| Round {
            dearest,
            keys,
            is_interrupted,
        };
        let (config, files, values) = (&self.config, &self.files, &mut self.values);
        let of_keys = round(Source::Asterisk, &self.due);
        values
            .refresh(config, files, &of_keys, carried, has_new_keys)
            .await?;
        if is_all_due {
            // A source that does not answer is not asked again each second.
            self.outside_at = Instant::now() + OUTSIDE_INTERVAL;
            let of_all = round(Source::Outside, &self.due);
            values
                .refresh(config, files, &of_all, carried, has_new_keys)
                .await?;
        }
        if !is_interrupted() {
            self.due = Keys::default();
        } else if is_all_due {
            self.outside_at = Instant::now();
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
