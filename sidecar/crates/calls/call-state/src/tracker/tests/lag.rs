//! Calls that only the PBX's lists have told, and how calls are counted of which little is known.

use super::*;

fn recovering() -> Tracker {
    let ip = PBX.parse::<SocketAddr>().unwrap().ip();
    let mut tracker = Tracker::new(vec![ip]);
    tracker.set_local_ips([ip].into());
    tracker.on_role_change(at(0), active(1));
    tracker
}

fn listed(call: &str, call_ids: [&str; 2]) -> ListedCalls {
    ListedCalls {
        late: call_ids.map(Box::from).into(),
        updates: call_ids.map(|it| (it.into(), bridged(call, it))).into(),
    }
}

#[test]
fn a_call_without_events_is_asked_for_and_reported_late_until_they_come() {
    let mut tracker = recovering();
    call(&mut tracker, "1");
    assert!(!steps(&mut tracker, at(0)).contains(&Step::ListCalls));
    assert!(steps(&mut tracker, at(500)).contains(&Step::ListCalls));
    tracker.on_listed_calls(at(510), &listed("x.1", ["1", "1-out"]));
    assert_eq!(tracker.calls(), 1);
    steps(&mut tracker, at(3000));
    assert!(tracker.calls_behind().are_events_late);
    for call_id in ["1", "1-out"] {
        tracker.on_channel_update(at(3100), call_id, &bridged("x.1", call_id));
    }
    assert!(!steps(&mut tracker, at(13_000)).contains(&Step::ListCalls));
    assert!(!tracker.calls_behind().are_events_late);
}

#[test]
fn a_listed_consultation_neither_takes_the_held_party_along_nor_leaves_it_alone() {
    for name in ["x.1", "x.2"] {
        let mut tracker = recovering();
        for id in ["1", "2"] {
            call(&mut tracker, id);
        }
        for call_id in ["1", "1-out"] {
            tracker.on_channel_update(at(0), call_id, &bridged("x.1", call_id));
        }
        steps(&mut tracker, at(0));
        tracker.on_listed_calls(at(510), &listed(name, ["1", "2-out"]));
        let calls = ["1", "1-out", "2-out"].map(|it| tracker.channel(it).unwrap().linkedid);
        assert_eq!(calls.each_ref().map(|it| &**it), ["x.1", "x.1", ""]);
    }
}

#[test]
fn a_callee_without_a_call_is_a_call_of_its_own_only_if_no_caller_may_be_its() {
    let mut tracker = recovering();
    call(&mut tracker, "1");
    let count = |tracker: &Tracker| {
        let loss = tracker.count_calls(&tracker.store.names());
        (loss.calls, loss.unknown_parties)
    };
    assert_eq!(count(&tracker), (1, 1));
    tracker.on_channel_update(at(0), "1", &bridged("x.1", "alice"));
    assert_eq!(count(&tracker), (2, 0));
}
