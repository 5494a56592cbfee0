//! Kills the hub with a thousand actions queued, and checks that each is executed once or reported as unknown.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail};
use rustix::process::Signal;

use super::client::Client;
use super::{AmiHubFixture, DIRECT, HUB, transact};

/// Timeout for all actions to reach a final state.
const WAIT_TIMEOUT: Duration = Duration::from_mins(2);
/// Threads that submit actions.
const SUBMITTERS: usize = 8;

/// How the actions ended.
#[derive(Clone, Debug, Default)]
pub struct CrashOutcome {
    /// Actions submitted.
    pub actions: usize,
    /// Reported as done, and executed once.
    pub done: usize,
    /// Reported as unknown.
    pub unknown: usize,
    /// Reported as unknown, but executed.
    pub unknown_but_done: usize,
    /// Reported as failed, and not executed.
    pub failed: usize,
    /// Executed twice, lost, or executed although reported as failed.
    pub wrong: usize,
}

/// Submits actions while Asterisk is stopped, kills the hub `kills` times, and counts the actions that Asterisk executed.
pub fn measure(stand: &mut AmiHubFixture, actions: usize, kills: usize) -> Result<CrashOutcome> {
    let is_over = AtomicBool::new(false);
    let (ids, done) = std::thread::scope(|scope| -> Result<_> {
        // Stop the listener on errors too, because the scope joins it.
        let ending = StopOnDrop(&is_over);
        let is_over = &is_over;
        let listener = stand.run(|| Client::connect_with(DIRECT, "user"))??;
        let counting = scope.spawn(move || count(listener, is_over));
        stand.signal_asterisk(Signal::STOP)?;
        let ids = submit(stand, actions);
        let killed = ids.and_then(|ids| {
            stand.kill_hub()?;
            Ok(ids)
        });
        stand.signal_asterisk(Signal::CONT)?;
        let ids = killed?;
        for kill in 1..kills {
            stand.start_hub()?;
            // Let the hub run a little longer after each restart.
            std::thread::sleep(Duration::from_millis(30 + 10 * kill as u64));
            stand.kill_hub()?;
        }
        stand.start_hub()?;
        stand.wait_ready(HUB, "the hub")?;
        wait_ends(stand, &ids)?;
        std::thread::sleep(Duration::from_millis(500));
        drop(ending);
        let done = counting
            .join()
            .map_err(|_| anyhow!("the listener panicked"))??;
        Ok((ids, done))
    })?;
    judge(stand, &ids, &done)
}

/// Stops the listener on drop.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Compares each action's recorded state with how often Asterisk executed it.
fn judge(stand: &AmiHubFixture, ids: &[u64], done: &HashMap<u64, usize>) -> Result<CrashOutcome> {
    let mut seen = CrashOutcome {
        actions: ids.len(),
        ..CrashOutcome::default()
    };
    for (number, id) in ids.iter().enumerate() {
        let times = done.get(&(number as u64)).copied().unwrap_or(0);
        match (state(stand, *id)?.as_str(), times) {
            ("done", 1) => seen.done += 1,
            ("unknown", 0) => seen.unknown += 1,
            ("unknown", 1) => {
                seen.unknown += 1;
                seen.unknown_but_done += 1;
            }
            ("failed", 0) => seen.failed += 1,
            (state, times) => {
                eprintln!("action {number}, record {id}: {state}, done {times} times");
                seen.wrong += 1;
            }
        }
    }
    Ok(seen)
}

/// How often Asterisk raised the event of each action.
fn count(mut listener: Client, is_over: &AtomicBool) -> Result<HashMap<u64, usize>> {
    let stream = listener.stream();
    stream
        .set_read_timeout(Some(Duration::from_millis(100)))
        .context("set up the listener")?;
    let mut done = HashMap::new();
    while !is_over.load(Ordering::Relaxed) {
        let Ok(message) = listener.message() else {
            continue;
        };
        let number = message
            .lines()
            .find_map(|line| line.strip_prefix("Number: ")?.trim().parse().ok());
        if let Some(number) = number {
            *done.entry(number).or_default() += 1;
        }
    }
    Ok(done)
}

fn submit(stand: &AmiHubFixture, actions: usize) -> Result<Vec<u64>> {
    stand.run(|| {
        let share = |hand: usize| -> Result<Vec<(usize, u64)>> {
            let numbers = (0..actions).filter(|number| number % SUBMITTERS == hand);
            numbers
                .map(|number| Ok((number, submit_one(number)?)))
                .collect()
        };
        std::thread::scope(|scope| {
            let hands: Vec<_> = (0..SUBMITTERS)
                .map(|hand| scope.spawn(move || share(hand)))
                .collect();
            let mut ids = vec![0; actions];
            for hand in hands {
                for (number, id) in hand.join().map_err(|_| anyhow!("a hand panicked"))?? {
                    ids[number] = id;
                }
            }
            Ok(ids)
        })
    })?
}

fn submit_one(number: usize) -> Result<u64> {
    let body = format!(
        r#"{{"action": "UserEvent", "headers": {{"UserEvent": "Once", "Number": {number}}}}}"#
    );
    let (_, answer) = transact::submit_in_namespace(&body, None)?;
    answer["id"].as_u64().context("no id in the answer")
}

fn state(stand: &AmiHubFixture, id: u64) -> Result<String> {
    let record = transact::ask(stand, &format!("/{id}"))?;
    Ok(record["state"].as_str().unwrap_or_default().to_owned())
}

fn wait_ends(stand: &AmiHubFixture, ids: &[u64]) -> Result<()> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    for id in ids {
        while !["done", "failed", "unknown"].contains(&state(stand, *id)?.as_str()) {
            if Instant::now() > deadline {
                bail!("action {id} has not ended within {WAIT_TIMEOUT:?}");
            }
            std::thread::sleep(Duration::from_millis(20));
        }
    }
    Ok(())
}
