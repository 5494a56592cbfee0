//! Calls in progress during a switchover with the strategy Move, on hosts without Kubernetes.

use std::collections::BTreeSet;
use std::time::{Duration, UNIX_EPOCH};

use pbx_crds::Cause;
use pbx_crds::calls::CallsSpec;
use pbx_crds::cluster::FailoverSpec;
use pbx_crds::switchover::{SwitchoverSpec, SwitchoverState, SwitchoverStrategy};
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, VIP, wait_for_other};
use pbx_tests::cluster::wait_until;
use pbx_tests::failover::reach_all;
use pbx_tests::netns::Host;
use pbx_tests::office::conversations::{
    Conversation, Conversations, DIALPLAN, endpoints, fail_over,
};
use pbx_tests::probe::{VipProbe, VipProbeSettings};

use crate::SHORT_TIMEOUT;

const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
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
        calls: CallsSpec {
            recover: true,
            ..CallsSpec::default()
        },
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

/// Probes the floating address from one client, and from another one that reaches all hosts.
fn start_vip_probe(hosts: &BareHosts) -> VipProbe {
    let (client, observer) = (hosts.host(5), hosts.host(6));
    reach_all(observer, VIP).unwrap();
    let nodes: Vec<&Host> = (0..hosts.count()).map(|index| hosts.host(index)).collect();
    VipProbe::start(VipProbeSettings {
        target: PBX,
        client: client.path(),
        observer: observer.path(),
        nodes: nodes.iter().map(|node| node.path()).collect(),
        hardware: nodes.iter().map(|node| node.mac()).collect(),
        interval: pbx_tests::probe::INTERVAL,
        limit: WAIT_TIMEOUT,
    })
    .unwrap()
}

/// Waits until every host tracks the given number of calls.
fn wait_tracked_calls(hosts: &BareHosts, calls: usize) {
    let calls = format!("pbxha_calls {calls}");
    hosts.wait_metrics(&[&calls], WAIT_TIMEOUT).unwrap();
}

/// The role leaves the active by `end`, and all calls go on.
fn move_role_with_calls<'a>(
    hosts: &BareHosts,
    talks: Vec<Conversation<'a>>,
    cause: Cause,
    end: impl FnOnce(usize),
) -> Vec<Conversation<'a>> {
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    wait_tracked_calls(hosts, talks.len());
    let count = talks.len() as u32;
    let moved = fail_over(talks, || {
        end(active);
        Ok(())
    })
    .unwrap();
    println!("{cause}: nothing was heard for {:?}", moved.audio_gaps);
    assert_eq!(moved.conversations.len(), count as usize, "{cause}");
    let successor = wait_for_other(hosts, active, SHORT_TIMEOUT).unwrap();
    wait_until("the calls to be counted", WAIT_TIMEOUT, || {
        let history = hosts.report(successor)?.ledger.history();
        let counts = (history[0].calls_before, history[0].calls_recovered);
        Ok(history[0].cause == cause && counts == (Some(count), Some(count)))
    })
    .unwrap();
    moved.conversations
}

#[test]
fn calls_survive_switchover_drill_and_graceful_stop() {
    let hosts = start("plAll", SwitchoverStrategy::Move);
    hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let phones = Conversations::start(CALLS, hosts.host(3), hosts.host(4)).unwrap();
    let mut talks = phones.begin().unwrap();

    talks = move_role_with_calls(&hosts, talks, Cause::Switchover, |active| {
        hosts.request_switchover(active, "any").unwrap();
        wait_until("the switchover to be reported", SHORT_TIMEOUT, || {
            let switchover = hosts.report(active)?.switchover;
            Ok(switchover.is_some_and(|switchover| {
                switchover.state == SwitchoverState::Done
                    && switchover.message.contains("takes over all calls: 6")
            }))
        })
        .unwrap();
    });
    talks = move_role_with_calls(&hosts, talks, Cause::Drill, |active| {
        hosts.request_switchover(active, "drill").unwrap();
    });
    talks = move_role_with_calls(&hosts, talks, Cause::PodDeleted, |active| {
        hosts.stop_guard(active).unwrap();
    });

    for (index, talk) in talks.into_iter().enumerate() {
        talk.end(index % 2 == 0).unwrap();
    }
    wait_tracked_calls(&hosts, 0);
}

/// Without calls: a thousand probes a second would delay the phones.
#[test]
fn two_nodes_never_answer_during_switchover() {
    let hosts = start("plTwo", SwitchoverStrategy::Move);
    let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
    let probe = start_vip_probe(&hosts);
    hosts.request_switchover(active, "any").unwrap();
    wait_for_other(&hosts, active, WAIT_TIMEOUT).unwrap();
    wait_until("the heir to answer", WAIT_TIMEOUT, || {
        Ok(probe.last().is_some_and(|(by, _)| by != active))
    })
    .unwrap();
    assert_eq!(probe.finish().unwrap().interleaved_answers(), 0);
}

mod timing {
    use super::*;

    /// Asterisk names a channel by the second and a counter, so both Asterisks generate the same names here.
    #[test]
    fn calls_started_just_before_switchover_survive_with_unique_channel_ids() {
        let hosts = start("plYoung", SwitchoverStrategy::Move);
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let phones = Conversations::start(CALLS, hosts.host(3), hosts.host(4)).unwrap();
        let passed = UNIX_EPOCH.elapsed().unwrap().subsec_millis();
        std::thread::sleep(Duration::from_millis((1000 - passed).into()));
        let talks = move_role_with_calls(
            &hosts,
            phones.begin().unwrap(),
            Cause::Switchover,
            |active| {
                hosts.request_switchover(active, "any").unwrap();
            },
        );
        let channels = hosts
            .console(hosts.actives()[0], "core show channels concise")
            .unwrap();
        let ids: BTreeSet<_> = channels.lines().map(|row| row.rsplit('!').next()).collect();
        assert_eq!(ids.len(), 2 * talks.len(), "{channels}");
    }
}
