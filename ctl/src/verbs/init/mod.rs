//! `init` makes a cluster of servers from the first one's Asterisk, and `join` adds each of the others.
//!
//! Reading order: [`plan`] (the cluster, and each server's sidecar.yaml), [`network`] (this server's interfaces), [`join_file`] (what the other
//! servers get), [`outside_files`] (keys, sounds and scripts), [`prerequisites`], [`ami`] (who reaches AMI), [`services`] (MariaDB, a GUI), [`files`] (how one is written),
//! [`install`] (/etc/pbx-ha), [`folders`] (Asterisk's), [`units`] (systemd), [`surroundings`] (time zone, drop-ins), [`undo`], [`join`], [`replacement`] (a later server).
//! Asterisk's files, AstDB, voicemail and recordings are left to the sidecars, which replicate them from the first active.

mod ami;
mod files;
mod folders;
mod install;
pub mod join;
mod join_file;
mod network;
mod outside_files;
mod plan;
mod prerequisites;
pub mod replacement;
mod services;
mod surroundings;
mod timings;
mod undo;
mod units;

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, anyhow, bail, ensure};
use clap::Args;
use pbx_asterisk_config::{BuildInputs, Replacements, Snapshot, Takeover, Trunks};
use pbx_crds::names::HEARTBEAT_PORT;
use pbx_crds::node_values::ADDRESS;
use pbx_crds::node_values::Values;
use pbx_crds::reason::Mark;
use pbx_crds::report::Problem;
use pbx_crds::sidecar_config::{FencedPorts, SidecarConfig};
use pbx_crds::status::AsteriskState;
use pbx_crds::timing;

pub use self::install::NOTE;
use self::join_file::{Contents, Manifest};
use self::network::{Interface, Vip};
use self::outside_files::Copied;
use self::plan::{Node, Plan};
pub use self::units::SIDECAR as SIDECAR_UNIT;
use crate::asterisk_access::AsteriskUser;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::{Outcome, firewall, terminal};

const BOOT_TIMEOUT: Duration = Duration::from_mins(2);
const WITHOUT_VOTER: &str = "without a voter, crashes of Asterisk and planned moves work as ever, and the active goes on when the standby is lost (onQuorumLoss: Continue). \
                             If the active's machine is lost, nobody serves until a person has made sure that it is off, and runs pbxctl force on the other";
const WITHOUT_REAL_TIME: &str = "asterisk.service starts Asterisk with -p, for real-time priority. Under pbx-ha it has normal priority: a busy real-time Asterisk \
                                 could hold up the heartbeats, and so lose the role. On a busy server, lower the priority of other programs instead";
const EXAMPLE: &str = "Example:
  pbxctl init --vip 192.0.2.50 pbx-a=192.0.2.11 pbx-b=192.0.2.12 --voter pbx-c=192.0.2.13

--pbx NAME names the cluster [default: office]";

#[derive(Args)]
#[command(after_help = EXAMPLE)]
#[allow(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct Arguments {
    /// The servers with an Asterisk, this one included
    #[arg(value_name = "NAME=ADDRESS", required = true)]
    servers: Vec<Node>,
    /// A server without Asterisk, which only votes
    #[arg(long, value_name = "NAME=ADDRESS")]
    voter: Vec<Node>,
    /// Two servers alone: after the loss of the active's machine, a person has to run pbxctl force
    #[arg(long, conflicts_with = "voter")]
    no_voter: bool,
    /// The floating address for phones: a free one of the servers' network. May be repeated
    #[arg(long, value_name = "ADDRESS", required_unless_present = "no_vip")]
    vip: Vec<Vip>,
    /// Routers or a cloud bring the floating address, which may be outside the servers' networks
    #[arg(long, requires = "vip")]
    routed: bool,
    /// No address floats: each server listens at its own, as behind a cloud's NAT, and a standby's ports are fenced
    #[arg(long, conflicts_with_all = ["vip", "routed"])]
    no_vip: bool,
    /// The folder with Asterisk's files, which all servers will have
    #[arg(long, value_name = "FOLDER", default_value = "/etc/asterisk")]
    from: PathBuf,
    /// Let calls end with their Asterisk, instead of continuing them on the next server
    #[arg(long)]
    no_call_recovery: bool,
    /// Replicate this server's MariaDB too. With a GUI such as FreePBX that is the default
    #[arg(long)]
    mariadb: bool,
    /// Set up nothing for a GUI that this server has
    #[arg(long)]
    no_gui: bool,
    #[command(flatten)]
    timings: timings::TimingFlags,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let asterisk = install::begin(options)?;
    install::refuse_configured()?;
    install::check_folder(&asterisk)?;
    let interfaces = network::interfaces()?;
    let mut plan = plan_of(arguments, options)?;
    let own = plan.own_node(&interfaces)?.clone();
    install::check_programs(&own)?;
    // A wrong address is refused before anything is said of the files.
    let file: SidecarConfig = serde_yaml::from_str(&plan.sidecar_file(&own, &interfaces, true)?)?;
    if let Some(problem) = timing::problems(&file.failover, true).first() {
        bail!("--{}: {}", problem.field, problem.message);
    }
    prerequisites::check_versions(options)?;
    let (takeover, snapshot, ports) = take_over(&file, &plan, &own, &interfaces)?;
    plan.ami_listen = takeover.manager.address;
    plan.is_open_on_all = ami::opens_on_all(&takeover, &own.name, options)?;
    if arguments.no_vip {
        plan.fenced_ports = snapshot.ports_to_fence();
    }
    if !arguments.no_gui {
        services::add_gui(&mut plan)?;
    }
    if arguments.mariadb {
        services::add_mariadb(&mut plan)?;
    }
    folders::add_sounds_and_scripts(&mut plan);
    let sidecar_file = plan.sidecar_file(&own, &interfaces, true)?;
    folders::check(&plan, &asterisk)?;
    check_current_folder(&plan, &asterisk)?;
    let outside = outside_files::find(&takeover, &plan, &asterisk)?;
    confirm_left_out(&outside.left_out, options)?;
    confirm_addresses(&plan, &own, options)?;
    warn(arguments);
    let surroundings = surroundings::Surroundings::of_plain_asterisk(&asterisk)?;
    let consequence = "This stops the running Asterisk and ends its calls. Phones are served again once a majority of the servers has joined";
    units::ask_if_asterisk_runs(options, consequence)?;
    let mut contents = Contents {
        manifest: Manifest {
            format: join_file::FORMAT,
            node: own.name.clone(),
            first: own.name.clone(),
            plan: plan.clone(),
            key: crate::random::secret()?,
            token: crate::random::secret()?,
            named_paths: outside.named,
            settings: None,
            surroundings,
        },
        asterisk_files: BTreeMap::new(),
        service_files: BTreeMap::new(),
    };
    install::prepare(&contents, &sidecar_file, &asterisk).context("nothing was stopped")?;
    let (before, mut join_files) = (undo::Before::note(), Vec::new());
    if let Err(cause) = set_up(
        &mut contents,
        &own,
        &outside.copied,
        &mut join_files,
        &asterisk,
        options,
    ) {
        return Err(before.restore(&plan, &join_files, &cause));
    }
    let mut steps = String::new();
    for (node, file) in plan
        .nodes
        .iter()
        .filter(|node| **node != own)
        .zip(&join_files)
    {
        write!(
            steps,
            "\n  on {} ({}):  pbxctl join {file}",
            node.name, node.address
        )?;
    }
    let recovery = if plan.recovers_calls && !snapshot.transports.is_empty() {
        "\nCalls over PJSIP go on after a failover (calls.recover): try that with your phones."
    } else {
        ""
    };
    let phones = match plan.vips.first() {
        Some(vip) if plan.is_on_link() => format!("Point phones and trunks at {}", vip.ip),
        _ => "Nothing leads phones to the active yet: on each server with an Asterisk, complete `network` in /etc/pbx-ha/sidecar.yaml by networks.md of the manual".into(),
    };
    terminal::print(&format!(
        "If the servers have a firewall, open these ports on each, {}\n\n\
         {} is set up, and serves once a majority of the servers has joined. Copy each file from this folder to its server, and run{steps}\n\
         Delete the files afterwards: they hold the cluster's key and other secrets.\n\
         {phones}. From now on edit {} on any server with an Asterisk: the others follow.{recovery}",
        firewall::commands(
            &serde_yaml::from_str(&sidecar_file)?,
            &ports,
            &ami::offered(&takeover)
        ),
        own.name,
        arguments.from.display()
    ));
    Ok(Outcome::Done)
}

/// Says what differs from what the administrator may expect, before anything is stopped.
fn warn(arguments: &Arguments) {
    if arguments.no_voter {
        terminal::warn(WITHOUT_VOTER);
    }
    if units::has_real_time_priority() {
        terminal::warn(WITHOUT_REAL_TIME);
    }
}

/// The other servers' files are written there. They hold the secrets, and choose what root runs on those servers.
fn check_current_folder(plan: &Plan, asterisk: &AsteriskUser) -> Result<()> {
    let here = Path::new(".");
    let given = folders::given_around(here, plan).map(Path::to_owned);
    if let Some(folder) = given.or(asterisk.writable_part(here)?) {
        bail!(
            "the other servers' files would be written below {}, where the user asterisk could get or replace them. Nothing was changed. Run \
             this in another folder, such as /root",
            folder.display()
        );
    }
    tempfile::tempfile_in(here).map(drop).context(
        "cannot write the other servers' files into the current folder, and nothing was changed",
    )
}

/// All that stops or changes the running PBX.
fn set_up(
    contents: &mut Contents,
    own: &Node,
    outside: &Copied,
    join_files: &mut Vec<String>,
    asterisk: &AsteriskUser,
    options: &Options,
) -> Result<()> {
    contents.service_files = services::init(&contents.manifest.plan, own)?;
    let plan = &contents.manifest.plan;
    for node in plan.nodes.iter().filter(|node| *node != own) {
        join_files.push(join_file::write(contents, node, outside, asterisk)?);
    }
    install::commit(&contents.manifest, own, asterisk)?;
    // It may be there from an earlier attempt. Without its folder there are no records.
    let _ = std::fs::File::create_new(pbx_crds::copied_folders::EARLIER_RECORDS_WANTED);
    units::start_sidecar(plan, own)?;
    units::start(units::ASTERISK)?;
    wait_for_asterisk(own, options)
}

/// Fails if this server could not serve once the others have joined.
fn wait_for_asterisk(own: &Node, options: &Options) -> Result<()> {
    let cluster = Cluster::one(options, None)?;
    let _spinner = terminal::spinner("waiting for Asterisk");
    let mut outcome = Ok(());
    units::wait_for(BOOT_TIMEOUT, || {
        let report = cluster
            .sidecar(&own.name)
            .and_then(|it| it.status())
            .map(|it| it.report);
        let fatal = report
            .as_ref()
            .ok()
            .and_then(|it| it.find_problem(|it| it.has(Mark::EndsSetup)));
        let has_booted = report
            .as_ref()
            .is_ok_and(|it| it.asterisk.state == AsteriskState::Running);
        let first = report.as_ref().ok().and_then(|it| it.problem.as_ref());
        outcome = match (fatal, fatal.or(first)) {
            (None, _) if has_booted => Ok(()),
            (_, Some(Problem { reason, message })) => {
                Err(anyhow!("this server cannot serve: {reason}: {message}"))
            }
            _ => Err(anyhow!(
                "Asterisk has not started within {BOOT_TIMEOUT:?}: see journalctl -u pbx-ha-asterisk -u pbx-ha-sidecar"
            )),
        };
        has_booted || fatal.is_some()
    });
    outcome
}

fn plan_of(arguments: &Arguments, options: &Options) -> Result<Plan> {
    Ok(Plan {
        is_routed: arguments.routed,
        managed_dir: Some(std::path::absolute(&arguments.from)?.components().collect()),
        timings: arguments.timings.fields().collect(),
        ..Plan::new(
            options.pbx.as_deref().unwrap_or("office"),
            (&arguments.servers, &arguments.voter),
            &arguments.vip,
            !arguments.no_call_recovery,
            arguments.no_voter,
        )?
    })
}

fn confirm_left_out(paths: &[PathBuf], options: &Options) -> Result<()> {
    if paths.is_empty() {
        return Ok(());
    }
    let lines: Vec<_> = paths.iter().map(|it| it.to_string_lossy()).collect();
    let consequence = format!(
        "The user asterisk cannot read these files, so the other servers do not get them:\n  {}\n\
         If Asterisk needs one, give that user access first, or copy it yourself",
        lines.join("\n  ")
    );
    terminal::warn_and_confirm(options, &consequence)
}

fn confirm_addresses(plan: &Plan, own: &Node, options: &Options) -> Result<()> {
    for vip in plan.vips.iter().filter(|vip| network::is_in_use(vip.ip)) {
        let consequence = format!(
            "Another machine seems to have {}, and the cluster would not serve before that machine has given it up: --vip needs a free address",
            vip.ip
        );
        terminal::confirm(options, &consequence)?;
    }
    for node in plan
        .nodes
        .iter()
        .filter(|node| *node != own && !network::answers(node.address))
    {
        let consequence = format!(
            "{} does not answer at {}, and cannot join like that: correct the address, start that server, or open TCP and UDP {HEARTBEAT_PORT} to it",
            node.name, node.address
        );
        terminal::warn_and_confirm(options, &consequence)?;
    }
    Ok(())
}

/// Reads Asterisk's files, tells what becomes of them, and fails if the sidecar would refuse them. Also returns their build and their ports.
fn take_over(
    file: &SidecarConfig,
    plan: &Plan,
    own: &Node,
    interfaces: &[Interface],
) -> Result<(Takeover, Snapshot, Vec<FencedPorts>)> {
    let folder = plan
        .managed_dir
        .as_deref()
        .context("the plan has no folder")?;
    let shown = folder.display();
    ensure!(
        folder.join("asterisk.conf").exists(),
        "there is no {shown}/asterisk.conf: install Asterisk's files (from its source: make samples), or name their folder with --from"
    );
    let mut replacements = Replacements::of(file);
    let unserved: Vec<_> = interfaces
        .iter()
        .filter(|own| !replacements.add_own(own.ip))
        .collect();
    let refusal = || format!("cannot take over {shown}, and nothing was changed");
    let takeover = pbx_asterisk_config::take_over(folder, &replacements).with_context(refusal)?;
    ensure!(
        takeover.obstacles.is_empty(),
        "{}:\n{}",
        refusal(),
        takeover.obstacles.join("\n")
    );
    if plan.recovers_calls {
        prerequisites::check_recovery(&takeover)?;
    }
    let scratch = tempfile::tempdir().context("cannot make a temporary folder")?;
    let inputs = BuildInputs {
        defaults_dir: PathBuf::new(),
        user_dirs: vec![folder.to_owned()],
        managed: Some(replacements),
        out_dir: scratch.path().to_owned(),
        trunks: Trunks::ActiveOnly,
        quick_registration: true,
        doors: pbx_asterisk_config::Doors::of(&file.doors),
        recovers_calls: plan.recovers_calls,
        has_hub_users: false,
        has_voicemail_folder: true,
        is_in_pod: false,
        vips: plan.vips.iter().map(|vip| vip.ip).collect(),
        values: Values::from([(ADDRESS.into(), own.address.to_string())]),
        own_address: None,
    };
    let snapshot = pbx_asterisk_config::build(&inputs).with_context(refusal)?;
    terminal::note(&format!(
        "{shown} stays as it is, and is given to the user asterisk. Asterisk reads a copy, in which:"
    ));
    for change in &takeover.changes {
        terminal::note(&format!("  {change}"));
    }
    if takeover.changes.is_empty() {
        terminal::note("  nothing differs");
    }
    for warning in &snapshot.warnings {
        terminal::warn(warning);
    }
    prerequisites::warn_of_chan_sip(&takeover, &snapshot);
    let is_family = |own: &&Interface| {
        plan.vips
            .iter()
            .any(|vip| vip.ip.is_ipv4() == own.ip.is_ipv4())
    };
    for own in unserved
        .into_iter()
        .filter(|own| plan.is_on_link() && is_family(own))
    {
        terminal::warn(&format!(
            "Asterisk will not listen in the network of {} on {}. For phones or trunks there, add a --vip and a transport that is bound to it",
            own.ip, own.name
        ));
    }
    let [of_active, _] = snapshot.copies();
    let ports = pbx_asterisk_config::ports_in(&of_active).unwrap_or_default();
    Ok((takeover, snapshot, ports))
}
