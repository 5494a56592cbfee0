//! Proof of death by reboot (R13 2c): the Pod object is gone, so kubelet will not restart it, and the machine on which it voted has rebooted since.
//! Pure, except for the lookup timeout.
//!
//! Before it votes, a sidecar writes its machine's boot ID next to its seat in the Lease. The operator records the machine once the Node has shown
//! that boot ID, because a different machine with the same name would prove nothing.

use std::collections::HashMap;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Node;
use kube::ResourceExt as _;
use pbx_crds::names;
use pbx_crds::status::MachineStatus;
use tokio::time::Instant;

/// A Node reports a new boot ID within seconds. A Node that shows a different ID for longer than this shares its kernel with others.
const BOOT_ID_LOOKUP_TIMEOUT: Duration = Duration::from_mins(2);

/// When the lookup of each boot ID's machine began.
#[derive(Debug, Default)]
pub struct BootIdLookups {
    started_at: HashMap<String, Instant>,
}

impl BootIdLookups {
    /// Whether to ask the API server again.
    pub fn should_look_up(&mut self, boot_id: &str) -> bool {
        self.started_at.retain(|known, since| {
            known == boot_id || since.elapsed() < BOOT_ID_LOOKUP_TIMEOUT * 2
        });
        let since = self.started_at.entry(boot_id.to_owned());
        since.or_insert_with(Instant::now).elapsed() < BOOT_ID_LOOKUP_TIMEOUT
    }
}

/// The boot in which this pod votes from its seat; empty: unknown.
pub fn boot_of(lease: &Lease, seat: u8, uid: &str) -> String {
    let written = lease.annotations().get(&names::boot_annotation(seat));
    let boot = written.and_then(|text| text.strip_prefix(uid)?.strip_prefix(' '));
    let boot = boot.filter(|_| !uid.is_empty()).unwrap_or_default();
    boot.trim_end_matches(names::BOOT_LEFT_SUFFIX).to_owned()
}

/// The machine, if the node shows this boot.
pub fn machine_in(node: Option<&Node>, boot_id: &str) -> MachineStatus {
    let shown = node.map_or_default(machine_of);
    if shown.boot_id == boot_id {
        shown
    } else {
        MachineStatus::default()
    }
}

/// Whether the same machine now has a different boot ID.
pub fn has_rebooted(machine: &MachineStatus, node: Option<&Node>) -> bool {
    let shown = node.map_or_default(machine_of);
    let is_same = shown.node_uid == machine.node_uid && shown.system_uuid == machine.system_uuid;
    let are_known = !machine.boot_id.is_empty() && !shown.boot_id.is_empty();
    are_known && is_same && shown.boot_id != machine.boot_id
}

fn machine_of(node: &Node) -> MachineStatus {
    let info = node
        .status
        .as_ref()
        .and_then(|status| status.node_info.as_ref());
    info.map_or_default(|info| MachineStatus {
        node_uid: node.uid().unwrap_or_default(),
        system_uuid: info.system_uuid.clone(),
        boot_id: info.boot_id.clone(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn node(uid: &str, system: &str, boot: &str) -> Node {
        let text = format!(
            "metadata: {{uid: {uid}}}\nstatus: {{nodeInfo: {{systemUUID: {system}, bootID: {boot}, architecture: a, containerRuntimeVersion: c, \
             kernelVersion: k, kubeProxyVersion: p, kubeletVersion: l, machineID: m, operatingSystem: o, osImage: i}}}}"
        );
        serde_yaml::from_str(&text).unwrap()
    }

    #[test]
    fn only_another_boot_of_the_same_machine_proves_a_death() {
        let machine = machine_in(Some(&node("u", "s", "one")), "one");
        assert_eq!(machine.boot_id, "one");
        assert!(!has_rebooted(&machine, Some(&node("u", "s", "one"))));
        assert!(has_rebooted(&machine, Some(&node("u", "s", "two"))));
        assert!(!has_rebooted(&machine, Some(&node("u", "other", "two"))));
        assert!(!has_rebooted(&machine, Some(&node("other", "s", "two"))));
        assert!(!has_rebooted(&machine, None));
        assert!(!has_rebooted(
            &MachineStatus::default(),
            Some(&node("u", "s", "two"))
        ));
    }

    #[test]
    fn a_machine_is_known_once_its_node_shows_the_boot_of_the_vote() {
        let shown = node("u", "s", "before");
        assert_eq!(machine_in(Some(&shown), "now"), MachineStatus::default());
    }

    #[test]
    fn the_boot_of_another_pod_in_the_seat_says_nothing() {
        let mut lease = Lease::default();
        let text = names::boot("uid-a", "one");
        lease
            .annotations_mut()
            .insert(names::boot_annotation(1), text);
        assert_eq!(boot_of(&lease, 1, "uid-a"), "one");
        assert_eq!(boot_of(&lease, 1, "uid-b"), "");
        assert_eq!(boot_of(&lease, 1, ""), "");
        assert_eq!(boot_of(&lease, 0, "uid-a"), "");
    }
}
