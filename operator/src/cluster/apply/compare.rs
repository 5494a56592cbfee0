//! Whether a live object is as applied. Pure.
//!
//! Two checks must pass. The hash stored on the object shows that the desired state has not changed, including fields that we no longer set. Every
//! desired field is present in the live object, so no other writer has changed it. Fields added by others are ignored.

use serde_json::{Map, Value};
use sha2::{Digest, Sha256};

use crate::cluster::dereference::short_hex;
use crate::cluster::quantity::is_same_amount;

/// Annotation with the hash of what was applied.
pub const HASH_ANNOTATION: &str = "pbxha.dev/applied-hash";

/// `body` with its own hash among its annotations.
pub fn with_hash(mut body: Value) -> Value {
    let hash = short_hex(&Sha256::digest(body.to_string()));
    let metadata = &mut body["metadata"];
    if metadata["annotations"].is_null() {
        metadata["annotations"] = Value::Object(Map::new());
    }
    metadata["annotations"][HASH_ANNOTATION] = Value::String(hash);
    body
}

/// Whether `live` is as `body` (made by [`with_hash`]) asks. The hash is an annotation of `body`, so it is compared too.
pub fn is_applied(body: &Value, live: &Value) -> bool {
    is_superset(live, body)
}

/// Whether `live` contains everything in `wanted`. The API server drops empty values and rewrites quantities ("0.5" becomes "500m").
fn is_superset(live: &Value, wanted: &Value) -> bool {
    match (live, wanted) {
        (_, Value::Null) => true,
        (Value::Object(live), Value::Object(wanted)) => wanted
            .iter()
            .all(|(name, value)| is_superset(live.get(name).unwrap_or(&Value::Null), value)),
        (Value::Array(live), Value::Array(wanted)) => {
            live.len() == wanted.len() && live.iter().zip(wanted).all(|(a, b)| is_superset(a, b))
        }
        (Value::Null, Value::Object(wanted)) => wanted.is_empty(),
        (Value::Null, Value::Array(wanted)) => wanted.is_empty(),
        (Value::String(live), Value::String(wanted)) => {
            live == wanted || is_same_amount(live, wanted)
        }
        (live, wanted) => live == wanted,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn wanted() -> Value {
        with_hash(json!({
            "metadata": {"name": "office", "labels": {"a": "b"}},
            "spec": {"ports": [{"port": 5060}], "cpu": "0.5", "empty": [], "none": null}
        }))
    }

    #[test]
    fn a_live_object_with_additions_of_others_is_as_applied() {
        let mut live = wanted();
        live["metadata"]["uid"] = json!("u");
        live["metadata"]["annotations"]["theirs"] = json!("x");
        live["spec"]["clusterIP"] = json!("10.0.0.1");
        live["spec"]["ports"][0]["nodePort"] = json!(30000);
        live["spec"]["cpu"] = json!("500m");
        live["spec"].as_object_mut().unwrap().remove("empty");
        assert!(is_applied(&wanted(), &live));
    }

    #[test]
    fn fields_that_others_changed_or_removed_are_applied_again() {
        for change in [
            json!({"spec": {"ports": [{"port": 5061}]}}),
            json!({"spec": {"ports": []}}),
            json!({"spec": {"cpu": "501m"}}),
            json!({"metadata": {"labels": null}}),
        ] {
            let mut live = wanted();
            for (section, fields) in change.as_object().unwrap() {
                for (field, value) in fields.as_object().unwrap() {
                    live[section][field] = value.clone();
                }
            }
            assert!(!is_applied(&wanted(), &live), "{change}");
        }
    }

    #[test]
    fn a_field_that_we_no_longer_set_is_applied_again() {
        let live = wanted();
        let mut body = wanted();
        body["metadata"]["annotations"] = Value::Null;
        body["spec"].as_object_mut().unwrap().remove("cpu");
        assert!(!is_applied(&with_hash(body), &live));
    }
}
