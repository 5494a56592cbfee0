//! A successor whose address arrives seconds after its promotion.

use super::*;

const RTP: &[u8] = &[0x80, 0, 0, 1];
const OPTIONS: &[u8] = b"OPTIONS sip:100@";

fn ip(address: &str) -> IpAddr {
    address.parse::<SocketAddr>().unwrap().ip()
}

fn waiting_with(legs: Vec<Leg>, addresses: Vec<IpAddr>) -> Tracker {
    let mut successor = Tracker::new(addresses);
    successor.set_local_ips([ip(PBX)].into());
    successor.set_waiting_for_traffic(at(0), true);
    let batch = Batch {
        legs,
        ..Batch::default()
    };
    successor.on_batch(at(0), batch);
    successor.on_role_change(at(10), active(2));
    successor
}

#[test]
fn call_is_recovered_when_the_traffic_arrives_and_481s_are_held_until_then() {
    let mut successor = waiting_with(legs_of_call(), vec![ip(PBX)]);
    assert_eq!(successor.next_step(at(10)), Some(Step::TurnInvites(5060)));
    assert_eq!(successor.next_step(at(10)), Some(Step::DropInvites));
    for second in [5, 10, 15, 20, 25] {
        let now = at(second * 1000 + 10);
        assert_eq!(successor.next_deadline(), Some(now));
        assert_eq!(successor.next_step(now), Some(Step::Hold481));
        assert_eq!(successor.next_step(now), None);
        successor.on_channel_list(now, &BTreeSet::new());
    }
    successor.on_pbx_ended(at(25_500));
    successor.on_pbx_started(at(26_000));
    assert_eq!(steps(&mut successor, at(26_000)), []);
    successor.set_waiting_for_traffic(at(27_000), false);
    let [alice, bob] = dial_strings(&steps(&mut successor, at(27_000)));
    accept_reinvite(&mut successor, ALICE, &alice, "1");
    steps(&mut successor, at(27_001));
    accept_reinvite(&mut successor, BOB, &bob, "2");
    let is_recovered =
        |step: &Step| matches!(step, Step::Lost(loss) if loss.recovered == 1 && loss.is_promotion);
    assert!(steps(&mut successor, at(27_002)).iter().any(is_recovered));
}

#[test]
fn restarted_sidecar_gets_the_waiting_calls_from_a_peer() {
    let (mut successor, mut peer) = (
        waiting_with(legs_of_call(), vec![ip(PBX)]),
        tracker(RoleState::default()),
    );
    successor.on_opened(at(10), 2, Vec::new());
    replicate(&mut successor, &mut peer, at(20));
    let mut restarted = waiting_with(Vec::new(), vec![ip(PBX)]);
    restarted.on_opened(at(30), 2, peer.greeting());
    restarted.set_waiting_for_traffic(at(9000), false);
    let [alice, _] = dial_strings(&steps(&mut restarted, at(9000)));
    assert!(alice.contains("alice"), "{alice}");
}

#[test]
fn byes_wait_too_and_a_demoted_node_sends_none() {
    let mut successor = waiting_with(legs_of_call(), Vec::new());
    assert_eq!(steps(&mut successor, at(20_000)), []);
    successor.on_role_change(at(20_000), RoleState::default());
    successor.set_waiting_for_traffic(at(20_001), false);
    assert_eq!(steps(&mut successor, at(20_002)), []);

    let mut successor = waiting_with(legs_of_call(), Vec::new());
    successor.set_waiting_for_traffic(at(20_000), false);
    assert_eq!(byes(&steps(&mut successor, at(20_001))).len(), 2);
}

#[test]
fn while_calls_wait_only_media_and_their_peers_prove_the_traffic() {
    let stranger = ip("203.0.113.9:5060");
    let busy = waiting_with(legs_of_call(), vec![ip(PBX)]);
    assert!(busy.proves_traffic(stranger, RTP));
    assert!(busy.proves_traffic(ip(ALICE), b"\r\n\r\n"));
    assert!(!busy.proves_traffic(stranger, OPTIONS));
    assert!(!busy.proves_traffic(ip(ALICE), b"SIP/2.0 200 OK"));
    assert!(!busy.proves_traffic(ip(PBX), RTP));
    let idle = waiting_with(Vec::new(), vec![ip(PBX)]);
    assert!(idle.proves_traffic(stranger, OPTIONS));
    assert!(!idle.proves_traffic(ip(PBX), OPTIONS));
}
