//! The AMI users of manager.conf and their address, which the hub serves in Asterisk's place. The reference is `__init_manager` in main/manager.c.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use pbx_crds::node_values::Values;
use pbx_syntax::raw_text::to_lossy;

use crate::error::ConfigError;
use crate::overlays::overrides::{AMI_PORT, AMI_USER};
use crate::reading::acl::Acl;
use crate::reading::offered::{Offered, TlsListener};
use crate::reading::sources::{self, Files, Sources};
use crate::reading::tree::{OnUnresolved, Outline, Section, Tree};
use crate::{overlays::placeholders, reading::login_logs, reading::parser};

const MANAGER: &str = "manager.conf";
pub(crate) const USUAL_PORT: u16 = 5038;
const USUAL_TLS_PORT: u16 = 5039;

/// What the user's files say of AMI.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Manager {
    /// Without those that `warnings` names.
    pub users: Vec<ManagerUser>,
    /// Where Asterisk would listen, if AMI is enabled.
    pub address: Option<SocketAddr>,
    /// Where it would listen for TLS, if other machines reach that.
    pub tls: Option<TlsListener>,
    /// The files below [`LOG_FOLDER`](crate::LOG_FOLDER) in which Asterisk would note a failed login.
    pub login_logs: Vec<PathBuf>,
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

/// Reads the files that an earlier sidecar has left in use below `out_dir`, since those of `user_dirs` may have been refused. After a boot it reads these.
pub fn read_manager(
    out_dir: &Path,
    user_dirs: &[PathBuf],
    values: &Values,
) -> Result<Manager, ConfigError> {
    if let Ok(in_use) = pbx_support::fs::read_link(crate::config_dir_of(out_dir)) {
        return Ok(Manager::of_built(&sources::read_dir(
            &out_dir.join(in_use),
        )?));
    }
    let mut sources = Sources::default();
    sources::add_user_dirs(&mut sources, user_dirs)?;
    placeholders::replace(&mut sources, values);
    crate::overlays::path_rewrite::rewrite_paths(&mut sources, "/etc/asterisk".as_ref());
    manager_of(&sources.files)
}

pub(crate) fn manager_of(files: &Files) -> Result<Manager, ConfigError> {
    let tree = Tree::load(files, MANAGER, OnUnresolved::Ignore)?;
    Ok(Manager::of(enabled_general(&tree), &tree, files))
}

impl Manager {
    /// From the files of a snapshot, without what `overrides.rs` has appended to them.
    pub(crate) fn of_built(files: &Files) -> Self {
        let tree = Tree::load(files, MANAGER, OnUnresolved::Ignore).unwrap_or_default();
        let general = tree.section("general").map(|built| {
            let mut variables = built.variables.clone();
            for option in ["enabled", "port", "bindaddr"] {
                if let Some(own) = variables.iter().rposition(|(name, _)| &**name == option) {
                    variables.remove(own);
                }
            }
            Section {
                name: built.name.clone(),
                is_template: false,
                variables,
                bases: Vec::new(),
            }
        });
        Self {
            tls: Offered::of_built(files).ami_tls,
            ..Self::of(
                general.as_ref().filter(|it| is_on(it, "enabled")),
                &tree,
                files,
            )
        }
    }

    /// `general` is that section, if it enables AMI.
    fn of(general: Option<&Section>, tree: &Tree, files: &Files) -> Self {
        let users = user_sections(tree).filter(|_| general.is_some());
        let (host, address) = (rustix::system::uname(), general.and_then(address_of));
        Self {
            users: users.filter_map(|at| user(tree, at, files)).collect(),
            address,
            tls: general
                .and_then(|it| TlsListener::of(it, address.map(|it| it.ip()), USUAL_TLS_PORT)),
            login_logs: login_logs::names(files, &host.nodename().to_string_lossy()),
        }
    }
}

/// Whether AMI is also served over HTTP.
pub(crate) fn is_web_enabled(files: &Files) -> bool {
    let tree = Outline::load(files, MANAGER, OnUnresolved::Ignore).unwrap_or_default();
    enabled_general(&tree).is_some_and(|it| is_on(it, "webenabled"))
}

/// Whether any user has `permit`, `deny` or `acl`.
pub(crate) fn has_address_rules(files: &Files) -> bool {
    let tree = Tree::load(files, MANAGER, OnUnresolved::Ignore).unwrap_or_default();
    user_sections(&tree).any(|at| Acl::of(&tree, at, files).is_some())
}

impl ManagerUser {
    /// Whether its rules admit an address other than loopback, after the last that denies all.
    pub fn admits_other_machines(&self) -> bool {
        let rules = self.acl.iter().rev();
        let mut rules = rules.take_while(|it| !it.starts_with("!0.0.0.0/0"));
        rules.any(|it| {
            !["!", "127.", "::1"]
                .iter()
                .any(|start| it.starts_with(start))
        })
    }
}

fn address_of(general: &Section) -> Option<SocketAddr> {
    // Asterisk takes all addresses for one that it cannot read. But whoever wrote it wanted fewer.
    let read = |text| parse_ip(text).unwrap_or(Ipv4Addr::LOCALHOST.into());
    let option = |name| general.values(name).last();
    let ip = option("bindaddr").map_or(Ipv6Addr::UNSPECIFIED.into(), read);
    let port = option("port").and_then(|it| it.parse().ok());
    let port = port.filter(|it| *it >= 1024).unwrap_or(USUAL_PORT);
    // The hub must never take the port of Asterisk's own manager.
    (port != AMI_PORT).then_some(SocketAddr::new(ip, port))
}

/// Asterisk ignores a port there, and takes an address of IPv6 in brackets too.
pub(crate) fn parse_ip(text: &str) -> Option<IpAddr> {
    let with_port = text.parse().map(|it: SocketAddr| it.ip());
    let ip = with_port.or_else(|_| text.trim_matches(['[', ']']).parse());
    Some(ip.ok()?.to_canonical())
}

/// One for each user or address that the hub cannot serve.
pub(crate) fn warnings(files: &Files) -> Vec<String> {
    let tree = Tree::load(files, MANAGER, OnUnresolved::Ignore).unwrap_or_default();
    let Some(general) = enabled_general(&tree) else {
        return Vec::new();
    };
    let warning = |at: usize| {
        let acl = Acl::of(&tree, at, files).filter(|it| it.as_one_list().is_none())?;
        let fault = acl.fault().unwrap_or("write its masks as lengths");
        Some(format!(
            "{} cannot log in to the AMI hub: {fault}",
            acl.place
        ))
    };
    let with_names = user_sections(&tree).filter(|at| has_named_acl(&tree.sections[*at]));
    let mut warnings: Vec<_> = with_names.filter_map(warning).collect();
    if let Some(text) = general.values("bindaddr").last()
        && parse_ip(text).is_none()
        && !placeholders::is_assumed(text)
    {
        warnings.push(format!(
            "manager.conf: {} is no IP address, so the AMI hub listens on loopback: write one such as 127.0.0.1",
            to_lossy(text)
        ));
    }
    if address_of(general).is_none() {
        warnings.push(format!(
            "manager.conf: the AMI hub does not listen on port {AMI_PORT}, which Asterisk has for the sidecar: choose another"
        ));
    }
    warnings
}

fn is_on(general: &Section, option: &str) -> bool {
    general.values(option).last().is_some_and(parser::is_true)
}

fn enabled_general(tree: &Outline) -> Option<&Section> {
    tree.section("general").filter(|it| is_on(it, "enabled"))
}

/// The indices of the owner's users.
fn user_sections(tree: &Outline) -> impl Iterator<Item = usize> {
    let is_user = |it: &Section| {
        !it.is_template && !it.name.eq_ignore_ascii_case("general") && it.name != AMI_USER
    };
    (0..tree.sections.len()).filter(move |at| is_user(&tree.sections[*at]))
}

fn has_named_acl(user: &Section) -> bool {
    user.values("acl").any(|names| !names.is_empty())
}

fn user(tree: &Tree, at: usize, files: &Files) -> Option<ManagerUser> {
    let section = &tree.sections[at];
    let option = |name| section.values(name).last().map(to_lossy);
    // Asterisk admits what no rule matches.
    let mut acl = vec!["0.0.0.0/0".to_owned(), "::/0".to_owned()];
    let mut event_filters = Vec::new();
    for (name, value) in &section.variables {
        let (name, value) = (to_lossy(name), to_lossy(value));
        match &*name.to_ascii_lowercase() {
            sense @ ("permit" | "deny") if !has_named_acl(section) => {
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
    if has_named_acl(section) {
        acl.extend(Vec::<String>::from(
            Acl::of(tree, at, files)?.as_one_list()?,
        ));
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
    use crate::overlays::overrides;

    fn files(general: &str) -> Files {
        let text = format!("[general]\nenabled = yes\n{general}\n");
        Files::from([(MANAGER.to_owned(), text.into_bytes())])
    }

    fn built(files: Files) -> Files {
        let mut sources = Sources {
            files,
            ..Sources::default()
        };
        let settings = overrides::OverrideSettings {
            config_dir: "/run/c/current".into(),
            secret_file: "/run/c/ami-secret.conf".into(),
            changes_user: false,
            doors: &crate::Doors::default(),
        };
        overrides::overlay(&mut sources, &settings).unwrap();
        sources.files
    }

    #[test]
    fn built_files_have_the_owners_users_and_no_ami_without_a_file() {
        assert_eq!(Manager::of_built(&built(Files::new())), Manager::default());
        let deny = "secret = s\ndeny = 0.0.0.0/0.0.0.0";
        let users = format!(
            "[any]\nsecret = s\n[gui]\n{deny}\npermit = 127.0.0.1/8\n[crm]\n{deny}\npermit = 192.0.2.7"
        );
        let found = Manager::of_built(&built(files(&users))).users;
        let found = found
            .iter()
            .map(|it| (&*it.name, it.admits_other_machines()));
        let expected = [("any", true), ("gui", false), ("crm", true)];
        assert_eq!(found.collect::<Vec<_>>(), expected);
    }

    #[test]
    fn a_user_has_to_pass_its_own_rules_and_those_of_its_named_acl() {
        let mut files = files(
            "[crm]\nsecret = s\ndeny = 192.0.2.7\nacl = office\n[db]\nsecret = s\nacl = other",
        );
        files.insert(
            "acl.conf".into(),
            "[office]\ndeny = 0.0.0.0/0\npermit = 192.0.2.0/24\n".into(),
        );
        let [user] = &manager_of(&files).unwrap().users[..] else {
            panic!("only one user has rules that can be read");
        };
        assert_eq!(
            user.acl[2..],
            ["!0.0.0.0/0", "192.0.2.0/24", "!192.0.2.7/32"]
        );
        assert!(user.admits_other_machines());
        assert!(warnings(&files)[0].contains("[db] cannot log in"));
    }

    #[test]
    fn files_in_use_count_before_newer_ones() {
        let folder = tempfile::tempdir().unwrap();
        let (out, newest) = (folder.path(), folder.path().join("newest"));
        for (name, files) in [
            ("newest", files("[refused]\nsecret = s")),
            ("a/active", built(files("[good]\nsecret = s"))),
        ] {
            std::fs::create_dir_all(out.join(name)).unwrap();
            std::fs::write(out.join(name).join(MANAGER), &files[MANAGER]).unwrap();
        }
        let user = || {
            let read = read_manager(out, std::slice::from_ref(&newest), &Values::default());
            read.unwrap().users.remove(0).name
        };
        assert_eq!(user(), "refused");
        std::os::unix::fs::symlink("a/active", crate::config_dir_of(out)).unwrap();
        assert_eq!(user(), "good");
    }

    fn address(general: &str) -> String {
        let of_user = manager_of(&files(general)).unwrap();
        assert_eq!(Manager::of_built(&built(files(general))), of_user);
        of_user.address.map_or_default(|it| it.to_string())
    }

    #[test]
    fn no_spelling_of_an_address_is_read_as_a_wider_one() {
        for (general, expected) in [
            ("", "[::]:5038"),
            ("enabled = no", ""),
            ("bindaddr = 0.0.0.0\nport = 5040", "0.0.0.0:5040"),
            ("bindaddr = 0.0.0.0\nBindAddr = 192.0.2.1", "192.0.2.1:5038"),
            ("bindaddr = 127.0.0.1:7000", "127.0.0.1:5038"),
            ("bindaddr = [::1]", "[::1]:5038"),
            ("bindaddr = localhost", "127.0.0.1:5038"),
            ("port = 15038", ""),
        ] {
            assert_eq!(address(general), expected, "{general}");
        }
    }

    #[test]
    fn unusable_address_and_port_are_named() {
        let found = warnings(&files("bindaddr = localhost\nport = 15038"));
        assert!(found[0].contains("localhost is no IP address"));
        assert!(found[1].contains("port 15038"));
    }
}
