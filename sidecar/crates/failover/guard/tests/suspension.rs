//! The suspension: no thread runs during it, only the sidecar's order ends it, and the kernel's timer is never off.

#![allow(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod support;

use std::fs::{self, OpenOptions};
use std::io::Write as _;
use std::thread::{sleep, spawn};
use std::time::{Duration, Instant};

use pbx_guard::boot_now_ns;
use pbx_guard::deadline::SuspendPolicy;
use pbx_guard::protocol::{Command, Event, RunId};
use rustix::process::{DumpableBehavior, Pid, Signal, set_dumpable_behavior};
use rustix::thread::{CapabilitySet, remove_capability_from_bounding_set};
use support::{Guard, MS, Sidecar, TIMEOUT, died_at_ns, kill, parent_of, serialize_test};
use tempfile::TempDir;

const LEAD_NS: u64 = 150 * MS;
/// Long enough for a running thread to write.
const WATCH: Duration = Duration::from_millis(50);
const FOLDER: &str = "STAND_IN_FOLDER";
const UNTRACEABLE: &str = "STAND_IN_UNTRACEABLE";

/// No test: the program under the leash. Its threads come and go, and each of them adds to the file `threads`; a program of its adds to `program`.
#[test]
#[ignore = "the other tests run it"]
#[expect(clippy::zombie_processes, reason = "the guard reaps it")]
fn stand_in() {
    let folder = std::path::PathBuf::from(std::env::var_os(FOLDER).unwrap());
    if std::env::var_os(UNTRACEABLE).is_some() {
        set_dumpable_behavior(DumpableBehavior::NotDumpable).unwrap();
    }
    let mut program = std::process::Command::new("sh");
    program.args(["-c", "while :; do echo >> program; sleep 0.005; done"]);
    program.current_dir(&folder).spawn().unwrap();
    let mut options = OpenOptions::new();
    let file = options
        .create(true)
        .append(true)
        .open(folder.join("threads"))
        .unwrap();
    let write = move || loop {
        let mut file = file.try_clone().unwrap();
        spawn(move || file.write_all(b".").unwrap()).join().unwrap();
        sleep(Duration::from_micros(200));
    };
    for _ in 0..20 {
        spawn(std::thread::park);
    }
    spawn(write).join().unwrap();
}

struct Running {
    guard: Guard,
    sidecar: Sidecar,
    run: RunId,
    pid: Pid,
    folder: TempDir,
}

impl Running {
    fn start(is_traceable: bool, limit_ns: u64) -> Self {
        let folder = TempDir::new().unwrap();
        let program = std::env::current_exe().unwrap();
        let setting = format!("{FOLDER}={}", folder.path().display());
        let untraceable = format!("{}=1", if is_traceable { "UNUSED" } else { UNTRACEABLE });
        let start = move || {
            // Root may trace anything. This concerns only the thread, and what it starts.
            let _ = remove_capability_from_bounding_set(CapabilitySet::SYS_PTRACE);
            let program = program.to_str().unwrap();
            let command = [
                "env",
                &setting,
                &untraceable,
                program,
                "--ignored",
                "--exact",
                "stand_in",
            ];
            Guard::start_with(&[], &command)
        };
        let mut guard = spawn(start).join().unwrap();
        let mut sidecar = guard.connect_with_hello();
        sidecar.send(Command::AskSuspension);
        assert_eq!(sidecar.next(), Event::CanSuspend);
        let lead_ns = LEAD_NS;
        sidecar.send(Command::SetSuspension(SuspendPolicy { lead_ns, limit_ns }));
        let (run, pid) = guard.launch(&mut sidecar, None);
        let running = Self {
            guard,
            sidecar,
            run,
            pid,
            folder,
        };
        running.wait_until_it_writes();
        running
    }

    fn suspended(is_traced: bool, limit_ns: u64) -> Self {
        let mut running = Self::start(is_traced, limit_ns);
        let deadline_ns = running.arm(LEAD_NS + 10 * MS);
        running.expect_suspension(deadline_ns, is_traced);
        running
    }

    fn arm(&mut self, ahead_ns: u64) -> u64 {
        let (run, deadline_ns) = (self.run, boot_now_ns() + ahead_ns);
        self.sidecar.send(Command::Arm { run, deadline_ns });
        assert_eq!(self.sidecar.next(), Event::Armed { run, deadline_ns });
        deadline_ns
    }

    fn resume(&mut self, ahead_ns: u64) -> u64 {
        let (run, deadline_ns) = (self.run, boot_now_ns() + ahead_ns);
        self.sidecar.send(Command::Resume { run, deadline_ns });
        deadline_ns
    }

    fn expect_suspension(&mut self, deadline_ns: u64, is_traced: bool) {
        let run = self.run;
        assert_eq!(
            self.sidecar.next(),
            Event::Suspended {
                run,
                deadline_ns,
                is_traced
            }
        );
    }

    fn written(&self) -> [u64; 2] {
        ["threads", "program"]
            .map(|name| fs::metadata(self.folder.path().join(name)).map_or(0, |it| it.len()))
    }

    fn wait_until_it_writes(&self) {
        let (began, before) = (Instant::now(), self.written());
        while self
            .written()
            .iter()
            .zip(before)
            .any(|(now, before)| *now == before)
        {
            assert!(began.elapsed() < TIMEOUT, "it does not run");
            sleep(Duration::from_millis(1));
        }
    }

    /// Its threads from now on; its programs are stopped a moment after the report.
    fn assert_it_stands(&self) {
        let [threads, _] = self.written();
        sleep(WATCH);
        let [_, program] = self.written();
        sleep(WATCH);
        assert_eq!(self.written(), [threads, program]);
    }
}

impl Drop for Running {
    /// A guard that is killed would leave the stand-in's program behind.
    fn drop(&mut self) {
        self.guard.connect().send(Command::Exit);
        self.guard.exit_status();
    }
}

#[test]
fn r17_it_stands_past_its_deadline_and_goes_on_when_ordered() {
    let _alone = serialize_test();
    for is_traced in [true, false] {
        let mut running = Running::suspended(is_traced, 60_000 * MS);
        for _ in 0..3 {
            running.assert_it_stands();
            assert_eq!(died_at_ns(running.pid, Duration::from_nanos(LEAD_NS)), None);
            let (run, deadline_ns) = (running.run, running.resume(LEAD_NS + 150 * MS));
            assert_eq!(running.sidecar.next(), Event::Armed { run, deadline_ns });
            running.wait_until_it_writes();
            running.expect_suspension(deadline_ns, is_traced);
        }
    }
}

#[test]
fn r17_neither_a_deadline_nor_a_late_order_nor_sigcont_wakes_it() {
    let _alone = serialize_test();
    let mut running = Running::suspended(true, 60_000 * MS);
    let (run, deadline_ns) = (running.run, boot_now_ns() + 10_000 * MS);
    running.sidecar.send(Command::Arm { run, deadline_ns });
    assert_eq!(
        running.sidecar.next(),
        Event::ArmRefused { run, deadline_ns }
    );
    let deadline_ns = running.resume(LEAD_NS);
    assert_eq!(
        running.sidecar.next(),
        Event::ArmRefused { run, deadline_ns }
    );
    running.expect_suspension(deadline_ns, true);
    kill(running.pid, Signal::TERM);
    kill(running.pid, Signal::CONT);
    running.assert_it_stands();
}

#[test]
fn r17_without_ptrace_it_is_killed_when_sigcont_wakes_it() {
    let _alone = serialize_test();
    let running = Running::suspended(false, 60_000 * MS);
    kill(running.pid, Signal::CONT);
    assert!(died_at_ns(running.pid, TIMEOUT).is_some());
}

#[test]
fn r17_the_kernel_kills_at_the_limit_while_guard_and_leash_are_stopped() {
    let _alone = serialize_test();
    let began_ns = boot_now_ns();
    let running = Running::suspended(true, 400 * MS);
    let [threads, _] = running.written();
    kill(running.guard.pid(), Signal::STOP);
    kill(parent_of(running.pid), Signal::STOP);
    let died_at = died_at_ns(running.pid, TIMEOUT);
    kill(running.guard.pid(), Signal::CONT);
    assert!(died_at.expect("dead") > began_ns + 400 * MS);
    assert_eq!(
        running.written()[0],
        threads,
        "the end of its tracer woke it"
    );
}

#[test]
fn r17_the_kernel_kills_at_the_deadline_if_the_leash_does_not_run() {
    let _alone = serialize_test();
    let mut running = Running::start(true, 60_000 * MS);
    let deadline_ns = running.arm(LEAD_NS + 200 * MS);
    kill(parent_of(running.pid), Signal::STOP);
    assert!(died_at_ns(running.pid, TIMEOUT).expect("dead") >= deadline_ns);
}

#[test]
fn the_end_of_a_suspended_asterisk_is_reported() {
    let _alone = serialize_test();
    let mut running = Running::suspended(true, 60_000 * MS);
    kill(running.pid, Signal::KILL);
    while !matches!(
        running.sidecar.next(),
        Event::Exited {
            requested: false,
            ..
        }
    ) {}
}

#[test]
fn a_sidecar_that_asks_for_no_suspension_gets_no_suspended_asterisk() {
    let _alone = serialize_test();
    let running = Running::suspended(true, 60_000 * MS);
    let mut plain = running.guard.connect_with_hello();
    let (run, deadline_ns) = (running.run, boot_now_ns() + 10_000 * MS);
    plain.send(Command::Arm { run, deadline_ns });
    assert_eq!(plain.next(), Event::ArmRefused { run, deadline_ns });
    assert!(died_at_ns(running.pid, TIMEOUT).is_some());
}
