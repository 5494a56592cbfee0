//! Background call load from `SIPp` to a callee behind the PBX: held calls that span the operation under test, and a steady stream of new calls.

use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::sipp::{CallCounts, CallPlan, Callee, Callers};

/// The extension that the dialplan forwards to the callee.
pub const FORWARDING_EXTENSION: &str = "400";
const HELD_RATE: u32 = 25;
const FRESH_RATE: u32 = 10;
const FRESH_HOLD: Duration = Duration::from_secs(1);
/// More calls than any measurement needs; the stream is stopped early.
const FRESH_CALLS: u32 = 10 * 600;
const ANSWER_LIMIT: Duration = Duration::from_secs(20);

/// The addresses of the callers, the callee and the PBX.
#[derive(Clone, Debug)]
pub struct Parties {
    /// The callers' and the callee's network namespace.
    pub namespace: PathBuf,
    /// The address of the callers and the callee.
    pub client: Ipv4Addr,
    /// The PBX's public SIP address.
    pub target: SocketAddrV4,
}

/// A running call load.
#[derive(Debug)]
pub struct CallLoad {
    callee: Callee,
    held: Callers,
    fresh: Callers,
}

/// The outcome of a call load.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CallLoadOutcome {
    /// Calls established before the operation.
    pub held: CallCounts,
    /// Calls placed during the operation.
    pub fresh: CallCounts,
}

impl CallLoad {
    /// Returns once `calls` calls are up, each lasting `hold`, and new ones are being placed.
    pub fn begin(parties: &Parties, calls: u32, hold: Duration) -> Result<Self> {
        let callee = Callee::start(&parties.namespace, parties.client)?;
        let plan = CallPlan {
            namespace: parties.namespace.clone(),
            client: parties.client,
            target: parties.target,
            extension: FORWARDING_EXTENSION.into(),
            rate: HELD_RATE,
            calls,
            hold,
        };
        let steady = Callers::start(&plan)?;
        steady.wait_answered(ANSWER_LIMIT)?;
        let fresh = Callers::start(&CallPlan {
            rate: FRESH_RATE,
            calls: FRESH_CALLS,
            hold: FRESH_HOLD,
            ..plan
        })?;
        Ok(Self {
            callee,
            held: steady,
            fresh,
        })
    }

    /// Whether none of the held calls has ended yet.
    pub fn are_all_held(&self) -> Result<bool> {
        self.held.are_all_up()
    }

    /// Waits for the held calls to end, then stops placing new calls and waits for those too.
    pub fn finish(self) -> Result<CallLoadOutcome> {
        let held = self.held.finish()?;
        self.fresh.stop_placing()?;
        let fresh = self.fresh.finish()?;
        drop(self.callee);
        ensure!(fresh.answered > 0, "no new call was answered: {fresh:?}");
        Ok(CallLoadOutcome { held, fresh })
    }
}
