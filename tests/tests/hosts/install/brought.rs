//! The test by difference, on servers after `pbxctl init`.

use std::net::SocketAddrV4;
use std::{fs, thread};

use anyhow::Result;
use pbx_tests::brought::{Client, Files, Office, Places, Platform, compare, plain_day};
use pbx_tests::call::Call;
use pbx_tests::systemd_server::TIMEOUT;

use super::office::{PackagedServers, VIP};

struct Servers(PackagedServers);

impl Platform for Servers {
    fn clients(&self) -> [Client; 2] {
        [3, 2]
            .map(|at| &self.0.lan.hosts()[at])
            .map(|host| (host.path(), host.address))
    }

    fn sip(&self) -> SocketAddrV4 {
        VIP
    }

    fn console(&self, command: &str) -> Result<String> {
        let script = format!("pbxctl is-active > /dev/null; pbxctl console '{command}'");
        let [first, second, _] = &self.0.servers;
        first.run(&script).or_else(|_| second.run(&script))
    }

    fn write(&self, files: &Files) -> Result<()> {
        for (path, bytes) in files {
            let path = self.0.servers[0].path(path)?;
            path.parent().map_or(Ok(()), fs::create_dir_all)?;
            fs::write(path, bytes)?;
        }
        Ok(())
    }

    fn drill(&self, call: &mut Call) -> Result<()> {
        self.0.wait(2, "pbxctl status");
        thread::scope(|scope| {
            scope.spawn(|| self.0.servers[2].run("pbxctl switchover --yes").unwrap());
            call.wait_reinvite(TIMEOUT)
        })
    }

    fn log(&self) -> Result<String> {
        let logs = self.0.servers[..2].iter();
        logs.map(|it| it.run("cat /var/log/asterisk/messages.log"))
            .collect()
    }
}

fn assert_works_as_before(name: &str, office: Office) {
    let (plain, servers, places) = thread::scope(|scope| {
        let plain = scope.spawn(|| plain_day(&format!("{name}0"), office));
        let servers = Servers(PackagedServers::boot(name));
        let places = Places::of_server(servers.clients()[0].1);
        servers.write(&office.files(&places).unwrap()).unwrap();
        servers.0.form_cluster();
        (plain.join().unwrap().unwrap(), servers, places)
    });
    compare(&servers, office, &places, &plain).unwrap();
    servers.0.wait(2, "pbxctl status");
    let status = servers.0.status();
    assert!(!status.contains("arning"), "{status}");
}

#[test]
fn hosted_pbx_works_as_before() {
    assert_works_as_before("brHost", Office::Hosted);
}

mod extended {
    use super::*;

    #[test]
    fn small_office_works_as_before() {
        assert_works_as_before("brSmall", Office::Small);
    }

    #[test]
    fn files_of_a_container_work_as_before() {
        assert_works_as_before("brCont", Office::Container);
    }
}
