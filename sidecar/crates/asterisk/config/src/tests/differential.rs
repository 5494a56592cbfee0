//! Random files, read here and by a real Asterisk: both must have the same sections.

use pbx_testkit::config_reader::{ConfigReader, Section};

use crate::error::ConfigError;
use crate::reading::parser;
use crate::reading::sources;
use crate::reading::tree::{OnUnresolved, Outline};

/// Number of cases; each is a file and a fragment that it may include.
const FILES: u64 = 400;
const LINES: usize = 14;
/// Initial sections, so that most generated headers have a section to inherit from or add to.
const FIRST: &str = "[a]|type=aor|[phone](!)|type=endpoint|[two words]|[ a](!)|";
const NAMES: [&str; 6] = ["a", "b", "A", "phone", "two words", " a"];
/// Options after a section's name; repeated entries are picked more often.
const OPTIONS: [&str; 19] = [
    "",
    "",
    "",
    "",
    "",
    "(!)",
    "(!)",
    "(a)",
    "(a)",
    "(A,phone)",
    "(!,a)",
    "(+)",
    "(+)",
    "(a,+)",
    "(+type=aor)",
    "(+^type$=^endpoint$)",
    "(+TEMPLATES=restrict)",
    " (!)",
    "(!) ; why",
];
const STATEMENTS: [&str; 41] = [
    "type = endpoint",
    "type=aor",
    "Type=Endpoint",
    "allow => ulaw",
    "allow = alaw",
    "allow += ,g722",
    "allow+=opus ; more",
    "ALLOW += gsm",
    "new += 1",
    "x = 1 ; why",
    "x = a\\;b ; why",
    "x =",
    "= nameless",
    "no sign",
    "\tindented\t=\t1\t",
    "quoted = \"a b\"",
    "\\#hash = 1",
    "\\[bracket = 1",
    "sign == 1",
    "arrow =>",
    "arrow => > 1",
    "backslash = 1 \\",
    "",
    "; a comment",
    ";; another",
    ";--- a ruler",
    ";-- opened",
    "--;",
    "--; closed = 1",
    ";-- one line --; closed = 2",
    "before = 1 ;-- within --; after",
    ";-- two ;-- levels --; --; closed = 3",
    "#include PART",
    "#include \"PART\"",
    "#include <PART> ; why",
    "#INCLUDE ./PART",
    "#tryinclude none.conf",
    "#tryinclude PART",
    "#include PAR?",
    "#include",
    "#unknown PART",
];
/// For these Asterisk refuses the whole file.
const FAULTS: [&str; 5] = [
    "[a](none)",
    "[none](+)",
    "[open",
    "#include none.conf",
    "\\ = 1",
];

/// A generator whose numbers are the same everywhere.
struct Rng(u64);

impl Rng {
    fn below(&mut self, limit: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((mixed ^ (mixed >> 31)) % limit as u64) as usize
    }

    fn pick<'a>(&mut self, list: &[&'a str]) -> &'a str {
        list[self.below(list.len())]
    }

    fn text(&mut self, part: &str) -> Vec<u8> {
        let end = self.pick(&["\n", "\n", "\r\n"]);
        let mut text = self.pick(&["", "", "", "\u{feff}"]).to_owned();
        if self.below(10) > 0 {
            text += &FIRST.replace('|', end);
        }
        for _ in 0..=self.below(LINES) {
            match self.below(50) {
                0 => text += self.pick(&FAULTS),
                1..12 => text.extend(["[", self.pick(&NAMES), "]", self.pick(&OPTIONS)]),
                _ => text += &self.pick(&STATEMENTS).replace("PAR", part),
            }
            text += end;
        }
        text.into_bytes()
    }
}

fn name_of(seed: u64) -> String {
    format!("seed-{seed}.conf")
}

/// A fragment includes only missing files: a cycle would make Asterisk recurse up to its limit.
fn files_of(seed: u64) -> [(String, Vec<u8>); 2] {
    let mut rng = Rng(seed);
    let part = format!("part-{seed}-");
    [
        (name_of(seed), rng.text(&part)),
        (format!("{part}T"), rng.text("none-")),
    ]
}

/// None where the whole file is refused.
fn read_here(files: &sources::Files, name: &str) -> Result<Option<Vec<Section>>, ConfigError> {
    let tree = match Outline::load(files, name, OnUnresolved::Ignore) {
        Ok(tree) => tree,
        Err(error) if error.to_string().starts_with(name) => return Ok(None),
        Err(error) => return Err(error),
    };
    let sections = tree.sections.into_iter().map(|section| Section {
        name: section.name,
        is_template: section.is_template,
        variables: section
            .variables
            .iter()
            .map(|(name, value)| (name.to_string(), value.to_string()))
            .collect(),
    });
    Ok(Some(sections.collect()))
}

/// After an unmatched comment end, the next comment start makes Asterisk write before its array of open comments, so the result is undefined.
fn closes_too_much(text: &[u8]) -> bool {
    let mut lines = parser::parse(text).into_iter();
    lines.any(|line| line.depth_after < 0)
}

mod with_asterisk {
    use super::*;

    #[test]
    #[ignore = "needs root and a real Asterisk: cargo xtask test runs it"]
    fn random_files_have_the_same_sections_here_and_in_asterisk() {
        let files: Vec<_> = (0..FILES).flat_map(files_of).collect();
        let reader = ConfigReader::start("dialect", &files).unwrap();
        let names: Vec<String> = (0..FILES).map(name_of).collect();
        let theirs = reader.read(&names).unwrap();
        let here = sources::read_dir(reader.folder()).unwrap();
        let accepted = theirs.iter().flatten().count();
        assert!(
            accepted > names.len() / 3,
            "only {accepted} files are valid"
        );
        let mut compared = 0;
        for (name, theirs) in names.iter().zip(&theirs) {
            // Asterisk silently reads a faulty included file up to the fault; the sidecar refuses it.
            let Ok(ours) = read_here(&here, name) else {
                continue;
            };
            let part = name.replace("seed", "part").replace(".conf", "-T");
            if closes_too_much(&here[name]) || closes_too_much(&here[&part]) {
                continue;
            }
            compared += 1;
            let [text, part] = [name, &part].map(|name| String::from_utf8_lossy(&here[name]));
            assert_eq!(
                ours, *theirs,
                "{name}, ours first:\n{text}\nIts part:\n{part}"
            );
        }
        assert!(compared > names.len() / 3, "only {compared} were compared");
    }
}
