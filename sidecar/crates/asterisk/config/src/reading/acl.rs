//! The `permit`, `deny` and `acl` of a section, read and applied as in Asterisk's main/acl.c and `main/named_acl.c`. Pure.
//!
//! It differs in one way: what cannot be read here shuts out every address. Asterisk skips some wrong lines, and has ACLs in databases.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use pbx_syntax::raw_text;
use serde::{Deserialize, Serialize};

use crate::overlays::overrides::AMI_USER;
use crate::reading::extconfig::RealtimeMappings;
use crate::reading::parser::Statement;
use crate::reading::sources::Files;
use crate::reading::tree::{LineKind, LineLocation, OnUnresolved, Tree, Unread};

/// The address from which the sidecar connects to Asterisk.
pub const LOOPBACK: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);
pub(crate) const NAMED_FILE: &str = "acl.conf";

/// One network of a `permit` or `deny`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Rule {
    address: IpAddr,
    /// Its bits need not be contiguous.
    mask: u128,
    is_permit: bool,
}

impl Rule {
    /// `[!]address[/length]` or `[!]address/mask`.
    fn parse(text: &str, is_permit: bool) -> Option<Self> {
        let network = text.strip_prefix('!');
        let is_permit = is_permit == network.is_none();
        let network = network.unwrap_or(text);
        let (address, mask) = network
            .split_once('/')
            .map_or((network, None), |(address, mask)| (address, Some(mask)));
        let address = parse_address(address)?;
        let width = if address.is_ipv4() { 32 } else { 128 };
        let mask = match mask {
            None => u128::MAX,
            Some(mask) if mask.contains(['.', ':']) => {
                bits(parse_address(mask).filter(|it| it.is_ipv4() == address.is_ipv4())?)
            }
            Some(length) => {
                let length = length.trim().parse().ok().filter(|it: &u32| *it <= width)?;
                u128::MAX.checked_shl(width - length).unwrap_or(0)
            }
        };
        Some(Self {
            address,
            mask,
            is_permit,
        })
    }

    /// `None` if the bits of its mask are not contiguous.
    fn network(self) -> Option<(IpNet, bool)> {
        let unused = if self.address.is_ipv4() { 96 } else { 0 };
        let mask = self.mask << unused;
        let length = u8::try_from(mask.leading_ones()).ok()?;
        let network = IpNet::new(self.address, length).ok()?.trunc();
        (mask.count_ones() == mask.leading_ones()).then_some((network, self.is_permit))
    }

    /// A rule of one family says nothing about the other.
    fn matches(self, client: IpAddr) -> bool {
        self.address.is_ipv4() == client.is_ipv4()
            && (bits(self.address) ^ bits(client)) & self.mask == 0
    }
}

/// A mapped address counts as IPv4.
fn parse_address(text: &str) -> Option<IpAddr> {
    let bare = text.strip_prefix('[').and_then(|it| it.strip_suffix(']'));
    let address: IpAddr = bare.unwrap_or(text).parse().ok()?;
    Some(address.to_canonical())
}

fn bits(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(address) => address.to_bits().into(),
        IpAddr::V6(address) => address.to_bits(),
    }
}

/// One list of networks, each with whether it is permitted. The last that has a client counts, and without one the client is admitted.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "Vec<String>", into = "Vec<String>")]
pub struct Networks(pub Vec<(IpNet, bool)>);

impl Networks {
    /// A section's own rules, by the options whose names begin with `prefix`; `None` if one cannot be read.
    pub(crate) fn of(tree: &Tree, section: usize, prefix: &str) -> Option<Self> {
        Self::of_rules(&rules_of(tree, section, prefix).ok()?)
    }

    fn of_rules(rules: &[Rule]) -> Option<Self> {
        let networks = rules.iter().map(|it| it.network());
        networks.collect::<Option<_>>().map(Self)
    }

    /// Each network of these lists once.
    pub(crate) fn all_of<'a>(lists: impl IntoIterator<Item = &'a Self>) -> Self {
        let all: BTreeSet<_> = lists.into_iter().flat_map(Self::iter).collect();
        Self(all.into_iter().map(|it| (it, true)).collect())
    }

    /// One list that admits whom all of these admit. A network sorts before those within it.
    pub(crate) fn passing_all(lists: &[Self]) -> Self {
        let passes = |network| (network, lists.iter().all(|it| it.admits_all_of(network)));
        Self(Self::all_of(lists).iter().map(passes).collect())
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = IpNet> {
        self.0.iter().map(|(network, _)| *network)
    }

    pub(crate) fn admits(&self, client: IpAddr) -> bool {
        self.admits_all_of(client.to_canonical().into())
    }

    /// The verdict on the clients of `network` that are in no smaller network of the rules.
    pub(crate) fn admits_all_of(&self, network: IpNet) -> bool {
        let last = self.0.iter().rfind(|(known, _)| known.contains(&network));
        last.is_none_or(|(_, is_permit)| *is_permit)
    }
}

/// With a leading `!` if denied.
impl From<Networks> for Vec<String> {
    fn from(networks: Networks) -> Self {
        let text = |(network, is_permit)| format!("{}{network}", if is_permit { "" } else { "!" });
        networks.0.into_iter().map(text).collect()
    }
}

impl From<Vec<String>> for Networks {
    fn from(texts: Vec<String>) -> Self {
        let networks = texts
            .iter()
            .filter_map(|it| Rule::parse(it, true)?.network());
        Self(networks.collect())
    }
}

/// The lists of acl.conf, each read once: thousands of endpoints may name one.
pub(crate) struct NamedLists<'a> {
    files: &'a Files,
    known: BTreeMap<String, Option<Networks>>,
}

impl<'a> NamedLists<'a> {
    pub(crate) fn new(files: &'a Files) -> Self {
        let known = BTreeMap::new();
        Self { files, known }
    }

    /// `None` if it cannot be read.
    pub(crate) fn get(&mut self, name: &str) -> Option<Networks> {
        let read = || Networks::of_rules(&named_rules(self.files, name, String::new).ok()?);
        self.known.entry(name.into()).or_insert_with(read).clone()
    }
}

/// The address rules of one section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Acl {
    /// The section's own rules, and those of each named ACL. A client has to pass every list, in which the last match counts. The error says
    /// which line cannot be read, and what to write.
    lists: Result<Vec<Vec<Rule>>, String>,
    /// `file:line` and the section's name, for messages.
    pub(crate) place: String,
}

impl Acl {
    /// `None` if the section has no rules.
    pub(crate) fn of(tree: &Tree, section: usize, files: &Files) -> Option<Self> {
        let known = &tree.sections[section];
        let mut lines = ["permit", "deny", "acl"].map(|name| known.values(name));
        lines.iter_mut().find_map(Iterator::next)?;
        let names = known.values("acl").flat_map(|list| {
            let names = list.split(',');
            names.map(move |name| (name.trim_start(), list))
        });
        let of_names = names.map(|(name, list)| {
            named_rules(files, name, || place_of(tree, section, Some(("acl", list))))
        });
        let name = raw_text::to_lossy(&known.name);
        Some(Self {
            lists: [rules_of(tree, section, "")]
                .into_iter()
                .chain(of_names)
                .collect(),
            place: format!("{}: [{name}]", place_of(tree, section, None)),
        })
    }

    pub(crate) fn admits(&self, client: IpAddr) -> bool {
        let client = client.to_canonical();
        let passes = |rules: &Vec<Rule>| {
            let last = rules.iter().rfind(|rule| rule.matches(client));
            last.is_none_or(|rule| rule.is_permit)
        };
        self.lists.as_ref().is_ok_and(|it| it.iter().all(passes))
    }

    /// The same as one list; `None` if a part cannot be read.
    pub(crate) fn as_one_list(&self) -> Option<Networks> {
        let lists = self.lists.as_ref().ok()?.iter();
        let lists: Option<Vec<_>> = lists.map(|it| Networks::of_rules(it)).collect();
        Some(Networks::passing_all(&lists?))
    }

    /// Why it cannot be read, if so.
    pub(crate) fn fault(&self) -> Option<&str> {
        self.lists.as_ref().err().map(String::as_str)
    }

    /// Whether it names no other machine that it admits, and has no place for the rest of IPv4 either.
    pub(crate) fn admits_only_loopback(&self) -> bool {
        let named = self.lists.iter().flatten().flatten().map(|it| it.address);
        let mut others = named
            .chain([Ipv4Addr::UNSPECIFIED.into(), Ipv4Addr::BROADCAST.into()])
            .filter(|it| !it.is_loopback());
        self.admits(LOOPBACK) && !others.any(|it| self.admits(it))
    }
}

fn rules_of(tree: &Tree, section: usize, prefix: &str) -> Result<Vec<Rule>, String> {
    let mut rules = Vec::new();
    for (name, list) in &tree.sections[section].variables {
        let is = |option: &str| {
            let parts = name.split_at_checked(prefix.len());
            parts.is_some_and(|it| {
                it.0.eq_ignore_ascii_case(prefix) && it.1.eq_ignore_ascii_case(option)
            })
        };
        let is_permit = is("permit");
        if !is_permit && !is("deny") {
            continue;
        }
        for text in list.split(',') {
            rules.push(Rule::parse(text, is_permit).ok_or_else(|| {
                format!(
                    "{}: {:?} is no network: write it as 192.0.2.0/24, and a list without spaces",
                    place_of(tree, section, Some((name, list))),
                    raw_text::to_lossy(text),
                )
            })?);
        }
    }
    Ok(rules)
}

/// Sections of one name are joined, and the name's case counts.
fn named_rules(files: &Files, name: &str, place: impl Fn() -> String) -> Result<Vec<Rule>, String> {
    let tree = load_whole(files, NAMED_FILE)?;
    let sections = tree.sections.iter().enumerate();
    let sections = sections.filter(|(_, it)| !it.is_template && it.name == name);
    let lists = sections.map(|(section, _)| rules_of(&tree, section, ""));
    let lists = lists.collect::<Result<Vec<_>, _>>()?;
    if lists.is_empty() {
        return Err(format!(
            "{}: {NAMED_FILE} has no [{}], and an ACL in a database cannot be read: write it into {NAMED_FILE}",
            place(),
            raw_text::to_lossy(name),
        ));
    }
    Ok(lists.concat())
}

/// A file with all that Asterisk reads as a part of it, or why some of that is out of the sidecar's reach.
pub(crate) fn load_whole(files: &Files, name: &str) -> Result<Tree, String> {
    let mappings = RealtimeMappings::read(files).map_err(|error| error.to_string())?;
    if let Some((_, driver)) = mappings.mapping_for(name) {
        return Err(format!(
            "extconfig.conf takes {name} from {driver}: keep it as a file"
        ));
    }
    let tree = Tree::load(files, name, OnUnresolved::Ignore).map_err(|error| error.to_string())?;
    // The sidecar's own user of ari.conf includes its secret, and the owner may have no section of that name.
    let is_own = |it: &Unread| {
        let section = it.section.map(|at| &*tree.sections[at].name);
        name == "ari.conf" && section == Some(AMI_USER)
    };
    match tree.unread.iter().find(|it| !is_own(it)) {
        None => Ok(tree),
        Some(it) => Err(format!(
            "{}:{}: only Asterisk can read what this line brings in: #include one of your own files instead",
            it.file,
            it.line + 1
        )),
    }
}

/// `file:line` of a variable, which a template may have, or else of the section's header.
fn place_of(tree: &Tree, section: usize, variable: Option<(&str, &str)>) -> String {
    let has_variable = |at: &&LineLocation| {
        let line = tree.lines.get(&*at.file).and_then(|it| it.get(at.line));
        matches!(
            (line.map(|it| &it.statement), variable),
            (Some(Statement::Variable { name, value, .. }), Some(wanted))
                if name.eq_ignore_ascii_case(wanted.0) && **value == *wanted.1
        )
    };
    let own = || {
        tree.locations
            .iter()
            .filter(|at| at.section == Some(section))
    };
    let found = own()
        .chain(&tree.locations)
        .find(has_variable)
        .or_else(|| own().find(|at| at.kind == LineKind::Header))
        .expect("a section has a header");
    format!("{}:{}", found.file, found.line + 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMED: &str = "[closed](!)\ndeny=0.0.0.0/0\n[office](closed)\npermit=10.0.0.0/8\n[lab]\ndeny=10.9.0.0/16\n\
        [office]\npermit=192.0.2.7\n[empty]\n[wrong]\n\npermit=pbx.example\n";

    fn acl_with(lines: &str, more: &[(&str, &str)]) -> Option<Acl> {
        let text = format!("[desk]\n{lines}\n");
        let files = [("ari.conf", &*text), ("acl.conf", NAMED)];
        let files = files.iter().chain(more);
        let files = files.map(|(name, text)| ((*name).to_owned(), text.as_bytes().to_vec()));
        let files = files.collect();
        let tree = Tree::load(&files, "ari.conf", OnUnresolved::Fail).unwrap();
        Acl::of(&tree, 0, &files)
    }

    fn acl(lines: &str) -> Acl {
        acl_with(lines, &[]).unwrap()
    }

    #[track_caller]
    fn check(lines: &str, admitted: &[&str], shut_out: &[&str]) {
        let acl = acl(lines);
        for (addresses, expected) in [(admitted, true), (shut_out, false)] {
            for address in addresses {
                let is_admitted = acl.admits(address.parse().unwrap());
                assert_eq!(is_admitted, expected, "{address} by {lines:?}");
            }
        }
    }

    #[test]
    fn the_last_match_counts_and_no_match_admits() {
        assert_eq!(acl_with("password=x", &[]), None);
        check("permit=10.0.0.1", &["10.0.0.1", "10.0.0.2"], &[]);
        check("permit=10.0.0.1\ndeny=0.0.0.0/0", &["::1"], &["10.0.0.1"]);
        check(
            "Deny=0.0.0.0/0.0.0.0\npermit=10.1.2.3/8,!10.9.0.0/255.255.0.0,192.0.2.1",
            &["10.200.0.1", "192.0.2.1", "::ffff:10.0.0.1"],
            &["10.9.3.3", "192.0.2.2", "::ffff:11.0.0.1", "127.0.0.1"],
        );
        check("deny=0.0.0.0/0,!10.0.0.1", &["10.0.0.1"], &["10.0.0.2"]);
        check("deny=10.0.0.1/255.0.0.255", &["10.5.5.2"], &["10.5.5.1"]);
    }

    #[test]
    fn each_family_has_its_own_rules() {
        check(
            "deny=::/0\npermit=[fd00::]/ffff:ffff::,!fd00::5",
            &["fd00:0:1::1", "10.0.0.1", "::ffff:10.0.0.1"],
            &["fd00:1::1", "fd00::5", "::1"],
        );
        check("deny=::ffff:10.0.0.0/8", &["11.0.0.1"], &["10.0.0.1"]);
    }

    #[test]
    fn a_client_has_to_pass_the_section_and_each_named_acl() {
        check(
            "acl=office, lab\nacl=empty\npermit=11.0.0.1\ndeny=10.0.0.5",
            &["10.0.0.1", "192.0.2.7"],
            &["11.0.0.1", "10.9.0.1", "10.0.0.5"],
        );
    }

    #[test]
    fn what_cannot_be_read_shuts_out_all_and_names_its_line() {
        let database = [("extconfig.conf", "[settings]\nacl.conf=odbc,x\n")];
        let outside = [("acl.conf", "[lab]\n#include /srv/lab.conf\n")];
        for (acl, start) in [
            (
                acl("permit=10.0.0.1, 10.0.0.2"),
                "ari.conf:2: \" 10.0.0.2\"",
            ),
            (acl("\npermit=10.0.0.0/33"), "ari.conf:3: "),
            (acl("permit=10.0.0.0/ffff::"), "ari.conf:2: "),
            (acl("permit=10.0.0.1:80"), "ari.conf:2: "),
            (acl("permit="), "ari.conf:2: "),
            (acl("acl=Office"), "ari.conf:2: acl.conf has no [Office]"),
            (acl("acl=closed"), "ari.conf:2: acl.conf has no [closed]"),
            (acl("acl=wrong"), "acl.conf:12: "),
            (acl_with("acl=lab", &database).unwrap(), "extconfig.conf "),
            (acl_with("acl=lab", &outside).unwrap(), "acl.conf:2: "),
        ] {
            assert!(acl.fault().unwrap().starts_with(start), "{acl:?}");
            assert!(!acl.admits(LOOPBACK) && !acl.admits([10, 0, 0, 1].into()));
        }
    }

    #[test]
    fn rules_for_loopback_alone_are_recognised() {
        for (lines, expected) in [
            ("deny=0.0.0.0/0\npermit=127.0.0.1", true),
            ("deny=0.0.0.0/0,::/0\npermit=127.0.0.0/8,::1", true),
            ("deny=0.0.0.0/0\npermit=127.0.0.1,10.0.0.0/24", false),
            ("permit=127.0.0.1", false),
            ("deny=0.0.0.0/0", false),
        ] {
            assert_eq!(acl(lines).admits_only_loopback(), expected, "{lines}");
        }
    }
}
