//! Follows docs/kubernetes/tutorial.md.

use pbx_tests::programs;
use pbx_tests::test_cluster::{create_namespace, remove_namespace};
use pbx_tests::tutorial::{Tutorial, commands};

use crate::support::test_cluster;

#[test]
fn the_call_of_the_tutorial_survives_the_kill() {
    const NAMESPACE: &str = "pbx-tutorial";
    let cluster = &test_cluster().cluster;
    remove_namespace(cluster, NAMESPACE).unwrap();
    create_namespace(cluster, NAMESPACE).unwrap();
    let programs = programs::folder().unwrap();
    let tutorial = Tutorial::new(cluster, NAMESPACE, &programs).unwrap();
    let mut commands = commands();
    let removal = commands.pop().unwrap();
    let mut printed = String::new();
    for line in commands {
        let output = tutorial.run(&line).unwrap();
        println!("$ {line}\n{output}");
        printed += &output;
    }
    let moved = "kubectl wait pbx/office --for=jsonpath={.status.lastCause}=AsteriskExited";
    tutorial.run(moved).unwrap();
    tutorial.wait_first_call_heard().unwrap();
    assert!(printed.contains("SIGKILL"), "no command names the cause");
    tutorial.run(&removal).unwrap();
    assert_eq!(tutorial.run("kubectl get pbx -o name").unwrap(), "");
    remove_namespace(cluster, NAMESPACE).unwrap();
}
