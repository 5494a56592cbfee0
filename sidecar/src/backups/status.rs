//! What the active has learned of its backups, as a status. Pure.

use jiff::Timestamp;
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use pbx_backup::store::catalog::Loss;
use pbx_backup::store::listing::{Choice, Listing};
use pbx_backup::store::schedule::Schedule;
use pbx_backup::store::series::{Archive, Condition, Series};
use pbx_crds::Reason;
use pbx_crds::backups::BackupsStatus;
use pbx_crds::report::Problem;

#[derive(Clone, Debug, Default)]
pub(super) struct Known {
    /// The store as it was last listed, and this cluster's part of it.
    pub listed: Option<(Listing, Series)>,
    /// The first gap of the newest archive, if this node has made it.
    pub gap: Option<String>,
    pub failure: Option<String>,
    /// The archive whose large folders are being restored.
    pub restoring: Option<Box<str>>,
    /// What that restore has left out.
    pub unrestored: Option<Box<str>>,
    /// A schedule of six fields, and the first times at which it comes.
    pub with_seconds: Option<(String, Vec<Timestamp>)>,
}

impl Known {
    fn own(&self) -> Option<&Series> {
        self.listed.as_ref().map(|(_, own)| own)
    }

    /// `since`: when this node began to want backups.
    pub fn overdue_at(&self, schedule: Option<&Schedule>, since: Timestamp) -> Option<Timestamp> {
        let schedule = schedule.filter(|_| self.restoring.is_none())?;
        match self.own().and_then(Series::newest).map(|it| &it.stored) {
            // The store's clock may be behind.
            Some(last) => schedule.overdue_at(last.completed_at.max(last.name.time)),
            None => schedule.first_overdue_at(since),
        }
    }

    pub fn status(&self, node: &str, is_overdue: bool) -> BackupsStatus {
        let failure = self.failure.as_ref();
        let problems = [
            is_overdue.then(|| self.overdue()),
            failure.map(|why| Problem::new(Reason::BackupFailed, format!("{node} {why}"))),
            self.damaged(),
            self.shrunk(),
            self.incomplete(),
            self.namesake(),
            self.restoring.as_deref().map(restoring),
            self.schedule(),
        ];
        let last_good = self.own().and_then(Series::last_good);
        BackupsStatus {
            last_good_at: last_good.map(|it| Time(it.stored.completed_at)),
            last_archive: last_good.map(Archive::name),
            left_out: last_good
                .and_then(|it| it.entry.clone())
                .unwrap_or_default()
                .left_out,
            problems: problems.into_iter().flatten().collect(),
        }
    }

    fn overdue(&self) -> Problem {
        let last = self.own().and_then(Series::newest);
        let since = last.map(|it| format!(" since {}", it.stored.completed_at));
        let remedy = match self.failure {
            Some(_) => "see BackupFailed",
            None => {
                "one is under way, or waits for another backup or restore; if that takes too long, lengthen backups.schedule or set backups.recordings to false"
            }
        };
        let since = since.unwrap_or_default();
        let message =
            format!("no backup is known{since}, though the schedule asks for one: {remedy}");
        Problem::new(Reason::BackupOverdue, message)
    }

    fn damaged(&self) -> Option<Problem> {
        let listed = self.own().and_then(|it| it.damaged().last()).map(|it| {
            let sent = it.entry.as_ref().map(|it| format!(" of {}", it.bytes));
            format!(
                "{} has {}{} bytes, and counts as no backup: check the destination's disk. Then remove the file, or",
                it.name(),
                it.stored.bytes,
                sent.unwrap_or_default()
            )
        });
        let of_start = self.unrestored.as_ref();
        let what = listed.or(of_start.map(|it| format!("{it}. Then")))?;
        Some(Problem::new(
            Reason::BackupDamaged,
            format!("{what} run `acknowledge BackupDamaged`"),
        ))
    }

    fn shrunk(&self) -> Option<Problem> {
        let (listing, own) = self.listed.as_ref()?;
        let kept = listing.kept_by(own).into_iter();
        let (unknown, known): (Vec<_>, Vec<_>) = kept.partition(|it| it.1 == Loss::CatalogLost);
        let newest_bytes = own.newest().map_or(0, |it| it.stored.bytes);
        let largest = unknown.iter().max_by_key(|(it, _)| it.stored.bytes);
        let kept = known.iter().chain(largest).map(|(archive, cause)| {
            let what = match cause {
                Loss::Shrunk => "the archives have lost most of the data of",
                Loss::FewerFiles => {
                    "the archives have lost most of the files or of the database of"
                }
                Loss::BeganEmpty => "this cluster has begun without the data of",
                Loss::CatalogLost if archive.is_larger_than(newest_bytes) => {
                    "a catalog is gone, and data may be: the newest archive is smaller than"
                }
                Loss::CatalogLost => {
                    "the catalog is gone (a file whose name ends in catalog-1.json), so earlier archives are kept: `backup --list` has them, and the largest is"
                }
            };
            format!("{what} {}", archive.name())
        });
        let kept = Some(kept.collect::<Vec<_>>().join("; ")).filter(|it| !it.is_empty())?;
        let start = match listing.latest(&own.cluster, Some(&own.identity)) {
            Choice::LastFull(full) => {
                format!(", and a new cluster would start from {}", full.name())
            }
            _ => String::new(),
        };
        let message = format!(
            "{kept}. No retention removes what is named here{start}. If you need that data, run `restore --stored` with each name. Then run `acknowledge BackupShrunk`"
        );
        Some(Problem::new(Reason::BackupShrunk, message))
    }

    fn incomplete(&self) -> Option<Problem> {
        let newest = self.own()?.newest()?;
        (newest.condition == Condition::Incomplete).then(|| {
            let gap = self.gap.as_deref();
            let gap =
                gap.unwrap_or("data: its manifest.json and left-out.jsonl say which, and why");
            let message = format!("the last backup lacks {gap}; mend that, and run `backup --now`");
            Problem::new(Reason::BackupIncomplete, message)
        })
    }

    fn namesake(&self) -> Option<Problem> {
        let (listing, own) = self.listed.as_ref()?;
        let other = &listing.namesakes(own, Timestamp::MAX).first()?.identity;
        let message = format!(
            "another cluster named {} has stored archives here, with the identity {other}, so startFrom could not choose: give one of the two another destination or s3.prefix, and move its archives there",
            own.cluster
        );
        Some(Problem::new(Reason::BackupNamesake, message))
    }

    fn schedule(&self) -> Option<Problem> {
        let (text, times) = self.with_seconds.as_ref()?;
        (!self.own()?.catalog.acknowledged.contains(text)).then(|| {
            let times: Vec<_> = times.iter().map(ToString::to_string).collect();
            let message = format!(
                "backups.schedule \"{text}\" has more than cron's five fields, so its first is the second. It comes at {} and so on: write five fields, or run `acknowledge BackupSchedule`",
                times.join(", ")
            );
            Problem::new(Reason::BackupSchedule, message)
        })
    }
}

fn restoring(name: &str) -> Problem {
    let message = format!(
        "the recordings of {name} are being restored and replicated, and no backup is made until then: keep backups.startFrom, and wait. To do without them, run `acknowledge RestoringRecordings`"
    );
    Problem::new(Reason::RestoringRecordings, message)
}
