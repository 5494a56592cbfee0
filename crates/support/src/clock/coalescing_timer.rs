//! Coalescing timers: all tasks of a thread share one kernel timer.
//!
//! On an idle machine a wake-up costs more than the work done in it, and twice as much with cold caches as just after another thread ran.
//! So periodic tasks use [`sleep_coalesced`], which wakes them just after a nearby beat of the core, or up to a tenth early if the thread is awake
//! anyway. With tokio's timers an idle active takes 15 % more processor time (three bare hosts: 11.1 against 9.6 s an hour).
//!
//! The clock is thread-local, so it needs a single-threaded runtime. This program has no others.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use pbx_core::BootTime;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

use super::boot_timer::BootTimer;
use super::now;

/// If the thread is awake anyway, a coalesced sleep may end early by its pause divided by this, or by one beat if that is more.
const SLACK_DIVISOR: u32 = 10;
/// A beat and its ack are over by then, and the caches still warm. Beats come a little later than planned, each by a tenth of a
/// millisecond or two: a sleep of some seconds still ends after one.
const AFTER_BEAT: Duration = Duration::from_millis(2);

/// A pause shorter than this many beats is not aligned to them.
const MIN_BEATS: u32 = 3;

/// The core's last send time, and its beat interval; zero until known.
static SENT_AT_NS: AtomicU64 = AtomicU64::new(0);
static BEAT_NS: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static CLOCK: RefCell<TimerQueue> = RefCell::default();
}

/// Sets the beat interval. Called once by the core's thread.
pub fn set_beat_interval(interval: Duration) {
    BEAT_NS.store(interval.as_nanos() as u64, Ordering::Relaxed);
}

/// Called by the core's thread whenever it sends.
pub fn record_send(now: BootTime) {
    SENT_AT_NS.store(now.0, Ordering::Relaxed);
}

/// Resolves after `pause`. Cancel-safe.
pub async fn sleep(pause: Duration) {
    let due_at = now().after(pause);
    sleep_between(due_at, due_at).await;
}

/// Resolves between two moments: whenever the thread is awake, at the second one at the latest. Cancel-safe.
async fn sleep_between(from: BootTime, due_at: BootTime) {
    Sleep::new(from, due_at).await;
}

/// The output of `future`, or `None` if it takes longer than `limit`.
pub async fn timeout<T>(limit: Duration, future: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        done = future => Some(done),
        () = sleep(limit) => None,
    }
}

/// Sleeps for `pause` or a little less: see the module's documentation. Cancel-safe.
pub async fn sleep_coalesced(pause: Duration) {
    let now = now();
    let sent_at = BootTime(SENT_AT_NS.load(Ordering::Relaxed));
    let beat = Duration::from_nanos(BEAT_NS.load(Ordering::Relaxed));
    if pause < beat * MIN_BEATS {
        return sleep(pause).await;
    }
    let due_at = align_to_beat(now.after(pause), sent_at, beat);
    // Allowing a full beat lets two tasks with equal pauses on adjacent beats merge into the earlier wake-up.
    let early = (pause / SLACK_DIVISOR).max(beat + AFTER_BEAT);
    let from = BootTime(due_at.0.saturating_sub(early.as_nanos() as u64));
    sleep_between(from, due_at).await;
}

/// The last moment after a beat that is not later than `moment`; `moment` itself while no beats are known.
fn align_to_beat(moment: BootTime, sent_at: BootTime, beat: Duration) -> BootTime {
    let after_beat = sent_at.after(AFTER_BEAT);
    if beat.is_zero() || sent_at == BootTime::default() || moment < after_beat {
        return moment;
    }
    let since_beat_ns = moment.since(after_beat).as_nanos() % beat.as_nanos();
    BootTime(moment.0 - since_beat_ns as u64)
}

/// This thread's pending timers, ordered by due time.
#[derive(Default)]
struct TimerQueue {
    waiting: BTreeMap<(BootTime, u64), Timer>,
    last_id: u64,
    /// The earliest moment has changed.
    changed: Arc<Notify>,
    task: Option<JoinHandle<()>>,
}

struct Timer {
    /// The earliest time at which the task may be woken.
    from: BootTime,
    waker: Waker,
}

impl TimerQueue {
    fn earliest(&self) -> Option<BootTime> {
        self.waiting.keys().next().map(|(due_at, _)| *due_at)
    }

    /// Registers a timer; returns the key for removing it.
    fn add(&mut self, due_at: BootTime, entry: Timer) -> (BootTime, u64) {
        if self.earliest().is_none_or(|earliest| due_at < earliest) {
            self.changed.notify_one();
        }
        self.last_id += 1;
        let key = (due_at, self.last_id);
        self.waiting.insert(key, entry);
        self.ensure_task();
        key
    }

    fn remove(&mut self, key: (BootTime, u64)) -> Option<Timer> {
        let was_earliest = self.earliest() == Some(key.0);
        let removed = self.waiting.remove(&key)?;
        if was_earliest {
            self.changed.notify_one();
        }
        Some(removed)
    }

    /// Spawns the timer task if needed: it ends with its runtime, and the thread may start another runtime later.
    fn ensure_task(&mut self) {
        if self.task.as_ref().is_none_or(JoinHandle::is_finished) {
            self.task = Some(tokio::spawn(run_timers(self.changed.clone())));
        }
    }

    /// Removes the timers that may fire now, and returns their wakers.
    fn take_due(&mut self, now: BootTime) -> Vec<Waker> {
        let due = self.waiting.extract_if(.., |_, entry| entry.from <= now);
        due.map(|(_, entry)| entry.waker).collect()
    }
}

/// Waits for the earliest due time, then wakes every task that may be woken.
async fn run_timers(changed: Arc<Notify>) {
    let mut timer = match BootTimer::new() {
        Ok(timer) => timer,
        Err(error) => {
            tracing::error!(%error, "cannot create a timerfd: out of file descriptors");
            std::process::exit(1);
        }
    };
    loop {
        let earliest = CLOCK.with_borrow(TimerQueue::earliest);
        tokio::select! {
            () = timer.until(earliest.unwrap_or(BootTime::FAR_FUTURE)) => {
                let due = CLOCK.with_borrow_mut(|clock| clock.take_due(now()));
                due.into_iter().for_each(Waker::wake);
                yield_once().await;
            }
            () = changed.notified() => {}
        }
    }
}

/// Lets the woken tasks register their next timers before the kernel timer is set again. Tokio's yield would poll the sockets first.
async fn yield_once() {
    let mut has_waited = false;
    poll_fn(|context| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        context.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

/// The future of one sleep.
struct Sleep {
    from: BootTime,
    due_at: BootTime,
    key: Option<(BootTime, u64)>,
}

impl Sleep {
    fn new(from: BootTime, due_at: BootTime) -> Self {
        Self {
            from,
            due_at,
            key: None,
        }
    }

    fn deregister(&mut self) {
        if let Some(key) = self.key.take() {
            // Dropped after the borrow: a waker may be the last that holds a task.
            let removed = CLOCK.with_borrow_mut(|clock| clock.remove(key));
            drop(removed);
        }
    }
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        // Do not complete early on the first poll: the sleep has only just begun.
        let ready_at = if self.key.is_some() {
            self.from
        } else {
            self.due_at
        };
        self.deregister();
        if now() >= ready_at {
            return Poll::Ready(());
        }
        let entry = Timer {
            from: self.from,
            waker: context.waker().clone(),
        };
        let due_at = self.due_at;
        self.key = Some(CLOCK.with_borrow_mut(|clock| clock.add(due_at, entry)));
        Poll::Pending
    }
}

impl Drop for Sleep {
    fn drop(&mut self) {
        self.deregister();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    fn in_ms(milliseconds: u64) -> Duration {
        Duration::from_millis(milliseconds)
    }

    mod timing {
        use super::*;

        #[tokio::test]
        async fn all_are_woken_in_their_order() {
            let started_at = Instant::now();
            let after = async |pause| {
                sleep(in_ms(pause)).await;
                started_at.elapsed()
            };
            let (late, early, soon) = tokio::join!(after(60), after(20), after(0));
            assert!(soon < in_ms(15), "{soon:?}");
            assert!(early >= in_ms(20) && early < in_ms(55), "{early:?}");
            assert!(late >= in_ms(60), "{late:?}");
        }
    }

    #[tokio::test]
    async fn a_sleep_that_may_end_early_ends_with_another() {
        let started_at = now();
        let (from, due_at) = (
            started_at.after(in_ms(20)),
            started_at.after(Duration::from_mins(1)),
        );
        tokio::join!(sleep_between(from, due_at), sleep(in_ms(40)));
        let took = now().since(started_at);
        assert!(
            took >= in_ms(40) && took < Duration::from_secs(5),
            "{took:?}"
        );
    }

    #[tokio::test]
    async fn dropped_sleep_leaves_no_timer() {
        let started_at = Instant::now();
        assert_eq!(timeout(in_ms(10), std::future::pending::<()>()).await, None);
        assert!(started_at.elapsed() >= in_ms(10));
        assert_eq!(timeout(in_ms(1000), async { 7 }).await, Some(7));
        assert_eq!(CLOCK.with_borrow(TimerQueue::earliest), None);
    }

    #[test]
    fn a_thread_may_have_one_runtime_after_the_other() {
        for _ in 0..2 {
            let runtime = tokio::runtime::Builder::new_current_thread();
            let runtime = { runtime }.enable_all().build().unwrap();
            runtime.block_on(sleep(in_ms(5)));
        }
    }

    #[test]
    fn coalesced_sleep_ends_just_after_a_beat_and_never_late() {
        let (sent_at, beat) = (BootTime(1_000_000_000), in_ms(300));
        let at = |pause| {
            let asked_at = sent_at.after(in_ms(9) + in_ms(pause));
            align_to_beat(asked_at, sent_at, beat).since(sent_at)
        };
        assert_eq!(at(1_000), in_ms(902));
        assert_eq!(at(4_000), in_ms(3_902));
        let moment = BootTime(5_000_000_000);
        assert_eq!(align_to_beat(moment, BootTime::default(), beat), moment);
        assert_eq!(align_to_beat(moment, sent_at, Duration::ZERO), moment);
    }
}
