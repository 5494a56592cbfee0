//! Tells an Asterisk that works off a backlog from one whose queues are stuck. Both leave new SIP requests unanswered, but only for the second does a failover help.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk_config::CdrWait;
use pbx_core::BootTime;
use pbx_support::clock::now;
use pbx_support::watch::Latest as _;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::ami_client::SequentialAmi;
use crate::responses::{self, TaskProcessor};
use crate::{BuiltConfig, RELOAD_ACTION_TIMEOUT};

/// The longest time for which progress counts by itself: new work may arrive as fast as old work is done.
pub const MAX_BACKLOG_TIME: Duration = Duration::from_mins(2);
/// The queues of the SIP messages that Asterisk has taken. A request that it ignores for overload reaches none.
const SIP_QUEUES: &str = "pjsip/distributor";
const CDR_QUEUE: &str = "stasis/m:cdr";
const CEL_QUEUE: &str = "stasis/m:cel";
/// A long queue that finishes no task for so long is stuck.
const MAX_TASK_TIME: Duration = Duration::from_secs(5);
/// The same for a queue whose tasks write call records, which a back end may take seconds for.
const MAX_RECORD_TIME: Duration = Duration::from_mins(1);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Follows the queues of one overload until it is dropped. It has a task and a connection of its own, since the list may take longer than a probe.
pub struct BacklogWatch(watch::Receiver<BootTime>);

impl BacklogWatch {
    /// Begins to follow the queues.
    pub fn start(config: Arc<BuiltConfig>) -> Self {
        let backlog = Backlog::new(now(), config.snapshot.databases.cdr_wait);
        let (sender, receiver) = watch::channel(backlog.tolerated_until);
        tokio::spawn(async move {
            tokio::select! {
                () = follow(&config, backlog, &sender) => {}
                () = sender.closed() => {}
            }
        });
        Self(receiver)
    }

    /// Whether waiting is still better than a failover, which ends calls and loses the records in the queues.
    pub fn is_tolerated(&self) -> bool {
        now() < self.0.latest()
    }
}

/// What the lists of one overload have shown. Pure.
struct Backlog {
    cdr_wait: CdrWait,
    queues: Vec<TaskProcessor>,
    listed_at: BootTime,
    /// By name, when each long queue last finished a task, or was first seen.
    moved_at: BTreeMap<String, BootTime>,
    /// When Asterisk last took SIP messages while its long queues had a good pace. SIP messages alone do not show that it serves: it takes the
    /// phones' answers to its qualifies also while it ignores every new call.
    served_at: BootTime,
    tolerated_until: BootTime,
}

impl Backlog {
    fn new(now: BootTime, cdr_wait: CdrWait) -> Self {
        Self {
            cdr_wait,
            queues: Vec::new(),
            listed_at: now,
            moved_at: BTreeMap::new(),
            served_at: now,
            tolerated_until: now.after(MAX_TASK_TIME),
        }
    }

    fn on_list(&mut self, now: BootTime, queues: Vec<TaskProcessor>) {
        let before = std::mem::replace(&mut self.queues, queues);
        let elapsed = now.since(std::mem::replace(&mut self.listed_at, now));
        let has_moved = |it: &TaskProcessor| done_since(before.iter(), it) > 0;
        let mut of_sip = self
            .queues
            .iter()
            .filter(|it| it.name.starts_with(SIP_QUEUES));
        let takes_sip = of_sip.any(has_moved);
        if takes_sip && has_good_pace(&before, &self.queues, elapsed) {
            self.served_at = now;
        }
        let known = std::mem::take(&mut self.moved_at);
        let mut limits = Vec::new();
        for queue in self.queues.iter().filter(|it| is_long(it)) {
            let moved_at = known
                .get(&queue.name)
                .copied()
                .filter(|_| !has_moved(queue))
                .unwrap_or(now);
            self.moved_at.insert(queue.name.clone(), moved_at);
            limits.push(self.limit_of(queue, moved_at));
        }
        let without_long_queue = takes_sip.then(|| {
            now.after(MAX_TASK_TIME)
                .min(self.served_at.after(MAX_BACKLOG_TIME))
        });
        self.tolerated_until = limits
            .into_iter()
            .min()
            .or(without_long_queue)
            .unwrap_or(self.tolerated_until);
    }

    fn limit_of(&self, queue: &TaskProcessor, moved_at: BootTime) -> BootTime {
        let is_of_records = queue.name.starts_with(CDR_QUEUE) || queue.name.starts_with(CEL_QUEUE);
        // A successor would wait for the same tables, which a backup locks together. A node that alone lacks the database has a planned move.
        if is_of_records && self.cdr_wait == CdrWait::ForServer {
            return self.listed_at.after(MAX_RECORD_TIME);
        }
        let task_time = if is_of_records {
            MAX_RECORD_TIME
        } else {
            MAX_TASK_TIME
        };
        moved_at
            .after(task_time)
            .min(self.served_at.after(MAX_BACKLOG_TIME))
    }
}

/// The queues of incoming SIP messages at one moment. Thousands of messages can wait before any queue reaches its high-water mark.
pub struct SipQueues(Vec<TaskProcessor>);

impl SipQueues {
    /// There are none if Asterisk does not list them.
    pub async fn read(ami: &SequentialAmi) -> Self {
        let command = format!("core show taskprocessors like {SIP_QUEUES}");
        let response = ami.action("Command", &[("Command", &command)]).await.ok();
        let queues =
            response.and_then(|it| responses::task_processors(it.message.all("Output")).ok());
        Self(queues.unwrap_or_default())
    }

    /// Whether any message waits.
    pub fn has_backlog(&self) -> bool {
        self.0.iter().any(|it| it.queued > 0)
    }

    /// Only queues in which messages have waited count: the others may work beside a deadlock.
    pub fn has_progressed_since(&self, before: &Self) -> bool {
        let waiting = || before.0.iter().filter(|it| it.queued > 0);
        self.0.iter().any(|it| done_since(waiting(), it) > 0)
    }
}

fn done_since<'a>(
    mut before: impl Iterator<Item = &'a TaskProcessor>,
    queue: &TaskProcessor,
) -> u64 {
    let old = before.find(|it| it.name == queue.name);
    old.map_or(0, |old| queue.processed.saturating_sub(old.processed))
}

/// Ends at the first error, so that an unknown state never counts as progress.
async fn follow(
    config: &BuiltConfig,
    mut backlog: Backlog,
    tolerated_until: &watch::Sender<BootTime>,
) {
    let Ok(ami) = config.connect_without_events(RELOAD_ACTION_TIMEOUT).await else {
        return;
    };
    while let Ok(lines) = ami.command("core show taskprocessors").await
        && let Ok(queues) = responses::task_processors(lines.iter().map(String::as_str))
    {
        backlog.on_list(now(), queues);
        tolerated_until.send_replace(backlog.tolerated_until);
        sleep(POLL_INTERVAL).await;
    }
}

/// An alert lasts down to the low-water mark, which is 90 % of the high one unless a module sets it.
fn is_long(queue: &TaskProcessor) -> bool {
    queue.high_water > 0 && queue.queued >= queue.high_water / 2
}

/// Whether each long queue has worked fast enough in `elapsed` to be empty within [`MAX_BACKLOG_TIME`]. One whose tasks each wait for a timeout has not.
fn has_good_pace(before: &[TaskProcessor], queues: &[TaskProcessor], elapsed: Duration) -> bool {
    let is_fast = |queue: &TaskProcessor| {
        u128::from(done_since(before.iter(), queue)) * MAX_BACKLOG_TIME.as_nanos()
            > u128::from(queue.queued) * elapsed.as_nanos()
    };
    let mut long = queues.iter().filter(|it| is_long(it)).peekable();
    long.peek().is_some() && long.all(is_fast)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// With these numbers of finished and of waiting tasks.
    fn queues(counts: &[(u64, u64)]) -> Vec<TaskProcessor> {
        let queue = |(index, &(processed, queued)): (usize, &(u64, u64))| TaskProcessor {
            name: index.to_string(),
            processed,
            queued,
            high_water: 5000,
        };
        counts.iter().enumerate().map(queue).collect()
    }

    /// Of queues that had finished 100 tasks a second ago.
    fn progresses(counts: &[(u64, u64)]) -> bool {
        has_good_pace(
            &queues(&[(100, 0); 2]),
            &queues(counts),
            Duration::from_secs(1),
        )
    }

    /// The second at which an overload is no longer tolerated, within ten minutes. Its queue has 9,000 tasks, and finishes `tasks` of them `every` so many seconds.
    fn tolerated_for(
        name: &str,
        (tasks, every): (u64, u64),
        takes_sip: bool,
        cdr_wait: CdrWait,
    ) -> Option<u64> {
        let at = |second| BootTime::default().after(Duration::from_secs(second));
        let mut backlog = Backlog::new(at(0), cdr_wait);
        (0..600).find(|second| {
            let mut all = queues(&[
                (second * u64::from(takes_sip), 0),
                (second / every * tasks, 9000),
            ]);
            (all[0].name, all[1].name) = (format!("{SIP_QUEUES}-00000001"), name.into());
            backlog.on_list(at(*second), all);
            at(*second) >= backlog.tolerated_until
        })
    }

    #[test]
    fn overload_is_tolerated_for_ever_only_while_asterisk_serves_at_a_good_pace() {
        let of = |pace, takes_sip| {
            tolerated_for(
                "stasis/m:devicestate:all",
                pace,
                takes_sip,
                CdrWait::default(),
            )
        };
        assert_eq!(of((500, 1), true), None);
        assert_eq!(of((500, 1), false), Some(120));
        assert_eq!(of((1, 3), true), Some(120));
        assert_eq!(of((0, 1), true), Some(5));
    }

    #[test]
    fn call_record_may_take_a_minute_and_any_time_in_a_database() {
        let of = |pace, cdr_wait| {
            tolerated_for("stasis/m:cdr:aggregator-00000005", pace, false, cdr_wait)
        };
        assert_eq!(of((25, 7), CdrWait::default()), Some(120));
        assert_eq!(of((0, 1), CdrWait::default()), Some(60));
        assert_eq!(of((0, 1), CdrWait::ForServer), None);
    }

    #[test]
    fn only_sip_messages_that_have_waited_are_progress() {
        let before = SipQueues(queues(&[(0, 50), (0, 50), (0, 0)]));
        let progresses = |done: [u64; 3]| {
            SipQueues(queues(&done.map(|it| (it, 50)))).has_progressed_since(&before)
        };
        assert!(progresses([1, 0, 0]), "one waits for a thread");
        assert!(!progresses([0, 0, 99]), "two are deadlocked");
    }

    #[test]
    fn only_long_queues_that_would_soon_be_empty_are_progress() {
        assert!(progresses(&[(200, 6000), (100, 3)]));
        assert!(progresses(&[(200, 4600)]), "above the low-water mark");
        assert!(!progresses(&[(100, 6000)]), "it is stuck");
        assert!(!progresses(&[(101, 6000)]), "each task takes a second");
        assert!(!progresses(&[(200, 6000), (100, 6000)]), "one is stuck");
        assert!(!progresses(&[(200, 3)]), "the cause is not known");
        assert!(!progresses(&[(100, 0), (100, 0), (200, 6000)]), "it is new");
    }
}
