//! All series in a store: which archive a restore takes, which clusters share a name, and what a new archive adds to the catalog. Pure.

use jiff::Timestamp;
use pbx_crds::backups::StartFromSpec;

use crate::store::catalog::{Catalog, Entry, Kept, Loss, MAX_ENTRIES};
use crate::store::name::{ArchiveName, cluster_in_names};
use crate::store::series::{Archive, Series};

/// What a store holds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listing(pub Vec<Series>);

/// Which archive stands for a cluster's name.
#[derive(Debug, PartialEq, Eq)]
pub enum Choice<'a> {
    /// The store has none that could be read.
    Nothing,
    /// That cluster's newest.
    Newest(&'a Archive),
    /// An older one, since the newer ones have lost most of it.
    LastFull(&'a Archive),
    /// Several clusters have used the name at the same time. These are their archives.
    Ambiguous(Vec<&'a Archive>),
}

impl<'a> Choice<'a> {
    /// The archive, if there is just one.
    pub fn archive(&self) -> Option<&'a Archive> {
        match self {
            Self::Newest(archive) | Self::LastFull(archive) => Some(archive),
            Self::Nothing | Self::Ambiguous(_) => None,
        }
    }
}

impl Listing {
    /// The archives of all clusters, by the times in their names.
    pub fn archives(&self) -> Vec<&Archive> {
        let mut all: Vec<_> = self.0.iter().flat_map(|it| &it.archives).collect();
        all.sort_by_key(|it| (it.stored.name.time, it.stored.completed_at));
        all
    }

    /// The archive of this name.
    pub fn find(&self, name: &str) -> Option<&Archive> {
        let mut all = self.0.iter().flat_map(|it| &it.archives);
        all.find(|it| it.name() == name)
    }

    /// The series of all clusters that have had this name.
    pub fn of_name(&self, cluster: &str) -> impl Iterator<Item = &Series> + use<'_> {
        let cluster = cluster_in_names(cluster);
        self.0.iter().filter(move |it| it.cluster == cluster)
    }

    /// A cluster's own series, which is empty before its first backup.
    pub fn own(&self, cluster: &str, identity: &str) -> Series {
        let found = self.of_name(cluster).find(|it| it.identity == identity);
        let empty = || {
            Series::new(
                &cluster_in_names(cluster),
                identity,
                Vec::new(),
                Catalog::default(),
            )
        };
        found.cloned().unwrap_or_else(empty)
    }

    /// The other clusters that have written under the name of `own` between its first archive and `until`.
    pub fn namesakes(&self, own: &Series, until: Timestamp) -> Vec<&Series> {
        let Some((since, _)) = own.period() else {
            return Vec::new();
        };
        let overlaps = |other: &&Series| {
            let period = other.period().filter(|_| other.identity != own.identity);
            period.is_some_and(|(first, last)| first <= until && last >= since)
        };
        self.of_name(&own.cluster).filter(overlaps).collect()
    }

    /// The full archives that `series` keeps, as far as they can still be read. A cluster that has gone on writing is a namesake, and no predecessor.
    pub fn kept_by<'a>(&'a self, series: &Series) -> Vec<(&'a Archive, Loss)> {
        let namesakes = self.namesakes(series, Timestamp::MAX);
        let is_of_namesake = |archive: &Archive| {
            let identity = &archive.stored.name.identity;
            namesakes.iter().any(|it| it.identity == *identity)
        };
        let kept = series.catalog.kept.iter();
        kept.filter_map(|it| Some((self.find_kept(series, it)?, it.cause)))
            .filter(|(archive, _)| !is_of_namesake(archive))
            .collect()
    }

    /// Another cluster's archive expires while that cluster runs. Its largest one then stands for it.
    fn find_kept(&self, series: &Series, kept: &Kept) -> Option<&Archive> {
        let all = || self.of_name(&series.cluster).flat_map(Series::readable);
        all().find(|it| it.name() == kept.name).or_else(|| {
            let owner =
                ArchiveName::parse(&kept.name).filter(|it| it.identity != series.identity)?;
            all()
                .filter(|it| it.stored.name.identity == owner.identity)
                .max_by_key(|it| it.stored.bytes)
        })
    }

    /// The archive that `start` names. `cluster` and `namespace` are those of the new cluster.
    pub fn for_start(
        &self,
        start: &StartFromSpec,
        cluster: &str,
        namespace: Option<&str>,
    ) -> Choice<'_> {
        if let Some(name) = &start.archive {
            return self.find(name).map_or(Choice::Nothing, Choice::Newest);
        }
        let source = start.cluster.as_deref().unwrap_or(cluster);
        let choice = self.latest(source, None);
        let rivals = choice.archive().and_then(|latest| {
            let own = self.in_namespace(source, namespace?, latest)?;
            Some(vec![own, latest])
        });
        rivals.map_or(choice, Choice::Ambiguous)
    }

    /// The archive of the name's last cluster in `namespace`, if `latest` is of another namespace. That one may have begun after the lost cluster's
    /// last backup, so that their periods do not overlap.
    fn in_namespace(&self, cluster: &str, namespace: &str, latest: &Archive) -> Option<&Archive> {
        let maker = self.own(cluster, &latest.stored.name.identity);
        maker.catalog.namespace.filter(|it| it != namespace)?;
        let is_local = |it: &&Series| it.catalog.namespace.as_deref() == Some(namespace);
        let local = self.of_name(cluster).filter(is_local);
        let last = local.max_by_key(|it| it.period().map(|(_, last)| last))?;
        self.of_series(last).archive().filter(|it| *it != latest)
    }

    /// The archive for the name `cluster`: of the identity `own`, or else of the last one that has written. An identity without any good archive comes
    /// last: that is a cluster which has lost its data.
    pub fn latest(&self, cluster: &str, own: Option<&str>) -> Choice<'_> {
        let is_own = |it: &Series| own == Some(&it.identity);
        let with_archives = self.of_name(cluster).filter(|it| it.newest().is_some());
        let last = with_archives.max_by_key(|it| {
            let has_data = it.last_good().is_some() || !self.kept_by(it).is_empty();
            (has_data, is_own(it), it.period().map(|(_, last)| last))
        });
        let Some((last, (_, until))) = last.and_then(|it| Some((it, it.period()?))) else {
            return Choice::Nothing;
        };
        let namesakes = self.namesakes(last, until).into_iter();
        let others: Vec<_> = namesakes
            .filter_map(|it| self.of_series(it).archive())
            .collect();
        let choice = self.of_series(last);
        match choice
            .archive()
            .filter(|_| !is_own(last) && !others.is_empty())
        {
            Some(archive) => Choice::Ambiguous([vec![archive], others].concat()),
            None => choice,
        }
    }

    fn of_series<'a>(&'a self, series: &'a Series) -> Choice<'a> {
        let kept = self.kept_by(series).into_iter();
        // Without a catalog nothing tells that the loss was only one of recordings.
        let is_uncounted = series.catalog.since.is_none();
        let kept = kept.filter(|(_, cause)| match cause {
            Loss::Shrunk | Loss::BeganEmpty => true,
            Loss::FewerFiles => is_uncounted,
            Loss::CatalogLost => false,
        });
        let fullest = kept.max_by_key(|(archive, _)| {
            let contents = archive.entry.as_ref().map(|it| it.contents);
            let items = contents.map_or(usize::MAX, |it| it.messages + it.greetings + it.keys);
            (items, archive.stored.name.time)
        });
        match (fullest, series.newest()) {
            (Some((full, _)), _) => Choice::LastFull(full),
            (None, newest) => newest.map_or(Choice::Nothing, Choice::Newest),
        }
    }

    /// The catalog of `own` with a new archive of that `time`. `is_restored`: the cluster has started from a backup.
    pub fn catalog_with(
        &self,
        own: &Series,
        entry: Entry,
        time: Timestamp,
        is_restored: bool,
    ) -> Catalog {
        let mut catalog = Catalog {
            has_safe_defaults: own.has_safe_defaults(),
            ..own.catalog.clone()
        };
        let mut earlier: Vec<&Archive> = if let Some(newest) = own.newest() {
            own.last_good().into_iter().chain([newest]).collect()
        } else {
            match self.latest(&own.cluster, None) {
                Choice::Ambiguous(archives) => archives,
                choice => Vec::from_iter(choice.archive()),
            }
        };
        // The catalog of an archive without counts may be lost, and an older one may have counted the archive before it.
        let uncounted = earlier.iter().filter(|it| it.entry.is_none());
        let identities: Vec<_> = uncounted.map(|it| &it.stored.name.identity).collect();
        let makers = self.of_name(&own.cluster);
        let makers = makers.filter(|it| identities.contains(&&it.identity));
        earlier.extend(makers.filter_map(Series::last_counted));
        // A restored cluster may have lost its data before its first backup.
        let is_first = own.newest().is_none() && !is_restored;
        catalog
            .kept
            .retain(|it| self.find(&it.name).or(self.find_kept(own, it)).is_some());
        for archive in earlier {
            let name = archive.name();
            // Only the newest shows what an incomplete archive has lost since.
            let is_compared = !entry.is_incomplete || own.newest().is_none_or(|it| it == archive);
            if let Some(cause) = loss(&entry, archive, own, is_first).filter(|_| is_compared)
                && catalog.kept.iter().all(|it| it.name != name)
            {
                catalog.kept.push(Kept { name, cause });
            }
        }
        catalog.since = Some(own.period().map_or(time, |(since, _)| since));
        let listed = own.archives.iter().filter_map(|it| it.entry.clone());
        catalog.entries = listed.filter(|it| it.name != entry.name).collect();
        catalog.entries.push(entry);
        let excess = catalog.entries.len().saturating_sub(MAX_ENTRIES);
        catalog.entries.drain(..excess);
        catalog
    }
}

fn loss(new: &Entry, earlier: &Archive, own: &Series, is_first: bool) -> Option<Loss> {
    if let Some(entry) = &earlier.entry {
        return loss_by_counts(new, entry, is_first);
    }
    if is_first {
        return (new.bytes < earlier.stored.bytes).then_some(Loss::BeganEmpty);
    }
    // After the loss of the newest catalog, the only counts may be those of an archive that has expired.
    let expired = own.catalog.entries.iter().rfind(|it| !it.is_incomplete);
    let expired = expired.filter(|_| own.last_counted().is_none());
    let by_size = if new.is_incomplete {
        None
    } else if earlier.is_twice(new.bytes) {
        Some(Loss::FewerFiles)
    } else {
        // Recordings hide the loss of all voicemail from that comparison.
        let has_lost_counts = own.catalog.since.is_some();
        (has_lost_counts && earlier.is_larger_than(new.bytes)).then_some(Loss::CatalogLost)
    };
    let by_counts = expired.and_then(|it| loss_by_counts(new, it, false));
    by_counts.or(by_size)
}

fn loss_by_counts(new: &Entry, earlier: &Entry, is_first: bool) -> Option<Loss> {
    let mut before = earlier.contents;
    // An archive that had no room for the recordings, or got no dump, is still the newest of all else.
    if new.is_incomplete {
        (before.files, before.dump_bytes) = (0, 0);
    }
    new.contents.loss_since(before, is_first)
}
