//! Moves what the sidecar adds to a section into the file that has this section. Pure.
//!
//! When Asterisk saves (`ast_config_text_file_save2` in main/config.c), it writes each variable into the file that it came from, and the section's
//! header only into the section's file. So a `[name](+)` in another file leaves its variables behind the wrong header, or behind none.

use std::collections::{BTreeMap, BTreeSet};

use crate::reading::parser;
use crate::reading::sources::Files;
use crate::reading::tree::{LineKind, OnUnresolved, Outline, Tree};

/// Asterisk reads the same sections afterwards.
pub(crate) fn move_additions(files: &mut Files) {
    let start = |text: &[u8]| memchr::memmem::find(text, parser::ADDITIONS.as_bytes());
    let roots = files
        .iter()
        .filter_map(|(name, text)| Some((name.clone(), start(text)?)));
    for (root, start) in roots.collect::<Vec<_>>() {
        let Ok(tree) = Tree::load(files, &root, OnUnresolved::Ignore) else {
            continue;
        };
        let mut changed = moved(files, &tree, &root, start);
        let mut exchange = |files: &mut Files| {
            for (name, text) in &mut changed {
                std::mem::swap(files.entry(name.clone()).or_default(), text);
            }
            !changed.is_empty()
        };
        if exchange(files)
            && !Outline::load(files, &root, OnUnresolved::Ignore)
                .is_ok_and(|it| it.sections == tree.sections)
        {
            exchange(files);
        }
    }
}

/// The files that change. The sidecar's lines in `root` begin at the byte `start`.
fn moved(files: &Files, tree: &Tree, root: &str, start: usize) -> Files {
    let bytes = |line: usize| tree.lines[root][line].bytes.clone();
    let (ours, users): (Vec<_>, Vec<_>) = tree
        .locations
        .iter()
        .partition(|it| &*it.file == root && bytes(it.line).start > start);
    // A section that the user has spread over files stays as it is, and so does one that would pass an addition on.
    let mut stays: BTreeSet<_> = tree
        .sections
        .iter()
        .flat_map(|it| it.bases.clone())
        .collect();
    let mut homes = BTreeMap::new();
    for location in users {
        if let (Some(section), LineKind::Header | LineKind::Variable) =
            (location.section, location.kind)
            && *homes.entry(section).or_insert(&*location.file) != &*location.file
        {
            stays.insert(section);
        }
    }
    let (mut additions, mut rest) = (BTreeMap::<&str, Vec<u8>>::new(), Vec::new());
    let (text, mut copied) = (&files[root], 0);
    for location in ours {
        let section = location.section.filter(|it| !stays.contains(it));
        if let Some(home) = section
            .and_then(|it| homes.get(&it))
            .filter(|it| **it != root)
        {
            let line = bytes(location.line);
            rest.extend(&text[copied..line.start]);
            copied = line.end;
            additions.entry(home).or_default().extend(&text[line]);
        }
    }
    let mut changed = Files::new();
    for (name, addition) in additions {
        let mut text = files[name].clone();
        let addition = pbx_syntax::raw_text::decode(&addition);
        parser::append(&mut text, &tree.lines[name], &addition);
        changed.insert(name.into(), text);
    }
    if !changed.is_empty() {
        changed.insert(root.into(), [&rest, &text[copied..]].concat());
    }
    changed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_addition_goes_to_its_section_unless_that_would_change_what_asterisk_reads() {
        let ours = "[udp](+)\nbind = 192.0.2.50\n";
        let own = "[desk](+)\nx = 1\n";
        let built = |users: &str, ours: &str| format!("{users}{}{ours}", parser::ADDITIONS);
        for (users, is_moved) in [
            ("", true),
            ("[udp](+)\nbind = 0.0.0.0\n", false),
            ("[tcp](udp)\n", false),
            // The section would get the addition twice.
            ("#include transports.conf\n", false),
        ] {
            let users = format!("#include transports.conf\n[desk]\n{users}");
            let transports = "[udp]\ntype = transport\n";
            let files = |pjsip: String, transports: String| {
                Files::from([
                    ("pjsip.conf".into(), pjsip.into()),
                    ("transports.conf".into(), transports.into()),
                ])
            };
            let before = files(built(&users, &format!("{ours}{own}")), transports.into());
            let mut after = before.clone();
            move_additions(&mut after);
            let moved = files(built(&users, own), built(transports, ours));
            assert_eq!(after, if is_moved { moved } else { before }, "{users}");
        }
    }
}
