//! Checks that every mount added by the user refers to an existing volume that users may mount. The CRD's rules reserve names and paths, but cannot
//! compare one list with another.

use k8s_openapi::api::core::v1::VolumeMount;
use pbx_crds::cluster::AsteriskSpec;
use pbx_crds::pod_parts::{SHARED_VOLUMES, is_private_volume};

#[derive(Debug, thiserror::Error)]
pub enum VolumeMountError {
    #[error(
        "{place} mounts the volume \"{volume}\", which does not exist: add it to spec.asterisk.volumes, or correct the name"
    )]
    NoVolume {
        /// The list of mounts.
        place: String,
        /// Name of the volume.
        volume: String,
    },
    /// The volume is reserved for pbx-ha's keys, votes or programs.
    #[error(
        "{place} mounts the volume \"{volume}\", which is pbx-ha's alone: add a volume of your own to spec.asterisk.volumes (of pbx-ha's you can mount {})",
        SHARED_VOLUMES.join(", ")
    )]
    PrivateVolume {
        /// The list of mounts.
        place: String,
        /// Name of the volume.
        volume: String,
    },
}

/// Checks the mounts of Asterisk and of the user's containers.
pub fn check(asterisk: &AsteriskSpec) -> Result<(), VolumeMountError> {
    let place = "spec.asterisk.volumeMounts";
    check_mounts(asterisk, place, &asterisk.volume_mounts)?;
    for container in &asterisk.containers {
        let place = format!("container {} of spec.asterisk.containers", container.name);
        let mounts = container.volume_mounts.as_deref().unwrap_or_default();
        check_mounts(asterisk, &place, mounts)?;
    }
    Ok(())
}

pub fn check_mounts(
    asterisk: &AsteriskSpec,
    place: &str,
    mounts: &[VolumeMount],
) -> Result<(), VolumeMountError> {
    for VolumeMount { name, .. } in mounts {
        let (place, volume) = (place.to_owned(), name.clone());
        if is_private_volume(name) {
            return Err(VolumeMountError::PrivateVolume { place, volume });
        }
        let is_users = asterisk.volumes.iter().any(|volume| volume.name == *name);
        if !is_users && !SHARED_VOLUMES.contains(&name.as_str()) {
            return Err(VolumeMountError::NoVolume { place, volume });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error_message(rest: &str) -> Option<String> {
        let yaml = format!("config: {{configMap: a}}\n{rest}");
        let asterisk = serde_yaml::from_str(&yaml).unwrap();
        check(&asterisk).err().map(|error| error.to_string())
    }

    #[test]
    fn mount_needs_an_existing_volume_that_is_not_reserved() {
        let sounds = "volumes: [{name: sounds, emptyDir: {}}]";
        let agi = |volume: &str| {
            format!(
                "{sounds}\ncontainers: [{{name: agi, volumeMounts: [{{name: {volume}, mountPath: /data}}]}}]"
            )
        };
        for valid in ["sounds", "asterisk-spool"] {
            assert_eq!(error_message(&agi(valid)), None);
        }
        for (spec, expected) in [
            (agi("sound"), "container agi of spec.asterisk.containers"),
            (agi("sound"), "does not exist: add it"),
            (agi("heartbeat-key"), "is pbx-ha's alone"),
            (agi("user-source-0"), "is pbx-ha's alone"),
            (
                "volumeMounts: [{name: sounds, mountPath: /sounds}]".into(),
                "spec.asterisk.volumeMounts mounts the volume \"sounds\"",
            ),
        ] {
            let error_message = error_message(&spec).unwrap();
            assert!(error_message.contains(expected), "{spec}: {error_message}");
        }
    }
}
