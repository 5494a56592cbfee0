//! Actions as released versions forward them to a peer.

use pbx_testkit::samples::assert_round_trip;

use super::{Asked, Told};

#[test]
fn requests_and_responses() {
    assert_round_trip::<Asked>(include_str!("samples/0.1.0/action-requests.jsonl"));
    assert_round_trip::<Told>(include_str!("samples/0.1.0/action-responses.jsonl"));
}
