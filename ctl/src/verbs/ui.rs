//! `ui`: the sidecars' web page. On Kubernetes it is served at one port of this machine, which leads to whichever node answers.

use std::io;
use std::net::{Ipv4Addr, Shutdown, TcpListener, TcpStream};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread::{sleep, spawn};
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use pbx_api::token::read_token;

use crate::cluster::server::Server;
use crate::cluster::{Cluster, active_of, read_token_of_environment};
use crate::options::{Options, Program};
use crate::sidecar::Sidecar;
use crate::{Outcome, terminal};

const CHECK_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Args)]
pub struct Arguments {
    /// The port on this machine, for a cluster on Kubernetes [default: a free one]
    #[arg(long, default_value_t = 0, hide_default_value = true)]
    port: u16,
    /// Only print the address
    #[arg(long)]
    no_browser: bool,
    /// Print the token that the page asks for before a switchover, and end
    #[arg(long)]
    token: bool,
    /// Print the token that can only read, and end
    #[arg(long, conflicts_with = "token")]
    read_token: bool,
}

/// Where connections go, and the browser's ends of those that are open.
struct Route {
    target: String,
    clients: Vec<Weak<TcpStream>>,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, None)?;
    match cluster {
        _ if arguments.token => terminal::print(&cluster.token()?),
        _ if arguments.read_token => terminal::print(&read_token(cluster.token()?.as_bytes())),
        Cluster::Servers(server) => announce(arguments, &address_on_server(&server)?),
        Cluster::Kubernetes(_) => serve(arguments, cluster)?,
    }
    Ok(Outcome::Done)
}

/// The read token goes into an address only if that is encrypted or local.
fn address_on_server(server: &Server) -> Result<String> {
    let http = &server.config.doors.http;
    let mut address = http.tls_listen.unwrap_or(server.config.http);
    if address.ip().is_unspecified() {
        address.set_ip(server.address_of(&server.node)?);
    }
    let fragment = fragment(server.token());
    if http.tls_listen.is_some() {
        return Ok(format!("https://{address}/ui/{fragment}"));
    }
    if !http.require_token {
        return Ok(format!("http://{address}/ui/"));
    }
    let (host, port) = (server.address_of(&server.node)?, address.port());
    terminal::note(&format!(
        "From another computer, first run there: ssh -N -L {port}:127.0.0.1:{port} {host}"
    ));
    Ok(format!("http://127.0.0.1:{port}/ui/{fragment}"))
}

/// A browser does not send this part of an address; the page reads it.
fn fragment(token: Result<String>) -> String {
    let own = token.ok().map(|token| read_token(token.as_bytes()));
    let token = read_token_of_environment().or(own);
    token.map_or_default(|token| format!("#token={token}"))
}

fn announce(arguments: &Arguments, url: &str) {
    terminal::print(url);
    terminal::note(&format!(
        "A switchover on the page needs the token of `{} ui --token`.",
        Program::running().name()
    ));
    let has_desktop = ["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| std::env::var_os(name).is_some());
    let opener: &[&str] = match std::env::consts::OS {
        "macos" => &["open"],
        "windows" => &["rundll32", "url.dll,FileProtocolHandler"],
        _ if has_desktop => &["xdg-open"],
        _ => &[],
    };
    if let [program, flags @ ..] = opener
        && !arguments.no_browser
    {
        // Without a browser, the address stands above.
        let _ = Command::new(program)
            .args(flags)
            .arg(url)
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .spawn();
    }
}

/// Runs until it is interrupted.
fn serve(arguments: &Arguments, mut cluster: Cluster) -> Result<()> {
    let port = arguments.port;
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .with_context(|| format!("cannot listen at port {port}: choose another --port"))?;
    let mut sidecar = choose(&cluster)?;
    sidecar.bytes("/ui/")?;
    let route = Arc::new(Mutex::new(Route {
        target: address_of(&sidecar),
        clients: Vec::new(),
    }));
    let (address, fragment) = (listener.local_addr()?, fragment(cluster.token()));
    announce(arguments, &format!("http://{address}/ui/{fragment}"));
    terminal::note("Ctrl-C ends this.");
    let accepted = Arc::clone(&route);
    spawn(move || {
        for client in listener.incoming().flatten() {
            // The page tries again.
            let _ = relay(client, &accepted);
        }
    });
    loop {
        sleep(CHECK_INTERVAL);
        if sidecar.status().is_ok() {
            continue;
        }
        // Without the API server the nodes are still those last read.
        let _ = cluster.refresh();
        let other = choose(&cluster).ok();
        let mut route = route.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(other) = other {
            (route.target, sidecar) = (address_of(&other), other);
        }
        // A connection to a machine without power would stay open, and silent.
        for client in route
            .clients
            .drain(..)
            .filter_map(|client| client.upgrade())
        {
            let _ = client.shutdown(Shutdown::Both);
        }
    }
}

/// A standby if one answers, since that outlives the failover which the page is to show.
fn choose(cluster: &Cluster) -> Result<Sidecar> {
    let statuses = cluster.statuses();
    let active = active_of(&statuses).map(|status| &status.report.node);
    let best = statuses
        .iter()
        .min_by_key(|(node, status)| (status.is_err(), Some(node) == active));
    cluster.sidecar(&best.context("the cluster has no nodes")?.0)
}

fn address_of(sidecar: &Sidecar) -> String {
    sidecar.url.trim_start_matches("http://").to_owned()
}

fn relay(client: TcpStream, route: &Mutex<Route>) -> io::Result<()> {
    let mut route = route.lock().unwrap_or_else(PoisonError::into_inner);
    let (client, node) = (
        Arc::new(client),
        Arc::new(TcpStream::connect(&route.target)?),
    );
    route.clients.retain(|client| client.strong_count() > 0);
    route.clients.push(Arc::downgrade(&client));
    for (from, to) in [(Arc::clone(&client), Arc::clone(&node)), (node, client)] {
        spawn(move || {
            // However one direction ends, the other ends with it.
            let _ = io::copy(&mut &*from, &mut &*to);
            let _ = to.shutdown(Shutdown::Both);
        });
    }
    Ok(())
}
