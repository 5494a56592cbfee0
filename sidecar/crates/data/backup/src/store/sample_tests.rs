//! A folder of archives that a released version stored. The key was made for these samples.

use std::io::{self, Read};
use std::path::Path;
use std::process::Command;

use pbx_crds::backups::{BackupsSpec, StartFromSpec};
use pbx_testkit::samples::assert_round_trip;

use crate::store::catalog::Catalog;
use crate::store::series::Condition;
use crate::store::{Store, encryption};

fn spec(release: &str) -> BackupsSpec {
    let samples =
        Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/src/store/samples")).join(release);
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
    let times = ["2027-01-02T11:02:14Z", "2027-01-02T11:02:24Z"];
    assert_open(&spec("0.4.0"), "410d2f3f782f1252", times);
    let times = ["2027-01-04T23:11:47Z", "2027-01-04T23:11:53Z"];
    assert_open(&spec("0.5.0"), "a8d0c7f9bc8b827e", times);
    let times = ["2027-01-09T14:16:21Z", "2027-01-09T14:16:28Z"];
    assert_open(&spec("0.6.0"), "fa6d1506da88f753", times);
}

#[test]
fn archives_have_their_entries_of_the_newest_catalog() {
    for release in ["0.5.0", "0.6.0"] {
        let listing = Store::open(&spec(release)).unwrap().list().unwrap();
        let archives = listing.archives();
        let entries = archives.iter().map(|it| it.entry.as_ref().unwrap());
        let keys: Vec<_> = entries.map(|entry| entry.contents.keys).collect();
        assert_eq!(keys, [1, 2]);
    }
}

#[test]
fn fields_of_a_catalog() {
    assert_round_trip::<Catalog>(include_str!("samples/0.5.0/catalog-with-kept.json"));
    assert_round_trip::<Catalog>(include_str!("samples/0.6.0/catalog-with-kept.json"));
    assert_round_trip::<Catalog>(include_str!("samples/0.5.0/catalog-every-field.json"));
    assert_round_trip::<Catalog>(include_str!("samples/0.6.0/catalog-every-field.json"));
}

fn assert_open(spec: &BackupsSpec, identity: &str, times: [&str; 2]) {
    let store = Store::open(spec).unwrap();
    let listing = store.list().unwrap();
    let [plain, encrypted] = listing.archives()[..] else {
        panic!("{listing:?}");
    };
    assert_eq!([plain.condition, encrypted.condition], [Condition::Good; 2]);
    let [plain, encrypted] = [&plain.stored, &encrypted.stored];
    for (archive, time, is_encrypted) in [(plain, times[0], false), (encrypted, times[1], true)] {
        let name = &archive.name;
        assert_eq!(
            [&name.cluster, &name.identity, &name.time.to_string()],
            ["office", identity, time]
        );
        assert_eq!(name.is_encrypted, is_encrypted);
        assert!(!name.is_incomplete);
    }
    let first = r#"{"key":"/CF/100","value":"200"}"#;
    assert_eq!(keys(store.read(plain).unwrap()).trim_end(), first);
    let later = keys(encryption::decrypt(spec, store.read(encrypted).unwrap()).unwrap());
    assert!(
        later.contains(first) && later.contains("/CF/101"),
        "{later}"
    );
}
