//! Every program answers `--help` and `--version`.

use std::process::Command;

use pbx_tests::programs;
use pbx_tests::progress::output_of;

#[test]
fn every_program_prints_its_usage_and_its_version() {
    let folder = programs::folder().unwrap();
    for name in ["pbx-ami", "pbx-guard", "pbx-operator", "pbx-sidecar"] {
        let output = |flag| output_of(Command::new(folder.join(name)).arg(flag)).unwrap();
        let help = output("--help").to_lowercase();
        assert!(help.contains(&format!("usage: {name}")), "{help}");
        let version = format!("{name} {}", env!("CARGO_PKG_VERSION"));
        assert_eq!(output("--version").trim(), version);
    }
}
