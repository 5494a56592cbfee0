//! Sets up two servers and a voter by hand, as docs/reference/standalone.md says: its files, its commands and the example units, under a real systemd. Then
//! they move to the package. `install::package` has the ordinary test of the units.

mod extended {
    use std::fs;
    use std::net::{Ipv4Addr, SocketAddrV4};
    use std::path::Path;

    use pbx_tests::cluster::wait_until;
    use pbx_tests::netns::{HOST_LINK, Host, Lan};
    use pbx_tests::systemd_server::{self, Server, TIMEOUT, wait_healthy};

    const PAGE: &str = include_str!("../../../../docs/reference/standalone.md");
    const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(198, 18, 67, 50), 5060);

    /// The commands of the steps by hand that begin with one of `starts`.
    fn steps(starts: &[&str]) -> String {
        let (_, by_hand) = PAGE.split_once("## Set it up by hand").unwrap();
        let (by_hand, _) = by_hand.split_once("\n### ").unwrap();
        let commands = by_hand.lines().filter_map(|line| line.strip_prefix("    "));
        let steps = commands.filter(|line| starts.iter().any(|start| line.starts_with(start)));
        steps.collect::<Vec<_>>().join("\n")
    }

    /// A server on which the steps 1 to 3 are done, with `yaml` as the sidecar's file.
    fn prepare(host: &Host, package: &Path, yaml: &str) -> Server {
        let server = Server::boot(host).unwrap();
        server.receive(package).unwrap();
        let yaml = yaml
            .replace("192.0.2.1", "198.18.67.")
            .replace("192.0.2.", "198.18.67.");
        fs::write(server.home("sidecar.yaml").unwrap(), yaml).unwrap();
        let number = host.address.octets()[3];
        let secrets = steps(&["groupadd ", "install ", "printf ", "for "]);
        let script = format!(
            r"ip addr add 2001:db8::{number}/64 dev {HOST_LINK} nodad
            dpkg-deb --extract pbx-ha_*.deb files; cp files/usr/bin/* /usr/bin
            mkdir examples; cp -r files/usr/lib/systemd/system examples/systemd
            {secrets}
            cp sidecar.yaml /etc/pbx-ha; cd /etc/pbx-ha
            printf %032d 1 | tee key > token
            printf '[udp]\ntype=transport\nbind={VIP}\n[anonymous]\ntype=endpoint\nallow=ulaw\n' > asterisk/pjsip.conf
            printf '[default]\nexten => 100,1,Answer()\n same => n,Echo()\n' > asterisk/extensions.conf"
        );
        server.run(&script).unwrap();
        server
    }

    #[test]
    fn servers_that_were_set_up_by_hand_serve_and_move_to_the_package() {
        let lan = Lan::create("systemd", Ipv4Addr::new(198, 18, 67, 0), 4).unwrap();
        let (hosts, folder) = (lan.hosts(), tempfile::tempdir().unwrap());
        let package = systemd_server::package(folder.path()).unwrap();
        let files: Vec<&str> = PAGE
            .split("```")
            .filter_map(|part| part.strip_prefix("yaml\n"))
            .collect();
        let start = steps(&["pbx-sidecar check", "cp ", "systemctl "]);
        let voter = prepare(&hosts[2], &package, files[1]);
        voter.run(&start.replace(" pbx-ha-asterisk", "")).unwrap();
        let first = prepare(&hosts[0], &package, files[0]);
        first.run(&start).unwrap();
        wait_until("an active", TIMEOUT, || {
            Ok(voter.report().is_some_and(|report| report.active.is_some()))
        })
        .unwrap();
        let second_file = files[0].replace("node: pbx-a", "node: pbx-b");
        let second = prepare(&hosts[1], &package, &second_file);
        second.run(&start).unwrap();
        wait_healthy([&first, &second], 0, &hosts[3], VIP).unwrap();
        assert_eq!(voter.report().unwrap().detail, "Voter");

        let unit = "/etc/systemd/system/pbx-ha-sidecar.service";
        voter.run(&format!("echo '# mine' >> {unit}")).unwrap();
        let said = voter.run("dpkg --install pbx-ha_*.deb").unwrap();
        assert!(said.contains(&format!("{unit} was edited")), "{said}");
        for (server, active) in [(&second, 0), (&first, 1)] {
            let script = format!(
                "dpkg --install pbx-ha_*.deb
                test ! -e {unit}; test -e /etc/systemd/system/multi-user.target.wants/pbx-ha-asterisk.service
                systemctl restart pbx-ha-sidecar"
            );
            server.run(&script).unwrap();
            wait_healthy([&first, &second], active, &hosts[3], VIP).unwrap();
        }
    }
}
