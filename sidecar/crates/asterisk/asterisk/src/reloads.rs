//! The reloads that the sidecar asks for. One is waited for as long as it makes progress, and the sensors are patient meanwhile.
//!
//! The part of a reload that grows with the number of phones runs in the queues of PJSIP's qualifier, one for each AOR (`sip_options_synchronize_task`).
//! Their counts of tasks are the measure of progress. Other modules show none, so the dialplan gets time by the number of its hints.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use pbx_asterisk_config::{ChangedFiles, DIALPLAN_MODULE, Dialplan, IDENTIFY_MODULE, LoadTime};
use pbx_crds::error_chain::chain;
use pbx_support::suspension::timeout;
use tokio::time::sleep;

use crate::ami_client::{Ami, AmiError};
use crate::responses::{self, TaskProcessor};
use crate::{BuiltConfig, RELOAD_ACTION_TIMEOUT};

/// The limit in spite of progress: the phones' qualifies count too, and may go on beside a reload that is stuck.
const MAX_RELOAD_TIME: Duration = Duration::from_mins(5);
/// The list has a row for each AOR, so a reload of ordinary length is not asked for it.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);
/// A reload is given up after so many intervals without progress.
const MAX_IDLE_INTERVALS: u32 = 3;
/// Asterisk's reload of the dialplan grows with the square of its hints: 10,000 took up to 33 s. This allows three times that.
const TIME_PER_PAIR_OF_HINTS: Duration = Duration::from_micros(1);
/// A reload of PJSIP for a certificate counts as hung after this time, and so much more for each AOR.
const RENEWAL_TIME: (Duration, Duration) = (Duration::from_secs(5), Duration::from_millis(10));
const QUALIFIER_QUEUES: &str = "core show taskprocessors like pjsip/options/";
/// Modules learn by these queues that acl.conf was reloaded.
const ACL_QUEUES: &str = "core show taskprocessors like stasis/m:security:";
const BACKLOG_POLL_INTERVAL: Duration = Duration::from_millis(250);

/// How a reload ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ReloadOutcome {
    /// Asterisk has read its files.
    Read,
    /// The reload did not start, because another one did not finish in time.
    Busy,
    /// Asterisk exited or began to shut down before it answered.
    AsteriskEnded,
    /// A reload for a certificate has not ended in time.
    Hung,
    /// The reload failed, for this reason.
    Refused(String),
}

impl From<AmiError> for ReloadOutcome {
    fn from(error: AmiError) -> Self {
        match error {
            _ if error.is_reload_under_way() => Self::Busy,
            _ if error.is_shutting_down() => Self::AsteriskEnded,
            AmiError::Lost { .. } | AmiError::Connect { .. } => Self::AsteriskEnded,
            _ => Self::Refused(error.to_string()),
        }
    }
}

impl ReloadOutcome {
    /// Why the files were not read, if they were not.
    pub fn failure(&self) -> Option<&str> {
        match self {
            Self::Read => None,
            Self::Busy => Some("another reload of Asterisk has not ended: ask again later"),
            Self::AsteriskEnded => Some("Asterisk ended before it had read its files"),
            Self::Hung => Some("Asterisk hangs in its reload"),
            Self::Refused(why) => Some(why),
        }
    }
}

/// Which modules a reload has covered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reloaded {
    /// All of them.
    All,
    /// Those of PJSIP, and perhaps others.
    Pjsip,
    /// Only others, or none.
    Others,
}

/// A sidecar has one Asterisk, and tasks on several threads reload it.
static UNDER_WAY: AtomicUsize = AtomicUsize::new(0);

/// Whether Asterisk is at a reload that the sidecar has asked for, and has not given up. To wait for the end of another one does not count: that may be stuck.
pub fn is_under_way() -> bool {
    UNDER_WAY.load(Ordering::Relaxed) > 0
}

/// Counts a reload until it is dropped, also with a task that is aborted.
pub(crate) struct UnderWay;

impl UnderWay {
    pub(crate) fn begin() -> Self {
        UNDER_WAY.fetch_add(1, Ordering::Relaxed);
        Self
    }
}

impl Drop for UnderWay {
    fn drop(&mut self) {
        UNDER_WAY.fetch_sub(1, Ordering::Relaxed);
    }
}

/// Compares the qualifier's queues from one interval to the next. Pure.
#[derive(Debug, Default)]
struct Progress {
    /// The number of queues, and of their finished and waiting tasks.
    last: Option<(usize, u64, u64)>,
    idle_intervals: u32,
}

impl Progress {
    fn on_queues(&mut self, queues: &[TaskProcessor]) {
        let sum = |count: fn(&TaskProcessor) -> u64| queues.iter().map(count).sum::<u64>();
        let counts = (queues.len(), sum(|it| it.processed), sum(|it| it.queued));
        let has_moved = self.last.replace(counts).is_some_and(|last| last != counts);
        self.idle_intervals = if has_moved {
            0
        } else {
            self.idle_intervals + 1
        };
    }

    fn idle_time(&self) -> Duration {
        PROGRESS_INTERVAL * self.idle_intervals
    }

    fn has_stalled(&self, hints: usize) -> bool {
        let pairs = u32::try_from(hints.saturating_mul(hints)).unwrap_or(u32::MAX);
        let for_hints = (TIME_PER_PAIR_OF_HINTS * pairs).as_secs() / PROGRESS_INTERVAL.as_secs();
        u64::from(self.idle_intervals) >= u64::from(MAX_IDLE_INTERVALS) + for_hints
    }
}

impl BuiltConfig {
    /// Reloads the modules whose files differ from `before`, and loads those of them that had declined. Without `before` it reloads all.
    pub async fn reload_since(&self, before: Option<&Self>) -> Result<Reloaded, ReloadOutcome> {
        let (old, new) = (
            before.unwrap_or(self).snapshot.clone(),
            self.snapshot.clone(),
        );
        let changed = tokio::task::spawn_blocking(move || ChangedFiles::between(&old, &new));
        let changed = (changed.await.expect("comparing snapshots does not panic"))
            .map_err(|error| ReloadOutcome::Refused(chain(&error)))?;
        let reloaded = if let Some(file) = changed.with_unknown_readers() {
            tracing::info!(file, "any module may read this file: reloading all");
            Reloaded::All
        } else if before.is_none() {
            Reloaded::All
        } else if changed.are_read_by(IDENTIFY_MODULE) {
            Reloaded::Pjsip
        } else {
            Reloaded::Others
        };
        let needs_console = (reloaded == Reloaded::All || changed.are_read_by(DIALPLAN_MODULE))
            && self.read(LoadTime::read).await.needs_console;
        self.snapshot.log_channel().mark_load();
        let reload = self.run_reload(async |ami| {
            if reloaded == Reloaded::All {
                // The reload of all then finds acl.conf unchanged.
                self.reload_each(ami, &BTreeSet::from(["acl".into()]), false)
                    .await?;
                self.reload_module(ami, None, needs_console).await?;
            } else {
                self.reload_readers(ami, &changed, needs_console).await?;
            }
            ami.load_stopped_modules(|module| changed.concern(module))
                .await
        });
        reload.await?;
        Ok(reloaded)
    }

    /// The same for a new certificate. That reload can deadlock with SIP, so it is given up early.
    pub async fn renew_since(&self, before: &Self) -> Result<Reloaded, ReloadOutcome> {
        let ami = self.connect_without_events(RELOAD_ACTION_TIMEOUT).await?;
        let aors = ami.command(QUALIFIER_QUEUES).await?.len();
        let limit = RENEWAL_TIME.0 + RENEWAL_TIME.1 * u32::try_from(aors).unwrap_or(u32::MAX);
        (timeout(limit, self.reload_since(Some(before))).await).map_err(|_| ReloadOutcome::Hung)?
    }

    /// Reloads `module`, or all. `needs_console`: that includes a dialplan which only the console may load.
    async fn reload_module(
        &self,
        ami: &Ami,
        module: Option<&str>,
        needs_console: bool,
    ) -> Result<(), AmiError> {
        let command = module.map_or("module reload", |_| "dialplan reload");
        if needs_console && self.reload_at_console(ami, command).await? {
            return Ok(());
        }
        // This waits for the end of another reload.
        match module {
            Some(module) => ami.reload_modules(&[module]).await?,
            None => ami.reload_all().await?,
        }
        if needs_console {
            self.reload_at_console(ami, "dialplan reload").await?;
        }
        Ok(())
    }

    /// In the order of their names, as Asterisk reloads all.
    async fn reload_readers(
        &self,
        ami: &Ami,
        changed: &ChangedFiles,
        needs_console: bool,
    ) -> Result<(), AmiError> {
        let listed = ami.command("module show").await?;
        let mut modules = responses::modules_and_built_in(&listed, true);
        modules.retain(|module| changed.are_read_by(module));
        let reloaded = self.reload_each(ami, &modules, needs_console).await?;
        tracing::info!(modules = ?reloaded, "the readers of the changed files are reloaded");
        Ok(())
    }

    /// Returns those that have a reload, and did not refuse it.
    async fn reload_each<'a>(
        &self,
        ami: &Ami,
        modules: &'a BTreeSet<String>,
        needs_console: bool,
    ) -> Result<Vec<&'a String>, AmiError> {
        let mut reloaded = Vec::new();
        for module in modules {
            let needs_console = needs_console && module == DIALPLAN_MODULE;
            match self.reload_module(ami, Some(module), needs_console).await {
                Ok(()) => reloaded.push(module),
                // Many have no reload. What one refuses of its file is in the log, as after a reload of all.
                Err(error @ AmiError::Refused { .. })
                    if !error.is_reload_under_way() && !error.is_shutting_down() => {}
                Err(error) => return Err(error),
            }
            if module == "acl" {
                wait_for_acl_users(ami).await?;
            }
        }
        Ok(reloaded)
    }

    /// Runs `reload` on a connection of its own, since it would block the other users of the shared one.
    pub(crate) async fn run_reload<T>(
        &self,
        reload: impl AsyncFnOnce(&Ami) -> Result<T, AmiError>,
    ) -> Result<T, AmiError> {
        let timed_out = |action: &str, deadline| AmiError::TimedOut {
            action: action.to_owned(),
            deadline,
        };
        let work = async { reload(&self.connect_without_events(MAX_RELOAD_TIME).await?).await };
        tokio::select! {
            result = timeout(MAX_RELOAD_TIME, work) => result.unwrap_or_else(|_| Err(timed_out("Reload", MAX_RELOAD_TIME))),
            idle_time = self.wait_for_stall() => Err(timed_out("Reload, nor make progress with it,", idle_time)),
        }
    }

    /// Returns for how long there was no progress.
    async fn wait_for_stall(&self) -> Duration {
        let (mut progress, mut hints) = (Progress::default(), None);
        while !progress.has_stalled(hints.unwrap_or(0)) {
            sleep(PROGRESS_INTERVAL).await;
            if hints.is_none() {
                let dialplan = self.read(|it| Dialplan::read(&it.config_dir)).await;
                hints = Some(dialplan.effects.hints());
            }
            let list = async {
                let ami = self.connect_without_events(RELOAD_ACTION_TIMEOUT).await?;
                ami.command(QUALIFIER_QUEUES).await
            };
            let lines = match list.await {
                // That tells nothing of the reload. The sensors judge an Asterisk that answers nothing.
                Err(AmiError::TimedOut { .. }) => continue,
                answer => answer.unwrap_or_default(),
            };
            let queues = responses::task_processors(lines.iter().map(String::as_str));
            progress.on_queues(&queues.unwrap_or_default());
        }
        progress.idle_time()
    }

    /// Returns once no queue is above its high-water mark. A reload of PJSIP leaves a task behind for each contact that was new to it.
    pub(crate) async fn wait_for_backlog(&self) -> Result<(), AmiError> {
        self.run_reload(async |ami| {
            let _under_way = UnderWay::begin();
            loop {
                let lines = ami
                    .command("core show taskprocessor alerted subsystems")
                    .await?;
                let alerted = responses::alerted_subsystems(lines.iter().map(String::as_str));
                if alerted.unwrap_or_default().is_empty() {
                    return Ok(());
                }
                sleep(BACKLOG_POLL_INTERVAL).await;
            }
        })
        .await
    }
}

/// After a reload of acl.conf, PJSIP reloads itself on another thread (`res_pjsip_config_wizard.c`). A second reload beside that one can deadlock.
async fn wait_for_acl_users(ami: &Ami) -> Result<(), AmiError> {
    let queues = async || {
        let lines = ami.command(ACL_QUEUES).await?;
        Ok::<_, AmiError>(
            responses::task_processors(lines.iter().map(String::as_str)).unwrap_or_default(),
        )
    };
    // A ping is given up after five seconds, but stays in its queue until the work before it is done.
    for TaskProcessor { name, .. } in queues().await? {
        ami.command(&format!("core ping taskprocessor {name}"))
            .await?;
    }
    while queues().await?.iter().any(|it| it.queued > 0) {
        sleep(BACKLOG_POLL_INTERVAL).await;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(processed: u64, queued: u64) -> TaskProcessor {
        TaskProcessor {
            name: "pjsip/options/manage".into(),
            processed,
            queued,
            high_water: 5000,
        }
    }

    /// A queue that has finished one task, with this many waiting ones in each interval.
    fn waiting(queued: &[u64]) -> Vec<TaskProcessor> {
        queued.iter().map(|&queued| queue(1, queued)).collect()
    }

    /// The interval at which the reload is given up.
    fn stalls_at(readings: &[TaskProcessor], hints: usize) -> Option<usize> {
        let mut progress = Progress::default();
        let at = readings.iter().position(|reading| {
            progress.on_queues(std::slice::from_ref(reading));
            progress.has_stalled(hints)
        });
        at.map(|index| index + 1)
    }

    /// Asterisk's messages: `action_reload` and `process_message` of main/manager.c.
    #[test]
    fn only_an_answer_about_the_files_refuses_them() {
        let action = || "Reload".to_owned();
        let refused = |message: &str| AmiError::Refused {
            action: action(),
            message: message.into(),
        };
        let log_in = AmiError::LogIn {
            user: "pbx-ha".into(),
            message: "Asterisk is shutting down".into(),
        };
        let lost = AmiError::Lost { action: action() };
        for error in [refused("Asterisk is shutting down"), log_in, lost] {
            assert_eq!(ReloadOutcome::from(error), ReloadOutcome::AsteriskEnded);
        }
        let busy = ReloadOutcome::from(refused("A reload is in progress"));
        assert_eq!(busy, ReloadOutcome::Busy);
        let late = AmiError::TimedOut {
            action: action(),
            deadline: MAX_RELOAD_TIME,
        };
        for error in [refused("An unknown error occurred"), late] {
            assert!(matches!(error.into(), ReloadOutcome::Refused(_)));
        }
    }

    #[test]
    fn reload_without_progress_is_given_up_after_three_intervals() {
        assert_eq!(stalls_at(&waiting(&[0; 5]), 30), Some(3));
        assert_eq!(stalls_at(&waiting(&[10, 20, 20, 20, 20, 20]), 30), Some(5));
    }

    #[test]
    fn reload_of_many_hints_gets_the_time_that_asterisk_needs() {
        let idle = waiting(&[0; 20]);
        assert_eq!(stalls_at(&idle, 3_000), Some(3));
        assert_eq!(stalls_at(&idle, 10_000), Some(13));
        assert_eq!(stalls_at(&idle, usize::MAX), None);
    }

    #[test]
    fn reload_that_fills_or_empties_its_queue_is_waited_for() {
        let mut slow = waiting(&[10, 10, 20, 20, 20]);
        let emptied = queue(21, 0);
        slow.push(emptied);
        assert_eq!(stalls_at(&slow, 0), None);
    }
}
