//! Which volumes the nodes get.

use pbx_crds::cluster::AsteriskSpec;
use pbx_crds::storage::{StorageSpec, VOLUME};

use super::ValidateError;

/// The claims' settings; `None` for pods without volumes. A cluster that runs without gets them only at its owner's word, since a claim that never
/// binds would cost its standby.
pub fn resolve(
    asterisk: &AsteriskSpec,
    runs_without_volumes: bool,
) -> Result<Option<StorageSpec>, ValidateError> {
    let default = || (!runs_without_volumes).then(StorageSpec::default);
    let storage = asterisk.storage.clone().or_else(default);
    let storage = storage.filter(|it| !it.ephemeral);
    if storage.is_some() && asterisk.volumes.iter().any(|it| it.name == VOLUME) {
        return Err(ValidateError::NameOfStorage);
    }
    Ok(storage)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(fields: &str, runs_without_volumes: bool) -> Result<Option<String>, ValidateError> {
        let asterisk = serde_yaml::from_str(&format!("config: {{configMap: a}}\n{fields}"));
        Ok(resolve(&asterisk.unwrap(), runs_without_volumes)?.map(|it| it.size.0))
    }

    #[test]
    fn only_a_setting_or_running_pods_go_without_volumes() {
        for (fields, runs_without_volumes, expected) in [
            ("", false, Some("10Gi")),
            ("", true, None),
            ("storage: {}", true, Some("10Gi")),
            ("storage: {size: 1Gi}", true, Some("1Gi")),
            ("storage: {ephemeral: true}", false, None),
        ] {
            let size = size(fields, runs_without_volumes).unwrap();
            assert_eq!(size.as_deref(), expected, "{fields}");
        }
    }

    #[test]
    fn the_volumes_name_is_free_only_without_it() {
        let own = "volumes: [{name: asterisk-data, emptyDir: {}}]";
        size(own, true).unwrap();
        size(own, false).unwrap_err();
    }
}
