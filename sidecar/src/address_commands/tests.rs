//! Real processes, run by the sidecar itself and by the executor.

use pbx_crds::ShortDuration;
use rustix::thread::{
    CapabilitySet, capabilities, configure_capability_in_ambient_set, set_capabilities,
};

use super::*;

/// Both commands are `script`, with the node's name as `$1`.
fn commands(script: &str, expect: Option<&str>) -> AddressCommands {
    let command = ["sh", "-c", script, "sh", "$(PBXHA_NODE)"].map(String::from);
    AddressCommands {
        config: CommandsConfig {
            check: command.to_vec(),
            take: command.to_vec(),
            expect: expect.map(Into::into),
            ..CommandsConfig::default()
        },
        values: Values::from([("NODE".into(), "a; $HOME".into())]),
    }
}

fn request(verb: Verb) -> Request {
    Request { verb, epoch: 9 }
}

#[tokio::test]
async fn exit_code_and_output_are_read_as_here_elsewhere_or_failed() {
    let failed = |text: &str| Answer::Failed(format!("sh ended {text}"));
    let elsewhere = |text: &str| Answer::Elsewhere(text.into());
    let own = Some("$(PBXHA_NODE) $(PBXHA_EPOCH)");
    for (script, expect, answer) in [
        ("echo \" $1 $PBXHA_EPOCH\"", own, Answer::Here),
        ("printf '%s 9\\r\\n' \"$PBXHA_NODE\"", own, Answer::Here),
        (
            "echo b",
            Some("a"),
            elsewhere("it printed \"b\", not \"a\""),
        ),
        ("echo a; exit 7", Some("a"), failed("with code 7: a")),
        ("echo b", None, Answer::Here),
        ("exit 7", None, elsewhere("it ended with code 7")),
        ("kill -9 $$", None, failed("by a signal")),
        (
            "echo out; seq 9000 >&2; printf 'no\\033[0m key\\n\\n' >&2; exit 1",
            None,
            failed("with code 1: no [0m key"),
        ),
    ] {
        let commands = commands(script, expect);
        assert_eq!(commands.call(request(Verb::Check)).await, answer);
    }
    let take = request(Verb::Take);
    assert_eq!(commands("echo b", own).call(take).await, Answer::Accepted);
    let answer = commands("exit 7", None).call(take).await;
    assert_eq!(answer, failed("with code 7"));
}

#[tokio::test]
async fn check_fails_at_its_timeout_and_if_take_lacks_a_value() {
    let mut slow = commands("sleep 60", None);
    slow.config.timeout = Some(ShortDuration::from_millis(50));
    let expected = Answer::Failed("sh did not end within 50ms".into());
    assert_eq!(slow.call(request(Verb::Check)).await, expected);
    let mut lacking = commands("true", None);
    lacking.config.take.push("$(PBXHA_SERVER)".into());
    let answer = lacking.call(request(Verb::Check)).await;
    assert!(matches!(answer, Answer::Failed(why) if why.contains("PBXHA_SERVER")));
}

async fn wait_until(condition: impl Fn() -> bool) {
    let waiting = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    };
    let limit = Duration::from_secs(20);
    tokio::time::timeout(limit, waiting).await.unwrap();
}

#[tokio::test]
async fn a_take_that_is_given_up_is_killed_with_its_children() {
    let folder = tempfile::tempdir().unwrap();
    let socket = folder.path().join("socket");
    for (name, used) in [("own", None), ("executor", Some(socket.clone()))] {
        let pid_file = folder.path().join(name);
        let script = format!("sleep 60 & echo $! > {}; wait", pid_file.display());
        let mut commands = commands(&script, None);
        commands.config.check = vec!["true".into()];
        commands.config.socket = used;
        let pid = || std::fs::read_to_string(&pid_file).unwrap_or_default();
        let client = async {
            tokio::select! {
                answer = commands.call(request(Verb::Take)) => panic!("{answer:?}"),
                () = wait_until(|| pid().ends_with('\n')) => {}
            }
            // A zombie has no command line.
            let line = format!("/proc/{}/cmdline", pid().trim());
            wait_until(|| std::fs::read(&line).unwrap_or_default().is_empty()).await;
            assert_eq!(commands.call(request(Verb::Check)).await, Answer::Here);
        };
        tokio::select! {
            served = executor::serve(&socket, &commands) => panic!("{served:?}"),
            () = client => {}
        }
    }
}

mod as_root {
    use super::*;

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_command_gets_no_ambient_capability_and_the_sidecar_keeps_its_own() {
        let mut sets = capabilities(None).unwrap();
        sets.inheritable |= CapabilitySet::NET_RAW;
        set_capabilities(None, sets).unwrap();
        configure_capability_in_ambient_set(CapabilitySet::NET_RAW, true).unwrap();
        let script = "grep -q '^CapAmb:.0*$' /proc/self/status || exit 7";
        let (commands, check) = (commands(script, None), request(Verb::Check));
        assert_eq!(commands.call(check).await, Answer::Here);
        assert!(matches!(commands.run(check).await, Answer::Elsewhere(_)));
    }
}
