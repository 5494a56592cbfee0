//! `records`: prints the call records of all nodes.

use std::io::{self, ErrorKind};

use anyhow::{Context as _, Result};
use clap::Args;
use ureq::http::Method;

use super::Outcome;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::sidecar::with_query;

#[derive(Args)]
pub struct Arguments {
    #[arg(
        default_value = "cdr-csv/Master.csv",
        help = "cdr-csv/Master.csv, cdr-custom/NAME, cel-custom/NAME or queue_log"
    )]
    file: String,
    /// Only those written from this day (2026-12-01, UTC) or time (2026-12-01T08:00:00+01:00) on
    #[arg(long, value_name = "TIME")]
    since: Option<String>,
    /// Only those written before this day or time
    #[arg(long, value_name = "TIME")]
    until: Option<String>,
    /// Ask this node [default: the active]
    #[arg(long)]
    node: Option<String>,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, arguments.node.as_deref())?;
    let node = cluster.named_or_active(arguments.node.as_deref())?;
    let file: String = form_urlencoded::byte_serialize(arguments.file.as_bytes()).collect();
    let period = [
        ("since", arguments.since.as_deref()),
        ("until", arguments.until.as_deref()),
    ];
    let route = with_query(
        &format!("/v1/call-records/{}", file.replace('+', "%20")),
        &period,
    );
    let sidecar = cluster.authorized(&node)?;
    let mut records = sidecar
        .transfer(Method::GET, &route, ())?
        .into_body()
        .into_reader();
    match io::copy(&mut records, &mut io::stdout().lock()) {
        Err(error) if error.kind() != ErrorKind::BrokenPipe => Err(error)
            .with_context(|| format!("the records from {node} are not whole: see its log, and ask another node with --node")),
        _ => Ok(Outcome::Done),
    }
}
