//! The list of seeded files as released versions wrote it.

use std::fs;
use std::os::unix::fs::symlink;

use pbx_testkit::samples::assert_encodes;

use super::{Ledger, Seed, run};

#[test]
fn list_of_seeded_files() {
    let (image, volume) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    fs::create_dir(image.path().join("moh")).unwrap();
    fs::write(image.path().join("moh/a.wav"), "sound").unwrap();
    symlink("moh", image.path().join("music")).unwrap();
    let seed = Seed {
        source: image.path().into(),
        destination: volume.path().into(),
    };
    run(&seed).unwrap();
    let written = fs::read(volume.path().join(".pbx-guard-seeded")).unwrap();
    assert_eq!(Ledger::parse(&written).to_text(), written);
    assert_encodes(
        include_str!("samples/0.1.0/seeded.hex"),
        &[written],
        Clone::clone,
    );
}
