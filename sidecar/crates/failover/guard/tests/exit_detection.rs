//! Asterisk's exit is reported before the kernel has taken it apart, and an ordinary thread's end is not taken for it.

#![allow(clippy::unwrap_used, reason = "a failed helper is a failed test")]

mod support;

use std::fs;
use std::path::Path;
use std::thread;
use std::time::{Duration, Instant};

use pbx_guard::boot_now_ns;
use pbx_guard::protocol::{Command, Event, ExitKind, RunId};
use rustix::process::{Pid, Resource, Rlimit, Signal, prlimit};
use support::{Guard, MS, Sidecar, TIMEOUT, kill, serialize_test};

const STAND_IN_ENV: &str = "PBX_GUARD_TEST_PART=many_threads";
/// The stand-in's threads, its first two (of the test harness) included.
const THREADS: usize = 10;
const SHORT_THREAD_LIFETIME: Duration = Duration::from_millis(400);
/// Takes the kernel 10 ms and more to give back.
const MEMORY_BYTES: usize = 200 << 20;

#[test]
fn a_fatal_signal_is_reported_before_the_process_is_reaped() {
    let _alone = serialize_test();
    let (mut guard, mut sidecar, run, pid) = armed_stand_in();
    let killed_at_ns = boot_now_ns();
    kill(pid, Signal::KILL);
    let Event::Dying {
        run: dying,
        at_ns,
        requested: false,
    } = sidecar.next()
    else {
        panic!("Dying first");
    };
    assert_eq!(dying, run);
    let Event::Exited {
        status,
        at_ns: gone_at_ns,
        ..
    } = sidecar.next()
    else {
        panic!("Exited second");
    };
    assert_eq!(status, ExitKind::Signal(9));
    println!(
        "dying after {} us, gone after {} us",
        (at_ns - killed_at_ns) / 1_000,
        (gone_at_ns - killed_at_ns) / 1_000
    );
    assert!(at_ns < gone_at_ns);
    guard.launch(&mut sidecar, None);
}

#[test]
fn a_crash_is_reported_while_its_core_dump_is_written() {
    let _alone = serialize_test();
    let folder = tempfile::tempdir().unwrap();
    let (_guard, mut sidecar, run, pid) = armed_stand_in_at(folder.path());
    let (current, maximum) = (None, None);
    prlimit(Some(pid), Resource::Core, Rlimit { current, maximum }).unwrap();
    let status = format!("/proc/{}/status", pid.as_raw_nonzero());
    let is_dumping = || {
        fs::read_to_string(&status)
            .unwrap()
            .contains("CoreDumping:\t1")
    };
    kill(pid, Signal::ABORT);
    while !is_dumping() {
        thread::yield_now();
    }
    let deadline_ns = boot_now_ns() + 30_000 * MS;
    sidecar.send(Command::Extend { run, deadline_ns });
    while !matches!(sidecar.next(), Event::Dying { .. }) {}
    assert!(is_dumping());
    kill(pid, Signal::KILL);
}

#[test]
fn a_stop_is_reported_as_requested() {
    let _alone = serialize_test();
    let (_guard, mut sidecar, run, _) = armed_stand_in();
    sidecar.send(Command::Stop { run });
    assert!(matches!(
        sidecar.next(),
        Event::Dying {
            requested: true,
            ..
        }
    ));
    assert!(matches!(
        sidecar.next(),
        Event::Exited {
            requested: true,
            ..
        }
    ));
}

#[test]
fn the_exit_of_one_thread_is_not_reported() {
    let _alone = serialize_test();
    let (_guard, mut sidecar, run, pid) = armed_stand_in();
    await_threads(pid, |count| count < THREADS);
    assert_eq!(sidecar.next_within(Duration::from_millis(50)), None);
    // The next renewal watches other threads.
    arm_until_watched(&mut sidecar, run);
    kill(pid, Signal::KILL);
    assert!(matches!(sidecar.next(), Event::Dying { .. }));
    assert!(matches!(sidecar.next(), Event::Exited { .. }));
}

#[test]
fn a_stopped_process_is_not_taken_for_a_dead_one() {
    let _alone = serialize_test();
    let (_guard, mut sidecar, _, pid) = armed_stand_in();
    kill(pid, Signal::STOP);
    assert_eq!(sidecar.next_within(2 * SHORT_THREAD_LIFETIME), None);
    kill(pid, Signal::CONT);
    // Its short-lived thread ends now, and nothing else does.
    assert_eq!(sidecar.next_within(2 * SHORT_THREAD_LIFETIME), None);
    kill(pid, Signal::KILL);
    assert!(matches!(sidecar.next(), Event::Exited { .. }));
}

fn armed_stand_in() -> (Guard, Sidecar, RunId, Pid) {
    armed_stand_in_at(Path::new("."))
}

/// A process of many threads and much memory, all of them there, with a deadline far away.
fn armed_stand_in_at(folder: &Path) -> (Guard, Sidecar, RunId, Pid) {
    let myself = std::env::current_exe().unwrap();
    let command = [
        "env",
        "--chdir",
        folder.to_str().unwrap(),
        STAND_IN_ENV,
        myself.to_str().unwrap(),
        "--ignored",
        "--exact",
        "stand_in_with_many_threads",
    ];
    let mut guard = Guard::start_with(&[], &command);
    let mut sidecar = guard.connect_with_hello();
    let (run, pid) = guard.launch(&mut sidecar, None);
    await_threads(pid, |count| count == THREADS);
    arm_until_watched(&mut sidecar, run);
    (guard, sidecar, run, pid)
}

/// Threads are watched after the first answer, so before the second.
fn arm_until_watched(sidecar: &mut Sidecar, run: RunId) {
    for _ in 0..2 {
        let deadline_ns = boot_now_ns() + 30_000 * MS;
        sidecar.send(Command::Arm { run, deadline_ns });
        assert_eq!(sidecar.next(), Event::Armed { run, deadline_ns });
    }
}

fn await_threads(pid: Pid, is_right: impl Fn(usize) -> bool) {
    let begin = Instant::now();
    let tasks = format!("/proc/{}/task", pid.as_raw_nonzero());
    while !is_right(fs::read_dir(&tasks).unwrap().count()) {
        assert!(begin.elapsed() < TIMEOUT, "the stand-in has other threads");
        thread::sleep(Duration::from_millis(1));
    }
}

/// The program that the guard starts in these tests. Its first thread, which is watched, ends early.
#[test]
#[ignore = "no test: the process that stands in for Asterisk"]
fn stand_in_with_many_threads() {
    if std::env::var("PBX_GUARD_TEST_PART").is_err() {
        return;
    }
    let memory = vec![1_u8; MEMORY_BYTES];
    thread::spawn(|| thread::sleep(SHORT_THREAD_LIFETIME));
    for _ in 3..THREADS {
        thread::spawn(|| thread::sleep(Duration::from_mins(1)));
    }
    thread::sleep(Duration::from_mins(1));
    assert_eq!(memory[MEMORY_BYTES / 2], 1);
}
