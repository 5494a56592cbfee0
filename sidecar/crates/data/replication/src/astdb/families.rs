//! Which keys of Asterisk's database belong to the cluster, and which to the node. Pure.
//!
//! A key is replicated unless an Asterisk module keeps node-specific state in it, or it is replicated another way.

/// The sidecar's own family.
pub const SIDECAR_FAMILY: &str = "/pbx-ha/";
/// Prefix of keys that were set aside.
pub const KEPT_FAMILY: &str = "/pbx-ha-kept";
/// Registrations are replicated by `registrations`; subscriptions belong to a dialog of this node. Both are many and change all the time, so Asterisk is
/// not even asked for them.
pub const NEVER_READ: [&str; 2] = ["/registrar/", "/subscription_persistence/"];
/// Node-specific keys: the node's identity, its connections and its local files.
const NODE_LOCAL_PREFIXES: [&str; 6] = [
    "/pbx/UUID",
    "/iax/provisioning/",
    "/dundi/",
    "/dahdi/registry/",
    "/MediaCache/",
    "/STIR_SHAKEN/",
];

/// Where `chan_sip` and `chan_iax2` keep the address of a peer that has registered.
const REGISTRY_PREFIXES: [&str; 4] = [
    "/IAX/Registry/",
    "/SIP/Registry/",
    "/SIP/RegistryPath/",
    "/SIP/PeerMethods/",
];

/// Hex length of a SHA-1. Cached media files have such keys in addition to `MediaCache`.
const HASH_LENGTH: usize = 40;

/// Whether the key is replicated.
pub fn is_replicated(key: &str) -> bool {
    let is_ours = key.starts_with(SIDECAR_FAMILY) || key.starts_with(KEPT_FAMILY);
    let is_node_local = NODE_LOCAL_PREFIXES
        .iter()
        .chain(&NEVER_READ)
        .any(|family| key.starts_with(family));
    !is_ours && !is_node_local && !is_media_cache(key)
}

/// Whether an old value is worthless, and might lead calls to another phone. Such a key is in no trash and no backup, and is never set aside.
pub fn is_short_lived(key: &str) -> bool {
    REGISTRY_PREFIXES
        .iter()
        .any(|family| key.starts_with(family))
}

fn is_media_cache(key: &str) -> bool {
    let family = key.strip_prefix('/').and_then(|key| key.split('/').next());
    family.is_some_and(|family| {
        family.len() == HASH_LENGTH && family.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn user_keys_are_replicated_and_node_local_keys_are_not() {
        for key in [
            "/CF/100",
            "/DND/100",
            "/AMPUSER/100/device",
            "/Queue/PersistentMembers/sales",
            "/CustomDevstate/lamp",
            "/blacklist/0123",
            "/SIP/Registry/100",
            "/IAX/Registry/100",
        ] {
            assert!(is_replicated(key), "{key}");
        }
        let media = format!("/{}/path", "0123456789abcdef0123456789abcdef01234567");
        for key in [
            "/registrar/contact/100;@5d",
            "/subscription_persistence/1",
            "/pbx/UUID",
            "/dundi/cache/1",
            "/pbx-ha/astdb",
            "/pbx-ha-kept/CF/100",
            &media,
        ] {
            assert!(!is_replicated(key), "{key}");
        }
    }
}
