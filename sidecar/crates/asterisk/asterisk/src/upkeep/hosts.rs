//! Has Asterisk resolve the names in its files again when they have got new addresses.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use pbx_asterisk_config::NamedHost;
use pbx_support::clock::coalescing_timer::sleep_coalesced;
use pbx_support::watch::Latest as _;
use tokio::net::lookup_host;
use tokio::sync::watch;
use tokio::time::sleep;

use super::{Inputs, Role};
use crate::BuiltConfig;

const INTERVAL: Duration = Duration::from_mins(1);
/// The trunks' reload goes first.
const PROMOTION_DELAY: Duration = Duration::from_secs(1);

/// By name; none for a name that did not resolve.
type Addresses = BTreeMap<String, BTreeSet<IpAddr>>;

/// Looks while this Asterisk stands by, and once after its promotion. Drop the future when it ends, or gets other files.
pub(super) async fn follow(
    config: BuiltConfig,
    hosts: BTreeSet<NamedHost>,
    mut inputs: watch::Receiver<Inputs>,
) {
    if hosts.is_empty() || inputs.latest().role != Role::Standby {
        return;
    }
    let mut known = look_up(&hosts).await;
    loop {
        let is_promoted = tokio::select! {
            () = sleep_coalesced(INTERVAL) => false,
            () = async { drop(inputs.wait_for(|it| it.role != Role::Standby).await) } => true,
        };
        if is_promoted {
            sleep(PROMOTION_DELAY).await;
        }
        let found = look_up(&hosts).await;
        let stale = stale(&hosts, &known, &found);
        if !stale.is_empty() && reload(&config, &stale).await {
            known = found;
        }
        if is_promoted {
            return;
        }
    }
}

async fn look_up(hosts: &BTreeSet<NamedHost>) -> Addresses {
    let mut all = Addresses::new();
    for host in hosts {
        let found = lookup_host((&*host.name, 0)).await.into_iter().flatten();
        all.insert(host.name.clone(), found.map(|it| it.ip()).collect());
    }
    all
}

/// None while a name has stopped resolving: at a reload Asterisk would drop the object that has it.
fn stale<'a>(
    hosts: &'a BTreeSet<NamedHost>,
    known: &Addresses,
    found: &Addresses,
) -> Vec<&'a NamedHost> {
    let is_lost = |host: &NamedHost| found[&host.name].is_empty() && !known[&host.name].is_empty();
    if hosts.iter().any(is_lost) {
        return Vec::new();
    }
    hosts
        .iter()
        .filter(|it| found[&it.name] != known[&it.name])
        .collect()
}

/// Returns whether Asterisk has done it.
async fn reload(config: &BuiltConfig, hosts: &[&NamedHost]) -> bool {
    for host in hosts {
        tracing::info!(
            name = host.name,
            "a name in Asterisk's files has other addresses"
        );
        config.snapshot.touch(host.file);
    }
    let modules: BTreeSet<_> = hosts.iter().map(|it| it.module).collect();
    let reloaded = config.reload(&Vec::from_iter(modules)).await;
    let warn = |error: &_| tracing::warn!(%error, "Asterisk keeps the former addresses");
    reloaded.inspect_err(warn).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_name_waits_while_another_has_stopped_resolving() {
        let names = ["a", "b"].map(String::from);
        let hosts = names
            .clone()
            .map(|name| NamedHost {
                name,
                file: "",
                module: "",
            })
            .into();
        let addresses = |last: [Option<u8>; 2]| -> Addresses {
            let sets = last.map(|it| it.iter().map(|it| [192, 0, 2, *it].into()).collect());
            names.iter().cloned().zip(sets).collect()
        };
        let count = |known, found| stale(&hosts, &addresses(known), &addresses(found)).len();
        assert_eq!(count([Some(1), Some(2)], [Some(1), Some(2)]), 0);
        assert_eq!(count([Some(1), Some(2)], [Some(3), Some(2)]), 1);
        assert_eq!(count([Some(1), None], [Some(3), None]), 1);
        assert_eq!(count([Some(1), Some(2)], [Some(3), None]), 0);
    }
}
