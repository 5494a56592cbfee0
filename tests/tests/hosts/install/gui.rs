//! A PBX with a web GUI, by a stand-in for FreePBX (`tests/assets/gui`), and its MariaDB as a service that follows the role (docs/freepbx.md).

use pbx_tests::systemd_server::{START_PACKAGES, Server};

use super::office::PackagedServers;
use super::root_inputs::{gui_settings, services, terminal};

pub const LEADS: &str = "test $(mariadb -BNe 'select 0 + @@read_only') = 0; crontab -u asterisk -l | grep fwconsole; pgrep '^PM2 v'";
pub const IS_READ_ONLY: &str = "test $(mariadb -BNe 'select 0 + @@read_only') = 1";
const RECORDS: &str = "select count(*) from asteriskcdrdb.cdr where dst = 101";

pub fn start(name: &str) -> PackagedServers {
    let office = PackagedServers::boot(name);
    office.servers[0].install_gui().unwrap();
    office.servers[1].run(START_PACKAGES).unwrap();
    let said = office.form_cluster();
    assert!(
        said.contains("This server has FreePBX") && said.contains("ufw allow 443/tcp"),
        "{said}"
    );
    office.wait(0, LEADS);
    wait_follows(&office, 1);
    office
}

pub fn wait_follows(office: &PackagedServers, at: usize) {
    office.wait(at, &format!("{IS_READ_ONLY}; test -z \"$(crontab -u asterisk -l; pgrep '^PM2 v')\"; /usr/lib/pbx-ha/mariadb check | grep level=Current"));
}

pub fn wait_sql(office: &PackagedServers, at: usize, query: &str, row: &str) {
    office.wait(at, &format!("test \"$(mariadb -BNe \"{query}\")\" = {row}"));
}

/// A client with the GUI's account, which has rights on its two databases only.
const GUI_CLIENT: &str = "mariadb --comments -ufreepbxuser -p$(sed -n \"s/.*AMPDBPASS.* = '\\(.*\\)';/\\1/p\" /etc/freepbx.conf) asterisk";

pub fn sql_as_gui(server: &Server, statements: &str) {
    let script = format!("{GUI_CLIENT} << 'END'\n{statements}\nEND");
    server.run(&script).unwrap();
}

#[test]
fn gui_works_through_a_loss_of_power_and_without_the_package() {
    let office = start("gui");
    let [first, second, _] = &office.servers;
    office.call("600").unwrap().hang_up().unwrap();
    office.wait(2, "pbxctl status");
    assert_eq!(
        first.run("cat fwconsole.log").unwrap(),
        "start\n",
        "root ran the GUI's code after its installation"
    );
    let standby = second.run("pgrep -x asterisk").unwrap();
    assert!(
        first
            .add_extension(101)
            .unwrap()
            .contains("is in effect on a.")
    );
    office.call("101").unwrap().hang_up().unwrap();
    office.wait(
        1,
        "asterisk -rx 'dialplan show 101@from-internal' | grep Echo",
    );
    assert_eq!(second.run("pgrep -x asterisk").unwrap(), standby);
    assert!(second.add_extension(109).is_err());
    wait_sql(&office, 1, RECORDS, "1");

    // The GUI's job writes to the database each minute, and a commit that the loss of power interrupts is set aside. The boot starts cron again.
    office.wait(0, "systemctl stop cron; ! pgrep -x cron");
    first.power_off().unwrap();
    office.wait(1, LEADS);
    second.add_extension(102).unwrap();
    office.call("102").unwrap().hang_up().unwrap();
    office.call("600").unwrap().hang_up().unwrap();
    office.call("101").unwrap().hang_up().unwrap();
    second.run("pbxctl backup b.tar.gz; tar -xOf b.tar.gz services/mariadb | grep 'User 102'; pbxctl restore --yes b.tar.gz").unwrap();

    first.power_on().unwrap();
    office.wait_healthy(1);
    wait_follows(&office, 0);
    wait_sql(&office, 0, RECORDS, "2");
    second.run("pbxctl switchover --yes").unwrap();
    office.wait(0, LEADS);
    wait_follows(&office, 1);
    office.wait(2, "pbxctl status");

    terminal::assert_kept_from(first, "/usr/lib/pbx-ha/gui apply", &["fwconsole"]);
    gui_settings::assert_no_shell_runs_one(first);
    gui_settings::assert_no_session_of_root_reads_one(first);
    gui_settings::assert_none_gives_away_another_site(first);
    services::assert_asterisk_can_give_no_order(first);
    services::assert_no_program_runs_that_asterisk_can_replace(first);

    second.run("dpkg --remove pbx-ha").unwrap();
    first
        .run("dpkg --remove pbx-ha; systemctl enable --now freepbx")
        .unwrap();
    first.add_extension(103).unwrap();
    first
        .run(&format!(
            "{LEADS}; asterisk -rx 'dialplan show 103@from-internal' | grep Echo"
        ))
        .unwrap();
    assert_eq!(
        first.sql("select count(*) from asterisk.users").unwrap(),
        "4\n"
    );
}

mod extended {
    use std::net::SocketAddrV4;

    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::systemd_server::TIMEOUT;

    use super::super::office::INIT;
    use super::*;

    #[test]
    fn database_leads_through_a_restart_of_the_sidecar_and_not_without_one() {
        let office = start("guiLease");
        let first = &office.servers[0];
        let commands = "journalctl -u pbx-ha-services | grep -c 'command has ended'";
        let before = first.run(commands).unwrap();
        first
            .run("systemctl reload pbx-ha-sidecar; sleep 5")
            .unwrap();
        assert_eq!(first.run(commands).unwrap(), before);

        first.run("pkill -STOP -f 'pbx-sidecar run'").unwrap();
        office.wait(0, IS_READ_ONLY);
        office.wait(1, LEADS);
        first.run("pkill -CONT -f 'pbx-sidecar run'").unwrap();
        office.wait_healthy(1);

        first.run("systemctl stop mariadb").unwrap();
        office.wait_status("mariadb does not follow on a");
        let copies = first.report().unwrap().copies;
        assert!(
            copies
                .iter()
                .any(|it| it.name == "mariadb" && it.is_lacking())
        );
        first
            .run("systemctl start mariadb; chown asterisk /usr/lib/pbx-ha/mariadb")
            .unwrap();
        office.wait_status(
            "root does not use /usr/lib/pbx-ha/mariadb, since another user can change",
        );
    }

    #[test]
    fn diverged_history_is_saved_and_its_call_records_are_handed_over() {
        let office = start("guiSplit");
        let [first, second, _] = &office.servers;
        second.power_off().unwrap();
        first.add_extension(101).unwrap();
        office.call("101").unwrap().hang_up().unwrap();
        wait_sql(&office, 0, RECORDS, "1");
        first.power_off().unwrap();
        second.power_on().unwrap();
        office.wait(1, LEADS);
        second.add_extension(102).unwrap();
        first.power_on().unwrap();
        wait_sql(&office, 1, RECORDS, "1");
        wait_follows(&office, 0);
        office.wait_status("mariadb on a");
        first.run("grep 'User 101' /var/lib/pbx-ha-mariadb/set-aside-*; grep 102 /etc/asterisk/extensions_additional.conf").unwrap();
    }

    #[test]
    fn commit_that_a_loss_of_power_interrupts_is_set_aside() {
        let office = start("guiCommit");
        let [first, second, _] = &office.servers;
        first.add_extension(101).unwrap();
        first.host.cut().unwrap();
        let until_logged =
            "position() { mariadb -BNe 'select @@gtid_binlog_pos'; }; before=$(position)
            setsid --fork runuser -u asterisk -- /usr/sbin/fwconsole job --run &> /dev/null
            while [ $(position) = $before ]; do test $SECONDS -lt 10; done";
        first.run(until_logged).unwrap();
        first.power_off().unwrap();
        office.wait(1, LEADS);
        let users = second.sql("select extension from asterisk.users order by 1");
        assert_eq!(users.unwrap(), "100\n101\n");

        first.power_on().unwrap();
        office.wait_status("DataKeptAside: mariadb on a");
        wait_follows(&office, 0);
        first.run("rm /var/lib/pbx-ha-mariadb/set-aside-*").unwrap();
        office.wait(2, "pbxctl status");
    }

    #[test]
    fn switchover_keeps_each_confirmed_commit_and_sets_nothing_aside() {
        let office = start("guiWrites");
        for turn in 0..6 {
            let (from, to) = (turn % 2, 1 - turn % 2);
            let (old, new) = (&office.servers[from], &office.servers[to]);
            office.wait(2, "pbxctl status");
            sql_as_gui(old, "create or replace table writes (n int primary key)");
            // The client ends at its first error, when the database has become read-only.
            let confirmed = old.run(&format!(
                "seq 20000 | sed 's/.*/insert into writes values (&); select &; do sleep(0.002);/' | {GUI_CLIENT} --unbuffered -BN > confirmed &
                pbxctl switchover --yes >&2; wait; tail -n 1 confirmed"
            ));
            let confirmed: u32 = confirmed.unwrap().trim().parse().unwrap();
            office.wait(to, LEADS);
            wait_follows(&office, from);
            let kept = new.sql(&format!(
                "select count(*) from asterisk.writes where n <= {confirmed}"
            ));
            assert_eq!(kept.unwrap(), format!("{confirmed}\n"), "turn {turn}");
            old.run("! ls /var/lib/pbx-ha-mariadb/set-aside-*").unwrap();
        }
    }

    #[test]
    fn text_of_a_statement_that_fails_on_the_standby_is_not_run() {
        let office = start("guiText");
        let [first, second, _] = &office.servers;
        // Without strict mode the block size is only a warning, and the standby has that mode.
        sql_as_gui(
            first,
            "set innodb_strict_mode = 0;
            create table t (a int) /*\nlogged: 0-1-db[$(touch${IFS}/root/ran)]\nMaster_Host:\tx\n*/ key_block_size = 3; drop table t;",
        );
        office.wait(1, "test -e ran || ls /var/lib/pbx-ha-mariadb/set-aside-*");
        assert!(!second.home("ran").unwrap().exists());
        wait_follows(&office, 1);
    }

    #[test]
    fn names_of_columns_and_a_view_run_nothing_as_the_databases_root() {
        let office = start("guiNames");
        let [first, second, _] = &office.servers;
        sql_as_gui(
            first,
            "create table cdr (`a\n1);set global max_connections=77;#\nb\\``;` int, n int);
            create table ran (account text) engine = Aria;
            delimiter //
            create function f() returns int sql security invoker begin insert into ran values (current_user()); return 1; end//",
        );
        wait_sql(
            &office,
            1,
            "select count(*) from mysql.proc where name = 'f'",
            "1",
        );
        second
            .sql("insert into asterisk.cdr values (5, 6)")
            .unwrap();
        let has_run = "select @@max_connections = 77";
        wait_until("the record to be handed over", TIMEOUT, || {
            Ok(second.sql(has_run)? == "1\n"
                || first.sql("select * from asterisk.cdr")? == "5\t6\n")
        })
        .unwrap();
        assert_eq!(second.sql(has_run).unwrap(), "0\n");
        wait_follows(&office, 1);

        sql_as_gui(
            first,
            "rename table freepbx_settings to old; create sql security invoker view freepbx_settings as select * from old where f();",
        );
        first.run("/usr/lib/pbx-ha/gui detect").unwrap();
        assert_eq!(
            first.sql("select distinct * from asterisk.ran").unwrap(),
            "freepbxuser@localhost\n"
        );
    }

    #[test]
    fn a_restore_with_the_database_brings_back_all_of_an_extension_and_keeps_later_call_records() {
        let office = start("guiRestore");
        let [first, second, _] = &office.servers;
        first.add_extension(101).unwrap();
        // The web root would replace the fwconsole that is watched below.
        first.run("pbxctl backup --no-recordings b.tar.gz").unwrap();
        office.call("101").unwrap().hang_up().unwrap();
        wait_sql(&office, 0, RECORDS, "1");
        first
            .sql("delete from asterisk.users where extension = 101")
            .unwrap();
        first.run("sed -i /^101/d /etc/asterisk/voicemail.conf; asterisk -rx 'database del AMPUSER 101'").unwrap();
        first.add_extension(102).unwrap();
        first
            .run("asterisk -rx 'database put CF 100 0900'")
            .unwrap();

        second.receive(&first.home("b.tar.gz").unwrap()).unwrap();
        let said = office.refusal(1, "pbxctl restore --yes --with-database b.tar.gz");
        assert!(said.contains("run this there"), "{said}");
        let restore = "pbxctl restore --yes --with-database b.tar.gz";
        terminal::assert_kept_from(first, restore, &["fwconsole", "tar"]);
        let has_all = "asterisk -rx 'voicemail show users' | grep 'User 101'; asterisk -rx 'database get AMPUSER 101' | grep 'User 101'
            asterisk -rx 'database get CF 100' | grep 'not found'
            asterisk -rx 'dialplan show 101@from-internal' | grep Echo; ! grep -r 'exten => 102' /etc/asterisk";
        first.run(has_all).unwrap();
        office.wait(1, has_all);
        wait_sql(
            &office,
            1,
            "select group_concat(extension) from asterisk.users",
            "100,101",
        );
        wait_sql(&office, 1, RECORDS, "1");
        first
            .run("tar -xOf /var/backups/pbx-ha/*.tar.gz services/mariadb | grep 'User 102'")
            .unwrap();
        office.wait(2, "pbxctl status");
    }

    #[test]
    fn a_restore_with_the_database_replaces_a_broken_table_and_keeps_modes() {
        let office = start("guiBroken");
        let [first, ..] = &office.servers;
        first.add_extension(101).unwrap();
        let script = "/etc/asterisk/notify.sh";
        first.run(&format!("install -m 750 -o asterisk /dev/null {script}; echo true > {script}; pbxctl apply --no-trial; pbxctl backup b.tar.gz; rm {script}")).unwrap();
        first.sql("set sql_log_bin = 0; alter table asterisk.users discard tablespace; alter table asteriskcdrdb.cdr discard tablespace").unwrap();
        let said = first
            .run("pbxctl restore --yes --with-database b.tar.gz 2>&1")
            .unwrap();
        assert!(
            said.contains("without a whole copy")
                && said.contains("asteriskcdrdb.cdr cannot be handed over"),
            "{said}"
        );
        wait_sql(
            &office,
            0,
            "select group_concat(extension) from asterisk.users",
            "100,101",
        );
        assert_eq!(first.run(&format!("stat -c %a {script}")).unwrap(), "750\n");
    }

    #[test]
    fn a_custom_file_with_a_syntax_error_holds_up_no_apply() {
        let office = start("guiSyntax");
        let [first, second, _] = &office.servers;
        let custom = "/etc/asterisk/extensions_custom.conf";
        first.run(&format!("printf '[own]\\nexten => 1,1,Echo()\\n' > {custom}; pbxctl apply --no-trial; echo '[open' >> {custom}")).unwrap();
        let said = office.refusal(
            0,
            "runuser -u asterisk -- /var/www/html/admin/add-extension 101",
        );
        assert!(
            said.contains("in effect") && said.contains("extensions_custom.conf:3"),
            "{said}"
        );
        office.call("101").unwrap().hang_up().unwrap();
        office.wait_status("extensions_custom.conf:3");
        second.power_off().and_then(|()| second.power_on()).unwrap();
        office.wait(1, "asterisk -rx 'dialplan show own' | grep Echo; asterisk -rx 'dialplan show 101@from-internal' | grep Echo");
        first.run(&format!("sed -i /open/d {custom}")).unwrap();
        office.wait(2, "pbxctl status");
    }

    #[test]
    fn on_a_standby_a_custom_file_counts_and_a_generated_one_does_not() {
        let office = start("guiEdit");
        let [first, second, _] = &office.servers;
        let generated = "/etc/asterisk/extensions_additional.conf";
        let said = office.refusal(1, &format!("echo ';stale' >> {generated}; pbxctl apply"));
        assert!(said.contains("changed only on the active"), "{said}");
        second.run("printf '[own]\\nexten => 1,1,Echo()\\n' >> /etc/asterisk/extensions_custom.conf; pbxctl apply --no-trial").unwrap();
        first
            .run(&format!(
                "asterisk -rx 'dialplan show own' | grep Echo; ! grep stale {generated}"
            ))
            .unwrap();
    }

    #[test]
    fn what_a_server_lacks_is_reported_until_it_is_mended_or_acknowledged() {
        const FAIL2BAN: &str = "printf '[Service]\\nExecStart=sleep 9999\\n' > /etc/systemd/system/fail2ban.service; systemctl start fail2ban";
        let office = PackagedServers::boot("guiLacks");
        let [first, second, _] = &office.servers;
        first
            .install_gui()
            .and_then(|()| first.run(FAIL2BAN))
            .unwrap();
        second.run(START_PACKAGES).unwrap();
        let said = office.form_cluster();
        assert!(
            said.contains("would serve without the unit fail2ban"),
            "{said}"
        );
        office.wait_status(
            "ServiceWarning: gui on b: this server would serve without the unit fail2ban",
        );
        terminal::assert_kept_from(first, "pbxctl acknowledge ServiceWarning", &["tee"]);
        office.wait(
            2,
            "pbxctl status > s; grep 'Acknowledged.*ServiceWarning' s",
        );
        first.run("rm /etc/asterisk/pbx-ha-acknowledged").unwrap();
        office.wait_status("would serve without");
        second.run(FAIL2BAN).unwrap();
        office.wait(2, "pbxctl status");

        first.sql("update asterisk.freepbx_settings set value = 1 where keyword = 'LAUNCH_AGI_AS_FASTAGI'").unwrap();
        first.add_extension(101).unwrap();
        office.wait_status("until Node.js has started");
    }

    #[test]
    fn settings_that_a_restore_has_undone_are_named_with_the_command_that_mends_them() {
        let office = start("guiUndone");
        let first = &office.servers[0];
        let set = "update asterisk.freepbx_settings set value";
        first
            .sql(&format!(
                "{set} = '' where keyword = 'POST_RELOAD'; {set} = 0 where keyword = 'CDR_BATCH'"
            ))
            .unwrap();
        for part in [
            "without POST_RELOAD",
            "unless CDR_BATCH is 1",
            "/usr/lib/pbx-ha/gui adapt",
        ] {
            office.wait_status(part);
        }
        first.run("/usr/lib/pbx-ha/gui adapt").unwrap();
        office.wait(2, "pbxctl status");
        let applied = first.add_extension(101).unwrap();
        assert!(applied.contains("is in effect on a."), "{applied}");
    }

    #[test]
    fn call_that_a_move_interrupts_has_its_seconds_in_the_report_and_leaves_no_warning() {
        let office = start("guiRecord");
        let [first, second, _] = &office.servers;
        let mut call = office.call("600").unwrap();
        // The new active's database is late.
        second
            .run("sleep 3; systemctl kill --signal STOP pbx-ha-services")
            .unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| first.run("pkill -KILL -x asterisk").unwrap());
            call.wait_reinvite(pbx_tests::systemd_server::TIMEOUT)
                .unwrap();
        });
        second
            .run("sleep 4; systemctl kill --signal CONT pbx-ha-services")
            .unwrap();
        let completed = "select count(*) from asteriskcdrdb.cdr where dcontext = 'pbxha-records' and billsec between 3 and 60";
        wait_sql(&office, 1, completed, "1");
        office.wait(2, "pbxctl status");
        call.hang_up().unwrap();
    }

    #[test]
    fn fwconsole_restart_hands_over_and_no_pm2_stays_on_a_standby() {
        let office = start("guiRestart");
        let first = &office.servers[0];
        first.run("pkill '^PM2 v'; while pgrep '^PM2 v'; do sleep 0.1; done; runuser -u asterisk -- /var/www/html/admin/pm2").unwrap();
        let said = first
            .run("PATH=/usr/local/sbin:$PATH fwconsole restart 2>&1")
            .unwrap();
        assert!(said.contains("hands its role over"), "{said}");
        office.wait_healthy(1);
        wait_follows(&office, 0);
        assert_eq!(first.run("pgrep -cx asterisk").unwrap(), "1\n");

        // What FreePBX's own `fwconsole restart` leaves, when it starts Asterisk in the same moment as the guard.
        first.run("rm /run/asterisk/asterisk.ctl; safe_asterisk -U asterisk -G asterisk > /dev/null 2>&1").unwrap();
        office.wait(0, "journalctl -u pbx-ha-services | grep 'a second Asterisk'; test $(pgrep -c '^(safe_)?asterisk$') = 1; asterisk -rx 'core show uptime'");
        office.wait_healthy(1);
    }

    #[test]
    fn an_init_that_fails_leaves_the_former_pbx_and_can_be_run_again() {
        let office = PackagedServers::boot("guiUndo");
        let [first, second, _] = &office.servers;
        first.install_gui().unwrap();
        first.run("mkdir /etc/asterisk/.git; chown root /etc/asterisk; chmod g+w /etc/asterisk; mv /usr/sbin/nft /usr/sbin/real-nft").unwrap();
        let set_nft = |script: &str| {
            first
                .run(&format!(
                    "printf '#!/bin/sh\\n%s\\n' '{script}' > /usr/sbin/nft; chmod +x /usr/sbin/nft"
                ))
                .unwrap()
        };
        let (asterisk, ring_group) = (
            first.run("pgrep -x asterisk").unwrap(),
            SocketAddrV4::new(first.host.address, 5060),
        );
        let phone = &office.lan.hosts()[3];
        let assert_plain = || {
            office.wait(0, &format!("{LEADS}; systemctl is-active freepbx; test ! -e /etc/pbx-ha/sidecar.yaml -a ! -e b.join"));
            Call::begin(&phone.path(), phone.address, ring_group, "600")
                .and_then(Call::hang_up)
                .unwrap();
        };

        set_nft("echo syntax error >&2; exit 1");
        let said = office.refusal(0, INIT);
        assert!(
            said.contains("nothing was stopped") && said.contains("nft refused"),
            "{said}"
        );
        assert_eq!(first.run("pgrep -x asterisk").unwrap(), asterisk);
        assert_plain();

        set_nft("test $1 = --check");
        let said = office.refusal(0, INIT);
        assert!(
            said.contains("cannot close MariaDB") && said.contains("The former PBX runs again"),
            "{said}"
        );
        assert_plain();

        // Only the sidecar's fence fails, which is the last step.
        set_nft(r#"test $(id -u) = 0 && exec /usr/sbin/real-nft "$@""#);
        let said = office.refusal(0, INIT);
        assert!(
            said.contains("FenceNotLoaded") && said.contains("The former PBX runs again"),
            "{said}"
        );
        assert_plain();
        assert_eq!(
            first.add_extension(101).unwrap(),
            "",
            "Apply still has the hook"
        );
        assert_plain();

        first.run("mv /usr/sbin/real-nft /usr/sbin/nft").unwrap();
        second.run(&format!("{START_PACKAGES} asterisk")).unwrap();
        office.form_cluster();
        office.wait(0, LEADS);
        office.call("600").unwrap().hang_up().unwrap();
        assert_eq!(
            first
                .run("stat -c %U /etc/asterisk /etc/asterisk/.git")
                .unwrap(),
            "root\nroot\n"
        );

        // What the manual says for beginning anew leaves MariaDB read-only.
        for server in &office.servers {
            server
                .run("systemctl stop pbx-ha-sidecar; rm /etc/pbx-ha/sidecar.yaml")
                .unwrap();
        }
        office.wait(0, IS_READ_ONLY);
        // So `init` has a setting to change.
        first
            .sql("update asterisk.freepbx_settings set value = 9 where keyword = 'CDR_BATCH_SIZE'")
            .unwrap();
        office.form_cluster();
        office.wait(0, LEADS);
        wait_follows(&office, 1);
    }

    #[test]
    fn empty_database_never_leads() {
        let office = start("guiEmpty");
        let [first, second, _] = &office.servers;
        first.power_off().unwrap();
        second.run("data=$(mariadb -BNe 'select @@datadir'); systemctl stop mariadb; rm -r ${data:?}/*; mariadb-install-db --user=mysql; systemctl start mariadb").unwrap();
        office.wait_status("mariadb does not lead on b");
        second.run(IS_READ_ONLY).unwrap();
        office.call("100").unwrap().hang_up().unwrap();
        first.power_on().unwrap();
        office.wait_healthy(1);
        second.run("pbxctl switchover --yes").unwrap();
        office.wait(0, LEADS);
        wait_follows(&office, 1);
    }
}
