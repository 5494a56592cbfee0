//! Brings what one Asterisk has evaluated of its dialplan up to date: globals by `Setvar`, and the rest by a reload.

use std::collections::BTreeMap;
use std::time::Duration;

use pbx_asterisk_config::{Expression, LoadTime, Source};

use super::globals::{self, Globals};
use super::hints;
use super::memory::Memory;
use super::written_keys::Keys;
use crate::ami_client::{Ami, AmiError};
use crate::{AMI_TIMEOUT, BuiltConfig};

/// A database or a web server may be slow.
const OUTSIDE_TIMEOUT: Duration = Duration::from_secs(10);

/// Which expressions are to be evaluated.
pub(super) struct Round<'a> {
    /// Those up to this source,
    pub(super) dearest: Source,
    /// which read one of these.
    pub(super) keys: &'a Keys,
    /// None is, while a planned move waits: thousands of hints take seconds.
    pub(super) is_interrupted: &'a (dyn Fn() -> bool + Sync),
}

impl Round<'_> {
    pub(super) fn is_due(&self, expression: &Expression) -> bool {
        (Source::Files < expression.source && expression.source <= self.dearest)
            && self.keys.concern(&expression.keys)
            && !(self.is_interrupted)()
    }
}

/// The values that the expressions had at the last look.
#[derive(Default)]
pub(super) struct Values {
    /// The globals as the files have made them. One with another value was set at run time.
    pub(super) globals: Globals,
    has_read_globals: bool,
    /// By the place in [`LoadTime::structure`].
    structure: Vec<Option<String>>,
    /// Asterisk has loaded other extensions, hints or includes than it would load now.
    pub(super) is_structure_stale: bool,
}

impl Values {
    /// For new files in the same Asterisk, whose other globals are still those of its calls.
    pub(super) fn after_reload(self) -> Self {
        Self {
            globals: self.globals,
            ..Self::default()
        }
    }

    /// Notes the globals of the load, once. After a restart of the sidecar, only a plain line still shows what a call has changed.
    pub(super) async fn read_globals(
        &mut self,
        config: &BuiltConfig,
        files: &LoadTime,
    ) -> Result<(), AmiError> {
        if self.has_read_globals {
            return Ok(());
        }
        let lines: BTreeMap<_, _> = files
            .globals
            .iter()
            .map(|(name, it)| (&**name, &it.text))
            .collect();
        let before = &self.globals;
        let is_loaded = |name: &str| match lines.get(name) {
            // A line that names itself keeps a call's value through a reload.
            Some(text) if text.contains(&format!("${{{name}}}")) => !before.contains_key(name),
            Some(text) => text.contains("${"),
            None => files.has_unread_lines && (before.is_empty() || before.contains_key(name)),
        };
        let mut loaded = Globals::new();
        if files.has_unread_lines || lines.keys().any(|it| is_loaded(it)) {
            let ami = config.connect_without_events(AMI_TIMEOUT).await?;
            loaded = globals::read(&ami, |name, _| !is_loaded(name)).await?;
        }
        let plain = files
            .globals
            .iter()
            .filter(|(_, it)| !it.text.contains("${"));
        loaded.extend(plain.map(|(name, it)| (name.clone(), it.text.clone())));
        self.globals.extend(loaded);
        self.has_read_globals = true;
        Ok(())
    }

    /// Evaluates the expressions of `round`. `has_new_keys`: AstDB may have changed between the load and the first look.
    ///
    /// A global is set only when its expression gives another value than before, so one that a call has set stays.
    pub(super) async fn refresh(
        &mut self,
        config: &BuiltConfig,
        files: &LoadTime,
        round: &Round<'_>,
        carried: Option<&Memory>,
        has_new_keys: impl Fn() -> bool,
    ) -> Result<(), AmiError> {
        let all = files
            .globals
            .iter()
            .map(|(_, it)| it)
            .chain(&files.structure);
        let mut all = all.chain(files.pattern_hints.devices());
        // A round for the dearer source evaluates the others only because they may name its globals.
        if !all.any(|it| it.source == round.dearest && round.is_due(it)) {
            return Ok(());
        }
        let ami = match round.dearest {
            // It would hold up the session that all share.
            Source::Outside => config.connect_alone(OUTSIDE_TIMEOUT).await?,
            _ => config.connect_without_events(OUTSIDE_TIMEOUT).await?,
        };
        for (name, it) in files.globals.iter().filter(|(_, it)| round.is_due(it)) {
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
        for (it, known) in both.filter(|(it, _)| round.is_due(it)) {
            if let Some(value) = globals::evaluate(&ami, it).await? {
                let known = known.replace(value.clone());
                self.is_structure_stale |= known.map_or_else(&has_new_keys, |it| it != value);
            }
        }
        hints::refresh(&ami, files, round).await?;
        globals::tidy(&ami).await
    }

    /// Has Asterisk evaluate every line again. The globals that were set at run time keep their values, from which calls may take their routes.
    pub(super) async fn reload(
        &mut self,
        config: &BuiltConfig,
        files: &LoadTime,
    ) -> Result<(), AmiError> {
        let ami = &config.connect_without_events(AMI_TIMEOUT).await?;
        let (before, hints) = (
            globals::read(ami, |_, _| false).await?,
            hints::list(ami, files).await?,
        );
        let reload = async |ami: &Ami| config.reload_at_console(ami, "dialplan reload").await;
        config.run_reload(reload).await?;
        self.is_structure_stale = false;
        // A call may have set one meanwhile.
        let is_of_calls =
            |name: &str| !files.has_unread_lines && files.globals.iter().all(|(it, _)| it != name);
        for (name, loaded) in globals::read(ami, |name, _| is_of_calls(name)).await? {
            let own = before
                .get(&name)
                .filter(|it| self.globals.get(&name) != Some(it));
            match own {
                Some(own) if *own == loaded => continue,
                Some(own) => globals::set(ami, &name, own).await?,
                None => {}
            }
            self.globals.insert(name, loaded);
        }
        hints::restore(ami, &hints).await
    }
}
