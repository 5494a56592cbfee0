//! Heartbeats in a Lease as released versions write them.

use super::{ByteString, Lease, Seat, new_datagrams};

#[test]
fn annotation() {
    let lease = serde_json::from_str(include_str!("samples/0.1.0/detour-lease.json")).unwrap();
    let datagrams = new_datagrams(&Lease::default(), &lease, Seat(2));
    assert_eq!(datagrams, [ByteString(vec![1, 2]), ByteString(vec![3])]);
}
