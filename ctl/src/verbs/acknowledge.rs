//! `acknowledge REASON`: accepts the present warnings of that reason, by adding them to a file among Asterisk's. Those about backups are noted in their destination.

use std::io::Write as _;

use anyhow::{Context, Result, bail, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::Args;
use clap::builder::PossibleValuesParser;
use pbx_crds::Reason;
use pbx_crds::acknowledged::{Acknowledged, FILE, line_of};
use pbx_crds::reason::Acknowledgement;
use serde_json::json;

use super::apply::holder_of_files;
use super::backup_store;
use super::history::reached;
use crate::action::Done;
use crate::cluster::Cluster;
use crate::cluster::api::Kind;
use crate::cluster::resource::Resource;
use crate::cluster::server::Server;
use crate::options::Options;
use crate::{Outcome, asterisk_user};

#[derive(Args)]
pub struct Arguments {
    /// As `status` shows it
    #[arg(value_parser = PossibleValuesParser::new(Reason::all_with(|row| row.acknowledgement != Acknowledgement::Never).map(Reason::as_str)))]
    reason: String,
}

pub fn run(arguments: &Arguments, options: &Options) -> Result<Outcome> {
    let (cluster, reason) = (
        Cluster::one(options, None)?,
        &Reason::named(&arguments.reason),
    );
    if reason.row().acknowledgement == Acknowledgement::InStore {
        return Done::print(options, backup_store::acknowledge(&cluster, reason)?);
    }
    let (statuses, mut lines) = (cluster.statuses(), String::new());
    for report in reached(&statuses).map(|it| &it.report) {
        for problem in report.problems.iter().filter(|it| it.reason == *reason) {
            if !Acknowledged::parse(&lines).covers(problem) {
                lines = lines + &line_of(problem) + "\n";
            }
        }
    }
    ensure!(!lines.is_empty(), "no node reports {reason}");
    let place = match &cluster {
        Cluster::Servers(server) => append_on_server(server, &lines)?,
        Cluster::Kubernetes(resource) => append_in_resource(resource, &lines)?,
    };
    Done::print(
        options,
        format!(
            "{lines}This is added to {place}, and is no problem once that file is applied. It returns if its message changes, or if you delete the line."
        ),
    )
}

fn append_on_server(server: &Server, lines: &str) -> Result<String> {
    ensure!(
        !server.config.vote_only,
        "this server only votes: run this on one with an Asterisk"
    );
    let Some(folder) = &server.config.asterisk.managed_dir else {
        bail!(
            "without asterisk.managedDir, add this to a file {FILE} among Asterisk's files, on every server:\n{lines}"
        );
    };
    let path = folder.join(FILE);
    let (text, mut writer) = std::io::pipe()?;
    // The last line may lack its end.
    let lines = format!("\n{lines}");
    // It fails only if tee does.
    std::thread::spawn(move || writer.write_all(lines.as_bytes()));
    asterisk_user::run("tee", &["--append".as_ref(), path.as_ref()], text.into())
        .with_context(|| format!("cannot write {}: run this as root", path.display()))?;
    Ok(path.display().to_string())
}

fn append_in_resource(resource: &Resource, lines: &str) -> Result<String> {
    let by_hand = || format!("add this to a file {FILE} among Asterisk's files yourself:\n{lines}");
    let (kind, name, field) =
        holder_of_files(&resource.object["spec"]["asterisk"]["config"]).with_context(by_hand)?;
    let holder = resource.api.get(kind, name).with_context(by_hand)?;
    let mut earlier = holder["data"][FILE].as_str().unwrap_or_default().to_owned();
    if kind == Kind::SECRET {
        earlier = String::from_utf8_lossy(&STANDARD.decode(earlier)?).into_owned();
    }
    let text = format!("{}\n{lines}", earlier.trim_end());
    resource
        .api
        .patch(kind, name, &json!({field: {FILE: text.trim_start()}}))
        .with_context(by_hand)?;
    Ok(format!("{FILE} in the {kind} {name}"))
}
