//! Judges one start of a standby's Asterisk: with changed files, or with the running ones for the baseline.

use std::time::Duration;

use pbx_core::BootTime;

use super::signals::{Asterisk, Facts, Health, RunEnd};

/// A start takes half a second; a busy machine gets a lot more.
pub(super) const BOOT_TIMEOUT: Duration = Duration::from_secs(30);
/// The longest wait for the sensors after the boot. One that fails has reached the level Failure by then.
pub(super) const SENSORS_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Copy, Debug)]
pub(super) struct Run {
    until: BootTime,
    /// The previous Asterisk has exited, so a running one has read the new link.
    has_restarted: bool,
    booted_at: Option<BootTime>,
    end: Option<RunEnd>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    Failed,
    /// It has hung or has not booted, perhaps for a silent name server or database.
    Stalled,
    Killed,
    /// It says nothing about the files.
    Interrupted,
}

impl Run {
    pub(super) fn begin(now: BootTime, asterisk: Asterisk) -> Self {
        Self {
            until: now.after(BOOT_TIMEOUT),
            has_restarted: asterisk == Asterisk::Off,
            booted_at: None,
            end: None,
        }
    }

    /// The first exit is that of the previous Asterisk.
    pub(super) fn on_exited(&mut self, end: RunEnd) {
        self.end(end);
        self.has_restarted = true;
    }

    /// The first cause counts.
    pub(super) fn end(&mut self, end: RunEnd) {
        if self.has_restarted {
            self.end.get_or_insert(end);
        }
    }

    pub(super) fn has_booted(&self) -> bool {
        self.booted_at.is_some()
    }

    pub(super) fn next_deadline(&self) -> BootTime {
        self.booted_at
            .map_or(self.until, |at| at.after(SENSORS_TIMEOUT))
    }

    pub(super) fn judge(&mut self, now: BootTime, facts: &Facts<'_>) -> Option<Verdict> {
        match self.end {
            Some(RunEnd::Failed) => return Some(Verdict::Failed),
            Some(RunEnd::Hung) => return Some(Verdict::Stalled),
            Some(RunEnd::Killed) => return Some(Verdict::Killed),
            None if !facts.is_blocked => {}
            _ => return Some(Verdict::Interrupted),
        }
        if facts.asterisk == Asterisk::Due || facts.fails_to_start() {
            self.until = now.after(BOOT_TIMEOUT);
        }
        if facts.asterisk == Asterisk::Booted && self.has_restarted {
            self.booted_at.get_or_insert(now);
        }
        let is_due = now >= self.next_deadline();
        if !self.has_booted() {
            return is_due.then_some(Verdict::Stalled);
        }
        let has_failed = facts.fault.is_some() || facts.health == Health::Failed;
        (is_due || facts.health == Health::Proven).then_some(if has_failed {
            Verdict::Failed
        } else {
            Verdict::Passed
        })
    }
}
