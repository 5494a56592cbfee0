//! Floating addresses that are added, changed and given back to a plain Asterisk.

mod extended {
    use std::collections::BTreeSet;
    use std::net::{Ipv4Addr, SocketAddrV4, TcpStream};
    use std::time::Duration;

    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::neighbours::who_has;
    use pbx_tests::netns::{HOST_LINK, run_in};
    use pbx_tests::phone::Phone;
    use pbx_tests::systemd_server::{Server, TIMEOUT};

    use super::super::office::{INIT, PLAIN, PackagedServers, VIP};

    const NEW: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(198, 18, 169, 60), 5060);
    const KILL: &str = "kill -KILL $(cat /run/asterisk/asterisk.pid)";
    const PHONES: &str = r"for name in old new; do
        printf '[%s]\ntype=aor\nmax_contacts=1\n[%s]\ntype=endpoint\naors=%s\nallow=ulaw\n' $name $name $name >> pjsip.conf
    done";

    fn start(name: &str) -> PackagedServers {
        let office = PackagedServers::boot(name);
        office.servers[0]
            .run(&format!("{PLAIN}\n{PHONES}"))
            .unwrap();
        office.form_cluster();
        office
    }

    /// The active comes first, so that it cannot learn anything from the standby.
    fn edit_files(office: &PackagedServers, edit: &str) {
        for server in &office.servers[..2] {
            let script = format!(
                "sed -i '{edit}' /etc/pbx-ha/sidecar.yaml && systemctl reload pbx-ha-sidecar"
            );
            server.run(&script).unwrap();
        }
    }

    fn wait_call(office: &PackagedServers, target: SocketAddrV4) -> Call {
        let (client, mut call) = (&office.lan.hosts()[3], None);
        let answered = wait_until(&format!("a call at {target}"), 2 * TIMEOUT, || {
            call = Call::begin_with_audio(&client.path(), client.address, target, "100").ok();
            Ok(call.is_some())
        });
        assert!(answered.is_ok(), "{target}: {}", office.status());
        let call = call.unwrap();
        wait_until("audio", TIMEOUT, || Ok(call.take_audio_gap().is_some())).unwrap();
        call
    }

    /// As the voter's machine sees them.
    fn holders(office: &PackagedServers, of: SocketAddrV4, seconds: u64) -> BTreeSet<[u8; 6]> {
        let asker = &office.lan.hosts()[2];
        who_has(asker, *of.ip(), Duration::from_secs(seconds)).unwrap()
    }

    #[test]
    fn the_former_address_serves_and_fails_over_until_the_new_one_is_free() {
        let office = start("changed");
        let other = &office.lan.hosts()[3];
        let change_other = |verb| {
            let words = format!("address {verb} {} dev {HOST_LINK}", NEW.ip());
            other.ip(&words).unwrap();
        };
        change_other("add");
        let mut call = wait_call(&office, VIP);
        edit_files(&office, r"s/169\.50/169.60/");
        assert_eq!(holders(&office, NEW, 10), [other.mac()].into());
        office.wait_status("198.18.169.60 is new to this cluster");

        office.wait_healthy(0);
        office.servers[0].run(KILL).unwrap();
        call.wait_reinvite(TIMEOUT).unwrap();
        call.hang_up().unwrap();
        office.wait_healthy(1);
        assert_eq!(holders(&office, NEW, 2), [other.mac()].into());

        change_other("del");
        wait_call(&office, NEW).hang_up().unwrap();
        office.wait(2, "pbxctl status");
        assert_eq!(holders(&office, VIP, 2), [].into());
    }

    #[test]
    fn every_address_answers_and_the_oldest_goes_on_sending() {
        let office = start("added");
        let client = &office.lan.hosts()[3];
        let phone = |port, name| {
            let own = SocketAddrV4::new(client.address, port);
            Phone::start_at(&client.path(), own, name).unwrap()
        };
        let (old, new) = (phone(5062, "old"), phone(5064, "new"));
        old.register(VIP, 600).unwrap();
        let entry = format!("{{address: {}/24, interface: {HOST_LINK}}}", NEW.ip());
        edit_files(&office, &format!(r"s|^  vip:|&\n    - {entry}|"));
        wait_call(&office, NEW).hang_up().unwrap();
        wait_call(&office, VIP).hang_up().unwrap();
        office.wait(2, "pbxctl status");

        let is_active = |server: &&Server| server.run("pbxctl is-active").is_ok();
        let active = office.servers.iter().find(is_active).unwrap();
        new.register(NEW, 600).unwrap();
        for (phone, name, address) in [(&old, "old", VIP), (&new, "new", NEW)] {
            run_in(&client.path(), || TcpStream::connect(address))
                .unwrap()
                .unwrap();
            active
                .run(&format!("pbxctl console -- pjsip qualify {name}"))
                .unwrap();
            let mut senders = BTreeSet::new();
            wait_until("OPTIONS", TIMEOUT, || {
                senders = phone.take_options_senders();
                Ok(!senders.is_empty())
            })
            .unwrap();
            assert_eq!(senders, [(*address.ip()).into()].into(), "{name}");
        }

        let mut calls = [VIP, NEW].map(|address| wait_call(&office, address));
        // The sidecar learns what a call does only after its answer.
        office.wait_status("with 2 calls");
        office.wait(2, "pbxctl status --wait");
        std::thread::scope(|scope| {
            for call in &mut calls {
                scope.spawn(|| call.wait_reinvite(TIMEOUT).unwrap());
            }
            active.run(KILL).unwrap();
        });
        for call in calls {
            call.hang_up().unwrap();
        }
    }

    #[test]
    fn the_address_stays_at_the_server_that_leaves_a_cluster_of_three_asterisks() {
        let office = PackagedServers::boot("leaving3");
        let [first, second, third] = &office.servers;
        first.run(PLAIN).unwrap();
        first.run(&INIT.replace("--voter ", "")).unwrap();
        for (server, file) in [(second, "b.join"), (third, "c.join")] {
            server.receive(&first.home(file).unwrap()).unwrap();
            server.run(&format!("pbxctl join --yes {file}")).unwrap();
        }
        office.wait(0, "pbxctl status --wait && pbxctl is-active");
        office.wait_healthy(0);

        second.run("dpkg --remove pbx-ha").unwrap();
        let leave = format!(
            "dpkg --remove pbx-ha && ip address add {ip}/24 dev {HOST_LINK} &&
            sed -i 's/^bind=0.0.0.0/bind={ip}/' /etc/asterisk/transports.conf && systemctl enable --now asterisk",
            ip = VIP.ip()
        );
        first.run(&leave).unwrap();
        let show = format!("neighbour show {}", VIP.ip());
        let entry = office.lan.hosts()[3].ip(&show).unwrap();
        let own = office.lan.hosts()[0].mac().map(|it| format!("{it:02x}"));
        assert!(entry.contains(&own.join(":")), "{entry}");
        first.run("asterisk -rx 'core waitfullybooted'").unwrap();
        office.call("100").unwrap().hang_up().unwrap();
    }
}
