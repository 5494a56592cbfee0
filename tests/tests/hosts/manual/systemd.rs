//! Sets up two servers and a voter as docs/standalone.md says: its files, its commands and the example units, under a real systemd and as the user
//! `asterisk`.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::Result;
use pbx_crds::names::HTTP_PORT;
use pbx_crds::report::Report;
use pbx_tests::call::Call;
use pbx_tests::cluster::wait_until;
use pbx_tests::images::Profile;
use pbx_tests::netns::{HOST_LINK, Host, Lan};
use pbx_tests::progress::{output_of, tail};
use pbx_tests::test_cluster::repository;
use pbx_tests::{asterisk_chroot, http, packages, programs};
use tempfile::TempDir;

const PAGE: &str = include_str!("../../../../docs/standalone.md");
const WAIT_TIMEOUT: Duration = Duration::from_mins(1);
const VIP: SocketAddrV4 = SocketAddrV4::new(Ipv4Addr::new(198, 18, 67, 50), 5060);

struct Server {
    machine: Child,
    folder: TempDir,
    host: Host,
}

impl Server {
    /// A server on which the page's steps 1 to 3 are done, with `yaml` as the sidecar's file.
    fn boot(host: &Host, yaml: &str) -> Self {
        let ipv6 = format!("2001:db8::{}/64", host.address.octets()[3]);
        output_of(
            host.command("ip")
                .args(["addr", "add", &ipv6, "dev", HOST_LINK, "nodad"]),
        )
        .unwrap();
        let folder = tempfile::tempdir().unwrap();
        let files = folder.path().join("files");
        let yaml = yaml
            .replace("192.0.2.1", "198.18.67.")
            .replace("192.0.2.", "198.18.67.");
        let pjsip =
            format!("[udp]\ntype=transport\nbind={VIP}\n[anonymous]\ntype=endpoint\nallow=ulaw\n");
        for part in ["etc/pbx-ha/asterisk", "usr/bin"] {
            fs::create_dir_all(files.join(part)).unwrap();
        }
        for (name, text) in [
            ("sidecar.yaml", &*yaml),
            ("key", &"k".repeat(32)),
            ("asterisk/pjsip.conf", &pjsip),
            (
                "asterisk/extensions.conf",
                "[default]\nexten => 100,1,Answer()\n same => n,Echo()\n",
            ),
        ] {
            fs::write(files.join("etc/pbx-ha").join(name), text).unwrap();
        }
        let programs = programs::folder(Profile::Local).unwrap();
        for program in ["pbx-sidecar", "pbx-guard"] {
            fs::copy(programs.join(program), files.join("usr/bin").join(program)).unwrap();
        }
        output_of(
            Command::new("cp")
                .arg("-r")
                .arg(repository().join("examples"))
                .arg(files),
        )
        .unwrap();
        let mut boot = host.command("unshare");
        boot.args(["--mount", "bash"])
            .arg(repository().join("tests/assets/systemd_server.sh"))
            .arg(folder.path())
            .arg(asterisk_chroot::rootfs().unwrap());
        let server = Self {
            machine: boot.stdin(Stdio::piped()).spawn().unwrap(),
            folder,
            host: host.clone(),
        };
        // The folder distinguishes the server's root from this machine's, which its first process has for a moment.
        wait_until("systemd", WAIT_TIMEOUT, || {
            Ok(server
                .run("test -d /examples/systemd && systemctl is-system-running")
                .is_ok())
        })
        .unwrap();
        server
    }

    fn run(&self, script: &str) -> Result<String> {
        let pid = fs::read_to_string(self.folder.path().join("pid"))?;
        output_of(Command::new("nsenter").args([
            "--all",
            "--root",
            "--wd",
            "--target",
            pid.trim(),
            "bash",
            "-ec",
            script,
        ]))
    }

    fn report(&self) -> Option<Report> {
        let text = http::get(
            &self.host.path(),
            SocketAddrV4::new(self.host.address, HTTP_PORT),
            "/status",
        );
        serde_json::from_str(&text.ok()?).ok()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        // Waiting closes its input, which ends it.
        self.machine.wait().ok();
        if std::thread::panicking() {
            eprintln!("{}", tail(&self.folder.path().join("upper/log"), 30));
        }
    }
}

/// The active, once the other server is ready and a call is answered.
fn wait_healthy(servers: &[Server; 2], client: &Host) -> usize {
    let mut active = None;
    wait_until("an active and a standby", WAIT_TIMEOUT, || {
        let reports: Vec<Report> = servers
            .iter()
            .filter_map(Server::report)
            .filter(|report| report.ready)
            .collect();
        active = reports.iter().position(|report| report.detail == "Serving");
        Ok(reports.len() == 2 && active.is_some())
    })
    .unwrap();
    Call::begin(&client.path(), client.address, VIP, "100")
        .unwrap()
        .hang_up()
        .unwrap();
    active.unwrap()
}

#[test]
fn documented_systemd_setup_serves_and_survives_unit_restarts() {
    packages::ensure(&[packages::MANUAL]).unwrap();
    let lan = Lan::create("systemd", Ipv4Addr::new(198, 18, 67, 0), 4).unwrap();
    let hosts = lan.hosts();
    let files: Vec<&str> = PAGE
        .split("```")
        .filter_map(|part| part.strip_prefix("yaml\n"))
        .collect();
    let is_step = |line: &&str| {
        ["    pbx-sidecar check", "    cp ", "    systemctl "]
            .iter()
            .any(|start| line.starts_with(start))
    };
    let steps = PAGE.lines().filter(is_step).collect::<Vec<_>>().join("\n");
    let voter = Server::boot(&hosts[2], files[1]);
    voter.run(&steps.replace(" pbx-ha-asterisk", "")).unwrap();
    let servers = [
        Server::boot(&hosts[0], files[0]),
        Server::boot(&hosts[1], &files[0].replace("node: pbx-a", "node: pbx-b")),
    ];
    for server in &servers {
        server.run(&steps).unwrap();
    }
    let mut active = wait_healthy(&servers, &hosts[3]);
    assert_eq!(voter.report().unwrap().detail, "Voter");
    for command in [
        "systemctl restart pbx-ha-sidecar",
        "systemctl restart pbx-ha-asterisk",
        "systemctl stop pbx-ha-asterisk; systemctl start pbx-ha-asterisk",
        "systemctl kill --signal KILL pbx-ha-asterisk",
    ] {
        servers[active].run(command).unwrap();
        active = 1 - active;
        wait_until(command, WAIT_TIMEOUT, || {
            Ok(servers[active]
                .report()
                .is_some_and(|report| report.detail == "Serving"))
        })
        .unwrap();
        assert_eq!(wait_healthy(&servers, &hosts[3]), active, "{command}");
    }
}
