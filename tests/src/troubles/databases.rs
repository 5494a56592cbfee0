//! The database that has the office's configuration.

use std::net::SocketAddrV4;
use std::time::Duration;

use anyhow::{Context, Result};

use super::Trait::{
    Instant, OnAll, OnPlain, OnServers, StopsDatabase, StopsNode, Visible, WithDatabase,
};
use super::Trouble;
use super::flood::flood;
use crate::database::Database;
use crate::site::{Heal, OfficeSite as _, Servers, Site, only};

#[rustfmt::skip]
pub(super) const ALL: &[Trouble] = &[
    Trouble::new("database-locked", &[OnServers, OnPlain, OnAll, StopsDatabase], |site, _| database(site)?.lock("ps_endpoints")),
    Trouble::new("database-silent", &[OnServers, OnPlain, OnAll, StopsDatabase, Visible], |site, _| database(site)?.silence("")),
    Trouble::new("database-stopped", &[OnServers, OnPlain, OnAll, StopsDatabase, Visible], |site, _| database(site)?.stop()),
    Trouble::new("database-fails-over", &[OnServers, OnPlain, OnAll, StopsDatabase, Visible], fail_over),
    Trouble::new("database-refuses", &[OnServers, OnPlain, StopsDatabase, StopsNode, Visible], |site, node| database(site)?.refuse(site.machine(node)?.address)),
    Trouble::new("database-flood", &[OnServers, OnPlain, OnAll, Instant, WithDatabase], send_requests),
];

/// Asterisk looks each request up in the database, so they wait in its queues.
fn send_requests(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    let site = only::<Servers>(site)?;
    let target = SocketAddrV4::new(site.address(), 5060);
    flood(&site.network().desk, target, 1000, Duration::from_secs(6))?;
    Ok(Box::new(|| Ok(())))
}

fn database(site: &dyn Site) -> Result<&Database> {
    let database = only::<Servers>(site)?.database.as_ref();
    database.context("this office has no database")
}

fn fail_over(site: &dyn Site, _: usize) -> Result<Heal<'_>> {
    database(site)?.fail_over(only::<Servers>(site)?.lan.bridge())
}
