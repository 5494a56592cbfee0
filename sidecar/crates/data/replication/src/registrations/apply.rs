//! Schedules the writes of registrations to the local Asterisk, one at a time. Pure.
//!
//! ```text
//!  contact           in a standby's Asterisk                    after the promotion
//!  reachable         present, not qualified by OPTIONS          present; qualified again soon, one AOR at a time
//!  unreachable       absent: it would be called                 present, once its AOR is qualified
//!  connection-bound  absent: it would count towards             ended with its connection
//!                    `max_contacts`, and lock the phone out
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use pbx_asterisk::qualify::{QUALIFY_INTERVAL, qualify_delay};
use pbx_core::BootTime;

use super::backlog::Backlog;
use super::change_log::{ChangeLog, ContactState, Entry};
use super::registration::{Registration, aor_of, endpoint_of, is_qualified};

/// Retry delay after a failed request to Asterisk.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// A request to Asterisk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ContactRequest {
    /// Create or update this registration.
    Put(Registration),
    /// Delete this registration.
    Remove(Arc<str>),
    /// Load the active's qualify frequencies.
    ReloadAors,
    /// Qualify the contacts of this AOR, now and from now on.
    Qualify {
        aor: String,
        /// One of its endpoints.
        endpoint: String,
    },
}

/// Progress of turning qualifying back on after a promotion.
#[derive(Clone, Debug, PartialEq, Eq)]
enum QualifyState {
    /// A standby qualifies no phone.
    Off,
    /// Qualifying starts at this time.
    StartsAt(BootTime),
    /// Done up to this name; the next is due at this time.
    InProgress(Option<Arc<str>>, BootTime),
    Complete,
}

/// The pending work for the local Asterisk.
#[derive(Debug)]
pub struct Applier {
    /// AORs that a standby's Asterisk does not qualify.
    unqualified_aors: Arc<BTreeSet<String>>,
    /// A standby's Asterisk does not see the other AORs, which are in a database.
    pub hides_aors: bool,
    qualify: QualifyState,
    /// The first entry stays until Asterisk has the registration as the change log has it.
    backlog: Backlog,
    /// The request in flight.
    in_flight: Option<ContactRequest>,
    retry_at: Option<BootTime>,
}

impl Applier {
    /// `unqualified_aors`: the AORs that this Asterisk process does not qualify as a standby.
    pub fn new(unqualified_aors: Arc<BTreeSet<String>>) -> Self {
        Self {
            unqualified_aors,
            hides_aors: false,
            qualify: QualifyState::Off,
            backlog: Backlog::default(),
            in_flight: None,
            retry_at: None,
        }
    }

    /// This node serves, from now on.
    pub fn on_promoted(&mut self, now: BootTime) {
        let delay = qualify_delay(self.unqualified_aors.len());
        self.qualify = QualifyState::StartsAt(now.after(delay));
    }

    /// Queues a registration that changed in the change log or in Asterisk.
    pub fn enqueue(&mut self, now: BootTime, id: Arc<str>) {
        self.backlog.push(now, id);
    }

    /// When the oldest change arrived that Asterisk does not have yet.
    pub fn pending_since(&self) -> Option<BootTime> {
        self.backlog.front().map(|(since, _)| *since)
    }

    /// Whether Asterisk is up to date.
    pub fn is_idle(&self) -> bool {
        self.backlog.front().is_none() && self.in_flight.is_none()
    }

    /// Whether the request in flight is for this contact. What Asterisk reports until it is done was read before it.
    pub fn is_writing(&self, id: &str) -> bool {
        match &self.in_flight {
            Some(ContactRequest::Put(registration)) => *registration.id == *id,
            Some(ContactRequest::Remove(removed)) => **removed == *id,
            _ => false,
        }
    }

    /// Whether the registration belongs in Asterisk in the current role.
    pub fn is_wanted(&self, id: &str, entry: &Entry, is_active: bool) -> bool {
        let Some(fields) = &entry.fields else {
            return false;
        };
        let is_unreachable = !entry.is_reachable && self.qualify != QualifyState::Complete;
        // A standby would qualify an AOR that is defined outside the files.
        let would_be_qualified = !is_active
            && !self.hides_aors
            && is_qualified(fields)
            && !self.unqualified_aors.contains(aor_of(id));
        !entry.is_connection_bound && !is_unreachable && !would_be_qualified
    }

    /// The next request, unless one is in flight.
    pub fn next(
        &mut self,
        now: BootTime,
        change_log: &mut ChangeLog,
        service_time: u32,
        is_active: bool,
    ) -> Option<ContactRequest> {
        if self.in_flight.is_some() || self.retry_at.is_some_and(|at| at > now) {
            return None;
        }
        self.retry_at = None;
        while let Some((_, id)) = self.backlog.front() {
            if let Some(request) = self.request_for(id, change_log, service_time, is_active) {
                self.in_flight = Some(request.clone());
                return Some(request);
            }
            self.backlog.pop();
        }
        let request = self.next_qualify(now, change_log)?;
        self.in_flight = Some(request.clone());
        Some(request)
    }

    fn request_for(
        &self,
        id: &Arc<str>,
        change_log: &mut ChangeLog,
        service_time: u32,
        is_active: bool,
    ) -> Option<ContactRequest> {
        let entry = change_log.get(id)?;
        let state = entry.state;
        // The phone has registered at this very Asterisk.
        if is_active && state == ContactState::Current && entry.fields.is_some() {
            return None;
        }
        if self.is_wanted(id, entry, is_active) {
            let registration = entry.registration(id, service_time)?;
            if state == ContactState::Current {
                return None;
            }
            change_log.set_state(id, ContactState::Current);
            let skips_qualify = self.qualify != QualifyState::Complete
                && self.unqualified_aors.contains(aor_of(id));
            return Some(ContactRequest::Put(if skips_qualify {
                registration.without_qualify()
            } else {
                registration
            }));
        }
        if state == ContactState::Absent {
            return None;
        }
        change_log.set_state(id, ContactState::Absent);
        Some(ContactRequest::Remove(id.clone()))
    }

    fn next_qualify(&mut self, now: BootTime, change_log: &ChangeLog) -> Option<ContactRequest> {
        match self.qualify.clone() {
            QualifyState::StartsAt(at) if at <= now => {
                self.qualify = QualifyState::InProgress(None, now);
                (!self.unqualified_aors.is_empty()).then_some(ContactRequest::ReloadAors)
            }
            QualifyState::InProgress(last, at) if at <= now => {
                let before = last.as_deref().map(aor_of);
                for (id, entry) in change_log.after(last.as_ref()) {
                    let aor = aor_of(id);
                    let endpoint = entry.fields.as_deref().and_then(endpoint_of);
                    let is_next = before != Some(aor) && self.unqualified_aors.contains(aor);
                    if let Some(endpoint) = endpoint.filter(|_| is_next) {
                        self.qualify =
                            QualifyState::InProgress(Some(id.clone()), now.after(QUALIFY_INTERVAL));
                        let aor = aor.to_owned();
                        return Some(ContactRequest::Qualify { aor, endpoint });
                    }
                }
                self.qualify = QualifyState::Complete;
                // Phones that were unreachable from the previous active are qualified too.
                let unreachable = change_log.after(None).filter(|(_, one)| !one.is_reachable);
                unreachable.for_each(|(id, _)| self.backlog.push(now, id.clone()));
                None
            }
            _ => None,
        }
    }

    /// Handles the result of a request to Asterisk. A failed write is retried shortly.
    pub fn on_done(&mut self, now: BootTime, change_log: &mut ChangeLog, succeeded: bool) {
        let Some(request) = self.in_flight.take() else {
            return;
        };
        if succeeded {
            return;
        }
        self.retry_at = Some(now.after(RETRY_DELAY));
        let id = match request {
            ContactRequest::Put(registration) => Arc::from(&*registration.id),
            ContactRequest::Remove(id) => id,
            ContactRequest::ReloadAors => {
                return self.qualify = QualifyState::StartsAt(now.after(RETRY_DELAY));
            }
            // The phone is qualified when it registers again.
            ContactRequest::Qualify { .. } => return,
        };
        change_log.set_state(&id, ContactState::Outdated);
    }

    /// When the next timer expires.
    pub fn next_deadline(&self) -> Option<BootTime> {
        if self.in_flight.is_some() {
            return None;
        }
        match &self.qualify {
            _ if self.retry_at.is_some() => self.retry_at,
            QualifyState::StartsAt(at) | QualifyState::InProgress(_, at) => Some(*at),
            QualifyState::Off | QualifyState::Complete => None,
        }
    }
}
