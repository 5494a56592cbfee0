//! Asterisk's data outlives its pods where `spec.asterisk.storage` asks for volumes, which may be turned on and off while the cluster serves.

use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use pbx_tests::cluster::{Cluster, wait_until};
use pbx_tests::office::{
    Office, create_namespace, is_whole_as_asked, remove_namespace, repository,
};
use pbx_tests::scenario::pods::{delete_all, lives};
use pbx_tests::scenario::storage::{
    CLASS, Volumes, ask_for, change, console, folder_of, write_file,
};
use pbx_tests::watcher::{View, Watcher};
use serde_json::json;

use crate::support::office;

/// Asterisk writes its database once a second, and the other node has it two seconds later.
const SAVED_WITHIN: Duration = Duration::from_secs(20);
const TOLD_WITHIN: Duration = Duration::from_mins(1);
const SPOOL: &str = "/var/spool/asterisk";
const MESSAGE: &str = "voicemail/default/100/INBOX/msg0000.txt";
const OWN_FILE: &str = "fax/office.tif";
const FULL_BOX: &str = "voicemail/default/200/INBOX";
const LONG_MESSAGES: usize = 30;
const LONG_BYTES: usize = 2 << 20;
const PODS: [&str; 2] = ["office-0", "office-1"];

fn reads(office: &Office, pod: &str, file: &str) -> Option<String> {
    let spool = folder_of(office, pod, SPOOL).ok()?;
    fs::read_to_string(spool.join(file)).ok()
}

fn is_forwarded(office: &Office, pod: &str) -> bool {
    let said = console(office, pod, "database get CF 100");
    said.is_ok_and(|said| said.contains("Value: 200"))
}

/// Many long messages, which take longer to copy than a new pod takes to be trusted.
fn leave_messages(office: &Office) {
    let spool = folder_of(office, &office.active().unwrap(), SPOOL).unwrap();
    for number in 0..LONG_MESSAGES {
        let name = format!("{FULL_BOX}/msg{number:04}");
        let sound = number.to_string().repeat(LONG_BYTES);
        write_file(&spool, &format!("{name}.wav"), &sound[..LONG_BYTES]).unwrap();
        write_file(
            &spool,
            &format!("{name}.txt"),
            &format!("[message]\n;{number}\n"),
        )
        .unwrap();
    }
}

fn messages(office: &Office, pod: &str) -> usize {
    let folder = folder_of(office, pod, SPOOL).unwrap().join(FULL_BOX);
    let names = fs::read_dir(folder).into_iter().flatten().flatten();
    let names = names.filter(|entry| entry.path().extension().is_some_and(|kind| kind == "txt"));
    names.count()
}

fn says(view: &View, type_: &str, reason: &str) -> Option<String> {
    let conditions = view.status.conditions.iter();
    let mut found = conditions.filter(|one| one.type_ == type_ && one.reason == reason);
    found.next().map(|one| one.message.clone())
}

#[test]
fn volumes_are_turned_on_while_it_serves_and_keep_all_data_when_all_pods_are_lost() {
    let office = office();
    let volumes = Volumes::provide(office).unwrap();
    let standby = office.standbys().unwrap().remove(0);
    leave_messages(office);
    let found = change(office, &json!({"size": "1Gi", "storageClassName": CLASS})).unwrap();
    println!("turned on: {found:?}");
    assert_eq!(found.to, standby, "the standby is replaced first");
    assert_eq!(
        messages(office, &found.to),
        LONG_MESSAGES,
        "voicemail went with its pod"
    );

    let active = office.active().unwrap();
    let forward = console(office, &active, "database put CF 100 200").unwrap();
    assert!(forward.contains("success"), "{forward}");
    let spool = folder_of(office, &active, SPOOL).unwrap();
    write_file(&spool, MESSAGE, "[message]\n").unwrap();
    for pod in PODS {
        // The rest of the spool is copied nowhere.
        write_file(&folder_of(office, pod, SPOOL).unwrap(), OWN_FILE, pod).unwrap();
    }
    wait_until("both nodes to have what was saved", SAVED_WITHIN, || {
        let has_all =
            |pod: &&str| is_forwarded(office, pod) && reads(office, pod, MESSAGE).is_some();
        Ok(PODS.iter().all(has_all))
    })
    .unwrap();

    delete_all(office).unwrap();
    office.wait_whole().unwrap();
    for pod in PODS {
        assert!(is_forwarded(office, pod), "{pod} has lost a call forward");
        assert_eq!(reads(office, pod, MESSAGE).as_deref(), Some("[message]\n"));
        assert_eq!(reads(office, pod, OWN_FILE).as_deref(), Some(pod));
    }

    // These volumes cannot grow: the status reports that, and nothing else changes.
    let old = lives(office);
    ask_for(office, &json!({"size": "2Gi"})).unwrap();
    let told = office
        .watcher
        .wait_until("the claim that does not grow", TOLD_WITHIN, |view| {
            says(view, "Progressing", "VolumeNotGrown").is_some()
        });
    println!(
        "{:?}",
        says(&told.unwrap(), "Progressing", "VolumeNotGrown")
    );
    ask_for(office, &json!({"size": "1Gi"})).unwrap();
    office.wait_whole().unwrap();
    assert_eq!(lives(office), old, "a pod was replaced");
    drop(volumes);
    assert!(
        reads(office, PODS[0], OWN_FILE).is_none(),
        "it is off again"
    );
}

const DESK: &str = "pbx-host";
const DESKS_ADDRESS: &str = "198.18.0.201";

/// Asterisk's spool in a pod with floating addresses, and the pod's UID.
fn at_desk(cluster: &Cluster, pod: &str) -> anyhow::Result<(PathBuf, String)> {
    let pod = cluster.running_pod(DESK, pod)?;
    let asterisk = pod.processes_of("asterisk")?[0].pid;
    Ok((format!("/proc/{asterisk}/root{SPOOL}").into(), pod.uid))
}

mod extended {
    use super::*;

    #[test]
    fn a_volume_that_does_not_come_is_named_and_keeps_nobody_from_serving() {
        let office = office();
        let _volumes = Volumes::provide(office).unwrap();
        let (active, standby) = (
            office.active().unwrap(),
            office.standbys().unwrap().remove(0),
        );
        ask_for(
            office,
            &json!({"size": "1Gi", "storageClassName": "no-such-class"}),
        )
        .unwrap();
        let claim = format!("claim asterisk-data-{standby}");
        let view = office
            .watcher
            .wait_until("the claim in the conditions", TOLD_WITHIN, |view| {
                let conditions = view.status.conditions.iter();
                let mut redundant = conditions.filter(|one| one.type_ == "Redundant");
                redundant.any(|one| one.status == "False" && one.message.contains(&claim))
            })
            .unwrap();
        println!("{:?}", view.status.conditions);
        assert_eq!(view.status.active, Some(active.clone()));
        // Without it the pod is made as before, and the active never went.
        ask_for(office, &json!(null)).unwrap();
        let whole = office
            .watcher
            .wait_until("it to be whole", TOLD_WITHIN * 2, is_whole_as_asked);
        assert_eq!(whole.unwrap().status.active, Some(active));
    }

    #[test]
    fn with_floating_addresses_a_node_that_gets_a_new_claim_gets_voicemail_too() {
        let office = office();
        let cluster = &office.cluster;
        let _volumes = Volumes::provide(office).unwrap();
        remove_namespace(cluster, DESK).unwrap();
        create_namespace(cluster, DESK).unwrap();
        let privileged = "pod-security.kubernetes.io/enforce=privileged";
        let label = ["label", "namespace", DESK, "--overwrite", privileged];
        cluster.kubectl(&label).unwrap();
        let watcher = Watcher::start(cluster, DESK, "desk").unwrap();
        let example = repository().join("examples/floating-address.yaml");
        let storage = format!("asterisk:\n    storage: {{size: 1Gi, storageClassName: {CLASS}}}");
        let text = fs::read_to_string(example).unwrap();
        let text = text.replace("192.0.2.50", DESKS_ADDRESS);
        let text = text.replace("asterisk:\n", &format!("{storage}\n"));
        cluster.apply_text(&["--namespace", DESK], &text).unwrap();
        let whole = watcher.wait_until("a whole system", TOLD_WITHIN, is_whole_as_asked);
        let active = whole.unwrap().status.active.unwrap();
        let standby = if active == "desk-0" {
            "desk-1"
        } else {
            "desk-0"
        };
        let (spool, _) = at_desk(cluster, &active).unwrap();
        write_file(&spool, MESSAGE, "[message]\n").unwrap();
        let has_message = || Ok(at_desk(cluster, standby)?.0.join(MESSAGE).exists());
        wait_until("the standby to have the message", SAVED_WITHIN, has_message).unwrap();

        let (_, old) = at_desk(cluster, standby).unwrap();
        let claim = format!("asterisk-data-{standby}");
        for delete in [
            ["delete", "pvc", &claim, "--wait=false"],
            ["delete", "pod", standby, "--wait"],
        ] {
            let delete = [&delete[..], &["--namespace", DESK]].concat();
            cluster.kubectl(&delete).unwrap();
        }
        wait_until("the new pod to have the message", TOLD_WITHIN, || {
            let found = at_desk(cluster, standby).ok();
            Ok(found.is_some_and(|(spool, uid)| uid != old && spool.join(MESSAGE).exists()))
        })
        .unwrap();
        remove_namespace(cluster, DESK).unwrap();
    }
}
