//! `SIPp` at both ends of calls through a PBX: callers that place, hold and end calls, and a callee that registers and answers them. Outcomes
//! come from `SIPp`'s counters. Only the echoing callee sends media.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddrV4};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus, Stdio};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use rustix::process::{Pid, Signal, kill_process, setpriority_process};

use crate::cluster::wait_until;
use crate::netns::command_in;
use crate::packages::{self, SIP_LOAD};
use crate::progress::tail;

/// Where the callee listens.
pub const CALLEE_PORT: u16 = 5070;
const CALLER: &str = include_str!("caller.xml");
const ECHO: &str = include_str!("echo.xml");
const REGISTER: &str = include_str!("register.xml");
/// `SIPp` ends by itself a little after its last call: a request without an answer is repeated for half a minute.
const END_TIMEOUT: Duration = Duration::from_mins(1);
static NUMBER: AtomicUsize = AtomicUsize::new(0);

/// Calls to place.
#[derive(Clone, Debug)]
pub struct CallPlan {
    /// The callers' network namespace.
    pub namespace: PathBuf,
    /// The callers' address.
    pub client: Ipv4Addr,
    /// The PBX's SIP address.
    pub target: SocketAddrV4,
    /// The extension to dial.
    pub extension: String,
    /// Calls per second.
    pub rate: u32,
    /// The total number of calls.
    pub calls: u32,
    /// Call duration from answer to hangup.
    pub hold: Duration,
}

/// Call counts by outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CallCounts {
    /// Placed.
    pub placed: u32,
    /// Answered.
    pub answered: u32,
    /// Not ended yet.
    pub up: u32,
    /// Got 503.
    pub refused: u32,
    /// Got no answer within ten seconds.
    pub unanswered: u32,
    /// Calls that were dropped after the answer or got an unexpected response.
    pub failed: u32,
}

/// A running `SIPp` caller, killed on drop.
#[derive(Debug)]
pub struct Callers {
    process: Running,
    calls: u32,
}

/// Answers calls until it is dropped.
#[derive(Debug)]
pub struct Callee {
    _process: Running,
}

/// A process of `SIPp` and the folder of its files.
#[derive(Debug)]
struct Running {
    child: Child,
    folder: PathBuf,
}

impl Callee {
    /// Answers at [`CALLEE_PORT`] of `address` in a network namespace.
    pub fn start(namespace: &Path, address: Ipv4Addr) -> Result<Self> {
        let port = CALLEE_PORT.to_string();
        let arguments = ["-sn", "uas", "-aa", "-i", &address.to_string(), "-p", &port];
        let process = Running::start(namespace, &arguments.map(str::to_owned), &[])?;
        Ok(Self { _process: process })
    }

    /// Like `start`, as the phone `number` at `target`. It accepts re-INVITEs, and sends all RTP back.
    pub fn start_echoing(
        namespace: &Path,
        address: Ipv4Addr,
        target: SocketAddrV4,
        number: u32,
    ) -> Result<Self> {
        let arguments = format!("-sf echo.xml -aa -rtp_echo -i {address} -p {CALLEE_PORT}");
        let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        let process = Running::start(namespace, &arguments, &[("echo.xml", ECHO)])?;
        Self::register(namespace, address, target, number..number + 1)?;
        Ok(Self { _process: process })
    }

    /// Like `start`, as one phone for each of `numbers`. Returns once all are registered at `target`.
    pub fn start_registered(
        namespace: &Path,
        address: Ipv4Addr,
        target: SocketAddrV4,
        numbers: Range<u32>,
    ) -> Result<Self> {
        let callee = Self::start(namespace, address)?;
        Self::register(namespace, address, target, numbers)?;
        Ok(callee)
    }

    fn register(
        namespace: &Path,
        address: Ipv4Addr,
        target: SocketAddrV4,
        numbers: Range<u32>,
    ) -> Result<()> {
        let arguments = format!(
            "{target} -sf register.xml -inf numbers.csv -i {address} -p {} -r 200 -m {}",
            CALLEE_PORT + 1,
            numbers.len()
        );
        let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        let rows = numbers.map(|number| format!("{number};{CALLEE_PORT}\n"));
        let rows: String = ["SEQUENTIAL\n".to_owned()]
            .into_iter()
            .chain(rows)
            .collect();
        let files = [("register.xml", REGISTER), ("numbers.csv", &rows)];
        let mut registering = Running::start(namespace, &arguments, &files)?;
        let ended = registering.wait()?;
        ensure!(
            ended.success(),
            "not all phones have registered: {}",
            registering.errors()
        );
        Ok(())
    }
}

impl Callers {
    /// Begins to call.
    pub fn start(plan: &CallPlan) -> Result<Self> {
        let text = |value: u128| value.to_string();
        let arguments = [
            plan.target.to_string(),
            "-sf".into(),
            "caller.xml".into(),
            "-s".into(),
            plan.extension.clone(),
            "-i".into(),
            plan.client.to_string(),
            "-m".into(),
            plan.calls.to_string(),
            "-r".into(),
            plan.rate.to_string(),
            "-d".into(),
            text(plan.hold.as_millis()),
        ];
        let statistics = ["-trace_stat", "-stf", "counts.csv", "-fd", "1"];
        let errors = ["-trace_err", "-error_file", "errors.log"];
        let more = statistics.into_iter().chain(errors).map(str::to_owned);
        let arguments: Vec<String> = arguments.into_iter().chain(more).collect();
        Ok(Self {
            process: Running::start(&plan.namespace, &arguments, &[("caller.xml", CALLER)])?,
            calls: plan.calls,
        })
    }

    /// The call counts, up to a second old.
    pub fn counts(&self) -> Result<CallCounts> {
        let text = fs::read_to_string(self.process.folder.join("counts.csv"));
        parse_counts(&text.unwrap_or_default())
    }

    /// Whether all calls were answered and none has ended, a second ago.
    pub fn are_all_up(&self) -> Result<bool> {
        Ok(self.counts()?.up == self.calls)
    }

    /// Waits until all calls are answered.
    pub fn wait_answered(&self, limit: Duration) -> Result<()> {
        wait_until("the calls to be answered", limit, || {
            Ok(self.counts()?.answered == self.calls)
        })
        .with_context(|| format!("{:?}; {}", self.counts(), self.process.errors()))
    }

    /// Stops placing calls; calls in progress run to completion.
    pub fn stop_placing(&self) -> Result<()> {
        let process = Pid::from_raw(self.process.child.id().cast_signed());
        kill_process(process.context("SIPp has a pid")?, Signal::USR1).context("ask SIPp to end")
    }

    /// Waits until all calls have ended.
    pub fn finish(mut self) -> Result<CallCounts> {
        self.process.wait()?;
        let counts = self.counts()?;
        ensure!(
            counts.placed > 0,
            "SIPp placed no call: {}",
            self.process.errors()
        );
        if counts.failed > 0 {
            eprintln!("{}", self.process.errors());
        }
        Ok(counts)
    }
}

/// The lowest scheduling priority, since real phones would not compete for this machine's CPUs.
const PHONES_NICE: i32 = 19;

impl Running {
    /// `files` are written into its folder, as name and content.
    fn start(namespace: &Path, arguments: &[String], files: &[(&str, &str)]) -> Result<Self> {
        packages::ensure(&[SIP_LOAD])?;
        let number = NUMBER.fetch_add(1, Ordering::Relaxed);
        let name = format!("pbxha-sipp-{}-{number}", std::process::id());
        let folder = std::env::temp_dir().join(name);
        fs::create_dir_all(&folder).with_context(|| format!("create {}", folder.display()))?;
        for (name, text) in files {
            fs::write(folder.join(name), text).with_context(|| format!("write {name}"))?;
        }
        let output = File::create(folder.join("output.log")).context("create SIPp's log")?;
        let errors = output.try_clone().context("share SIPp's log")?;
        let child = command_in(namespace, "sipp")
            .args(arguments)
            .arg("-nostdin")
            .current_dir(&folder)
            .stdin(Stdio::null())
            .stdout(output)
            .stderr(errors)
            .spawn()
            .context("start SIPp")?;
        let running = Self { child, folder };
        let pid = Pid::from_child(&running.child);
        setpriority_process(Some(pid), PHONES_NICE).context("give SIPp its share")?;
        Ok(running)
    }

    fn wait(&mut self) -> Result<ExitStatus> {
        let mut status = None;
        let waited = wait_until("SIPp to end", END_TIMEOUT, || {
            status = self.child.try_wait()?;
            Ok(status.is_some())
        });
        waited.with_context(|| self.errors())?;
        status.context("SIPp has ended")
    }

    fn errors(&self) -> String {
        format!(
            "{}{}",
            tail(&self.folder.join("errors.log"), 30),
            tail(&self.folder.join("output.log"), 5)
        )
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        // The process may have exited already.
        self.child.kill().ok();
        self.child.wait().ok();
        fs::remove_dir_all(&self.folder).ok();
    }
}

/// Parses the latest line of `SIPp`'s statistics by column name; all zero until there is one.
fn parse_counts(text: &str) -> Result<CallCounts> {
    let mut lines = text.lines();
    let names: Vec<&str> = lines.next().unwrap_or_default().split(';').collect();
    // Skip a partially written line, which has fewer columns.
    let complete = lines.map(|line| line.split(';').collect::<Vec<_>>());
    let Some(values) = complete.rev().find(|line| line.len() == names.len()) else {
        return Ok(CallCounts::default());
    };
    let of = |name: &str| -> Result<u32> {
        let Some(at) = names.iter().position(|found| *found == name) else {
            bail!("SIPp tells no {name}");
        };
        values[at]
            .parse()
            .with_context(|| format!("read SIPp's {name}"))
    };
    Ok(CallCounts {
        placed: of("OutgoingCall(C)")?,
        up: of("CurrentCall")?,
        answered: of("GenericCounter1(C)")?,
        refused: of("GenericCounter2(C)")?,
        unanswered: of("GenericCounter3(C)")?,
        failed: of("FailedCall(C)")?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_newest_whole_line_counts() {
        let head = "OutgoingCall(C);CurrentCall;FailedCall(C);GenericCounter1(C);GenericCounter2(C);GenericCounter3(C)";
        assert_eq!(parse_counts(head).unwrap(), CallCounts::default());
        let text = format!("{head}\n1;1;0;0;0;0\n50;9;1;48;2;3\n51;9;1;4");
        let counts = parse_counts(&text).unwrap();
        assert_eq!(
            counts,
            CallCounts {
                placed: 50,
                answered: 48,
                up: 9,
                refused: 2,
                unanswered: 3,
                failed: 1,
            }
        );
        assert!(parse_counts("OutgoingCall(C)\n1\n").is_err());
    }
}
