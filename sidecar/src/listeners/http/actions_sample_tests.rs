//! The JSON of `/v1/actions` in released versions.

use pbx_testkit::samples::assert_serializes;

use super::{ActionParams, ErrorBody, JobStarted};

#[test]
fn bodies() {
    // Unknown fields are refused, so none is lost.
    serde_json::from_str::<ActionParams>(include_str!("samples/0.1.0/action-request.json"))
        .unwrap();
    assert_serializes(
        include_str!("samples/0.1.0/action-accepted.json"),
        &JobStarted { job: 1 },
    );
    assert_serializes(
        include_str!("samples/0.1.0/problem.json"),
        &ErrorBody {
            reason: "Reason",
            message: "why".into(),
        },
    );
}
