//! A cluster whose namespace was deleted starts again from its backup.

mod extended {
    use std::net::SocketAddrV4;

    use pbx_crds::backups::{ACCESS_KEY_ENTRY, SECRET_KEY_ENTRY};
    use pbx_tests::call::Call;
    use pbx_tests::cluster::wait_until;
    use pbx_tests::object_store::{ACCESS_KEY, BUCKET, ObjectStore, SECRET_KEY};
    use pbx_tests::scenario::storage::Volumes;
    use pbx_tests::test_cluster::{SIP_PORT, is_healthy_and_current};
    use serde_json::json;

    use crate::data::desk::{Desk, TIMEOUT, with_volumes};
    use crate::support::test_cluster;

    const STORE_PORT: u16 = 8333;

    fn create_secret(desk: &Desk) {
        desk.kubectl(&format!(
            "create secret generic keys --from-literal={ACCESS_KEY_ENTRY}={ACCESS_KEY} --from-literal={SECRET_KEY_ENTRY}={SECRET_KEY}"
        ));
    }

    #[test]
    fn voicemail_is_heard_after_the_namespace_was_deleted_with_its_volumes() {
        let office = test_cluster();
        let machine = office.cluster.nodes()[0].host();
        let mut store = ObjectStore::start(
            &machine.path(),
            SocketAddrV4::new(machine.address, STORE_PORT),
        )
        .unwrap();
        let volumes = Volumes::provide(office).unwrap();
        let mut spec = with_volumes();
        let s3 = json!({"endpoint": store.endpoint(), "bucket": BUCKET});
        spec["backups"] = json!({"s3": s3, "secretName": "keys", "unencrypted": true, "retention": {"count": 9}, "startFrom": {"optional": true}});

        let desk = Desk::prepare(&office.cluster);
        create_secret(&desk);
        desk.apply(spec.clone());
        let message = desk.leave_message();
        // The first backup is made at once.
        store.stop().unwrap();
        desk.change(&json!({"backups": {"schedule": "* * * * *"}}));
        desk.wait_reason("BackupFailed", "");
        store.start_again().unwrap();
        let saved = desk.watcher.wait_until("a backup", TIMEOUT, |view| {
            let mut backups = view.status.backups.iter();
            backups.any(|it| it.last_good_at.is_some()) && view.status.problem.is_none()
        });
        saved.unwrap();
        drop(desk);
        volumes.replace_released(2).unwrap();

        store.stop().unwrap();
        let desk = Desk::prepare(&office.cluster);
        create_secret(&desk);
        desk.apply(spec);
        desk.wait_reason("AwaitingBackup", "");
        store.start_again().unwrap();
        desk.wait_reason("StartedFromBackup", "");
        let view = desk
            .watcher
            .wait_until("a healthy cluster", TIMEOUT, is_healthy_and_current);
        let active = view.unwrap().status.active.unwrap();
        assert_eq!(desk.message_on(&active).unwrap(), message);

        let service = desk.kubectl("get service desk --output=jsonpath={.spec.clusterIP}");
        let service = SocketAddrV4::new(service.parse().unwrap(), SIP_PORT);
        // In a pod, so that kube-proxy keeps the phone's address.
        let phone = office.active_pod().unwrap().network_namespace();
        let call =
            Call::begin_with_audio(&phone, office.serving_address().unwrap(), service, "300")
                .unwrap();
        wait_until("the message's audio", TIMEOUT, || {
            Ok(call.take_audio_gap().is_some())
        })
        .unwrap();
        call.hang_up().unwrap();
    }

    #[test]
    fn the_latest_archive_after_a_loss_is_the_one_with_the_data_and_a_large_one_is_restored() {
        let office = test_cluster();
        let machine = office.cluster.nodes()[0].host();
        let address = SocketAddrV4::new(machine.address, STORE_PORT);
        let store = ObjectStore::start(&machine.path(), address).unwrap();
        let volumes = Volumes::provide(office).unwrap();
        let mut spec = with_volumes();
        let s3 = json!({"endpoint": store.endpoint(), "bucket": BUCKET});
        spec["backups"] = json!({"s3": s3, "secretName": "keys", "unencrypted": true, "retention": {"count": 9}, "schedule": "0 0 1 1 *"});
        let desk = Desk::prepare(&office.cluster);
        create_secret(&desk);
        desk.apply(spec);
        let message = desk.leave_message();
        // More than the buffers of a port-forward hold.
        let fill = "mkdir -p /var/lib/asterisk/moh; head -c 40M /dev/urandom > /var/lib/asterisk/moh/noise";
        desk.shell(&desk.wait_clean(), fill).unwrap();
        desk.plugin(&["backup", "--now"]).assert(0, &[]);

        desk.kubectl("delete pvc --all --wait=false");
        desk.kubectl("delete pods --all --grace-period=1");
        volumes.replace_released(2).unwrap();
        desk.wait_reason("DataLost", "restore --stored latest");
        desk.wait_reason("BackupIncomplete", "DataLost");
        for _ in 0..5 {
            let restored = desk.plugin(&["restore", "--stored", "latest"]);
            restored.assert(0, &["voicemail messages"]);
        }
        let active = desk.watcher.view().status.active.unwrap();
        assert_eq!(desk.message_on(&active).unwrap(), message);
    }
}
