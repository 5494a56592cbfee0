//! Two servers and a voter with the package, made a cluster by `pbxctl init` and `join`.

use std::net::{Ipv4Addr, SocketAddrV4};

use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::netns::Lan;
use pbx_tests::systemd_server::{self, Server, TIMEOUT, wait_healthy};

pub const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(198, 18, 169, 50), 5060);
/// Other tests keep the processors busy.
pub const INIT: &str = "pbxctl init --yes --vip 198.18.169.50 --keepalive 250ms --warntime 1s --deadtime 3s a=198.18.169.1 b=198.18.169.2 --voter c=198.18.169.3";
/// A plain Asterisk at which extension 100 answers.
pub const PLAIN: &str = r"cd /etc/asterisk
    printf '#include transports.conf\n[anonymous]\ntype=endpoint\nallow=ulaw\n' > pjsip.conf
    printf '[udp]\ntype=transport\nbind=0.0.0.0\n[tcp]\ntype=transport\nprotocol=tcp\n' > transports.conf
    printf '[general]\n[default]\n100 => 1234,Ann\n' > voicemail.conf
    printf '[default]\nexten => 100,1,Answer()\n same => n,Echo()\n' > extensions.conf";

pub struct PackagedServers {
    pub servers: [Server; 3],
    pub lan: Lan,
}

impl PackagedServers {
    /// The package is installed, and nothing is set up.
    pub fn boot(name: &str) -> Self {
        let lan = Lan::create(name, Ipv4Addr::new(198, 18, 169, 0), 4).unwrap();
        let folder = tempfile::tempdir().unwrap();
        let package = systemd_server::package(folder.path()).unwrap();
        let servers = [0, 1, 2].map(|at| {
            let server = Server::boot(&lan.hosts()[at]).unwrap();
            server.receive(&package).unwrap();
            server.run("echo 127.0.0.1 localhost $(uname -n) > /etc/hosts; dpkg --install pbx-ha_*.deb").unwrap();
            server
        });
        Self { servers, lan }
    }

    /// Returns what `init` and `join` have printed.
    pub fn form_cluster(&self) -> String {
        self.servers[0].run(&format!("{INIT} 2>&1")).unwrap() + &self.join_others()
    }

    /// After `init`. Returns what `join` has printed.
    pub fn join_others(&self) -> String {
        let mut said = String::new();
        for (at, file) in [(2, "c.join"), (1, "b.join")] {
            self.servers[at]
                .receive(&self.servers[0].home(file).unwrap())
                .unwrap();
            said += &self.servers[at]
                .run(&format!("pbxctl join --yes {file} 2>&1"))
                .unwrap();
        }
        self.wait_healthy(0);
        said
    }

    pub fn wait_healthy(&self, active: usize) {
        wait_healthy(
            [&self.servers[0], &self.servers[1]],
            active,
            &self.lan.hosts()[3],
            VIP,
        )
        .unwrap();
    }

    pub fn call(&self, extension: &str) -> anyhow::Result<Call> {
        let client = &self.lan.hosts()[3];
        Call::begin_with_audio(&client.path(), client.address, VIP, extension)
    }

    /// Waits until `script` succeeds on a server.
    pub fn wait(&self, at: usize, script: &str) {
        let succeeded = wait_until(script, TIMEOUT, || Ok(self.servers[at].run(script).is_ok()));
        assert!(
            succeeded.is_ok(),
            "{:?}\n{}",
            self.servers[at].run(script),
            self.status()
        );
    }

    /// Waits until `pbxctl status` has this text.
    pub fn wait_status(&self, text: &str) {
        let found = wait_until(text, TIMEOUT, || Ok(self.status().contains(text)));
        assert!(found.is_ok(), "{text}: {}", self.status());
    }

    pub fn status(&self) -> String {
        self.servers[2].run("pbxctl status 2>&1 || true").unwrap()
    }

    /// The output of a script that must fail.
    pub fn refusal(&self, at: usize, script: &str) -> String {
        self.servers[at].run(&format!("! ({script}) 2>&1")).unwrap()
    }
}
