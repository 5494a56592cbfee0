//! `asterisk.managedDir`: Asterisk's files are edited once, on any server (docs/servers/configuration.md).

use std::net::SocketAddrV4;

use pbx_crds::names::HTTP_PORT;
use pbx_tests::http::{self, LOCAL};
use pbx_tests::systemd_server::{Server, TIMEOUT};

use super::office::{PLAIN, PackagedServers};
use super::root_inputs::console;

pub(super) fn add(extension: u32) -> String {
    format!(
        "printf 'exten => {extension},1,Answer()\\n same => n,Echo()\\n' >> /etc/asterisk/extensions.conf"
    )
}

pub(super) fn has(extension: u32) -> String {
    format!("asterisk -rx 'dialplan show {extension}@default' | grep Echo")
}

pub(super) fn start(name: &str, script: &str) -> PackagedServers {
    let office = PackagedServers::boot(name);
    office.servers[0]
        .run(&format!("{PLAIN}\n{script}"))
        .unwrap();
    office.form_cluster();
    office
}

/// Who may do what on a server that `init` has set up.
fn assert_closed(server: &Server) {
    let [token, read_token] =
        ["token", "read-token"].map(|flag| server.run(&format!("pbxctl ui --{flag}")).unwrap());
    let (token, read_token) = (Some(token.trim()), Some(read_token.trim()));
    let (namespace, outside) = (
        server.host.path(),
        SocketAddrV4::new(server.host.address, HTTP_PORT),
    );
    let get = |address, path, token: Option<&str>| {
        let answer = http::get_with_token(&namespace, address, path, token.unwrap_or_default());
        answer.map_or_else(|error| error.to_string(), |_| "got 200".into())
    };
    for (address, path, token, expected) in [
        (outside, "/metrics", None, "got 200"),
        (outside, "/v1/status", token, "got 403"),
        (outside, "/ui/", None, "got 403"),
        (LOCAL, "/v1/status", None, "got 401"),
        (LOCAL, "/v1/nodes/b/debug/flights", None, "got 401"),
        (LOCAL, "/v1/nodes/b/v1/status", read_token, "got 200"),
        (LOCAL, "/v1/backup", read_token, "got 401"),
    ] {
        let answer = get(address, path, token);
        assert!(answer.contains(expected), "{answer}");
    }
    let post = |address, token| {
        http::post(&namespace, address, "/v1/actions/pause", token, "")
            .unwrap()
            .0
    };
    assert_eq!([post(outside, token), post(LOCAL, read_token)], [403, 401]);

    let as_asterisk = |line: &str| server.run(&format!("runuser -u asterisk -- {line}"));
    as_asterisk("pbxctl status").unwrap();
    for line in [
        "cat /etc/pbx-ha/key",
        "cat /etc/pbx-ha/token",
        "cat /proc/$(pidof -s pbx-sidecar)/maps",
        "pbxctl pause",
    ] {
        assert!(as_asterisk(line).is_err(), "{line}");
    }
    server
        .run("systemd-analyze security --threshold=45 pbx-ha-sidecar")
        .unwrap();
}

fn assert_report_follows_no_link_as_root(server: &Server) {
    let script = "link=/var/lib/asterisk/pbx-ha-versions/$(ls /var/lib/asterisk/pbx-ha-versions | head -1)/linked.conf
        echo 'password = x' | install -m 600 /dev/stdin /etc/roots.conf; runuser -u asterisk -- ln -s /etc/roots.conf $link
        pbxctl report r.tar.gz; rm $link; tar -xOf r.tar.gz | grep -a linked.conf";
    let said = server.run(script).unwrap();
    assert!(said.contains("Permission denied"), "{said}");
}

mod extended {
    use super::*;

    #[test]
    fn edit_on_the_active_or_on_a_standby_reaches_all() {
        let office = start("edit", "");
        let [active, standby, _] = &office.servers;
        assert_closed(active);
        active.run(&add(101)).unwrap();
        office.wait_status("ConfigPending");
        office.wait(0, &has(101));
        standby
            .run(&format!(
                "{}; grep 0.0.0.0 /etc/asterisk/transports.conf",
                has(101)
            ))
            .unwrap();

        let said = standby.run(&format!("{}; pbxctl apply", add(102))).unwrap();
        assert!(said.contains("Version 3 is in effect on a."), "{said}");
        active
            .run(&format!(
                "{}; grep 102 /etc/asterisk/extensions.conf",
                has(102)
            ))
            .unwrap();

        let said = office.refusal(
            0,
            "echo 'alow=alaw' >> /etc/asterisk/pjsip.conf; pbxctl apply",
        );
        assert!(
            said.contains("is refused on b") && said.contains("pjsip.conf:5"),
            "{said}"
        );
        active
            .run("pbxctl versions 2>&1 | grep '^4 is refused on b'")
            .unwrap();
        assert!(
            active
                .run("pbxctl versions 4")
                .unwrap()
                .contains("+alow=alaw")
        );
        active
            .run("pbxctl apply --version 3; ! grep alow /etc/asterisk/pjsip.conf")
            .unwrap();
        office.wait(2, "pbxctl status");
        office.call("101").unwrap().hang_up().unwrap();
        console::assert_it_obeys_no_file_of_asterisk(active);
        assert_report_follows_no_link_as_root(active);
    }

    #[test]
    fn server_that_was_off_gets_the_edit_whichever_role_it_returns_to() {
        let office = start("editOff", "");
        let [first, second, _] = &office.servers;
        second.power_off().unwrap();
        office.wait_status("NodeDead");
        first
            .run(&format!("{}; pbxctl apply; {}", add(101), has(101)))
            .unwrap();
        second.power_on().unwrap();
        office.wait_healthy(0);
        second.run(&has(101)).unwrap();

        second.power_off().unwrap();
        first
            .run(&format!("{}; pbxctl apply --no-trial", add(102)))
            .unwrap();
        first.power_off().unwrap();
        second.power_on().unwrap();
        office.wait(1, "pbxctl status | grep 'b  *active  *Serving'");
        first.power_on().unwrap();
        office.wait(
            1,
            &format!("{}; grep 102 /etc/asterisk/extensions.conf", has(102)),
        );
        assert!(!office.status().contains("DataKeptAside"));
    }

    #[test]
    fn what_root_leaves_in_the_folder_is_followed_or_reported() {
        let office = start("editRoot", "");
        let [active, standby, _] = &office.servers;
        let said = office.refusal(0, "cd /etc/asterisk; (umask 077; cp rtp.conf new); mv new rtp.conf; pbxctl apply --no-trial");
        assert!(said.contains("rtp.conf is not read"), "{said}");
        active.run("cd /etc/asterisk; chown asterisk rtp.conf; mkdir -p d/e; echo 1 | tee d/a > d/e/b; pbxctl apply --no-trial
            first=$(pbxctl versions | awk 'END { print $1 }'); echo 2 > d/e/b; pbxctl apply --no-trial
            pbxctl apply --no-trial --version $first; grep 1 d/a; grep 1 d/e/b").unwrap();
        office.wait(1, "grep 1 /etc/asterisk/d/e/b");
        office.wait(2, "pbxctl status");

        standby
            .run("chown root /etc/asterisk; chmod 755 /etc/asterisk")
            .unwrap();
        office.wait_status("cannot write to /etc/asterisk");
    }

    #[test]
    fn site_that_loses_its_power_with_a_refused_file_starts_with_the_last_good_version() {
        let office = start("editBad", "");
        office.refusal(
            0,
            "echo '[broken' >> /etc/asterisk/pjsip.conf; pbxctl apply",
        );
        office.wait(1, "grep broken /etc/asterisk/pjsip.conf");
        for power in [Server::power_off, Server::power_on] {
            office.servers.iter().try_for_each(power).unwrap();
        }
        office.wait_status("Serving");
        office.wait_status("ConfigRejected");
        office.call("100").unwrap().hang_up().unwrap();
    }

    #[test]
    fn change_that_needs_a_restart_keeps_the_call_and_holds_up_no_other() {
        let office = start("editMove", "");
        let mut call = office.call("100").unwrap();
        office.servers[1]
            .run("systemctl stop pbx-ha-asterisk")
            .unwrap();
        let transport = "printf '[more]\\ntype=transport\\nbind=0.0.0.0:5070\\n' >> /etc/asterisk/transports.conf";
        let said = office.servers[0]
            .run(&format!(
                "{transport}; {}; pbxctl apply --no-trial",
                add(101)
            ))
            .unwrap();
        assert!(said.contains("needs a restart"), "{said}");
        office.servers[0].run(&has(101)).unwrap();
        office.servers[1]
            .run("systemctl start pbx-ha-asterisk")
            .unwrap();
        call.wait_reinvite(TIMEOUT).unwrap();
        call.hang_up().unwrap();
        office.servers[1]
            .run("asterisk -rx 'pjsip show transports' | grep 169.50:5070")
            .unwrap();
    }

    #[test]
    fn what_asterisk_saves_is_kept_on_all_servers_without_the_sidecars_additions() {
        let files = r"sed -i '1i[general]\nstatic=yes\nwriteprotect=no' extensions.conf
            printf '[general]\nenabled=yes\nbindaddr=127.0.0.1\n[crm]\nsecret=s\nwrite=all\n' > manager.conf";
        let office = start("editSave", files);
        let [first, second, _] = &office.servers;
        let before = first.run("cat /etc/asterisk/transports.conf").unwrap();
        // A save is undone by putting the file back.
        let undo = "cp /etc/asterisk/extensions.conf .; asterisk -rx 'dialplan add extension 776,1,Echo into default'; asterisk -rx 'dialplan save'
            timeout 9 sh -c 'until grep 776 /etc/asterisk/extensions.conf; do sleep 0.1; done'; cp extensions.conf /etc/asterisk";
        first.run(undo).unwrap();
        office.wait(
            0,
            &format!("asterisk -rx 'dialplan reload'; ! {}", has(776)),
        );
        first.run("asterisk -rx 'dialplan add extension 777,1,Echo into default'; asterisk -rx 'dialplan save' | grep successfully").unwrap();
        // The saved file becomes the active's own without a reload, which would drop the unsaved extension.
        let linked = first.run("readlink /run/pbx-ha/config/current").unwrap();
        first
            .run("asterisk -rx 'dialplan add extension 778,1,Echo into default'")
            .unwrap();
        let is_other = format!("test $(readlink /run/pbx-ha/config/current) != {linked}");
        office.wait(0, &is_other);
        first
            .run(&format!("sleep 3; {}; pbxctl status --wait", has(778)))
            .unwrap();
        first.run("asterisk -rx 'dialplan add extension 779,1,Echo into default'; asterisk -rx 'dialplan save'").unwrap();
        // At once after a save, during the trial of its change, and after that.
        for (phone, pause) in [("201", 0), ("202", 4), ("203", 4), ("204", 0)] {
            let update = format!(
                r"exec 3<> /dev/tcp/127.0.0.1/5038; printf 'Action: Login\r\nUsername: crm\r\nSecret: s\r\nEvents: off\r\n\r\nAction: UpdateConfig\r\nSrcFilename: pjsip.conf\r\nDstFilename: pjsip.conf\r\nAction-000000: NewCat\r\nCat-000000: {phone}\r\nAction-000001: Append\r\nCat-000001: {phone}\r\nVar-000001: type\r\nValue-000001: endpoint\r\n\r\n' >&3; timeout 9 head -n 5 <&3 | tail -n 1 | grep Success; sleep {pause}"
            );
            first.run(&update).unwrap();
        }
        office.wait(
            1,
            &format!(
                "{}; test $(asterisk -rx 'pjsip show endpoints' | grep -c 'Endpoint:  20') = 4",
                [777, 778, 779].map(has).join("; ")
            ),
        );
        // A row of saves while an edit is on trial, and a move at once after the last.
        let row = r#"echo ';' >> /etc/asterisk/voicemail.conf; sleep 4
            for n in $(seq 730 739); do sleep 1.5; asterisk -rx "dialplan add extension $n,1,Echo into default"; asterisk -rx 'dialplan save'; done
            pbxctl switchover --yes"#;
        first.run(row).unwrap();
        office.wait(
            1,
            "test $(asterisk -rx 'dialplan show default' | grep -c \"'73.' =>\") = 10",
        );
        office.wait(0, "pbxctl status");
        let saved = second
            .run("cat /etc/asterisk/pjsip.conf /etc/asterisk/extensions.conf")
            .unwrap();
        assert!(
            !saved.contains("pbx-ha") && !saved.contains("pbxha"),
            "{saved}"
        );
        assert_eq!(
            second.run("cat /etc/asterisk/transports.conf").unwrap(),
            before
        );
    }

    #[test]
    fn records_from_before_init_and_of_each_server_are_in_one_ordinary_file() {
        let past = r#"runuser -u asterisk -- sh -c 'mkdir -p /var/log/asterisk/cdr-csv; echo "before init" > /var/log/asterisk/cdr-csv/Master.csv'"#;
        let office = start("records", past);
        office.call("100").unwrap().hang_up().unwrap();
        office.wait(0, "pbxctl switchover --yes");
        office.wait_healthy(1);
        office.call("100").unwrap().hang_up().unwrap();
        let file = "/var/log/asterisk/all-servers/cdr-csv/Master.csv";
        let own = [0, 1].map(|at| {
            office.servers[at]
                .run("sleep 1; cat /var/log/asterisk/cdr-csv/Master.csv")
                .unwrap()
        });
        assert!(
            own[0].starts_with("before init\n") && own[1].contains("ANSWERED"),
            "{own:?}"
        );
        for at in [0, 1] {
            office.wait(
                at,
                &format!(
                    "test $(wc -l < {file}) = {}; pbxctl records | cmp - {file}",
                    own.concat().lines().count()
                ),
            );
            assert_eq!(
                office.servers[at].run(&format!("cat {file}")).unwrap(),
                own.concat()
            );
        }
    }

    #[test]
    fn pin_is_written_through_and_users_of_manager_conf_keep_their_rules() {
        let manager = r"printf '[general]\nenabled=yes\n[crm]\nsecret=s\nread=all,nonsense\ndeny=0.0.0.0/0.0.0.0\npermit=198.18.169.0/255.255.255.0\ndeny=198.18.169.3\n' > manager.conf";
        let office = start("editAmi", manager);
        let login = |user: &str| {
            format!(
                r"exec 3<> /dev/tcp/198.18.169.1/5038; printf 'Action: Login\r\nUsername: {user}\r\nSecret: s\r\n\r\n' >&3; timeout 9 head -n 2 <&3 | grep Success"
            )
        };
        office.servers[1].run(&login("crm")).unwrap();
        assert!(office.servers[2].run(&login("crm")).is_err());
        office.servers[0].run(r"printf '[new]\nsecret=s\n' >> /etc/asterisk/manager.conf; pbxctl apply --no-trial").unwrap();
        office.servers[2].run(&login("new")).unwrap();

        // As app_voicemail saves a PIN that was changed by phone.
        let secret = r"printf '[general]\npassword = 4321\n' > /tmp/pin; runuser -u asterisk -- install -D /tmp/pin /var/spool/asterisk/voicemail/default/100/secret.conf";
        office.servers[0].run(secret).unwrap();
        office.wait(1, "grep -x '100 => 4321,Ann' /etc/asterisk/voicemail.conf");
    }

    #[test]
    fn going_back_keeps_a_pin_that_was_changed_by_phone() {
        let office = start("editPin", "");
        let [active, standby, _] = &office.servers;
        active.run(&format!("{}; pbxctl apply", add(799))).unwrap();
        // As app_voicemail saves it.
        let secret = "/var/spool/asterisk/voicemail/default/100/secret.conf";
        active.run(&format!(r"printf '[general]\npassword = 4321\n' > /tmp/pin; runuser -u asterisk -- install -D /tmp/pin {secret}")).unwrap();
        let has_pin = "grep -x '100 => 4321,Ann' /etc/asterisk/voicemail.conf";
        office.wait(0, &format!("{has_pin}; pbxctl apply; sleep 2"));
        standby.run("pbxctl apply --version 1").unwrap();
        for server in [active, standby] {
            server.run(&format!("{has_pin}; ! {}", has(799))).unwrap();
        }
        active
            .run("sed -i s/4321/1234/ /etc/asterisk/voicemail.conf; pbxctl apply")
            .unwrap();
        office.wait(1, &format!("test ! -e {secret}"));
    }
}
