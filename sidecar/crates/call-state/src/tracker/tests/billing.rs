//! Each call of a dead PBX gets one record, and a call that has ended gets none.

use super::*;

#[test]
fn records_and_counts_outlive_a_boot_that_ends_during_the_recovery() {
    let mut legs = legs_of_call();
    for leg in &mut legs {
        leg.answered_at = 100;
    }
    let (mut successor, mut all) = promoted_with(legs);
    successor.on_pbx_started(at(2000));
    for second in 2..30 {
        all.extend(steps(&mut successor, at(second * 1000)));
    }
    all.retain(|step| matches!(step, Step::Lost(_) | Step::WriteCdrs(_)));
    assert!(
        matches!(&all[..], [Step::Lost(loss), Step::WriteCdrs(cdrs)] if loss.is_promotion && cdrs.len() == 1),
        "{all:?}"
    );
}
