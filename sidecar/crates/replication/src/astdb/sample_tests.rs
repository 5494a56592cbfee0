//! AstDB as released versions replicate it, and the keys that they leave in it.

use pbx_testkit::samples::{assert_has_lines, assert_round_trip};

use super::{cursors, families, queries};

#[test]
fn replication_messages() {
    assert_round_trip::<cursors::Batch>(include_str!("samples/0.1.0/stream.json"));
}

#[test]
fn own_keys() {
    let constants = [
        format!("own family: {}", families::SIDECAR_FAMILY),
        format!("keys set aside: {}", families::KEPT_FAMILY),
        format!("marker: {}", queries::EPOCH_KEY),
    ];
    assert_has_lines(include_str!("samples/0.1.0/constants.txt"), &constants);
}
