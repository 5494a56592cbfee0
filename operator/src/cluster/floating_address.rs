//! Holds back a new cluster whose floating address another one has. On a common machine their fences would silence each other, so it gets no pods. Pure.

use std::net::IpAddr;
use std::sync::Arc;

use kube::ResourceExt as _;
use pbx_crds::PbxCluster;
use pbx_crds::network::VipSpec;

#[derive(Debug, thiserror::Error)]
#[error(
    "the PbxCluster {other} has the floating address {ip} too: choose another in spec.network.vip, or delete that cluster. \
     If the two never run at once, or are in separate networks and on separate machines, set takeIfInUse to true for that address"
)]
pub struct AddressInUse {
    ip: IpAddr,
    other: String,
}

/// For a cluster without pods. Of two that have never served, the older one has the address. A hibernated one keeps it, since it wakes unchecked.
/// One that `has_claims` may have served, and lost its status when it was deleted and applied again.
pub fn check(
    cluster: &PbxCluster,
    has_claims: bool,
    all: &[Arc<PbxCluster>],
) -> Result<(), AddressInUse> {
    let rank = |it: &PbxCluster| {
        (
            !has_served(it),
            it.creation_timestamp(),
            it.namespace(),
            it.name_any(),
        )
    };
    let is_before = |it: &&Arc<PbxCluster>| {
        it.uid() != cluster.uid() && rank(it) < rank(cluster) && (!has_claims || has_served(it))
    };
    let wanted = cluster
        .spec
        .network
        .vip
        .iter()
        .filter(|vip| !vip.take_if_in_use && !has_served(cluster));
    for ip in wanted.filter_map(ip_of) {
        let has_it =
            |it: &&Arc<PbxCluster>| it.spec.network.vip.iter().any(|vip| ip_of(vip) == Some(ip));
        if let Some(other) = all
            .iter()
            .filter(has_it)
            .filter(is_before)
            .min_by_key(|it| rank(it))
        {
            let other = format!(
                "{}/{}",
                other.namespace().unwrap_or_default(),
                other.name_any()
            );
            return Err(AddressInUse { ip, other });
        }
    }
    Ok(())
}

fn has_served(cluster: &PbxCluster) -> bool {
    cluster
        .status
        .as_ref()
        .is_some_and(|it| !it.failover_history.is_empty())
}

fn ip_of(vip: &VipSpec) -> Option<IpAddr> {
    vip.address.split('/').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn cluster(name: &str, day: u8, address: &str) -> PbxCluster {
        let created = format!("2030-01-0{day}T00:00:00Z");
        serde_json::from_value(json!({
            "metadata": {"name": name, "namespace": name, "uid": name, "creationTimestamp": created},
            "spec": {"asterisk": {"image": "asterisk", "config": {}}, "network": {"mode": "Host", "vip": [{"address": address, "interface": "eth0"}]}},
        }))
        .unwrap()
    }

    #[test]
    fn the_younger_of_two_clusters_with_one_address_waits_unless_take_if_in_use_is_set() {
        let (shop, mut copy) = (
            cluster("shop", 1, "2001:db8::50/64"),
            cluster("copy", 2, "2001:DB8:0::50/128"),
        );
        let all = [shop.clone(), copy.clone()].map(Arc::new);
        check(&shop, false, &all).unwrap();
        check(&cluster("third", 3, "2001:db8::51/64"), false, &all).unwrap();
        assert_eq!(check(&copy, false, &all).unwrap_err().other, "shop/shop");
        check(&copy, true, &all).unwrap();
        copy.spec.network.vip[0].take_if_in_use = true;
        check(&copy, false, &all).unwrap();
    }

    #[test]
    fn a_cluster_that_has_served_keeps_its_address_also_while_it_is_hibernated() {
        let (copy, mut shop) = (
            cluster("copy", 1, "192.0.2.50/24"),
            cluster("shop", 2, "192.0.2.50/24"),
        );
        shop.spec.hibernate = true;
        let history = &mut shop.status.get_or_insert_default().failover_history;
        history.push(crate::testing::change(1, None, "shop-0"));
        let all = [shop.clone(), copy.clone()].map(Arc::new);
        check(&shop, false, &all).unwrap();
        assert_eq!(check(&copy, true, &all).unwrap_err().other, "shop/shop");
    }
}
