//! What the troubles of a round must lead to by their nature: when no node could serve, and why an Asterisk ended. It goes by the
//! troubles' traits and times, and by who answered, never by pbx-ha's own word. No IO.

use std::ops::Range;

use super::history::{Event, History, length, reaches};
use crate::clock::Ms;
use crate::site::Settings;
use crate::troubles::Trait::{
    EmptiesService, EndsAsterisk, EndsPod, EndsSidecar, Forces, HangsAsterisk, Hibernates, InTurn,
    LosesDisk, LosesRecord, MovesRole, OnAll, OnKubernetes, OnOthers, Planned, Slight, SparesCalls,
    StopsApi, StopsCopies, StopsLeash, StopsNode, StopsTakeovers, StopsTraffic, StopsVote,
};

/// The default of `failover.suspendLimit`.
const SUSPEND_LIMIT: Ms = 60_000;
/// The pause of a machine or its link that costs nothing (docs/timings.md). No deadline passes, and no vote lapses, within it.
const SHORTEST_AUTHORITY: Ms = 600;
/// No Asterisk counts as hung within a shorter trouble.
const SHORTEST_HANG: Ms = 1000;
/// Until a link carries packets again, and the nodes have voted.
const RECONNECT_TIME: Ms = 2000;
/// Until a node whose programs start again is ready: on a server, and in a pod.
const START_TIMES: [Ms; 2] = [10_000, 25_000];
/// The Lease's longest hold.
const LEASE_HOLD: Ms = 16_000;
/// Until kube-proxy has caught up (docs/fencing.md).
const PROXY_LAG: Ms = 5000;

/// Why the active's Asterisk has ended, whether or not another node took over.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum End {
    /// A trouble has ended it, its guard or its pod.
    Trouble,
    Hang,
    FrozenLeash,
    Limit,
    /// A voter that was needed may have voted for another node.
    Doubt,
}

/// With suspension turned off the judge expects the default, so that it shows what that costs.
pub(super) fn suspend_limit(settings: Settings) -> Ms {
    let set = settings.suspend_limit.map(|it| it.get().as_millis() as Ms);
    set.filter(|limit| *limit > 0).unwrap_or(SUSPEND_LIMIT)
}

/// By how much the deadtime may be longer than the configured one.
pub(super) fn lengthening(settings: Settings) -> Ms {
    let [longest, configured] = [settings, Settings::default()].map(|it| it.max_deadtime.get());
    longest.saturating_sub(configured).as_millis() as Ms
}

impl History {
    /// From a trouble's beginning until its node is back.
    pub(super) fn effect(&self, event: &Event) -> Range<Ms> {
        let restarts = [EndsAsterisk, StopsLeash, Hibernates].map(|it| event.is(it));
        let end = if event.is(InTurn) && event.is(EndsPod) {
            // A rollout goes on by itself, and a round waits for it.
            self.span().end.max(event.span.end)
        } else if restarts.contains(&true) {
            event.span.end + START_TIMES[usize::from(self.layout.is_kubernetes())]
        } else {
            event.span.end + RECONNECT_TIME
        };
        event.span.start..end
    }

    /// The times at which the troubles in effect are as wanted.
    fn when(&self, is_wanted: impl Fn(&[&Event]) -> bool) -> Vec<Range<Ms>> {
        let effects = self.events.iter().map(|event| self.effect(event));
        let mut edges: Vec<_> = effects.flat_map(|it| [it.start, it.end]).collect();
        edges.sort_unstable();
        let mut found: Vec<Range<Ms>> = Vec::new();
        for &[start, end] in edges.array_windows() {
            let events = self.events.iter();
            let present: Vec<_> = events
                .filter(|it| self.effect(it).contains(&start))
                .collect();
            match found.last_mut() {
                _ if !is_wanted(&present) => {}
                Some(last) if last.end == start => last.end = end,
                _ => found.push(start..end),
            }
        }
        found
    }

    fn lost_votes(&self, events: &[&Event]) -> usize {
        let nodes = 0..self.layout.nodes();
        let is_lost = |node: &usize| {
            events
                .iter()
                .any(|it| it.is(StopsVote) && it.befalls(*node))
        };
        let is_lease_lost = events.iter().any(|event| {
            let is_cut = event.is(StopsApi) && (event.is(OnAll) || !is_lost(&event.node));
            is_cut || (event.is(OnOthers) && self.layout.is_kubernetes())
        });
        let has_turns = events.iter().any(|event| event.is(InTurn));
        let has_witness = self.layout.nodes().is_multiple_of(2);
        nodes.filter(is_lost).count()
            + usize::from(has_witness && is_lease_lost)
            + usize::from(has_turns)
    }

    fn has_fit_node(&self, events: &[&Event]) -> bool {
        let stopped = || events.iter().filter(|event| event.is(StopsNode));
        let nodes = 0..self.layout.asterisks();
        let fit = nodes.filter(|node| !stopped().any(|event| event.befalls(*node)));
        let is_paused = events.iter().any(|event| event.is(StopsTakeovers));
        fit.count() > usize::from(stopped().any(|event| event.is(InTurn)))
            && !(is_paused && stopped().any(|event| event.befalls_active()))
    }

    /// When there was no majority of the votes, or no node was fit to serve.
    pub(super) fn without_quorum(&self) -> Vec<Range<Ms>> {
        let spare_votes = self.layout.nodes() / 2;
        self.when(|events| self.lost_votes(events) > spare_votes || !self.has_fit_node(events))
    }

    /// The same, until a Lease that its holder has left can be taken, or a server is forced.
    pub(super) fn without_service(&self) -> Vec<Range<Ms>> {
        let hold = LEASE_HOLD * Ms::from(self.layout.nodes().is_multiple_of(2));
        if let [event] = &self.events[..]
            && event.is(Forces)
        {
            let until_forced = event.span.start..event.held.start + RECONNECT_TIME;
            return vec![until_forced];
        }
        let spans = self.without_quorum().into_iter();
        spans.map(|span| span.start..span.end + hold).collect()
    }

    /// The troubles that justify a move: those of the active alone, and a person's request.
    pub(super) fn reasons_to_move(&self) -> impl Iterator<Item = &Event> {
        self.events.iter().filter(|event| {
            let is_beside_node =
                (event.is(Planned) || event.is(OnKubernetes)) && !event.is(StopsNode);
            let is_of_active = event.befalls_active() && !event.is(OnAll) && !is_beside_node;
            event.is(MovesRole) || (is_of_active && !self.is_tolerated(event))
        })
    }

    /// Whether a move had a reason that did not let it wait for calls.
    pub(super) fn has_reason_to_cut_calls(&self) -> bool {
        self.reasons_to_move().any(|it| !it.is(SparesCalls))
    }

    /// A slight trouble, or a pause within the stated bound. With another trouble close by, the two may add up, but not with an action that stops nothing.
    fn is_tolerated(&self, event: &Event) -> bool {
        let ends_something = [EndsAsterisk, EndsPod, EndsSidecar, Planned]
            .map(|it| event.is(it))
            .contains(&true);
        let is_pause = (event.is(StopsVote) || event.is(StopsLeash) || event.is(HangsAsterisk))
            && !ends_something;
        let is_alone = self.events.iter().all(|other| {
            let is_close = reaches(&event.span, SHORTEST_AUTHORITY, &other.span)
                || reaches(&other.span, SHORTEST_AUTHORITY, &event.span);
            let stops_something = [StopsVote, StopsNode, EndsSidecar]
                .iter()
                .any(|it| other.is(*it));
            let can_add_up = stops_something || !other.is(Planned);
            std::ptr::eq(other, event) || !is_close || !can_add_up
        });
        is_alone && (event.is(Slight) || is_pause && length(&event.span) <= SHORTEST_AUTHORITY)
    }

    /// When the Service may have led to a node that had lost the role, or to none.
    pub(super) fn misrouting(&self) -> Vec<Range<Ms>> {
        let stalls = self
            .with(StopsTraffic)
            .filter(|_| self.layout.has_service());
        let spans = stalls.flat_map(|stall| {
            let stalled = stall.span.start..stall.span.end + PROXY_LAG;
            let changes = self.reasons_to_move().chain(self.with(EmptiesService));
            let during = changes
                .map(|event| self.effect(event))
                .filter(move |change| reaches(change, 0, &stalled));
            during.map(|change| change.start.max(stall.span.start)..stall.span.end + PROXY_LAG)
        });
        spans.collect()
    }

    /// `None` if the Asterisk that served at first had no reason to end, but for a move.
    pub(super) fn end_of_asterisk(&self) -> Option<End> {
        let of_active = |wanted| self.with(wanted).filter(|event| event.befalls_active());
        let interrupts = |span: &Range<Ms>| {
            self.interruptions()
                .any(|it| reaches(span, SHORTEST_AUTHORITY, &it))
        };
        let (outages, limit) = (self.without_quorum(), suspend_limit(self.settings));
        let is_frozen = of_active(StopsLeash).any(|event| {
            let meets_deadline = length(&event.span) > SHORTEST_AUTHORITY
                || (!event.is(OnAll) && outages.iter().any(|it| reaches(it, 0, &event.span)));
            meets_deadline && interrupts(&event.span)
        });
        // The limit counts from a moment before the last answer.
        let is_long = |span: &Range<Ms>| length(span) + SHORTEST_AUTHORITY >= limit;
        let is_too_long = outages.iter().any(|outage| {
            is_long(outage)
                && self
                    .interruptions()
                    .any(|it| is_long(&it) && reaches(outage, 0, &it))
        });
        let is_hung = of_active(HangsAsterisk)
            .any(|it| length(&it.span) >= SHORTEST_HANG && interrupts(&it.span));
        let ends = [
            (of_active(EndsAsterisk).next().is_some(), End::Trouble),
            (is_hung, End::Hang),
            (is_frozen, End::FrozenLeash),
            (is_too_long, End::Limit),
            (
                self.needs_restarted_voter() || self.may_have_voted_for_another(),
                End::Doubt,
            ),
        ];
        ends.into_iter()
            .find_map(|(applies, end)| applies.then_some(end))
    }

    /// Whether the troubles have left a standby alone, which then has the calls.
    pub(super) fn spares_a_standby(&self) -> bool {
        let is_on_several = |it: &Event| it.is(OnAll) || it.is(OnOthers);
        let on_standbys = self.events.iter().filter(|it| !it.was_active);
        let spare_standbys = self.layout.asterisks() - 2;
        !self.events.iter().any(is_on_several)
            && (1..=spare_standbys).contains(&on_standbys.count())
    }

    /// Whether there was no quorum while a voter that had lost its record came back.
    pub(super) fn needs_restarted_voter(&self) -> bool {
        // No pod starts before the API server is back, and then the unchanged Lease makes the majority.
        if self
            .with(StopsApi)
            .any(|it| it.is(OnAll) && !it.is(LosesRecord))
        {
            return false;
        }
        let outages = self.without_quorum();
        let mut restarts = self
            .with(LosesRecord)
            .filter(|it| !it.befalls_active() || it.is(StopsApi));
        restarts.any(|event| {
            let comes_back = event.held.end..self.effect(event).end;
            outages.iter().any(|it| reaches(it, 0, &comes_back))
        })
    }

    /// The others had a majority without the active, until a second trouble kept their candidate from serving.
    fn may_have_voted_for_another(&self) -> bool {
        let mut absences = self
            .with(StopsVote)
            .filter(|it| it.befalls_active() && !it.is(OnAll));
        absences.any(|absence| {
            let lapsed_at = absence.span.start + SHORTEST_AUTHORITY;
            let mut others = self.events.iter().filter(|it| !it.befalls_active());
            let has_quorum = !self
                .without_quorum()
                .iter()
                .any(|it| it.contains(&lapsed_at));
            has_quorum
                && lapsed_at < absence.span.end
                && others.any(|it| {
                    (it.is(StopsNode) || it.is(EndsAsterisk) || it.is(HangsAsterisk))
                        && reaches(&it.span, 0, &absence.span)
                })
        })
    }

    /// A planned move has gone to a standby that was just failing, so that the former active is the next to answer.
    pub(super) fn has_failed_move(&self) -> bool {
        self.with(MovesRole)
            .filter(|it| !it.is(SparesCalls))
            .any(|asked| {
                let mut failures = self.with(StopsNode).filter(|it| !it.befalls_active());
                failures.any(|it| !it.is(MovesRole) && reaches(&it.span, 0, &asked.span))
                    && self
                        .interruptions()
                        .any(|it| reaches(&asked.span, SHORTEST_AUTHORITY, &it))
            })
    }

    /// From the last answer of one Asterisk to the first of the next. An Asterisk that is suspended and goes on has none.
    pub(super) fn takeovers(&self) -> Vec<Range<Ms>> {
        if self.end_of_asterisk().is_some() || self.has_failed_move() {
            self.interruptions().collect()
        } else {
            self.moves().collect()
        }
    }

    /// The troubles that take a node's data.
    pub(super) fn erasures(&self) -> impl Iterator<Item = &Event> {
        let events = self.events.iter();
        events
            .filter(|event| event.is(LosesDisk) || (event.is(EndsPod) && !self.layout.has_disks()))
    }

    /// When the writes were made that have lost every disk. A rollout takes the last copy by no nature of its own: it must wait.
    pub(super) fn without_copy(&self) -> Vec<Range<Ms>> {
        let mut found = Vec::new();
        let is_pair = self.layout.asterisks() == 2;
        for erasure in self.erasures().filter(|event| !event.is(InTurn)) {
            let erased = self.effect(erasure);
            let is_other = |event: &&Event| !std::ptr::eq(*event, erasure);
            let mut others = self.erasures().filter(is_other);
            if is_pair
                && others
                    .any(|it| !it.befalls(erasure.node) && reaches(&self.effect(it), 0, &erased))
            {
                found.push(0..erased.end);
            }
            for stop in self.with(StopsCopies).filter(is_other) {
                let has_taken_over = stop.befalls_active() && stop.is(StopsNode);
                let is_alone = is_pair || stop.befalls(erasure.node) || stop.is(OnOthers);
                let stopped = self.effect(stop);
                if (erasure.was_active || has_taken_over)
                    && is_alone
                    && reaches(&stopped, 0, &erased)
                {
                    found.push(stopped.start..stopped.end.min(erased.end));
                }
            }
        }
        found
    }
}
