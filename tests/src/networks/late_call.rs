//! An API that does not do as it is asked, in the cloud of [`ElasticIp`]: an old active's call that lands late, and calls that fail.

use std::time::{Duration, SystemTime};

use anyhow::{Context, Result, ensure};

use super::cloud::Trouble;
use super::elastic_ip::{ElasticIp, Move};
use super::{CallOutcome, Fault, NODES, PUBLIC_SIP, Sites};
use crate::bare_hosts::wait_for_other;
use crate::cluster::wait_until;
use crate::ctl::pbxctl;

/// More than the longest back-off of a take.
const WAIT_TIMEOUT: Duration = Duration::from_secs(50);
/// The exit code of `pbxctl status` when phones get no service.
const NOT_SERVING: i32 = 4;

/// A call during which an old active's take has landed.
#[derive(Clone, Debug)]
pub struct LateCall {
    /// What the phones noticed.
    pub call: CallOutcome,
    /// How long the address was away.
    pub repair: Duration,
}

/// A failover during a [`Trouble`], which ended once the status had shown it.
#[derive(Clone, Debug)]
pub struct Troubled {
    /// What became of the call.
    pub moved: Move,
    /// The message of the new active's problem.
    pub message: String,
}

impl ElasticIp {
    /// The role moves twice. The first successor's take is held up in the API, and is carried out during a call on the second. Fails unless the
    /// demotion has ended that command.
    pub fn late_call(&self) -> Result<LateCall> {
        let (hosts, cloud) = (&self.sites.hosts, &self.cloud);
        let first = self.sites.wait_healthy()?;
        let [second, third] = [1, 2].map(|step| (first + step) % NODES.len());
        let is_awaited = |expected| move || Ok(cloud.is_held_awaited() == Some(expected));
        let has_address = |node| move || Ok(cloud.holder().is_some_and(|(at, _)| at == node));
        cloud.set_trouble(Some(Trouble::Held));
        hosts.request_switchover(first, &format!("pbx-{second}"))?;
        wait_until("the take", WAIT_TIMEOUT, is_awaited(true))?;
        hosts.request_switchover(second, &format!("pbx-{third}"))?;
        // Well before the command's own timeout.
        let limit = pbx_crds::address_commands::DEFAULT_TIMEOUT.get() * 2 / 3;
        wait_until("the end of the old take", limit, is_awaited(false))?;
        wait_until("the address", WAIT_TIMEOUT, has_address(third))?;
        self.sites.internet.wait_answer(PUBLIC_SIP, WAIT_TIMEOUT)?;

        let mut call = self.phones.call().context("place the call")?;
        let (epoch, landed_at) = (hosts.report(third)?.epoch, SystemTime::now());
        cloud.deliver_held()?;
        ensure!(has_address(second)()?, "the late call had no effect");
        wait_until("the repair", WAIT_TIMEOUT, has_address(third))?;
        let (_, repaired_at) = cloud.holder().context("no node has the address")?;
        let sound = call.wait_sound(WAIT_TIMEOUT);
        let mut call = call.finish(landed_at)?;
        call.lost = call.lost.or(sound.err().map(|error| format!("{error:#}")));
        wait_no_problem(&self.sites, third)?;
        ensure!(hosts.report(third)?.epoch == epoch, "the role has moved");
        Ok(LateCall {
            call,
            repair: repaired_at.duration_since(landed_at)?,
        })
    }

    /// A call through a kill of the active's Asterisk during `trouble`. Fails unless the status shows the trouble, and then its end.
    pub fn call_through_trouble(&mut self, trouble: Trouble) -> Result<Troubled> {
        let (cloud, mut message) = (&self.cloud, String::new());
        self.sites.wait_healthy()?;
        cloud.set_trouble(Some(trouble));
        let meanwhile = |sites: &Sites, old: usize| {
            let successor = wait_for_other(&sites.hosts, old, WAIT_TIMEOUT)?;
            message = wait_problem(sites, successor, "AddressElsewhere")?;
            let status = pbxctl(&sites.hosts, successor, &["status"])?;
            ensure!(status.code == NOT_SERVING, "{status:?}");
            if trouble == Trouble::Refused {
                wait_problem(sites, old, "CommandFailed")?;
            }
            ensure!(
                sites.hosts.actives() == [successor],
                "the role has moved on"
            );
            cloud.set_trouble(None);
            Ok(())
        };
        let outcome = self
            .sites
            .call_through_with(&self.phones, Fault::Kill, meanwhile);
        cloud.set_trouble(None);
        let outcome = outcome?;
        wait_no_problem(&self.sites, outcome.to)?;
        Ok(Troubled {
            moved: self.moved(outcome)?,
            message,
        })
    }
}

/// Returns the problem's message.
fn wait_problem(sites: &Sites, node: usize, reason: &str) -> Result<String> {
    let mut found = None;
    wait_until(reason, WAIT_TIMEOUT, || {
        let problem = sites.hosts.report(node)?.problem;
        found = problem.filter(|problem| problem.reason == reason);
        Ok(found.is_some())
    })?;
    Ok(found.context("no problem")?.message)
}

fn wait_no_problem(sites: &Sites, node: usize) -> Result<()> {
    wait_until("the problem's end", WAIT_TIMEOUT, || {
        let problem = sites.hosts.report(node)?.problem;
        let reasons = ["AddressElsewhere", "CommandFailed"];
        Ok(problem.is_none_or(|problem| !reasons.contains(&problem.reason.as_str())))
    })
}
