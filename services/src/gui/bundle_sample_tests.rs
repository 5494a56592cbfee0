//! What `init` of a released version has told other servers, and has left on its own. Only the first server had `jail.local`.

use std::collections::BTreeSet;

use super::super::{FORMAT, protections};
use super::Bundle;

const JAIL: &str = "file /etc/fail2ban/jail.local";

#[test]
fn facts() {
    let work = tempfile::tempdir().unwrap();
    let bundle = Bundle {
        root: work.path().into(),
        facts: include_str!("samples/0.4.0/pbx-ha-gui.list").into(),
        _work: work,
    };
    assert!(bundle.listed("name").eq(["FreePBX"]));
    assert!(bundle.listed("protection").eq([JAIL]));
    assert_eq!(bundle.listed("folder").count(), 4);
}

#[test]
fn state_of_format_2() {
    assert_eq!(include_bytes!("samples/0.4.0/set-up"), FORMAT);
    let listed = include_str!("samples/0.4.0/protections");
    let lacking = |present| protections::lacking(listed.lines(), &present);
    assert_eq!(lacking(BTreeSet::new()), Some(format!("the {JAIL}")));
    assert_eq!(lacking([JAIL.to_owned()].into()), None);
}
