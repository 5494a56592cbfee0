//! What becomes of edits, prompts and other changes on a server that is not the active, or loses the role (docs/servers/configuration.md).

mod extended {
    use super::super::editing::{add, has, start};
    use super::super::office::PackagedServers;

    const SET_ASIDE: &str = "/var/lib/asterisk/pbx-ha-versions/set-aside";
    const NEWEST: &str = "/var/lib/asterisk/pbx-ha-versions/newest";
    const CUT: &str = "nft 'table inet cut { chain in { type filter hook input priority 0; iif != lo drop; }; chain out { type filter hook output priority 0; oif != lo drop; }; }'";

    /// Waits until a version has this text in that file.
    fn saved(text: &str, name: &str) -> String {
        format!("timeout 20 sh -c 'until grep -qs {text} {NEWEST}/{name}; do sleep 0.01; done'")
    }

    fn newest(office: &PackagedServers, at: usize) -> String {
        let link = format!("readlink {NEWEST}");
        office.servers[at].run(&link).unwrap()
    }

    #[test]
    fn edits_of_servers_that_were_apart_are_merged_and_a_conflict_is_set_aside_whole() {
        let office = start("editCut", "");
        let [active, standby, _] = &office.servers;
        let note = |text: &str, names: &str| {
            let first = names.split(' ').next().unwrap();
            let saved = saved(text, first);
            format!("cd /etc/asterisk; echo ';{text}' | tee -a {names}; {saved}")
        };
        standby.run(CUT).unwrap();
        standby.run(&note("lost", "rtp.conf cdr.conf")).unwrap();
        standby
            .run(&format!(
                "{}; {}",
                add(102),
                saved("102", "extensions.conf")
            ))
            .unwrap();
        active.run(&note("wins", "rtp.conf")).unwrap();
        standby.run("nft delete table inet cut").unwrap();
        office.wait(0, &has(102));
        office.wait_status("changes of cdr.conf");
        assert!(office.status().contains("another server has changed"));
        for server in [active, standby] {
            server
                .run("cd /etc/asterisk; grep ';wins' rtp.conf; ! grep ';lost' rtp.conf cdr.conf")
                .unwrap();
        }
        standby
            .run(&format!(
                "cd {SET_ASIDE}/*; grep ';lost' rtp.conf; grep ';lost' cdr.conf; test ! -e extensions.conf"
            ))
            .unwrap();
    }

    #[test]
    fn edit_that_core_restart_follows_at_once_is_kept() {
        let office = start("editRestart", "");
        // A deletion makes the edit rest for longer than the role stays.
        office.servers[0]
            .run(&format!(
                "{}; rm /etc/asterisk/festival.conf; asterisk -rx 'core restart now'",
                add(711)
            ))
            .unwrap();
        office.wait(1, "pbxctl status | grep 'b  *active  *Serving'");
        office.wait(1, &has(711));
        office.wait(2, "pbxctl status");
        office.call("711").unwrap().hang_up().unwrap();
    }

    #[test]
    fn old_files_an_emptied_folder_and_an_upgraded_package_are_no_edit() {
        let package = r"package() { mkdir -p /root/p/DEBIAN /root/p/etc/asterisk; cd /root/p
            printf 'Package: stock\nVersion: %s\nArchitecture: all\nMaintainer: none\nDescription: none\n' $1 > DEBIAN/control
            echo /etc/asterisk/stock.conf > DEBIAN/conffiles; echo '; stock' $1 > etc/asterisk/stock.conf
            touch -d 2020-01-0$1 etc/asterisk/stock.conf; dpkg-deb --build . ../p.deb; dpkg --install ../p.deb; }";
        let office = start("editOld", &format!("{package}; package 1"));
        let [active, standby, _] = &office.servers;
        standby
            .run(&format!(
                "{package}; package 1; cp -a /etc/asterisk /root/old"
            ))
            .unwrap();
        active.run(&format!("{}; pbxctl apply", add(101))).unwrap();
        let version = newest(&office, 0);

        standby
            .run(&format!(
                "{package}; package 2; grep 2 /etc/asterisk/stock.conf"
            ))
            .unwrap();
        office.wait(1, "grep 1 /etc/asterisk/stock.conf");
        standby.run(&format!("test ! -e {SET_ASIDE}")).unwrap();

        for (script, why) in [
            ("cp -a /root/old/. /etc/asterisk", "older than"),
            ("cp /root/old/extensions.conf /etc/asterisk", "older than"),
            ("rm -r /etc/asterisk/*", "most files were gone"),
        ] {
            standby
                .run(&format!(
                    "systemctl stop pbx-ha-asterisk pbx-ha-sidecar; {script}; systemctl start pbx-ha-asterisk pbx-ha-sidecar"
                ))
                .unwrap();
            office.wait(1, "grep 101 /etc/asterisk/extensions.conf");
            office.wait_status(why);
            standby.run(&format!("rm -r {SET_ASIDE}")).unwrap();
            office.wait(2, "pbxctl status");
        }
        assert_eq!([0, 1].map(|at| newest(&office, at)), [version.as_str(); 2]);

        standby
            .run(&format!(
                "systemctl stop pbx-ha-asterisk pbx-ha-sidecar; {}; systemctl start pbx-ha-asterisk pbx-ha-sidecar",
                add(102)
            ))
            .unwrap();
        office.wait(0, &has(102));
    }

    #[test]
    fn file_is_taken_soon_after_its_writer_has_closed_it_and_not_before() {
        let office = start("editOpen", "");
        for (at, name) in [(0, "rtp.conf"), (1, "roots.conf")] {
            let version = newest(&office, at);
            let script = format!(
                "exec 3>> /etc/asterisk/{name}; echo ';half' >&3; sleep 5
                pbxctl apply 2>&1 3>&- | grep -q 'still being written'; readlink {NEWEST}; echo ';whole' >&3"
            );
            assert_eq!(office.servers[at].run(&script).unwrap(), version);
            office.wait(1 - at, &format!("grep whole /etc/asterisk/{name}"));
            office.wait(2, "pbxctl status");
        }
        for at in [0, 1] {
            let text = format!("quick{at}");
            let edit = format!("echo ';{text}' >> /etc/asterisk/rtp.conf; date +%s%3N");
            let arrival = format!("{}; date +%s%3N", saved(&text, "rtp.conf"));
            let [edited, arrived] = [(at, edit), (1 - at, arrival)].map(|(at, script)| {
                let time = office.servers[at].run(&script).unwrap();
                time.trim().parse::<u64>().unwrap()
            });
            println!("from server {at} to the other: {} ms", arrived - edited);
            office.wait(2, "pbxctl status");
        }
    }

    #[test]
    fn certificate_prompt_and_added_folder_of_a_standby_reach_the_active() {
        const HOTEL: &str = "/var/spool/asterisk/hotel";
        const PROMPT: &str = "/usr/share/asterisk/sounds/custom/holiday.ulaw";
        let office = start("editFiles", "echo old > /etc/key; ln -s /etc/key key");
        let [active, standby, _] = &office.servers;
        standby
            .run(&format!(
                "echo renewed > /etc/key; echo prompt > {PROMPT}; runuser -u asterisk -- sh -c 'mkdir {HOTEL}; echo welcome > {HOTEL}/a'"
            ))
            .unwrap();
        office.wait(
            0,
            &format!("grep renewed {NEWEST}/key; grep prompt {PROMPT}"),
        );
        active
            .run(&format!(
                r"sed -i 's|^  copiedFolders: \[|&{HOTEL}, |' /etc/pbx-ha/sidecar.yaml; grep {HOTEL} /etc/pbx-ha/sidecar.yaml; systemctl reload pbx-ha-sidecar"
            ))
            .unwrap();
        office.wait(0, &format!("grep welcome {HOTEL}/a"));
        office.wait(2, "pbxctl status");
    }
}
