//! The JSON that HTTP clients of released versions send and read.

use pbx_testkit::samples::assert_serializes;

use super::{Accepted, Problem, RecordState, Request};

#[test]
fn bodies() {
    // Unknown fields are refused, so none is lost.
    serde_json::from_str::<Request>(include_str!("samples/0.1.0/http-request.json")).unwrap();
    assert_serializes(
        include_str!("samples/0.1.0/http-accepted.json"),
        &Accepted {
            id: 1,
            state: RecordState::Ready,
        },
    );
    assert_serializes(
        include_str!("samples/0.1.0/http-problem.json"),
        &Problem {
            reason: "Reason",
            message: "why".into(),
        },
    );
}
