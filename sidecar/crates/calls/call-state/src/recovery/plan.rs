//! Sorts the legs of a dead PBX into calls, in the order in which they are dialled.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pbx_core::BootTime;

use crate::give_up::Unrecoverable;
use crate::leg::Leg;

/// What one order to the PBX recovers.
#[derive(Clone, Debug)]
pub(super) struct Call {
    /// The first is dialled first.
    pub(super) legs: Vec<Arc<str>>,
    pub(super) kind: Kind,
    /// The name of the call whose caller waits for the end of this one.
    pub(super) holds: Option<Box<str>>,
    /// Its own name, unless it joins or waits for another call.
    pub(super) name: Option<Box<str>>,
    /// The name of that other call.
    pub(super) follows: Option<Box<str>>,
    /// It is not dialled earlier.
    pub(super) not_before: BootTime,
    /// The number of the acknowledgement that it waits for, and since when.
    pub(super) ack: Option<(u64, BootTime)>,
    /// Its second phone has answered in the gap.
    pub(super) is_first_bridge: bool,
    /// Its caller was not answered before that.
    pub(super) was_unanswered: bool,
    /// For [`Kind::Queued`], in lower case.
    pub(super) queue: Option<String>,
    /// For [`Kind::Stasis`].
    pub(super) application: Option<Box<str>>,
}

impl Call {
    pub(super) fn new(kind: Kind, legs: Vec<Arc<str>>) -> Self {
        Self {
            legs,
            kind,
            holds: None,
            name: None,
            follows: None,
            not_before: BootTime::default(),
            ack: None,
            is_first_bridge: false,
            was_unanswered: false,
            queue: None,
            application: None,
        }
    }

    /// Whether it counts as an answered call. The others are a part of another call, or of a lost one.
    pub(super) fn is_counted(&self) -> bool {
        !self.was_unanswered
            && !matches!(
                self.kind,
                Kind::ThirdParty
                    | Kind::PartnerLost
                    | Kind::Wait
                    | Kind::Stasis { is_first: false }
            )
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// Two phones.
    Conversation,
    /// A further party of a conversation.
    ThirdParty,
    /// A caller who waits in a queue.
    Queued,
    /// A caller in another application.
    Application,
    /// A party in an ARI application, which is dialled alone. `is_first`: it stands for its call in the counts.
    Stasis { is_first: bool },
    /// A caller whose partner consults somebody.
    Held,
    /// A caller who cannot be put back.
    Fallback(Unrecoverable),
    /// A party whose partner has not come back.
    PartnerLost,
    /// A party whose partner is not back yet. Its leg stays in that call too.
    Wait,
}

impl Kind {
    /// Whether it waits for all other calls: a queue would ring an agent who talks, and a third party would find no bridge.
    pub(super) fn is_deferred(self) -> bool {
        matches!(self, Self::Queued | Self::ThirdParty)
    }
}

/// A call for each of these legs and its ARI application.
pub(super) fn in_applications(legs: Vec<(Arc<str>, &Leg, &str)>) -> Vec<Call> {
    let mut seen = BTreeSet::new();
    let calls = legs.into_iter().map(|(name, leg, application)| {
        let is_first = seen.insert(&leg.linkedid);
        Call {
            application: Some(application.into()),
            ..Call::new(Kind::Stasis { is_first }, vec![name])
        }
    });
    calls.collect()
}

/// The calls among `legs`, and the legs that are in none. Conversations come first, then marked users of conferences and the heads of the queues.
pub(super) fn group(legs: &[(Arc<str>, &Leg)], has_fallback: bool) -> (Vec<Call>, Vec<Arc<str>>) {
    let call = |kind, legs: &[&(Arc<str>, &Leg)]| {
        let mut call = Call::new(kind, legs.iter().map(|(name, _)| name.clone()).collect());
        let (_, leg) = legs[0];
        match kind {
            Kind::ThirdParty => call.follows.clone_from(&leg.linkedid),
            Kind::Held => call.follows = leg.snapshot.as_ref().and_then(|it| it.held_by.clone()),
            _ => call.name.clone_from(&leg.linkedid),
        }
        call
    };
    let (mut by_name, mut single, mut unpaired) =
        (BTreeMap::<_, Vec<_>>::new(), Vec::new(), Vec::new());
    for entry @ (_, leg) in legs {
        match (&leg.application, &leg.linkedid) {
            (Some(application), _) => single.push((application, entry)),
            (None, Some(name)) => by_name.entry(name).or_default().push(entry),
            (None, None) => unpaired.push(entry),
        }
    }
    // Each call's index, by its name.
    let (mut calls, mut indices) = (Vec::new(), BTreeMap::new());
    for (name, mut legs) in by_name {
        // A node of release 0.1.0 names no first party, and gives one name to all channels with a common origin.
        let snapshots = || legs.iter().filter_map(|(_, leg)| leg.snapshot.as_ref());
        if legs.len() == 1 || (legs.len() > 2 && snapshots().count() < legs.len()) {
            unpaired.extend(legs);
            continue;
        }
        legs.sort_by_key(|(_, leg)| {
            (
                leg.snapshot.as_ref().is_some_and(|it| !it.is_first),
                leg.cseq,
            )
        });
        indices.insert(name, calls.len());
        calls.push(call(Kind::Conversation, &legs[..2]));
        calls.extend(legs[2..].iter().map(|leg| call(Kind::ThirdParty, &[leg])));
    }
    single.sort_by_key(|(application, (name, _))| {
        let is_marked = application.member.is_some_and(|member| member.is_marked);
        (!is_marked, Reverse(application.queue_priority), name)
    });
    for (application, entry @ (_, leg)) in single {
        let kind = application
            .queue()
            .map_or(Kind::Application, |_| Kind::Queued);
        indices.extend(leg.linkedid.as_ref().map(|name| (name, calls.len())));
        calls.push(Call {
            queue: application.queue().map(str::to_lowercase),
            ..call(kind, &[entry])
        });
    }
    let mut others = Vec::new();
    for entry @ (name, leg) in unpaired {
        let snapshot = leg.snapshot.as_deref();
        if let Some(&holder) = snapshot.and_then(|it| indices.get(it.held_by.as_ref()?)) {
            calls[holder].holds.clone_from(&leg.linkedid);
            calls.push(call(Kind::Held, &[entry]));
        } else if has_fallback && snapshot.is_some_and(|it| it.step.is_some()) {
            calls.push(call(
                Kind::Fallback(Unrecoverable::of_single(leg)),
                &[entry],
            ));
        } else {
            others.push(name.clone());
        }
    }
    (calls, others)
}
