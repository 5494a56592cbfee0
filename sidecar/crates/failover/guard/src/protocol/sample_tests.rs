//! The frames of released versions. A guard outlives the upgrade of its sidecar.

use pbx_testkit::samples::{assert_encodes, hex_lines};

use super::{Command, Event, ExitKind, Obstacle, RefusedSignal, RunId, StartRefusal};
use crate::deadline::SuspendPolicy;

const RUN: RunId = RunId(0x0102);

#[test]
fn commands() {
    let (sample, run, deadline_ns) = (include_str!("samples/0.1.0/commands.hex"), RUN, 3);
    let commands = [
        Command::Hello,
        Command::Start { deadline_ns: None },
        Command::Start {
            deadline_ns: Some(3),
        },
        Command::Arm { run, deadline_ns },
        Command::Stop { run },
        Command::Exit,
        Command::Extend { run, deadline_ns },
    ];
    assert_commands(sample, &commands);
}

#[test]
fn commands_of_a_suspension() {
    let commands = [
        Command::AskSuspension,
        Command::SetSuspension(SuspendPolicy {
            lead_ns: 1,
            limit_ns: 2,
        }),
        Command::Resume {
            run: RUN,
            deadline_ns: 3,
        },
    ];
    assert_commands(include_str!("samples/0.4.0/commands.hex"), &commands);
}

fn assert_commands(sample: &str, commands: &[Command]) {
    assert_encodes(sample, commands, |command| {
        let mut frame = Vec::new();
        command.encode(&mut frame);
        frame
    });
    for (frame, command) in hex_lines(sample).iter().zip(commands) {
        assert_eq!(Command::decode(frame), Ok(Some((*command, frame.len()))));
    }
}

#[test]
fn events() {
    let (sample, run, deadline_ns) = (include_str!("samples/0.1.0/events.hex"), RUN, 3);
    let (pid, at_ns, asked) = (4, 5, true);
    let mut events = vec![
        Event::Started { run, pid },
        Event::Armed { run, deadline_ns },
        Event::ArmRefused { run, deadline_ns },
        Event::Terminating {
            at_ns,
            grace_ends_ns: 6,
        },
        Event::Dying {
            run,
            at_ns,
            requested: asked,
        },
    ];
    events.extend([None, Some(run)].map(|run| Event::State {
        run,
        pid,
        deadline_ns,
        terminating: true,
        boot_now_ns: 7,
    }));
    let refusals = [
        StartRefusal::AlreadyRunning,
        StartRefusal::DeadlinePassed,
        StartRefusal::SpawnFailed,
    ];
    events.extend(refusals.map(|reason| Event::StartRefused { reason }));
    let exits = [
        ExitKind::Code(8),
        ExitKind::Signal(9),
        ExitKind::SpawnError(10),
    ];
    events.extend(exits.map(|status| Event::Exited {
        run,
        status,
        at_ns,
        requested: asked,
    }));
    assert_events(sample, &events);
}

#[test]
fn events_of_a_suspension() {
    let suspended = |is_traced| Event::Suspended {
        run: RUN,
        deadline_ns: 3,
        is_traced,
    };
    assert_events(
        include_str!("samples/0.4.0/events.hex"),
        &[Event::CanSuspend, suspended(true), suspended(false)],
    );
}

#[test]
fn obstacles_to_a_suspension() {
    let commands = [Command::AskObstacles];
    assert_commands(include_str!("samples/0.5.0/commands.hex"), &commands);
    let obstacles = [
        Obstacle::LeashLate,
        Obstacle::ThreadLate,
        Obstacle::NoPtrace,
        Obstacle::PendingCall,
        Obstacle::Debugger,
    ];
    let events = obstacles.map(|obstacle| Event::NotSuspended { run: RUN, obstacle });
    assert_events(include_str!("samples/0.5.0/events.hex"), &events);
}

#[test]
fn refused_signals() {
    let events = [RefusedSignal::Kill, RefusedSignal::ParentDeath].map(Event::CannotKill);
    assert_events(include_str!("samples/0.6.0/events.hex"), &events);
}

fn assert_events(sample: &str, events: &[Event]) {
    assert_encodes(sample, events, |event| {
        let mut frame = Vec::new();
        event.encode(&mut frame);
        frame
    });
    for (frame, event) in hex_lines(sample).iter().zip(events) {
        assert_eq!(Event::decode(frame), Ok(Some((*event, frame.len()))));
    }
}
