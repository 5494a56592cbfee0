//! Opens each configured door. A door that fails to open is logged and does not stop the others.

use std::net::SocketAddr;
use std::path::PathBuf;

use pbx_api::tls::Tls;
use pbx_api::token::Token;
use pbx_api::{Doorway, OnDropped};
use pbx_compat::droonga::Droonga;
use pbx_compat::droonga::status::Naming;
use pbx_compat::haast;
use pbx_compat::heartbeat::peers;
use pbx_compat::sysadm::{Hub, Sysadm};
use pbx_crds::error_chain::chain;
use pbx_crds::sidecar_doors::{DroongaDoor, HaastDoor, HeartbeatDoor, SysadmDoor, WebrtcDoor};
use pbx_peer::stream::{Routes, Service};
use pbx_replication::backup::Backups;
use pbx_support::metrics::count_reason;
use tokio::net::TcpListener;

use super::{Inputs, ami, heartbeat, http, webrtc};
use crate::tcp_listener;

/// Opens them; `routes` are given to those that peers reach too.
pub fn open(inputs: &Inputs, doorway: &Doorway, backups: Backups, routes: &mut Routes) {
    let doors = &inputs.checked.file.doors;
    let (token, reread) = Token::follow(doors.token_file.clone());
    tokio::spawn(reread);
    let sysadm = doors.sysadm.as_ref().map(|door| {
        let sysadm = open_sysadm(inputs, doorway, token.clone(), door);
        tokio::spawn(sysadm.clone().serve_peers(routes.take(Service::SysAdm)));
        sysadm
    });
    let droonga = doors.droonga.as_ref();
    let droonga = droonga.map(|door| open_droonga(inputs, doorway, door));
    if let Some(door) = &doors.haast {
        open_haast(inputs, doorway, &token, door);
    }
    if let Some(door) = &doors.heartbeat {
        open_heartbeat(inputs, doorway, routes, door);
    }
    if let Some(door) = &doors.webrtc {
        open_webrtc(inputs, door);
    }
    let ami = ami::open(inputs, doorway, routes);
    open_http(inputs, doorway, (token, backups), (sysadm, droonga, ami));
}

fn open_haast(inputs: &Inputs, doorway: &Doorway, token: &Token, door: &HaastDoor) {
    let haast = haast::Door {
        view: doorway.view.clone(),
        actions: doorway.requests.clone(),
        on_dropped: on_dropped(inputs),
    };
    if let Some(path) = &door.socket {
        match haast::bind(path) {
            Ok(listener) => drop(tokio::spawn(haast::serve(listener, haast.clone()))),
            Err(error) => shut("HAAst's door", &error),
        }
    }
    let files = inputs.checked.file.doors.tls.clone();
    let Some((address, files)) = door.listen.zip(files) else {
        return;
    };
    match Tls::read(&files, &[]) {
        Ok(tls) => {
            if let Some(listener) = bind("HAAst's door over TLS", address) {
                tokio::spawn(haast::serve_remote(listener, tls, token.clone(), haast));
            }
        }
        Err(error) => shut("HAAst's door over TLS", &error),
    }
}

fn open_heartbeat(inputs: &Inputs, doorway: &Doorway, routes: &mut Routes, door: &HeartbeatDoor) {
    let listener = match pbx_compat::heartbeat::bind(&door.socket) {
        Ok(listener) => listener,
        Err(error) => return shut("Heartbeat's door", &error),
    };
    let links = &inputs.checked.links;
    let udp_port = links.first().map_or(0, |link| link.listen.port());
    let (messages, border) = peers::border();
    let serving = pbx_compat::heartbeat::serve(
        listener,
        heartbeat::settings(door, udp_port),
        doorway.view.clone(),
        doorway.requests.clone(),
        messages,
        on_dropped(inputs),
    );
    tokio::spawn(serving);
    let nodes = inputs.checked.file.nodes.iter();
    let carrying = heartbeat::carry(
        doorway.channel.clone(),
        usize::from(inputs.checked.settings.seat.0),
        nodes.map(|node| node.name.clone()).collect(),
        border,
        routes.take(Service::Heartbeat),
        on_dropped(inputs),
    );
    tokio::spawn(carrying);
}

fn on_dropped(inputs: &Inputs) -> OnDropped {
    let dropped = inputs.metrics.doors_dropped.clone();
    OnDropped::new(move |reason| count_reason(&dropped, reason))
}

fn shut(door: &'static str, error: &(dyn std::error::Error + 'static)) {
    tracing::error!(
        door,
        error = %chain(error),
        "a door cannot be opened: the node works, and nobody sees it there"
    );
}

fn open_sysadm(inputs: &Inputs, doorway: &Doorway, token: Token, door: &SysadmDoor) -> Sysadm {
    let (hub, events) = Hub::follow(doorway.clone(), storage(inputs, door));
    tokio::spawn(events);
    Sysadm::new(doorway.clone(), hub, token)
}

/// By the name of the folder that is kept on it.
fn storage(inputs: &Inputs, door: &SysadmDoor) -> Vec<(String, PathBuf)> {
    let file = &inputs.checked.file;
    if door.storage.is_empty() {
        return vec![
            ("record".into(), file.record_dir.clone()),
            ("config".into(), file.asterisk.config_dir.clone()),
        ];
    }
    let folders = door.storage.iter();
    folders
        .map(|folder| (folder.display().to_string(), folder.clone()))
        .collect()
}

fn open_droonga(inputs: &Inputs, doorway: &Doorway, door: &DroongaDoor) -> Droonga {
    let links = &inputs.checked.links;
    let naming = Naming {
        port: door.listen.port(),
        internal_port: links.first().map_or(0, |link| link.listen.port()),
        tag: door.tag.clone(),
    };
    let droonga = Droonga::new(doorway.view.clone(), naming);
    if let Some(listener) = bind("Droonga's door", door.listen) {
        let dropped = inputs.metrics.doors_dropped.clone();
        let serving = droonga
            .clone()
            .serve(listener, move |reason| count_reason(&dropped, reason));
        tokio::spawn(serving);
    }
    droonga
}

fn open_http(
    inputs: &Inputs,
    doorway: &Doorway,
    (token, backups): (Token, Backups),
    (sysadm, droonga, ami): (Option<Sysadm>, Option<Droonga>, Option<axum::Router>),
) {
    let router = http::router(http::House {
        report: inputs.report.clone(),
        metrics: inputs.metrics.clone(),
        flight: inputs.flight.clone(),
        doorway: doorway.clone(),
        token,
        backups,
        sysadm,
        droonga,
        ami,
    });
    let file = &inputs.checked.file;
    let listen = (Some(file.http), file.doors.http.tls_listen);
    serve_http(inputs, ["HTTP", "HTTPS"], listen, &router);
}

fn open_webrtc(inputs: &Inputs, door: &WebrtcDoor) {
    let router = webrtc::router(&door.paths, inputs.core.clone(), on_dropped(inputs));
    let names = ["WebRTC phones' ws", "WebRTC phones' wss"];
    serve_http(inputs, names, (door.listen, door.tls_listen), &router);
}

/// Serves `router` on a plain port and on one for TLS, as far as they are asked for.
fn serve_http(
    inputs: &Inputs,
    [plain_name, tls_name]: [&'static str; 2],
    (listen, tls_listen): (Option<SocketAddr>, Option<SocketAddr>),
    router: &axum::Router,
) {
    if let Some(listener) = listen.and_then(|address| bind(plain_name, address)) {
        let serving = http::serve(listener, None, router.clone(), on_dropped(inputs));
        tokio::spawn(serving);
    }
    let Some((address, files)) = tls_listen.zip(inputs.checked.file.doors.tls.clone()) else {
        return;
    };
    match Tls::read(&files, &[b"http/1.1"]) {
        Ok(tls) => {
            if let Some(listener) = bind(tls_name, address) {
                let serving = http::serve(listener, Some(tls), router.clone(), on_dropped(inputs));
                tokio::spawn(serving);
            }
        }
        Err(error) => shut(tls_name, &error),
    }
}

fn bind(door: &'static str, address: SocketAddr) -> Option<TcpListener> {
    let bound = tcp_listener::bind(address, false);
    bound
        .inspect_err(|error| {
            tracing::error!(door, %address, %error, "a door cannot be opened: end what uses its port; the node works, and nobody sees it there");
        })
        .ok()
}
