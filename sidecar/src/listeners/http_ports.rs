//! The ports of Asterisk's HTTP server that follow its files: those of http.conf, those that take its certificate, and the one of loopback that a private
//! server has left (`private_http.rs` in `pbx-asterisk-config`). Connections outlast their port, as they do at Asterisk's.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::net::{Ipv4Addr, SocketAddr};
use std::os::fd::{AsFd as _, OwnedFd};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use axum::Router;
use pbx_api::OnDropped;
use pbx_api::tls::Tls;
use pbx_asterisk::http_server::HttpServer;
use pbx_asterisk_config::hub_addresses;
use pbx_crds::sidecar_config::SidecarConfig;
use pbx_crds::sidecar_doors::TlsFiles;
use pbx_support::watch::LatestAndUpdate as _;
use rustix::io::Errno;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

use super::http::{self, Transport};
use crate::host_checks::{HostChecks, PortFindings};
use crate::tcp_listener;

/// Asterisk leaves a port a moment after the sidecar has switched its files.
const BIND_INTERVAL: Duration = Duration::from_millis(20);
/// A port that is taken for longer is another program's.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(30);
/// After that, and for an address that this machine does not have.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// Follows the HTTP server of the files that Asterisk reads; `None` before the first.
pub type Servers = watch::Receiver<Option<Arc<HttpServer>>>;

/// What a port serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Door {
    Local,
    OfFiles,
    Webrtc,
    Ari,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Port {
    address: SocketAddr,
    is_floating: bool,
    door: Door,
    tls: Option<TlsFiles>,
}

/// The ports for `server`, and what to say of those that stay closed. Pure.
fn plan(file: Option<&SidecarConfig>, server: &HttpServer) -> (Vec<Port>, Vec<String>) {
    let (mut ports, mut messages) = (Vec::new(), Vec::new());
    let mut add = |address: SocketAddr, door, tls| {
        ports.push(Port {
            address,
            is_floating: file.is_some_and(|it| hub_addresses::is_floating(it, address.ip())),
            door,
            tls,
        });
    };
    if let Some(port) = server.vacated_port() {
        add((Ipv4Addr::LOCALHOST, port).into(), Door::Local, None);
    }
    let Some(file) = file else {
        return (ports, messages);
    };
    let (doors, offered) = (&file.doors, &server.access.offered);
    let files = offered.https.as_ref().map(|it| it.files.clone());
    let ari = doors.ari.clone().unwrap_or_default();
    let webrtc = doors.own_webrtc().and_then(|it| it.tls_listen);
    for (address, door, name) in [
        (webrtc, Door::Webrtc, "WebRTC phones"),
        (ari.tls_listen, Door::Ari, "ARI"),
    ] {
        match address.filter(|_| doors.tls.is_none()) {
            Some(address) if files.is_some() => add(address, door, files.clone()),
            Some(_) => messages.push(super::no_certificate(name, "http.conf")),
            None => {}
        }
    }
    let named = [
        (offered.http, None),
        (offered.https.as_ref().map(|it| it.address), files),
    ];
    for (named, tls) in named.into_iter().filter(|_| doors.follows_files()) {
        let of_ari = [ari.listen, ari.tls_listen].map(|it| it.map(|it| it.port()));
        let Some(named) = named.filter(|it| !of_ari.contains(&Some(it.port()))) else {
            continue;
        };
        let addresses = hub_addresses::followed(file, named);
        if !addresses.contains(&named) {
            messages.push(format!(
                "other machines do not reach {named} of http.conf here, also while this server is active: set up its firewall, \
                 set `ami: {{anyBindaddr: true}}` below `doors` in the sidecar's file, and run systemctl reload pbx-ha-sidecar. \
                 If none needs it, write 127.0.0.1 there"
            ));
        }
        for address in addresses {
            add(address, Door::OfFiles, tls.clone());
        }
    }
    (ports, messages)
}

/// Tells the doors of each configuration before Asterisk reads it.
#[derive(Clone, Default)]
pub struct CurrentServer {
    file: Option<Arc<SidecarConfig>>,
    servers: watch::Sender<Option<Arc<HttpServer>>>,
    wanted: Arc<Mutex<Vec<WantedPort>>>,
}

struct WantedPort {
    port: Port,
    socket: Option<OwnedFd>,
    task: Option<JoinHandle<()>>,
}

impl Drop for WantedPort {
    fn drop(&mut self) {
        self.task.iter().for_each(JoinHandle::abort);
        if let Some(socket) = &self.socket {
            // This ends the listening, though the task may still have the socket.
            let _ = rustix::net::shutdown(socket, rustix::net::Shutdown::Read);
        }
    }
}

impl CurrentServer {
    pub fn new(file: &SidecarConfig) -> Self {
        Self {
            file: Some(Arc::new(file.clone())),
            ..Self::default()
        }
    }

    /// A port that Asterisk needs again is free when this returns: Asterisk tries only once to bind it.
    pub fn set(&self, server: HttpServer) {
        let (mut wanted, ports) = (self.wanted(), plan(self.file.as_deref(), &server).0);
        wanted.retain(|it| ports.contains(&it.port));
        for port in ports {
            if wanted.iter().all(|it| it.port != port) {
                wanted.push(WantedPort {
                    port,
                    socket: None,
                    task: None,
                });
            }
        }
        self.servers.send_replace(Some(Arc::new(server)));
    }

    pub fn subscribe(&self) -> Servers {
        self.servers.subscribe()
    }

    fn wanted(&self) -> MutexGuard<'_, Vec<WantedPort>> {
        self.wanted.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn bind(&self, port: &Port) -> io::Result<(TcpListener, Transport)> {
        let tls = port.tls.as_ref().map(|it| Tls::read(it, &[b"http/1.1"]));
        let tls = tls.transpose().map_err(io::Error::other)?;
        let mut wanted = self.wanted();
        let wanted = wanted.iter_mut().find(|it| it.port == *port);
        let wanted = wanted.ok_or(ErrorKind::AddrNotAvailable)?;
        let listener = tcp_listener::bind(port.address, port.is_floating)?;
        wanted.socket = Some(listener.as_fd().try_clone_to_owned()?);
        Ok((listener, tls.map_or(Transport::Plain, Transport::Tls)))
    }
}

/// Serves the ports that are wanted.
#[derive(Clone)]
pub(super) struct HttpPorts {
    pub(super) current: CurrentServer,
    pub(super) routers: Arc<BTreeMap<Door, Router>>,
    pub(super) on_dropped: OnDropped,
}

/// By address, why it is not served.
type Failures = watch::Sender<BTreeMap<SocketAddr, String>>;

impl HttpPorts {
    pub(super) async fn run(self, node: String, host: HostChecks) {
        let (mut servers, failures) = (self.current.subscribe(), Failures::default());
        let mut failed = failures.subscribe();
        loop {
            if let Some(server) = servers.latest_and_update() {
                for wanted in self.current.wanted().iter_mut() {
                    let serve =
                        || tokio::spawn(self.clone().serve(wanted.port.clone(), failures.clone()));
                    wanted.task.get_or_insert_with(serve);
                }
                let (ports, mut messages) = plan(self.current.file.as_deref(), &server);
                let causes = failed.latest_and_update();
                messages.extend(
                    ports
                        .iter()
                        .filter_map(|it| causes.get(&it.address).cloned()),
                );
                let public = ports.iter().filter(|it| it.door != Door::Local);
                let found = PortFindings::new(&node, public.map(|it| it.address.port()), &messages);
                host.report_ports(|all| &mut all.http, &found);
            }
            // This task keeps both channels open.
            tokio::select! {
                _ = servers.changed() => {}
                _ = failed.changed() => {}
            }
        }
    }

    async fn serve(self, port: Port, failures: Failures) {
        let (address, began) = (port.address, Instant::now());
        let report = |message: Option<String>| {
            failures.send_if_modified(|all| {
                let before = all.remove(&address);
                all.extend(message.clone().map(|it| (address, it)));
                before != message
            });
        };
        report(None);
        let (listener, transport) = loop {
            let error = match self.current.bind(&port) {
                Ok(bound) => break bound,
                Err(error) => error,
            };
            if error.kind() == ErrorKind::AddrInUse && began.elapsed() < HANDOVER_TIMEOUT {
                sleep(BIND_INTERVAL).await;
                continue;
            }
            let is_absent = error.kind() == ErrorKind::AddrNotAvailable
                || Errno::from_io_error(&error) == Some(Errno::AFNOSUPPORT);
            report((!is_absent).then(|| {
                format!("the sidecar cannot serve {address} for Asterisk's HTTP server ({error}): free that port, or change http.conf")
            }));
            sleep(RETRY_INTERVAL).await;
        };
        report(None);
        let router = self.routers[&port.door].clone();
        if port.door == Door::Local {
            http::serve(listener, transport, router, self.on_dropped).await;
        } else {
            http::serve_with_sockets(listener, transport, router, self.on_dropped).await;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_port_is_free_as_soon_as_asterisk_needs_it_again() {
        let other = std::net::TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let address = other.local_addr().unwrap();
        drop(other);
        let public = format!("[general]\nenabled=yes\nbindport={}\n", address.port());
        let private = format!("{public}#tryinclude /run/http-private.conf\n");
        let current = CurrentServer::default();
        current.set(HttpServer::with_files(&[("http.conf", &private)]));
        let port = current.wanted()[0].port.clone();
        let _listener = current.bind(&port).unwrap();
        current.set(HttpServer::with_files(&[("http.conf", &private)]));
        tcp_listener::bind(address, false).unwrap_err();
        current.set(HttpServer::with_files(&[("http.conf", &public)]));
        tcp_listener::bind(address, false).unwrap();
        assert!(current.bind(&port).is_err());
    }

    #[test]
    fn nothing_opens_that_the_sidecars_file_does_not_allow() {
        let offered = r#"{"http":"0.0.0.0:8088","https":{"address":"0.0.0.0:8089","files":{"certificate":"/a","key":"/b"}}}"#;
        let server = HttpServer::with_files(&[("pbx-ha-offered-1.json", offered)]);
        for (doors, expected, messages) in [
            ("{}", "", 0),
            ("{ami: {anyBindaddr: true}}", "", 0),
            ("{webrtc: {}}", "127.0.0.1:8088 127.0.0.1:8089", 2),
            (
                "{webrtc: {}, ami: {anyBindaddr: true}}",
                "0.0.0.0:8088 0.0.0.0:8089",
                0,
            ),
            ("{webrtc: {tlsListen: '0.0.0.0:4443'}}", "0.0.0.0:4443", 0),
        ] {
            let text = format!(
                "{{cluster: a, nodes: [], heartbeat: {{keyFile: /key}}, asterisk: {{managedDir: /etc/asterisk}}, doors: {doors}}}"
            );
            let (ports, said) = plan(Some(&serde_yaml::from_str(&text).unwrap()), &server);
            let addresses: Vec<_> = ports.iter().map(|it| it.address.to_string()).collect();
            assert_eq!(
                (&*addresses.join(" "), said.len()),
                (expected, messages),
                "{doors}"
            );
        }
    }
}
