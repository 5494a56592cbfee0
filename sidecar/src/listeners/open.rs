//! Opens each configured listener. One that fails to open is logged and does not stop the others.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use pbx_api::tls::Tls;
use pbx_api::token::Token;
use pbx_api::{ApiContext, OnDropped};
use pbx_compat::droonga::Droonga;
use pbx_compat::droonga::status::Naming;
use pbx_compat::haast;
use pbx_compat::heartbeat::peers;
use pbx_compat::sysadm::{Hub, Sysadm};
use pbx_crds::error_chain::chain;
use pbx_crds::sidecar_doors::{DroongaDoor, HaastDoor, HeartbeatDoor, SysadmDoor};
use pbx_peer::stream::{Routes, Service};
use pbx_support::metrics::count_reason;
use tokio::net::TcpListener;

use super::ari::AriDoor;
use super::asterisk_http::{self, Served};
use super::http::Transport;
use super::http_ports::{Door, HttpPorts};
use super::{ListenerInputs, ami_hub, heartbeat, http};
use crate::host_checks::HostChecks;
use crate::tcp_listener;

/// Opens the listeners; those that also serve peers subscribe to `routes`.
pub fn open(inputs: &ListenerInputs, api: &ApiContext, served: super::Served, routes: &mut Routes) {
    let doors = &inputs.config.file.doors;
    let (token, reread) = Token::load_and_watch(doors.token_file.clone());
    tokio::spawn(reread);
    let mut of_http = generated_token(inputs).unwrap_or_else(|| token.clone());
    let file = &inputs.config.file;
    if file.asterisk.managed_dir.is_some()
        && let Err(error) = of_http.load_local(&file.record_dir)
    {
        tracing::error!(%error, "cannot write the local token: pbxctl works only for root");
    }
    let sysadm = doors.sysadm.as_ref().map(|interface| {
        let token = if doors.http.require_token {
            &of_http
        } else {
            &token
        };
        let sysadm = open_sysadm(inputs, api, token.clone(), interface);
        tokio::spawn(
            sysadm
                .clone()
                .serve_peers(routes.subscribe(Service::SysAdm)),
        );
        sysadm
    });
    let droonga = doors.droonga.as_ref();
    let droonga = droonga.map(|interface| open_droonga(inputs, api, interface));
    if let Some(interface) = &doors.haast {
        open_haast(inputs, api, &token, interface);
    }
    if let Some(interface) = &doors.heartbeat {
        open_heartbeat(inputs, api, routes, interface);
    }
    let ami = ami_hub::open(inputs, api, served.3.clone(), routes);
    open_http(
        inputs,
        api,
        (of_http, served),
        (sysadm, droonga, ami),
        routes,
    );
}

/// The token that the operator has put beside the heartbeat key, in a pod whose resource names no other. Only HTTP takes it: SysAdm's clients
/// need no token unless one is configured or required.
fn generated_token(inputs: &ListenerInputs) -> Option<Token> {
    let file = &inputs.config.file;
    let is_in_pod = inputs.config.resource_namespace().is_some();
    (is_in_pod && file.doors.token_file.is_none()).then(|| {
        let path = file
            .heartbeat
            .key_file
            .with_file_name(pbx_crds::names::TOKEN_ENTRY);
        let (token, reread) = Token::load_and_watch(Some(path));
        tokio::spawn(reread);
        token
    })
}

fn open_haast(inputs: &ListenerInputs, api: &ApiContext, token: &Token, interface: &HaastDoor) {
    let haast = haast::HaastContext {
        view: api.view.clone(),
        actions: api.requests.clone(),
        on_dropped: on_dropped(inputs),
    };
    if let Some(path) = &interface.socket {
        match haast::bind(path) {
            Ok(listener) => drop(tokio::spawn(haast::serve(listener, haast.clone()))),
            Err(error) => log_open_error("HAAst", &error),
        }
    }
    let files = inputs.config.file.doors.tls.clone();
    let Some((address, files)) = interface.listen.zip(files) else {
        return;
    };
    match Tls::read(&files, &[]) {
        Ok(tls) => {
            let token = token.clone();
            listen_on("HAAst over TLS", address, |listener| {
                haast::serve_remote(listener, tls, token, haast)
            });
        }
        Err(error) => log_open_error("HAAst over TLS", &error),
    }
}

fn open_heartbeat(
    inputs: &ListenerInputs,
    api: &ApiContext,
    routes: &mut Routes,
    interface: &HeartbeatDoor,
) {
    let listener = match pbx_compat::heartbeat::bind(&interface.socket) {
        Ok(listener) => listener,
        Err(error) => return log_open_error("Heartbeat", &error),
    };
    let links = &inputs.config.links;
    let udp_port = links.first().map_or(0, |link| link.listen.port());
    let (messages, peer_channel) = peers::queue_pair();
    let serving = pbx_compat::heartbeat::serve(
        listener,
        heartbeat::settings(interface, udp_port),
        api.view.clone(),
        api.requests.clone(),
        messages,
        on_dropped(inputs),
    );
    tokio::spawn(serving);
    let relay = heartbeat::relay_messages(
        api.dialer.clone(),
        api.view.clone(),
        inputs.config.names.clone(),
        peer_channel,
        routes.subscribe(Service::Heartbeat),
        on_dropped(inputs),
    );
    tokio::spawn(relay);
}

pub fn on_dropped(inputs: &ListenerInputs) -> OnDropped {
    let dropped = inputs.metrics.clients_dropped.clone();
    OnDropped::new(move |reason| count_reason(&dropped, reason))
}

fn log_open_error(settings: &'static str, error: &(dyn std::error::Error + 'static)) {
    tracing::error!(
        door = settings,
        error = %chain(error),
        "cannot open a listener: the node runs without it; mend the cause, and restart the sidecar"
    );
}

fn open_sysadm(
    inputs: &ListenerInputs,
    api: &ApiContext,
    token: Token,
    interface: &SysadmDoor,
) -> Sysadm {
    let (hub, events) = Hub::follow(api.clone(), storage(inputs, interface));
    tokio::spawn(events);
    Sysadm::new(api.clone(), hub, token)
}

/// The storage that SysAdm reports, each named after the folder that is kept on it.
fn storage(inputs: &ListenerInputs, interface: &SysadmDoor) -> Vec<(String, PathBuf)> {
    let file = &inputs.config.file;
    if interface.storage.is_empty() {
        return vec![
            ("record".into(), file.record_dir.clone()),
            ("config".into(), file.asterisk.config_dir.clone()),
        ];
    }
    let folders = interface.storage.iter();
    folders
        .map(|folder| (folder.display().to_string(), folder.clone()))
        .collect()
}

fn open_droonga(inputs: &ListenerInputs, api: &ApiContext, interface: &DroongaDoor) -> Droonga {
    let links = &inputs.config.links;
    let naming = Naming {
        port: interface.listen.port(),
        internal_port: links.first().map_or(0, |link| link.listen.port()),
        tag: interface.tag.clone(),
    };
    let droonga = Droonga::new(api.view.clone(), naming);
    let (server, dropped) = (droonga.clone(), inputs.metrics.clients_dropped.clone());
    listen_on("Droonga", interface.listen, |listener| {
        server.serve(listener, move |reason| count_reason(&dropped, reason))
    });
    droonga
}

fn open_http(
    inputs: &ListenerInputs,
    api: &ApiContext,
    (token, (stored_data, archives, stored_backups, host)): (Token, super::Served),
    (sysadm, droonga, ami): (Option<Sysadm>, Option<Droonga>, Option<axum::Router>),
    streams: &mut Routes,
) {
    let router = http::router(http::HttpInputs {
        settings: inputs.settings.clone(),
        report: inputs.report.clone(),
        metrics: inputs.metrics.clone(),
        recorder: inputs.recorder.clone(),
        api: api.clone(),
        token,
        is_token_required: inputs.config.file.doors.http.require_token,
        stored_data,
        command: (inputs.config.resource_namespace()).map_or_else(
            || "pbxctl".into(),
            |it| format!("kubectl pbx -n {it} --pbx {}", inputs.config.file.cluster).into(),
        ),
        archives,
        stored_backups,
        host,
        sysadm,
        droonga,
        ami,
        forecasts: inputs.forecasts.clone(),
        from_peers: streams.subscribe(Service::Http),
    });
    let file = &inputs.config.file;
    let listen = (Some(file.http), file.doors.http.tls_listen);
    let plain = inputs
        .config
        .resource_namespace()
        .map_or(Transport::Plain, |_| {
            Transport::PlainAndOperator(http::operator_port(
                inputs.operator_trust.clone(),
                inputs.report.clone(),
            ))
        });
    serve_http(inputs, ["HTTP", "HTTPS"], listen, plain, (&router, false));
    // Some routes are only for clients on this machine, which are known by their loopback address.
    if !file.http.ip().is_unspecified() && !file.http.ip().is_loopback() {
        let loopback = SocketAddr::from((Ipv4Addr::LOCALHOST, file.http.port()));
        serve_http(
            inputs,
            ["HTTP", "HTTPS"],
            (Some(loopback), None),
            Transport::Plain,
            (&router, false),
        );
    }
}

/// Opens the doors to Asterisk's HTTP server.
pub fn open_to_asterisk(inputs: &ListenerInputs, ari: &AriDoor, host: HostChecks) {
    let doors = &inputs.config.file.doors;
    let mut routers = BTreeMap::from([(
        Door::Local,
        asterisk_http::router(Served::Local, None, inputs),
    )]);
    let mut open = |door, served, names, listen| {
        let router = asterisk_http::router(served, Some(ari.clone()), inputs);
        serve_http(
            inputs,
            names,
            listen,
            Transport::Plain,
            (&router, doors.has_ari()),
        );
        routers.insert(door, router);
    };
    if let Some(it) = doors.own_webrtc() {
        let (served, names) = (
            Served::Webrtc(it.paths.clone().into()),
            ["WebRTC phones' ws", "WebRTC phones' wss"],
        );
        open(Door::Webrtc, served, names, (it.listen, it.tls_listen));
    }
    if let Some(it) = &doors.ari {
        open(
            Door::Ari,
            Served::Ari,
            ["ARI", "ARI over TLS"],
            (it.listen, it.tls_listen),
        );
    }
    if doors.follows_files() {
        routers.insert(
            Door::OfFiles,
            asterisk_http::router(Served::OfFiles, Some(ari.clone()), inputs),
        );
    }
    let ports = HttpPorts {
        current: inputs.http_server.clone(),
        routers: Arc::new(routers),
        on_dropped: on_dropped(inputs),
    };
    tokio::spawn(ports.run(inputs.config.node.clone(), host));
}

/// Serves `router` on a plain port and on one for TLS, as far as they are asked for.
fn serve_http(
    inputs: &ListenerInputs,
    [plain_name, tls_name]: [&'static str; 2],
    (listen, tls_listen): (Option<SocketAddr>, Option<SocketAddr>),
    plain: Transport,
    (router, has_sockets): (&axum::Router, bool),
) {
    let serve = |name, address, transport| {
        let (router, on_dropped) = (router.clone(), on_dropped(inputs));
        listen_on(name, address, async move |listener| {
            if has_sockets {
                http::serve_with_sockets(listener, transport, router, on_dropped).await;
            } else {
                http::serve(listener, transport, router, on_dropped).await;
            }
        });
    };
    if let Some(address) = listen {
        serve(plain_name, address, plain);
    }
    let Some((address, files)) = tls_listen.zip(inputs.config.file.doors.tls.clone()) else {
        return;
    };
    match Tls::read(&files, &[b"http/1.1"]) {
        Ok(tls) => serve(tls_name, address, Transport::Tls(tls)),
        Err(error) => log_open_error(tls_name, &error),
    }
}

fn listen_on<F: Future<Output = ()> + Send>(
    settings: &'static str,
    address: SocketAddr,
    serve: impl FnOnce(TcpListener) -> F + Send + 'static,
) {
    if let Err(error) = tcp_listener::serve_when_free(address, false, serve) {
        tracing::error!(door = settings, %address, %error, "cannot open a listener: free its port; the node runs without it until then");
    }
}
