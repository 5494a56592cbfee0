//! An active that loses its majority while no other node can take over keeps its Asterisk, and every call. No call is recovered here.

use std::net::SocketAddrV4;
use std::thread::sleep;
use std::time::Duration;

use pbx_crds::cluster::FailoverSpec;
use pbx_crds::suspension::{SuspensionOutcome, SuspensionRecord};
use pbx_crds::{Cause, ShortDuration};
use pbx_tests::ami::client::Client;
use pbx_tests::ami::{AmiEndpoint, HUB};
use pbx_tests::bare_hosts::{BareHosts, BareSettings};
use pbx_tests::cluster::{Process, wait_until};
use pbx_tests::ctl::pbxctl;
use pbx_tests::netns::run_in;
use pbx_tests::office::conversations::{Conversation, Conversations, DIALPLAN, endpoints};
use rustix::process::Signal;

pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(40);
pub(super) const HOSTS: usize = 3;

pub(super) fn settings(name: &str) -> BareSettings {
    BareSettings {
        clients: 2,
        has_vip: true,
        files: vec![
            ("extensions.conf".into(), format!("[default]\n{DIALPLAN}")),
            ("phones.conf".into(), endpoints(2)),
        ],
        ..BareSettings::plain(name, HOSTS as u8)
    }
}

pub(super) fn phones(hosts: &BareHosts) -> Conversations {
    Conversations::start(2, hosts.host(HOSTS), hosts.host(HOSTS + 1)).unwrap()
}

/// The switch reboots: every server loses its carrier.
pub(super) fn cut_all(hosts: &BareHosts, asterisk: &Process) {
    (0..HOSTS).for_each(|index| hosts.host(index).cut().unwrap());
    wait_until("a suspension", WAIT_TIMEOUT, || Ok(asterisk.is_suspended())).unwrap();
}

/// The active's port comes back last.
pub(super) fn heal_all(hosts: &BareHosts, active: usize) {
    (1..=HOSTS).for_each(|after| hosts.host((active + after) % HOSTS).heal().unwrap());
}

/// The newest suspension, once there are so many.
pub(super) fn wait_suspension(hosts: &BareHosts, index: usize, count: usize) -> SuspensionRecord {
    let suspensions = || Ok(hosts.report(index)?.ledger.suspensions);
    wait_until("the suspension's end", WAIT_TIMEOUT, || {
        suspensions().map(|all| all.len() >= count)
    })
    .unwrap();
    suspensions().unwrap().remove(0)
}

pub(super) fn assert_went_on(
    hosts: &BareHosts,
    active: usize,
    asterisk: &Process,
    talks: &[Conversation<'_>],
) {
    assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
    assert_eq!(hosts.asterisk(active).unwrap().pid, asterisk.pid);
    assert!(talks.iter().all(Conversation::has_two_way_audio));
    let ledger = hosts.report(active).unwrap().ledger;
    assert_eq!(ledger.entries.len(), 1, "only the start: {ledger:?}");
}

/// A client of this host's AMI hub, which gets the events of calls.
fn hub_client(hosts: &BareHosts, index: usize) -> Client {
    let address = SocketAddrV4::new(hosts.host(index).address, 5038);
    let connect = || Client::connect_with(AmiEndpoint { address, ..HUB }, "system,call");
    run_in(&hosts.host(index).path(), connect).unwrap().unwrap()
}

/// No event has told of a lost Asterisk or of a call's end, up to the answer of Asterisk itself.
fn assert_hub_lost_nothing(client: &mut Client) {
    assert_hub_sent_none_of(client, &["Status: Lost", "Event: Hangup"]);
}

fn assert_hub_sent_none_of(client: &mut Client, texts: &[&str]) {
    client.write(b"Action: CoreStatus\r\n\r\n").unwrap();
    loop {
        let message = client.message().unwrap();
        assert!(!texts.iter().any(|it| message.contains(it)), "{message}");
        if message.starts_with("Response: ") {
            return assert!(message.contains("CoreCurrentCalls: 4"), "{message}");
        }
    }
}

/// Each thread of Asterisk must get a CPU within 50 ms, or it is killed instead of suspended.
mod timing {
    use super::*;

    #[test]
    fn calls_go_on_after_the_switch_was_away_and_after_all_sidecars_stood_still() {
        let hosts = BareHosts::start_with(settings("susp")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (asterisk, phones) = (hosts.asterisk(active).unwrap(), phones(&hosts));
        let talks = phones.begin().unwrap();
        let mut client = hub_client(&hosts, active);

        cut_all(&hosts, &asterisk);
        asterisk.signal(Signal::CONT).unwrap();
        sleep(Duration::from_secs(2));
        assert!(asterisk.is_suspended());
        let status = pbxctl(&hosts, active, &["status"]).unwrap();
        assert_ne!(status.code, 0);
        status.assert(status.code, &["Suspended", "no majority"]);
        heal_all(&hosts, active);
        let record = wait_suspension(&hosts, active, 1);
        assert_eq!(
            (record.cause, record.outcome),
            (Cause::QuorumLost, SuspensionOutcome::Resumed)
        );
        assert!(record.duration_ms >= 2000, "{record:?}");
        assert_went_on(&hosts, active, &asterisk, &talks);

        let sidecars: Vec<_> = (0..HOSTS)
            .map(|index| hosts.sidecar(index).unwrap())
            .collect();
        let signal_all = |signal| sidecars.iter().for_each(|it| it.signal(signal).unwrap());
        signal_all(Signal::STOP);
        sleep(Duration::from_secs(2));
        let was_suspended = asterisk.is_suspended();
        signal_all(Signal::CONT);
        assert!(was_suspended, "the leash needs no sidecar");
        let record = wait_suspension(&hosts, active, 2);
        assert_eq!(
            (record.cause, record.outcome),
            (Cause::GuardExpired, SuspensionOutcome::Resumed)
        );
        assert!(record.duration_ms >= 1000, "{record:?}");
        assert_went_on(&hosts, active, &asterisk, &talks);

        assert_hub_lost_nothing(&mut client);
        let resumed = "pbxha_suspensions_total{reason=\"Resumed\"} 2";
        assert!(hosts.metrics(active).unwrap().contains(resumed));
        let why = pbxctl(&hosts, (active + 1) % HOSTS, &["why"]).unwrap();
        why.assert(
            0,
            &[
                "has not failed over",
                "was suspended for",
                "went on with its calls",
            ],
        );
        for (index, talk) in talks.into_iter().enumerate() {
            talk.end(index % 2 == 0).unwrap();
        }
    }
}

mod extended {
    use pbx_tests::images::Release;
    use pbx_tests::netns::ip;
    use pbx_tests::provider::Provider;

    use super::*;

    const TRUNK: &str = "[itsp]\ntype=registration\nserver_uri=sip:198.18.65.4\nclient_uri=sip:office@198.18.65.4\noutbound_auth=itsp\n\
                         [itsp]\ntype=auth\nusername=office\npassword=secret\n";

    /// The heartbeats go on over a second network, so the active knows whether a standby still has its link.
    #[test]
    fn lost_carrier_moves_the_role_only_if_a_standby_has_kept_its_own() {
        let hosts = BareHosts::start_with(BareSettings {
            has_second_link: true,
            ..settings("suspLink")
        })
        .unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (asterisk, phones) = (hosts.asterisk(active).unwrap(), phones(&hosts));
        let talks = phones.begin().unwrap();
        // In one process, since a switch takes all carriers at once: on a busy machine three are 100 ms apart.
        let cut = |index| format!("link set {} down\n", hosts.host(index).outer_link);
        let batch = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&batch, (0..HOSTS).map(cut).collect::<Vec<_>>().concat()).unwrap();
        ip(&["-batch", batch.path().to_str().unwrap()]).unwrap();
        sleep(Duration::from_secs(3));
        for after in 1..=HOSTS {
            hosts.host((active + after) % HOSTS).heal().unwrap();
            sleep(Duration::from_millis(500));
        }
        assert_went_on(&hosts, active, &asterisk, &talks);

        hosts.host(active).cut().unwrap();
        wait_until("another active", WAIT_TIMEOUT, || {
            Ok(hosts.actives().iter().any(|index| *index != active))
        })
        .unwrap();
    }

    /// Longer than every timeout of the sensors, the hub and the tracking of calls.
    #[test]
    fn long_suspension_ends_no_call_and_no_session_and_trunks_register_again() {
        let mut settings = settings("suspLong");
        settings.calls.recover = true;
        settings.files[1].1 += TRUNK;
        let hosts = BareHosts::start_with(settings).unwrap();
        let provider = Provider::start(hosts.host(HOSTS)).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (asterisk, phones) = (hosts.asterisk(active).unwrap(), phones(&hosts));
        let talks = phones.begin().unwrap();
        let is_registered = || {
            Ok(hosts
                .console(active, "pjsip show registrations")?
                .contains(" Registered"))
        };
        wait_until("the trunk", WAIT_TIMEOUT, is_registered).unwrap();
        let mut client = hub_client(&hosts, active);
        let mut at_standby = hub_client(&hosts, (active + 1) % HOSTS);

        cut_all(&hosts, &asterisk);
        sleep(Duration::from_secs(45));
        provider.forget_all();
        heal_all(&hosts, active);
        assert_eq!(
            wait_suspension(&hosts, active, 1).outcome,
            SuspensionOutcome::Resumed
        );
        assert_went_on(&hosts, active, &asterisk, &talks);
        assert_hub_lost_nothing(&mut client);
        assert_hub_sent_none_of(&mut at_standby, &["Event: Hangup", "Event: Newchannel"]);
        wait_until("the trunk to register again", WAIT_TIMEOUT, || {
            Ok(provider.has_binding())
        })
        .unwrap();
        // The standbys still know the calls.
        hosts.wait_calls_replicated(WAIT_TIMEOUT).unwrap();
        let moved =
            pbx_tests::office::conversations::fail_over(talks, || hosts.kill_asterisk(active));
        assert_eq!(moved.unwrap().conversations.len(), 2);
    }

    #[test]
    fn trunk_is_registered_again_when_the_uplink_returns_after_the_servers() {
        let mut settings = settings("suspLate");
        settings.files[1].1 += TRUNK;
        let hosts = BareHosts::start_with(settings).unwrap();
        let provider = Provider::start(hosts.host(HOSTS)).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let wait_binding = |what| {
            wait_until(what, WAIT_TIMEOUT, || Ok(provider.has_binding())).unwrap();
        };
        wait_binding("the trunk");

        hosts.host(HOSTS).silence().unwrap();
        cut_all(&hosts, &hosts.asterisk(active).unwrap());
        sleep(Duration::from_secs(4));
        heal_all(&hosts, active);
        wait_suspension(&hosts, active, 1);
        sleep(Duration::from_secs(5));
        provider.forget_all();
        hosts.host(HOSTS).unsilence().unwrap();
        wait_binding("the trunk to register again");
    }

    /// The standbys' bids raise the epoch in the first outage, and not in the second.
    #[test]
    fn calls_go_on_and_stay_tracked_when_the_sidecar_of_a_suspended_asterisk_restarts() {
        let hosts = BareHosts::start_with(settings("suspNew")).unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let (asterisk, phones) = (hosts.asterisk(active).unwrap(), phones(&hosts));
        let talks = phones.begin().unwrap();
        hosts.wait_calls_replicated(WAIT_TIMEOUT).unwrap();
        let tracked = || hosts.metric(active, "pbxha_call_legs");
        let calls = tracked().unwrap();
        assert!(calls > 0.0);
        let restart_sidecar = || {
            let killed = hosts.sidecar(active).unwrap();
            killed.signal(Signal::KILL).unwrap();
            wait_until("a new sidecar", WAIT_TIMEOUT, || {
                let is_new = hosts.sidecar(active).is_ok_and(|it| it.pid != killed.pid);
                Ok(is_new && hosts.metrics(active).is_ok())
            })
            .unwrap();
            sleep(Duration::from_secs(2));
            asterisk.is_suspended()
        };
        let assert_resumed = |count, cause| {
            let record = wait_suspension(&hosts, active, count);
            assert_eq!(
                (record.cause, record.outcome),
                (cause, SuspensionOutcome::Resumed)
            );
            assert_went_on(&hosts, active, &asterisk, &talks);
            hosts.wait_calls_replicated(WAIT_TIMEOUT).unwrap();
            assert!((tracked().unwrap() - calls).abs() < 0.5);
        };

        cut_all(&hosts, &asterisk);
        assert!(restart_sidecar());
        heal_all(&hosts, active);
        assert_resumed(1, Cause::QuorumLost);

        let sidecars = (0..HOSTS).map(|index| hosts.sidecar(index).unwrap());
        let mut sidecars: Vec<_> = sidecars.collect();
        for sidecar in &sidecars {
            sidecar.signal(Signal::STOP).unwrap();
        }
        sleep(Duration::from_secs(2));
        let was_suspended = restart_sidecar();
        sidecars.remove(active);
        for sidecar in &sidecars {
            sidecar.signal(Signal::CONT).unwrap();
        }
        assert!(was_suspended);
        assert_resumed(2, Cause::GuardExpired);
        for talk in talks {
            talk.end(true).unwrap();
        }
    }

    #[test]
    fn suspended_asterisk_is_killed_at_the_limit_and_when_its_voters_have_rebooted() {
        let failover = FailoverSpec {
            suspend_limit: Some(ShortDuration::from_millis(6000)),
            ..FailoverSpec::default()
        };
        let hosts = BareHosts::start_with(BareSettings {
            failover,
            ..settings("suspKill")
        })
        .unwrap();
        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        cut_all(&hosts, &hosts.asterisk(active).unwrap());
        assert_eq!(
            wait_suspension(&hosts, active, 1).outcome,
            SuspensionOutcome::Limit
        );
        heal_all(&hosts, active);

        let active = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let asterisk = hosts.asterisk(active).unwrap();
        let before = hosts.report(active).unwrap().ledger.suspensions.len();
        let others = [1, 2].map(|after| (active + after) % HOSTS);
        for index in others {
            hosts.crash(index).unwrap();
        }
        wait_until("a suspension", WAIT_TIMEOUT, || Ok(asterisk.is_suspended())).unwrap();
        for index in others {
            hosts.boot(index).unwrap();
        }
        assert_eq!(
            wait_suspension(&hosts, active, before + 1).outcome,
            SuspensionOutcome::Doubt
        );
        hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        assert!(!asterisk.is_suspended());
    }

    /// The leash has some tens of milliseconds to stop Asterisk, before the kernel kills it.
    mod timing {
        use super::*;

        #[test]
        fn calls_go_on_with_voters_of_release_0_6_and_on_an_active_of_it() {
            let hosts = BareHosts::start_with(BareSettings {
                release: Release::V0_6,
                upgraded: vec![0],
                ..settings("susp06")
            })
            .unwrap();
            hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
            let phones = phones(&hosts);
            for active in [0, 1] {
                let first = hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
                if first != active {
                    let successor = hosts.report(active).unwrap().node;
                    hosts.request_switchover(first, &successor).unwrap();
                }
                wait_until("that host to serve", WAIT_TIMEOUT, || {
                    Ok(hosts.actives() == [active])
                })
                .unwrap();
                hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
                if active == 1 {
                    // Otherwise the other node of 0.6.0 would make the majority.
                    hosts.upgrade(2).unwrap();
                    hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
                }
                let (asterisk, talks) = (hosts.asterisk(active).unwrap(), phones.begin().unwrap());
                cut_all(&hosts, &asterisk);
                sleep(Duration::from_secs(2));
                heal_all(&hosts, active);
                assert_eq!(
                    wait_suspension(&hosts, active, 1).outcome,
                    SuspensionOutcome::Resumed
                );
                assert_eq!(hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
                assert_eq!(hosts.asterisk(active).unwrap().pid, asterisk.pid);
                for talk in talks {
                    assert!(talk.has_two_way_audio());
                    talk.end(true).unwrap();
                }
            }
        }
    }
}
