//! The ports at which Asterisk answers other machines, and those among them that the fence leaves open. Where no address floats, only
//! `network.fence.ports` keeps a standby from answering. Pure.

use std::net::IpAddr;
use std::ops::RangeInclusive;
use std::path::Path;

use pbx_crds::Reason;
use pbx_crds::report::Problem;
use pbx_crds::service::Protocol;
use pbx_crds::sidecar_config::{FencedPorts, SidecarConfig};

use crate::error::ConfigError;
use crate::reading::sources::{self, Files};
use crate::reading::transports::Transport;
use crate::reading::tree::{OnUnresolved, Tree};
use crate::store::snapshot::{Snapshot, summarize};

/// `rtpstart` and `rtpend` where rtp.conf has none, or unreasonable ones.
const DEFAULT_RTP: (u16, u16) = (5000, 31000);
const MIN_RTP_PORT: u16 = 1024;
const IAX_PORT: u16 = 4569;

/// The fenced ports, if no address floats.
pub fn only_fenced_ports(file: &SidecarConfig) -> Option<&[FencedPorts]> {
    let network = file.network.as_ref()?;
    network.vip.is_empty().then_some(&network.fence.ports[..])
}

/// The ports of RTP and RTCP, as `rtp_reload` and `rtp_allocate_transport` of `res_rtp_asterisk.c` choose them.
pub(crate) fn rtp_ports(files: &Files) -> RangeInclusive<u16> {
    let tree = Tree::load(files, "rtp.conf", OnUnresolved::Ignore).unwrap_or_default();
    let port = |name, default| {
        let sections = tree.sections.iter();
        let mut general =
            sections.filter(|it| !it.is_template && it.name.eq_ignore_ascii_case("general"));
        let text = general.find_map(|it| it.values(name).last());
        text.map_or(default, leading_port)
    };
    let start = port("rtpstart", DEFAULT_RTP.0);
    let (start, end) = (
        start.saturating_add(start % 2),
        port("rtpend", DEFAULT_RTP.1),
    );
    let (start, end) = if start < end {
        (start, end)
    } else {
        DEFAULT_RTP
    };
    // RTP takes even ports, and its RTCP the next one.
    start..=(end | 1)
}

/// As `atoi` reads it, within Asterisk's limits.
fn leading_port(text: &str) -> u16 {
    let digits = text.split(|it: char| !it.is_ascii_digit()).next();
    let digits = digits.filter(|digits| !digits.is_empty());
    let port = digits.map_or(0, |digits| digits.parse().unwrap_or(u16::MAX));
    port.max(MIN_RTP_PORT)
}

/// The ports at which an Asterisk with the built files in `folder` answers phones and trunks.
pub fn ports_in(folder: &Path) -> Result<Vec<FencedPorts>, ConfigError> {
    let files = sources::read_dir(folder)?;
    let mut ports = entries(&crate::read_pjsip(&files)?.0, &rtp_ports(&files));
    ports.extend(crate::overlays::chan_sip::ports(&files));
    let iax = Tree::load(&files, "iax.conf", OnUnresolved::Ignore).unwrap_or_default();
    ports.extend(iax.section("general").map(|general| {
        FencedPorts {
            protocol: Protocol::Udp,
            port: general
                .values("bindport")
                .last()
                .map_or(IAX_PORT, leading_port),
            end_port: None,
        }
    }));
    Ok(ports)
}

fn entries(transports: &[Transport], rtp: &RangeInclusive<u16>) -> Vec<FencedPorts> {
    let sip = transports.iter().filter_map(|transport| transport.port);
    let sip = sip.map(|(protocol, port)| (protocol, port, None));
    let all = sip.chain([(Protocol::Udp, *rtp.start(), Some(*rtp.end()))]);
    all.map(|(protocol, port, end_port)| FencedPorts {
        protocol,
        port,
        end_port,
    })
    .collect()
}

impl Snapshot {
    /// The entries of `network.fence.ports` that cover SIP and RTP.
    pub fn ports_to_fence(&self) -> Vec<FencedPorts> {
        let mut ports = entries(&self.transports, &self.rtp_ports);
        for port in &self.chan_sip_ports {
            if !ports.contains(port) {
                ports.push(port.clone());
            }
        }
        ports
    }

    /// The ports of PJSIP and RTP at which a peer's firewall can be probed. A transport that is bound to all addresses, or by UDP to the machine's own,
    /// would take the probe itself, so its port is left out.
    pub fn ports_to_probe(&self, floating: &[IpAddr]) -> Vec<FencedPorts> {
        let is_swallowed = |ports: &FencedPorts| {
            let is_own = |ip: IpAddr| !ip.is_loopback() && !floating.contains(&ip);
            self.transports.iter().any(|it| {
                it.port == Some((ports.protocol, ports.port))
                    && it
                        .address
                        .is_none_or(|ip| ports.protocol == Protocol::Udp && is_own(ip))
            })
        };
        let mut found = Vec::new();
        for ports in entries(&self.transports, &self.rtp_ports) {
            if !is_swallowed(&ports) && !found.contains(&ports) {
                found.push(ports);
            }
        }
        found
    }

    /// The problem of ports that Asterisk uses and `fenced` lacks.
    pub fn unfenced_ports(&self, fenced: &[FencedPorts], runs_chan_sip: bool) -> Option<Problem> {
        let mut missing = missing_entries(&self.transports, &self.rtp_ports, fenced);
        let of_chan_sip = self
            .chan_sip_ports
            .iter()
            .filter(|it| runs_chan_sip && !is_covered(it.protocol, &(it.port..=it.port), fenced));
        missing.extend(of_chan_sip.map(|it| {
            format!(
                "{{protocol: {}, port: {}}} for sip.conf",
                it.protocol.as_str(),
                it.port
            )
        }));
        (!missing.is_empty()).then(|| Problem {
            reason: Reason::PortsNotFenced,
            message: format!(
                "Asterisk uses ports that are not fenced, so a standby may answer there: add to network.fence.ports {}",
                summarize(&missing)
            ),
        })
    }
}

fn missing_entries(
    transports: &[Transport],
    rtp: &RangeInclusive<u16>,
    fenced: &[FencedPorts],
) -> Vec<String> {
    let mut missing = Vec::new();
    let mut require = |protocol: Protocol, ports: RangeInclusive<u16>, purpose: &str| {
        if !is_covered(protocol, &ports, fenced) {
            let (protocol, (first, last)) = (protocol.as_str(), ports.into_inner());
            missing.push(if first == last {
                format!("{{protocol: {protocol}, port: {first}}} for {purpose}")
            } else {
                format!("{{protocol: {protocol}, port: {first}, endPort: {last}}} for {purpose}")
            });
        }
    };
    for transport in transports {
        if let Some((protocol, port)) = transport.port {
            let purpose = format!("transport {} of pjsip.conf", transport.name);
            require(protocol, port..=port, &purpose);
        }
    }
    require(Protocol::Udp, rtp.clone(), "RTP and RTCP (rtp.conf)");
    missing
}

fn is_covered(protocol: Protocol, ports: &RangeInclusive<u16>, fenced: &[FencedPorts]) -> bool {
    let mut next = *ports.start();
    loop {
        let entries = fenced.iter();
        let entries = entries.filter(|it| it.protocol == protocol && it.port <= next);
        match entries.map(|it| it.end_port.unwrap_or(it.port)).max() {
            Some(last) if last >= *ports.end() => return true,
            Some(last) if last >= next => next = last + 1,
            _ => return false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reading::transports::transports;

    fn file(name: &str, text: &str) -> Files {
        [(name.to_owned(), text.as_bytes().to_vec())].into()
    }

    #[test]
    fn rtp_ports_are_those_that_asterisk_chooses() {
        for (text, ports) in [
            ("", 5000..=31001),
            ("rtpstart=10000\nrtpend=20000", 10000..=20001),
            ("rtpstart=10001\nrtpend=19999", 10002..=19999),
            ("rtpstart=40000", 5000..=31001),
            ("rtpstart=x\nrtpend=70000 ports", 1024..=65535),
        ] {
            let files = file("rtp.conf", &format!("[general]\n{text}"));
            assert_eq!(rtp_ports(&files), ports, "{text}");
        }
    }

    #[test]
    fn each_open_port_is_named_with_its_entry() {
        let pjsip = "[t](!)\ntype=transport\nbind=192.0.2.1\n[udp](t)\n[tcp](t)\nprotocol=TCP\nbind=[::]:5070\n[tls](t)\nprotocol=tls\n\
                     [named](t)\nbind=pbx.example:5080\n[local](t)\nbind=127.0.0.1:5090\n[ws](t)\nprotocol=wss\n";
        let pjsip = Tree::load(&file("p", pjsip), "p", OnUnresolved::Fail).unwrap();
        let missing = |fenced: &[(Protocol, u16, u16)]| {
            let fenced = fenced.iter().map(|&(protocol, port, end)| FencedPorts {
                protocol,
                port,
                end_port: Some(end),
            });
            let fenced: Vec<_> = fenced.collect();
            missing_entries(&transports(&pjsip), &(10000..=20001), &fenced)
        };
        let mut fenced = vec![(Protocol::Udp, 5060, 5070), (Protocol::Udp, 10000, 20000)];
        assert_eq!(
            missing(&fenced),
            [
                "{protocol: TCP, port: 5070} for transport tcp of pjsip.conf",
                "{protocol: TCP, port: 5061} for transport tls of pjsip.conf",
                "{protocol: UDP, port: 5080} for transport named of pjsip.conf",
                "{protocol: UDP, port: 10000, endPort: 20001} for RTP and RTCP (rtp.conf)"
            ]
        );
        fenced.extend([
            (Protocol::Udp, 20001, 65535),
            (Protocol::Udp, 5080, 5080),
            (Protocol::Tcp, 5061, 5070),
        ]);
        assert_eq!(missing(&fenced), [""; 0]);
    }
}
