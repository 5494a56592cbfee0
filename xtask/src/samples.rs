//! Validates samples in documents and examples: every `PbxCluster` field that they set must exist, in commands too, and sidecar
//! configurations must parse. Does not cover other systems' files, or errors that only an API server or the sidecar's own check
//! would find.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result};
use kube::CustomResourceExt;
use pbx_crds::PbxCluster;
use pbx_crds::sidecar_config::SidecarConfig;
use serde::Deserialize as _;
use serde_json::{Map, Value, json};

const FENCE: &str = "```";
/// The start of an inline patch in a kubectl command.
const PATCH: &str = "-p '";

/// A validator for samples in documents and examples.
pub(crate) struct Samples {
    /// The schema of `spec`.
    schema: Value,
}

impl Samples {
    /// Loads the schema from the current CRD.
    pub(crate) fn new() -> Result<Self> {
        Ok(Self {
            schema: spec_schema()?,
        })
    }

    /// The errors in a document's samples, one per line.
    pub(crate) fn violations_in(&self, document: &str) -> Vec<String> {
        let mut blocks = document.split(FENCE).skip(1).step_by(2);
        let samples = blocks
            .by_ref()
            .filter_map(|block| block.strip_prefix("yaml\n"));
        let patches = document.split(PATCH).skip(1);
        let patches = patches.filter_map(|rest| rest.split('\'').next());
        let patches = patches.filter(|patch| patch.starts_with("{\"spec\""));
        samples
            .chain(patches)
            .flat_map(|text| self.violations_of(text))
            .collect()
    }

    /// The errors in the YAML files of `examples/`, prefixed with the file name.
    pub(crate) fn violations_of_examples(&self, root: &Path) -> Result<Vec<String>> {
        let mut violations = Vec::new();
        for entry in fs::read_dir(root.join("examples")).context("list examples")? {
            let path = entry.context("list examples")?.path();
            if path.extension().is_some_and(|kind| kind == "yaml") {
                let text = fs::read_to_string(&path)
                    .with_context(|| format!("read {}", path.display()))?;
                let name = path.strip_prefix(root).unwrap_or(&path).display();
                let found = self.violations_of(&text);
                violations.extend(
                    found
                        .into_iter()
                        .map(|violation| format!("{name}: {violation}")),
                );
            }
        }
        Ok(violations)
    }

    fn violations_of(&self, text: &str) -> Vec<String> {
        let mut violations = Vec::new();
        for part in serde_yaml::Deserializer::from_str(text) {
            match Value::deserialize(part) {
                Ok(Value::Object(sample)) => self.check(&sample, &mut violations),
                Ok(_) => {}
                Err(error) => violations.push(format!("a sample is no YAML: {error}")),
            }
        }
        violations
    }

    fn check(&self, sample: &Map<String, Value>, violations: &mut Vec<String>) {
        let is_other = sample.get("kind").is_some_and(|kind| kind != "PbxCluster");
        match sample.get("spec") {
            Some(spec) if !is_other => check_fields("spec", spec, &self.schema, violations),
            _ => violations.extend(sidecar_config_error(sample)),
        }
    }
}

/// The schema of `spec` in the current CRD.
pub(crate) fn spec_schema() -> Result<Value> {
    let crd = serde_json::to_value(PbxCluster::crd()).context("write the resource as JSON")?;
    let spec = "/spec/versions/0/schema/openAPIV3Schema/properties/spec";
    crd.pointer(spec)
        .cloned()
        .context("the resource has no spec")
}

/// Reports fields and enum values that the schema does not have.
fn check_fields(path: &str, value: &Value, schema: &Value, violations: &mut Vec<String>) {
    match value {
        Value::Object(fields) => {
            let Some(known) = schema["properties"].as_object() else {
                return;
            };
            for (name, value) in fields {
                let path = format!("{path}.{name}");
                match known.get(name) {
                    Some(schema) => check_fields(&path, value, schema, violations),
                    None => violations.push(format!("a sample has {path}, which does not exist")),
                }
            }
        }
        Value::Array(values) => {
            for value in values {
                check_fields(path, value, &schema["items"], violations);
            }
        }
        Value::String(_) => {
            let words = schema["enum"].as_array();
            if words.is_some_and(|words| !words.contains(value)) {
                violations.push(format!("a sample has {path}: {value}, which is no choice"));
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

/// The parse error, if any, of a possibly partial sidecar configuration.
fn sidecar_config_error(sample: &Map<String, Value>) -> Option<String> {
    let mut file = json!({
        "cluster": "office", "nodes": [], "heartbeat": {"keyFile": "key"}, "asterisk": {"userDirs": []}
    });
    let fields = file.as_object_mut().expect("it was just made as one");
    if !sample
        .keys()
        .any(|name| fields.contains_key(name) || name == "doors")
    {
        return None;
    }
    fields.extend(sample.clone());
    let read = serde_json::from_value::<SidecarConfig>(file);
    read.err()
        .map(|error| format!("a sample is no file of a sidecar: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn found(document: &str) -> Vec<String> {
        Samples::new().unwrap().violations_in(document)
    }

    #[test]
    fn a_field_that_does_not_exist_is_found_in_samples_and_commands() {
        let good = "```yaml\nspec:\n  nodes: 3\n  hooks: [{name: a, events: [Drill], url: 'http://a'}]\n```\n";
        assert_eq!(found(good), Vec::<String>::new());
        let bad = "```yaml\nspec:\n  hooks: [{nam: a}]\n  failover: {mode: Never}\n```\nkubectl patch pbx a -p '{\"spec\":{\"node\":3}}'\n";
        assert_eq!(
            found(bad),
            [
                "a sample has spec.failover.mode: \"Never\", which is no choice",
                "a sample has spec.hooks.nam, which does not exist",
                "a sample has spec.node, which does not exist",
            ]
        );
    }

    #[test]
    fn partial_sidecar_config_is_parsed_like_a_complete_one() {
        let good = "```yaml\ndoors:\n  haast: {socket: /haast}\n```\n```yaml\naffinity: {}\n```\n";
        assert_eq!(found(good), Vec::<String>::new());
        let bad = "```yaml\ndoors:\n  haast: {sockets: /haast}\n```\n";
        assert!(found(bad)[0].contains("unknown field `sockets`"));
    }
}
