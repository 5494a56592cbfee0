//! Extends the address rules of pjsip.conf and `pjsip_wizard.conf`, so that they judge the real sender where the sidecar stands in between. Pure.
//!
//! Each list gets the node's own addresses, from which its probes and the relay of recovered calls come; that relay applies the sections with
//! `type = acl` itself. It also gets a verdict for the addresses that stand for browsers (`reading/stand_ins.rs`). A named ACL may also guard AMI or
//! ARI, so a copy of it is extended. A list that cannot be read stays as it is.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use pbx_syntax::raw_text;

use crate::overlays::trunks::{WIZARD, append};
use crate::reading::acl::{LOOPBACK, NAMED_FILE, NamedLists, Networks};
use crate::reading::contacts::type_filter;
use crate::reading::offered::Offered;
use crate::reading::parser::{self, Statement};
use crate::reading::sources::Files;
use crate::reading::stand_ins::{MAX_NETWORKS, StandIns};
use crate::reading::tree::{OnUnresolved, Section, Tree, matches};

/// The sender of probes to a transport on all addresses. Rules that admitted 127.0.0.1 for them would admit whatever a local proxy passes on.
pub const PROBE_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 127, 0, 1);
const COPY_PREFIX: &str = "pbxha-";
/// Each with what precedes an endpoint's options there.
const ROOTS: [(&str, &str); 2] = [("pjsip.conf", ""), ("pjsip_wizard.conf", "endpoint/")];
const OPTIONS: [&str; 3] = ["permit", "deny", "acl"];

/// How browsers reach Asterisk.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Browsers {
    /// Not at all, or all from 127.0.0.1.
    Unjudged,
    /// At the addresses of http.conf.
    AsBefore,
    /// At `doors.webrtc`, where a rule for 127.0.0.1 has admitted them up to release 0.6.0.
    AtOwnDoor,
}

/// The `permit`, `deny` and `acl` of a section, or those for its contacts.
struct List {
    root: usize,
    section: usize,
    /// What precedes the names of its options.
    prefix: String,
    own: Networks,
    /// The named ACLs that can be read.
    named: BTreeMap<String, Networks>,
}

impl List {
    fn parts(&self) -> impl Iterator<Item = &Networks> {
        self.named.values().chain([&self.own])
    }
}

/// Whether any line may be such a rule. It spares most configurations the reading of a large pjsip.conf.
pub(crate) fn may_have_any(files: &Files) -> bool {
    let is_rule = |line: &[u8]| {
        let name = line.split(|byte| *byte == b'=').next().unwrap_or_default();
        let name = name.trim_ascii().to_ascii_lowercase();
        !name.starts_with(b";") && OPTIONS.iter().any(|it| name.ends_with(it.as_bytes()))
    };
    let mut lines = files
        .values()
        .flat_map(|text| text.split(|byte| *byte == b'\n'));
    lines.any(is_rule)
}

/// `own`: the addresses from which the sidecar sends SIP. Returns the warnings; `None` if the files have no rules.
pub(crate) fn overlay(
    files: &mut Files,
    own: &BTreeSet<IpAddr>,
    browsers: Browsers,
) -> Option<Vec<String>> {
    let load =
        |files: &Files, name| Tree::load(files, name, OnUnresolved::Ignore).unwrap_or_default();
    let trees = ROOTS.map(|(name, _)| load(files, name));
    let lists = read(&trees, files, browsers);
    if lists.is_empty() {
        return None;
    }
    let section_of = |list: &List| &trees[list.root].sections[list.section];
    let global = lists.iter().filter(|it| section_of(it).is_of_type("acl"));
    let global: Vec<_> = global.flat_map(List::parts).cloned().collect();
    let mut offered = Offered::of_built(files);
    offered.senders = Networks::passing_all(&global);
    if browsers != Browsers::Unjudged {
        offered.networks = Networks::all_of(lists.iter().flat_map(List::parts));
    }
    offered.store(files);
    let mut warnings = Vec::new();
    let has_too_many = offered.networks.0.len() > MAX_NETWORKS;
    warnings.extend(has_too_many.then(|| format!(
        "pjsip.conf: its rules name more than {MAX_NETWORKS} networks, so no browser passes any of them: join some"
    )));
    if browsers == Browsers::AtOwnDoor {
        warnings.extend(for_loopback(&lists, &trees));
    }
    let (stand_ins, mut known) = (StandIns::of(&offered.networks), BTreeMap::new());
    let mut added_to = |rules: &Networks, prefix: &str| {
        let added: &Vec<(IpNet, bool)> = known.entry(rules.clone()).or_insert_with(|| {
            let of_browsers = match browsers {
                Browsers::Unjudged => Vec::new(),
                _ if has_too_many => StandIns::refusals(),
                _ => stand_ins.verdicts(rules),
            };
            let refused = own.iter().filter(|ip| !rules.admits(**ip));
            let of_sidecar = refused.map(|ip| (IpNet::from(*ip), true));
            of_browsers.into_iter().chain(of_sidecar).collect()
        });
        lines_of(added, prefix)
    };
    let mut additions = [String::new(), String::new()];
    let mut copies = BTreeMap::new();
    for list in &lists {
        for (name, rules) in &list.named {
            let copy = || lines_of(&rules.0, "") + &added_to(rules, "");
            copies.entry(name.clone()).or_insert_with(copy);
        }
        let filter = filter_of(section_of(list), list.root).unwrap_or_default();
        if !list.own.0.is_empty()
            && let Some(header) = trees[list.root].addition_header(list.section, &filter)
        {
            additions[list.root] += &(header + &added_to(&list.own, &list.prefix));
        }
    }
    for ((name, _), (tree, addition)) in ROOTS.iter().zip(trees.iter().zip(&additions)) {
        append(files, name, tree, addition);
    }
    if !copies.is_empty() {
        let text = copies.iter().fold(String::new(), |text, (name, rules)| {
            format!("{text}[{COPY_PREFIX}{}]\n{rules}", parser::escaped(name))
        });
        append(files, NAMED_FILE, &load(files, NAMED_FILE), &text);
        name_copies(files, &trees, &copies);
    }
    Some(warnings)
}

/// The filter that selects a section whose rules count among those of its name.
fn filter_of(section: &Section, root: usize) -> Option<String> {
    let kind = ["endpoint", "acl"]
        .into_iter()
        .find(|it| section.is_of_type(it));
    match root {
        _ if section.is_template => None,
        0 => kind.map(|kind| type_filter(section, kind)),
        _ => matches(section, WIZARD).then(|| WIZARD.to_owned()),
    }
}

fn read(trees: &[Tree; 2], files: &Files, browsers: Browsers) -> Vec<List> {
    let (mut lists, mut named_lists) = (Vec::new(), NamedLists::new(files));
    for (root, tree) in trees.iter().enumerate() {
        for (at, section) in tree.sections.iter().enumerate() {
            // Asterisk puts the sender's address into a browser's Contact, between the rules for all and those of the endpoint.
            let has_contacts = browsers != Browsers::Unjudged && !section.is_of_type("acl");
            for kind in [""].into_iter().chain(has_contacts.then_some("contact_")) {
                let prefix = format!("{}{kind}", ROOTS[root].1);
                let has = |option| {
                    section
                        .values(&format!("{prefix}{option}"))
                        .next()
                        .is_some()
                };
                if !OPTIONS.into_iter().any(has) || filter_of(section, root).is_none() {
                    continue;
                }
                let option = format!("{prefix}acl");
                let names = section.values(&option).flat_map(|list| list.split(','));
                let found = names
                    .map(str::trim_start)
                    .filter_map(|name| Some((name.to_owned(), named_lists.get(name)?)));
                lists.push(List {
                    root,
                    section: at,
                    named: found.collect(),
                    own: Networks::of(tree, at, &prefix).unwrap_or_default(),
                    prefix,
                });
            }
        }
    }
    lists
}

fn lines_of(rules: &[(IpNet, bool)], prefix: &str) -> String {
    let mut text = String::new();
    for (network, is_permit) in rules {
        let sense = if *is_permit { "permit" } else { "deny" };
        let _ = writeln!(text, "{prefix}{sense} = {network}");
    }
    text
}

/// Has each `acl` name the copies in the place of the originals. Additions are at the files' ends, so the lines of `trees` are where they were.
fn name_copies(files: &mut Files, trees: &[Tree; 2], copies: &BTreeMap<String, String>) {
    let mut edits = BTreeMap::new();
    for (file, lines) in trees.iter().flat_map(|tree| &tree.lines) {
        for line in lines.iter() {
            let Statement::Variable { name, value, .. } = &line.statement else {
                continue;
            };
            let option = name.to_ascii_lowercase();
            if ["acl", "contact_acl"].contains(&option.trim_start_matches("endpoint/")) {
                edits.insert((file, line.bytes.start, line.bytes.end), value);
            }
        }
    }
    // From the end, so that the earlier offsets hold.
    for ((file, start, end), old) in edits.into_iter().rev() {
        let renamed = old.split(',').map(str::trim_start).map(|name| {
            let prefix = if copies.contains_key(name) {
                COPY_PREFIX
            } else {
                ""
            };
            format!("{prefix}{name}")
        });
        let new = renamed.collect::<Vec<_>>().join(",");
        let text = files.get_mut(file).expect("the tree has read it");
        let line = raw_text::decode(&text[start..end]).to_string();
        if let Some((name, rest)) = line.split_once('=') {
            let line = format!("{name}={}", rest.replacen(&**old, &new, 1));
            text.splice(start..end, raw_text::encode(&line).iter().copied());
        }
    }
}

/// A warning for each different list that admits loopback and not everybody, if it applies to browsers.
fn for_loopback(lists: &[List], trees: &[Tree; 2]) -> Vec<String> {
    let mut seen = BTreeSet::new();
    let warning = |list: &List| {
        let (tree, option) = (&trees[list.root], format!("{}webrtc", ROOTS[list.root].1));
        let section = &tree.sections[list.section];
        let is_for_browsers = section.is_of_type("acl")
            || section.values(&option).last().is_some_and(parser::is_true);
        let is_closed = list
            .parts()
            .any(|it| !it.admits(Ipv4Addr::UNSPECIFIED.into()));
        let parts: Vec<_> = list.parts().cloned().collect();
        let (file, line) = &tree.headers[list.section];
        (is_for_browsers && is_closed && list.parts().all(|it| it.admits(LOOPBACK)) && seen.insert(parts)).then(|| format!(
            "{file}:{line}: [{}] permits 127.0.0.1, which admits no browser, since each is judged by its own address: permit the browsers' \
             networks, and then remove that rule or acknowledge this",
            raw_text::to_lossy(&section.name)
        ))
    };
    lists.iter().filter_map(warning).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::acl::Acl;

    const VIP: [u8; 4] = [192, 0, 2, 250];
    const PJSIP: &str = "[all]\ntype=acl\nacl=known ; of acl.conf\n[phone](!)\ntype=endpoint\nwebrtc=yes\ndeny=0.0.0.0/0\n\
        [100](phone)\npermit=192.0.2.0/25\n[100]\ntype=auth\n[101](phone)\npermit=127.0.0.0/8,192.0.2.7\n[102]\ntype=endpoint\n";
    const NAMED: &str =
        "[known]\ndeny=0.0.0.0/0.0.0.0\ndeny=::/0\npermit=192.0.2.0/255.255.255.192\n";

    fn built(browsers: Browsers) -> (Files, Vec<String>) {
        let mut files = Files::from([
            ("pjsip.conf".into(), PJSIP.into()),
            (NAMED_FILE.into(), NAMED.into()),
        ]);
        assert!(may_have_any(&files));
        let warnings = overlay(&mut files, &[VIP.into()].into(), browsers).unwrap();
        (files, warnings)
    }

    /// The sections with rules that admit this sender.
    fn admitting(files: &Files, root: &str, sender: IpAddr) -> String {
        let tree = Tree::load(files, root, OnUnresolved::Fail).unwrap();
        let all = tree
            .sections
            .iter()
            .enumerate()
            .filter(|(_, it)| !it.is_template);
        let admitting =
            all.filter(|(at, _)| Acl::of(&tree, *at, files).is_some_and(|it| it.admits(sender)));
        admitting
            .map(|(_, it)| &*it.name)
            .collect::<Vec<_>>()
            .join(" ")
    }

    #[test]
    fn a_browser_passes_the_rules_that_its_own_address_passes() {
        let (files, _) = built(Browsers::AsBefore);
        let stand_ins = StandIns::of(&Offered::of_built(&files).networks);
        for (browser, expected) in [
            ("192.0.2.7", "all 100 101"),
            ("192.0.2.8", "all 100"),
            ("192.0.2.99", "100"),
            ("198.51.100.1", ""),
            ("2001:db8::1", "100 101"),
        ] {
            let browser = browser.parse().unwrap();
            for sender in [browser, stand_ins.address_for(browser)] {
                assert_eq!(
                    admitting(&files, "pjsip.conf", sender),
                    expected,
                    "{browser} as {sender}"
                );
            }
        }
    }

    #[test]
    fn the_node_passes_all_rules_of_sip_and_no_named_acl_that_others_use() {
        let (files, _) = built(Browsers::Unjudged);
        assert_eq!(admitting(&files, "pjsip.conf", VIP.into()), "all 100 101");
        assert_eq!(admitting(&files, NAMED_FILE, VIP.into()), "pbxha-known");
        let senders = Offered::of_built(&files).senders;
        assert!(senders.admits([192, 0, 2, 8].into()) && !senders.admits([192, 0, 2, 99].into()));
    }

    #[test]
    fn a_rule_that_has_admitted_all_browsers_of_a_door_is_named() {
        assert_eq!(built(Browsers::AsBefore).1, [""; 0]);
        let [warning] = &built(Browsers::AtOwnDoor).1[..] else {
            panic!("one list permits loopback");
        };
        assert!(
            warning.starts_with("pjsip.conf:12: [101] permits 127.0.0.1"),
            "{warning}"
        );
    }
}
