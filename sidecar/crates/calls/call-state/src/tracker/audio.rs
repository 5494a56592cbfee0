//! Looks whether the PBX accepts the audio of each party that is back.
//!
//! Silence is no fault: the party may be on hold, muted, or suppress it. A fault is RTP that keeps arriving while the PBX has counted no packet. Then
//! the party gets [a new dialog](super::replacing) if it allows that, once. Otherwise it is reported, and its call goes on.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use pbx_core::BootTime;

use super::replacing::REPLACEMENT_TIME;
use super::{Step, Tracker};
use crate::leg::Leg;

/// From a phone's answer until its first packets have been counted.
const COUNT_DELAY: Duration = Duration::from_millis(300);
/// So many packets within [`WINDOW`] are speech, and no keepalive. A busy PBX has read the first of them by then.
const PACKETS: u8 = 25;
const WINDOW: Duration = Duration::from_secs(2);
/// A socket's filter has room for so many.
const MAX_WATCHED_PORTS: usize = 256;

/// A party whose audio the PBX does not accept.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OneWay {
    /// Its endpoint.
    pub endpoint: Box<str>,
    /// Its model, if its dialog has named that.
    pub user_agent: Option<Box<str>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Due(BootTime),
    /// The PBX is asked for its count.
    Counting,
    /// That was zero. The packets that have arrived since a time.
    Watching(u8, BootTime),
    /// They were enough, and the PBX is asked again. Whether they came from the phone's own address.
    Confirming(bool),
}

#[derive(Debug)]
struct Check {
    name: Arc<str>,
    phase: Phase,
    is_retried: bool,
}

#[derive(Debug, Default)]
pub(super) struct AudioChecks {
    /// By the Call-ID that the PBX knows.
    checks: BTreeMap<Box<str>, Check>,
    /// That Call-ID for each watched port.
    ports: BTreeMap<u16, Box<str>>,
    due_at: Option<BootTime>,
}

impl AudioChecks {
    pub(super) fn rename(&mut self, old: &str, new: &Arc<str>) {
        for check in self.checks.values_mut().filter(|it| *it.name == *old) {
            check.name.clone_from(new);
        }
    }

    fn schedule(&mut self, call_id: &str, check: Check) {
        if let Phase::Due(at) = check.phase {
            self.due_at = Some(self.due_at.map_or(at, |it| it.min(at)));
        }
        self.checks.insert(call_id.into(), check);
    }
}

impl Tracker {
    /// The counts wait until no call is being dialled.
    pub(super) fn next_audio_check(&self) -> Option<BootTime> {
        self.audio
            .due_at
            .filter(|_| self.recovery.bridged_at().is_some())
    }

    pub(super) fn check_audio(&mut self, now: BootTime) {
        // A pod has no raw sockets.
        for name in std::mem::take(&mut self.recovery.returned) {
            if let Some(leg) = self.store.get(&name).filter(|_| self.recovery.is_fenced()) {
                let check = Check {
                    name,
                    phase: Phase::Due(now.after(COUNT_DELAY)),
                    is_retried: false,
                };
                self.audio.schedule(leg.pbx_call_id(), check);
            }
        }
        if self.next_audio_check().is_none_or(|at| at > now) {
            return;
        }
        let (mut due, mut later) = (Vec::new(), Vec::new());
        for (call_id, check) in &mut self.audio.checks {
            match check.phase {
                Phase::Due(at) if at > now => later.push(at),
                Phase::Due(_) => {
                    check.phase = Phase::Counting;
                    due.push(call_id.clone());
                }
                _ => {}
            }
        }
        // Those that follow within moments are asked for together.
        self.audio.due_at = later
            .into_iter()
            .min()
            .map(|at| at.max(now.after(COUNT_DELAY / 3)));
        self.steps
            .extend((!due.is_empty()).then_some(Step::CountAudio(due)));
    }

    /// The result of [`Step::CountAudio`]: the packets that the PBX has accepted, or `None` if it has no such channel.
    pub fn on_audio_counts(&mut self, now: BootTime, counts: Vec<(Box<str>, Option<u64>)>) {
        for (call_id, count) in counts {
            let check = self
                .audio
                .checks
                .remove(&call_id)
                .filter(|_| count == Some(0));
            let Some((mut check, leg)) =
                check.and_then(|it| self.store.get(&it.name).map(|leg| (it, leg)))
            else {
                continue;
            };
            match check.phase {
                Phase::Confirming(is_from_phone) if !leg.is_held => {
                    if check.is_retried
                        || !is_from_phone
                        || !leg.is_replaceable()
                        || leg.relay_dialog.is_none()
                    {
                        self.steps.push_back(Step::OneWay(OneWay {
                            endpoint: leg.endpoint.clone().unwrap_or_default(),
                            user_agent: leg.user_agent.clone(),
                        }));
                        continue;
                    }
                    self.replacements.want(now, check.name.clone());
                    self.steps.push_back(Step::Reinvite(call_id.clone()));
                    (check.phase, check.is_retried) =
                        (Phase::Due(now.after(REPLACEMENT_TIME)), true);
                }
                _ => check.phase = Phase::Watching(0, now),
            }
            self.audio.schedule(&call_id, check);
        }
        self.watch_audio();
    }

    /// A datagram has come to one of the ports of [`Step::WatchAudio`]. `payload` may be cut short.
    pub fn on_audio_packet(&mut self, now: BootTime, from: IpAddr, port: u16, payload: &[u8]) {
        // RTCP may share the port (RFC 5761, 4).
        let is_rtp = matches!(payload, [first, second, ..] if first >> 6 == 2 && !(192..224).contains(second));
        let Some(call_id) = self.audio.ports.get(&port).filter(|_| is_rtp) else {
            return;
        };
        let Some(check) = self.audio.checks.get_mut(call_id) else {
            return;
        };
        let Some(leg) = self.store.get(&check.name).filter(|leg| !leg.is_held) else {
            return;
        };
        let is_from_phone = leg.next_hop.ip() == from;
        // The old port may be another call's by now.
        if !is_from_phone && leg.audio_port != Some(port) {
            return;
        }
        check.phase = match check.phase {
            Phase::Watching(count, since) if count == 0 || now.since(since) > WINDOW => {
                Phase::Watching(1, now)
            }
            Phase::Watching(count, since) if count + 1 < PACKETS => {
                Phase::Watching(count + 1, since)
            }
            Phase::Watching(..) => {
                self.steps
                    .push_back(Step::CountAudio(vec![call_id.clone()]));
                Phase::Confirming(is_from_phone)
            }
            phase => phase,
        };
    }

    /// Forgets the legs that have ended, and names the ports of those that are silent so far.
    pub(super) fn watch_audio(&mut self) {
        let store = &self.store;
        self.audio
            .checks
            .retain(|_, it| store.get(&it.name).is_some());
        if self.audio.checks.is_empty() && self.audio.ports.is_empty() {
            return;
        }
        let in_use: BTreeSet<u16> = store.iter().filter_map(|leg| leg.audio_port).collect();
        let ports_of = |leg: &Leg| {
            [
                leg.audio_port,
                leg.old_audio_port.filter(|it| !in_use.contains(it)),
            ]
        };
        let checks = self.audio.checks.iter();
        let watched = checks.filter(|(_, it)| matches!(it.phase, Phase::Watching(..)));
        let ports = watched.flat_map(|(call_id, check)| {
            let ports = store.get(&check.name).into_iter().flat_map(ports_of);
            ports.flatten().map(move |port| (port, call_id.clone()))
        });
        let ports: BTreeMap<_, _> = ports.take(MAX_WATCHED_PORTS).collect();
        if !ports.keys().eq(self.audio.ports.keys()) {
            self.steps
                .push_back(Step::WatchAudio(ports.keys().copied().collect()));
        }
        self.audio.ports = ports;
    }

    /// The PBX is gone.
    pub(super) fn stop_audio_checks(&mut self) {
        (self.audio.checks, self.audio.due_at) = Default::default();
        self.watch_audio();
    }
}
