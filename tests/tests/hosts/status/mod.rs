//! What the status, the web page and the dashboard show.

mod alerts;
mod dashboard;
mod endings;
mod page;
mod phones;

use std::net::SocketAddrV4;
use std::time::Duration;

use pbx_crds::names::HTTP_PORT;
use pbx_tests::bare_hosts::{BareHosts, BareSettings};
use pbx_tests::call::Call;

const TIMEOUT: Duration = Duration::from_mins(1);
/// What Asterisk logs during the call.
const MARKUP: &str = "<img src=x onerror=alert()><b>bold</b>";

/// Three hosts and two clients. Calls are not recovered.
fn start(name: &str) -> BareHosts {
    let dialplan = format!(
        "[default]\nexten => 600,1,Log(WARNING,{MARKUP})\nsame => n,Answer()\nsame => n,Echo()\n"
    );
    BareHosts::start_with(BareSettings {
        clients: 2,
        files: vec![("extensions.conf".into(), dialplan)],
        // The start of a browser on a busy machine must not move the role.
        failover: serde_yaml::from_str("{keepalive: 300ms, warntime: 1500ms, deadtime: 3s}")
            .unwrap(),
        ..BareSettings::plain(name, 3)
    })
    .unwrap()
}

fn call(hosts: &BareHosts, active: usize) -> Call {
    let caller = hosts.host(hosts.count() + 1);
    Call::begin(&caller.path(), caller.address, hosts.sip(active), "600").unwrap()
}

/// The three hosts as the manual gives them to Prometheus.
fn targets(hosts: &BareHosts) -> [(SocketAddrV4, serde_json::Value); 3] {
    [0, 1, 2].map(|index| {
        let labels = serde_json::json!({"cluster": "office", "node": format!("pbx-{index}")});
        (
            SocketAddrV4::new(hosts.host(index).address, HTTP_PORT),
            labels,
        )
    })
}
