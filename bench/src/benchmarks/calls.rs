//! `cargo xtask bench calls`: what the two parties of a call notice of an Asterisk crash, and of a switchover.

use std::time::Duration;

use anyhow::Result;
use clap::Args;
use pbx_tests::bare_hosts::BareSettings;
use pbx_tests::call_cost::{Features, LongDialplan};
use pbx_tests::measure::Goal;
use pbx_tests::recovery::{FailoverTrigger, Recovery, SingleCallOutcome, SoftphoneKind};
use pbx_tests::tls_phones::TlsOffice;

use super::measured::{Definition, Measured, Values, chosen, count, figure};
use super::output::Output;

/// Name of the network namespaces; at most 8 bytes.
const HOSTS: &str = "calBench";
const FIGURES: [Definition; 54] = [
    figure(
        "calls.one.back_ms",
        "one call, `kill -9` of the active's Asterisk → both phones have agreed to go on through the new one",
        "ms",
        Goal::Median(30.0),
    ),
    figure(
        "calls.one.pause_ms",
        "… longest time in which either of them heard nothing; frames come every 20 ms",
        "ms",
        Goal::Median(60.0),
    ),
    figure(
        "calls.baresip.back_ms",
        "the same from baresip to SIPp, which sends the sound back: the last 200 OK",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.baresip.pause_ms",
        "… longest time without RTP at either phone",
        "ms",
        Goal::Median(60.0),
    ),
    figure(
        "calls.linphone.back_ms",
        "the same from Linphone to SIPp, which sends the sound back: the last 200 OK",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.linphone.pause_ms",
        "… longest time without RTP at either phone",
        "ms",
        Goal::Median(60.0),
    ),
    figure(
        "calls.hundred.lost",
        "100 calls, `kill -9`: calls that did not go on",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "calls.hundred.half_ms",
        "… until half of them went on",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.hundred.all_ms",
        "… until the last of them went on",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.hundred.direct_ms",
        "… Asterisk dials as many legs without the relay",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.hundred.ratio",
        "… the one divided by the other",
        "×",
        Goal::Median(1.3),
    ),
    figure(
        "calls.ari.door_ms",
        "an ARI request through the door and the hub: the time beyond that at Asterisk's own port",
        "ms",
        Goal::Median(1.0),
    ),
    figure(
        "calls.ari.all_ms",
        "100 calls that an ARI program has bridged, `kill -9`: until the last is back in its bridge",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.ari.ratio",
        "… divided by the time for 100 plain calls",
        "×",
        Goal::Median(2.0),
    ),
    figure(
        "calls.audio.cut",
        "100 calls with sound, `kill -9`: calls cut",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "calls.audio.median_ms",
        "… the pause of the median call",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.audio.longest_ms",
        "… the longest pause",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.planned.cut",
        "50 calls with sound, a planned move with the strategy Move: calls cut",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "calls.planned.pause_ms",
        "… longest time in which anybody heard nothing",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.planned.killed_ms",
        "… the same after `kill -9` of the active's Asterisk, under as many calls",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.planned.ratio",
        "… the one divided by the other",
        "",
        Goal::None,
    ),
    figure(
        "calls.node_off.back_ms",
        "one call, the active's machine loses its power → both phones have agreed to go on; deadtime is 800 ms",
        "ms",
        Goal::Median(830.0),
    ),
    figure(
        "calls.twice.cut",
        "20 calls with sound, a second kill 250 ms after the first: calls cut",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "calls.cost.cpu",
        "50 new calls a second: the active sidecar's share of a core",
        "%",
        Goal::None,
    ),
    figure(
        "calls.cost.dropped",
        "… datagrams dropped at its host, copies included",
        "datagrams",
        Goal::Max(0.0),
    ),
    figure(
        "calls.cost.lost",
        "… `kill -9` 50 ms after the last answer: calls that did not go on, of 50",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "calls.dialplan.plain_ms",
        "a call with 400 steps of dialplan: the processor time of a plain Asterisk with one AMI client",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.dialplan.ratio",
        "… of the active's Asterisk and sidecar without recovery, divided by that",
        "×",
        Goal::Median(1.2),
    ),
    figure(
        "calls.dialplan.added_ms",
        "… the time that this adds",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.dialplan_recover.ratio",
        "… with recovery",
        "×",
        Goal::Median(2.5),
    ),
    figure(
        "calls.dialplan_recover.added_ms",
        "… the time that this adds",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.dialplan_ami.ratio",
        "… with recovery, and that client at the AMI hub",
        "×",
        Goal::None,
    ),
    figure(
        "calls.dialplan_ami.added_ms",
        "… the time that this adds",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.dialplan_ari.ratio",
        "… with recovery and the ARI hub; at both a program gets each call",
        "×",
        Goal::None,
    ),
    figure(
        "calls.dialplan_ari.added_ms",
        "… the time that this adds",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.dialplan_no_client.ratio",
        "… with recovery and no AMI client, divided by that of a plain Asterisk with AMI off",
        "×",
        Goal::None,
    ),
    figure(
        "calls.dialplan_no_client.added_ms",
        "… the time that this adds",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.rate.plain",
        "the highest rate of such calls that a plain Asterisk carries",
        "calls/s",
        Goal::None,
    ),
    figure(
        "calls.rate.without_recovery",
        "… that a cluster without recovery carries",
        "calls/s",
        Goal::None,
    ),
    figure(
        "calls.rate.with_recovery",
        "… with recovery",
        "calls/s",
        Goal::None,
    ),
    figure(
        "calls.rate.lost",
        "… at half of that rate the active's machine loses its power: calls that were answered 2 s before, and did not go on",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "calls.overload.restarts",
        "ten minutes at twice the highest rate with recovery: Asterisks that were replaced or restarted",
        "",
        Goal::Max(0.0),
    ),
    figure(
        "calls.overload.answered",
        "… calls that were answered, of 100",
        "%",
        Goal::None,
    ),
    figure(
        "calls.failover.with_ms",
        "ten new calls, `kill -9` → promoted",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.failover.without_ms",
        "… without copies of SIP messages, and so without recovery",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.failover.ratio",
        "… the one median divided by the other",
        "×",
        Goal::None,
    ),
    figure(
        "calls.leak.cut",
        "24 kills in a row under 20 calls with sound: calls cut",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "calls.leak.channels",
        "… channels and known legs beyond the 40",
        "of them",
        Goal::Max(0.0),
    ),
    figure(
        "calls.leak.kib",
        "… growth of the three sidecars together over the last 18 kills",
        "KiB",
        Goal::None,
    ),
    figure(
        "calls.thousand.lost",
        "1,000 calls without sound, `kill -9`: calls that did not go on",
        "calls",
        Goal::Max(1.0),
    ),
    figure(
        "calls.thousand.all_ms",
        "… until the last of them went on",
        "ms",
        Goal::None,
    ),
    figure(
        "calls.thousand.ratio",
        "… time for each call, divided by that with 100 calls",
        "×",
        Goal::Median(1.25),
    ),
    figure(
        "calls.idle_tls.reset_ms",
        "1,000 idle phones over TLS, the active's machine loses its power: promoted → the last connection is reset",
        "ms",
        Goal::Max(5000.0),
    ),
    figure(
        "calls.pjsip_tls.lost",
        "20 calls of PJSIP over TLS with its default settings, the same loss: calls that did not go on",
        "calls",
        Goal::Max(0.0),
    ),
];

/// Command-line options.
#[derive(Args)]
pub(crate) struct Arguments {
    #[command(flatten)]
    output: Output,
    /// Only these groups
    #[arg(long, value_delimiter = ',')]
    only: Vec<String>,
    /// Single calls (half as many with each softphone), and failovers with and without copies
    #[arg(long, default_value_t = 20)]
    runs: usize,
    /// Runs with a hundred calls
    #[arg(long, default_value_t = 5)]
    hundreds: usize,
    /// Planned moves, each beside a crash with as many calls
    #[arg(long, default_value_t = 5)]
    planned: usize,
    /// Runs with a thousand calls, with 24 kills in a row, of the cost, of the rates, over TLS, and (three times as many) with a power loss, with two kills and with a long dialplan
    #[arg(long, default_value_t = 1)]
    long: usize,
}

/// A name, the number of runs, and one run.
type Group = (&'static str, fn(&Arguments) -> usize, Run);

#[derive(Clone, Copy)]
enum Run {
    /// The runs of a group share their hosts.
    Udp(fn(&mut Recovery) -> Result<Values>),
    /// The runs share a cluster with these features and a plain Asterisk. The ratio and the difference go into these rows.
    Dialplan(Features, [&'static str; 2]),
    /// Each run starts what it needs.
    Alone(fn() -> Result<Values>),
    /// Each run has hosts of its own, with this many phones.
    Tls(usize, fn(&TlsOffice, usize) -> Result<Values>),
}

const GROUPS: [Group; 22] = [
    ("one", |asked| asked.runs, Run::Udp(single_call)),
    ("baresip", |asked| asked.runs / 2, Run::Udp(baresip)),
    ("linphone", |asked| asked.runs / 2, Run::Udp(linphone)),
    ("hundred", |asked| asked.hundreds, Run::Udp(hundred)),
    ("ari", |asked| asked.hundreds, Run::Udp(ari)),
    (
        "audio",
        |asked| asked.hundreds,
        Run::Udp(hundred_with_audio),
    ),
    ("planned", |asked| asked.planned, Run::Udp(planned)),
    ("node_off", |asked| 3 * asked.long, Run::Udp(node_off)),
    ("twice", |asked| 3 * asked.long, Run::Udp(two_failovers)),
    ("cost", |asked| asked.long, Run::Udp(cost)),
    (
        "dialplan",
        |asked| 3 * asked.long,
        Run::Dialplan(
            Features::None,
            ["calls.dialplan.ratio", "calls.dialplan.added_ms"],
        ),
    ),
    (
        "dialplan_recover",
        |asked| 3 * asked.long,
        Run::Dialplan(
            Features::Recovery,
            [
                "calls.dialplan_recover.ratio",
                "calls.dialplan_recover.added_ms",
            ],
        ),
    ),
    (
        "dialplan_ami",
        |asked| 3 * asked.long,
        Run::Dialplan(
            Features::AmiHub,
            ["calls.dialplan_ami.ratio", "calls.dialplan_ami.added_ms"],
        ),
    ),
    (
        "dialplan_ari",
        |asked| 3 * asked.long,
        Run::Dialplan(
            Features::AriHub,
            ["calls.dialplan_ari.ratio", "calls.dialplan_ari.added_ms"],
        ),
    ),
    (
        "dialplan_no_client",
        |asked| 3 * asked.long,
        Run::Dialplan(
            Features::NoClient,
            [
                "calls.dialplan_no_client.ratio",
                "calls.dialplan_no_client.added_ms",
            ],
        ),
    ),
    ("rate", |asked| asked.long, Run::Alone(rate)),
    ("overload", |asked| asked.long, Run::Alone(overload)),
    ("failover", |asked| asked.runs, Run::Udp(failover)),
    ("leak", |asked| asked.long, Run::Udp(leak)),
    ("thousand", |asked| asked.long, Run::Udp(thousand)),
    ("idle_tls", |asked| asked.long, Run::Tls(1000, idle_tls)),
    ("pjsip_tls", |asked| asked.long, Run::Tls(20, pjsip_tls)),
];

/// Measures, prints the table, and fails when a goal is missed.
pub(crate) fn run(arguments: &Arguments) -> Result<()> {
    let groups = chosen(&GROUPS, &arguments.only, |group| group.0)?;
    let mut measured = Measured::default();
    for (name, runs, run) in groups {
        let (prefix, runs) = (format!("calls.{name}."), runs(arguments));
        match *run {
            Run::Udp(measure) => {
                // New hosts, since a sidecar waits up to 30 s before it restarts an Asterisk that has crashed repeatedly soon after starting.
                let mut recovery = Recovery::start_with(HOSTS, *name == "ari")?;
                measured.repeat(&FIGURES, &prefix, runs, || measure(&mut recovery));
            }
            Run::Dialplan(features, [ratio, added]) => {
                let office = LongDialplan::start(HOSTS, features)?;
                measured.repeat(&FIGURES, &prefix, runs, || {
                    let [active, plain] = office.processor_times()?.map(ms);
                    let plain_ms =
                        (features == Features::None).then_some(("calls.dialplan.plain_ms", plain));
                    Ok(plain_ms
                        .into_iter()
                        .chain([(ratio, active / plain), (added, active - plain)])
                        .collect())
                });
            }
            Run::Alone(measure) => measured.repeat(&FIGURES, &prefix, runs, measure),
            Run::Tls(phones, measure) => measured.repeat(&FIGURES, &prefix, runs, || {
                let settings = BareSettings {
                    has_ami_hub: false,
                    ..BareSettings::plain(HOSTS, 3)
                };
                measure(&TlsOffice::start(settings, phones, ["", ""])?, phones)
            }),
        }
    }
    // Single promotions vary fivefold, so the ratio of one pair says little.
    let [with, without] =
        ["calls.failover.with_ms", "calls.failover.without_ms"].map(|row| measured.median(row));
    if let Some((with, without)) = with.zip(without) {
        measured.record(vec![("calls.failover.ratio", with / without)]);
    }
    arguments
        .output
        .publish("calls", &measured.figures(&FIGURES))
}

fn single_call(recovery: &mut Recovery) -> Result<Values> {
    let rows = ["calls.one.back_ms", "calls.one.pause_ms"];
    Ok(single(rows, &recovery.one()?))
}

fn baresip(recovery: &mut Recovery) -> Result<Values> {
    let rows = ["calls.baresip.back_ms", "calls.baresip.pause_ms"];
    Ok(single(rows, &recovery.one_from(SoftphoneKind::Baresip)?))
}

fn linphone(recovery: &mut Recovery) -> Result<Values> {
    let rows = ["calls.linphone.back_ms", "calls.linphone.pause_ms"];
    Ok(single(rows, &recovery.one_from(SoftphoneKind::Linphone)?))
}

fn single([back, pause]: [&'static str; 2], call: &SingleCallOutcome) -> Values {
    vec![(back, ms(call.back)), (pause, ms(call.pause))]
}

fn hundred(recovery: &mut Recovery) -> Result<Values> {
    let [lost, half, all] = many(recovery, 100)?;
    let direct = ms(recovery.dial_directly(100)?);
    Ok(vec![
        ("calls.hundred.lost", lost),
        ("calls.hundred.half_ms", half),
        ("calls.hundred.all_ms", all),
        ("calls.hundred.direct_ms", direct),
        ("calls.hundred.ratio", all / direct),
    ])
}

fn ari(recovery: &mut Recovery) -> Result<Values> {
    let [door, direct] = recovery.request_times()?.map(ms);
    let ([.., plain], all) = (many(recovery, 100)?, ms(recovery.many_in_application(100)?));
    Ok(vec![
        ("calls.ari.door_ms", door - direct),
        ("calls.ari.all_ms", all),
        ("calls.ari.ratio", all / plain),
    ])
}

fn hundred_with_audio(recovery: &mut Recovery) -> Result<Values> {
    let killed = recovery.crowd(100, FailoverTrigger::Kill)?;
    Ok(vec![
        ("calls.audio.cut", count(killed.cut)),
        ("calls.audio.median_ms", ms(killed.median_pause)),
        ("calls.audio.longest_ms", ms(killed.pause)),
    ])
}

fn planned(recovery: &mut Recovery) -> Result<Values> {
    let (killed, moved) = (
        recovery.crowd(50, FailoverTrigger::Kill)?,
        recovery.crowd(50, FailoverTrigger::Move)?,
    );
    let (pause, beside) = (ms(moved.pause), ms(killed.pause));
    Ok(vec![
        ("calls.planned.cut", count(moved.cut)),
        ("calls.planned.pause_ms", pause),
        ("calls.planned.killed_ms", beside),
        ("calls.planned.ratio", pause / beside),
    ])
}

fn node_off(recovery: &mut Recovery) -> Result<Values> {
    Ok(vec![("calls.node_off.back_ms", ms(recovery.power_off()?))])
}

fn two_failovers(recovery: &mut Recovery) -> Result<Values> {
    Ok(vec![("calls.twice.cut", count(recovery.twice()?))])
}

fn cost(recovery: &mut Recovery) -> Result<Values> {
    let cost = recovery.cost()?;
    Ok(vec![
        ("calls.cost.cpu", cost.share * 100.0),
        ("calls.cost.dropped", cost.dropped.into()),
        ("calls.cost.lost", count(cost.lost)),
    ])
}

fn rate() -> Result<Values> {
    let office = LongDialplan::start(HOSTS, Features::None)?;
    let (without, plain) = (office.highest_rate()?, office.highest_plain_rate()?);
    drop(office);
    let office = LongDialplan::start(HOSTS, Features::Recovery)?;
    let with = office.highest_rate()?;
    Ok(vec![
        ("calls.rate.plain", plain),
        ("calls.rate.without_recovery", without),
        ("calls.rate.with_recovery", with),
        (
            "calls.rate.lost",
            count(office.lost_in_power_cut(with / 2.0)?),
        ),
    ])
}

fn overload() -> Result<Values> {
    let office = LongDialplan::start(HOSTS, Features::Recovery)?;
    let (rate, time) = (2.0 * office.highest_rate()?, Duration::from_mins(10));
    let (restarts, answered) = office.restarts_under_load(rate, time)?;
    Ok(vec![
        ("calls.overload.restarts", count(restarts)),
        (
            "calls.overload.answered",
            100.0 * count(answered) / (rate * time.as_secs_f64()),
        ),
    ])
}

fn failover(recovery: &mut Recovery) -> Result<Values> {
    let (with, without) = (recovery.promotion(true)?, recovery.promotion(false)?);
    Ok(vec![
        ("calls.failover.with_ms", with),
        ("calls.failover.without_ms", without),
    ])
}

fn leak(recovery: &mut Recovery) -> Result<Values> {
    let left = recovery.repeated_failovers()?;
    Ok(vec![
        ("calls.leak.cut", count(left.cut)),
        ("calls.leak.channels", left.strays),
        ("calls.leak.kib", left.grown_kib),
    ])
}

fn thousand(recovery: &mut Recovery) -> Result<Values> {
    let ([.., hundred], [lost, _, all]) = (many(recovery, 100)?, many(recovery, 1000)?);
    Ok(vec![
        ("calls.thousand.lost", lost),
        ("calls.thousand.all_ms", all),
        ("calls.thousand.ratio", all / 10.0 / hundred),
    ])
}

fn idle_tls(office: &TlsOffice, phones: usize) -> Result<Values> {
    Ok(vec![(
        "calls.idle_tls.reset_ms",
        office.reset_idle_phones(phones)?,
    )])
}

fn pjsip_tls(office: &TlsOffice, phones: usize) -> Result<Values> {
    Ok(vec![(
        "calls.pjsip_tls.lost",
        count(office.lost_pjsip_calls(phones)?),
    )])
}

/// The number of lost calls, and the milliseconds until half and until all of the others were recovered.
fn many(recovery: &Recovery, calls: usize) -> Result<[f64; 3]> {
    let many = recovery.many(calls)?;
    let mut back = many.back;
    back.sort();
    let lost = calls - back.len().min(many.counted as usize);
    let half = back.get(back.len() / 2).copied().map_or(f64::NAN, ms);
    Ok([count(lost), half, ms(many.all)])
}

fn ms(duration: Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}
