//! Runs a service's commands. Each line of their standard error goes to the journal.

use std::path::Path;
use std::time::Duration;

use pbx_crds::role_services::RoleService;
use pbx_support::command::{CommandOutcome, run_bounded, run_into_file, run_watched};
use pbx_support::fs;
use pbx_support::fs::root_only::check_owner;

use super::contract::{Check, Goal, Message};
use super::{dumps, unit};

const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
/// These two count from the command's start, or from its last line of progress.
const LEAD_TIMEOUT: Duration = Duration::from_mins(10);
const FOLLOW_TIMEOUT: Duration = Duration::from_hours(6);

/// With its standard error, which is the same every two seconds: the caller logs a change.
pub(super) async fn check(service: &RoleService) -> (Result<Check, String>, String) {
    let command = match &service.unit {
        Some(name) => Ok(unit::show(name)),
        None => command_of(service, &["check".into()]),
    };
    let command = match command {
        Ok(command) => command,
        Err(why) => return (Err(why), String::new()),
    };
    let outcome = run_bounded(&command, &[], b"", CHECK_TIMEOUT).await;
    let said = stderr_of(&outcome).to_owned();
    let checked = judge(&command, CHECK_TIMEOUT, outcome).and_then(|output| match &service.unit {
        Some(name) => unit::check(name, &output, unit::monotonic_time()),
        None => Check::parse(&output),
    });
    (checked, said)
}

/// The output of the service's `backup`, in a file without a name; `None` if it has no data.
pub(super) async fn dump(service: &RoleService) -> Result<Option<fs::File>, String> {
    if service.unit.is_some() || check(service).await.0?.level.is_none() {
        return Ok(None);
    }
    let no_file = |error| format!("cannot make a file in /var/tmp: {error}");
    let file = tempfile::tempfile_in("/var/tmp").map_err(no_file)?;
    let command = command_of(service, &["backup".into()])?;
    let output = file.try_clone().map_err(no_file)?;
    let outcome = run_into_file(&command, output, dumps::DUMP_TIMEOUT).await;
    log(service, stderr_of(&outcome));
    judge(&command, dumps::DUMP_TIMEOUT, outcome).map(|_| Some(file))
}

/// Runs `lead` or `follow`, and hands on its messages as they come.
pub(super) async fn reach(
    service: &RoleService,
    goal: Goal,
    on_message: &dyn Fn(Message<'_>),
) -> Result<(), String> {
    let (verb, limit) = match goal {
        Goal::Lead => ("start", LEAD_TIMEOUT),
        Goal::Follow(_) => ("stop", FOLLOW_TIMEOUT),
    };
    let command = match &service.unit {
        Some(name) => ["systemctl", verb, name].map(String::from).into(),
        None => command_of(service, &goal.arguments())?,
    };
    let on_line = |line: &str| {
        log(service, line);
        let message = Message::parse(line);
        on_message(message);
        matches!(message, Message::Progress(_))
    };
    let result = judge(&command, limit, run_watched(&command, limit, on_line).await);
    tracing::info!(
        service = service.name,
        ?goal,
        failure = result.as_ref().err(),
        "a service's command has ended"
    );
    result.map(drop)
}

pub(super) fn log(service: &RoleService, stderr: &str) {
    for line in stderr.lines().filter(|it| !it.trim().is_empty()) {
        tracing::info!(service = service.name, line, "a service's command says");
    }
}

fn command_of(service: &RoleService, arguments: &[String]) -> Result<Vec<String>, String> {
    check_owner(Path::new(&service.command[0]))?;
    Ok([&service.command, arguments].concat())
}

fn stderr_of(outcome: &CommandOutcome) -> &str {
    match outcome {
        CommandOutcome::Exited { stderr, .. } => stderr,
        _ => "",
    }
}

fn judge(command: &[String], limit: Duration, outcome: CommandOutcome) -> Result<String, String> {
    let shown = command.join(" ");
    match outcome {
        CommandOutcome::Exited {
            code: Some(0),
            stdout,
            ..
        } => Ok(stdout),
        CommandOutcome::Exited { stderr, .. } => {
            let is_cause = |line: &&str| {
                !line.trim().is_empty() && !matches!(Message::parse(line), Message::Progress(_))
            };
            let last = stderr.lines().rfind(is_cause);
            Err(last.map_or_else(|| format!("{shown} fails without a message"), str::to_owned))
        }
        CommandOutcome::TimedOut => Err(format!("{shown} has not ended within {limit:?}")),
        CommandOutcome::NotStarted(error) => Err(format!("cannot start {shown}: {error}")),
    }
}
