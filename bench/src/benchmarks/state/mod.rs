//! `cargo xtask bench state`: how quickly and how completely the active's data is replicated.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use pbx_tests::bare_hosts::Release;
use pbx_tests::measure::Goal;

use super::measured::{Definition, Measured, Values, chosen, figure};
use super::output::Output;

mod astdb;
mod far;
mod files;
mod hosts;
mod registrations;

const WAIT_TIMEOUT: Duration = Duration::from_mins(2);
/// This group takes seven minutes, so it runs once.
const MANY_FILES: &str = "many_files";
type Group = (&'static str, fn() -> Result<Values>);
const GROUPS: [Group; 11] = [
    ("phones", registrations::thousand),
    ("phones_10k", registrations::ten_thousand),
    ("astdb", astdb::under_writes),
    ("files", files::changed),
    ("durable", files::durable),
    ("return", files::after_absence),
    ("failover", hosts::failover),
    ("far_small", far::small_files),
    ("far_large", far::large_file),
    ("far_move", far::moved_folder),
    (MANY_FILES, files::many),
];
const FIGURES: [Definition; 33] = [
    figure(
        "state.phones.callable",
        "1,000 phones with `qualify_frequency=60`, `kill -9` of the active: called through the successor, with the right device state",
        "phones",
        Goal::AtLeast(1000.0),
    ),
    figure(
        "state.phones.first_ms",
        "… promotion → the first call is answered",
        "ms",
        Goal::Median(50.0),
    ),
    figure(
        "state.phones.lamps_s",
        "… kill → 1,000 subscriptions are told to subscribe again",
        "s",
        Goal::Max(10.0),
    ),
    figure(
        "state.phones_10k.lag_s",
        "10,000 registrations, 200 a second: longest wait of one for a standby or its Asterisk",
        "s",
        Goal::Max(1.0),
    ),
    figure(
        "state.phones_10k.rate",
        "… registrations a second that Asterisk took",
        "1/s",
        Goal::None,
    ),
    figure(
        "state.phones_10k.mib",
        "… growth of a sidecar for each 1,000",
        "MiB",
        Goal::Max(1.0),
    ),
    figure(
        "state.astdb.lag_s",
        "10,000 keys, 100 writes a second: greatest age of the newest key in a standby's Asterisk",
        "s",
        Goal::Max(2.0),
    ),
    figure(
        "state.astdb.lost_s",
        "… `kill -9`: for how long before it the writes are missing at the successor",
        "s",
        Goal::Max(2.0),
    ),
    figure(
        "state.files.lag_s",
        "1 GiB of voicemail and recordings, 1 % changed at once → on both standbys",
        "s",
        Goal::Median(2.0),
    ),
    figure(
        "state.files.bytes",
        "… bytes on a standby's link, times those that `rsync -az` counts for the same change",
        "×",
        Goal::Max(1.2),
    ),
    figure(
        "state.files.differing",
        "… files that differ afterwards",
        "files",
        Goal::Max(0.0),
    ),
    figure(
        "state.durable.idle_s",
        "a message and a recording of 1 MiB each → both standbys have flushed them: longest of ten",
        "s",
        Goal::Max(2.0),
    ),
    figure(
        "state.durable.busy_s",
        "… with a busy loop on every processor",
        "s",
        Goal::Max(2.0),
    ),
    figure(
        "state.many_files.ready_s",
        "200,000 empty files in 200 folders, on all hosts, without an index: boot → all are ready",
        "s",
        Goal::None,
    ),
    figure(
        "state.many_files.mib",
        "… peak memory of the largest sidecar",
        "MiB",
        Goal::None,
    ),
    figure(
        "state.many_files.cpu",
        "… idle, over five minutes with one full scan: the active sidecar's share of a core",
        "%",
        Goal::None,
    ),
    figure(
        "state.return.missing",
        "a host boots after 100 recordings, 20 messages and 10,000 keys were written: missing when it says ready",
        "of them",
        Goal::Max(0.0),
    ),
    figure("state.return.ready_s", "… boot → ready", "s", Goal::None),
    figure(
        "state.return.answer",
        "… a call's time to its answer meanwhile, times that before",
        "×",
        Goal::None,
    ),
    figure(
        "state.failover.with_ms",
        "`kill -9` → promoted, with 1,000 phones, and keys and recordings on their way",
        "ms",
        Goal::None,
    ),
    figure(
        "state.failover.without_ms",
        "… without any data",
        "ms",
        Goal::None,
    ),
    figure(
        "state.failover.ratio",
        "… the one median divided by the other",
        "×",
        Goal::Median(1.5),
    ),
    figure(
        "state.far_small.s",
        "a standby 80 ms away, the rate unlimited: first copy of 5,000 files of 4 KiB",
        "s",
        Goal::None,
    ),
    figure(
        "state.far_small.rsync_s",
        "… by `rsync -a`",
        "s",
        Goal::None,
    ),
    figure(
        "state.far_small.ratio",
        "… the one divided by the other",
        "×",
        Goal::Median(2.0),
    ),
    figure(
        "state.far_small.records_s",
        "… longest way of a call record to that standby meanwhile",
        "s",
        Goal::Max(2.0),
    ),
    figure(
        "state.far_large.s",
        "the same link: first copy of one file of 500 MB",
        "s",
        Goal::None,
    ),
    figure(
        "state.far_large.rsync_s",
        "… by `rsync -a`",
        "s",
        Goal::None,
    ),
    figure(
        "state.far_large.ratio",
        "… the one divided by the other",
        "×",
        Goal::Median(2.0),
    ),
    figure(
        "state.far_large.records_s",
        "… longest way of a call record to that standby meanwhile",
        "s",
        Goal::Max(2.0),
    ),
    figure(
        "state.far_move.percent",
        "the same link: a folder of 1 GiB is moved: bytes on the link, as a share of it",
        "%",
        Goal::Max(1.0),
    ),
    figure(
        "state.far_move.rsync_percent",
        "… by `rsync -a --delete`",
        "%",
        Goal::None,
    ),
    figure(
        "state.far_move.records_s",
        "… longest way of a call record to that standby meanwhile",
        "s",
        Goal::Max(2.0),
    ),
];

#[derive(Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    output: Output,
    /// Only these groups
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Runs of each group
    #[arg(long, default_value_t = 3)]
    runs: usize,
    /// Measure release 0.6.0, for comparison
    #[arg(long, conflicts_with = "docs")]
    previous_release: bool,
    /// Divide the data of the groups with a distant standby by this, for a trial
    #[arg(long, conflicts_with = "docs")]
    divide: Option<std::num::NonZeroUsize>,
}

/// Measures, prints the table, and fails when a goal is missed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    if arguments.previous_release {
        hosts::RELEASE.get_or_init(|| Release::V0_6);
    }
    far::DIVISOR.get_or_init(|| arguments.divide.map_or(1, Into::into));
    let mut measured = Measured::default();
    for (name, measure) in chosen(&GROUPS, &arguments.only, |group| group.0)? {
        let runs = if *name == MANY_FILES {
            1
        } else {
            arguments.runs
        };
        measured.repeat(&FIGURES, &format!("state.{name}."), runs, measure);
    }
    // The distant standby has a table of its own, so that it can be measured alone.
    let figures = measured.figures(&FIGURES).into_iter();
    let (far, near): (Vec<_>, Vec<_>) =
        figures.partition(|figure| figure.name.starts_with("state.far_"));
    let [near, far] = [("state", near), ("distance", far)].map(|(page, figures)| {
        if figures.is_empty() {
            Ok(())
        } else {
            arguments.output.publish(page, &figures)
        }
    });
    near.and(far)
}
