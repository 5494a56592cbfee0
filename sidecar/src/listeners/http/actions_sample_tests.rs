//! The JSON of `/v1/actions` in released versions.

use pbx_testkit::samples::assert_serializes;

use super::{Begun, Details, Problem};

#[test]
fn bodies() {
    // Unknown fields are refused, so none is lost.
    serde_json::from_str::<Details>(include_str!("samples/0.1.0/action-request.json")).unwrap();
    assert_serializes(
        include_str!("samples/0.1.0/action-accepted.json"),
        &Begun { job: 1 },
    );
    assert_serializes(
        include_str!("samples/0.1.0/problem.json"),
        &Problem {
            reason: "Reason",
            message: "why".into(),
        },
    );
}
