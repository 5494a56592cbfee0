//! The stand-alone hub's file in released versions.

#[test]
fn file() {
    // Unknown fields are refused, so none is lost.
    serde_yaml::from_str::<super::File>(include_str!("samples/0.1.0/pbx-ami.json")).unwrap();
}
