//! What Asterisk's user cannot get on a server (SECURITY.md): secrets, and root's files. [`super::package`] takes these steps on its cluster.

use pbx_tests::systemd_server::Server;

/// With the capabilities that Asterisk's unit gives.
pub const AS_ASTERISK: &str = "setpriv --reuid asterisk --regid asterisk --init-groups --inh-caps +sys_nice,+ipc_lock --ambient-caps +sys_nice,+ipc_lock";
/// What an owner puts there before `join`, or restores.
pub const PREPARE_SECRETS: &str = "install -d /etc/pbx-ha/home/.aws; cd /etc/pbx-ha
    echo HCLOUD_TOKEN=a | install -m 600 /dev/stdin commands.env
    echo AWS_SECRET_ACCESS_KEY=b | install -m 640 -g pbx-ha /dev/stdin backups.env
    echo AGE-SECRET-KEY-1C | install -m 640 -g pbx-ha /dev/stdin office.txt
    echo d | install -m 640 -g pbx-ha /dev/stdin home/.aws/credentials; cd /root";
pub const PREPARED: [&str; 4] = [
    "backups.env",
    "commands.env",
    "home/.aws/credentials",
    "office.txt",
];
/// Gives all secrets but key and token to Asterisk's group.
pub const OPEN_SECRETS: &str = "chown -R root:asterisk /etc/pbx-ha; chmod -R g+rX,o= /etc/pbx-ha; chgrp pbx-ha /etc/pbx-ha/{key,token}";
/// An asterisk.conf by which even a remote console makes a folder, if it is root.
pub const NAME_A_FOLDER: &str =
    r"printf '[directories]\nastrundir => /run/made-by-root\n' > asterisk.conf";

/// Owners and modes of the [`PREPARED`] files.
pub fn prepared_rights(server: &Server) -> String {
    let stat = format!(
        "cd /etc/pbx-ha; stat -c '%n %U:%G %a' {}",
        PREPARED.join(" ")
    );
    server.run(&stat).unwrap()
}

/// Runs `work`, while Asterisk's user tries every 2 ms to read key and token.
pub fn assert_secrets_stay_closed<T>(server: &Server, work: impl FnOnce() -> T) -> T {
    let watch = r#"echo "began\n"; while (!file_exists("/run/watched")) {
        foreach (["key", "token"] as $name) if (@file_get_contents("/etc/pbx-ha/$name")) exit("$name\nended\n");
        usleep(2000);
    } echo "ended\n";"#;
    let wait =
        |word| format!("timeout 60 sh -c 'until grep -q {word} /run/read; do sleep 0.05; done'");
    let begin =
        format!("rm -f /run/watched /run/read; {AS_ASTERISK} php -r '{watch}' > /run/read 2>&1 &");
    server.run(&format!("{begin} {}", wait("began"))).unwrap();
    let result = work();
    let end = format!("touch /run/watched; {}; cat /run/read", wait("ended"));
    assert_eq!(server.run(&end).unwrap(), "began\nended\n");
    result
}

mod extended {
    use std::fs;
    use std::path::Path;

    use pbx_tests::networks::Daemon;

    use super::super::office::{INIT, PLAIN, PackagedServers};
    use super::*;

    fn start(name: &str) -> PackagedServers {
        let office = PackagedServers::boot(name);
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
    fn assert_relay_gets_no_token(office: &PackagedServers) {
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
    fn init_copies_no_file_that_only_root_can_read() {
        let office = PackagedServers::boot("ownFiles");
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

    mod secrets {
        use super::*;

        #[test]
        fn init_refuses_what_would_open_a_secret_and_a_failure_opens_none() {
            let office = PackagedServers::boot("ownFolder");
            let first = &office.servers[0];
            first.run(&format!("{PLAIN}; {PREPARE_SECRETS}")).unwrap();
            let before = prepared_rights(first);
            let cases = [
                ("cd /etc/asterisk", "true", "Run this in another folder"),
                (
                    "install -d /var/lib/asterisk/mine; cd $_",
                    "true",
                    "Run this in another folder",
                ),
                (
                    "install -d -o asterisk /srv/gui; cd $_",
                    "true",
                    "Run this in another folder",
                ),
                (
                    "chmod 700 /etc/pbx-ha",
                    "chmod 755 /etc/pbx-ha",
                    "cannot enter /etc/pbx-ha",
                ),
                (
                    "chown asterisk /etc/pbx-ha/home",
                    "chown root /etc/pbx-ha/home",
                    "chown root /etc/pbx-ha/home",
                ),
                (
                    "gpasswd -a asterisk pbx-ha",
                    "gpasswd -d asterisk pbx-ha",
                    "take it out of the group pbx-ha",
                ),
                // These two fail after key and token are written, the second also after the other servers' files.
                (
                    "mv /usr/sbin/nft /root",
                    "mv /root/nft /usr/sbin",
                    "no standby could be fenced",
                ),
                (
                    "systemctl mask pbx-ha-asterisk",
                    "systemctl unmask pbx-ha-asterisk",
                    "is masked",
                ),
            ];
            assert_secrets_stay_closed(first, || {
                for (cause, remedy, message) in cases {
                    let said = office.refusal(0, &format!("umask 000; {cause}; {INIT}"));
                    assert!(said.contains(message), "{cause}: {said}");
                    first.run(remedy).unwrap();
                    assert_eq!(prepared_rights(first), before, "{cause}");
                }
                first.run(&format!("umask 000; {INIT}")).unwrap();
            });
            let wide = "find /etc/pbx-ha /etc/systemd/system/pbx-ha* ! -type l -perm /022; find /root /etc /var/lib /srv -name '*.join' -printf '%p %u %m\\n' | sort";
            let join_files = "/root/b.join root 600\n/root/c.join root 600\n";
            assert_eq!(first.run(wide).unwrap(), join_files);
            assert_eq!(prepared_rights(first), before);
        }

        #[test]
        fn join_keeps_copies_as_closed_as_their_originals_and_trusts_nothing_of_asterisks_user() {
            let office = PackagedServers::boot("ownJoin");
            let [first, second, voter] = &office.servers;
            first.run(&format!(r"{PLAIN}
            install -d -m 750 -g asterisk /etc/closed; echo a > /etc/closed/a.key
            echo b | install -D -m 600 -o asterisk /dev/stdin /etc/open/b.key
            printf '[general]\nkey = /etc/closed/a.key\nkey = /etc/open/b.key\n' > other.conf
            install -d -o asterisk /usr/local/share/asterisk/more/{{disk,system}}; cd /usr/local/share/asterisk/more; echo new | tee disk/x system/x
            cd /root; {INIT}")).unwrap();
            voter.receive(&first.home("c.join").unwrap()).unwrap();
            voter.run("umask 077; pbxctl join --yes c.join").unwrap();
            second.receive(&first.home("b.join").unwrap()).unwrap();
            // This Asterisk is not systemd's, so join ends it by its console.
            second.run(&format!("install -d -o asterisk /usr/local/share/asterisk/more /srv/disk /run/asterisk; mkdir /etc/system; echo old > /etc/system/x
            {AS_ASTERISK} ln -s /srv/disk /etc/system /usr/local/share/asterisk/more
            {AS_ASTERISK} asterisk > /dev/null 2>&1")).unwrap();
            office.wait(
                1,
                &format!("{AS_ASTERISK} asterisk -rx 'core waitfullybooted'"),
            );
            second
                .run(&format!("cd /etc/asterisk; {NAME_A_FOLDER}"))
                .unwrap();
            for (copy, message) in [
                (
                    "install -m 600 -o asterisk b.join /tmp/b.join",
                    "may have changed /tmp/b.join",
                ),
                (
                    "install -m 600 b.join /srv/disk/b.join",
                    "can write /srv/disk",
                ),
                (
                    "install -D -m 600 b.join /usr/share/asterisk/keys/b.join",
                    "is given to the user asterisk",
                ),
            ] {
                let said = office.refusal(1, &format!("{copy}; pbxctl join --yes $_"));
                assert!(said.contains(message), "{copy}: {said}");
            }
            let join = "rm /tmp/b.join; install -m 644 b.join /tmp; umask 077; pbxctl join --yes /tmp/b.join 2>&1";
            let said = second.run(join).unwrap();
            for warning in [
                "Asterisk's user can read /tmp/b.join",
                "/usr/local/share/asterisk/more/system/x is not copied",
            ] {
                assert!(said.contains(warning), "{said}");
            }
            office.wait_healthy(0);
            let found = "stat -c '%U:%G %a' /etc/closed/a.key /etc/open/b.key; cat /srv/disk/x /etc/system/*; find /run -name made-by-root";
            let expected = "root:asterisk 640\nasterisk:asterisk 600\nnew\nold\n";
            assert_eq!(second.run(found).unwrap(), expected);
        }

        #[test]
        fn secrets_that_the_sidecar_cannot_read_are_named() {
            const SHUT_OUT: &str = "the sidecar cannot read ";
            let office = PackagedServers::boot("ownRestored");
            let [first, _, voter] = &office.servers;
            let shut_out = |said: &str| {
                let rests = said.split(SHUT_OUT).skip(1);
                let paths = rests.filter_map(|rest| rest.split([':', ' ', '\n']).next());
                paths
                    .collect::<Vec<_>>()
                    .join(" ")
                    .replace("/etc/pbx-ha/", "")
            };
            let restore = "install -d /etc/pbx-ha; cd /etc/pbx-ha; install -d -m 700 home
                echo a | install -m 640 -g mail /dev/stdin backups.env
                echo b | install -m 600 /dev/stdin commands.env
                echo AGE-SECRET-KEY-1C | install -m 600 /dev/stdin office.txt; cd /root";
            let said = first
                .run(&format!("{PLAIN}; {restore}; {INIT} 2>&1"))
                .unwrap();
            assert_eq!(shut_out(&said), "backups.env home", "{said}");
            voter.receive(&first.home("c.join").unwrap()).unwrap();
            let said = voter.run(&format!(
                "{restore}; chmod 700 /root; install -d setup; install -m 644 c.join setup; cd setup; pbxctl join --yes c.join 2>&1"
            )).unwrap();
            assert_eq!(shut_out(&said), "backups.env home", "{said}");
            assert!(!said.contains("Asterisk's user can read"), "{said}");

            let check = |script: &str| {
                shut_out(
                    &voter
                        .run(&format!("{script}; pbxctl check || true"))
                        .unwrap(),
                )
            };
            let of_root = "/etc/systemd/system/pbx-ha-sidecar.service.d/root.conf";
            assert_eq!(check("true"), "backups.env home home/.curlrc");
            assert_eq!(
                check("chgrp pbx-ha /etc/pbx-ha/home; chmod 750 $_"),
                "backups.env"
            );
            assert_eq!(check("systemctl stop pbx-ha-sidecar"), "backups.env");
            let as_root = format!(
                r"printf '[Service]\nUser=root\nCapabilityBoundingSet=~\n' > {of_root}; systemctl daemon-reload"
            );
            assert_eq!(check(&as_root), "");
        }

        #[test]
        fn runner_admits_whoever_reads_the_key_and_a_gui_is_refused_by_the_check() {
            let office = PackagedServers::boot("ownRunner");
            let server = &office.servers[0];
            server.run("useradd --user-group deploy; install -d -m 750 -g asterisk /etc/pbx-ha
                install -m 640 -g asterisk /dev/stdin /etc/pbx-ha/sidecar.yaml << END
{cluster: a, node: a, nodes: [{name: a, address: '198.18.169.1:6940'}], asterisk: {}, heartbeat: {keyFile: /run/key}, services: [{name: a, command: [/usr/bin/true]}]}
END").unwrap();
            let socket = "/run/pbx-ha-services/socket";
            let acl = "echo 'a+ /run/key - - - - g:pbx-ha:r,m::r' | systemd-tmpfiles --create -";
            for (rights, then, admitted) in [
                ("-m 640 -g pbx-ha", "true", "sidecar\n"),
                ("-m 644 -o deploy -g deploy", "true", "sidecar\nasterisk\n"),
                ("-m 600 -o deploy -g deploy", acl, "sidecar\n"),
                ("-m 600", "true", "sidecar\nasterisk\n"),
            ] {
                server.run(&format!("install {rights} /dev/null /run/key; {then}; systemctl restart pbx-ha-services")).unwrap();
                // It is made after the other.
                office.wait(0, "test -S /run/pbx-ha-services/dumps");
                let found = server.run(&format!(
                    "! setpriv --reuid asterisk --regid asterisk --groups pbx-ha test -w {socket} || echo sidecar
                    ! {AS_ASTERISK} test -w {socket} || echo asterisk"
                ));
                assert_eq!(found.unwrap(), admitted, "{rights}; {then}");
            }

            let said = office.refusal(
                1,
                "install -d /var/www; echo folder=/var/www > pbx-ha-gui.list
                tar -cz pbx-ha-gui.list | /usr/lib/pbx-ha/gui join --check",
            );
            assert!(said.contains("/var/www, which is not asterisk's"), "{said}");
        }
    }
}
