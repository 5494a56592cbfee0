//! Tracks which pods serve, their overlaps and the gaps in service.

use pbx_core::{Notice, OnQuorumLoss, SuspensionEnd};

use super::World;

impl World {
    /// Checks I1 and measures gaps. Call whenever the set of serving pods changes.
    pub fn track_serving(&mut self) {
        let serving = self.serving();
        self.track_contention(serving.len() > 1);
        for pod in self
            .pods
            .iter_mut()
            .filter(|pod| pod.asterisk.is_suspended())
        {
            pod.asterisk.is_superseded |= !serving.is_empty();
        }
        let with_authority: Vec<usize> = serving
            .iter()
            .copied()
            .filter(|pod| self.serves_with_authority(*pod))
            .collect();
        if with_authority.len() > 1 && self.overlap.is_none() {
            self.overlap = Some((self.now, with_authority));
        }
        let now_serves = serving.first().copied();
        let (since, before) = self.serving_since;
        if before != now_serves {
            if before.is_none() {
                self.longest_gap = self.longest_gap.max(self.now - since);
            }
            self.serving_since = (self.now, now_serves);
        }
    }

    fn track_contention(&mut self, is_contended: bool) {
        if is_contended {
            self.contended_since.get_or_insert(self.now);
        } else if let Some(since) = self.contended_since.take() {
            self.contended_until = self.now;
            if let Some(healed_at) = self.healed_at {
                let since = since.max(healed_at).max(self.thawed_at);
                let lasted = self.now.saturating_sub(since);
                self.longest_contention = self.longest_contention.max(lasted);
            }
        }
    }

    /// Whether I1 applies to the pod: its clock was not stopped recently, and it is not deliberately serving without a quorum.
    fn serves_with_authority(&self, pod: usize) -> bool {
        let p = &self.pods[pod];
        let local = p.clock.local(self.now);
        let has_quorum = match &p.node {
            _ if self.on_quorum_loss == OnQuorumLoss::Demote && !self.forced.contains(&pod) => true,
            // Its sidecar has lost the word with its record, and stops that Asterisk.
            Some(node) if self.forced.contains(&pod) && node.view(local).epoch.is_none() => false,
            Some(node) => !node.view(local).is_without_quorum,
            None => false,
        };
        has_quorum && local >= p.behind_until
    }

    /// Whether none of the exceptions of I1 has occurred.
    pub fn excludes_rivals(&self) -> bool {
        self.clock_stops == 0
            && self.on_quorum_loss == OnQuorumLoss::Demote
            && self.forced.is_empty()
    }

    /// How the suspensions so far have ended.
    pub fn suspension_ends(&self) -> impl Iterator<Item = SuspensionEnd> {
        self.notices.iter().filter_map(|(.., notice)| match notice {
            Notice::SuspensionEnded { end, .. } => Some(*end),
            _ => None,
        })
    }

    /// The time without service since then, if it goes on or has ended after it.
    pub fn longest_gap_since(&self, start: u64) -> u64 {
        let (since, serving) = self.serving_since;
        if since > start || serving.is_none() {
            self.now - since.max(start)
        } else {
            0
        }
    }
}
