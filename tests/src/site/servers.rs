//! The office's PBX on servers with systemd: Debian's Asterisk, which the package, `pbxctl init` and `join` may turn into a cluster.

use std::fs;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result};
use pbx_crds::managed_dir::VERSIONS;
use pbx_crds::names::HTTP_PORT;
use pbx_crds::report::ReportedRole;
use tempfile::TempDir;

use super::{
    Answers, Heal, OfficeSite, PROBE_INTERVAL, PROBE_LIMIT, SPOOL, Settings, Site,
    collected_call_records,
};
use crate::cluster::{Process, wait_until};
use crate::ctl::Ran;
use crate::database::{Database, Engine, append};
use crate::failover::{broadcast_neighbour, clients, probe_settings};
use crate::netns::{HOST_LINK, Host, Lan, processes_in};
use crate::object_store::{ACCESS_KEY, SECRET_KEY};
use crate::office::data::{Item, Kind, Write};
use crate::office::setup::{self, OfficeNetwork};
use crate::probe::{VipProbe, VipProbeSettings};
use crate::systemd_server::{self, Server};
use crate::test_cluster::SIP_PORT;

const NETWORK: Ipv4Addr = Ipv4Addr::new(198, 18, 168, 0);
const VIP: Ipv4Addr = Ipv4Addr::new(198, 18, 168, 50);
const SAVE_TIMEOUT: Duration = Duration::from_secs(6);
const INSTALL: &str = "dpkg --install pbx-ha_*.deb";
/// By the steps of docs/ami.md: the office's AMI client uses the floating address.
const OPEN_AMI: &str = r"grep -q -e voteOnly -e '^  ami:' /etc/pbx-ha/sidecar.yaml || sed -i '/^doors:/a\  ami: {anyBindaddr: true}' /etc/pbx-ha/sidecar.yaml";
/// Of the GUI's own files only those of call records stay. Prints its AMI user.
const WITH_GUI: &str = "cd /etc/asterisk; sed -n '/^.admin/,$p' manager.conf; rm extensions.conf
    cp -a res_odbc.conf cdr_adaptive_odbc.conf ../asterisk.debian; cp -a ../asterisk.debian/. .";

/// What the servers run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setup {
    /// One server with Asterisk alone.
    Plain,
    /// So many nodes, of which the last only votes.
    WithVoter(u8),
    /// So many nodes with an Asterisk.
    WithoutVoter(u8),
}

/// The servers and their network, gone when dropped.
pub struct Servers {
    /// One for each node.
    pub all: Vec<Server>,
    /// What they run.
    pub setup: Setup,
    /// They have the stand-in for FreePBX, with its MariaDB.
    pub has_gui: bool,
    /// It has the configuration, if there is one.
    pub database: Option<Database>,
    network: OfficeNetwork,
    /// The servers' hosts come first.
    pub lan: Lan,
    package: Option<PathBuf>,
    gui_writes: Mutex<Vec<Write>>,
    _folder: TempDir,
}

impl Servers {
    /// Boots and sets them up. `name` (at most 8 bytes) must be unique to the caller.
    pub fn start(
        name: &str,
        setup: Setup,
        has_database: bool,
        has_gui: bool,
        settings: Settings,
    ) -> Result<Self> {
        let count = match setup {
            Setup::Plain => 1,
            Setup::WithVoter(count) | Setup::WithoutVoter(count) => count,
        };
        // The last two hosts are the probe's client and observer. A database comes before them.
        let lan = Lan::create(
            name,
            NETWORK,
            count + setup::HOSTS + 2 * u8::from(has_database) + 1,
        )?;
        let (own, others) = lan.hosts().split_at(count.into());
        let folder = tempfile::tempdir().context("make a folder for the package")?;
        let mut site = Self {
            all: own.iter().map(Server::boot).collect::<Result<_>>()?,
            setup,
            has_gui,
            database: has_database
                .then(|| Database::start(Engine::PostgreSql, &others[usize::from(setup::HOSTS)]))
                .transpose()?,
            network: OfficeNetwork::start(others)?,
            package: (count > 1)
                .then(|| systemd_server::package(folder.path()))
                .transpose()?,
            gui_writes: Mutex::default(),
            _folder: folder,
            lan,
        };
        (0..site.nodes()).try_for_each(|node| site.prepare(node))?;
        let first = &site.all[0];
        let mut files = setup::files(site.address(), setup::PROVIDER_NAME)?;
        let modules = include_str!("../../../docker/asterisk-modules.conf");
        files.insert("modules.conf".into(), modules.into());
        if let Some(database) = &site.database {
            setup::move_into(database, &mut files)?;
            // Only the cluster gets the probe's OPTIONS, so they must cost no queries.
            let (client, observer) = clients(&site.lan);
            let (client, observer) = (client.address, observer.address);
            let identify =
                format!("[probe]\ntype=identify\nendpoint=anonymous\nmatch={client},{observer}\n");
            append(&mut files, "pjsip.conf", &identify);
            // A plain Asterisk reads it only there.
            fs::write(first.path("/etc/odbc.ini")?, &files["odbc.ini"])?;
        }
        append(
            &mut files,
            "modules.conf",
            "noload = app_voicemail_imap.so\n",
        );
        files.insert("manager.conf".into(), setup::manager_conf());
        // It has no door for the office's ARI program.
        if setup == Setup::Plain {
            files.insert(
                "http.conf".into(),
                "[general]\nenabled=yes\nbindaddr=0.0.0.0\n".into(),
            );
        }
        if has_gui {
            first.install_gui()?;
            let lines = modules
                .lines()
                .filter(|line| !line.contains("odbc") || line.contains("voicemail"));
            let modules = lines
                .chain(["noload = app_voicemail_imap.so\n"])
                .collect::<Vec<_>>()
                .join("\n");
            files.insert("modules.conf".into(), modules);
            for server in &site.all[1..site.asterisks()] {
                server.run(systemd_server::START_PACKAGES)?;
            }
            append(&mut files, "manager.conf", &first.run(WITH_GUI)?);
        }
        // A plain Asterisk has no sidecar that would turn on ARI's modules.
        let is_of_ari = |line: &&str| line.contains("res_ari") || line.contains("_stasis");
        let lines = files["modules.conf"].split_inclusive('\n');
        let modules = lines.filter(|line| !is_of_ari(line)).collect();
        files.insert("modules.conf".into(), modules);
        for (name, text) in files {
            fs::write(first.path("/etc/asterisk")?.join(name), text)?;
        }
        match setup {
            Setup::Plain => drop(first.run("systemctl enable --now asterisk")?),
            Setup::WithVoter(_) | Setup::WithoutVoter(_) => site.form_cluster(settings)?,
        }
        if settings.makes_backups && setup != Setup::Plain {
            site.set_backups()?;
        }
        Ok(site)
    }

    fn prepare(&self, node: usize) -> Result<()> {
        let (server, name_server) = (&self.all[node], self.network.outside.address);
        // overlayfs cannot rename a folder of a lower layer, so the spool is made anew.
        server.run(&format!(
            "echo nameserver {name_server} > /etc/resolv.conf; echo 127.0.0.1 localhost $(uname -n) > /etc/hosts
            cp -a {SPOOL} {SPOOL}.new; rm -r {SPOOL}; mv {SPOOL}.new {SPOOL}"
        ))?;
        // A trouble restarts it, and a GUI's servers must all have the same firewall.
        if self.has_gui {
            server.run("systemctl enable --now nftables")?;
        }
        if let Some(package) = &self.package {
            server.receive(package)?;
            server.run(INSTALL)?;
        }
        Ok(())
    }

    fn form_cluster(&self, settings: Settings) -> Result<()> {
        const FILE: &str = "/etc/pbx-ha/sidecar.yaml";
        let member = |(node, server): (usize, &Server)| {
            let voter = if node < self.asterisks() {
                ""
            } else {
                "--voter "
            };
            format!("{voter}{}={}", self.name(node), server.host.address)
        };
        let members: Vec<_> = self.all.iter().enumerate().map(member).collect();
        let members = members.join(" ");
        let recovery = if settings.recovers_calls {
            ""
        } else {
            "--no-call-recovery"
        };
        self.all[0].run(&format!(
            "pbxctl init --yes --max-deadtime {} {recovery} --vip {VIP} {members}",
            settings.max_deadtime
        ))?;
        let join = |node: usize| format!("pbxctl join {}.join", self.name(node));
        // The first of five to join finds no majority yet. It says so by 4, and is run again later (docs/servers/install.md).
        let is_early =
            |node: usize| node < self.asterisks() && 2 * (self.nodes() - node + 1) < self.nodes();
        for node in (1..self.nodes()).rev() {
            let file = format!("{}.join", self.name(node));
            self.all[node].receive(&self.all[0].home(&file)?)?;
            let tolerated = if is_early(node) { " || [ $? = 4 ]" } else { "" };
            self.all[node].run(&(join(node) + tolerated))?;
        }
        for node in (1..self.nodes()).filter(|node| is_early(*node)) {
            self.all[node].run(&join(node))?;
        }
        // By the steps of docs/ari.md.
        let mut edit = format!(
            "grep -q voteOnly {FILE} || sed -i -e '/^doors:/a\\  ari: {{listen: \"0.0.0.0:8088\"}}' -e '/^  recover: true/a\\  applications: [office]' {FILE}"
        );
        edit = format!("{edit}; {OPEN_AMI}");
        if let Some(limit) = settings.suspend_limit {
            edit = format!("{edit}; sed -i '/^failover:/a\\  suspendLimit: {limit}' {FILE}");
        }
        for server in self.all.iter().rev() {
            server.run(&format!("{edit}; systemctl restart pbx-ha-sidecar"))?;
        }
        broadcast_neighbour(&self.lan, SocketAddrV4::new(VIP, SIP_PORT))
    }

    /// By the steps of docs/backup.md.
    fn set_backups(&mut self) -> Result<()> {
        let mut backups = self.network.start_store()?;
        backups["s3"]["credentialsFile"] = "/etc/pbx-ha/s3".into();
        let set = format!(
            "printf 'AWS_ACCESS_KEY_ID={ACCESS_KEY}\\nAWS_SECRET_ACCESS_KEY={SECRET_KEY}\\n' | install -m 640 -g pbx-ha /dev/stdin /etc/pbx-ha/s3
            echo 'backups: {backups}' >> /etc/pbx-ha/sidecar.yaml; systemctl reload pbx-ha-sidecar"
        );
        let mut servers = self.all[..self.asterisks()].iter();
        servers.try_for_each(|server| server.run(&set).map(drop))
    }

    /// Adds an extension in the active's GUI, and notes whether that was acknowledged.
    pub fn add_extension(&self, number: u64) -> Result<()> {
        let (active, mut added) = (self.active()?, Ok(()));
        let write = Write::of(Item::new(Kind::Extension, &number), true, || {
            added = active.add_extension(number).map(drop);
            added.is_ok()
        });
        self.gui_writes().push(write);
        added
    }

    fn gui_writes(&self) -> MutexGuard<'_, Vec<Write>> {
        let writes = self.gui_writes.lock();
        writes.unwrap_or_else(PoisonError::into_inner)
    }

    /// The server that says that it is active.
    pub fn active(&self) -> Result<&Server> {
        let is_active = |server: &&Server| {
            server
                .report()
                .is_some_and(|it| it.role == ReportedRole::Active)
        };
        self.all
            .iter()
            .find(is_active)
            .context("no server is active")
    }

    /// The units of a node, Asterisk's first.
    pub fn units(&self, node: usize) -> &'static str {
        match self.setup {
            Setup::Plain => "asterisk",
            _ if node < self.asterisks() => "pbx-ha-asterisk pbx-ha-sidecar",
            _ => "pbx-ha-sidecar",
        }
    }

    /// Puts a new server with an empty disk in a node's place, by the steps of docs/servers/maintenance.md.
    pub fn replace(&self, node: usize) -> Result<()> {
        let (server, name) = (&self.all[node], self.name(node));
        server.power_off()?;
        let active = self.active()?;
        active.run(&format!("pbxctl join-file --yes {name}"))?;
        server.run_on_disk("rm -rf upper work")?;
        server.power_on()?;
        self.prepare(node)?;
        if self.has_gui {
            server.run(systemd_server::START_PACKAGES)?;
        }
        server.receive(&active.home(&format!("{name}.join"))?)?;
        server
            .run(&format!(
                "pbxctl join --yes {name}.join; {OPEN_AMI}; systemctl reload pbx-ha-sidecar"
            ))
            .map(drop)
    }

    /// Upgrades a node by the steps of docs/servers/upgrade.md. To dpkg the same version is an upgrade like any other.
    pub fn upgrade(&self, node: usize) -> Result<()> {
        let script =
            format!("{INSTALL}; timeout 60 pbxctl status --wait; systemctl restart pbx-ha-sidecar");
        self.all[node].run(&script).map(drop)
    }
}

impl Site for Servers {
    fn name(&self, node: usize) -> String {
        format!("pbx-{node}")
    }

    fn nodes(&self) -> usize {
        self.all.len()
    }

    fn machine(&self, node: usize) -> Result<Host> {
        Ok(self.all[node].host.clone())
    }

    fn namespace(&self, node: usize) -> Result<PathBuf> {
        Ok(self.all[node].host.path())
    }

    fn processes(&self, node: usize) -> Result<Vec<Process>> {
        processes_in(&self.all[node].host.namespace)
    }

    fn power_off(&self, node: usize) -> Result<Heal<'_>> {
        self.all[node].power_off()?;
        Ok(Box::new(move || self.all[node].power_on()))
    }

    fn ctl(&self, node: usize, words: &str) -> Result<Ran> {
        Ran::of(&mut self.all[node].command(&format!("exec timeout 60 pbxctl {words}"))?)
    }

    fn read_file(&self, name: &str) -> Result<String> {
        Ok(fs::read_to_string(
            self.active()?.path("/etc/asterisk")?.join(name),
        )?)
    }

    fn write_file(&self, name: &str, text: &str) -> Result<()> {
        let server = if self.setup == Setup::Plain {
            &self.all[0]
        } else {
            self.active()?
        };
        // As an editor does: on a full disk the old file stays.
        let (new, folder) = (server.home(name)?, server.path("/etc/asterisk")?);
        fs::write(&new, text).and_then(|()| fs::rename(new, folder.join(name)))?;
        if self.setup == Setup::Plain {
            return super::console(self, 0, "dialplan reload").map(drop);
        }
        // An edit that is in no version would stay on a server that is then lost.
        let saved = server.path(VERSIONS)?.join("newest").join(name);
        wait_until("a version with the edit", SAVE_TIMEOUT, || {
            Ok(fs::read_to_string(&saved).is_ok_and(|it| it == text))
        })
    }
}

impl OfficeSite for Servers {
    fn asterisks(&self) -> usize {
        self.nodes() - usize::from(matches!(self.setup, Setup::WithVoter(_)))
    }

    fn network(&self) -> &OfficeNetwork {
        &self.network
    }

    fn address(&self) -> Ipv4Addr {
        if self.setup == Setup::Plain {
            self.all[0].host.address
        } else {
            VIP
        }
    }

    fn call_records(&self, node: usize) -> Result<String> {
        if self.setup == Setup::Plain {
            let file = self.all[node].path("/var/log/asterisk/cdr-csv/Master.csv")?;
            return Ok(fs::read_to_string(file).unwrap_or_default());
        }
        collected_call_records(self, node, "/etc/pbx-ha/token")
    }

    fn contacts_in_table(&self) -> Result<String> {
        let read = |database: &Database| database.sql("select uri from ps_contacts");
        self.database.as_ref().map_or(Ok(String::new()), read)
    }

    fn extensions(&self, node: usize) -> Result<Vec<String>> {
        if !self.has_gui {
            return Ok(Vec::new());
        }
        let server = &self.all[node];
        let file = server.run("cat /etc/asterisk/pjsip.endpoint.conf")?;
        let rows = server.sql("select extension from asterisk.users")?;
        let in_both = rows.lines().filter(|it| file.contains(&format!("[{it}]")));
        Ok(in_both.map(str::to_owned).collect())
    }

    fn take_gui_writes(&self) -> Vec<Write> {
        std::mem::take(&mut self.gui_writes())
    }

    fn probe(&self) -> Result<Answers> {
        let mut settings = probe_settings(&self.lan, SocketAddrV4::new(VIP, SIP_PORT));
        settings.nodes.truncate(self.asterisks());
        // No phone sends to a standby as the observer does. One that answered it while its rules are flushed would first ask for it by ARP, from
        // the floating address, and all phones would learn that.
        let (_, observer) = clients(&self.lan);
        let mac = observer.mac().map(|byte| format!("{byte:02x}")).join(":");
        for server in &self.all {
            server.host.ip(&format!(
                "neighbour replace {} lladdr {mac} dev {HOST_LINK} nud permanent",
                observer.address
            ))?;
        }
        let probe = VipProbe::start(VipProbeSettings {
            interval: PROBE_INTERVAL,
            limit: PROBE_LIMIT,
            ..settings
        })?;
        Ok(Box::new(|| {
            let answers = probe.finish()?.answers.into_iter();
            Ok(answers
                .map(|answer| (answer.at, format!("pbx-{}", answer.by)))
                .collect())
        }))
    }

    fn scrape_targets(&self) -> Result<Vec<(SocketAddrV4, serde_json::Value)>> {
        let target = |(node, server): (usize, &Server)| {
            let labels = serde_json::json!({"cluster": "office", "node": self.name(node)});
            (SocketAddrV4::new(server.host.address, HTTP_PORT), labels)
        };
        Ok(self.all.iter().enumerate().map(target).collect())
    }

    fn alert_rules(&self) -> Result<String> {
        crate::deb::server_alerts()
    }

    fn save_logs(&self, folder: &Path) -> Result<()> {
        for (node, server) in self.all.iter().enumerate() {
            server.move_journal(&folder.join(format!("{}.log", self.name(node))))?;
        }
        Ok(())
    }
}
