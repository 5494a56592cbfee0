//! How long a planned move waits for call files: for as long as fewer and fewer of them would be lost. Pure.

use std::time::Duration;

use pbx_core::BootTime;

const STALL_TIMEOUT: Duration = Duration::from_secs(3);
/// A pod or service that is asked to end has little more.
pub const MAX_TIME: Duration = Duration::from_secs(20);

#[derive(Debug, PartialEq, Eq)]
pub enum Progress {
    Done,
    GoesOn,
    GivenUp,
}

pub struct Flush {
    began: BootTime,
    /// The lowest count so far, and when it was reached.
    lowest: (usize, BootTime),
}

impl Flush {
    pub fn new(now: BootTime) -> Self {
        Self {
            began: now,
            lowest: (usize::MAX, now),
        }
    }

    /// `left` files would be lost by a move now.
    pub fn on_round(&mut self, now: BootTime, left: usize) -> Progress {
        if left < self.lowest.0 {
            self.lowest = (left, now);
        }
        if left == 0 {
            Progress::Done
        } else if now.since(self.lowest.1) < STALL_TIMEOUT && now.since(self.began) < MAX_TIME {
            Progress::GoesOn
        } else {
            Progress::GivenUp
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_move_waits_while_files_are_copied_and_no_longer() {
        let at = |seconds| BootTime(0).after(Duration::from_secs(seconds));
        let mut flush = Flush::new(at(0));
        for (second, left) in [(0, 3000), (2, 2000), (8, 900), (10, 900)] {
            assert_eq!(flush.on_round(at(second), left), Progress::GoesOn);
        }
        assert_eq!(flush.on_round(at(11), 900), Progress::GivenUp);
        assert_eq!(flush.on_round(at(20), 1), Progress::GivenUp);
        assert_eq!(flush.on_round(at(20), 0), Progress::Done);
    }
}
