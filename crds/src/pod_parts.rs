//! Users' additions to the pods: the names that pbx-ha reserves, the rules that enforce this, and shortened schemas of Kubernetes.
//!
//! The resource must fit into an annotation (`kubectl apply` keeps a copy there, 262,144 bytes at most), and half of it would be descriptions
//! of volumes that no Kubernetes mounts any more.

use kube::core::{Message, Rule};
use schemars::Schema;
use serde_json::{Map, Value};

/// Volumes that users' containers may mount: Asterisk's own folders.
pub const SHARED_VOLUMES: [&str; 4] = [
    "asterisk-lib",
    "asterisk-log",
    "asterisk-spool",
    "run-asterisk",
];
/// Volumes that nobody else may mount: keys, votes and programs.
pub const PRIVATE_VOLUMES: [&str; 10] = [
    "bin",
    "config",
    "defaults",
    "heartbeat-key",
    "last-good",
    "run",
    "sidecar-config",
    "tmp",
    "token",
    "user-config",
];
/// How the names of further private volumes begin: of users' files, and of the doors' Secrets.
pub const PRIVATE_PREFIXES: [&str; 3] = ["user-secret-", "user-source-", "doors-"];
/// The containers of every pod.
pub const CONTAINERS: [&str; 3] = ["asterisk", "seed", "sidecar"];
/// Where the Asterisk container has volumes already.
pub const MOUNT_PATHS: [&str; 9] = [
    "/pbx-ha/bin",
    "/run/asterisk",
    "/run/pbx-ha",
    "/run/pbx-ha/config",
    "/tmp",
    "/var/lib/asterisk",
    "/var/log/asterisk",
    "/var/spool/asterisk",
    "/var/tmp",
];

/// Whether a volume of this name is pbx-ha's and no container of the user's may mount it.
pub fn is_private_volume(name: &str) -> bool {
    PRIVATE_VOLUMES.contains(&name)
        || PRIVATE_PREFIXES
            .iter()
            .any(|prefix| name.starts_with(prefix))
}

/// Validation of `spec.asterisk`: `volumes` must not use reserved names.
pub fn own_volume_names() -> Rule {
    let names = [&SHARED_VOLUMES[..], &PRIVATE_VOLUMES].concat();
    let prefixes = PRIVATE_PREFIXES.map(|prefix| format!("volume.name.startsWith('{prefix}')"));
    Rule::new(format!(
        "!has(self.volumes) || !self.volumes.exists(volume, volume.name in {} || {})",
        list(&names),
        prefixes.join(" || ")
    ))
    .message(Message::Message(format!(
        "volumes has a name that pbx-ha gives to a volume of its own ({}, or one that begins with {}): choose another, such as office-sounds",
        names.join(", "),
        PRIVATE_PREFIXES.join(" or ")
    )))
}

/// Validation of `spec.asterisk`: `volumeMounts` must not use reserved paths, or the folder that Asterisk does not read.
pub fn own_mount_paths() -> Rule {
    Rule::new(format!(
        "!has(self.volumeMounts) || !self.volumeMounts.exists(mount, mount.mountPath in {} || mount.mountPath.endsWith('/') || mount.mountPath == '/etc/asterisk' || mount.mountPath.startsWith('/run/pbx-ha/') || mount.mountPath.startsWith('/pbx-ha/'))",
        list(&MOUNT_PATHS)
    ))
    .message(Message::Message(format!(
        "volumeMounts has a mountPath that is pbx-ha's own ({}, /etc/asterisk) or ends with '/': mount a folder below, such as /var/spool/asterisk/voicemail, and give Asterisk's files by config",
        MOUNT_PATHS.join(", ")
    )))
}

/// Validation of `spec.asterisk`: `containers` must not use reserved names.
pub fn own_container_names() -> Rule {
    Rule::new(format!(
        "!has(self.containers) || !self.containers.exists(container, container.name in {})",
        list(&CONTAINERS)
    ))
    .message(Message::Message(format!(
        "containers has a name that pbx-ha gives to a container of its own ({}): choose another, such as agi",
        CONTAINERS.join(", ")
    )))
}

/// Validation of `spec.asterisk`: containers must be restarted when they exit, because Asterisk depends on them.
pub fn restart_policies() -> Rule {
    Rule::new("!has(self.containers) || self.containers.all(container, !has(container.restartPolicy) || container.restartPolicy == 'Always')")
        .message("the restartPolicy of a container is not Always: write Always for one that starts before Asterisk and ends after it, or leave it out")
}

fn list(names: &[&str]) -> String {
    format!("['{}']", names.join("', '"))
}

/// Shortens what Kubernetes' own types say of themselves to the first sentence, and leaves out what is deprecated there. The field's own
/// description stays.
pub fn brief(schema: &mut Schema) {
    if let Some(field) = schema.as_object_mut() {
        brief_parts(field);
    }
}

fn brief_parts(schema: &mut Map<String, Value>) {
    if let Some(Value::Object(properties)) = schema.get_mut("properties") {
        properties.retain(|_, property| !is_deprecated(property));
        for property in properties.values_mut().filter_map(Value::as_object_mut) {
            brief_all(property);
        }
    }
    for inner in ["items", "additionalProperties"] {
        if let Some(Value::Object(inner)) = schema.get_mut(inner) {
            brief_all(inner);
        }
    }
}

fn brief_all(schema: &mut Map<String, Value>) {
    if let Some(Value::String(text)) = schema.get_mut("description") {
        let kept = first_sentence(text).len();
        text.truncate(kept);
    }
    brief_parts(schema);
}

fn is_deprecated(schema: &Value) -> bool {
    let text = schema["description"].as_str().unwrap_or_default();
    text.contains("Deprecated: ") || text.starts_with("DEPRECATED")
}

/// Up to the first full stop that a capital follows, so that "e.g." ends none.
fn first_sentence(text: &str) -> &str {
    let ends = text.match_indices(". ").map(|(index, _)| index);
    let mut ends = ends.filter(|end| text[end + 2..].starts_with(char::is_uppercase));
    ends.next().map_or(text, |end| &text[..=end])
}

/// Bounds `name` in a list: a rule about texts of any length would cost the API server more than it allows.
pub fn short_names(schema: &mut Schema) {
    bound(schema, "name", 63);
}

/// The same for `mountPath`.
pub fn short_paths(schema: &mut Schema) {
    bound(schema, "mountPath", 1000);
}

fn bound(schema: &mut Schema, property: &str, max: u32) {
    let place = format!("/items/properties/{property}");
    let place = schema.pointer_mut(&place).and_then(Value::as_object_mut);
    let place = place.expect("Kubernetes' type has this property");
    place.insert("maxLength".into(), max.into());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn first_sentence_ends_before_a_capital() {
        assert_eq!(
            first_sentence("Sizes, e.g. 1Gi, of it. More info: there."),
            "Sizes, e.g. 1Gi, of it."
        );
        assert_eq!(first_sentence("One alone."), "One alone.");
    }
}
