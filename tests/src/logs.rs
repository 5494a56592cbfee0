//! Keeps the logs of a test's programs with the logs of its run.

use std::fs;
use std::path::Path;

/// The environment variable that names the run's folder. Without it nothing is kept.
pub const VARIABLE: &str = "PBXHA_LOGS";

/// Copies `log`, if there is one, to `name` in a folder of the running test.
pub fn keep(log: &Path, name: &str) {
    let Some(run) = std::env::var_os(VARIABLE).filter(|_| log.exists()) else {
        return;
    };
    // The harness names a test's thread after the test.
    let test = std::thread::current().name().unwrap_or_default().to_owned();
    let folder = Path::new(&run).join("hosts").join(test.replace("::", "/"));
    let kept = fs::create_dir_all(&folder).and_then(|()| fs::copy(log, folder.join(name)));
    if let Err(error) = kept {
        eprintln!("cannot keep {}: {error}", log.display());
    }
}
