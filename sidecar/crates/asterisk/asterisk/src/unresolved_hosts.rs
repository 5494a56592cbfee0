//! Brings back the `identify` objects that Asterisk dropped because their host did not resolve when it started. It never tries again by itself,
//! and refuses that provider's calls. A standby often starts in the very outage that has cost it the role.

use std::time::Duration;

use pbx_asterisk_config::{IDENTIFY_MODULE, UnresolvedHost};
use pbx_crds::backoff::Backoff;
use tokio::net::lookup_host;
use tokio::time::{Instant, sleep};

use crate::{AMI_TIMEOUT, BuiltConfig};

const LOOKUP_INTERVAL: Duration = Duration::from_secs(3);
/// After this time Asterisk tries in any case: the name may have SRV records only.
const MAX_PAUSE: Duration = Duration::from_mins(5);

/// Returns once Asterisk has all of these objects. Drop the future when that Asterisk ends.
pub async fn restore(config: BuiltConfig, mut missing: Vec<UnresolvedHost>) {
    let mut pause = Backoff::new(LOOKUP_INTERVAL, MAX_PAUSE);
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
        sleep(pause.pause()).await;
        while Instant::now() < deadline && !resolves_any(&missing).await {
            sleep(LOOKUP_INTERVAL).await;
        }
        if let Err(error) = config.reload(&[IDENTIFY_MODULE]).await {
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
