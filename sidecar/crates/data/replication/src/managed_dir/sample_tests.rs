//! The versions that a standby of a released version kept.

use pbx_crds::managed_dir::MANIFEST;
use pbx_testkit::samples::assert_round_trip;

use super::folder;
use super::store::Store;
use super::version::Version;

#[test]
fn versions_open_and_their_files_have_the_same_digests() {
    let root = tempfile::tempdir().unwrap();
    let sample = flate2::read::GzDecoder::new(&include_bytes!("samples/0.3.0/versions.tar.gz")[..]);
    tar::Archive::new(sample).unpack(&root).unwrap();
    let versions = root.path().join("pbx-ha-versions");
    let store = Store::open(root.path().join("asterisk"), versions.clone(), "b".into());
    let newest = store.newest.as_ref().unwrap();
    assert!(newest.name.number == 2 && newest.no_trial && !store.is_folder_behind());

    let files = versions.join(newest.folder_name());
    assert_round_trip::<Version>(&std::fs::read_to_string(files.join(MANIFEST)).unwrap());
    let scan = folder::scan(&files, "b").unwrap();
    assert!(newest.entries["extensions.conf"].link.is_some());
    for (name, entry) in &newest.entries {
        assert_eq!(scan.entries[name].digest, entry.digest, "{name}");
    }
}
