//! `network.healthCheck`: a port for load balancers and DNS services. It may face the internet, so it tells nothing but whether this node is active.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use anyhow::Context;
use axum::Router;
use axum::http::{StatusCode, header};
use pbx_core::Role;
use pbx_support::watch::Latest as _;

use super::{ListenerInputs, http, open};
use crate::tcp_listener;

/// Listens on the current runtime. A node that no balancer can find must not become active, so a failure ends the sidecar.
pub fn open(inputs: &ListenerInputs) -> anyhow::Result<()> {
    let file = &inputs.config.file;
    let Some(check) = file
        .network
        .as_ref()
        .and_then(|network| network.health_check)
    else {
        return Ok(());
    };
    let bind = |any: IpAddr| tcp_listener::bind(SocketAddr::new(any, check.port), false);
    // A machine may have IPv6 turned off.
    let listener =
        bind(Ipv6Addr::UNSPECIFIED.into()).or_else(|_| bind(Ipv4Addr::UNSPECIFIED.into()));
    let listener = listener.with_context(|| {
        format!(
            "cannot listen on network.healthCheck.port {}: free the port, or choose another",
            check.port
        )
    })?;
    let core = inputs.core.clone();
    // The answer stays 200 while Asterisk is restarted in place, or the traffic would leave for seconds.
    let router = Router::new().fallback(move || {
        let (status, text) = match core.latest().role {
            Role::Active => (StatusCode::OK, "active\n"),
            _ => (StatusCode::SERVICE_UNAVAILABLE, "standby\n"),
        };
        std::future::ready((status, [(header::CACHE_CONTROL, "no-store")], text))
    });
    tokio::spawn(http::serve(
        listener,
        http::Transport::Plain,
        router,
        open::on_dropped(inputs),
    ));
    Ok(())
}
