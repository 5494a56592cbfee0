//! Configurations on their way to another node, and those that were kept by an earlier release.

use super::*;
use crate::reading::sources;

/// A compressed bundle in the first released format, with the files of [`Fixture`].
const FIRST_FORMAT: &[u8] = include_bytes!("bundle-1");

fn unpacked(bundle: &[u8]) -> (tempfile::TempDir, Result<Snapshot, ConfigError>) {
    let out = tempfile::tempdir().unwrap();
    let inputs = BuildInputs {
        out_dir: out.path().to_owned(),
        ..Fixture::new().inputs()
    };
    let snapshot = decompress(bundle).and_then(|bundle| unpack(&bundle, &inputs));
    (out, snapshot)
}

#[test]
fn unpacked_bundle_has_same_hash_and_local_paths() {
    let fixture = Fixture::new();
    fixture.write(
        "user/extensions.conf",
        "[default]\nexten => 1,1,AGI(/etc/asterisk/a.agi)\n",
    );
    fixture.write("user/a.agi", "#!/bin/sh\n");
    let sent = fixture.build();
    let (out, received) = unpacked(&compress(&pack(&sent).unwrap()));
    let received = received.unwrap();
    assert_eq!(received.hash, sent.hash);
    assert_eq!(received.trunks, sent.trunks);
    let dialplan = read(&received.path, "standby/extensions.conf");
    let agi_path = out.path().join("current/a.agi");
    assert!(dialplan.contains(agi_path.to_str().unwrap()), "{dialplan}");
    for copy in ["active", "standby"] {
        let files = |snapshot: &Snapshot| sources::read_dir(&snapshot.path.join(copy)).unwrap();
        assert_eq!(files(&received).len(), files(&sent).len());
    }
}

#[test]
fn damaged_or_newer_bundle_is_rejected() {
    let bundle = pack(&Fixture::new().build()).unwrap();
    let mut later = bundle.clone();
    later[0] = template::VERSION + 1;
    let mut altered = bundle.clone();
    *altered.last_mut().unwrap() ^= 1;
    let middle = altered.len() / 2;
    altered[middle] ^= 1;
    for bad in [compress(&later), compress(&altered), bundle, Vec::new()] {
        let error = unpacked(&bad).1.unwrap_err();
        assert_eq!(error.reason(), "ConfigNotReceived");
    }
}

#[test]
fn a_configuration_that_the_first_release_kept_still_opens() {
    let (_out, snapshot) = unpacked(FIRST_FORMAT);
    let snapshot = snapshot.unwrap();
    assert_eq!(snapshot.trunks.registrations, ["trunk"]);
    assert!(read(&snapshot.path, "active/pjsip.conf").starts_with(USER));
}
