//! The addresses that a PBX behind NAT names to phones, where the successor may have other ones than the dead PBX: at another site.

use std::net::{IpAddr, SocketAddr};

use crate::address::socket_address;
use crate::leg::Leg;

/// The `external_signaling_address` and `external_media_address` of all transports of this node's PBX.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExternalAddresses {
    /// Those for SIP.
    pub signaling: Vec<IpAddr>,
    /// Those for RTP.
    pub media: Vec<IpAddr>,
}

impl ExternalAddresses {
    /// Host and port for the Contact of a leg whose phone is beyond the NAT.
    pub(crate) fn signaling_for(&self, leg: &Leg) -> Option<Box<str>> {
        let known = leg.external_signaling_address.as_deref()?;
        match socket_address(&format!("sip:{known}")) {
            Some(old) if !self.signaling.contains(&old.ip()) => {
                let own = same_or_first(&self.signaling, old.ip())?;
                Some(SocketAddr::new(own, old.port()).to_string().into())
            }
            _ => Some(known.into()),
        }
    }

    /// The address for its SDP.
    pub(crate) fn media_for(&self, leg: &Leg) -> Option<IpAddr> {
        same_or_first(&self.media, leg.external_media_address?)
    }
}

/// `old` if it is among `own`, or else the first of its family.
fn same_or_first(own: &[IpAddr], old: IpAddr) -> Option<IpAddr> {
    let first = || own.iter().copied().find(|ip| ip.is_ipv4() == old.is_ipv4());
    own.contains(&old).then_some(old).or_else(first)
}
