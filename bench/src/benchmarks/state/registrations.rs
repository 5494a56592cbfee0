//! Registrations and BLF subscriptions.

use std::net::SocketAddrV4;
use std::sync::mpsc;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use pbx_tests::bare_hosts::BareHosts;
use pbx_tests::call::Call;
use pbx_tests::clock::Moment;
use pbx_tests::cluster::wait_until;
use pbx_tests::phone::Phone;
use pbx_tests::sipp::Callee;

use super::WAIT_TIMEOUT;
use super::hosts::{NUMBERS, start};
use crate::benchmarks::measured::{Values, count};

const NO_LAG: &str = "pbxha_phones_lag_seconds 0.0";

/// One `SIPp` as a thousand phones.
pub(super) fn register_all(hosts: &BareHosts, active: usize) -> Result<Callee> {
    let place = hosts.host(hosts.count());
    let phones =
        Callee::start_registered(&place.path(), place.address, hosts.sip(active), NUMBERS)?;
    hosts.wait_metrics(&["pbxha_phones 1000", NO_LAG], WAIT_TIMEOUT)?;
    Ok(phones)
}

pub(super) fn thousand() -> Result<Values> {
    let (hosts, active) = start(60)?;
    let (_phones, phone) = (register_all(&hosts, active)?, hosts.phone()?);
    for number in NUMBERS {
        phone.subscribe(hosts.sip(active), &number.to_string())?;
        thread::sleep(Duration::from_millis(5));
    }
    hosts.wait_metrics(&["pbxha_subscriptions 1000"], WAIT_TIMEOUT)?;
    let (epoch, caller) = (hosts.report(active)?.epoch, hosts.host(hosts.count() + 1));
    let killed_at = Instant::now();
    hosts.kill_asterisk(active)?;
    let standbys = [(active + 1) % 3, (active + 2) % 3];
    let (successor, promoted_at) = hosts.catch_promotion(&standbys, epoch, WAIT_TIMEOUT)?;
    let first = Call::begin(&caller.path(), caller.address, hosts.sip(successor), "1999")?;
    let answered_at = Moment::now();
    first.hang_up()?;
    wait_until("all lamps", WAIT_TIMEOUT, || {
        Ok(phone.notify_count("reason=deactivated") >= NUMBERS.len())
    })?;
    let lamps = killed_at.elapsed();
    let callable = NUMBERS.filter(|number| {
        hosts
            .dial(successor, &number.to_string())
            .inspect_err(|error| eprintln!("    {error:#}"))
            .is_ok()
    });
    Ok(vec![
        ("state.phones.callable", count(callable.count())),
        ("state.phones.first_ms", answered_at.ms_since(promoted_at)),
        ("state.phones.lamps_s", lamps.as_secs_f64()),
    ])
}

/// Ten sockets register the same thousand numbers, twenty a second each.
pub(super) fn ten_thousand() -> Result<Values> {
    let (hosts, active) = start(0)?;
    let memory = || {
        (0..hosts.count())
            .map(|index| hosts.sidecar(index)?.memory_kib("RssAnon"))
            .collect::<Result<Vec<_>>>()
    };
    let (before, began, place) = (memory()?, Instant::now(), hosts.host(hosts.count()));
    let (answers, answered) = mpsc::channel();
    let register = |socket: u16| -> Result<()> {
        let phone = Phone::start_at(
            &place.path(),
            SocketAddrV4::new(place.address, 6000 + socket),
            "many",
        )?;
        for turn in 0..1000 {
            let due = Duration::from_millis(5) * (turn * 10 + u32::from(socket));
            thread::sleep(due.saturating_sub(began.elapsed()));
            let number = NUMBERS.start + (turn + 100 * u32::from(socket)) % 1000;
            phone.register_as(&number.to_string(), hosts.sip(active), 3600)?;
            answers.send(Instant::now())?;
        }
        Ok(())
    };
    let (mut lag, mut answered_at) = (0.0_f64, Vec::new());
    thread::scope(|scope| {
        let sockets: Vec<_> = (0..10)
            .map(|socket| scope.spawn(move || register(socket)))
            .collect();
        while !sockets.iter().all(thread::ScopedJoinHandle::is_finished) {
            for index in 0..hosts.count() {
                // The age of the first registration that the sidecar lacks, and that of the first one that its Asterisk lacks.
                answered_at.extend(answered.try_iter());
                let (asked_at, known) = (Instant::now(), hosts.metric(index, "pbxha_phones")?);
                let unknown = (0..)
                    .zip(&answered_at)
                    .find(|(number, _)| f64::from(*number) >= known);
                let on_its_way = unknown.map_or(0.0, |(_, at)| (asked_at - *at).as_secs_f64());
                lag = lag.max(on_its_way + hosts.metric(index, "pbxha_phones_lag_seconds")?);
            }
            thread::sleep(Duration::from_millis(250));
        }
        sockets
            .into_iter()
            .try_for_each(|socket| socket.join().expect("registering does not panic"))
    })?;
    let (took, ended) = (began.elapsed(), Instant::now());
    hosts.wait_metrics(&["pbxha_phones 10000", NO_LAG], WAIT_TIMEOUT)?;
    let grown = memory()?
        .into_iter()
        .zip(before)
        .map(|(after, before)| after - before);
    Ok(vec![
        (
            "state.phones_10k.lag_s",
            lag.max(ended.elapsed().as_secs_f64()),
        ),
        ("state.phones_10k.rate", 10_000.0 / took.as_secs_f64()),
        (
            "state.phones_10k.mib",
            grown.fold(0.0, f64::max) / 1024.0 / 10.0,
        ),
    ])
}
