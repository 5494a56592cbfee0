//! `drill`: a switchover that proves the standby.

use anyhow::Result;
use clap::Args;

use crate::Outcome;
use crate::action::Move;
use crate::cluster::Cluster;
use crate::options::Options;

#[derive(Args)]
pub struct Arguments {
    /// Only say what would happen
    #[arg(long)]
    dry_run: bool,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, None)?;
    let drill = Move {
        is_drill: true,
        ..Move::default()
    };
    if arguments.dry_run {
        drill.dry_run(options, &cluster)
    } else {
        drill.make(options, &cluster)
    }
}
