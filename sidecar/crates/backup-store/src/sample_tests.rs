//! A folder of archives that a released version stored. The key was made for these samples.

use std::io::{self, Read};
use std::path::Path;
use std::process::Command;

use pbx_crds::backups::{BackupsSpec, StartFromSpec};

use crate::series::Condition;
use crate::{Store, encryption};

fn spec() -> BackupsSpec {
    let samples = Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/src/samples/0.4.0"));
    BackupsSpec {
        folder: Some(samples.join("stored")),
        start_from: Some(StartFromSpec {
            identity_file: Some(samples.join("made-up-test.agekey")),
            ..StartFromSpec::default()
        }),
        ..BackupsSpec::default()
    }
}

/// The lines of AstDB in an archive.
fn keys(mut archive: impl Read) -> String {
    let mut file = tempfile::NamedTempFile::new().unwrap();
    io::copy(&mut archive, &mut file).unwrap();
    let mut tar = Command::new("tar");
    let output = tar.arg("-xzOf").arg(file.path()).arg("astdb").output();
    let output = output.unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

#[test]
fn archives_are_listed_by_their_names_and_open() {
    let store = Store::open(&spec()).unwrap();
    let listing = store.list().unwrap();
    let [plain, encrypted] = listing.archives()[..] else {
        panic!("{listing:?}");
    };
    assert_eq!([plain.condition, encrypted.condition], [Condition::Good; 2]);
    let [plain, encrypted] = [&plain.stored, &encrypted.stored];
    for (archive, time, is_encrypted) in [
        (plain, "2027-01-02T11:02:14Z", false),
        (encrypted, "2027-01-02T11:02:24Z", true),
    ] {
        let name = &archive.name;
        assert_eq!(
            [&name.cluster, &name.identity, &name.time.to_string()],
            ["office", "410d2f3f782f1252", time]
        );
        assert_eq!(name.is_encrypted, is_encrypted);
        assert!(!name.is_incomplete);
    }
    let first = r#"{"key":"/CF/100","value":"200"}"#;
    assert_eq!(keys(store.read(plain).unwrap()).trim_end(), first);
    let later = keys(encryption::decrypt(&spec(), store.read(encrypted).unwrap()).unwrap());
    assert!(
        later.contains(first) && later.contains("/CF/101"),
        "{later}"
    );
}
