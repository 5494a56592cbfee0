//! Actions as released versions forward them to a peer.

use pbx_testkit::samples::assert_round_trip;

use super::{ForwardedAction, PeerReply};

#[test]
fn requests_and_responses() {
    assert_round_trip::<ForwardedAction>(include_str!("samples/0.1.0/action-requests.jsonl"));
    assert_round_trip::<PeerReply>(include_str!("samples/0.1.0/action-responses.jsonl"));
}
