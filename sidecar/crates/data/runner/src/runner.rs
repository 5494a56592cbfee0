//! `pbx-sidecar services`, as root: repeats each service's `lead` or `follow` until its `check` agrees with the role.
//!
//! An order to lead holds while the sidecar repeats it. Without a sidecar it holds while the Asterisk of that time runs, which is killed or suspended at the end
//! of this node's authority. So a restart of the sidecar changes nothing, and a dead one leaves no leader behind.

use std::collections::BTreeMap;
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::path::PathBuf;
use std::time::Duration;

use futures::future::join_all;
use pbx_core::BootTime;
use pbx_crds::role_services::RoleService;
use pbx_support::clock::now;
use pbx_support::fs;
pub use pbx_support::fs::root_only::check_owner;
use pbx_support::watch::{Latest as _, Publish as _};
use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::process::{Pid, PidfdFlags, pidfd_open};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader};
use tokio::net::UnixStream;
use tokio::sync::{mpsc, watch};

use super::commands::reach;
use super::contract::Goal;
use super::protocol::{ORDER_INTERVAL, Order, SOCKET, State, States, write_line};
use super::reconciler::keep;
use super::{dumps, sockets};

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
    /// The heartbeat key, whose readers may give orders and have dumps.
    pub key_file: PathBuf,
    /// The section `services`.
    pub services: Vec<RoleService>,
}

/// Has every service follow nobody, after the runner has ended. Returns whether all did.
pub async fn stop(settings: &Settings) -> bool {
    let results = join_all(
        settings
            .services
            .iter()
            .map(|service| reach(service, Goal::Follow(None), &|_| ())),
    )
    .await;
    results.iter().all(Result::is_ok)
}

/// Runs until the process ends.
pub async fn run(settings: &Settings) -> io::Result<()> {
    let listener = sockets::for_orders(SOCKET, &settings.key_file, settings.group)?;
    let dump_listener = sockets::for_dumps(dumps::SOCKET, &settings.key_file)?;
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
        loop {
            let stream = sockets::accept(&listener).await;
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
    Err(io::Error::other("a task of the runner has ended"))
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
                let all = states.latest();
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
        goals.publish(goal);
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
