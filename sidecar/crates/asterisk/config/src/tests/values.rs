//! Files with placeholders, built by nodes with different values.

use super::*;
use crate::store::bundle;

const PJSIP: &str = "[udp]\ntype=transport\nbind=$(PBXHA_ADDRESS):5060\n[trunk]\ntype=registration\nserver_uri=$(PBXHA_TRUNK)\n[100]\ntype=endpoint\n";
/// A compressed template in its first format, with [`PJSIP`].
const FIRST_FORMAT: &[u8] = include_bytes!("../samples/0.2.0/template.deflate");

/// The node at 192.0.2.`host`, where no address floats.
fn node(host: u8) -> (Fixture, BuildInputs) {
    let fixture = Fixture::new();
    fixture.write("user/pjsip.conf", PJSIP);
    fixture.write(
        "user/extensions.conf",
        "[in]\nexten => s,1,NoOp($(PBXHA_TRUNK))\n",
    );
    let ip = IpAddr::from([192, 0, 2, host]);
    let inputs = BuildInputs {
        values: Values::from([
            ("ADDRESS".into(), ip.to_string()),
            ("TRUNK".into(), format!("sip:site{host};lr")),
        ]),
        own_address: Some(OwnAddress {
            ip,
            is_overridden: false,
        }),
        ..fixture.inputs()
    };
    (fixture, inputs)
}

fn assert_has_values_of(snapshot: &Snapshot, host: u8) {
    let pjsip = read(&snapshot.path, "active/pjsip.conf");
    for line in [
        format!("server_uri=sip:site{host}\\;lr\n"),
        format!("media_address = 192.0.2.{host}\n"),
    ] {
        assert!(pjsip.contains(&line), "{line} is not in {pjsip}");
    }
    assert_eq!(
        snapshot.transports[0].address,
        Some([192, 0, 2, host].into())
    );
    assert!(!read(&snapshot.path, "standby/pjsip.conf").contains("server_uri"));
}

#[test]
fn nodes_agree_on_the_hashes_of_files_and_dialplan() {
    let ((fixture, one), (_other, two)) = (node(1), node(2));
    let hashes = |inputs, host| {
        let snapshot = build(inputs).unwrap();
        assert_has_values_of(&snapshot, host);
        activate(&snapshot, true).unwrap();
        let dialplan = Dialplan::read(&snapshot.config_dir).unwrap();
        (snapshot.hash, dialplan.hash)
    };
    let first = hashes(&one, 1);
    assert_eq!(first, hashes(&two, 2));
    fixture.write("user/pbx-ha-accept", &first.0);
    assert!(build(&one).is_ok_and(|it| it.is_accepted && !it.skips_trial));
    fixture.write("user/pbx-ha-accept", format!("{} no-trial\n", first.0));
    assert!(build(&one).unwrap().skips_trial);
    fixture.write(
        "user/extensions.conf",
        "[in]\nexten => s,1,Log($(PBXHA_TRUNK))\n",
    );
    let changed = hashes(&one, 1);
    assert!(changed.0 != first.0 && changed.1 != first.1);
    assert!(build(&one).is_ok_and(|it| !it.is_accepted && !it.skips_trial));
}

#[test]
fn values_change_nothing_in_files_without_placeholders() {
    let (fixture, inputs) = node(1);
    fixture.write(
        "user/pjsip.conf",
        "[udp]\ntype=transport\nbind=192.0.2.1 ; $(PBXHA_ADDRESS)\n[100]\ntype=endpoint\n",
    );
    fixture.write("user/extensions.conf", "");
    let snapshot = build(&inputs).unwrap();
    assert_eq!(snapshot.hash, fixture.build().hash);
    assert_eq!(snapshot.hash, snapshot.folder_hash());
    assert_eq!(pack(&snapshot).unwrap()[0], 1, "older peers can read it");
}

#[test]
fn a_receiver_puts_in_its_own_values() {
    let ((_one, sender), (_two, mut receiver)) = (node(1), node(2));
    let sent = build(&sender).unwrap();
    let packed = pack(&sent).unwrap();
    let copy = unpack(&packed, &receiver).unwrap();
    assert_eq!(copy.hash, sent.hash);
    assert_has_values_of(&copy, 2);

    let of_older_sidecar = bundle::unpack_snapshot(&packed, &receiver.out_dir);
    assert_eq!(of_older_sidecar.unwrap_err().reason(), "ConfigNotReceived");
    let mut altered = packed.clone();
    altered[packed.len() / 2] ^= 1;
    assert_eq!(
        unpack(&altered, &receiver).unwrap_err().reason(),
        "ConfigNotReceived"
    );
    receiver.values.remove("TRUNK");
    let error = unpack(&packed, &receiver).unwrap_err().to_string();
    assert!(
        error.starts_with("extensions.conf:2: $(PBXHA_TRUNK)"),
        "{error}"
    );
}

#[test]
fn a_verified_snapshot_with_earlier_values_is_another_configuration() {
    let (_fixture, mut inputs) = node(1);
    let first = build(&inputs).unwrap();
    activate(&first, false).unwrap();
    record_verified(&first).unwrap();
    assert_eq!(load_other_verified(&inputs.out_dir, Some(&first)), None);

    inputs.values.insert("TRUNK".into(), "sip:other".into());
    let second = build(&inputs).unwrap();
    let running = load_other_verified(&inputs.out_dir, Some(&second)).unwrap();
    assert_eq!((&second.hash, &running.path), (&first.hash, &first.path));
    assert_ne!(running.hash, second.hash);
    assert_eq!(rebuild(&running, &inputs).unwrap().path, second.path);
}

#[test]
fn a_template_in_the_first_format_still_opens() {
    let (_fixture, inputs) = node(3);
    let snapshot = unpack(&decompress(FIRST_FORMAT).unwrap(), &inputs).unwrap();
    assert_has_values_of(&snapshot, 3);
}
