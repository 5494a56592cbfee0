//! `join FILE`: sets up a server from the file that `init` or `join-file` wrote for it.
//!
//! The data of the first active is the base of all copies. So this server only votes until a server is active, and starts its Asterisk then:
//! an empty server must never serve first.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use clap::Args;
use pbx_crds::names::HEARTBEAT_PORT;
use pbx_crds::report::Report;

use super::join_file::{self, Contents};
use super::network::{self, Interface};
use super::plan::Node;
use super::{ami, folders, install, outside_files, prerequisites, services, units};
use crate::asterisk_access::AsteriskUser;
use crate::cluster::Cluster;
use crate::options::Options;
use crate::secrets::{KEY, TOKEN};
use crate::{Outcome, terminal};

/// Longer than the nodes wait with their first bids (docs/replication.md), and than Asterisk's start.
const ACTIVE_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Args)]
pub struct Arguments {
    /// The file that pbxctl init or join-file wrote for this server
    file: PathBuf,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let asterisk = install::begin(options)?;
    check_rights(&arguments.file, &asterisk)?;
    let contents = join_file::read(&arguments.file)?;
    let manifest = &contents.manifest;
    let mut nodes = manifest.plan.nodes.iter();
    let own = nodes.find(|node| node.name == manifest.node);
    let own = own.context("the file does not name its server: copy it again")?;
    let interfaces = network::interfaces()?;
    ensure!(
        interfaces.iter().any(|one| one.ip == own.address),
        "{} is for {} at {}, but this server has {}: use this server's file. If pbxctl init was given a wrong address, undo it on {} and \
         on each server that has joined ({}), and run it again",
        arguments.file.display(),
        own.name,
        own.address,
        Interface::list(&interfaces),
        manifest.first,
        install::UNDO
    );
    // Either of the two may have been changed since.
    let holds = |path, secret: &str| fs::read(path).is_ok_and(|own| own == secret.as_bytes());
    let has_joined =
        install::is_configured() && (holds(KEY, &manifest.key) || holds(TOKEN, &manifest.token));
    if has_joined {
        check_same_node(own, options)?;
    } else {
        configure(
            &arguments.file,
            &contents,
            own,
            &interfaces,
            &asterisk,
            options,
        )?;
    }
    units::start_sidecar(&manifest.plan, own)?;
    let cluster = Cluster::one(options, None)?;
    let spinner = terminal::spinner(&format!("waiting until {} serves", manifest.first));
    let report = wait_for_first_files(&cluster, own, &contents);
    spinner.finish_and_clear();
    let Some(active) = report
        .as_ref()
        .filter(|it| has_first_files(it))
        .and_then(|it| it.active.as_ref())
    else {
        let again = if own.vote_only {
            ""
        } else {
            " Then run this command again: it starts this server's Asterisk."
        };
        terminal::warn(&format!(
            "{} has joined, but does not follow an active server yet: {}.{again}",
            own.name,
            obstacle(report.as_ref(), &contents)
        ));
        return Ok(Outcome::NotServing);
    };
    if !own.vote_only {
        units::start(units::ASTERISK)?;
    }
    terminal::print(&format!(
        "{} has joined, and {active} is active. Delete {}. To see the cluster: pbxctl status",
        own.name,
        arguments.file.display()
    ));
    Ok(Outcome::Done)
}

/// A copy of another server's disk has the cluster's secrets too.
fn check_same_node(own: &Node, options: &Options) -> Result<()> {
    let Cluster::Servers(server) = Cluster::one(options, None)? else {
        unreachable!("`begin` refuses Kubernetes");
    };
    let describe = |name: &str, is_voter| {
        format!(
            "{name}{}",
            if is_voter {
                ", a voter"
            } else {
                " with an Asterisk"
            }
        )
    };
    let (is, wanted) = (
        describe(&server.node, server.config.vote_only),
        describe(&own.name, own.vote_only),
    );
    ensure!(
        is == wanted,
        "this server is set up as {is}, but the file is for {wanted}. Nothing was changed. To set it up anew, first run: {}",
        install::UNDO
    );
    Ok(())
}

/// Returns the last report. Each new obstacle gets the whole time: a first server that is heard late still has to start its Asterisk.
fn wait_for_first_files(cluster: &Cluster, own: &Node, contents: &Contents) -> Option<Report> {
    let (mut report, mut obstacles) = (None, BTreeSet::new());
    loop {
        let has_progress = units::wait_for(ACTIVE_TIMEOUT, || {
            let status = cluster.sidecar(&own.name).and_then(|own| own.status());
            report = status.ok().map(|status| status.report);
            report.as_ref().is_some_and(has_first_files)
                || obstacles.insert(obstacle(report.as_ref(), contents))
        });
        if !has_progress || report.as_ref().is_some_and(has_first_files) {
            return report;
        }
    }
}

/// The file holds the secrets, and chooses what root runs.
fn check_rights(file: &Path, asterisk: &AsteriskUser) -> Result<()> {
    let shown = file.display();
    if let Some(part) = asterisk.writable_part(file)? {
        bail!(
            "the user asterisk can write {}, and so may have changed {shown}. Nothing was changed. Copy it again, into a folder such as /root",
            part.display()
        );
    }
    if asterisk.can_read(file)? {
        terminal::warn(&format!(
            "Asterisk's user can read {shown}, which holds the cluster's secrets: once all have joined, run pbxctl rotate-key and replace the token"
        ));
    }
    Ok(())
}

/// Whether a server is active, and this one has its files for Asterisk.
fn has_first_files(report: &Report) -> bool {
    report.active.is_some()
        && report
            .managed_dir
            .as_ref()
            .is_none_or(|it| it.version.is_some())
}

fn configure(
    file: &Path,
    contents: &Contents,
    own: &Node,
    interfaces: &[Interface],
    asterisk: &AsteriskUser,
    options: &Options,
) -> Result<()> {
    install::refuse_configured()?;
    install::check_folder(asterisk)?;
    install::check_programs(own)?;
    let plan = &contents.manifest.plan;
    let sidecar_file = match &contents.manifest.settings {
        Some(settings) => settings.sidecar_file(own, interfaces, plan.is_open_on_all)?,
        None => plan.sidecar_file(own, interfaces, false)?,
    };
    if !own.vote_only {
        folders::check(plan, asterisk)?;
        if let Some(folder) = folders::given_around(file, plan) {
            bail!(
                "{} is below {}, which is given to the user asterisk. Nothing was changed. Move it to a folder such as /root",
                file.display(),
                folder.display()
            );
        }
        prerequisites::check_versions(options)?;
        services::check_join(&contents.service_files)?;
        let consequence = format!(
            "This stops the running Asterisk and ends its calls. This server then gets the files and the data of {}",
            contents.manifest.first
        );
        units::ask_if_asterisk_runs(options, &consequence)?;
    }
    install::prepare(contents, &sidecar_file, asterisk).context("nothing was stopped")?;
    if !own.vote_only {
        // First, since a GUI changes Asterisk's account, which no process may be using then.
        units::retire_plain_asterisk()?;
        services::join(&contents.service_files, own)?;
        outside_files::place(file, plan, asterisk)?;
    }
    install::commit(&contents.manifest, own, asterisk)?;
    let settings = contents.manifest.settings.as_ref();
    let of_manager = plan.ami_listen.or_else(|| settings?.ami_listen());
    let file = serde_yaml::from_str(&sidecar_file)?;
    if let Some(note) = of_manager
        .filter(|_| !plan.is_open_on_all)
        .and_then(|it| ami::at_join(&file, it, interfaces))
    {
        terminal::note(&note);
    }
    Ok(())
}

/// Why no server is active, with the remedy.
fn obstacle(report: Option<&Report>, contents: &Contents) -> String {
    let (first, nodes) = (&contents.manifest.first, &contents.manifest.plan.nodes);
    let Some(report) = report else {
        return "the sidecar does not answer; see journalctl -u pbx-ha-sidecar".into();
    };
    if let Some(active) = &report.active {
        return format!(
            "the files of {active} do not arrive. Open TCP {HEARTBEAT_PORT} between the servers"
        );
    }
    let peers = report.peers.iter().flatten();
    let heard: Vec<_> = peers.filter(|peer| peer.heard).collect();
    if heard.iter().all(|peer| peer.name != *first) {
        format!(
            "{first} is not heard. See that it runs, that UDP and TCP {HEARTBEAT_PORT} are open between the servers, and that this file is of its \
             last pbxctl init. After pbxctl rotate-key the file's key is old: copy {KEY} from {first}, and run systemctl restart pbx-ha-sidecar"
        )
    } else if heard.len() < nodes.len() / 2 {
        "a majority of the servers is needed. Run pbxctl join on the others".into()
    } else {
        format!("{first} is not ready. Do what pbxctl status says there")
    }
}
