//! Brings what one Asterisk has evaluated of its dialplan up to date: globals by `Setvar`, and the rest by a reload.

use std::time::Duration;

use pbx_asterisk_config::{LoadTime, Source};

use super::globals::{self, Globals};
use super::memory::Memory;
use crate::BuiltConfig;
use crate::ami_client::{Ami, AmiError};

/// A database or a web server may be slow.
const OUTSIDE_TIMEOUT: Duration = Duration::from_secs(10);

/// The values that the expressions had at the last look.
#[derive(Default)]
pub(super) struct Values {
    globals: Globals,
    /// By the place in [`LoadTime::structure`].
    structure: Vec<Option<String>>,
    /// Asterisk has loaded other extensions, hints or includes than it would load now.
    pub(super) is_structure_stale: bool,
}

impl Values {
    /// Evaluates the expressions up to `dearest`. `has_new_keys`: AstDB may have changed between the load and the first look.
    ///
    /// A global is set only when its expression gives another value than before, so one that a call has set stays.
    pub(super) async fn refresh(
        &mut self,
        config: &BuiltConfig,
        files: &LoadTime,
        dearest: Source,
        carried: Option<&Memory>,
        has_new_keys: impl Fn() -> bool,
    ) -> Result<(), AmiError> {
        let is_due = |source| Source::Files < source && source <= dearest;
        let all = files
            .globals
            .iter()
            .map(|(_, it)| it)
            .chain(&files.structure);
        let ami = match all.map(|it| it.source).filter(|it| is_due(*it)).max() {
            None => return Ok(()),
            // It would hold up the session that all share.
            Some(Source::Outside) => config.connect_alone(OUTSIDE_TIMEOUT).await?,
            Some(_) => config.connect_without_events(OUTSIDE_TIMEOUT).await?,
        };
        for (name, it) in files.globals.iter().filter(|(_, it)| is_due(it.source)) {
            if !carried.is_some_and(|it| it.has_global(name))
                && let Some(value) = globals::evaluate(&ami, it).await?
                && self.globals.get(name) != Some(&value)
            {
                globals::set(&ami, name, &value).await?;
                self.globals.insert(name.clone(), value);
            }
        }
        self.structure.resize(files.structure.len(), None);
        let both = files.structure.iter().zip(&mut self.structure);
        for (it, known) in both.filter(|(it, _)| is_due(it.source)) {
            if let Some(value) = globals::evaluate(&ami, it).await? {
                let known = known.replace(value.clone());
                self.is_structure_stale |= known.map_or_else(&has_new_keys, |it| it != value);
            }
        }
        globals::tidy(&ami).await
    }

    /// Reloads the dialplan. The globals keep their values, from which calls may take their routes.
    pub(super) async fn reload(&mut self, config: &BuiltConfig, ami: &Ami) -> Result<(), AmiError> {
        tracing::info!("reloading the dialplan, which has lines whose values have changed");
        let before = globals::read(ami, |_, _| false).await?;
        reload_dialplan(config).await?;
        self.is_structure_stale = false;
        let after = globals::read(ami, |_, _| false).await?;
        for (name, value) in before.iter().filter(|it| after.get(it.0) != Some(it.1)) {
            globals::set(ami, name, value).await?;
        }
        Ok(())
    }
}

/// Asterisk evaluates every line again.
pub(super) async fn reload_dialplan(config: &BuiltConfig) -> Result<(), AmiError> {
    let reload = async |ami: &Ami| config.reload_at_console(ami, "dialplan reload").await;
    config.run_reload(reload).await.map(drop)
}
