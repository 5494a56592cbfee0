//! Upgrades of Asterisk's image.

use pbx_tests::scenario::agi;
use pbx_tests::scenario::planned_moves::upgrade_with;

use crate::support::test_cluster;

mod extended {
    use super::*;

    #[test]
    fn image_upgrade_rolls_the_standby_first_with_one_switchover() {
        let (active, standby) = (
            test_cluster().active_pod().unwrap(),
            test_cluster().standbys().unwrap(),
        );
        let standby = test_cluster().pod(&standby[0]).unwrap();
        let agi_patch = agi::provide(test_cluster()).unwrap();
        let found = upgrade_with(test_cluster(), agi_patch).unwrap();
        println!("{found:?}");
        assert_eq!((&found.from, &found.to), (&active.name, &standby.name));
        let new = test_cluster().pod(&found.to).unwrap();
        assert_ne!(
            new.uid, standby.uid,
            "the role moved to a pod of the old image"
        );
        let response = agi::ask(test_cluster()).unwrap();
        assert!(response.contains("endpos=4"), "{response}");
        // Restore the original image.
        upgrade_with(test_cluster(), agi::removal_patch()).unwrap();
    }
}
