//! AstDB as released versions replicate it, and the keys that they leave in it.

use pbx_testkit::samples::assert_has_lines;

use super::{families, queries};

#[test]
fn own_keys() {
    let constants = [
        format!("own family: {}", families::SIDECAR_FAMILY),
        format!("keys set aside: {}", families::KEPT_FAMILY),
        format!("marker: {}", queries::MARKER_KEY),
    ];
    assert_has_lines(include_str!("samples/0.1.0/constants.txt"), &constants);
}
