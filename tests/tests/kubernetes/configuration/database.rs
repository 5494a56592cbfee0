//! `examples/database.yaml` as the manual has it, with PostgreSQL on one of the machines.

use std::net::SocketAddrV4;
use std::time::Duration;

use pbx_tests::call::{Call, Caller};
use pbx_tests::cluster::wait_until;
use pbx_tests::database::{Database, EXAMPLE, Engine, PASSWORD, SERVER_NAME};
use pbx_tests::softphone::Softphone;
use pbx_tests::test_cluster::{SIP_PORT, create_namespace, is_healthy, remove_namespace};
use pbx_tests::watcher::Watcher;
use rustix::process::Signal;

use crate::support::test_cluster;

const NAMESPACE: &str = "pbx-database";
const NAME: &str = "realtime";
const WAIT_TIMEOUT: Duration = Duration::from_mins(2);

mod extended {
    use super::*;

    #[test]
    fn example_with_postgresql_keeps_its_call_and_tells_an_outage() {
        let cluster = &test_cluster().cluster;
        remove_namespace(cluster, NAMESPACE).unwrap();
        create_namespace(cluster, NAMESPACE).unwrap();
        let database = Database::start(Engine::PostgreSql, &cluster.nodes()[0].host()).unwrap();
        // The tests' own caller knows no password.
        database
            .sql("update ps_endpoints set auth = null where id = '100'")
            .unwrap();
        let watcher = Watcher::start(cluster, NAMESPACE, NAME).unwrap();
        let example = EXAMPLE.replace(SERVER_NAME, &database.host.address.to_string());
        cluster
            .apply_text(&["--namespace", NAMESPACE], &example)
            .unwrap();
        let kubectl = |words: &str| {
            let words: Vec<_> = ["--namespace", NAMESPACE]
                .into_iter()
                .chain(words.split(' '))
                .collect();
            cluster.kubectl(&words).unwrap()
        };
        let wait_healthy = || {
            let view = watcher.wait_until("a healthy cluster", WAIT_TIMEOUT, |it| {
                is_healthy(&it.status)
            });
            view.unwrap().status.active.unwrap()
        };
        let active = cluster.running_pod(NAMESPACE, &wait_healthy()).unwrap();
        let service = kubectl("get service realtime --output=jsonpath={.spec.clusterIP}");
        let service = SocketAddrV4::new(service.parse().unwrap(), SIP_PORT);
        // In a pod, so that kube-proxy keeps the phones' address.
        let (phones, address) = (
            test_cluster().active_pod().unwrap().network_namespace(),
            test_cluster().serving_address().unwrap(),
        );
        let account = format!("<sip:101@{service}>;auth_pass=change-me-101;answermode=auto");
        let listen = format!("sip_listen {address}:5070\n");
        let agent =
            Softphone::start_configured(&phones, address, address.into(), &account, &listen)
                .unwrap();
        let dial = |extension| {
            let caller = Caller {
                number: "100".into(),
                ..Caller::default()
            };
            Call::begin_with_audio_as(caller, &phones, address, service, extension)
        };
        let wait_answered = |extension| {
            wait_until(extension, WAIT_TIMEOUT, || {
                Ok(dial(extension).and_then(Call::hang_up).is_ok())
            })
            .unwrap();
            agent.wait_calls(0).unwrap();
        };
        wait_answered("400");
        let mut call = dial("101").unwrap();
        agent.wait_audio(true).unwrap();

        let mut start = database.stop().unwrap();
        let available = "get pbxcluster realtime --output=jsonpath={.status.conditions[?(@.type=='Available')]}";
        wait_until("DatabaseUnreachable", WAIT_TIMEOUT, || {
            let condition = kubectl(available);
            Ok(condition.contains("DatabaseUnreachable") && condition.contains("\"False\""))
        })
        .unwrap();
        for words in [
            "get pbxcluster,events --output=yaml",
            "logs realtime-0 --all-containers",
        ] {
            assert!(!kubectl(words).contains(PASSWORD), "{words}");
        }
        start().unwrap();
        assert_eq!(wait_healthy(), active.name);

        test_cluster()
            .asterisk_of(&active)
            .unwrap()
            .signal(Signal::KILL)
            .unwrap();
        call.wait_reinvite(WAIT_TIMEOUT).unwrap();
        call.hang_up().unwrap();
        agent.wait_calls(0).unwrap();
        database.sql("delete from cdr").unwrap();
        wait_answered("400");
        wait_until("a call record", WAIT_TIMEOUT, || {
            Ok(database.count("cdr where dst = '400'")? > 0)
        })
        .unwrap();
        // The phone cannot be dialled now. Without its mailbox in the table, Asterisk would hang up.
        database
            .sql("update ps_endpoints set aors = 'none' where id = '101'")
            .unwrap();
        let message = dial("101").unwrap();
        std::thread::sleep(Duration::from_secs(1));
        message.hang_up().unwrap();
        remove_namespace(cluster, NAMESPACE).unwrap();
    }
}
