//! Holds trunks back: what a standby must not read is blanked out of its copy of the files, line by
//! line.
//!
//! Held back are `type=registration` and `type=outbound-publish` of pjsip.conf,
//! `sends_registrations` of `pjsip_wizard.conf` and `register` of iax.conf, each with all includes.
//! The active's copy is what the user wrote, plus two options at the end of pjsip.conf that make a
//! promotion quick. Not here: registrations in a database (`shared_tables.rs`), sip.conf (`chan_sip.rs`), and reloading Asterisk.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;

use pbx_syntax::raw_text;
use serde::{Deserialize, Serialize};

use crate::error::ConfigError;
use crate::reading::contacts::{disable_qualify_in_pjsip, disable_qualify_in_wizard, type_filter};
use crate::reading::extconfig::RealtimeMappings;
use crate::reading::parser;
use crate::reading::sorcery::{SORCERY, Stores, realtime_family};
use crate::reading::sources::Files;
use crate::reading::tree::{LineKind, LineLocation, OnUnresolved, Section, Tree, matches};

/// The filter by which `res_pjsip_config_wizard` selects its sections.
pub(crate) const WIZARD: &str = "type=^wizard$";

/// Whether trunks are held back from a standby.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trunks {
    /// Only the active's Asterisk knows of outbound registrations and publishes.
    ActiveOnly,
    /// Every node reads what the user wrote.
    Untouched,
}

/// The trunks that a promotion enables and a demotion disables.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct TrunkPlan {
    /// Sections of `type=registration`, by name, as `PJSIPUnregister` wants them (in `raw_text`);
    /// those made by `pjsip_wizard` too.
    pub registrations: Vec<String>,
    /// Sections of `type=outbound-publish`.
    pub publishes: Vec<String>,
    /// Lines `register =>` of iax.conf.
    pub iax_registrations: usize,
    /// sip.conf has peers or registrations, whether or not this Asterisk has its module. It is in no stored format, and is read from the files again.
    #[serde(skip)]
    pub has_chan_sip: bool,
    /// ari.conf has users or outbound websockets, which a standby's copy holds back. It is read from the files again too.
    #[serde(skip)]
    pub has_ari_programs: bool,
    /// The modules that a promotion reloads after the trunks, if Asterisk has them. Also read from the files again.
    #[serde(skip)]
    pub further_modules: Vec<&'static str>,
}

/// The module that reads iax.conf.
pub const IAX_MODULE: &str = "chan_iax2.so";

/// For [`TrunkPlan::further_modules`]. A reload of `chan_iax2` takes the peers' addresses from AstDB and DNS, and qualifies them (`set_config`).
pub(crate) fn further_modules(active: &Files) -> Vec<&'static str> {
    let iax = Tree::load(active, "iax.conf", OnUnresolved::Ignore).unwrap_or_default();
    let has_peers = iax
        .sections
        .iter()
        .any(|it| it.values("host").next().is_some());
    let mut modules = Vec::from_iter(has_peers.then_some(IAX_MODULE));
    modules.extend(crate::overlays::unattended::modules(active));
    modules
}

impl TrunkPlan {
    /// The modules to reload, in order, after the files were switched: only those that read what
    /// changed.
    pub fn modules_to_reload(&self) -> Vec<&'static str> {
        // First: programs are about to connect.
        let mut modules = Vec::from_iter(self.has_ari_programs.then_some("res_ari.so"));
        if !self.registrations.is_empty() {
            modules.push("res_pjsip_outbound_registration.so");
        }
        if !self.publishes.is_empty() {
            modules.push("res_pjsip_outbound_publish.so");
        }
        if self.iax_registrations > 0 {
            modules.push(IAX_MODULE);
        }
        modules
    }
}

/// The two copies and what they differ in.
#[derive(Debug)]
pub(crate) struct RoleFiles {
    /// The active's files.
    pub(crate) active: Files,
    /// A standby's files.
    pub(crate) standby: Files,
    /// The trunks that only the active's copy has.
    pub(crate) plan: TrunkPlan,
    /// AORs that a standby does not qualify.
    pub(crate) unqualified_aors: BTreeSet<String>,
}

/// Seconds after a start or a promotion within which every contact has been qualified once; by default
/// the first OPTIONS are spread over the whole `qualify_frequency`, and a phone counts as
/// unreachable until then.
const INITIAL_QUALIFY_SECONDS: &str = "1";

/// Makes both copies. `quick_registration` writes `max_random_initial_delay = 0`, which an Asterisk
/// that does not know the option would answer by refusing the registration.
pub(crate) fn split_by_role(
    files: Files,
    trunks: Trunks,
    quick_registration: bool,
) -> Result<RoleFiles, ConfigError> {
    let mut plan = TrunkPlan::default();
    if trunks == Trunks::Untouched {
        return Ok(RoleFiles {
            standby: files.clone(),
            active: files,
            plan,
            unqualified_aors: BTreeSet::new(),
        });
    }
    reject_realtime_registrations(&files)?;
    let pjsip = Tree::load(&files, "pjsip.conf", OnUnresolved::FailForTrunks)?;
    let wizard = Tree::load(&files, "pjsip_wizard.conf", OnUnresolved::FailForTrunks)?;
    let iax = Tree::load(&files, "iax.conf", OnUnresolved::FailForTrunks)?;

    let mut cuts = Cuts::default();
    cut_pjsip(&pjsip, &mut plan, &mut cuts)?;
    cut_wizard(&wizard, &mut plan, &mut cuts)?;
    cut_iax(&iax, &mut plan, &mut cuts)?;

    let mut active = files;
    let mut standby = active.clone();
    for (name, lines) in &cuts {
        let parsed = [&pjsip, &wizard, &iax]
            .into_iter()
            .find_map(|tree| tree.lines.get(name));
        let parsed = parsed.expect("lines are cut out of parsed files");
        let text = standby.get_mut(name).expect("a parsed file is there");
        *text = blank(text, parsed, lines);
    }
    let mut added = globals(&pjsip);
    let mut qualify_overrides = disable_qualify_in_pjsip(&pjsip);
    let wizard_overrides = disable_qualify_in_wizard(&wizard, WIZARD);
    qualify_overrides.text.insert_str(0, &added);
    append(&mut standby, "pjsip.conf", &pjsip, &qualify_overrides.text);
    append(
        &mut standby,
        "pjsip_wizard.conf",
        &wizard,
        &wizard_overrides.text,
    );
    qualify_overrides.aors.extend(wizard_overrides.aors);
    if quick_registration {
        added += &no_delay_options(&pjsip);
        append(
            &mut active,
            "pjsip_wizard.conf",
            &wizard,
            &wizard_no_delay_options(&wizard),
        );
    }
    append(&mut active, "pjsip.conf", &pjsip, &added);
    Ok(RoleFiles {
        active,
        standby,
        plan,
        unqualified_aors: qualify_overrides.aors,
    })
}

/// Lines to blank, by file, from 0.
type Cuts = BTreeMap<String, BTreeSet<usize>>;

fn cut_pjsip(tree: &Tree, plan: &mut TrunkPlan, cuts: &mut Cuts) -> Result<(), ConfigError> {
    let cut_sections = sections_to_cut(tree);
    for (section, _) in tree
        .sections
        .iter()
        .zip(&cut_sections)
        .filter(|(_, cut)| **cut)
    {
        if !registers(section) {
            return Err(ConfigError::InheritsFromRegistration {
                section: raw_text::to_lossy(&section.name),
            });
        }
        match section.is_of_type("registration") {
            _ if section.is_template => {}
            true => plan.registrations.push(section.name.clone()),
            false => plan.publishes.push(section.name.clone()),
        }
    }
    cut_where(tree, cuts, |location| match location.kind {
        LineKind::Include {
            opens_sections: true,
        } => false,
        _ => location
            .section
            .is_some_and(|section| cut_sections[section]),
    })
}

/// Marks registrations, publishes, and sections that inherit from them, whose base would otherwise be missing.
fn sections_to_cut(tree: &Tree) -> Vec<bool> {
    let is_cut = |section: &Section| !section.is_template && registers(section);
    with_inheriting_sections(tree, tree.sections.iter().map(is_cut).collect())
}

/// Also marks the sections that inherit from a marked one.
pub(crate) fn with_inheriting_sections(tree: &Tree, mut cut: Vec<bool>) -> Vec<bool> {
    loop {
        let more: Vec<usize> = (0..cut.len())
            .filter(|&index| {
                !cut[index] && tree.sections[index].bases.iter().any(|&base| cut[base])
            })
            .collect();
        if more.is_empty() {
            return cut;
        }
        for index in more {
            cut[index] = true;
        }
    }
}

fn registers(section: &Section) -> bool {
    section.is_of_type("registration") || section.is_of_type("outbound-publish")
}

fn cut_wizard(tree: &Tree, plan: &mut TrunkPlan, cuts: &mut Cuts) -> Result<(), ConfigError> {
    for section in tree
        .sections
        .iter()
        .filter(|section| matches(section, WIZARD))
    {
        if section
            .values("sends_registrations")
            .last()
            .is_some_and(parser::is_true)
        {
            plan.registrations.extend(wizard_registrations(section));
        }
    }
    // The default is no, so leaving the line out says no, in templates too.
    cut_where(tree, cuts, |location| {
        is_variable(tree, location, "sends_registrations")
    })
}

/// The wizard names them `<section>-reg-<n>`, one for each remote host.
fn wizard_registrations(section: &Section) -> Vec<String> {
    let hosts = section.values("remote_hosts").last().map_or(0, |hosts| {
        hosts
            .split(',')
            .filter(|host| !host.trim().is_empty())
            .count()
    });
    (0..hosts)
        .map(|host| format!("{}-reg-{host}", section.name))
        .collect()
}

fn cut_iax(tree: &Tree, plan: &mut TrunkPlan, cuts: &mut Cuts) -> Result<(), ConfigError> {
    let is_register = |location: &LineLocation| is_variable(tree, location, "register");
    plan.iax_registrations = tree
        .locations
        .iter()
        .filter(|location| is_register(location))
        .count();
    cut_where(tree, cuts, is_register)
}

pub(crate) fn is_variable(tree: &Tree, location: &LineLocation, wanted: &str) -> bool {
    match &tree.lines[&*location.file][location.line].statement {
        parser::Statement::Variable { name, .. } => name.eq_ignore_ascii_case(wanted),
        _ => false,
    }
}

/// Blanks these lines of the files that `tree` was read from.
pub(crate) fn blank_where(
    files: &mut Files,
    tree: &Tree,
    is_cut: impl Fn(&LineLocation) -> bool,
) -> Result<(), ConfigError> {
    let mut cuts = Cuts::default();
    cut_where(tree, &mut cuts, is_cut)?;
    for (name, lines) in &cuts {
        let text = files.get_mut(name).expect("a parsed file is there");
        *text = blank(text, &tree.lines[name], lines);
    }
    Ok(())
}

/// Marks the lines to cut. A file may be included into several sections: then all of its uses must
/// agree, unless it opens no section itself, so that the lines that include it decide.
fn cut_where(
    tree: &Tree,
    cuts: &mut Cuts,
    is_cut: impl Fn(&LineLocation) -> bool,
) -> Result<(), ConfigError> {
    let mut uses: BTreeMap<(&str, usize), (bool, bool)> = BTreeMap::new();
    for location in &tree.locations {
        let (cut_somewhere, kept_somewhere) =
            uses.entry((&location.file, location.line)).or_default();
        if is_cut(location) {
            *cut_somewhere = true;
        } else {
            *kept_somewhere = true;
        }
    }
    for ((file, line), used) in uses {
        match used {
            (true, false) => {
                cuts.entry(file.to_owned()).or_default().insert(line);
            }
            (true, true) if !opens_no_section(tree, file) => {
                return Err(ConfigError::SharedInclude {
                    file: file.to_owned(),
                    line: line + 1,
                });
            }
            _ => {}
        }
    }
    Ok(())
}

/// Whether a file, with its own includes, opens no section: then the include's line decides, not
/// the lines inside.
fn opens_no_section(tree: &Tree, file: &str) -> bool {
    tree.locations
        .iter()
        .filter(|location| &*location.file == file)
        .all(|location| {
            !matches!(
                location.kind,
                LineKind::Header
                    | LineKind::Include {
                        opens_sections: true
                    }
            )
        })
}

fn blank(text: &[u8], lines: &[parser::Line], cut: &BTreeSet<usize>) -> Vec<u8> {
    let mut kept = Vec::with_capacity(text.len());
    for (index, line) in lines.iter().enumerate() {
        if cut.contains(&index) {
            kept.extend(parser::blanked(line, text));
        } else {
            kept.extend(&text[line.bytes.clone()]);
        }
    }
    kept
}

/// Additions that remove the random delay of the first REGISTER (by default up to ten seconds), unless the user set it.
fn no_delay_options(tree: &Tree) -> String {
    const OPTION: &str = "max_random_initial_delay";
    let mut text = String::new();
    for (index, section) in tree.sections.iter().enumerate() {
        if section.is_template
            || !section.is_of_type("registration")
            || section.values(OPTION).next().is_some()
        {
            continue;
        }
        let filter = type_filter(section, "registration");
        if let Some(head) = tree.addition_header(index, &filter) {
            let _ = writeln!(text, "{head}{OPTION} = 0");
        }
    }
    text
}

fn wizard_no_delay_options(tree: &Tree) -> String {
    const OPTION: &str = "registration/max_random_initial_delay";
    let mut text = String::new();
    for (index, section) in tree.sections.iter().enumerate() {
        if matches(section, WIZARD)
            && section.values(OPTION).next().is_none()
            && let Some(head) = tree.addition_header(index, WIZARD)
        {
            let _ = writeln!(text, "{head}{OPTION} = 0");
        }
    }
    text
}

/// Global options, unless the user set them: a quick first OPTIONS to every contact, and an event for each refreshed registration. They go into the
/// user's global section if there is one, because a second global section would invalidate both.
fn globals(tree: &Tree) -> String {
    const OPTIONS: [(&str, &str); 2] = [
        ("max_initial_qualify_time", INITIAL_QUALIFY_SECONDS),
        ("send_contact_status_on_update_registration", "yes"),
    ];
    let users = global_section(tree);
    let is_free =
        |name: &str| users.is_none_or(|at| tree.sections[at].values(name).next().is_none());
    let mut text = String::new();
    for (name, value) in OPTIONS.into_iter().filter(|(name, _)| is_free(name)) {
        let _ = writeln!(text, "{name} = {value}");
    }
    let head = global_header(tree).filter(|_| !text.is_empty());
    head.map_or_else(String::new, |head| head + &text)
}

fn global_section(tree: &Tree) -> Option<usize> {
    let is_global = |section: &Section| !section.is_template && section.is_singleton("global");
    tree.sections.iter().position(is_global)
}

/// The header under which global options are added to pjsip.conf.
pub(crate) fn global_header(tree: &Tree) -> Option<String> {
    match global_section(tree) {
        None => Some("[pbx-ha-global]\ntype = global\n".to_owned()),
        Some(at) => {
            let has_type = tree.sections[at].is_of_type("global");
            tree.addition_header(at, if has_type { "^type$=^global$" } else { "" })
        }
    }
}

pub(crate) fn append(files: &mut Files, name: &str, tree: &Tree, addition: &str) {
    if let (Some(text), Some(lines)) = (files.get_mut(name), tree.lines.get(name)) {
        parser::append(text, lines, addition);
    }
}

fn reject_realtime_registrations(files: &Files) -> Result<(), ConfigError> {
    let mappings = RealtimeMappings::read(files)?;
    for file in ["pjsip.conf", "pjsip_wizard.conf", "iax.conf"] {
        if let Some((object, source)) = mappings.mapping_for(file) {
            return Err(ConfigError::RegistrationsInRealtime {
                file: "extconfig.conf",
                object: object.to_owned(),
                source_name: source.to_owned(),
            });
        }
    }
    let stores = Stores::of(&Tree::load(files, SORCERY, OnUnresolved::FailForTrunks)?);
    for object in ["registration", "outbound-publish"] {
        let is_held_back = |store: &str| {
            store.starts_with("config,pjsip.conf") || realtime_family(store).is_some()
        };
        if let Some(store) = stores.of_object(object).find(|store| !is_held_back(store)) {
            return Err(ConfigError::RegistrationsInRealtime {
                file: SORCERY,
                object: object.to_owned(),
                source_name: store.to_owned(),
            });
        }
    }
    Ok(())
}

#[cfg(test)]
#[path = "trunks_tests.rs"]
mod tests;
