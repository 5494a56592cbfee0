//! I1 under pauses: the active pod is suspended by the freezer and by SIGSTOP, for less and for more time than its authority
//! lasts. Two nodes must never answer at once, not even at the thaw.

use std::time::Duration;

use pbx_tests::scenario::freezes::{Hold, freeze_active};

use crate::support::test_cluster;

const SHORT: Duration = Duration::from_millis(200);
const LONG: Duration = Duration::from_secs(3);

#[test]
fn long_cgroup_freeze_fails_over_without_split_brain() {
    let found = freeze_active(test_cluster(), Hold::Freezer, LONG).unwrap();
    assert_eq!((found.moved, found.dual), (true, 0));
}

mod extended {
    use super::*;

    #[test]
    fn short_sigstop_causes_no_failover() {
        let found = freeze_active(test_cluster(), Hold::Signal, SHORT).unwrap();
        assert_eq!((found.moved, found.dual), (false, 0));
    }

    #[test]
    fn long_sigstop_fails_over_without_split_brain() {
        let found = freeze_active(test_cluster(), Hold::Signal, LONG).unwrap();
        assert_eq!((found.moved, found.dual), (true, 0));
    }

    #[test]
    fn short_cgroup_freeze_causes_no_failover() {
        let found = freeze_active(test_cluster(), Hold::Freezer, SHORT).unwrap();
        assert_eq!((found.moved, found.dual), (false, 0));
    }
}
