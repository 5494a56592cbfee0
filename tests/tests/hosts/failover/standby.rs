//! A standby's Asterisk takes no request, however it arrives, and takes the first one after its promotion.

mod extended {
    use std::io::{Read as _, Write as _};
    use std::net::{SocketAddrV4, TcpStream};
    use std::time::Duration;

    use pbx_tests::bare_hosts::{
        BareHosts, BareSettings, DIALPLAN, PBX, VIP, phone_section, settings, wait_for_other,
    };
    use pbx_tests::cluster::wait_until;
    use pbx_tests::netns::{HOST_LINK, run_in};
    use pbx_tests::troubles::freeze;

    use crate::SHORT_TIMEOUT;

    const TIMEOUT: Duration = Duration::from_mins(1);
    const SILENCE: Duration = Duration::from_millis(700);
    const TCP: &str = "[tcp]\ntype=transport\nprotocol=tcp\nbind=0.0.0.0:5060\n";
    const IAX: SocketAddrV4 = SocketAddrV4::new(VIP, 4569);
    /// A POKE (RFC 5456, 6.7.1).
    const POKE: [u8; 12] = [0x80, 7, 0, 0, 0, 0, 0, 3, 0, 0, 6, 30];

    fn start(name: &str, has_vip: bool) -> (BareHosts, usize, usize) {
        let script = "exten => 300,1,Set(GLOBAL(SEEN)=${SHELL(echo -n \"<$LD_PRELOAD>\")})\n same => n,Answer()\n same => n,Wait(60)\n";
        let files = [
            ("extensions.conf", format!("{DIALPLAN}{script}")),
            (
                "phones.conf",
                phone_section("100", "") + if has_vip { "" } else { TCP },
            ),
            (
                "iax.conf",
                format!(
                    "[general]\nbindaddr={}\n",
                    if has_vip {
                        VIP.to_string()
                    } else {
                        "0.0.0.0".into()
                    }
                ),
            ),
        ];
        let hosts = BareHosts::start_with(BareSettings {
            clients: 2,
            has_vip,
            files: files.map(|(name, text)| (name.into(), text)).into(),
            ..settings(name)
        })
        .unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        (hosts, active, (active + 1) % 3)
    }

    fn request(method: &str, host: impl std::fmt::Display) -> String {
        format!(
            "{method} sip:100@{host} SIP/2.0\r\nVia: SIP/2.0/UDP 192.0.2.1;rport;branch=z9hG4bK{method}\r\nFrom: <sip:100@a>;tag=1\r\n\
             To: <sip:100@a>\r\nCall-ID: {method}\r\nCSeq: 1 {method}\r\nContact: <sip:100@192.0.2.1>\r\nContent-Length: 0\r\n\r\n"
        )
    }

    /// The first datagram that comes back.
    fn ask(hosts: &BareHosts, target: SocketAddrV4, datagram: impl AsRef<[u8]>) -> Option<String> {
        let socket = hosts.host(3).udp_socket(0).unwrap();
        socket.set_read_timeout(Some(SILENCE)).unwrap();
        socket.send_to(datagram.as_ref(), target).unwrap();
        let mut buffer = [0; 2000];
        let length = socket.recv(&mut buffer).ok()?;
        Some(String::from_utf8_lossy(&buffer[..length]).into_owned())
    }

    fn is_answered_by_tcp(hosts: &BareHosts, index: usize) -> bool {
        let target = hosts.sip(index);
        let ask = move || {
            let mut stream = TcpStream::connect(target)?;
            stream.set_read_timeout(Some(SHORT_TIMEOUT))?;
            stream.write_all(request("OPTIONS", target).as_bytes())?;
            stream.read_exact(&mut [0; 8])
        };
        match run_in(&hosts.host(3).path(), ask).unwrap() {
            Ok(()) => true,
            Err(error) => {
                assert_ne!(error.kind(), std::io::ErrorKind::WouldBlock, "no reset");
                false
            }
        }
    }

    fn assert_untouched(hosts: &BareHosts, standby: usize) {
        let calls = hosts.console(standby, "core show calls").unwrap();
        assert!(calls.contains("\n0 calls processed"), "{calls}");
        let contacts = hosts.console(standby, "database show registrar").unwrap();
        assert!(!contacts.contains("contact"), "{contacts}");
    }

    #[test]
    fn standby_refuses_at_its_own_address_and_answers_once_it_is_promoted() {
        let (hosts, active, standby) = start("refuses", false);
        let own = hosts.sip(standby);
        for method in ["INVITE", "REGISTER", "MESSAGE", "SUBSCRIBE", "OPTIONS"] {
            let answer = ask(&hosts, own, request(method, own)).unwrap();
            assert!(answer.starts_with("SIP/2.0 503 "), "{answer}");
            assert_eq!(ask(&hosts, own, request(method, "pbx.example.com")), None);
        }
        let iax_of = |index| SocketAddrV4::new(hosts.host(index).address, IAX.port());
        assert!(ask(&hosts, iax_of(active), POKE).is_some());
        assert_eq!(ask(&hosts, iax_of(standby), POKE), None);
        // PJSIP stops listening after 20 errors in a row, and 50 with newer versions.
        for index in (0..3).filter(|index| *index != active) {
            assert!((0..120).all(|_| !is_answered_by_tcp(&hosts, index)));
        }
        assert_untouched(&hosts, standby);
        assert_eq!(hosts.report(standby).unwrap().problems, []);

        hosts.kill_asterisk(active).unwrap();
        let successor = wait_for_other(&hosts, active, TIMEOUT).unwrap();
        hosts.dial(successor, "300").unwrap();
        assert!(is_answered_by_tcp(&hosts, successor));
        assert!(ask(&hosts, iax_of(successor), POKE).is_some());
        let globals = hosts.console(successor, "dialplan show globals").unwrap();
        assert!(globals.replace(' ', "").contains("SEEN=<>"), "{globals}");

        // The former active is where a provider's old binding leads.
        hosts.wait_healthy(TIMEOUT).unwrap();
        let refused = hosts.dial(active, "100").unwrap_err();
        assert!(refused.to_string().contains("got 503"), "{refused}");
    }

    #[test]
    fn standby_without_its_rules_is_silent_at_the_floating_address() {
        let (hosts, _, standby) = start("flushed", true);
        let (host, phone) = (hosts.host(standby), hosts.host(3));
        // It would load the rules again.
        let _frozen = freeze::stop(&[hosts.sidecar(standby).unwrap()]).unwrap();
        host.nft("flush ruleset").unwrap();
        let mac = host.mac().map(|byte| format!("{byte:02x}")).join(":");
        let misled = format!("neigh replace {VIP} lladdr {mac} dev {HOST_LINK} nud permanent");
        phone.ip(&misled).unwrap();
        let probe = request("OPTIONS", VIP).replacen("To:", "X-Pbx-Ha-Probe: standby\r\nTo:", 1);
        wait_until("the standby to be reached", SHORT_TIMEOUT, || {
            Ok(ask(&hosts, PBX, &probe).is_some())
        })
        .unwrap();
        for method in ["INVITE", "REGISTER"] {
            assert_eq!(ask(&hosts, PBX, request(method, VIP)), None);
        }
        assert_eq!(ask(&hosts, IAX, POKE), None);
        assert_untouched(&hosts, standby);
    }
}
