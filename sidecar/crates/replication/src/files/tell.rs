//! The active's side of a stream. New changes go before the backlog, and wait for at most one file.
//!
//! ```text
//!  active ── Hello ──────────────► peer      all folders; a mark in each shows whether both have the same
//!         ◄─ those that it takes ─
//!         ── Say::Part ──────────►           files of a folder, by name, length and time
//!         ◄─ Lacking ─────────────
//!         ── Say::File ──────────►           for each that is lacking:
//!        (◄─ signature ───────────           … before each part, if the peer has another content there)
//!         ── parts ──────────────►           an empty one: it has changed, and is told anew
//!         ── SHA-256 ────────────►
//!         ◄─ is it there? ────────
//!         ── Say::Done ──────────►
//! ```

use std::collections::VecDeque;
use std::time::Duration;

use pbx_peer::stream::{ChannelError, PeerStream};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt as _;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

use super::catalogue::Position;
use super::listing::{File, Part};
use super::store::{Store, Unsent};
use crate::disk::{self, Disk, Place};
use crate::link::Line;
use crate::metrics::FilesMetrics;
use crate::transfer::{Behind, Pace, Talk, read, receive, send, write};

/// Retry interval for files that a peer could not store.
const TELL_AGAIN: Duration = Duration::from_mins(2);

/// Limit on a peer's backlog (2 MiB). The excess is dropped, and found again by another comparison.
const MOST_LACKING: usize = 10_000;

/// The active's first message.
#[derive(Debug, Serialize, Deserialize)]
pub struct Hello {
    /// The marker that detects a shared volume: see `disk::leave_mark`.
    pub mark: String,
    /// The folders' paths as Asterisk sees them.
    pub folders: Vec<Place>,
}

/// The active's messages after `Hello`.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Say {
    /// Files of a folder.
    Part(Part),
    /// A file whose content follows.
    File {
        /// Its folder.
        folder: Place,
        /// The file as it was listed.
        file: File,
        /// The peer has another version, and sends a signature before each part.
        is_before: bool,
    },
    /// There is nothing more to send for now.
    Done {
        /// Every file has arrived.
        is_whole: bool,
    },
}

/// A peer's response to a part.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Lacking {
    /// Indexes of the wanted files, each with whether the peer has another version.
    pub files: Vec<(usize, bool)>,
    /// The peer can store all files that it lacks; otherwise its log says why.
    pub is_all: bool,
}

/// Replicates to one peer.
pub struct Teller {
    pub line: Line,
    /// This node's seat.
    pub own: usize,
    /// Number of scans that found a change; 0 before the first scan.
    pub looks: watch::Receiver<u64>,
    pub disk: Disk<Store>,
    /// Whether the peer lacks something.
    pub behind: Behind,
    pub metrics: FilesMetrics,
    /// The peer's release lacks these streams, and that has been logged.
    pub is_old: bool,
}

impl Talk for Teller {
    async fn talk(&mut self) -> Result<(), ChannelError> {
        if self.looks.wait_for(|looks| *looks > 0).await.is_err() {
            return std::future::pending().await;
        }
        let mut stream = self.open().await?;
        let mut position = self.greet(&mut stream).await?;
        let (mut lacking, mut is_whole, mut nothing) = (VecDeque::new(), true, [0; 1]);
        let mut pace = Pace::default();
        let mut again_at = Instant::now() + TELL_AGAIN;
        loop {
            // A raised epoch empties the catalogue until the next scan; the peer must not take that for the end of the list.
            if self.looks.wait_for(|looks| *looks > 0).await.is_err() {
                return Ok(());
            }
            let is_busy = !lacking.is_empty();
            let next = move |store: &mut Store| {
                let part = if is_busy {
                    store.catalogue.next_news(&mut position)
                } else {
                    store.catalogue.next(&mut position)
                };
                (part, position)
            };
            let part;
            (part, position) = self.disk.ask(next).await;
            let is_idle = part.is_none() && !is_busy;
            if let Some(part) = part {
                self.behind.begin();
                let (wanted, is_all) = self.tell(&mut stream, part).await?;
                is_whole &= is_all;
                // New changes go before the backlog.
                for file in wanted.into_iter().rev() {
                    lacking.push_front(file);
                }
            }
            if let Some(file) = lacking.pop_front() {
                is_whole &= self.give(&mut stream, &mut pace, file).await?;
            }
            if lacking.len() > MOST_LACKING {
                lacking.clear();
                position.compare_again();
            }
            if !is_idle {
                continue;
            }
            if is_whole {
                self.behind.end();
            }
            send(&mut stream, &Say::Done { is_whole }).await?;
            tokio::select! {
                changed = self.looks.changed() => if changed.is_err() { return Ok(()) },
                // The peer sends nothing unasked, so this read only detects a closed connection.
                _ = stream.read(&mut nothing) => return Ok(()),
                () = sleep_until(again_at), if !is_whole => {
                    position.compare_again();
                    is_whole = true;
                    again_at = Instant::now() + TELL_AGAIN;
                }
            }
        }
    }
}

/// A file that a peer lacks, in its folder, and whether it has another content there.
type Wanted = (Place, File, bool);

impl Teller {
    async fn open(&mut self) -> Result<PeerStream, ChannelError> {
        let opened = self.line.open().await;
        let is_old = matches!(opened, Err(ChannelError::UnknownService(_)));
        if is_old {
            self.behind.begin();
        }
        if is_old && !self.is_old {
            tracing::warn!(
                seat = self.line.seat,
                "a node of an older release takes no recordings: they are copied once it is upgraded"
            );
        }
        self.is_old = is_old;
        opened
    }

    /// Exchanges greetings; returns the peer's initial position.
    async fn greet(&self, stream: &mut PeerStream) -> Result<Position, ChannelError> {
        let (own, mark) = (self.own, pbx_guard::boot_now_ns().to_string());
        let left = mark.clone();
        let leave_marks = move |store: &mut Store| {
            let mut folders = Vec::new();
            for root in &store.roots {
                folders.push(Place::from(root.name.clone()));
                if root.path.is_dir()
                    && let Err(error) = disk::leave_mark(&root.path, own, &left)
                {
                    tracing::debug!(%error, "whether a peer has the same folder cannot be seen");
                }
            }
            folders
        };
        let folders = self.disk.ask(leave_marks).await;
        send(stream, &Hello { mark, folders }).await?;
        let taken = receive(stream).await?;
        let position = move |store: &mut Store| store.catalogue.position(taken);
        Ok(self.disk.ask(position).await)
    }

    /// Sends a part; returns the files that the peer lacks, and whether it can store them all.
    async fn tell(
        &self,
        stream: &mut PeerStream,
        part: Part,
    ) -> Result<(Vec<Wanted>, bool), ChannelError> {
        let said = Say::Part(part);
        send(stream, &said).await?;
        let lacking: Lacking = receive(stream).await?;
        let Say::Part(part) = said else {
            return Ok((Vec::new(), true));
        };
        let wanted = lacking.files.into_iter().filter_map(|(index, is_before)| {
            let file = part.files.get(index)?.clone();
            Some((part.folder.clone(), file, is_before))
        });
        Ok((wanted.collect(), lacking.is_all))
    }

    /// Sends a file; returns true if the peer stored it, or if it changed and will be announced again.
    async fn give(
        &self,
        stream: &mut PeerStream,
        pace: &mut Pace,
        (folder, file, is_before): Wanted,
    ) -> Result<bool, ChannelError> {
        let (from, wanted) = (folder.clone(), file.clone());
        let open = move |store: &mut Store| store.outgoing(&from, &wanted);
        let mut outgoing = match self.disk.ask(open).await {
            Ok(outgoing) => outgoing,
            Err(Unsent { has_changed }) => return Ok(has_changed),
        };
        let said = Say::File {
            folder,
            file,
            is_before,
        };
        send(stream, &said).await?;
        while outgoing.is_more() {
            let before = if is_before {
                read(stream).await?
            } else {
                Vec::new()
            };
            let next = move |store: &mut Store| {
                let part = outgoing.part(&before);
                (store.explained(part, outgoing.path()), outgoing)
            };
            let part;
            (part, outgoing) = self.disk.ask(next).await;
            match part {
                Ok(part) => {
                    self.metrics.sent.inc_by(part.len() as u64);
                    pace.write(stream, &part).await?;
                }
                Err(unsent) => return take_back(stream, unsent).await,
            }
        }
        let end = move |store: &mut Store| {
            let path = outgoing.path().to_owned();
            store.explained(outgoing.end(), &path)
        };
        match self.disk.ask(end).await {
            Ok(digest) => write(stream, &digest).await?,
            Err(unsent) => return take_back(stream, unsent).await,
        }
        receive(stream).await
    }
}

/// Tells the peer to discard a partly sent file.
async fn take_back(
    stream: &mut PeerStream,
    Unsent { has_changed }: Unsent,
) -> Result<bool, ChannelError> {
    write(stream, b"").await?;
    receive::<bool>(stream).await?;
    Ok(has_changed)
}
