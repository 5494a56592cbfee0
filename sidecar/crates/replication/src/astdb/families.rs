//! Which keys of Asterisk's database belong to the service, and which to the node. Pure.
//!
//! A key is copied unless an Asterisk module keeps node-specific state in it, or it is replicated another way.

use super::members::QUEUE_MEMBERS;

/// The sidecar's own family.
pub const OWN: &str = "/pbx-ha/";
/// Prefix of keys that were set aside.
pub const KEPT: &str = "/pbx-ha-kept";
/// Registrations go by `phones/`; subscriptions belong to a dialog of this node. Both are many and change all the time, so Asterisk is
/// not even asked for them.
pub const NEVER_READ: [&str; 2] = ["/registrar/", "/subscription_persistence/"];
/// Node-specific keys: the node's identity, its connections and its local files.
const OF_THE_NODE: [&str; 9] = [
    "/pbx/UUID",
    "/IAX/Registry/",
    "/iax/provisioning/",
    "/SIP/Registry",
    "/SIP/PeerMethods/",
    "/dundi/",
    "/dahdi/registry/",
    "/MediaCache/",
    "/STIR_SHAKEN/",
];
const DEVICE_STATES: &str = "/CustomDevstate/";
const PRESENCE_STATES: &str = "/CustomPresence/";

/// Hex length of a SHA-1. Cached media files have such keys in addition to `MediaCache`.
const HASH_LENGTH: usize = 40;

/// Whether the key is replicated.
pub fn is_copied(key: &str) -> bool {
    let is_ours = key.starts_with(OWN) || key.starts_with(KEPT);
    let is_of_node = OF_THE_NODE
        .iter()
        .chain(&NEVER_READ)
        .any(|family| key.starts_with(family));
    !is_ours && !is_of_node && !is_of_media(key)
}

fn is_of_media(key: &str) -> bool {
    let family = key.strip_prefix('/').and_then(|key| key.split('/').next());
    family.is_some_and(|family| {
        family.len() == HASH_LENGTH && family.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

/// State that Asterisk loads only at startup, so a change also needs an AMI action.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Live<'a> {
    /// Dynamic members of this queue.
    Members(&'a str),
    /// A variable to set.
    State(&'static str, &'a str),
}

/// How to apply the key to a running Asterisk; `None` if Asterisk reads it on demand.
pub fn live(key: &str) -> Option<Live<'_>> {
    let state = |family, function| Some(Live::State(function, key.strip_prefix(family)?));
    key.strip_prefix(QUEUE_MEMBERS)
        .map(Live::Members)
        .or_else(|| state(DEVICE_STATES, "DEVICE_STATE(Custom:"))
        .or_else(|| state(PRESENCE_STATES, "PRESENCE_STATE(CustomPresence:"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peoples_keys_are_copied_and_a_nodes_own_keys_are_not() {
        for key in [
            "/CF/100",
            "/DND/100",
            "/AMPUSER/100/device",
            "/Queue/PersistentMembers/sales",
            "/CustomDevstate/lamp",
            "/blacklist/0123",
        ] {
            assert!(is_copied(key), "{key}");
        }
        let media = format!("/{}/path", "0123456789abcdef0123456789abcdef01234567");
        for key in [
            "/registrar/contact/100;@5d",
            "/subscription_persistence/1",
            "/pbx/UUID",
            "/SIP/RegistryPath/100",
            "/dundi/cache/1",
            "/pbx-ha/astdb",
            "/pbx-ha-kept/CF/100",
            &media,
        ] {
            assert!(!is_copied(key), "{key}");
        }
    }

    #[test]
    fn lamps_and_members_are_told_to_a_running_asterisk() {
        assert_eq!(live("/CF/100"), None);
        assert_eq!(
            live("/Queue/PersistentMembers/sales"),
            Some(Live::Members("sales"))
        );
        assert_eq!(
            live("/CustomDevstate/lamp"),
            Some(Live::State("DEVICE_STATE(Custom:", "lamp"))
        );
    }
}
