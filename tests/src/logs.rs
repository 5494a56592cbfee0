//! Keeps the logs of a test's programs with the logs of its run.

use std::fs;
use std::path::{Path, PathBuf};

use crate::cluster::Cluster;

/// The environment variable that names the run's folder. Without it nothing is kept.
pub const VARIABLE: &str = "PBXHA_LOGS";

/// Copies `log`, if there is one, to `name` in a folder of the running test.
pub fn keep(log: &Path, name: &str) {
    let Some(folder) = folder_of_test("hosts").filter(|_| log.exists()) else {
        return;
    };
    let kept = fs::create_dir_all(&folder).and_then(|()| fs::copy(log, folder.join(name)));
    if let Err(error) = kept {
        eprintln!("cannot keep {}: {error}", log.display());
    }
}

/// Keeps the logs of all pods when this test panics. Kubelet deletes them with the pods, which later tests replace.
pub fn keep_pods_on_panic(cluster: Cluster) {
    let Some(folder) = folder_of_test("kubernetes") else {
        return;
    };
    let report = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        report(panic);
        if let Err(error) = cluster.save_pod_logs(&folder) {
            eprintln!("cannot keep the pods' logs: {error:#}");
        }
    }));
}

fn folder_of_test(stage: &str) -> Option<PathBuf> {
    let run = std::env::var_os(VARIABLE)?;
    // The harness names a test's thread after the test.
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    Some(Path::new(&run).join(stage).join(test.replace("::", "/")))
}
