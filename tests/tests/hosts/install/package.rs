//! The life of the Debian package on fresh servers, by the commands of docs/servers: an office's Asterisk becomes a cluster, fails over, is
//! upgraded, and runs alone again.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::Path;

use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::netns::{Host, Lan};
use pbx_tests::systemd_server::{self, Server, TIMEOUT, wait_healthy};

use super::rights::{
    AS_ASTERISK, NAME_A_FOLDER, OPEN_SECRETS, PREPARE_SECRETS, PREPARED,
    assert_secrets_stay_closed, prepared_rights,
};

const PAGE: &str = concat!(
    include_str!("../../../../docs/servers/install.md"),
    include_str!("../../../../docs/servers/upgrade.md"),
    include_str!("../../../../docs/last_server.md"),
);
const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(198, 18, 167, 50), 5060);
const INSTALL: &str = "apt-get install -y ./pbx-ha_*.deb";
const REMOVE_ASTERISK: &str = "dpkg --purge asterisk; ! id asterisk";
/// An office before pbx-ha. Extension 100 answers only where its key of AstDB, its script and its sound are.
const OFFICE: &str = r"cd /etc/asterisk
    printf '#include /etc/asterisk/phones.conf\n[udp]\ntype=transport\nbind=0.0.0.0\n' > pjsip.conf
    printf '[anonymous]\ntype=endpoint\nallow=ulaw\ndtls_private_key=/etc/office/phones.key\n' > phones.conf
    printf '[default]\nexten => 100,1,AGI(open.agi)\n same => n,GotoIf(${STAT(e,/usr/share/asterisk/sounds/custom/hello.gsm)}?:end)
        same => n,GotoIf($[${OPEN}${DB(office/open)} = 11]?:end)\n same => n,Answer()\n same => n,Echo()\n same => n(end),Busy()
        exten => 101,1,AGI(/opt/lookup)\n' > office.conf
    echo '#include office.conf' >> extensions.conf
    printf '#!/bin/sh\nwhile read -r line && [ -n \042$line\042 ]; do :; done\necho SET VARIABLE OPEN 1\nread -r line\n' |
        install -m 755 /dev/stdin /usr/share/asterisk/agi-bin/open.agi
    echo secret | install -D -m 600 -o asterisk /dev/stdin /etc/office/phones.key
    install -m 755 /dev/null /opt/lookup; touch /usr/local/share/asterisk/sounds/hello.gsm
    install -D /dev/null /usr/local/share/asterisk/more/linked/hello.gsm
    inbox=/var/spool/asterisk/voicemail/default/100/INBOX; mkdir -p $inbox
    printf '[message]\norigtime=1\n' > $inbox/msg0000.txt; echo audio > $inbox/msg0000.wav
    systemctl enable --now asterisk
    asterisk -rx 'database put office open 1'";
const ASTERISK_PID: &str = "pgrep --exact asterisk";

/// The page's command that begins with `start`, with the addresses of the test's network.
fn documented(start: &str) -> String {
    let mut commands = PAGE.lines().filter_map(|line| line.strip_prefix("    "));
    let command = commands.find(|line| line.starts_with(start)).unwrap();
    command
        .replace("192.0.2.1", "198.18.167.")
        .replace("192.0.2.", "198.18.167.")
}

fn boot(host: &Host, package: &Path, script: &str) -> Server {
    let server = Server::boot(host).unwrap();
    server.receive(package).unwrap();
    server.run(script).unwrap();
    server
}

fn assert_refused(server: &Server, command: &str, message: &str) {
    let error = format!("{:#}", server.run(command).unwrap_err());
    assert!(error.contains(message), "{command}: {error}");
}

fn call(client: &Host, target: SocketAddrV4) -> Call {
    Call::begin_with_audio(&client.path(), client.address, target, "100").unwrap()
}

/// The office's server, a second one and a voter, which are a healthy cluster; and a client.
fn start(name: &str) -> (Lan, [Server; 3]) {
    let lan = Lan::create(name, Ipv4Addr::new(198, 18, 167, 0), 4).unwrap();
    let (hosts, folder) = (lan.hosts(), tempfile::tempdir().unwrap());
    let package = systemd_server::package(folder.path()).unwrap();
    let first = boot(&hosts[0], &package, OFFICE);
    let second = boot(&hosts[1], &package, "true");
    let voter = boot(&hosts[2], &package, REMOVE_ASTERISK);
    set_up(&first, &second, &voter);
    wait_healthy([&first, &second], 0, &hosts[3], VIP).unwrap();
    (lan, [first, second, voter])
}

/// Runs `command` on the active, whose call must go on at the other server, and waits until both are healthy again.
fn move_role(servers: [&Server; 2], active: usize, command: &str, call: &mut Call, client: &Host) {
    std::thread::scope(|scope| {
        scope.spawn(|| servers[active].run(command).unwrap());
        call.wait_reinvite(TIMEOUT).expect(command);
    });
    wait_healthy(servers, 1 - active, client, VIP).expect(command);
}

#[test]
fn an_office_becomes_a_cluster_fails_over_is_upgraded_and_runs_alone_again() {
    let (lan, [first, second, voter]) = start("deb");
    let hosts = lan.hosts();
    let (servers, client) = ([&first, &second], &hosts[3]);
    second
        .run("runuser -u asterisk -- cat /etc/office/phones.key /var/spool/asterisk/voicemail/default/100/INBOX/msg0000.wav")
        .unwrap();
    assert_eq!(voter.report().unwrap().detail, "Voter");
    for report in servers.map(|server| server.report().unwrap()) {
        assert_eq!((report.problem, report.data_problems), (None, vec![]));
    }

    keep_habits(&first);

    // The second server answers extension 100 only with the office's data.
    let mut lasting = call(client, VIP);
    upgrade(servers, &voter);
    move_role(
        servers,
        0,
        "systemctl restart pbx-ha-sidecar",
        &mut lasting,
        client,
    );
    lasting.hang_up().unwrap();

    second.run("pbxctl switchover --yes").unwrap();
    wait_healthy(servers, 0, client, VIP).unwrap();
    first.run("dpkg --remove pbx-ha").unwrap();
    wait_until("the second server to serve", TIMEOUT, || {
        Ok(second.report().is_some_and(|one| one.detail == "Serving"))
    })
    .unwrap();
    let left = "nft list tables; ip -o address show to 198.18.167.50; ! pgrep 'asterisk|pbx'";
    assert_eq!(first.run(left).unwrap(), "");
    let purge = "test -e /etc/pbx-ha/key; dpkg --purge pbx-ha; test ! -e /etc/pbx-ha";
    first.run(purge).unwrap();
    first.run("systemctl enable --now asterisk").unwrap();
    let own = SocketAddrV4::new(hosts[0].address, VIP.port());
    call(client, own).hang_up().unwrap();
}

fn set_up(first: &Server, second: &Server, voter: &Server) {
    let plain = first.run(ASTERISK_PID).unwrap();
    for server in [first, second, voter] {
        server.run(INSTALL).unwrap();
        assert!(server.run("pgrep pbx").is_err());
    }
    let init = documented("pbxctl init");
    assert_refused(first, &init, "add --yes");
    let taken = init.replace("167.50", "167.4");
    assert_refused(first, &taken, "Another machine seems to have");
    let misspelt = init.replace("167.3", "167.33");
    assert_refused(first, &misspelt, "pbx-c does not answer at");
    assert_eq!(first.run(ASTERISK_PID).unwrap(), plain);
    first.run("test ! -e /etc/pbx-ha").unwrap();

    assert_secrets_stay_closed(first, || first.run(&format!("{init} --yes")).unwrap());
    assert_refused(first, &init, "belongs to a cluster already");
    let file = |name| first.home(name).unwrap();
    second.receive(&file("pbx-b.join")).unwrap();
    second.receive(&file("pbx-c.join")).unwrap();
    voter.receive(&file("pbx-c.join")).unwrap();
    assert_refused(second, "pbxctl join pbx-c.join", "is for pbx-c");

    let link = format!(
        "mkdir /etc/linked; install -d -o asterisk /usr/local/share/asterisk/more; {AS_ASTERISK} ln -s /etc/linked /usr/local/share/asterisk/more"
    );
    second.run(&format!("{link}; {PREPARE_SECRETS}")).unwrap();
    let prepared = prepared_rights(second);

    // Even while the first server cannot serve, the empty one does not.
    first.run("systemctl stop pbx-ha-asterisk").unwrap();
    let join = documented("pbxctl join");
    let said = std::thread::scope(|scope| {
        let joining = scope.spawn(|| second.run(&format!("{join} 2>&1")));
        scope.spawn(|| voter.run("pbxctl join pbx-c.join").unwrap());
        wait_until("a majority without the first server", TIMEOUT, || {
            let peers = second.report().and_then(|report| report.peers);
            Ok(peers.iter().flatten().any(|peer| peer.heard))
        })
        .unwrap();
        assert!(second.run("systemctl is-enabled pbx-ha-asterisk").is_err());
        first.run("systemctl start pbx-ha-asterisk").unwrap();
        joining.join().unwrap().unwrap()
    });
    assert_eq!(prepared_rights(second), prepared);
    assert!(!said.contains("the sidecar cannot read"), "{said}");
    assert_eq!(second.run("ls /etc/linked").unwrap(), "");
    assert!(
        said.contains("/opt/lookup, which this server lacks"),
        "{said}"
    );
    // The status says so too, until the program is there.
    let wait_lack = |expected: Option<&str>| {
        wait_until("the status to tell what the server lacks", TIMEOUT, || {
            let problem = second.report().and_then(|report| report.problem);
            Ok(problem.map_or(expected.is_none(), |it| {
                expected.is_some_and(|text| it.message.contains(text))
            }))
        })
    };
    wait_lack(Some("there is no program /opt/lookup")).unwrap();
    second.run("install -m 700 /dev/null /opt/lookup").unwrap();
    wait_lack(Some("/opt/lookup is not executable for Asterisk")).unwrap();
    second.run("chmod 755 /opt/lookup").unwrap();
    wait_lack(None).unwrap();
}

/// Debian's rotation of the logs, and a check of its stock files.
fn keep_habits(server: &Server) {
    // This is what invoke-rc.d runs for logrotate.
    let rotate = "cd /var/log/asterisk; grep -q 'asterisk logger-reload' /etc/logrotate.d/asterisk
        mv messages.log messages.log.1; /etc/init.d/asterisk logger-reload; test -e messages.log";
    server.run(rotate).unwrap();
    let misled = format!(
        "cd /run/pbx-ha/config/current; cp asterisk.conf /root; {NAME_A_FOLDER}; /etc/init.d/asterisk logger-reload || true
        cp /root/asterisk.conf .; find /run -name made-by-root"
    );
    assert_eq!(server.run(&misled).unwrap(), "");
    let stock = server.run("pbxctl check -f /etc/asterisk").unwrap();
    assert!(!stock.contains("warning"), "{stock}");
}

/// `check` finds a token that Asterisk's user can read, and one that the other servers lack.
fn check_token(server: &Server) {
    let wait_warnings = |count: usize| {
        wait_until("the warnings of check", TIMEOUT, || {
            let found = server.run("pbxctl check || true")?;
            let expected = [
                "Asterisk's user can read /etc/pbx-ha/token",
                "pbx-a does not accept the token",
            ];
            Ok(expected.iter().filter(|text| found.contains(*text)).count() == count)
        })
    };
    server.run("cp -p /etc/pbx-ha/token .; cd /etc/pbx-ha; chown asterisk token; echo 0123456789abcdef > token").unwrap();
    wait_warnings(2).unwrap();
    server
        .run("mv token /etc/pbx-ha/token; until pbxctl status --wait; do sleep 1; done")
        .unwrap();
    wait_warnings(0).unwrap();
}

/// Up to the restart of the active, which is the first server. To dpkg the same version is an upgrade like any other.
fn upgrade(servers: [&Server; 2], voter: &Server) {
    let closed = prepared_rights(servers[1]);
    let opened = format!(
        "cp -a /etc/pbx-ha closed; {OPEN_SECRETS}; pbxctl check; cp -aT closed /etc/pbx-ha"
    );
    let checked = servers[1].run(&opened).unwrap();
    for server in [voter, servers[1], servers[0]] {
        let processes = || server.run("pgrep 'asterisk|pbx-guard'").unwrap();
        let before = processes();
        let said = server.run("dpkg --install pbx-ha_*.deb 2>&1").unwrap();
        assert!(said.contains("nothing was restarted"), "{said}");
        assert_eq!(processes(), before);
    }
    for name in PREPARED {
        let warning = format!("Asterisk's user can read /etc/pbx-ha/{name}");
        assert!(checked.contains(&warning), "{checked}");
    }
    assert_eq!(prepared_rights(servers[1]), closed);
    let roots_file = "file=/etc/pbx-ha/sidecar.yaml; cp -p $file .; install -m 640 sidecar.yaml $file; pbxctl check || true; cp -p sidecar.yaml $file";
    let checked = servers[1].run(roots_file).unwrap();
    let warning = "the sidecar may not use /etc/pbx-ha/sidecar.yaml";
    assert!(checked.contains(warning), "{checked}");
    let restart = documented("pbxctl status --wait &&");
    for server in [voter, servers[1]] {
        server.run(&restart).unwrap();
        // systemctl returns before the guard has started the sidecar.
        server.run("pbxctl status --wait").unwrap();
        let old = "ls -l $(pgrep pbx | sed 's|.*|/proc/&/exe|') | grep deleted";
        assert!(server.run(old).is_err());
    }
    let reload = "old=$(pgrep -x pbx-sidecar); systemctl reload pbx-ha-sidecar; timeout 10 tail --pid $old --sleep-interval 0.1 -f /dev/null; pbxctl status --wait";
    servers[1].run(reload).unwrap();
    servers[0].run("pbxctl status --wait").unwrap();
}

mod extended {
    use std::process::Command;

    use pbx_tests::packages::{self, PackageSet};

    use super::*;

    #[test]
    fn call_outlives_each_way_to_restart_the_active_and_check_finds_a_bad_token() {
        let (lan, [first, second, _voter]) = start("debway");
        let (servers, client) = ([&first, &second], &lan.hosts()[3]);
        check_token(&second);
        let mut lasting = call(client, VIP);
        let commands = [
            "systemctl kill --signal KILL pbx-ha-asterisk",
            "systemctl restart pbx-ha-asterisk",
            "systemctl stop pbx-ha-asterisk; systemctl start pbx-ha-asterisk",
            "systemctl stop pbx-ha-sidecar; systemctl start pbx-ha-sidecar",
        ];
        for (turn, command) in commands.into_iter().enumerate() {
            move_role(servers, turn % 2, command, &mut lasting, client);
        }
        lasting.hang_up().unwrap();
    }

    #[test]
    fn two_servers_are_set_up_without_a_voter_and_the_last_one_is_forced() {
        let lan = Lan::create("debtwo", Ipv4Addr::new(198, 18, 167, 0), 3).unwrap();
        let (hosts, folder) = (lan.hosts(), tempfile::tempdir().unwrap());
        let package = systemd_server::package(folder.path()).unwrap();
        let first = boot(&hosts[0], &package, OFFICE);
        let second = boot(&hosts[1], &package, "install /dev/null /opt/lookup");
        let (servers, client) = ([&first, &second], &hosts[2]);
        for server in servers {
            server.run(INSTALL).unwrap();
        }
        let init = documented("pbxctl init --no-voter");
        first.run(&format!("{init} --yes")).unwrap();
        second.receive(&first.home("pbx-b.join").unwrap()).unwrap();
        second.run(&documented("pbxctl join")).unwrap();
        wait_healthy(servers, 0, client, VIP).unwrap();
        let mut lasting = call(client, VIP);
        let restart = "systemctl restart pbx-ha-asterisk";
        move_role(servers, 0, restart, &mut lasting, client);
        lasting.hang_up().unwrap();

        hosts[1].cut().unwrap();
        wait_until("the status to name the verb", TIMEOUT, || {
            Ok(first.run("pbxctl status | grep 'pbxctl force'").is_ok())
        })
        .unwrap();
        first.run("pbxctl force --yes").unwrap();
        call(client, VIP).hang_up().unwrap();
    }

    #[test]
    fn lintian_finds_no_error() {
        let lintian = PackageSet {
            purpose: "checking the Debian package",
            packages: &["lintian"],
        };
        packages::ensure(&[lintian]).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let package = systemd_server::package(folder.path()).unwrap();
        let mut lintian = Command::new("lintian");
        let output = lintian
            .args(["--allow-root", "--fail-on=error"])
            .arg(package);
        let output = output.output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}
