//! Collectors and the reader on real files.

use std::fs::{self, File};
use std::io::Write as _;
use std::ops::Range;
use std::path::{Path, PathBuf};

use jiff::{SignedDuration, Timestamp};
use tempfile::TempDir;

use super::collector::{Collector, Scope};
use super::is_followed;
use super::merged::Merged;
use super::reader::{Reader, list_numbered};
use super::{segment, upkeep};
use crate::folders::tests::shell;

const CDR: &str = "cdr-csv/Master.csv";
const ALL: Range<Timestamp> = Timestamp::MIN..Timestamp::MAX;
const HOUR: SignedDuration = SignedDuration::from_hours(1);

/// A node, with the numbered records that its Asterisk has written.
struct Node {
    root: TempDir,
    collector: Collector,
    now: Timestamp,
    written: String,
}

impl Node {
    fn start() -> Self {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("log")).unwrap();
        let mut node = Self {
            collector: collector(root.path(), "log", "a"),
            root,
            now: "2026-12-01T08:00:00Z".parse().unwrap(),
            written: String::new(),
        };
        node.poll();
        node
    }

    fn log(&self, name: &str) -> PathBuf {
        self.root.path().join("log").join(name)
    }

    fn folder(&self) -> PathBuf {
        self.root.path().join("records")
    }

    fn append(&mut self, name: &str, bytes: &[u8]) {
        self.now += SignedDuration::from_secs(1);
        let mut options = File::options();
        let mut file = options
            .create(true)
            .append(true)
            .open(self.log(name))
            .unwrap();
        file.write_all(bytes).unwrap();
        file.set_modified(self.now.into()).unwrap();
    }

    fn write_to(&mut self, name: &str, count: usize) {
        let line = |number| format!("\"{}\",\"call {number}\"\n", self.now);
        let lines: String = (0..count).map(line).collect();
        self.append(name, lines.as_bytes());
        self.written += &lines;
    }

    fn write(&mut self, count: usize) {
        self.write_to(CDR, count);
    }

    fn poll(&mut self) {
        self.now += SignedDuration::from_millis(1);
        while self.collector.collect(Some("queue_log"), self.now).unwrap() {}
    }

    fn restart(&mut self) {
        self.collector = collector(self.root.path(), "log", "a");
    }

    fn rename(&self, suffix: &str) {
        fs::rename(self.log(CDR), self.log(&format!("{CDR}{suffix}"))).unwrap();
    }

    fn copy(&self, suffix: &str) {
        let copy = self.log(&format!("{CDR}{suffix}"));
        fs::copy(self.log(CDR), &copy).unwrap();
        let copy = File::open(copy).unwrap();
        copy.set_modified(self.now.into()).unwrap();
    }

    fn truncate(&self) {
        fs::write(self.log(CDR), "").unwrap();
    }

    fn segments(&self) -> Vec<PathBuf> {
        let days = list_numbered(&self.folder(), segment::parse_day).unwrap();
        let of_day = |(_, day): (i64, PathBuf)| list_numbered(&day, segment::parse_hour).unwrap();
        days.into_iter().flat_map(of_day).map(|one| one.1).collect()
    }

    #[track_caller]
    fn assert_each_once(&mut self) {
        self.poll();
        let (records, is_complete) = read(&self.folder(), CDR, ALL);
        assert_eq!(String::from_utf8(records).unwrap(), self.written);
        assert!(is_complete);
    }
}

fn collector(root: &Path, log: &str, node: &str) -> Collector {
    Collector::new(root.join(log), root.join("records"), node, Scope::New)
}

fn read(folder: &Path, kind: &str, period: Range<Timestamp>) -> (Vec<u8>, bool) {
    let (mut reader, mut records) = (Reader::new(kind.into(), period), Vec::new());
    while let Some(chunk) = reader.next_chunk(folder) {
        match chunk {
            Ok(chunk) => records.extend(chunk),
            Err(_) => return (records, false),
        }
    }
    (records, true)
}

proptest::proptest! {
    #![proptest_config(proptest::test_runner::Config::with_cases(48))]

    #[test]
    fn each_record_is_collected_once_through_rotations_and_restarts(steps in proptest::collection::vec(0..9_u8, 1..30)) {
        let mut node = Node::start();
        node.write(1);
        for (number, step) in steps.into_iter().enumerate() {
            let suffix = format!(".{number}");
            match step {
                0 => node.write(1),
                1 => node.write(60),
                2 | 3 => node.poll(),
                4 => node.restart(),
                5 => node.now += HOUR,
                6 => {
                    node.rename(&suffix);
                    node.write(1);
                }
                7 => {
                    node.copy(&suffix);
                    node.truncate();
                }
                _ => {
                    // The original grows, and is read, between the copy and the truncation.
                    node.copy(&suffix);
                    node.write(1);
                    node.poll();
                    node.truncate();
                }
            }
        }
        node.assert_each_once();
    }
}

#[test]
fn a_file_is_followed_after_it_was_renamed_or_removed() {
    let mut node = Node::start();
    node.write(1);
    node.poll();
    node.rename("-20261201");
    node.poll();
    node.write_to("cdr-csv/Master.csv-20261201", 1);
    node.write(1);
    node.poll();
    node.write(1);
    fs::remove_file(node.log(CDR)).unwrap();
    node.write(10_000);
    node.assert_each_once();
}

#[test]
fn more_rotated_files_than_positions_are_not_collected_again() {
    let mut node = Node::start();
    for number in 0..70 {
        node.write(1);
        node.poll();
        node.rename(&format!(".{number}"));
    }
    node.restart();
    node.assert_each_once();
}

#[test]
fn an_entry_that_a_crash_cut_off_is_copied_again() {
    let mut node = Node::start();
    for _ in 0..2 {
        node.write(1);
        node.poll();
    }
    let segment = node.segments().remove(0);
    let bytes = fs::read(&segment).unwrap();
    fs::write(&segment, &bytes[..bytes.len() - 5]).unwrap();
    node.restart();
    node.assert_each_once();
}

#[test]
fn a_lost_checkpoint_or_a_restored_file_repeats_nothing() {
    let mut node = Node::start();
    node.write(60);
    let older = fs::read(node.log(CDR)).unwrap();
    node.write(1);
    node.poll();
    fs::write(node.log(CDR), older).unwrap();
    node.poll();
    node.write(2);
    node.assert_each_once();
    fs::remove_file(node.folder().join("pbx-ha-positions-a.v1")).unwrap();
    node.restart();
    node.poll();
    node.write(1);
    node.assert_each_once();
}

#[test]
fn a_rollback_of_the_spool_or_the_logs_repeats_nothing() {
    for folders in ["records", "log", "records log"] {
        for is_running in [false, true] {
            let mut node = Node::start();
            let root = node.root.path().to_owned();
            node.write(1);
            node.poll();
            node.write(1);
            shell(&root, &format!("mkdir old new; cp -a {folders} old"));
            for _ in 0..2 {
                node.poll();
                node.write(1);
            }
            node.poll();
            shell(
                &root,
                &format!("cp -a records/2* new; rm -r {folders}; mv old/* ."),
            );
            if !is_running {
                node.restart();
            }
            node.poll();
            node.write(1);
            node.poll();
            // As the other nodes do.
            shell(&root, "cp -au new/* records");
            node.assert_each_once();
        }
    }
}

#[test]
fn only_complete_records_are_collected_and_their_bytes_stay() {
    let mut node = Node::start();
    let record = b"\"M\xfcller\n{\"recordBytes\":1}\",\"x\"\r\n";
    node.append("cel-custom/Master.csv", record);
    node.append("cel-custom/Master.csv", b"\"cut");
    node.append("cdr-csv/sales.csv", b"by account code\n");
    node.append(
        "queue_log",
        b"1|NONE|NONE|NONE|QUEUESTART|\n2|NONE|sales|Anna|PAUSE|\n3|NONE|NONE|NONE|CONFIGRELOAD|\n",
    );
    node.poll();
    let records = |kind| read(&node.folder(), kind, ALL).0;
    assert_eq!(records("cel-custom/Master.csv"), record);
    assert_eq!(records("queue_log"), b"2|NONE|sales|Anna|PAUSE|\n");
    assert_eq!(records(CDR), b"");
}

#[test]
fn records_of_two_nodes_are_merged_by_time() {
    let mut node = Node::start();
    fs::create_dir(node.log("../log-b")).unwrap();
    let mut other = collector(node.root.path(), "log-b", "b");
    other.collect(None, node.now).unwrap();
    let mut times = Vec::new();
    for _ in 0..3 {
        times.push((node.now + SignedDuration::from_secs(1), node.written.len()));
        for name in [CDR, "../log-b/cdr-csv/Master.csv", CDR] {
            node.write_to(name, 1);
            node.poll();
            other.collect(None, node.now).unwrap();
        }
        node.now += HOUR * 13;
    }
    node.assert_each_once();
    let (records, _) = read(&node.folder(), CDR, times[1].0..times[2].0);
    assert_eq!(records, node.written.as_bytes()[times[1].1..times[2].1]);
}

#[test]
fn a_damaged_segment_is_an_error_after_the_other_records() {
    let mut node = Node::start();
    for record in ["first\n", "second\n"] {
        node.append(CDR, record.as_bytes());
        node.poll();
    }
    let segment = node.segments().remove(0);
    let text = fs::read_to_string(&segment).unwrap();
    fs::write(&segment, text.replace("first\n", "worst\n")).unwrap();
    assert_eq!(read(&node.folder(), CDR, ALL), (b"second\n".into(), false));
}

#[test]
fn expired_records_are_removed_and_do_not_return() {
    let mut node = Node::start();
    node.write(1);
    node.poll();
    node.now += HOUR * 48;
    upkeep::remove_expired(&node.folder(), 2, node.now).unwrap();
    node.assert_each_once();
    node.now += HOUR * 24;
    upkeep::remove_expired(&node.folder(), 2, node.now).unwrap();
    node.written.clear();
    node.restart();
    node.assert_each_once();
}

#[test]
fn the_first_server_collects_its_past_once() {
    let mut node = Node::start();
    node.root = tempfile::tempdir().unwrap();
    fs::create_dir_all(node.log("cdr-csv")).unwrap();
    node.write(20_000);
    node.rename(".1");
    node.write(2);
    node.append("queue_log", b"1|1.1|desk|NONE|ENTERQUEUE|\n");
    let first = |node: &Node| Collector::new(node.log(""), node.folder(), "a", Scope::All);
    node.collector = first(&node);
    node.assert_each_once();
    assert!(
        read(&node.folder(), "queue_log", ALL)
            .0
            .ends_with(b"ENTERQUEUE|\n")
    );
    for _ in 0..2 {
        node.write(1);
        node.poll();
        fs::remove_file(node.folder().join("pbx-ha-positions-a.v1")).unwrap();
        node.collector = first(&node);
        node.assert_each_once();
    }
}

#[test]
fn old_segments_are_joined_and_their_parts_go_a_day_later() {
    let mut node = Node::start();
    for _ in 0..5 {
        node.write(2);
        node.poll();
        node.now += HOUR;
    }
    let late = node.segments().remove(2);
    let (bytes, afternoon) = (fs::read(&late).unwrap(), node.now - HOUR * 2..node.now);
    let of_afternoon = read(&node.folder(), CDR, afternoon.clone());
    fs::remove_file(&late).unwrap();
    let join = |node: &mut Node, hours: i32| {
        node.now += HOUR * hours;
        upkeep::join_old(&node.folder(), node.now).unwrap();
        node.segments().len()
    };
    assert_eq!(
        [24 * 31, 24 * 2, 6].map(|hours| join(&mut node, hours)),
        [4, 5, 5]
    );
    fs::write(late, bytes).unwrap();
    node.assert_each_once();
    assert_eq!([24, 24].map(|hours| join(&mut node, hours)), [7, 2]);
    node.assert_each_once();
    assert_eq!(read(&node.folder(), CDR, afternoon), of_afternoon);
}

#[test]
fn a_servers_ordinary_file_follows_new_late_and_expired_records() {
    let mut node = Node::start();
    let (mut merged, file) = (Merged::new(node.log("")), node.log("all-servers").join(CDR));
    let mut assert_whole = |node: &Node| {
        merged.update(&node.folder()).unwrap();
        assert_eq!(fs::read(&file).unwrap(), read(&node.folder(), CDR, ALL).0);
    };
    for _ in 0..4 {
        node.now += HOUR * 24;
        node.write(3);
        node.poll();
        assert_whole(&node);
    }
    let late = node.segments().remove(1);
    let bytes = fs::read(&late).unwrap();
    fs::remove_file(&late).unwrap();
    assert_whole(&node);
    fs::write(late, bytes).unwrap();
    assert_whole(&node);
    fs::remove_file(&file).unwrap();
    assert_whole(&node);
    assert_eq!(fs::read_to_string(&file).unwrap(), node.written);
    for days in [1, 0] {
        upkeep::remove_expired(&node.folder(), days, node.now).unwrap();
        assert_whole(&node);
    }
    assert_eq!(fs::read(&file).unwrap(), b"");
}

#[test]
fn asterisks_own_files_of_records_are_never_replicated() {
    let is_own = |name| is_followed(&Path::new("/var/log/asterisk").join(name));
    for name in [
        CDR,
        "cdr-csv/sales.csv",
        "queue_log.2.gz",
        "full",
        "master.db",
    ] {
        assert!(is_own(name), "{name}");
    }
    assert!(!is_own("reports/queue_log") && !is_own("/srv/queue_log"));
}

#[test]
fn format_1_is_read() {
    let mut node = Node::start();
    let segment = "2026-12-01/08-1796112001000000000-a.v1";
    fs::create_dir(node.folder().join("2026-12-01")).unwrap();
    let sample = include_bytes!("samples/0.2.0/segment.v1");
    fs::write(node.folder().join(segment), sample).unwrap();
    let sample = include_bytes!("samples/0.2.0/positions.v1");
    fs::write(node.folder().join("pbx-ha-positions-a.v1"), sample).unwrap();
    node.append(CDR, b"first\nsecond\nthird\n");
    node.append("queue_log", b"1|NONE|sales|Anna|PAUSE|\n");
    node.restart();
    node.written = "first\nsecond\nthird\n".into();
    node.assert_each_once();
    assert_eq!(read(&node.folder(), "queue_log", ALL).0, b"");
}

#[test]
fn earlier_records_keep_their_days_and_a_start_reads_only_the_last() {
    let mut node = Node::start();
    fs::remove_dir_all(node.folder()).unwrap();
    fs::remove_file(node.log(".pbx-ha-positions-a.v1")).unwrap();
    let line = |day: u8| {
        format!("\"100\",\"2026-11-{day:02} 10:00:00\",\"\",\"2026-11-{day:02} 10:05:00\"\n")
    };
    node.written = (1..=20).map(line).collect();
    node.append(CDR, node.written.clone().as_bytes());
    node.collector = Collector::new(node.log(""), node.folder(), "a", Scope::All);
    node.collector.has_utc_times = Some(true);
    node.poll();
    node.write(1);
    node.assert_each_once();
    let day = |day| format!("2026-11-{day}T00:00:00Z").parse().unwrap();
    assert_eq!(
        read(&node.folder(), CDR, day(10)..day(12)).0,
        (line(10) + &line(11)).as_bytes()
    );

    Merged::new(node.log("")).update(&node.folder()).unwrap();
    let first = node.segments().remove(0);
    fs::write(&first, vec![0; fs::read(&first).unwrap().len()]).unwrap();
    node.write(1);
    node.poll();
    Merged::new(node.log("")).update(&node.folder()).unwrap();
    assert_eq!(
        fs::read_to_string(node.log("all-servers").join(CDR)).unwrap(),
        node.written
    );
}
