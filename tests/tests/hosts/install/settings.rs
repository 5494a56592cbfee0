//! The cluster's settings are edited in any server's file, and only a reload puts them into force (docs/servers/configuration.md).

mod extended {
    use crate::install::office::{PLAIN, PackagedServers};

    const FILE: &str = "/etc/pbx-ha/sidecar.yaml";
    const RELOAD: &str = "systemctl reload pbx-ha-sidecar";
    const STARTS: &str = "journalctl -u pbx-ha-sidecar | grep -c 'core starts'";

    fn start(name: &str) -> PackagedServers {
        let office = PackagedServers::boot(name);
        office.servers[0].run(PLAIN).unwrap();
        office.form_cluster();
        office
    }

    fn add(section: &str, line: &str) -> String {
        format!(r"sed -i '/^{section}:/a\  {line}' {FILE}")
    }

    #[test]
    fn edits_on_two_servers_both_count_and_one_that_is_replaced_is_named() {
        let office = start("setTwo");
        let [first, second, voter] = &office.servers;
        let processes = "pgrep -x asterisk; pgrep -x pbx-sidecar";
        let (before, starts) = (first.run(processes).unwrap(), first.run(STARTS).unwrap());
        let call = office.call("100").unwrap();
        let manual = add("failover", "mode: Manual");
        second.run(&format!("{manual}; {RELOAD}")).unwrap();
        office.wait(0, "pbxctl settings | grep -B1 Manual | grep 'edited on b'");
        office.wait(0, "pbxctl status | grep 'mode is Manual'");
        assert_eq!(first.run(STARTS).unwrap(), starts);

        // An edit that is being typed on the active neither counts nor holds the other one back.
        first.run(&format!("echo 'health: [' >> {FILE}")).unwrap();
        let folder = |name| {
            let path = format!("/var/lib/asterisk/{name}");
            format!(
                "install -d -o asterisk {path}; sed -i 's|copiedFolders: .|&{path}, |' {FILE}
                grep copiedFolders {FILE} || {}; {RELOAD}",
                add("asterisk", &format!("copiedFolders: [{path}]"))
            )
        };
        second.run(&folder("one")).unwrap();
        office.wait(0, "pbxctl settings | grep asterisk/one");
        assert_eq!(first.run(processes).unwrap(), before);
        first
            .run(&format!("sed -i '$d' {FILE}; {}", folder("two")))
            .unwrap();
        for at in 0..3 {
            office.wait(
                at,
                "pbxctl settings | grep -cE 'asterisk/(one|two)' | grep 2",
            );
        }
        first.run("cd /var/lib/asterisk; runuser -u asterisk -- sh -c 'mkdir -p one; echo new | tee one/file two/file'").unwrap();
        office.wait(1, "cat /var/lib/asterisk/{one,two}/file");
        office.wait(2, "pbxctl status");

        let automatic = add("failover", "mode: Automatic");
        first.run(&format!("{automatic}; {RELOAD}")).unwrap();
        office.wait_status("an edit on a has replaced failover.mode");
        second
            .run(&format!("sed -i '/mode: Manual/d' {FILE}; {RELOAD}"))
            .unwrap();
        office.wait(2, "pbxctl status; pbxctl settings | grep 'mode: Automatic'");
        call.refresh().unwrap();

        // The credentials reach the other server, and not the voter.
        let backups = "backups: {s3: {endpoint: \"http://127.0.0.1:9\", bucket: pbx, credentialsFile: /etc/pbx-ha/backups.env}}";
        first.run(&format!("echo AWS_SECRET_ACCESS_KEY=made-up | install -m 640 -g pbx-ha /dev/stdin /etc/pbx-ha/backups.env; echo '{backups}' >> {FILE}; {RELOAD}")).unwrap();
        office.wait(1, "grep -r made-up /var/lib/pbx-ha");
        voter
            .run(&format!(
                "{RELOAD}; pbxctl settings | grep 127.0.0.1:9; ! grep -r made-up /var/lib/pbx-ha"
            ))
            .unwrap();
    }

    #[test]
    fn a_file_that_was_not_reloaded_or_has_a_mistake_is_named_and_stops_nothing() {
        let office = start("setHalf");
        let [first, second, _] = &office.servers;
        let reboot = || {
            second.run("sync").unwrap();
            second.power_off().unwrap();
            second.power_on().unwrap();
            office.wait_healthy(0);
        };
        let half_typed = add("asterisk", "callRecordRetentionDays: 3");
        second.run(&half_typed).unwrap();
        reboot();
        office.wait_status("asterisk.callRecordRetentionDays in /etc/pbx-ha/sidecar.yaml on b");
        for server in [first, second] {
            let settings = server.run("pbxctl settings").unwrap();
            assert!(!settings.contains("Retention"), "{settings}");
        }
        second
            .run(&format!("sed -i 's/Days: 3/&65/' {FILE}; {RELOAD}"))
            .unwrap();
        office.wait(0, "pbxctl settings | grep 'Days: 365'; pbxctl status");

        let misspell = format!("sed -i s/^calls:/call:/ {FILE}; ! {RELOAD}");
        first.run(&misspell).unwrap();
        office.wait_status("a runs with its earlier settings");
        first
            .run("pbxctl is-active; runuser -u asterisk -- pbxctl is-active")
            .unwrap();
        for command in ["status", "check"] {
            let said = office.refusal(0, &format!("pbxctl {command}"));
            assert!(
                said.contains("`call`") && said.lines().count() > 5,
                "{said}"
            );
        }
        second.run(&misspell).unwrap();
        reboot();
        office.wait_status("b runs with its earlier settings");
        for server in [first, second] {
            server
                .run(&format!("sed -i s/^call:/calls:/ {FILE}"))
                .unwrap();
        }
        office.wait(2, "pbxctl status");
    }
}
