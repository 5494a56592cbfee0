//! A line of `pbx-sidecar replay --json` in released versions.

#[test]
fn step() {
    let step = super::JsonStep {
        time: "2026-01-02T03:04:05Z".parse().unwrap(),
        at_ns: 1,
        what: "a",
        changes: &["b".into()],
        effects: &["c".into()],
        is_usual: true,
        is_different: true,
    };
    pbx_testkit::samples::assert_serializes(include_str!("samples/0.1.0/step.json"), &step);
}
