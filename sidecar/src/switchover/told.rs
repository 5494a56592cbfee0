//! The reported status of the current or last planned move. Pure.

use std::time::Duration;

use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use pbx_core::BootTime;
use pbx_crds::switchover::SwitchoverStatus;

use super::mover::Progress;

/// The number of remaining calls changes constantly, so it is reported only this often, and at once when it reaches zero.
const TELL_INTERVAL: Duration = Duration::from_secs(5);

/// The status that was last reported.
#[derive(Clone, Debug, Default)]
pub struct Told {
    last: Option<(SwitchoverStatus, BootTime)>,
}

impl Told {
    /// The status to report now. `to` is the requested heir's name, `today` the wall-clock time.
    pub fn status(
        &mut self,
        now: BootTime,
        today: Timestamp,
        progress: &Progress,
        to: Option<String>,
    ) -> SwitchoverStatus {
        let wish = &progress.wish;
        let last = self.last.take().filter(|(told, _)| {
            told.state == progress.state && told.requested_by == wish.requested_by
        });
        let mut status = SwitchoverStatus {
            requested_by: wish.requested_by.clone(),
            to,
            strategy: wish.strategy,
            state: progress.state,
            message: progress.message.clone(),
            calls_left: progress.calls_left,
            since: Time(today),
        };
        let mut told_at = now;
        if let Some((told, at)) = last {
            status.since = told.since;
            let is_early = now.since(at) < TELL_INTERVAL;
            if is_early && status.calls_left != Some(0) && told.calls_left.is_some() {
                status.calls_left = told.calls_left;
                told_at = at;
            }
        }
        self.last = Some((status.clone(), told_at));
        status
    }
}

#[cfg(test)]
mod tests {
    use pbx_core::Cause;
    use pbx_crds::switchover::{SwitchoverState, SwitchoverStrategy};

    use super::super::mover::Wish;
    use super::*;

    const NOW: BootTime = BootTime(1_000_000_000_000);

    fn waiting(calls: u32) -> Progress {
        Progress {
            wish: Wish {
                to: None,
                cause: Cause::Switchover,
                strategy: SwitchoverStrategy::WhenIdle,
                timeout: Duration::from_mins(1),
                requested_by: "to pbx-b".into(),
            },
            state: SwitchoverState::Waiting,
            message: "waits for the end of calls".into(),
            calls_left: Some(calls),
        }
    }

    #[test]
    fn calls_are_told_every_few_seconds_and_their_end_at_once() {
        let mut told = Told::default();
        for (seconds, calls, expected) in [(0, 9, 9), (1, 8, 9), (4, 7, 9), (5, 6, 6), (6, 0, 0)] {
            let now = NOW.after(Duration::from_secs(seconds));
            let today = Timestamp::from_second(1_000_000 + seconds.cast_signed()).unwrap();
            let status = told.status(now, today, &waiting(calls), None);
            assert_eq!(status.calls_left, Some(expected), "after {seconds} s");
            assert_eq!(status.since.0.as_second(), 1_000_000);
        }
    }

    #[test]
    fn a_new_state_begins_a_new_time() {
        let mut told = Told::default();
        told.status(NOW, Timestamp::UNIX_EPOCH, &waiting(3), None);
        let moving = Progress {
            state: SwitchoverState::Moving,
            ..waiting(2)
        };
        let today = Timestamp::from_second(60).unwrap();
        let status = told.status(NOW, today, &moving, None);
        assert_eq!((status.since.0, status.calls_left), (today, Some(2)));
    }
}
