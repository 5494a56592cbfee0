//! Makes the files of a cluster from those of a single Asterisk, at each build of `asterisk.managedDir`. It leaves out Asterisk's samples, and replaces
//! the server's addresses by floating ones. For `pbxctl init` it also finds what the files need from outside their folder. Comments and line numbers
//! stay. Writes nothing.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use pbx_syntax::raw_text;

use crate::checks::closed_ports;
use crate::error::ConfigError;
use crate::managed::replacements::Replacements;
use crate::overlays::adoption;
use crate::overlays::chan_sip::{self, SIP};
use crate::overlays::media_address::opens_socket;
use crate::overlays::overrides::OWN_DIRECTORIES;
use crate::overlays::path_rewrite::{PATH_DELIMITERS, rewrite_paths};
use crate::reading::contacts::type_filter;
use crate::reading::listeners::ADDED_TRANSPORT;
use crate::reading::manager::Manager;
use crate::reading::offered::Offered;
use crate::reading::parser::{self, Statement};
use crate::reading::sources::{self, Files};
use crate::reading::transports::host_of;
use crate::reading::tree::{OnUnresolved, Section, Tree};
use crate::{
    NO_TRIAL_FILE, managed::earlier_content, managed::further_addresses, overlays::sample_filter,
    overlays::trunks, reading::manager,
};

pub(crate) const PJSIP: &str = "pjsip.conf";
pub(crate) const IAX: &str = "iax.conf";
const MODULES: &str = "modules.conf";
/// The options that open a socket.
const BIND_OPTIONS: [&str; 2] = ["bind", "bindaddr"];
/// The options that tell phones an address.
const ADVERTISED_OPTIONS: [&str; 5] = [
    "externaddr",
    "externip",
    "external_media_address",
    "external_signaling_address",
    "media_address",
];
/// Parts of the names of options whose value is a certificate or a key.
const KEY_OPTIONS: [&str; 5] = ["cert", "key", "ca_list_file", "ca_file", "cafile"];
/// The directories of asterisk.conf that hold the office's data.
const DATA_DIRECTORIES: [&str; 3] = ["astvarlibdir", "astdbdir", "astspooldir"];

/// The files of a cluster, and what their owner has to know.
#[derive(Debug, Default)]
pub struct Takeover {
    /// By their names.
    pub files: BTreeMap<String, Vec<u8>>,
    /// What was changed.
    pub changes: Vec<String>,
    /// What stands against a cluster, with the remedy.
    pub obstacles: Vec<String>,
    /// A message for each file that has the content of an earlier version.
    pub earlier_contents: Vec<String>,
    /// AMI's users and addresses.
    pub manager: Manager,
    /// The other listeners for other machines.
    pub offered: Offered,
    /// Keys, certificates and included files outside of the folder.
    pub needed_files: BTreeSet<PathBuf>,
    /// All other absolute paths in values, such as those of programs and sounds.
    pub named_paths: BTreeSet<PathBuf>,
}

/// Reads and checks `folder`.
pub fn take_over(folder: &Path, replacements: &Replacements) -> Result<Takeover, ConfigError> {
    let mut takeover = adapt(folder, replacements)?;
    takeover
        .changes
        .extend(adoption::adopt(&mut takeover.files));
    takeover.check_directories()?;
    takeover.manager = manager::manager_of(&takeover.files).unwrap_or_default();
    takeover.offered = Offered::of_owner(&takeover.files);
    takeover.find_paths();
    Ok(takeover)
}

/// Only the changes. A file that Asterisk cannot parse stays as it is: the build reports it.
pub fn adapt(folder: &Path, replacements: &Replacements) -> Result<Takeover, ConfigError> {
    let mut sources = sources::read(folder, &[])?;
    // Without files of the user's this only makes includes relative.
    rewrite_paths(&mut sources, folder);
    let mut earlier_contents = Vec::new();
    if folder.join(NO_TRIAL_FILE).exists() {
        earlier_contents = earlier_content::replace_invalid(&mut sources, folder);
    }
    let samples = sample_filter::remove(&mut sources);
    let mut takeover = Takeover {
        files: sources.files,
        earlier_contents,
        ..Takeover::default()
    };
    if !samples.is_empty() {
        takeover.changes.push(format!(
            "{}: Asterisk's samples are left out",
            samples.join(", ")
        ));
    }
    let before = [PJSIP, IAX].map(|root| load(&takeover.files, root).unwrap_or_default());
    for root in [PJSIP, "pjsip_wizard.conf", IAX, SIP] {
        takeover.replace_addresses(root, replacements);
    }
    if let Some(vip) = replacements.get(Ipv4Addr::UNSPECIFIED.into(), true) {
        takeover.bind_unbound(&host_text(vip));
    }
    further_addresses::listen(&mut takeover, &before, replacements);
    Ok(takeover)
}

pub(crate) fn load(files: &Files, root: &str) -> Result<Tree, ConfigError> {
    Tree::load(files, root, OnUnresolved::Ignore)
}

impl Takeover {
    /// Whether modules.conf keeps Asterisk from loading `module`, such as `res_hep.so`.
    pub fn excludes(&self, module: &str) -> bool {
        let tree = load(&self.files, MODULES).unwrap_or_default();
        let mut excluded = tree
            .section("modules")
            .into_iter()
            .flat_map(|it| it.values("noload"));
        excluded.any(|name| name.trim_end_matches(".so") == module.trim_end_matches(".so"))
    }

    /// The entries of `spec.doors` that open what the files offer to other machines, each with its YAML.
    pub fn doors(&self) -> Vec<(&'static str, String)> {
        let ami = manager::manager_of(&self.files).unwrap_or_default();
        let of_http = closed_ports::http_door(&Offered::of_owner(&self.files), &self.files);
        let doors = [("ami", closed_ports::ami_door(&ami)), ("webrtc", of_http)];
        let doors = doors.into_iter();
        doors
            .filter_map(|(name, door)| Some((name, door?)))
            .collect()
    }

    /// Whether sip.conf has peers or registrations, and modules.conf lets Asterisk load its module.
    pub fn uses_chan_sip(&self) -> bool {
        chan_sip::is_used(&self.files) && !self.excludes("chan_sip.so")
    }

    /// The folder of Asterisk's modules, if asterisk.conf names it, even in a template.
    pub fn module_folder(&self) -> Option<PathBuf> {
        let tree = load(&self.files, "asterisk.conf").ok()?;
        let named = tree
            .sections
            .iter()
            .find_map(|it| it.values("astmoddir").last());
        named.map(PathBuf::from)
    }

    fn replace_addresses(&mut self, root: &str, replacements: &Replacements) {
        let tree = load(&self.files, root).unwrap_or_default();
        let mut edits = BTreeMap::new();
        for location in &tree.locations {
            let line = &tree.lines[&*location.file][location.line];
            let (Statement::Variable { name, value, .. }, Some(section)) =
                (&line.statement, location.section)
            else {
                continue;
            };
            let (section, option) = (&tree.sections[section], name.to_ascii_lowercase());
            let is_bind = match root {
                SIP => chan_sip::BIND_OPTIONS.contains(&&*option),
                _ => {
                    BIND_OPTIONS.contains(&&*option)
                        && (root == IAX || section.is_template || opens_socket(section))
                }
            };
            let is_advertised =
                ADVERTISED_OPTIONS.contains(&option.trim_start_matches("endpoint/"));
            let old =
                host_of(value).filter(|old| is_bind || (is_advertised && !old.is_unspecified()));
            let place = format!("{}:{}", location.file, location.line + 1);
            let Some(old) = old else { continue };
            // `chan_sip` answers IPv4 at `::` too.
            let of_ipv4 = || {
                replacements
                    .get(Ipv4Addr::UNSPECIFIED.into(), true)
                    .filter(|_| root == SIP && old.is_unspecified())
            };
            match replacements.get(old, is_bind).or_else(of_ipv4) {
                None if !replacements.is_refused(old) => {}
                None => self.obstacles.push(format!(
                    "{place}: only this server has the address {value}: add a --vip in that network, or remove the line"
                )),
                Some(vip) => {
                    let new = with_host(value, vip);
                    let at = (location.file.clone(), line.bytes.start, line.bytes.end);
                    if edits.insert(at, (value, new.clone())).is_none() {
                        self.changes.push(format!("{place}: {name} = {new} (was {value})"));
                    }
                }
            }
        }
        // From the end, so that the earlier offsets hold.
        for ((file, start, end), (old, new)) in edits.into_iter().rev() {
            let text = self.files.get_mut(&*file).expect("the tree has read it");
            let line = raw_text::decode(&text[start..end]).replacen(&**old, &new, 1);
            text.splice(start..end, raw_text::encode(&line).iter().copied());
        }
    }

    /// Without an address Asterisk listens on all of them, and answers from the server's own.
    fn bind_unbound(&mut self, vip: &str) {
        let lacks = |section: &Section, option| section.values(option).next().is_none();
        let Ok(pjsip) = load(&self.files, PJSIP) else {
            return;
        };
        let mut addition = String::new();
        for (index, section) in pjsip.sections.iter().enumerate() {
            if opens_socket(section)
                && lacks(section, "bind")
                && let Some(header) =
                    pjsip.addition_header(index, &type_filter(section, "transport"))
            {
                let _ = writeln!(addition, "{header}bind = {vip}");
                let name = raw_text::to_lossy(&section.name);
                self.changes
                    .push(format!("{PJSIP}: bind = {vip} is added to {name}"));
            }
        }
        let may_have_transports = ["sorcery.conf", "extconfig.conf"].iter().any(|root| {
            let sections = &load(&self.files, root).unwrap_or_default().sections;
            let mut variables = sections.iter().flat_map(|section| &section.variables);
            variables.any(|(name, _)| ["transport", PJSIP].contains(&&**name))
        });
        let is_new = pjsip.sections.is_empty() && !self.files.contains_key(SIP);
        if is_new && !may_have_transports && self.files.contains_key(PJSIP) {
            addition = format!("{ADDED_TRANSPORT}bind = {vip}\n");
            self.changes.push(format!(
                "{PJSIP}: a transport for UDP at {vip} is added while the file is empty; write one of your own with your first phone"
            ));
        }
        trunks::append(&mut self.files, PJSIP, &pjsip, &addition);
        let iax = load(&self.files, IAX).unwrap_or_default();
        let general = iax.section("general");
        if general.is_some_and(|general| lacks(general, "bindaddr")) {
            let addition = format!("[general](+)\nbindaddr = {vip}\n");
            trunks::append(&mut self.files, IAX, &iax, &addition);
            self.changes
                .push(format!("{IAX}: bindaddr = {vip} is added"));
        }
        let sip = load(&self.files, SIP).unwrap_or_default();
        let general = sip.section("general");
        if !sip.sections.is_empty()
            && general.is_none_or(|it| lacks(it, "bindaddr") && lacks(it, "udpbindaddr"))
        {
            let header = if general.is_some() {
                "[general](+)"
            } else {
                "[general]"
            };
            trunks::append(
                &mut self.files,
                SIP,
                &sip,
                &format!("{header}\nudpbindaddr = {vip}\n"),
            );
            self.changes
                .push(format!("{SIP}: udpbindaddr = {vip} is added"));
        }
    }

    fn check_directories(&mut self) -> Result<(), ConfigError> {
        let tree = load(&self.files, "asterisk.conf")?;
        let Some(section) = tree.section("directories") else {
            return Ok(());
        };
        let ours = OWN_DIRECTORIES.iter();
        for (name, own) in ours.filter(|(name, _)| DATA_DIRECTORIES.contains(name)) {
            let resolved = |path: &str| Path::new(path).canonicalize().unwrap_or(path.into());
            let named = section.values(name).last();
            if let Some(path) = named.filter(|path| resolved(path) != resolved(own)) {
                self.obstacles.push(format!(
                    "asterisk.conf has {name} => {path}, but a cluster keeps that data in {own}: make {own} a link to it, or move the data and change the line"
                ));
            }
        }
        Ok(())
    }

    fn find_paths(&mut self) {
        let is_outside = |path: &&str| path.starts_with('/') && !path.starts_with("/etc/asterisk");
        let texts = self.files.iter();
        let texts = texts.filter(|(name, _)| Path::new(name).extension() == Some("conf".as_ref()));
        for line in texts.flat_map(|(_, text)| parser::parse(text)) {
            let (value, is_needed) = match &line.statement {
                Statement::Include { name, .. } => (&**name, true),
                Statement::Exec { command } => (&**command, false),
                Statement::Variable { name, value, .. } => {
                    let name = name.to_ascii_lowercase();
                    (&**value, KEY_OPTIONS.iter().any(|part| name.contains(part)))
                }
                _ => continue,
            };
            let is_delimiter = |letter: char| {
                u8::try_from(letter).is_ok_and(|byte| PATH_DELIMITERS.contains(&byte))
            };
            let paths = value
                .split(is_delimiter)
                .filter(is_outside)
                .map(PathBuf::from);
            if is_needed {
                self.needed_files.extend(paths);
            } else {
                self.named_paths.extend(paths);
            }
        }
    }
}

/// `address` with another host, and its port if it has one.
pub(crate) fn with_host(address: &str, host: IpAddr) -> String {
    let text = host_text(host);
    match (address.parse::<SocketAddr>(), host) {
        (Ok(old), IpAddr::V4(_)) => format!("{text}:{}", old.port()),
        (Ok(old), IpAddr::V6(_)) => format!("[{text}]:{}", old.port()),
        (Err(_), IpAddr::V6(_)) if address.starts_with('[') => format!("[{text}]"),
        (Err(_), _) => text,
    }
}

fn host_text(replacement: IpAddr) -> String {
    if replacement.is_unspecified() {
        "$(PBXHA_ADDRESS)".into()
    } else {
        replacement.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replacements(network: &str) -> Replacements {
        let file = format!(
            "{{cluster: a, nodes: [{{name: a, address: '192.0.2.11:1'}}], heartbeat: {{keyFile: k}}, asterisk: {{}}, network: {{{network}}}}}"
        );
        Replacements::of(&serde_yaml::from_str(&file).unwrap())
    }

    #[test]
    fn address_in_a_second_network_is_replaced_only_where_it_is_bound() {
        let pjsip =
            |bind| format!("[a]\ntype=transport\nbind={bind}\nexternal_media_address=10.1.0.1\n");
        let takeover = taken_over(&[(PJSIP, pjsip("10.1.2.3").as_bytes())]);
        assert_eq!(takeover.files[PJSIP], pjsip("10.1.0.50").as_bytes());
    }

    fn taken_over(files: &[(&str, &[u8])]) -> Takeover {
        let folder = tempfile::tempdir().unwrap();
        for (name, text) in files {
            std::fs::write(folder.path().join(name), text).unwrap();
        }
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let mut replacements =
            replacements("vip: [{address: 192.0.2.50/24}, {address: 10.1.0.50/16}]");
        assert!(!replacements.add_own(ip("198.51.100.11")));
        take_over(folder.path(), &replacements).unwrap()
    }

    #[test]
    fn addresses_are_replaced_in_includes_and_templates_and_nothing_else_changes() {
        let before = b"[base](!)\r\ntype=transport\r\nBind => 0.0.0.0:5070 ; B\xfcro, 0.0.0.0:5070\r\n[udp](base)\r\n\
            external_media_address=192.0.2.11\r\n;bind=0.0.0.0\r\n[ws]\r\ntype=transport\r\nprotocol=ws\r\nbind=0.0.0.0\r\n";
        let after = b"[base](!)\r\ntype=transport\r\nBind => 192.0.2.50:5070 ; B\xfcro, 0.0.0.0:5070\r\n[udp](base)\r\n\
            external_media_address=192.0.2.50\r\n;bind=0.0.0.0\r\n[ws]\r\ntype=transport\r\nprotocol=ws\r\nbind=0.0.0.0\r\n";
        let takeover = taken_over(&[
            (PJSIP, b"#include /etc/asterisk/transports.conf\n"),
            ("transports.conf", before),
        ]);
        assert_eq!(takeover.files["transports.conf"], after);
        assert_eq!(
            takeover.changes[0],
            "transports.conf:3: Bind = 192.0.2.50:5070 (was 0.0.0.0:5070)"
        );
    }

    #[test]
    fn without_a_floating_address_each_server_binds_its_own() {
        let folder = tempfile::tempdir().unwrap();
        let pjsip =
            "[udp]\ntype=transport\nbind=192.0.2.11:5070\n[tcp]\ntype=transport\nprotocol=tcp\n";
        std::fs::write(folder.path().join(PJSIP), pjsip).unwrap();
        let takeover = take_over(folder.path(), &replacements("")).unwrap();
        let tree = load(&takeover.files, PJSIP).unwrap();
        let binds = [0, 1].map(|at| tree.sections[at].values("bind").last().unwrap());
        assert_eq!(binds, ["$(PBXHA_ADDRESS):5070", "$(PBXHA_ADDRESS)"]);
    }

    #[test]
    fn listeners_without_an_address_get_the_floating_one() {
        let takeover = taken_over(&[
            (PJSIP, b"[tcp]\ntype=transport\nprotocol=tcp"),
            (IAX, b"[general]\n[branch]\nsecret=x\n"),
        ]);
        for (file, option) in [(PJSIP, "bind"), (IAX, "bindaddr")] {
            let tree = load(&takeover.files, file).unwrap();
            assert_eq!(tree.sections[0].values(option).next(), Some("192.0.2.50"));
        }
    }

    #[test]
    fn what_listened_at_all_addresses_listens_at_each_floating_one() {
        let pjsip = "[udp]\ntype=transport\nbind=0.0.0.0:5070\n[tcp]\ntype=transport\nprotocol=tcp\n\
                     [tls]\ntype=transport\nprotocol=tls\nbind=0.0.0.0\n[second]\ntype=transport\nprotocol=tls\nbind=10.1.0.50:5061\n\
                     [lan]\ntype=transport\nbind=192.0.2.11:5080\n[chosen]\ntype=transport\nbind=192.0.2.50:5090\n";
        let takeover = taken_over(&[(PJSIP, pjsip.as_bytes()), (IAX, b"[general]\n[a]\nx=y\n")]);
        let tree = load(&takeover.files, PJSIP).unwrap();
        let added = tree.sections[6..].iter().map(|it| {
            let option = |name| it.values(name).last().unwrap_or_default();
            format!("{} {} {}", it.name, option("protocol"), option("bind"))
        });
        let expected = [
            "pbxha-udp-10.1.0.50  10.1.0.50:5070",
            "pbxha-tcp-10.1.0.50 tcp 10.1.0.50",
        ];
        assert_eq!(added.collect::<Vec<_>>(), expected);
        let iax = load(&takeover.files, IAX).unwrap();
        let binds: Vec<_> = iax.sections[0].values("bindaddr").collect();
        assert_eq!(binds, ["192.0.2.50", "10.1.0.50"]);
    }

    #[test]
    fn chan_sip_listens_at_the_floating_address_however_it_was_bound() {
        for (general, wanted) in [
            ("", "udpbindaddr=192.0.2.50"),
            (
                "[general]\nbindport=5160\n",
                "bindport=5160 udpbindaddr=192.0.2.50",
            ),
            (
                "[general]\nbindaddr=0.0.0.0\ntlsbindaddr=[::]:5161\n",
                "bindaddr=192.0.2.50 tlsbindaddr=192.0.2.50:5161",
            ),
        ] {
            let takeover = taken_over(&[(SIP, format!("{general}[101]\nsecret=x\n").as_bytes())]);
            let tree = load(&takeover.files, SIP).unwrap();
            let options = tree.section("general").unwrap().variables.iter();
            let options: Vec<_> = options
                .map(|(name, value)| format!("{}={}", &**name, &**value))
                .collect();
            assert_eq!(options.join(" "), wanted);
        }
    }

    #[test]
    fn what_a_second_server_cannot_have_is_named() {
        let takeover = taken_over(&[
            (
                PJSIP,
                b"[tls]\ntype=transport\nbind=198.51.100.11\npriv_key_file=/etc/ssl/a.key\ncert_file=/etc/asterisk/a.crt\n",
            ),
            ("extensions.conf", b"[a]\nexten => 1,1,AGI(/opt/lookup,x/y)\n"),
            ("asterisk.conf", b"[directories]\nastspooldir => /data\n"),
            ("manager.conf", b"[general]\nenabled=yes\n[crm]\nsecret=x\n"),
        ]);
        assert!(takeover.obstacles[0].starts_with("pjsip.conf:3: only this server"));
        assert!(takeover.obstacles[1].contains("astspooldir => /data"));
        assert_eq!(takeover.manager.address, "[::]:5038".parse().ok());
        assert_eq!(takeover.needed_files, ["/etc/ssl/a.key".into()].into());
        let named = ["/data".into(), "/opt/lookup".into()];
        assert_eq!(takeover.named_paths, named.into());
    }
}
