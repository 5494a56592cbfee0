//! Runs the interface tests to find which kinds of unmodified clients work through a failover.

use anyhow::{Context, Result};

use crate::programs;
use crate::tools::cargo;

/// A test, and the clients that it takes through a failover.
struct ClientTest {
    test: &'static str,
    clients: &'static [&'static str],
}

const TESTS: [ClientTest; 2] = [
    ClientTest {
        test: "unmodified_clients_see_a_switchover_and_a_failover",
        clients: &[
            "PyPI websockets (SysAdm)",
            "PyPI fluent-logger (Droonga)",
            "npm @fluent-org/logger (Droonga)",
            "curl (HTTP, server-sent events)",
        ],
    },
    ClientTest {
        test: "heartbeat_and_haast_clients_see_switchover_and_node_crash",
        clients: &[
            "cl_status (Heartbeat)",
            "api_test (Heartbeat)",
            "C with libhbclient (Heartbeat)",
            "Python from HAAst's description",
        ],
    },
];

/// Which clients worked, and the tests that failed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage {
    /// Names of the clients that worked.
    pub clients: Vec<&'static str>,
    /// Names of the tests that failed.
    pub failed: Vec<String>,
}

/// Runs the tests: a few minutes.
pub fn measure() -> Result<Coverage> {
    let mut command = cargo();
    command.args([
        "test",
        "--workspace",
        "--features",
        "pbx-tests/e2e",
        "--no-fail-fast",
        "--test",
        "hosts",
        "--",
        "--test-threads=1",
    ]);
    command.env(programs::VARIABLE, programs::folder()?);
    let names = TESTS.iter().map(|through| through.test);
    let output = command
        .args(names)
        .output()
        .context("run the tests of the interfaces")?;
    Ok(worked(&String::from_utf8_lossy(&output.stdout)))
}

/// Parses the output of `cargo test`.
fn worked(output: &str) -> Coverage {
    let mut found = Coverage::default();
    for through in &TESTS {
        if has_passed(output, through.test) {
            found.clients.extend(through.clients);
        } else {
            found.failed.push(through.test.to_owned());
        }
    }
    found
}

/// A test's output may stand between its name and its result.
fn has_passed(output: &str, test: &str) -> bool {
    let Some((_, rest)) = output.split_once(&format!("::{test} ... ")) else {
        return false;
    };
    let own = rest.split("\ntest ").next().unwrap_or_default();
    own.lines().any(|line| line == "ok")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_count_only_when_their_test_passed() {
        let [events, linux_ha] = TESTS.map(|through| through.test);
        let output = format!(
            "running 1 test\ntest interfaces::{events} ... ok\n\ntest result: ok. 1 passed;\n\
             running 1 test\ntest interfaces::{linux_ha} ... FAILED\n\nfailures:\n"
        );
        let found = worked(&output);
        assert_eq!(found.clients, TESTS[0].clients);
        assert_eq!(found.failed, [linux_ha]);
        let output = format!("test interfaces::{linux_ha} ... a word of its own\nok\n");
        assert_eq!(worked(&output).clients, TESTS[1].clients);
        assert_eq!(worked("").clients, [""; 0]);
    }
}
