//! The topics of `cargo xtask test TOPIC`.

use clap::builder::{PossibleValuesParser, TypedValueParser};
use pbx_tests::test_cluster::repository;

/// A part of the product, and its tests.
#[derive(Debug)]
pub(super) struct Topic {
    /// Also the name of its module in `tests/tests/hosts` and `tests/tests/kubernetes`.
    pub(super) name: &'static str,
    /// The packages whose unit tests belong to it.
    pub(super) packages: &'static [&'static str],
}

#[rustfmt::skip]
static TOPICS: [Topic; 14] = [
    topic("calls", &["pbx-ari-state", "pbx-call-state", "pbx-calls", "pbx-syntax"]),
    topic("configuration", &["pbx-asterisk", "pbx-asterisk-config", "pbx-sidecar"]),
    topic("ctl", &["pbx-ctl"]),
    topic("data", &["pbx-backup", "pbx-replication"]),
    topic("failover", &["pbx-core", "pbx-driver", "pbx-fence-requests", "pbx-guard", "pbx-model", "pbx-peer", "pbx-recorder", "pbx-sidecar", "pbx-vip"]),
    topic("health", &["pbx-health", "pbx-sidecar"]),
    topic("install", &["pbx-crds", "pbx-operator", "pbx-service", "pbx-runner"]),
    topic("interfaces", &["pbx-ami", "pbx-api", "pbx-compat", "pbx-sidecar", "pbx-support"]),
    topic("manual", &[]),
    topic("networks", &["pbx-vip"]),
    topic("status", &["pbx-crds", "pbx-operator", "pbx-pinned-tls"]),
    topic("switchover", &["pbx-planner", "pbx-sidecar"]),
    topic("tools", &["pbx-bench", "pbx-testkit", "pbx-tests", "xtask"]),
    topic("upgrade", &[]),
];

const fn topic(name: &'static str, packages: &'static [&'static str]) -> Topic {
    Topic { name, packages }
}

/// The names of the topics that have end-to-end tests in the binary `hosts` or `kubernetes`.
pub(crate) fn topics_on(binary: &str) -> impl Iterator<Item = &'static str> {
    let folder = repository().join("tests/tests").join(binary);
    let names = TOPICS.iter().map(|topic| topic.name);
    names.filter(move |name| folder.join(name).is_dir())
}

fn named(name: &str) -> Option<&'static Topic> {
    TOPICS.iter().find(|topic| topic.name == name)
}

/// Parses a topic from the command line; the error for an unknown name lists the valid ones.
pub(super) fn parser() -> impl TypedValueParser<Value = &'static Topic> {
    PossibleValuesParser::new(TOPICS.iter().map(|topic| topic.name))
        .map(|name| named(&name).expect("clap allows only these names"))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use pbx_tests::progress::output_of;
    use pbx_tests::tools::cargo;

    use super::*;

    #[test]
    fn the_topics_name_exactly_the_packages_of_the_workspace() {
        let text = output_of(cargo().args(["metadata", "--format-version=1", "--no-deps"]));
        let metadata: serde_json::Value = serde_json::from_str(&text.unwrap()).unwrap();
        let packages = metadata["packages"].as_array().unwrap().iter();
        let packages: BTreeSet<&str> = packages.filter_map(|one| one["name"].as_str()).collect();
        let listed = TOPICS.iter().flat_map(|topic| topic.packages).copied();
        assert_eq!(listed.collect::<BTreeSet<_>>(), packages);
    }

    #[test]
    fn each_folder_of_end_to_end_tests_is_a_topic() {
        for binary in ["hosts", "kubernetes"] {
            let entries = std::fs::read_dir(repository().join("tests/tests").join(binary));
            let entries = entries.unwrap().map(Result::unwrap);
            for folder in entries.filter(|entry| entry.path().is_dir()) {
                let name = folder.file_name();
                assert!(named(name.to_str().unwrap()).is_some(), "{name:?}");
            }
        }
    }
}
