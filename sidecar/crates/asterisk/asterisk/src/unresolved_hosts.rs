//! Brings back the `identify` objects that Asterisk dropped because their host did not resolve when it started. It never tries again by itself,
//! and refuses that provider's calls. A standby often starts in the very outage that has cost it the role.

use std::time::Duration;

use tokio::net::lookup_host;
use tokio::time::{Instant, sleep};

use crate::{AMI_TIMEOUT, BuiltConfig};

const MODULE: &str = "res_pjsip_endpoint_identifier_ip.so";
const LOOKUP_INTERVAL: Duration = Duration::from_secs(3);
/// After this time Asterisk tries in any case: the name may have SRV records only.
const MAX_PAUSE: Duration = Duration::from_mins(5);

/// A `match` of an `identify`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnresolvedHost {
    identify: String,
    host: String,
}

impl UnresolvedHost {
    /// From the errors of `ip_identify_apply`.
    pub(crate) fn all_in<'a>(log: impl Iterator<Item = (&'a str, &'a str)>) -> Vec<Self> {
        let parse = |(source, message): (&str, &str)| {
            let message = message
                .strip_prefix("Identify '")
                .filter(|_| source == "res_pjsip_endpoint_identifier_ip.c")?;
            let (identify, rest) =
                message.split_once("' failed when adding resolution results of '")?;
            Some(Self {
                identify: identify.into(),
                host: rest.split(['\'', ':']).next()?.into(),
            })
        };
        let mut found: Vec<Self> = log.filter_map(parse).collect();
        found.dedup();
        found
    }

    /// For the status.
    pub fn message(&self, node: &str) -> String {
        let Self { identify, host } = self;
        format!(
            "Asterisk on {node} could not resolve {host:.100}, and so does not recognise the calls of the identify {identify:.100}: correct the name \
             or that node's DNS, and restart that Asterisk if this stays"
        )
    }
}

/// Returns once Asterisk has all of these objects. Drop the future when that Asterisk ends.
pub async fn restore(config: BuiltConfig, mut missing: Vec<UnresolvedHost>) {
    let mut pause = LOOKUP_INTERVAL;
    loop {
        if let Ok(ami) = config.connect_without_events(AMI_TIMEOUT).await
            && let Ok(lines) = ami.command("pjsip show identifies").await
        {
            missing.retain(|one| !is_listed(&one.identify, &lines));
        }
        if missing.is_empty() {
            return;
        }
        // A reload that waits for a silent name server would hold up that of the trunks at a promotion.
        let deadline = Instant::now() + MAX_PAUSE;
        sleep(pause).await;
        while Instant::now() < deadline && !resolves_any(&missing).await {
            sleep(LOOKUP_INTERVAL).await;
        }
        pause = MAX_PAUSE.min(pause * 2);
        if let Err(error) = config.reload(&[MODULE]).await {
            tracing::warn!(%error, "cannot reload the identify objects: retrying");
        }
    }
}

async fn resolves_any(hosts: &[UnresolvedHost]) -> bool {
    for one in hosts {
        if lookup_host((&*one.host, 0)).await.is_ok() {
            return true;
        }
    }
    false
}

/// Each is listed as `Identify:  NAME/ENDPOINT`.
fn is_listed(identify: &str, lines: &[String]) -> bool {
    let mut entries = lines
        .iter()
        .filter_map(|line| line.trim().strip_prefix("Identify:"));
    entries.any(|entry| {
        entry
            .trim()
            .rsplit_once('/')
            .is_some_and(|(name, _)| name == identify)
    })
}
