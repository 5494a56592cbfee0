//! Checks a running Asterisk against the table of requirements. Pure.

use pbx_asterisk_config::requirements::Provider::{Core, Module, Optional};
use pbx_asterisk_config::requirements::{
    Feature, Feature as F, Interface, Provider, REQUIREMENTS, WITHOUT_CHAN_SIP, too_old,
};

use crate::sip_readiness::Inventory;
use crate::{BuiltConfig, Settings};

/// What this Asterisk lacks for the features in use: a sentence for each, with the cure.
pub fn missing(
    settings: &Settings,
    config: &BuiltConfig,
    version: &str,
    inventory: &Inventory,
) -> Vec<String> {
    let runs = |prefix: &str| inventory.modules().any(|name| name.starts_with(prefix));
    let has_calls = runs("chan_pjsip");
    let is_used = |feature| match feature {
        F::Supervision | F::Drain | F::Trunks | F::Data => true,
        F::Trial => runs("pbx_config"),
        F::Registrations => {
            runs("res_pjsip_registrar") && config.snapshot.contacts.ari_endpoint.is_ok()
        }
        F::CallTracking => has_calls,
        F::LostCallRecords => has_calls && (runs("cdr_") || runs("cel_")),
        F::Recovery => has_calls && settings.recovers_calls,
        F::Database => !config.snapshot.databases.connections.is_empty(),
        F::Webrtc => settings.doors.has_webrtc(),
        F::Ari => settings.doors.has_ari(),
    };
    let modules = missing_modules(is_used, inventory);
    let answers_nobody = config.snapshot.trunks.has_chan_sip
        && config.snapshot.transports.is_empty()
        && !inventory.has_chan_sip()
        && !inventory.has_transports();
    let of_chan_sip = answers_nobody.then(|| WITHOUT_CHAN_SIP.to_owned());
    too_old(version)
        .into_iter()
        .chain(of_chan_sip)
        .chain(modules)
        .collect()
}

fn missing_modules(is_used: impl Fn(Feature) -> bool, inventory: &Inventory) -> Vec<String> {
    let sentence = |rows: &[(Feature, Provider, &[Interface])]| {
        let feature = Some(rows.first()?.0).filter(|feature| is_used(*feature))?;
        let needed = rows.iter().filter_map(|(_, provider, _)| match provider {
            Module(name) => Some(format!("{name}.so")),
            Core | Optional(_) => None,
        });
        let absent: Vec<_> = needed
            .filter(|name| !inventory.modules().any(|running| running == name))
            .collect();
        // Without that file res_ari declines to load.
        let file = if feature == F::Ari {
            "supply an ari.conf, "
        } else {
            ""
        };
        (!absent.is_empty()).then(|| {
            format!(
                "without {}, {}: {file}let modules.conf load it (no `noload`), and use an Asterisk that has it",
                absent.join(" and "),
                feature.cost()
            )
        })
    };
    let by_feature = REQUIREMENTS.chunk_by(|one, next| one.0 == next.0);
    by_feature.filter_map(sentence).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_features_in_use_miss_their_modules() {
        let inventory = Inventory::with_modules(&["res_hep.so"]);
        let missing = missing_modules(|feature| feature == F::CallTracking, &inventory);
        assert_eq!(missing.len(), 1, "{missing:?}");
        let start = "without res_hep_pjsip.so and func_channel.so, calls are not tracked";
        assert!(missing[0].starts_with(start), "{missing:?}");
    }
}
