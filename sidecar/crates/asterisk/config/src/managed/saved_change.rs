//! Carries a change that Asterisk has saved into a built file over to the user's own file. Pure.
//!
//! The built file has the sidecar's additions, and Asterisk writes it anew in its own layout. The user's may have been edited since. So the files are
//! compared by their statements: what the save has removed is removed, and what it has added is put behind the statement that it follows. All other
//! lines of the user's stay byte for byte. In the lines that come from the save, values get their placeholders back.

use std::collections::{HashMap, HashSet};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;
use std::time::{Duration, Instant};

use pbx_crds::node_values::{Values, substitute};
use pbx_syntax::raw_text;
use similar::{Algorithm, DiffOp, capture_diff_slices_deadline};

use crate::overlays::placeholders::is_assumed;
use crate::overlays::secret_values::is_value_file;
use crate::reading::parser::{self, Line, Statement};
use crate::reading::sources::Files;

/// After this a comparison takes the rest as replaced, which gives the same statements.
const COMPARISON_LIMIT: Duration = Duration::from_secs(2);
const OWN_SECTIONS: [&str; 2] = ["pbxha-", "pbx-ha-"];
const USERS_FOLDER: &str = "/etc/asterisk";

/// A statement, without its layout.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
struct Item {
    section: String,
    /// Empty for a header.
    name: String,
    value: String,
}

impl Item {
    fn is_header(&self) -> bool {
        self.name.is_empty()
    }

    fn statement(&self) -> (&str, &str) {
        (&self.name, &self.value)
    }
}

struct File {
    text: Vec<u8>,
    lines: Vec<Line>,
    items: Vec<Item>,
    /// The line of each item.
    places: Vec<usize>,
}

impl File {
    fn parse(text: Vec<u8>) -> Self {
        let (lines, mut items, mut places) = (parser::parse(&text), Vec::new(), Vec::new());
        let mut section = String::new();
        for (place, line) in lines.iter().enumerate() {
            let (name, value) = match &line.statement {
                Statement::Empty | Statement::Invalid(_) => continue,
                Statement::Header(header) => {
                    section.clone_from(&header.name);
                    (String::new(), format!("{header:?}"))
                }
                Statement::Variable {
                    name,
                    value,
                    is_appended,
                } => (
                    format!("{name}{}", if *is_appended { "+" } else { "=" }),
                    value.to_string(),
                ),
                Statement::Include { name, .. } => {
                    let relative = Path::new(name).strip_prefix(USERS_FOLDER);
                    (
                        "#include".into(),
                        relative.map_or(name.clone(), |it| it.display().to_string()),
                    )
                }
                Statement::Exec { command } => ("#exec".into(), command.clone()),
            };
            items.push(Item {
                section: section.clone(),
                name,
                value,
            });
            places.push(place);
        }
        Self {
            text,
            lines,
            items,
            places,
        }
    }

    /// The texts of each item that a save keeps as they are. Of a step of the dialplan those are the extension and the application.
    fn parts(&self) -> Vec<Vec<Part<'_>>> {
        let mut extension = "";
        let parts = self.items.iter().map(|item| {
            let mut fields = item.value.splitn(2, ',');
            let (kind, text) = match &*item.name {
                "" => return Vec::new(),
                "exten=" => {
                    extension = fields.next().unwrap_or_default().trim();
                    (
                        "step",
                        fields
                            .next()
                            .and_then(|it| it.split_once(','))
                            .map(|it| it.1),
                    )
                }
                "same=" => ("step", fields.nth(1)),
                name => (name, Some(&*item.value)),
            };
            let part = |kind, extension, text| Part {
                section: &item.section,
                extension,
                kind,
                text,
            };
            let of_step = if kind == "step" { extension } else { "" };
            let first = (item.name == "exten=").then(|| part("extension", "", extension));
            let last = text.map(|it| part(kind, of_step, it.trim()));
            first.into_iter().chain(last).collect()
        });
        parts.collect()
    }

    fn line_of(&self, item: usize) -> &[u8] {
        &self.text[self.lines[self.places[item]].bytes.clone()]
    }
}

struct Part<'a> {
    section: &'a str,
    extension: &'a str,
    kind: &'a str,
    text: &'a str,
}

/// For each of `old`, its place in `new`.
fn align<T: Eq + Ord + std::hash::Hash>(old: &[T], new: &[T]) -> Vec<Option<usize>> {
    let (mut places, deadline) = (vec![None; old.len()], Instant::now() + COMPARISON_LIMIT);
    for operation in capture_diff_slices_deadline(Algorithm::RawMyers, old, new, Some(deadline)) {
        if let DiffOp::Equal {
            old_index,
            new_index,
            len,
        } = operation
        {
            for offset in 0..len {
                places[old_index + offset] = Some(new_index + offset);
            }
        }
    }
    places
}

/// The same, where a statement may have another value in the built file, such as a floating address.
fn align_with_users(built: &[Item], users: &[Item]) -> Vec<Option<usize>> {
    let (mut places, mut next) = (align(built, users), 0);
    for at in 0..built.len() {
        if places[at].is_none() && !built[at].is_header() {
            let end = places[at..]
                .iter()
                .flatten()
                .next()
                .map_or(users.len(), |it| *it);
            places[at] = (next..end).find(|it| {
                (&users[*it].section, &users[*it].name) == (&built[at].section, &built[at].name)
            });
        }
        next = places[at].map_or(next, |it| it + 1);
    }
    places
}

fn with_users_paths(text: &[u8], config_dir: &Path) -> Vec<u8> {
    let built = config_dir.as_os_str().as_bytes();
    let (mut result, mut copied) = (Vec::new(), 0);
    for at in memchr::memmem::find_iter(text, built) {
        result.extend(&text[copied..at]);
        result.extend(USERS_FOLDER.as_bytes());
        copied = at + built.len();
    }
    result.extend(&text[copied..]);
    result
}

/// All other saves begin with the header of `gen_header` in main/config.c.
fn is_dialplan_save(saved: &[u8]) -> bool {
    saved.starts_with(b"[general]\nstatic=")
}

/// Whether `saved` is of `dialplan save`, and `built` has its statements.
pub(crate) fn is_same_dialplan(saved: &[u8], built: &[u8]) -> bool {
    let items = |text| File::parse(without_own_sections(text)).items;
    is_dialplan_save(saved) && items(saved) == items(built)
}

/// `dialplan save` also writes the contexts that the sidecar has added by AMI.
fn without_own_sections(text: &[u8]) -> Vec<u8> {
    let mut is_own = false;
    let mut lines = parser::parse(text);
    lines.retain(|line| {
        if let Statement::Header(header) = &line.statement {
            is_own = OWN_SECTIONS.iter().any(|it| header.name.starts_with(it));
        }
        !is_own
    });
    lines
        .into_iter()
        .flat_map(|it| &text[it.bytes])
        .copied()
        .collect()
}

/// `users` with the change from `before` to `saved`, which are a built file in `config_dir`.
pub(crate) fn carry_over(before: &[u8], saved: &[u8], users: &[u8], config_dir: &Path) -> Vec<u8> {
    let [before, saved] =
        [before, saved].map(|it| without_own_sections(&with_users_paths(it, config_dir)));
    // `dialplan save` numbers all priorities anew, so a `same => n` cannot be placed. It replaces the whole file, as with a plain Asterisk.
    if before == users || is_dialplan_save(&saved) {
        return saved;
    }
    let [before, saved, users] = [before, saved, users.to_vec()].map(File::parse);
    if users.items == saved.items {
        return users.text;
    }
    let (in_saved, in_users) = (
        align(&before.items, &saved.items),
        align_with_users(&before.items, &users.items),
    );
    let (mut is_removed, mut is_known) = (
        vec![false; users.items.len()],
        vec![false; users.items.len()],
    );
    // Asterisk moves the statements of `[name](+)` into that section, or behind any other if that one is in another file. Those that the user's
    // file lacks are the sidecar's.
    let (mut moved, mut origins) = (HashMap::<_, usize>::new(), vec![None; saved.items.len()]);
    for (at, item) in before.items.iter().enumerate() {
        match (in_saved[at], in_users[at]) {
            (Some(place), in_users) => origins[place] = Some(in_users),
            (None, Some(place)) => is_removed[place] = true,
            (None, None) => *moved.entry(item.statement()).or_default() += 1,
        }
        if let Some(place) = in_users[at] {
            is_known[place] = true;
        }
    }
    // By the number of the user's statements that they follow.
    let (mut added, mut after) = (vec![Vec::new(); users.items.len() + 1], 0);
    for (at, item) in saved.items.iter().enumerate() {
        match (origins[at], moved.get_mut(&item.statement())) {
            (Some(place), _) => after = place.map_or(after, |it| it + 1),
            (None, Some(count)) if *count > 0 => *count -= 1,
            (None, _) => added[after].push(at),
        }
    }
    let change = Change {
        is_removed,
        is_known,
        added,
    };
    change.apply(&saved, &users)
}

/// `text`, the result of [`carry_over`] for `users`, with a placeholder wherever one of the user's `files` has it for that text.
///
/// Fails with the number of a line that would still bring one of the `secrets` into the files, as when Asterisk has evaluated a global in a hint.
pub(crate) fn with_placeholders(
    text: Vec<u8>,
    users: &[u8],
    files: &Files,
    (values, secrets): (&Values, &[&str]),
) -> Result<Vec<u8>, usize> {
    let is_text = |(name, it): &(&String, &Vec<u8>)| !is_value_file(name, it) && !it.contains(&0);
    let files = files.iter().filter(is_text);
    let files: Vec<_> = files.map(|(_, it)| File::parse(it.clone())).collect();
    let built = |text: &str| substitute(text, values).unwrap_or_else(|_| text.into());
    let mut originals = HashMap::<_, Vec<_>>::new();
    for part in files.iter().flat_map(File::parts).flatten() {
        let same = originals.entry((part.kind, built(part.text))).or_default();
        same.push(part);
    }
    let own_lines: HashSet<_> = (parser::parse(users).into_iter())
        .map(|it| users[it.bytes].trim_ascii_end())
        .collect();
    let (file, mut result) = (File::parse(text), Vec::new());
    let mut items = file.places.iter().zip(file.parts()).peekable();
    for (place, line) in file.lines.iter().enumerate() {
        let mut rest = &file.text[line.bytes.clone()];
        let item = items.next_if(|(it, _)| **it == place);
        let Some((_, parts)) = item.filter(|_| !own_lines.contains(rest.trim_ascii_end())) else {
            result.extend(rest);
            continue;
        };
        let mut end = Vec::new();
        // From the end, since a short value may also be a part of the line's name or priority.
        for part in parts.iter().rev() {
            let same = originals.get(&(part.kind, part.text.to_owned()));
            // Where the place does not tell, a text that the files have in the clear is no secret.
            let original = same.into_iter().flatten().min_by_key(|it| {
                let is_here = it.section == part.section && built(it.extension) == part.extension;
                (!is_here, is_assumed(it.text))
            });
            let text = original.map_or(part.text, |it| it.text);
            let is_new = |secret: &str| !files.iter().any(|it| has_word(&it.text, secret));
            let encoded = raw_text::encode(text);
            if secrets
                .iter()
                .any(|it| has_word(&encoded, it) && is_new(it))
            {
                return Err(place + 1);
            }
            let [old, new] =
                [part.text, text].map(|it| raw_text::encode(&parser::escaped(it)).into_owned());
            let within = match part.kind {
                "extension" => rest.split(|it| *it == b',').next().unwrap_or(rest),
                _ => rest,
            };
            match memchr::memmem::rfind(within, &old) {
                Some(at) => {
                    end = [&new, &rest[at + old.len()..], &end].concat();
                    rest = &rest[..at];
                }
                None if old == new => {}
                None => return Err(place + 1),
            }
        }
        result.extend([rest, &end].concat());
    }
    Ok(result)
}

fn has_word(text: &[u8], word: &str) -> bool {
    let is_edge = |byte: Option<&u8>| !byte.is_some_and(u8::is_ascii_alphanumeric);
    let mut found = memchr::memmem::find_iter(text, word);
    found.any(|at| is_edge(text[..at].last()) && is_edge(text.get(at + word.len())))
}

/// A save, in terms of the user's statements.
struct Change {
    is_removed: Vec<bool>,
    /// False for those that the built file did not have.
    is_known: Vec<bool>,
    added: Vec<Vec<usize>>,
}

impl Change {
    fn apply(mut self, saved: &File, users: &File) -> Vec<u8> {
        self.give_way_to_edits(saved, users);
        let mut result = Vec::new();
        let add = |result: &mut Vec<u8>, items: &[usize], section: &str| {
            let mut section = section;
            for &at in items {
                let item = &saved.items[at];
                if result.last().is_some_and(|last| *last != b'\n') {
                    result.push(b'\n');
                }
                if item.is_header() {
                    result.push(b'\n');
                } else if section != item.section {
                    // Only the sidecar's additions had this section.
                    result.extend(format!("\n[{}]\n", item.section).as_bytes());
                }
                result.extend(saved.line_of(at));
                section = &item.section;
            }
        };
        add(&mut result, &self.added[0], "");
        let mut items = users.places.iter().enumerate().peekable();
        for (place, line) in users.lines.iter().enumerate() {
            let item = items.next_if(|(_, it)| **it == place).map(|(at, _)| at);
            match item {
                Some(at) if self.is_removed[at] && line.depth_before == line.depth_after => {}
                Some(at) if self.is_removed[at] => {
                    result.extend(parser::blanked(line, &users.text));
                }
                _ => result.extend(&users.text[line.bytes.clone()]),
            }
            if let Some(at) = item {
                add(&mut result, &self.added[at + 1], &users.items[at].section);
            }
        }
        result
    }

    /// Keeps the statements that only the user's file has in their sections, and adds nothing that it has already.
    fn give_way_to_edits(&mut self, saved: &File, users: &File) {
        let mut is_section_removed = false;
        for (at, item) in users.items.iter().enumerate() {
            if item.is_header() {
                let stays = |it: &Item| it.is_header() && it.section == item.section;
                is_section_removed = self.is_removed[at] && !saved.items.iter().any(stays);
            }
            self.is_removed[at] |= is_section_removed && !self.is_known[at];
        }
        for at in (0..self.added.len()).rev() {
            if self.added[at].is_empty() {
                continue;
            }
            let is_edit = |it: &usize| !self.is_known[*it] || self.is_removed[*it];
            let end = (at..users.items.len())
                .find(|it| !is_edit(it))
                .unwrap_or(users.items.len());
            let edits: Vec<_> = (at..end)
                .filter(|it| !self.is_removed[*it])
                .map(|it| &users.items[it])
                .collect();
            let added: Vec<_> = self.added[at].iter().map(|it| &saved.items[*it]).collect();
            if edits.windows(added.len()).any(|it| it == added) {
                self.added[at].clear();
            } else if let Some(header) = added.iter().position(|it| it.is_header()) {
                let sections = self.added[at].split_off(header);
                self.added[end].extend(sections);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OURS: &str = "[general](+)\nport = 15038\n[pbx-ha]\nread = all\n";

    fn carried(before: &str, saved: &str, users: &str) -> String {
        let config_dir = Path::new("/run/pbx-ha/config/current");
        String::from_utf8(carry_over(
            before.as_bytes(),
            saved.as_bytes(),
            users.as_bytes(),
            config_dir,
        ))
        .unwrap()
    }

    #[test]
    fn the_users_layout_stays_and_the_sidecars_additions_stay_out() {
        let users = "; mine\n[general]\nenabled=yes ; on\n\n[desk]\nsecret=old\nread=all";
        let before = format!("{users}\n{OURS}");
        let saved = ";!\n[general]\nenabled = yes\nport = 15038\n[desk]\nsecret = new\nread = all\n[pbx-ha]\nread = all\n[wall]\nread = all\n";
        let expected = "; mine\n[general]\nenabled=yes ; on\n\n[desk]\nsecret = new\nread=all\n\n[wall]\nread = all\n";
        assert_eq!(carried(&before, saved, users), expected);
        let again = carried(&before, saved, expected);
        assert_eq!(
            File::parse(again.into()).items,
            File::parse(expected.into()).items
        );
    }

    #[test]
    fn an_edit_in_the_meantime_is_kept() {
        let (before, saved) = ("[a]\nx=1\n[b]\nx=2\n", "[b]\nx = 2\n[d]\nx = 4\n");
        let users = "[a]\nx=1\ngoes=too\n[b]\nx=2\ny=2\n[c]\nx=3\n";
        assert_eq!(
            carried(before, saved, users),
            "[b]\nx=2\ny=2\n[c]\nx=3\n\n[d]\nx = 4\n"
        );
    }

    #[test]
    fn what_the_build_has_replaced_stays_the_users() {
        let users = "[udp]\nbind=192.0.2.11\ncert_file=/etc/asterisk/a.crt\n#include \"/etc/asterisk/more.conf\"\n";
        let before = "[udp]\nbind=192.0.2.50\ncert_file=/run/pbx-ha/config/current/a.crt\n#include \"more.conf\"\n";
        let saved = before.replace(
            "#inc",
            "ca_list_file = /run/pbx-ha/config/current/ca.crt\n#inc",
        );
        assert_eq!(
            carried(before, &saved, users),
            users.replace("#inc", "ca_list_file = /etc/asterisk/ca.crt\n#inc")
        );
    }

    #[test]
    fn a_statement_for_a_section_of_the_sidecars_gets_its_header() {
        let (before, saved) = (
            "[desk]\nx=1\n[general]\nport=1\n",
            "[desk]\nx = 1\n[general]\nport = 1\ny = 2\n",
        );
        assert_eq!(
            carried(before, saved, "[desk]\nx=1\n"),
            "[desk]\nx=1\n\n[general]\ny = 2\n"
        );
    }

    #[test]
    fn an_addition_to_a_section_of_another_file_stays_out() {
        let users = "#include transports.conf\n[desk]\nx=1\n";
        let before = format!("{users}[udp](+)\nbind = 192.0.2.50\n");
        let saved = "#include \"transports.conf\"\nbind = 192.0.2.50\n[desk]\nx = 1\ny = 2\n";
        assert_eq!(carried(&before, saved, users), format!("{users}y = 2\n"));
    }

    #[test]
    fn the_contexts_of_the_recovery_stay_out() {
        let users = "[default]\nexten => 100,1,Echo()\n";
        let saved = format!("[pbxha-calls]\nexten => s,1,Wait(1)\n{users}");
        assert_eq!(carried(users, &saved, users), users);
    }

    #[test]
    fn a_saved_dialplan_takes_no_step_of_an_edit_to_another_extension() {
        let before =
            "[office]\nexten => 100,1,Answer()\n same => n,Echo()\nexten => 45,1,Wait(1)\n";
        let edited = before.replace("Echo()\n", "Echo()\n same => n,Playback(closed)\n");
        let saved = "[general]\nstatic=yes\n[office]\nexten => 45,1,Wait(1)\nexten => 100,1,Answer()\nexten => 100,2,Echo()\n";
        assert_eq!(carried(before, saved, &edited), saved);
    }

    fn restored(saved: &str, users: &str, included: &str) -> Result<String, usize> {
        let values = [
            ("KEY", "s3;cret"),
            ("PIN", "1"),
            ("DOOR", "4711"),
            ("ADDRESS", "192.0.2.11"),
        ];
        let values = values
            .map(|(name, it)| (name.to_owned(), it.to_owned()))
            .into();
        let files = [("a.conf", users), ("b.conf", included), ("DOOR", "4711\n")];
        let files = files.map(|(name, it)| (name.to_owned(), it.into())).into();
        let secrets = ["s3;cret", "1", "4711"];
        let text = with_placeholders(saved.into(), users.as_bytes(), &files, (&values, &secrets))?;
        Ok(String::from_utf8(text).unwrap())
    }

    #[test]
    fn a_saved_dialplan_has_the_placeholders_of_all_its_files() {
        let users = "[globals]\nKEY=$(PBXHA_KEY)\n[a]\nexten => 1,1,Authenticate(1)\nexten => $(PBXHA_PIN)0,1,Answer()\n same => n,Authenticate($(PBXHA_PIN))\n";
        let included = "[b]\nexten => $(PBXHA_DOOR),hint,$(PBXHA_PIN)\nexten => 2,1(x),Dial(PJSIP/a/sip:$(PBXHA_ADDRESS))\n";
        let saved = "[globals]\nKEY => s3\\;cret\n[a]\nexten => 1,2,Authenticate(1)\nexten => 10,2,Authenticate(1)\nexten => 47110,1,Echo()\n\
                     [b]\nexten => 4711,hint,1\nexten => 2,1(x),Dial(PJSIP/a/sip:192.0.2.11)\n";
        let expected = "[globals]\nKEY => $(PBXHA_KEY)\n[a]\nexten => 1,2,Authenticate(1)\nexten => $(PBXHA_PIN)0,2,Authenticate($(PBXHA_PIN))\nexten => 47110,1,Echo()\n";
        assert_eq!(
            restored(saved, users, included),
            Ok(expected.to_owned() + included)
        );
    }

    #[test]
    fn a_renamed_section_keeps_its_placeholder_and_an_evaluated_secret_refuses_the_save() {
        let users = "[old]\npassword=$(PBXHA_DOOR)\n";
        let renamed = restored("[new]\npassword = 4711\n", users, "");
        assert_eq!(renamed.unwrap(), "[new]\npassword = $(PBXHA_DOOR)\n");
        let users = "[globals]\nCODE=$(PBXHA_DOOR)\n[a]\nexten => ${CODE},1,Echo()\n";
        assert_eq!(restored("[a]\nexten => 4711,1,Echo()\n", users, ""), Err(2));
    }

    #[test]
    fn any_save_gives_the_saved_statements() {
        let mut random = fastrand::Rng::with_seed(97);
        let mut file = || {
            let line = |_| match random.u8(..9) {
                kind @ 0..3 => format!("[s{kind}]\n"),
                kind => format!("k{} = {kind}\n", kind % 2),
            };
            "[first]\n".to_owned() + &(0..12).map(line).collect::<String>()
        };
        for _ in 0..500 {
            let (before, saved) = (file(), file());
            let result = carried(&before, &saved, &format!("; mine\n{before}"));
            assert_eq!(
                File::parse(result.into()).items,
                File::parse(saved.clone().into()).items,
                "{before}\n{saved}"
            );
        }
    }
}
