//! Checks the sysctls that floating addresses need; returns one message per wrong setting.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;

use super::plan::{Vip, VipPlan};

/// The settings below `root` (`/proc/sys/net`) with which the service cannot work.
pub fn check(plan: &VipPlan, root: &Path) -> Vec<String> {
    let ipv6 = plan.addresses.iter().filter(|address| address.ip.is_ipv6());
    let interfaces: BTreeSet<&str> = ipv6.map(Vip::device).collect();
    let off = interfaces
        .into_iter()
        .filter(|interface| is_on(root.join("ipv6/conf").join(interface).join("disable_ipv6")));
    off.map(|interface| {
        format!(
            "IPv6 is off on {interface}, which has a floating IPv6 address: sysctl -w net.ipv6.conf.{interface}.disable_ipv6=0"
        )
    })
    .collect()
}

/// Whether the kernel keeps the secondary addresses of `interface`, or of `all`, when their primary one is deleted.
pub(crate) fn promotes_secondaries(interface: &str) -> bool {
    is_on(format!(
        "/proc/sys/net/ipv4/conf/{interface}/promote_secondaries"
    ))
}

fn is_on(setting: impl AsRef<Path>) -> bool {
    fs::read_to_string(setting).is_ok_and(|value| value.trim() == "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ipv6_that_is_off_is_an_error_where_an_ipv6_address_floats() {
        let root = tempfile::tempdir().unwrap();
        for interface in ["eth0", "eth1"] {
            let folder = root.path().join("ipv6/conf").join(interface);
            fs::create_dir_all(&folder).unwrap();
            fs::write(folder.join("disable_ipv6"), "1\n").unwrap();
        }
        let address = |ip: &str, interface: &str| Vip {
            ip: ip.parse().unwrap(),
            prefix: 24,
            interface: interface.into(),
            is_routed: false,
            has_route: false,
        };
        let plan = VipPlan {
            table: "pbxha_office".into(),
            addresses: vec![
                address("192.0.2.50", "eth1"),
                address("2001:db8::50", "eth0"),
            ],
            ports: Vec::new(),
            ..VipPlan::default()
        };
        let found = check(&plan, root.path());
        assert_eq!(found.len(), 1);
        assert!(found[0].ends_with("net.ipv6.conf.eth0.disable_ipv6=0"));
    }
}
