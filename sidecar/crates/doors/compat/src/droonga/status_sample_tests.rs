//! The status that Droonga clients of released versions read.

use super::{NodeStatus, Status};

#[test]
fn status() {
    let status = Status {
        nodes: [("office-0".into(), NodeStatus { status: "active" })].into(),
        reporter: "office-0".into(),
    };
    pbx_testkit::samples::assert_serializes(include_str!("samples/0.1.0/status.json"), &status);
}
