//! The hub's settings in released versions.

#[test]
fn settings() {
    pbx_testkit::samples::assert_round_trip::<super::AmiConfig>(include_str!(
        "samples/0.1.0/hub.json"
    ));
}
