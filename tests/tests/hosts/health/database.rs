//! An Asterisk that keeps its configuration and records in PostgreSQL or MariaDB (docs/database.md).

use std::thread::sleep;
use std::time::Duration;

use pbx_crds::Cause;
use pbx_tests::bare_hosts::{PBX, VIP, last_cause, wait_for_other};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::database::pbx::{RealtimePbx, Tables, WAIT_TIMEOUT};
use pbx_tests::database::{Engine, PASSWORD};
use pbx_tests::site::Site;

/// Shorter than the ten seconds by which Asterisk may delay a registration, and than a trunk's retry.
const AT_ONCE: Duration = Duration::from_secs(4);
/// Several times what a hang takes to be noticed and answered by a failover.
const STALL: Duration = Duration::from_secs(6);

fn register_agent(pbx: &RealtimePbx) {
    wait_until("the agent to register", WAIT_TIMEOUT, || {
        Ok(pbx.agent.register(PBX, 3600).is_ok())
    })
    .unwrap();
}

/// Registers the agent and calls it. Returns the call and the active.
fn talk(pbx: &RealtimePbx, extension: &str) -> (Call, usize) {
    register_agent(pbx);
    let call = pbx.dial(extension).unwrap();
    (call, pbx.hosts.wait_calls_replicated(WAIT_TIMEOUT).unwrap())
}

fn assert_goes_on(call: Call) {
    // The first packet after a recovery counts the whole outage as a gap.
    wait_until("audio", Duration::from_secs(1), || {
        Ok(call.take_audio_gap().unwrap() < Duration::from_millis(900))
    })
    .unwrap();
    sleep(Duration::from_secs(1));
    assert!(call.take_audio_gap().unwrap() < Duration::from_millis(900));
    call.hang_up().unwrap();
}

fn wait_records(pbx: &RealtimePbx, extension: &str) {
    wait_until("a call record in the database", WAIT_TIMEOUT, || {
        Ok(pbx
            .database
            .count(&format!("cdr where dst = '{extension}'"))?
            > 0)
    })
    .unwrap();
}

fn standbys(active: usize) -> [usize; 2] {
    [(active + 1) % 3, (active + 2) % 3]
}

fn lose_power_with_all_in_the_database(pbx: &RealtimePbx) {
    let (mut call, active) = talk(pbx, "200");
    wait_until("the trunk", AT_ONCE, || Ok(pbx.provider.knows(VIP.into()))).unwrap();
    let requests = pbx.provider.requests();
    pbx.hosts.crash(active).unwrap();
    call.wait_reinvite(WAIT_TIMEOUT).unwrap();
    let successor = pbx.hosts.wait_recovered(active, 1).unwrap();
    wait_until("the trunk again", AT_ONCE, || {
        Ok(pbx.provider.requests() > requests)
    })
    .unwrap();
    let history = pbx.hosts.report(successor).unwrap().ledger.history();
    assert_eq!(history[0].calls_lost, Some(0));
    assert_goes_on(call);
    // An endpoint of pjsip.conf, beside those of the table.
    pbx.agent.register_as("door", PBX, 60).unwrap();
    // The agent has registered after the successor's start.
    pbx.wait_answered("400", AT_ONCE).unwrap();
    wait_records(pbx, "400");
}

#[test]
fn call_queue_and_trunk_in_mariadb_come_through_a_loss_of_power() {
    let pbx = RealtimePbx::start("dbMaria", Engine::MariaDb, Tables::All).unwrap();
    lose_power_with_all_in_the_database(&pbx);
}

mod extended {
    use std::cell::Cell;

    use pbx_crds::cluster::TrunkPolicy;
    use pbx_tests::bare_hosts::phone_section;
    use pbx_tests::database::{QUOTING, append};
    use pbx_tests::troubles::deadlock::BlockedThreads;
    use pbx_tests::troubles::freeze;

    use super::*;

    #[test]
    fn call_queue_and_trunk_in_postgresql_come_through_a_loss_of_power() {
        let pbx = RealtimePbx::start("dbPower", Engine::PostgreSql, Tables::All).unwrap();
        lose_power_with_all_in_the_database(&pbx);
    }

    #[test]
    fn nothing_is_killed_while_mariadb_is_locked_or_silent() {
        let pbx = RealtimePbx::start("dbMStall", Engine::MariaDb, Tables::All).unwrap();
        let (call, active) = talk(&pbx, "101");
        let asterisks = pbx.asterisks().unwrap();
        for is_locked in [true, false] {
            let database = &pbx.database;
            let heal = if is_locked {
                database.lock("ps_endpoints")
            } else {
                database.silence("")
            };
            pbx.wait_problem(active, "DatabaseUnreachable", "odbc office")
                .unwrap();
            sleep(2 * STALL);
            heal.unwrap()().unwrap();
            assert_eq!(pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        }
        assert_eq!(pbx.asterisks().unwrap(), asterisks);
        assert_goes_on(call);
    }

    /// Each query of an endpoint takes 40 ms, and Asterisk has four threads for SIP: it answers about 20 requests a second.
    fn start_slow(name: &str) -> RealtimePbx {
        const SLOW_ENDPOINTS: &str = "alter table ps_endpoints rename to endpoint_rows;
            create view ps_endpoints as select * from endpoint_rows where (select pg_sleep(0.04)::text) is not null";
        RealtimePbx::start_with(
            name,
            Engine::PostgreSql,
            Tables::OfExample,
            |database, files, _| {
                append(
                    files,
                    "pjsip.conf",
                    "[system]\ntype = system\nthreadpool_max_size = 4\n",
                );
                database.sql(SLOW_ENDPOINTS).map(drop)
            },
        )
        .unwrap()
    }

    /// A flood leaves seconds of requests behind, and a BYE would wait among them. The status must be clean once they are answered.
    fn wait_worked_off(pbx: &RealtimePbx, active: usize) {
        wait_until("the end of the backlog", WAIT_TIMEOUT, || {
            let list = "core show taskprocessors like pjsip/distributor";
            let list = pbx.hosts.console(active, list)?;
            let queues = list.lines().filter(|it| it.starts_with("pjsip/"));
            let waiting: Vec<_> = queues.map(|it| it.split_whitespace().nth(2)).collect();
            assert!(!waiting.is_empty(), "{list}");
            Ok(waiting.iter().all(|it| *it == Some("0"))
                && pbx.hosts.report(active)?.problem.is_none())
        })
        .unwrap();
    }

    #[test]
    fn flood_of_requests_moves_no_role_and_a_call_survives_a_crash_during_it() {
        let pbx = start_slow("dbFlood");
        let (mut call, active) = talk(&pbx, "101");
        let successor = std::thread::scope(|scope| {
            scope.spawn(|| pbx.keep_requests_waiting(100, 2 * STALL).unwrap());
            pbx.wait_problem(active, "AsteriskStalled", "works off a backlog")
                .unwrap();
            let plan = Site::ctl(&pbx.hosts, active, "switchover --dry-run").unwrap();
            assert!(
                format!("{plan:?}").contains("too many requests"),
                "{plan:?}"
            );
            sleep(2 * STALL);
            assert_eq!(pbx.hosts.actives(), [active]);
            pbx.hosts.kill_asterisk(active).unwrap();
            let successor = wait_for_other(&pbx.hosts, active, AT_ONCE).unwrap();
            scope.spawn(|| pbx.keep_requests_waiting(200, STALL).unwrap());
            // The caller's answer waits behind those requests.
            sleep(Duration::from_secs(2));
            call.wait_reinvite(WAIT_TIMEOUT).unwrap();
            successor
        });
        wait_worked_off(&pbx, successor);
        assert_eq!(pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), successor);
        pbx.hosts.wait_recovered(active, 1).unwrap();
        assert_goes_on(call);
        let why = Site::ctl(&pbx.hosts, successor, "why").unwrap();
        assert!(format!("{why:?}").contains("was back no sooner"), "{why:?}");
    }

    #[test]
    fn flood_of_minutes_moves_no_role_while_its_requests_are_answered() {
        let pbx = start_slow("dbLong");
        let (call, active) = talk(&pbx, "101");
        let asterisk = pbx.hosts.asterisk(active).unwrap().pid;
        pbx.keep_requests_waiting(200, Duration::from_secs(150))
            .unwrap();
        wait_worked_off(&pbx, active);
        assert_eq!(pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        assert_eq!(pbx.hosts.asterisk(active).unwrap().pid, asterisk);
        assert_goes_on(call);
    }

    /// A request makes two queries of 0.7 s. The sidecar's own query reads no row, and is not delayed.
    #[test]
    fn backlog_behind_a_slow_database_gets_no_asterisk_killed() {
        const SLOWER: &str = "create or replace view ps_endpoints as select * from endpoint_rows where (select pg_sleep(0.7)::text) is not null";
        let pbx = start_slow("dbCrawl");
        let (call, active) = talk(&pbx, "101");
        let asterisk = pbx.hosts.asterisk(active).unwrap().pid;
        pbx.keep_requests_waiting(100, Duration::from_millis(200))
            .unwrap();
        pbx.database.sql(SLOWER).unwrap();
        pbx.wait_problem(active, "AsteriskStalled", "works off a backlog")
            .unwrap();
        sleep(3 * STALL);
        pbx.database.sql(&SLOWER.replace("0.7", "0")).unwrap();
        assert_eq!(pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        assert_eq!(pbx.hosts.asterisk(active).unwrap().pid, asterisk);
        assert_goes_on(call);
    }

    #[test]
    fn calls_that_cannot_come_back_end_soon_and_why_names_the_reasons() {
        let pbx = RealtimePbx::start("dbLost", Engine::PostgreSql, Tables::OfExample).unwrap();
        for reason in ["(NoAnswer)", "(NotDialled)"] {
            let (_silent, active) = talk(&pbx, "101");
            if reason == "(NotDialled)" {
                pbx.database.sql("delete from ps_endpoints").unwrap();
            }
            pbx.hosts.kill_asterisk(active).unwrap();
            let successor = wait_for_other(&pbx.hosts, active, AT_ONCE).unwrap();
            wait_until(reason, 2 * STALL, || {
                let why = Site::ctl(&pbx.hosts, successor, "why")?;
                let channels = pbx.hosts.console(successor, "core show channels concise")?;
                Ok(format!("{why:?}").contains(reason) && !channels.contains("PJSIP"))
            })
            .unwrap();
            pbx.hosts
                .wait_metrics(&["pbxha_call_legs 0"], WAIT_TIMEOUT)
                .unwrap();
        }
    }

    #[test]
    fn database_is_not_blamed_for_an_asterisk_that_hangs_during_a_query() {
        let pbx = RealtimePbx::start("dbFrozen", Engine::PostgreSql, Tables::OfExample).unwrap();
        let (mut call, active) = talk(&pbx, "101");
        let mut unlock = pbx.database.lock("ps_endpoints").unwrap();
        pbx.wait_problem(active, "DatabaseUnreachable", "does no better")
            .unwrap();
        let _stopped = freeze::stop(&[pbx.hosts.asterisk(active).unwrap()]).unwrap();
        unlock().unwrap();
        pbx.wait_problem(active, "AsteriskStalled", "does not answer AMI")
            .unwrap();
        call.wait_reinvite(WAIT_TIMEOUT).unwrap();
        let successor = pbx.hosts.wait_recovered(active, 1).unwrap();
        let report = pbx.hosts.report(successor).unwrap();
        assert_eq!(last_cause(&report), Some(Cause::AsteriskHung));
        assert_goes_on(call);
    }

    #[test]
    fn asterisk_that_has_a_backlog_after_a_lock_is_not_hung() {
        let pbx = start_slow("dbQueue");
        let (call, active) = talk(&pbx, "101");
        let asterisk = pbx.hosts.asterisk(active).unwrap().pid;
        let mut unlock = pbx.database.lock("endpoint_rows").unwrap();
        pbx.wait_problem(active, "DatabaseUnreachable", "does no better")
            .unwrap();
        std::thread::scope(|scope| {
            scope.spawn(|| pbx.keep_requests_waiting(100, 6 * STALL).unwrap());
            sleep(Duration::from_secs(2));
            unlock().unwrap();
        });
        wait_worked_off(&pbx, active);
        assert_eq!(pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        assert_eq!(pbx.hosts.asterisk(active).unwrap().pid, asterisk);
        assert_goes_on(call);
    }

    #[test]
    fn active_that_alone_is_refused_hands_over_with_its_call() {
        let pbx = RealtimePbx::start("dbOne", Engine::PostgreSql, Tables::All).unwrap();
        let (mut call, active) = talk(&pbx, "101");
        let [refused, admitted] = standbys(active);
        let _refusals = [active, refused]
            .map(|node| pbx.database.refuse(pbx.hosts.host(node).address).unwrap());
        call.wait_reinvite(WAIT_TIMEOUT).unwrap();
        assert_eq!(pbx.hosts.wait_recovered(active, 1).unwrap(), admitted);
        assert_goes_on(call);
        pbx.wait_answered("101", AT_ONCE).unwrap();
    }

    #[test]
    fn call_waits_for_the_database_after_a_crash() {
        let pbx = RealtimePbx::start("dbWait", Engine::PostgreSql, Tables::All).unwrap();
        let (mut call, active) = talk(&pbx, "200");
        let mut start = pbx.database.stop().unwrap();
        pbx.wait_problem(active, "DatabaseUnreachable", "").unwrap();
        pbx.hosts.crash(active).unwrap();
        wait_for_other(&pbx.hosts, active, AT_ONCE).unwrap();
        sleep(STALL);
        start().unwrap();
        call.wait_reinvite(WAIT_TIMEOUT).unwrap();
        pbx.hosts.wait_recovered(active, 1).unwrap();
        assert_goes_on(call);
        pbx.wait_answered("400", WAIT_TIMEOUT).unwrap();
    }

    #[test]
    fn deadlocked_asterisk_is_replaced_while_the_database_answers() {
        let pbx = RealtimePbx::start("dbHung", Engine::PostgreSql, Tables::OfExample).unwrap();
        let active = pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let pid = pbx.hosts.asterisk(active).unwrap().pid.cast_signed();
        let _blocked = BlockedThreads::of(pid, &pbx.hosts.host(active).path(), PBX).unwrap();
        let successor = wait_for_other(&pbx.hosts, active, STALL).unwrap();
        let report = pbx.hosts.report(successor).unwrap();
        assert_eq!(last_cause(&report), Some(Cause::AsteriskHung));
    }

    /// As behind a firewall that has forgotten them: the connections are dead, new ones work, and no timeout is set.
    #[test]
    fn restarted_standby_takes_over_if_only_the_old_connections_hang() {
        let pbx = RealtimePbx::start_with(
            "dbStale",
            Engine::PostgreSql,
            Tables::OfExample,
            |_, files, _| {
                files.insert(
                    "odbc.ini".into(),
                    (files["odbc.ini"].replace("pqopt", "; pqopt"))
                        .replace("= asterisk", "= $(PBXHA_DATABASE)"),
                );
                files.insert("DATABASE".into(), "asterisk".into());
                files.insert(
                    "res_odbc.conf".into(),
                    files["res_odbc.conf"].replace("max_connections = 20", ""),
                );
                Ok(())
            },
        )
        .unwrap();
        let (mut call, active) = talk(&pbx, "101");
        let clients =
            "select string_agg(client_port::text, ',') from pg_stat_activity where client_port > 0";
        let ports = pbx.database.sql(clients).unwrap();
        let _silence = pbx
            .database
            .silence(&format!("tcp sport {{ {} }}", ports.trim()))
            .unwrap();
        pbx.wait_problem(active, "DatabaseUnreachable", "the role stays")
            .unwrap();
        call.wait_reinvite(4 * WAIT_TIMEOUT).unwrap();
        pbx.hosts.wait_recovered(active, 1).unwrap();
        assert_goes_on(call);
    }

    /// Asterisk resolves the hosts of a table's identify objects at every request.
    #[test]
    fn name_server_that_stalls_all_nodes_gets_no_asterisk_killed() {
        let pbx = RealtimePbx::start_with(
            "dbDns",
            Engine::PostgreSql,
            Tables::OfExample,
            |database, files, _| {
                append(files, "extconfig.conf", "identifies => odbc,office\n");
                append(
                    files,
                    "sorcery.conf",
                    "[res_pjsip_endpoint_identifier_ip]\nidentify = realtime,identifies\n",
                );
                database
                    .sql("create table identifies (id text, endpoint text, match text)")
                    .map(drop)
            },
        )
        .unwrap();
        let (call, active) = talk(&pbx, "101");
        let asterisks = pbx.asterisks().unwrap();
        let silent_server = pbx.desk().udp_socket(53).unwrap();
        let use_server = |line: &str| {
            for node in 0..3 {
                let file = pbx.hosts.folder(node).join("root/etc/resolv.conf");
                std::fs::write(file, line).unwrap();
            }
        };
        use_server(&format!("nameserver {}\n", pbx.desk().address));
        pbx.database
            .sql("insert into identifies values ('trunk', '100', 'provider.example.com')")
            .unwrap();
        pbx.wait_problem(active, "AsteriskStalled", "DNS").unwrap();
        sleep(2 * STALL);
        use_server("");
        // A thread that has already asked the server waits for glibc's timeout of 5 s, while other threads answer probes. Its next attempt is refused.
        drop(silent_server);
        sleep(STALL);
        wait_until("the active to answer again", WAIT_TIMEOUT, || {
            Ok(pbx.hosts.report(active)?.problem.is_none())
        })
        .unwrap();
        assert_eq!(pbx.asterisks().unwrap(), asterisks);
        assert_goes_on(call);
        pbx.wait_answered("101", WAIT_TIMEOUT).unwrap();
    }

    #[test]
    fn silent_database_of_call_records_only_warns_and_the_file_has_every_call() {
        let pbx = RealtimePbx::start_with(
            "dbCdr",
            Engine::PostgreSql,
            Tables::OfExample,
            |_, files, _| {
                files.retain(|name, _| !["sorcery.conf", "extconfig.conf"].contains(&&**name));
                let phones = ["100", "101"].map(|it| phone_section(it, "context=office"));
                append(files, "pjsip.conf", &phones.concat());
                Ok(())
            },
        )
        .unwrap();
        let (call, active) = talk(&pbx, "101");
        let mut heal = pbx.database.silence("").unwrap();
        call.hang_up().unwrap();
        pbx.wait_problem(active, "DatabaseDegraded", "odbc office")
            .unwrap();
        for _ in 0..9 {
            pbx.dial("101").unwrap().hang_up().unwrap();
        }
        let file = pbx
            .hosts
            .folder(active)
            .join("root/var/log/asterisk/cdr-csv/Master.csv");
        wait_until("ten records in the file", WAIT_TIMEOUT, || {
            Ok(std::fs::read_to_string(&file)
                .unwrap_or_default()
                .lines()
                .count()
                == 10)
        })
        .unwrap();
        heal().unwrap();
        assert_eq!(pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
    }

    #[test]
    fn trunk_that_a_standby_has_given_up_registers_at_once() {
        let pbx = RealtimePbx::start_with(
            "dbTrunk",
            Engine::PostgreSql,
            Tables::All,
            |database, _, settings| {
                settings.trunks = TrunkPolicy::Untouched;
                database
                    .sql("update ps_registrations set max_retries = 0, fatal_retry_interval = 0")
                    .map(drop)
            },
        )
        .unwrap();
        let active = pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        for standby in standbys(active) {
            wait_until("a standby to give up", WAIT_TIMEOUT, || {
                Ok(pbx
                    .hosts
                    .console(standby, "pjsip show registrations")?
                    .contains("Rejected"))
            })
            .unwrap();
        }
        let requests = pbx.provider.requests();
        pbx.hosts.crash(active).unwrap();
        wait_until("the trunk", AT_ONCE, || {
            Ok(pbx.provider.requests() > requests)
        })
        .unwrap();
    }

    #[test]
    fn queue_rings_with_endpoints_and_aors_in_caches() {
        let pbx = RealtimePbx::start_with("dbCache", Engine::PostgreSql, Tables::All, |_, files, _| {
            let cached = |it| format!("{it}/cache = memory_cache,full_backend_cache=yes\n{it} = realtime,ps_{it}s\n");
            let stores = ["endpoint", "aor", "auth"].map(cached).concat();
            files.insert("sorcery.conf".into(), format!("[res_pjsip]\n{stores}contact = realtime,ps_contacts\n"));
            Ok(())
        })
        .unwrap();
        let (call, active) = talk(&pbx, "400");
        call.hang_up().unwrap();
        pbx.hosts.crash(active).unwrap();
        pbx.wait_answered("400", WAIT_TIMEOUT).unwrap();
    }

    /// Contacts enough for Asterisk to take itself for overloaded, behind a view that can make each query of them slow.
    const MANY_PHONES: &str = "
        insert into ps_endpoints (id, aors, context, allow) select '0' || n, '0' || n, 'office', '!all,ulaw' from generate_series(1, 900) n;
        insert into ps_aors (id, max_contacts) select '0' || n, 10 from generate_series(1, 900) n;
        insert into ps_contacts (id, uri, endpoint, expiration_time)
          select '0' || n || '^3B@' || m, 'sip:' || m || '@127.0.0.1:9', '0' || n, 4000000000 from generate_series(1, 900) n, generate_series(1, 10) m;
        alter table ps_contacts rename to contact_rows;
        create table delay as select 0.0 as seconds;
        create view ps_contacts as select * from contact_rows where (select pg_sleep(seconds)::text from delay) is not null; analyze";

    /// Cuts the active's power. Its successor takes over 45 s to read the phones, and has 5,000 contacts after 25 s. Returns that successor.
    fn promote_with_slow_contacts(pbx: &RealtimePbx) -> usize {
        pbx.wait_answered("500", WAIT_TIMEOUT).unwrap();
        // The first active reads the phones too, and may ignore requests meanwhile.
        register_agent(pbx);
        pbx.wait_answered("400", WAIT_TIMEOUT).unwrap();
        // A crash before that call's record is replicated leaves `DataMayBeOld` until the node returns.
        sleep(STALL);
        let active = pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        pbx.database.sql("update delay set seconds = 0.05").unwrap();
        pbx.hosts.crash(active).unwrap();
        wait_for_other(&pbx.hosts, active, WAIT_TIMEOUT).unwrap()
    }

    /// Calls `meanwhile` until the agent's phone has its state, and asserts that this Asterisk keeps the role.
    fn wait_phones_read(pbx: &RealtimePbx, active: usize, meanwhile: impl Fn()) {
        let pid = pbx.hosts.asterisk(active).unwrap().pid;
        let (mut problem, mut agent) = (None, String::new());
        let waited = wait_until("the phones to be read", 4 * WAIT_TIMEOUT, || {
            meanwhile();
            sleep(Duration::from_secs(1));
            assert_eq!(pbx.hosts.actives(), [active]);
            assert_eq!(pbx.hosts.asterisk(active).unwrap().pid, pid);
            problem = pbx.hosts.report(active)?.problem;
            agent = pbx.hosts.console(active, "pjsip show endpoint 101")?;
            Ok(problem.is_none() && agent.contains("Not in use"))
        });
        assert!(waited.is_ok(), "{waited:?}\n{problem:?}\n{agent}");
        pbx.wait_answered("400", WAIT_TIMEOUT).unwrap();
    }

    #[test]
    fn new_active_serves_while_it_reads_thousands_of_contacts() {
        let pbx = RealtimePbx::start_with(
            "dbMany",
            Engine::PostgreSql,
            Tables::All,
            |database, _, _| database.sql(MANY_PHONES).map(drop),
        )
        .unwrap();
        let successor = promote_with_slow_contacts(&pbx);
        pbx.wait_answered("101", WAIT_TIMEOUT).unwrap();
        pbx.wait_problem(successor, "DatabaseDegraded", "still reading")
            .unwrap();
        // An endpoint of pjsip.conf, beside those of the table.
        wait_until("the door's phone to register", WAIT_TIMEOUT, || {
            Ok(pbx.agent.register_as("door", PBX, 60).is_ok())
        })
        .unwrap();
        // One or two of Asterisk's 31 queues of requests may wait behind any reload, so a call gets further attempts.
        wait_phones_read(&pbx, successor, || {
            pbx.wait_answered("101", 3 * STALL).unwrap();
        });
        let settings = pbx.hosts.console(successor, "pjsip show settings").unwrap();
        assert!(settings.contains(": pjsip_only"), "{settings}");
    }

    /// With global options outside pjsip.conf the sidecar cannot keep Asterisk from ignoring requests.
    #[test]
    fn asterisk_that_our_reload_overloads_is_not_hung() {
        let pbx = RealtimePbx::start_with(
            "dbLoad",
            Engine::PostgreSql,
            Tables::All,
            |database, files, _| {
                let store = "[res_pjsip](+)\nglobal = config,global.conf,criteria=type=global\n";
                append(files, "sorcery.conf", store);
                append(files, "global.conf", "[global]\ntype = global\n");
                database.sql(MANY_PHONES).map(drop)
            },
        )
        .unwrap();
        let successor = promote_with_slow_contacts(&pbx);
        let was_overloaded = Cell::new(false);
        wait_phones_read(&pbx, successor, || {
            let alerts = "core show taskprocessor alerted subsystems";
            let alerts = pbx.hosts.console(successor, alerts).unwrap_or_default();
            was_overloaded.set(was_overloaded.get() || alerts.contains("pjsip"));
        });
        assert!(was_overloaded.get());
    }

    #[test]
    fn table_that_nobody_has_made_only_warns() {
        let pbx = RealtimePbx::start("dbTable", Engine::PostgreSql, Tables::All).unwrap();
        let (mut call, active) = talk(&pbx, "200");
        pbx.database.sql("drop table ps_auths").unwrap();
        pbx.wait_problem(active, "DatabaseDegraded", "ps_auths")
            .unwrap();
        pbx.hosts.crash(active).unwrap();
        call.wait_reinvite(STALL).unwrap();
        call.hang_up().unwrap();
        pbx.wait_answered("400", AT_ONCE).unwrap();
    }

    #[test]
    fn agents_stay_logged_in_through_a_start_without_the_database() {
        let pbx = RealtimePbx::start("dbAgents", Engine::PostgreSql, Tables::OfExample).unwrap();
        let active = pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        let wait_member_everywhere = || {
            for node in 0..3 {
                wait_until("the agent in the queue", WAIT_TIMEOUT, || {
                    let queue = pbx.hosts.console(node, "queue show helpdesk");
                    Ok(queue.is_ok_and(|it| it.contains("PJSIP/100")))
                })
                .unwrap();
            }
        };
        pbx.hosts
            .console(active, "queue add member PJSIP/100 to helpdesk")
            .unwrap();
        wait_member_everywhere();
        let mut start = pbx.database.stop().unwrap();
        let before = pbx.asterisks().unwrap();
        (0..3).for_each(|node| pbx.hosts.kill_asterisk(node).unwrap());
        for (node, pid) in before.into_iter().enumerate() {
            wait_until("a new Asterisk", WAIT_TIMEOUT, || {
                let is_new = pbx.hosts.asterisk(node).is_ok_and(|it| it.pid != pid);
                Ok(is_new && pbx.hosts.console(node, "core waitfullybooted").is_ok())
            })
            .unwrap();
        }
        // The key is put back, and Asterisk refuses its members.
        sleep(STALL);
        start().unwrap();
        wait_member_everywhere();
    }

    #[test]
    fn site_that_boots_before_its_database_gets_its_dialplan_and_a_clean_status() {
        let pbx = RealtimePbx::start_with("dbSite", Engine::PostgreSql, Tables::OfExample, |database, files, _| {
            append(files, "extconfig.conf", "extensions.conf => odbc,office,ast_config\n");
            files.remove("extensions.conf");
            database.sql("insert into ast_config values (0, 0, 0, 'extensions.conf', 'office', 'exten', '200,1,Dial(PJSIP/101)')").map(drop)
        })
        .unwrap();
        (0..3).for_each(|node| pbx.hosts.crash(node).unwrap());
        let mut start = pbx.database.stop().unwrap();
        (0..3).for_each(|node| pbx.hosts.boot(node).unwrap());
        for node in 0..3 {
            pbx.wait_problem(node, "DatabaseUnreachable", "").unwrap();
        }
        start().unwrap();
        wait_until("no problem on any node", WAIT_TIMEOUT, || {
            Ok((0..3).all(|node| {
                pbx.hosts
                    .report(node)
                    .is_ok_and(|it| it.ready && it.problem.is_none())
            }))
        })
        .unwrap();
        assert_goes_on(talk(&pbx, "200").0);
    }

    #[test]
    fn wrong_password_in_a_changed_file_never_reaches_the_active() {
        let pbx = RealtimePbx::start("dbLogin", Engine::PostgreSql, Tables::OfExample).unwrap();
        let (call, active) = talk(&pbx, "101");
        call.hang_up().unwrap();
        let mistyped = pbx.files["res_odbc.conf"].replace(PASSWORD, "mistyped");
        Site::write_file(&pbx.hosts, "res_odbc.conf", &mistyped).unwrap();
        let problem = pbx
            .wait_problem(standbys(active)[0], "ConfigRejected", "password auth")
            .unwrap();
        assert!(!problem.message.contains("mistyped"), "{problem:?}");
        pbx.wait_problem(standbys(active)[1], "ConfigRejected", "")
            .unwrap();
        assert_eq!(pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        pbx.wait_answered("101", AT_ONCE).unwrap();
    }

    #[test]
    fn refused_call_records_are_reported_until_one_is_stored() {
        let pbx = RealtimePbx::start_with(
            "dbEnd",
            Engine::PostgreSql,
            Tables::OfExample,
            |database, files, _| {
                // As in Asterisk's own schema.
                database.sql(r#"alter table cdr add column "end" timestamp"#)?;
                assert!(files["cdr_adaptive_odbc.conf"].contains(QUOTING));
                Ok(())
            },
        )
        .unwrap();
        let (call, active) = talk(&pbx, "101");
        call.hang_up().unwrap();
        wait_records(&pbx, "101");
        pbx.database
            .sql("alter table cdr add constraint closed check (false) not valid")
            .unwrap();
        pbx.dial("101").unwrap().hang_up().unwrap();
        pbx.wait_problem(
            active,
            "DatabaseDegraded",
            "call records of cdr_adaptive_odbc",
        )
        .unwrap();
        pbx.database
            .sql("alter table cdr drop constraint closed")
            .unwrap();
        pbx.dial("101").unwrap().hang_up().unwrap();
        wait_until("the problem's end", WAIT_TIMEOUT, || {
            Ok(pbx.hosts.report(active)?.problem.is_none())
        })
        .unwrap();
    }

    #[test]
    fn phone_that_left_before_a_move_and_returns_after_it_is_replicated_at_once() {
        let pbx = RealtimePbx::start_with(
            "dbBack",
            Engine::PostgreSql,
            Tables::OfExample,
            |database, _, _| {
                // An answer to OPTIONS would raise an event of its own.
                database
                    .sql("update ps_aors set qualify_frequency = 0")
                    .map(drop)
            },
        )
        .unwrap();
        let wait_contact = |is_wanted| {
            (0..pbx.hosts.count()).try_for_each(|node| {
                wait_until("the change of the contact", AT_ONCE, || {
                    let contacts = pbx.hosts.console(node, "database show registrar")?;
                    Ok(contacts.contains("sip:101@") == is_wanted)
                })
            })
        };
        let old = pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        register_agent(&pbx);
        wait_contact(true).unwrap();
        pbx.agent.register(PBX, 0).unwrap();
        wait_contact(false).unwrap();
        pbx.hosts.request_switchover(old, "any Immediate").unwrap();
        wait_for_other(&pbx.hosts, old, WAIT_TIMEOUT).unwrap();
        pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        register_agent(&pbx);
        wait_contact(true).unwrap();
    }

    #[test]
    fn promotion_deletes_dead_contacts_but_not_those_of_another_server() {
        let pbx = RealtimePbx::start("dbOther", Engine::PostgreSql, Tables::All).unwrap();
        let active = pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap();
        pbx.database.sql(
            "insert into ps_contacts (id, uri, expiration_time, endpoint, prune_on_boot, reg_server) values \
             ('100^3B@a', 'sip:100@192.0.2.7:4000^3Btransport=TCP', 4000000000, '100', 'yes', 'branch'), \
             ('101^3B@b', 'sip:101@192.0.2.8:4000^3Btransport=TCP', 4000000000, '101', 'yes', null)",
        )
        .unwrap();
        pbx.hosts.crash(active).unwrap();
        let count = |endpoint| {
            pbx.database
                .count(&format!("ps_contacts where endpoint = '{endpoint}'"))
        };
        wait_until("the dead contact to go", WAIT_TIMEOUT, || {
            Ok(count(101)? == 0)
        })
        .unwrap();
        sleep(Duration::from_secs(1));
        assert_eq!(count(100).unwrap(), 1);
    }

    #[test]
    fn standby_writes_nothing_and_reads_what_it_missed_at_its_start() {
        let pbx = RealtimePbx::start("dbBoot", Engine::PostgreSql, Tables::All).unwrap();
        let (call, active) = talk(&pbx, "101");
        call.hang_up().unwrap();
        // A starting Asterisk deletes such a contact, and any Asterisk one that has expired.
        let contact = "insert into ps_contacts (id, uri, endpoint, expiration_time, prune_on_boot) \
                   values ('100^3B@1', 'sip:100@192.0.2.1:4000^3Btransport=tcp', '100', 4000000000, 'yes')";
        pbx.database.sql(contact).unwrap();
        let [late, other] = standbys(active);
        let mut readmit = pbx.database.refuse(pbx.hosts.host(late).address).unwrap();
        for standby in [late, other] {
            pbx.hosts.kill_asterisk(standby).unwrap();
        }
        wait_until("a standby that awaits its database", WAIT_TIMEOUT, || {
            let report = pbx.hosts.report(late)?;
            Ok(report.detail == "AwaitingDatabase" && !report.ready && report.problem.is_some())
        })
        .unwrap();
        readmit().unwrap();
        assert_eq!(pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        for standby in [late, other] {
            let address = pbx.hosts.host(standby).address;
            for statement in pbx.database.statements_of(address).unwrap() {
                let verb = statement.get(..6).unwrap_or_default().to_ascii_lowercase();
                assert!(
                    !["insert", "update", "delete"].contains(&&*verb),
                    "{statement}"
                );
            }
        }
        assert_eq!(pbx.database.count("ps_contacts").unwrap(), 2);

        let details = format!(r#"{{"to": "pbx-{late}", "strategy": "Immediate"}}"#);
        pbx.hosts
            .post_action(active, "switchover", &details)
            .unwrap();
        assert_eq!(
            wait_for_other(&pbx.hosts, active, WAIT_TIMEOUT).unwrap(),
            late
        );
        pbx.wait_answered("400", WAIT_TIMEOUT).unwrap();
        wait_records(&pbx, "400");
        assert!(
            pbx.database
                .count("queue_log where event = 'CONNECT' and data2 <> ''")
                .unwrap()
                > 0
        );
        wait_until("the dead connection's contact to go", WAIT_TIMEOUT, || {
            Ok(pbx.database.count("ps_contacts")? == 1)
        })
        .unwrap();
    }

    #[test]
    fn nothing_is_killed_while_all_nodes_lack_the_database() {
        let pbx = RealtimePbx::start("dbStall", Engine::PostgreSql, Tables::OfExample).unwrap();
        let (call, active) = talk(&pbx, "101");
        let asterisks = pbx.asterisks().unwrap();

        let mut unlock = pbx.database.lock("ps_endpoints").unwrap();
        pbx.wait_problem(active, "DatabaseUnreachable", "odbc office")
            .unwrap();
        // Real requests take the active's threads, and leave a standby's idle.
        assert!(pbx.dial("500").is_err());
        sleep(STALL);
        unlock().unwrap();
        assert_eq!(pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);

        let mut start = pbx.database.stop().unwrap();
        let problem = pbx
            .wait_problem(active, "DatabaseUnreachable", "does no better")
            .unwrap();
        assert!(
            problem.message.contains("Connection refused"),
            "{problem:?}"
        );
        assert!(
            !pbx.hosts
                .http_get(active, "/status")
                .unwrap()
                .contains(PASSWORD)
        );
        start().unwrap();
        assert_eq!(pbx.hosts.wait_healthy(WAIT_TIMEOUT).unwrap(), active);
        assert_eq!(pbx.asterisks().unwrap(), asterisks);
        assert_goes_on(call);
        pbx.wait_answered("101", WAIT_TIMEOUT).unwrap();

        let archive = pbx.hosts.folder(active).join("backup.tar.gz");
        let saved =
            Site::ctl(&pbx.hosts, active, &format!("backup {}", archive.display())).unwrap();
        assert!(
            format!("{saved:?}").contains("Not in it: your database"),
            "{saved:?}"
        );
    }
}
