//! Three hosts that recover calls, with phones that answer at once, for tests that look into Asterisk's channels.

use std::net::SocketAddrV4;
use std::time::Duration;

use pbx_crds::calls::CallsSpec;
use pbx_crds::cluster::FailoverSpec;
use pbx_testkit::ami_client::{AmiEndpoint, Client};
use pbx_tests::bare_hosts::{BareHosts, BareSettings, PBX, phone_section};
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::netns::run_in;
use pbx_tests::phone::Phone;

pub const TIMEOUT: Duration = Duration::from_secs(40);
const NUMBERS: [&str; 2] = ["100", "101"];

pub struct RecoveringPbx {
    pub phones: [Phone; 2],
    pub hosts: BareHosts,
}

impl RecoveringPbx {
    /// `calls.recover` is set, whatever `calls` says.
    pub fn start(name: &str, calls: CallsSpec, files: &[(&str, &str)]) -> Self {
        Self::start_with(name, calls, files, "send_pai=yes")
    }

    /// With these options in the phones' endpoints. A `phones.conf` among the files is appended to theirs.
    pub fn start_with(name: &str, calls: CallsSpec, files: &[(&str, &str)], options: &str) -> Self {
        let phones = NUMBERS
            .map(|number| phone_section(number, options))
            .concat();
        let (further, files): (Vec<_>, Vec<_>) =
            files.iter().copied().partition(|it| it.0 == "phones.conf");
        let phones = further.iter().fold(phones, |all, (_, text)| all + text);
        let files = files.into_iter().chain([("phones.conf", &*phones)]);
        let hosts = BareHosts::start_with(BareSettings {
            calls: CallsSpec {
                recover: true,
                ..calls
            },
            failover: long_deadtime(),
            clients: 3,
            has_vip: true,
            files: files
                .map(|(name, text)| (name.into(), text.into()))
                .collect(),
            ..BareSettings::plain(name, 3)
        })
        .unwrap();
        hosts.wait_healthy(TIMEOUT).unwrap();
        let phones = [0, 1].map(|index| {
            let host = hosts.host(hosts.count() + index);
            let phone = Phone::start(&host.path(), host.address, NUMBERS[index]).unwrap();
            phone.register(PBX, 600).unwrap();
            phone
        });
        Self { phones, hosts }
    }

    pub fn call(&self, extension: &str) -> Call {
        let caller = self.hosts.host(self.hosts.count() + 2);
        Call::begin_with_audio(&caller.path(), caller.address, PBX, extension).unwrap()
    }

    pub fn active(&self) -> usize {
        self.hosts.wait_healthy(TIMEOUT).unwrap()
    }

    /// Waits until the calls are at rest, and the standbys have them; returns the active.
    pub fn wait_replicated(&self) -> usize {
        self.hosts.wait_calls_replicated(TIMEOUT).unwrap()
    }

    /// Waits until no host knows a call.
    pub fn wait_idle(&self) {
        self.hosts
            .wait_metrics(&["pbxha_call_legs 0"], TIMEOUT)
            .unwrap();
    }

    /// Kills the active's Asterisk, and waits until `calls` are back and `count` calls are counted as recovered.
    pub fn fail_over(&self, calls: &mut [&mut Call], count: u32) {
        let active = self.wait_replicated();
        self.hosts.kill_asterisk(active).unwrap();
        std::thread::scope(|scope| {
            for call in calls {
                scope.spawn(|| call.wait_reinvite(TIMEOUT).unwrap());
            }
        });
        self.hosts.wait_recovered(active, count).unwrap();
    }

    /// Runs a command on the node that serves.
    pub fn console(&self, command: &str) -> String {
        let active = self.hosts.actives().first().copied();
        let printed = self
            .hosts
            .console(active.unwrap_or_else(|| self.active()), command);
        printed.unwrap()
    }

    /// Waits until a command prints all of `parts`; returns its output.
    pub fn wait_printed(&self, command: &str, parts: &[&str]) -> String {
        let mut printed = String::new();
        let waited = wait_until(command, TIMEOUT / 2, || {
            printed = self.console(command);
            Ok(parts.iter().all(|part| printed.contains(part)))
        });
        assert!(
            waited.is_ok(),
            "`{command}` lacks one of {parts:?}:\n{printed}"
        );
        printed
    }

    /// The name of the only channel that begins so.
    pub fn channel(&self, start: &str) -> String {
        let rows = self.wait_printed("core show channels concise", &[start]);
        let mut names = rows.lines().filter_map(|row| row.split('!').next());
        names
            .find(|name| name.starts_with(start))
            .unwrap()
            .to_owned()
    }

    /// Sends an action through the hub of the node that serves; returns the answer.
    pub fn ami(&self, action: &str, headers: &[(&str, &str)]) -> String {
        self.client().request(action, headers).unwrap()
    }

    /// A client of the hub of the node that serves.
    pub fn client(&self) -> Client {
        let host = self.hosts.host(self.active());
        let address = SocketAddrV4::new(host.address, 5038);
        let client = run_in(&host.path(), || {
            Client::connect(AmiEndpoint {
                address,
                user: "desk",
            })
        });
        client.unwrap().unwrap()
    }
}

/// A sidecar that is restarted on a busy machine keeps the role.
pub fn long_deadtime() -> FailoverSpec {
    serde_yaml::from_str("{keepalive: 300ms, warntime: 1500ms, deadtime: 5s}").unwrap()
}

/// Sends DTMF digits, slowly enough for Asterisk's features.
pub fn press(call: &Call, digits: &str) {
    for digit in digits.chars() {
        call.send_dtmf(digit).unwrap();
        std::thread::sleep(Duration::from_millis(250));
    }
}
