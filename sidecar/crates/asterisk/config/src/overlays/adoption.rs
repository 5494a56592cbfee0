//! What the files of a plain Asterisk need in order to work as before, on both platforms. Pure. Line numbers stay.

use crate::overlays::chan_sip::SIP;
use crate::overlays::{overrides, trunks};
use crate::reading::parser::{self, Statement};
use crate::reading::sources::Files;
use crate::reading::tree::{OnUnresolved, Tree};

const MODULES: &str = "modules.conf";
const QUEUES: &str = "queues.conf";
/// Asterisk refuses its own sample of this file, which has no section. Among the user's files that would be a problem in the status.
const REFUSED_SAMPLE: &str = "cel_sqlite3_custom.conf";
/// A step of the sample dialplan's context for paging. Only `chan_sip` has its application, so it would be a problem in the status.
const SAMPLE_STEP: &str = "n,SIPAddHeader(Call-Info: Answer-After=0)";
const SAMPLE_CONTEXTS: [&str; 2] = ["sub-page", "macro-page"];
const OTHER_VOICEMAILS: [&str; 2] = ["app_voicemail_imap", "app_voicemail_odbc"];
const CAPTURING_MODULES: [&str; 2] = ["res_hep", "res_hep_pjsip"];

/// Returns a sentence on each change.
pub(crate) fn adopt(files: &mut Files) -> Vec<String> {
    let steps = [
        remove_refused_sample,
        disable_sample_step,
        choose_voicemail,
        load_capture,
        keep_queue_members,
    ];
    steps.iter().filter_map(|step| step(files)).collect()
}

/// A file that Asterisk cannot parse stays as it is: the build reports it.
fn load(files: &Files, root: &str) -> Option<Tree> {
    Tree::load(files, root, OnUnresolved::Ignore).ok()
}

fn remove_refused_sample(files: &mut Files) -> Option<String> {
    let lines = parser::parse(files.get(REFUSED_SAMPLE)?);
    let has_section = (lines.iter()).any(|it| matches!(it.statement, Statement::Header(_)));
    if has_section || load(files, REFUSED_SAMPLE).is_some() {
        return None;
    }
    files.remove(REFUSED_SAMPLE);
    Some(format!(
        "{REFUSED_SAMPLE}: the sample, which Asterisk refuses, is left out"
    ))
}

/// A sample dialplan that was added to stays, since the additions may use its contexts.
fn disable_sample_step(files: &mut Files) -> Option<String> {
    let has_step = |text: &Vec<u8>| memchr::memmem::find(text, SAMPLE_STEP.as_bytes()).is_some();
    if files.contains_key(SIP) || !files.values().any(has_step) {
        return None;
    }
    let tree = load(files, "extensions.conf")?;
    let (location, start) = tree.locations.iter().find_map(|location| {
        let line = &tree.lines[&*location.file][location.line];
        let is_sample = SAMPLE_CONTEXTS.contains(&&*tree.sections[location.section?].name)
            && matches!(&line.statement, Statement::Variable { value, .. } if value.ends_with(SAMPLE_STEP));
        is_sample.then_some((location, line.bytes.start))
    })?;
    files.get_mut(&*location.file)?.insert(start, b';');
    Some(format!(
        "{}:{}: the sample's SIPAddHeader, which needs chan_sip, becomes a comment",
        location.file,
        location.line + 1
    ))
}

/// Debian has a module for each way to store voicemail. If several are loaded, the second one fails, and takes the first one's applications with it.
fn choose_voicemail(files: &mut Files) -> Option<String> {
    let tree = load(files, MODULES)?;
    let section = tree.section("modules")?;
    let is_named = |module: &str, is_noload: bool| {
        section.variables.iter().any(|(option, name)| {
            option.eq_ignore_ascii_case("noload") == is_noload
                && name.trim_end_matches(".so") == module
        })
    };
    let has_chosen =
        is_named("app_voicemail", true) || OTHER_VOICEMAILS.iter().any(|it| is_named(it, false));
    let others: Vec<_> = OTHER_VOICEMAILS
        .into_iter()
        .filter(|it| !is_named(it, true))
        .collect();
    if has_chosen || others.is_empty() || !section.values("autoload").any(parser::is_true) {
        return None;
    }
    let addition = (others.iter()).fold("[modules](+)\n".to_owned(), |text, name| {
        format!("{text}noload = {name}.so\n")
    });
    trunks::append(files, MODULES, &tree, &addition);
    Some(format!(
        "{MODULES}: noload is added for {}, beside which app_voicemail does not work",
        others.join(" and ")
    ))
}

/// Asterisk's sample leaves these modules out. The owner's capture server has had no packets then, and gets none.
fn load_capture(files: &mut Files) -> Option<String> {
    let tree = load(files, MODULES)?;
    let leaves_out = |line: &parser::Line| {
        matches!(&line.statement, Statement::Variable { name, value, .. }
            if name.eq_ignore_ascii_case("noload") && CAPTURING_MODULES.contains(&value.trim_end_matches(".so")))
    };
    let with_any = (tree.lines.iter()).filter(|(_, lines)| lines.iter().any(leaves_out));
    let with_any: Vec<_> = with_any.collect();
    let (first, _) = with_any.first()?;
    for (name, lines) in &with_any {
        let text = &files[*name];
        let edited = lines.iter().flat_map(|line| {
            if leaves_out(line) {
                parser::blanked(line, text)
            } else {
                text[line.bytes.clone()].to_vec()
            }
        });
        let edited = edited.collect();
        files.insert((*name).clone(), edited);
    }
    if let Some(hep) = load(files, "hep.conf").filter(|it| it.section("general").is_some()) {
        trunks::append(files, "hep.conf", &hep, "[general](+)\nenabled = no\n");
    }
    Some(format!(
        "{first}: res_hep and res_hep_pjsip are loaded, since they show the sidecar the calls"
    ))
}

/// Only then does Asterisk write its dynamic members into AstDB, by which they reach the other nodes.
fn keep_queue_members(files: &mut Files) -> Option<String> {
    const OPTION: &str = "persistentmembers";
    let tree = load(files, QUEUES).filter(|_| files.contains_key(QUEUES))?;
    if (tree.section("general")).is_some_and(|it| it.values(OPTION).next().is_some()) {
        return None;
    }
    let addition = format!("{}{OPTION} = yes\n", overrides::general(&tree));
    trunks::append(files, QUEUES, &tree, &addition);
    Some(format!(
        "{QUEUES}: {OPTION} = yes is added, so that agents stay logged in when the role moves"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn adopted(list: &[(&str, &str)]) -> Files {
        let texts = list
            .iter()
            .map(|(name, text)| ((*name).into(), (*text).into()));
        let mut files = texts.collect();
        adopt(&mut files);
        files
    }

    fn values(files: &Files, (file, section): (&str, &str), option: &str) -> String {
        let tree = load(files, file).unwrap();
        let values: Vec<_> = tree.section(section).unwrap().values(option).collect();
        values.join(" ")
    }

    #[test]
    fn only_the_samples_step_for_chan_sip_becomes_a_comment() {
        let step = format!("\tsame => {SAMPLE_STEP}\t; for Snoms\n");
        let dialplan = |mark| format!("[own]\n{step}[sub-page]\n{mark}{step}");
        let files = adopted(&[("extensions.conf", &dialplan(""))]);
        assert_eq!(files["extensions.conf"], dialplan(";").as_bytes());
    }

    #[test]
    fn one_voicemail_module_is_left_unless_the_owner_has_chosen() {
        let (imap, odbc) = ("app_voicemail_imap.so", "app_voicemail_odbc.so");
        for (own, left_out) in [
            (String::new(), format!("{imap} {odbc}")),
            ("load => app_voicemail.so".into(), format!("{imap} {odbc}")),
            (format!("noload => {imap}"), format!("{imap} {odbc}")),
            (
                "noload => app_voicemail.so".into(),
                "app_voicemail.so".into(),
            ),
            (format!("load => {odbc}"), String::new()),
        ] {
            let files = adopted(&[(
                MODULES,
                &format!("[modules]\nautoload=yes\n{own}\n[global]\n"),
            )]);
            assert_eq!(
                values(&files, (MODULES, "modules"), "noload"),
                left_out,
                "{own}"
            );
        }
    }

    #[test]
    fn the_samples_noload_of_hep_neither_hides_the_calls_nor_feeds_a_capture_server() {
        let modules =
            "[modules]\nnoload = res_hep.so\nnoload = res_hep_pjsip.so\nnoload = res_hep_rtcp.so\n";
        let hep = "[general]\nenabled = yes\ncapture_address = 192.0.2.9:9061\n";
        let files = adopted(&[(MODULES, modules), ("hep.conf", hep)]);
        assert_eq!(
            values(&files, (MODULES, "modules"), "noload"),
            "res_hep_rtcp.so"
        );
        assert_eq!(values(&files, ("hep.conf", "general"), "enabled"), "yes no");
    }

    #[test]
    fn queue_members_are_kept_unless_the_owner_has_said_otherwise() {
        for (text, expected) in [
            ("[sales]\n", "yes"),
            ("[general]\n[sales]\n", "yes"),
            ("[general]\npersistentmembers = no\n", "no"),
        ] {
            let files = adopted(&[(QUEUES, text)]);
            assert_eq!(
                values(&files, (QUEUES, "general"), "persistentmembers"),
                expected
            );
        }
    }

    #[test]
    fn a_mistake_in_the_owners_file_is_not_taken_for_the_refused_sample() {
        assert_eq!(
            adopted(&[(REFUSED_SAMPLE, ";[master]\nvalues = a\n")]).len(),
            0
        );
        assert_eq!(
            adopted(&[(REFUSED_SAMPLE, "values = a\n[master]\n")]).len(),
            1
        );
    }
}
