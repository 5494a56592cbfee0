//! Seeded histories of an active and its successor, with the real [`round`]. Each has a batch of files, a slow disk and slow replication, and ends in a planned
//! move, a loss of power or neither. Some calls are cancelled, some notes cannot be written, and in some histories replication stalls.
//!
//! No call may ring twice, or after its cancellation. Every other call rings, or is set aside after a fault. `PBX_SEED` runs one history.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::ffi::{OsStr, OsString};
use std::time::{Duration, SystemTime};

use fastrand::Rng;

use super::decision::{Context, Phase, Step};
use super::round::{self, Spool};
use super::state::{CallFile, Copy, Original, whole_second};
use super::{MARGIN_FACTOR, POLL_INTERVAL, SHORT_POLL_INTERVAL, STANDBY_DELAY};

const HISTORIES: u64 = 150;

type Files = BTreeMap<OsString, CallFile>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Nothing,
    Move,
    PowerLoss,
}

/// The node whose turn it is. The two nodes run one after the other, and the clock goes back in between.
struct Node {
    now: SystemTime,
    files: Files,
    context: Context,
    /// Its Asterisk looks at `outgoing`.
    is_spooling: bool,
    /// Of a step that writes a file. The others take a twentieth.
    write_time: Duration,
    fails_notes: bool,
    /// The changes of copies that are on their way, each with its time of arrival.
    sent: VecDeque<(SystemTime, OsString, Option<Copy>)>,
    lag: Duration,
    peer: Files,
    rung: Vec<OsString>,
    set_aside: BTreeSet<OsString>,
}

impl Spool for Node {
    type Error = &'static str;

    fn now(&self) -> SystemTime {
        self.now
    }

    fn apply(&mut self, name: &OsStr, _: &CallFile, step: Step) -> Result<(), Self::Error> {
        let writes = matches!(step, Step::Replicate | Step::Install);
        self.wait(self.write_time / if writes { 1 } else { 20 });
        let (file, now) = (self.files.get_mut(name).unwrap(), self.now);
        let before = file.copy;
        match (step, &mut file.original, &mut file.copy) {
            (Step::Note, ..) if self.fails_notes => return Err("read-only file system"),
            (Step::Note, _, Some(copy)) => (copy.is_noted, copy.changed_at) = (true, now),
            (Step::Hold | Step::Release, Some(original), _) => {
                original.is_held = step == Step::Hold;
            }
            (Step::Replicate, Some(original), copy) => {
                *copy = Some(Copy {
                    version: original.version,
                    is_noted: false,
                    changed_at: now,
                });
                file.paired = Some(original.version);
            }
            (Step::Install, original, Some(copy)) => {
                *original = Some(Original {
                    is_held: true,
                    ..ordered(copy.version, now)
                });
                file.paired = Some(copy.version);
            }
            (Step::Finish, ..) => (file.copy, file.paired) = (None, None),
            (Step::Forget, ..) => (file.original, file.paired) = (None, None),
            (Step::SetAside(_), original, copy) => {
                if original.take().is_none() {
                    *copy = None;
                }
                self.set_aside.insert(name.into());
            }
            // Asterisk has taken the file since the listing.
            _ => {}
        }
        if file.copy != before {
            file.is_confirmed = false;
            self.sent
                .push_back((now + self.lag, name.into(), file.copy));
        }
        Ok(())
    }
}

fn ordered(due_at: SystemTime, now: SystemTime) -> Original {
    Original {
        version: due_at,
        is_held: false,
        changed_at: now,
        due_at,
        attempt: super::state::Attempt::None,
    }
}

fn indexed() -> CallFile {
    CallFile {
        is_indexed: true,
        ..CallFile::default()
    }
}

impl Node {
    fn wait(&mut self, time: Duration) {
        let second = whole_second(self.now);
        self.now += time;
        if whole_second(self.now) != second {
            self.place_calls();
        }
        while let Some((_, name, copy)) = self.sent.pop_front_if(|(at, ..)| *at <= self.now) {
            if let Some(file) = self.files.get_mut(&name) {
                file.is_confirmed = file.copy == copy;
            }
            self.peer.insert(name, CallFile { copy, ..indexed() });
        }
    }

    fn place_calls(&mut self) {
        for (name, file) in self.files.iter_mut().filter(|_| self.is_spooling) {
            if file
                .original
                .take_if(|it| !it.is_held && it.due_at <= self.now)
                .is_some()
            {
                self.rung.push(name.clone());
            }
        }
    }

    /// With the pause after it. Returns whether a move would have to wait.
    fn round(&mut self, phase: Phase) -> bool {
        self.files
            .retain(|_, it| it.original.is_some() || it.copy.is_some() || it.paired.is_some());
        let listing = self.files.clone();
        let listing_time = self.write_time / 20 * u32::try_from(listing.len()).unwrap();
        self.wait(listing_time);
        let context = Context {
            phase,
            margin: MARGIN_FACTOR * listing_time,
            ..self.context
        };
        let outcome = round::run(
            self,
            &context,
            listing.iter().map(|(name, file)| (&**name, file)).collect(),
        );
        self.place_calls();
        let pause = if outcome.is_busy {
            SHORT_POLL_INTERVAL.max(listing_time)
        } else {
            POLL_INTERVAL
        };
        let until_next = outcome
            .next_at
            .map(|at| at.duration_since(self.now).unwrap_or_default());
        self.wait(until_next.map_or(pause, |it| it.min(pause)));
        outcome.delaying_move > 0
    }

    fn run(&mut self, phase: Phase, time: Duration) {
        let end = self.now + time;
        while self.now < end {
            self.round(phase);
        }
    }

    /// Ends the role, and gives it to the peer.
    fn hand_over(&mut self, end: End, gap: Duration) {
        if end == End::Move {
            while self.round(Phase::Moving) || !self.sent.is_empty() {}
        }
        let promoted_at = self.now + gap;
        // After a move the old Asterisk drains. After a loss of power the node comes back as a standby.
        (self.is_spooling, self.context.is_writing) = (end == End::Move, end == End::Move);
        let received = self.peer.clone();
        self.run(Phase::Paused, STANDBY_DELAY);
        self.run(Phase::Standby, Duration::from_secs(10));
        self.wait(self.lag);
        let late = std::mem::take(&mut self.peer);
        (self.now, self.context.role_since, self.files) =
            (promoted_at, promoted_at, received.clone());
        (
            self.is_spooling,
            self.context.is_writing,
            self.context.has_heard_all,
        ) = (true, true, end == End::Move);
        self.lag = Duration::ZERO;
        self.run(Phase::Serving, Duration::from_secs(20));
        // The former active's last changes arrive, and lose each conflict.
        for (name, file) in late {
            let is_untouched = self
                .files
                .get(&name)
                .is_some_and(|it| it.paired.is_none() && it.copy.is_some());
            if is_untouched || !received.contains_key(&name) {
                self.files.insert(name, file);
            }
        }
        self.context.has_heard_all = true;
    }
}

fn check(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let end = random
        .choice([End::Nothing, End::Move, End::PowerLoss])
        .unwrap();
    let (count, per_second) = (random.u64(1..200), random.choice([10, 40, 200]).unwrap());
    let (fails_notes, stalls) = (random.u8(..5) == 0, end != End::Move && random.u8(..3) == 0);
    let mut time = |range| Duration::from_millis(random.u64(range));
    let began = SystemTime::UNIX_EPOCH + Duration::from_hours(1);
    let first = began + time(0..8000);
    let order = |number| {
        let due_at = whole_second(first) + Duration::from_secs(number / per_second);
        (
            format!("{number}").into(),
            CallFile {
                original: Some(ordered(due_at, began)),
                ..indexed()
            },
        )
    };
    let mut node = Node {
        now: began,
        files: (0..count).map(order).collect(),
        context: super::decision_tests::context(Phase::Serving),
        is_spooling: true,
        write_time: time(1..40),
        fails_notes,
        sent: VecDeque::new(),
        lag: time(100..1500),
        peer: Files::new(),
        rung: Vec::new(),
        set_aside: BTreeSet::new(),
    };
    let names: Vec<_> = node.files.keys().cloned().collect();
    node.run(Phase::Serving, time(0..6000));
    let mut cancelled = Vec::new();
    for (name, file) in node.files.iter_mut().step_by(7) {
        cancelled.extend(
            file.original
                .take_if(|it| !it.is_held)
                .map(|_| name.clone()),
        );
    }
    if end == End::PowerLoss {
        // Replication is asynchronous.
        node.run(Phase::Serving, node.lag + Duration::from_secs(2));
    }
    if stalls {
        node.lag = Duration::from_secs(40);
        node.run(Phase::Serving, time(0..20_000));
    }
    node.fails_notes = false;
    if end != End::Nothing {
        node.hand_over(end, time(0..3000));
    }
    node.run(Phase::Serving, Duration::from_secs(50));
    for name in names {
        let calls = node.rung.iter().filter(|it| **it == name).count();
        let is_reported = end == End::PowerLoss && node.set_aside.contains(&name);
        let expected = if cancelled.contains(&name) {
            0..=0
        } else {
            usize::from(!is_reported)..=1
        };
        assert!(
            expected.contains(&calls),
            "seed {seed}, {end:?}: {} has rung {calls} times",
            name.display()
        );
    }
}

#[test]
fn no_call_rings_twice_or_after_its_cancellation_and_none_is_lost_unreported() {
    match std::env::var("PBX_SEED") {
        Ok(seed) => check(seed.parse().unwrap()),
        Err(_) => (0..HISTORIES).for_each(check),
    }
}
