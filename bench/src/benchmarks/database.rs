//! `cargo xtask bench database`: 10,000 endpoints in PostgreSQL, under pbx-ha and under a plain Asterisk.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::time::{Duration, Instant};

use anyhow::Result;
use clap::Args;
use pbx_tests::bare_hosts::PBX;
use pbx_tests::clock::Moment;
use pbx_tests::cluster::wait_until;
use pbx_tests::database::Engine;
use pbx_tests::database::pbx::{LONG_TIMEOUT, RealtimePbx, Tables};
use pbx_tests::measure::Goal;
use pbx_tests::plain_asterisk::PlainAsterisk;

use super::measured::{Definition, Measured, Values, count, figure};
use super::output::Output;

const IDLE: Duration = Duration::from_secs(20);
const REGISTER_INTERVAL: Duration = Duration::from_millis(200);
/// Their names sort before the agent's, so Asterisk comes to that last. The queue gets a member who is not registered.
const ROWS: &str = "
    insert into ps_endpoints (id, aors, context, allow) select '0' || n, '0' || n, 'office', '!all,ulaw' from generate_series(1, 9998) n;
    insert into ps_aors (id, max_contacts) select '0' || n, 1 from generate_series(1, 9998) n;
    insert into ps_contacts (id, uri, endpoint, expiration_time) select '0' || n || '^3B@1', 'sip:phone@127.0.0.1:9', '0' || n, 4000000000 from generate_series(2, 9998) n;
    insert into queue_members (uniqueid, queue_name, interface, paused) values (2, 'helpdesk', 'PJSIP/01', 0);
    create index on ps_contacts (id varchar_pattern_ops); analyze";

#[rustfmt::skip]
const FIGURES: [Definition; 9] = [
    figure("database.idle.active", "queries of the idle active", "1/s", Goal::Max(1.0)),
    figure("database.idle.standby", "… of a standby", "1/s", Goal::Max(1.0)),
    figure("database.idle.plain", "… of a plain Asterisk", "1/s", Goal::None),
    figure("database.queue_s", "promotion → the queue's agent answers; contacts in the table", "s", Goal::Median(5.0)),
    figure("database.queue_s.astdb", "… contacts in AstDB, where only the agent has one", "s", Goal::Median(5.0)),
    figure("database.queue_s.plain", "start of a plain Asterisk → the same; contacts in the table", "s", Goal::None),
    figure("database.call_s", "promotion → a call to a phone is answered; contacts in the table", "s", Goal::Median(2.0)),
    figure("database.call_s.astdb", "… contacts in AstDB", "s", Goal::Median(2.0)),
    figure("database.register_s", "the longest wait for a registration from then until the agent answers; contacts in the table", "s", Goal::Median(2.0)),
];

/// Command-line options of the benchmark.
#[derive(Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    output: Output,
    /// Runs of each kind
    #[arg(long, default_value_t = 3)]
    runs: usize,
}

/// Measures, prints the table, and fails when a goal is missed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let mut measured = Measured::default();
    for tables in [Tables::All, Tables::OfExample].repeat(arguments.runs) {
        let values = measure(tables)?;
        eprintln!("{tables:?}: {values:.2?}");
        measured.record(values);
    }
    arguments
        .output
        .publish("database", &measured.figures(&FIGURES))
}

fn measure(tables: Tables) -> Result<Values> {
    let pbx = RealtimePbx::start_with("dbmark", Engine::PostgreSql, tables, |database, _, _| {
        database.sql(ROWS).map(drop)
    })?;
    // The agent registers after the standbys have read their tables.
    let active = pbx.hosts.wait_healthy(LONG_TIMEOUT)?;
    std::thread::sleep(IDLE);
    longest_registration(&pbx, || true)?;
    pbx.wait_answered("400", LONG_TIMEOUT)?;
    let standbys = [(active + 1) % 3, (active + 2) % 3];
    let [of_active, of_standby] = idle_rates(
        &pbx,
        [active, standbys[0]].map(|node| pbx.hosts.host(node).address),
    )?;
    let epoch = pbx.hosts.report(active)?.epoch;
    pbx.hosts.crash(active)?;
    let (_, promoted) = pbx.hosts.catch_promotion(&standbys, epoch, LONG_TIMEOUT)?;
    let answered_after = |extension| {
        pbx.wait_answered(extension, LONG_TIMEOUT)?;
        anyhow::Ok(Duration::from_nanos(Moment::now().0 - promoted.0).as_secs_f64())
    };
    let call = answered_after("101")?;
    let (queue, register) = std::thread::scope(|scope| {
        let queue = scope.spawn(|| answered_after("400"));
        let register = longest_registration(&pbx, || queue.is_finished());
        (queue.join().expect("dialling does not panic"), register)
    });
    let (queue, register) = (queue?, register?);
    if tables == Tables::OfExample {
        return Ok(vec![
            ("database.queue_s.astdb", queue),
            ("database.call_s.astdb", call),
        ]);
    }
    standbys
        .into_iter()
        .try_for_each(|node| pbx.hosts.crash(node))?;
    let mut values = vec![
        ("database.idle.active", of_active),
        ("database.idle.standby", of_standby),
        ("database.queue_s", queue),
        ("database.call_s", call),
        ("database.register_s", register),
    ];
    values.extend(plain(&pbx)?);
    Ok(values)
}

/// In seconds. Asterisk may answer the first call, and ignore requests only later in its reload.
fn longest_registration(pbx: &RealtimePbx, is_over: impl Fn() -> bool) -> Result<f64> {
    let mut longest = Duration::ZERO;
    loop {
        let began = Instant::now();
        wait_until("the agent to register", LONG_TIMEOUT, || {
            Ok(pbx.agent.register(PBX, 3600).is_ok())
        })?;
        longest = longest.max(began.elapsed());
        if is_over() {
            return Ok(longest.as_secs_f64());
        }
        std::thread::sleep(REGISTER_INTERVAL);
    }
}

/// It runs on the phones' host.
fn plain(pbx: &RealtimePbx) -> Result<Values> {
    // The agent's phone has the usual port, and would answer in Asterisk's place.
    let own = SocketAddrV4::new(pbx.desk().address, PBX.port() + 2);
    let files = pbx.files.iter().map(|(name, text)| {
        let folder = if name == "odbc.ini" {
            "etc"
        } else {
            "etc/asterisk"
        };
        let text = text.replace(&PBX.to_string(), &own.to_string());
        (format!("{folder}/{name}"), text.into_bytes())
    });
    let (folder, began) = (
        std::env::temp_dir().join("pbxha-dbmark-plain"),
        Instant::now(),
    );
    let _asterisk = PlainAsterisk::start(pbx.desk(), &folder, &files.collect::<Vec<_>>())?;
    pbx.wait_answered_at(own, "400", LONG_TIMEOUT)?;
    let queue = began.elapsed().as_secs_f64();
    let [idle] = idle_rates(pbx, [*own.ip()])?;
    Ok(vec![
        ("database.queue_s.plain", queue),
        ("database.idle.plain", idle),
    ])
}

/// The driver's `DEALLOCATE` after a query is not counted.
fn idle_rates<const N: usize>(pbx: &RealtimePbx, clients: [Ipv4Addr; N]) -> Result<[f64; N]> {
    let queries = |client| {
        let all = pbx.database.statements_of(client)?;
        anyhow::Ok(count(
            all.iter()
                .filter(|it| !it.starts_with("DEALLOCATE"))
                .count(),
        ))
    };
    // Asterisk goes on reading for some seconds after the agent has answered.
    std::thread::sleep(IDLE / 2);
    let before = clients.map(queries);
    std::thread::sleep(IDLE);
    let mut rates = [0.0; N];
    for ((rate, client), before) in rates.iter_mut().zip(clients).zip(before) {
        *rate = (queries(client)? - before?) / IDLE.as_secs_f64();
    }
    Ok(rates)
}
