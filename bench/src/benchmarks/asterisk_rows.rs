//! Descriptions and goals of the rows of `cargo xtask bench asterisk`.

use pbx_tests::measure::Goal;

use super::measured::{Definition, figure};

/// All rows, in the order of the table.
pub(super) const ROWS: [Definition; 15] = [
    figure(
        "asterisk.hung_s",
        "Asterisk hung, all of it (SIGSTOP) → another node active; bare hosts",
        "s",
        Goal::Max(2.0),
    ),
    figure(
        "asterisk.hung_s.blocked",
        "… hung in its task processors, while a Ping is still answered",
        "s",
        Goal::Max(2.0),
    ),
    figure(
        "asterisk.drain",
        "Drain under 50 calls held by SIPp to the floating address of bare hosts, 10 new ones a second: calls cut",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "asterisk.drain.refused",
        "… new calls refused or not answered",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "asterisk.drain.moved_s",
        "… asked → another node active",
        "s",
        Goal::None,
    ),
    figure(
        "asterisk.drain.pod",
        "the same on Kubernetes, calls through the Service: calls cut",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "asterisk.drain.pod.refused",
        "… new calls that kube-proxy still sent to the old node",
        "calls",
        Goal::None,
    ),
    figure(
        "asterisk.drain.pod.moved_s",
        "… asked → another node active in the status",
        "s",
        Goal::None,
    ),
    figure(
        "asterisk.reload",
        "changed files on bare hosts under 50 calls: calls cut",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "asterisk.reload.took_s",
        "… changed → the active has them, a standby first",
        "s",
        Goal::None,
    ),
    figure(
        "asterisk.reload.pod",
        "changed ConfigMap under 50 calls and 10 new ones a second: calls cut",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "asterisk.reload.pod.took_s",
        "… changed → the active answers by it",
        "s",
        Goal::None,
    ),
    figure(
        "asterisk.upgrade",
        "image upgraded on Kubernetes with Drain, under the same calls: longest time without an answer",
        "ms",
        Goal::None,
    ),
    figure(
        "asterisk.upgrade.cut",
        "… calls cut",
        "calls",
        Goal::Max(0.0),
    ),
    figure(
        "asterisk.upgrade.refused",
        "… new calls refused or not answered",
        "calls",
        Goal::None,
    ),
];
