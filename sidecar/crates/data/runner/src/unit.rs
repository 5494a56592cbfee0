//! The `check` of a service that is a unit of systemd.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use super::contract::Check;

/// A unit that has been restarted more than once counts as running after so long.
const SETTLING_TIME: Duration = Duration::from_secs(10);

pub(super) fn show(unit: &str) -> Vec<String> {
    let properties = "--property=ActiveState,SubState,NRestarts,ExecMainStartTimestampMonotonic";
    ["systemctl", "show", properties, unit]
        .map(String::from)
        .into()
}

/// The clock of systemd's timestamps.
pub(super) fn monotonic_time() -> Duration {
    clock_gettime(ClockId::Monotonic)
        .try_into()
        .unwrap_or_default()
}

/// Reads the output of [`show`]. A unit in a restart loop is `activating` or `active` at any moment, and serves nobody.
pub(super) fn check(unit: &str, output: &str, now: Duration) -> Result<Check, String> {
    let value = |name| {
        output
            .lines()
            .find_map(|it| it.strip_prefix(name)?.strip_prefix('='))
            .unwrap_or_default()
    };
    let number = |name| value(name).parse::<u64>().unwrap_or(0);
    let is_leader = !matches!(value("ActiveState"), "inactive" | "failed");
    let age = now.saturating_sub(Duration::from_micros(number(
        "ExecMainStartTimestampMonotonic",
    )));
    let is_looping = value("SubState").starts_with("auto-restart")
        || number("NRestarts") > 1 && age < SETTLING_TIME;
    if is_leader && is_looping {
        return Err(format!(
            "{unit} ends, and is restarted: see journalctl -u {unit}"
        ));
    }
    Ok(Check {
        is_leader,
        ..Check::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_unit_in_a_restart_loop_does_not_lead() {
        let leads = |(state, detail, restarts, age): (&str, &str, u32, u64)| {
            let output = format!(
                "NRestarts={restarts}\nExecMainStartTimestampMonotonic=5000000\nActiveState={state}\nSubState={detail}\n"
            );
            check("a.service", &output, Duration::from_secs(5 + age))
                .ok()
                .map(|it| it.is_leader)
        };
        assert_eq!(leads(("activating", "auto-restart", 0, 60)), None);
        assert_eq!(leads(("active", "running", 7, 1)), None);
        assert_eq!(leads(("active", "running", 7, 10)), Some(true));
        assert_eq!(leads(("active", "running", 1, 1)), Some(true));
        assert_eq!(leads(("failed", "failed", 7, 1)), Some(false));
    }
}
