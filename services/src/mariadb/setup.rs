//! `init`, `join` and `leave`. Each can be repeated.

use std::fs;
use std::io::{self, Read as _};
use std::net::IpAddr;
use std::os::unix::fs::chown;
use std::path::Path;

use anyhow::{Context, Result, anyhow, bail, ensure};
use md5::{Digest as _, Md5};

use super::client::{Session, Target};
use super::connection::{Connection, IS_WRITABLE, hex, literal};
use super::files::{
    self, CNF, DUMPS, FETCHED, GOAL, Mark, Marks, SETTINGS, put_setting, setting, setting_path,
};
use super::history::Data;
use super::prerequisites::{check_addresses, check_server};
use super::procedure::Database as _;
use super::secrets::Secrets;
use super::server::{Server, remove_scratch_files};
use super::{accounts, events, firewall, settings};
use crate::system::{
    self, Account, PRIVATE, command, input, output_of, say, systemctl, text_of, warn,
};

const UNIT: &str = "mariadb.service";
const MAX_SECRETS_BYTES: u64 = 1 << 20;

/// `servers` begins with this one.
pub fn init(servers: &[IpAddr]) -> Result<()> {
    let (mut own, address) = (check_server()?, servers[0]);
    check_addresses(address, servers)?;
    let _lock = files::lock()?;
    let secrets = secrets_for(&mut own, servers)?;
    store(&secrets)?;
    Marks(own.status()?.datadir).set(Mark::Complete, "")?;
    let mut own = configure(own, address, &secrets)?;
    // A first transaction, so that each copy has a position.
    if own.status()?.logged.0.is_empty() {
        own.run_all(&["SET sql_log_bin = 1", "FLUSH PRIVILEGES"])?;
    }
    system::print_fields(&secrets.fields())
}

/// Prints what a further server joins with. MariaDB serves, so nothing is set up again.
pub fn init_again() -> Result<()> {
    let mut own = check_server()?;
    let _lock = files::lock()?;
    system::print_fields(&secrets_for(&mut own, &files::servers()?)?.fields())
}

/// Those that are stored, as far as they fit.
fn secrets_for(own: &mut Connection, servers: &[IpAddr]) -> Result<Secrets> {
    let status = own.status()?;
    let marks = Marks(status.datadir);
    ensure!(
        !files::is_set_up() || marks.data() == Data::Complete,
        "the database here is empty or half copied. Run init on the server whose data counts"
    );
    let mut servers = servers.to_vec();
    servers.sort_by_key(ToString::to_string);
    let stored = |name| fs::read(setting_path(name));
    let new_key = || {
        text_of(&[
            "openssl",
            "genpkey",
            "-algorithm",
            "RSA",
            "-pkeyopt",
            "rsa_keygen_bits:2048",
        ])
    };
    let key = stored("key.pem").or_else(|_| new_key().map(String::into_bytes))?;
    let is_same_cluster = files::servers().is_ok_and(|it| it == servers);
    Ok(Secrets {
        port: own.row("SELECT @@port")?,
        password: accounts::password()
            .or_else(|_| text_of(&["openssl", "rand", "-hex", "16"]))?
            .trim()
            .into(),
        runs_events: status.runs_events || setting_path("events").exists(),
        certificate: match stored("certificate.pem") {
            Ok(certificate) if is_same_cluster => certificate,
            _ => new_certificate(&key, &servers)?,
        },
        servers,
        key,
    })
}

fn new_certificate(key: &[u8], servers: &[IpAddr]) -> Result<Vec<u8>> {
    let names: Vec<_> = servers.iter().map(|it| format!("IP:{it}")).collect();
    let mut openssl = command("openssl");
    openssl.args([
        "req",
        "-x509",
        "-new",
        "-key",
        "/dev/stdin",
        "-subj",
        "/CN=pbx-ha",
        "-days",
        "36500",
        "-addext",
    ]);
    output_of(
        openssl
            .arg(format!("subjectAltName={}", names.join(",")))
            .stdin(input(key)?),
    )
}

pub fn join(address: IpAddr) -> Result<()> {
    let mut own = check_server()?;
    let mut bytes = Vec::new();
    let _ = io::stdin().take(MAX_SECRETS_BYTES).read_to_end(&mut bytes);
    let text = pbx_support::text::decode(&bytes).unwrap_or_default();
    let public_key = |arguments: &[&str], pem: &[u8]| {
        output_of(command("openssl").args(arguments).stdin(input(pem).ok()?)).ok()
    };
    let is_pair = |it: &Secrets| {
        let of_certificate = public_key(&["x509", "-noout", "-pubkey"], &it.certificate);
        of_certificate.is_some() && of_certificate == public_key(&["pkey", "-pubout"], &it.key)
    };
    let secrets = Secrets::parse(&text).filter(is_pair);
    let secrets = secrets
        .context("the input is not what init printed on the first server, or not all of it")?;
    check_addresses(address, &secrets.servers)?;
    let port = secrets.port;
    ensure!(
        own.row::<u16>("SELECT @@port")? == port,
        "the first server's MariaDB has port {port}. Give this one the same"
    );
    let _lock = files::lock()?;
    // Data that was complete in another cluster does not count in this one.
    if !files::is_set_up() || setting("password").ok().as_ref() != Some(&secrets.password) {
        own.run_all(&["STOP SLAVE", "RESET SLAVE ALL"])?;
        Marks(own.status()?.datadir).clear(&[Mark::Complete, Mark::Saved, Mark::Handed])?;
        system::remove(FETCHED)?;
    }
    store(&secrets)?;
    configure(own, address, &secrets).map(drop)
}

fn store(secrets: &Secrets) -> Result<()> {
    let group = Account::named("mysql")?.gid;
    system::make_folder(SETTINGS, 0o750)?;
    chown(SETTINGS, Some(0), Some(group))?;
    put_setting("password", &secrets.password)?;
    system::put(setting_path("key.pem"), (0o640, group), &secrets.key)?;
    system::put(
        setting_path("certificate.pem"),
        (0o640, group),
        &secrets.certificate,
    )?;
    let servers: Vec<_> = secrets.servers.iter().map(ToString::to_string).collect();
    put_setting("servers", &servers.join("\n"))?;
    put_setting("port", &secrets.port.to_string())?;
    if secrets.runs_events {
        system::put(setting_path("events"), PRIVATE, b"")
    } else {
        system::remove(setting_path("events"))
    }
}

/// Writes MariaDB's settings, and restarts it unless it runs with them.
fn configure(mut own: Connection, address: IpAddr, secrets: &Secrets) -> Result<Connection> {
    let present: Option<String> =
        own.row("SELECT IF(@@skip_networking, NULL, IFNULL(@@bind_address, ''))")?;
    // A clone of another server has that server's ID, and another address.
    let is_same = setting("address").is_ok_and(|it| it == address.to_string());
    let present_id = settings::server_id_in(&fs::read_to_string(CNF).unwrap_or_default());
    let (id, bind_address) = (
        present_id
            .filter(|_| is_same)
            .unwrap_or_else(|| settings::server_id(address)),
        settings::bind_address(present.as_deref(), address),
    );
    put_setting("address", &address.to_string())?;
    put_setting("datadir", &own.status()?.datadir.to_string_lossy())?;
    put_setting(
        "client.cnf",
        &settings::of_client(secrets.port, &secrets.password),
    )?;
    systemctl(&["enable", UNIT])?;
    let (was_set_up, text) = (files::is_set_up(), settings::of_server(id, &bind_address));
    system::put(CNF, (0o644, 0), text.as_bytes())?;
    match firewall::update() {
        Ok(true) => say(&format!(
            "MariaDB also listens at {address}, where nftables admits only the cluster's servers"
        )),
        Ok(false) => {}
        Err(error) if was_set_up => return Err(error),
        Err(error) => return system::remove(CNF).and(Err(error)),
    }
    let fingerprint = hex(Md5::digest(
        [text.as_bytes(), &secrets.certificate].concat(),
    ));
    if !was_set_up || setting("running").ok().as_ref() != Some(&fingerprint) {
        say("restarting MariaDB");
        own = match restart(id, &bind_address) {
            Err(error) if !was_set_up => {
                system::remove(CNF)?;
                systemctl(&["restart", UNIT])?;
                firewall::remove()?;
                bail!("{error:#}. MariaDB has its former settings again");
            }
            restarted => restarted?,
        };
        put_setting("running", &fingerprint)?;
    }
    accounts::make(&mut own)?;
    Session::open(Target::Address(address))?.rows("SELECT 1").map_err(|error| {
        anyhow!("MariaDB cannot be reached at {address} as the other servers will try: {error:#}. See this server's clock, its firewall, and mariadb.socket if that is in use")
    })?;
    Ok(own)
}

fn restart(id: u32, bind_address: &str) -> Result<Connection> {
    ensure!(
        systemctl(&["restart", UNIT]).is_ok(),
        "MariaDB does not start with {CNF}. See journalctl -u mariadb"
    );
    let mut own = Connection::open()?;
    let conditions = [
        ("server_id", format!("@@server_id = {id}")),
        (
            "bind_address",
            format!("HEX(@@bind_address) = HEX({})", literal(bind_address)),
        ),
        ("read_only", format!("NOT ({IS_WRITABLE})")),
        ("log_bin", "@@log_bin".into()),
        ("log_slave_updates", "@@log_slave_updates".into()),
        ("binlog_format", "@@binlog_format = 'ROW'".into()),
        ("gtid_strict_mode", "@@gtid_strict_mode".into()),
        ("event_scheduler", "@@event_scheduler = 'OFF'".into()),
        (
            "ssl_cert",
            format!("@@ssl_cert = '{SETTINGS}/certificate.pem' AND @@have_ssl = 'YES'"),
        ),
    ];
    let mut wrong = Vec::new();
    for (name, condition) in conditions {
        if !own.row::<bool>(&format!("SELECT ({condition}) IS TRUE"))? {
            wrong.push(name);
        }
    }
    ensure!(
        wrong.is_empty(),
        "a file that MariaDB reads after {CNF} sets {}. Remove that there",
        wrong.join(", ")
    );
    Ok(own)
}

fn stop_following() -> Result<()> {
    let mut server = Server::open(None)?;
    if server.marks.data() == (Data::Importing { has_dump: true }) {
        server.import()?;
    }
    server.apply_received()?;
    server
        .connection
        .run_all(&["STOP SLAVE", "RESET SLAVE ALL"])
}

/// The folder of the settings goes last, so that a `leave` that has failed can be repeated.
pub fn leave() -> Result<()> {
    if !files::is_set_up() && !system::exists(SETTINGS) {
        return Ok(());
    }
    let _lock = files::lock()?;
    if let (Err(_), Ok(datadir)) = (stop_following(), setting("datadir")) {
        // Or it would follow again at its next start.
        let _ = systemctl(&["stop", UNIT]);
        for name in ["master.info", "relay-log.info"] {
            system::remove(Path::new(&datadir).join(name))?;
        }
    }
    system::remove(CNF)?;
    ensure!(
        systemctl(&["restart", UNIT]).is_ok(),
        "MariaDB does not start, so its account for replication is still there. See journalctl -u mariadb"
    );
    firewall::remove()?;
    let mut own = Connection::open()?;
    let marks = Marks(own.status()?.datadir);
    if marks.data() != Data::Complete {
        warn("the database here was never filled, or is half copied");
    }
    accounts::drop_except(&mut own, &[])?;
    events::enable_new(&mut own)?;
    own.run("SET GLOBAL gtid_slave_pos = ''")?;
    marks.clear(&[Mark::Complete, Mark::Importing, Mark::Saved, Mark::Handed])?;
    let mut logs = system::names_in(&marks.0);
    logs.retain(|it| it.starts_with("pbx-ha-binlog.") || it.starts_with("pbx-ha-relay."));
    logs.iter()
        .try_for_each(|name| system::remove(marks.0.join(name)))?;
    remove_scratch_files()?;
    [GOAL, SETTINGS].into_iter().try_for_each(system::remove)?;
    if fs::remove_dir(DUMPS).is_err() && system::exists(DUMPS) {
        say(&format!("the dumps in {DUMPS} are kept"));
    }
    Ok(())
}
