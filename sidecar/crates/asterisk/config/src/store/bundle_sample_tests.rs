//! A packed configuration as released versions send it to a peer and save it in the Secret.

use pbx_testkit::samples::assert_encodes;

use super::{AriEndpoint, Bundle, TrunkPlan, VERSION, decompress, unpack_snapshot};

#[test]
fn fields() {
    let ari = [
        Ok(AriEndpoint {
            port: 15088,
            prefix: "/p".into(),
        }),
        Err("why".to_owned()),
    ];
    assert_encodes(include_str!("../samples/0.1.0/packed.hex"), &ari, |ari| {
        let packed = Bundle {
            version: VERSION,
            hash: "hash".into(),
            source_dir: b"/config".into(),
            plan: TrunkPlan {
                registrations: vec!["a".into()],
                publishes: vec!["b".into()],
                iax_registrations: 2,
                has_chan_sip: false,
                has_ari_programs: false,
                further_modules: Vec::new(),
            },
            active: [("active.conf".into(), b"c".into())].into(),
            standby: [("standby.conf".into(), b"d".into())].into(),
            ari_endpoint: ari.clone(),
            unqualified_aors: ["100".into()].into(),
        };
        postcard::to_vec(&packed).unwrap()
    });
}

/// Unpacking computes the hash again, so this also pins the hash function.
#[test]
fn secret() {
    let folder = tempfile::tempdir().unwrap();
    let packed = decompress(include_bytes!("../samples/0.1.0/last-good.deflate")).unwrap();
    assert_eq!(
        unpack_snapshot(&packed, folder.path()).unwrap().hash,
        "131cf196fbdf"
    );
}
