//! The datagram in which released versions report a fault of Asterisk. They refuse it with any other field.

#[test]
fn datagram() {
    pbx_testkit::samples::assert_exact_round_trip::<super::FaultMessage>(include_str!(
        "samples/0.1.0/faults.jsonl"
    ));
}
