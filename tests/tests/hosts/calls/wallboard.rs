//! What a client of the AMI hub learns of a queue's call through a failover.

use std::net::SocketAddrV4;

use pbx_crds::calls::CallsSpec;
use pbx_testkit::ami_client::{AmiEndpoint, Client};
use pbx_tests::cluster::wait_until;
use pbx_tests::netns::run_in;

use super::fixture::{RecoveringPbx, TIMEOUT};

fn header<'a>(event: &'a str, name: &str) -> &'a str {
    let mut lines = event.lines();
    lines
        .find_map(|it| it.strip_prefix(name)?.strip_prefix(": "))
        .unwrap()
}

mod extended {
    use super::*;

    #[test]
    fn a_client_can_follow_a_queue_call_to_its_new_channels_and_its_end() {
        let files = [
            (
                "extensions.conf",
                "[default]\nexten => 400,1,Answer()\n same => n,Queue(sales)\n",
            ),
            ("queues.conf", "[sales]\nmember => PJSIP/100\n"),
        ];
        let office = RecoveringPbx::start("board", CallsSpec::default(), &files);
        let active = office.active();
        let users = "- {name: board, secret: s3cret, read: 'call,agent', endQueueCalls: true}";
        std::fs::write(office.hosts.folder(active).join("ami-users.yaml"), users).unwrap();
        let host = office.hosts.host(active);
        let endpoint = AmiEndpoint {
            address: SocketAddrV4::new(host.address, 5038),
            user: "board",
        };
        let log_in = || run_in(&host.path(), || Client::connect_with(endpoint, "on")).unwrap();
        wait_until("the new user", TIMEOUT, || Ok(log_in().is_ok())).unwrap();
        // The order of the events of old and new channels is not fixed, so each has a client.
        let [mut old, mut new] = [(); 2].map(|()| log_in().unwrap());
        let mut call = office.call("400");
        let connect = new.wait_event(&["Event: AgentConnect"]).unwrap();
        office.fail_over(&mut [&mut call], 1);
        let id = format!("Uniqueid: {}\r", header(&connect, "Uniqueid"));
        old.wait_event(&["Event: Hangup\r", &id, "Cause: 41"])
            .unwrap();
        // A hub that connects after both channels were made announces each at its next event, so in either order.
        let created = [(); 2].map(|()| {
            new.wait_event(&["Event: Newchannel", "Channel: PJSIP/"])
                .unwrap()
        });
        let recovered = [(); 2].map(|()| {
            old.wait_event(&["Event: PbxHaRecovered\r\nPrivilege: call"])
                .unwrap()
        });
        for (endpoint, old_id) in [
            ("PJSIP/anonymous-", "Uniqueid"),
            ("PJSIP/100-", "DestUniqueid"),
        ] {
            let [created, recovered] = [&created, &recovered].map(|events| {
                events
                    .iter()
                    .find(|it| header(it, "Channel").starts_with(endpoint))
                    .unwrap_or_else(|| panic!("no {endpoint} in {events:?}"))
            });
            assert_eq!(header(recovered, "Uniqueid"), header(created, "Uniqueid"));
            assert_eq!(header(recovered, "OldUniqueid"), header(&connect, old_id));
        }
        call.hang_up().unwrap();
        new.wait_event(&[
            "Event: AgentComplete",
            &id,
            "Interface: PJSIP/100",
            "Reason: caller",
        ])
        .unwrap();
    }
}
