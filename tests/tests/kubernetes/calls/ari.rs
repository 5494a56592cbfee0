//! An ARI program that reaches its door through the Service keeps its caller.

mod extended {
    use std::net::SocketAddrV4;
    use std::time::Duration;

    use pbx_tests::ari::{self, Client, Program, answer_with_tone, subject};
    use pbx_tests::call::Call;
    use pbx_tests::test_cluster::{NAME, SIP_PORT, create_namespace, is_healthy, remove_namespace};
    use pbx_tests::watcher::Watcher;
    use rustix::process::Signal;

    use crate::support::test_cluster;

    const NAMESPACE: &str = "pbx-ari";
    const TIMEOUT: Duration = Duration::from_mins(1);

    #[test]
    fn a_program_keeps_its_caller_through_a_kill_and_the_end_of_a_pod() {
        let cluster = &test_cluster().cluster;
        remove_namespace(cluster, NAMESPACE).unwrap();
        create_namespace(cluster, NAMESPACE).unwrap();
        let watcher = Watcher::start(cluster, NAMESPACE, NAME).unwrap();
        let example = include_str!("../../../../examples/office.yaml")
            .replace("\nspec:\n", "\nspec:\n  network: {service: {ports: [{name: sip, port: 5060}, {name: ari, port: 8088, protocol: TCP}]}}\n  calls: {applications: [desk]}\n  doors: {ari: {enabled: true}}\n")
            .replace("  extensions.conf:", &format!("  ari.conf: {:?}\n  extensions.conf:", ari::CONFIGURATION))
            .replace("Echo()", "Stasis(desk)");
        cluster
            .apply_text(&["--namespace", NAMESPACE], &example)
            .unwrap();
        let wait_active = |former: &str| {
            let view = watcher.wait_until("a healthy cluster", TIMEOUT, |view| {
                is_healthy(&view.status) && view.status.active.as_deref() != Some(former)
            });
            view.unwrap().status.active.unwrap()
        };
        wait_active("");
        let kubectl = |words: &[&str]| {
            cluster
                .kubectl(&[&["--namespace", NAMESPACE], words].concat())
                .unwrap()
        };
        let service = kubectl(&[
            "get",
            "service",
            NAME,
            "--output=jsonpath={.spec.clusterIP}",
        ])
        .parse()
        .unwrap();
        let netns = test_cluster().active_pod().unwrap().network_namespace();
        let program = Program::start(
            Client::new(&netns, service, ari::KEY),
            "desk",
            answer_with_tone,
        )
        .unwrap();
        let (own, pbx) = (
            test_cluster().serving_address().unwrap(),
            SocketAddrV4::new(service, SIP_PORT),
        );
        let mut call = Call::begin_with_audio(&netns, own, pbx, "100").unwrap();
        let id = subject(&program.wait("StasisStart", "", 1).unwrap()).to_owned();
        let playback = subject(&program.wait("PlaybackStarted", "", 1).unwrap()).to_owned();
        let mut active = String::new();
        for turn in 1..=2 {
            active = wait_active(&active);
            std::thread::sleep(Duration::from_secs(1));
            if turn == 1 {
                let pod = cluster.running_pod(NAMESPACE, &active).unwrap();
                pod.processes_of("asterisk").unwrap()[0]
                    .signal(Signal::KILL)
                    .unwrap();
            } else {
                kubectl(&["delete", "pod", &active, "--wait=false"]);
            }
            call.wait_reinvite(TIMEOUT).unwrap();
            program.wait_connections(turn + 1).unwrap();
            program
                .client
                .ask(&format!("GET playbacks/{playback}"))
                .unwrap();
            call.send_dtmf('5').unwrap();
            program.wait("ChannelDtmfReceived", &id, turn).unwrap();
        }
        call.hang_up().unwrap();
        program.wait("StasisEnd", &id, 1).unwrap();
        assert_eq!(program.events_on("StasisStart", "").len(), 1);
        remove_namespace(cluster, NAMESPACE).unwrap();
    }
}
