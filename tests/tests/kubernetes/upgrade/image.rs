//! Upgrades of Asterisk's image.

use pbx_tests::care::agi;
use pbx_tests::care::kubernetes::upgrade_with;

use crate::support::office;

#[test]
fn an_upgraded_image_with_an_agi_server_and_sounds_rolls_the_standby_first_and_moves_the_role_once()
{
    let (active, standby) = (office().active_pod().unwrap(), office().standbys().unwrap());
    let standby = office().pod(&standby[0]).unwrap();
    let beside = agi::provide(office()).unwrap();
    let found = upgrade_with(office(), beside).unwrap();
    println!("{found:?}");
    assert_eq!((&found.from, &found.to), (&active.name, &standby.name));
    let new = office().pod(&found.to).unwrap();
    assert_ne!(
        new.uid, standby.uid,
        "the role moved to a pod of the old image"
    );
    let said = agi::ask(office()).unwrap();
    assert!(said.contains("endpos=4"), "{said}");
    // Restore the original image.
    upgrade_with(office(), agi::nothing()).unwrap();
}
