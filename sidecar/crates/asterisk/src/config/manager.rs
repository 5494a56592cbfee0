//! The AMI users of manager.conf and their addresses, which the hub serves in Asterisk's place. The reference is `__init_manager` in main/manager.c.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;

use pbx_crds::node_values::Values;

use super::error::ConfigError;
use super::overrides::{self, AMI_PORT};
use super::sources::{self, Files, Sources};
use super::tree::{OnUnresolved, Section, Tree};
use super::{login_logs, parser, placeholders};
use crate::raw_text::to_lossy;

const MANAGER: &str = "manager.conf";
const USUAL_PORT: u16 = 5038;
const USUAL_TLS_PORT: u16 = 5039;
const TLS_ADDRESS: [&str; 2] = ["tlsbindaddr", "sslbindaddr"];

/// What the user's files say of AMI.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manager {
    /// Without those that `warnings` names.
    pub users: Vec<ManagerUser>,
    /// Where Asterisk would listen.
    pub addresses: ManagerAddresses,
    /// An included file cannot be read. It may have had `bindaddr`, so `addresses` are on loopback.
    pub is_incomplete: bool,
    /// The files below [`LOG_FOLDER`](super::LOG_FOLDER) in which Asterisk would note a failed login.
    pub login_logs: Vec<PathBuf>,
}

/// Where Asterisk would listen. Both are `None` if AMI is not enabled.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ManagerAddresses {
    /// For plain AMI.
    pub plain: Option<SocketAddr>,
    /// For AMI over TLS.
    pub tls: Option<ManagerTls>,
}

/// AMI over TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagerTls {
    /// `tlsbindaddr`.
    pub address: SocketAddr,
    /// `tlscertfile`.
    pub certificate: PathBuf,
    /// `tlsprivatekey`, or else the certificate's file.
    pub key: PathBuf,
}

/// A section of manager.conf.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ManagerUser {
    /// The section's name.
    pub name: String,
    /// Its `secret`.
    pub secret: String,
    /// Classes of events.
    pub read: String,
    /// Classes of actions.
    pub write: String,
    /// Networks, with a leading `!` if denied. The last that matches counts.
    pub acl: Vec<String>,
    /// Each as `eventfilter(criteria) = text`, or as a regular expression.
    pub event_filters: Vec<String>,
}

/// Reads the files of these folders.
pub fn read_manager(user_dirs: &[PathBuf], values: &Values) -> Result<Manager, ConfigError> {
    let mut sources = Sources::default();
    sources::add_user_dirs(&mut sources, user_dirs)?;
    placeholders::replace(&mut sources, values);
    super::path_rewrite::rewrite_paths(&mut sources, "/etc/asterisk".as_ref());
    manager_of(&sources.files)
}

pub(super) fn manager_of(files: &Files) -> Result<Manager, ConfigError> {
    let tree = Tree::load(files, MANAGER, OnUnresolved::Ignore)?;
    let is_incomplete = Tree::load(files, MANAGER, OnUnresolved::Fail).is_err();
    let mut addresses = enabled_general(&tree).map_or_else(Default::default, addresses_of);
    let of_tls = addresses.tls.as_mut().map(|it| &mut it.address);
    for address in addresses.plain.iter_mut().chain(of_tls) {
        if is_incomplete {
            address.set_ip(Ipv4Addr::LOCALHOST.into());
        }
    }
    let served = user_sections(&tree).filter(|user| !has_named_acl(user));
    Ok(Manager {
        users: served.filter_map(user).collect(),
        addresses,
        is_incomplete,
        login_logs: login_logs::names(files, &rustix::system::uname().nodename().to_string_lossy()),
    })
}

fn addresses_of(general: &Section) -> ManagerAddresses {
    // Asterisk takes all addresses for one that it cannot read. But whoever wrote it wanted fewer.
    let read = |text| parse_address(text).unwrap_or((Ipv4Addr::LOCALHOST.into(), None));
    let ip = last_of(general, &["bindaddr"]).map_or(Ipv6Addr::UNSPECIFIED.into(), |it| read(it).0);
    let port = last_of(general, &["port"]).and_then(|it| it.parse().ok());
    let port = port.filter(|it| *it >= 1024).unwrap_or(USUAL_PORT);
    let tls = has_tls(general).then(|| {
        let (ip, own) = last_of(general, &TLS_ADDRESS).map_or((ip, None), read);
        let own = own.filter(|it| ![0, port].contains(it));
        let certificate = last_of(general, &["tlscertfile", "sslcert", "tlscert"]);
        let certificate = certificate.unwrap_or("asterisk.pem");
        let key = last_of(general, &["tlsprivatekey", "sslprivatekey"]);
        ManagerTls {
            address: SocketAddr::new(ip, own.unwrap_or(USUAL_TLS_PORT)),
            certificate: certificate.into(),
            key: key
                .filter(|it| !it.is_empty())
                .unwrap_or(certificate)
                .into(),
        }
    });
    // The hub must never take the port of Asterisk's own manager.
    ManagerAddresses {
        plain: (port != AMI_PORT).then_some(SocketAddr::new(ip, port)),
        tls: tls.filter(|it| it.address.port() != AMI_PORT),
    }
}

/// An address with or without a port, one of IPv6 also in brackets.
fn parse_address(text: &str) -> Option<(IpAddr, Option<u16>)> {
    let with_port = text.parse::<SocketAddr>().ok();
    let bare = || Some((text.trim_matches(['[', ']']).parse::<IpAddr>().ok()?, None));
    let (ip, port) = with_port
        .map(|it| (it.ip(), Some(it.port())))
        .or_else(bare)?;
    Some((ip.to_canonical(), port))
}

/// The last value of an option that has these names.
fn last_of<'a>(section: &'a Section, names: &[&str]) -> Option<&'a str> {
    let is_named = |found: &str| names.iter().any(|name| found.eq_ignore_ascii_case(name));
    let found = section.variables.iter().rfind(|(name, _)| is_named(name));
    found.map(|(_, value)| &**value)
}

fn has_tls(general: &Section) -> bool {
    last_of(general, &["tlsenable", "sslenable"]).is_some_and(parser::is_true)
}

/// Leaves the port of TLS to the hub. Returns a warning for each user or address that the hub cannot serve.
pub(super) fn overlay(files: &mut Files) -> Vec<String> {
    let tree = Tree::load(files, MANAGER, OnUnresolved::Ignore).unwrap_or_default();
    let Some(general) = enabled_general(&tree) else {
        return Vec::new();
    };
    if has_tls(general) {
        overrides::append(files, MANAGER, &tree, "[general](+)\ntlsenable = no\n");
    }
    let warning = |user: &Section| {
        format!(
            "manager.conf: {} cannot log in to the AMI hub, which does not read acl.conf: write deny and permit in place of acl",
            to_lossy(&user.name)
        )
    };
    let unserved = user_sections(&tree).filter(|user| has_named_acl(user));
    let mut warnings: Vec<_> = unserved.map(warning).collect();
    let of_tls = last_of(general, &TLS_ADDRESS).filter(|_| has_tls(general));
    for text in last_of(general, &["bindaddr"]).into_iter().chain(of_tls) {
        if parse_address(text).is_none() && !placeholders::is_assumed(text) {
            warnings.push(format!(
                "manager.conf: {} is no IP address, so the AMI hub listens on loopback: write one such as 127.0.0.1",
                to_lossy(text)
            ));
        }
    }
    let found = addresses_of(general);
    if found.plain.is_none() || has_tls(general) && found.tls.is_none() {
        warnings.push(format!(
            "manager.conf: the AMI hub does not listen on port {AMI_PORT}, which Asterisk has for the sidecar: choose another"
        ));
    }
    warnings
}

fn enabled_general(tree: &Tree) -> Option<&Section> {
    let is_enabled = |it: &&Section| it.values("enabled").last().is_some_and(parser::is_true);
    tree.section("general").filter(is_enabled)
}

fn user_sections(tree: &Tree) -> impl Iterator<Item = &Section> {
    let is_enabled = enabled_general(tree).is_some();
    let sections = tree.sections.iter();
    sections
        .filter(move |it| is_enabled && !it.is_template && !it.name.eq_ignore_ascii_case("general"))
}

fn has_named_acl(user: &Section) -> bool {
    user.values("acl").any(|names| !names.is_empty())
}

fn user(section: &Section) -> Option<ManagerUser> {
    let option = |name| section.values(name).last().map(to_lossy);
    // Asterisk admits what no rule matches.
    let mut acl = vec!["0.0.0.0/0".to_owned(), "::/0".to_owned()];
    let mut event_filters = Vec::new();
    for (name, value) in &section.variables {
        let (name, value) = (to_lossy(name), to_lossy(value));
        match &*name.to_ascii_lowercase() {
            sense @ ("permit" | "deny") => {
                for network in value.split(',').map(str::trim).filter(|it| !it.is_empty()) {
                    let is_denied = (sense == "deny") != network.starts_with('!');
                    let sign = if is_denied { "!" } else { "" };
                    acl.push(format!("{sign}{}", network.trim_start_matches('!')));
                }
            }
            "eventfilter" => event_filters.push(value),
            other if other.starts_with("eventfilter(") => {
                event_filters.push(format!("{name} = {value}"));
            }
            _ => {}
        }
    }
    Some(ManagerUser {
        name: to_lossy(&section.name),
        secret: option("secret").filter(|secret| !secret.is_empty())?,
        read: option("read").unwrap_or_default(),
        write: option("write").unwrap_or_default(),
        acl,
        event_filters,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(general: &str) -> Files {
        let text = format!("[general]\nenabled = yes\n{general}\n");
        Files::from([(MANAGER.to_owned(), text.into_bytes())])
    }

    fn addresses(general: &str) -> String {
        let found = manager_of(&files(general)).unwrap().addresses;
        let all = found
            .plain
            .into_iter()
            .chain(found.tls.map(|it| it.address));
        all.map(|it| it.to_string()).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn no_spelling_of_an_address_is_read_as_a_wider_one() {
        for (general, expected) in [
            ("", "[::]:5038"),
            ("enabled = no\ntlsenable = yes", ""),
            ("bindaddr = 0.0.0.0\nport = 5040", "0.0.0.0:5040"),
            ("bindaddr = 0.0.0.0\nBindAddr = 192.0.2.1", "192.0.2.1:5038"),
            ("bindaddr = 127.0.0.1:7000", "127.0.0.1:5038"),
            ("bindaddr = [::1]", "[::1]:5038"),
            ("bindaddr = localhost", "127.0.0.1:5038"),
            ("#include /opt/bindaddr.conf", "127.0.0.1:5038"),
            ("port = 15038", ""),
            ("bindaddr = ::1\nsslenable = yes", "[::1]:5038 [::1]:5039"),
            (
                "bindaddr = ::1\ntlsenable = yes\ntlsbindaddr = 192.0.2.1:7000",
                "[::1]:5038 192.0.2.1:7000",
            ),
        ] {
            assert_eq!(addresses(general), expected, "{general}");
        }
    }

    #[test]
    fn only_files_with_tls_are_changed_and_unusable_addresses_are_named() {
        let mut plain = files("bindaddr = localhost\nport = 15038");
        let before = plain.clone();
        let warnings = overlay(&mut plain);
        assert!(warnings[0].contains("localhost is no IP address"));
        assert!(warnings[1].contains("port 15038"));
        assert_eq!(plain, before);
        let mut with_tls = files("tlsenable = yes");
        assert!(overlay(&mut with_tls).is_empty());
        assert_eq!(manager_of(&with_tls).unwrap().addresses.tls, None);
    }
}
