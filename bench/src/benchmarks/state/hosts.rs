//! The hosts of this benchmark, and what their data costs a failover.

use std::fmt::Write as _;
use std::ops::Range;
use std::sync::OnceLock;
use std::time::Duration;

use anyhow::{Result, ensure};
use pbx_tests::bare_hosts::{BareHosts, BareSettings, Release};
use pbx_tests::clock::Moment;
use pbx_tests::measure::median;
use pbx_tests::spool::{record, spool};

use super::{WAIT_TIMEOUT, astdb, registrations};
use crate::benchmarks::measured::Values;

pub(super) const NUMBERS: Range<u32> = 1000..2000;
/// As in a queue, a phone is dialled only if its device state allows it. 611 writes two keys every 20 ms, one of them the time.
const DIALPLAN: &str = "[default]
exten => _1X.,hint,PJSIP/${EXTEN}
exten => _1X.,1,ExecIf($[${DEVICE_STATE(PJSIP/${EXTEN})} = NOT_INUSE]?Dial(PJSIP/${EXTEN},5))
exten => 600,1,Answer()
 same => n,Wait(9)
exten => 611,1,Answer()
 same => n(next),Set(DB(N/${RAND(1,10000)})=${RAND()})
 same => n,Set(DB(T/last)=${STRFTIME(,,%s.%3q)})
 same => n,Wait(0.02)
 same => n,Goto(next)
";
const KILLS: usize = 7;
/// The release that all groups measure, unless it is the working tree.
pub(super) static RELEASE: OnceLock<Release> = OnceLock::new();

/// Starts three hosts with a thousand endpoints, which get an OPTIONS every `qualify` seconds. Also returns the active host.
pub(super) fn start(qualify: u32) -> Result<(BareHosts, usize)> {
    let mut phones = format!(
        "[line](!)\ntype=endpoint\ncontext=default\nallow=!all,ulaw\n[place](!)\ntype=aor\nmax_contacts=10\nqualify_frequency={qualify}\n"
    );
    for number in NUMBERS {
        writeln!(phones, "[{number}](line)\naors={number}\n[{number}](place)")?;
    }
    let hosts = BareHosts::start_with(BareSettings {
        release: RELEASE.get().copied().unwrap_or(Release::Present),
        clients: 2,
        has_ami_hub: false,
        files: vec![
            ("extensions.conf".into(), DIALPLAN.into()),
            (
                "queues.conf".into(),
                "[help]\nmember=PJSIP/1000\nmember=PJSIP/1001\n".into(),
            ),
            ("phones.conf".into(), phones),
        ],
        ..BareSettings::plain("staBench", 3)
    })?;
    let active = hosts.wait_healthy(WAIT_TIMEOUT)?;
    Ok((hosts, active))
}

pub(super) fn failover() -> Result<Values> {
    let (hosts, _) = start(60)?;
    let without = (0..KILLS).map(|_| kill(&hosts, hosts.wait_healthy(WAIT_TIMEOUT)?));
    let without = median(&without.collect::<Result<Vec<_>>>()?)?;
    let active = hosts.wait_healthy(WAIT_TIMEOUT)?;
    let _phones = registrations::register_all(&hosts, active)?;
    astdb::fill(&hosts, active)?;
    let with = (0..KILLS).map(|run| {
        let active = hosts.wait_healthy(WAIT_TIMEOUT)?;
        let _writer = hosts.talk(active, "611")?;
        record(&spool(&hosts, active), run * 8..(run + 1) * 8)?;
        kill(&hosts, active)
    });
    let with = median(&with.collect::<Result<Vec<_>>>()?)?;
    Ok(vec![
        ("state.failover.with_ms", with),
        ("state.failover.without_ms", without),
        ("state.failover.ratio", with / without),
    ])
}

/// Milliseconds from the kill to the promotion.
fn kill(hosts: &BareHosts, active: usize) -> Result<f64> {
    std::thread::sleep(Duration::from_secs(1));
    let (epoch, asterisk) = (hosts.report(active)?.epoch, hosts.asterisk(active)?);
    let killed_at = Moment::now();
    asterisk.signal(rustix::process::Signal::KILL)?;
    let promoted_at = hosts.wait_promotion(&[0, 1, 2], epoch, WAIT_TIMEOUT)?;
    ensure!(hosts.actives().len() <= 1, "two hosts are active");
    Ok(promoted_at.ms_since(killed_at))
}
