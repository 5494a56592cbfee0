//! Proof that a pod never votes again, on a machine that runs (R13 2c): its own word, or kubelet's. Pure.
//!
//! Either stands in the Lease, after the pod's boot ID. The pod writes it there if it can. A pod that was deleted by force has no valid token, so
//! the operator copies the word from its report, as it does kubelet's from the pod's status.
//!
//! A pod's own word binds one sidecar. Kubelet may start another in the same pod, which writes its session into the Lease before it votes.

use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::{ContainerStatus, Pod};
use kube::ResourceExt as _;
use pbx_crds::names;

use super::reboot;

/// Kubelet's reason for a container that it has not found, and only assumes to be ended.
const NOT_FOUND: &str = "ContainerStatusUnknown";

/// Whether kubelet has seen each container end, and starts none again. The phase alone proves nothing: a controller sets it for a lost machine's pods.
pub fn is_end_confirmed(pod: &Pod) -> bool {
    let (Some(spec), Some(status)) = (&pod.spec, &pod.status) else {
        return false;
    };
    let has_ended = |container: &&ContainerStatus| {
        let state = container.state.as_ref();
        let end = state.and_then(|state| state.terminated.as_ref());
        end.is_some_and(|end| end.reason.as_deref() != Some(NOT_FOUND))
    };
    let statuses = [&status.init_container_statuses, &status.container_statuses];
    let ended = statuses.into_iter().flatten().flatten().filter(has_ended);
    let containers = spec.containers.len() + spec.init_containers.as_ref().map_or(0, Vec::len);
    matches!(status.phase.as_deref(), Some("Succeeded" | "Failed")) && ended.count() == containers
}

/// Whether the Lease says that this pod has left its seat.
pub fn has_left(lease: &Lease, seat: u8, uid: &str) -> bool {
    lease.annotations().get(&names::boot_annotation(seat)) == Some(&word(lease, seat, uid))
}

/// The session of this pod's sidecar that has written the Lease last.
pub fn session_of(lease: &Lease, seat: u8, uid: &str) -> Option<u64> {
    let written = lease.annotations().get(&names::session_annotation(seat))?;
    written.strip_prefix(uid)?.strip_prefix(' ')?.parse().ok()
}

/// Whether a report of `session` still speaks for the pod: no later sidecar has written the Lease.
pub fn is_last_session(lease: &Lease, seat: u8, uid: &str, session: Option<u64>) -> bool {
    session >= session_of(lease, seat, uid)
}

/// The Lease with that word.
pub fn with_word(lease: &Lease, seat: u8, uid: &str) -> Lease {
    let mut changed = lease.clone();
    let annotations = changed.annotations_mut();
    annotations.insert(names::boot_annotation(seat), word(lease, seat, uid));
    changed
}

fn word(lease: &Lease, seat: u8, uid: &str) -> String {
    names::boot(uid, &reboot::boot_of(lease, seat, uid)) + names::BOOT_LEFT_SUFFIX
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_containers_that_kubelet_has_seen_end_prove_a_death() {
        let killed = "{terminated: {exitCode: 137, reason: Error}}";
        let assumed = "{terminated: {exitCode: 137, reason: ContainerStatusUnknown}}";
        for (phase, sidecar, asterisk, is_confirmed) in [
            ("Failed", killed, killed, true),
            ("Succeeded", killed, killed, true),
            ("Running", killed, killed, false),
            ("Failed", "{running: {}}", killed, false),
            ("Failed", assumed, killed, false),
            ("Failed", killed, assumed, false),
        ] {
            let rest = "image: i, imageID: i, ready: false, restartCount: 0";
            let text = format!(
                "spec: {{initContainers: [{{name: sidecar}}], containers: [{{name: asterisk}}]}}\n\
                 status: {{phase: {phase}, initContainerStatuses: [{{name: sidecar, state: {sidecar}, {rest}}}], \
                 containerStatuses: [{{name: asterisk, state: {asterisk}, {rest}}}]}}"
            );
            let pod = serde_yaml::from_str(&text).unwrap();
            assert_eq!(is_end_confirmed(&pod), is_confirmed, "{text}");
        }
    }

    #[test]
    fn a_report_is_void_once_a_later_sidecar_of_its_pod_has_written() {
        let mut lease = Lease::default();
        assert!(is_last_session(&lease, 1, "a", None));
        let annotations = lease.annotations_mut();
        annotations.insert(names::session_annotation(1), "a 20".into());
        for (session, is_last) in [(9, false), (20, true), (100, true)] {
            assert_eq!(is_last_session(&lease, 1, "a", Some(session)), is_last);
        }
        assert!(is_last_session(&lease, 1, "b", Some(9)), "another pod");
    }

    #[test]
    fn the_word_is_of_one_pod_and_keeps_its_boot() {
        let mut lease = Lease::default();
        let voted = names::boot("a", "one");
        let annotations = lease.annotations_mut();
        annotations.insert(names::boot_annotation(1), voted);
        assert!(!has_left(&lease, 1, "a"));
        let left = with_word(&lease, 1, "a");
        assert!(has_left(&left, 1, "a") && !has_left(&left, 1, "b") && !has_left(&left, 0, "a"));
        assert_eq!(reboot::boot_of(&left, 1, "a"), "one");
        assert!(has_left(&with_word(&lease, 0, "b"), 0, "b"));
    }
}
