//! A lost server is replaced by `join-file` and `join` (docs/servers/maintenance.md).

mod extended {
    use pbx_tests::systemd_server::{self, START_PACKAGES, TIMEOUT};

    use super::super::gui;
    use super::super::office::{PLAIN, PackagedServers};

    const SOUNDS: &str = "/usr/share/asterisk/sounds/de";

    /// Gives the server an empty disk with the package, and returns what `join` has printed.
    fn replace(office: &PackagedServers, at: usize, words: &str, preparation: &str) -> String {
        let (active, server) = (&office.servers[0], &office.servers[at]);
        let folder = tempfile::tempdir().unwrap();
        server.power_off().unwrap();
        active.run(&format!("pbxctl join-file {words}")).unwrap();
        server.run_on_disk("rm -rf upper work").unwrap();
        server.power_on().unwrap();
        server
            .receive(&systemd_server::package(folder.path()).unwrap())
            .unwrap();
        let file = format!("{}.join", &words[..1]);
        server.receive(&active.home(&file).unwrap()).unwrap();
        let script = format!(
            "echo 127.0.0.1 localhost $(uname -n) > /etc/hosts; {preparation}\ndpkg --install pbx-ha_*.deb\npbxctl join --yes {file} 2>&1"
        );
        server.run(&script).unwrap()
    }

    fn start(name: &str) -> PackagedServers {
        let office = PackagedServers::boot(name);
        office.servers[0].run(PLAIN).unwrap();
        office.form_cluster();
        office
    }

    #[test]
    fn new_server_and_voter_get_todays_settings_and_sounds() {
        let office = start("newSrv");
        let [first, second, _] = &office.servers;
        first
            .run(&format!(
                "install -D -m 644 /dev/null {SOUNDS}/vm-intro.gsm"
            ))
            .unwrap();
        office.wait_status("Asterisk on b: it lacks sounds that a has in sounds/de");
        // The warning holds no move back, and stays with its server.
        first.run("pbxctl switchover --yes").unwrap();
        office.wait(1, "pbxctl switchover --yes");
        let hook = "hooks: [{name: pager, events: [Failover], command: [/etc/pbx-ha/pager]}]";
        first.run(&format!("install -m 750 -g pbx-ha /bin/true /etc/pbx-ha/pager; echo '{hook}' >> /etc/pbx-ha/sidecar.yaml; systemctl reload pbx-ha-sidecar")).unwrap();
        assert!(
            office
                .refusal(1, "pbxctl join-file a")
                .contains("is not active")
        );
        assert!(
            office
                .refusal(0, "pbxctl join-file c")
                .contains("add --voter")
        );

        replace(&office, 1, "b", "true");
        office.wait_healthy(0);
        let has_all = format!(
            "test -e {SOUNDS}/vm-intro.gsm; grep pager /etc/pbx-ha/sidecar.yaml; stat -c '%a %G' /etc/pbx-ha/pager"
        );
        assert!(second.run(&has_all).unwrap().ends_with("750 pbx-ha\n"));
        replace(&office, 2, "c --voter", "dpkg --purge asterisk");
        office.wait(2, "pbxctl status");

        let mut call = office.call("100").unwrap();
        // Until the standby knows the call.
        first.run("sleep 2").unwrap();
        first.power_off().unwrap();
        call.wait_reinvite(TIMEOUT).unwrap();
    }

    #[test]
    fn second_machine_with_the_actives_name_takes_nothing_from_it() {
        const FILE: &str = "/etc/pbx-ha/sidecar.yaml";
        let office = start("clone");
        let [first, second, _] = &office.servers;
        first.run("pbxctl join-file b").unwrap();
        second.receive(&first.home("b.join").unwrap()).unwrap();
        let call = office.call("100").unwrap();

        // A copy of the active's disk has its accepted file too.
        let rename = format!(
            "sed -i 's/^node: .*/node: a/' {FILE} /etc/pbx-ha/.sidecar.yaml.accepted; systemctl restart pbx-ha-sidecar || true"
        );
        second.run(&rename).unwrap();
        office.wait(
            1,
            "journalctl -u pbx-ha-sidecar | grep 'this machine has the address of b'",
        );
        assert!(
            office
                .refusal(1, "pbxctl join --yes b.join")
                .contains("is set up as a")
        );
        assert!(
            office
                .refusal(0, "pbxctl join-file b --voter")
                .contains("only a would have an Asterisk")
        );

        // Now it is at an address that no node has.
        let own = "$(ip -4 -o addr show scope global | awk -F '[ /]+' '{print $4; exit}')";
        second
            .run(&format!(
                "sed -i s/{own}:/198.51.100.9:/ {FILE}; systemctl restart pbx-ha-sidecar"
            ))
            .unwrap();
        office.wait(2, "journalctl -u pbx-ha-sidecar | grep 'a second machine'");
        first.run("sleep 5").unwrap();
        assert!(
            office
                .refusal(1, "pbxctl force --yes")
                .contains("a is active")
        );
        call.refresh().unwrap();
        office.call("100").unwrap().hang_up().unwrap();
    }

    #[test]
    fn new_server_gets_the_gui_and_the_actives_database_is_not_restarted() {
        let office = gui::start("newGui");
        let first = &office.servers[0];
        first.add_extension(101).unwrap();
        let key = "runuser -u asterisk -- install -D -m 600 /etc/hostname ~asterisk/.ssh/id_ecdsa";
        first.run(key).unwrap();
        let database = first.run("pgrep -x mariadbd").unwrap();
        replace(&office, 1, "b", START_PACKAGES);
        office.wait_healthy(0);
        gui::wait_follows(&office, 1);
        assert_eq!(first.run("pgrep -x mariadbd").unwrap(), database);
        office.wait(0, "pbxctl switchover --yes");
        office.wait(1, gui::LEADS);
        // Its MariaDB has got another server ID with its copy.
        let same = "pid=$(pgrep -x mariadbd); pbxctl join-file a; test $pid = $(pgrep -x mariadbd)";
        office.servers[1].run(same).unwrap();
        office.servers[1]
            .run("test -e ~asterisk/.ssh/id_ecdsa")
            .unwrap();
        office.servers[1].add_extension(102).unwrap();
        for extension in ["101", "102"] {
            office.call(extension).unwrap().hang_up().unwrap();
        }
    }
}
