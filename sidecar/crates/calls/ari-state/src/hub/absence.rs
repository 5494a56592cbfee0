//! Calls whose program is away: a new caller waits briefly, and after a takeover nobody is left in a call that only the program could end.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use super::applications::SHORT_WAIT;
use super::events::NORMAL_CLEARING;
use super::tasks::{OnFailure, Step, Then};
use super::{Effect, Hub, Now, id_of};
use crate::AFTER_REFUSAL;
use crate::record::{APPLICATION, Resource, text};
use crate::request::Request;

/// An application that is not registered gets no events, so Asterisk is asked for the parties of its conversations. This is the pause between two rounds.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// What has happened in an application since its program left.
#[derive(Debug, Default)]
pub(super) struct Absence {
    /// When each new call stops waiting, and its URI.
    new_calls: VecDeque<(Duration, String)>,
    /// Those that have been refused, and are still in Stasis.
    refused: BTreeSet<String>,
    /// The channels from whose bridge a phone has gone.
    deserted: BTreeSet<String>,
    check_at: Option<Duration>,
}

impl Absence {
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Duration> {
        let new_call = self.new_calls.front().map(|(at, _)| *at);
        new_call.into_iter().chain(self.check_at)
    }

    pub(super) fn on_return(&mut self) {
        self.new_calls.clear();
        self.deserted.clear();
        self.check_at = None;
    }

    pub(super) fn on_unregistered(&mut self) {
        self.refused.clear();
        self.check_at = Some(Duration::ZERO);
    }

    pub(super) fn take_check(&mut self, now: Now) -> bool {
        self.check_at.take_if(|at| *at <= now.monotonic).is_some()
    }

    /// Whether the event is of a call that the program has never heard of.
    pub(super) fn hides(&mut self, kind: &str, uri: &str) -> bool {
        match kind {
            "StasisEnd" => self.refused.remove(uri),
            _ => self.refused.contains(uri),
        }
    }
}

impl Hub {
    /// A channel has entered the application. Unless other calls wait for the program, the application is unregistered when this one has waited in vain.
    pub(super) fn on_call_without_program(&mut self, now: Now, application: &str, uri: &str) {
        let (limit, has_calls) = (now.monotonic + SHORT_WAIT, self.has_calls(application));
        if let Some(registration) = self.applications.get_mut(application) {
            let new_calls = &mut registration.absence.new_calls;
            new_calls.retain(|(_, other)| other != uri);
            new_calls.push_back((limit, uri.into()));
            if !has_calls {
                registration.shorten_wait(limit);
            }
        }
    }

    pub(super) fn refuse_waiting_calls(&mut self, now: Now) {
        let mut due = Vec::new();
        for (name, registration) in &mut self.applications {
            let new_calls = &mut registration.absence.new_calls;
            while let Some((_, uri)) = new_calls.pop_front_if(|(at, _)| *at <= now.monotonic) {
                due.push((name.clone(), uri));
            }
        }
        for (name, uri) in due {
            let is_waiting = self
                .resources
                .get(&uri)
                .is_some_and(|it| it.is_unannounced && it.is_in_stasis);
            if let Some(registration) = self.applications.get_mut(&name).filter(|_| is_waiting) {
                registration.drop_events_of(&uri);
                registration.absence.refused.insert(uri.clone());
                self.refuse_new_call(&uri);
            }
        }
    }

    /// Its Stasis fails, as that of an application which is not registered. An originated channel has no dialplan, and ends.
    pub(super) fn refuse_new_call(&mut self, uri: &str) {
        let Some(channel) = self.resources.get(uri) else {
            return;
        };
        let (id, step) = (id_of(uri), &channel.snapshot["dialplan"]);
        let (context, extension) = (text(step, "context"), text(step, "exten"));
        let priority = step["priority"]
            .as_u64()
            .unwrap_or_default()
            .saturating_add(1);
        let go_on = Request::new("POST", &["channels", id, "continue"]);
        let requests = if channel.is_originated {
            vec![Request::new("DELETE", &["channels", id])]
        } else if extension.contains(',') {
            // Goto would take the caller's text for a priority.
            vec![go_on]
        } else {
            let note_step = Request::new("POST", &["channels", id, "variable"])
                .with("variable", AFTER_REFUSAL)
                .with("value", format!("{context},{extension},{priority}"));
            let fail = go_on
                .with("context", self.settings.context)
                .with("priority", self.settings.refusal_priority.to_string());
            vec![note_step, fail]
        };
        let steps = requests
            .into_iter()
            .map(|it| Step(self.for_asterisk(it), OnFailure::GoOn));
        let steps = steps.collect();
        self.remove(uri);
        self.run("", steps, Then::Nothing);
    }

    /// Call it before the channel is taken out of its bridge.
    pub(super) fn note_deserted(&mut self, uri: &str) {
        let Some(phone) = self.resources.get(uri).filter(|it| it.is_phone()) else {
            return;
        };
        let members = self.bridged_with(uri);
        let registration = self.applications.get_mut(&phone.application);
        if let Some(registration) = registration.filter(|it| !it.has_client()) {
            let others = members.into_iter().filter(|it| it != uri);
            registration.absence.deserted.extend(others);
        }
    }

    /// Whether two phones hear each other in the channel's bridge.
    fn is_in_conversation(&self, uri: &str) -> bool {
        let members = self.bridged_with(uri).into_iter();
        let present = members.filter(|it| !self.phases.contains_key(it));
        let phones = present.filter(|it| self.resources.get(it).is_some_and(Resource::is_phone));
        phones.count() > 1
    }

    /// Phones that hear each other talk on, and so do those in the dialplan. All other callers go to the fallback context.
    pub(super) fn give_up_program(&mut self, now: Now, application: &str) {
        let (mut phones, mut left) = (0, Vec::new());
        for (uri, channel) in self.channels_of(application) {
            phones +=
                u32::from(channel.is_phone() && (channel.is_in_stasis || self.is_snooped(uri)));
            if !channel.is_outside_stasis() && !self.is_in_conversation(uri) {
                left.push(uri.clone());
            }
        }
        self.end_deserted(now, application);
        for uri in left {
            self.release(now, &uri);
        }
        if phones > 0 {
            self.effects
                .push(Effect::ProgramAbsent(application.into(), phones));
        }
    }

    /// Hangs up the recovered channels whose last partner has hung up.
    fn end_deserted(&mut self, now: Now, application: &str) {
        let registration = self.applications.get_mut(application);
        let deserted = registration.map(|it| std::mem::take(&mut it.absence.deserted));
        for uri in deserted.unwrap_or_default() {
            let is_recovered = self
                .resources
                .get(&uri)
                .is_some_and(|it| it.is_recovered && it.is_in_stasis);
            if is_recovered && !self.is_in_conversation(&uri) {
                let hang_up = self.for_asterisk(Request::new("DELETE", &["channels", id_of(&uri)]));
                self.lose(now, &uri, NORMAL_CLEARING);
                self.run("", vec![Step(hang_up, OnFailure::GoOn)], Then::Nothing);
            }
        }
    }

    /// Asks for each recovered phone that talks on without its program, and for each recording in parts, one at a time.
    pub(super) fn check_conversations(&mut self, now: Now, application: &str) {
        self.end_deserted(now, application);
        let phones = self
            .channels_of(application)
            .filter(|(uri, it)| it.is_recovered && it.is_phone() && self.is_in_conversation(uri));
        let steps = phones.map(|(uri, _)| {
            Step(
                Request::new("GET", &["channels", id_of(uri)]),
                OnFailure::HungUp(uri.clone()),
            )
        });
        let steps: Vec<_> = steps.chain(self.recording_checks(application)).collect();
        let uri = format!("{APPLICATION}{application}");
        if !steps.is_empty() && !self.tasks.values().any(|it| it.uri == uri) {
            self.run(&uri, steps, Then::CheckAgain);
        }
    }

    pub(super) fn check_again(&mut self, now: Now, application: &str) {
        if let Some(registration) = self.applications.get_mut(application) {
            registration.absence.check_at = Some(now.monotonic + CHECK_INTERVAL);
        }
    }

    /// A program that has come back meanwhile gets the same end, and decides on the others itself.
    pub(super) fn on_hung_up(&mut self, now: Now, uri: &str) {
        let Some(application) = self.resources.get(uri).map(|it| it.application.clone()) else {
            return;
        };
        self.note_deserted(uri);
        self.lose(now, uri, NORMAL_CLEARING);
        self.end_deserted(now, &application);
    }
}
