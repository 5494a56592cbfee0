//! The fixture of the tests on Kubernetes: the PBX that `cargo xtask test` has installed.

use std::sync::OnceLock;

use pbx_tests::test_cluster::TestCluster;

/// The PBX, once it is healthy. There is only one, and most tests break it: they run one at a time, each in a process of its own,
/// whose first call undoes what the test before has left.
pub fn test_cluster() -> &'static TestCluster {
    attached(TestCluster::attach)
}

/// The same with pods that have no volumes.
pub fn ephemeral_cluster() -> &'static TestCluster {
    attached(TestCluster::attach_without_volumes)
}

fn attached(attach: fn() -> anyhow::Result<TestCluster>) -> &'static TestCluster {
    static TEST_CLUSTER: OnceLock<TestCluster> = OnceLock::new();
    let test_cluster = TEST_CLUSTER.get_or_init(|| {
        let attached = attach().unwrap();
        pbx_tests::logs::keep_pods_on_panic(attached.cluster.clone());
        attached
    });
    test_cluster.wait_healthy().unwrap();
    test_cluster
}
