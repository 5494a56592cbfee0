//! Programs that come back late, twice, or never.

use super::*;

const REFUSAL: [&str; 2] = [
    "POST channels/new/variable?variable=PBXHA_AFTER_REFUSAL&value=in%2C5%2C3",
    "POST channels/new/continue?context=own&priority=77",
];

impl Fixture {
    fn new_caller(&mut self, kind: &str) {
        self.event(&json!({"type": kind, "channel": channel("new", "PJSIP/2-00")}));
    }

    /// The successor of a hub whose phones `a` and `c` talk, with both back in their bridge.
    fn with_recovered_conversation() -> Self {
        let mut old = Self::with_caller();
        old.event(&json!({"type": "StasisStart", "channel": channel("c", "PJSIP/2-02")}));
        old.enter_bridge(&["a", "c"]);
        let mut new = old.successor(&["a", "c"]);
        new.caller_returns();
        new.event(&json!({"type": "StasisStart", "args": [RECOVERED_ARGUMENT], "channel": channel("c-pbxha", "PJSIP/2-01")}));
        new.answer("nothing");
        new
    }

    fn attach_as(&mut self, number: u8) {
        self.hub.attach(self.now, "desk", client(number));
        self.advance(0);
    }

    fn press_key(&mut self) {
        self.event(
            &json!({"type": "ChannelDtmfReceived", "channel": channel("a-pbxha", "PJSIP/1-00")}),
        );
    }
}

#[test]
fn a_new_call_waits_briefly_for_an_absent_program_and_then_its_stasis_fails() {
    let mut new = Fixture::with_caller().successor(&[]);
    new.new_caller("StasisStart");
    new.advance(4);
    assert_eq!(new.answer("nothing"), [""; 0]);
    new.advance(1);
    assert_eq!(new.answer("nothing"), REFUSAL);
    assert!(!new.hub.is_registered("desk"));
    new.attach();
    assert_eq!(new.kinds(), ["StasisEnd"]);
}

#[test]
fn the_events_of_a_recovered_call_wait_for_the_whole_time_although_a_new_call_is_refused() {
    let mut new = Fixture::with_caller().successor(&["a"]);
    new.caller_returns();
    new.answer("nothing");
    new.press_key();
    new.new_caller("StasisStart");
    new.advance(5);
    assert_eq!(new.answer("nothing"), REFUSAL);
    new.new_caller("StasisEnd");
    new.advance(24);
    new.press_key();
    new.attach();
    assert_eq!(new.kinds(), ["ChannelDtmfReceived"; 2]);
}

#[test]
fn without_the_program_a_hangup_ends_the_call_for_the_partner() {
    let mut new = Fixture::with_recovered_conversation();
    new.advance(30);
    assert_eq!(
        new.answer("nothing"),
        ["GET channels/a-pbxha", "GET channels/c-pbxha"]
    );
    new.advance(1);
    let (number, _) = new.sent.pop_front().unwrap();
    new.hub.on_response(new.now, number, (404, b""));
    new.advance(0);
    assert!(
        new.answer("nothing")
            .contains(&"DELETE channels/c-pbxha".into())
    );
    new.advance(1);
    assert_eq!(new.answer("nothing"), [""; 0]);
}

#[test]
fn a_party_whose_partner_hangs_up_during_the_wait_is_not_sent_to_the_fallback_context() {
    let mut new = Fixture::with_recovered_conversation();
    let bridge = json!({"id": "b", "bridge_type": "mixing", "bridge_class": "stasis", "channels": ["c-pbxha"]});
    for kind in ["ChannelLeftBridge", "StasisEnd", "ChannelDestroyed"] {
        new.event(
            &json!({"type": kind, "bridge": bridge, "channel": channel("a-pbxha", "PJSIP/1-00")}),
        );
    }
    new.advance(30);
    assert_eq!(new.answer("nothing"), ["DELETE channels/c-pbxha"]);
}

#[test]
fn the_copy_that_had_the_calls_gets_them_again_whichever_connects_first() {
    let mut old = Fixture::with_caller();
    old.attach_as(2);
    for order in [[1, 2], [2, 1]] {
        let mut new = old.successor(&["a"]);
        new.caller_returns();
        new.answer("nothing");
        for number in order {
            new.press_key();
            new.attach_as(number);
            new.advance(3);
        }
        let events = new.kinds().into_iter().zip(new.recipients.clone());
        let mut events: Vec<_> = events.collect();
        events.dedup();
        events.sort_unstable();
        assert_eq!(
            events,
            [("ApplicationReplaced", 1), ("ChannelDtmfReceived", 2)]
        );
    }
}

#[test]
fn the_other_copy_gets_the_calls_if_their_owner_stays_away() {
    let mut old = Fixture::with_caller();
    old.attach_as(2);
    let mut new = old.successor(&["a"]);
    new.caller_returns();
    new.answer("nothing");
    new.attach_as(1);
    new.press_key();
    new.advance(9);
    assert_eq!(new.kinds(), [""; 0]);
    new.advance(1);
    assert_eq!(
        (new.kinds(), &new.recipients[..]),
        (vec!["ChannelDtmfReceived"], &[1][..])
    );
}
