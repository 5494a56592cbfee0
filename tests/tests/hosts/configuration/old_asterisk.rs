//! Debian 11's Asterisk 16, with `chan_sip` beside PJSIP (docs/reference/install.md, "Versions of Asterisk").

mod extended {
    use std::net::{SocketAddrV4, UdpSocket};
    use std::time::Duration;

    use pbx_tests::asterisk_chroot::rootfs_of_release_16;
    use pbx_tests::bare_hosts::{
        BareHosts, BareSettings, PBX, VIP, phone_section, vip_settings, wait_for_other,
    };
    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::ctl::pbxctl;
    use pbx_tests::netns::run_in;
    use pbx_tests::phone::Phone;
    use pbx_tests::provider::Provider;

    const TIMEOUT: Duration = Duration::from_secs(40);
    const CHAN_SIP: SocketAddrV4 = SocketAddrV4::new(VIP, 5160);
    const DIALPLAN: &str = "[default]\nexten => 100,1,Dial(PJSIP/100)\nexten => _20X,1,Dial(SIP/${EXTEN})\nexten => 700,1,Queue(sales)\n";

    /// Phone 100 is PJSIP's. 201 and 202 are `chan_sip`'s, and 201 is qualified and in users.conf. The provider is the second client.
    fn start(name: &str) -> (BareHosts, usize) {
        let sip = format!(
            "[general]\nudpbindaddr={CHAN_SIP}\ncontext=default\nregister => office:secret@198.18.65.5\n\
             [phone](!)\ntype=friend\nhost=dynamic\ndirectmedia=no\n[202](phone)\n"
        );
        let files = [
            ("extensions.conf", DIALPLAN),
            ("phones.conf", &phone_section("100", "")),
            ("sip.conf", &sip),
            (
                "users.conf",
                "[201]\nhassip=yes\nhost=dynamic\nqualify=yes\ndirectmedia=no\ncontext=default\n",
            ),
            ("queues.conf", "[sales]\nmember => SIP/202\n"),
        ];
        let mut settings = BareSettings {
            clients: 2,
            files: files.map(|(name, text)| (name.into(), text.into())).into(),
            rootfs: Some(rootfs_of_release_16().unwrap()),
            ..vip_settings(name)
        };
        settings.calls.recover = true;
        let hosts = BareHosts::start_with(settings).unwrap();
        let active = hosts.wait_healthy(TIMEOUT).unwrap();
        (hosts, active)
    }

    fn call(hosts: &BareHosts, target: SocketAddrV4, extension: &str) -> anyhow::Result<Call> {
        let caller = hosts.host(hosts.count() + 1);
        Call::begin_with_audio(&caller.path(), caller.address, target, extension)
    }

    /// The answer to a SUBSCRIBE in a dialog that this Asterisk does not know.
    fn renew_subscription(hosts: &BareHosts) -> anyhow::Result<String> {
        let place = hosts.host(hosts.count());
        let socket = run_in(&place.path(), || UdpSocket::bind((place.address, 0)))??;
        let own = socket.local_addr()?;
        let request = format!(
            "SUBSCRIBE sip:201@{CHAN_SIP} SIP/2.0\r\nVia: SIP/2.0/UDP {own};branch=z9hG4bK-1\r\nFrom: <sip:202@{VIP}>;tag=1\r\nTo: <sip:201@{VIP}>;tag=2\r\n\
             Call-ID: {own}\r\nCSeq: 2 SUBSCRIBE\r\nContact: <sip:202@{own}>\r\nEvent: dialog\r\nContent-Length: 0\r\n\r\n"
        );
        socket.set_read_timeout(Some(Duration::from_secs(5)))?;
        socket.send_to(request.as_bytes(), CHAN_SIP)?;
        let mut answer = [0; 2048];
        let length = socket.recv(&mut answer)?;
        Ok(String::from_utf8_lossy(&answer[..length]).into_owned())
    }

    #[test]
    fn a_call_over_pjsip_is_recovered_and_its_phone_stays_registered() {
        let (hosts, active) = start("old16");
        let asterisk = hosts.report(active).unwrap().asterisk;
        assert!(
            asterisk.version.unwrap().starts_with("16.") && asterisk.missing.is_empty(),
            "{:?}",
            asterisk.missing
        );
        let phone = hosts.phone().unwrap();
        phone.register(PBX, 600).unwrap();
        let mut first = call(&hosts, PBX, "100").unwrap();
        wait_until("the call to be recoverable", TIMEOUT, || {
            Ok(pbxctl(&hosts, active, &["switchover", "--dry-run"])?
                .output
                .contains("go on"))
        })
        .unwrap();
        hosts.kill_asterisk(active).unwrap();
        first.wait_reinvite(TIMEOUT).unwrap();
        hosts.wait_recovered(active, 1).unwrap();
        first.hang_up().unwrap();
        call(&hosts, PBX, "100").unwrap().hang_up().unwrap();
    }

    #[test]
    fn phones_queues_and_trunks_of_chan_sip_follow_the_role() {
        let (hosts, mut active) = start("chanSip");
        let provider = Provider::start(hosts.host(hosts.count() + 1)).unwrap();
        let place = hosts.host(hosts.count());
        let phones = [("201", 5071), ("202", 5072)].map(|(name, port)| {
            Phone::start_at(&place.path(), SocketAddrV4::new(place.address, port), name).unwrap()
        });
        for phone in &phones {
            phone.register(CHAN_SIP, 600).unwrap();
        }
        let talking = call(&hosts, CHAN_SIP, "201").unwrap();
        let forecast = pbxctl(&hosts, active, &["switchover", "--dry-run"]).unwrap();
        forecast.assert(0, &["over chan_sip, whose calls are not recovered"]);
        talking.hang_up().unwrap();

        for _ in 0..2 {
            hosts.wait_healthy(TIMEOUT).unwrap();
            for standby in (0..hosts.count()).filter(|it| *it != active) {
                let ask = |command| hosts.console(standby, command);
                wait_until("the registrations to arrive", TIMEOUT, || {
                    Ok(ask("database show SIP/Registry")?.contains("/202"))
                })
                .unwrap();
                assert!(ask("sip show peers").unwrap().contains("(Unspecified)"));
                assert!(
                    ask("sip show registry")
                        .unwrap()
                        .contains("0 SIP registrations")
                );
            }
            provider.forget_all();
            hosts.kill_asterisk(active).unwrap();
            active = wait_for_other(&hosts, active, TIMEOUT).unwrap();
            wait_until("the trunk to be registered", TIMEOUT, || {
                Ok(provider.knows(VIP.into()))
            })
            .unwrap();
            assert!(
                renew_subscription(&hosts)
                    .unwrap()
                    .starts_with("SIP/2.0 481")
            );
            let queue = || hosts.console(active, "queue show sales");
            wait_until(
                "the queue's member to be free",
                Duration::from_secs(3),
                || Ok(queue()?.contains("Not in use")),
            )
            .unwrap_or_else(|error| panic!("{error}: {:?}", queue()));
            for extension in ["201", "202", "700"] {
                call(&hosts, CHAN_SIP, extension)
                    .unwrap()
                    .hang_up()
                    .unwrap();
            }
        }
        assert_eq!(phones.each_ref().map(Phone::calls), [3, 4]);
    }
}
