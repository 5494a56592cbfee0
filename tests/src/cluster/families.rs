//! The local cluster's address families. Each IPv4 address has a twin in IPv6, which ends with it.

use std::fmt::Display;

/// `IPv6,IPv4` or `IPv6`. Default: IPv4 alone.
const VARIABLE: &str = "PBXHA_IP_FAMILIES";
/// A unique local prefix of 96 bits.
const PREFIX: &str = "fd70:6278::";

/// The twin of an IPv4 address or network.
pub(super) fn twin(ipv4: impl Display) -> String {
    let text = ipv4.to_string();
    let network = text
        .split_once('/')
        .and_then(|(address, length)| Some((address, length.parse::<u8>().ok()?)));
    network.map_or_else(
        || format!("{PREFIX}{text}"),
        |(address, length)| format!("{PREFIX}{address}/{}", 96 + length),
    )
}

/// An address or network in each of the cluster's families, in their order.
pub(super) fn all(ipv4: impl Display) -> Vec<String> {
    let families = std::env::var(VARIABLE).unwrap_or_default();
    let of_family = |family| {
        if family == "IPv6" {
            twin(&ipv4)
        } else {
            ipv4.to_string()
        }
    };
    families.split(',').map(of_family).collect()
}

pub(super) fn first(ipv4: impl Display) -> String {
    all(ipv4).swap_remove(0)
}

pub(super) fn has_ipv6() -> bool {
    all("").contains(&twin(""))
}
