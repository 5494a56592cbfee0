//! The order of the redials, and the channel IDs that they ask for.

use super::*;

/// Alice's and Bob's legs, and a caller for each ID who waits in a queue.
fn with_waiting(ids: &[&str]) -> Vec<Leg> {
    let mut legs = legs_of_call();
    for (number, id) in (0..).zip(ids) {
        let mut application = Application::example("Queue", "help").unwrap();
        application.since = number;
        legs.push(Leg {
            call_id: (*id).into(),
            linkedid: Some((*id).into()),
            application: Some(Box::new(application)),
            ..legs[0].clone()
        });
    }
    legs
}

fn channel_ids(steps: &[Step]) -> Vec<&str> {
    let redials = steps.iter().filter_map(|step| match step {
        Step::Dial(redial) => redial.channel_id.as_deref(),
        _ => None,
    });
    redials.collect()
}

#[test]
fn a_queue_gets_its_callers_after_the_conversations_and_under_their_ids() {
    let (mut successor, first) = promoted_at(100, with_waiting(&["99.20", "99.2", "100.1"]));
    successor.set_clock(101);
    assert_eq!(channel_ids(&first), ["x.1-pbxha"]);
    assert_eq!(successor.next_deadline(), Some(at(2015)));
    let later = [2015, 2515]
        .map(|ms| steps(&mut successor, at(ms)))
        .concat();
    // Asterisk would refuse the second ID, and may have made one that begins with the third.
    assert_eq!(channel_ids(&later), ["99.20", "99.2-pbxha", "100.1-pbxha"]);
}
