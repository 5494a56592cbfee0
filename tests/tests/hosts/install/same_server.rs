//! `init` and `join` leave the first server as it was and make the second like it, refused files stay refused, and leaving loses nothing.

mod extended {
    use crate::install::office::{INIT, PLAIN, PackagedServers, VIP};

    const PAGE: &str = include_str!("../../../../docs/servers/upgrade.md");
    const CUSTOM: &str = "/usr/share/asterisk/sounds/custom";
    const OFFICE: &str = r"mkdir -p /etc/systemd/system/asterisk.service.d /lib/systemd/system/asterisk.service.d; ln -sf /usr/share/zoneinfo/America/New_York /etc/localtime
        printf '[Service]\nRuntimeDirectory=crm\nEnvironmentFile=/etc/crm\nNice=3\n' > /etc/systemd/system/asterisk.service.d/override.conf
        printf '[Service]\nUMask=0027\n' > /lib/systemd/system/asterisk.service.d/local.conf
        printf '[Unit]\nRequires=asterisk.service\n[Service]\nExecStart=sleep 999\n' > /etc/systemd/system/crm.service
        echo CRM_KEY=abc | install -m 600 /dev/stdin /etc/crm; systemctl daemon-reload; systemctl start crm
        printf '[itsp]\ntype=endpoint\n[itsp]\ntype=identify\nendpoint=itsp\nmatch=itsp.example\n' >> /etc/asterisk/pjsip.conf
        echo old > /usr/share/asterisk/sounds/custom/welcome.gsm";
    const IS_ALIKE: &str = r"pid=$(pgrep -x asterisk); test -d /run/crm; grep 'Umask:.0027' /proc/$pid/status; grep 'core file size *unlimited' /proc/$pid/limits
        asterisk -rx 'dialplan eval function ENV(CRM_KEY)' | grep abc; asterisk -rx 'dialplan eval function STRFTIME(0,,%z)' | grep -- -0500";

    #[test]
    fn the_second_server_is_like_the_first_and_the_status_names_what_differs() {
        let office = PackagedServers::boot("alike");
        let [first, second, _] = &office.servers;
        for server in [first, second] {
            server
                .run("echo 192.0.2.70 itsp.example >> /etc/hosts")
                .unwrap();
        }
        first.run(&format!("{PLAIN}; {OFFICE}")).unwrap();
        second.run("echo CRM_KEY= > /etc/crm").unwrap();
        let said = office.refusal(0, INIT);
        assert!(said.contains("crm.service cannot run without"), "{said}");
        first
            .run(
                "sed -i s/Requires/Wants/ /etc/systemd/system/crm.service; systemctl daemon-reload",
            )
            .unwrap();
        let said = office.form_cluster();
        assert!(
            said.contains("Nice of /etc/systemd/system/asterisk"),
            "{said}"
        );
        for server in [first, second] {
            server.run(IS_ALIKE).unwrap();
            let said = server.run("! systemctl restart asterisk 2>&1").unwrap();
            assert!(said.contains("use-pbx-ha-asterisk-instead"), "{said}");
        }
        first
            .run(&format!(
                "runuser -u asterisk -- sh -c 'echo new > {CUSTOM}/welcome.gsm'"
            ))
            .unwrap();
        office.wait(1, &format!("grep new {CUSTOM}/welcome.gsm"));
        let role = "PATH=/usr/local/sbin:$PATH; runuser -u asterisk -- pbxctl is-active 2>&1 || echo $?; asterisk -rx 'core show uptime' 2>&1 > /dev/null";
        assert_eq!(first.run(role).unwrap(), "");
        assert!(
            second
                .run(role)
                .unwrap()
                .starts_with("3\nThis server is a standby")
        );

        first.run("systemctl is-active crm").unwrap();

        second.run("ln -sf /usr/share/zoneinfo/Etc/UTC /etc/localtime; sed -i s/192.0.2.70/192.0.2.71/ /etc/hosts").unwrap();
        first
            .run("install -D /dev/null /run/fail2ban/fail2ban.sock")
            .unwrap();
        office.wait_status("the time zone of b is UTC+00, and that of a is UTC-05 in January");
        office.wait_status("fail2ban runs on a, but not on b");
        first.run("pbxctl switchover --yes").unwrap();
        office.wait(1, "asterisk -rx 'pjsip show identifies' | grep 192.0.2.71");
    }

    #[test]
    fn refused_files_stay_refused_after_a_power_cut_and_leaving_keeps_all_data() {
        let office = PackagedServers::boot("leaving");
        let [first, second, voter] = &office.servers;
        let lua = "echo 'extensions = {menus = {[\"861\"] = function() app.answer(); app.wait(9) end}}' > extensions.lua; echo 'include => menus' >> extensions.conf";
        first.run(&format!("{PLAIN}; {lua}")).unwrap();
        office.form_cluster();
        office.wait(1, "test -e /var/lib/asterisk/pbx-ha-versions/last-good");
        let said = office.refusal(
            0,
            "sed -i 's/end}}//' /etc/asterisk/extensions.lua; pbxctl apply",
        );
        assert!(said.contains("refused"), "{said}");
        for server in [first, second] {
            server.run("sync").unwrap();
        }
        for server in [first, second] {
            server.power_off().unwrap();
        }
        for server in [first, second] {
            server.power_on().unwrap();
        }
        office.wait_status("ConfigRejected");
        office.wait(2, "pbxctl status | grep ' active '");
        office.call("861").unwrap().hang_up().unwrap();

        let (active, stays) = if first.run("pbxctl is-active").is_ok() {
            (first, 1)
        } else {
            (second, 0)
        };
        let data = format!(
            "sed -i 's/$/end}}}}/' /etc/asterisk/extensions.lua; pbxctl apply; asterisk -rx 'database put office open 1'
            inbox=/var/spool/asterisk/voicemail/default/100/INBOX; runuser -u asterisk -- sh -ec \"mkdir -p $inbox; echo audio > $inbox/msg0000.wav
            echo [message] > $inbox/msg0000.txt; echo hello > {CUSTOM}/welcome.gsm\""
        );
        active.run(&data).unwrap();
        office.call("100").unwrap().hang_up().unwrap();
        let records = "grep ',\"100\",' -r /var/log/asterisk/all-servers";
        office.wait(1 - stays, records);
        let section = PAGE
            .split("## Leave pbx-ha")
            .nth(1)
            .unwrap()
            .split("\n## ")
            .next()
            .unwrap();
        let commands = section.lines().filter_map(|it| it.strip_prefix("       "));
        let (own, device) = (
            &office.servers[stays],
            "$(ip -o -4 address show scope global | cut -d ' ' -f 2)",
        );
        let places = [own, active, own, voter];
        for (command, server) in commands.zip(places) {
            let command = command
                .replace("pbx-a", ["a", "b"][stays])
                .replace("apt-get remove", "apt-get -y remove")
                .replace("192.0.2.50", &VIP.ip().to_string())
                .replace("eth0", device);
            server.run(&command).unwrap();
        }
        office.wait(
            stays,
            "asterisk -rx 'database get office open' | grep 'Value: 1'",
        );
        own.run(&format!("{records}; cat {CUSTOM}/welcome.gsm /var/spool/asterisk/voicemail/default/100/INBOX/msg0000.wav")).unwrap();
        assert!(office.servers.iter().all(|it| it.run("pgrep pbx").is_err()));
        own.run("asterisk -rx 'core waitfullybooted'").unwrap();
        office.call("861").unwrap().hang_up().unwrap();
    }
}
