//! Describes the changes of a step. A mere renewal is not a change.

use std::time::Duration;

use pbx_core::{BidView, BootTime, Seat};

use super::NodeState;
use super::describe::{Describer, format_duration};

/// The differences between two moments of a node, the gravest first.
pub(crate) fn between(
    describer: &Describer<'_>,
    before: &NodeState,
    after: &NodeState,
) -> Vec<String> {
    let mut lines = Vec::new();
    if before.view.role != after.view.role {
        lines.push(format!(
            "role {:?} → {:?}",
            before.view.role, after.view.role
        ));
    }
    lines.extend(bid(describer, before, after));
    lines.extend(grant(describer, before, after));
    lines.extend(votes(describer, before, after));
    lines.extend(deadline(before, after));
    lines.extend(epoch(before, after));
    lines.extend(active(describer, before, after));
    lines.extend(peers(describer, before, after));
    if before.view.seats != after.view.seats {
        lines.push("goes by a new seat map".into());
    }
    lines
}

fn bid(describer: &Describer<'_>, before: &NodeState, after: &NodeState) -> Option<String> {
    match (&before.ballot.bid, &after.ballot.bid) {
        (None, Some(bid)) => Some(new_bid(describer, bid)),
        (Some(bid), None) => Some(format!("gives its bid for epoch {} up", bid.epoch.0)),
        (Some(old), Some(new)) if old.epoch != new.epoch => Some(format!(
            "raises its bid from epoch {} to {}",
            old.epoch.0, new.epoch.0
        )),
        _ => None,
    }
}

fn new_bid(describer: &Describer<'_>, bid: &BidView) -> String {
    let of = bid
        .from
        .map_or_else(String::new, |from| format!(" of {}", describer.name(from)));
    format!(
        "bids for epoch {}: {:?}{of}, {} ago",
        bid.epoch.0,
        bid.cause,
        format_duration(bid.detection)
    )
}

fn grant(describer: &Describer<'_>, before: &NodeState, after: &NodeState) -> Option<String> {
    let now = after.at;
    match (before.ballot.grant, after.ballot.grant) {
        (None, Some((to, epoch, until))) => Some(format!(
            "gives its vote to {} (epoch {}) for {}",
            describer.name(to),
            epoch.0,
            format_duration(until.since(now))
        )),
        (Some((to, _, until)), None) => Some(format!(
            "its vote comes back from {}: {}",
            describer.name(to),
            if now >= until { "lapsed" } else { "released" }
        )),
        (Some((old, old_epoch, _)), Some((new, epoch, _))) if (old, old_epoch) != (new, epoch) => {
            Some(format!(
                "its vote, of {} (epoch {}), is now of {} (epoch {})",
                describer.name(old),
                old_epoch.0,
                describer.name(new),
                epoch.0
            ))
        }
        _ => None,
    }
}

/// Describes votes gained and lost, and the resulting majority.
fn votes(describer: &Describer<'_>, before: &NodeState, after: &NodeState) -> Option<String> {
    let bid = after.ballot.bid.as_ref()?;
    let had = |until: fn(&BidView, Seat) -> BootTime, seat| {
        before
            .ballot
            .bid
            .is_some_and(|bid| until(&bid, seat) > before.at)
    };
    let counted = |bid: &BidView, seat: Seat| bid.counted[usize::from(seat.0)];
    let witness = |bid: &BidView, _: Seat| bid.witness_until;
    let mut lines = Vec::new();
    let mut count = 1;
    for seat in (0..bid.counted.len() as u8).map(Seat) {
        let until = counted(bid, seat);
        count += usize::from(until > after.at);
        let name = format!("{}'s vote", describer.name(seat));
        lines.extend(vote(&name, had(counted, seat), after.at, until));
    }
    count += usize::from(bid.witness_until > after.at);
    lines.extend(vote(
        "the witness",
        had(witness, Seat(0)),
        after.at,
        bid.witness_until,
    ));
    (!lines.is_empty()).then(|| {
        let (quorum, voters) = (after.ballot.quorum, after.ballot.voters);
        let verdict = if count >= quorum {
            "a majority"
        } else {
            "no majority"
        };
        format!("{}: {count} of {voters} votes, {verdict}", lines.join(", "))
    })
}

fn vote(name: &str, had: bool, now: BootTime, until: BootTime) -> Option<String> {
    match (had, until > now) {
        (false, true) => Some(format!(
            "counts {name} for {}",
            format_duration(until.since(now))
        )),
        (true, false) => Some(format!("counts {name} no more")),
        _ => None,
    }
}

fn deadline(before: &NodeState, after: &NodeState) -> Option<String> {
    match (
        before.ballot.confirmed_deadline,
        after.ballot.confirmed_deadline,
    ) {
        (None, Some(deadline)) => Some(format!(
            "the kernel keeps a deadline, {} ahead",
            format_duration(deadline.since(after.at))
        )),
        (Some(_), None) => Some("no deadline stands".into()),
        _ => None,
    }
}

fn epoch(before: &NodeState, after: &NodeState) -> Option<String> {
    let (old, new) = (before.view.highest_epoch, after.view.highest_epoch);
    (old != new).then(|| format!("highest epoch {} → {}", old.0, new.0))
}

fn active(describer: &Describer<'_>, before: &NodeState, after: &NodeState) -> Option<String> {
    if before.view.active == after.view.active {
        return None;
    }
    Some(match after.view.active {
        Some((seat, epoch)) => format!(
            "takes {} for the active (epoch {})",
            describer.name(seat),
            epoch.0
        ),
        None => "knows no active".into(),
    })
}

fn peers(describer: &Describer<'_>, before: &NodeState, after: &NodeState) -> Vec<String> {
    let warntime = after.ballot.warntime;
    let is_alive = |at: BootTime, last_seen_at: Option<BootTime>| {
        last_seen_at.is_some_and(|last_seen_at| at.since(last_seen_at) < warntime)
    };
    let mut lines = Vec::new();
    for (seat, (old, new)) in before.view.peers.iter().zip(&after.view.peers).enumerate() {
        let name = describer.name(Seat(seat as u8));
        let silence = new
            .last_seen_at
            .map_or(Duration::ZERO, |last_seen_at| after.at.since(last_seen_at));
        match (
            is_alive(before.at, old.last_seen_at),
            is_alive(after.at, new.last_seen_at),
        ) {
            (false, true) => lines.push(format!("hears {name}")),
            (true, false) => {
                lines.push(format!("{name} is silent for {}", format_duration(silence)));
            }
            _ => {}
        }
        if old.condition.is_ready != new.condition.is_ready {
            let not = if new.condition.is_ready { "" } else { "not " };
            lines.push(format!("{name} is {not}ready"));
        }
    }
    lines
}
