//! The order in which the files get their steps: a large batch must not keep a file in Asterisk's sight past its time. Pure but for the [`Spool`].

use std::ffi::OsStr;
use std::time::{Duration, SystemTime};

use super::decision::{Context, Phase, Step};
use super::state::{CallFile, Stage, State};

/// The folders are listed again after this, at the latest.
const MAX_TIME: Duration = Duration::from_millis(500);
/// That of a planned move, whose margin allows for it.
const MOVING_TIME: Duration = Duration::from_secs(1);
/// Each round makes some progress.
const MIN_TIME: Duration = Duration::from_millis(100);

/// The folders and the clock.
pub trait Spool {
    type Error;

    fn now(&self) -> SystemTime;

    fn apply(&mut self, name: &OsStr, file: &CallFile, step: Step) -> Result<(), Self::Error>;
}

pub struct Outcome<E> {
    /// A step was taken, or a file waits for the standbys.
    pub is_busy: bool,
    /// The files that a move would lose.
    pub delaying_move: usize,
    pub next_at: Option<SystemTime>,
    /// A step that has failed is tried again in the next round. So a file whose note cannot be written stays held.
    pub failure: Option<E>,
    /// A file in Asterisk's sight could not be noted or held.
    pub may_lack_note: bool,
}

/// Holds the files that need it, and then takes one step for each other file, in the order of their times.
pub fn run<S: Spool>(
    spool: &mut S,
    context: &Context,
    mut files: Vec<(&OsStr, &CallFile)>,
) -> Outcome<S::Error> {
    let began = spool.now();
    files.sort_by_cached_key(|(_, file)| {
        let rank = match context.next_step(file, began) {
            Some(Step::Hold) => 0,
            Some(Step::Finish) => 1,
            _ => 2,
        };
        (
            rank,
            file.original
                .map(|it| it.due_at)
                .or(file.copy.map(|it| it.version)),
        )
    });
    let all = || files.iter().map(|(_, file)| *file);
    let mut outcome = Outcome {
        is_busy: all()
            .any(|file| matches!(file.state(), State::Present(it, Stage::Noted(_)) if it.is_held))
            && context.phase == Phase::Serving,
        delaying_move: all()
            .filter(|file| context.delays_move(file, began))
            .count(),
        next_at: all().filter_map(|file| context.next_at(file, began)).min(),
        failure: None,
        may_lack_note: false,
    };
    let ends_at = match outcome.next_at {
        _ if context.phase == Phase::Moving => began + MOVING_TIME,
        Some(at) => at.clamp(began + MIN_TIME, began + MAX_TIME),
        None => began + MAX_TIME,
    };
    // Asterisk looks at the folder only after this round.
    let is_starting = context.phase == Phase::Starting;
    for (name, file) in files {
        let now = spool.now();
        let Some(step) = context.next_step(file, now) else {
            continue;
        };
        if now >= ends_at && step != Step::Hold && !is_starting {
            continue;
        }
        let mut result = spool.apply(name, file, step);
        // Asterisk may have read the file before a slow disk has moved it.
        if step == Step::Hold
            && !is_starting
            && file.original.is_some_and(|it| it.due_at <= spool.now())
        {
            result = result.and_then(|()| spool.apply(name, file, Step::Release));
        }
        match result {
            Ok(()) => outcome.is_busy = true,
            Err(error) => {
                let is_seen = file.original.is_some_and(|it| !it.is_held);
                outcome.may_lack_note |= is_seen && matches!(step, Step::Note | Step::Hold);
                outcome.failure = Some(error);
            }
        }
    }
    outcome
}
