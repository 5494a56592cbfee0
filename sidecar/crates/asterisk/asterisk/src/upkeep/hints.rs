//! The hints that Asterisk has made of patterns. Each keeps the devices of the moment in which it was first asked for, and a reload removes it.

use pbx_asterisk_config::LoadTime;

use super::globals;
use super::values::Round;
use crate::ami_client::{Ami, AmiError};

/// One of them.
pub(super) struct Hint {
    context: String,
    extension: String,
    devices: String,
}

pub(super) async fn list(ami: &Ami, files: &LoadTime) -> Result<Vec<Hint>, AmiError> {
    if files.pattern_hints.devices().next().is_none() {
        return Ok(Vec::new());
    }
    let entries = match ami.action("ExtensionStateList", &[]).await {
        // There is no hint at all.
        Err(AmiError::Refused { .. }) => Vec::new(),
        listed => listed?.entries,
    };
    let hints = entries.iter().filter_map(|entry| {
        let [context, extension, devices] = ["Context", "Exten", "Hint"].map(|it| entry.get(it));
        files.pattern_hints.of(context?, extension?)?;
        Some(Hint {
            context: context?.into(),
            extension: extension?.into(),
            devices: devices?.into(),
        })
    });
    Ok(hints.collect())
}

/// Evaluates those again that are due in `round`. Call [`globals::tidy`] afterwards.
pub(super) async fn refresh(
    ami: &Ami,
    files: &LoadTime,
    round: &Round<'_>,
) -> Result<(), AmiError> {
    if !files.pattern_hints.devices().any(|it| round.is_due(it)) {
        return Ok(());
    }
    for hint in list(ami, files).await? {
        let line = files.pattern_hints.of(&hint.context, &hint.extension);
        if let Some(line) = line.filter(|it| round.is_due(it))
            && round.keys.concern(&line.keys_for(&hint.extension))
            && let Some(devices) =
                globals::as_hint(ami, &hint.extension, &format!("={}", line.text)).await?
            && devices.strip_prefix('=') != Some(&hint.devices)
        {
            globals::set_hint(ami, hint.place(), &line.text).await?;
        }
    }
    Ok(())
}

/// Has Asterisk make these again after a reload, so that queues go on hearing of their members.
pub(super) async fn restore(ami: &Ami, hints: &[Hint]) -> Result<(), AmiError> {
    for hint in hints {
        let place = [("Context", &*hint.context), ("Exten", &hint.extension)];
        ami.action("ExtensionState", &place).await?;
    }
    Ok(())
}

impl Hint {
    fn place(&self) -> [(&str, &str); 2] {
        [("Context", &self.context), ("Extension", &self.extension)]
    }
}
