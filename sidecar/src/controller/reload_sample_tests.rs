//! The datagram in which released versions report a configuration that works. They refuse it with any other field.

#[test]
fn datagram() {
    pbx_testkit::samples::assert_exact_round_trip::<super::ConfigVerified>(include_str!(
        "samples/0.1.0/configuration-works.json"
    ));
}
