//! Keeps a standby's Asterisk from the tables that it would write to, or act on. Pure.
//!
//! | objects | what a standby would do |
//! |---|---|
//! | contacts | delete those over TCP at its start (`ast_sip_location_prune_boot_contacts`), and expired ones on a timer, so that the active never learns of their end |
//! | subscriptions | take them over or delete them at its start (`subscription_persistence_recreate`) |
//! | AORs | qualify their contacts. And Asterisk reads the contacts of an AOR only once, when it first sees that AOR (`sip_options_apply_aor_configuration`) |
//! | registrations, publishes | register and publish |
//! | `queue_log` | add `QUEUESTART`, which ends all calls and sessions for a reporting tool |
//!
//! sorcery.conf is bound when a module loads, but extconfig.conf can be reloaded. A family must have a line there, and Asterisk never gets to one that
//! follows a gap in the priorities. So the standby's copy has only such a line, and Asterisk finds the table empty without a query or a message.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

use crate::error::ConfigError;
use crate::overlays::ari::{self, AriEndpoint};
use crate::overlays::queue_log::QUEUE_LOG;
use crate::overlays::trunks::{RoleFiles, Trunks, append, blank_where, global_header, is_variable};
use crate::reading::databases::{append_mappings, is_sql, users_mappings};
use crate::reading::extconfig::{EXTCONFIG, Mapping, RealtimeMappings};
use crate::reading::sorcery::Stores;
use crate::reading::sources::Files;
use crate::reading::tree::{LineKind, OnUnresolved, Outline, Tree};

const PHONE_OBJECTS: [&str; 3] = ["aor", "contact", "subscription_persistence"];
const TRUNK_OBJECTS: [&str; 2] = ["registration", "outbound-publish"];
const UNREACHED_PRIORITY: i32 = 100;
/// Put before a table of registrations, this gives the rows without a value of their own no delay. The default is up to ten seconds.
const NO_DELAY: &str = "(select 0 as max_random_initial_delay) d cross join";

/// The tables that only the active's Asterisk sees.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SharedTables {
    /// The kinds of objects, as sorcery.conf names them, and `queue_log`.
    objects: BTreeSet<&'static str>,
    /// The lines of extconfig.conf for all but the trunks.
    pub serving_mappings: String,
    /// A standby also lacks AORs of pjsip.conf.
    has_aors_in_file: bool,
    /// The memory caches that a standby has filled without them.
    pub caches: Vec<String>,
    /// Where contacts are deleted.
    pub ari_endpoint: Option<AriEndpoint>,
}

impl SharedTables {
    pub(crate) fn read(active: &Files, standby: &Files) -> Self {
        let (stores, mappings) = (Stores::read(active), users_mappings(active));
        let of_standby = RealtimeMappings::read(standby).unwrap_or_default();
        let is_hidden =
            |family: &str| of_standby.of(family).is_empty() && !mappings.of(family).is_empty();
        let all = PHONE_OBJECTS.into_iter().chain(TRUNK_OBJECTS);
        let families = stores
            .families(&PHONE_OBJECTS)
            .chain([QUEUE_LOG])
            .filter(|family| is_hidden(family));
        Self {
            objects: all
                .filter(|object| stores.families(&[object]).any(is_hidden))
                .chain(is_hidden(QUEUE_LOG).then_some(QUEUE_LOG))
                .collect(),
            has_aors_in_file: stores.families(&["contact"]).any(is_hidden)
                && aor_count(standby) < aor_count(active),
            serving_mappings: families
                .flat_map(|family| mappings.of(family))
                .map(Mapping::line)
                .collect(),
            caches: stores.caches(&PHONE_OBJECTS),
            ari_endpoint: ari::endpoint_in(active),
        }
    }

    /// Whether there are none.
    pub fn is_empty(&self) -> bool {
        self.objects.is_empty()
    }

    /// Whether they have AORs.
    pub fn has_aors(&self) -> bool {
        self.objects.contains("aor")
    }

    /// Whether they have the phones' contacts.
    pub fn has_contacts(&self) -> bool {
        self.objects.contains("contact")
    }

    /// Whether the phones' AORs are new to Asterisk's qualifier at a promotion.
    pub fn has_phones(&self) -> bool {
        self.has_aors() || self.has_contacts()
    }

    /// Whether they have trunks that register.
    pub fn has_registrations(&self) -> bool {
        self.objects.contains("registration")
    }

    /// Whether some phones are unknown to a new active until it has read pjsip.conf again.
    pub fn needs_reload_for_phones(&self) -> bool {
        self.has_aors_in_file
    }

    /// Whether `queue_log` goes into a table.
    pub fn has_queue_log(&self) -> bool {
        self.objects.contains(QUEUE_LOG)
    }

    /// The modules that read the trunks among them.
    pub fn trunk_modules(&self) -> impl Iterator<Item = &'static str> {
        let modules = [
            (
                self.has_registrations(),
                "res_pjsip_outbound_registration.so",
            ),
            (
                self.objects.contains("outbound-publish"),
                "res_pjsip_outbound_publish.so",
            ),
        ];
        modules
            .into_iter()
            .filter_map(|(is_read, module)| is_read.then_some(module))
    }
}

/// The file with [`SharedTables::serving_mappings`], which exists from a promotion on. A new active that waits for its traffic keeps the standby's copy.
pub fn serving_file(config_dir: &Path) -> PathBuf {
    config_dir.with_file_name("serving-tables.conf")
}

/// The file with global options of PJSIP that hold only while the active reads the phones. It is empty or missing at other times.
pub fn reading_options_file(config_dir: &Path) -> PathBuf {
    config_dir.with_file_name("reading-tables.conf")
}

/// Changes both copies.
pub(crate) fn split(
    role_files: &mut RoleFiles,
    trunks: Trunks,
    config_dir: &Path,
) -> Result<(), ConfigError> {
    let RoleFiles {
        active, standby, ..
    } = role_files;
    let (stores, mappings) = (Stores::read(active), users_mappings(active));
    let without_delay = without_delay(&stores, &mappings);
    let mut families: Vec<&str> = stores.families(&PHONE_OBJECTS).collect();
    // SQLite is a local file.
    if mappings
        .of(QUEUE_LOG)
        .first()
        .is_some_and(|line| line.driver != "sqlite3")
    {
        families.push(QUEUE_LOG);
    }
    if !without_delay.is_empty() {
        append_mappings(active, &without_delay);
    }
    match trunks {
        Trunks::ActiveOnly => families.extend(stores.families(&TRUNK_OBJECTS)),
        Trunks::Untouched if !without_delay.is_empty() => append_mappings(standby, &without_delay),
        Trunks::Untouched => {}
    }
    let first_lines = families
        .iter()
        .filter_map(|family| mappings.of(family).first().copied());
    let unreached = |line: &Mapping| {
        Mapping {
            priority: UNREACHED_PRIORITY,
            ..line.clone()
        }
        .line()
    };
    let lines: String = first_lines.map(unreached).collect();
    if lines.is_empty() {
        return Ok(());
    }
    let tree = Tree::load(standby, EXTCONFIG, OnUnresolved::Ignore)?;
    blank_where(standby, &tree, |location| {
        families
            .iter()
            .any(|family| is_variable(&tree, location, family))
    })?;
    append_mappings(
        standby,
        &format!(
            "{lines}#tryinclude \"{}\"\n",
            serving_file(config_dir).display()
        ),
    );
    if stores.families(&["aor", "contact"]).next().is_some() {
        include_reading_options(active, config_dir)?;
    }
    if stores.families(&["contact"]).next().is_some() {
        remove_registrar_aors(standby)?;
    }
    Ok(())
}

/// Asterisk has no command that sets a global option. Of two values in the file the last one counts.
fn include_reading_options(active: &mut Files, config_dir: &Path) -> Result<(), ConfigError> {
    let tree = Tree::load(active, "pjsip.conf", OnUnresolved::Ignore)?;
    if let Some(header) = global_header(&tree) {
        let file = reading_options_file(config_dir);
        let addition = format!("{header}#tryinclude \"{}\"\n", file.display());
        append(active, "pjsip.conf", &tree, &addition);
    }
    Ok(())
}

/// Lines that read the registrations with [`NO_DELAY`]. A write fails on those, and goes on to the user's own lines, which follow them.
fn without_delay(stores: &Stores, mappings: &RealtimeMappings) -> String {
    let mut text = String::new();
    for lines in stores
        .families(&["registration"])
        .map(|family| mappings.of(family))
    {
        let joined = lines
            .iter()
            .take_while(|line| is_sql(line))
            .map(|line| Mapping {
                table: format!("{NO_DELAY} {}", line.table),
                ..Mapping::clone(line)
            });
        let all = joined.chain(lines.iter().copied().cloned());
        text.extend(
            (1..)
                .zip(all)
                .map(|(priority, line)| Mapping { priority, ..line }.line()),
        );
    }
    text
}

/// The AORs of pjsip.conf that phones register to must be as new to the promoted Asterisk as those of a table.
fn remove_registrar_aors(standby: &mut Files) -> Result<(), ConfigError> {
    let tree = Tree::load(standby, "pjsip.conf", OnUnresolved::Ignore)?;
    let bases: BTreeSet<usize> = tree
        .sections
        .iter()
        .flat_map(|it| it.bases.iter().copied())
        .collect();
    let is_removed = |at: usize| {
        let section = &tree.sections[at];
        let has_room = section
            .values("max_contacts")
            .last()
            .is_some_and(|it| it.trim() != "0");
        !section.is_template && section.is_of_type("aor") && has_room && !bases.contains(&at)
    };
    blank_where(standby, &tree, |location| {
        location.kind
            != LineKind::Include {
                opens_sections: true,
            }
            && location.section.is_some_and(is_removed)
    })
}

fn aor_count(files: &Files) -> usize {
    let tree = Outline::load(files, "pjsip.conf", OnUnresolved::Ignore).unwrap_or_default();
    let sections = tree.sections.iter();
    sections.filter(|it| it.is_of_type("aor")).count()
}
