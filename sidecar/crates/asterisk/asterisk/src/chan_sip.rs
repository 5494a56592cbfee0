//! Has a new active's `chan_sip` make its peers, with their registrations from AstDB, and register its trunks (`config/src/overlays/chan_sip.rs`).

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::ami_client::{Ami, AmiError};
use super::{AMI_TIMEOUT, BuiltConfig, LATE_KEYS_TIME};

pub const MODULE: &str = "chan_sip.so";
/// It reloads in a thread of its own, and tells nobody when that has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const MAX_POLLS: usize = 15;
const CONTEXT: &str = "pbx-ha-chan-sip";
/// `AST_DEVICE_INVALID` and `AST_DEVICE_UNAVAILABLE`.
const PASSED_OVER: [&str; 2] = ["4", "5"];
/// A peer's name has up to 79 bytes, and a line of AMI up to 1024.
const DEVICES_PER_LINE: usize = 10;

impl BuiltConfig {
    pub(super) async fn enable_chan_sip(&self) {
        if !self.snapshot.trunks.has_chan_sip {
            return;
        }
        for pause in [Duration::ZERO, LATE_KEYS_TIME] {
            sleep(pause).await;
            match self.reload_chan_sip().await {
                Ok(peers) => tracing::info!(peers, "chan_sip has its peers"),
                Err(error) if error.is_unknown_command() => return,
                Err(error) => {
                    tracing::error!(%error, "chan_sip may lack its peers and trunks: run `sip reload`");
                }
            }
        }
    }

    /// Returns how many peers have an address.
    async fn reload_chan_sip(&self) -> Result<usize, AmiError> {
        self.snapshot.touch("sip.conf");
        let ami = self.connect_without_events(AMI_TIMEOUT).await?;
        ami.command("sip reload").await?;
        // A user of users.conf may be an IAX peer too, and had no host. Asterisk may lack that module.
        let _ = ami.command("iax2 reload").await;
        // Taking an address from AstDB changes no device state, so the queues go on passing over a member that was unknown.
        let (unmonitored, monitored) = peers_with_address(&ami).await?;
        let qualify = async |name: &String| ami.action("SIPqualifypeer", &[("Peer", name)]).await;
        join_all(monitored.iter().map(qualify)).await;
        if let Err(error) = renew_device_states(&ami, &unmonitored).await {
            tracing::warn!(%error, "queues may pass over chan_sip's members until they register again: set qualify=yes");
        }
        Ok(unmonitored.len() + monitored.len())
    }
}

/// The names of those without `qualify` and of those with it, once their number has stopped growing.
async fn peers_with_address(ami: &Ami) -> Result<(Vec<String>, Vec<String>), AmiError> {
    let mut peers = Vec::new();
    for _ in 0..MAX_POLLS {
        sleep(POLL_INTERVAL).await;
        let before = std::mem::replace(&mut peers, ami.action("SIPpeers", &[]).await?.entries);
        if !peers.is_empty() && peers.len() == before.len() {
            break;
        }
    }
    let names = |is_unmonitored: bool| {
        let chosen = peers.iter().filter(|it| {
            it.get("IPport").is_some_and(|port| port != "0")
                && (it.get("Status") == Some("Unmonitored")) == is_unmonitored
        });
        chosen
            .filter_map(|it| it.get("ObjectName"))
            .map(str::to_owned)
            .collect()
    };
    Ok((names(true), names(false)))
}

/// The peer that a queue member's state interface stands for. A hint is taken to have its peer's name.
fn peer_of(interface: &str) -> Option<&str> {
    let of_hint = || Some(interface.strip_prefix("hint:")?.split_once('@')?.0);
    let is_sip = |(technology, _): &(&str, &str)| technology.eq_ignore_ascii_case("SIP");
    let name = interface
        .split_once('/')
        .filter(is_sip)
        .map(|(_, name)| name)
        .or_else(of_hint)?;
    name.bytes()
        .all(|it| it.is_ascii_alphanumeric() || b"_-.+".contains(&it))
        .then_some(name)
}

/// For the queue members among `peers`. The answer to an OPTIONS changes nothing without `qualify` (`handle_response_peerpoke`), but the end of a
/// channel does. `ChanIsAvail` makes one, and sends nothing to the phone.
async fn renew_device_states(ami: &Ami, peers: &[String]) -> Result<(), AmiError> {
    let members = match ami.action("QueueStatus", &[]).await {
        Err(error) if error.is_unknown_command() => return Ok(()),
        listed => listed?.entries,
    };
    let stale = members.iter().filter(|it| {
        it.event() == Some("QueueMember")
            && it
                .get("Status")
                .is_some_and(|status| PASSED_OVER.contains(&status))
    });
    let names = stale.filter_map(|it| peer_of(it.get("StateInterface")?));
    let devices: BTreeSet<_> = names
        .filter(|name| peers.iter().any(|it| it == name))
        .map(|name| format!("SIP/{name}"))
        .collect();
    if devices.is_empty() {
        return Ok(());
    }
    for (priority, application, data) in [
        ("1", "Set", "CDR_PROP(disable)=1"),
        ("2", "Answer", ""),
        ("3", "Wait", "2"),
    ] {
        let step = [
            ("Context", CONTEXT),
            ("Extension", "s"),
            ("Priority", priority),
            ("Application", application),
            ("ApplicationData", data),
            ("Replace", "yes"),
        ];
        ami.action("DialplanExtensionAdd", &step).await?;
    }
    for some in Vec::from_iter(devices).chunks(DEVICES_PER_LINE) {
        let headers = [
            ("Channel", &*format!("Local/s@{CONTEXT}/n")),
            ("Variable", "CDR_PROP(disable)=1"),
            ("Application", "ChanIsAvail"),
            ("Data", &format!("{},a", some.join("&"))),
        ];
        ami.action("Originate", &headers).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_plain_name_of_chan_sip_or_of_a_hint_is_a_peer() {
        assert_eq!(
            ["sip/desk-1", "hint:202@ext-local"].map(peer_of),
            [Some("desk-1"), Some("202")]
        );
        assert_eq!(
            ["PJSIP/202", "SIP/1&SIP/2", "SIP/trunk/0301", "Custom:202"].map(peer_of),
            [None; 4]
        );
    }
}
