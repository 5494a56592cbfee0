//! A client of any node's AMI hub builds its picture from events, and that agrees with Asterisk's own lists after each kind of move.

mod extended {
    use std::collections::BTreeMap;
    use std::net::SocketAddrV4;
    use std::sync::{Arc, Mutex};
    use std::time::Duration;

    use pbx_crds::calls::CallsSpec;
    use pbx_testkit::ami_client::{AmiEndpoint, Client};
    use pbx_tests::bare_hosts::wait_for_other;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::netns::run_in;

    use super::super::fixture::{RecoveringPbx, TIMEOUT};

    const FILES: [(&str, &str); 2] = [
        (
            "extensions.conf",
            "[default]\nexten => 100,hint,PJSIP/100\nexten => 100,1,Dial(PJSIP/100)\nexten => _X,hint,Local/${EXTEN}@default\n\
             exten => 7,1,Ringing()\n same => n,Wait(90)\nexten => 8,1,Answer()\n same => n,Queue(desk,r)\n",
        ),
        ("queues.conf", "[desk]\nringinuse=no\nmember => PJSIP/100\n"),
    ];

    /// What is busy, with its state.
    #[derive(Debug, Default, PartialEq, Eq)]
    struct Picture(BTreeMap<String, String>);

    impl Picture {
        /// Takes an event, or an entry of a list.
        fn on(&mut self, message: &str) {
            let get = |name: &str| {
                let mut lines = message.lines();
                let value = lines.find_map(|it| it.strip_prefix(name)?.strip_prefix(": "));
                value.unwrap_or_default()
            };
            let (kind, name, state) = match get("Event") {
                "Newchannel" | "Newstate" | "CoreShowChannel" => {
                    ("channel", get("Uniqueid"), get("ChannelStateDesc"))
                }
                "Hangup" => ("channel", get("Uniqueid"), ""),
                "QueueCallerJoin" | "QueueEntry" => ("caller", get("Uniqueid"), "waits"),
                "QueueCallerLeave" => ("caller", get("Uniqueid"), ""),
                "DeviceStateChange" => ("device", get("Device"), get("State")),
                "ExtensionStatus" => ("hint", get("Exten"), get("StatusText")),
                "QueueMemberStatus" => ("member", get("Interface"), get("Status")),
                "QueueMember" => ("member", get("Location"), get("Status")),
                "OriginateResponse" => ("dial", get("ActionID"), ""),
                _ => return,
            };
            let key = format!("{kind} {name}");
            if ["", "NOT_INUSE", "UNKNOWN"].contains(&state) {
                self.0.remove(&key);
            } else {
                self.0.insert(key, state.into());
            }
        }

        fn listed(client: &mut Client) -> Self {
            let mut picture = Self::default();
            for action in [
                "CoreShowChannels",
                "DeviceStateList",
                "ExtensionStateList",
                "QueueStatus",
            ] {
                let list = client.request(action, &[]).unwrap();
                list.split("\r\n\r\n").for_each(|it| picture.on(it));
            }
            picture
        }
    }

    fn log_in(office: &RecoveringPbx, node: usize, events: &str) -> Client {
        let endpoint = AmiEndpoint {
            address: SocketAddrV4::new(office.hosts.host(node).address, 5038),
            user: "desk",
        };
        let desk = office.hosts.host(office.hosts.count() + 2).path();
        run_in(&desk, || Client::connect_with(endpoint, events))
            .unwrap()
            .unwrap()
    }

    /// It has placed a call that goes on ringing.
    fn panel(office: &RecoveringPbx, node: usize) -> Arc<Mutex<Picture>> {
        let mut client = log_in(office, node, "on");
        let hint = [("Exten", "7"), ("Context", "default")];
        client.request("ExtensionState", &hint).unwrap();
        let mut picture = Picture::listed(&mut client);
        picture.0.insert("dial click".into(), "open".into());
        let originate = "Action: Originate\r\nActionID: click\r\nChannel: Local/7@default/n\r\nApplication: Echo\r\nTimeout: 90000\r\nAsync: true\r\n\r\n";
        client.write(originate.as_bytes()).unwrap();
        client.stream().set_read_timeout(None).unwrap();
        let picture = Arc::new(Mutex::new(picture));
        let own = Arc::downgrade(&picture);
        std::thread::spawn(move || {
            while let Some((message, picture)) = client.message().ok().zip(own.upgrade()) {
                picture.lock().unwrap().on(&message);
            }
        });
        picture
    }

    #[test]
    fn a_panels_picture_is_true_after_a_kill_a_move_a_drain_and_a_loss_of_power() {
        let office =
            RecoveringPbx::start_with("panel", CallsSpec::default(), &FILES, "transport=own");
        for trouble in ["kill", "any Move", "any Immediate", "power", "any Drain"] {
            let active = office.active();
            let node = (active + 1) % office.hosts.count();
            let picture = panel(&office, node);
            let mut calls = ["100", "8"].map(|it| office.call(it));
            office.wait_printed("queue show desk", &["has 1 calls"]);
            office.wait_replicated();
            match trouble {
                "kill" => office.hosts.kill_asterisk(active),
                "power" => office.hosts.crash(active),
                strategy => office.hosts.request_switchover(active, strategy),
            }
            .unwrap();
            std::thread::scope(|scope| {
                for call in &mut calls {
                    scope.spawn(|| call.accept_reinvites(Duration::from_secs(7)));
                }
            });
            let successor = wait_for_other(&office.hosts, active, TIMEOUT).unwrap();
            let mut client = log_in(&office, successor, "off");
            let waited = wait_until("the pictures to agree", TIMEOUT / 4, || {
                Ok(Picture::listed(&mut client) == *picture.lock().unwrap())
            });
            let listed = Picture::listed(&mut client);
            assert!(waited.is_ok(), "after {trouble}:\n{picture:?}\n{listed:?}");
            match trouble {
                "any Drain" => break,
                "power" => office.hosts.boot(active).unwrap(),
                _ => (),
            }
            office.console("channel request hangup all");
            office.hosts.wait_healthy(2 * TIMEOUT).unwrap();
        }
    }

    #[test]
    fn a_standbys_hub_rests_until_a_client_or_an_action_comes() {
        let office = RecoveringPbx::start("rest", CallsSpec::default(), &FILES);
        let active = office.active();
        let sessions = || {
            office
                .console("manager show connected")
                .matches("pbx-ha")
                .count()
        };
        let standbys = [1, 2].map(|it| (active + it) % office.hosts.count());
        let clients = standbys.map(|it| log_in(&office, it, "off"));
        let before = sessions();
        drop(clients);
        wait_until("two sessions less", TIMEOUT / 2, || {
            Ok(sessions() + 2 <= before)
        })
        .unwrap();
        let mut reader = log_in(&office, standbys[0], "on");
        let spool = office.hosts.folder(standbys[1]).join("spool");
        let action = "Action: UserEvent\nUserEvent: Awake\nActionID: click\n";
        std::fs::write(spool.with_file_name("a.action"), action).unwrap();
        std::fs::rename(spool.with_file_name("a.action"), spool.join("a.action")).unwrap();
        reader
            .wait_event(&["UserEvent: Awake", "ActionID: click\r"])
            .unwrap();
    }
}
