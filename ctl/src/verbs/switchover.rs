//! `switchover [NODE]`: a planned move of the role.

use anyhow::Result;
use clap::Args;
use clap::builder::{PossibleValuesParser, TypedValueParser};
use pbx_crds::switchover::SwitchoverStrategy::{self, Drain, Immediate, WhenIdle};
use serde_json::json;

use crate::Outcome;
use crate::action::{self, Done, Move};
use crate::cluster::Cluster;
use crate::options::Options;

const STRATEGIES: [SwitchoverStrategy; 4] = [Immediate, Drain, WhenIdle, SwitchoverStrategy::Move];

#[derive(Args)]
pub struct Arguments {
    /// The node that is to become active [default: the best standby]
    node: Option<String>,
    /// What becomes of calls [default: failover.switchover.strategy]
    #[arg(long, value_parser = strategy_parser(), ignore_case = true)]
    strategy: Option<SwitchoverStrategy>,
    /// Only say who would take over, what would become of the calls, and what stands against it
    #[arg(long)]
    dry_run: bool,
    /// Call off a switchover that waits for the end of calls
    #[arg(long, conflicts_with_all = ["node", "strategy", "dry_run"])]
    cancel: bool,
}

fn strategy_parser() -> impl TypedValueParser<Value = SwitchoverStrategy> {
    PossibleValuesParser::new(STRATEGIES.map(SwitchoverStrategy::as_str)).map(|name| {
        let found = STRATEGIES
            .into_iter()
            .find(|strategy| strategy.as_str().eq_ignore_ascii_case(&name));
        found.expect("clap allows only these names")
    })
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let cluster = Cluster::one(options, arguments.node.as_deref())?;
    if arguments.cancel {
        let sidecar = action::forwarding_sidecar(&cluster, &cluster.active()?.report.node)?;
        action::run(&sidecar, "cancel-switchover", &json!({}))?;
        return Done::print(options, "The switchover is called off.".into());
    }
    let planned = Move {
        to: arguments.node.as_deref(),
        strategy: arguments.strategy,
        is_drill: false,
    };
    if arguments.dry_run {
        planned.dry_run(options, &cluster)
    } else {
        planned.make(options, &cluster)
    }
}
