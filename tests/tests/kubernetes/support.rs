//! The fixture of the tests on Kubernetes: the PBX that `cargo xtask test` has installed.

use std::sync::OnceLock;

use pbx_tests::office::Office;

/// The PBX, once it is healthy. There is only one, and most tests break it: they run one at a time, each in a process of its own,
/// whose first call undoes what the test before has left.
pub fn office() -> &'static Office {
    static OFFICE: OnceLock<Office> = OnceLock::new();
    let office = OFFICE.get_or_init(|| Office::attach().unwrap());
    office.wait_whole().unwrap();
    office
}
