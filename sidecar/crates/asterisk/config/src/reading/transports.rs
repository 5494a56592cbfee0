//! Which SIP transports the files ask for. Pure.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use pbx_crds::service::Protocol;
use pbx_syntax::raw_text;

use crate::overlays::media_address::opens_socket;
use crate::reading::parser;
use crate::reading::tree::{Outline, Section};

/// A `type=transport` of pjsip.conf.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Transport {
    /// Its section, as Asterisk's answers show it.
    pub name: String,
    /// The bind address; `None` for a wildcard or a host name.
    pub address: Option<IpAddr>,
    /// An IP address or a host name.
    pub external_signaling_address: Option<String>,
    /// An IP address or a host name.
    pub external_media_address: Option<String>,
    /// Where other machines reach it; `None` on loopback, and without a socket of its own.
    pub port: Option<(Protocol, u16)>,
    /// The paths of its certificate and its key, if it is for TLS.
    pub key_pair: Option<(String, String)>,
    /// It has the passphrase of that key.
    pub has_password: bool,
    /// `None` unless it is for TLS.
    pub tls: Option<TlsOptions>,
}

/// How a TLS transport checks its peers. The fields have the names of its options.
#[allow(
    clippy::struct_excessive_bools,
    reason = "each is an option of its own"
)]
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct TlsOptions {
    /// A file of trusted certificates.
    pub ca_list_file: Option<String>,
    /// A folder of such files.
    pub ca_list_path: Option<String>,
    /// For outgoing connections.
    pub verify_server: bool,
    /// A name such as `*.example.com` counts.
    pub allow_wildcard_certs: bool,
    /// For incoming connections.
    pub verify_client: bool,
    /// A client without a certificate is refused.
    pub require_client_cert: bool,
    /// `method = tlsv1_3`.
    pub requires_tls_1_3: bool,
    /// The port that peers beyond NAT know.
    pub external_signaling_port: Option<u16>,
    /// By endpoint, the static contacts of its AORs. Asterisk verifies their hosts when it calls that endpoint.
    pub contacts: BTreeMap<String, Vec<String>>,
}

impl TlsOptions {
    fn of(section: &Section) -> Option<Self> {
        let is = |name, wanted: &str| {
            option(section, name).is_some_and(|it| it.eq_ignore_ascii_case(wanted))
        };
        let is_true = |name| option(section, name).is_some_and(|it| parser::is_true(&it));
        is("protocol", "tls").then(|| Self {
            ca_list_file: option(section, "ca_list_file"),
            ca_list_path: option(section, "ca_list_path"),
            verify_server: is_true("verify_server"),
            allow_wildcard_certs: is_true("allow_wildcard_certs"),
            verify_client: is_true("verify_client"),
            require_client_cert: is_true("require_client_cert"),
            requires_tls_1_3: is("method", "tlsv1_3"),
            external_signaling_port: option(section, "external_signaling_port")
                .and_then(|it| it.parse().ok()),
            contacts: BTreeMap::new(),
        })
    }
}

fn option(section: &Section, name: &'static str) -> Option<String> {
    let value = section.values(name).last();
    value.filter(|value| !value.is_empty()).map(str::to_owned)
}

/// The transports in the files. Those in a database are not known here.
pub(crate) fn transports(pjsip: &Outline) -> Vec<Transport> {
    let sections = pjsip.sections.iter();
    let of_transports =
        sections.filter(|section| !section.is_template && section.is_of_type("transport"));
    let transports = of_transports.map(|section| Transport {
        name: raw_text::to_lossy(&section.name),
        address: section.values("bind").last().and_then(address_of),
        external_signaling_address: option(section, "external_signaling_address"),
        external_media_address: option(section, "external_media_address"),
        port: port_of(section),
        has_password: option(section, "password").is_some(),
        tls: TlsOptions::of(section).map(|it| TlsOptions {
            contacts: static_contacts(pjsip),
            ..it
        }),
        key_pair: TlsOptions::of(section)
            .and_then(|_| option(section, "cert_file").zip(option(section, "priv_key_file"))),
    });
    transports.collect()
}

fn static_contacts(pjsip: &Outline) -> BTreeMap<String, Vec<String>> {
    let list = |section: &Section, name| -> Vec<String> {
        section
            .values(name)
            .flat_map(|it| it.split(','))
            .map(|it| it.trim().to_owned())
            .collect()
    };
    let of_type = |kind| {
        pjsip
            .sections
            .iter()
            .filter(move |it| !it.is_template && it.is_of_type(kind))
    };
    let aors: BTreeMap<_, _> = of_type("aor")
        .map(|it| (&*it.name, list(it, "contact")))
        .collect();
    let endpoints = of_type("endpoint").filter_map(|endpoint| {
        let contacts: Vec<_> = list(endpoint, "aors")
            .iter()
            .filter_map(|it| aors.get(&**it))
            .flatten()
            .cloned()
            .collect();
        (!contacts.is_empty()).then(|| (raw_text::to_lossy(&endpoint.name), contacts))
    });
    endpoints.collect()
}

/// Parses the IP address of `192.0.2.1`, `192.0.2.1:5060`, `2001:db8::1` or `[2001:db8::1]:5060`; `None` for a host name.
pub(crate) fn host_of(text: &str) -> Option<IpAddr> {
    let bare = text.trim_start_matches('[').trim_end_matches(']');
    let with_port = || text.parse::<SocketAddr>().map(|address| address.ip());
    bare.parse().or_else(|_| with_port()).ok()
}

pub(crate) fn port_of(transport: &Section) -> Option<(Protocol, u16)> {
    let bind = transport.values("bind").last().unwrap_or_default();
    let is_loopback = host_of(bind).is_some_and(|host| host.is_loopback());
    if is_loopback || !opens_socket(transport) {
        return None;
    }
    let protocol = transport.values("protocol").last().unwrap_or_default();
    let (protocol, default) = match &*protocol.to_ascii_lowercase() {
        "tcp" => (Protocol::Tcp, 5060),
        "tls" => (Protocol::Tcp, 5061),
        _ => (Protocol::Udp, 5060),
    };
    Some((protocol, port_in(bind).unwrap_or(default)))
}

/// The port of an address to bind, if it has one.
pub(crate) fn port_in(bind: &str) -> Option<u16> {
    let parts = bind
        .rsplit_once(':')
        .filter(|_| bind.parse::<IpAddr>().is_err());
    parts?.1.parse().ok().filter(|port| *port != 0)
}

fn address_of(bind: &str) -> Option<IpAddr> {
    host_of(bind).filter(|address| !address.is_unspecified())
}

/// Tests by binding, as Asterisk will: a tentative or non-local address cannot be bound.
pub fn can_bind(address: &IpAddr) -> bool {
    std::net::UdpSocket::bind((*address, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::tree::OnUnresolved;

    #[test]
    fn transports_are_found_with_what_they_inherit() {
        let pjsip = "[base](!)\ntype=transport\nbind=192.0.2.1:5060\n[udp](base)\nprotocol=udp\n\
                     [six]\ntype = transport\nbind = [2001:db8::1]:5060\n[any]\ntype=transport\nbind=0.0.0.0\n[100]\ntype=endpoint\n";
        let files = [("pjsip.conf".to_owned(), pjsip.as_bytes().to_vec())].into();
        let found = transports(&Outline::load(&files, "pjsip.conf", OnUnresolved::Ignore).unwrap());
        let found: Vec<_> = found
            .iter()
            .map(|one| (one.name.as_str(), one.address.map(|ip| ip.to_string())))
            .collect();
        let ip = |text: &str| Some(text.to_owned());
        assert_eq!(
            found,
            [
                ("udp", ip("192.0.2.1")),
                ("six", ip("2001:db8::1")),
                ("any", None)
            ]
        );
        assert_eq!(transports(&Outline::default()), []);
    }
}
