//! Histories in which files are moved too. Half of them have all faults and writers, and check the other promises. In the rest only the first active
//! writes and no disk loses anything, so that nothing excuses a node which removes its last copy of a moved file.

use fastrand::Rng;

use super::content::{Content, ITEMS, Kind, key};
use super::disk::{Place, Writer};
use super::faults::Fault;
use super::ledger::{Exemption, Ledger, Made, Promise, Set, Write};
use super::node::Node;
use super::world::World;
use super::{HISTORIES, number_in};
use crate::rules::{Key, Obstacle};

/// A rule of [`crate::rules::moves`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MoveRule {
    Rescan,
    Wait(Obstacle),
}

pub struct Moves {
    has_one_writer: bool,
    /// The contents that were moved away.
    moved: Set,
    /// For each write of a move, the first write of its bytes.
    successors: Vec<(usize, usize)>,
    writer: Option<usize>,
    dropped: Option<MoveRule>,
}

impl Moves {
    pub fn allows(&self, fault: Fault) -> bool {
        !self.has_one_writer
            || matches!(
                fault,
                Fault::Move | Fault::Kill | Fault::BreakStream | Fault::Partition
            )
    }
}

impl<const IS_INLINE: bool> Node<IS_INLINE> {
    /// The items that stay on the disk although the node counts as durable.
    pub fn waiting_for_moves(&self) -> Set {
        let waits = |item: &usize| {
            matches!(
                self.index().backlog.obstacle(&key(*item)),
                Some(Obstacle::Uncovered | Obstacle::Successor)
            )
        };
        (0..ITEMS).filter(waits).collect()
    }
}

impl<const IS_INLINE: bool> World<IS_INLINE> {
    fn follows(&self, rule: MoveRule) -> bool {
        self.moves
            .as_ref()
            .is_some_and(|moves| moves.dropped != Some(rule))
    }

    pub fn moves_instead_of_writing(&mut self, seat: usize) -> bool {
        let Some(moves) = &self.moves else {
            return false;
        };
        if moves.has_one_writer && self.epoch > 1 {
            return true;
        }
        let (from, to) = (self.random.usize(..ITEMS), self.random.usize(..ITEMS));
        from != to && self.move_file(seat, from, to).is_some()
    }

    /// Returns the file at its new place, if it could be moved.
    fn move_file(&mut self, seat: usize, from: usize, to: usize) -> Option<Content> {
        let node = &self.nodes[seat];
        let (old, replaced) = (
            node.disk.data.places[from].content?,
            node.disk.data.places[to].content,
        );
        let sidecar = node
            .sidecar
            .as_ref()
            .filter(|sidecar| sidecar.is_watching)?;
        // A file that is moved again before a scan has found it can escape all of them.
        let is_known = !sidecar.unscanned.has(from)
            && node.index().counts().pending == 0
            && node.index().moves.rescans < 2;
        if old.is_truncated || self.moves.as_ref()?.has_one_writer && !is_known {
            return None;
        }
        let watched_by = Some(sidecar.instance);
        let write = |item, creates| Write {
            item,
            is_by_asterisk: true,
            creates,
            watched_by,
        };
        let deletion = self.new_content(write(from, false))?.write;
        let new = Content {
            first_write: old.first_write,
            ..self.new_content(write(to, replaced.is_none()))?
        };
        self.nodes[seat].disk.data.overwritten |= replaced
            .iter()
            .chain([&old])
            .map(|gone| gone.write)
            .collect();
        self.change(seat, from, Place::new(None, Writer::Asterisk(deletion)));
        self.change(seat, to, Place::new(Some(new), Writer::Asterisk(new.write)));
        self.ledger.note(|| {
            format!(
                "{seat}: {:?} = {old:?} is moved to {:?} = {new:?}",
                key(from),
                key(to)
            )
        });
        let moves = self.moves.as_mut()?;
        moves.moved.add(old.write);
        moves.successors.push((new.write, old.first_write?));
        moves.writer = Some(seat);
        Some(new)
    }

    pub fn repeats_scan(&mut self, seat: usize, is_running: bool) -> bool {
        self.follows(MoveRule::Rescan)
            && self.nodes[seat].sidecar().replica.on_scan_step(is_running)
    }

    pub fn waits_for_move(&mut self, seat: usize, key: &Key) -> bool {
        let obstacle = self.nodes[seat].sidecar().replica.obstacle_of_move(key);
        let obstacle = obstacle.filter(|obstacle| self.follows(MoveRule::Wait(*obstacle)));
        if let Some(obstacle) = obstacle {
            self.ledger
                .note(|| format!("{seat} lets {key:?} wait: {obstacle:?}"));
            self.nodes[seat]
                .sidecar()
                .replica
                .index
                .defer(key, obstacle);
        }
        obstacle.is_some()
    }

    /// Without a source the active takes the deleted predecessor, or its owner does so by hand.
    pub fn can_rename(&self, seat: usize, item: usize) -> bool {
        let index = self.nodes[seat].index();
        index.is_active() && index.is_awaited(&key(item))
    }

    /// A sidecar has removed a deleted file.
    pub fn check_removal(&mut self, seat: usize, item: usize, removed: Content) {
        let moves = self.moves.as_ref().filter(|moves| moves.has_one_writer);
        let Some((moves, writer)) = moves.and_then(|moves| Some((moves, moves.writer?))) else {
            return;
        };
        // After a restart nothing tells a node that the listing from which it inferred a deletion was cut off.
        let node = &mut self.nodes[seat];
        if node.index().get(&key(item)).is_none() && !node.sidecar().heard.contains_key(&writer) {
            return;
        }
        let destroyed = self.nodes[writer]
            .disk
            .data
            .overwritten
            .without(moves.moved);
        let mut successors = moves.successors.iter();
        let is_destroyed = successors
            .any(|(write, first)| Some(*first) == removed.first_write && destroyed.has(*write));
        let mut own = self.nodes[seat].disk.data.contents().into_iter().flatten();
        if moves.moved.has(removed.write)
            && !is_destroyed
            && !own.any(|own| own.first_write == removed.first_write)
        {
            let exemption = self
                .saw_move_as_overwrite(moves, seat, removed)
                .then_some(Exemption::NameReused);
            let what = || format!("{seat} gives up {removed:?}");
            self.ledger
                .excuse(exemption, Promise::MovesKeepCopies, what);
        }
    }

    /// Whether a node's position ends with the last successor that it covers being overwritten, with no deletion in between.
    fn saw_move_as_overwrite(&self, moves: &Moves, seat: usize, removed: Content) -> bool {
        let position = &self.nodes[seat].index().header.position;
        let is_covered = |made: &Made| position.covers(&made.version);
        let successors = moves.successors.iter().rev();
        let mut successors = successors.filter(|(_, first)| Some(*first) == removed.first_write);
        let next = successors.find_map(|(write, _)| {
            let mut versions = self.ledger.versions[self.ledger.writes[*write].item].iter();
            versions.find(|made| made.source == Ok(*write) && is_covered(made))?;
            Some(versions.next().filter(|_| *write > removed.write))
        });
        next.flatten()
            .is_some_and(|next| next.content.is_some() && is_covered(next))
    }
}

fn run(seed: u64, dropped: Option<MoveRule>, is_traced: bool) -> Ledger {
    let mut world = World::<false>::new(Rng::with_seed(seed), Kind::Files, is_traced);
    world.moves = Some(Moves {
        has_one_writer: seed.is_multiple_of(2),
        moved: Set::default(),
        successors: Vec::new(),
        writer: None,
        dropped,
    });
    world.run()
}

#[test]
fn histories_with_moves_keep_all_promises() {
    let (first, count) = match (number_in("PBX_MOVES_SEED"), number_in("PBX_HISTORIES")) {
        (Some(seed), _) => {
            println!(
                "{}",
                run(seed, None, true).trace.unwrap_or_default().join("\n")
            );
            (seed, 1)
        }
        // As many as the other histories have of files.
        (None, Some(count)) => (fastrand::u64(..1 << 48), count / 3),
        (None, None) => (0, HISTORIES),
    };
    let mut reused = 0;
    let broken = |seed| {
        let ledger = run(seed, None, false);
        reused += u64::from(ledger.exemptions.contains(&Exemption::NameReused));
        Some(format!(
            "PBX_MOVES_SEED={seed} breaks {:?}",
            ledger.violations.first()?
        ))
    };
    let broken: Vec<String> = (first..first + count).filter_map(broken).collect();
    println!("{count} histories from seed {first}; with NameReused: {reused}");
    assert!(broken.is_empty(), "{broken:#?}");
    assert!(reused <= Exemption::NameReused.limit_in(count));
}

#[test]
fn seed_159886646668888_keeps_a_file_while_the_summary_of_its_mover_is_stale() {
    assert_eq!(run(159_886_646_668_888, None, false).violations, []);
}

#[test]
fn seed_159886646689158_keeps_a_file_whose_second_move_is_half_announced() {
    assert_eq!(run(159_886_646_689_158, None, false).violations, []);
}

#[test]
fn seed_159886646694647_renames_a_predecessor_that_is_deleted_late() {
    assert_eq!(run(159_886_646_694_647, None, false).violations, []);
}

#[test]
fn seed_159886646685514_takes_a_move_from_a_reused_name_for_an_overwrite() {
    let ledger = run(159_886_646_685_514, None, false);
    assert_eq!(ledger.violations, []);
    assert!(ledger.exemptions.contains(&Exemption::NameReused));
}

#[test]
fn seed_47104351200616_keeps_a_file_whose_deletion_is_inferred_from_half_a_listing() {
    assert_eq!(run(47_104_351_200_616, None, false).violations, []);
}

#[test]
fn seed_71289574171517_infers_a_deletion_behind_an_older_tombstone() {
    assert_eq!(run(71_289_574_171_517, None, false).violations, []);
}

/// The search begins at a seed that has shown it before, which only saves time.
#[test]
fn without_any_one_rule_a_moved_file_is_given_up() {
    for (rule, first_seed) in [
        (MoveRule::Rescan, 88),
        (MoveRule::Wait(Obstacle::Successor), 8),
        (MoveRule::Wait(Obstacle::Listing), 32),
        (MoveRule::Wait(Obstacle::Uncovered), 192),
    ] {
        let breaks = |seed, dropped| {
            run(seed, dropped, false)
                .violations
                .iter()
                .any(|(broken, _)| *broken == Promise::MovesKeepCopies)
        };
        let seed = (first_seed..first_seed + 20_000)
            .step_by(2)
            .find(|seed| breaks(*seed, Some(rule)));
        let seed = seed.unwrap_or_else(|| panic!("{rule:?} can be dropped unnoticed"));
        println!("without {rule:?}, seed {seed} breaks it");
        assert!(!breaks(seed, None), "seed {seed} fails with all rules too");
    }
}
