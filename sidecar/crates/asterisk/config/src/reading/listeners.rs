//! The ways by which the files let phones and trunks in. Pure.

use pbx_crds::service::Protocol;
use pbx_crds::sidecar_config::FencedPorts;

use crate::reading::extconfig::RealtimeMappings;
use crate::reading::sorcery::Stores;
use crate::reading::sources::Files;
use crate::reading::transports::Transport;
use crate::reading::tree::{OnUnresolved, Outline, Section};
use crate::{ACCEPT_FILE, reading::parser};

/// A port at which Asterisk listens, or to which a Service leads.
pub type Port = (Protocol, u16);

/// The files of the other channel drivers, each with the options of which an account or a line has one.
const OTHER_DRIVERS: [(&str, &[&str]); 8] = [
    ("iax.conf", &["type", "register"]),
    ("chan_dahdi.conf", &["channel", "dahdichan"]),
    ("ooh323.conf", &["type"]),
    ("unistim.conf", &["device"]),
    ("skinny.conf", &["device"]),
    ("mgcp.conf", &["line"]),
    ("sccp.conf", &["type"]),
    ("users.conf", &["hasiax", "dahdichan"]),
];
/// The accounts of Asterisk's samples, which a server's folder usually still has.
const SAMPLE_ACCOUNTS: [&str; 7] = [
    "guest",
    "iaxtel",
    "iaxfwd",
    "demo",
    "myuser1",
    "mypeer1",
    "myfriend1",
];

/// How the transport begins that `takeover.rs` gives a pjsip.conf without sections.
pub(crate) const ADDED_TRANSPORT: &str = "[transport-udp]\ntype = transport\nprotocol = udp\n";

/// What a configuration listens for.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Listeners {
    sip_ports: Vec<Port>,
    /// SIP whose port is not known, or that comes by a proxy on loopback.
    has_indirect_sip: bool,
    /// WebRTC, IAX2, DAHDI and the like.
    has_others: bool,
    /// Its transport is the [`ADDED_TRANSPORT`], at which no phone has an account.
    is_blank: bool,
}

impl Listeners {
    pub(crate) fn read(
        files: &Files,
        transports: &[Transport],
        of_chan_sip: &[FencedPorts],
    ) -> Self {
        let mappings = RealtimeMappings::read(files).unwrap_or_default();
        let is_mapped = |family: &&str| !mappings.of(family).is_empty();
        let has_stored_transports = Stores::read(files)
            .families(&["transport"])
            .next()
            .is_some();
        let of_chan_sip = of_chan_sip.iter().map(|it| (it.protocol, it.port));
        let added = [parser::ADDITIONS, ADDED_TRANSPORT].concat();
        let pjsip = files.get("pjsip.conf");
        Self {
            is_blank: pjsip
                .is_some_and(|text| memchr::memmem::find(text, added.as_bytes()).is_some()),
            sip_ports: transports
                .iter()
                .filter_map(|it| it.port)
                .chain(of_chan_sip)
                .collect(),
            has_indirect_sip: transports.iter().any(|it| it.port.is_none())
                || is_mapped(&"pjsip.conf")
                || has_stored_transports,
            has_others: ["iax.conf", "iaxpeers", "iaxusers"].iter().any(is_mapped)
                || OTHER_DRIVERS
                    .iter()
                    .any(|(file, options)| has_account(files, file, options))
                || has_webrtc_endpoint(files),
        }
    }

    /// Whether a SIP phone gets through. `service` has the only ports at which one can arrive, if there is such a limit.
    pub fn has_sip(&self, service: Option<&[Port]>) -> bool {
        let is_reached = |port| service.is_none_or(|ports| ports.contains(port));
        self.has_indirect_sip || self.sip_ports.iter().any(is_reached)
    }

    /// The same, by a transport of the user's.
    pub fn has_own_sip(&self, service: Option<&[Port]>) -> bool {
        self.has_sip(service) && !self.is_blank
    }

    /// Why no phone gets through, with the cure.
    pub fn lack(&self, service: Option<&[Port]>) -> Option<String> {
        (!self.has_others && !self.has_sip(service)).then(|| self.why_no_sip(service))
    }

    /// Why the configuration `hash` is refused in the place of one with the listeners `before`. An IAX2 trunk that remains is no help to SIP phones.
    pub fn loss(&self, before: &Self, service: Option<&[Port]>, hash: &str) -> Option<String> {
        let loses_sip = [None, service]
            .into_iter()
            .any(|ports| before.has_sip(ports) && !self.has_sip(ports));
        let why = if loses_sip || (before.has_own_sip(None) && self.is_blank) {
            self.why_no_sip(service)
        } else if before.has_others && !self.has_others && !self.has_own_sip(service) {
            "the accounts of iax.conf, WebRTC or the like are gone, and there is no SIP; put their file back".into()
        } else {
            return None;
        };
        Some(format!(
            "phones would get no answer: {why} (to apply it all the same, add a file {ACCEPT_FILE} with the text {hash} to your files)"
        ))
    }

    fn why_no_sip(&self, service: Option<&[Port]>) -> String {
        let listed = |ports: &[Port]| {
            let ports = ports
                .iter()
                .map(|(protocol, port)| format!("{} {port}", protocol.as_str()));
            ports.collect::<Vec<_>>().join(", ")
        };
        match service.filter(|_| self.has_own_sip(None)) {
            Some(service) => format!(
                "SIP listens on {}, and the Service leads to {}; correct `bind` in pjsip.conf, or set targetPort in spec.network.service.ports",
                listed(&self.sip_ports),
                listed(service)
            ),
            None => "pjsip.conf is missing, or has no transport; supply it under that name, with a section of type = transport".into(),
        }
    }
}

fn has_section(files: &Files, file: &str, test: impl Fn(&Section) -> bool) -> bool {
    let tree = Outline::load(files, file, OnUnresolved::Ignore).unwrap_or_default();
    tree.sections.iter().any(|it| !it.is_template && test(it))
}

fn has_account(files: &Files, file: &str, options: &[&'static str]) -> bool {
    has_section(files, file, |section| {
        let is_default = file == "users.conf" && section.name.eq_ignore_ascii_case("general");
        !is_default
            && !SAMPLE_ACCOUNTS.contains(&&*section.name)
            && options.iter().any(|it| section.values(it).next().is_some())
    })
}

/// A websocket needs no transport in the files. pjsip.conf may be large, so it is parsed only if a line could say so.
fn has_webrtc_endpoint(files: &Files) -> bool {
    let may_say_so = |text: &Vec<u8>| memchr::memmem::find(text, b"webrtc").is_some();
    let says = |option| {
        move |section: &Section| section.values(option).last().is_some_and(parser::is_true)
    };
    files.values().any(may_say_so)
        && (has_section(files, "pjsip.conf", says("webrtc"))
            || has_section(files, "pjsip_wizard.conf", says("endpoint/webrtc")))
}

#[cfg(test)]
mod tests {
    use super::*;

    const UDP: (&str, &str) = ("pjsip.conf", "[udp]\ntype=transport\nbind=0.0.0.0:5060\n");
    const MOVED: (&str, &str) = ("pjsip.conf", "[udp]\ntype=transport\nbind=0.0.0.0:5070\n");
    const IAX: (&str, &str) = ("iax.conf", "[general]\n[branch]\ntype=friend\n");
    const SERVICE: Option<&[Port]> = Some(&[(Protocol::Udp, 5060)]);

    fn of(list: &[(&str, &str)]) -> Listeners {
        let files: Files = list
            .iter()
            .map(|(name, text)| ((*name).into(), text.as_bytes().into()))
            .collect();
        Listeners::read(&files, &crate::read_pjsip(&files).unwrap().0, &[])
    }

    #[test]
    fn offices_of_any_kind_have_a_listener_and_the_samples_are_none() {
        for office in [
            UDP,
            IAX,
            ("pjsip.conf", "[100]\ntype=endpoint\nwebrtc=yes\n"),
            (
                "pjsip.conf",
                "[proxied]\ntype=transport\nbind=127.0.0.1:5070\n",
            ),
            ("chan_dahdi.conf", "[channels]\nchannel => 1-15\n"),
            (
                "sorcery.conf",
                "[res_pjsip]\ntransport=realtime,ps_transports\n",
            ),
        ] {
            assert_eq!(of(&[office]).lack(SERVICE), None, "{office:?}");
        }
        let samples = [
            ("iax.conf", "[general]\n[guest]\ntype=user\n"),
            ("users.conf", "[general]\nhasiax=yes\n"),
            ("pjsip.conf", ";webrtc=yes\n"),
        ];
        assert!(
            of(&samples)
                .lack(None)
                .unwrap()
                .starts_with("pjsip.conf is missing")
        );
        assert!(
            of(&[MOVED])
                .lack(SERVICE)
                .unwrap()
                .contains("UDP 5070, and the Service leads to UDP 5060")
        );
    }

    #[test]
    fn a_change_may_not_take_away_sip_or_the_last_other_listener() {
        let is_refused =
            |before: &[_], now: &[_], service| of(now).loss(&of(before), service, "").is_some();
        assert!(
            is_refused(&[UDP], &[], None)
                && is_refused(&[UDP, IAX], &[IAX], None)
                && is_refused(&[IAX], &[], None)
        );
        assert!(is_refused(&[UDP], &[MOVED], SERVICE) && is_refused(&[MOVED], &[], SERVICE));
        let during_a_move: &[Port] = &[(Protocol::Udp, 5060), (Protocol::Udp, 5070)];
        assert!(
            !is_refused(&[UDP], &[MOVED], Some(during_a_move))
                && !is_refused(&[UDP], &[MOVED], None)
        );
        assert!(
            !is_refused(&[UDP, IAX], &[UDP], SERVICE)
                && !is_refused(&[IAX], &[IAX], SERVICE)
                && !is_refused(&[], &[], None)
        );
    }

    #[test]
    fn the_transport_of_an_empty_file_takes_the_place_of_no_listener() {
        let text = format!("{}{ADDED_TRANSPORT}bind = 192.0.2.50\n", parser::ADDITIONS);
        let emptied = ("pjsip.conf", &*text);
        let loss = |before: &[_], now: &[_]| of(now).loss(&of(before), None, "h");
        assert!(
            loss(&[UDP], &[emptied])
                .unwrap()
                .contains("has no transport")
        );
        assert!(
            loss(&[emptied, IAX], &[emptied])
                .unwrap()
                .contains("iax.conf")
        );
        assert_eq!(loss(&[emptied], &[emptied, IAX]), None);
        assert_eq!(loss(&[emptied], &[UDP]), None);
        assert_eq!(of(&[emptied]).lack(None), None);
    }
}
