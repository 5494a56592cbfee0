//! People who talk while their Asterisk is replaced on purpose: on hosts without Kubernetes, with the strategy Move.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use pbx_crds::Cause;
use pbx_crds::calls::CallsSpec;
use pbx_crds::cluster::FailoverSpec;
use pbx_crds::switchover::{SwitchoverSpec, SwitchoverState, SwitchoverStrategy};
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, VIP};
use pbx_tests::care::wait_for_other;
use pbx_tests::cluster::wait_until;
use pbx_tests::conversations::{Conversations, DIALPLAN, Talk, endpoints, move_on};
use pbx_tests::failover::probe::{AskSettings, Asking};
use pbx_tests::failover::reach_all;
use pbx_tests::netns::Host;

use crate::SOON;

const PATIENCE: Duration = Duration::from_secs(40);
const CALLS: u16 = 6;

fn start(name: &str, strategy: SwitchoverStrategy) -> BareHosts {
    let switchover = SwitchoverSpec {
        strategy,
        ..SwitchoverSpec::default()
    };
    BareHosts::start_with(BareSettings {
        failover: FailoverSpec {
            switchover,
            ..FailoverSpec::default()
        },
        calls: CallsSpec { recover: true },
        clients: 4,
        has_vip: true,
        files: vec![
            ("extensions.conf".into(), format!("[default]\n{DIALPLAN}")),
            ("phones.conf".into(), endpoints(CALLS)),
        ],
        ..BareSettings::plain(name, 3)
    })
    .unwrap()
}

/// Asks the floating address from one client, and from another one that reaches all hosts.
fn ask(hosts: &BareHosts) -> Asking {
    let (client, observer) = (hosts.host(5), hosts.host(6));
    reach_all(observer, VIP).unwrap();
    let nodes: Vec<&Host> = (0..hosts.count()).map(|index| hosts.host(index)).collect();
    Asking::start(AskSettings {
        target: PBX,
        client: client.path(),
        observer: observer.path(),
        nodes: nodes.iter().map(|node| node.path()).collect(),
        hardware: nodes.iter().map(|node| node.hardware()).collect(),
        limit: PATIENCE,
    })
    .unwrap()
}

/// Waits until every host tracks the given number of calls.
fn wait_known(hosts: &BareHosts, calls: usize) {
    let calls = format!("pbxha_calls {calls}");
    hosts.wait_metrics(&[&calls], PATIENCE).unwrap();
}

/// The role leaves the active by `end`, and all calls go on.
fn move_all<'a>(
    hosts: &BareHosts,
    talks: Vec<Talk<'a>>,
    cause: Cause,
    end: impl FnOnce(usize),
) -> Vec<Talk<'a>> {
    let active = hosts.wait_whole(PATIENCE).unwrap();
    wait_known(hosts, talks.len());
    let count = talks.len() as u32;
    let moved = move_on(talks, || {
        end(active);
        Ok(())
    })
    .unwrap();
    println!("{cause}: nothing was heard for {:?}", moved.pauses);
    assert_eq!(moved.talks.len(), count as usize, "{cause}");
    let heir = wait_for_other(hosts, active, SOON).unwrap();
    wait_until("the calls to be counted", PATIENCE, || {
        let history = hosts.report(heir)?.ledger.history();
        let counts = (history[0].calls_before, history[0].calls_recovered);
        Ok(history[0].cause == cause && counts == (Some(count), Some(count)))
    })
    .unwrap();
    moved.talks
}

#[test]
fn each_planned_move_takes_the_calls_along() {
    let hosts = start("plAll", SwitchoverStrategy::Move);
    hosts.wait_whole(PATIENCE).unwrap();
    let people = Conversations::start(CALLS, hosts.host(3), hosts.host(4)).unwrap();
    let mut talks = people.begin().unwrap();

    talks = move_all(&hosts, talks, Cause::Switchover, |active| {
        hosts.ask_for(active, "any").unwrap();
        wait_until("the move to be told", SOON, || {
            let told = hosts.report(active)?.switchover;
            Ok(told.is_some_and(|told| {
                told.state == SwitchoverState::Done
                    && told.message.contains("takes over all calls: 6")
            }))
        })
        .unwrap();
    });
    talks = move_all(&hosts, talks, Cause::Drill, |active| {
        hosts.ask_for(active, "drill").unwrap();
    });
    talks = move_all(&hosts, talks, Cause::PodDeleted, |active| {
        hosts.stop_guard(active).unwrap();
    });

    for (index, talk) in talks.into_iter().enumerate() {
        talk.end(index % 2 == 0).unwrap();
    }
    wait_known(&hosts, 0);
}

/// Without calls: a thousand probes a second would delay the phones.
#[test]
fn two_never_answer_while_the_role_moves() {
    let hosts = start("plTwo", SwitchoverStrategy::Move);
    let active = hosts.wait_whole(PATIENCE).unwrap();
    let asking = ask(&hosts);
    hosts.ask_for(active, "any").unwrap();
    wait_for_other(&hosts, active, PATIENCE).unwrap();
    wait_until("the heir to answer", PATIENCE, || {
        Ok(asking.last().is_some_and(|(by, _)| by != active))
    })
    .unwrap();
    assert_eq!(asking.finish().unwrap().by_two(), 0);
}

mod timing {
    use super::*;

    /// Asterisk names a channel by the second and a counter, so both Asterisks come to the same names here.
    #[test]
    fn calls_that_began_in_the_second_of_the_move_go_on() {
        let hosts = start("plYoung", SwitchoverStrategy::Move);
        hosts.wait_whole(PATIENCE).unwrap();
        let people = Conversations::start(CALLS, hosts.host(3), hosts.host(4)).unwrap();
        let passed = UNIX_EPOCH.elapsed().unwrap().subsec_millis();
        std::thread::sleep(Duration::from_millis((1000 - passed).into()));
        let talks = move_all(
            &hosts,
            people.begin().unwrap(),
            Cause::Switchover,
            |active| {
                hosts.ask_for(active, "any").unwrap();
            },
        );
        let channels = hosts
            .console(hosts.actives()[0], "core show channels concise")
            .unwrap();
        let ids: BTreeSet<_> = channels.lines().map(|row| row.rsplit('!').next()).collect();
        assert_eq!(ids.len(), 2 * talks.len(), "{channels}");
    }
}
