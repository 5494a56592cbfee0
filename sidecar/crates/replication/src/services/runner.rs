//! `pbx-sidecar services`, as root: repeats each service's `lead` or `follow` until its `check` agrees with the role.
//!
//! An order to lead holds while the sidecar repeats it. Without a sidecar it holds while the Asterisk of that time runs, which is killed or suspended at the end
//! of this node's authority. So a restart of the sidecar changes nothing, and a dead one leaves no leader behind.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use pbx_core::BootTime;
use pbx_crds::role_services::RoleService;
use pbx_support::clock::now;
use pbx_support::command::{CommandOutcome, run_bounded, run_into_file};
use pbx_support::fs;
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::{mpsc, watch};
use tokio::time::sleep;

use super::contract::{Check, Goal};
use super::dumps;
use super::protocol::{ORDER_INTERVAL, Order, SOCKET, State, States, write_line};

const CHECK_INTERVAL: Duration = Duration::from_secs(2);
const CHECK_TIMEOUT: Duration = Duration::from_secs(10);
const LEAD_TIMEOUT: Duration = Duration::from_mins(10);
/// It may copy all data.
const FOLLOW_TIMEOUT: Duration = Duration::from_hours(6);
/// The first and the longest pause after a failed command.
const RETRY: (Duration, Duration) = (Duration::from_millis(500), Duration::from_secs(4));
/// How long an order holds by itself. At its start the runner waits as long for the first.
const ORDER_LIFETIME: Duration = Duration::from_secs(1);
const MAX_ORDER_BYTES: u64 = 1024;

/// What the runner takes from the sidecar's file.
pub struct Settings {
    /// This node's name.
    pub node: String,
    /// The address of each node, by its name.
    pub addresses: BTreeMap<String, IpAddr>,
    /// The group of the file, which is the sidecar's.
    pub group: u32,
    /// The user and group of the heartbeat key, which may have dumps.
    pub key_owner: Option<(u32, u32)>,
    /// The section `services`.
    pub services: Vec<RoleService>,
}

/// Fails if a user other than root can change or replace `path`. Returns its group.
pub fn check_owner(path: &Path) -> Result<u32, String> {
    let shown = path.display();
    let real = path
        .canonicalize()
        .map_err(|error| format!("{shown}: {error}"))?;
    for part in real.ancestors().chain(path.ancestors().skip(1)) {
        let found = fs::metadata(part).map_err(|error| format!("{shown}: {error}"))?;
        if found.uid() != 0 || found.mode() & 0o022 != 0 {
            let part = part.display();
            return Err(format!(
                "root does not use {shown}, since another user can change {part}: chown root {part}; chmod go-w {part}"
            ));
        }
    }
    fs::metadata(path)
        .map(|found| found.gid())
        .map_err(|error| format!("{shown}: {error}"))
}

/// Has every service follow nobody, after the runner has ended. Returns whether all did.
pub async fn stop(settings: &Settings) -> bool {
    let results = join_all(
        settings
            .services
            .iter()
            .map(|service| reach(service, Goal::Follow(None))),
    )
    .await;
    results.iter().all(Result::is_ok)
}

/// Runs until the process ends.
pub async fn run(settings: &Settings) -> io::Result<()> {
    let listener = listen(SOCKET, (0, settings.group))?;
    let dump_listener = listen(dumps::SOCKET, settings.key_owner.unwrap_or_default())?;
    let names = settings
        .services
        .iter()
        .map(|it| (it.name.clone(), State::default()));
    let (goals, states) = (
        watch::Sender::new(None),
        watch::Sender::new(names.collect()),
    );
    let (order_tx, orders) = mpsc::channel(1);
    let services = settings
        .services
        .iter()
        .map(|service| keep(service, goals.subscribe(), &states));
    let accept = async {
        while let Ok((stream, _)) = listener.accept().await {
            // The sidecar connects again.
            let _ = serve(stream, &order_tx, states.subscribe()).await;
        }
    };
    tokio::select! {
        _ = join_all(services) => {}
        () = accept => {}
        () = dumps::serve(dump_listener, &settings.services) => {}
        () = follow_orders(settings, orders, &goals) => {}
    }
    Err(io::Error::other("cannot accept the sidecar's connection"))
}

fn listen(path: &str, (user, group): (u32, u32)) -> io::Result<UnixListener> {
    let _ = fs::remove_file(path);
    let listener = UnixListener::bind(path)?;
    fs::chown(path, Some(user), Some(group))?;
    fs::set_permissions(path, Permissions::from_mode(0o660))?;
    Ok(listener)
}

async fn serve(
    mut stream: UnixStream,
    orders: &mpsc::Sender<Order>,
    mut states: watch::Receiver<States>,
) -> io::Result<()> {
    let (reader, mut writer) = stream.split();
    let mut lines = BufReader::new(reader.take(MAX_ORDER_BYTES)).lines();
    states.mark_changed();
    loop {
        tokio::select! {
            line = lines.next_line() => {
                let _ = orders.send(serde_json::from_str(&line?.unwrap_or_default())?).await;
                lines.get_mut().get_mut().set_limit(MAX_ORDER_BYTES);
            }
            Ok(()) = states.changed() => {
                let all = states.borrow().clone();
                write_line(&mut writer, &all).await?;
            }
        }
    }
}

async fn follow_orders(
    settings: &Settings,
    mut orders: mpsc::Receiver<Order>,
    goals: &watch::Sender<Option<(Goal, u64)>>,
) {
    let (mut order, mut ordered_at): (Option<Order>, BootTime) = (None, now());
    let mut asterisk = None;
    loop {
        let is_fresh = now().since(ordered_at) < ORDER_LIFETIME;
        let active = order.as_ref().and_then(|it| it.active.as_ref());
        let goal = match active {
            Some(name) if *name != settings.node => {
                Some(Goal::Follow(settings.addresses.get(name).copied()))
            }
            Some(_) if is_fresh || asterisk.as_ref().is_some_and(Process::is_running) => {
                Some(Goal::Lead)
            }
            None if order.is_none() && is_fresh => None,
            _ => Some(Goal::Follow(None)),
        };
        let goal = goal.map(|goal| (goal, order.as_ref().map_or(0, |it| it.serial)));
        goals.send_if_modified(|known| std::mem::replace(known, goal) != goal);
        if let Ok(Some(next)) = tokio::time::timeout(ORDER_INTERVAL, orders.recv()).await {
            (order, ordered_at) = (Some(next), now());
            asterisk = asterisk.filter(Process::is_alive).or_else(open_asterisk);
        }
    }
}

fn open_asterisk() -> Option<Process> {
    Process::open(Pid::from_raw(pbx_asterisk::process::pid()?)?)
}

struct Process {
    pid: Pid,
    descriptor: OwnedFd,
}

impl Process {
    fn open(pid: Pid) -> Option<Self> {
        let descriptor = pidfd_open(pid, PidfdFlags::empty()).ok()?;
        Some(Self { pid, descriptor })
    }

    fn is_alive(&self) -> bool {
        let mut polled = [PollFd::new(&self.descriptor, PollFlags::IN)];
        poll(&mut polled, Some(&Timespec::default())) == Ok(0)
    }

    /// Alive, and neither in the state `t` nor `T` of proc(5). It is alive afterwards, so the state was its own.
    fn is_running(&self) -> bool {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.pid.as_raw_nonzero()));
        let state = stat.as_deref().ok().and_then(|stat| stat.rsplit_once(") "));
        state.is_some_and(|(_, fields)| !fields.starts_with(['t', 'T'])) && self.is_alive()
    }
}

async fn keep(
    service: &RoleService,
    mut goals: watch::Receiver<Option<(Goal, u64)>>,
    states: &watch::Sender<States>,
) {
    let (mut reached, mut pause) = (None, CHECK_INTERVAL);
    let update = |change: &dyn Fn(&mut State)| {
        states.send_if_modified(|all| {
            let state = all.entry(service.name.clone()).or_default();
            let before = state.clone();
            change(state);
            *state != before
        });
    };
    while let Ok(Some((goal, serial))) = goals.wait_for(Option::is_some).await.map(|it| *it) {
        // A new leader does not wait for a check.
        let is_promotion = goal == Goal::Lead && reached.is_some_and(|before| before != goal);
        let is_new = reached.replace(goal) != Some(goal);
        let round = async {
            let first = if is_promotion {
                None
            } else {
                Some(check(service).await)
            };
            if let Some(Ok(found)) = &first
                && goal.is_met(found)
            {
                return (Ok(found.clone()), None);
            }
            // A follower that is copying for hours has not failed.
            let copying = async {
                sleep(CHECK_TIMEOUT).await;
                let is_leading = goal == Goal::Lead;
                update(&|state| {
                    state.failure = is_leading.then(|| "lead has not ended yet".into());
                });
                std::future::pending().await
            };
            update(&|state| {
                (state.serial, state.is_met) = (serial, false);
                state.failure.take_if(|_| is_new);
            });
            let failure = tokio::select! {
                result = reach(service, goal) => result.err(),
                never = copying => never,
            };
            (check(service).await, failure)
        };
        let mut later = goals.clone();
        let (checked, failure) = tokio::select! {
            ended = round => ended,
            _ = later.wait_for(|it| it.is_some_and(|it| it.0 != goal)) => continue,
        };
        let is_met = checked.as_ref().is_ok_and(|it| goal.is_met(it));
        let unmet = || {
            let of_check = checked
                .as_ref()
                .map_or_else(|why| Some(why.clone()), |it| it.message.clone());
            failure.or(of_check).unwrap_or_else(|| {
                format!("{} succeeds, and check does not agree", goal.arguments()[0])
            })
        };
        let failure = (!is_met).then(unmet);
        update(&|state| {
            *state = State {
                serial,
                check: checked.clone().ok(),
                is_met,
                failure: failure.clone(),
            }
        });
        pause = match is_met {
            true => CHECK_INTERVAL,
            false if is_new => RETRY.0,
            false => (pause * 2).min(RETRY.1),
        };
        let _ = tokio::time::timeout(pause, goals.changed()).await;
    }
}

async fn check(service: &RoleService) -> Result<Check, String> {
    let Some(unit) = &service.unit else {
        return Check::parse(&run_command(service, &["check".into()], CHECK_TIMEOUT).await?);
    };
    let state = systemctl(
        &["show", "--value", "--property=ActiveState", unit],
        CHECK_TIMEOUT,
    )
    .await?;
    Ok(Check {
        is_leader: !matches!(state.trim(), "inactive" | "failed"),
        ..Check::default()
    })
}

/// The output of the service's `backup`, in a file without a name; `None` if it has no data.
pub(super) async fn dump(service: &RoleService) -> Result<Option<fs::File>, String> {
    if service.unit.is_some() || check(service).await?.level.is_none() {
        return Ok(None);
    }
    let no_file = |error| format!("cannot make a file in /var/tmp: {error}");
    let file = tempfile::tempfile_in("/var/tmp").map_err(no_file)?;
    let command = [&service.command[..], &["backup".into()]].concat();
    let output = file.try_clone().map_err(no_file)?;
    let outcome = run_into_file(&command, output, dumps::DUMP_TIMEOUT).await;
    judge(&command, dumps::DUMP_TIMEOUT, outcome).map(|_| Some(file))
}

async fn reach(service: &RoleService, goal: Goal) -> Result<(), String> {
    let (verb, limit) = match goal {
        Goal::Lead => ("start", LEAD_TIMEOUT),
        Goal::Follow(_) => ("stop", FOLLOW_TIMEOUT),
    };
    let result = match &service.unit {
        Some(unit) => systemctl(&[verb, unit], limit).await,
        None => run_command(service, &goal.arguments(), limit).await,
    };
    tracing::info!(
        service = service.name,
        ?goal,
        failure = result.as_ref().err(),
        "a service's command has ended"
    );
    result.map(drop)
}

async fn systemctl(arguments: &[&str], limit: Duration) -> Result<String, String> {
    let words = ["systemctl"].iter().chain(arguments);
    output_of(&words.map(ToString::to_string).collect::<Vec<_>>(), limit).await
}

async fn run_command(
    service: &RoleService,
    arguments: &[String],
    limit: Duration,
) -> Result<String, String> {
    check_owner(Path::new(&service.command[0]))?;
    output_of(&[&service.command, arguments].concat(), limit).await
}

async fn output_of(command: &[String], limit: Duration) -> Result<String, String> {
    judge(command, limit, run_bounded(command, &[], b"", limit).await)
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
            let last = stderr.lines().rfind(|line| !line.trim().is_empty());
            Err(last.map_or_else(|| format!("{shown} fails without a message"), str::to_owned))
        }
        CommandOutcome::TimedOut => Err(format!("{shown} has not ended within {limit:?}")),
        CommandOutcome::NotStarted(error) => Err(format!("cannot start {shown}: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use rustix::process::{Signal, WaitId, WaitIdOptions, kill_process, waitid};

    use super::*;

    #[test]
    fn a_suspended_process_is_alive_and_does_not_run() {
        let mut child = std::process::Command::new("sleep")
            .arg("60")
            .spawn()
            .unwrap();
        let pid = Pid::from_child(&child);
        let process = Process::open(pid).unwrap();
        assert!(process.is_running());
        kill_process(pid, Signal::STOP).unwrap();
        waitid(WaitId::Pid(pid), WaitIdOptions::STOPPED).unwrap();
        let found = (process.is_alive(), process.is_running());
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(found, (true, false));
        assert!(!process.is_alive());
    }
}
