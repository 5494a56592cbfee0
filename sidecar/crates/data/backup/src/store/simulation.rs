//! Seeded histories of daily backups with wipes, new clusters, clones, wrong clocks and a failing store. The owner acknowledges nothing.
//!
//! The store must always hold the original's newest full archive. A start must take a full one or ask, and never take an empty one.

use fastrand::Rng;
use jiff::{SignedDuration, Timestamp};
use pbx_crds::backups::RetentionSpec;

use crate::store::catalog::{Contents, Entry};
use crate::store::listing::Choice;
use crate::store::rule_tests::{FULL, Memory, at, daily};
use crate::store::series::{Archive, Series};

const HISTORIES: u64 = 100;
const FAILED_ONCE: [u64; 1] = [207];
const DAYS: i64 = 40;

/// What a cluster has in its data.
#[derive(Clone, Debug)]
struct Cluster {
    identity: String,
    tokens: [String; 2],
    contents: Contents,
    is_restored: bool,
}

struct World {
    random: Rng,
    store: Memory,
    retention: RetentionSpec,
    identities: usize,
}

impl World {
    fn new_identity(&mut self) -> String {
        self.identities += 1;
        format!("{:016x}", self.identities)
    }

    fn new_cluster(&mut self, contents: Contents, is_restored: bool) -> Cluster {
        Cluster {
            identity: self.new_identity(),
            tokens: Default::default(),
            contents,
            is_restored,
        }
    }

    /// A round of the sidecar's loop. Returns the name of a good archive that it has stored.
    fn back_up(&mut self, cluster: &mut Cluster, now: Timestamp) -> Option<String> {
        let skew = [400, -400]
            .get(self.random.usize(..12))
            .copied()
            .unwrap_or(0);
        let clock = now + SignedDuration::from_hours(24 * skew);
        if self
            .store
            .own(&cluster.identity)
            .has_archive_of_clone(&cluster.tokens)
        {
            cluster.identity = self.new_identity();
        }
        let time = daily().due(
            &self.store.list(),
            &self.store.own(&cluster.identity),
            clock,
        )?;
        self.remove_expired(cluster);
        let own = self.store.own(&cluster.identity);
        let last = own.token_to_note(&cluster.tokens).to_owned();
        cluster.tokens = [last, self.new_identity()];
        let entry = Entry {
            token: cluster.tokens[1].clone(),
            is_incomplete: self.random.u8(..6) == 0,
            contents: cluster.contents,
            ..Entry::default()
        };
        let is_incomplete = entry.is_incomplete;
        let name = self
            .store
            .add(&cluster.identity, [time, now], entry, cluster.is_restored);
        // The store fails after the catalog was written, or takes only a part.
        let is_stored = match self.random.u8(..10) {
            0 => self.store.archives.pop().is_none(),
            1 => {
                self.store.archives.last_mut()?.bytes /= 2;
                false
            }
            _ => true,
        };
        self.remove_expired(cluster);
        (is_stored && !is_incomplete).then_some(name)
    }

    fn remove_expired(&mut self, cluster: &Cluster) {
        let own = self.store.own(&cluster.identity);
        for expired in own.expired(self.retention) {
            self.store.archives.retain(|it| *it != expired.stored);
        }
    }
}

fn describe(all: &[Series]) -> String {
    let lines = all.iter().flat_map(|series| {
        let archives = series
            .archives
            .iter()
            .map(|it| format!("{} {} {:?}", it.name(), it.stored.bytes, it.condition));
        archives.chain([format!(
            "  in {:?}, keeps {:?}",
            series.period(),
            series.catalog.kept
        )])
    });
    lines.collect::<Vec<_>>().join("\n")
}

fn history(seed: u64) {
    let mut random = Rng::with_seed(seed);
    let limit = Some(random.u32(1..4));
    let (days, count) = if random.bool() {
        (limit, None)
    } else {
        (None, limit)
    };
    let mut world = World {
        random,
        store: Memory::default(),
        retention: RetentionSpec { days, count },
        identities: 0,
    };
    let mut original = world.new_cluster(FULL, false);
    let (mut clone, mut newest_full) = (None::<Cluster>, None::<Timestamp>);
    for day in 0..DAYS {
        let now = at("01T02:00") + SignedDuration::from_hours(24 * day);
        match world.random.u8(..30) {
            0 => original.contents = Contents::default(),
            1 => original = world.new_cluster(Contents::default(), false),
            2 => {
                let listing = world.store.list();
                let taken = listing.latest("office", None).archive().cloned();
                if let Some(entry) = taken.and_then(|it| it.entry) {
                    original = world.new_cluster(entry.contents, true);
                }
            }
            3 => clone = Some(original.clone()),
            4..=6 => clone
                .iter_mut()
                .for_each(|it| it.contents = Contents::default()),
            7 => clone = None,
            _ => {}
        }
        let mut turns = vec![Some(&mut original), clone.as_mut()];
        world.random.shuffle(&mut turns);
        for (minutes, cluster) in (0..).zip(turns.into_iter().flatten()) {
            let now = now + SignedDuration::from_mins(minutes);
            if world.back_up(cluster, now).is_some() && cluster.contents == FULL {
                newest_full = Some(now);
            }
        }
        let Some(newest_full) = newest_full else {
            continue;
        };
        let listing = world.store.list();
        let place = || format!("seed {seed}, day {day}:\n{}", describe(&listing.0));
        let is_full = |it: &Archive| it.entry.as_ref().is_some_and(|it| it.contents == FULL);
        let mut readable = listing.0.iter().flat_map(Series::readable);
        assert!(
            readable.any(|it| is_full(it) && it.stored.completed_at >= newest_full),
            "the newest full archive is gone: {}",
            place()
        );
        match listing.latest("office", None) {
            Choice::Ambiguous(choices) => assert!(choices.into_iter().any(is_full), "{}", place()),
            choice => assert!(choice.archive().is_some_and(is_full), "{}", place()),
        }
    }
}

#[test]
fn no_history_ends_without_the_newest_full_archive() {
    let count = std::env::var("PBX_HISTORIES").map_or(HISTORIES, |it| it.parse().unwrap());
    FAILED_ONCE.into_iter().chain(0..count).for_each(history);
}
