//! Switchovers that the resource's annotation requests.

use pbx_crds::Cause;
use pbx_crds::switchover::{SwitchoverState, SwitchoverStrategy};
use pbx_tests::care::kubernetes::{ask, wait_state};
use pbx_tests::scenario::moves::{Steps, observe};

use crate::support::office;

#[test]
fn the_annotation_moves_the_role_and_the_status_tells_how() {
    for strategy in [SwitchoverStrategy::Immediate, SwitchoverStrategy::Drain] {
        let asked = std::cell::RefCell::new(String::new());
        let cause = |office: &pbx_tests::office::Office| {
            let (text, at) = ask(office, &format!("any {strategy:?}"))?;
            *asked.borrow_mut() = text;
            Ok(at)
        };
        let nothing = |_: &pbx_tests::office::Office| Ok(());
        let steps = Steps {
            cause: &cause,
            repair: &nothing,
        };
        let before = office().watcher.view().status;
        let found = observe(office(), &steps).unwrap();
        println!("{strategy:?}: {found:?}");
        let told = wait_state(office(), &asked.borrow(), SwitchoverState::Done).unwrap();
        assert_eq!(told.strategy, strategy);
        let after = office().watcher.view().status;
        assert_eq!(after.last_cause, Some(Cause::Switchover));
        assert_eq!(after.counts.switchovers, before.counts.switchovers + 1);
        assert_eq!(after.counts.failovers, before.counts.failovers);
    }
}
