//! The folders that released versions leave among replicated files.

use pbx_testkit::samples::assert_has_lines;

use super::{KEPT_DIR, STAGING_DIR};

#[test]
fn names() {
    let constants = [
        format!("staging folder: {STAGING_DIR}"),
        format!("files set aside: {KEPT_DIR}"),
    ];
    assert_has_lines(include_str!("samples/0.1.0/constants.txt"), &constants);
}
