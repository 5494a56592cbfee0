//! Configurations on their way to another node, and those that were kept by an earlier release.

use super::super::sources;
use super::*;

/// A compressed parcel in the first released format, with the files of [`World`].
const FIRST_FORMAT: &[u8] = include_bytes!("parcel-1");

fn opened(parcel: &[u8]) -> (tempfile::TempDir, Result<Snapshot, ConfigError>) {
    let out = tempfile::tempdir().unwrap();
    let snapshot = expand(parcel).and_then(|parcel| unpack(&parcel, out.path()));
    (out, snapshot)
}

#[test]
fn another_node_has_the_same_from_a_parcel_and_reads_it_at_its_own_place() {
    let world = World::new();
    world.write(
        "user/extensions.conf",
        "[default]\nexten => 1,1,AGI(/etc/asterisk/a.agi)\n",
    );
    world.write("user/a.agi", "#!/bin/sh\n");
    let given = world.build();
    let (out, received) = opened(&compress(&pack(&given).unwrap()));
    let received = received.unwrap();
    assert_eq!(received.hash, given.hash);
    assert_eq!(received.trunks, given.trunks);
    let dialplan = read(&received.path, "standby/extensions.conf");
    let place = out.path().join("current/a.agi");
    assert!(dialplan.contains(place.to_str().unwrap()), "{dialplan}");
    for copy in ["active", "standby"] {
        let files = |snapshot: &Snapshot| sources::read_dir(&snapshot.path.join(copy)).unwrap();
        assert_eq!(files(&received).len(), files(&given).len());
    }
}

#[test]
fn a_parcel_that_is_damaged_or_of_a_release_to_come_is_refused() {
    let parcel = pack(&World::new().build()).unwrap();
    let mut later = parcel.clone();
    later[0] += 1;
    let mut altered = parcel.clone();
    *altered.last_mut().unwrap() ^= 1;
    let middle = altered.len() / 2;
    altered[middle] ^= 1;
    for bad in [compress(&later), compress(&altered), parcel, Vec::new()] {
        let error = opened(&bad).1.unwrap_err();
        assert_eq!(error.reason(), "ConfigNotReceived");
    }
}

#[test]
fn a_configuration_that_the_first_release_kept_still_opens() {
    let (_out, snapshot) = opened(FIRST_FORMAT);
    let snapshot = snapshot.unwrap();
    assert_eq!(snapshot.trunks.registrations, ["trunk"]);
    assert!(read(&snapshot.path, "active/pjsip.conf").starts_with(USER));
}
