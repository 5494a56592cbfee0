//! The folders and markers that released versions leave among replicated files.

use std::path::Path;

use pbx_testkit::samples::assert_has_lines;

use super::{KEPT, NEW, mark_of};

#[test]
fn names() {
    let constants = [
        format!("staging folder: {NEW}"),
        format!("files set aside: {KEPT}"),
        format!(
            "marker of a shared volume: {}",
            mark_of(Path::new(""), 1).display()
        ),
    ];
    assert_has_lines(include_str!("samples/0.1.0/constants.txt"), &constants);
}
