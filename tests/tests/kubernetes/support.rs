//! The shared fixture of the cluster tests: a healthy PBX, created on first use.

use std::sync::OnceLock;

use pbx_tests::office::{Office, ready};

/// The shared PBX, once it is healthy. Run these tests with `--test-threads=1`: there is only one, and each test breaks it.
pub fn office() -> &'static Office {
    static OFFICE: OnceLock<Office> = OnceLock::new();
    let office = OFFICE.get_or_init(|| ready().expect("the telephone system can be made"));
    office
        .wait_whole()
        .expect("the test before has left a whole system");
    office
}
