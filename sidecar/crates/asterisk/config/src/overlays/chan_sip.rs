//! sip.conf and `chan_sip`'s part of users.conf, which Asterisk reads up to release 20. Pure.
//!
//! A standby's copy has neither peers nor registrations. Its peers would be unreachable behind the fence, and their timers would delete the registrations
//! that replication brings. At a promotion `chan_sip` makes each peer anew, and takes its address from AstDB (`reg_source_db` in `chan_sip.c`).

use pbx_crds::service::Protocol;
use pbx_crds::sidecar_config::FencedPorts;

use crate::overlays::trunks::{self, RoleFiles, Trunks};
use crate::reading::extconfig::RealtimeMappings;
use crate::reading::parser;
use crate::reading::sources::Files;
use crate::reading::transports::{host_of, port_in};
use crate::reading::tree::{LineKind, OnUnresolved, Section, Tree};

pub(crate) const SIP: &str = "sip.conf";
const USERS: &str = "users.conf";
/// The options that open a socket. TCP and TLS take the address of UDP unless they have their own, and so does RTP.
pub(crate) const BIND_OPTIONS: [&str; 5] = [
    "bindaddr",
    "udpbindaddr",
    "tcpbindaddr",
    "tlsbindaddr",
    "rtpbindaddr",
];

fn is_peer(section: &Section) -> bool {
    !section.is_template
        && !["general", "authentication"]
            .iter()
            .any(|it| section.name.eq_ignore_ascii_case(it))
}

/// users.conf, if one of its users is a peer or registers.
fn load_users(files: &Files) -> Option<Tree> {
    let tree = Tree::load(files, USERS, OnUnresolved::Ignore).ok()?;
    let is_on = |user: &Section, name| {
        let mut values = [user]
            .into_iter()
            .chain(tree.section("general"))
            .flat_map(|it| it.values(name));
        values.next().is_some_and(parser::is_true)
    };
    let mut users = tree.sections.iter().filter(|it| is_peer(it));
    let is_used = users.any(|it| is_on(it, "hassip") || is_on(it, "registersip"));
    is_used.then_some(tree)
}

/// Whether a database may have its peers. `sipfriends` is an older name of `sippeers`, and without a sip.conf the module does not start.
fn is_in_database(files: &Files) -> bool {
    let mappings = RealtimeMappings::read(files).unwrap_or_default();
    let is_mapped = |family| !mappings.of(family).is_empty();
    is_mapped(SIP)
        || (files.contains_key(SIP) && (is_mapped("sippeers") || is_mapped("sipfriends")))
}

/// sip.conf, if there is a peer or a registration. FreePBX keeps an empty one, also for an Asterisk that has no such module.
fn load_used(files: &Files) -> Option<Tree> {
    let tree = Tree::load(files, SIP, OnUnresolved::Ignore).ok()?;
    let registers = tree
        .section("general")
        .is_some_and(|it| it.values("register").next().is_some());
    let has_peers =
        tree.sections.iter().any(is_peer) || load_users(files).is_some() || is_in_database(files);
    (registers || has_peers).then_some(tree)
}

pub(crate) fn is_used(files: &Files) -> bool {
    load_used(files).is_some()
}

/// Takes peers, registrations and subscriptions out of the standby's copy. Returns a warning if that cannot be done.
pub(crate) fn hold_back(role_files: &mut RoleFiles, trunks: Trunks) -> Option<String> {
    let tree = load_used(&role_files.standby)?;
    role_files.plan.has_chan_sip = true;
    if trunks == Trunks::Untouched {
        return None;
    }
    // `pbx_config` makes extensions from `hassip`, so those users stay. Without a host they neither register nor are registered.
    if let Some(users) = load_users(&role_files.standby) {
        // An include is never blanked here, so this cannot fail.
        let _ = trunks::blank_where(&mut role_files.standby, &users, |it| {
            trunks::is_variable(&users, it, "host")
        });
    }
    let cut = trunks::with_inheriting_sections(&tree, tree.sections.iter().map(is_peer).collect());
    let blanked = trunks::blank_where(&mut role_files.standby, &tree, |location| {
        match location.kind {
            LineKind::Include {
                opens_sections: true,
            } => false,
            _ => {
                location.section.is_some_and(|it| cut[it])
                    || ["register", "mwi"]
                        .iter()
                        .any(|name| trunks::is_variable(&tree, location, name))
            }
        }
    });
    blanked.err().map(|_| {
        "sip.conf includes one file both into a peer and into [general] or a template, so its phones may be unreachable after a failover: give each a file of its own".into()
    })
}

/// The ports at which it answers other machines.
pub(crate) fn ports(files: &Files) -> Vec<FencedPorts> {
    let Some(tree) = load_used(files) else {
        return Vec::new();
    };
    let option = |names: &[&str]| {
        let variables = tree.section("general")?.variables.iter();
        let mut values =
            variables.filter(|(name, _)| names.iter().any(|it| name.eq_ignore_ascii_case(it)));
        values.next_back().map(|(_, value)| &**value)
    };
    let udp = option(&["bindaddr", "udpbindaddr"]);
    let udp_port = option(&["bindport"])
        .and_then(|it| it.parse().ok())
        .or(udp.and_then(port_in))
        .unwrap_or(5060);
    let is_on = |name| option(&[name]).is_some_and(parser::is_true);
    let (tcp, tls) = (option(&["tcpbindaddr"]), option(&["tlsbindaddr"]));
    let listeners = [
        (true, Protocol::Udp, udp, udp_port),
        (
            is_on("tcpenable"),
            Protocol::Tcp,
            tcp.or(udp),
            tcp.map_or(udp_port, |it| port_in(it).unwrap_or(5060)),
        ),
        (
            is_on("tlsenable"),
            Protocol::Tcp,
            tls.or(udp),
            tls.and_then(port_in).unwrap_or(5061),
        ),
    ];
    let is_local = |bind: Option<&str>| bind.and_then(host_of).is_some_and(|it| it.is_loopback());
    let open = listeners
        .into_iter()
        .filter(|(is_on, _, bind, _)| *is_on && !is_local(*bind));
    open.map(|(_, protocol, _, port)| FencedPorts {
        protocol,
        port,
        end_port: None,
    })
    .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn files(sip: &str) -> Files {
        [(SIP, sip), ("peers.conf", "[102](phone)\nsecret=b\n")]
            .map(|(name, text)| (name.to_owned(), text.into()))
            .into()
    }

    #[test]
    fn a_standby_keeps_only_the_general_settings_and_the_templates() {
        let files = files(
            "[general]\nregister => a:b@provider\nmwi => a@provider/1\nbindport=5160\n[phone](!)\ntype=friend\n[101](phone)\nsecret=a\n[like101](!,101)\n#include peers.conf\n",
        );
        let mut role_files =
            trunks::split_by_role(files.clone(), Trunks::ActiveOnly, true).unwrap();
        assert_eq!(hold_back(&mut role_files, Trunks::ActiveOnly), None);
        let standby = Tree::load(&role_files.standby, SIP, OnUnresolved::Ignore).unwrap();
        let sections: Vec<_> = standby
            .sections
            .iter()
            .map(|it| (&*it.name, it.variables.len()))
            .collect();
        assert_eq!(sections, [("general", 1), ("phone", 1)]);
        assert!(role_files.plan.has_chan_sip && role_files.active == files);
    }

    #[test]
    fn on_a_standby_the_users_of_users_conf_have_no_host() {
        let mut files = files("[general]\n");
        files.insert(
            USERS.into(),
            "[general]\nhassip=yes\n[103]\nhost=dynamic\nsecret=a\n".into(),
        );
        let mut role_files = trunks::split_by_role(files, Trunks::ActiveOnly, true).unwrap();
        assert_eq!(hold_back(&mut role_files, Trunks::ActiveOnly), None);
        let standby = String::from_utf8_lossy(&role_files.standby[USERS]);
        assert!(
            standby.contains("secret=a") && !standby.contains("host="),
            "{standby}"
        );
        assert!(role_files.plan.has_chan_sip);
    }

    #[test]
    fn peers_that_are_only_in_a_database_count() {
        let with = |family: &str| {
            let mut files = files("[general]\n");
            let extconfig = format!("[settings]\n{family} => odbc,pbx\n");
            files.insert("extconfig.conf".into(), extconfig.into());
            files
        };
        for family in ["sippeers", "sipfriends", SIP] {
            assert_eq!(ports(&with(family)).len(), 1, "{family}");
            let mut role_files =
                trunks::split_by_role(with(family), Trunks::ActiveOnly, true).unwrap();
            assert_eq!(hold_back(&mut role_files, Trunks::ActiveOnly), None);
            assert!(role_files.plan.has_chan_sip, "{family}");
        }
        assert!(!is_used(&with("ps_endpoints")));
        let mut without_file = with("sippeers");
        without_file.remove(SIP);
        assert!(!is_used(&without_file));
    }

    #[test]
    fn ports_are_those_of_a_file_that_has_a_peer() {
        let ports = |general: &str| {
            let ports = ports(&files(&format!("[general]\n{general}\n")));
            ports
                .iter()
                .map(FencedPorts::to_firewalld)
                .collect::<Vec<_>>()
                .join(" ")
        };
        assert_eq!(ports("tcpenable=yes"), "");
        assert_eq!(ports("[101]"), "5060/udp");
        assert_eq!(
            ports("udpbindaddr=[::]:5160\ntcpenable=yes\ntlsenable=yes\n[101]"),
            "5160/udp 5160/tcp 5061/tcp"
        );
        assert_eq!(
            ports("bindaddr=127.0.0.1\ntcpenable=yes\ntcpbindaddr=0.0.0.0\n[101]"),
            "5060/tcp"
        );
    }
}
