//! `cargo xtask chaos`: the arguments of [`pbx_tests::chaos`], which contributing/chaos.md describes.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, ValueEnum};
use pbx_crds::ShortDuration;
use pbx_tests::chaos::{self, Layout, Run, Schedule};
use pbx_tests::clock::Moment;
use pbx_tests::cluster::Cluster;
use pbx_tests::site::{Network, Settings};
use pbx_tests::test_cluster::{self, repository};
use pbx_tests::{prerequisites, programs};

#[derive(Args)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub(crate) struct Arguments {
    /// Where the PBX runs
    #[arg(long)]
    on: Platform,
    /// How many troubles to draw
    #[arg(long, default_value_t = 20)]
    troubles: usize,
    /// Draws the same troubles again [default: a new one]
    #[arg(long)]
    seed: Option<u64>,
    /// These troubles instead, such as kill-asterisk@active,disk-full@standby:0-8000+drill@active:500
    #[arg(long, conflicts_with_all = ["troubles", "seed", "hours"])]
    schedule: Option<Schedule>,
    /// The soak test: for this long, only troubles that the sidecars outlive; what they use must not grow
    #[arg(long, conflicts_with = "troubles")]
    hours: Option<f64>,
    /// 2 to 5 pods, or 3 or 5 servers [default: drawn from the seed; with --schedule the fewest]
    #[arg(long, value_parser = clap::value_parser!(u8).range(2..=5))]
    nodes: Option<u8>,
    /// On servers: the last one only votes
    #[arg(long)]
    voter: bool,
    /// On servers: Asterisk's configuration is in PostgreSQL, which has troubles too
    #[arg(long)]
    database: bool,
    /// On servers: they have a stand-in for FreePBX, whose MariaDB follows the role
    #[arg(long, conflicts_with = "database")]
    gui: bool,
    /// On Kubernetes: the pods have no volumes
    #[arg(long)]
    ephemeral: bool,
    /// Backups go to an S3 server, which has troubles too
    #[arg(long)]
    backups: bool,
    /// Leaves calls.recover off
    #[arg(long)]
    no_call_recovery: bool,
    /// Sets failover.suspendLimit. With 0s the judge still expects the default, and so finds the calls that then end
    #[arg(long)]
    suspend_limit: Option<ShortDuration>,
    /// Sets failover.maxDeadtime. Above 800ms the deadtime adapts, and a failover may take longer by the difference
    #[arg(long, default_value_t = Settings::default().max_deadtime)]
    max_deadtime: ShortDuration,
    /// After a violation, do not look for the fewest troubles that cause it
    #[arg(long)]
    no_shrink: bool,
}

#[derive(Clone, Copy, PartialEq, ValueEnum)]
enum Platform {
    Servers,
    /// In mode Pod, behind a Service
    Kubernetes,
    /// In mode Host, with a floating address and volumes
    KubernetesHost,
}

pub(crate) fn run(arguments: Arguments) -> Result<()> {
    let is_plain = !arguments.database && !arguments.gui;
    let fresh = Moment::now().0 % 1_000_000;
    let seed = arguments.seed.unwrap_or(fresh);
    let counts: &[u8] = match arguments.on {
        Platform::Servers => &[3, 5],
        Platform::Kubernetes | Platform::KubernetesHost => &[2, 3, 4, 5],
    };
    let draw = if arguments.schedule.is_some() {
        0
    } else {
        seed
    };
    let count = arguments
        .nodes
        .unwrap_or(counts[draw as usize % counts.len()]);
    ensure!(counts.contains(&count), "--nodes: choose from {counts:?}");
    let layout = match (arguments.on, arguments.voter, arguments.ephemeral) {
        (Platform::Servers, has_voter, false) => Layout::Servers {
            count,
            has_voter,
            has_database: arguments.database,
            has_gui: arguments.gui,
        },
        (Platform::Kubernetes, false, is_ephemeral) if is_plain => Layout::Kubernetes(
            Network::Pod {
                has_volumes: !is_ephemeral,
            },
            count,
        ),
        (Platform::KubernetesHost, false, _) if is_plain => {
            Layout::Kubernetes(Network::Host, count)
        }
        _ => {
            bail!("--voter, --database and --gui go with servers, and --ephemeral with kubernetes")
        }
    };
    let settings = Settings {
        recovers_calls: !arguments.no_call_recovery,
        suspend_limit: arguments.suspend_limit,
        max_deadtime: arguments.max_deadtime,
        makes_backups: arguments.backups,
    };
    let soak = arguments
        .hours
        .map(|hours| Duration::try_from_secs_f64(hours * 3600.0))
        .transpose()?;
    let schedule = arguments.schedule.unwrap_or_else(|| {
        println!("--seed {seed} --nodes {count}");
        match soak {
            Some(duration) => Schedule::draw_for_soak(seed, duration, layout, settings),
            None => Schedule::draw(seed, arguments.troubles, layout, settings),
        }
    });
    schedule.ensure_fits(layout)?;
    prerequisites::install()?;
    let copies = tempfile::tempdir().context("make a folder for the programs")?;
    programs::build_for_this_process(copies.path())?;
    if arguments.on != Platform::Servers {
        // One more machine routes the phones.
        test_cluster::ready_on(Cluster::up(count + 1)?, copies.path())?;
    }
    let run = Run {
        name: format!("c{fresh}"),
        layout,
        settings,
        folder: repository()
            .canonicalize()?
            .join(format!("target/chaos/{fresh}")),
        soak,
    };
    println!("report: {}/report.html", run.folder.display());
    let report = run.execute(&schedule)?;
    println!("{report}");
    if let Some((round, check)) = report.first_violation().filter(|_| !arguments.no_shrink) {
        let trial = Run {
            folder: run.folder.join("shrinking"),
            soak: None,
            ..run
        };
        let fewest = chaos::shrink(&schedule, round, |part| {
            Ok(trial.execute(part)?.violates(check))
        })?;
        match fewest {
            Some(fewest) => println!(
                "the fewest troubles that fail:\n  {}",
                fewest.command(layout, settings)
            ),
            None => println!("the first violation did not happen again"),
        }
    }
    ensure!(report.has_passed(), "chaos has found violations");
    Ok(())
}
