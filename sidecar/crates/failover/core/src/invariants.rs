//! Invariants checked after every step. A violation ends the sidecar, which the guard restarts with its record.

use crate::node::Node;
use crate::rule::all_hold;

impl Node {
    /// Asserts the invariants, each named by its rule.
    pub(crate) fn check_invariants(&self) {
        if !all_hold() {
            return;
        }
        self.check_votes();
        self.check_asterisk();
    }

    fn check_votes(&self) {
        let now = self.stepped_at;
        assert!(
            self.bid.is_none() || self.grant.is_none(),
            "R6: one vote, to oneself or to another"
        );
        if let Some(bid) = &self.bid {
            assert!(
                bid.epoch <= self.highest_epoch,
                "I2: a bid is not above the highest epoch seen"
            );
        }
        if let Some(grant) = &self.grant {
            assert!(
                grant.epoch <= self.highest_epoch,
                "I2: a grant is not above the highest epoch seen"
            );
        }
        assert!(
            self.bid.is_some() || !self.is_forced(),
            "R20: a forced node bids"
        );
        if now < self.quarantine_until {
            assert!(
                self.bid.is_none() && self.grant.is_none(),
                "R7: no vote in quarantine"
            );
        }
        if self.has_departed() {
            assert!(
                self.bid.is_none() && self.grant.is_none(),
                "R13: a departed node does not vote"
            );
        }
        if self.suspension.suspended.is_some() {
            assert!(
                self.grant.is_none(),
                "R17: a suspended Asterisk is killed before its node votes"
            );
        }
        if let Some(successor) = &self.successor {
            let vote = self.grant.expect("R5: the successor has the vote");
            assert!(
                vote.candidate == successor.seat,
                "R5: the vote is the successor's"
            );
        }
    }

    fn check_asterisk(&self) {
        let now = self.stepped_at;
        let Some(deadline) = self.asterisk.latest_deadline() else {
            return;
        };
        if self.bid.is_none() {
            assert!(
                self.asterisk.is_stopping(),
                "R4: an armed Asterisk without a bid is stopping"
            );
        } else if !self.asterisk.is_inherited()
            && !self.asterisk.is_stopping()
            && !self.may_serve_without_quorum()
        {
            assert!(
                self.covers_deadline(self.authority(now)),
                "R3: the deadline rests on votes"
            );
        }
        let latest = now.after(self.longest().deadtime);
        // A sidecar that restarts during a drain finds the drain's distant deadline, and stops that Asterisk.
        let is_drained = self.asterisk.is_inherited() && self.asterisk.is_stopping();
        // A node is told of a lengthened deadtime in the moment of its start.
        let is_starting = self.asterisk.is_inherited() && now == self.booted_at;
        assert!(
            deadline <= latest || is_drained || is_starting,
            "lone active: the deadline is at most T ahead"
        );
    }
}
