//! What the office needs before its PBX starts: hosts for its phones, a provider, a name server, and Asterisk's files.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use anyhow::{Result, bail};
use pbx_testkit::ami_client::SECRET;

use super::write_load;
use crate::certificate::server_pem;
use crate::netns::Host;
use crate::networks::Daemon;
use crate::provider::Provider;

/// How many hosts the office needs.
pub const HOSTS: u8 = 4;
/// The provider, as the name server on its host knows it.
pub const PROVIDER_NAME: &str = "provider.example.com";
/// Where the AMI client connects.
pub const AMI_PORT: u16 = 5038;
/// As whom it logs in.
pub const AMI_USER: &str = "desk";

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
        })
    }
}

/// Asterisk's files by their names, for an Asterisk that listens at `bind` and reaches its provider at that name or address.
pub fn files(bind: Ipv4Addr, provider: &str) -> Result<BTreeMap<&'static str, String>> {
    let pjsip = include_str!("asterisk/pjsip.conf")
        .replace("BIND", &bind.to_string())
        .replace("PROVIDER", provider);
    Ok(BTreeMap::from([
        (
            "pjsip.conf",
            pjsip + &write_load::phones_for(super::ROUNDS_PER_PHONE),
        ),
        (
            "extensions.conf",
            [
                include_str!("asterisk/extensions.conf"),
                write_load::EXTENSIONS,
            ]
            .concat(),
        ),
        ("edited.conf", "[edited]\n".into()),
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
    ]))
}

/// The content of `tls.pem`.
pub fn new_certificate() -> Result<String> {
    server_pem("IP:127.0.0.1")
}

/// The users of pbx-ha's AMI hub.
pub fn hub_users() -> String {
    format!("- {{name: {AMI_USER}, secret: {SECRET}, read: all, write: all}}\n")
}

/// The same for a plain Asterisk.
pub fn manager_conf() -> String {
    format!(
        "[general]\nenabled=yes\nport={AMI_PORT}\n[{AMI_USER}]\nsecret={SECRET}\nread=all\nwrite=all\n"
    )
}
