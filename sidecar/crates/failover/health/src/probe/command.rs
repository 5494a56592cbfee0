//! The sensor `Command`: a user's program, judged by its exit code as Nagios does.

use std::time::Duration;

use pbx_support::command::{CommandOutcome, run_bounded};

use super::super::score::{Reading, Verdict};

const MAX_TEXT_CHARS: usize = 200;
/// Runs a sensor's command: exit code 0 is good, 1 a warning, others critical.
pub(super) async fn read(command: &[String], limit: Duration) -> Reading {
    match run_bounded(command, &[], b"", limit).await {
        CommandOutcome::NotStarted(error) => {
            let program = command.first().map_or("", String::as_str);
            let text = format!("{program} cannot be started: {error}");
            Reading::new(Verdict::Critical, text)
        }
        CommandOutcome::TimedOut => {
            let text = format!("killed: it did not end within {limit:?}");
            Reading::new(Verdict::Critical, text)
        }
        CommandOutcome::Exited { code, stdout, .. } => evaluate(code, &stdout),
    }
}

fn evaluate(code: Option<i32>, stdout: &str) -> Reading {
    let line = stdout.lines().next().unwrap_or_default();
    let verdict = match code {
        Some(0) => Verdict::Good,
        Some(1) => Verdict::Warning,
        _ => Verdict::Critical,
    };
    let text = line.split('|').next().unwrap_or_default().trim();
    let text: String = text.chars().take(MAX_TEXT_CHARS).collect();
    let code = code.map_or("a signal".to_owned(), |code| format!("exit code {code}"));
    Reading {
        value: value(line),
        ..Reading::new(verdict, format!("{code}: {text}"))
    }
}

/// Nagios: `text | label=12.5MB;…`.
fn value(line: &str) -> Option<f64> {
    let (_, data) = line.split_once('|')?;
    let (_, number) = data.split_once('=')?;
    let is_numeric = |char: char| char.is_ascii_digit() || matches!(char, '.' | '-');
    let end = number
        .find(|char| !is_numeric(char))
        .unwrap_or(number.len());
    number[..end].parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shell(script: &str) -> Vec<String> {
        ["sh", "-c", script].map(str::to_owned).into()
    }

    async fn reading(script: &str) -> Reading {
        read(&shell(script), Duration::from_millis(500)).await
    }

    #[tokio::test]
    async fn exit_code_and_value_are_nagios() {
        let good = reading("echo 'DISK OK | free=12.5MB;1;2'").await;
        assert_eq!((good.verdict, good.value), (Verdict::Good, Some(12.5)));
        assert_eq!(good.text, "exit code 0: DISK OK");
        assert_eq!(reading("exit 1").await.verdict, Verdict::Warning);
        assert_eq!(reading("exit 2").await.verdict, Verdict::Critical);
        assert_eq!(reading("kill -9 $$").await.verdict, Verdict::Critical);
    }

    #[tokio::test]
    async fn timeout_kills_the_process_group() {
        let folder = tempfile::tempdir().unwrap();
        let pid_file = folder.path().join("pid");
        let script = format!("sleep 100 & echo $! > {}; wait", pid_file.display());
        let started_at = std::time::Instant::now();
        let slow = reading(&script).await;
        assert!(slow.text.starts_with("killed"), "{slow:?}");
        assert!(started_at.elapsed() < Duration::from_secs(3));
        let pid = std::fs::read_to_string(pid_file).unwrap();
        // Gone, or a zombie that waits for its new parent.
        let is_alive = || {
            let stat = std::fs::read_to_string(format!("/proc/{}/stat", pid.trim()));
            stat.is_ok_and(|stat| !stat.contains(") Z"))
        };
        while is_alive() {
            assert!(
                started_at.elapsed() < Duration::from_secs(10),
                "it lives on"
            );
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    #[tokio::test]
    async fn a_missing_program_is_named() {
        let reading = read(&["/no/such".to_owned()], Duration::from_secs(1)).await;
        assert!(reading.text.contains("/no/such"), "{reading:?}");
    }

    #[tokio::test]
    async fn input_and_environment_arrive() {
        let outcome = run_bounded(
            &shell("echo $WORD; cat"),
            &[("WORD", "hear")],
            b"this",
            Duration::from_secs(2),
        )
        .await;
        let CommandOutcome::Exited { stdout, .. } = outcome else {
            panic!("{outcome:?}");
        };
        assert_eq!(stdout, "hear\nthis");
    }
}
