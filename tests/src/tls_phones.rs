//! Hosts whose phones use TLS, and what many such phones notice of a loss of power.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use rustls::{ClientConfig, ClientConnection, RootCertStore, StreamOwned};

use crate::bare_hosts::{BareHosts, BareSettings, VIP, phone_section};
use crate::certificate::server_pem;
use crate::clock::Moment;
use crate::cluster::wait_until;
use crate::netns::{Host, run_in};
use crate::office::joined;
use crate::pjsip_phone::{Kind, PjsipPhone};

const TIMEOUT: Duration = Duration::from_mins(1);
/// Longer than the active takes to list a thousand connections again.
const REPLICATION_TIME: Duration = Duration::from_secs(2);
const FIRST_NUMBER: usize = 2000;
const DIALPLAN: &str = "[default]\nexten => 600,1,Answer()\n same => n,Echo()\nexten => _2X.,1,Dial(PJSIP/${EXTEN},10)\n";

/// Hosts that recover calls, with endpoints from 2000 on, and an echo at 600.
#[derive(Debug)]
pub struct TlsOffice {
    /// They have three clients.
    pub hosts: BareHosts,
    client_config: Arc<ClientConfig>,
}

/// The section of a transport with the certificate and key in `tls.pem`.
pub fn tls_transport(address: impl std::fmt::Display) -> String {
    format!(
        "[tls]\ntype=transport\nprotocol=tls\nbind={address}:5061\nmethod=tlsv1_2\ncert_file=/etc/asterisk/tls.pem\npriv_key_file=/etc/asterisk/tls.pem\n"
    )
}

impl TlsOffice {
    /// `pjsip` follows the transport's options, and `dialplan` the context `default`.
    pub fn start(
        mut settings: BareSettings,
        phones: usize,
        [pjsip, dialplan]: [&str; 2],
    ) -> Result<Self> {
        let pem = server_pem(&format!("IP:{VIP}"))?;
        let mut roots = RootCertStore::empty();
        roots.add(CertificateDer::from_pem_slice(pem.as_bytes())?)?;
        let config =
            ClientConfig::builder_with_provider(Arc::new(pbx_pinned_tls::crypto_provider()));
        let config = config
            .with_safe_default_protocol_versions()?
            .with_root_certificates(roots);
        let endpoint = |number: usize| {
            phone_section(&number.to_string(), "rewrite_contact=yes") + "remove_existing=yes\n"
        };
        let endpoints: String = (FIRST_NUMBER..).take(phones).map(endpoint).collect();
        settings.files.extend([
            ("extensions.conf".into(), [DIALPLAN, dialplan].concat()),
            (
                "phones.conf".into(),
                endpoints + &tls_transport(VIP) + pjsip,
            ),
            ("tls.pem".into(), pem),
        ]);
        (settings.clients, settings.has_vip, settings.calls.recover) = (3, true, true);
        let hosts = BareHosts::start_with(settings)?;
        hosts.wait_healthy(TIMEOUT)?;
        Ok(Self {
            hosts,
            client_config: Arc::new(config.with_no_client_auth()),
        })
    }

    /// One of the three.
    pub fn client(&self, index: usize) -> &Host {
        self.hosts.host(self.hosts.count() + index)
    }

    /// Turns the active off while `count` phones are idle, which register again as soon as their connection is reset. Returns the milliseconds from
    /// the promotion to the last reset, once the new active has all registrations.
    pub fn reset_idle_phones(&self, count: usize) -> Result<f64> {
        let numbers = FIRST_NUMBER..FIRST_NUMBER + count;
        let streams: Vec<_> = numbers
            .clone()
            .map(|it| self.register(it))
            .collect::<Result<_>>()?;
        thread::sleep(REPLICATION_TIME);
        thread::scope(|scope| {
            let listen = |(number, mut stream): (usize, StreamOwned<_, _>)| {
                scope.spawn(move || {
                    let end = stream
                        .read_to_end(&mut Vec::new())
                        .map_err(|error| error.kind());
                    ensure!(
                        end == Err(std::io::ErrorKind::ConnectionReset),
                        "the connection of {number}: {end:?}"
                    );
                    Ok((Moment::now(), self.register(number)?))
                })
            };
            let phones: Vec<_> = numbers.zip(streams).map(listen).collect();
            let (successor, promoted_at) = self.power_off()?;
            let phones: Vec<_> = phones.into_iter().map(joined).collect::<Result<_>>()?;
            thread::sleep(REPLICATION_TIME);
            let contacts = self.hosts.console(successor, "pjsip show contacts")?;
            ensure!(contacts.matches("/sip:2").count() == count, "{contacts}");
            Ok(phones
                .iter()
                .map(|(at, _)| at.ms_since(promoted_at))
                .fold(0.0, f64::max))
        })
    }

    /// Turns the active off while `count` PJSIP phones with their default settings hear the echo. Returns how many do not hear it afterwards.
    pub fn lost_pjsip_calls(&self, count: usize) -> Result<usize> {
        let call = |number: usize| {
            let phone = PjsipPhone::start(self.client(0), VIP, &number.to_string(), Kind::Phone)?;
            phone.ask("dial 600")?;
            phone.wait_audio().map(|()| phone)
        };
        let phones: Vec<_> = (FIRST_NUMBER..)
            .take(count)
            .map(call)
            .collect::<Result<_>>()?;
        let (successor, _) = self.power_off()?;
        wait_until("the end of the recovery", TIMEOUT, || {
            let history = self.hosts.report(successor)?.ledger.history();
            Ok(history.first().is_some_and(|it| it.calls_before.is_some()))
        })?;
        Ok(phones.iter().filter(|it| it.wait_audio().is_err()).count())
    }

    /// Returns the successor, and when it was promoted.
    fn power_off(&self) -> Result<(usize, Moment)> {
        let active = self.hosts.wait_calls_replicated(TIMEOUT)?;
        let (epoch, others) = (
            self.hosts.report(active)?.epoch,
            [1, 2].map(|it| (active + it) % 3),
        );
        self.hosts.crash(active)?;
        self.hosts.catch_promotion(&others, epoch, TIMEOUT)
    }

    fn register(&self, number: usize) -> Result<StreamOwned<ClientConnection, TcpStream>> {
        let socket = run_in(&self.client(0).path(), || TcpStream::connect((VIP, 5061)))??;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.set_nodelay(true)?;
        let (own, id) = (socket.local_addr()?, Moment::now().0);
        let mut stream = StreamOwned::new(
            ClientConnection::new(self.client_config.clone(), VIP.into())?,
            socket,
        );
        let request = format!(
            "REGISTER sip:{VIP} SIP/2.0\r\nVia: SIP/2.0/TLS {own};branch=z9hG4bK{id}\r\nFrom: <sip:{number}@{VIP}>;tag=1\r\nTo: <sip:{number}@{VIP}>\r\n\
             Call-ID: {id}\r\nCSeq: 1 REGISTER\r\nContact: <sip:{number}@{own};transport=tls>\r\nExpires: 3600\r\nContent-Length: 0\r\n\r\n"
        );
        stream.write_all(request.as_bytes())?;
        let mut status = [0; 11];
        stream
            .read_exact(&mut status)
            .with_context(|| format!("register {number}"))?;
        ensure!(
            status == *b"SIP/2.0 200",
            "{number}: {}",
            String::from_utf8_lossy(&status)
        );
        Ok(stream)
    }
}
