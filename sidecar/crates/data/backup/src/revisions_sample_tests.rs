//! A revision of the configuration as released versions list it.

#[test]
fn revision() {
    let revision = super::Revision {
        hash: "b7c98eb860fa".into(),
        since: "2026-01-02T03:04:05Z".parse().unwrap(),
        sources: super::KeptFiles::Packed([].into()),
    };
    pbx_testkit::samples::assert_serializes(include_str!("samples/0.1.0/revision.json"), &revision);
}
