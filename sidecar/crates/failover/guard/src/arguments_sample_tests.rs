//! The command lines in the pods and systemd units of released versions.

use std::ffi::OsString;

#[test]
fn command_lines() {
    for line in include_str!("samples/0.1.0/command-lines.txt").lines() {
        let arguments: Vec<_> = line.split(' ').map(OsString::from).collect();
        assert!(super::parse(&arguments).is_ok(), "{line}");
    }
}
