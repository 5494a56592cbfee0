//! The problems that the sidecar's tasks and threads have found. A process is one node, so it has one set, which goes into that node's report.

use std::collections::BTreeMap;
use std::sync::LazyLock;

use pbx_crds::Reason;
use pbx_crds::report::Problem;
use tokio::sync::watch;

use crate::watch::Latest as _;

static PUBLISHED: LazyLock<watch::Sender<BTreeMap<Reason, String>>> =
    LazyLock::new(watch::Sender::default);

/// Sets the message of a reason, or withdraws it by `None`. Returns whether that is a change. Each reason has one publisher.
pub fn publish(reason: Reason, message: Option<String>) -> bool {
    PUBLISHED.send_if_modified(|all| {
        let is_change = all.get(&reason) != message.as_ref();
        match message {
            Some(message) => all.insert(reason, message),
            None => all.remove(&reason),
        };
        is_change
    })
}

/// All that are not withdrawn.
pub fn published() -> Vec<Problem> {
    let all = PUBLISHED.latest().into_iter();
    all.map(|(reason, message)| Problem { reason, message })
        .collect()
}

/// Wakes its owner at each change.
pub fn subscribe() -> watch::Receiver<BTreeMap<Reason, String>> {
    PUBLISHED.subscribe()
}
