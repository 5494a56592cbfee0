//! A PBX with a web GUI, by a stand-in for FreePBX (`tests/assets/gui`), and its MariaDB as a service that follows the role (docs/freepbx.md).

use pbx_tests::systemd_server::START_PACKAGES;

use super::office::Office;

const LEADS: &str = "test $(mariadb -BNe 'select 0 + @@read_only') = 0; crontab -u asterisk -l | grep fwconsole; pgrep -fx 'sleep infinity'";
const IS_READ_ONLY: &str = "test $(mariadb -BNe 'select 0 + @@read_only') = 1";
const RECORDS: &str = "select count(*) from asteriskcdrdb.cdr where dst = 101";

fn start(name: &str) -> Office {
    let office = Office::boot(name);
    office.servers[0].install_gui().unwrap();
    office.servers[1].run(START_PACKAGES).unwrap();
    let said = office.form_cluster();
    assert!(said.contains("This server has FreePBX"), "{said}");
    office.wait(0, LEADS);
    wait_follows(&office, 1);
    office
}

fn wait_follows(office: &Office, at: usize) {
    office.wait(at, &format!("{IS_READ_ONLY}; test -z \"$(crontab -u asterisk -l; pgrep -fx 'sleep infinity')\"; /usr/lib/pbx-ha/mariadb check | grep level=Current"));
}

fn wait_sql(office: &Office, at: usize, query: &str, row: &str) {
    office.wait(at, &format!("test \"$(mariadb -BNe \"{query}\")\" = {row}"));
}

#[test]
fn gui_works_through_a_loss_of_power_and_without_the_package() {
    let office = start("gui");
    let [first, second, _] = &office.servers;
    office.wait(2, "pbxctl status");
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

    first.power_off().unwrap();
    office.wait(1, LEADS);
    second.add_extension(102).unwrap();
    office.call("102").unwrap().hang_up().unwrap();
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
    use pbx_tests::cluster::wait_until;
    use pbx_tests::systemd_server::{Server, TIMEOUT};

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
        office.wait_status("another user can change /usr/lib/pbx-ha/mariadb");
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

    /// Runs statements with the GUI's account, which has rights on its two databases only.
    fn sql_as_gui(server: &Server, statements: &str) {
        let password = "$(sed -n \"s/.*AMPDBPASS.* = '\\(.*\\)';/\\1/p\" /etc/freepbx.conf)";
        let client = format!("mariadb --comments -ufreepbxuser -p{password} asterisk");
        let script = format!("{client} << 'END'\n{statements}\nEND");
        server.run(&script).unwrap();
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
        let said = first
            .run("/usr/lib/pbx-ha/gui detect 2>&1 || true")
            .unwrap();
        assert_eq!(
            first.sql("select distinct * from asterisk.ran").unwrap(),
            ""
        );
        assert!(said.contains("freepbx_settings is a view"), "{said}");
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
