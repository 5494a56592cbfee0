//! Schedules the writes of registrations to the local Asterisk, one at a time. Pure.
//!
//! ```text
//!             a standby's Asterisk                     after the promotion
//!  reachable  there, and not asked by OPTIONS          the same; asked again from ten seconds on, one AOR after the other
//!  silent     not there: it would be called            there, once its AOR is asked
//!  bound      not there: it would count towards        ended with its connection
//!             `max_contacts`, and lock the phone out
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

use super::backlog::Backlog;
use super::book::{Book, Entry, Placed};
use super::registration::{Registration, aor_of, endpoint_of, is_asked};

/// Qualifying begins this long after a promotion, which needs the CPU first, as do the node's clients.
const QUALIFY_DELAY: Duration = Duration::from_secs(10);
/// Interval between qualifying two AORs: each phone has no state until it responds.
const PACE: Duration = Duration::from_millis(20);
/// Retry delay after a failed request to Asterisk.
const RETRY: Duration = Duration::from_secs(1);

/// A request to Asterisk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Work {
    /// Create or update this registration.
    Put(Registration),
    /// Delete this registration.
    Remove(Arc<str>),
    /// Load the active's qualify frequencies.
    ReadAors,
    /// Qualify the contacts of this AOR, now and from now on.
    Ask {
        aor: String,
        /// One of its endpoints.
        endpoint: String,
    },
}

/// Progress of turning qualifying back on after a promotion.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Asking {
    /// A standby qualifies no phone.
    No,
    /// Qualifying starts at this time.
    From(BootTime),
    /// Done up to this name; the next is due at this time.
    Upto(Option<Arc<str>>, BootTime),
    All,
}

/// The pending work for the local Asterisk.
#[derive(Debug)]
pub struct Placing {
    /// AORs that a standby's Asterisk does not qualify.
    quiet: Arc<BTreeSet<String>>,
    asking: Asking,
    /// The first entry stays until Asterisk has the registration as the book has it.
    waiting: Backlog,
    /// The request in flight.
    doing: Option<Work>,
    retry_at: Option<BootTime>,
}

impl Placing {
    /// `quiet`: the AORs that this Asterisk process does not qualify as a standby.
    pub fn new(quiet: Arc<BTreeSet<String>>) -> Self {
        Self {
            quiet,
            asking: Asking::No,
            waiting: Backlog::default(),
            doing: None,
            retry_at: None,
        }
    }

    /// This node serves, from now on.
    pub fn on_promoted(&mut self, now: BootTime) {
        self.asking = Asking::From(now.after(QUALIFY_DELAY));
    }

    /// Queues a registration that changed in the book or in Asterisk.
    pub fn look_at(&mut self, now: BootTime, id: Arc<str>) {
        self.waiting.push(now, id);
    }

    /// When the oldest change arrived that Asterisk does not have yet.
    pub fn waiting_since(&self) -> Option<BootTime> {
        self.waiting.front().map(|(since, _)| *since)
    }

    /// Whether Asterisk is up to date.
    pub fn is_done(&self) -> bool {
        self.waiting.front().is_none() && self.doing.is_none()
    }

    /// Whether the registration belongs in Asterisk in the current role.
    pub fn is_wanted(&self, id: &str, entry: &Entry, is_active: bool) -> bool {
        let Some(fields) = &entry.fields else {
            return false;
        };
        let is_silent = !entry.is_reachable && self.asking != Asking::All;
        // A standby would qualify an AOR that is defined outside the files.
        let is_loud = !is_active && is_asked(fields) && !self.quiet.contains(aor_of(id));
        !entry.is_bound && !is_silent && !is_loud
    }

    /// The next request, unless one is in flight.
    pub fn next(
        &mut self,
        now: BootTime,
        book: &mut Book,
        served: u32,
        is_active: bool,
    ) -> Option<Work> {
        if self.doing.is_some() || self.retry_at.is_some_and(|at| at > now) {
            return None;
        }
        self.retry_at = None;
        while let Some((_, id)) = self.waiting.front() {
            if let Some(work) = self.work_on(id, book, served, is_active) {
                self.doing = Some(work.clone());
                return Some(work);
            }
            self.waiting.pop();
        }
        let work = self.ask_next(now, book)?;
        self.doing = Some(work.clone());
        Some(work)
    }

    fn work_on(
        &self,
        id: &Arc<str>,
        book: &mut Book,
        served: u32,
        is_active: bool,
    ) -> Option<Work> {
        let entry = book.get(id)?;
        let placed = entry.placed;
        if self.is_wanted(id, entry, is_active) {
            let registration = entry.registration(id, served)?;
            if placed == Placed::Right {
                return None;
            }
            book.set_placed(id, Placed::Right);
            let is_quiet = self.asking != Asking::All && self.quiet.contains(aor_of(id));
            return Some(Work::Put(if is_quiet {
                registration.quiet()
            } else {
                registration
            }));
        }
        if placed == Placed::Absent {
            return None;
        }
        book.set_placed(id, Placed::Absent);
        Some(Work::Remove(id.clone()))
    }

    fn ask_next(&mut self, now: BootTime, book: &Book) -> Option<Work> {
        match self.asking.clone() {
            Asking::From(at) if at <= now => {
                self.asking = Asking::Upto(None, now);
                (!self.quiet.is_empty()).then_some(Work::ReadAors)
            }
            Asking::Upto(last, at) if at <= now => {
                let before = last.as_deref().map(aor_of);
                for (id, entry) in book.after(last.as_ref()) {
                    let aor = aor_of(id);
                    let endpoint = entry.fields.as_deref().and_then(endpoint_of);
                    let is_next = before != Some(aor) && self.quiet.contains(aor);
                    if let Some(endpoint) = endpoint.filter(|_| is_next) {
                        self.asking = Asking::Upto(Some(id.clone()), now.after(PACE));
                        let aor = aor.to_owned();
                        return Some(Work::Ask { aor, endpoint });
                    }
                }
                self.asking = Asking::All;
                // Phones that were unreachable from the previous active are qualified too.
                let silent = book.after(None).filter(|(_, one)| !one.is_reachable);
                silent.for_each(|(id, _)| self.waiting.push(now, id.clone()));
                None
            }
            _ => None,
        }
    }

    /// Handles the result of a request to Asterisk. A failed write is retried shortly.
    pub fn on_done(&mut self, now: BootTime, book: &mut Book, is_done: bool) {
        let Some(work) = self.doing.take() else {
            return;
        };
        if is_done {
            return;
        }
        self.retry_at = Some(now.after(RETRY));
        let id = match work {
            Work::Put(registration) => Arc::from(&*registration.id),
            Work::Remove(id) => id,
            Work::ReadAors => return self.asking = Asking::From(now.after(RETRY)),
            // The phone is qualified when it registers again.
            Work::Ask { .. } => return,
        };
        book.set_placed(&id, Placed::Differing);
    }

    /// When the next timer expires.
    pub fn next_deadline(&self) -> Option<BootTime> {
        if self.doing.is_some() {
            return None;
        }
        match &self.asking {
            _ if self.retry_at.is_some() => self.retry_at,
            Asking::From(at) | Asking::Upto(_, at) => Some(*at),
            Asking::No | Asking::All => None,
        }
    }
}
