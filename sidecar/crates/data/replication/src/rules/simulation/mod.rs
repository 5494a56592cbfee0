//! Seeded histories of the real [`Replica`](super::Replica) on 2, 3 and 5 nodes, compared with a ledger of what really happened.
//!
//! `PBX_HISTORIES=100000` runs that many fresh histories, and `PBX_SEED=7` tells one. The engine, the stores, the disks and the streams are models; release
//! The trash, failing commits and snapshots that are copied back file by file are left out.
//! `faults.rs` lists what goes wrong. Then all nodes start and connect, and the active gives up on contents that none has.
//!
//! # Promises
//!
//! | [`Promise`](ledger::Promise) | exactly |
//! |---|---|
//! | `NothingLost` | A write that was flushed on any node ends in its place, or kept aside on some node, or Asterisk has overwritten or deleted it on a disk that was then flushed |
//! | `NothingReturns` | No item ends with a content that a committed write or deletion has replaced. No message is there that was deleted and not restored |
//! | `WritesTakeEffect` | A write on a serving or draining node gets a version, unless it meets a pending item, or the first scan since the start, a promotion, a mount or a rollback. No item is absent whose last committed change is a write. The active gives up on no content that a node has |
//! | `OnlyWritesTravel` | Each version is the first of a write or deletion by that node's Asterisk |
//! | `NodesEndEqual` | All nodes with data end with the same items and position and nothing pending, and say so |
//! | `MovesKeepCopies` | No node removes its last copy of a file that was only moved, unless the tombstone was dropped and the node has not heard the mover since its own start. `moves.rs` has these histories |
//! | `ExchangeEnds` | Without faults and writes, a round comes in which no node sends or does anything |
//! | `ClaimsAreTrue` | Whenever `is_level_with_active` or `has_stored` holds, it was true of the committed index and the flushed data when the peer sent its last message |
//!
//! # Exemptions
//!
//! The test prints in how many histories each applied, and fails above the limit that `ledger.rs` gives it.
//!
//! | [`Exemption`](ledger::Exemption) | what happens | why it must |
//! |---|---|---|
//! | `DisksGone` | A write is lost | Each disk that had flushed it was emptied, damaged or restored |
//! | `ReplacedBeforeStored` | A write is lost | A later version was made from it, on a node whose index knew it while its disk had something else |
//! | `MessageDeleted` | A move or restore is lost | Another node deleted the message, and a deletion wins |
//! | `LoserOfPrunedDeletion` | The loser of a conflict is deleted, not kept | The item's tombstone was dropped after the active had decided and before the loser's node heard of it |
//! | `WrittenOnRollback` | A write is lost | It is in restored data and not in the index, and no recent time tells it from what was replaced since |
//! | `NeverCommitted` | What was deleted or overwritten returns | No index committed that change: it looks like damage, or its disk is gone |
//! | `IndexesGone` | The same | Each index that knew the change was lost, restored or forgot its versions |
//! | `ConflictLost` | The same | The change lost against one made apart from it, and different actives decided differently |
//! | `AncestorForgotten` | The same | The new version does not name an old one (too many timelines, or a dropped tombstone), and came without a position: a conflict |
//! | `MoveAfterPruning` | A deleted message returns | It was moved on another node, which came back after the tombstone was dropped |
//! | `MessageRestored` | The same | It was restored on a node that did not know this deletion |
//! | `NoVersions` | Old data gets a new version | A node without versions served, and its data is the base; or a disk without a marker has an item that the index does not know |
//! | `IndexRestored` | The same | An index from a time of service was put back, and takes what it does not know for new writes |
//! | `FoundUnwatched` | A stray file gets a version | It appeared between the last scan and a promotion or start, as a write would |
//! | `GivenUp` | The active's older content takes the place of a write | No node has that write any more |
//! | `OnlyOnStandby` | Nodes differ | A file without a version stays on a standby |
//! | `ContentUnavailable` | A peer counts as durable without a content | The node that relies on it did not have that content when it was asked |
//! | `NameReused` | A node removes its copy of a moved file, and fetches it again | The file was moved on during a scan, which found another under its name. That looks like an overwrite, and those never cease while a call is recorded, so they cannot have the scan repeated |

mod claims;
pub(super) mod content;
mod disk;
mod engine;
mod faults;
mod ledger;
mod moves;
mod mutation;
mod network;
mod node;
mod oracle;
mod world;

use std::collections::BTreeMap;
use std::panic::catch_unwind;

/// The seeds of an ordinary run begin at 0.
const HISTORIES: u64 = 300;

fn number_in(variable: &str) -> Option<u64> {
    let text = std::env::var(variable).ok()?;
    let number = text.parse();
    Some(number.unwrap_or_else(|_| panic!("{variable} must be a number, not {text:?}")))
}

fn history(seed: u64) -> String {
    world::run(seed, true).trace.unwrap_or_default().join("\n")
}

#[test]
fn histories_keep_all_promises() {
    let (first, count) = match (number_in("PBX_SEED"), number_in("PBX_HISTORIES")) {
        (Some(seed), _) => {
            println!("{}", history(seed));
            (seed, 1)
        }
        (None, Some(count)) => (fastrand::u64(..1 << 48), count),
        (None, None) => (0, HISTORIES),
    };
    let (mut exemptions, mut broken) = (BTreeMap::new(), Vec::new());
    for seed in first..first + count {
        let ledger = catch_unwind(|| world::run(seed, false));
        let ledger = ledger.unwrap_or_else(|_| panic!("PBX_SEED={seed} panics"));
        if let Some((promise, what)) = ledger.violations.first() {
            broken.push(format!("PBX_SEED={seed} breaks {promise:?}: {what}"));
        }
        for exemption in ledger.exemptions {
            *exemptions.entry(exemption).or_insert(0) += 1;
        }
    }
    println!("{count} histories from seed {first}; with an exemption: {exemptions:#?}");
    assert!(broken.is_empty(), "{broken:#?}");
    exemptions.retain(|exemption, used| *used > exemption.limit_in(count));
    assert!(exemptions.is_empty(), "used too often: {exemptions:?}");
}

#[test]
fn seed_221222066162687_ignores_an_item_that_half_a_listing_has_shown_deleted() {
    assert_eq!(world::run(221_222_066_162_687, false).violations, []);
}

#[test]
fn seed_221222066183450_fetches_a_message_that_the_active_repaired_after_an_unmount() {
    assert_eq!(world::run(221_222_066_183_450, false).violations, []);
}

#[test]
fn seed_221222066185735_fetches_a_file_that_a_mount_brought_back() {
    assert_eq!(world::run(221_222_066_185_735, false).violations, []);
}
