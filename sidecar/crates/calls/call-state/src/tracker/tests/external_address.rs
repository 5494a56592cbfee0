//! A successor behind NAT, with the dead PBX's public address or with another.

use super::*;

/// The re-INVITE to a phone that knew the PBX at 203.0.113.7.
fn reinvite(own: Option<&[&str]>) -> String {
    let mut legs = legs_of_call();
    legs[0].external_signaling_address = Some("203.0.113.7:5070".into());
    legs[0].external_media_address = "203.0.113.7".parse().ok();
    let (mut successor, first) = promoted_with(legs);
    successor.set_external_addresses(own.map(|own| {
        let own: Vec<IpAddr> = own.iter().map(|ip| ip.parse().unwrap()).collect();
        ExternalAddresses {
            signaling: own.clone(),
            media: own,
        }
    }));
    accept_reinvite(&mut successor, ALICE, &dial_strings(&first)[0], "1")
}

#[test]
fn reinvite_names_an_address_that_leads_to_the_successor() {
    let cases: [(Option<&[&str]>, _, _); 4] = [
        (None, "203.0.113.7", 5070),
        (Some(&["198.51.100.7", "203.0.113.7"]), "203.0.113.7", 5070),
        (Some(&["2001:db8::7", "198.51.100.7"]), "198.51.100.7", 5070),
        (Some(&[]), "192.0.2.50", 5060),
    ];
    for (own, ip, port) in cases {
        let request = reinvite(own);
        assert!(request.contains(&format!("@{ip}:{port}>")), "{request}");
        assert!(request.contains(&format!("c=IN IP4 {ip}")), "{request}");
    }
}
