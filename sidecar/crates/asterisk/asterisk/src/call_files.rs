//! Has a promoted Asterisk place call files. A standby's runs without the module for them.

use pbx_asterisk_config::{SPOOL_MODULE, SPOOL_NOLOAD};
use pbx_support::fs;

use crate::BuiltConfig;
use crate::ami_client::AmiError;

/// Whether the user's files load the module, and the running Asterisk does not have it.
pub async fn is_held_back(config: &BuiltConfig) -> Result<bool, AmiError> {
    let of_standby = fs::read(config.snapshot.path.join("standby/modules.conf"));
    // A snapshot that newer ones have displaced is gone.
    let of_active = config.snapshot.config_dir.join("../standby/modules.conf");
    let text = of_standby.or_else(|_| fs::read(of_active));
    if !text.is_ok_and(|text| text.ends_with(SPOOL_NOLOAD.as_bytes())) {
        return Ok(false);
    }
    let ami = config.sequential_ami();
    match ami.action("ModuleCheck", &[("Module", SPOOL_MODULE)]).await {
        Ok(_) => Ok(false),
        Err(error @ AmiError::Refused { .. }) if !error.is_shutting_down() => Ok(true),
        Err(error) => Err(error),
    }
}

/// Loads the module. An Asterisk that was built without it places no call file by itself either.
pub async fn start(config: &BuiltConfig) -> Result<(), AmiError> {
    let ami = config.sequential_ami();
    let load = [("Module", SPOOL_MODULE), ("LoadType", "load")];
    match ami.action("ModuleLoad", &load).await {
        Err(error @ AmiError::Refused { .. }) if !error.is_shutting_down() => {
            tracing::warn!(%error, "Asterisk does not load pbx_spool.so, and places no call files");
            Ok(())
        }
        loaded => loaded.map(drop),
    }
}

/// The channels that call files or `Originate` have made, and that nobody has answered.
pub async fn ringing(config: &BuiltConfig) -> Result<Vec<String>, AmiError> {
    let command = [("Command", "core show channels concise")];
    let answer = config.sequential_ami().action("Command", &command).await?;
    let name_if_ringing = |line: &str| {
        let [name, _, _, _, state, application, ..] = line.split('!').collect::<Vec<_>>()[..]
        else {
            return None;
        };
        (application == "AppDial2" && state != "Up").then(|| name.to_owned())
    };
    Ok(answer
        .message
        .all("Output")
        .filter_map(name_if_ringing)
        .collect())
}
