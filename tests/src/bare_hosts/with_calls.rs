//! The usual hosts of a test with calls, and what such a test waits for.

use std::time::Duration;

use anyhow::{Context, Result};
use pbx_crds::Cause;
use pbx_crds::report::Report;
use pbx_crds::switchover::{SwitchoverState, SwitchoverStatus};

use super::{BareHosts, BareSettings};
use crate::call::Call;
use crate::cluster::wait_until;

/// The dialplan of the test's calls: 100 answers and stays, 400 is the callee.
pub const DIALPLAN: &str = "[default]\nexten => 100,1,Answer()\n same => n,Wait(3600)\nexten => 200,1,Answer()\n same => n,Hangup()\nexten => 400,1,Dial(PJSIP/callee)\n";

/// Hosts for calls: a dialplan, and a namespace for the callers.
pub fn settings(name: &str) -> BareSettings {
    BareSettings {
        clients: 1,
        files: vec![("extensions.conf".into(), DIALPLAN.into())],
        ..BareSettings::plain(name, 3)
    }
}

/// Like `settings`, with floating addresses.
pub fn vip_settings(name: &str) -> BareSettings {
    BareSettings {
        has_vip: true,
        ..settings(name)
    }
}

/// Gives every host a new dialplan, in which `mark` is a comment.
pub fn write_dialplan(hosts: &BareHosts, mark: &str) -> Result<()> {
    for index in 0..hosts.count() {
        let text = format!("{DIALPLAN}exten => 300,1,Answer()\n same => n,Hangup()\n; {mark}\n");
        hosts.write_file(index, "extensions.conf", &text)?;
    }
    Ok(())
}

/// Waits until the active's configuration hash differs from the one in `before`.
pub fn wait_files(hosts: &BareHosts, active: usize, before: &Report) -> Result<()> {
    wait_until(
        "the active to have the new files",
        Duration::from_mins(1),
        || Ok(hosts.report(active)?.config_hash != before.config_hash),
    )
}

/// Answered calls from the client to a host.
pub fn begin_calls(hosts: &BareHosts, index: usize, count: usize) -> Result<Vec<Call>> {
    let caller = hosts.host(hosts.count());
    let target = hosts.sip(index);
    (0..count)
        .map(|_| Call::begin(&caller.path(), caller.address, target, "100"))
        .collect()
}

/// Hangs up the calls; returns how many had already been dropped.
pub fn end_calls(calls: Vec<Call>) -> usize {
    calls
        .into_iter()
        .map(Call::hang_up)
        .filter(Result::is_err)
        .count()
}

/// Waits until a host other than `old` is active.
pub fn wait_for_other(hosts: &BareHosts, old: usize, limit: Duration) -> Result<usize> {
    let mut found = None;
    wait_until("another active", limit, || {
        found = hosts.actives().into_iter().find(|index| *index != old);
        Ok(found.is_some())
    })?;
    found.context("another is active")
}

/// Waits until a host reports its switchover in `state`.
pub fn wait_state(
    hosts: &BareHosts,
    index: usize,
    state: SwitchoverState,
) -> Result<SwitchoverStatus> {
    let mut found = None;
    wait_until("a state of the switchover", Duration::from_secs(15), || {
        found = hosts.report(index)?.switchover;
        Ok(found.as_ref().is_some_and(|one| one.state == state))
    })
    .with_context(|| format!("waited for {state:?}"))?;
    found.context("there is a switchover")
}

/// Why the role moved last, as a node knows it.
pub fn last_cause(report: &Report) -> Option<Cause> {
    report.ledger.history().first().map(|record| record.cause)
}
