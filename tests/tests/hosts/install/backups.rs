//! The services' data in backups, which only root can get.

mod extended {
    use crate::install::office::{PLAIN, PackagedServers};

    /// A service with data, whose `backup` fails while `/run/broken` exists.
    const SET_UP: &str = r#"
cat > /usr/sbin/notes-role << 'END'
#!/bin/sh
case $1 in
lead) echo role=leader > /run/notes ;;
follow) printf 'role=follower\nsource=%s\n' "$2" > /run/notes ;;
check) cat /run/notes 2> /dev/null || echo role=follower; echo level=Current ;;
backup) if test -e /run/broken; then echo half; echo it is stopped >&2; exit 1; fi; seq 100000; echo "saved by $(id -un)" ;;
esac
END
chmod 755 /usr/sbin/notes-role
install -d -m 770 -g pbx-ha /srv/backups
cat >> /etc/pbx-ha/sidecar.yaml << 'END'
services: [{name: notes, command: [/usr/sbin/notes-role]}]
backups: {folder: /srv/backups, retention: {count: 1}}
END
systemctl restart pbx-ha-services; systemctl reload pbx-ha-sidecar"#;

    #[test]
    fn the_section_of_a_lost_server_outlasts_a_power_cut_and_is_closed_to_asterisk() {
        let office = PackagedServers::boot("bkCopy");
        office.servers[0].run(PLAIN).unwrap();
        office.form_cluster();
        let [first, second, _] = &office.servers;
        for server in [first, second] {
            server
                .run("install -d -m 770 -g pbx-ha /srv/backups")
                .unwrap();
        }
        first.run("echo 'backups: {folder: /srv/backups}' >> /etc/pbx-ha/sidecar.yaml; systemctl reload pbx-ha-sidecar").unwrap();
        office.wait(1, "grep /srv/backups /var/lib/pbx-ha/settings-2.json; sync");
        second
            .run("! runuser -u asterisk -- ls /var/lib/pbx-ha")
            .unwrap();
        first.power_off().unwrap();
        second.power_off().unwrap();
        second.power_on().unwrap();
        office.wait(1, "pbxctl backup --now; ls /srv/backups/*.tar.gz");
    }

    #[test]
    fn the_section_of_the_voter_counts_until_it_is_removed_there() {
        let office = PackagedServers::boot("bkVoter");
        office.servers[0].run(PLAIN).unwrap();
        office.form_cluster();
        let [first, _, voter] = &office.servers;
        first
            .run("install -d -m 770 -g pbx-ha /srv/backups")
            .unwrap();
        voter.run("echo 'backups: {folder: /srv/backups}' >> /etc/pbx-ha/sidecar.yaml; systemctl reload pbx-ha-sidecar").unwrap();
        office.wait(0, "pbxctl backup --now; ls /srv/backups/*.tar.gz");
        voter
            .run("sed -i /^backups:/d /etc/pbx-ha/sidecar.yaml; systemctl reload pbx-ha-sidecar")
            .unwrap();
        office.wait(0, "! grep /srv/backups /var/lib/pbx-ha/settings-2.json");
    }

    #[test]
    fn a_service_is_saved_and_one_that_fails_leaves_the_rest_saved() {
        let office = PackagedServers::boot("bkSvc");
        office.servers[0].run(PLAIN).unwrap();
        office.form_cluster();
        let [first, second, _] = &office.servers;
        for server in [second, first] {
            server.run(SET_UP).unwrap();
        }
        office.wait(0, "grep leader /run/notes; pbxctl status");
        first.run("pbxctl backup --now; tar -xOf /srv/backups/*.tar.gz services/notes | grep -B1 'saved by root' | grep 100000").unwrap();
        first.run("if runuser -u asterisk -- test -w /run/pbx-ha-services/dumps -o -r /srv/backups; then exit 1; fi").unwrap();

        first.run("touch /run/broken").unwrap();
        for words in ["--now", "b.tar.gz"] {
            let said = first
                .run(&format!("pbxctl backup {words} || echo exit $?"))
                .unwrap();
            assert!(
                said.contains("exit 3") && said.contains("it is stopped"),
                "{said}"
            );
        }
        first.run("tar -tf b.tar.gz | grep configuration/").unwrap();
        office.wait_status("BackupIncomplete");
        let count = || first.run("ls /srv/backups/*.tar.gz | wc -l").unwrap();
        assert_eq!(count(), "2\n", "the last complete one stays");

        first.run("rm /run/broken; pbxctl backup --now").unwrap();
        office.wait(0, "pbxctl status");
        assert_eq!(count(), "1\n");
    }
}
