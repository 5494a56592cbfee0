//! Counts the sounds that a node has of its own, so that nodes can be compared. No file names the prompts that `VoiceMail` or `Queue` play. Blocks.

use std::collections::{BTreeMap, BTreeSet};

use pbx_crds::copied_folders::{ALWAYS, SOUNDS};

use super::root::Root;

/// By folder, such as a language's, how many sounds are in it and below it. The formats of one sound count once.
pub type SoundCounts = BTreeMap<String, u32>;

/// These keep a report small, and a look short.
const MAX_FOLDERS: usize = 64;
const MAX_DEPTH: u32 = 3;
/// Programs fill them while calls run.
const CACHES: [&str; 3] = ["cache", "tmp", "tts"];

/// Leaves out the `replicated` folders, whose copies have a status of their own, except where packages have files.
pub fn count(data_dir: &str, replicated: &[String], root: &Root) -> SoundCounts {
    let languages = root.list(SOUNDS).unwrap_or_default().into_iter();
    let custom = languages.map(|it| format!("{SOUNDS}/{it}/custom"));
    let replicated = ALWAYS.map(String::from).into_iter().chain(custom).chain(
        replicated
            .iter()
            .filter(|it| !it.starts_with(pbx_support::packages::FOLDER))
            .cloned(),
    );
    let skipped: BTreeSet<_> = replicated.filter_map(|it| identity(&it, root)).collect();
    let sounds = format!("{data_dir}/sounds");
    if identity(&sounds, root).is_some_and(|it| skipped.contains(&it)) {
        return SoundCounts::new();
    }
    let mut names = root.list(&sounds).unwrap_or_default();
    names.retain(|it| !it.contains('.') && !CACHES.contains(&&**it));
    // The image has a link for each language that can be added.
    names.retain(|it| identity(&format!("{sounds}/{it}"), root).is_some());
    names.sort();
    let counts = names.into_iter().take(MAX_FOLDERS).map(|name| {
        let count = count_in(&format!("{sounds}/{name}"), MAX_DEPTH, &skipped, root);
        (name, count)
    });
    counts.filter(|(_, count)| *count > 0).collect()
}

/// Whether both lead to one folder.
pub(super) fn is_same(one: &str, other: &str, root: &Root) -> bool {
    identity(one, root).is_some_and(|it| Some(it) == identity(other, root))
}

/// Debian reaches the replicated folders through links.
fn identity(path: &str, root: &Root) -> Option<(u64, u64)> {
    root.stat(path).ok().map(|it| (it.st_dev, it.st_ino))
}

fn count_in(folder: &str, depth: u32, skipped: &BTreeSet<(u64, u64)>, root: &Root) -> u32 {
    if depth == 0 || identity(folder, root).is_none_or(|it| skipped.contains(&it)) {
        return 0;
    }
    let names = root.list(folder).unwrap_or_default();
    let (mut stems, mut below) = (BTreeSet::new(), 0);
    for name in &names {
        match name.rsplit_once('.') {
            Some((stem, ending)) if super::lacks::FORMATS.contains(&ending) => {
                stems.insert(stem);
            }
            Some(_) => {}
            None => below += count_in(&format!("{folder}/{name}"), depth - 1, skipped, root),
        }
    }
    below + u32::try_from(stems.len()).unwrap_or(u32::MAX)
}

/// The sentence for a node that has `own`, if the node `peer` has more in any folder. It has no figures, so that its acknowledgement lasts.
pub fn lack(own: &SoundCounts, peer: &str, of_peer: &SoundCounts) -> Option<String> {
    let fewer = of_peer
        .iter()
        .filter(|(folder, count)| own.get(*folder) < Some(count));
    let folders: Vec<_> = fewer
        .map(|(folder, _)| format!("sounds/{folder}"))
        .collect();
    (!folders.is_empty()).then(|| {
        format!(
            "it lacks sounds that {peer} has in {}, and voicemail or a menu may hang up for a missing prompt: install the same sounds on all nodes",
            folders.join(", ")
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_node_with_fewer_sounds_lacks_some() {
        let counts = |list: &[(&str, u32)]| {
            list.iter()
                .map(|(name, count)| ((*name).into(), *count))
                .collect()
        };
        let (full, bare) = (counts(&[("de", 500), ("en", 560)]), counts(&[("en", 3)]));
        let said = lack(&bare, "a", &full).unwrap();
        assert!(said.contains("a has in sounds/de, sounds/en,"), "{said}");
        assert_eq!(
            [lack(&full, "b", &bare), lack(&full, "b", &full)],
            [None, None]
        );
    }
}
