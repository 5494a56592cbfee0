//! What the office needs before its PBX starts: hosts for its phones, a provider, a name server, and Asterisk's files.

use std::net::Ipv4Addr;

use anyhow::{Context, Result, bail};
use pbx_testkit::ami_client::SECRET;

use super::write_load;
use crate::certificate::server_pem;
use crate::database::{Database, Files, append, share_tables, trunk_row};
use crate::netns::Host;
use crate::networks::Daemon;
use crate::object_store::{BUCKET, ObjectStore};
use crate::provider::Provider;

/// How many hosts the office needs.
pub const HOSTS: u8 = 4;
/// The provider, as the name server on its host knows it.
pub const PROVIDER_NAME: &str = "provider.example.com";
/// Where the AMI client connects.
pub const AMI_PORT: u16 = 5038;
/// Of the store of backups.
pub const STORE_PORT: u16 = 8333;
/// As whom it logs in.
pub const AMI_USER: &str = "desk";
/// Around the lines of a file that have their counterpart in `rows.sql`.
const IN_FILE: [&str; 2] = ["; unless in the database\n", "; end\n"];

/// The hosts around a PBX.
#[derive(Debug)]
pub struct OfficeNetwork {
    /// Callers, the desk phone and the AMI client.
    pub desk: Host,
    /// The phone over TCP.
    pub agent: Host,
    /// The phone over TLS.
    pub remote: Host,
    /// The provider and the name server.
    pub outside: Host,
    /// The trunk's registrar.
    pub provider: Provider,
    _name_server: Daemon,
    store: Option<ObjectStore>,
}

impl OfficeNetwork {
    /// On the first [`HOSTS`] of these.
    pub fn start(hosts: &[Host]) -> Result<Self> {
        let [outside, remote, agent, desk, ..] = hosts else {
            bail!("an office needs {HOSTS} hosts");
        };
        let mut dnsmasq = outside.command("dnsmasq");
        dnsmasq.args([
            "--no-daemon",
            "--conf-file=/dev/null",
            "--no-resolv",
            "--no-hosts",
            "--local=/#/",
        ]);
        dnsmasq.arg(format!("--host-record={PROVIDER_NAME},{}", outside.address));
        Ok(Self {
            desk: desk.clone(),
            agent: agent.clone(),
            remote: remote.clone(),
            outside: outside.clone(),
            provider: Provider::start(outside)?,
            _name_server: Daemon::start("dnsmasq", &mut dnsmasq)?,
            store: None,
        })
    }

    /// Starts an S3 server outside. Returns what `backups` of a resource and of a sidecar's file have in common.
    pub fn start_store(&mut self) -> Result<serde_json::Value> {
        let address = std::net::SocketAddrV4::new(self.outside.address, STORE_PORT);
        let store = self
            .store
            .insert(ObjectStore::start(&self.outside.path(), address)?);
        Ok(serde_json::json!({
            "schedule": "*/20 * * * * *",
            "s3": {"endpoint": store.endpoint(), "bucket": BUCKET},
            "retention": {"count": 3},
            "unencrypted": true,
        }))
    }
}

/// Asterisk's files by their names, for an Asterisk that listens at `bind` and reaches its provider at that name or address.
pub fn files(bind: Ipv4Addr, provider: &str) -> Result<Files> {
    let pjsip = include_str!("asterisk/pjsip.conf")
        .replace("BIND", &bind.to_string())
        .replace("PROVIDER", provider);
    let files = [
        (
            "pjsip.conf",
            pjsip + &write_load::phones_for(super::ROUNDS_PER_PHONE),
        ),
        (
            "extensions.conf",
            [
                include_str!("asterisk/extensions.conf"),
                // As a GUI's dialplan does, so that these calls wait for the CDR engine.
                &write_load::EXTENSIONS.replacen(
                    "Set(DB(",
                    "Set(CDR(userfield)=key)\n same => n,Set(DB(",
                    1,
                ),
            ]
            .concat(),
        ),
        ("ari.conf", crate::ari::CONFIGURATION.into()),
        ("edited.conf", "[edited]\n".into()),
        ("transport.conf", "[udp](+)\n".into()),
        ("mistyped.conf", "[mistyped]\n".into()),
        ("queues.conf", include_str!("asterisk/queues.conf").into()),
        (
            "musiconhold.conf",
            include_str!("asterisk/musiconhold.conf").into(),
        ),
        (
            "voicemail.conf",
            include_str!("asterisk/voicemail.conf").into(),
        ),
        ("tls.pem", new_certificate()?),
    ];
    Ok(files.map(|(name, text)| (name.into(), text)).into())
}

/// Moves the phones, their contacts, the trunk, a queue and an extension into the database. Call records go there too.
pub fn move_into(database: &Database, files: &mut Files) -> Result<()> {
    database.sql(&(include_str!("asterisk/rows.sql").to_owned() + &trunk_row(PROVIDER_NAME)))?;
    for (name, text) in database.files()? {
        if name == "modules.conf" || !files.contains_key(&name) {
            files.insert(name, text);
        }
    }
    share_tables(files);
    equalise_timeouts(files)?;
    for text in files.values_mut() {
        while let Some((before, rest)) = text.split_once(IN_FILE[0]) {
            let (_, after) = rest.split_once(IN_FILE[1]).context("a marker has no end")?;
            *text = [before, after].concat();
        }
    }
    append(files, "extensions.conf", "switch => Realtime\n");
    Ok(())
}

/// When the database goes silent, chance decides whether a thread of PJSIP waits on a pooled connection or for a new one. With the example's
/// two timeouts, that alone changes the pause by seconds, on the cluster and on the control alike.
fn equalise_timeouts(files: &mut Files) -> Result<()> {
    let odbc = files.get_mut("odbc.ini").context("there is no odbc.ini")?;
    let (before, after) = odbc
        .split_once("tcp_user_timeout=5000")
        .context("the example's tcp_user_timeout has changed: set it to connect_timeout here")?;
    *odbc = format!("{before}tcp_user_timeout=2000{after}");
    Ok(())
}

/// The content of `tls.pem`.
pub fn new_certificate() -> Result<String> {
    server_pem("IP:127.0.0.1")
}

/// The users of the AMI hub on Kubernetes.
pub fn hub_users() -> String {
    format!("- {{name: {AMI_USER}, secret: {SECRET}, read: all, write: all}}\n")
}

/// The same on servers.
pub fn manager_conf() -> String {
    format!(
        "[general]\nenabled=yes\nport={AMI_PORT}\n[{AMI_USER}]\nsecret={SECRET}\nread=all\nwrite=all\n"
    )
}
