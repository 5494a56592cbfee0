//! Fresh copies, backups and restores of MariaDB (docs/reference/mariadb.md).

use std::fs;
use std::net::Ipv4Addr;

use pbx_tests::cluster::wait_until;
use pbx_tests::netns::Lan;
use pbx_tests::systemd_server::{self, Server, TIMEOUT};
use pbx_tests::test_cluster::repository;

const SERVICE: &str = "/usr/lib/pbx-ha/mariadb";
const AS_ROOT: &str = "mariadb --comments --binary-mode -BN";
const AS_GUI: &str = "mariadb --comments -ufreepbxuser -p@DATABASE_PASSWORD@ asterisk";
/// They override the character set that a client asks for, and end the session of each account that `init_connect` applies to.
const OFFICE_SETTINGS: &str = r#"[mariadbd]\ncharacter-set-server = latin1\ncollation-server = latin1_swedish_ci\nskip-character-set-client-handshake\ninit-connect = "SET NAMES latin1; INSERT INTO audit.logins VALUES (1)"\n"#;

/// Two replicated databases with the GUI's tables and account, and without a cluster. Each server has the files of `tests/assets/mariadb`.
struct Pair {
    active: Server,
    standby: Server,
    _lan: Lan,
}

impl Pair {
    fn start(name: &str) -> Self {
        let lan = Lan::create(name, Ipv4Addr::new(198, 18, 169, 0), 2).unwrap();
        let (folder, assets) = (
            tempfile::tempdir().unwrap(),
            repository().join("tests/assets"),
        );
        let mut files = vec![
            systemd_server::package(folder.path()).unwrap(),
            assets.join("gui/databases.sql"),
        ];
        files.extend(
            fs::read_dir(assets.join("mariadb"))
                .unwrap()
                .map(|it| it.unwrap().path()),
        );
        let [active, standby] = [0, 1].map(|at| {
            let server = Server::boot(&lan.hosts()[at]).unwrap();
            files.iter().try_for_each(|it| server.receive(it)).unwrap();
            server.run("printf '127.0.0.1 localhost\n198.18.169.1 a\n198.18.169.2 b\n' > /etc/hosts; dpkg --install pbx-ha_*.deb; systemctl start mariadb").unwrap();
            server
        });
        active.run(&format!("mariadb < databases.sql; {SERVICE} init 198.18.169.1 198.18.169.2 > secrets; {SERVICE} lead")).unwrap();
        standby.receive(&active.home("secrets").unwrap()).unwrap();
        standby
            .run(&format!(
                "{SERVICE} join 198.18.169.2 < secrets; {SERVICE} follow 198.18.169.1"
            ))
            .unwrap();
        Self {
            active,
            standby,
            _lan: lan,
        }
    }

    fn wait_replicated(&self) {
        let position = |server: &Server| server.sql("select @@gtid_binlog_pos");
        wait_until("the standby to have all", TIMEOUT, || {
            Ok(position(&self.active)? == position(&self.standby)?)
        })
        .unwrap();
    }

    /// Runs a command of the service, and returns its messages. Neither server may get a mark of `marks.sql` or `forged.sql` by it.
    fn run(&self, server: &Server, command: &str) -> String {
        let said = server.run(&format!("exec 2>&1; {SERVICE} {command}"));
        if said.is_ok() {
            self.wait_replicated();
        }
        for server in [&self.active, &self.standby] {
            let marks = server.sql(
                "select 'function' from dual where @@max_connections = 77 union select 'comment' from information_schema.schemata where schema_name = 'marker'
                union select 'forged procedure' from mysql.proc where name = 'marker'",
            );
            assert_eq!(marks.unwrap(), "", "after {command}: {said:?}");
        }
        said.unwrap()
    }

    /// With all five steps.
    fn copy_afresh(&self) -> String {
        self.wait_replicated();
        self.standby
            .sql("insert into asteriskcdrdb.cdr (dst) values ('7')")
            .unwrap();
        let said = self.run(&self.standby, "follow 198.18.169.1");
        assert!(said.contains("replaced by a fresh copy"), "{said}");
        said
    }
}

#[test]
fn copies_and_restores_keep_each_object_and_run_none_with_more_rights_than_its_author_has() {
    let pair = Pair::start("sqlRights");
    let Pair {
        active, standby, ..
    } = &pair;
    let describe = |server: &Server| server.run(&format!("{AS_ROOT} < describe.sql")).unwrap();
    active
        .run(&format!("{AS_ROOT} < objects.sql; {AS_GUI} < marks.sql"))
        .unwrap();
    let objects = describe(active);
    assert!(
        objects.contains("📞") && objects.contains("split") && objects.contains("z_outer_view")
    );

    for (server, command) in [(standby, "follow 198.18.169.1"), (active, "lead")] {
        server.run(&format!("printf '{OFFICE_SETTINGS}' > /etc/mysql/mariadb.conf.d/70-office.cnf; systemctl restart mariadb; {SERVICE} {command}")).unwrap();
    }
    pair.copy_afresh();
    assert_eq!(describe(standby), objects);

    pair.run(active, "backup > backup.sql");
    for backup in ["backup.sql", "backup-by-0.4.0.sql"] {
        active
            .sql("drop database other_db; drop database asterisk; drop database asteriskcdrdb")
            .unwrap();
        let said = pair.run(active, &format!("restore < {backup}"));
        assert!(!said.contains("warning"), "{said}");
        assert_eq!(describe(active), objects, "{backup}");
        assert_eq!(describe(standby), objects, "{backup}");
    }
    let accounts = "select distinct user from mysql.global_priv where user like 'pbx%'";
    assert_eq!(active.sql(accounts).unwrap(), "pbx_ha\n");
}

mod extended {
    use std::thread;
    use std::time::Duration;

    use pbx_crds::copies::CopyLevel;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::systemd_server::{Server, TIMEOUT};

    use super::super::gui::{LEADS, start, wait_follows, wait_sql};
    use super::super::office::PackagedServers;
    use super::{AS_GUI, Pair, SERVICE};

    const SET_ASIDE: &str = "ls /var/lib/pbx-ha-mariadb/set-aside-*";
    /// A dump makes the file `dumping`, and takes until the test makes `go`, as that of a large database would.
    const SLOW_DUMPS: &str = "touch /root/dumping; while [ ! -e /root/go ]; do sleep 0.1; done";

    /// Makes the session of each dump run `script` first. Only that session has this mode.
    fn before_dumps(script: &str) -> String {
        format!(
            r#"cd /usr/bin; test -e real-mariadb || mv mariadb real-mariadb
cat > mariadb << 'SCRIPT'
#!/bin/sh
case "$*" in *NO_DIR_IN_CREATE*) {script};; esac
exec real-mariadb "$@"
SCRIPT
chmod +x mariadb"#
        )
    }

    /// Root's write on a standby makes its history differ.
    fn write_on_standby(server: &Server, destination: &str) {
        server
            .sql(&format!(
                "insert into asteriskcdrdb.cdr (dst) values ('{destination}')"
            ))
            .unwrap();
    }

    fn records(destination: &str) -> String {
        format!("select count(*) from asteriskcdrdb.cdr where dst = '{destination}'")
    }

    fn assert_crash_keeps_role(office: &PackagedServers) {
        let [first, second, _] = &office.servers;
        let crashed = first.run("pgrep -x asterisk").unwrap();
        first.run("pkill -KILL -x asterisk").unwrap();
        let is_back = format!(
            "test $(pgrep -x asterisk) != {}; asterisk -rx 'core waitfullybooted'",
            crashed.trim()
        );
        office.wait(0, &is_back);
        assert_eq!(second.report().unwrap().active.as_deref(), Some("a"));
    }

    #[test]
    fn a_trigger_that_looks_like_a_procedure_of_roots_is_not_restored_as_one() {
        let pair = Pair::start("sqlForged");
        let said = pair.run(&pair.active, "restore < forged-by-0.4.0.sql");
        assert!(
            said.contains("`marker`() DO 1\" of root@localhost"),
            "{said}"
        );

        pair.active
            .run(&format!(
                "{AS_GUI} -e 'drop table forging'; {AS_GUI} < forged.sql"
            ))
            .unwrap();
        // The standby cannot parse it either.
        wait_until("replication to stop", TIMEOUT, || {
            let state = pair.standby.run(&format!("{SERVICE} check"))?;
            Ok(state.contains("error 1064"))
        })
        .unwrap();
        let said = pair.run(&pair.standby, "follow 198.18.169.1");
        assert!(
            said.contains("is left out, since it does not work"),
            "{said}"
        );
        pair.run(&pair.active, "backup > backup.sql");
        let said = pair.run(&pair.active, "restore < backup.sql");
        assert!(
            said.contains("is left out, since it does not work"),
            "{said}"
        );
    }

    #[test]
    fn a_view_that_replaces_the_call_records_during_a_restore_is_neither_read_nor_written() {
        let pair = Pair::start("sqlSwapped");
        let active = &pair.active;
        active.sql("create database other; create table other.kept (dst varchar(80)); grant select on other.* to freepbxuser@localhost;
            insert into asteriskcdrdb.cdr (dst) values ('7')").unwrap();
        active.run(&format!("{AS_GUI} < marks.sql; {AS_GUI} -e 'drop view opened; drop procedure split'; {SERVICE} backup > backup.sql")).unwrap();
        for columns in ["dst", "dst, round(1.5, asterisk.width()) as a"] {
            let swap = format!(
                "use asteriskcdrdb; set sql_log_bin = 0; rename table cdr to old; create definer = freepbxuser@localhost sql security invoker view cdr as select {columns} from other.kept;
                set global max_connections = default"
            );
            // Root makes it in that account's name and does not log it, since replication would call the function.
            active
                .run(&format!("cat > /root/swap.sql << 'END'\n{swap}\nEND"))
                .unwrap();
            active
                .run(&before_dumps(
                    "real-mariadb -uroot --password= < /root/swap.sql",
                ))
                .unwrap();
            let said = pair.run(active, "restore < backup.sql");
            assert_eq!(active.sql("select * from other.kept").unwrap(), "");
            assert!(said.contains("is a view on the active"), "{said}");
            active
                .run("mv /usr/bin/real-mariadb /usr/bin/mariadb")
                .unwrap();
            active.sql("use asteriskcdrdb; set sql_log_bin = 0; drop view cdr; rename table old to cdr").unwrap();
        }
    }

    #[test]
    fn a_view_whose_table_is_gone_stops_nothing_and_a_restore_leaves_temporary_tables() {
        let pair = Pair::start("sqlBroken");
        let active = &pair.active;
        active.sql("use asterisk; create table gone (a int); create view broken as select * from gone; drop table gone").unwrap();
        let said = pair.copy_afresh();
        assert!(
            said.contains("`broken`") && said.contains("left out"),
            "{said}"
        );
        pair.run(active, "backup > backup.sql");
        let session = format!(
            "create temporary table asterisk.t (a int) engine = Aria; insert into asterisk.t values (1);
            system {SERVICE} restore < backup.sql 2> said
            alter table asterisk.t add b int; select a from asterisk.t"
        );
        let left = active.run(&format!(
            "mariadb -BN << 'END'\n{session}\nEND\ngrep -c 'of the backup again' said"
        ));
        assert_eq!(left.unwrap(), "1\n1\n");
    }

    #[test]
    fn a_view_that_calls_another_accounts_function_is_restored() {
        let pair = Pair::start("sqlCalled");
        let active = &pair.active;
        active.sql("use asterisk; create table t as select 6 a;
            create definer = freepbxuser@localhost function f(a int) returns int deterministic return a + 1;
            create role reports; grant execute on asterisk.* to reports;
            create definer = reports function g(a int) returns int deterministic return a;
            create view report as select g(f(a)) b from t").unwrap();
        pair.run(active, "backup > backup.sql");
        active.sql("drop view asterisk.report").unwrap();
        let said = pair.run(active, "restore < backup.sql");
        assert!(!said.contains("left out"), "{said}");
        let restored = pair.standby.sql("select b from asterisk.report");
        assert_eq!(restored.unwrap(), "7\n");
    }

    #[test]
    fn a_backup_restores_although_tables_have_come_and_gone_meanwhile() {
        let pair = Pair::start("sqlChanging");
        let active = &pair.active;
        active.sql("create database a; create table a.large as select md5(seq) from a.seq_1_to_200000; create database z; use z;
            create table altered (a int); create table dropped (a int); create table named as select 7 a;
            create trigger of_dropped before insert on dropped for each row do 1").unwrap();
        let changes = "use z; create table a.made (a int); create table work engine = MyISAM as select 1 a; drop table dropped; rename table named to renamed;
            alter table altered add b int, comment 'new'; create trigger of_altered before insert on altered for each row set new.b = 1";
        // The backup waits in the first table until its reader goes on.
        active.run(&format!(
            "set -o pipefail; {SERVICE} backup | {{ head -c 100000; mariadb -e \"{changes}\"; cat; }} > backup.sql"
        )).unwrap();
        active.sql("drop database z").unwrap();
        pair.run(active, "restore < backup.sql");
        let restored = active.sql("insert into z.altered (a) values (0); select a from z.renamed; select b from z.altered");
        assert_eq!(restored.unwrap(), "7\n1\n");
    }

    #[test]
    fn sequences_are_copied_with_their_users_and_a_view_that_is_left_out_is_explained() {
        let pair = Pair::start("sqlViews");
        pair.active.sql("create database o; use o; create sequence s nocache; create table t (a int default nextval(s)); insert into t values ();
            create view next as select nextval(s) a; create function f(a int) returns int deterministic return a;
            create definer = gone@localhost sql security invoker view orphan as select f(duration) a from asteriskcdrdb.cdr;
            create table x (a char(9)) collate utf8mb4_general_ci; create table y like x; create view mixed as select x.a from x join y on x.a = y.a;
            alter table y convert to character set utf8mb4 collate utf8mb4_unicode_ci").unwrap();
        let said = pair.copy_afresh();
        for wanted in [
            "the view o.mixed is left out",
            "`orphan`",
            "It may well work",
        ] {
            assert!(said.contains(wanted), "{said}");
        }
        let copied = pair.standby.sql("select a from o.t; select table_name from information_schema.views where table_schema = 'o' and table_name = 'next'");
        assert_eq!(copied.unwrap(), "1\nnext\n");
    }

    #[test]
    fn a_restore_that_asks_to_drop_a_database_names_what_it_would_not_bring_back() {
        let pair = Pair::start("sqlDoubted");
        let body = "begin\n-- don't\ndo 1; end//";
        let said = pair.active.run(&format!(
            "mariadb --comments << 'END'\ncreate database crm;\ndelimiter //\ncreate definer = freepbxuser@localhost procedure asterisk.first() {body}\ncreate procedure crm.second() {body}\nEND
            mariadb-dump --routines --databases asterisk crm > old.sql; ! {SERVICE} restore < old.sql 2>&1"
        )).unwrap();
        for wanted in ["`second`", "would be left out", "drop that database"] {
            assert!(said.contains(wanted), "{said}");
        }
    }

    #[test]
    fn a_database_is_dropped_only_for_a_dump_that_imports() {
        let office = start("sqlTrial");
        let [first, second, _] = &office.servers;
        let tables = "use asterisk; create table large (a longblob); insert into large values (repeat(x'ff', 50000000));
            create table checked (a int check (a > 0)); set check_constraint_checks = 0; insert into checked values (0)";
        first.sql(tables).unwrap();
        wait_sql(&office, 1, "select count(*) from asterisk.checked", "1");
        write_on_standby(second, "7");
        office.wait_status("is not replaced, since the dump does not import: ERROR 4025");
        assert_eq!(
            second.sql("select length(a) from asterisk.large").unwrap(),
            "50000000\n"
        );
        second
            .run("journalctl -u pbx-ha-services | grep 'the database is set aside in'")
            .unwrap();

        let lax = "delete from asterisk.checked; set innodb_strict_mode = 0; create table asterisk.lax (a int) row_format = dynamic key_block_size = 4";
        first.sql(lax).unwrap();
        wait_sql(&office, 1, "select count(*) from asterisk.lax", "0");
        wait_follows(&office, 1);
        assert_eq!(
            second.sql("select length(a) from asterisk.large").unwrap(),
            "50000000\n"
        );
        wait_sql(&office, 1, &records("7"), "1");
        assert_eq!(
            second
                .run(&format!(
                    "{SET_ASIDE} | wc -l; test ! -e /var/lib/pbx-ha-mariadb-trial"
                ))
                .unwrap(),
            "1\n"
        );
    }

    #[test]
    fn a_standby_is_neither_current_nor_ready_during_a_fresh_copy() {
        let office = start("sqlCopying");
        let [first, second, _] = &office.servers;
        office.wait(2, "pbxctl status");
        second.run(&before_dumps(SLOW_DUMPS)).unwrap();
        write_on_standby(second, "7");
        let assert_copy_shows = || {
            office.wait(1, "test -e dumping");
            // An earlier failure would end by itself after 10 s, and any copy is outdated after 30 s.
            wait_until("the copy to show", Duration::from_secs(6), || {
                Ok(office.status().contains("Copying"))
            })
            .unwrap();
        };
        assert_copy_shows();
        let report = second.report().unwrap();
        let copy = report.copies.iter().find(|it| it.name == "mariadb");
        assert_eq!(
            (report.ready, copy.unwrap().level),
            (false, CopyLevel::CatchingUp)
        );
        for at in 0..3 {
            let said = office.refusal(at, "pbxctl switchover < /dev/null");
            assert!(said.contains("would be set aside"), "{said}");
        }

        second.run("touch go").unwrap();
        wait_follows(&office, 1);
        office.wait_healthy(0);

        // The same after `follow` has failed for a while.
        second.run("rm go dumping").unwrap();
        first
            .sql("set sql_log_bin = 0; alter user pbx_ha@'198.18.169.2' account lock")
            .unwrap();
        write_on_standby(second, "8");
        office.wait_status("mariadb does not follow on b");
        first
            .sql("set sql_log_bin = 0; alter user pbx_ha@'198.18.169.2' account unlock")
            .unwrap();
        assert_copy_shows();
        second.run("touch go").unwrap();
        wait_follows(&office, 1);
        assert_eq!(first.sql(&records("7")).unwrap(), "1\n");
    }

    #[test]
    fn only_a_second_crash_moves_the_role_to_a_standby_that_makes_a_fresh_copy() {
        let office = start("sqlCrash");
        let [first, second, _] = &office.servers;
        office.wait(2, "pbxctl status");
        second.run(&before_dumps(SLOW_DUMPS)).unwrap();
        let begin_fresh_copy = |destination: &str| {
            second.run("rm -f go dumping").unwrap();
            write_on_standby(second, destination);
            office.wait(1, "test -e dumping");
            office.wait(0, "pbxctl switchover --dry-run | grep \"active's mariadb\"");
        };
        begin_fresh_copy("7");
        first
            .sql("insert into asteriskcdrdb.cdr (dst) values ('9')")
            .unwrap();
        assert_crash_keeps_role(&office);
        second.run("touch go").unwrap();
        wait_follows(&office, 1);
        office.wait_healthy(0);
        office.call("600").unwrap().hang_up().unwrap();
        wait_sql(&office, 1, &records("9"), "1");
        first.run(&format!("! {SET_ASIDE}")).unwrap();

        begin_fresh_copy("8");
        first.run("pkill -KILL -x asterisk").unwrap();
        office.wait(1, LEADS);
    }

    #[test]
    fn neither_a_script_nor_a_crash_moves_the_role_to_a_standby_whose_mariadb_has_just_stopped() {
        let office = start("sqlStopped");
        let second = &office.servers[1];
        office.wait(2, "pbxctl status");
        second.run("systemctl stop mariadb").unwrap();
        wait_until("the standby's next check", TIMEOUT, || {
            Ok(second
                .report()
                .is_some_and(|it| it.service_positions.is_empty()))
        })
        .unwrap();
        // For its report to reach the active. The copy is Current for 5 s.
        thread::sleep(Duration::from_secs(1));
        let said = office.refusal(0, "pbxctl switchover < /dev/null");
        assert!(said.contains("would be set aside"), "{said}");
        assert_crash_keeps_role(&office);
    }

    #[test]
    fn core_restart_keeps_the_role_from_a_standby_that_lacks_data() {
        let office = start("sqlRestart");
        let [first, second, _] = &office.servers;
        office.wait(2, "pbxctl status");
        second.run("systemctl stop mariadb").unwrap();
        office.wait_status("mariadb does not follow on b");
        // With a call Asterisk first refuses new ones, as in a graceful stop.
        for has_call in [true, false] {
            let _call = has_call.then(|| office.call("100").unwrap());
            first
                .run("asterisk -rx 'core restart now' || true")
                .unwrap();
            // Longer than a move is delayed.
            thread::sleep(Duration::from_secs(15));
            assert_eq!(second.report().unwrap().active.as_deref(), Some("a"));
            office.call("600").unwrap().hang_up().unwrap();
        }
        first.run("pkill -STOP -x asterisk").unwrap();
        wait_until("a hang to move the role", TIMEOUT, || {
            Ok(second.report().and_then(|it| it.active).as_deref() == Some("b"))
        })
        .unwrap();
    }

    #[test]
    fn mariadb_stops_after_asterisk_when_both_are_stopped() {
        let office = start("sqlShutdown");
        let first = &office.servers[0];
        office.wait(2, "pbxctl status");
        let shutdown = "systemctl stop --no-block pbx-ha-asterisk mariadb
            while mariadb -e 'do 1'; do test $SECONDS -lt 50; done; ! pgrep -x asterisk";
        first.run(shutdown).unwrap();
        office.wait(1, LEADS);
    }

    #[test]
    fn binary_logs_expire_on_a_standby_and_one_that_is_too_far_behind_is_copied_without_a_dump() {
        let office = start("sqlExpire");
        let [first, second, _] = &office.servers;
        let expire = |at: usize| {
            office.servers[at]
                .sql("set global binlog_expire_logs_seconds = 1")
                .unwrap();
            let rotate = "first() { mariadb -BNe 'show binary logs' | head -n 1 | cut -f 1; }; before=$(first)";
            let rotate = format!(
                "{rotate}; for _ in 1 2; do mariadb -e 'flush local binary logs'; sleep 2; done; mariadb -e 'flush local binary logs'"
            );
            office.servers[at]
                .run(&format!("{rotate}; test $(first) != $before"))
                .unwrap();
        };
        expire(1);
        second.power_off().unwrap();
        first.add_extension(101).unwrap();
        expire(0);
        second.power_on().unwrap();
        wait_sql(&office, 1, "select count(*) from asterisk.users", "2");
        wait_follows(&office, 1);
        second
            .run(&format!(
                "journalctl -u pbx-ha-services | grep 'replaced by a fresh copy'; ! {SET_ASIDE}"
            ))
            .unwrap();
    }

    #[test]
    fn a_standby_that_is_connected_and_gets_nothing_is_behind() {
        let office = start("sqlSilent");
        // The GUI's job writes to the database each minute, which would end the silence.
        office.servers[0].run("systemctl stop cron").unwrap();
        let set_heartbeat = |seconds: u8| {
            let change = format!(
                "stop slave; set global slave_net_timeout = 600; change master to master_heartbeat_period = {seconds}; start slave"
            );
            // Otherwise `follow` may find replication stopped, and start it with its own heartbeat.
            let locked = format!("flock /run/pbx-ha-mariadb.lock mariadb --execute '{change}'");
            office.servers[1].run(&locked).unwrap();
        };
        set_heartbeat(0);
        office.wait_status("is connected, and sends nothing");
        set_heartbeat(1);
        wait_follows(&office, 1);
        office.servers[1]
            .run("sleep 8; /usr/lib/pbx-ha/mariadb check | grep level=Current")
            .unwrap();
    }

    /// After 18 s, TCP's next retransmission is about 8 s away.
    #[test]
    fn the_active_takes_connections_when_its_standby_returns_from_an_outage() {
        let office = start("sqlOutage");
        let [first, second, _] = &office.servers;
        // At the receivers, since a sender whose own firewall drops a segment does not back off.
        for (server, port) in [(first, "dport"), (second, "sport")] {
            let chain = format!("type filter hook input priority 0; tcp {port} 3306 drop;");
            server
                .run(&format!(
                    "nft 'table inet cut {{ chain in {{ {chain} }}; }}'"
                ))
                .unwrap();
        }
        std::thread::sleep(std::time::Duration::from_secs(18));
        for server in [first, second] {
            server.run("nft delete table inet cut").unwrap();
        }
        first
            .run("for _ in $(seq 20); do sleep 0.4; timeout 2 mariadb -e 'do 1' || exit; done")
            .unwrap();
        first.add_extension(101).unwrap();
        wait_sql(&office, 1, "select count(*) from asterisk.users", "2");
        wait_follows(&office, 1);
    }
}
