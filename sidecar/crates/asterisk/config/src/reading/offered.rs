//! What the owner's files offer to other machines, which the sidecar serves in Asterisk's place.
//!
//! The built files bind Asterisk to loopback, and enable what the sidecar needs. So the owner's words are read before that, and kept in a file of the
//! snapshot. The reference is `__ast_http_load` in main/http.c, and `ast_tls_read_conf` in main/tcptls.c.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::Path;

use pbx_crds::sidecar_doors::TlsFiles;
use serde::{Deserialize, Serialize};

use crate::reading::acl::Networks;
use crate::reading::manager::{self, parse_ip};
use crate::reading::parser;
use crate::reading::sources::{self, Files};
use crate::reading::tree::{OnUnresolved, Outline, Section};

/// In a snapshot, unless there is nothing to say. 1 is the number of its format.
const FILE: &str = "pbx-ha-offered-1.json";
const HTTP_PORT: u16 = 8088;
const HTTPS_PORT: u16 = 8089;

/// No address is of loopback: Asterisk serves those itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Offered {
    /// Of http.conf.
    pub http: Option<SocketAddr>,
    /// Its listener for TLS.
    pub https: Option<TlsListener>,
    /// That of manager.conf.
    pub ami_tls: Option<TlsListener>,
    /// ARI answers at those two, and has a user.
    pub has_ari: bool,
    /// AMI answers there. It does not if a user has address rules, since Asterisk would apply them to the sidecar.
    pub has_web_manager: bool,
    /// All that the rules of pjsip.conf name (`stand_ins.rs`).
    pub(crate) networks: Networks,
    /// What its sections with `type = acl` amount to.
    pub(crate) senders: Networks,
}

/// A listener with its certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TlsListener {
    /// Where it listens.
    pub address: SocketAddr,
    /// As Asterisk finds them.
    pub files: TlsFiles,
}

impl Offered {
    /// From files without the sidecar's additions.
    pub(crate) fn of_owner(files: &Files) -> Self {
        let load = |name| Outline::load(files, name, OnUnresolved::Ignore).unwrap_or_default();
        let (http, ami) = (
            load("http.conf"),
            manager::manager_of(files).unwrap_or_default(),
        );
        let general = http.section("general");
        let plain = general.and_then(http_address);
        let https = general.and_then(|it| TlsListener::of(it, plain.map(|it| it.ip()), HTTPS_PORT));
        let http = plain.filter(|it| !it.ip().is_loopback());
        let is_served = http.is_some() || https.is_some();
        Self {
            http,
            https,
            has_ari: is_served && has_ari(&load("ari.conf"), &load("modules.conf")),
            has_web_manager: is_served
                && manager::is_web_enabled(files)
                && !manager::has_address_rules(files),
            ami_tls: ami.tls,
            ..Self::default()
        }
    }

    /// From the files of a snapshot.
    pub(crate) fn of_built(files: &Files) -> Self {
        let stored = files.get(FILE).map(|text| serde_json::from_slice(text));
        stored.and_then(Result::ok).unwrap_or_default()
    }

    pub(crate) fn store(&self, files: &mut Files) {
        files.remove(FILE);
        if *self != Self::default() {
            let text = serde_json::to_vec(self).expect("addresses and paths of text are JSON");
            files.insert(FILE.into(), text);
        }
    }

    /// The addresses of AMI and HTTP for other machines. `ami` is the plain one of manager.conf.
    pub fn addresses(&self, ami: Option<SocketAddr>) -> Vec<SocketAddr> {
        let ami = ami.filter(|it| !it.ip().is_loopback()).into_iter();
        let ami = ami.chain(self.ami_tls.as_ref().map(|it| it.address));
        ami.chain(self.http_addresses()).collect()
    }

    /// The addresses of the HTTP server.
    pub fn http_addresses(&self) -> impl Iterator<Item = SocketAddr> {
        let tls = self.https.as_ref().map(|it| it.address);
        self.http.into_iter().chain(tls)
    }
}

/// The addresses of AMI and HTTP for other machines, by one copy of a snapshot.
pub fn offered_in(dir: &Path) -> Vec<SocketAddr> {
    let files = sources::read_dir(dir).unwrap_or_default();
    Offered::of_built(&files).addresses(manager::Manager::of_built(&files).address)
}

impl TlsListener {
    /// `plain_ip` is the address of the listener without TLS, which is the default.
    pub(crate) fn of(general: &Section, plain_ip: Option<IpAddr>, usual_port: u16) -> Option<Self> {
        let option = |names: &[&str]| {
            let is_named = |name: &str| names.iter().any(|it| it.eq_ignore_ascii_case(name));
            let found = general.variables.iter().rfind(|(name, _)| is_named(name));
            found.map(|(_, value)| &**value).filter(|it| !it.is_empty())
        };
        option(&["tlsenable", "sslenable"]).filter(|it| parser::is_true(it))?;
        let address = match option(&["tlsbindaddr", "sslbindaddr"]) {
            Some(text) => {
                (text.parse().ok()).or(Some(SocketAddr::new(parse_ip(text)?, usual_port)))
            }
            None => plain_ip.map(|ip| SocketAddr::new(ip, usual_port)),
        };
        let certificate = option(&["tlscertfile", "sslcert", "tlscert"])?;
        let key = option(&["tlsprivatekey", "sslprivatekey"]).unwrap_or(certificate);
        Some(Self {
            address: address.filter(|it| !it.ip().is_loopback())?,
            files: TlsFiles {
                certificate: certificate.into(),
                key: key.into(),
            },
        })
    }
}

/// Without `bindaddr` Asterisk does not listen. A name may be that of loopback, and so counts as that.
fn http_address(general: &Section) -> Option<SocketAddr> {
    let option = |name| general.values(name).last();
    option("enabled").filter(|it| parser::is_true(it))?;
    let text = option("bindaddr")?;
    let port = option("bindport").and_then(|it| it.parse().ok());
    let ip = parse_ip(text).unwrap_or(Ipv4Addr::LOCALHOST.into());
    Some((text.parse().ok()).unwrap_or(SocketAddr::new(ip, port.unwrap_or(HTTP_PORT))))
}

fn has_ari(ari: &Outline, modules: &Outline) -> bool {
    let names_it = |option| {
        let mut named = (modules.section("modules").into_iter()).flat_map(|it| it.values(option));
        named.any(|name| name.trim_end_matches(".so") == "res_ari")
    };
    let autoload = (modules.section("modules")).and_then(|it| it.values("autoload").last());
    let is_loaded = autoload.is_some_and(parser::is_true) && !names_it("noload")
        || ["load", "preload", "require"].into_iter().any(names_it);
    let enabled = (ari.section("general")).and_then(|it| it.values("enabled").last());
    let has_user = !ari.unread.is_empty() || ari.sections.iter().any(|it| it.is_of_type("user"));
    is_loaded && enabled.is_none_or(parser::is_true) && has_user
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offered(list: &[(&str, &str)]) -> Offered {
        let texts = list
            .iter()
            .map(|(name, text)| ((*name).into(), (*text).into()));
        let mut files: Files = texts.collect();
        let found = Offered::of_owner(&files);
        found.store(&mut files);
        assert_eq!(Offered::of_built(&files), found);
        found
    }

    #[test]
    fn only_addresses_that_asterisk_would_open_to_other_machines_count() {
        let tls = "tlsenable=yes\ntlscertfile=/a.pem";
        for (general, expected) in [
            ("bindaddr=0.0.0.0".to_owned(), ""),
            ("enabled=yes".into(), ""),
            ("enabled=yes\nbindaddr=localhost".into(), ""),
            ("enabled=yes\nbindaddr=::\nbindport=81".into(), "[::]:81"),
            ("enabled=yes\nbindaddr=0.0.0.0:82".into(), "0.0.0.0:82"),
            (
                format!("enabled=yes\nbindaddr=192.0.2.1\n{tls}"),
                "192.0.2.1:8088 192.0.2.1:8089",
            ),
            (format!("enabled=yes\nbindaddr=127.0.0.1\n{tls}"), ""),
            (format!("tlsbindaddr=0.0.0.0:443\n{tls}"), "0.0.0.0:443"),
            ("tlsbindaddr=0.0.0.0\ntlscertfile=/a.pem".into(), ""),
        ] {
            let found = offered(&[("http.conf", &format!("[general]\n{general}\n"))]);
            let addresses: Vec<_> = found.http_addresses().map(|it| it.to_string()).collect();
            assert_eq!(addresses.join(" "), expected, "{general}");
        }
    }

    #[test]
    fn what_only_the_sidecar_enables_is_not_offered() {
        let http = ("http.conf", "[general]\nenabled=yes\nbindaddr=0.0.0.0\n");
        let ari = |general, modules| {
            let ari = format!("[general]\n{general}\n[bot]\ntype=user\n");
            let modules = format!("[modules]\n{modules}\n");
            offered(&[http, ("ari.conf", &ari), ("modules.conf", &modules)]).has_ari
        };
        assert!(ari("", "autoload=yes") && ari("", "load=res_ari.so"));
        assert!(!ari("enabled=no", "autoload=yes") && !ari("", "autoload=no"));
        let web = |text| offered(&[http, ("manager.conf", text)]).has_web_manager;
        assert!(web(
            "[general]\nenabled=yes\nwebenabled=yes\n[a]\nsecret=s\n"
        ));
        assert!(!web("[general]\nwebenabled=yes\n[a]\nsecret=s\n"));
        assert!(!web(
            "[general]\nenabled=yes\nwebenabled=yes\n[a]\ndeny=0.0.0.0/0\n"
        ));
    }

    #[test]
    fn format_1_is_read() {
        let text = r#"{"http":"0.0.0.0:8088","https":{"address":"[::]:8089","files":{"certificate":"/a","key":"/b"}},"amiTls":null,"hasAri":true,"hasWebManager":false,"networks":["192.0.2.0/24"],"senders":["!0.0.0.0/0","192.0.2.0/24"]}"#;
        let found = Offered::of_built(&Files::from([(FILE.into(), text.into())]));
        assert_eq!(serde_json::to_string(&found).unwrap(), text);
    }
}
