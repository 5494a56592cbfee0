//! The rules of [`crate::store::schedule`], [`crate::store::series`] and [`crate::store::listing`] on a store in memory.

use std::collections::BTreeMap;

use jiff::Timestamp;
use pbx_crds::backups::{RetentionSpec, StartFromSpec};

use crate::store::StoredArchive;
use crate::store::catalog::{Catalog, Contents, Entry, Loss};
use crate::store::listing::{Choice, Listing};
use crate::store::name::ArchiveName;
use crate::store::schedule::{Schedule, has_seconds};
use crate::store::series::{Archive, Condition, Series};

pub const FULL: Contents = Contents {
    mailboxes: 2,
    used_mailboxes: 2,
    messages: 200,
    greetings: 4,
    keys: 30,
    files: 100,
    file_bytes: 0,
    dump_bytes: 0,
};
const ORIGINAL: &str = "original";

/// The archives of clusters named `office`.
#[derive(Debug, Default)]
pub struct Memory {
    pub archives: Vec<StoredArchive>,
    pub catalogs: BTreeMap<String, Catalog>,
}

impl Memory {
    pub fn list(&self) -> Listing {
        let mut by_identity = BTreeMap::<_, Vec<_>>::new();
        for archive in &self.archives {
            by_identity
                .entry(&archive.name.identity)
                .or_default()
                .push(archive.clone());
        }
        let series = by_identity.into_iter().map(|(identity, archives)| {
            let catalog = self.catalogs.get(identity).cloned().unwrap_or_default();
            Series::new("office", identity, archives, catalog)
        });
        Listing(series.collect())
    }

    pub fn own(&self, identity: &str) -> Series {
        self.list().own("office", identity)
    }

    /// Stores an archive as a sidecar does. The times are those of the node's clock and of the store's.
    pub fn add(
        &mut self,
        identity: &str,
        [time, completed_at]: [Timestamp; 2],
        mut entry: Entry,
        is_restored: bool,
    ) -> String {
        let name = name_of(identity, time, entry.is_incomplete);
        let bytes = 10_000 * (1 + entry.contents.messages + entry.contents.files) as u64;
        (entry.name, entry.bytes) = (name.to_string(), bytes);
        let catalog = self
            .list()
            .catalog_with(&self.own(identity), entry, time, is_restored);
        self.catalogs.insert(identity.into(), catalog);
        self.archives.retain(|it| it.name != name);
        self.archives.push(StoredArchive {
            name: name.clone(),
            bytes,
            completed_at,
        });
        name.to_string()
    }

    fn back_up(&mut self, identity: &str, time: &str, contents: Contents) -> String {
        let entry = Entry {
            contents,
            ..Entry::default()
        };
        self.add(identity, [at(time); 2], entry, false)
    }

    fn back_up_incomplete(&mut self, time: &str, retries: usize) -> String {
        let entry = Entry {
            contents: FULL,
            is_incomplete: true,
            retries,
            ..Entry::default()
        };
        self.add(ORIGINAL, [at(time); 2], entry, false)
    }

    fn with(times: &[&str]) -> (Self, Vec<String>) {
        let mut store = Self::default();
        let names = times.iter().map(|it| store.back_up(ORIGINAL, it, FULL));
        let names = names.collect();
        (store, names)
    }

    fn expired(&self, days: Option<u32>, count: Option<u32>) -> Vec<String> {
        let own = self.own(ORIGINAL);
        let expired = own.expired(RetentionSpec { days, count });
        expired.into_iter().map(Archive::name).collect()
    }

    fn due(&self, identity: &str, now: &str) -> Option<Timestamp> {
        daily().due(&self.list(), &self.own(identity), at(now))
    }

    /// What a new cluster starts from.
    fn start(&self) -> Option<String> {
        self.list()
            .latest("office", None)
            .archive()
            .map(Archive::name)
    }
}

pub fn name_of(identity: &str, time: Timestamp, is_incomplete: bool) -> ArchiveName {
    ArchiveName {
        cluster: "office".into(),
        time,
        identity: identity.into(),
        is_incomplete,
        is_encrypted: false,
    }
}

/// A day and time in December 2026, as `01T02:00`.
pub fn at(time: &str) -> Timestamp {
    format!("2026-12-{time}:00Z").parse().unwrap()
}

pub fn daily() -> Schedule {
    Schedule::parse("0 2 * * *", jiff::tz::TimeZone::UTC, at("01T00:00")).unwrap()
}

#[test]
fn a_wrong_schedule_says_why_and_a_short_name_is_one() {
    let parse = |text| Schedule::parse(text, jiff::tz::TimeZone::UTC, at("01T00:00"));
    assert!(
        parse("daily")
            .unwrap_err()
            .to_string()
            .contains("five fields")
    );
    assert!(
        parse("0 2 30 2 *")
            .unwrap_err()
            .to_string()
            .contains("never comes")
    );
    assert_eq!(
        parse("@daily").unwrap().next(at("01T05:00")),
        Some(at("02T00:00"))
    );
    assert_eq!(["0 2 * * *", "0 2 * * * *"].map(has_seconds), [false, true]);
}

#[test]
fn each_slot_gets_one_archive_and_missed_ones_count_as_one() {
    let due = |own: &[&str], now| Memory::with(own).0.due(ORIGINAL, now);
    assert_eq!(due(&[], "01T14:00"), Some(at("01T14:00")));
    assert_eq!(due(&["01T14:00"], "02T01:59"), None);
    assert_eq!(due(&["01T14:00"], "02T02:00"), Some(at("02T02:00")));
    assert_eq!(due(&["01T14:00"], "02T02:03"), Some(at("02T02:00")));
    assert_eq!(due(&["02T02:00"], "02T02:03"), None);
    assert_eq!(due(&["02T02:00"], "09T09:00"), Some(at("09T09:00")));
    // It sorts after the archive of an earlier cluster.
    assert_eq!(
        Memory::with(&["02T02:03"]).0.due("new", "02T02:06"),
        Some(at("02T02:06"))
    );
}

#[test]
fn a_backup_is_overdue_at_the_next_slot_or_after_six_hours() {
    assert_eq!(daily().overdue_at(at("01T02:05")), Some(at("02T08:00")));
    assert_eq!(
        daily().first_overdue_at(at("01T03:00")),
        Some(at("01T09:00"))
    );
    let hourly = Schedule::parse("0 * * * *", jiff::tz::TimeZone::UTC, at("01T00:00")).unwrap();
    assert_eq!(hourly.overdue_at(at("01T02:05")), Some(at("01T04:00")));
}

#[test]
fn either_rule_keeps_an_archive() {
    let (store, names) = Memory::with(&["01T02:00", "02T02:00", "03T02:00", "04T02:00"]);
    assert_eq!(store.expired(None, None), [""; 0]);
    assert_eq!(store.expired(None, Some(2)), names[..2]);
    assert_eq!(store.expired(Some(3), None), names[..1]);
    assert_eq!(store.expired(Some(3), Some(1)), names[..1]);
    assert_eq!(store.expired(Some(1), Some(3)), names[..1]);
    assert_eq!(store.expired(Some(1), None), names[..3]);
}

#[test]
fn an_incomplete_archive_displaces_no_good_one_and_is_tried_three_more_times() {
    let (mut store, names) = Memory::with(&["01T02:00", "02T02:00"]);
    let mut attempts = Vec::new();
    for (retries, time) in ["09T02:00", "09T02:01", "09T02:06", "09T02:36"]
        .into_iter()
        .enumerate()
    {
        attempts.push(store.back_up_incomplete(time, retries));
        let next = store.own(ORIGINAL).retry().map(|(number, _)| number);
        assert_eq!(next, (retries < 3).then_some(retries + 1));
    }
    assert_eq!(store.own(ORIGINAL).last_good().unwrap().name(), names[1]);
    for (days, count) in [(None, None), (Some(2), None), (None, Some(2))] {
        assert_eq!(store.expired(days, count), attempts[..3]);
    }
    // It has the newest voicemail.
    assert_eq!(store.start().as_ref(), attempts.last());
}

#[test]
fn an_archive_that_was_cut_short_is_no_backup() {
    let (mut store, names) = Memory::with(&["01T02:00", "02T02:00"]);
    store.archives[1].bytes -= 4;
    let own = store.own(ORIGINAL);
    assert_eq!(own.archives[1].condition, Condition::Damaged);
    assert_eq!(own.last_good().unwrap().name(), names[0]);
    assert_eq!(store.start().as_ref(), names.first());
    assert_eq!(store.expired(Some(1), Some(1)), [""; 0]);
    assert_eq!(store.due(ORIGINAL, "02T02:05"), Some(at("02T02:05")));

    // 0.4.0 has no catalog.
    store.catalogs.clear();
    assert_eq!(store.own(ORIGINAL).damaged().count(), 0);
    store.archives[1].bytes = 0;
    assert_eq!(store.own(ORIGINAL).damaged().count(), 1);
}

#[test]
fn a_wrong_clock_neither_stops_backups_nor_makes_one_expire() {
    let entry = || Entry {
        contents: FULL,
        ..Entry::default()
    };
    for wrong in ["2027-12-03T02:00:00Z", "2020-01-01T02:00:00Z"] {
        let (mut store, names) = Memory::with(&["01T02:00", "02T02:00"]);
        store.add(
            ORIGINAL,
            [wrong.parse().unwrap(), at("03T02:00")],
            entry(),
            false,
        );
        assert_eq!(store.expired(Some(3), None), [""; 0]);
        assert_eq!(store.due(ORIGINAL, "04T02:00"), Some(at("04T02:00")));
        let newest = store.back_up(ORIGINAL, "04T02:00", FULL);
        assert_eq!(store.expired(Some(3), None), names[..1]);
        assert_eq!(store.expired(None, Some(2)), names);
        assert_eq!(store.start(), Some(newest));
    }
}

#[test]
fn the_last_full_archive_is_kept_and_taken_until_that_is_acknowledged() {
    let (mut store, names) = Memory::with(&["01T02:00", "02T02:00"]);
    let empty = ["03T02:00", "04T02:00"].map(|it| store.back_up(ORIGINAL, it, Contents::default()));
    assert_eq!(store.expired(None, Some(1)), [&*names[0], &empty[0]]);
    assert_eq!(store.start().as_ref(), names.last());

    // A cluster that is made anew, and begins empty, passes it on.
    store.back_up("anew", "05T02:00", Contents::default());
    assert_eq!(store.catalogs["anew"].kept[0].cause, Loss::BeganEmpty);
    assert_eq!(store.start().as_ref(), names.last());
    store.catalogs.get_mut("anew").unwrap().kept.clear();
    assert!(store.start().unwrap().contains("anew"));
}

#[test]
fn tidying_up_is_no_loss() {
    let keeps = |before, after| {
        let mut store = Memory::default();
        store.back_up(ORIGINAL, "01T02:00", before);
        store.back_up(ORIGINAL, "02T02:00", after);
        !store.catalogs[ORIGINAL].kept.is_empty()
    };
    let few = Contents {
        messages: 49,
        ..FULL
    };
    assert!(!keeps(
        few,
        Contents {
            messages: 0,
            used_mailboxes: 0,
            ..few
        }
    ));
    assert!(keeps(
        few,
        Contents {
            mailboxes: 0,
            ..few
        }
    ));
    assert!(!keeps(
        FULL,
        Contents {
            messages: 100,
            ..FULL
        }
    ));
    assert!(keeps(
        FULL,
        Contents {
            messages: 99,
            ..FULL
        }
    ));
    assert!(keeps(FULL, Contents { keys: 10, ..FULL }));
    assert!(keeps(FULL, Contents { files: 0, ..FULL }));
    let without_greetings = Contents {
        greetings: 1,
        ..few
    };
    assert!(keeps(few, without_greetings));
    let with_dump = Contents {
        dump_bytes: 500_000,
        ..FULL
    };
    assert!(keeps(with_dump, FULL));
}

#[test]
fn moved_recordings_are_kept_and_cost_a_start_no_voicemail() {
    let (mut store, names) = Memory::with(&["01T02:00"]);
    let tidied = Contents { files: 0, ..FULL };
    let [_, last] = ["02T02:00", "03T02:00"].map(|it| store.back_up(ORIGINAL, it, tidied));
    assert_eq!(store.start().as_ref(), Some(&last));
    store.back_up(ORIGINAL, "04T02:00", Contents::default());
    assert_eq!(store.start().as_ref(), Some(&last));
    let kept = store.catalogs[ORIGINAL].kept.iter().map(|it| &it.name);
    assert_eq!(kept.collect::<Vec<_>>(), [&names[0], &last]);
}

#[test]
fn a_wipe_after_incomplete_archives_keeps_the_newest_of_them_too() {
    let (mut store, _) = Memory::with(&["01T02:00"]);
    let incomplete = store.back_up_incomplete("09T02:00", 0);
    store.back_up(ORIGINAL, "10T02:00", Contents::default());
    assert_eq!(store.expired(None, Some(1)), [""; 0]);
    assert_eq!(store.start(), Some(incomplete));
}

#[test]
fn the_last_full_archive_outlasts_its_catalog() {
    let (mut store, names) = Memory::with(&["01T02:00", "02T02:00"]);
    store.back_up(ORIGINAL, "03T02:00", Contents::default());
    store.catalogs.clear();
    assert_eq!(store.expired(None, Some(1)), names[..1]);
    assert_eq!(store.start().as_ref(), Some(&names[1]));
    let mut own = store.own(ORIGINAL);
    own.keep_all_if_catalog_is_lost(&["listed".into(), "begun".into()]);
    assert_eq!(own.catalog.kept.len(), 3);
    let acknowledged = store.own(ORIGINAL).catalog_without_kept();
    store.catalogs.insert(ORIGINAL.into(), acknowledged);
    assert_eq!(store.expired(None, Some(1)), names);
    assert!(store.own(ORIGINAL).has_safe_defaults());
}

#[test]
fn a_lost_catalog_is_still_known_after_a_backup_that_fails() {
    let (mut store, _) = Memory::with(&["01T02:00", "02T02:00"]);
    store.catalogs.clear();
    let mut own = store.own(ORIGINAL);
    let listed = own
        .token_to_note(&["listed".into(), "stored".into()])
        .into();
    own.keep_all_if_catalog_is_lost(&[listed, "failed".into()]);
    assert_eq!(own.catalog.kept.len(), 2);
}

#[test]
fn a_loss_is_found_again_if_the_catalog_that_knew_it_is_gone() {
    for next in [ORIGINAL, "renamed"] {
        let (mut store, names) = Memory::with(&["01T02:00"]);
        let older = store.catalogs.clone();
        store.back_up(ORIGINAL, "02T02:00", Contents::default());
        store.catalogs = older;
        assert_eq!(store.expired(None, Some(1)), [""; 0]);
        store.back_up(next, "03T02:00", Contents::default());
        assert_eq!(store.start().as_ref(), Some(&names[0]));
    }
}

#[test]
fn a_wipe_that_recordings_hide_is_noticed_without_the_counts_of_the_last_archive() {
    let full = Contents {
        files: 1000,
        ..FULL
    };
    for (first, is_acknowledged) in [(full, false), (Contents::default(), false), (full, true)] {
        let mut store = Memory::default();
        store.back_up(ORIGINAL, "01T02:00", first);
        let older = store.catalogs.clone();
        store.back_up(ORIGINAL, "02T02:00", full);
        store.archives.remove(0);
        store.catalogs = older;
        if is_acknowledged {
            store.catalogs.clear();
            let catalog = store.own(ORIGINAL).catalog_without_kept();
            store.catalogs.insert(ORIGINAL.into(), catalog);
        }
        let wiped = Contents {
            messages: 0,
            ..full
        };
        store.back_up(ORIGINAL, "03T02:00", wiped);
        assert_eq!(store.expired(None, Some(1)), [""; 0]);
    }
}

#[test]
fn a_namesakes_archive_is_not_the_last_full_one() {
    let (mut store, _) = Memory::with(&["01T02:00"]);
    let own = store.back_up("live", "01T09:00", Contents::default());
    let other = store.back_up(ORIGINAL, "02T02:00", FULL);
    let listing = store.list();
    let latest = listing.latest("office", Some("live"));
    assert_eq!(latest.archive().unwrap().name(), own);
    let Choice::Ambiguous(choices) = listing.latest("office", None) else {
        panic!("{listing:?}");
    };
    assert_eq!(
        choices.into_iter().map(Archive::name).collect::<Vec<_>>(),
        [other, own]
    );
}

#[test]
fn a_clone_is_noticed_also_if_it_has_written_the_same_name_at_the_same_time() {
    let mut store = Memory::default();
    for token in ["own", "twin"] {
        let entry = Entry {
            token: token.into(),
            ..Entry::default()
        };
        store.add(ORIGINAL, [at("01T02:00"); 2], entry, false);
    }
    let notices = |tokens: [&str; 2]| {
        let tokens = tokens.map(String::from);
        store.own(ORIGINAL).has_archive_of_clone(&tokens)
    };
    assert!(notices(["", "own"]));
    assert!(!notices(["", "twin"]));
    assert!(!notices(["twin", "of a failed attempt"]));
}

#[test]
fn a_clock_that_is_wrong_for_the_share_too_makes_nothing_expire_early() {
    let (mut store, names) = Memory::with(&["01T02:00", "02T02:00", "03T02:00"]);
    let entry = Entry {
        contents: FULL,
        ..Entry::default()
    };
    let wrong = "2027-12-04T02:00:00Z".parse().unwrap();
    store.add(ORIGINAL, [wrong; 2], entry, false);
    assert_eq!(store.expired(Some(3), None), names[..1]);
}

/// The catalog is a format: later releases must read this.
#[test]
fn a_stored_catalog_is_read() {
    let text = r#"{"since": "2026-12-01T02:00:00Z", "kept": [{"name": "a", "cause": "FewerFiles"}], "acknowledged": ["b"],
        "entries": [{"name": "a", "token": "7f", "retries": 1, "bytes": 9, "incomplete": true, "contents": {"mailboxes": 2,
        "usedMailboxes": 2, "messages": 200, "greetings": 4, "keys": 30, "files": 100, "fileBytes": 0, "dumpBytes": 0}}]}"#;
    let catalog: Catalog = serde_json::from_str(text).unwrap();
    assert_eq!(catalog.entries[0].contents, FULL);
    let stored: serde_json::Value = serde_json::from_str(text).unwrap();
    assert_eq!(serde_json::to_value(catalog).unwrap(), stored);
}

#[test]
fn clusters_of_one_name_at_one_time_are_a_choice_and_a_line_of_restores_is_none() {
    let (mut store, names) = Memory::with(&["01T02:00", "02T02:00"]);
    let entry = Entry {
        contents: FULL,
        ..Entry::default()
    };
    let restored = store.add("restored", [at("03T02:00"); 2], entry, true);
    assert_eq!(store.start().as_ref(), Some(&restored));
    assert_eq!(
        store
            .list()
            .namesakes(&store.own("restored"), Timestamp::MAX),
        [] as [&Series; 0]
    );
    assert_eq!(
        store
            .list()
            .namesakes(&store.own(ORIGINAL), Timestamp::MAX)
            .len(),
        1
    );

    // The original was not stopped, and its retention has removed all that overlapped.
    store.back_up(ORIGINAL, "04T02:00", FULL);
    store
        .archives
        .retain(|it| !names.contains(&it.name.to_string()));
    let listing = store.list();
    assert!(matches!(listing.latest("office", None), Choice::Ambiguous(all) if all.len() == 2));
    let own = listing.latest("office", Some("restored"));
    assert_eq!(own.archive().unwrap().name(), restored);
    let chosen = StartFromSpec {
        archive: Some(restored.clone()),
        ..StartFromSpec::default()
    };
    assert_eq!(
        listing
            .for_start(&chosen, "copy", None)
            .archive()
            .unwrap()
            .name(),
        restored
    );
    assert_eq!(
        listing.for_start(&StartFromSpec::default(), "copy", None),
        Choice::Nothing
    );
}

#[test]
fn a_cluster_of_0_4_0_that_has_lost_its_data_comes_last() {
    let (mut store, names) = Memory::with(&["01T02:00"]);
    let entry = Entry {
        is_incomplete: true,
        ..Entry::default()
    };
    store.add("emptied", [at("02T02:00"); 2], entry, false);
    store.catalogs.clear();
    let listing = store.list();
    for own in [None, Some("emptied")] {
        assert_eq!(
            listing.latest("office", own).archive().unwrap().name(),
            names[0]
        );
    }
}

#[test]
fn a_namesake_in_another_namespace_is_a_choice_also_if_it_began_after_the_last_backup() {
    let (mut store, names) = Memory::with(&["01T02:00"]);
    let staging = store.back_up("staging", "01T09:00", FULL);
    for (identity, namespace) in [(ORIGINAL, "live"), ("staging", "staging")] {
        store.catalogs.get_mut(identity).unwrap().namespace = Some(namespace.into());
    }
    let listing = store.list();
    let start = |namespace| listing.for_start(&StartFromSpec::default(), "office", Some(namespace));
    let both = [&names[0], &staging].map(|it| listing.find(it).unwrap());
    assert_eq!(start("live"), Choice::Ambiguous(both.into()));
    assert_eq!(start("staging"), Choice::Newest(both[1]));
    assert_eq!(start("elsewhere"), Choice::Newest(both[1]));
}

#[test]
fn a_schedule_comes_once_in_a_night_when_the_clocks_change() {
    let vienna = pbx_crds::time_zone::named(Some("Europe/Vienna")).unwrap();
    for (evening, expected) in [
        ("2027-03-27T20:00Z", "2027-03-28T01:00Z"),
        ("2027-10-30T20:00Z", "2027-10-31T00:30Z"),
    ] {
        let [evening, expected] = [evening, expected].map(|it| it.parse::<Timestamp>().unwrap());
        let schedule = Schedule::parse("30 2 * * *", vienna.clone(), evening).unwrap();
        for minute in (0..600).step_by(5) {
            let now = evening + jiff::SignedDuration::from_mins(minute);
            let (last, next) = (schedule.previous(now).unwrap(), schedule.next(now).unwrap());
            assert_eq!(if now < expected { next } else { last }, expected, "{now}");
            assert!(
                next.duration_since(last).as_hours() >= 23,
                "{now}: {last} {next}"
            );
        }
    }
}
