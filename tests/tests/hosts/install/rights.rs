//! What Asterisk's user cannot get on a server (SECURITY.md): key and token, and root's files.

mod extended {
    use std::fs;
    use std::path::Path;

    use pbx_tests::images::{Release, build_release};
    use pbx_tests::networks::Daemon;

    use super::super::office::{INIT, Office, PLAIN};

    /// With the capabilities that Asterisk's unit gives.
    const AS_ASTERISK: &str = "setpriv --reuid asterisk --regid asterisk --init-groups --inh-caps +sys_nice,+ipc_lock --ambient-caps +sys_nice,+ipc_lock";

    fn start(name: &str) -> Office {
        let office = Office::boot(name);
        office.servers[0].run(PLAIN).unwrap();
        office.form_cluster();
        office
    }

    #[test]
    fn commands_take_no_settings_from_asterisks_home_and_cannot_be_traced() {
        let office = start("ownCommand");
        let standby = &office.servers[1];
        standby.receive(Path::new("/usr/bin/curl")).unwrap();
        standby.run(&format!(r#"mv curl /usr/bin; cd /var/lib/asterisk
            printf 'url = file:///etc/pbx-ha/key\noutput = /tmp/key\n' | {AS_ASTERISK} tee .curlrc
            sed -i '/^network:/a \  commands: {{check: [sleep, "25"], take: ["true"]}}' /etc/pbx-ha/sidecar.yaml
            echo 'health: {{sensors: [{{name: web, kind: Command, interval: 1s, timeout: 1s, command: [sh, -c, "curl file:///dev/null && echo $HOME > /tmp/home"]}}]}}' >> /etc/pbx-ha/sidecar.yaml
            systemctl reload pbx-ha-sidecar"#)).unwrap();
        office.wait(1, "test -s /tmp/home; pgrep -fx 'sleep 25'");
        // The kernel has one check for this and for tracing.
        let environment = format!("{AS_ASTERISK} cat /proc/$(pgrep -fx 'sleep 25')/environ 2>&1");
        let found = [
            "cat /tmp/home",
            "test -e /tmp/key && echo the key",
            &format!("{environment} | grep -c 'Permission denied'"),
            "grep CapEff /proc/$(pgrep -fx 'sleep 25')/status",
        ];
        let found = found.map(|script| standby.run(&format!("{script} || true")).unwrap());
        let only_net_broadcast = "CapEff:\t0000000000000800\n";
        assert_eq!(found, ["/etc/pbx-ha/home\n", "", "1\n", only_net_broadcast]);
    }

    #[test]
    fn sidecar_leaves_no_core_dump() {
        let office = start("ownCore");
        let raise = format!(
            "{AS_ASTERISK} prlimit --core=unlimited: --pid $(pgrep -x pbx-sidecar) 2> /dev/null && echo raised"
        );
        // The kernel gives these files to root if a process cannot be dumped (proc(5)).
        let found = [&raise, "stat -c %U /proc/$(pgrep -x pbx-sidecar)/mem"];
        let run = |script| office.servers[1].run(&format!("{script} || true")).unwrap();
        assert_eq!(found.map(run), ["", "root\n"]);
    }

    /// Asterisk's user has the port that `relayed.yaml` names, and passes all on to the real sidecar.
    fn assert_relay_gets_no_token(office: &Office) {
        let (server, log) = (&office.servers[0], tempfile::NamedTempFile::new().unwrap());
        let prepare = "cd /etc/pbx-ha; { cat sidecar.yaml; echo http: 127.0.0.1:9081; } > /root/relayed.yaml; id -u asterisk";
        let user = server.run(prepare).unwrap();
        std::os::unix::fs::chown(&log, user.trim().parse().ok(), None).unwrap();
        let mut relay = server.host.command("setpriv");
        relay
            .args(["--reuid", user.trim(), "socat", "-r"])
            .arg(log.path());
        relay.args(["TCP-LISTEN:9081,bind=127.0.0.1,fork", "TCP:127.0.0.1:8081"]);
        let _relay = Daemon::start("relay", &mut relay).unwrap();
        office.wait(0, "pbxctl --config relayed.yaml status");

        let act = |verb| server.run(&format!("pbxctl --config relayed.yaml {verb} 2>&1 || true"));
        let said = ["apply", "backup b.tar.gz", "switchover --yes"].map(|verb| act(verb).unwrap());
        let token = server.run("cat /etc/pbx-ha/token").unwrap();
        let seen = fs::read_to_string(&log).unwrap();
        assert!(
            seen.contains("GET /v1/status") && !seen.contains(&token),
            "{seen}"
        );
        for said in said {
            assert!(said.contains("so the token was not sent"), "{said}");
        }
    }

    #[test]
    fn another_program_at_the_port_gets_no_token() {
        let office = start("ownPort");
        assert_relay_gets_no_token(&office);
        // Without ss only the proof counts.
        let act = "mv /usr/bin/ss .; pbxctl apply; pbxctl backup b.tar.gz; pbxctl restore --yes b.tar.gz; pbxctl switchover --yes";
        office.servers[0].run(act).unwrap();
        office.wait_healthy(1);
    }

    #[test]
    fn sidecar_of_release_0_3_is_known_by_its_unit() {
        let office = start("ownUnit");
        let [server, standby, _] = &office.servers;
        let programs = build_release(Release::V0_3).unwrap();
        // An active waits for a standby that builds the same configuration, which one of another release does not.
        for one in [standby, server] {
            one.receive(&programs.join("pbx-sidecar")).unwrap();
            one.run("mv pbx-sidecar /usr/bin; systemctl reload pbx-ha-sidecar")
                .unwrap();
        }
        office.wait(
            0,
            "/proc/$(pgrep -x pbx-sidecar)/exe --version | grep -F 0.3.0; pbxctl status",
        );
        assert_relay_gets_no_token(&office);
        server.run("pbxctl switchover --yes").unwrap();
        office.wait_healthy(1);
    }

    #[test]
    fn init_copies_no_file_that_only_root_can_read() {
        let office = Office::boot("ownFiles");
        let [first, second, _] = &office.servers;
        first.run(&format!(r"{PLAIN}; cd /root; chmod 700 .
            for name in linked named; do echo of root | install -m 600 /dev/stdin $name; done; echo of root > open
            install -d -o asterisk /var/lib/asterisk/{{sounds,keys}}; cd /var/lib/asterisk
            {AS_ASTERISK} ln -s /root/linked /proc/self/cwd/open sounds
            printf '[general]\nkey = /root/named\n' > /etc/asterisk/other.conf
            echo given | install -m 600 /dev/stdin keys/root.key
            groupadd keys; usermod -aG keys asterisk
            echo by group | install -m 640 -g keys /dev/stdin /etc/group.key; ln -s /etc/group.key keys")).unwrap();
        // With an absent voter it changes nothing in any case.
        let asked = office.refusal(0, &INIT.replace(" --yes", "").replace("169.3", "169.33"));
        let said = office.form_cluster();
        let leaked = "grep -rl 'of root' /var/lib/asterisk /root/named 2> /dev/null || true";
        assert_eq!(second.run(leaked).unwrap(), "");
        let listed = "do not get them:\n  /root/named\n  /var/lib/asterisk/sounds/linked\n  /var/lib/asterisk/sounds/open\n";
        assert!(
            asked.contains(listed) && said.contains(listed),
            "{asked}{said}"
        );
        assert!(asked.contains("yourself. Nothing was changed"), "{asked}");
        let keys = format!("{AS_ASTERISK} cat /var/lib/asterisk/keys/{{root,group}}.key");
        assert_eq!(second.run(&keys).unwrap(), "given\nby group\n");
    }
}
