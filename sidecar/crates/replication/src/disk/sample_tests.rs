//! The folders and markers that released versions leave among replicated files.

use std::path::Path;

use pbx_testkit::samples::assert_has_lines;

use super::{KEPT_DIR, STAGING_DIR};
use crate::legacy::folders::marker_path;

#[test]
fn names() {
    let constants = [
        format!("staging folder: {STAGING_DIR}"),
        format!("files set aside: {KEPT_DIR}"),
        format!(
            "marker of a shared volume: {}",
            marker_path(Path::new(""), 1).display()
        ),
    ];
    assert_has_lines(include_str!("samples/0.1.0/constants.txt"), &constants);
}
